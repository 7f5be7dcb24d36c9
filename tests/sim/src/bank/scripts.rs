//! Scripted simulations for the injected bugs (failpoints) that other safeguards mask in nearly all random runs. The
//! seed only varies the delays.

use dynamo::bug::Bug;

use crate::{
    plan::{Plan, Reaping},
    runs::{self, Run},
    world::Simulation,
};

const REAP_AFTER_MS: u64 = 3_000;

/// Runs the script that exposes `bug`, or returns `None` if it has no script.
pub(super) fn run(bug: Bug, seed: u64, is_shown: bool) -> Option<Run> {
    (bug == Bug::DepartureSkipped).then(|| {
        let reaping = Reaping { after_ms: Some(REAP_AFTER_MS), ..Reaping::OFF };
        runs::run_script(Plan { seed, reaping, ..Plan::quiet((4, 3), 1, 1) }, is_shown, lock_out_by_audit)
    })
}

/// Makes an audit (the cluster-wide check before a tombstone purge) the only way for other nodes to learn of a lock-out
/// (the permanent rejection of a replaced node). Normally the leader notifies them at once as acceptors, or a status
/// query reaches them.
fn lock_out_by_audit(world: &mut Simulation) {
    world.begin_script();
    world.set_reap_after(None);
    world.stop(2);
    world.replace(2);
    world.pass(15_000);
    assert!(world.lock_out(0, 2));
    world.set_reap_after(Some(REAP_AFTER_MS));
    world.run_for(3 * REAP_AFTER_MS);
}
