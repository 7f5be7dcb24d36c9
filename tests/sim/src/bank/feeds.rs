//! Simulation plans tailored to expose the bugs that failpoints inject into the change feed.

use dynamo::bug::Bug;

use crate::plan::{Fault, Faults, FeedPlan, Levels, Limits, Plan, Reaping};

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let mut feed = FeedPlan { entries_max: usize::MAX, page_entries: 16, cache_keys: 1_024, away_ms: 500 };
    let levels = Levels { one: 1, available: 0, quorum: 2, all: 0, explicit: 0 };
    let (faults, reaping, limits) = (Faults::NONE, Reaping::OFF, Limits { hint_bytes_max: 0, ..Limits::WIDE });
    let mut plan = Plan { nodes: 3, founders: 3, replicas: 3, levels, faults, reaping, limits, ..Plan::new(seed) };
    (plan.keys, plan.clients, plan.think_ms, plan.operations, plan.partition_bits) = (40, 3, 200, 200, 1);
    match bug {
        Bug::FeedPassReadsOneOwner => {
            plan.faults.set(Fault::Cut, 500);
        }
        Bug::FeedTrimUnnoticed => {
            (plan.replicas, feed.entries_max, feed.page_entries, feed.away_ms) = (1, 4, 2, 2_000);
        }
        _ => return None,
    }
    Some(Plan { feed: Some(feed), ..plan })
}
