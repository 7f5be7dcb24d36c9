//! The properties of single machines can fail: each breaks with the failpoints that concern its machine. The simulator
//! finds the same failpoints with a whole cluster.

#[path = "it/agreement/world.rs"]
mod agreement;
mod support;

use dynamo::bug::{Bug, switch};
use proptest::{
    collection::vec,
    strategy::Strategy,
    test_runner::{Config, RngAlgorithm, TestCaseError, TestError, TestRng, TestRunner},
};

use self::support::{hints, moves};

/// The most random cases, or schedules, for one failpoint.
const CASES: u32 = 2_000;

/// A property that holds without failpoints breaks with each of these.
fn breaks_with<S: Strategy>(bugs: &[Bug], cases: &S, holds: impl Fn(&S::Value) -> Result<(), String>) {
    let run = |bug| {
        switch(bug);
        let config = Config { cases: CASES, failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
        let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
        let result = runner.run(cases, |case| holds(&case).map_err(TestCaseError::fail));
        switch(None);
        result
    };
    run(None).expect("the property holds without failpoints");
    for bug in bugs {
        match run(Some(*bug)) {
            Err(TestError::Fail(why, _)) => println!("{bug:?}: {why}"),
            other => panic!("{bug:?} was not noticed: {other:?}"),
        }
    }
}

fn breaks_agreement(bugs: &[Bug]) {
    let mut plans = agreement::Plans::default();
    for bug in bugs {
        switch(Some(*bug));
        let found =
            (0..u64::from(CASES)).find_map(|seed| agreement::World::new(seed, &mut plans).run().map(|why| (seed, why)));
        switch(None);
        let (seed, why) = found.unwrap_or_else(|| panic!("{bug:?} was not noticed"));
        assert!(why.contains("two layouts") || why.contains("nothing was said"), "{bug:?}, seed {seed}: {why}");
        println!("{bug:?}: seed {seed}, {why}");
    }
}

// One test, because a failpoint is switched on in the whole process.
#[test]
fn every_property_breaks_with_the_failpoints_of_its_machine() {
    breaks_agreement(&[Bug::TwoLayoutsForOneEpoch, Bug::AcceptorForgets, Bug::AcceptBelowPromise]);
    let of_hints = [Bug::FallbackKeepsActor, Bug::ReplaceHint, Bug::DropChangedHint, Bug::FallbackForgetsItsHints];
    breaks_with(&of_hints, &vec(hints::step(), 1..40), |steps| hints::World::run(steps));
    let of_replicas = [
        Bug::AcceptOldView,
        Bug::AcceptRetiredConfiguration,
        Bug::ViewWithoutBits,
        Bug::EarlyDeletion,
        Bug::MovedRowForgotten,
    ];
    let run = |steps: &Vec<moves::Step>| moves::World::run(steps, moves::Seen::default()).map(drop);
    breaks_with(&of_replicas, &vec(moves::step(), 1..60), run);
}
