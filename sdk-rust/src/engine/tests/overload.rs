//! Tests for the client's congestion control when it is offered more operations than a node can serve.

use super::*;

const SERVED_PER_TICK: usize = 10;
const TICK_MS: u64 = 10;

/// Submits puts to a node that serves calls in order, even those that have timed out. Returns how many succeeded.
fn offer(bench: &mut Bench, per_tick: usize, ticks: usize) -> u64 {
    let (before, mut credit) = (bench.engine.counts.succeeded, 0);
    for _ in 0..ticks {
        (0..per_tick).for_each(|_| bench.put("k", 2_000));
        bench.pass(TICK_MS);
        credit += SERVED_PER_TICK;
        bench.calls.retain(|(call, _)| bench.engine.calls.contains_key(call));
        while let Some(&(call, _)) = bench.calls.first()
            && let cost = bench.engine.calls[&call].tickets.len()
            && cost <= credit
        {
            credit -= cost;
            bench.calls.remove(0);
            let header = ReplyHeader { wall_ms: bench.wall_ms, ..ReplyHeader::default() };
            bench.engine.answered(bench.now, call, &header, vec![stored(); cost]);
            bench.settle();
        }
    }
    bench.engine.counts.succeeded - before
}

#[test]
fn three_times_the_capacity_costs_little_throughput_and_leaves_no_backlog() {
    for in_flight_max in [100, 1_024, 65_536] {
        let mut bench = Bench { wall_ms: 1_700_000_000_000, ..Bench::with(1, in_flight_max, None, false) };
        offer(&mut bench, 3 * SERVED_PER_TICK, 400);
        let succeeded = offer(&mut bench, 3 * SERVED_PER_TICK, 500);
        assert!(succeeded >= 4_500, "{succeeded} of 5,000 with {in_flight_max} in flight");
        offer(&mut bench, 1, 220);
        assert!(bench.engine.is_idle());
    }
}

#[test]
fn a_burst_may_use_all_of_its_time() {
    let mut bench = Bench::with(1, 100, None, false);
    (0..1_900).for_each(|_| bench.put("k", 2_000));
    assert_eq!(offer(&mut bench, 0, 151) + offer(&mut bench, 1, 1) + offer(&mut bench, 0, 50), 1_901);
}

#[test]
fn a_full_window_does_not_hide_a_frozen_node() {
    let mut bench = Bench::with(1, 1_024, None, false);
    (0..300).for_each(|_| bench.put("k", 5_000));
    bench.pass(4_000);
    assert!(!bench.disconnects.is_empty());
}

#[test]
fn slow_calls_beside_quick_ones_are_not_congestion() {
    let mut bench = Bench::with(1, 1_024, None, false);
    (0..300).for_each(|_| bench.put("k", 2_000));
    bench.pass(10);
    bench.answer(0, &stored());
    bench.pass(480);
    bench.answer(0, &stored());
    assert_eq!(bench.engine.links[0].queues[Traffic::Writes].window.limit, 1_024);
}
