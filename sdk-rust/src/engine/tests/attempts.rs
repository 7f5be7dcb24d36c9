//! Tests for the ordering of retried writes: the timestamp limit that each attempt carries so that nodes can reject
//! late ones, the timing of retries, and the flag that makes an owner catch up on writes that it missed.

use dynamo::{
    command::Attempt,
    hlc,
    layout::{BucketProperties, ConflictRule},
    operation::StaleStamp,
};

use super::{Action, Arc, Bench, Duration, ErrorCode, Failure, Outcome, Reply, failed, layout, stored};

/// The nodes' clock, in milliseconds since the Unix epoch: a year behind the client's own clock.
const NODE_MS: u64 = 1_668_000_000_000;

fn bench(nodes: u16) -> Bench {
    Bench { wall_ms: NODE_MS, ..Bench::new(nodes, 1024) }
}

fn make_lww(bench: &mut Bench) {
    let mut layout = layout(1);
    layout.epoch += 1;
    let properties = BucketProperties { conflict_rule: ConflictRule::LastWriterWins, ..BucketProperties::default() };
    layout.buckets.insert("default".into(), properties);
    bench.engine.set_layout(Arc::new(layout), bench.now);
}

fn last_attempt(bench: &Bench) -> Attempt {
    bench.engine.operations(bench.calls.last().unwrap().0).next().unwrap().1
}

#[test]
fn a_retry_names_the_attempt_in_doubt_and_only_its_own_reply_counts() {
    let mut bench = bench(1);
    bench.put("k", 5_000);
    let first = last_attempt(&bench);
    assert_eq!((first.limit, first.after), (hlc::clock_of(NODE_MS + 500), 0));
    bench.pass(700);
    assert_eq!(last_attempt(&bench).after, first.limit);
    bench.answer(0, &stored());
    bench.pass(700);
    assert_eq!((bench.notes.count(), bench.calls.len()), (0, 1), "the retry gets as long as the first attempt took");
    bench.answer(0, &stored());
    assert!(bench.notes.only(1).is_ok());
}

#[test]
fn a_refused_limit_is_raised_without_a_new_id_or_a_retry() {
    let mut bench = bench(1);
    bench.put("k", 5_000);
    let stale = StaleStamp { now: hlc::clock_of(NODE_MS), least: hlc::clock_of(2 * NODE_MS) };
    let failure = Failure { stale_stamp: Some(Box::new(stale)), ..Failure::new(ErrorCode::QuorumTimeout, "late") };
    bench.answer(0, &Reply { outcome: Outcome::Failed(failure), ..stored() });
    assert!(last_attempt(&bench).limit > stale.least && !last_attempt(&bench).is_retry());
    assert_eq!((&bench.sent[0], bench.engine.counts.retries), (&bench.sent[1], 0));
}

#[test]
fn a_first_owner_that_missed_a_write_is_told_until_it_has_been_back_for_a_while() {
    let mut bench = bench(3);
    bench.put("k", 5_000);
    bench.answer(0, &failed(ErrorCode::Unavailable));
    bench.answer(0, &stored());
    for (pause_ms, catches_up) in [(60_000, true), (9_999, true), (1, false)] {
        bench.pass(pause_ms);
        bench.put("k", 5_000);
        assert_eq!(last_attempt(&bench).catches_up, catches_up);
        bench.answer(0, &stored());
    }
}

#[test]
fn after_a_short_pause_a_first_owner_is_told_only_of_the_keys_that_it_missed() {
    for (away_ms, covers_others) in [(299, false), (300, true)] {
        let mut bench = bench(3);
        bench.put("k", 5_000);
        bench.answer(0, &failed(ErrorCode::Unavailable));
        bench.answer(0, &stored());
        bench.pass(away_ms);
        let mut catches_up = |key| {
            bench.put(key, 5_000);
            let attempt = last_attempt(&bench);
            bench.answer(0, &stored());
            attempt.catches_up
        };
        assert!(catches_up("k") && catches_up("k"));
        assert_eq!("a b c d e f g h i j l m".split(' ').any(catches_up), covers_others);
    }
}

#[test]
fn where_the_last_writer_wins_a_retry_waits_for_its_fence() {
    for (timeout_ms, wait_ms) in [(5_000, 500), (1_500, 500), (900, 300), (300, 100)] {
        let mut bench = bench(1);
        make_lww(&mut bench);
        bench.put("k", timeout_ms);
        assert_retry_waits(bench, wait_ms);
    }
}

#[test]
fn a_wait_that_outlasts_the_deadline_ends_the_call_in_doubt() {
    let mut bench = bench(1);
    make_lww(&mut bench);
    bench.engine.health[0].latency_micros = 130_000.0;
    bench.put("k", 300);
    let failure = Failure { maybe_applied: true, ..Failure::new(ErrorCode::QuorumTimeout, "lost") };
    bench.answer(0, &Reply { outcome: Outcome::Failed(failure), ..stored() });
    bench.pass(301);
    assert!(bench.notes.only(1).is_err_and(|error| error.maybe_applied()));
    bench.pass(1_000);
    assert_eq!(bench.sent.len(), 1);
}

#[test]
fn a_retried_touch_waits_until_its_first_attempt_is_too_late() {
    let mut bench = bench(1);
    bench.submit("k", Action::touch(9), 5_000);
    bench.settle();
    assert_retry_waits(bench, 500);
}

#[test]
fn a_shortened_margin_still_covers_the_round_trip() {
    let mut bench = bench(1);
    make_lww(&mut bench);
    bench.engine.health[0].latency_micros = 130_000.0;
    bench.put("k", 300);
    assert_eq!(last_attempt(&bench).limit, hlc::clock_of(NODE_MS + 100 + 2 * 130));
}

fn assert_retry_waits(mut bench: Bench, wait_ms: u64) {
    let failure = Failure { maybe_applied: true, ..Failure::new(ErrorCode::QuorumTimeout, "lost") };
    bench.answer(0, &Reply { outcome: Outcome::Failed(failure), ..stored() });
    bench.pass(wait_ms - 1);
    assert!(bench.calls.is_empty());
    bench.pass(2);
    assert!(last_attempt(&bench).is_retry());
}

#[test]
fn clocks_from_other_buckets_are_not_carried_to_where_the_last_writer_wins() {
    let put = |bench: &mut Bench, clock| {
        bench.put("k", 5_000);
        bench.answer(0, &Reply { outcome: Outcome::Stored { context: None, siblings: 1, clock }, ..stored() });
        let Action::Put { seen_clock, .. } = bench.sent.last().unwrap().1[0].action else { panic!("a put") };
        seen_clock
    };
    let mut bench = bench(1);
    assert_eq!([500, 501].map(|clock| put(&mut bench, clock)), [0, 500]);
    make_lww(&mut bench);
    assert_eq!([7, 8].map(|clock| put(&mut bench, clock)), [0, 7]);
}

#[test]
fn only_a_first_attempt_says_that_other_owners_could_take_it() {
    let mut bench = Bench { wall_ms: NODE_MS, ..Bench::with(5, 1024, None, false) };
    for key in 0..50 {
        bench.put(&key.to_string(), 5_000);
        bench.answer(0, &stored());
    }
    bench.put("k", 5_000);
    assert!(last_attempt(&bench).has_alternative);
    bench.answer(0, &failed(ErrorCode::Unavailable));
    assert!(!last_attempt(&bench).has_alternative);
}

#[test]
fn a_write_that_times_out_gets_more_time() {
    let bench = || {
        let mut bench = Bench { wall_ms: 1_700_000_000_000, ..Bench::with(1, 1_024, None, false) };
        bench.put("k", 20_000);
        bench
    };
    let (mut slow, mut silent) = (bench(), bench());
    slow.pass(499);
    slow.answer(0, &failed(ErrorCode::QuorumTimeout));
    slow.pass(20);
    assert_eq!(slow.budgets_ms, [500, 998]);
    silent.pass(3_000);
    assert_eq!(silent.budgets_ms, [500, 500, 500, 1_000, 1_500]);
}

#[test]
fn a_write_without_a_limit_gets_more_time_after_three_timeouts() {
    let mut bench = Bench::with(3, 8, Some(4), false);
    bench.put("key", 60_000);
    for _ in 0..3 {
        bench.now += Duration::from_millis(450);
        bench.answer(0, &failed(ErrorCode::QuorumTimeout));
        while bench.calls.is_empty() {
            bench.pass(1);
        }
    }
    assert_eq!(bench.budgets_ms, [500, 500, 500, 900]);
}
