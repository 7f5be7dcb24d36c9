//! The `/metrics` route, which exports the node's metrics in the Prometheus text format.

use std::{fmt, sync::atomic::Ordering};

use axum::{
    body::Body,
    http::{HeaderValue, Response, Uri, header},
};
use daemon::metrics::{Metric, Values};
use dynamo::access::Role;
use prometheus_client::{
    collector::Collector,
    encoding::{
        DescriptorEncoder, MetricEncoder, NoLabelSet,
        prometheus_text::{CONTENT_TYPE, encode},
    },
    metrics::{MetricType, exemplar::Exemplar},
    registry::Registry,
};

use super::{parameters::Parameters, problem::Problem, router::Connection};

pub(super) async fn metrics(connection: &Connection, token: &[u8], uri: &Uri) -> Result<Response<Body>, Problem> {
    let Connection { gateway, caller, .. } = connection;
    Parameters::of(uri, &[])?;
    let failed = |error: tokio::task::JoinError| Problem::new("internal", error.to_string());
    // With thousands of nodes it takes a while to count partitions, and to write the text.
    let node = gateway.node.clone();
    let mut metrics = gateway.runtime.spawn_blocking(move || node.metrics()).await.map_err(failed)?;
    metrics.push(Metric {
        name: "quorate_http_late_writes",
        help: "HTTP writes refused because their client had probably given up",
        values: Values::Counter(vec![(Vec::new(), gateway.late_writes.load(Ordering::Relaxed) as f64)]),
    });
    // Only users who can read all buckets may see the names of other tenants.
    if !caller.may(token, Role::Read, "*") {
        let user = caller.user(token);
        let is_visible = |(label, name): &(&'static str, String)| match *label {
            "bucket" => caller.may(token, Role::Read, name) || caller.may(token, Role::Write, name),
            "user" => *name == user,
            _ => true,
        };
        metrics.iter_mut().for_each(|metric| metric.retain(|labels| labels.iter().all(is_visible)));
    }
    let text = gateway.runtime.spawn_blocking(move || text(metrics)).await.map_err(failed)?;
    let mut response = Response::new(Body::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    Ok(response)
}

#[derive(Debug)]
struct Measured(Vec<Metric>);

fn text(metrics: Vec<Metric>) -> String {
    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register_collector(Box::new(Measured(metrics)));
    // Writing into a string can't fail.
    let _ = encode(&mut text, &registry);
    text
}

impl Collector for Measured {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Metric { name, help, values } in &self.0 {
            let kind = match values {
                Values::Counter(_) => MetricType::Counter,
                Values::Gauge(_) => MetricType::Gauge,
                Values::Histogram(_) => MetricType::Histogram,
            };
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            match values {
                Values::Counter(values) => each(&mut metric, values, |encoder, value| {
                    encoder.encode_counter(value, None::<&Exemplar<NoLabelSet, f64>>)
                })?,
                Values::Gauge(values) => each(&mut metric, values, |encoder, value| encoder.encode_gauge(value))?,
                Values::Histogram(values) => each(&mut metric, values, |encoder, value| {
                    encoder.encode_histogram::<NoLabelSet>(value.sum, value.count, &value.buckets, None)
                })?,
            }
        }
        Ok(())
    }
}

fn each<V>(
    metric: &mut MetricEncoder<'_>,
    values: &[(daemon::metrics::Labels, V)],
    write: impl Fn(&mut MetricEncoder<'_>, &V) -> fmt::Result,
) -> fmt::Result {
    for (labels, value) in values {
        if labels.is_empty() { write(metric, value)? } else { write(&mut metric.encode_family(labels)?, value)? }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use daemon::metrics::{Histogram, Metric, Values};

    #[test]
    fn labels_are_escaped_and_buckets_add_up() {
        let label = |value: &str| vec![("peer", value.to_owned())];
        let histogram = Histogram { buckets: vec![(0.5, 2), (f64::INFINITY, 1)], count: 3, sum: 9.5 };
        let text = super::text(vec![
            Metric { name: "q_up", help: "Up", values: Values::Gauge(vec![(label("a\"b\n"), 1.0)]) },
            Metric { name: "q_done", help: "Done", values: Values::Counter(vec![(Vec::new(), 7.0)]) },
            Metric { name: "q_time", help: "Time", values: Values::Histogram(vec![(label("n1"), histogram)]) },
        ]);
        for line in [
            "q_up{peer=\"a\\\"b\\n\"} 1.0",
            "# TYPE q_done_total counter",
            "q_done_total 7.0",
            "q_time_bucket{peer=\"n1\",le=\"0.5\"} 2",
            "q_time_bucket{peer=\"n1\",le=\"+Inf\"} 3",
            "q_time_count{peer=\"n1\"} 3",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }
}
