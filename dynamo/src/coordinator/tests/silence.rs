//! Tests that reads are hedged and rerouted when a peer stops responding.

use super::*;

const SILENCE_MS: u64 = BUDGET_MS / 100;

fn coordinator(me: u16) -> TestCoordinator {
    TestCoordinator::with(5, 3, |config| {
        (config.me, config.avoids_silence, config.repair_burst) = (Some(NodeIndex(me)), true, 0);
    })
}

/// Starts a get, and returns the call to the one peer that it asks.
fn get_from(test: &mut TestCoordinator, peer: u16) -> CallId {
    test.get(Level::Available);
    let local = test.local_read();
    test.answer_local(local, ReplicaReply::Absent);
    let call = test.digest_at(peer);
    assert_eq!(test.effects, []);
    call
}

#[test]
fn a_silent_peer_is_hedged_once_and_avoided_until_it_responds() {
    let mut test = coordinator(0);
    let late = get_from(&mut test, 1);
    test.pass(SILENCE_MS - 1);
    assert_eq!(test.effects, []);
    test.pass(1);
    let hedge = test.read_at(2);
    test.answer(hedge, ReplicaReply::Absent);
    assert_eq!(test.reply().receipt.answered, [NodeIndex(0), NodeIndex(2)]);
    get_from(&mut test, 2);
    test.ask(Level::Quorum, put_of("v", Basis::Local));
    test.local_read();
    test.digest_at(2);
    test.answer(late, ReplicaReply::Absent);
    get_from(&mut test, 1);
    assert_eq!((test.coordinator.counters().hedges, test.coordinator.counters().hints_read), (1, 0));
}

#[test]
fn a_silent_peer_is_asked_if_it_is_needed() {
    let mut test = coordinator(0);
    get_from(&mut test, 1);
    test.pass(SILENCE_MS);
    test.read_at(2);
    test.cut_off(2);
    get_from(&mut test, 1);
}

#[test]
fn neither_a_busy_nor_a_distant_peer_is_silent() {
    let mut test = coordinator(0);
    let (first, _) = (get_from(&mut test, 1), get_from(&mut test, 1));
    test.pass(10);
    test.answer(first, ReplicaReply::Absent);
    test.pass(SILENCE_MS - 10);
    assert_eq!(test.coordinator.counters().hedges, 0);

    let mut test = coordinator(0);
    test.step(Input::Distance { node: NodeIndex(1), round_trip_ms: 80 });
    test.get(Level::Quorum);
    test.pass(SILENCE_MS + 79);
    assert_eq!(test.coordinator.counters().hedges, 0);
}

#[test]
fn hedges_stay_within_their_budget() {
    let mut test = coordinator(0);
    (0..600).for_each(|_| _ = get_from(&mut test, 1));
    test.pass(SILENCE_MS);
    assert_eq!((test.effects.len(), test.coordinator.counters().hedges_withheld), (512, 88));
}

#[test]
fn a_forwarded_get_is_hedged_and_outlives_the_failure_of_its_hedge() {
    let mut test = coordinator(4);
    test.get(Level::Quorum);
    test.ask(Level::Quorum, put_of("v", Basis::Local));
    let ((first, _), _) = (test.forwarded(), test.forwarded());
    test.pass(SILENCE_MS);
    let (hedge, to) = test.forwarded();
    test.step(Input::Forwarded { call: hedge, result: Err(crate::coordinator::ForwardFailed { sent: true }) });
    assert_eq!((to, test.effects.len()), (1, 0), "the put is not hedged");
    let reply = Reply { outcome: Outcome::NotFound { context: Bytes::new() }, receipt: Default::default() };
    test.step(Input::Forwarded { call: first, result: Ok(reply.clone()) });
    assert_eq!(test.reply(), reply);
}

#[test]
fn puts_catch_up_for_a_while_after_a_short_stall() {
    let mut test = coordinator(0);
    test.coordinator.note_short_stall(test.now);
    for (later_ms, catches_up) in [(599, true), (1, false)] {
        test.pass(later_ms);
        test.effects.clear();
        test.ask(Level::Available, put_of("v", Basis::Local));
        assert_eq!(test.effects.iter().any(asks_for_digest), catches_up);
    }
}
