//! Tests for the change feed consumer, with one scripted scenario per rule on a single partition. The simulator
//! additionally tests the consumer against whole clusters.

use alloc::{collections::BTreeMap, sync::Arc, vec, vec::Vec};

use bytes::Bytes;

use super::{
    Call, CallKind, Event, Feed, Options, Start, Token, TokenError,
    log::{self, Entry, Page, Position, Request},
};
use crate::{
    bug::{Bug, assert_noticed},
    ident::StoreKey,
    layout::{
        BucketProperties, ConflictRule, Layout, Level, MemberState, NodeIndex, round_robin::one_partition, spans::Span,
    },
    operation::{Operation, Outcome, Receipt, Reply, Sibling},
    ring::Ring,
    segment::Segment,
    tick::Tick,
};

const ALL: &[usize] = &[0, 1, 2];

/// A record is a version number, and the highest one wins.
type Records = BTreeMap<u8, u64>;

#[derive(Default)]
struct Node {
    records: Records,
    log: Vec<(u8, u64)>,
    trimmed: usize,
    lost_key_index: u64,
    is_down: bool,
    is_receiving: bool,
    has_joined_late: bool,
    takeovers: u64,
}

struct World {
    ring: Ring,
    nodes: [Node; 5],
    feed: Feed,
    calls: Vec<Call>,
    now: Tick,
    mirror: Records,
    resets: usize,
    reads: usize,
    pages: usize,
}

fn options() -> Options {
    Options { page_entries: 8, cache_keys: 64, ..Options::new("b".into(), Segment::WHOLE) }
}

impl World {
    /// A feed that has caught up with version 1 of key 0.
    fn new() -> Self {
        let layout = Arc::new(one_partition(1, None, &[0, 1, 2], &[], Span::stable(1)));
        let feed = Feed::new(options(), Start::Now, Arc::clone(&layout)).unwrap();
        let (ring, nodes, calls, mirror) = (Ring::new(layout), Default::default(), Vec::new(), Records::new());
        let mut world = Self { ring, nodes, feed, calls, now: Tick(0), mirror, resets: 0, reads: 0, pages: 0 };
        assert!(world.catches_up());
        world.write(ALL, 0, 1);
        world.assert_mirror(&[(0, 1)], 0);
        world
    }

    fn write(&mut self, nodes: &[usize], key: u8, version: u64) {
        for &at in nodes {
            if self.nodes[at].records.insert(key, version) != Some(version) {
                self.nodes[at].log.push((key, version));
            }
        }
    }

    fn reap(&mut self, nodes: &[usize], key: u8) {
        self.write(nodes, key, u64::MAX);
        self.nodes.iter_mut().for_each(|node| node.records.retain(|other, _| *other != key));
    }

    fn trim(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|&at| self.nodes[at].trimmed = self.nodes[at].log.len());
    }

    fn move_to(&mut self, owners: &[u16], lost: &[u16]) {
        let epoch = self.ring.epoch() + 1;
        let layout = Arc::new(one_partition(epoch, Some(self.ring.newest()), owners, lost, Span::stable(epoch)));
        self.ring.push(Arc::clone(&layout)).unwrap();
        self.feed.set_layout(layout);
    }

    fn restart(&mut self, start: Start) {
        self.feed = Feed::new(options(), start, Arc::clone(self.ring.newest())).unwrap();
        self.calls.clear();
    }

    fn resume(&mut self) {
        self.restart(Start::Token(Token::decode(&self.feed.token().unwrap().encode()).unwrap()));
    }

    /// Answers the calls, except those that wait at the end of a log.
    fn step(&mut self) {
        self.now = self.now.after(25);
        for call in self.feed.poll(self.now) {
            self.calls.retain(|old| {
                old.node != call.node || [old, &call].iter().any(|it| matches!(it.kind, CallKind::Read(_)))
            });
            self.calls.push(call);
        }
        for call in core::mem::take(&mut self.calls) {
            let at = call.node.0 as usize - 1;
            let is_up = !self.nodes[at].is_down;
            match &call.kind {
                CallKind::Read(gets) => {
                    let replies = is_up.then(|| gets.iter().map(|get| self.read(at, get)).collect());
                    self.feed.on_read(call.node, call.id, replies, self.now);
                }
                CallKind::Page(asked) => {
                    let page = self.page(at, asked);
                    if is_up && asked.wait_ms > 1_000 && page.next == asked.after {
                        self.calls.push(call);
                        continue;
                    }
                    self.pages += 1;
                    self.feed.on_page(call.node, call.id, is_up.then_some(page), self.now);
                }
            }
        }
    }

    fn page(&self, at: usize, asked: &Request) -> Page {
        let (node, position) = (&self.nodes[at], |index: usize| Position { index: index as u64, run: 0 });
        let entry = |(key, digest): (u8, u64), index| Entry {
            bucket: "b".into(),
            key: vec![key].into(),
            digest,
            shard: 0,
            position: position(index),
        };
        let mut page = Page {
            epoch: self.ring.epoch(),
            history: log::history(&self.ring, asked.segment, if node.has_joined_late { 0 } else { asked.since_epoch }),
            incomplete: if node.is_receiving { vec![0] } else { Vec::new() },
            end: vec![position(node.log.len())],
            takeovers: node.takeovers,
            ..Page::default()
        };
        let from = asked.after.first().map_or(0, |after| after.index as usize);
        if let Some(after) = asked.scan {
            let records = node.records.iter().map(|(key, version)| (StoreKey::of(b"b", &[*key]), (*key, *version)));
            let first = records.filter(|(key, _)| *key > after).min();
            (page.scan, page.entries) = (first.map(|it| it.0), first.iter().map(|it| entry(it.1, 0)).collect());
        } else if from < node.trimmed && asked.limit > 0 {
            (page.gap, page.next) = (Some(page.epoch), vec![position(node.trimmed)]);
            page.has_lost_key = log::skips_lost_key(position(from), node.lost_key_index);
        } else {
            let to = node.log.len().min(from + asked.limit as usize);
            (page.entries, page.next) =
                ((from..to).map(|at| entry(node.log[at], at + 1)).collect(), vec![position(to)]);
        }
        page
    }

    /// Reads from the coordinator and the next owner that is up.
    fn read(&mut self, at: usize, get: &Operation) -> Reply {
        self.reads += 1;
        let key = get.address.key[0];
        let mut quorum: Vec<usize> = self.ring.newest().owners(0).map(|owner| owner.0.into()).collect();
        quorum.sort_by_key(|owner| (self.nodes[*owner].is_down, (owner + 5 - at) % 5));
        quorum.truncate(if get.consistency.level == Some(Level::One) { 1 } else { 2 });
        let version = quorum.iter().filter_map(|owner| self.nodes[*owner].records.get(&key).copied()).max();
        let outcome = version.map_or(Outcome::NotFound { context: Bytes::new() }, |clock| {
            self.write(if get.consistency.is_atomic() { &quorum } else { &[] }, key, clock);
            let sibling = Sibling { value: Bytes::new(), value_bytes: 0, clock, hash: 0, expires: 0 };
            Outcome::Found { siblings: vec![sibling], context: Bytes::new() }
        });
        let answered = quorum.iter().map(|owner| NodeIndex(*owner as u16)).collect();
        Reply { outcome, receipt: Receipt { answered, ..Receipt::default() } }
    }

    /// Applies the next event, unless there is none for twenty seconds.
    fn consume(&mut self) -> Option<Event> {
        let event = (0..800).find_map(|_| {
            self.step();
            self.feed.next_event()
        })?;
        match &event {
            Event::Change(address, Reply { outcome: Outcome::Found { siblings, .. }, .. }) => {
                let version = siblings[0].clock;
                assert!(self.mirror.insert(address.key[0], version) <= Some(version), "a key went back");
            }
            Event::Change(address, _) => drop(self.mirror.remove(&address.key[0])),
            Event::Reset => (self.mirror, self.resets) = (Records::new(), self.resets + 1),
            Event::Synced | Event::CaughtUp => {}
        }
        Some(event)
    }

    fn catches_up(&mut self) -> bool {
        core::iter::from_fn(|| self.consume()).take(1_000).any(|event| event == Event::CaughtUp)
    }

    #[track_caller]
    fn assert_mirror(&mut self, expected: &[(u8, u64)], resets: usize) {
        assert!(self.catches_up());
        assert_eq!((&self.mirror, self.resets), (&expected.iter().copied().collect(), resets));
    }
}

#[test]
fn a_backlog_larger_than_the_cache_is_read_once_and_an_idle_feed_rarely_polls() {
    let mut world = World::new();
    (1..=255).for_each(|key| world.write(ALL, key, 1));
    assert!(world.catches_up());
    assert_eq!((world.mirror.len(), world.reads), (256, 256));
    let (pages, began) = (world.pages, world.now);
    assert!(world.catches_up() && world.now.since(began) > 1_000);
    assert_eq!(world.pages - pages, 3);
}

#[test]
fn a_delivered_state_is_on_a_majority_and_includes_the_logged_record() {
    let mut world = World::new();
    world.write(&[0], 0, 3);
    world.assert_mirror(&[(0, 3)], 0);
    world.nodes[0].is_down = true;
    world.write(&[2], 0, 2);
    world.assert_mirror(&[(0, 3)], 0);
}

#[test]
fn a_token_covers_only_the_events_that_were_taken() {
    let mut world = World::new();
    (1..3).for_each(|key| world.write(ALL, key, 1));
    world.consume();
    world.resume();
    world.assert_mirror(&[(0, 1), (1, 1), (2, 1)], 0);
}

#[test]
fn a_pass_waits_for_a_majority_of_intact_logs_and_resets_only_if_there_is_none() {
    assert_noticed(Bug::FeedPassReadsOneOwner, || {
        let mut world = World::new();
        for (trimmed, down, version) in [(0, 1, 2), (1, 2, 3)] {
            world.write(&[trimmed, down], 0, version);
            world.trim(&[trimmed]);
            world.nodes[down].is_down = true;
            assert_eq!([world.consume(), world.consume()], [None, None]);
            world.resume();
            world.nodes[down].is_down = false;
            world.assert_mirror(&[(0, version)], 0);
        }
        world.write(ALL, 0, 4);
        world.trim(&[0, 1]);
        world.assert_mirror(&[(0, 4)], 1);
        world.write(&[0, 1], 0, 5);
        world.trim(&[0]);
        world.nodes[1].is_down = true;
        for _ in 0..3 {
            assert_eq!(world.consume(), None);
            world.resume();
        }
        world.assert_mirror(&[(0, 5)], 2);
    });
}

#[test]
fn time_in_which_the_feed_asks_no_node_is_not_a_wait_for_an_owner() {
    for is_suspended in [true, false] {
        let mut world = World::new();
        world.write(&[0, 1], 0, 2);
        world.trim(&[0]);
        world.nodes[1].is_down = true;
        assert_eq!(world.consume(), None);
        if is_suspended {
            world.now = world.now.after(100_000);
        } else {
            // The application takes no events, so they fill the output.
            world.feed.output_bytes += 1 << 30;
            (0..4_000).for_each(|_| world.step());
            world.feed.output_bytes -= 1 << 30;
        }
        world.nodes[1].is_down = false;
        world.assert_mirror(&[(0, 2)], 0);
    }
}

#[test]
fn a_pass_waits_a_minute_for_a_node_that_may_remember_the_former_owners() {
    for returns in [true, false] {
        let mut world = World::new();
        world.move_to(&[2, 3, 4], &[]);
        world.write(&[3, 4], 0, 1);
        (world.nodes[3].has_joined_late, world.nodes[4].has_joined_late) = (true, true);
        world.nodes[..3].iter_mut().for_each(|node| node.is_down = true);
        for _ in 0..2 {
            assert_eq!(world.consume(), None);
            world.resume();
        }
        world.nodes[2].is_down = !returns;
        assert!(returns || world.consume().is_none());
        world.assert_mirror(&[(0, 1)], usize::from(!returns));
    }
}

#[test]
fn a_pass_waits_only_a_minute_for_an_active_node_with_the_last_log_of_the_former_owners() {
    for returns in [true, false] {
        let mut world = World::new();
        world.move_to(&[2, 3, 4], &[]);
        world.write(&[3, 4], 0, 1);
        world.nodes[..3].iter_mut().for_each(|node| node.is_down = true);
        assert_eq!(world.consume(), None);
        world.nodes[2].is_down = !returns;
        assert!(returns || (0..2).all(|_| world.consume().is_none()));
        world.assert_mirror(&[(0, 1)], usize::from(!returns));
    }
}

#[test]
fn brief_visits_add_up_to_a_reset_when_the_former_owners_have_left() {
    for has_joined_late in [true, false] {
        let mut world = World::new();
        let mut layout = one_partition(2, Some(world.ring.newest()), &[3, 4], &[], Span::stable(2));
        layout.members[..3].iter_mut().for_each(|member| member.state = MemberState::Leaving);
        world.ring.push(Arc::new(layout)).unwrap();
        world.nodes[..3].iter_mut().for_each(|node| node.is_down = true);
        world.nodes.iter_mut().for_each(|node| node.has_joined_late = has_joined_late);
        let visits = (0..100).position(|_| {
            world.resume();
            (0..40).any(|_| {
                world.step();
                world.feed.next_event() == Some(Event::Reset)
            })
        });
        assert!(visits > Some(50), "{visits:?}");
    }
}

#[test]
fn a_delete_that_was_reaped_before_a_move_comes_from_a_former_owner() {
    let mut world = World::new();
    world.resume();
    world.feed.next_event();
    world.step();
    world.reap(ALL, 0);
    world.move_to(&[3, 4], &[]);
    world.write(&[3, 4], 1, 1);
    world.assert_mirror(&[(1, 1)], 0);
    assert_eq!(world.feed.token().unwrap().cursors.len(), 2);
}

#[test]
fn the_second_removal_of_a_restored_record_is_read_without_the_node_that_logged_the_first() {
    let mut world = World::new();
    let reap = |world: &mut World, nodes: &[usize]| {
        world.write(nodes, 0, !1);
        world.nodes.iter_mut().for_each(|node| node.records.clear());
    };
    reap(&mut world, &[0]);
    world.assert_mirror(&[], 0);
    world.write(ALL, 0, 1);
    world.assert_mirror(&[(0, 1)], 0);
    world.nodes[0].is_down = true;
    reap(&mut world, ALL);
    world.assert_mirror(&[], 0);
}

#[test]
fn incomplete_owners_count_only_together_with_a_majority_of_the_former_ones() {
    let mut world = World::new();
    world.move_to(&[2, 3, 4], &[]);
    (world.nodes[3].is_receiving, world.nodes[4].is_receiving) = (true, true);
    assert!(world.catches_up());
    (world.nodes[0].is_down, world.nodes[1].is_down) = (true, true);
    assert!(!world.catches_up());
    world.nodes[3].is_receiving = false;
    world.assert_mirror(&[(0, 1)], 0);
}

#[test]
fn accepted_data_loss_resets_the_feed() {
    let mut world = World::new();
    world.move_to(&[3, 4], &[0, 1, 2]);
    world.assert_mirror(&[], 1);
}

#[test]
fn a_takeover_resets_the_feed_once() {
    let mut world = World::new();
    world.nodes.iter_mut().for_each(|node| node.records.clear());
    for &at in ALL {
        world.nodes[at].takeovers = 1;
        world.resume();
        world.assert_mirror(&[], 1);
    }
}

#[test]
fn an_interrupted_scan_continues_and_misses_no_concurrent_write() {
    let mut world = World::new();
    (1..20).for_each(|key| world.write(ALL, key, 1));
    world.write(&[0], 20, 1);
    world.restart(Start::Existing);
    (0..10).for_each(|_| drop(world.consume()));
    (0..20).for_each(|key| world.reap(ALL, key));
    world.resume();
    world.assert_mirror(&[(20, 1)], 1);
}

#[test]
fn damaged_and_foreign_tokens_are_refused() {
    let world = World::new();
    let (token, layout) = (world.feed.token().unwrap(), &**world.ring.newest());
    let bytes = token.encode();
    assert!((0..bytes.len()).all(|length| Token::decode(&bytes[..length]) == Err(TokenError::Malformed)));
    let refusal = |options, cluster| {
        Feed::new(options, Start::Token(token.clone()), Arc::new(Layout { cluster, ..layout.clone() })).unwrap_err()
    };
    assert_eq!(refusal(options(), 2), TokenError::OtherCluster);
    assert_eq!(refusal(Options { bucket: "c".into(), ..options() }, 1), TokenError::OtherBucket);
    let segment = Segment::new(0, 2).unwrap();
    assert_eq!(refusal(Options { segment, ..options() }, 1), TokenError::OtherSegment(Segment::WHOLE));
}

#[test]
fn another_conflict_rule_resets_the_feed_once() {
    let mut world = World::new();
    let (before, stale) = (world.feed.token().unwrap().clone(), Arc::clone(world.ring.newest()));
    let mut layout = one_partition(2, Some(world.ring.newest()), &[0, 1, 2], &[], Span::stable(1));
    let lww = BucketProperties { conflict_rule: ConflictRule::LastWriterWins, ..BucketProperties::default() };
    layout.buckets.insert("b".into(), lww);
    world.ring.push(Arc::new(layout)).unwrap();
    for _ in 0..2 {
        world.feed.set_layout(Arc::clone(world.ring.newest()));
        world.assert_mirror(&[(0, 1)], 1);
        world.calls.clear();
        world.feed =
            Feed::new(options(), Start::Token(world.feed.token().unwrap().clone()), Arc::clone(&stale)).unwrap();
    }
    world.restart(Start::Token(before));
    world.assert_mirror(&[(0, 1)], 2);
}

#[test]
fn a_corrupt_record_that_its_owners_remove_one_by_one_leaves_the_mirror() {
    let mut world = World::new();
    // No copy is readable.
    world.nodes.iter_mut().for_each(|node| node.records.clear());
    for at in 0..3 {
        let node = &mut world.nodes[at];
        node.log.push((0, 0));
        (node.trimmed, node.lost_key_index) = (node.log.len(), node.log.len() as u64);
        assert!((0..3).all(|_| world.catches_up()));
    }
    world.assert_mirror(&[], 3);
}

#[test]
fn a_pass_does_not_wait_for_force_removed_nodes_that_are_still_owners() {
    let mut world = World::new();
    world.move_to(&[0, 1, 2], &[1, 2]);
    world.write(&[0], 0, 2);
    world.assert_mirror(&[(0, 2)], 1);
}

#[test]
fn one_gap_resets_a_feed_only_if_the_remaining_owners_have_no_majority_without_it() {
    for (owners, resets) in [(&[0, 1, 2, 3][..], 1), (&[0, 1, 3], 2)] {
        let mut world = World::new();
        world.move_to(owners, &[3]);
        world.assert_mirror(&[(0, 1)], 1);
        world.write(ALL, 0, 2);
        world.trim(&[0]);
        world.assert_mirror(&[(0, 2)], resets);
    }
}
