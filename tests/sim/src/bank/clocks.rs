//! Simulation plans tailored to expose the bugs that failpoints inject into locks and cluster time (clock correction).
//! They use three nodes, and strong keys whose values all expire.

use dynamo::bug::Bug;

use crate::plan::{Fault, Faults, Limits, Plan, Reaping, Strong};

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let mut faults = Faults::NONE;
    match bug {
        Bug::PutIfAbsentIgnoresTtl => {}
        Bug::OwnClockTrusted => faults.set(Fault::WrongClock, 1_000),
        // Requests queue up while a machine is suspended, so they arrive before any clock sample from a peer.
        Bug::ServesBeforeClockSamples => faults.set(Fault::Suspend, 500),
        _ => return None,
    }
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
