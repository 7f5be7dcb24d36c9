//! Tests that the simulator detects every deliberate bug, and that each invariant has one.

use std::collections::BTreeSet;

use dynamo::bug::{self, Bug};
use sim::{
    bank,
    invariant::Invariant,
    options::Options,
    plan::{Extended, Fault, Faults, Plan},
    runs,
};

/// True if the simulator detects a late retry of a removal from a counter, set or map. These types have their own
/// check; the bug bank covers late retries only on plain keys.
fn finds_late_removal(seed: u64) -> bool {
    let mut plan = Plan { faults: Faults::NONE, ..Plan::new(seed) }.extend().hot(6);
    plan.extended = plan.extended.map(|it| Extended { typed: 1_000, removals: 300, expiring: 0, touches: 0, ..it });
    plan.extended.iter_mut().for_each(|it| it.bounds.marks = 1);
    plan.faults.set(Fault::Stall, 60);
    bug::switch(Some(Bug::LateAttemptMinted));
    let violation = runs::run(plan.clone(), false).violation;
    bug::switch(None);
    violation.is_some_and(|it| it.what.contains("erases the later")) && runs::run(plan, false).violation.is_none()
}

#[test]
fn every_invariant_has_a_bug() {
    let covered: BTreeSet<_> = bank::EXPECTED.iter().map(|(invariant, ..)| *invariant).collect();
    // `Panic` is the last variant, so its discriminant counts the others.
    assert_eq!(covered.len(), Invariant::Panic as usize);
}

// This is a single test, because a failpoint is enabled process-wide.
#[test]
fn every_failpoint_breaks_an_invariant() {
    assert!((0..20).any(finds_late_removal), "no run finds a late removal");
    let options = Options::parse(std::iter::empty()).expect("no arguments are fine");
    let unnoticed = bank::unnoticed(&options);
    assert!(unnoticed.is_empty(), "{unnoticed:?}");
}
