//! Tests for when a counter, set or map discards its deduplication entries, and how it treats a retry that arrives
//! afterward.

use super::{Attempt, Bounds, Change, Failure, Kind, OpId, Replica, Retention, add, lane, replicas};
use crate::{crdt::retention::Retained, hlc::clock_of, ident::idempotency::IdempotencyKey, operation::ErrorCode};

/// The time of all first attempts.
const START_MS: u64 = 1_800_000_000_000;

const YEAR_MS: u64 = 365 * 86_400_000;

const FEW: Bounds = Bounds { marks: 4, settled_notes: 2, notes: 4, attempts_max: 40, ..Bounds::DEFAULT };

fn of_client(client: u64) -> OpId {
    OpId { client, sequence: 2 }
}

fn current() -> Retention {
    Retention { since: clock_of(START_MS), ..Retention::default() }
}

fn keyed() -> Retention {
    Retention { has_idempotency_key: true, ..Retention::default() }
}

impl Replica {
    /// Adds 1, or 0 without an operation, `after_ms` after the start.
    fn send(&mut self, after_ms: u64, operation: OpId, is_retry: bool, terms: Retention) -> Result<Retained, Failure> {
        let (now, retention) = (clock_of(START_MS + after_ms), Retention { bounds: self.bounds, ..terms });
        let (attempt, mut state) =
            (Attempt { now, retention, ..self.attempt(operation, is_retry) }, self.state.clone());
        let applied = state.apply(&add((!operation.is_none()).into()), &attempt)?;
        self.state = super::State::decode(&state.encode().into()).unwrap();
        Ok(applied.retained)
    }

    fn serve(&mut self, clients: u64, is_retry: bool) {
        (1..=clients).for_each(|client| drop(self.send(0, of_client(client), is_retry, current()).unwrap()));
    }

    /// How many clients have a mark.
    fn clients(&self) -> usize {
        self.state.marks.iter().filter(|mark| mark.operation.client < 1_000).count()
    }

    /// Makes updates that all owners confirm.
    fn confirm(&mut self, after_ms: u64, updates: usize, region: Option<u64>) {
        let mut checkpoint = None;
        for _ in 0..updates {
            let terms = Retention { checkpoint, region, ..current() };
            checkpoint = self.send(after_ms, OpId::NONE, false, terms).unwrap().checkpoint;
        }
    }
}

#[test]
fn retries_count_once_however_long_an_owner_is_away() {
    let [mut a, mut b] = replicas(FEW);
    a.serve(40, false);
    b.serve(40, true);
    for replica in [&mut a, &mut b] {
        replica.send(86_400_000, OpId::NONE, false, current()).unwrap();
    }
    a.hear(&b);
    assert_eq!(a.total(), 40);
}

#[test]
fn any_owner_forgets_settled_attempts_after_the_window() {
    let [mut a, mut b] = replicas(FEW);
    a.serve(15, false);
    b.serve(30, true);
    a.hear(&b);
    a.confirm(FEW.window_ms - 1, 3, None);
    assert_eq!((a.state.marks.len(), a.state.noted_operations().len()), (15, 30));
    a.confirm(FEW.window_ms + 10, 3, None);
    assert_eq!((a.state.marks.len(), a.state.noted_operations().len()), (FEW.marks + 1, FEW.settled_notes));
    b.hear(&a);
    assert_eq!((a.total(), b.total()), (30, 30));
}

#[test]
fn a_retry_that_may_be_forgotten_is_refused_and_nothing_else_is() {
    for (clients, is_retry, confirmed) in [(41, false, 0), (9, false, 2), (9, true, 3)] {
        let [mut a] = replicas(FEW);
        a.serve(clients, is_retry);
        a.confirm(11_000, confirmed, None);
        let refusal = a.send(11_000, of_client(1), true, current()).unwrap_err();
        assert!(refusal.maybe_applied && !refusal.retryable);
        a.send(11_000, of_client(clients), true, current()).unwrap();
        assert_eq!(a.total(), clients as i64);

        a.send(11_000, of_client(100), false, current()).unwrap();
        a.send(11_000, of_client(101), true, Retention { since: clock_of(START_MS + 2_000), ..current() }).unwrap();
        a.send(11_000, of_client(102), true, Retention::default()).unwrap();
        assert_eq!(a.total(), clients as i64 + 3);
    }
}

#[test]
fn one_retry_too_many_is_refused_unless_its_client_is_old() {
    let [mut a] = replicas(FEW);
    a.serve(40, true);
    assert!(a.send(0, of_client(41), true, current()).unwrap_err().maybe_applied);
    (41..=90).for_each(|client| drop(a.send(0, of_client(client), true, Retention::default()).unwrap()));
    assert_eq!((a.total(), a.state.noted_operations().len()), (90, 40));
}

#[test]
fn folding_is_safe_beside_another_fold_and_a_removal() {
    let [mut a, mut b, mut c] = replicas(FEW);
    c.serve(9, true);
    for replica in [&mut a, &mut b] {
        replica.hear(&c);
        replica.confirm(11_000, 2, None);
        assert_eq!(replica.state.retries().len(), FEW.settled_notes);
    }
    b.hear(&a);
    b.confirm(11_000, 3, None);
    assert_eq!(b.total(), 9);
    c.change(Kind::Counter, [Change::Clear]).unwrap();
    a.hear(&c);
    assert_eq!(a.total(), 0);
}

#[test]
fn a_region_leaves_the_attempts_of_another_to_it() {
    let [mut a, mut b] = replicas(FEW);
    for client in 1..=9 {
        a.send(0, of_client(client), false, Retention { region: Some(1), ..current() }).unwrap();
    }
    b.hear(&a);
    a.confirm(11_000, 2, Some(1));
    b.confirm(11_000, 2, Some(2));
    assert_eq!((a.state.marks.len(), b.state.marks.len()), (FEW.marks + 1, 9));
    b.confirm(86_401_000, 2, Some(2));
    assert_eq!(b.state.marks.len(), FEW.marks + 1);
}

#[test]
fn an_idempotency_key_is_forgotten_only_after_thirty_seconds_and_its_bound_of_later_keys() {
    for (later, after_ms, repeats) in [(12, 29_999, 0), (100, 29_999, 0), (12, 30_010, 1), (3, 99_000, 0)] {
        let [mut a] = replicas(Bounds { keys: 12, retries: 3, ..FEW });
        let mut checkpoint = None;
        for key in 0..=later {
            checkpoint = a.send(0, lane(100 + key), true, Retention { checkpoint, ..keyed() }).unwrap().checkpoint;
        }
        a.serve(30, true);
        a.confirm(after_ms, 3, None);
        a.send(after_ms, lane(100), true, keyed()).unwrap();
        assert_eq!(a.total(), 31 + later as i64 + repeats);
    }
}

#[test]
fn a_new_idempotency_key_is_refused_while_the_window_is_full_even_if_no_owner_confirms() {
    let [mut a] = replicas(Bounds { keys: 4, recent_keys: 10, ..FEW });
    (1..=10).for_each(|key| drop(a.send(0, lane(key), true, keyed()).unwrap()));
    let refusal = a.send(29_999, lane(11), true, keyed()).unwrap_err();
    assert!(refusal.code == ErrorCode::Overloaded && !refusal.maybe_applied);
    a.send(29_999, lane(1), true, keyed()).unwrap();
    a.send(29_999, of_client(1), false, current()).unwrap();
    assert_eq!(a.total(), 11);

    let too_late = a.send(30_010, lane(12), true, Retention { since: clock_of(START_MS), ..keyed() }).unwrap_err();
    assert!(too_late.maybe_applied && !too_late.retryable);
    a.send(30_010, lane(11), true, keyed()).unwrap();
    assert_eq!(a.total(), 12);
}

#[test]
fn a_request_from_before_cluster_version_5_is_recognized_afterward() {
    let [mut a] = replicas(FEW);
    a.send(0, lane(1), true, keyed()).unwrap();
    let retention = Retention { key: IdempotencyKey::new(b"order"), ..keyed() };
    let id = |sent| Attempt { retention: retention.clone(), ..a.attempt(sent, true) };
    let ids = [lane(1), lane(2), of_client(3)].map(id).map(|it| it.with_idempotent_id(&add(1), &a.state).operation);
    assert!(ids[0] == lane(1) && ids[1] == ids[2] && ids[1].is_idempotent());
}

#[test]
fn idempotency_keys_from_the_start_of_an_outage_outlast_any_number_of_later_ones() {
    let [mut a, mut b] = replicas(Bounds { keys: 12, retries: 3, ..FEW });
    (1..=20).for_each(|key| drop(a.send(0, lane(key), true, keyed()).unwrap()));
    (1..=200).for_each(|key| drop(b.send(key * 3_000, lane(key), true, keyed()).unwrap()));
    assert_eq!(b.state.noted_operations().len(), 33);
    b.hear(&a);
    assert_eq!(b.total(), 200);
}

#[test]
fn attempts_keep_aging_after_a_fast_clock_is_corrected() {
    for error_ms in [600_000, YEAR_MS] {
        let [mut a] = replicas(FEW);
        (1..=30).for_each(|client| drop(a.send(error_ms, of_client(client), false, current()).unwrap()));
        a.send(0, of_client(99), true, current()).unwrap();
        a.confirm(FEW.window_ms - 1_000, 2, None);
        assert_eq!((a.total(), a.clients()), (31, 30));

        a.confirm(30_000, 2, None);
        assert_eq!(a.clients(), FEW.marks);
        assert!(a.send(30_000, of_client(1), true, current()).unwrap_err().maybe_applied);
        let since = clock_of(START_MS + 150_000);
        a.send(150_000, of_client(100), true, Retention { since, ..current() }).unwrap();
        assert_eq!(a.total(), 32);
    }
}

#[test]
fn the_latest_attempts_are_kept_whichever_clocks_dated_them() {
    for clocks in [[0, YEAR_MS, 0], [YEAR_MS, 0, 0], [YEAR_MS, 0, YEAR_MS], [2 * YEAR_MS, YEAR_MS, 0]] {
        for (is_retry, kept) in [(false, FEW.marks as u64), (true, FEW.settled_notes as u64)] {
            let [mut a] = replicas(FEW);
            for (client, after_ms) in (1..=60).zip(clocks.into_iter().cycle()) {
                a.send(after_ms, of_client(client), is_retry, Retention::default()).unwrap();
                a.confirm(after_ms, 3, None);
                let mut latest = (1..=client).rev().take(kept as usize);
                assert!(latest.all(|client| a.state.has_operation(of_client(client))), "{clocks:?} {client}");
            }
            assert_eq!(a.total(), 60);
        }
    }
}

#[test]
fn a_retry_that_another_clock_has_forgotten_is_refused() {
    // The clock of the attempts and their retry, and the clock that evicts them.
    for (own_ms, other_ms) in [(0, YEAR_MS), (YEAR_MS, 0)] {
        let [mut a] = replicas(FEW);
        (1..=9).for_each(|client| drop(a.send(own_ms, of_client(client), false, current()).unwrap()));
        a.confirm(other_ms, 2, None);
        a.confirm(other_ms + 11_000, 2, None);
        let terms = Retention { since: clock_of(START_MS + own_ms), ..current() };
        assert!(a.send(own_ms + 11_000, of_client(1), true, terms).unwrap_err().maybe_applied);
    }
}

#[test]
fn clocks_that_take_turns_advance_the_time_by_at_most_a_day_each() {
    let [mut a] = replicas(FEW);
    a.confirm(100 * YEAR_MS, 1, None);
    let start = a.state.tick;
    (0..400).for_each(|turn| a.confirm(turn % 2 * 50 * YEAR_MS, 1, None));
    assert!((start..=start + clock_of(201 * 86_400_000)).contains(&a.state.tick));

    a.confirm(102 * YEAR_MS, 1, None);
    assert_eq!((a.state.tick, a.state.marks.len()), (clock_of(START_MS + 102 * YEAR_MS), 0));
}
