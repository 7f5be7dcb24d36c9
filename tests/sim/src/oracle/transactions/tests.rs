//! Tests the search and the model with short histories on two keys.

use super::{
    Moment,
    model::{Change, Condition, Event, Kind, Model, Write},
    search,
};

const NEVER: u64 = u64::MAX;
const BACKUP: u64 = 7;

fn fits(events: &[(Kind, u64, u64)]) -> bool {
    let moment = |ms| Moment { serial: ms, ms };
    let event = |(kind, began, ended)| Event { kind, began: moment(began), ended: moment(ended) };
    search::run(Model::new(2, 0), &events.iter().cloned().map(event).collect::<Vec<_>>()).is_ok()
}

fn put(key: usize, number: i64) -> Change {
    Change { key, condition: Condition::None, write: Write::Put { number, ttl_ms: 0 } }
}

fn check(key: usize, found: Option<i64>) -> Change {
    Change { key, condition: found.map_or(Condition::Absent, Condition::Is), write: Write::Nothing }
}

fn get(key: usize, found: Option<i64>) -> Kind {
    Kind::Single(check(key, found))
}

fn commit(changes: &[Change], exclusions: &[u64]) -> Kind {
    Kind::Commit { changes: changes.to_vec(), exclusions: exclusions.to_vec() }
}

fn export(key: usize, found: Option<i64>) -> Kind {
    Kind::Export { backup: BACKUP, key, found }
}

#[test]
fn a_read_that_follows_one_half_of_a_commit_must_see_the_other() {
    let history =
        |began| [(commit(&[put(0, 1), put(1, 2)], &[]), 1, 9), (get(0, Some(1)), 2, 4), (get(1, None), began, 6)];
    assert!(fits(&history(3)));
    assert!(!fits(&history(5)));
}

#[test]
fn write_skew_has_no_order() {
    let (first, second) = (commit(&[check(0, None), put(1, 1)], &[]), commit(&[check(1, None), put(0, 2)], &[]));
    assert!(fits(&[(first.clone(), 1, 3), (Kind::Conflict(check(1, None)), 2, 4)]));
    assert!(!fits(&[(first, 1, 3), (second, 2, 4)]));
}

#[test]
fn a_conflict_needs_a_false_condition() {
    assert!(!fits(&[(Kind::Conflict(check(0, None)), 1, 2), (Kind::Single(put(0, 1)), 3, 4)]));
}

#[test]
fn a_write_in_doubt_happens_at_most_once() {
    let mut history =
        vec![(Kind::Single(put(0, 1)), 1, NEVER), (Kind::Single(put(0, 2)), 4, 5), (get(0, Some(1)), 6, 7)];
    assert!(fits(&history));
    history.push((get(0, Some(1)), 2, 3));
    assert!(!fits(&history));
}

#[test]
fn a_commit_can_depend_on_writes_in_doubt_to_several_keys() {
    let both = commit(&[check(0, Some(1)), check(1, Some(2))], &[]);
    assert!(fits(&[(Kind::Single(put(0, 1)), 1, NEVER), (Kind::Single(put(1, 2)), 2, NEVER), (both, 3, 4)]));
}

#[test]
fn a_value_lives_as_long_as_its_ttl() {
    let put = Kind::Single(Change { write: Write::Put { number: 1, ttl_ms: 10 }, ..put(0, 1) });
    let finds = |found, at| fits(&[(put.clone(), 1, 2), (get(0, found), at, at + 1)]);
    assert_eq!([finds(Some(1), 5), finds(None, 5), finds(Some(1), 20), finds(None, 20)], [true, false, false, true]);
}

#[test]
fn a_backup_holds_a_transaction_wholly_or_not_at_all() {
    let holds = |exclusions: &[u64], second| {
        let both = commit(&[put(0, 1), put(1, 2)], exclusions);
        fits(&[(Kind::BeginBackup(BACKUP), 1, 1), (export(0, None), 2, 3), (both, 4, 5), (export(1, second), 6, 7)])
    };
    assert_eq!([holds(&[BACKUP], None), holds(&[BACKUP], Some(2)), holds(&[], Some(2))], [true, false, false]);
}

#[test]
fn a_backup_that_has_ended_excludes_nothing() {
    let later = (commit(&[put(0, 1), put(1, 2)], &[]), 6, 7);
    assert!(fits(&[(Kind::BeginBackup(BACKUP), 1, 1), (export(0, None), 2, 3), (export(1, None), 4, 5), later]));
}

#[test]
fn a_backup_holds_what_its_transactions_relied_on() {
    assert!(!fits(&[
        (Kind::BeginBackup(BACKUP), 1, 1),
        (commit(&[put(0, 1)], &[BACKUP]), 2, 3),
        (commit(&[check(0, Some(1)), put(1, 2)], &[]), 4, 5),
        (export(0, None), 6, 7),
        (export(1, Some(2)), 8, 9),
    ]));
}
