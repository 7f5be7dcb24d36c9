//! Tests for merging the nodes' logs into a watch, with one scripted scenario per rule. The simulator additionally
//! tests the merger against whole clusters.

mod announcements;
mod conflicts;
mod notices;
mod reads;
mod segments;

use alloc::{sync::Arc, vec, vec::Vec};

use bytes::Bytes;

use super::{
    Announcement, EPOCHS_TO_VANISH, Merger, PROBE_RETRY_MS, PROBES_MAX, Page, ProbeResult, SKEW_MS_MAX, StoredChange,
    verdict::{CONCURRENT_WAIT_MS, GAP_WAIT_MS, SETTLE_AFTER_MS, UNSEEN_WAIT_MS},
};
use crate::{
    bug::{Bug, assert_noticed},
    hlc,
    ident::NodeId,
    layout::{
        Layout, Member, MemberState, NodeIndex,
        spans::{Span, Spans},
    },
    operation::Sibling,
    version::{Actor, Dot},
};

const NOW_MS: u64 = 1_000_000;

#[derive(Default)]
struct Node {
    log: u64,
    changes: Vec<StoredChange>,
    notices: Vec<crate::watch::Notice>,
    /// The position up to which changes were evicted.
    evicted: u64,
    is_cut: bool,
    is_writing: bool,
    has_view_fence: bool,
    ahead_ms: u64,
    replicated_since: u64,
    announcement: Announcement,
}

struct World {
    layout: Arc<Layout>,
    nodes: Vec<Node>,
    merger: Merger,
    time_ms: u64,
    /// The versions that were delivered; 0 for a delete.
    shown: Vec<u64>,
    /// The nodes that all others report as departed.
    departed: Vec<NodeIndex>,
}

/// Version `id` of the one key, in a strong bucket unless `ballot` is 0.
fn version(id: u64, ballot: u64) -> StoredChange {
    let (bucket, key, value) = (Bytes::from_static(b"b"), Bytes::from_static(b"k"), Some(Bytes::from(vec![id as u8])));
    StoredChange { bucket, key, value, clock: clock(id), id, ballot, ..StoredChange::default() }
}

fn clock(id: u64) -> u64 {
    hlc::clock_of(NOW_MS + id)
}

fn dot(id: u64) -> Dot {
    Dot { actor: Actor(id), seq: 1 }
}

fn id(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

impl World {
    /// A watch that has begun. The nodes 0 to 2 own the only partition.
    fn new(nodes: u16) -> Self {
        let layout = Arc::new(Layout::round_robin(nodes, 0, 3));
        let nodes = (0..nodes).map(|_| Node { log: 1, ..Node::default() }).collect();
        let merger = Merger::new(Arc::clone(&layout), None);
        let mut world = Self { layout, nodes, merger, time_ms: 0, shown: Vec::new(), departed: Vec::new() };
        world.poll();
        assert!(world.merger.try_begin());
        world
    }

    fn log(&mut self, nodes: &[usize], change: &StoredChange) {
        for node in nodes {
            let changes = &mut self.nodes[*node].changes;
            changes.push(StoredChange { position: changes.len() as u64 + 1, ..change.clone() });
        }
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node] = Node { log: self.nodes[node].log + 1, ..Node::default() };
    }

    fn resume(&mut self) {
        self.merger = Merger::new(Arc::clone(&self.layout), Some(&self.merger.token()));
    }

    fn change_layout(&mut self, epochs: u64, change: impl FnOnce(&mut Layout)) {
        let layout = Arc::make_mut(&mut self.layout);
        layout.epoch += epochs;
        change(layout);
    }

    fn read(&mut self, at: usize) {
        let node = &self.nodes[at];
        if node.is_cut {
            return self.merger.failed(id(at));
        }
        let (request, last) = (self.merger.ask(id(at)), node.changes.len() as u64);
        let from = match request.log {
            0 => last,
            log if log == node.log => request.after.max(node.evicted),
            _ => 0,
        };
        let page = Page {
            epoch: self.layout.epoch,
            log: node.log,
            from,
            next: last,
            last,
            now_ms: NOW_MS + self.time_ms + node.ahead_ms,
            has_primary_moved: false,
            replicated_since: node.replicated_since,
            announcement: node.announcement,
            notices: node.notices.iter().filter(|it| it.position > from).copied().collect(),
            highest_clock: node.changes.iter().map(|it| it.clock).max().unwrap_or(0),
            writes_begun: 1,
            writes_ended: u64::from(!node.is_writing),
            has_view_fence: node.has_view_fence,
            departed: self.departed.clone(),
            changes: node.changes[from as usize..].iter().filter(|it| !it.key.is_empty()).cloned().collect(),
        };
        self.merger.answered(id(at), request.turn, page);
    }

    /// Reads all nodes often enough for everything that does not wait for time or a probe.
    fn poll(&mut self) {
        self.merger.set_layout(&self.layout);
        self.merger.pass_time(self.time_ms);
        for _ in 0..5 {
            (0..self.nodes.len()).for_each(|node| self.read(node));
            self.shown.extend(
                self.merger
                    .take_ready()
                    .iter()
                    .map(|change| change.value.as_ref().map_or(0, |value| u64::from(value[0]))),
            );
        }
    }

    fn wait(&mut self, duration_ms: u64) {
        self.poll();
        self.time_ms += duration_ms;
        self.poll();
    }

    /// Answers the one probe with the versions that are live. It has seen the versions up to 9.
    fn answer(&mut self, live: &[u64]) {
        self.answer_having_seen(9, live);
    }

    /// The same if there may be no probe.
    fn answer_any(&mut self, live: &[u64]) {
        if !self.merger.probes.is_empty() {
            self.answer(live);
        }
    }

    fn answer_having_seen(&mut self, last: u64, live: &[u64]) {
        let probes = self.merger.take_probes();
        assert_eq!(probes.len(), 1);
        let sibling = |id: &u64| Sibling {
            value: vec![*id as u8].into(),
            value_bytes: 1,
            clock: clock(*id),
            hash: 0,
            expires: 0,
        };
        let found =
            ProbeResult { siblings: live.iter().map(sibling).collect(), context: (1..=last).map(dot).collect() };
        self.merger.probed(&probes[0], Some(found));
        self.poll();
    }
}

#[test]
fn a_change_is_delivered_once_and_after_the_earlier_ones() {
    let mut world = World::new(3);
    world.log(&[1, 2], &version(1, 0));
    world.log(&[0, 1], &version(2, 0));
    world.poll();
    world.log(&[0], &version(1, 0));
    world.poll();
    assert_eq!(world.shown, [1, 2]);
    assert!((0..3).all(|node| !world.merger.needs(id(node))));
}

#[test]
fn a_change_waits_for_concurrent_writes_but_not_for_ever() {
    let mut world = World::new(3);
    world.nodes[2].is_writing = true;
    world.log(&[0, 1], &version(2, 0));
    world.wait(CONCURRENT_WAIT_MS - 1);
    world.log(&[2], &version(1, 0));
    world.poll();
    assert!(world.shown.is_empty());
    world.wait(CONCURRENT_WAIT_MS);
    assert_eq!(world.shown, [1, 2]);
}

/// Version 2 is delivered, and then version 1 appears on these nodes.
fn after_a_late_change(nodes: &[usize]) -> World {
    let mut world = World::new(3);
    world.log(&[0, 1], &version(2, 0));
    world.poll();
    world.log(nodes, &version(1, 0));
    world.poll();
    world
}

#[test]
fn an_overwritten_change_is_not_delivered_late() {
    let mut world = after_a_late_change(&[2]);
    world.answer(&[2]);
    assert_eq!(world.shown, [2]);
    assert!(world.merger.is_idle() && !world.merger.is_incomplete());
}

#[test]
fn a_late_write_of_a_majority_is_delivered_as_a_sibling_or_ends_the_watch() {
    let mut world = after_a_late_change(&[1, 2]);
    world.answer(&[1, 2]);
    assert_eq!(world.shown, [2, 1, 2]);
    let mut world = after_a_late_change(&[1, 2]);
    world.answer(&[2]);
    assert!(world.merger.is_incomplete());
}

#[test]
fn a_resumed_watch_does_not_deliver_the_old_copies_of_a_slow_replica() {
    let mut world = World::new(3);
    (1..=9).for_each(|id| world.log(&[0, 1], &version(id, 0)));
    world.poll();
    world.resume();
    world.shown.clear();
    world.log(&[2], &version(1, 0));
    world.poll();
    world.answer(&[9]);
    world.log(&[2], &version(9, 0));
    world.poll();
    assert!(world.shown.is_empty() && world.merger.is_idle() && !world.merger.is_incomplete());
}

#[test]
fn votes_outlast_a_timeout() {
    let mut world = World::new(3);
    world.log(&[0], &version(1, 5));
    world.wait(100 * SETTLE_AFTER_MS);
    world.resume();
    world.log(&[1], &version(1, 5));
    world.wait(100 * SETTLE_AFTER_MS);
    assert_eq!(world.shown, [1]);
}

#[test]
fn a_minority_vote_ends_with_a_later_version_or_a_settling_read() {
    let mut world = World::new(3);
    world.log(&[0, 0], &version(1, 5));
    world.log(&[1, 2], &version(2, 6));
    world.log(&[0], &version(3, 7));
    world.wait(SETTLE_AFTER_MS - 1);
    assert!(world.merger.take_probes().is_empty());
    world.wait(1);
    let probes = world.merger.take_probes();
    assert!(probes[0].is_settling);
    world.merger.probed(&probes[0], None);
    world.wait(PROBE_RETRY_MS - 1);
    assert!(world.merger.take_probes().is_empty());
    world.wait(1);
    world.answer(&[2]);
    assert_eq!(world.shown, [2]);
    assert!(world.merger.is_idle());
}

#[test]
fn a_failed_rival_with_the_same_clock_is_not_shown() {
    for (value, expires) in [(version(2, 6).value, 0), (None, 0), (version(1, 5).value, clock(9))] {
        let mut world = World::new(3);
        world.log(&[0, 1], &version(1, 5));
        world.log(&[2], &StoredChange { clock: clock(1), value, expires, ..version(2, 6) });
        world.wait(SETTLE_AFTER_MS);
        world.answer(&[1]);
        assert!(world.shown == [1] && world.merger.is_idle());
    }
}

#[test]
fn a_node_that_is_not_read_may_have_voted() {
    let mut world = World::new(3);
    world.nodes[2].is_cut = true;
    world.log(&[0, 2], &version(1, 5));
    world.log(&[0, 1], &version(2, 6));
    world.poll();
    assert_eq!(world.shown, [1, 2]);
}

#[test]
fn an_older_version_never_follows_one_that_may_have_taken_effect() {
    let mut world = World::new(3);
    world.nodes[2].is_cut = true;
    world.log(&[0], &version(2, 7));
    world.wait(SETTLE_AFTER_MS);
    world.log(&[0], &version(3, 8));
    world.answer(&[3]);
    world.nodes[2].is_cut = false;
    world.log(&[1, 2], &version(1, 6));
    world.poll();
    assert!(world.shown == [2] && world.merger.is_incomplete());
}

#[test]
fn a_minority_vote_that_may_have_removed_a_value_is_shown_as_a_delete() {
    let delete = StoredChange { value: None, ..version(2, 6) };
    for (removal, resumes) in [(delete, false), (StoredChange { expires: clock(9), ..version(2, 6) }, true)] {
        let mut world = World::new(3);
        world.log(&[0, 1], &version(1, 5));
        world.poll();
        if resumes {
            world.resume();
        }
        world.log(&[0], &removal);
        world.wait(SETTLE_AFTER_MS);
        world.answer(&[]);
        assert_eq!(world.shown, [1, 0]);
    }
}

#[test]
fn a_vote_on_a_moving_partition_is_verified_unless_most_new_owners_have_it() {
    for (resumes, value) in [(false, 2), (true, 2), (false, 1)] {
        let mut world = World::new(4);
        world.change_layout(1, |layout| layout.spans = Spans::uniform(Span { since: layout.epoch, oldest: 1 }));
        world.log(&[0, 3], &version(1, 5));
        world.poll();
        world.log(&[1], &version(1, 5));
        world.poll();
        assert!(world.merger.is_idle());
        world.log(&[0, 3], &StoredChange { value: version(value, 6).value, ..version(2, 6) });
        world.poll();
        if resumes {
            world.crash(3);
            world.resume();
        }
        world.wait(SETTLE_AFTER_MS);
        world.answer(&[1]);
        assert_eq!(world.shown, [1, value, 1]);
    }
}

#[test]
fn a_failed_delete_is_not_shown_after_a_value_that_its_probe_missed() {
    let mut world = World::new(3);
    world.log(&[0], &StoredChange { value: None, ..version(3, 6) });
    world.wait(SETTLE_AFTER_MS);
    world.log(&[1, 2], &version(2, 7));
    world.answer(&[]);
    world.answer(&[2]);
    assert!(world.shown == [2] && world.merger.is_idle());
}

#[test]
fn only_so_many_probes_are_in_flight() {
    let mut world = World::new(3);
    for id in 1..=PROBES_MAX as u64 + 1 {
        world.log(&[0], &StoredChange { key: Bytes::copy_from_slice(&id.to_le_bytes()), ..version(id, 5) });
    }
    world.wait(SETTLE_AFTER_MS);
    let probes = world.merger.take_probes();
    assert_eq!(probes.len(), PROBES_MAX);
    world.merger.probed(&probes[0], Some(ProbeResult::default()));
    world.poll();
    assert_eq!(world.merger.take_probes().len(), 1);
}

#[test]
fn crashes_one_after_the_other_leave_the_watch_complete() {
    let mut world = World::new(3);
    for node in 0..3 {
        world.crash(node);
        world.poll();
    }
    assert!(!world.merger.is_incomplete() && world.merger.token().gaps.is_empty());
}

#[test]
fn a_gap_that_ends_when_the_connection_breaks_is_noticed() {
    assert_noticed(Bug::GapEndsAtDisconnect, || {
        let mut world = World::new(3);
        (0..2).for_each(|node| world.nodes[node].is_cut = true);
        world.poll();
        world.log(&[0, 1], &version(1, 0));
        world.crash(0);
        world.wait(GAP_WAIT_MS);
        world.resume();
        world.poll();
        world.crash(1);
        world.poll();
        assert!(world.merger.is_incomplete());
    });
}

#[test]
fn a_write_that_an_owner_and_a_fallback_have_evicted_behind_a_partition_ends_the_watch() {
    for (evicting, is_cut, is_incomplete) in [(&[0, 3][..], true, true), (&[0, 3], false, true), (&[0], true, false)] {
        let mut world = World::new(5);
        [0, 3].into_iter().for_each(|node| world.nodes[node].is_cut = is_cut);
        world.poll();
        world.log(&[0, 3], &version(1, 0));
        evicting.iter().for_each(|node| world.nodes[*node].evicted = 1);
        [0, 3].into_iter().for_each(|node| world.nodes[node].is_cut = false);
        world.wait(CONCURRENT_WAIT_MS);
        assert_eq!((world.merger.is_incomplete(), world.shown.is_empty()), (is_incomplete, is_incomplete));
    }
}

#[test]
fn a_gap_stays_open_while_a_write_is_in_flight() {
    let mut world = World::new(3);
    world.nodes[1].is_writing = true;
    world.log(&[0], &version(1, 0));
    world.crash(0);
    world.poll();
    world.log(&[1], &version(1, 0));
    world.crash(1);
    world.poll();
    assert!(world.merger.is_incomplete());
}

#[test]
fn a_change_behind_a_gap_waits_for_the_other_log_and_then_ends_the_watch() {
    let mut world = World::new(3);
    world.nodes[2].is_cut = true;
    world.log(&[0], &version(1, 0));
    world.wait(UNSEEN_WAIT_MS - 1);
    assert!(world.shown.is_empty());
    world.wait(1);
    world.crash(0);
    world.log(&[0, 1], &version(2, 0));
    world.wait(GAP_WAIT_MS - 1);
    assert!(world.shown == [1] && !world.merger.is_incomplete());
    world.wait(1);
    assert!(world.merger.is_incomplete());
}

#[test]
fn an_idle_watch_reports_a_gap_that_only_an_absent_owner_can_make_up_for() {
    let mut world = World::new(3);
    world.nodes[2].is_cut = true;
    world.log(&[0, 2], &version(1, 0));
    world.crash(0);
    world.poll();
    world.wait(GAP_WAIT_MS / 2);
    assert!(world.merger.is_idle() && !world.merger.is_incomplete());
    world.wait(GAP_WAIT_MS / 2);
    assert!(world.merger.is_incomplete());
}

fn remove_two(world: &mut World) {
    world.change_layout(1, |layout| layout.members[3..].iter_mut().for_each(|gone| gone.state = MemberState::Gone));
}

#[test]
fn a_node_that_leaves_opens_a_gap() {
    let mut world = World::new(5);
    remove_two(&mut world);
    world.resume();
    assert!(world.merger.is_incomplete());
}

#[test]
fn nodes_that_were_read_after_their_fence_leave_no_gap() {
    let mut world = World::new(5);
    (3..5).for_each(|node| world.nodes[node].has_view_fence = true);
    world.poll();
    remove_two(&mut world);
    world.poll();
    world.resume();
    assert!(!world.merger.is_incomplete() && world.merger.token().gaps.is_empty());
}

#[test]
fn a_node_that_has_left_and_is_switched_off_is_a_gap_and_holds_nothing_up() {
    let switch_off = |world: &mut World, node: usize| {
        world.change_layout(1, |layout| layout.members[node].state = MemberState::Leaving);
        world.nodes[node].is_cut = true;
        world.departed.push(NodeIndex(node as u16));
    };
    let mut world = World::new(5);
    (3..5).for_each(|node| switch_off(&mut world, node));
    world.resume();
    world.poll();
    assert!(world.merger.is_incomplete(), "the consumer was away while both left");

    let mut world = World::new(5);
    for node in 3..5 {
        switch_off(&mut world, node);
        world.poll();
        world.resume();
    }
    world.log(&[0, 1, 2], &version(1, 0));
    world.poll();
    assert!(world.shown == [1] && world.merger.nodes().len() == 3 && world.merger.token().gaps.is_empty());
}

#[test]
fn an_unseen_layout_may_have_had_a_smaller_majority() {
    for (replicated_since, is_incomplete) in [(2, false), (3, true)] {
        let mut world = World::new(3);
        world.change_layout(2, |_| {});
        world.crash(0);
        world.nodes.iter_mut().for_each(|node| node.replicated_since = 3);
        world.nodes[2].replicated_since = replicated_since;
        world.resume();
        // This token is taken before any node has answered.
        world.resume();
        world.poll();
        assert_eq!(world.merger.is_incomplete(), is_incomplete);
    }
    for (epochs, majority) in [(1, 3), (2, 2)] {
        let mut layout = Layout::round_robin(5, 0, 5);
        let mut merger = Merger::new(Arc::new(layout.clone()), None);
        layout.epoch += epochs;
        merger.set_layout(&Arc::new(layout));
        assert_eq!(merger.majority, majority);
    }
}

#[test]
fn one_crash_ends_the_watch_while_clocks_are_far_apart() {
    for is_corrected in [false, true] {
        let mut world = World::new(3);
        world.nodes[0].ahead_ms = SKEW_MS_MAX as u64 + 1;
        world.poll();
        if is_corrected {
            world.nodes[0].ahead_ms = 0;
            world.poll();
        }
        world.crash(0);
        world.poll();
        assert_eq!(world.merger.is_incomplete(), !is_corrected);
    }
}

#[test]
fn a_new_member_stands_for_one_that_may_have_come_and_gone_unseen() {
    for (epochs, gaps) in [(EPOCHS_TO_VANISH - 1, 0), (EPOCHS_TO_VANISH, 1)] {
        let mut world = World::new(3);
        world.change_layout(epochs, |layout| layout.members.push(Member::numbered(3)));
        world.resume();
        assert_eq!(world.merger.token().gaps.len(), gaps);
    }
}

#[test]
fn a_watch_ends_when_too_much_waits_for_owners_that_are_away() {
    let mut world = World::new(3);
    (1..3).for_each(|node| world.nodes[node].is_cut = true);
    let value = Some(Bytes::from(vec![0; 1 << 20]));
    for id in 1..=16 {
        world.log(&[0], &StoredChange { value: value.clone(), ..version(id, 0) });
        world.poll();
        assert_eq!((world.merger.is_stuck(), world.merger.is_full()), (id == 16, id == 16), "{id}");
    }
    assert_eq!([0, 1, 2].map(|node| world.merger.needs(id(node))), [false, true, true]);
    (1..3).for_each(|node| world.nodes[node].is_cut = false);
    world.poll();
    assert!(world.shown.len() == 16 && !world.merger.is_stuck());
}
