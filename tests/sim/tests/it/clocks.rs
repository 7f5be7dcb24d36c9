//! Tests that one wrong clock among three nodes is harmless, and needs no exception to the guarantees.

use sim::{
    exemption::Exemption,
    invariant::Invariant,
    plan::{Fault, Faults, Plan, Reaping},
    runs,
};

/// Returns a three-node plan in which all values expire, and `fault` is the only fault.
fn with_only(fault: Fault, plan: Plan) -> Plan {
    let mut faults = Faults::NONE;
    faults.set(fault, 2_000);
    Plan {
        nodes: 3,
        founders: 3,
        replicas: 3,
        clients: 3,
        operations: 150,
        expiring: 1_000,
        has_cluster_time: true,
        reaping: Reaping { after_ms: Some(3_000), ..Reaping::OFF },
        faults,
        ..plan
    }
}

#[test]
fn values_and_locks_expire_by_the_true_time_despite_one_wrong_clock() {
    for fault in [Fault::WrongClock, Fault::Suspend] {
        let mut corrected = 0;
        for plan in (0..2).flat_map(|seed| [Plan::new(seed), Plan::strong(seed, false).extend()]) {
            let run = runs::run(with_only(fault, plan), false);
            assert!(run.violation.is_none(), "{fault:?}: {:?}", run.violation);
            assert!(!run.figures.exemptions.contains_key(&Exemption::FastClock), "{fault:?}");
            // Only a suspension leaves a window in which the node has yet to sample two peers' clocks. A clock step
            // does not, nor does a start with two peers running.
            assert!(fault == Fault::Suspend || run.figures.sometimes.clock_windows == 0);
            corrected += run.figures.sometimes.clock_corrected;
        }
        assert!(corrected > 0, "{fault:?}");
    }
}

#[test]
fn the_same_fault_is_detected_without_cluster_time() {
    let run = runs::run(Plan { has_cluster_time: false, ..with_only(Fault::WrongClock, Plan::new(0)) }, false);
    assert_eq!(run.violation.map(|violation| violation.invariant), Some(Invariant::I38));
}
