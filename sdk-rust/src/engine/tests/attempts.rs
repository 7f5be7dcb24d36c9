//! The limits of plain writes.

use dynamo::{command::Attempt, hlc, operation::StaleStamp};

use super::{Bench, ErrorCode, Failure, Outcome, Reply, failed, stored};

/// A year behind the client's own clock.
const NODE_MS: u64 = 1_668_000_000_000;

fn bench(nodes: u16) -> Bench {
    Bench { wall_ms: NODE_MS, ..Bench::new(nodes, 1024) }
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
