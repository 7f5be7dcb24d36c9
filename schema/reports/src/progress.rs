//! The progress of a node's anti-entropy, hinted handoff and rebalancing, encoded as counters in its status reply.

use dynamo::maintenance::{RepairProgress, Throughput};
use schema::convert::Counter;

/// The prefix and description of each kind of work.
const KINDS: [(&str, &str); 3] = [("sync", "anti-entropy"), ("handoff", "hinted handoff"), ("move", "partition moves")];

/// The suffix and description of each field.
const FIELDS: [(&str, &str); 3] = [
    ("records_per_second", "recent records per second"),
    ("bytes_per_second", "recent bytes per second"),
    ("records_left", "estimated records left"),
];

/// The name of the counter that is 1 while repair or rebalancing waits for a rate limit.
pub const COUNTER_THROTTLED: &str = "repair_throttled";

pub fn counters(progress: RepairProgress) -> Vec<Counter> {
    let help = "1 if repair or moves are waiting for a rate limit, here or at a peer".into();
    let mut counters = vec![Counter { name: COUNTER_THROTTLED.into(), value: progress.is_throttled.into(), help }];
    for ((prefix, kind), work) in KINDS.into_iter().zip([progress.sync, progress.hints, progress.moves]) {
        let values = [work.records_per_second, work.bytes_per_second, work.records_left];
        for ((suffix, field), value) in FIELDS.into_iter().zip(values) {
            counters.push(Counter { name: format!("{prefix}_{suffix}"), value, help: format!("{field} in {kind}") });
        }
    }
    counters
}

/// Decodes the status counters.
pub fn from_counters(counters: &[Counter]) -> RepairProgress {
    let value = |name: &str| counters.iter().find(|counter| counter.name == name).map_or(0, |counter| counter.value);
    let [sync, hints, moves] = KINDS.map(|(prefix, _)| {
        let [records_per_second, bytes_per_second, records_left] =
            FIELDS.map(|(suffix, _)| value(&format!("{prefix}_{suffix}")));
        Throughput { records_per_second, bytes_per_second, records_left }
    });
    RepairProgress { sync, hints, moves, is_throttled: value(COUNTER_THROTTLED) != 0 }
}
