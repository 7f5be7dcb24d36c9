//! Tests for one node's cluster time across startup, clock steps, network partitions and virtual machine suspensions.

use super::{ClusterTime, Reading, VOTERS_MAX, WAIT_MS};
use crate::{
    bug::{Bug, assert_noticed},
    ident::NodeId,
    tick::Tick,
};

const HOUR: i64 = 3_600_000;

/// A node whose peers are numbered from 1. Errors are in milliseconds, relative to the true time.
struct Node {
    time: ClusterTime,
    now: Reading,
    true_ms: u64,
}

impl Node {
    fn start(peers: u128, error: i64) -> Self {
        let true_ms = 1_800_000_000_000_u64;
        let now = Reading { tick: Tick(0), system_ms: true_ms.saturating_add_signed(error) };
        Self { time: ClusterTime::new(now, (1..=peers).map(NodeId)), now, true_ms }
    }

    fn healthy(peers: u128) -> Self {
        let mut node = Self::start(peers, 0);
        (1..=peers).for_each(|peer| node.ping(peer, 0));
        node.pass(100);
        node
    }

    fn pass(&mut self, ms: u64) {
        self.now = Reading { tick: self.now.tick.after(ms), system_ms: self.now.system_ms + ms };
        self.true_ms += ms;
    }

    fn set_clock(&mut self, error: i64) {
        self.pass(1);
        self.now.system_ms = self.true_ms.saturating_add_signed(error);
    }

    fn ping(&mut self, peer: u128, error: i64) {
        self.pass(1);
        self.time.sample(self.now, NodeId(peer), self.now.tick, self.true_ms.saturating_add_signed(error));
    }

    /// Pings a node that has the number `peer`, and lets the same time pass there.
    fn ping_node(&mut self, peer: u128, other: &mut Self) {
        let true_ms = self.true_ms.max(other.true_ms) + 1;
        self.pass(true_ms - self.true_ms);
        other.pass(true_ms - other.true_ms);
        other.time.observe(other.now);
        self.time.sample(self.now, NodeId(peer), self.now.tick, other.now.system_ms);
        if other.time.is_agreed() {
            self.time.offer_agreed(self.now, NodeId(peer), self.now.tick, other.time.base().wall_ms(other.now));
        }
    }

    /// The error of the time that an operation gets; `None` if it must wait, or if the time is disputed.
    fn error(&mut self) -> Option<i64> {
        self.time.observe(self.now);
        let error = self.time.base().wall_ms(self.now) as i64 - self.true_ms as i64;
        (self.time.waits_until(self.now.tick).is_none() && self.time.dispute_ms().is_none()).then_some(error)
    }
}

/// Lets two nodes of three compare their clocks until their waits have ended.
fn meet(one: &mut Node, other: &mut Node) {
    for _ in 0..3 {
        one.ping_node(1, other);
        other.ping_node(1, one);
        one.pass(WAIT_MS);
    }
    one.ping_node(1, other);
}

#[test]
fn a_node_that_reaches_one_peer_borrows_its_agreed_time() {
    for (own_error, peer_error) in [(HOUR, 0), (-HOUR, 0), (501, 0), (0, HOUR), (0, -HOUR)] {
        let (mut node, mut peer) = (Node::start(2, own_error), Node::healthy(2));
        peer.set_clock(peer_error);
        meet(&mut node, &mut peer);
        assert_eq!((node.error(), peer.error()), (Some(0), Some(0)));

        let mut restarted = Node::start(2, peer_error);
        meet(&mut restarted, &mut node);
        assert_eq!((node.error(), restarted.error()), (Some(0), Some(0)), "a borrowed time is passed on");
    }
}

#[test]
fn a_node_keeps_an_agreed_time_when_its_only_peer_restarts_with_a_wrong_clock() {
    for error in [HOUR, -HOUR] {
        let mut node = Node::start(2, 0);
        meet(&mut node, &mut Node::start(2, 0));
        let mut restarted = Node::start(2, error);
        meet(&mut restarted, &mut node);
        assert_eq!((node.error(), restarted.error()), (Some(0), Some(0)));
    }
}

#[test]
fn two_nodes_that_start_with_different_clocks_expire_nothing_early() {
    for error in [HOUR, -HOUR] {
        let (mut wrong, mut right) = (Node::start(2, error), Node::start(2, 0));
        meet(&mut wrong, &mut right);
        for node in [&wrong, &right] {
            assert_eq!(node.time.base().wall_ms(node.now), node.true_ms.saturating_add_signed(error.min(0)));
            assert_eq!(node.time.dispute_ms(), Some(HOUR as u64));
            assert!(!node.time.is_agreed() && !node.time.is_confirmed());
        }
        right.ping(2, 0);
        wrong.ping_node(1, &mut right);
        assert_eq!((wrong.error(), right.error()), (Some(0), Some(0)), "one of them has reached the third node");
    }
}

#[test]
fn correcting_a_clock_ends_a_dispute() {
    let (mut wrong, mut right) = (Node::start(2, HOUR), Node::start(2, 0));
    meet(&mut wrong, &mut right);
    wrong.set_clock(0);
    meet(&mut wrong, &mut right);
    assert_eq!((wrong.error(), right.error()), (Some(0), Some(0)));
}

#[test]
fn a_majority_replaces_a_borrowed_time() {
    let (mut node, mut resumed) = (Node::start(2, 0), Node::healthy(2));
    resumed.true_ms += HOUR as u64;
    node.ping_node(1, &mut resumed);
    assert_eq!(node.error(), None, "the second peer gets time to answer");
    node.ping(2, 0);
    node.ping_node(1, &mut resumed);
    assert_eq!(node.error(), Some(0));
}

#[test]
fn a_node_that_starts_with_a_wrong_clock_waits_for_two_peers() {
    assert_noticed(Bug::OwnClockTrusted, || {
        for error in [HOUR, -HOUR, 501, -1_800_000_000_000] {
            let mut node = Node::start(2, error);
            node.ping(1, 0);
            assert!(node.time.waits_until(node.now.tick).is_some());
            node.ping(2, 0);
            assert_eq!((node.error(), node.time.offset_ms()), (Some(0), error));
        }
    });
}

#[test]
fn no_order_of_steps_and_pings_lets_one_wrong_clock_decide() {
    for (peers, wrong) in [(2, 0), (2, 1), (3, 0), (3, 1)] {
        for schedule in 0..6_u32.pow(6) {
            let (mut node, mut error) = (Node::start(peers, 0), 0);
            for event in (0..6).map(|place| schedule / 6_u32.pow(place) % 6) {
                match u128::from(event) {
                    peer @ 1..=3 => node.ping(peer, if peer == wrong { error } else { 0 }),
                    0 => error = 0,
                    4 => error = HOUR,
                    _ => error = -HOUR,
                }
                node.set_clock(if wrong == 0 { error } else { 0 });
                assert_eq!(node.error().unwrap_or(0), 0, "{peers} peers, clock {wrong}, schedule {schedule}");
            }
        }
    }
}

#[test]
fn a_step_during_a_partition_changes_nothing() {
    let mut node = Node::healthy(2);
    node.set_clock(HOUR);
    assert_eq!(node.time.base().wall_ms(node.now), node.true_ms, "even before it is noticed");
    assert_eq!(node.error(), None);
    node.pass(WAIT_MS);
    assert_eq!(node.error(), Some(0));
}

#[test]
fn a_resumed_machine_discards_its_samples() {
    for is_clock_set in [false, true] {
        let mut node = Node::healthy(9);
        node.true_ms += HOUR as u64;
        node.set_clock(if is_clock_set { 0 } else { -HOUR });
        node.ping(4, 0);
        assert_eq!((node.error(), node.time.take_pings(node.now.tick.after(1))), (None, VOTERS_MAX));
        node.ping(7, 0);
        assert_eq!(node.error(), Some(0));
    }
}

#[test]
fn replies_from_before_a_suspension_confirm_nothing() {
    for is_clock_set in [false, true] {
        let mut node = Node::healthy(4);
        let (sent, stale_ms) = (node.now.tick, node.true_ms);
        node.true_ms += HOUR as u64;
        if is_clock_set {
            node.now.system_ms = node.true_ms;
        } else {
            node.time.sample(node.now, NodeId(1), sent, node.true_ms);
        }
        node.time.sample(node.now, NodeId(2), sent, stale_ms);
        assert_eq!(node.error(), None);
        (1..=2).for_each(|peer| node.ping(peer, 0));
        (3..=4).for_each(|peer| node.time.sample(node.now, NodeId(peer), sent, stale_ms));
        assert_eq!(node.error(), Some(0));
    }
}

#[test]
fn a_step_after_a_suspension_does_not_restore_the_old_samples() {
    let mut node = Node::healthy(6);
    node.true_ms += HOUR as u64;
    node.ping(1, 0);
    node.set_clock(-2 * HOUR);
    node.ping(2, 0);
    node.pass(WAIT_MS);
    assert_eq!(node.error(), Some(0));
}

#[test]
fn a_suspension_during_a_wait_starts_a_new_one() {
    let mut node = Node::healthy(2);
    node.time.suspect(node.now.tick);
    node.pass(WAIT_MS - 100);
    node.true_ms += HOUR as u64;
    node.ping(1, 0);
    node.pass(200);
    assert_eq!(node.error(), None);
}

#[test]
fn the_time_follows_when_most_clocks_step() {
    let mut node = Node::healthy(2);
    node.set_clock(HOUR);
    node.ping(1, HOUR);
    node.ping(2, HOUR);
    assert_eq!((node.error(), node.time.is_corrected()), (Some(HOUR), false));
}

#[test]
fn a_new_doubt_waits_for_peers_that_were_unreachable_before_it() {
    let mut node = Node::healthy(2);
    [1, 2].into_iter().for_each(|peer| node.time.note_unreachable(NodeId(peer)));
    node.pass(60_000);
    node.time.suspect(node.now.tick);
    assert!(node.time.waits_until(node.now.tick).is_some());
    [1, 2].into_iter().for_each(|peer| node.time.note_unreachable(NodeId(peer)));
    assert_eq!(node.time.waits_until(node.now.tick), None);
}

#[test]
fn small_rings_and_isolated_nodes_use_the_system_clock() {
    assert_eq!(Node::start(0, HOUR).error(), Some(HOUR));
    let mut pair = Node::healthy(1);
    pair.set_clock(HOUR);
    assert_eq!((pair.error(), pair.time.offset_ms()), (Some(HOUR), HOUR));

    let mut node = Node::start(2, HOUR);
    node.time.note_unreachable(NodeId(1));
    assert_eq!(node.error(), None);
    node.time.note_unreachable(NodeId(2));
    assert_eq!(node.error(), Some(HOUR));
    node.pass(60_000);
    node.ping(1, 0);
    assert_eq!(node.error(), None, "the second peer may be about to start");
    node.pass(WAIT_MS);
    node.ping(1, 0);
    assert_eq!(node.time.waits_until(node.now.tick), None, "it waits only once");
}

#[test]
fn a_delay_does_not_pass_for_an_offset() {
    for delay in [1_900, WAIT_MS + 1] {
        let mut node = Node::healthy(2);
        let (sent, read_ms) = (node.now.tick, node.true_ms);
        node.pass(delay);
        (1..=2).for_each(|peer| node.time.sample(node.now, NodeId(peer), sent, read_ms));
        assert_eq!((node.error(), node.time.offset_ms()), (Some(0), 0));
    }
}

#[test]
fn a_clock_at_the_edge_of_the_tolerance_does_not_flap() {
    let mut node = Node::healthy(2);
    for (error, used) in [(500, 500), (501, 0), (499, 0), (250, 250), (499, 499)] {
        node.set_clock(error);
        node.ping(1, 0);
        assert_eq!(node.error(), Some(used));
    }
}

#[test]
fn a_suspicion_costs_one_round_trip_a_second() {
    let mut node = Node::healthy(2);
    node.time.suspect(node.now.tick);
    assert_eq!(node.error(), None);
    node.ping(2, 0);
    node.time.suspect(node.now.tick);
    assert_eq!(node.error(), Some(0));
}

#[test]
fn the_wait_ends_although_no_two_clocks_agree() {
    let mut node = Node::start(4, 0);
    // The handshakes cause one round of pings, which causes no other.
    for (error, pings) in [(None, VOTERS_MAX), (Some(0), 0)] {
        for (peer, offset) in [(1, HOUR), (2, -HOUR), (3, 2 * HOUR), (4, -2 * HOUR)] {
            node.time.sample(node.now, NodeId(peer), node.now.tick, node.true_ms.saturating_add_signed(offset));
        }
        node.pass(1);
        assert_eq!((node.error(), node.time.take_pings(node.now.tick)), (error, pings));
    }
}
