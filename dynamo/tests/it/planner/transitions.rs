//! Tests the count of partitions that lose their quorum during a ring change while some nodes are unresponsive
//! (*silent*). It uses hand-written cases, and a comparison with a brute-force count.

use std::collections::BTreeSet;

use dynamo::{
    ident::NodeId,
    layout::Layout,
    planner::{QuorumCoverage, UnavailablePartitions, active_owners, coverage, plan_change, unavailable},
    rebalance_progress::RebalanceProgress::{self, Complete, Unknown},
    ring::Ring,
    staging::Change,
};
use proptest::prelude::*;

use super::changes::{first_of, id, member, replace, ring, staged};

fn count(past: &Ring, proven: &RebalanceProgress, next: &Layout, silent: &[u16]) -> UnavailablePartitions {
    let silent: BTreeSet<NodeId> = silent.iter().map(|number| id(*number)).collect();
    unavailable(past, proven, next, |member| silent.contains(&member.id))
}

fn next(past: &Ring, changes: impl IntoIterator<Item = Change>) -> Layout {
    plan_change(past, &staged(changes), &Complete).expect("it can be planned").layout
}

fn owners(layout: &Layout, partition: u32) -> BTreeSet<NodeId> {
    layout.owners(partition).map(|owner| layout.member(owner).expect("an owner is a member").id).collect()
}

/// The number of partitions, out of 2^`bits`, that lack a majority of responsive owners in any of these layouts.
fn lacking(layouts: &[&Layout], bits: u8, silent: &[u16]) -> u32 {
    let silent: BTreeSet<NodeId> = silent.iter().map(|number| id(*number)).collect();
    let lacks = |owners: BTreeSet<NodeId>| owners.difference(&silent).count() * 2 <= owners.len();
    let in_layout =
        |layout: &Layout, partition: u32| lacks(owners(layout, partition >> (bits - layout.partition_bits)));
    let in_any = |partition: &u32| layouts.iter().any(|layout| in_layout(layout, *partition));
    (0..1 << bits).filter(in_any).count() as u32
}

#[test]
fn nobody_silent_or_one_of_three_leaves_every_majority() {
    let before = first_of(6);
    let past = ring(&[&before]);
    let after = next(&past, replace(0, 10));
    for silent in [&[][..], &[1], &[10], &[0]] {
        assert_eq!(count(&past, &Complete, &after, silent), UnavailablePartitions::default(), "{silent:?}");
    }
}

#[test]
fn a_newcomer_and_a_former_owner_that_are_silent_together_are_seen_only_on_the_way() {
    let before = first_of(6);
    let past = ring(&[&before]);
    let after = next(&past, replace(0, 10));
    let seen = count(&past, &Complete, &after, &[1, 10]);
    assert_eq!(seen, UnavailablePartitions { now: 0, on_the_way: lacking(&[&before, &after], 8, &[1, 10]) });
    assert!(seen.on_the_way > 0);
    // Two former owners are already unresponsive, and replacing one of them does not change that.
    let seen = count(&past, &Complete, &after, &[0, 1]);
    assert_eq!(seen.now, lacking(&[&before], 8, &[0, 1]));
    assert!(seen.now > 0 && seen.on_the_way >= seen.now);
}

#[test]
fn silent_nodes_that_are_force_removed_are_missed_no_more() {
    let before = first_of(6);
    let past = ring(&[&before]);
    let after = next(&past, [Change::Lost(id(1)), Change::Lost(id(2))]);
    let seen = count(&past, &Complete, &after, &[1, 2]);
    assert_eq!(seen, UnavailablePartitions { now: lacking(&[&before], 8, &[1, 2]), on_the_way: 0 });
    assert!(seen.now > 0);
}

#[test]
fn owners_that_a_partition_is_only_leaving_are_missed_until_it_has_left_them() {
    let before = first_of(3);
    let swap = (0..3).flat_map(|old| replace(old, 10 + old));
    let after = next(&ring(&[&before]), swap);
    let past = ring(&[&before, &after]);
    let more = plan_change(&past, &staged([Change::Join(member(20, 0, 1))]), &Unknown).expect("a fourth").layout;
    let all = more.partitions();
    assert_eq!(count(&past, &Unknown, &more, &[0, 1]), UnavailablePartitions { now: all, on_the_way: all });
    assert_eq!(count(&past, &Complete, &more, &[0, 1]), UnavailablePartitions::default());
}

fn cover(past: &Ring, proven: &RebalanceProgress, silent: &[u16]) -> QuorumCoverage {
    coverage(past, proven, |member| silent.iter().any(|number| id(*number) == member.id))
}

#[test]
fn what_fails_now_and_what_fails_with_one_more_is_told_apart() {
    let past = ring(&[&first_of(4)]);
    let all = past.newest().partitions();
    assert_eq!(cover(&past, &Complete, &[]), QuorumCoverage::default());
    // Each of four nodes owns three quarters of the partitions.
    let one = cover(&past, &Complete, &[0]);
    assert_eq!(one, QuorumCoverage { bare: all * 3 / 4, ..QuorumCoverage::default() });
    let two = cover(&past, &Complete, &[0, 1]);
    assert_eq!(
        (two.unavailable, two.deserted, two.unavailable + two.bare),
        (lacking(&[past.newest()], 8, &[0, 1]), 0, all)
    );
    let three = cover(&past, &Complete, &[0, 1, 2]);
    assert_eq!((three.unavailable, three.bare), (all, 0));
    assert!(three.deserted > 0 && three.deserted < all);
    assert_eq!(cover(&past, &Complete, &[0, 1, 2, 3]).deserted, all);
}

#[test]
fn who_was_replaced_is_missed_until_its_partitions_are_at_rest() {
    let before = first_of(3);
    let after = next(&ring(&[&before]), replace(0, 9));
    let past = ring(&[&before, &after]);
    let at = after.index_of(id(0)).expect("it keeps its place");
    assert_eq!(cover(&past, &Unknown, &[0]).bare, after.partitions());
    assert!(active_owners(&past, &Unknown).is_some_and(|needed| needed.contains(&at)));
    assert_eq!(cover(&past, &Complete, &[0]), QuorumCoverage::default());
    assert!(active_owners(&past, &Complete).is_some_and(|needed| !needed.contains(&at)));
}

#[test]
fn a_partition_that_is_divided_is_counted_in_its_parts() {
    let before = first_of(6);
    let past = ring(&[&before]);
    let after = next(&past, [Change::PartitionBits(before.partition_bits + 2)]);
    let seen = count(&past, &Complete, &after, &[3, 4]);
    let parts = lacking(&[&before], after.partition_bits, &[3, 4]);
    assert_eq!(seen, UnavailablePartitions { now: parts, on_the_way: parts });
    assert!(parts > 0);
}

proptest! {
    #[test]
    fn it_is_what_counting_owner_by_owner_gives(
        nodes in 3u16..9,
        joins in 0u16..3,
        leaver in 0u16..9,
        silent in proptest::collection::btree_set(0u16..12, 0..5),
    ) {
        let before = first_of(nodes);
        let past = ring(&[&before]);
        let leaver = (joins > 0 && leaver < nodes).then(|| Change::Leave(id(leaver)));
        let joining = (0..joins).map(|number| Change::Join(member(9 + number, 0, 1)));
        let changes: Vec<Change> = joining.chain(leaver).chain([Change::Reweight { node: id(1), weight: 3 }]).collect();
        let after = next(&past, changes);
        let silent: Vec<u16> = silent.into_iter().collect();
        let seen = count(&past, &Complete, &after, &silent);
        prop_assert_eq!(seen.now, lacking(&[&before], after.partition_bits, &silent));
        prop_assert_eq!(seen.on_the_way, lacking(&[&before, &after], after.partition_bits, &silent));
    }
}
