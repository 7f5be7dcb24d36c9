//! Tests for writes to a node that throttles them: they get longer timeouts, and do not delay other operations.

use super::*;

/// A client whose node has delayed its last write by `paced_ms`.
fn paced(nodes: u16, paced_ms: u32) -> Bench {
    let mut bench = Bench { paced_ms, ..Bench::new(nodes, 1024) };
    bench.put("k", 2_000);
    bench.answer(0, &stored());
    bench
}

#[test]
fn writes_get_more_time_while_they_are_held_back_and_keep_some_for_a_retry() {
    let mut bench = paced(3, 200);
    bench.put("k", 2_000);
    bench.pass(800);
    bench.paced_ms = 700;
    bench.answer(0, &stored());
    bench.put("k", 2_000);
    assert_eq!(bench.budgets_ms, [500, 900, 1_500]);
    bench.pass(1_400);
    assert_eq!(bench.sent.len(), 3);
    bench.pass(200);
    assert_eq!(bench.sent.len(), 4);

    let mut bench = Bench { paced_ms: 0, ..paced(3, 700) };
    bench.put("k", 600);
    bench.answer(0, &stored());
    bench.put("k", 2_000);
    assert_eq!(bench.budgets_ms, [500, 500, 500], "little time is left, and then the pauses have ended");

    let mut bench = paced(3, 700);
    bench.pass(2_000);
    bench.put("k", 2_000);
    assert_eq!(bench.budgets_ms, [500, 500], "they were long ago");
}

#[test]
fn writes_with_little_time_do_not_share_a_call_that_is_held_back() {
    let mut bench = paced(1, 400);
    for timeout_ms in [2_000, 2_000, 2_000, 2_100, 300] {
        bench.put("k", timeout_ms);
    }
    bench.get("k", 2_000);
    bench.pass(5);
    let lengths: Vec<usize> = bench.sent[3..].iter().map(|(_, operations)| operations.len()).collect();
    assert_eq!((&lengths[..], &bench.budgets_ms[3..]), (&[1, 2, 1][..], &[500, 1_300, 295][..]));
}

#[test]
fn pauses_do_not_take_the_time_of_writes_that_wait_in_the_client() {
    let mut bench = paced(1, 700);
    (0..4 * 1024).for_each(|_| {
        bench.submit("k", Action::Delete { basis: Basis::Local, op_id: OpId::NONE, seen_clock: 0 }, 2_000)
    });
    bench.settle();
    assert_eq!(bench.budgets_ms, [500; 5]);
}
