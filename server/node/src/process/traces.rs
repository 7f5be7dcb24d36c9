//! OpenTelemetry tracing. Spans show where a request spent its time: in the coordinator, in calls to replicas, and on
//! their disks. Requests that carry an application's trace (`traceparent`) join it, and this node samples the others.
//! Tracing costs nothing unless a collector is configured.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::SystemTime,
};

use otlp::Exporter;
use schema::convert::TraceContext;

pub(crate) use otlp::Kind;
pub use otlp::TraceSpan;

use crate::config::Config;

/// The traces of one node.
pub struct Traces(Option<Sampled>);

struct Sampled {
    collector: Exporter,
    /// One request in this many starts a trace; 0 for none.
    one_in: u32,
    /// Number of requests that arrived without a trace, for sampling.
    untraced: AtomicU32,
}

impl Traces {
    /// Sends traces to the collector in the configuration, if it has one.
    pub fn new(config: &Config) -> Self {
        if config.traces.endpoint.is_empty() {
            return Self(None);
        }
        let sender = [
            ("service.name", "quorate".to_owned()),
            ("service.instance.id", config.name.clone()),
            ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
            ("quorate.cluster", config.cluster.name.clone()),
        ];
        match Exporter::open(&config.traces.endpoint, sender) {
            Ok(collector) => {
                Self(Some(Sampled { collector, one_in: config.traces.one_in, untraced: AtomicU32::new(0) }))
            }
            Err(error) => {
                tracing::warn!(target: "server::traces", %error, "traces.endpoint can't be used; tracing is disabled on this node");
                Self(None)
            }
        }
    }

    /// Whether there is a collector.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts the span of an incoming request. It joins the trace in `traceparent`, or may start a new one.
    pub fn arrived(&self, name: String, traceparent: Option<TraceContext>) -> Option<TraceSpan> {
        let Sampled { collector, one_in, untraced } = self.0.as_ref()?;
        if traceparent.is_none() && untraced.fetch_add(1, Ordering::Relaxed).checked_rem(*one_in) != Some(0) {
            return None;
        }
        collector.begin(name, Kind::Server, traceparent)
    }

    /// A child span: a call to another node, or a wait for this node's disk.
    pub(crate) fn within(&self, parent: TraceContext, kind: Kind, name: &'static str) -> Option<TraceSpan> {
        self.0.as_ref()?.collector.begin(name, kind, Some(parent))
    }

    /// Records have been read since this moment, for what belongs to `parent`.
    pub(crate) fn has_read(&self, parent: TraceContext, since: SystemTime) {
        if let Some(Sampled { collector, .. }) = &self.0 {
            drop(collector.begin_at(since, "read records", Kind::Internal, Some(parent)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Config, Kind, TraceContext, Traces};

    #[test]
    fn without_a_collector_nothing_is_traced() {
        let traces = Traces::new(&Config::default());
        let parent = TraceContext { trace: 1, span: 1, is_sampled: true };
        assert!(!traces.is_on());
        assert!(traces.arrived("get".to_owned(), Some(parent)).is_none());
        assert!(traces.within(parent, Kind::Internal, "disk").is_none());
    }

    #[test]
    fn one_request_in_so_many_begins_a_trace() {
        let mut config = Config::default();
        (config.traces.endpoint, config.traces.one_in) = ("http://127.0.0.1:1".to_owned(), 3);
        let traces = Traces::new(&config);
        let begun: Vec<bool> = (0..6).map(|_| traces.arrived("get".to_owned(), None).is_some()).collect();
        assert_eq!(begun, [true, false, false, true, false, false]);
    }
}
