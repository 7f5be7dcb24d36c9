//! Tests that the simulator's checkers allow only those exceptions to the guarantees that the manual documents.

use dynamo::version::guard::Memory;
use sim::{
    exemption::{Exemption, TABLE},
    plan::{Fault, Faults, Plan, Reaping},
    runs,
};

#[test]
fn a_duplicate_returns_as_a_sibling_only_after_pins_overflow() {
    // Returns whether a key's pins (deduplication entries of retried writes) overflowed, and whether a read showed a
    // duplicate version. The checker verifies that the duplicate replaces nothing.
    let run = |seed, pins_max| {
        let plan = Plan { replicas: 3, expiring: 0, faults: Faults::NONE, reaping: Reaping::OFF, ..Plan::new(seed) };
        let mut plan = plan.hot(8);
        plan.limits.memory = Memory { spent_max: 1, pins_max };
        plan.faults.set(Fault::CrashAfterMint, 60);
        let run = runs::run(plan, false);
        assert!(run.violation.is_none(), "seed {seed}: {:?}", run.violation);
        (run.figures.sometimes.pin_overflows > 0, run.figures.exemptions.contains_key(&Exemption::PinsOverflowed))
    };
    let seed = (0..20).find(|seed| run(*seed, 1) == (true, true)).expect("a duplicate returns");
    assert_eq!(run(seed, Memory::DEFAULT.pins_max), (false, false));
}

#[test]
fn the_manual_states_every_exemption() {
    let guarantees = include_str!("../../../../docs/concepts/guarantees.md");
    let edge_cases = include_str!("../../../../docs/reference/edge-cases.md");
    let text = guarantees.split_whitespace().chain(edge_cases.split_whitespace()).collect::<Vec<_>>().join(" ");
    let missing: Vec<_> = TABLE.iter().filter(|row| !text.contains(row.manual)).collect();
    assert!(missing.is_empty(), "neither guarantees.md nor edge-cases.md states {missing:#?}");
}
