//! Tests for the read that precedes a put without a context. At `quorum`, the put must replace whatever a majority has,
//! whichever owner coordinates it.

use super::*;
use crate::replica::MintBasis;

fn local_merge(desk: &mut TestCoordinator) -> (CallId, Bytes) {
    desk.take(|effect| match effect {
        Effect::LocalWrite { call: Some(call), operation: WriteOperation::Merge { record, .. } } => {
            Some((*call, record.clone()))
        }
        _ => None,
    })
}

/// Asserts that the only effect is the creation of the put's version on top of this replica's record.
fn assert_minted(desk: &mut TestCoordinator) {
    assert_eq!(desk.local_write().1.basis, MintBasis::Local);
    assert!(desk.effects.is_empty(), "{:?}", desk.effects);
}

#[test]
fn a_put_at_a_quorum_first_merges_here_what_a_majority_has_and_this_node_lacks() {
    let mut desk = TestCoordinator::new(3, 3);
    desk.ask(Level::Quorum, put_of("v", Basis::Local));
    let (local, other) = (desk.local_read(), desk.digest_at(1));
    assert!(desk.effects.is_empty(), "one other makes a majority, and nothing is minted yet");
    let newer = written(2, "written while this node was away");
    desk.answer(other, ReplicaReply::Digest(digest_of(&newer)));
    desk.answer_local(local, ReplicaReply::Absent);
    let reader = desk.read_at(1);
    desk.answer(reader, ReplicaReply::Record(record_of(&newer)));
    let (merge, record) = local_merge(&mut desk);
    assert_eq!(record, record_of(&newer));
    assert!(desk.effects.is_empty(), "a transaction that fails would take the merge with it, and not the mint");
    desk.step(Input::LocalWrite { call: merge, outcome: ReplicaReply::Stored });
    assert_minted(&mut desk);
    assert_eq!(desk.coordinator.counters().caught_up, 1);
}

#[test]
fn a_put_that_finds_this_nodes_record_corrupt_is_not_minted() {
    let mut desk = TestCoordinator::new(3, 3);
    desk.ask(Level::Quorum, put_of("v", Basis::Local));
    let (local, _) = (desk.local_read(), desk.digest_at(1));
    desk.answer_local(local, ReplicaReply::Corrupt);
    let failure = desk.failure();
    assert_eq!((failure.code, failure.maybe_applied), (ErrorCode::Corrupt, false));
}

#[test]
fn a_put_that_can_not_come_level_here_is_not_minted() {
    let mut desk = TestCoordinator::new(3, 3);
    desk.ask(Level::Quorum, put_of("v", Basis::Local));
    let (local, other) = (desk.local_read(), desk.digest_at(1));
    desk.answer_local(local, ReplicaReply::Absent);
    desk.answer(other, ReplicaReply::Digest(digest_of(&written(2, "milk"))));
    let reader = desk.read_at(1);
    desk.answer(reader, ReplicaReply::Record(record_of(&written(2, "milk"))));
    let (merge, _) = local_merge(&mut desk);
    let full = Failure { maybe_applied: true, ..Failure::new(ErrorCode::StorageFull, "full") };
    desk.step(Input::LocalWrite { call: merge, outcome: ReplicaReply::Failed(full) });
    let failure = desk.failure();
    assert_eq!(
        (failure.code, failure.maybe_applied),
        (ErrorCode::StorageFull, false),
        "nothing of the put is anywhere"
    );
    assert!(desk.is_done());
}

#[test]
fn a_put_for_one_owner_is_taken_where_others_can_not_be_asked() {
    let ring = layout(3, 3);
    let usual = ring.owners(ring.partition(&address().store_key.id())).next();
    let me = (0..3).map(NodeIndex).find(|node| Some(*node) != usual);
    for is_slow in [false, true] {
        let mut desk = TestCoordinator::with(3, 3, |config| config.me = me);
        // It was forwarded, because its usual coordinator does not answer.
        desk.ask_with_hops(1, at(Level::One), put_of("v", Basis::Local));
        let local = desk.local_read();
        desk.answer_local(local, ReplicaReply::Absent);
        if is_slow {
            desk.pass(100);
            assert_eq!(desk.effects.iter().filter(|effect| asks_for_digest(effect)).count(), 2);
            desk.pass(900);
            desk.effects.retain(|effect| !asks_for_digest(effect));
        }
        while let Some(at) = desk.effects.iter().position(asks_for_digest) {
            let Effect::Peer { call: Some(call), .. } = desk.effects.remove(at) else { panic!("not asked here") };
            desk.lose(call);
        }
        assert_minted(&mut desk);
    }
}

#[test]
fn where_all_hold_the_same_digests_are_enough() {
    let held = written(2, "milk");
    for theirs in [ReplicaReply::Digest(digest_of(&held)), ReplicaReply::Absent] {
        let mut desk = TestCoordinator::new(3, 3);
        desk.ask(Level::Quorum, put_of("v", Basis::Local));
        let (local, other) = (desk.local_read(), desk.digest_at(1));
        desk.answer_local(local, ReplicaReply::Digest(digest_of(&held)));
        desk.answer(other, theirs);
        assert_minted(&mut desk);
        assert_eq!(desk.coordinator.counters().caught_up, 0);
    }
}

#[test]
fn only_a_put_that_writes_to_a_majority_asks_one() {
    let with = |level, w: u8| Consistency { level: Some(level), w: w.into(), ..Consistency::default() };
    let asks = |consistency, basis| {
        let mut desk = TestCoordinator::new(3, 3);
        desk.ask_with_hops(0, consistency, put_of("v", basis));
        desk.effects.iter().any(asks_for_digest)
    };
    for (consistency, expected) in [
        (with(Level::Quorum, 0), true),
        (with(Level::All, 0), true),
        (with(Level::One, 2), true),
        (with(Level::One, 0), false),
        (with(Level::Quorum, 1), false),
        (with(Level::Available, 0), false),
    ] {
        assert_eq!(asks(consistency, Basis::Local), expected, "{consistency:?}");
        assert!(!asks(consistency, Basis::Beside), "it replaces nothing");
    }
    let mut alone = TestCoordinator::new(1, 1);
    alone.ask(Level::Quorum, put_of("v", Basis::Local));
    // An owner that is a majority by itself asks no other.
    assert_minted(&mut alone);
}

#[test]
fn another_owner_is_asked_where_one_fails_or_is_slow() {
    for is_slow in [false, true] {
        let mut desk = TestCoordinator::new(3, 3);
        desk.ask(Level::Quorum, put_of("v", Basis::Local));
        let (local, first) = (desk.local_read(), desk.digest_at(1));
        desk.answer_local(local, ReplicaReply::Absent);
        if is_slow {
            desk.pass(100);
        } else {
            desk.lose(first);
        }
        let second = desk.digest_at(2);
        desk.answer(second, ReplicaReply::Absent);
        assert_minted(&mut desk);
    }
}

#[test]
fn a_put_that_can_not_find_out_what_it_replaces_writes_nothing_and_says_so() {
    let mut desk = TestCoordinator::new(3, 3);
    desk.ask(Level::Quorum, put_of("v", Basis::Local));
    desk.pass(BUDGET_MS);
    let failure = desk.failure();
    assert_eq!((failure.code, failure.maybe_applied), (ErrorCode::QuorumTimeout, false));
    assert!(failure.message.contains("nothing was written"), "{}", failure.message);
    let mut desk = TestCoordinator::new(3, 3);
    desk.ask(Level::Quorum, put_of("v", Basis::Local));
    for node in [1, 2] {
        let call = desk.digest_at(node);
        desk.lose(call);
    }
    let failure = desk.failure();
    assert_eq!((failure.code, failure.need, failure.maybe_applied), (ErrorCode::Unavailable, 2, false));
    assert_eq!(desk.coordinator.in_flight(), 0);
}

#[test]
fn what_does_not_fit_beside_others_is_asked_for_again() {
    let mut desk = TestCoordinator::new(3, 3);
    desk.ask(Level::Quorum, put_of("v", Basis::Local));
    let (local, other) = (desk.local_read(), desk.digest_at(1));
    desk.answer_local(local, ReplicaReply::Absent);
    let newer = written(2, "long");
    desk.answer(other, ReplicaReply::Digest(digest_of(&newer)));
    let reader = desk.read_at(1);
    desk.answer(
        reader,
        ReplicaReply::Failed(Failure { retryable: true, ..Failure::new(ErrorCode::TooLarge, "in a smaller batch") }),
    );
    let again = desk.read_at(1);
    desk.answer(again, ReplicaReply::Record(record_of(&newer)));
    assert_eq!(local_merge(&mut desk).1, record_of(&newer));
}

#[test]
fn a_clients_puts_of_one_key_are_written_in_order_whichever_catches_up_first() {
    let mut desk = TestCoordinator::new(3, 3);
    let [first, second, third] = [1, 2, 3].map(|sequence| {
        let mut put = put_of("v", Basis::Local);
        put.set_op_id(OpId { client: 9, sequence });
        desk.ask(Level::Quorum, put);
        (desk.local_read(), desk.digest_at(1))
    });
    for (local, other) in [third, second] {
        desk.answer_local(local, ReplicaReply::Absent);
        desk.answer(other, ReplicaReply::Absent);
    }
    // A put that fails does not hold up the others.
    desk.answer_local(first.0, ReplicaReply::Corrupt);
    assert_eq!([(); 2].map(|()| desk.local_write().1.op_id.sequence), [2, 3]);
}

#[test]
fn even_the_first_owner_asks_a_majority_before_an_update_inherits_an_expiry() {
    let read = crate::hlc::clock_of(1_900_000_000_000);
    let inherited = crate::operation::inherited_expiry(read);
    for (level, expires, reads_first) in
        [(Level::Available, inherited, true), (Level::Available, read, false), (Level::Quorum, inherited, false)]
    {
        let context = token::seal(&TOKEN_KEY, &address().store_key, &ReadContext::default());
        let mut put = put_of("v", Basis::Context(context));
        if let Action::Put { ttl_ms, .. } = &mut put {
            *ttl_ms = expires;
        }
        let mut desk = TestCoordinator::new(3, 3);
        desk.ask_with_hops(0, Consistency { is_for_update: true, ..at(level) }, put);
        if reads_first {
            let (local, other) = (desk.local_read(), desk.digest_at(1));
            desk.answer_local(local, ReplicaReply::Absent);
            desk.answer(other, ReplicaReply::Absent);
        }
        assert!(!desk.local_write().1.may_undo_touch());
    }
}
