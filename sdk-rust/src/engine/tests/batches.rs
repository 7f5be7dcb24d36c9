//! Tests for when a batch of writes holds back the next one, so that they share a flush.

use super::*;

/// A bench with one node and a batch of this many puts in flight.
fn with_batch(puts: usize) -> Bench {
    let mut bench = Bench::new(1, 1024);
    bench.put("connects", 1000);
    bench.answer(0, &stored());
    bench.sent.clear();
    for at in 0..puts {
        let op_id = OpId { client: 9, sequence: bench.submitted + 1 };
        let put =
            Action::Put { value: "v".into(), hash: Some(1), basis: Basis::Local, op_id, seen_clock: 0, ttl_ms: 0 };
        bench.submit(&format!("batch-{at}"), put, 1000);
    }
    bench.settle();
    bench
}

fn sizes(bench: &Bench) -> Vec<usize> {
    bench.sent.iter().map(|(_, operations)| operations.len()).collect()
}

#[test]
fn writes_wait_for_a_batch_in_flight_but_reads_do_not() {
    let mut bench = with_batch(8);
    bench.put("a", 1000);
    bench.put("b", 1000);
    bench.get("c", 1000);
    assert_eq!(sizes(&bench), [8, 1]);
    bench.answer(0, &stored());
    assert_eq!(sizes(&bench), [8, 1, 2]);
}

#[test]
fn a_batch_that_was_overtaken_holds_nothing_back() {
    let mut bench = with_batch(8);
    bench.put("a", 1000);
    bench.pass(5);
    for key in ["b", "c"] {
        bench.answer(1, &stored());
        bench.put(key, 1000);
    }
    assert_eq!(sizes(&bench), [8, 1, 1, 1]);
}

#[test]
fn after_a_slow_batch_writes_wait_a_millisecond_for_the_callers_of_reads() {
    let mut bench = with_batch(8);
    bench.pass(4);
    bench.put("a", 1000);
    bench.get("b", 1000);
    bench.answer(0, &stored());
    bench.put("c", 1000);
    assert_eq!(sizes(&bench), [8, 1]);
    bench.pass(1);
    assert_eq!(sizes(&bench), [8, 1, 2]);
}

/// A bench in which this many puts have been in flight for 2 ms, beside many gets.
fn with_batch_beside_reads(puts: usize) -> Bench {
    let mut bench = with_batch(puts);
    bench.pass(2);
    for at in 0..16 {
        bench.submit(&format!("read-{at}"), Action::Get { without_values: false }, 1000);
    }
    bench.settle();
    bench
}

#[test]
fn beside_many_reads_a_stream_of_writes_gathers_for_two_milliseconds() {
    let mut bench = with_batch_beside_reads(2);
    bench.put("a", 1000);
    bench.answer(0, &stored());
    bench.pass(1);
    bench.put("b", 1000);
    assert_eq!(sizes(&bench), [2, 16]);
    bench.pass(1);
    assert_eq!(sizes(&bench), [2, 16, 2]);
}

#[test]
fn callers_that_only_write_do_not_wait_for_the_reads_of_others() {
    let mut bench = with_batch_beside_reads(1);
    bench.put("beside the first", 1000);
    assert_eq!(sizes(&bench), [1, 16, 1]);
    let mut bench = with_batch_beside_reads(8);
    bench.answer(0, &stored());
    bench.put("after the batch", 1000);
    assert_eq!(sizes(&bench), [8, 16, 1]);
}
