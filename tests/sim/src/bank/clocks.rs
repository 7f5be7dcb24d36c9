//! The simulation plan that exposes a bug in cluster time (clock correction).
//! It uses three nodes, and strong keys whose values all expire.

use dynamo::bug::Bug;

use crate::plan::{Fault, Faults, Limits, Plan, Reaping, Strong};

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    if bug != Bug::OwnClockTrusted {
        return None;
    }
    let mut faults = Faults::NONE;
    faults.set(Fault::WrongClock, 1_000);
    Some(Plan {
        nodes: 3,
        founders: 3,
        replicas: 3,
        keys: 6,
        clients: 4,
        operations: 200,
        think_ms: 400,
        expiring: 1_000,
        has_cluster_time: true,
        strong: Strong { has_numbers: true, ..Strong::PLAIN },
        limits: Limits::WIDE,
        reaping: Reaping::OFF,
        faults,
        ..Plan::strong(seed, false)
    })
}
