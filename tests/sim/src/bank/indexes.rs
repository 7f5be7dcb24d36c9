//! Simulation plans tailored to expose the bugs that failpoints inject into secondary indexes.

use dynamo::bug::Bug;

use crate::plan::{Extended, Fault, Faults, IndexPlan, Levels, Limits, Plan, Reaping, Strong};

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let mut indexes = IndexPlan { change_every_ms: None, query_every_ms: 100, step_ms: 5, lag_ms: 100 };
    let mut plan = lagging(seed);
    match bug {
        Bug::IndexTrustsOneOwner
        | Bug::IndexKeepsMovedKey
        | Bug::IndexPassesCut
        | Bug::IndexEmptyPageEnds
        | Bug::IndexCursorOmitsKey
        | Bug::IndexOncePerKey
        | Bug::IndexShowsLoser
        | Bug::IndexAcceptsMinority
        | Bug::IndexFirstSiblingOnly
        | Bug::IndexNeedsAllFields => {}
        Bug::IndexRereadAtAvailable => {
            (plan.nodes, plan.founders) = (5, 5);
            plan.faults.set(Fault::Cut, 100);
        }
        Bug::IndexServesBuilding | Bug::IndexMissBehindBuild => {
            (indexes.change_every_ms, indexes.step_ms) = (Some(500), 200);
        }
        Bug::IndexCountsReceiving => {
            (plan.replicas, plan.faults) = (1, Faults::NONE);
            plan.faults.set(Fault::Reweight, 1_000);
            plan.faults.set(Fault::Reorder, 200);
        }
        Bug::IndexTouchSkipped | Bug::IndexOfMaps => {
            plan = Plan { faults: Faults::NONE, ..plan }.extend();
            let typed = if bug == Bug::IndexOfMaps { 200 } else { 0 };
            let quiet = |it| Extended { typed, touches: 300, removals: 0, deletes: 0, expiring: 0, ..it };
            (plan.extended, plan.expiring, plan.think_ms) = (plan.extended.map(quiet), 800, 600);
        }
        Bug::IndexTrustsStrongDigest | Bug::IndexVoteRemovesEntry => plan = contended(plan),
        Bug::IndexConfirmsNewerLeftover => {
            (plan, indexes.lag_ms) = (Plan { keys: 1, think_ms: 30, ..contended(plan) }, 400);
        }
        Bug::IndexBuildSkipsRead => {
            (plan, indexes.change_every_ms, indexes.lag_ms) = (contended(plan), Some(300), 400);
        }
        Bug::IndexReadWithoutOwner => {
            // An owner's read leaves out its own record only if it is hedged while the disk is slow.
            plan = Plan { cold_reads: 1_000, ..contended(plan) };
            (plan.limits.hedge_after_ms, indexes.query_every_ms) = (1, 10_000);
            plan.faults.set(Fault::SlowDisk, 500);
        }
        _ => return None,
    }
    Some(Plan { indexes: Some(indexes), ..plan })
}

/// A plan in which one owner often lacks an acknowledged write for long.
fn lagging(seed: u64) -> Plan {
    let levels = Levels { one: 0, available: 0, quorum: 1, all: 0, explicit: 0 };
    let (faults, reaping, limits) = (Faults::NONE, Reaping::OFF, Limits { hint_bytes_max: 0, ..Limits::WIDE });
    let mut plan = Plan { nodes: 3, founders: 3, replicas: 3, levels, faults, reaping, limits, ..Plan::new(seed) };
    (plan.keys, plan.clients, plan.think_ms, plan.operations, plan.partition_bits) = (10, 3, 100, 200, 2);
    (plan.mix.put, plan.mix.beside, plan.expiring) = (60, 20, 0);
    plan.faults.set(Fault::Cut, 500);
    plan
}

/// A strong bucket in which many proposals reach only some owners.
fn contended(plan: Plan) -> Plan {
    let strong = Strong { has_numbers: true, ..Strong::PLAIN };
    let mut plan = Plan { is_strong: true, strong, faults: Faults::NONE, timeout_ms: 400, ..plan };
    plan.faults.set(Fault::Loss, 150);
    plan
}
