//! Simulation plans tailored to expose the bugs that failpoints inject into reaping (tombstone purging). The races are
//! narrow, so these runs have many deletes and frequent audits (the cluster-wide checks that precede a purge). They
//! have only the faults that leave an old copy of a value where the bug overlooks it.

use dynamo::bug::Bug;

use crate::plan::{Fault, Faults, Levels, Limits, Mix, Plan, Reaping};

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let mut plan = staged(seed);
    let faults: &[(Fault, u32)] = match bug {
        // Needs a write that is still in flight, which no check of the owners and hints can see, however often it is
        // repeated.
        Bug::AuditWithoutFence => &[(Fault::Delay, 30)],
        Bug::ReapChanged => {
            plan.reaping.delays_removals = true;
            &[(Fault::Delay, 30)]
        }
        // Needs an operation that is still in flight after the delete.
        Bug::AuditWithoutDrain => {
            (plan.keys, plan.think_ms, plan.clients, plan.mix.get) = (3, 60, 6, 60);
            &[(Fault::Delay, 40), (Fault::Reorder, 30)]
        }
        // Needs a node that has not yet learned that its partitions moved.
        Bug::AuditSpansEpochs => {
            (plan.keys, plan.partition_bits, plan.reaping.lagging) = (20, 3, Some(4));
            &[(Fault::Reweight, 3_000), (Fault::Isolate, 20_000)]
        }
        // A fallback keeps its hints for long, and is absent meanwhile.
        Bug::AbsentFallbackIgnored => {
            (plan.nodes, plan.founders, plan.partition_bits, plan.keys) = (7, 7, 3, 20);
            (plan.custody.fallbacks, plan.repair.hints_every_ms, plan.think_ms) = (Some(1), 20_000, 400);
            (plan.reaping.settle_ms, plan.reaping.restarts) = (500, 30);
            &[(Fault::Absence, 12_000), (Fault::Crash, 8_000), (Fault::Delay, 150)]
        }
        Bug::ReapWithoutGrace => {
            (plan.reaping.after_ms, plan.reaping.operator_every_ms) = (Some(6_000), None);
            // Limits would stop the late attempts.
            plan.strong.old_clients = plan.clients;
            &[(Fault::Stall, 100)]
        }
        Bug::OneClockDecides => {
            let (after_ms, wrong_clock) = (Some(3_000), Some((0, 3_600_000)));
            plan.reaping = Reaping { after_ms, wrong_clock, nearly_full: Some(0), ..Reaping::OFF };
            (plan.expiring, plan.keys) = (800, 40);
            &[]
        }
        // An owner has missed the write that replaced its expired value.
        Bug::StripTrustsStaleCopy => {
            plan.reaping = Reaping { after_ms: Some(500), nearly_full: Some(0), ..Reaping::OFF };
            (plan.is_strong, plan.strong.has_numbers, plan.expiring) = (true, true, 1_000);
            (plan.keys, plan.think_ms) = (20, 600);
            &[(Fault::Isolate, 3_000), (Fault::Delay, 200)]
        }
        Bug::ReapHiddenAtOnce => {
            plan.mix = Mix { beside: 30, delete: 0, delete_over: 50, ..plan.mix };
            &[]
        }
        Bug::EvictReplacedEntry => {
            plan.reaping = Reaping { after_ms: Some(3_000), caches: &["default"], quota_per_key: 40, ..Reaping::OFF };
            &[(Fault::Delay, 100)]
        }
        Bug::EarlyLockOut => {
            plan.reaping = Reaping { after_ms: Some(3_000), lock_out_after_ms: 4_000, ..Reaping::OFF };
            (plan.nodes, plan.think_ms) = (6, 400);
            &[(Fault::Wipe, 3_000), (Fault::Replace, 10_000)]
        }
        _ => return None,
    };
    faults.iter().for_each(|(fault, rate)| plan.faults.set(*fault, *rate));
    Some(plan)
}

fn staged(seed: u64) -> Plan {
    let plan = Plan::new(seed);
    Plan {
        nodes: 5,
        founders: 5,
        replicas: 3,
        keys: 6,
        clients: 4,
        think_ms: 150,
        timeout_ms: 3_000,
        expiring: 0,
        mix: Mix { get: 20, put: 30, beside: 0, over: 0, stale: 0, foreign: 0, delete: 50, delete_over: 0 },
        levels: Levels { one: 1, available: 2, quorum: 1, all: 0, explicit: 0 },
        limits: Limits { call_timeout_ms: 600, ..Limits::WIDE },
        faults: Faults::NONE,
        reaping: Reaping { operator_every_ms: Some(100), ..Reaping::OFF },
        ..plan
    }
}
