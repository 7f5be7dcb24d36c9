//! Tests for counters, sets and maps: the CRDT merge laws, and the effects of updates, retries and removals.

use std::{format, string::String, vec, vec::Vec};

use bytes::Bytes;
use proptest::{collection::vec as list, prelude::*};

use super::{
    Kind, State, Value,
    codec::{MAGIC, append_changes},
    retention::{Bounds, Retention},
    siblings::JoinedState,
    update::{Attempt, CHANGES_MAX, Change, Update},
};
use crate::{
    bug::{Bug, assert_noticed},
    ident::OpId,
    operation::{ErrorCode, Failure, value_hash},
    version::{Actor, Content, Dot, Object, Version},
};

mod expiry;
mod fallback_puts;
mod retention;

const SMALL: Bounds = Bounds { marks: 2, attempts_max: 2, retries: 2, duplicates: 2, ..Bounds::DEFAULT };

#[derive(Clone, Debug)]
struct Replica {
    id: u64,
    seq: u64,
    bounds: Bounds,
    has_notes: bool,
    state: State,
}

fn replicas<const N: usize>(bounds: Bounds) -> [Replica; N] {
    core::array::from_fn(|at| Replica { id: at as u64 + 1, seq: 0, bounds, has_notes: true, state: State::default() })
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn lane(client: u64) -> OpId {
    OpId { client, sequence: 1 }
}

fn add(by: i64) -> Update {
    Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), by)] }
}

impl Replica {
    fn attempt(&mut self, operation: OpId, is_retry: bool) -> Attempt {
        self.seq += 1;
        let dot = Dot { actor: Actor(self.id), seq: self.seq };
        Attempt {
            dot,
            birth: self.seq,
            operation,
            is_retry,
            has_notes: self.has_notes,
            is_by_fallback: false,
            clock: self.seq,
            now: 0,
            retention: Retention { bounds: self.bounds, ..Retention::default() },
        }
    }

    fn try_apply(&mut self, update: &Update, operation: OpId, is_retry: bool) -> Result<(), Failure> {
        let (attempt, mut state) = (self.attempt(operation, is_retry), self.state.clone());
        state.apply(update, &attempt)?;
        self.state = State::decode(&state.encode().into()).expect("a state can be read back");
        assert_eq!(self.state, state);
        assert!(self.has_notes || state.encode().starts_with(&MAGIC));
        let shown = Bytes::from(state.for_clients().encode());
        assert!(shown.starts_with(&MAGIC));
        let compacted = State::decode(&State::compacted(&shown).unwrap()).unwrap();
        assert_eq!(compacted.value(update.kind), state.value(update.kind));
        assert_eq!(State::decode(&shown).map(|shown| shown.value(update.kind)), Some(state.value(update.kind)));
        Ok(())
    }

    fn change(&mut self, kind: Kind, changes: impl IntoIterator<Item = Change>) -> Result<(), Failure> {
        self.try_apply(&Update { kind, changes: changes.into_iter().collect() }, OpId::NONE, false)
    }

    fn first(&mut self, operation: OpId, by: i64) {
        self.try_apply(&add(by), operation, false).unwrap();
    }

    fn retry(&mut self, operation: OpId, by: i64) {
        self.try_apply(&add(by), operation, true).unwrap();
    }

    fn hear(&mut self, other: &Self) {
        self.state.join(&other.state);
    }

    fn total(&self) -> i64 {
        let Value::Counter(total) = self.state.value(Kind::Counter) else { panic!("not a counter") };
        total
    }

    fn fields(&self) -> Vec<String> {
        let Value::Map(fields) = self.state.value(Kind::Map) else { panic!("not a map") };
        let show = String::from_utf8_lossy;
        fields.iter().map(|(name, json)| format!("{}={}", show(name), show(json))).collect()
    }
}

/// A replica makes a change in a lane, possibly as a retry, and then merges another replica's state.
fn step() -> impl Strategy<Value = (usize, Update, u64, bool, usize)> {
    let name = || (0..3u8).prop_map(|name| Bytes::from(vec![b'a' + name]));
    let of_map = prop_oneof![
        4 => (name(), -9..9i64).prop_map(|(name, by)| Change::Increment(name, by)),
        1 => name().prop_map(|name| Change::Put(name, text("7"))),
        2 => name().prop_map(Change::Remove),
        1 => Just(Change::Clear),
    ];
    let of_set = prop_oneof![name().prop_map(Change::Add), name().prop_map(Change::Remove)];
    let update = prop_oneof![
        4 => list(of_map, 1..4).prop_map(|changes| Update { kind: Kind::Map, changes }),
        1 => list(of_set, 1..4).prop_map(|changes| Update { kind: Kind::Set, changes }),
    ];
    (0..3usize, update, 0..9u64, any::<bool>(), 0..6usize)
}

proptest! {
    #[test]
    fn the_join_is_commutative_associative_and_idempotent(steps in list(step(), 0..30)) {
        let mut all = replicas::<3>(SMALL);
        for (at, update, client, is_retry, heard) in steps {
            prop_assert_eq!(Update::decode(&update.encode()), Some(update.clone()));
            // It may be refused for the other kind.
            let _ = all[at].try_apply(&update, lane(client), is_retry);
            let heard = all.get(heard).cloned();
            heard.iter().for_each(|other| all[at].hear(other));
        }
        let join = |one: &State, other: &State| {
            let mut joined = one.clone();
            joined.join(other);
            joined
        };
        let [a, b, c] = all.map(|replica| replica.state);
        prop_assert_eq!(join(&a, &b).encode(), join(&b, &a).encode());
        prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
        prop_assert_eq!(join(&a, &a), a);
    }

    /// Increment `n` adds 2^n, so a total shows which ones it includes.
    #[test]
    fn a_delete_removes_exactly_the_increments_that_it_has_seen(steps in list((0..3usize, 0..4u8, 0..3usize), 0..50)) {
        let mut all = replicas::<3>(Bounds::DEFAULT);
        let mut known = [(0i64, 0i64); 3];
        for (number, (at, what, other)) in steps.into_iter().enumerate() {
            match what {
                0 => {
                    all[at].change(Kind::Counter, [Change::Clear]).unwrap();
                    known[at].1 = known[at].0;
                }
                1 => {
                    let heard = all[other].clone();
                    all[at].hear(&heard);
                    known[at] = (known[at].0 | known[other].0, known[at].1 | known[other].1);
                }
                _ => {
                    all[at].first(OpId::NONE, 1 << number);
                    known[at].0 |= 1 << number;
                }
            }
            let (added, removed) = known[at];
            prop_assert_eq!(all[at].total(), added & !removed);
        }
    }

    #[test]
    fn damaged_bytes_are_no_state_or_one_with_exactly_those_bytes(at: prop::sample::Index, byte: u8) {
        let [mut a, mut b] = replicas(SMALL);
        a.change(Kind::Map, [Change::Put(text("p"), text("[]")), Change::Increment(text("n"), -300)]).unwrap();
        b.hear(&a);
        let update = Update { kind: Kind::Map, changes: vec![Change::Remove(text("n")), Change::Increment(text("r"), 1)] };
        b.try_apply(&update, lane(1), true).unwrap();
        b.try_apply(&update, lane(2), false).unwrap();
        let mut bytes = b.state.encode();
        let at = at.index(bytes.len());
        prop_assert_eq!(State::decode(&Bytes::copy_from_slice(&bytes[..at])), None);
        bytes[at] = byte;
        if let Some(mut state) = State::decode(&bytes.clone().into()) {
            prop_assert_eq!(state.encode(), bytes);
            state.value(Kind::Map);
            let _ = state.apply(&update, &Attempt { dot: Dot { actor: Actor(9), seq: 1 }, ..a.attempt(lane(3), false) });
        }
    }
}

#[test]
fn a_retry_elsewhere_counts_once_in_whichever_order_the_attempts_meet() {
    fn rule() {
        let [mut a, mut b, mut c] = replicas(Bounds::DEFAULT);
        b.retry(lane(1), 5);
        c.retry(lane(1), 5);
        a.first(lane(1), 5);
        a.retry(lane(1), 5);
        b.hear(&c);
        assert_eq!((a.total(), b.total()), (5, 5));
        b.first(lane(1), 5);
        a.hear(&b);
        a.first(lane(2), 1);
        c.hear(&a);
        assert_eq!((b.total(), c.total()), (5, 6));
    }
    assert_noticed(Bug::RetryAsFirstAttempt, rule);
}

#[test]
fn writers_that_settle_duplicates_concurrently_keep_the_same_one() {
    let [mut a, mut b] = replicas(Bounds::DEFAULT);
    a.retry(lane(1), 5);
    b.retry(lane(1), 5);
    a.hear(&b);
    b.hear(&a);
    a.first(lane(2), 10);
    b.first(lane(3), 10);
    a.hear(&b);
    assert_eq!(a.total(), 25);
}

#[test]
fn a_mark_cancels_its_retry_however_many_lanes_came_between_on_the_other_side() {
    let [mut a, mut b] = replicas(SMALL);
    a.first(lane(1), 100);
    b.retry(lane(1), 100);
    (2..9).for_each(|client| b.first(lane(client), 1));
    b.hear(&a);
    b.first(lane(9), 1);
    assert_eq!(b.total(), 108);
}

#[test]
fn the_earlier_marks_of_a_lane_do_not_evict_its_latest() {
    let [mut stale, mut b] = replicas(SMALL);
    let second = OpId { sequence: 2, ..lane(1) };
    b.first(lane(2), 0);
    b.first(lane(1), 0);
    stale.first(second, 100);
    stale.hear(&b);
    stale.first(OpId { sequence: 2, ..lane(2) }, 0);
    b.retry(second, 100);
    stale.hear(&b);
    assert_eq!(stale.total(), 100);
}

#[test]
fn without_notes_one_retry_too_many_counts_twice_and_loses_nothing() {
    let retries = Bounds::DEFAULT.retries;
    for (others, expected) in [(retries - 1, 1_000), (retries, 2_000)] {
        let [mut a, mut b] = replicas(Bounds::DEFAULT);
        b.has_notes = false;
        a.first(lane(1), 1_000);
        b.retry(lane(1), 1_000);
        (0..others as u64).for_each(|client| b.retry(lane(2 + client), 1));
        b.retry(lane(1), 1_000);
        assert_eq!(b.total(), 1_000 + others as i64);
        b.hear(&a);
        assert_eq!(b.total(), expected + others as i64);
    }
}

#[test]
fn removed_counts_stay_removed_however_many_they_are() {
    fn rule() {
        let names = || (0..200).map(|number| text(&format!("{number}")));
        for removals in [vec![Change::Clear], names().map(Change::Remove).collect()] {
            let [mut a, mut b] = replicas(Bounds::DEFAULT);
            a.change(Kind::Map, names().map(|name| Change::Increment(name, 3))).unwrap();
            b.hear(&a);
            removals.into_iter().for_each(|removal| b.change(Kind::Map, [removal]).unwrap());
            a.change(Kind::Map, names().map(|name| Change::Increment(name, 1))).unwrap();
            a.hear(&b);
            assert_eq!(a.fields().iter().filter(|field| field.ends_with("=1")).count(), 200);
        }
    }
    assert_noticed(Bug::RemovedShareReturns, rule);
}

#[test]
fn a_removed_retry_stays_removed_when_its_first_attempt_arrives() {
    let [mut a] = replicas(Bounds::DEFAULT);
    let update = Update { kind: Kind::Map, changes: ["x", "y"].map(|name| Change::Increment(text(name), 5)).into() };
    a.try_apply(&update, lane(1), true).unwrap();
    for (removed, left) in [("x", &["y=5"][..]), ("y", &[])] {
        a.change(Kind::Map, [Change::Remove(text(removed))]).unwrap();
        a.try_apply(&update, lane(1), false).unwrap();
        assert_eq!(a.fields(), left);
    }
}

#[test]
fn a_removal_cancels_the_attempts_that_it_has_not_seen() {
    let of = |kind, change| Update { kind, changes: vec![change] };
    let fields = [Change::Put(text("x"), text("[]")), Change::Increment(text("x"), 5)].map(|it| of(Kind::Map, it));
    for update in [of(Kind::Set, Change::Add(text("x"))), add(5)].into_iter().chain(fields) {
        let [mut a, mut b, mut c] = replicas(SMALL);
        a.try_apply(&update, lane(9), false).unwrap();
        b.hear(&a);
        a.try_apply(&update, lane(1), false).unwrap();
        b.try_apply(&update, lane(1), true).unwrap();
        c.try_apply(&update, lane(1), true).unwrap();
        b.change(update.kind, [Change::Clear]).unwrap();
        b.hear(&a);
        b.hear(&c);
        // Once the attempts have been merged, no eviction undoes the cancellation.
        for client in 10..20 {
            assert_eq!(b.state.kind(), None, "{update:?}");
            b.try_apply(&of(Kind::Set, Change::Add(text("y"))), lane(client), true).unwrap();
            b.try_apply(&of(Kind::Set, Change::Remove(text("y"))), lane(client + 10), false).unwrap();
        }
    }
}

#[test]
fn a_removal_that_has_seen_both_attempts_subtracts_them_once() {
    let [mut a, mut b] = replicas(Bounds::DEFAULT);
    a.first(lane(1), 100);
    b.retry(lane(1), 100);
    b.hear(&a);
    b.change(Kind::Counter, [Change::Clear]).unwrap();
    a.first(lane(2), 1);
    a.hear(&b);
    assert_eq!(a.total(), 1);
}

#[test]
fn a_restore_does_not_undo_earlier_removals() {
    let [mut a, mut b] = replicas(Bounds::DEFAULT);
    a.first(lane(1), 100);
    b.hear(&a);
    b.change(Kind::Counter, [Change::Clear, Change::Increment(Bytes::new(), 10)]).unwrap();
    let (backup, attempt) = (b.state.for_clients(), b.attempt(OpId::NONE, false));
    b.state.overwrite(&Content::Value { bytes: backup.encode().into(), hash: 99 }, &attempt).unwrap();
    b.state.join(&backup);
    a.first(lane(2), 1);
    a.hear(&b);
    assert_eq!(a.total(), 11);
}

#[test]
fn one_note_too_many_lets_a_first_attempt_count_and_loses_nothing() {
    let bounds = Bounds { attempts_max: 4, retries: 9, ..SMALL };
    for (others, expected) in [(3, 3), (4, 1_004)] {
        let [mut a, mut b] = replicas(bounds);
        a.first(lane(1), 1_000);
        b.retry(lane(1), 1_000);
        b.change(Kind::Counter, [Change::Clear]).unwrap();
        (0..others).for_each(|client| b.retry(lane(2 + client), 1));
        b.hear(&a);
        assert_eq!(b.total(), expected);
    }
}

#[test]
fn repeated_additions_take_bounded_room_and_survive_the_cancellation_of_the_last() {
    let update = Update { kind: Kind::Set, changes: vec![Change::Add(text("x"))] };
    let [mut a, mut b] = replicas(Bounds { duplicates: 2, ..Bounds::DEFAULT });
    a.try_apply(&update, lane(1), false).unwrap();
    for client in 2..12 {
        a.try_apply(&update, lane(client), false).unwrap();
        b.try_apply(&update, lane(client), true).unwrap();
        b.change(Kind::Set, [Change::Clear]).unwrap();
        let mut joined = a.clone();
        joined.hear(&b);
        assert!(joined.state.kind().is_some() && a.state.entries.len() <= 4);
    }
}

/// Both cases would lose the member if a join dropped a first attempt whose retry has no entry left.
#[test]
fn a_late_first_attempt_stands_for_the_addition_that_it_has_replaced() {
    let update = |change: fn(Bytes) -> Change| Update { kind: Kind::Set, changes: vec![change(text("x"))] };
    for (after_retry, its_lane) in [(update(Change::Remove), 3), (update(Change::Add), 2)] {
        let [mut a, mut b] = replicas(Bounds::DEFAULT);
        b.try_apply(&update(Change::Add), lane(1), true).unwrap();
        b.try_apply(&after_retry, lane(its_lane), false).unwrap();
        a.try_apply(&update(Change::Add), lane(2), true).unwrap();
        a.try_apply(&update(Change::Add), lane(1), false).unwrap();
        a.hear(&b);
        assert_eq!(a.state.value(Kind::Set), Value::Set(vec![text("x")]));
    }
}

#[test]
#[ignore = "long"]
fn a_state_does_not_grow_with_operations_clients_or_removed_entries() {
    let [mut a, mut b] = replicas(Bounds { attempts_max: 128, ..Bounds::DEFAULT });
    for number in 0..1_000 {
        let name = text(&format!("field {number}"));
        let increment = Update { kind: Kind::Map, changes: vec![Change::Increment(name.clone(), 1)] };
        a.try_apply(&increment, lane(number + 1), number % 3 == 0).unwrap();
        b.hear(&a);
        b.change(Kind::Map, [Change::Remove(name)]).unwrap();
        a.hear(&b);
    }
    assert_eq!(a.state.kind(), None);
    assert!(a.state.encode().len() < 12_288, "{} bytes", a.state.encode().len());
}

#[test]
fn an_addition_wins_over_a_concurrent_removal() {
    let [mut a, mut b] = replicas(Bounds::DEFAULT);
    a.change(Kind::Set, ["x", "y", ""].map(text).map(Change::Add)).unwrap();
    b.hear(&a);
    a.change(Kind::Set, [Change::Add(text("x"))]).unwrap();
    b.change(Kind::Set, [Change::Clear]).unwrap();
    b.hear(&a);
    assert_eq!(b.state.value(Kind::Set), Value::Set(vec![text("x")]));
}

#[test]
fn changes_apply_in_order_and_increments_add_to_integers_alone() {
    let [mut a] = replicas(Bounds::DEFAULT);
    let (put, by) = (|name, json| Change::Put(text(name), text(json)), |name, by| Change::Increment(text(name), by));
    a.change(Kind::Map, [by("gone", 1), Change::Clear, by("n", 5), put("n", "10"), by("n", 2), put("s", "\"7\"")])
        .unwrap();
    a.change(Kind::Map, [by("n", 1), by("zero", 0)]).unwrap();
    assert_eq!(a.fields(), ["n=13", "s=\"7\"", "zero=0"]);
    for refused in [by("s", 1), by("n", i64::MAX - 12)] {
        assert_eq!(a.change(Kind::Map, [by("n", 0), refused]).unwrap_err().code, ErrorCode::InvalidRequest);
    }
    a.change(Kind::Map, [by("n", i64::MAX - 13)]).unwrap();
    assert!(a.change(Kind::Set, [Change::Clear]).unwrap_err().message.contains("holds a map, not a set"));
    a.change(Kind::Map, [Change::Clear]).unwrap();
    a.change(Kind::Set, [Change::Add(text("now a set"))]).unwrap();
}

#[test]
fn concurrent_increments_beyond_64_bits_saturate_and_can_be_undone() {
    let [mut a, mut b] = replicas(Bounds::DEFAULT);
    a.first(OpId::NONE, i64::MAX);
    b.first(OpId::NONE, 10);
    a.hear(&b);
    assert_eq!(a.total(), i64::MAX);
    a.first(OpId::NONE, -5);
    a.first(OpId::NONE, -6);
    assert_eq!(a.total(), i64::MAX - 1);
}

#[test]
fn updates_are_combined_within_their_kind_and_up_to_their_limit() {
    let mut bytes = add(1).encode().to_vec();
    assert!(!append_changes(&mut bytes, &Update { kind: Kind::Set, changes: vec![Change::Clear] }.encode()));
    assert!((1..CHANGES_MAX).all(|_| append_changes(&mut bytes, &add(1).encode())));
    assert_eq!(Update::decode(&bytes.clone().into()).map(|update| update.changes.len()), Some(CHANGES_MAX));
    append_changes(&mut bytes, &add(1).encode());
    assert_eq!(Update::decode(&bytes.into()), None);
}

#[test]
fn the_encoding_is_frozen() {
    let [mut a] = replicas(Bounds::DEFAULT);
    a.first(OpId { client: 7, sequence: 300 }, -2);
    let expected: [&[u8]; 5] = [
        b"\xffQCRDT\0\x01\x01\0\0\0\0\0\0\0\0\0",
        b"\x01\x01\0\0\0\0\0\0\0\x01\x01",
        b"\x01\x21\0\0\x01\x01\x03",
        b"\x01\x07\0\0\0\0\0\0\0\xac\x02",
        b"\0\x01\x01",
    ];
    assert_eq!(a.state.encode(), expected.concat());
    assert_eq!(add(-2).encode(), b"\x01\x04\0\x03"[..]);
}

fn increment(object: &mut Object, replica: &mut Replica, by: i64, now: u64, expires: u64) {
    mint(object, replica, &add(by), now, expires);
}

/// Updates an object at the clock `now`, as a replica does.
fn mint(object: &mut Object, replica: &mut Replica, update: &Update, now: u64, expires: u64) {
    let clock = object.versions.iter().map(|version| version.clock + 1).fold(now, u64::max);
    let attempt = Attempt { clock, ..replica.attempt(OpId::NONE, false) };
    let updated = JoinedState::of(object, now).update(update, &attempt, now, expires).unwrap();
    object.versions = updated.kept;
    let (expires, content) = (updated.expires, updated.content);
    object.add(Version { dot: attempt.dot, op_id: OpId::NONE, clock, expires, content });
}

fn total_at(object: &Object, now: u64) -> Option<(Value, u64)> {
    let sibling = JoinedState::of(object, now).sibling()?;
    Some((State::decode(&sibling.value)?.value(Kind::Counter), sibling.expires))
}

#[test]
fn an_expired_counter_starts_at_zero_and_earlier_lives_do_not_pile_up() {
    let ([mut a], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    for now in (100..2_000).step_by(100) {
        increment(&mut object, &mut a, 1, now, now + 100);
        increment(&mut object, &mut a, 1, now + 50, 0);
        assert_eq!(total_at(&object, now + 99), Some((Value::Counter(2), now + 100)));
        assert_eq!(total_at(&object, now + 100), None);
        assert!(object.versions.len() <= 4);
    }
    increment(&mut object, &mut a, 1, 5_000, 0);
    increment(&mut object, &mut a, 1, 5_100, 0);
    assert_eq!(object.versions.len(), 1);
}

#[test]
fn a_replica_that_missed_an_extension_loses_nothing() {
    let ([mut a, mut b], mut stale) = (replicas(Bounds::DEFAULT), Object::new());
    increment(&mut stale, &mut a, 1, 100, 200);
    let mut extended = stale.clone();
    increment(&mut extended, &mut b, 10, 150, 900);
    increment(&mut stale, &mut a, 100, 160, 0);
    increment(&mut stale, &mut a, 1_000, 250, 400);
    extended.merge(&stale);
    assert_eq!(total_at(&extended, 300), Some((Value::Counter(1_111), 900)));
}

#[test]
fn a_writer_whose_latest_state_was_dropped_does_not_cover_it() {
    for later_lives in [1, 10] {
        let ([mut a, mut b, mut c, mut d], mut object) = (replicas(Bounds::DEFAULT), Object::new());
        increment(&mut object, &mut a, 1, 100, 200);
        let mut older = object.clone();
        increment(&mut older, &mut b, 10, 110, 9_000);
        increment(&mut object, &mut a, 100, 120, 0);
        let mut extended = object.clone();
        increment(&mut extended, &mut c, 1_000, 130, 9_000);
        for now in (1..=later_lives).map(|life| life * 500) {
            increment(&mut object, &mut d, 0, now, now + 300);
            increment(&mut object, &mut d, 0, now + 200, 0);
        }
        object.merge(&older);
        (0..5).for_each(|_| increment(&mut object, &mut a, 10_000, 8_000, 0));
        object.merge(&extended);
        assert_eq!(total_at(&object, 8_000), Some((Value::Counter(51_111), 9_000)));
        assert_eq!(JoinedState::of(&object, 8_000).state.seen.keys().filter(|writer| writer.id == a.id).count(), 2);
    }
}

#[test]
fn a_new_life_has_the_first_format_until_all_nodes_read_the_second() {
    let ([mut a], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    a.has_notes = false;
    increment(&mut object, &mut a, 1, 100, 200);
    increment(&mut object, &mut a, 1, 250, 400);
    assert!(object.versions.iter().all(|version| version.content.bytes().unwrap().starts_with(&MAGIC)));
}

#[test]
fn an_expired_state_that_is_joined_brings_its_relatives() {
    let ([mut a, mut b, mut c], mut short, mut long) = (replicas(Bounds::DEFAULT), Object::new(), Object::new());
    increment(&mut short, &mut a, 1, 100, 200);
    increment(&mut long, &mut b, 10, 300, 900);
    // A node whose clock is behind takes both for one incarnation.
    let mut bridge = short.clone();
    bridge.merge(&long);
    increment(&mut bridge, &mut c, 100, 150, 250);
    increment(&mut short, &mut a, 1_000, 160, 0);
    increment(&mut long, &mut b, 10_000, 310, 900);
    long.merge(&bridge);
    long.merge(&short);
    assert_eq!(total_at(&long, 400), Some((Value::Counter(11_111), 900)));
}

#[test]
fn a_retry_of_many_fields_is_folded_into_each_share_once() {
    let [mut a, mut b] = replicas(Bounds { retries: 0, ..Bounds::DEFAULT });
    let changes = (0..20_000).map(|number| Change::Increment(text(&format!("{number}")), 3)).collect();
    let update = Update { kind: Kind::Map, changes };
    a.try_apply(&update, lane(1), false).unwrap();
    let mut keyed = b.attempt(lane(1), true);
    keyed.retention.has_idempotency_key = true;
    b.state.apply(&update, &keyed).unwrap();
    assert!(b.state.retries().is_empty());
    b.hear(&a);
    assert_eq!(b.fields().iter().filter(|field| field.ends_with("=3")).count(), 20_000);
}

#[test]
fn keys_created_apart_share_the_later_expiry_if_their_lives_overlap() {
    for (born, total) in [(50, 11), (199, 11), (200, 10)] {
        let ([mut a, mut b], mut short, mut long) = (replicas(Bounds::DEFAULT), Object::new(), Object::new());
        increment(&mut short, &mut a, 1, 100, 200);
        increment(&mut long, &mut b, 10, born, 900);
        long.merge(&short);
        assert_eq!(total_at(&long, 300), Some((Value::Counter(total), 900)));
        assert_eq!(total_at(&long, 900), None);
        // A third incarnation does not hide the overlap, and an update makes it permanent.
        increment(&mut short, &mut a, 100, 310, 800);
        long.merge(&short);
        increment(&mut long, &mut b, 1_000, 320, 0);
        assert_eq!(total_at(&long, 899), Some((Value::Counter(1_100 + total), 900)));
    }
}

#[test]
fn a_loaded_state_does_not_revive_an_expired_one() {
    let ([mut a], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    increment(&mut object, &mut a, 1, 100, 200);
    let bytes = Bytes::from(State::from_value(Value::Counter(10), 9).unwrap().encode());
    let (dot, content) = (Dot { actor: Actor(9), seq: 1 }, Content::Value { hash: value_hash(&bytes), bytes });
    object.add(Version { dot, op_id: OpId::NONE, clock: 250, expires: 0, content });
    assert_eq!(total_at(&object, 300), Some((Value::Counter(10), 0)));
}

#[test]
fn a_coordinator_whose_clock_is_far_ahead_loses_nothing() {
    let ([mut a, mut ahead], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    increment(&mut object, &mut a, 1, 100, 200);
    increment(&mut object, &mut ahead, 10, 1_000_010, 0);
    increment(&mut object, &mut ahead, 10, 1_000_020, 0);
    assert_eq!(total_at(&object, 130).map(|(total, _)| total), Some(Value::Counter(21)));
}

#[test]
fn a_clock_that_is_far_ahead_loses_nothing_after_it_has_raised_the_clocks_of_versions() {
    let ([mut a, mut ahead], mut object) = (replicas(Bounds::DEFAULT), Object::new());
    increment(&mut object, &mut ahead, 1, 1_000_000, 1_000_100);
    increment(&mut object, &mut a, 10, 110, 210);
    increment(&mut object, &mut ahead, 100, 1_000_020, 1_000_120);
    assert_eq!(total_at(&object, 130).map(|(total, _)| total), Some(Value::Counter(111)));
}

#[test]
fn a_concurrently_emptied_set_stays_empty_through_a_partial_collapse_or_removal() {
    let rule = crate::layout::ConflictRule::Siblings;
    let of_set = |changes: &[Change]| Update { kind: Kind::Set, changes: changes.to_vec() };
    for (first, second) in [(0, 0), (0, 900), (800, 900)] {
        let ([mut a, mut b], mut original) = (replicas(Bounds::DEFAULT), Object::new());
        mint(&mut original, &mut a, &of_set(&[Change::Add(text("a")), Change::Add(text("b"))]), 10, 0);
        let mut other = original.clone();
        mint(&mut original, &mut a, &of_set(&[Change::Remove(text("a"))]), 20, first);
        mint(&mut other, &mut b, &of_set(&[Change::Remove(text("b"))]), 20, second);
        assert!(!original.is_hidden(rule, 50));
        original.merge(&other);
        assert!(original.is_hidden(rule, 50));
        let mut collapsed = original.clone();
        collapsed.collapse(50);
        assert!(collapsed.versions.iter().all(Version::is_emptied));
        for (mut merged, other) in [(original.clone(), &collapsed), (collapsed.clone(), &original)] {
            merged.merge(other);
            assert!([50, 850, 950].iter().all(|now| merged.siblings(rule, *now).is_empty()));
        }
        // An owner that has removed the record writes again, which covers only its own old version.
        let mut reborn = Object::new();
        mint(&mut reborn, &mut a, &of_set(&[Change::Add(text("c"))]), 60, 0);
        collapsed.merge(&reborn);
        assert_eq!(
            JoinedState::of(&collapsed, 70).state.value(Kind::Set),
            JoinedState::of(&reborn, 70).state.value(Kind::Set)
        );
    }
}
