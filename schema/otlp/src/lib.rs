//! Exports OpenTelemetry spans to a collector, using OTLP over HTTP, or over HTTPS if the collector's URL asks for it.
//!
//! Both nodes and clients use this crate. The caller decides which requests to trace; every span started here is
//! exported.

use std::{
    borrow::Cow,
    thread,
    time::{Duration, SystemTime},
};

use opentelemetry::{
    Context, KeyValue,
    trace::{
        Span as _, SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags, TraceId,
        TraceState, Tracer as _, TracerProvider as _,
    },
};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::{
    Resource,
    trace::{Sampler, SdkTracer, SdkTracerProvider, Span},
};
use reqwest::{blocking, redirect};
use rustls_platform_verifier::BuilderVerifierExt;
use schema::convert::TraceContext;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, crypto::ring};

/// The collector's URL path for traces, used if the endpoint has no path.
const PATH: &str = "/v1/traces";

/// The timeout of one export request to the collector.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of the final flush at shutdown, so that an unresponsive collector can't delay the exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends spans to a collector. When dropped, it flushes the remaining spans, waiting up to a second.
#[derive(Debug)]
pub struct Exporter {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
}

/// A span of a trace. It ends when it is dropped.
#[derive(Debug)]
pub struct TraceSpan(Span);

/// The OpenTelemetry span kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Handles a request whose caller waits for the response.
    Server,
    /// Waits for the response to an outgoing request.
    Client,
    /// Internal work.
    Internal,
}

/// Why an exporter could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ExporterError {
    /// The endpoint is not a valid URL.
    #[error("expected http://HOST:PORT or https://HOST:PORT")]
    Address,
    /// The HTTP client could not be created.
    #[error("{0}")]
    Client(String),
}

impl Exporter {
    /// Starts exporting to the collector at `endpoint`. The attributes, including `service.name`, identify the sender.
    pub fn open(
        endpoint: &str,
        attributes: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self, ExporterError> {
        let address = address(endpoint).ok_or(ExporterError::Address)?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(client(address.starts_with("https"))?)
            .with_endpoint(address)
            .with_timeout(TIMEOUT)
            .build()
            .map_err(|error| ExporterError::Client(error.to_string()))?;
        let attributes = attributes.into_iter().map(|(name, value)| KeyValue::new(name, value));
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_sampler(Sampler::AlwaysOn)
            .with_resource(Resource::builder().with_attributes(attributes).build())
            .build();
        Ok(Self { tracer: provider.tracer("quorate"), provider })
    }

    /// Starts a span in the trace of `parent`, or in a new trace. Returns `None` if the parent's trace is not sampled.
    pub fn begin(
        &self,
        name: impl Into<Cow<'static, str>>,
        kind: Kind,
        parent: Option<TraceContext>,
    ) -> Option<TraceSpan> {
        self.begin_at(SystemTime::now(), name, kind, parent)
    }

    /// Like `begin`, for a span that started earlier.
    pub fn begin_at(
        &self,
        began: SystemTime,
        name: impl Into<Cow<'static, str>>,
        kind: Kind,
        parent: Option<TraceContext>,
    ) -> Option<TraceSpan> {
        let context = match parent {
            Some(parent) if !parent.is_sampled => return None,
            Some(TraceContext { trace, span, .. }) => Context::new().with_remote_span_context(SpanContext::new(
                TraceId::from(trace),
                SpanId::from(span),
                TraceFlags::SAMPLED,
                true,
                TraceState::NONE,
            )),
            None => Context::new(),
        };
        let kind = match kind {
            Kind::Server => SpanKind::Server,
            Kind::Client => SpanKind::Client,
            Kind::Internal => SpanKind::Internal,
        };
        let span = SpanBuilder::from_name(name).with_kind(kind).with_start_time(began);
        Some(TraceSpan(self.tracer.build_with_context(span, &context)))
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let _ = self.provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT);
    }
}

impl TraceSpan {
    /// The trace context to pass to this span's children.
    pub fn context(&self) -> TraceContext {
        let context = self.0.span_context();
        TraceContext {
            trace: u128::from_be_bytes(context.trace_id().to_bytes()),
            span: u64::from_be_bytes(context.span_id().to_bytes()),
            is_sampled: true,
        }
    }

    /// Adds an integer attribute to this span.
    pub fn note(&mut self, name: &'static str, value: i64) {
        self.0.set_attribute(KeyValue::new(name, value));
    }

    /// Adds a string attribute to this span.
    pub fn describe(&mut self, name: &'static str, value: String) {
        self.0.set_attribute(KeyValue::new(name, value));
    }

    /// Adds an event to this span, at the current time.
    pub fn event(&mut self, what: &'static str, name: &'static str, value: String) {
        self.0.add_event(what, vec![KeyValue::new(name, value)]);
    }

    /// Marks this span as failed.
    pub fn fail(&mut self, why: &str) {
        self.0.set_status(Status::error(why.to_owned()));
    }
}

/// The collector's full URL, including the path; `None` if the endpoint is invalid.
pub fn address(endpoint: &str) -> Option<String> {
    let (scheme, rest) = endpoint.trim().split_once("://")?;
    let scheme = ["http", "https"].into_iter().find(|known| scheme.eq_ignore_ascii_case(known))?;
    let host = rest.trim_end_matches('/');
    if host.is_empty() || host.contains(char::is_whitespace) {
        return None;
    }
    Some(if host.contains('/') { format!("{scheme}://{rest}") } else { format!("{scheme}://{host}{PATH}") })
}

/// Builds the HTTP client on a separate thread, because doing so blocks, which an async runtime's threads must not.
fn client(is_encrypted: bool) -> Result<blocking::Client, ExporterError> {
    let build = move || {
        // Use only the configured URL.
        let builder = blocking::Client::builder().redirect(redirect::Policy::none());
        let tls = tls(is_encrypted).map_err(|error| error.to_string())?;
        builder.tls_backend_preconfigured(tls).build().map_err(|error| error.to_string())
    };
    let built = thread::spawn(build).join().unwrap_or_else(|_| Err("could not create the HTTP client".to_owned()));
    built.map_err(ExporterError::Client)
}

/// Trusts the system's CAs, or those in the file that `SSL_CERT_FILE` names. Without TLS there may be none, but the
/// HTTP client still needs a TLS configuration.
fn tls(is_used: bool) -> Result<ClientConfig, rustls::Error> {
    #[expect(
        deprecated,
        reason = "`ring` lacks only key exchange for the age of quantum computers, and builds everywhere"
    )]
    let provider = ring::default_provider().into();
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = match is_used {
        true => builder.with_platform_verifier()?,
        false => builder.with_root_certificates(RootCertStore::empty()),
    };
    Ok(builder.with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use super::{Exporter, ExporterError, Kind, TraceContext, address};

    #[test]
    fn an_address_without_a_path_gets_that_of_the_protocol() {
        let read = |endpoint| address(endpoint).unwrap();
        assert_eq!(read("http://127.0.0.1:4318"), "http://127.0.0.1:4318/v1/traces");
        assert_eq!(read(" HTTPS://127.0.0.1:4318/ "), "https://127.0.0.1:4318/v1/traces");
        assert_eq!(read("http://collector/own/path"), "http://collector/own/path");
        for wrong in ["", "127.0.0.1:4318", "grpc://127.0.0.1:4317", "http://", "https:///", "http://a b"] {
            assert_eq!(address(wrong), None, "{wrong:?}");
            assert!(matches!(Exporter::open(wrong, []), Err(ExporterError::Address)));
        }
    }

    #[test]
    fn a_part_belongs_to_the_trace_of_its_parent() {
        for endpoint in ["http://127.0.0.1:1", "https://127.0.0.1:1"] {
            let collector = Exporter::open(endpoint, [("service.name", "test".to_owned())]).unwrap();
            let parent = TraceContext { trace: 7, span: 8, is_sampled: true };
            let part = collector.begin("get", Kind::Client, Some(parent)).unwrap().context();
            assert_eq!((part.trace, part.is_sampled), (7, true));
            assert_ne!(part.span, 8);
            let unrecorded = TraceContext { is_sampled: false, ..parent };
            assert!(collector.begin("get", Kind::Client, Some(unrecorded)).is_none());
            assert_ne!(collector.begin("get", Kind::Server, None).unwrap().context().trace, 0);
        }
    }
}
