//! Tests the planner with ring changes that are decided before earlier ones have finished. They cover a partition that
//! is close to its limit of active owner sets (configurations), and recovery by force-removing a node once it has
//! reached the limit.

use dynamo::{
    layout::{Layout, MemberState, NodeIndex, spans::Span},
    planner::{PlanError, plan_change, plan_hash},
    rebalance_progress::{
        RebalanceProgress::{self, Complete, Unknown},
        RebalanceReport, ReportedProgress,
    },
    ring::Ring,
    staging::{Change, StagedChanges},
};

use super::changes::{first_of, id, member, owners, replace, ring, staged};

/// A ring of four nodes, one of which was replaced `changes` times in a row. The new nodes have numbers from 10 on.
fn crowded(changes: u16) -> Ring {
    let mut layouts = vec![first_of(4)];
    for number in 0..changes {
        let old = if number == 0 { 0 } else { 9 + number };
        let all: Vec<&Layout> = layouts.iter().collect();
        let plan = plan_change(&ring(&all), &staged(replace(old, 10 + number)), &Unknown);
        layouts.push(plan.expect("so many may be active").layout);
    }
    ring(&layouts.iter().collect::<Vec<_>>())
}

fn next(
    ring: &Ring,
    changes: impl IntoIterator<Item = Change>,
    proven: &RebalanceProgress,
) -> Result<Layout, PlanError> {
    let planned = plan_change(ring, &staged(changes), proven).map(|plan| plan.layout);
    if let Ok(layout) = &planned {
        assert_eq!((layout.check(), layout.check_after(ring.newest())), (Ok(()), Ok(())));
    }
    planned
}

#[test]
fn what_nobody_must_do_leaves_a_partition_alone_that_has_one_configuration_to_go() {
    let ring = crowded(2);
    let old = ring.newest();
    let next = next(&ring, [Change::Join(member(20, 0, 1))], &Unknown).unwrap();
    let is_crowded = |partition: &u32| old.spans.of(*partition) == Span { since: 3, oldest: 1 };
    let (before, after) = (owners(old), owners(&next));
    let crowded: Vec<u32> = (0..old.partitions()).filter(is_crowded).collect();
    assert!(!crowded.is_empty() && crowded.iter().all(|at| before[*at as usize] == after[*at as usize]));
    assert!(after.iter().any(|owners| owners.contains(&next.index_of(id(20)).unwrap())), "others move");
    // The departure of a responsive node can wait; that of an unresponsive one can't.
    let leave = || [Change::Leave(id(11))];
    assert!(matches!(plan_change(&ring, &staged(leave()), &Unknown), Err(PlanError::StillMoving { .. })));
    assert!(plan_change(&ring, &staged(leave()), &RebalanceProgress::Reported(ReportedProgress::new(old))).is_ok());
}

#[test]
fn giving_a_node_up_is_never_refused_and_lets_the_rest_come_to_rest() {
    let ring = crowded(3);
    let newest = ring.newest();
    let refused = plan_change(&ring, &staged(replace(12, 13)), &Unknown).expect_err("there would be five");
    assert!(
        matches!(refused, PlanError::StillMoving { .. }) && refused.to_string().contains("ring stage force-remove")
    );
    let lost = next(&ring, [Change::Lost(id(12))], &Unknown).expect("the way out");
    let at = lost.index_of(id(12)).unwrap();
    assert_eq!(lost.members[usize::from(at.0)].state, MemberState::Lost);
    assert_eq!(
        (lost.spans.clone(), owners(&lost)),
        (newest.spans.clone(), owners(newest)),
        "no configuration is added"
    );
    // It stays so while no progress is confirmed. Once the other partitions are stable, the next plan moves it without
    // a staged change.
    let mut ring = ring;
    ring.push(lost.clone().into()).unwrap();
    let moved = plan_change(&ring, &StagedChanges::default(), &Complete).expect("something is to be done").layout;
    assert_eq!((moved.check(), moved.check_after(&lost)), (Ok(()), Ok(())));
    assert!(owners(&moved).iter().all(|owners| !owners.contains(&at) && owners.len() == 3));
    assert!(owners(&lost).iter().any(|owners| owners.contains(&at)));
}

#[test]
fn one_partition_that_can_not_come_to_rest_does_not_hold_up_the_others() {
    let ring = crowded(1);
    let old = ring.newest();
    let moving: Vec<u32> = (0..old.partitions()).filter(|partition| !old.spans.of(*partition).is_stable()).collect();
    let mut reported = ReportedProgress::new(old);
    let stuck = moving[0];
    for owner in 1..4 {
        let unsettled = vec![dynamo::rebalance_progress::Run { first: stuck, count: 1 }];
        let report = RebalanceReport { epoch: old.epoch, below: old.partitions(), unsettled, leftovers: 0 };
        reported.add_report(old, NodeIndex(owner), &report);
    }
    let next = next(&ring, replace(10, 11), &RebalanceProgress::Reported(reported.clone())).unwrap();
    for partition in moving {
        let oldest = if partition == stuck { 1 } else { 2 };
        assert_eq!(next.spans.of(partition), Span { since: 3, oldest });
    }
    // The first one that was replaced may still be asked for the partition that is stuck.
    assert_eq!(next.members[0].state, MemberState::Leaving);
    // Partitions that become stable between the review of a plan and its commit do not change its hash.
    let later = plan_change(&ring, &staged(replace(10, 11)), &Unknown).unwrap().layout;
    assert_ne!(later.hash(), next.hash());
    assert_eq!(plan_hash(old, &later), plan_hash(old, &next));
}

#[test]
fn a_node_is_gone_when_nothing_names_it_and_it_has_said_that_it_has_nothing_left() {
    let ring = crowded(1);
    let old = ring.newest();
    let proven = |leftovers| {
        let mut reported = ReportedProgress::new(old);
        for (node, leftovers) in [(1, 0), (2, 0), (3, 0), (4, 0), (0, leftovers)] {
            let report =
                RebalanceReport { epoch: old.epoch, below: old.partitions(), leftovers, ..RebalanceReport::default() };
            reported.add_report(old, NodeIndex(node), &report);
        }
        RebalanceProgress::Reported(reported)
    };
    let state = |proven: &RebalanceProgress| {
        next(&ring, [Change::Reweight { node: id(1), weight: 2 }], proven).unwrap().members[0].state
    };
    assert_eq!(state(&proven(0)), MemberState::Gone);
    assert_eq!(state(&proven(1)), MemberState::Leaving, "it would lose its place before it has handed over");
    let mut silent = ReportedProgress::new(old);
    let report = RebalanceReport { epoch: old.epoch, below: old.partitions(), ..RebalanceReport::default() };
    (1..5).for_each(|node| silent.add_report(old, NodeIndex(node), &report));
    assert_eq!(state(&RebalanceProgress::Reported(silent)), MemberState::Leaving, "nobody knows what it has");
}

#[test]
fn the_plan_warns_of_what_is_lost_with_owners_that_a_partition_is_only_leaving() {
    // Three nodes give way to three others, which have copied nothing yet; then two of the first three are lost.
    let before = first_of(3);
    let swap = (0..3).flat_map(|old| replace(old, 10 + old));
    let after = plan_change(&before, &staged(swap), &Unknown).expect("it can be planned").layout;
    let (past, lost) = (ring(&[&before, &after]), || staged([Change::Lost(id(0)), Change::Lost(id(1))]));
    let summary = |proven: &RebalanceProgress| plan_change(&past, &lost(), proven).expect("never refused").summary;
    assert_eq!((summary(&Unknown).below_quorum, summary(&Unknown).orphaned), (256, 0));
    assert_eq!(summary(&Complete).below_quorum, 0, "the newcomers have it all");
    // The loss was accepted with the force-removal, so a later plan does not report it again.
    let after_removal = plan_change(&past, &lost(), &Unknown).expect("never refused").layout;
    let more = plan_change(&ring(&[&before, &after, &after_removal]), &staged([Change::Replicas(2)]), &Unknown);
    assert_eq!(more.map(|plan| plan.summary.below_quorum), Ok(0));
}
