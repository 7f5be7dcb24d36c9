//! Tests for range reads, including that a completed read overlaps every possible write quorum. The simulated owners
//! refuse requests by the same rule as real nodes.

use alloc::{sync::Arc, vec::Vec};
use core::iter::from_fn;

use proptest::{collection::vec, prelude::*, sample::subsequence};

use super::{Cause, RangeRead, Required};
use crate::{
    layout::{
        Layout, NodeIndex, View,
        spans::{CONFIGURATIONS_MAX, Span, Spans},
    },
    peer::PartitionStatus,
    quorum::majority,
    ring::Ring,
};

const NODES: usize = 5;

/// A ring of one partition in which all these configurations are active.
fn ring_of(configurations: &[Vec<u16>]) -> Ring {
    let layout =
        |slots: &[u16]| Layout { slots: slots.into(), ..Layout::round_robin(NODES as u16, 0, slots.len() as u8) };
    let mut ring = Ring::new(Arc::new(layout(&configurations[0])));
    for (epoch, slots) in (2..).zip(&configurations[1..]) {
        let spans = Spans::from_partitions([Span { since: epoch, oldest: 1 }]);
        ring.push(Arc::new(Layout { epoch, parent_hash: ring.newest().hash(), spans, ..layout(slots) })).unwrap();
    }
    ring
}

/// Whether a read completes if its owners fail in these ways, or answer.
fn completes(required: Required, failures: &[Option<Cause>]) -> bool {
    let mut read = RangeRead::new(0..failures.len(), required, |_| ());
    while let Some(owner) = read.next_needed() {
        match failures[owner] {
            Some(cause) => read.on_failure(owner, cause),
            None => read.on_answer(owner),
        }
    }
    read.can_complete()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn a_completed_read_intersects_every_write_quorum_while_a_partition_moves(
        configurations in vec(subsequence(Vec::from_iter(0..NODES as u16), 1..=NODES), 1..=CONFIGURATIONS_MAX),
        is_full in vec(prop::bool::weighted(0.3), NODES),
        is_down in vec(prop::bool::weighted(0.2), NODES),
        suspicion in any::<[u8; NODES]>(),
        schedule in any::<[(bool, usize); NODES]>(),
    ) {
        let ring = ring_of(&configurations);
        let newest = configurations.last().unwrap();
        let is_full = |node: u16| is_full[usize::from(node)];
        let failure = |node: u16| {
            let mut status = PartitionStatus::new(View { prefix: 0, bits: 0, lo: 1, hi: ring.epoch() });
            status.full_epoch = if is_full(node) { ring.epoch() } else { 0 };
            let refusal = (!status.is_complete(NodeIndex(node), &ring)).then_some(Cause::Receiving);
            if is_down[usize::from(node)] { Some(Cause::Unavailable) } else { refusal }
        };

        let mut read = RangeRead::new(newest.clone(), Required::Majority, |node| suspicion[usize::from(*node)]);
        let (mut in_flight, mut answered) = (Vec::new(), Vec::new());
        for (hedges, fastest) in schedule {
            in_flight.extend(from_fn(|| read.next_needed()));
            in_flight.extend(read.next_spare(|_| hedges));
            if read.has_quorum() || in_flight.is_empty() {
                break;
            }
            let node = in_flight.remove(fastest % in_flight.len());
            if let Some(cause) = failure(node) {
                read.on_failure(node, cause);
            } else {
                read.on_answer(node);
                answered.push(node);
            }
        }

        let healthy = newest.iter().filter(|node| failure(**node).is_none()).count();
        prop_assert_eq!(read.has_quorum(), healthy >= majority(newest.len(), 0));
        for owners in configurations.iter().filter(|_| read.can_complete()) {
            // A full owner has merged a majority of each older configuration.
            let is_merged = owners != newest && answered.iter().any(|node| is_full(*node));
            let unread = owners.iter().filter(|node| !answered.contains(node)).count();
            prop_assert!(is_merged || unread < majority(owners.len(), 0), "{answered:?} misses a quorum of {owners:?}");
        }
    }
}

#[test]
fn one_of_two_owners_is_enough_only_while_the_other_is_receiving() {
    let receiving = Some(Cause::Receiving);
    assert!(completes(Required::Majority, &[receiving, None]) && completes(Required::All, &[None, receiving]));
    assert!(!completes(Required::Majority, &[Some(Cause::Unavailable), None]));
    assert!(!completes(Required::Majority, &[receiving, Some(Cause::Unavailable)]));
    assert!(!completes(Required::Majority, &[receiving, receiving, None]));
}

#[test]
fn an_available_read_accepts_one_owner_if_the_others_are_unavailable() {
    let down = Some(Cause::Unavailable);
    assert!(completes(Required::Available, &[down, Some(Cause::Receiving), None]));
    assert!(!completes(Required::Available, &[down, Some(Cause::Other), None]));
    assert!(!completes(Required::Available, &[down; 3]) && !completes(Required::Available, &[]));
}

#[test]
fn an_available_read_without_a_majority_needs_fallbacks() {
    let mut read = RangeRead::new(0..3, Required::Available, |_| ());
    let needs = [0, 1].map(|owner| {
        read.on_failure(owner, Cause::Unavailable);
        while read.next_needed().is_some() {}
        read.needs_fallbacks()
    });
    assert_eq!(needs, [false, true]);
}

#[test]
fn suspects_are_asked_last_and_requeued_owners_after_them() {
    let mut read = RangeRead::new(0..4, Required::Count(2), |owner| *owner == 0);
    assert!(from_fn(|| read.next_needed()).eq([1, 2]));
    read.on_failure(1, Cause::Other);
    read.requeue(1);
    assert!(read.spares().eq([3, 0, 1]));
}

#[test]
fn repeated_answers_and_those_of_other_nodes_do_not_count() {
    let mut read = RangeRead::new(0..3, Required::Majority, |_| ());
    for node in [0, 0, 7] {
        read.on_answer(node);
    }
    assert!(!read.has_quorum());
}

#[test]
fn force_removed_owners_do_not_count_and_lower_the_quorum_only_as_far_as_they_must() {
    for (owners, removed, asked) in [(3, 1, 1..3), (3, 2, 2..3), (5, 2, 2..5), (5, 1, 1..4), (3, 3, 0..2)] {
        let mut read = RangeRead::new(0..owners, Required::Majority, |_| ()).without(|owner| *owner < removed);
        assert!(from_fn(|| read.next_needed()).eq(asked) && read.can_complete(), "{removed} of {owners}");
    }
}
