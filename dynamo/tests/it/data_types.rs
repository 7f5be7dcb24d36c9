//! Tests CRDT counters on replicas, in combination with plain writes, TTL extensions (touches), the freeing of expired
//! values (stripping), and changes of the bucket's conflict rule.

use bytes::Bytes;
use dynamo::{
    crdt::{
        self, Kind, State, Value,
        update::{Change, Update},
    },
    hlc::clock_of,
    ident::OpId,
    layout::ConflictRule::{self, LastWriterWins, Siblings, Strong},
    operation::{Address, value_hash},
    replica::{Limits, MintBasis, Nonce, Replica, UpdateTerms, Write, WriteOperation},
    version::{Content, Object, SIBLINGS_MAX},
};

use crate::support::node::{Node, delete, key_and_two_nodes, mint, named, put, value, write};

fn content(bytes: Bytes) -> Content {
    Content::Value { hash: value_hash(&bytes), bytes }
}

/// An update at `wall_ms` that sets the expiry to `until_ms`; without a change, a touch.
fn update(address: &Address, change: Option<Change>, wall_ms: u64, until_ms: u64) -> WriteOperation {
    let update = Some(Box::new(UpdateTerms { is_touch: change.is_none(), ..UpdateTerms::default() }));
    let bytes = Update { kind: Kind::Counter, changes: change.into_iter().collect() }.encode();
    mint(address, Write { update, wall_ms, expires: clock_of(until_ms), ..write(content(bytes), MintBasis::Local) })
}

fn add(address: &Address, by: i64, wall_ms: u64, until_ms: u64) -> WriteOperation {
    update(address, Some(Change::Increment(Bytes::new(), by)), wall_ms, until_ms)
}

/// Two replicas of a counter of 100.
fn counted(until_ms: u64) -> (Address, Node, Node) {
    let (address, mut a, mut b) = key_and_two_nodes();
    b.merge(&address, &a.mint(add(&address, 100, 100, until_ms)).record);
    (address, a, b)
}

fn merged(mut one: Object, other: &Object) -> Object {
    one.merge(other);
    one
}

fn total(object: &Object, rule: ConflictRule, wall_ms: u64) -> i64 {
    let siblings = object.siblings(rule, clock_of(wall_ms));
    match crdt::read(siblings.iter().map(|sibling| State::decode(&sibling.value)), Kind::Counter) {
        Ok(Value::Counter(total)) if siblings.len() < 2 => total,
        other => panic!("{siblings:?} read as {other:?}"),
    }
}

#[test]
fn plain_writes_remove_what_they_have_seen_under_every_conflict_rule() {
    for writes in 1..=3 {
        let (address, mut a, mut b) = counted(0);
        for write in [delete(&address), put(&address, "plain"), delete(&address)].into_iter().skip(3 - writes) {
            assert!(b.mint(write).is_sole);
        }
        a.mint(add(&address, 1, 200, 0));
        let object = merged(a.object(&address), &b.object(&address));
        assert_eq!([Siblings, LastWriterWins].map(|rule| total(&object, rule, 2_000)), [1, 1]);
        assert_eq!(total(&object.into_register(), Strong, 2_000), 1);
    }
}

#[test]
fn a_restored_state_counts_once_although_a_delete_has_removed_its_entries() {
    let (address, mut a, mut b) = counted(0);
    let backup = content(a.object(&address).siblings(Siblings, 2).remove(0).value);
    b.merge(&address, &a.mint(delete(&address)).record);
    for sequence in 1..=3 {
        let restore = named(mint(&address, write(backup.clone(), MintBasis::Local)), sequence);
        assert_eq!(a.mint(restore.clone()).siblings, 1);
        assert!(a.mint(restore.clone()).retried);
        a.merge(&address, &b.mint(restore).record);
        b.merge(&address, &a.mint(add(&address, 1, 2_000, 0)).record);
        assert_eq!(total(&b.object(&address), Siblings, 2_000), 101);
    }
}

#[test]
fn a_touch_outlasts_the_updates_of_a_replica_that_missed_it_but_not_its_deletes() {
    let (address, mut a, mut b) = counted(200);
    b.mint(update(&address, None, 150, 9_000));
    a.mint(add(&address, 1, 300, 9_000));
    a.mint(add(&address, 1, 800, 9_000));
    assert_eq!(total(&merged(a.object(&address), &b.object(&address)), Siblings, 8_999), 102);
    for removal in [delete(&address), update(&address, Some(Change::Clear), 300, 0)] {
        let (_, mut a, _) = counted(200);
        assert_eq!(a.mint(removal).record, a.mint(update(&address, None, 150, 9_000)).record);
        assert_eq!(total(&merged(a.object(&address), &b.object(&address)), Siblings, 2_000), 0);
    }
}

#[test]
fn only_updates_outdate_a_context_and_touches_do_not() {
    for (touches_before, is_updated) in [(0, false), (2, false), (2, true)] {
        let (address, mut a, mut b) = counted(5_000);
        let touch = |node: &mut Node| node.mint(update(&address, None, 150, 9_000));
        (0..touches_before).for_each(|_| drop(touch(&mut a)));
        let seen = a.object(&address).seen();
        touch(&mut a);
        if is_updated {
            a.mint(add(&address, 1, 150, 0));
        }
        touch(&mut a);
        let deleted = a.mint(mint(&address, write(Content::Tombstone, MintBasis::Context(seen))));
        assert_eq!(deleted.siblings, u16::from(is_updated));
        a.merge(&address, &touch(&mut b).record);
        assert_eq!(total(&a.object(&address), Siblings, 2_000), if is_updated { 101 } else { 0 });
    }
}

#[test]
fn stripping_changes_no_total() {
    let (address, mut a, mut b) = counted(500);
    a.mint(add(&address, 1, 200, 9_000));
    b.mint(add(&address, 10, 200, 0));
    let mut stripped = b.object(&address);
    stripped.strip(clock_of(1_000));
    assert_eq!(total(&merged(stripped, &a.object(&address)), Siblings, 1_000), 111);
}

#[test]
fn concurrent_increments_survive_a_change_of_the_conflict_rule() {
    let (address, mut a, mut b) = counted(0);
    a.mint(add(&address, 400, 200, 0));
    let record = b.mint(add(&address, 7, 300, 0)).record;
    let [one, other] = [&a, &b].map(|node| node.object(&address).into_register());
    let strong = merged(one.clone(), &other);
    assert_eq!(total(&strong, Strong, 400), 507);
    assert_eq!([&merged(other, &one), &merged(one, &strong)], [&strong; 2]);

    a.merge(&address, &record);
    assert_eq!(total(&a.object(&address), LastWriterWins, 400), 507);
    let expiring = Write { rule: LastWriterWins, expires: clock_of(2_000), ..write(value("x"), MintBasis::Beside) };
    for _ in 0..=SIBLINGS_MAX {
        a.mint(mint(&address, expiring.clone()));
    }
    assert_eq!(total(&a.object(&address), Siblings, 2_000), 507);
}

#[test]
fn a_retry_counts_once_although_many_clients_take_the_state_past_its_size_limit() {
    let (address, mut a, mut b) = key_and_two_nodes();
    a.replica = Replica::new(Nonce([7; 32]), Limits::new(6_000));
    let attempt = |client, is_retry| {
        let update = Some(Box::new(UpdateTerms { is_retry, ..UpdateTerms::default() }));
        let bytes = Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), 1)] }.encode();
        mint(&address, Write { update, op_id: OpId { client, sequence: 2 }, ..write(content(bytes), MintBasis::Local) })
    };
    b.mint(attempt(1, true));
    for client in 1..=1_000 {
        a.mint(attempt(client, client % 2 == 0));
    }
    assert!(a.object(&address).versions[0].content.len() > 12_000);
    assert_eq!(total(&merged(a.object(&address), &b.object(&address)), Siblings, 2_000), 1_000);
}
