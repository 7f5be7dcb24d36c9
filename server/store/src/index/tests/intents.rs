//! Tests for keys with the intents of transactions, and for the records of transactions.

use dynamo::{
    group::Query,
    ident::{OpId, RECORDS_BUCKET},
    operation::Address,
    record,
    replica::WriteOperation,
    transaction::AttemptId,
    version::{
        Object, Version,
        pending::{Effect, Intent, Pending},
        register::{Ballot, Register},
    },
};

use super::{Fixture, PAGE_COST, item, keys, name, page, value};
use crate::tests::{BITS, view};

/// A vote in the given round, with or without an intent. If it has an expiry, it has a value.
fn vote(address: Address, round: u64, expires: Option<u64>, has_intent: bool) -> WriteOperation {
    let dot = |counter| Ballot { counter, proposer: 1 }.dot();
    let version =
        expires.map(|expires| Version { dot: dot(1), op_id: OpId::NONE, clock: 1, expires, content: value("v") });
    let (effect, attempt) = (Effect::Put { expires: 0, value: "w".into() }, AttemptId { record: [0; 16], number: 1 });
    let intents = vec![Intent { effect, attempt, token: 0, priority: 0, since_ms: 0 }];
    let pending = has_intent.then(|| Pending { intents, saved: Vec::new() }.into());
    let mut object = Object::register_of(version, Register { pending, ..Register::default() });
    object.context.add(dot(round));
    let (store_key, record) = (address.store_key, record::encode(&address, &object).into());
    WriteOperation::Vote { view: view(store_key.id().prefix(BITS)), store_key, record }
}

#[test]
fn the_index_of_a_group_has_an_item_for_as_long_as_it_has_an_intent() {
    let node = Fixture::new();
    node.put((2..1_000).map(item), 0);
    node.wait_for_cheap(&page());
    let expired = Some(node.now() - 1);
    let listed = |round, has_intent| {
        node.write([vote(item(0), round, None, has_intent), vote(item(1), round, expired, has_intent)]);
        let walk = node.walk(&Query { end: name(2), ..page() });
        assert!(walk.visited <= PAGE_COST, "it has used the index");
        walk.finish().items.len()
    };
    assert_eq!([listed(1, false), listed(2, true), listed(3, false)], [0, 2, 0]);
}

#[test]
fn the_records_of_transactions_have_a_size_that_counts_toward_no_quota() {
    let node = Fixture::new();
    node.put(keys("default", 0..1), 0);
    let before = node.store.bucket_bytes_from("");
    node.write([vote(Address::reserved(&[0; 16]), 1, Some(0), false)]);
    assert!(node.store.bucket_bytes(RECORDS_BUCKET) > Some(0));
    assert_eq!(node.store.bucket_bytes_from(""), before);
}
