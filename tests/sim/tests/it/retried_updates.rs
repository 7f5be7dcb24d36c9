//! Tests that an `update` whose retry conflicts reports the truth about its first attempt.

use sim::{plan::Plan, runs, world::Simulation};

/// Enough for both conflict rules, and different orders of the owners.
const SEEDS: u64 = 10;

fn assert_sound(script: fn(&mut Simulation)) {
    for seed in 0..SEEDS {
        let run = runs::run_script(Plan::for_retried_update(seed), false, script);
        assert!(run.violation.is_none(), "seed {seed}: {:?}", run.violation);
    }
}

#[test]
fn a_stalled_attempt_is_not_stored_after_its_retry_has_conflicted() {
    assert_sound(Simulation::stall_update_beyond_reap);
}

#[test]
fn an_attempt_whose_record_was_reaped_stays_in_doubt() {
    assert_sound(Simulation::reap_update_before_retry);
}

#[test]
fn an_attempt_that_another_coordinator_has_removed_stays_in_doubt() {
    assert_sound(Simulation::remove_update_elsewhere);
}
