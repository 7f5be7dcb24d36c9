//! Tests that a client puts time limits on its writes even if it connects while the node is still verifying its clock.
//! Otherwise, a delayed attempt could restore data that was deleted and purged.

use sim::{options::Options, runs};

#[test]
fn a_late_attempt_on_a_new_connection_does_not_restore_a_reaped_addition() {
    let options = Options::parse(["--extended".to_owned()].into_iter()).expect("the option is valid");
    for seed in [95_602, 95_645] {
        let plan = options.recorded_plan(seed).with_expires().with_cold_reads().with_cluster_time();
        let run = runs::run(plan, false);
        assert!(run.violation.is_none(), "seed {seed}: {:?}", run.violation);
    }
}
