//! Tests for owners with long round-trip times: timers, the choice of replicas to read, and writes through a *witness*
//! (the owner that forwards a write and confirms the second copy itself, to save a round trip).

use super::*;
use crate::{
    bug::{Bug, assert_noticed},
    command::{Attempts, Command},
    group::{Detail, Item},
    layout::{View, spans::Span},
    operation::Receipt,
    quorum::ACK_LEASE_MS,
};

/// Node `me` of five, where nodes 0 and 1 are 220 ms away. The owners are nodes 0, 1 and 2.
fn distant(me: u16) -> TestCoordinator {
    let ring = ring_of(sloppy::ring());
    let mut desk = TestCoordinator::with(5, 3, |config| (config.me, config.ring) = (Some(NodeIndex(me)), ring));
    for (node, round_trip_ms) in (0..).map(NodeIndex).zip([220, 220, 0, 0, 0]) {
        desk.step(Input::Distance { node, round_trip_ms });
    }
    desk
}

/// Takes the write that was forwarded to the first owner, and returns its explicit W.
fn forwarded(desk: &mut TestCoordinator) -> (CallId, u8) {
    desk.take(|effect| match effect {
        Effect::Forward { call, to: NodeIndex(0), operation, .. } => Some((*call, operation.consistency.w.into())),
        _ => None,
    })
}

fn submit(desk: &mut TestCoordinator, level: Level, action: Action) -> (CallId, u8) {
    let (operation, deadline) =
        (Operation { address: address(), consistency: at(level), action }, desk.now.after(BUDGET_MS));
    desk.step(Input::Unrouted { request: RequestId(1), operation: operation.into(), deadline, now_wall_ms: WALL_MS });
    forwarded(desk)
}

/// A put that the first owner acknowledges with one copy, on node `holder`.
fn put_with_one_copy(desk: &mut TestCoordinator, holder: u16, epoch: u64, has_context: bool) {
    let (call, w) = submit(desk, Level::Available, put_of("v", Basis::Local));
    assert_eq!(w, 1);
    let context = has_context.then(|| token::seal_object(&TOKEN_KEY, &address().store_key, &written(1, "v")));
    let receipt = Receipt { answered: vec![NodeIndex(holder)], epoch, need: 1, durable: 1, ..Receipt::default() };
    desk.step(Input::Forwarded {
        call,
        result: Ok(Reply { outcome: Outcome::Stored { context, siblings: 1, clock: 1 }, receipt }),
    });
}

#[test]
fn a_write_is_acknowledged_once_the_witness_has_it_or_its_successor() {
    for has_context in [true, false] {
        for object in [written(1, "v"), overwritten(&written(1, "v"), 1, value("next"))] {
            let mut desk = distant(2);
            put_with_one_copy(&mut desk, 0, 4, has_context);
            // A write that is overwritten there is announced in a further read.
            let announced = (object != written(1, "v")).then(|| object.clone());
            for held in [written(7, "older"), object].into_iter().chain(announced) {
                assert!(!desk.has_reply());
                let read = desk.local_read();
                desk.answer(read, ReplicaReply::Record(record_of(&held)));
                desk.pass(1);
            }
            let Receipt { answered, need, durable, .. } = desk.reply().receipt;
            assert_eq!((answered, need, durable), (vec![NodeIndex(0), NodeIndex(2)], 2, 2));
            assert!(desk.is_done());
        }
    }
}

#[test]
fn a_node_that_is_no_owner_forwards_a_write_with_its_real_w() {
    for (me, w) in [(2, 1), (3, 0)] {
        assert_eq!(submit(&mut distant(me), Level::Quorum, put_of("v", Basis::Beside)).1, w);
    }
}

#[test]
fn only_an_overwritten_write_is_announced_at_its_witness() {
    for is_overwritten in [false, true] {
        let (mut desk, own) = (distant(2), written(1, "v"));
        put_with_one_copy(&mut desk, 0, 4, true);
        let held = if is_overwritten { overwritten(&own, 1, value("next")) } else { own };
        let (read, reply) = (desk.local_read(), ReplicaReply::Record(record_of(&held)));
        desk.answer(read, reply.clone());
        if is_overwritten {
            assert!(!desk.has_reply());
            let call = desk.take(|effect| match effect {
                Effect::LocalRead { call, operation } if matches!(operation.action, ReplicaAction::Witness(_)) => {
                    Some(*call)
                }
                _ => None,
            });
            desk.answer(call, reply);
        }
        assert_eq!(desk.reply().receipt.durable, 2);
    }
}

#[test]
fn a_copy_on_the_witness_itself_or_under_another_layout_is_not_enough() {
    assert_noticed(Bug::WitnessCountsTwice, || {
        for (holder, epoch) in [(2, 4), (0, 3), (0, 5)] {
            let mut desk = distant(2);
            put_with_one_copy(&mut desk, holder, epoch, true);
            assert_eq!(forwarded(&mut desk).1, 0);
        }
    });
}

#[test]
fn a_coordinator_that_cannot_reach_the_witness_waits_for_the_second_copy_itself() {
    for (cut, copies) in [(1, 1), (2, 2)] {
        let (mut witness, mut desk) = (distant(2), distant(0));
        let action = put_of("v", Basis::Beside);
        let operation = Operation { address: address(), consistency: at(Level::Quorum), action }.into();
        let (request, deadline) = (RequestId(1), desk.now.after(BUDGET_MS));
        witness.step(Input::Unrouted { request, operation, deadline, now_wall_ms: WALL_MS });
        let Some(Effect::Forward { operation, .. }) = witness.effects.pop() else { panic!("it is forwarded") };
        desk.cut_off(cut);
        desk.step(Input::Client { request, operation: *operation, hops: 1, deadline, now_wall_ms: WALL_MS });
        let (call, _) = desk.local_write();
        desk.commit(call, minted(&written(1, "v"), true));
        desk.store_at(3 - cut);
        assert_eq!(desk.reply().receipt.durable, copies);
    }
}

#[test]
fn a_witnessed_put_that_outlasts_its_lease_is_retried_with_its_real_w() {
    let mut desk = distant(2);
    let (call, w) = submit(&mut desk, Level::Quorum, put_of("v", Basis::Beside));
    assert_eq!(w, 1);
    let receipt = Receipt { answered: vec![NodeIndex(0)], epoch: 4, need: 1, durable: 1, ..Receipt::default() };
    let outcome = Outcome::Stored { context: None, siblings: 1, clock: 1 };
    desk.now = desk.now.after(ACK_LEASE_MS + 1);
    desk.step(Input::Forwarded { call, result: Ok(Reply { outcome, receipt }) });
    let read = desk.local_read();
    desk.answer(read, ReplicaReply::Record(record_of(&written(1, "v"))));
    assert_eq!((desk.has_reply(), forwarded(&mut desk).1), (false, 0));
}

#[test]
fn a_late_reply_with_two_copies_is_retried_too() {
    let mut desk = distant(2);
    let (call, _) = submit(&mut desk, Level::Quorum, put_of("v", Basis::Beside));
    let receipt = Receipt { answered: vec![NodeIndex(0), NodeIndex(1)], epoch: 4, durable: 2, ..Receipt::default() };
    let outcome = Outcome::Stored { context: None, siblings: 1, clock: 1 };
    desk.now = desk.now.after(ACK_LEASE_MS + 1);
    desk.step(Input::Forwarded { call, result: Ok(Reply { outcome, receipt }) });
    assert_eq!((desk.has_reply(), forwarded(&mut desk).1), (false, 0));
}

#[test]
fn a_put_is_retried_if_the_witness_has_a_write_that_it_missed() {
    for (pins, has_read_first) in [(0, false), (128, false), (1_000, false), (127, true), (128, true)] {
        let mut desk = distant(2);
        let operation =
            Operation { address: address(), consistency: at(Level::Available), action: put_of("v", Basis::Local) };
        let operation = Command { operation, attempt: Attempts::default().next(WALL_MS, BUDGET_MS) };
        let (request, deadline) = (RequestId(1), desk.now.after(BUDGET_MS));
        desk.step(Input::Unrouted { request, operation, deadline, now_wall_ms: WALL_MS });
        let (call, _) = forwarded(&mut desk);
        let receipt = Receipt { answered: vec![NodeIndex(0)], epoch: 4, need: 1, durable: 1, ..Receipt::default() };
        let receipt = Receipt { repaired: has_read_first, ..receipt };
        let outcome = Outcome::Stored { context: None, siblings: 1, clock: 1 };
        desk.step(Input::Forwarded { call, result: Ok(Reply { outcome, receipt }) });
        let (read, mut held) = (desk.local_read(), written(1, "v"));
        held.merge(&written(7, "missed"));
        let pinned = Content::Tombstone;
        (1..=pins).for_each(|at| held.pin(&OpId { client: 9, sequence: at }, &pinned, at, true));
        desk.answer(read, ReplicaReply::Record(record_of(&held)));
        if pins < 128 || !has_read_first {
            let failure = desk.failure();
            assert!(failure.maybe_applied && failure.retryable, "{failure:?}");
        } else {
            assert_eq!(desk.coordinator.counters().witnessed, 1, "a retry would add yet another pin");
            assert!(!desk.reply().receipt.repaired);
        }
    }
}

#[test]
fn a_slow_witness_suspends_the_shortcut() {
    let mut desk = distant(2);
    put_with_one_copy(&mut desk, 0, 4, true);
    desk.local_read();
    desk.pass(319);
    assert!(desk.effects.is_empty());
    desk.pass(80);
    assert_eq!(forwarded(&mut desk).1, 0);
    for (pause_ms, w) in [(1_999, 0), (1, 1)] {
        desk.pass(pause_ms);
        assert_eq!(submit(&mut desk, Level::Available, put_of("v", Basis::Local)).1, w);
    }
}

#[test]
fn a_resent_write_that_is_refused_may_have_been_applied() {
    let mut desk = distant(2);
    put_with_one_copy(&mut desk, 0, 4, true);
    let read = desk.local_read();
    desk.answer_local(read, ReplicaReply::Corrupt);
    let (call, _) = forwarded(&mut desk);
    let outcome = Outcome::Failed(Failure::new(ErrorCode::Unavailable, "nothing was done"));
    desk.step(Input::Forwarded { call, result: Ok(Reply { outcome, receipt: Receipt::default() }) });
    assert!(desk.failure().maybe_applied);
}

#[test]
fn only_repeatable_writes_of_two_copies_that_skip_no_read_use_a_witness() {
    assert_noticed(Bug::WitnessSkipsCatchUp, || {
        let w = |level, action| submit(&mut distant(2), level, action).1;
        assert_eq!(w(Level::Quorum, put_of("v", Basis::Beside)), 1);
        assert_eq!(w(Level::Quorum, put_of("v", Basis::Local)), 0);
        assert_eq!(w(Level::All, put_of("v", Basis::Beside)), 0);
        assert_eq!(w(Level::Available, Action::Delete { basis: Basis::Local, op_id: OpId::NONE, seen_clock: 0 }), 0);
    });
}

#[test]
fn a_fallback_is_asked_only_after_the_round_trip_and_the_usual_delay() {
    let mut desk = distant(2);
    desk.put_and_mint(Level::Available);
    for (pause_ms, hints) in [(319, 0), (1, 1)] {
        desk.pass(pause_ms);
        assert_eq!(desk.coordinator.counters().hints, hints);
    }
}

#[test]
fn a_get_goes_to_the_closest_owner() {
    let mut desk = distant(3);
    desk.get(Level::Quorum);
    assert_eq!(desk.forwarded().1, 2);
    let mut desk = distant(2);
    desk.step(Input::Distance { node: NodeIndex(1), round_trip_ms: 80 });
    desk.get(Level::Quorum);
    desk.read_at(1);
}

#[test]
fn gets_share_a_peer_before_and_after_a_move() {
    for span in [Span::stable(4), Span { since: 4, oldest: 3 }] {
        for slots in [vec![0, 1, 2], vec![0, 2, 1], vec![2, 1, 0]] {
            let ring = ring_of(Layout { slots, spans: Spans::uniform(span), ..layout(3, 3) });
            let mut desk = TestCoordinator::with(3, 3, |config| (config.ring, config.repair_burst) = (ring, 0));
            desk.step(Input::View { view: View { prefix: 0, bits: 0, lo: 4, hi: 4 } });
            desk.get(Level::Quorum);
            desk.peer(1);
            assert!(!desk.effects.iter().any(|effect| matches!(effect, Effect::Peer { .. })));
        }
    }
}

#[test]
fn a_list_has_results_only_once_the_replica_has_finished_its_move() {
    let ring = ring_of(Layout { spans: Spans::uniform(Span { since: 4, oldest: 3 }), ..layout(3, 3) });
    let desk = TestCoordinator::with(3, 3, |config| config.ring = ring);
    let record = record_of(&written(1, "v"));
    for (lo, hi) in [(3, 3), (3, 4), (4, 4), (5, 5)] {
        let (mut item, view) = (Item::new(Bytes::new()), View { prefix: 0, bits: 0, lo, hi });
        let describer = desk.coordinator.item_describer(&address(), Some(view), 0);
        describer.describe(&mut item, &address().store_key, &record, Detail::Values);
        assert_eq!((item.digest != 0, item.result.is_some()), (lo == 4, lo == 4), "{view:?}");
    }
}

#[test]
fn a_slow_disk_is_avoided_only_if_that_pays_for_the_detour() {
    for (wait_ms, avoided) in [(269, 0), (270, 1)] {
        let mut desk = distant(2);
        desk.step(Input::Disk { node: NodeIndex(2), wait_ms });
        desk.put(Level::Available);
        assert_eq!(desk.coordinator.counters().slow_disk_avoided, avoided);
    }
}
