//! Simulation plans tailored to expose the bugs that failpoints inject into the handling of retried and delayed writes,
//! and into how a coordinator catches up on writes that it has missed.

use dynamo::{bug::Bug, version::guard::Memory};

use crate::plan::{Fault, Faults, Plan, Reaping};

pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let mut plan =
        Plan { replicas: 3, expiring: 0, faults: Faults::NONE, reaping: Reaping::OFF, ..Plan::new(seed) }.hot(8);
    plan.limits.memory = Memory { spent_max: 1, ..Memory::DEFAULT };
    plan.faults.set(Fault::FreezeInWrite, 10);
    plan.faults.set(Fault::CrashAfterMint, 10);
    plan.faults.set(Fault::Stall, 60);
    match bug {
        Bug::ReturnedOwnerTrustsItself => plan = plan.sequential(),
        // A write and the one that overwrites it must both exist only on their isolated coordinator.
        Bug::OverwrittenRetryNotLogged => {
            (plan.nodes, plan.founders, plan.keys, plan.timeout_ms) = (3, 3, 1, 12_000);
            (plan.faults, plan.limits.memory, plan.levels.available) = (Faults::NONE, Memory::DEFAULT, 2_000);
            plan.faults.set(Fault::Isolate, 3_000);
        }
        Bug::CallsOvertake => (plan.has_pipelines, plan.strong.old_clients) = (true, 0),
        Bug::RetryNotPinned => {}
        Bug::UpdateIgnoresUnseenVersion => (plan.has_updates, plan.mix.over) = (true, 40),
        // The reply to an update must be late, and a put that replaces nothing must prune its version before the retry.
        Bug::PruningLeavesNoMark => {
            (plan.has_updates, plan.mix.over, plan.mix.beside, plan.think_ms) = (true, 200, 40, 600);
            (plan.faults, plan.limits.memory, plan.limits.siblings_max) = (Faults::NONE, Memory::DEFAULT, 1);
            plan.faults.set(Fault::Clog, 300);
            plan.faults.set(Fault::Reorder, 100);
            plan.timeout_ms = 600;
        }
        // Some clients must reach two nodes, but no owner.
        Bug::FallbacksReportAbsence | Bug::DeleteWithoutOwner => {
            plan = Plan { nodes: 7, founders: 7, replicas: 2, keys: 8, faults: Faults::NONE, ..Plan::new(seed) };
            (plan.levels.available, plan.mix.delete) = (400, 20);
            plan.faults.set(Fault::Isolate, 1_000);
            plan.faults.set(Fault::Crash, 1_000);
        }
        // Attempts must time out at the client, but still arrive before the time limit that they carry.
        Bug::EarlierAttemptAcknowledged => {
            (plan.faults, plan.keys, plan.timeout_ms, plan.think_ms) = (Faults::NONE, 1, 600, 60);
            plan.faults.set(Fault::Reorder, 150);
        }
        // Keep only one pin per record, because a pin would also reject the late attempt and mask the bug.
        Bug::LateAttemptMinted => plan.limits.memory.pins_max = 1,
        // A pin or a correct clock would mask this bug, so limit the pins and make clocks jump.
        Bug::ClockBelowFence => {
            plan.limits.memory.pins_max = 1;
            plan.faults.set(Fault::ClockJump, 1_000);
        }
        Bug::ReapForgetsFence => {
            (plan.keys, plan.mix.delete, plan.think_ms, plan.reaping.operator_every_ms) = (8, 100, 2_000, Some(500));
            plan.faults.set(Fault::ClockJump, 1_000);
        }
        _ => return None,
    }
    Some(plan)
}
