//! Estimates the cluster-wide rate and remaining time of anti-entropy, hinted handoff and rebalancing.

use std::fmt;

use dynamo::maintenance::{RepairProgress, Throughput};
use serde::Serialize;

use super::ClusterReport;
use crate::format;

/// An estimate for each kind of work. A field is `None` unless that kind of work is making progress.
#[derive(Debug, Serialize)]
pub struct Progress {
    pub sync: Option<Estimate>,
    pub hints: Option<Estimate>,
    pub moves: Option<Estimate>,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Estimate {
    records_per_second: u64,
    bytes_per_second: u64,
    remaining_seconds: u64,
    #[serde(rename = "throttled")]
    is_throttled: bool,
}

impl Progress {
    pub fn of(report: &ClusterReport) -> Self {
        let answers = report.nodes.iter().filter_map(|node| node.answer.as_ref().ok());
        let nodes: Vec<_> = answers.map(|answer| reports::progress::from_counters(&answer.counters)).collect();
        Self::combine(&nodes, report.layout.replicas)
    }

    fn combine(nodes: &[RepairProgress], replicas: u8) -> Self {
        // Each owner of a partition reports its differences, but the first to sync it repairs them for all.
        let left = nodes.iter().map(|node| node.sync.records_left);
        let differences = left.clone().fold(left.sum::<u64>() / u64::from(replicas.max(1)), u64::max);
        let shared =
            |sum: Estimate| Estimate { remaining_seconds: differences.div_ceil(sum.records_per_second), ..sum };
        Self {
            sync: Estimate::sum(nodes, |node| node.sync).map(shared),
            hints: Estimate::sum(nodes, |node| node.hints),
            moves: Estimate::sum(nodes, |node| node.moves),
        }
    }
}

impl Estimate {
    /// Adds up the rates of the active nodes, and takes the time of the slowest.
    fn sum(nodes: &[RepairProgress], kind: fn(&RepairProgress) -> Throughput) -> Option<Self> {
        let mut sum = Self::default();
        for node in nodes {
            let Throughput { records_per_second, bytes_per_second, records_left } = kind(node);
            if records_per_second > 0 && records_left > 0 {
                sum.records_per_second += records_per_second;
                sum.bytes_per_second += bytes_per_second;
                sum.remaining_seconds = sum.remaining_seconds.max(records_left.div_ceil(records_per_second));
                sum.is_throttled |= node.is_throttled;
            }
        }
        (sum.records_per_second > 0).then_some(sum)
    }
}

impl fmt::Display for Estimate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} records/s ({}/s{}), about {} left",
            format::grouped(self.records_per_second),
            reports::units::bytes(self.bytes_per_second),
            if self.is_throttled { ", throttled" } else { "" },
            format::duration(self.remaining_seconds)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{Progress, RepairProgress, Throughput};

    fn node(records_per_second: u64, records_left: u64) -> RepairProgress {
        let work = Throughput { records_per_second, bytes_per_second: 1 << 20, records_left };
        let progress = RepairProgress { sync: work, moves: work, is_throttled: true, ..RepairProgress::default() };
        reports::progress::from_counters(&reports::progress::counters(progress))
    }

    #[test]
    fn rates_add_up_and_the_slowest_node_determines_the_time_left_for_moves() {
        let nodes = [node(1_000, 40_000), node(3_000, 40_000), reports::progress::from_counters(&[])];
        let progress = Progress::combine(&nodes, 3);
        assert_eq!(progress.moves.unwrap().to_string(), "4,000 records/s (2.0 MiB/s, throttled), about 40s left");
        assert_eq!(serde_json::json!(progress)["moves"]["remaining_seconds"], 40);
        assert!(progress.hints.is_none());
    }

    #[test]
    fn differences_count_once_however_many_owners_report_them() {
        let seconds = |nodes: &[RepairProgress]| Progress::combine(nodes, 3).sync.unwrap().remaining_seconds;
        assert_eq!(seconds(&[node(1_000, 60_000)]), 60);
        assert_eq!(seconds(&[node(1_000, 60_000); 3]), 20);
        assert_eq!(seconds(&[node(1_000, 60_000); 30]), 20, "many nodes have fallen behind");
    }
}
