//! Tests for a map's put that has reached no owner.

use std::{vec, vec::Vec};

use super::{Replica, mint, replicas, text};
use crate::{
    crdt::{
        Kind, Value,
        retention::Bounds,
        siblings::JoinedState,
        update::{Attempt, Change, Update},
    },
    ident::OpId,
    version::{Object, Version},
};

fn increment(object: &mut Object, replica: &mut Replica, name: &str, by: i64, now: u64) {
    mint(object, replica, &Update { kind: Kind::Map, changes: vec![Change::Increment(text(name), by)] }, now, 0);
}

/// Puts 5 into the field `tea`.
fn attempt_put(object: &mut Object, attempt: &Attempt) {
    let update = Update { kind: Kind::Map, changes: vec![Change::Put(text("tea"), text("5"))] };
    let content = JoinedState::of(object, attempt.clock).update(&update, attempt, attempt.clock, 0).unwrap().content;
    object.versions.clear();
    object.add(Version { dot: attempt.dot, op_id: OpId::NONE, clock: attempt.clock, expires: 0, content });
}

/// A key that has only that put, at the clock 200.
fn put(replica: &mut Replica, is_by_fallback: bool) -> Object {
    let mut object = Object::new();
    attempt_put(&mut object, &Attempt { clock: 200, is_by_fallback, ..replica.attempt(OpId::NONE, false) });
    object
}

fn counts(object: &Object) -> Vec<i64> {
    let Value::Map(fields) = JoinedState::of(object, 1_000).state.value(Kind::Map) else { unreachable!() };
    fields.iter().map(|(_, json)| str::from_utf8(json).unwrap().parse().unwrap()).collect()
}

#[test]
fn it_replaces_the_earlier_increments_of_its_field_only() {
    let ([mut owner, mut other, mut fallback], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    increment(&mut object, &mut owner, "milk", 2, 100);
    increment(&mut object, &mut owner, "tea", 3, 110);
    let mut behind = object.clone();
    object.merge(&put(&mut fallback, true));
    assert_eq!(counts(&object), [2, 5]);

    increment(&mut object, &mut other, "tea", 10, 300);
    assert_eq!(counts(&object), [2, 15]);
    increment(&mut behind, &mut owner, "tea", 100, 400);
    object.merge(&behind);
    assert_eq!(counts(&object), [2, 115]);
}

#[test]
fn later_increments_count_and_so_do_all_that_an_owner_has_missed() {
    for (is_by_fallback, now) in [(true, 300), (false, 100)] {
        let ([mut owner, mut other], mut object) = (replicas(Bounds::DEFAULT), Object::new());
        increment(&mut object, &mut owner, "tea", 3, now);
        object.merge(&put(&mut other, is_by_fallback));
        assert_eq!(counts(&object), [8]);
    }
}

#[test]
fn it_does_not_cancel_its_own_earlier_attempt() {
    let ([mut owner, mut fallback], operation) = (replicas(Bounds::DEFAULT), OpId { client: 7, sequence: 2 });
    let (mut object, mut hint) = (Object::new(), Object::new());
    attempt_put(&mut object, &Attempt { clock: 100, ..owner.attempt(operation, true) });
    increment(&mut object, &mut owner, "tea", 3, 150);
    attempt_put(&mut hint, &Attempt { clock: 200, is_by_fallback: true, ..fallback.attempt(operation, true) });
    object.merge(&hint);
    assert_eq!(counts(&object), [5]);
}
