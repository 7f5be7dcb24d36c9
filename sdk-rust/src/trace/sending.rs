//! Exports the client's spans to an OpenTelemetry collector, with the attributes of OpenTelemetry's semantic
//! conventions for databases.

use std::{
    env, fmt,
    sync::{Arc, Mutex, PoisonError},
};

use otlp::{Exporter, Kind, TraceSpan};
use schema::convert::TraceContext;

use super::{Part, Tracer, Work};
use crate::Error;

/// Exports spans to one collector, until the client is closed.
pub(crate) struct Sender(Mutex<Option<Exporter>>);

struct Sent(Mutex<TraceSpan>);

impl Sender {
    /// Starts exporting. `name` is the client's name, used as the service name unless `OTEL_SERVICE_NAME` is set.
    pub(crate) fn new(endpoint: &str, name: &str) -> Result<Self, Error> {
        let service = env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.trim().is_empty());
        let service = service.unwrap_or_else(|| name.to_owned());
        let collector = Exporter::open(endpoint, [("service.name", service)])
            .map_err(|error| Error::invalid(format!("traces_endpoint: {error}")))?;
        Ok(Self(Mutex::new(Some(collector))))
    }
}

impl Tracer for Sender {
    fn begin(&self, parent: TraceContext, work: &Work<'_>) -> Option<(TraceContext, Arc<dyn Part>)> {
        let Work { action, bucket, count } = work;
        let operation = if *count == 1 { (*action).to_owned() } else { format!("BATCH {action}") };
        let collector = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut span = collector.as_ref()?.begin(format!("{operation} {bucket}"), Kind::Client, Some(parent))?;
        drop(collector);
        span.describe("db.system.name", "quorate".to_owned());
        span.describe("db.operation.name", operation);
        span.describe("db.collection.name", (*bucket).to_owned());
        if *count > 1 {
            span.note("db.operation.batch.size", i64::try_from(*count).unwrap_or(i64::MAX));
        }
        Some((span.context(), Arc::new(Sent(Mutex::new(span)))))
    }

    fn end(&self) {
        // Dropping the exporter flushes the remaining spans.
        let collector = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        drop(collector);
    }
}

impl fmt::Debug for Sender {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Sender")
    }
}

impl Part for Sent {
    fn sent(&self, node: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).event("sent", "server.address", node.to_owned());
    }

    fn failed(&self, error: &Error) {
        let mut span = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        span.describe("error.type", error.code().to_owned());
        span.fail(error.message());
    }
}
