//! Agreement on the next layout under random faults: no epoch ever has two layouts, nobody is told that nothing was done when
//! something was, and once the faults are over an administrator gets an answer. Also each acceptor by itself.

mod acceptors;
mod world;

use world::{Plans, World};

/// Runs of the random schedules: a few seconds.
const SEEDS: u64 = 1_500;

#[test]
fn no_epoch_has_two_layouts_whatever_happens_to_acceptors_proposers_and_messages() {
    let mut plans = Plans::default();
    for seed in 0..crate::harness::scaled(SEEDS) {
        assert_eq!(World::new(seed, &mut plans).run(), None, "seed {seed}");
    }
}
