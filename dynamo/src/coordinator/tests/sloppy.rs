//! Tests for sloppy quorums at consistency `available` (Dynamo paper, section 4.6): fallbacks, hints, and which
//! responses count toward the quorum. Of five nodes, 0, 1 and 2 own the key, and the others are fallbacks.

use super::*;
use crate::{
    bug::{Bug, assert_noticed},
    crdt::{
        Kind,
        update::{Change, Update},
    },
    custody::Custody,
    hint::HintOperation,
    ident::NodeId,
    operation::ReadQuorum,
    replica::MintBasis,
};

pub(super) const OWNERS: u16 = 3;
pub(super) const NODES: u16 = 5;

/// A layout in which the key's owners are the nodes 0 to 2 and every node owns something.
pub(super) fn ring() -> Layout {
    let bits = 6;
    let first = address().store_key.id().prefix(bits) as usize;
    let owners = |partition: usize| (0..OWNERS).map(move |slot| (partition as u16 + slot) % NODES);
    let mut slots: Vec<u16> = (0..1 << bits).flat_map(owners).collect();
    slots[first * 3..first * 3 + 3].copy_from_slice(&[0, 1, 2]);
    Layout { partition_bits: bits, slots, ..layout(NODES, 3) }
}

fn desk_of(me: u16) -> TestCoordinator {
    TestCoordinator::with(NODES, OWNERS as u8, |config| {
        config.ring = ring_of(ring());
        config.me = Some(NodeIndex(me));
    })
}

/// A coordinator on node `me` that cannot reach these nodes.
fn desk_without(me: u16, away: impl IntoIterator<Item = u16>) -> TestCoordinator {
    let mut desk = desk_of(me);
    away.into_iter().for_each(|node| desk.cut_off(node));
    desk
}

/// The fallbacks in the order in which they are asked while these nodes are unreachable.
pub(super) fn fallbacks(away: &[u16]) -> Vec<u16> {
    let ring = ring();
    let partition = ring.partition(&address().store_key.id());
    ring.fallbacks(partition, |node| !away.contains(&node.0)).map(|node| node.0).collect()
}

impl TestCoordinator {
    /// Takes the hint sent to `node`, and returns its target.
    pub(super) fn hint_at(&mut self, node: u16) -> (CallId, NodeId, Object) {
        match self.peer(node) {
            (call, ReplicaRequest { action: ReplicaAction::Hint { target, record }, .. }) => {
                (call, target, record::decode_of(&address(), &record).unwrap())
            }
            other => panic!("{other:?}"),
        }
    }

    fn hint_read_at(&mut self, node: u16) -> CallId {
        let (call, operation) = self.peer(node);
        assert_eq!(operation.action, ReplicaAction::ReadHint);
        call
    }

    fn local_hint(&mut self) -> (CallId, NodeId, Write) {
        self.take(|effect| match effect {
            Effect::LocalHint { call: Some(call), operation: HintOperation::Mint { target, write, .. } } => {
                Some((*call, *target, write.clone()))
            }
            _ => None,
        })
    }

    fn commit_put(&mut self, object: &Object) {
        let (local, _) = self.local_write();
        self.commit(local, minted(object, true));
    }
}

fn id(node: u16) -> NodeId {
    NodeId(u128::from(node) + 1)
}

#[test]
fn section_4_6_a_put_sends_the_object_of_an_unreachable_owner_to_a_fallback_and_counts_it() {
    let mut desk = desk_without(0, 1..3);
    desk.put(Level::Available);
    let object = written(1, "v");
    desk.commit_put(&object);
    let order = fallbacks(&[1, 2]);
    let (first, target, hinted) = desk.hint_at(order[0]);
    assert_eq!((target, hinted), (id(1), object));
    let (second, target, _) = desk.hint_at(order[1]);
    assert_eq!(target, id(2));
    assert!(!desk.has_reply(), "one node is not W");
    desk.answer(first, ReplicaReply::Stored);
    let receipt = desk.reply().receipt;
    assert_eq!(receipt.answered, [NodeIndex(0), NodeIndex(order[0])]);
    assert_eq!((receipt.need, receipt.durable, receipt.stand_ins, receipt.replicas), (2, 2, 1, 3));
    desk.answer(second, ReplicaReply::Stored);
    assert!(desk.is_done());
}

#[test]
fn strict_levels_never_count_a_fallback() {
    for level in [Level::Quorum, Level::All] {
        let mut desk = desk_without(0, 1..3);
        desk.put(level);
        assert_eq!(desk.failure().code, ErrorCode::Unavailable);
        desk.get(level);
        assert_eq!(desk.failure().code, ErrorCode::Unavailable);
        assert!(desk.is_done());
    }
}

#[test]
fn a_write_at_any_level_leaves_a_hint_for_an_owner_that_failed_and_does_not_count_it() {
    for level in [Level::One, Level::Quorum] {
        let mut desk = desk_of(0);
        desk.put(level);
        let object = written(1, "v");
        desk.commit_put(&object);
        let ((first, _), (second, _)) = (desk.merge_at(1), desk.merge_at(2));
        desk.answer(first, ReplicaReply::Stored);
        let receipt = desk.reply().receipt;
        assert_eq!((receipt.stand_ins, receipt.answered.contains(&NodeIndex(2))), (0, false));
        assert!(desk.effects.is_empty());
        desk.lose(second);
        let (call, target, hinted) = desk.hint_at(fallbacks(&[])[0]);
        assert_eq!((target, hinted), (id(2), object));
        desk.answer(call, ReplicaReply::Stored);
        assert!(desk.is_done());
    }
}

#[test]
fn a_write_leaves_a_hint_for_an_owner_that_was_silent_until_the_end() {
    let mut desk = desk_of(0);
    desk.put(Level::Quorum);
    desk.commit_put(&written(1, "v"));
    let ((first, _), _) = (desk.merge_at(1), desk.merge_at(2));
    desk.answer(first, ReplicaReply::Stored);
    assert_eq!(desk.reply().receipt.durable, 2);
    desk.pass(BUDGET_MS);
    let left = desk.take(|effect| match effect {
        Effect::Peer {
            to,
            call: None,
            operation: ReplicaRequest { action: ReplicaAction::Hint { target, .. }, .. },
        } => Some((to.0, *target)),
        _ => None,
    });
    assert_eq!(left, (fallbacks(&[])[0], id(2)));
    assert!(desk.is_done());
}

#[test]
fn a_hint_that_is_refused_does_not_count_and_the_next_fallback_is_asked() {
    let full = ReplicaReply::Failed(Failure::new(ErrorCode::StorageFull, "hints are full"));
    let refusals = [PeerCallResult::Answered(full), PeerCallResult::NotSent, PeerCallResult::Unanswered];
    for refusal in refusals {
        let mut desk = desk_without(0, 1..3);
        desk.ask_with_hops(0, Consistency { n: 2, ..at(Level::Available) }, put_of("v", Basis::Local));
        desk.commit_put(&written(1, "v"));
        let order = fallbacks(&[1, 2]);
        let (call, ..) = desk.hint_at(order[0]);
        desk.step(Input::Peer { call, result: refusal.clone() });
        assert!(!desk.has_reply(), "{refusal:?} is no acknowledgement");
        let (call, target, _) = desk.hint_at(order[1]);
        assert_eq!(target, id(1), "the same owner's");
        desk.answer(call, ReplicaReply::Stored);
        let receipt = desk.reply().receipt;
        assert_eq!(receipt.answered, [NodeIndex(0), NodeIndex(order[1])]);
        assert!(desk.is_done());
    }
}

#[test]
fn when_every_fallback_refuses_the_put_fails_and_may_still_appear() {
    let mut desk = desk_without(0, 1..3);
    desk.put(Level::Available);
    desk.commit_put(&written(1, "v"));
    for node in fallbacks(&[1, 2]) {
        assert!(!desk.has_reply());
        let (call, ..) = desk.hint_at(node);
        desk.answer(call, ReplicaReply::Failed(Failure::new(ErrorCode::StorageFull, "hints are full")));
    }
    let failure = desk.failure();
    assert_eq!((failure.code, failure.need, failure.got), (ErrorCode::StorageFull, 2, 1));
    assert!(failure.maybe_applied && failure.retryable);
    assert_eq!(failure.owners, [NodeIndex(0), NodeIndex(1), NodeIndex(2)], "fallbacks are not owners");
    assert!(desk.is_done());
}

#[test]
fn an_owner_that_refuses_for_its_own_reasons_is_replaced_and_one_with_another_view_is_not() {
    let busy = [ErrorCode::Overloaded, ErrorCode::StorageFull, ErrorCode::ShuttingDown, ErrorCode::Internal];
    let busy = busy.map(|code| ReplicaReply::Failed(Failure::new(code, "")));
    for refusal in busy.into_iter().chain([ReplicaReply::Corrupt]) {
        let mut desk = desk_of(0);
        desk.put(Level::Available);
        desk.commit_put(&written(1, "v"));
        let ((first, _), (second, _)) = (desk.merge_at(1), desk.merge_at(2));
        desk.answer(first, refusal);
        let (call, target, _) = desk.hint_at(fallbacks(&[])[0]);
        assert_eq!(target, id(1));
        desk.answer(call, ReplicaReply::Stored);
        assert_eq!(desk.reply().receipt.stand_ins, 1);
        desk.answer(second, ReplicaReply::Stored);
        assert!(desk.is_done());
    }
    let mut desk = desk_of(0);
    desk.put(Level::Available);
    desk.commit_put(&written(1, "v"));
    for node in [1, 2] {
        let (call, _) = desk.merge_at(node);
        desk.answer(call, ReplicaReply::Stale(crate::layout::View { prefix: 0, bits: 6, lo: 5, hi: 5 }));
    }
    assert_eq!(desk.failure().code, ErrorCode::StaleView);
    assert!(desk.is_done(), "an old view gets no fallback");
}

#[test]
fn owners_that_are_silent_are_replaced_as_far_as_w_lacks_them_and_still_count_when_they_are_late() {
    let mut desk = desk_of(0);
    desk.put(Level::Available);
    desk.commit_put(&written(1, "v"));
    let ((first, _), (second, _)) = (desk.merge_at(1), desk.merge_at(2));
    desk.pass(99);
    assert!(desk.effects.is_empty());
    desk.pass(1);
    let (hint, target, _) = desk.hint_at(fallbacks(&[])[0]);
    assert_eq!(target, id(1));
    assert!(desk.effects.is_empty(), "one more is enough");
    desk.pass(100);
    let (_, target, _) = desk.hint_at(fallbacks(&[])[1]);
    assert_eq!(target, id(1), "the first fallback does not answer either");
    desk.answer(second, ReplicaReply::Stored);
    assert_eq!(desk.reply().receipt.answered, [NodeIndex(0), NodeIndex(2)]);
    desk.answer(first, ReplicaReply::Stored);
    desk.answer(hint, ReplicaReply::Stored);
    desk.pass(BUDGET_MS);
    assert!(desk.is_done());
}

#[test]
fn a_late_owner_and_its_fallback_are_two_nodes() {
    let mut desk = desk_of(0);
    desk.ask_with_hops(0, Consistency { w: 3.into(), ..at(Level::Available) }, put_of("v", Basis::Local));
    desk.commit_put(&written(1, "v"));
    let ((first, _), (second, _)) = (desk.merge_at(1), desk.merge_at(2));
    desk.pass(100);
    let order = fallbacks(&[]);
    let ((hint, ..), _) = (desk.hint_at(order[0]), desk.hint_at(order[1]));
    desk.answer(hint, ReplicaReply::Stored);
    desk.answer(hint, ReplicaReply::Stored);
    assert!(!desk.has_reply(), "an answer counts once");
    desk.answer(first, ReplicaReply::Stored);
    let receipt = desk.reply().receipt;
    assert_eq!(receipt.answered, [NodeIndex(0), NodeIndex(1), NodeIndex(order[0])]);
    assert_eq!((receipt.durable, receipt.stand_ins), (3, 1));
    desk.answer(second, ReplicaReply::Stored);
    desk.pass(BUDGET_MS);
    assert!(desk.is_done());
}

#[test]
fn a_read_asks_fallbacks_only_when_owners_do_not_suffice() {
    let mut desk = desk_without(0, 1..2);
    desk.get(Level::Available);
    let (local, reader) = (desk.local_read(), desk.read_at(2));
    assert!(desk.effects.is_empty());
    let object = written(1, "milk");
    desk.answer_local(local, ReplicaReply::Absent);
    desk.lose(reader);
    let order = fallbacks(&[1]);
    let fallback = desk.hint_read_at(order[0]);
    desk.answer(fallback, ReplicaReply::Record(record_of(&object)));
    let reply = desk.reply();
    assert_eq!(values(&reply.outcome), ["milk"]);
    assert_eq!(reply.receipt.answered, [NodeIndex(0), NodeIndex(order[0])]);
    assert_eq!((reply.receipt.stand_ins, reply.receipt.repaired), (1, true));
    assert_eq!(desk.repairs(), [(0, object)], "an owner is repaired, a fallback never");
    assert!(desk.is_done());
}

#[test]
fn a_fallback_that_keeps_nothing_counts_and_is_sent_nothing() {
    let mut desk = desk_without(0, 1..3);
    desk.get(Level::Available);
    let local = desk.local_read();
    let order = fallbacks(&[1, 2]);
    let fallback = desk.hint_read_at(order[0]);
    desk.answer(fallback, ReplicaReply::Absent);
    desk.answer_local(local, ReplicaReply::Record(record_of(&written(1, "milk"))));
    let reply = desk.reply();
    assert_eq!(values(&reply.outcome), ["milk"]);
    assert_eq!((reply.receipt.stand_ins, reply.receipt.repaired), (1, false));
    assert!(desk.is_done());
}

#[test]
fn a_read_that_nobody_answers_asks_fallbacks_in_time() {
    let mut desk = desk_of(0);
    desk.get(Level::Available);
    let (local, _, digest) = (desk.local_read(), desk.read_at(1), desk.digest_at(2));
    desk.answer_local(local, ReplicaReply::Absent);
    desk.pass(100);
    desk.read_at(2);
    desk.lose(digest);
    desk.pass(100);
    let fallback = desk.hint_read_at(fallbacks(&[])[0]);
    desk.answer(fallback, ReplicaReply::Absent);
    let reply = desk.reply();
    assert_eq!((values(&reply.outcome).len(), reply.receipt.stand_ins), (0, 1));
    assert_eq!(desk.coordinator.counters().hedges, 2);
}

#[test]
fn when_no_owner_can_be_reached_the_first_live_fallback_coordinates() {
    let order = fallbacks(&[0, 1, 2]);
    let mut desk = desk_without(order[0], 0..3);
    desk.put(Level::Available);
    let (local, target, write) = desk.local_hint();
    assert_eq!((target, write.basis), (id(0), MintBasis::Local));
    let object = written(1, "v");
    desk.step(Input::Minted { call: local, minted: minted(&object, true) });
    let (call, target, _) = desk.hint_at(order[1]);
    assert_eq!(target, id(1));
    desk.answer(call, ReplicaReply::Stored);
    assert!(!desk.has_reply(), "its own hint is not durable yet");
    desk.commit(local, minted(&object, true));
    let receipt = desk.reply().receipt;
    assert_eq!(receipt.answered, [NodeIndex(order[0]), NodeIndex(order[1])]);
    assert_eq!((receipt.durable, receipt.stand_ins, receipt.replicas), (2, 2, 3));
    assert!(desk.is_done());
}

#[test]
fn a_fallback_that_coordinates_reads_its_own_hints_and_those_of_others() {
    let order = fallbacks(&[0, 1, 2]);
    let mut desk = desk_without(order[0], 0..3);
    desk.get(Level::Available);
    let local = desk.take(|effect| match effect {
        Effect::LocalRead { call, operation: ReplicaRequest { action: ReplicaAction::ReadHint, .. } } => Some(*call),
        _ => None,
    });
    let other = desk.hint_read_at(order[1]);
    desk.answer_local(local, ReplicaReply::Record(record_of(&written(1, "milk"))));
    desk.answer(other, ReplicaReply::Record(record_of(&written(2, "eggs"))));
    let reply = desk.reply();
    assert_eq!((values(&reply.outcome).len(), reply.receipt.stand_ins), (2, 2));
    assert!(desk.is_done(), "no node is repaired");
}

/// Runs an operation that reaches two fallbacks and no owner. The second one has this hint.
fn without_owners(consistency: Consistency, action: Action, hint: Option<Object>) -> TestCoordinator {
    let order = fallbacks(&[0, 1, 2]);
    let mut desk = desk_without(order[0], 0..3);
    desk.ask_with_hops(0, consistency, action);
    let (local, other) = (desk.local_read(), desk.hint_read_at(order[1]));
    desk.answer_local(local, ReplicaReply::Absent);
    desk.answer(other, hint.map_or(ReplicaReply::Absent, |object| ReplicaReply::Record(record_of(&object))));
    desk
}

const GET: Action = Action::Get { without_values: false };

#[test]
fn fallbacks_alone_do_not_report_a_key_as_absent() {
    assert_noticed(Bug::FallbacksReportAbsence, || {
        for hint in [None, Some(overwritten(&written(2, "eggs"), 3, Content::Tombstone))] {
            let failure = without_owners(at(Level::Available), GET, hint).failure();
            assert_eq!((failure.code, failure.retryable), (ErrorCode::Unavailable, true));
            assert!(failure.message.contains("none of the key's owners"), "{failure:?}");
        }
    });
}

#[test]
fn the_read_of_an_update_needs_no_owner() {
    let consistency = Consistency { is_for_update: true, ..at(Level::Available) };
    let reply = without_owners(consistency, GET, None).reply();
    assert!(matches!(reply.outcome, Outcome::NotFound { .. }) && reply.receipt.stand_ins == 2, "{reply:?}");
}

#[test]
fn a_delete_or_removal_that_reaches_no_owner_fails_and_a_put_into_a_map_does_not() {
    fn update(kind: Kind, change: Change) -> Action {
        Action::update(Update { kind, changes: [change].into() }.encode(), 0)
    }
    assert_noticed(Bug::DeleteWithoutOwner, || {
        let delete = Action::Delete { basis: Basis::Local, op_id: OpId::NONE, seen_clock: 0 };
        for action in [&delete, &update(Kind::Set, Change::Remove("a".into())), &update(Kind::Map, Change::Clear)] {
            let failure = without_owners(at(Level::Available), action.clone(), Some(written(2, "eggs"))).failure();
            assert_eq!((failure.code, failure.maybe_applied), (ErrorCode::Unavailable, false));
        }
    });
    let put = update(Kind::Map, Change::Put("a".into(), "1".into()));
    let (_, _, write) = without_owners(at(Level::Available), put, None).local_hint();
    assert!(write.update.is_some());
}

#[test]
fn a_read_that_fallbacks_have_answered_waits_for_a_slow_owner() {
    let order = fallbacks(&[0, 1]);
    let mut desk = desk_without(order[0], 0..2);
    desk.ask_with_hops(1, Consistency { r: ReadQuorum::Count(1), ..at(Level::Available) }, GET);
    let (local, _) = (desk.local_read(), desk.digest_at(2));
    desk.answer_local(local, ReplicaReply::Absent);
    let owner = desk.read_at(2);
    assert!(!desk.has_reply());
    desk.answer(owner, ReplicaReply::Record(record_of(&written(1, "milk"))));
    assert_eq!(values(&desk.reply().outcome), ["milk"]);
}

#[test]
fn who_is_not_the_first_live_fallback_forwards_and_coordinates_what_was_forwarded_to_it() {
    let order = fallbacks(&[0, 1, 2]);
    let mut desk = desk_without(order[1], 0..3);
    desk.put(Level::Available);
    let (call, to) = desk.forwarded();
    assert_eq!(to, order[0]);
    desk.step(Input::Forwarded { call, result: Err(super::super::ForwardFailed { sent: false }) });
    let (_, target, _) = desk.local_hint();
    assert_eq!(target, id(0), "the other one is gone, so this is the first");

    let mut desk = desk_without(order[1], 1..2);
    desk.ask_with_hops(1, at(Level::Available), put_of("v", Basis::Local));
    let (local, target, _) = desk.local_hint();
    assert_eq!(target, id(1), "kept for who can't be reached");
    desk.commit(local, minted(&written(1, "v"), true));
    assert_eq!(desk.merge_at(0).1, record_of(&written(1, "v")), "owners that can be reached get the object itself");
    desk.merge_at(2);
    assert!(desk.effects.is_empty());
}

#[test]
fn a_node_that_reaches_an_owner_forwards_to_it_and_strict_levels_never_coordinate_elsewhere() {
    let order = fallbacks(&[0, 1, 2]);
    let mut desk = desk_without(order[0], 0..2);
    desk.put(Level::Available);
    let (call, to) = desk.forwarded();
    assert_eq!(to, 2);
    desk.step(Input::Forwarded { call, result: Err(super::super::ForwardFailed { sent: false }) });
    assert_eq!(desk.local_hint().1, id(0));

    let mut desk = desk_without(order[0], 0..3);
    desk.put(Level::Quorum);
    assert_eq!(desk.failure().code, ErrorCode::Unavailable);
    desk.ask_with_hops(1, at(Level::One), put_of("v", Basis::Local));
    assert_eq!(desk.failure().code, ErrorCode::StaleView);
    assert!(desk.is_done());
}

#[test]
fn hints_that_can_not_be_kept_here_fail_the_put_they_were_minted_for() {
    let order = fallbacks(&[0, 1, 2]);
    let mut desk = desk_without(order[0], 0..3);
    desk.put(Level::Available);
    let (call, ..) = desk.local_hint();
    assert_eq!(desk.coordinator.own_record(call), None, "it is no record of this node");
    desk.refuse(call);
    let failure = desk.failure();
    assert_eq!((failure.code, failure.maybe_applied), (ErrorCode::StorageFull, false));
    assert!(desk.is_done());
}

#[test]
fn w_nodes_that_can_be_reached_are_enough_and_fewer_are_not() {
    for away in 0_u16..1 << NODES {
        let is_away = |node: u16| away & 1 << node != 0;
        let order = fallbacks(&(0..NODES).filter(|&node| is_away(node)).collect::<Vec<_>>());
        let first_owner = (0..OWNERS).find(|&node| !is_away(node));
        let Some(me) = first_owner.or_else(|| order.first().copied()) else { continue };
        let mut desk = desk_without(me, (0..NODES).filter(|&node| is_away(node)));
        desk.put(Level::Available);
        let reachable = NODES - away.count_ones() as u16;
        assert_eq!(desk.has_reply(), reachable < 2, "{away:05b}");
        if reachable < 2 {
            let failure = desk.failure();
            assert_eq!((failure.code, failure.need, failure.got), (ErrorCode::Unavailable, 2, 1));
            assert!(!failure.maybe_applied);
        }
    }
}

#[test]
fn hedges_are_spent_only_as_reads_earn_them() {
    let mut desk = desk_of(0);
    for _ in 0..4_000 {
        desk.get(Level::One);
        desk.put(Level::One);
        desk.get(Level::Quorum);
        desk.pass(100);
        desk.effects.clear();
    }
    let counters = desk.coordinator.counters();
    assert!(counters.hedges <= 8_000 / 20 + 512, "{counters:?}");
    assert!(counters.hedges_withheld > 0);
}

// ---- force-removed nodes are no fallbacks: their hints would not count

/// A partition that can't be moved again yet keeps force-removed owners.
#[test]
fn a_force_removed_node_is_no_fallback() {
    let [first, second, ..] = fallbacks(&[1])[..] else { panic!("there are two fallbacks") };
    let mut desk = TestCoordinator::with(NODES, OWNERS as u8, |config| {
        let mut layout = ring();
        layout.members[usize::from(first)].state = MemberState::Lost;
        config.ring = ring_of(layout);
    });
    desk.cut_off(1);
    desk.put(Level::Available);
    let (call, _) = desk.local_write();
    desk.commit(call, minted(&written(1, "v"), true));
    desk.merge_at(2);
    desk.hint_at(second);
    assert!(desk.effects.is_empty(), "{:?}", desk.effects);
}

#[test]
fn a_force_removed_node_does_not_coordinate_as_a_fallback() {
    let [me, ..] = fallbacks(&[0, 1, 2])[..] else { panic!("there are fallbacks") };
    let mut desk = TestCoordinator::with(NODES, OWNERS as u8, |config| {
        let mut layout = ring();
        layout.members[usize::from(me)].state = MemberState::Lost;
        (config.ring, config.me) = (ring_of(layout), Some(NodeIndex(me)));
    });
    (0..NODES).filter(|node| *node != me).for_each(|node| desk.cut_off(node));
    for (hops, code) in [(0, ErrorCode::Unavailable), (1, ErrorCode::StaleView)] {
        desk.ask_with_hops(hops, at(Level::Available), put_of("v", Basis::Local));
        let failure = desk.failure();
        assert_eq!((failure.code, failure.maybe_applied), (code, false), "{failure:?}");
    }
    assert!(desk.is_done() && desk.effects.is_empty(), "{:?}", desk.effects);
}

#[test]
fn a_node_that_is_not_a_custodian_only_forwards() {
    let [custodian, outsider] = fallbacks(&[])[..] else { panic!("there are two fallbacks") };
    for action in [Action::Get { without_values: false }, put_of("v", Basis::Local)] {
        let mut desk = desk_without(outsider, 0..3);
        desk.coordinator.set_custody(Custody { fallbacks: Some(1) });
        desk.ask(Level::Available, action.clone());
        let (call, to) = desk.forwarded();
        desk.step(Input::Forwarded { call, result: Err(super::super::ForwardFailed { sent: false }) });
        assert_eq!((to, desk.failure().code), (custodian, ErrorCode::Unavailable));
        desk.ask_with_hops(1, at(Level::Available), action);
        assert_eq!(desk.failure().code, ErrorCode::StaleView);
        assert!(desk.is_done());
    }
}

#[test]
fn an_unreachable_custodian_is_replaced_only_when_custodians_are_off() {
    let [custodian, outsider] = fallbacks(&[])[..] else { panic!("there are two fallbacks") };
    let mut desk = desk_without(0, [1, 2, custodian]);
    desk.coordinator.set_custody(Custody { fallbacks: Some(1) });
    desk.put(Level::Available);
    assert_eq!(desk.failure().code, ErrorCode::Unavailable);
    desk.coordinator.set_custody(Custody::OFF);
    desk.put_and_mint(Level::Available);
    assert_eq!(desk.hint_at(outsider).1, id(1));
}

#[test]
fn a_later_owner_forwards_the_write_of_an_update_unless_the_first_is_down() {
    let consistency = Consistency { is_for_update: true, ..at(Level::Available) };
    let mut desk = desk_of(1);
    desk.ask_with_hops(0, consistency, put_of("v", Basis::Beside));
    assert_eq!(desk.forwarded().1, 0);
    let mut desk = desk_without(1, 0..1);
    desk.ask_with_hops(0, consistency, put_of("v", Basis::Beside));
    desk.digest_at(2);
}
