//! Simulation plans tailored to expose the bugs that failpoints inject into the autopilot (automatic ring changes).
//! They are short runs with only the faults that each bug needs.

use dynamo::{autopilot::Policy, bug::Bug};

use crate::plan::{Fault, Faults, Plan, Reaping};

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let rates: &[(Fault, u32)] = match bug {
        Bug::AutopilotAcceptsLoss => &[(Fault::Wipe, 5_000), (Fault::LongCrash, 8_000)],
        Bug::RemovesOnOwnSuspicion => &[(Fault::LeaderCut, 8_000)],
        Bug::JoinDelayNeverEnds => &[(Fault::ScaleUp, 5_000)],
        _ => return None,
    };
    let mut faults = Faults::NONE;
    rates.iter().for_each(|(fault, rate)| faults.set(*fault, *rate));
    Some(Plan {
        autopilot: Some(Policy { min_nodes: 3, join_delay_ms: 1_000, remove_dead_after_ms: Some(4_000) }),
        nodes: 8,
        founders: 5,
        replicas: 3,
        zones: 3,
        clients: 1,
        operations: 60,
        think_ms: 800,
        faults,
        reaping: Reaping::OFF,
        ..Plan::new(seed)
    })
}
