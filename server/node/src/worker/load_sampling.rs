//! Periodically samples existing counters into the node's load history and its clients' request rates, so that neither
//! adds any cost to a request.

use std::{sync::Arc, time::Instant};

use dynamo::operation::Failure;
use reports::load::{LoadCounts, LoadRequest, NodeLoad, SAMPLE_INTERVAL, Sample};

use super::{Kind, NodeParts, OperationMetrics};

/// Samples the node's load until its worker stops.
pub(crate) async fn run(node: Arc<NodeParts>) {
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        node.load_history.record(sample(&node));
        node.access.clients.sample(Instant::now());
    }
}

impl NodeParts {
    pub fn load(&self, request: LoadRequest) -> Result<NodeLoad, Failure> {
        self.load_history.report(request, &sample(self))
    }
}

fn sample(node: &NodeParts) -> Sample {
    Sample { uptime_ms: node.clock.now().0, totals: totals(&node.operation_metrics) }
}

fn totals(workers: &[OperationMetrics]) -> LoadCounts {
    let refused = OperationMetrics::refusals(workers).map(|(_, count)| count).sum();
    let mut totals = LoadCounts { refused, ..LoadCounts::default() };
    for ended in OperationMetrics::add_up(workers) {
        let total = match ended.kind {
            _ if ended.is_failure => &mut totals.failed,
            Kind::Get => &mut totals.gets,
            Kind::Put | Kind::Commit => &mut totals.puts,
            Kind::Delete => &mut totals.deletes,
            Kind::List | Kind::Ranking | Kind::Scan => &mut totals.lists,
            // Skip change streams, whose consumers poll even when the cluster is idle.
            Kind::Watch | Kind::Feed => continue,
        };
        *total += ended.count;
    }
    for (kind, durations) in OperationMetrics::durations(workers) {
        let latencies = if matches!(kind, Kind::Put | Kind::Delete | Kind::Commit) {
            &mut totals.writes
        } else {
            &mut totals.reads
        };
        let cumulative = durations.counts.iter().map(|(_, count)| *count).chain([durations.count]);
        let mut below = 0;
        for (bucket, count) in latencies.0.iter_mut().zip(cumulative) {
            *bucket += count - below;
            below = count;
        }
    }
    totals
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dynamo::operation::{Action, Address, Consistency, ErrorCode, Failure, Operation, Outcome};

    use super::{OperationMetrics, totals};
    use crate::worker::operation_metrics::{Asked, Ending};

    #[test]
    fn the_load_history_has_the_latency_buckets_of_the_metrics() {
        let (address, action) = (Address::new("b".into(), "k".into()), Action::Get { without_values: false });
        let get = Asked::of(&Operation { address, consistency: Consistency::default(), action });
        let (workers, failed) = ([OperationMetrics::default()], Outcome::Failed(Failure::new(ErrorCode::Internal, "")));
        for millis in [3, 60_000] {
            workers[0].note(get, Ending::of(get.kind, &failed), Duration::from_millis(millis));
        }
        let totals = totals(&workers);
        assert_eq!((totals.gets, totals.failed, totals.reads.0.last()), (0, 2, Some(&1)));
        assert!((0.003..0.0031).contains(&totals.reads.quantile(0.25).unwrap()));
    }
}
