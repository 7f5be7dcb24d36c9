//! When a state forgets attempts, and what happens to a retry afterward.

use super::{
    Attempt, Bounds, Bug, Change, Failure, Kind, OpId, Replica, Retention, add, assert_noticed, lane, replicas,
};
use crate::{crdt::retention::Retained, hlc::clock_of};

/// The time of all first attempts.
const START_MS: u64 = 1_800_000_000_000;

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
    /// Adds 1, or 0 without an operation, so long after the start.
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
    for bug in [Bug::AttemptsForgottenByCount, Bug::AttemptsForgottenByAge] {
        assert_noticed(bug, || {
            let [mut a, mut b] = replicas(FEW);
            a.serve(40, false);
            b.serve(40, true);
            for replica in [&mut a, &mut b] {
                replica.send(86_400_000, OpId::NONE, false, current()).unwrap();
            }
            a.hear(&b);
            assert_eq!(a.total(), 40);
        });
    }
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
    assert_noticed(Bug::ForgottenRetryApplied, || {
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
    });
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
fn an_idempotency_key_outlasts_thirty_seconds_or_its_bound_of_later_keys() {
    for (later, after_ms, evicted, repeats) in
        [(12, 29_999, 0, 0), (13, 0, 1, 1), (12, 30_010, 0, 1), (3, 99_000, 0, 0)]
    {
        let [mut a] = replicas(Bounds { keys: 12, retries: 3, ..FEW });
        let (mut counted, mut checkpoint) = (0, None);
        for key in 0..=later {
            let retained = a.send(0, lane(100 + key), true, Retention { checkpoint, ..keyed() }).unwrap();
            (counted, checkpoint) = (counted + retained.keys_evicted, retained.checkpoint);
        }
        a.serve(30, true);
        a.confirm(after_ms, 3, None);
        a.send(after_ms, lane(100), true, keyed()).unwrap();
        assert_eq!((counted, a.total()), (evicted, 31 + later as i64 + repeats));
    }
}

#[test]
fn idempotency_keys_from_the_start_of_an_outage_outlast_any_number_of_later_ones() {
    let [mut a, mut b] = replicas(Bounds { keys: 12, retries: 3, ..FEW });
    (1..=20).for_each(|key| drop(a.send(0, lane(key), true, keyed()).unwrap()));
    (1..=200).for_each(|key| drop(b.send(0, lane(key), true, keyed()).unwrap()));
    assert_eq!(b.state.noted_operations().len(), 33);
    b.hear(&a);
    assert_eq!(b.total(), 200);
}

#[test]
fn attempts_from_a_fast_clock_do_no_harm_once_it_is_corrected() {
    let [mut a] = replicas(FEW);
    (1..=50).for_each(|client| drop(a.send(3_600_000, of_client(client), false, current()).unwrap()));
    a.send(0, of_client(99), true, current()).unwrap();
    a.confirm(0, 2, None);
    assert_eq!((a.total(), a.state.marks.len()), (51, FEW.marks + 1));
}
