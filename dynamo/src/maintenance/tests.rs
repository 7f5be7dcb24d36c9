//! Tests for scheduling rebalancing and repair when owners were force-removed or have been down.

use std::{sync::Arc, vec, vec::Vec};

use super::{Effect, Input, MaintenanceConfig, MaintenanceScheduler, SyncPeers, TaskState};
use crate::{
    ident::{NodeId, StoreKey},
    layout::{Layout, MemberState, NodeIndex, View, round_robin::one_partition, spans::Span},
    local_partitions::LocalPartitions,
    peer::PartitionStatus,
    quorum::ACK_LEASE_MS,
    rebalance::{RebalanceStep, next_step},
    rebuild::REBUILD_DELAY_MS,
    ring::Ring,
    round::{HintTarget, RoundAnswer, RoundRequest, TaskResult},
    tick::Tick,
};

fn view(lo: u64, hi: u64) -> View {
    View { prefix: 0, bits: 0, lo, hi }
}

fn ring_of(layouts: impl IntoIterator<Item = Layout>) -> Arc<Ring> {
    let mut layouts = layouts.into_iter().map(Arc::new);
    let mut ring = Ring::new(layouts.next().expect("a ring has a first layout"));
    layouts.for_each(|layout| ring.push(layout).expect("each layout follows the one before"));
    Arc::new(ring)
}

/// A node's next step for its partition, after a layout that replaced the first owners and force-removed some nodes.
fn next(me: u16, [before, after]: [&[u16]; 2], removed: &[u16], view: View) -> RebalanceStep {
    let first = one_partition(1, None, before, &[], Span { since: 1, oldest: 1 });
    let second = one_partition(2, Some(&first), after, removed, Span { since: 2, oldest: 1 });
    let ring = ring_of([first, second]);
    next_step(&LocalPartitions::new(Some(NodeIndex(me)), ring, vec![PartitionStatus::new(view)]), 0)
}

/// The next step of node 3, which was complete before these nodes were force-removed at a time when the partition could
/// not be moved again.
fn next_of_complete([before, after]: [&[u16]; 2], removed: &[u16]) -> RebalanceStep {
    let first = one_partition(1, None, before, &[], Span { since: 1, oldest: 1 });
    let second = one_partition(2, Some(&first), after, &[], Span { since: 2, oldest: 1 });
    let third = one_partition(3, Some(&second), after, removed, Span { since: 2, oldest: 1 });
    let row = PartitionStatus { full_epoch: 2, copied: u64::MAX, ..PartitionStatus::new(view(1, 2)) };
    next_step(&LocalPartitions::new(Some(NodeIndex(3)), ring_of([first, second, third]), vec![row]), 0)
}

/// A new owner must not retry a copy forever when no source is left, or the ring never becomes stable.
#[test]
fn a_new_owner_does_not_wait_for_a_copy_that_nobody_is_left_to_give() {
    let orphaned = next(1, [&[0], &[1]], &[0], view(1, 1));
    assert!(matches!(orphaned, RebalanceStep::Fill(_)), "{orphaned:?}");
    let replaced = next(3, [&[0, 1, 2], &[3, 1, 2]], &[0], view(1, 1));
    assert!(matches!(replaced, RebalanceStep::Copy(_)), "{replaced:?}");
}

/// Two of three owners were replaced, and the new ones were force-removed before they could be replaced in turn. The
/// remaining owner then forms a quorum alone, and the two former owners have writes that it lacks.
#[test]
fn an_owner_from_before_that_will_answer_alone_becomes_complete_first() {
    let alone = next(0, [&[0, 1, 2], &[0, 3, 4]], &[3, 4], view(1, 2));
    assert!(matches!(alone, RebalanceStep::Fill(_)), "{alone:?}");
    let with_another = next(0, [&[0, 1, 2], &[0, 1, 3]], &[3], view(1, 2));
    assert!(
        matches!(with_another, RebalanceStep::Retire(_)),
        "two of three met every majority before, and still do: {with_another:?}"
    );
}

/// A complete owner has all writes acknowledged before it became complete. Later writes are on majorities, but two of
/// three nodes were force-removed: either new owners, or old ones, after which the third has accepted writes alone.
#[test]
fn an_owner_that_was_complete_before_a_majority_was_force_removed_becomes_complete_again() {
    for (after, removed) in [([2, 3, 4], [2, 4]), ([0, 3, 4], [1, 2])] {
        let next = next_of_complete([&[0, 1, 2], &after], &removed);
        assert!(matches!(next, RebalanceStep::Fill(_)), "{removed:?} were removed: {next:?}");
    }
    for removed in [&[][..], &[4], &[1, 4]] {
        let next = next_of_complete([&[0, 1, 2], &[2, 3, 4]], removed);
        assert!(matches!(next, RebalanceStep::Retire(_)), "majorities are left without {removed:?}: {next:?}");
    }
}

/// A force-removed node that returns must not send its data to the new owners. It may hold a value that was deleted in
/// the meantime, and whose tombstone was reaped.
#[test]
fn a_force_removed_node_neither_hands_over_nor_deletes_what_it_has() {
    for view in [view(1, 1), view(1, 2), view(2, 2)] {
        assert_eq!(next(0, [&[0, 1, 2], &[3, 1, 2]], &[0], view), RebalanceStep::Nothing, "{view:?}");
        let leaves = next(0, [&[0, 1, 2], &[3, 1, 2]], &[], view);
        assert!(matches!(leaves, RebalanceStep::Retire(_) | RebalanceStep::HandOver(_)), "{leaves:?}");
    }
}

/// Once no configuration has it any more, a layout calls it gone like one that left, and later another node gets its
/// index.
#[test]
fn a_force_removed_node_hands_nothing_over_when_it_is_gone_either() {
    let first = one_partition(1, None, &[0, 1, 2], &[], Span { since: 1, oldest: 1 });
    let mut second = one_partition(2, Some(&first), &[3, 1, 2], &[], Span { since: 2, oldest: 2 });
    second.members[0].state = MemberState::Gone;
    let ring = ring_of([second]);
    for me in [Some(NodeIndex(0)), None] {
        let holding = |is_moved| {
            let row = PartitionStatus { is_moved, ..PartitionStatus::new(view(1, 2)) };
            LocalPartitions::new(me, Arc::clone(&ring), vec![row])
        };
        assert!(holding(false).is_force_removed(), "a node that leaves hands over before it is gone");
        assert_eq!(next_step(&holding(false), 0), RebalanceStep::Nothing);
        assert!(holding(true).is_force_removed(), "no peer would take its hints");
    }
}

/// A new node may get the index of one that was down when it was force-removed. It must not count as down too, or its
/// hints would never be delivered.
#[test]
fn a_new_node_is_not_taken_for_the_one_whose_index_it_got() {
    let first = one_partition(1, None, &[0, 1, 2], &[], Span { since: 1, oldest: 1 });
    let mut second = one_partition(2, Some(&first), &[0, 1, 2], &[], Span { since: 1, oldest: 1 });
    second.members[0].id = NodeId(9);
    let (me, mut effects) = (Some(NodeIndex(1)), Vec::new());
    let rows = vec![PartitionStatus::new(view(1, 1))];
    let mut maintenance =
        MaintenanceScheduler::new(MaintenanceConfig::new(me, ring_of([first]), rows.clone(), 7), Tick(0));
    maintenance.step(Tick(0), Input::PeerState { node: NodeIndex(0), reachable: false }, &mut effects);
    maintenance.step(Tick(1), Input::Ring { me, ring: ring_of([second]), rows }, &mut effects);
    let looks = effects
        .drain(..)
        .find(|effect| effect.ask == RoundRequest::HintTargets)
        .expect("it looks for nodes for which it has hints");
    let answer = RoundAnswer::Targets(vec![HintTarget { target: NodeId(9), objects: 1 }]);
    maintenance.step(Tick(2), Input::Answer { call: looks.call, answer }, &mut effects);
    let is_scan = |effect: &Effect| matches!(effect.ask, RoundRequest::HintScan { target: NodeId(9), .. });
    assert!(effects.iter().any(is_scan), "{effects:?}");
}

#[test]
fn a_rebuild_reads_no_owner_until_the_lease_of_a_write_in_flight_has_ended() {
    let ring = ring_of([one_partition(1, None, &[0, 1, 2], &[], Span::stable(1))]);
    let config = MaintenanceConfig::new(Some(NodeIndex(0)), ring, vec![PartitionStatus::new(view(1, 1))], 7);
    let (mut maintenance, mut effects) = (MaintenanceScheduler::new(config, Tick(0)), Vec::new());
    let reads = |effects: &[Effect]| effects.iter().filter(|it| matches!(it.ask, RoundRequest::Peer { .. })).count();
    maintenance.step(Tick(0), Input::Corrupt { store_key: StoreKey([7; 32]) }, &mut effects);
    for reachable in [false, true] {
        maintenance.step(Tick(1), Input::PeerState { node: NodeIndex(1), reachable }, &mut effects);
    }
    maintenance.step(Tick(ACK_LEASE_MS), Input::AcceptLoss, &mut effects);
    assert_eq!((reads(&effects), maintenance.status().rebuild.state), (0, TaskState::Running));
    maintenance.step(Tick(REBUILD_DELAY_MS), Input::Deadline, &mut effects);
    assert_eq!(reads(&effects), 2);
}

#[test]
fn only_a_sync_that_began_after_an_absence_ends_it() {
    let ring = ring_of([one_partition(1, None, &[0, 1], &[], Span { since: 1, oldest: 1 })]);
    let (me, peer, rows) = (Some(NodeIndex(0)), NodeIndex(1), vec![PartitionStatus::new(view(1, 1))]);
    let holdings = LocalPartitions::new(me, Arc::clone(&ring), rows.clone());
    let mut peers = SyncPeers::new(&MaintenanceConfig::new(me, ring, rows, 7), &holdings, Tick(0));
    peers.request_all();
    for (began, missing) in [(Tick(10), Some(1)), (Tick(30), None)] {
        assert_eq!(peers.take_request(began), Some((0, peer)));
        peers.exchange_ended(began.after(15), 0, peer, TaskResult::Complete);
        assert_eq!(peers.catch_up(began.after(15), peer, Tick(20)), missing);
    }
}
