//! Tests Paxos agreement on the next layout under random faults. No epoch may ever have two layouts, no proposal may be
//! reported as not applied when it was, and an operator must get an answer once the faults are over. A submodule tests
//! a single acceptor.

mod acceptors;
mod world;

use world::{Plans, World};

/// The number of random schedules, which take a few seconds together.
const SEEDS: u64 = 1_500;

#[test]
fn no_epoch_has_two_layouts_whatever_happens_to_acceptors_proposers_and_messages() {
    let mut plans = Plans::default();
    for seed in 0..crate::harness::scaled(SEEDS) {
        assert_eq!(World::new(seed, &mut plans).run(), None, "seed {seed}");
    }
}
