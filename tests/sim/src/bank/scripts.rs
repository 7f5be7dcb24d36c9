//! The failpoints that need a sequence of events too rare for random runs. A script produces it with any seed.

use dynamo::bug::Bug;

use crate::{
    plan::Plan,
    runs::{self, Run},
    world::Simulation,
};

/// Runs the script that exposes `bug`, if it has one.
pub(super) fn run(bug: Bug, seed: u64, is_shown: bool) -> Option<Run> {
    let script = match bug {
        Bug::IndexConfirmedForever => {
            return Some(runs::run_script(
                Plan::for_moved_proposal(seed),
                is_shown,
                Simulation::move_unchosen_proposal,
            ));
        }
        Bug::ConflictStoresNoFence => Simulation::stall_update_beyond_reap,
        Bug::UpdateIgnoresReaping => Simulation::reap_update_before_retry,
        Bug::UpdateTrustsOtherCoordinator => Simulation::remove_update_elsewhere,
        _ => return None,
    };
    Some(runs::run_script(Plan::for_retried_update(seed), is_shown, script))
}
