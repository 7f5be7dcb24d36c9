//! Chooses the simulation plans that can expose each failpoint (a deliberately injected bug): a fixed ring, a changing
//! ring, or higher rates of certain faults.

use dynamo::bug::Bug;

use super::{autopilot, clocks, extended, feeds, indexes, reaping, regions, retries, transactions};
use crate::plan::{Fault, Faults, Levels, Limits, Plan, Reaping};

/// Failpoints that matter only while owners change, each with the faults that are more frequent in its runs, as mean
/// times between two in milliseconds.
const MOVING: &[(Bug, &[(Fault, u32)])] = &[
    (Bug::AcceptOldView, &[]),
    (Bug::EarlyDeletion, &[]),
    (Bug::WriteNewestOnly, &[]),
    (Bug::ChangedPlanCommitted, &[(Fault::DoubleCommit, 3_000)]),
    (Bug::RetireOnOneFull, &[]),
    (Bug::SyncBeforeFence, &[]),
];

/// Failpoints of strong buckets.
const STRONG: &[Bug] = &[
    Bug::AcceptBelowRegisterPromise,
    Bug::RegisterRetryAppliedTwice,
    Bug::RegisterReadWithoutAgreement,
    Bug::BatchIgnoresVote,
];

/// Failpoints of retries in strong buckets, which need numbers and stalled requests.
const RETRIES: &[Bug] = &[Bug::EvictionKeepsWatermark, Bug::RestampInDoubt];

/// The plan of a seed in which a failpoint can be detected.
pub(super) fn plan(bug: Bug, seed: u64) -> Plan {
    if let Some(plan) = staged(bug, seed) {
        return plan;
    }
    if bug == Bug::GapEndsAtDisconnect {
        // A watch needs a majority of the votes for a strong write, so it notices every log that it loses.

        let mut plan = Plan::strong(seed, false);
        plan.faults.set(Fault::Crash, 2_000);
        return plan;
    }
    if matches!(bug, Bug::WitnessCountsTwice | Bug::WitnessSkipsCatchUp) {
        let mut plan = Plan { zones: 3, ..Plan::new(seed) };
        plan.limits.distance_ms = 10;
        return plan;
    }
    if matches!(bug, Bug::CountUnmatchedDigest | Bug::BatchIgnoresDigest) {
        let mut plan = Plan::new(seed);
        plan.limits.repair_burst = 0;
        return plan;
    }
    if bug == Bug::FingerprintsTrusted {
        // One difference in 256 has a matching fingerprint, so many writes must be left to anti-entropy.
        let mut plan = Plan { replicas: 2, keys: 400, expiring: 0, reaping: Reaping::OFF, ..Plan::new(seed) };
        (plan.mix.put, plan.limits.hint_bytes_max, plan.limits.stresses_repair) = (1_000, 1, false);
        plan.faults = Faults::NONE;
        plan.faults.set(Fault::Cut, 200);
        return plan;
    }
    if bug == Bug::EmptyingSkipsSiblings {
        return Plan { has_application: true, ..Plan::new(seed) };
    }
    if STRONG.contains(&bug) {
        return Plan::strong(seed, false);
    }
    if RETRIES.contains(&bug) {
        let mut plan = Plan::strong(seed, false);
        plan.faults.set(Fault::Stall, 60);
        (plan.strong.has_numbers, plan.strong.old_clients) = (true, 0);
        plan.reaping = Reaping { operator_every_ms: Some(500), ..Reaping::OFF };
        return plan;
    }
    let Some((_, stress)) = MOVING.iter().find(|(other, _)| *other == bug) else { return Plan::new(seed) };
    let mut plan = Plan::changing(seed);
    stress.iter().for_each(|(fault, rate)| plan.faults.set(*fault, *rate));
    plan
}

fn staged(bug: Bug, seed: u64) -> Option<Plan> {
    [
        reaping::plan,
        extended::plan,
        autopilot::plan,
        regions::plan,
        retries::plan,
        feeds::plan,
        indexes::plan,
        transactions::plan,
        clocks::plan,
        lagging,
        competing,
    ]
    .into_iter()
    .find_map(|plan| plan(bug, seed))
}

/// Plans in which writes stay on a single owner for seconds.
fn lagging(bug: Bug, seed: u64) -> Option<Plan> {
    let levels = Levels { one: 1, available: 0, quorum: 0, all: 0, explicit: 0 };
    let (faults, reaping, limits) = (Faults::NONE, Reaping::OFF, Limits::WIDE);
    let mut plan = Plan { nodes: 5, founders: 5, replicas: 3, levels, faults, reaping, limits, ..Plan::new(seed) };
    plan.faults.set(Fault::Delay, 900);
    match bug {
        // Atomic reads are among those with explicit levels.
        Bug::AtomicReadNotWrittenBack => {
            (plan.keys, plan.think_ms, plan.clients, plan.mix.get, plan.levels.explicit) = (2, 30, 6, 200, 5);
            plan.faults.set(Fault::Cut, 300);
        }
        Bug::LeaverDeletesBeforeHandover => {
            (plan.keys, plan.think_ms, plan.limits.hint_bytes_max) = (60, 100, 0);
            plan.faults.set(Fault::Reweight, 1_500);
            plan.faults.set(Fault::Cut, 500);
        }
        _ => return None,
    }
    Some(plan)
}

/// A plan with little else than competing proposals, slow enough for an acceptor to restart between two of them.
fn competing(bug: Bug, seed: u64) -> Option<Plan> {
    let mut faults = Faults::NONE;
    for (fault, rate) in [(Fault::DoubleCommit, 1_500), (Fault::Crash, 10_000), (Fault::Reorder, 300)] {
        faults.set(fault, rate);
    }
    let plan = Plan {
        nodes: 3,
        founders: 3,
        replicas: 3,
        partition_bits: 1,
        faults,
        reaping: Reaping::OFF,
        ..Plan::new(seed)
    };
    (bug == Bug::AcceptorForgets).then_some(Plan { clients: 1, operations: 60, think_ms: 1_500, zones: 1, ..plan })
}

/// Whether a failpoint needs rings that change, or has a staged plan.
pub(super) fn has_own_ring(bug: Bug) -> bool {
    MOVING.iter().any(|(other, _)| *other == bug) || staged(bug, 0).is_some()
}
