//! Tests for tombstone garbage collection while some nodes are down. In these rings, only a partition's *custodians*
//! (its owners and a limited number of fallbacks) may hold its data, so an absent node blocks only some partitions.

use alloc::{sync::Arc, vec::Vec};

use super::{
    LONG_AGO_MS,
    ring::{Ring, key, plan, tombstone},
};
use crate::{
    bug::{Bug, assert_noticed},
    custody::{Custody, SETTING_FALLBACKS},
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, MemberState, NodeIndex},
    reap::{Mark, Participant, Step, clearances::STRAYS_MAX},
    upgrade::ClusterVersion,
};

const CUSTODY: Custody = Custody { fallbacks: Some(1) };
const KEYS: u32 = 64;

/// The node that goes away. It owns no partition after [`retire`].
const AWAY: usize = 7;
const AWAY_ID: NodeId = NodeId(AWAY as u128 + 1);

fn uncleared(nodes: u16, bits: u8, custody: Custody) -> Ring {
    let mut ring = Ring::with_layout(Layout::round_robin(nodes, bits, 3));
    for node in &mut ring.nodes {
        node.settings.raise(ClusterVersion::NEWEST);
        custody.found(&mut node.settings);
    }
    ring
}

fn cleared() -> Ring {
    let mut ring = uncleared(12, 5, CUSTODY);
    ring.audit(plan()).unwrap();
    ring
}

fn retire(ring: &mut Ring) {
    ring.change(|layout| layout.slots.iter_mut().filter(|slot| **slot == AWAY as u16).for_each(|slot| *slot = 1));
}

fn in_custody(ring: &Ring) -> Vec<u32> {
    let layout = &ring.nodes[0].host.layout;
    let is_held = |number: &u32| CUSTODY.includes(layout, layout.partition(&key(*number).id()), NodeIndex(AWAY as u16));
    (0..KEYS).filter(is_held).collect()
}

/// Deletes all keys, and returns those that an audit keeps.
fn kept_with(ring: &mut Ring, before: impl FnMut(&mut Ring, &Step)) -> Vec<u32> {
    (0..KEYS).for_each(|number| ring.store(number, tombstone(number, LONG_AGO_MS)));
    let result = ring.audit_with(plan(), before);
    let kept: Vec<u32> = (0..KEYS).filter(|number| ring.copies(*number) == 3).collect();
    assert_eq!(result.is_err(), kept.len() == KEYS as usize, "{result:?}");
    kept
}

fn kept_without(ring: &mut Ring, absent: usize) -> Vec<u32> {
    ring.nodes[absent].is_up = false;
    let kept = kept_with(ring, |_, _| {});
    ring.nodes[absent].is_up = true;
    kept
}

fn admits(ring: &Ring, receiver: usize, mark: Mark) -> bool {
    ring.nodes[receiver].participant.admits(AWAY_ID, mark, 1)
}

#[test]
fn a_node_that_misses_any_step_blocks_exactly_its_custody() {
    assert_noticed(Bug::AbsentFallbackIgnored, || {
        for missed in 0..5 {
            let (mut ring, mut step) = (cleared(), 0);
            ring.nodes[AWAY].is_up = missed > 0;
            let kept = kept_with(&mut ring, |ring, _| {
                step += 1;
                ring.nodes[AWAY].is_up &= step < missed;
            });
            assert_eq!(kept, in_custody(&ring), "step {missed}");
        }
    });
}

#[test]
fn a_node_blocks_everything_until_an_audit_has_cleared_it_under_the_current_setting() {
    let mut ring = uncleared(12, 5, CUSTODY);
    for _ in 0..2 {
        assert_eq!(kept_without(&mut ring, 3).len(), KEYS as usize);
        assert_eq!(kept_without(&mut ring, 3).len(), KEYS as usize);
        assert_eq!(kept_without(&mut ring, AWAY), in_custody(&ring), "the nodes were never all up");
        for node in &mut ring.nodes {
            node.settings.set(SETTING_FALLBACKS, b"1", 1, NodeId(1));
            Custody::enforce(&mut node.settings, &node.host.layout, |_| true);
        }
    }
}

#[test]
fn a_former_custodian_blocks_across_splits_and_forgotten_layouts_until_it_returns() {
    let mut ring = cleared();
    let held = in_custody(&ring);
    retire(&mut ring);
    assert_eq!(kept_without(&mut ring, AWAY), held);
    ring.earlier.clear();
    ring.change(|layout| {
        layout.slots = layout.slots.chunks(3).flat_map(|owners| owners.repeat(2)).collect();
        layout.partition_bits += 1;
    });
    assert_eq!(kept_without(&mut ring, AWAY), held);
    ring.audit(plan()).unwrap();
    assert!(kept_without(&mut ring, AWAY).is_empty());
}

#[test]
fn former_custodians_block_only_their_partitions_although_the_table_has_no_room_for_them() {
    let (mut ring, away) = (uncleared(24, 15, CUSTODY), 20..24);
    ring.audit(plan()).unwrap();
    ring.change(|layout| layout.slots.iter_mut().filter(|slot| **slot >= 20).for_each(|slot| *slot -= 10));
    away.clone().for_each(|node| ring.nodes[node].is_up = false);
    let blocked = |ring: &mut Ring| {
        let is_complete = ring.audit(plan()).is_ok();
        let audit = ring.last_audit.as_ref().unwrap();
        assert_eq!(is_complete, audit.absent().values().all(Option::is_some));
        Vec::from_iter(away.clone().map(|node| audit.blocked_by(NodeIndex(node as u16)).len()))
    };
    let held = blocked(&mut ring);
    assert!(held.iter().sum::<usize>() > STRAYS_MAX && held.iter().all(|count| *count < 1 << 15));
    for _ in 0..2 {
        ring.change(|_| {});
        assert_eq!(blocked(&mut ring), held);
    }
    ring.earlier.drain(..1);
    let without_layout = blocked(&mut ring);
    assert_eq!((without_layout[0], without_layout[3]), (held[0], 1 << 15));
}

#[test]
fn a_node_that_has_rejoined_blocks_its_custody_despite_a_late_lock_out() {
    let mut ring = cleared();
    for departure in [Departure::Replaced, Departure::Rejected] {
        for node in &mut ring.nodes {
            node.host.departures.note(AWAY_ID, departure);
        }
        assert_eq!(kept_without(&mut ring, AWAY), in_custody(&ring));
        assert_eq!(ring.last_audit.as_ref().unwrap().may_lock_out(), None);
    }
}

#[test]
fn a_partial_lock_out_takes_the_place_of_a_nodes_clearance() {
    let mut ring = cleared();
    let (held, partition) = (in_custody(&ring), |number: &u32| key(*number).id().prefix(5));
    retire(&mut ring);
    ring.change(|layout| layout.members[AWAY].state = MemberState::Leaving);
    let (leader, moving) = (&mut ring.nodes[0].host, partition(&held[0]));
    let absent = [(AWAY_ID, held.iter().map(partition).collect())].into();
    leader.departures.note(AWAY_ID, Departure::Replaced);
    leader.departures.advance_lock_outs(&absent, &leader.layout, |at| at != moving, |_| true);
    for _ in 0..2 {
        assert_eq!(kept_without(&mut ring, AWAY), Vec::from_iter((0..KEYS).filter(|it| partition(it) == moving)));
    }
    ring.nodes[0].host.departures = Departures::default();
    assert_eq!(kept_without(&mut ring, AWAY).len(), KEYS as usize, "this leader has missed the lock-out");
}

#[test]
fn an_audit_that_further_failures_have_ended_allows_no_lock_out() {
    for (up, blockers) in [(11, Some(2)), (3, None)] {
        let mut ring = cleared();
        ring.nodes[AWAY].is_up = false;
        kept_with(&mut ring, |ring, _| ring.nodes[up..].iter_mut().for_each(|node| node.is_up = false));
        assert_eq!(ring.last_audit.unwrap().blockers().map(|nodes| nodes.len()), blockers);
    }
}

#[test]
fn a_node_that_hangs_in_a_step_is_absent_after_ten_minutes() {
    for minutes in [9, 11] {
        let mut ring = cleared();
        ring.straggler = Some((AWAY, minutes * 60_000));
        assert_eq!(kept_with(&mut ring, |_, _| {}), if minutes < 10 { Vec::new() } else { in_custody(&ring) });
    }
}

#[test]
fn a_hint_outside_a_nodes_custody_blocks_its_partition() {
    let mut ring = cleared();
    retire(&mut ring);
    ring.nodes[AWAY].hints.push(key(0));
    assert_eq!(kept_with(&mut ring, |_, _| {}), [0]);
    let neighbors = (0..KEYS).filter(|number| key(*number).id().prefix(5) == key(0).id().prefix(5));
    assert_eq!(kept_without(&mut ring, AWAY), Vec::from_iter(neighbors));
}

#[test]
fn an_absent_node_blocks_everything_if_it_may_know_a_newer_layout() {
    let mut ring = cleared();
    ring.has_accepted = true;
    assert_eq!(kept_without(&mut ring, AWAY).len(), KEYS as usize);
    let (mut ring, mut ahead) = (cleared(), cleared());
    retire(&mut ahead);
    ahead.audit(plan()).unwrap();
    ring.nodes[0].settings.join(&ahead.nodes[0].settings);
    assert_eq!(kept_without(&mut ring, AWAY).len(), KEYS as usize);
}

#[test]
fn an_absent_node_can_still_write_but_its_delayed_calls_are_refused() {
    let (mut ring, mut marks) = (uncleared(12, 5, CUSTODY), Vec::new());
    for absent in [3, 3, AWAY] {
        marks.push(ring.nodes[AWAY].participant.mark());
        kept_without(&mut ring, absent);
    }
    assert!(!admits(&ring, 3, marks[0]), "the receiver has missed the sender's clearance");
    marks.push(ring.nodes[AWAY].participant.mark());
    kept_without(&mut ring, 3);
    kept_without(&mut ring, AWAY);
    assert!(!admits(&ring, 4, marks[3]), "an earlier fence has refused it");
    let node = &ring.nodes[AWAY];
    for mark in [node.participant.mark(), Participant::new(2).resume(&node.settings).mark()] {
        assert!((0..12).all(|receiver| admits(&ring, receiver, mark)));
    }
}

/// Runs an audit in which each node has eight tombstones to remove and eight hints. Returns the bytes per node, and
/// the percentage of partitions that three absent nodes then leave unblocked.
fn measure(nodes: u16) -> (usize, usize) {
    let (bits, keys) = (nodes.ilog2() as u8 + 5, u32::from(nodes) * 8);
    let mut ring = uncleared(nodes, bits, Custody::DEFAULT);
    let layout = Arc::clone(&ring.nodes[0].host.layout);
    for number in 0..keys {
        ring.store(number, tombstone(number, LONG_AGO_MS));
        let holder = ring.owners(keys + number)[1];
        ring.nodes[holder].hints.push(key(keys + number));
    }
    assert!(ring.audit(plan()).unwrap().removed >= u64::from(keys) * 99 / 100);
    let bytes = ring.leader_bytes / usize::from(nodes);

    let mut covered = alloc::collections::BTreeMap::new();
    for number in (2 * keys..).take(16 << bits) {
        covered.entry(layout.partition(&key(number).id())).or_insert(number);
    }
    covered.values().for_each(|number| ring.store(*number, tombstone(*number, LONG_AGO_MS)));
    (1..=3).for_each(|quarter| ring.nodes[usize::from(nodes) * quarter / 4].is_up = false);
    assert_eq!(ring.audit(plan()).is_ok(), nodes > 17);
    covered.retain(|_, number| !ring.nodes[ring.owners(*number)[0]].records.contains_key(&key(*number)));
    std::println!("{nodes} nodes: {bytes} bytes per node, {} of {} partitions", covered.len(), layout.partitions());
    (bytes, (covered.len() * 100) >> bits)
}

#[test]
fn audit_traffic_per_node_stays_level() {
    let bytes = [10, 30, 100].map(|nodes| measure(nodes).0);
    assert!(bytes.iter().all(|it| *it <= bytes[0] * 11 / 10), "{bytes:?}");
}

#[test]
#[ignore = "long"]
fn an_audit_of_3000_nodes_with_three_absent_covers_95_percent() {
    let (bytes, percent) = measure(3_000);
    assert!(percent >= 95 && bytes <= measure(10).0 * 11 / 10, "{percent}%, {bytes} bytes");
}
