//! Tests that reads and writes are batched separately: stalled writes must not delay reads, and fast reads must not
//! mask a stalled write.

use super::*;
use crate::{ConflictRule, engine::region::RegionRules};

const GET: Action = Action::Get { without_values: false };

fn put(bytes: usize) -> Action {
    Action::put(vec![0; bytes].into(), Basis::Local, 0)
}

fn absent() -> Reply {
    Reply { outcome: Outcome::NotFound { context: Bytes::new() }, receipt: Receipt::default() }
}

fn one_node(in_flight_max: usize) -> Bench {
    Bench { wall_ms: 1_700_000_000_000, ..Bench::with(1, in_flight_max, None, false) }
}

impl Bench {
    fn is_write(&self, call: u64) -> bool {
        self.sent[call as usize].1[0].action.is_write()
    }

    /// Answers the calls with reads until none is left, like a node whose disk hangs. No time passes.
    fn answer_reads(&mut self) {
        self.settle();
        while let Some(at) = self.calls.iter().position(|(call, _)| !self.is_write(*call)) {
            self.answer(at, &absent());
        }
    }

    /// Makes a get every 10 ms, which is answered at once.
    fn read_for(&mut self, duration_ms: u64) {
        for _ in 0..duration_ms / 10 {
            self.get("read", 2_000);
            self.answer_reads();
            self.pass(10);
        }
    }

    fn call_sizes(&self) -> Vec<usize> {
        self.sent.iter().map(|(_, operations)| operations.len()).collect()
    }
}

#[test]
fn gets_share_no_call_with_any_kind_of_write() {
    let mut bench = one_node(1_024);
    let delete = Action::Delete { basis: Basis::Local, op_id: OpId::NONE, seen_clock: 0 };
    for (at, action) in [GET, put(1), GET, Action::touch(1), delete, GET].into_iter().enumerate() {
        bench.submit(&at.to_string(), action, 1_000);
    }
    bench.answer_reads();
    assert_eq!((bench.call_sizes(), bench.notes.count()), (vec![3, 3], 3));
}

#[test]
fn atomic_gets_share_a_call_with_neither_gets_nor_puts() {
    let mut bench = one_node(1_024);
    bench.submit("a", GET, 1_000);
    bench.submit("b", put(1), 1_000);
    bench.consistency = Consistency::ATOMIC;
    ["c", "d"].into_iter().for_each(|key| bench.submit(key, GET, 1_000));
    bench.settle();
    assert_eq!(bench.call_sizes(), [1, 2, 1]);
}

#[test]
fn strong_gets_share_no_call_with_strong_puts_even_between_regions() {
    for is_linked in [false, true] {
        let (mut bench, mut layout) = (one_node(1_024), layout(1));
        layout.buckets.entry("default".to_owned()).or_default().conflict_rule = ConflictRule::Strong;
        bench.engine.set_region(Arc::new(layout), RegionRules { refuses_quorum: false, is_linked }, bench.now);
        for (key, action) in [("a", GET), ("b", put(1)), ("c", GET)] {
            bench.submit(key, action, 1_000);
        }
        bench.answer_reads();
        assert_eq!((bench.call_sizes(), bench.notes.count()), (vec![2, 1], 2));
    }
}

#[test]
fn gets_pass_puts_that_have_reached_any_limit() {
    // The limits on operations in flight, on calls, on large values, and the congestion window.
    for (in_flight_max, puts, bytes, pause_ms) in
        [(1_024, 4_096, 1, 0), (1_024, 80, 1, 5), (1_024, 6, 1 << 20, 0), (65_536, 4_096, 1, 0)]
    {
        let mut bench = one_node(in_flight_max);
        for at in 0..puts {
            bench.submit(&format!("put-{at}"), put(bytes), 60_000);
            bench.settle();
            bench.pass(pause_ms);
        }
        assert!(bench.call_sizes().iter().sum::<usize>() < puts, "some of {puts} puts wait");
        (0..500).for_each(|at| bench.submit(&format!("get-{at}"), GET, 60_000));
        bench.answer_reads();
        assert_eq!(bench.notes.count(), 500, "beside {puts} puts");
        assert!(bench.engine.load().0 <= in_flight_max);
    }
}

#[test]
fn a_get_waits_for_the_earlier_put_of_its_key_and_a_put_for_the_earlier_get() {
    let mut bench = Bench { notes: Arc::new(Notes(Mutex::default(), true)), ..one_node(1_024) };
    for (key, action) in [("k", put(1)), ("k", GET), ("k", put(2)), ("other", GET)] {
        bench.submit(key, action, 1_000);
    }
    bench.answer_reads();
    assert!(bench.notes.only(4).is_ok());
    for (token, reply) in [(1, stored()), (2, absent()), (3, stored())] {
        assert_eq!((bench.calls.len(), bench.notes.count() as u64), (1, token));
        bench.answer(0, &reply);
        assert!(bench.notes.only(token).is_ok());
    }
}

#[test]
fn an_endless_stream_of_one_kind_does_not_starve_the_other() {
    for in_flight_max in [1, 32] {
        for (stream, single) in [(GET, put(1)), (put(1), GET)] {
            let mut bench = one_node(in_flight_max);
            (0..100).for_each(|_| bench.submit("stream", stream.clone(), 1_000));
            bench.submit("single", single, 1_000);
            for _ in 0..=100 {
                (0..50).for_each(|_| bench.submit("stream", stream.clone(), 1_000));
                bench.settle();
                bench.answer(0, &if bench.is_write(bench.calls[0].0) { stored() } else { absent() });
            }
            assert!(bench.notes.only(101).is_ok());
        }
    }
}

#[test]
fn prompt_reads_do_not_hide_stalled_writes_from_the_breaker() {
    // The larger burst fills the congestion window.
    for puts in [1, 300] {
        let mut bench = one_node(1_024);
        for _ in 0..6 {
            (0..puts).for_each(|_| bench.put("k", 1_000));
            bench.read_for(1_000);
        }
        assert!(!bench.disconnects.is_empty(), "{puts} puts");
    }
}

#[test]
fn late_writes_that_are_answered_do_not_open_the_breaker() {
    let mut bench = one_node(1_024);
    for _ in 0..30 {
        bench.put("k", 100);
        bench.read_for(200);
        let (call, _) = bench.calls.remove(0);
        bench.engine.answered(bench.now, call, &ReplyHeader::default(), vec![stored()]);
    }
    assert!(bench.disconnects.is_empty());
}

#[test]
fn prompt_reads_do_not_hide_congested_writes_from_their_window() {
    let mut bench = one_node(1_024);
    (0..300).for_each(|_| bench.put("k", 2_000));
    bench.read_for(480);
    bench.answer(0, &stored());
    let limit = |traffic| bench.engine.links[0].queues[traffic].window.limit;
    assert!(limit(Traffic::Writes) < 300 && limit(Traffic::Reads) == 1_024);
}

#[test]
fn prompt_reads_do_not_shorten_the_limits_of_writes_to_a_slow_disk() {
    let limit = |gets| {
        let mut bench = one_node(1_024);
        bench.put("k", 2_000);
        bench.pass(100);
        bench.answer(0, &stored());
        for _ in 0..gets {
            bench.get("k", 2_000);
            bench.answer_reads();
        }
        bench.put("k", 2_000);
        bench.engine.operations(bench.calls[0].0).next().unwrap().1.limit
    };
    assert_eq!(limit(50), limit(0));
}
