//! Tests for when a counter, set or map may discard the entries with which it deduplicates retries. This requires a
//! *checkpoint*: proof that all owners have those entries, and that no fallback or former owner still holds an update.

use alloc::boxed::Box;

use super::*;
use crate::{
    crdt::{
        Kind,
        retention::{Checkpoint, Retained, Retention},
        update::{Change, Update},
    },
    custody::Custody,
    departures::{Departure, Departures},
    layout::View,
    reap::{Clearances, custody_term},
    region_role::RegionRole,
    replica::check_read,
    settings::Settings,
    upgrade::ClusterVersion,
};

const MINUTE_MS: u64 = 60_000;

/// A coordinator on the first owner, in a ring of the key's three owners plus `others` nodes.
fn with_fallbacks(others: u16) -> TestCoordinator {
    let Layout { partition_bits, mut slots, .. } = Layout::round_robin(3 + others, 6, 3);
    let first = 3 * address().store_key.id().prefix(partition_bits) as usize;
    slots[first..first + 3].copy_from_slice(&[0, 1, 2]);
    let ring = ring_of(Layout { partition_bits, slots, ..layout(3 + others, 3) });
    TestCoordinator::with(3 + others, 3, |config| config.ring = ring)
}

/// A coordinator on the first owner, in a ring whose only partition has moved from node 2 to node 3.
fn after_a_move(former_state: MemberState) -> TestCoordinator {
    let before = layout(4, 3);
    let mut after = Layout { epoch: 5, parent_hash: before.hash(), slots: vec![0, 1, 3], ..before.clone() };
    after.spans = Spans::stable(5);
    after.members[2].state = former_state;
    let mut ring = Ring::new(Arc::new(before));
    ring.push(Arc::new(after)).unwrap();
    TestCoordinator::with(4, 3, |config| config.ring = Arc::new(ring))
}

impl TestCoordinator {
    /// Updates a busy counter on all owners, and returns the retention that the update was given.
    fn update(&mut self) -> Retention {
        self.pass(1);
        let changes = Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), 1)] }.encode();
        let op_id = OpId { client: 1, sequence: 2 + self.requests };
        self.ask(
            Level::Quorum,
            Action::Update { changes, is_retry: false, idempotency_key: None, op_id, seen_clock: 0, ttl_ms: 0 },
        );
        while self.effects.iter().any(asks_for_digest) {
            self.answer_reads(|_, _| ReplicaReply::Absent);
        }
        let (call, write) = self.local_write();
        let retained = Retained { checkpoint: Some(Checkpoint::default()) };
        self.commit(call, Minted { retained: Some(Box::new(retained)), ..minted(&written(1, "state"), true) });
        let layout = self.coordinator.shared.layout();
        let owners: Vec<NodeIndex> = layout.owners(layout.partition(&address().store_key.id())).skip(1).collect();
        owners.into_iter().for_each(|owner| self.store_at(owner.0));
        assert!(matches!(self.reply().outcome, Outcome::Stored { .. }));
        write.update.unwrap().retention
    }

    /// Makes updates until the only other node is polled, and returns those calls.
    fn withhold_poll(&mut self) -> [CallId; 2] {
        self.update();
        self.update();
        [(); 2].map(|()| self.peer(3).0)
    }

    /// Answers the reads that were sent, and returns their number.
    fn answer_reads(&mut self, answer: impl Fn(u16, &ReplicaRequest) -> ReplicaReply) -> usize {
        let reads = core::mem::take(&mut self.effects);
        for read in &reads {
            match read {
                Effect::Peer { to, call: Some(call), operation } => self.answer(*call, answer(to.0, operation)),
                Effect::LocalRead { call, operation } => self.answer_local(*call, answer(0, operation)),
                other => panic!("{other:?}"),
            }
        }
        reads.len()
    }

    /// Makes an update each second for a while, and returns whether the last one had a checkpoint.
    fn forgets_within(&mut self, duration_ms: u64, answer: impl Fn(u16, &ReplicaRequest) -> ReplicaReply) -> bool {
        let update = |_| {
            self.pass(1_000);
            let retention = self.update();
            self.answer_reads(&answer);
            retention.checkpoint.is_some()
        };
        (0..duration_ms / 1_000).map(update).fold(false, |_, has_checkpoint| has_checkpoint)
    }
}

fn nothing(_: u16, _: &ReplicaRequest) -> ReplicaReply {
    ReplicaReply::Absent
}

fn hint(_: u16, _: &ReplicaRequest) -> ReplicaReply {
    ReplicaReply::Record(record_of(&written(4, "first attempt")))
}

#[test]
fn a_ring_of_owners_needs_no_poll() {
    let mut desk = TestCoordinator::new(3, 3);
    assert_eq!(desk.update().checkpoint, None);
    let retention = desk.update();
    assert_eq!((retention.checkpoint.is_some(), retention.poll_age_ms), (true, 0));
    assert!(desk.is_done());
}

#[test]
fn attempts_are_kept_for_as_long_as_a_fallback_has_a_hint() {
    let mut desk = with_fallbacks(1);
    assert!(!desk.forgets_within(10 * MINUTE_MS, hint));
    assert!(!desk.forgets_within(MINUTE_MS, |_, _| ReplicaReply::Corrupt));
    assert!(desk.forgets_within(10_000, nothing));
}

#[test]
fn without_a_limit_on_fallbacks_any_node_may_have_a_hint() {
    for holder in 3..40 {
        let mut desk = with_fallbacks(37);
        desk.coordinator.set_custody(Custody::OFF);
        let answer =
            |node, request: &ReplicaRequest| if node == holder { hint(node, request) } else { nothing(node, request) };
        assert!(!desk.forgets_within(2 * MINUTE_MS, answer));
        assert!(desk.forgets_within(2 * MINUTE_MS, nothing));
    }
}

#[test]
fn a_node_that_was_a_custodian_in_a_forgotten_layout_is_polled_until_an_audit_clears_it() {
    let (layout, mut settings) = (with_fallbacks(37).coordinator.shared.layout().clone(), Settings::default());
    settings.raise(ClusterVersion::OLDEST);
    Custody::DEFAULT.found(&mut settings);
    let (term, partition) = (
        custody_term(&layout, &settings, RegionRole::STANDALONE).unwrap(),
        layout.partition(&address().store_key.id()),
    );
    let former = (0..40).map(NodeIndex).find(|node| !Custody::DEFAULT.includes(&layout, partition, *node)).unwrap();
    let answer =
        |node, request: &ReplicaRequest| if node == former.0 { hint(node, request) } else { nothing(node, request) };
    let table = |epoch, stray| Some(Clearances::with_stray(term, epoch, former, stray));
    for (table, forgets) in [
        (None, false),
        (table(layout.epoch, partition), false),
        (table(layout.epoch - 1, partition ^ 1), false),
        (table(layout.epoch, partition ^ 1), true),
    ] {
        let (mut desk, mut settings) = (with_fallbacks(37), settings.clone());
        if let Some(table) = table {
            table.store(&mut settings);
        }
        desk.coordinator.set_custody(Custody::DEFAULT);
        desk.coordinator.set_clearances(&settings);
        assert_eq!(desk.forgets_within(2 * MINUTE_MS, answer), forgets);
    }
}

#[test]
fn attempts_age_only_until_the_last_poll_that_found_nothing() {
    let mut desk = with_fallbacks(1);
    assert!(desk.forgets_within(MINUTE_MS, nothing));
    assert!(desk.update().poll_age_ms < 7_000);
    desk.answer_reads(nothing);
    desk.forgets_within(MINUTE_MS + 10_000, hint);
    assert!(desk.update().poll_age_ms >= MINUTE_MS);
    desk.effects.clear();
    desk.cut_off(3);
    assert_eq!(desk.update().checkpoint, None);
}

#[test]
fn a_checkpoint_counts_only_if_its_update_began_after_the_poll() {
    let mut desk = with_fallbacks(1);
    let poll = desk.withhold_poll();
    desk.update();
    poll.into_iter().for_each(|call| desk.answer(call, ReplicaReply::Absent));
    assert_eq!(desk.update().checkpoint, None);
    assert!(desk.update().checkpoint.is_some());
}

#[test]
fn an_unanswered_poll_is_replaced() {
    let mut desk = with_fallbacks(1);
    let late = desk.withhold_poll();
    assert!(!desk.forgets_within(15_000, hint));
    late.into_iter().for_each(|call| desk.answer(call, ReplicaReply::Absent));
    assert!(!desk.forgets_within(3_000, hint));
    assert!(desk.forgets_within(10_000, nothing));
}

#[test]
fn attempts_are_kept_until_a_former_owner_has_handed_over() {
    let former_owner = |reply: ReplicaReply| {
        move |node, request: &ReplicaRequest| match (node, &request.action) {
            (2, ReplicaAction::Digest) => reply.clone(),
            _ => ReplicaReply::Absent,
        }
    };
    let view = View { prefix: 0, bits: 0, lo: 5, hi: 5 };
    let unknown: ReplicaReply = check_read(None, &address().store_key, &view).unwrap_err().into();
    let behind = ReplicaReply::Failed(Failure::new(ErrorCode::StaleView, "an older layout"));
    for (state, done) in [(MemberState::Active, ReplicaReply::Stale(view)), (MemberState::Leaving, unknown.clone())] {
        let mut desk = after_a_move(state);
        for reply in [ReplicaReply::Digest(1), behind.clone(), ReplicaReply::Stale(View { hi: 6, ..view })] {
            assert!(!desk.forgets_within(2 * MINUTE_MS, former_owner(reply)));
        }
        assert!(desk.forgets_within(10_000, former_owner(done)));
    }
}

#[test]
fn a_stopped_node_that_was_leaving_delays_nothing_once_it_has_departed() {
    let mut desk = after_a_move(MemberState::Leaving);
    desk.cut_off(2);
    assert!(!desk.forgets_within(MINUTE_MS, nothing));
    let (layout, mut departures) = (Arc::clone(desk.coordinator.shared.config.ring.newest()), Departures::default());
    departures.follow(&layout);
    departures.note(layout.members[2].id, Departure::Left);
    desk.coordinator.set_departures(&departures);
    assert!(desk.forgets_within(10_000, nothing));
}

#[test]
fn removed_nodes_are_not_polled() {
    for state in [MemberState::Lost, MemberState::Gone] {
        let mut desk = after_a_move(state);
        desk.cut_off(2);
        assert!(desk.forgets_within(10_000, |node, _| if node == 2 { panic!() } else { ReplicaReply::Absent }));
    }
}

#[test]
fn polls_cost_at_most_one_read_per_update_and_few_on_a_busy_key() {
    for (pause_ms, reads_max) in [(MINUTE_MS, 100), (0, 28)] {
        let mut desk = with_fallbacks(37);
        desk.coordinator.set_custody(Custody::DEFAULT);
        let update = |_| {
            desk.pass(pause_ms);
            desk.update();
            desk.answer_reads(nothing)
        };
        let reads: usize = (0..100).map(update).sum();
        assert!((1..=reads_max).contains(&reads), "{reads}");
    }
}
