//! Tests for updates of CRDT counters. A key has one update in flight, and those queued behind it are combined. After
//! an attempt with an unknown outcome, the client switches to a new lane (the ID under which nodes deduplicate its
//! retries).

use dynamo::{
    crdt::update::{Change, Update},
    ident::OpId,
    operation::{Action, ErrorCode},
};

use super::{Bench, failed, stored};
use crate::{
    Error,
    engine::updates::COMBINED_BYTES_MAX,
    types::{self, Edit, Kind},
};

impl Bench {
    fn add(&mut self, key: &str, by: i64, timeout_ms: u64) {
        let action = types::action(Kind::Counter, [Edit::Increment(String::new(), by)], None).unwrap();
        self.submit(key, action, timeout_ms);
        self.settle();
    }

    /// The id, the retry flag and the sum of the update that was sent last.
    fn last_update(&self) -> (OpId, bool, i64) {
        let action = &self.sent.last().unwrap().1[0].action;
        let Action::Update { changes, op_id, is_retry, .. } = action else { panic!("no update") };
        let by = |change| if let Change::Increment(_, by) = change { by } else { 0 };
        (*op_id, *is_retry, Update::decode(changes).unwrap().changes.into_iter().map(by).sum())
    }

    fn assert_all_ended(&mut self) {
        assert!(self.engine.is_idle());
        assert_eq!((self.engine.take_released() as u64, self.engine.load()), (self.submitted, (0, 0)));
    }
}

#[test]
fn updates_that_wait_are_sent_as_one_in_the_same_lane() {
    let mut bench = Bench::new(3, 64);
    [1, 10, 100].into_iter().for_each(|by| bench.add("k", by, 5_000));
    let (first, ..) = bench.last_update();
    assert_eq!(bench.sent.len(), 1);
    bench.answer(0, &stored());
    assert_eq!(bench.last_update(), (OpId { sequence: first.sequence + 1, ..first }, false, 110));
    bench.answer(0, &stored());
    assert!((1..=3).all(|token| bench.notes.only(token).is_ok()));
    assert_eq!(bench.engine.counts.succeeded, 3);
    bench.assert_all_ended();
}

#[test]
fn a_retry_is_flagged_only_after_doubt_and_the_next_update_has_another_lane() {
    let mut bench = Bench::new(3, 64);
    bench.add("k", 1, 5_000);
    let (id, ..) = bench.last_update();
    bench.answer(0, &failed(ErrorCode::Unavailable));
    assert_eq!((bench.sent.len(), bench.last_update()), (2, (id, false, 1)));
    bench.add("k", 10, 5_000);
    bench.pass(600);
    assert_eq!(bench.last_update(), (id, true, 1));
    bench.answer(bench.calls.len() - 1, &stored());
    let (next, is_retry, by) = bench.last_update();
    assert!(next.client != id.client && !is_retry && by == 10);
}

#[test]
fn an_update_that_is_cancelled_in_flight_ends_its_lane() {
    let mut bench = Bench::new(3, 64);
    [1, 10, 100].into_iter().for_each(|by| bench.add("k", by, 5_000));
    let (id, ..) = bench.last_update();
    bench.engine.cancel(bench.now, &mut [2, 1]);
    bench.settle();
    let (next, _, by) = bench.last_update();
    assert!(next.client != id.client && by == 100);
}

#[test]
fn riders_time_out_and_are_cancelled_on_their_own() {
    let mut bench = Bench::new(3, 64);
    [(1, 5_000), (10, 100), (100, 5_000), (1_000, 5_000)]
        .into_iter()
        .for_each(|(by, timeout)| bench.add("k", by, timeout));
    bench.answer(0, &stored());
    bench.engine.cancel(bench.now, &mut [3]);
    bench.pass(200);
    assert!(bench.notes.only(2).is_err_and(|error| error.maybe_applied()));
    bench.answer(0, &stored());
    assert!(bench.notes.only(4).is_ok());
    assert_eq!(bench.notes.count(), 3);
    bench.assert_all_ended();
}

#[test]
fn a_carrier_ends_with_its_last_rider_or_with_the_client() {
    for is_closed in [false, true] {
        let mut bench = Bench::new(3, 64);
        [1, 10, 100].into_iter().for_each(|by| bench.add("k", by, 5_000));
        bench.answer(0, &stored());
        if is_closed {
            bench.engine.fail_all(&Error::closed());
            bench.settle();
            assert!(bench.notes.only(3).is_err_and(|error| error.maybe_applied()));
            assert_eq!(bench.engine.take_released(), 3);
        } else {
            bench.engine.cancel(bench.now, &mut [2, 3]);
            bench.assert_all_ended();
        }
    }
}

#[test]
fn an_update_that_times_out_while_it_waits_was_not_applied() {
    let mut bench = Bench::new(3, 64);
    bench.add("k", 1, 5_000);
    bench.add("k", 10, 100);
    bench.pass(200);
    assert!(bench.notes.only(2).is_err_and(|error| !error.maybe_applied()));
    bench.answer(0, &stored());
    assert_eq!(bench.sent.len(), 1);
    bench.assert_all_ended();
}

#[test]
fn a_refused_rider_does_not_fail_the_others() {
    let mut bench = Bench::new(3, 64);
    [1, 10, 100].into_iter().for_each(|by| bench.add("k", by, 5_000));
    bench.answer(0, &stored());
    bench.answer(0, &failed(ErrorCode::InvalidRequest));
    assert_eq!(bench.last_update().2, 10);
    bench.answer(0, &failed(ErrorCode::InvalidRequest));
    assert_eq!(bench.last_update().2, 100);
    bench.answer(0, &stored());
    assert!(bench.notes.only(2).is_err_and(|error| !error.maybe_applied()) && bench.notes.only(3).is_ok());
    bench.assert_all_ended();
}

#[test]
fn updates_are_combined_up_to_a_size() {
    let (mut bench, fitting) = (Bench::new(3, 64), (COMBINED_BYTES_MAX - 1) / 3);
    (0..=fitting + 1).for_each(|_| bench.add("k", 1, 5_000));
    for sum in [fitting as i64, 1] {
        bench.answer(0, &stored());
        assert_eq!(bench.last_update().2, sum);
    }
}
