//! Tests that the client hedges reads and reroutes writes when a node stops responding but its connection stays open.

use super::*;

fn absent() -> Reply {
    Reply { outcome: Outcome::NotFound { context: Bytes::new() }, receipt: Receipt::default() }
}

fn current() -> Bench {
    Bench { wall_ms: 1_700_000_000_000, ..Bench::with(3, 4_096, None, false) }
}

#[test]
fn a_read_is_hedged_and_later_ones_avoid_the_node_until_it_is_given_up() {
    let mut bench = current();
    bench.get("k", 2_000);
    bench.pass(4);
    assert_eq!(bench.sent.len(), 1);
    bench.pass(1);
    bench.answer(1, &absent());
    assert!(bench.notes.only(1).is_ok());
    for _ in 0..100 {
        bench.get("k", 2_000);
        bench.answer(1, &absent());
    }
    let silent = bench.sent[0].0;
    assert!(bench.sent[1..].iter().all(|(link, _)| *link != silent));
    assert_eq!((bench.engine.counts.hedges, bench.engine.counts.retries), (1, 0));
    bench.pass(2_200);
    assert_eq!(bench.disconnects, [silent]);
}

#[test]
fn new_writes_avoid_a_silent_node_only_if_it_will_catch_up() {
    for is_current in [true, false] {
        let mut bench = if is_current { current() } else { Bench::new(3, 1_024) };
        for pause_ms in [54, 1, 10] {
            bench.put("k", 2_000);
            bench.pass(pause_ms);
        }
        bench.answer(0, &stored());
        bench.put("k", 2_000);
        let at_first: Vec<bool> = bench.sent.iter().map(|(link, _)| *link == bench.sent[0].0).collect();
        assert_eq!(at_first, [true, true, !is_current, true], "and none is sent twice");
    }
}

#[test]
fn sent_writes_are_retried_early_within_the_budget() {
    for (writes, attempts_max, retries) in [(1, None, 1), (600, None, 512), (1, Some(2), 0)] {
        let mut bench = Bench { wall_ms: current().wall_ms, ..Bench::with(3, 4_096, attempts_max, false) };
        (0..writes).for_each(|_| bench.put("k", 2_000));
        bench.pass(154);
        assert_eq!(bench.engine.counts.retries, 0);
        bench.pass(300);
        assert_eq!(bench.engine.counts.retries, retries, "and none a second time");
    }
}

#[test]
fn a_client_that_stalls_itself_keeps_its_coordinator() {
    let mut bench = current();
    bench.put("k", 2_000);
    bench.pass(5);
    bench.now += Duration::from_millis(200);
    bench.pass(0);
    bench.put("k", 2_000);
    assert_eq!(bench.sent[0].0, bench.sent[1].0);
}

#[test]
fn hedges_are_limited_by_their_budget_and_by_attempts() {
    for (attempts_max, hedges) in [(None, 512), (Some(1), 0)] {
        let mut bench = Bench::with(3, 4_096, attempts_max, false);
        (0..3_000).for_each(|_| bench.get("k", 2_000));
        bench.pass(400);
        assert_eq!(bench.engine.counts.hedges, hedges);
    }
}

#[test]
fn a_read_leaves_a_stalled_handshake_and_distance_is_not_silence() {
    let mut bench = Bench { up: false, ..current() };
    bench.get("k", 2_000);
    bench.pass(90);
    assert_eq!(bench.connects.len(), 2);
    let limits = NodeLimits { calls_in_flight_max: 256, ..NodeLimits::default() };
    bench.engine.connected(bench.now, bench.connects[1], &limits, 0);
    bench.settle();
    bench.pass(30);
    assert_eq!((bench.sent.len(), bench.engine.counts.hedges), (1, 0));
}

#[test]
fn a_node_that_answers_pings_keeps_its_writes() {
    let mut bench = current();
    for _ in 0..10 {
        bench.put("k", 2_000);
        bench.pass(40);
        bench.engine.ponged(bench.sent[0].0);
    }
    assert!(bench.sent.iter().all(|(link, _)| *link == bench.sent[0].0));
}

#[test]
fn a_refused_hedge_does_not_fail_its_read() {
    let mut bench = Bench::with(3, 1_024, Some(2), false);
    bench.get("k", 2_000);
    bench.pass(5);
    bench.answer(1, &failed(ErrorCode::Overloaded));
    bench.answer(0, &absent());
    assert!(bench.notes.only(1).is_ok());
}
