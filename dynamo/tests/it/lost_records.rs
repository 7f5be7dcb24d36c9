//! What a replica writes after it has lost a record, and what it logs of records that were merged elsewhere.

use bytes::Bytes;
use dynamo::{
    crdt::{
        Kind, Value,
        siblings::JoinedState,
        update::{Change, Update},
    },
    layout::View,
    operation::{Address, value_hash},
    replica::{MintBasis, MoveOperation, PartitionRow, UpdateTerms, Write, WriteOperation},
    version::Content,
};

use crate::support::node;

#[test]
fn a_write_after_a_rebuild_does_not_cover_a_version_in_transit() {
    assert_eq!(siblings_after_a_rebuild(), 2);
}

#[test]
fn a_counter_keeps_every_increment_after_damage_or_a_handover() {
    for is_damaged in [false, true] {
        assert_eq!(total_after_a_loss(is_damaged), Value::Counter(111));
    }
}

#[test]
fn siblings_that_were_merged_in_a_hint_are_logged_as_a_conflict() {
    for replaces in [false, true] {
        assert!(is_hinted_sibling_a_conflict(replaces));
    }
}

/// A node increments a counter by 1 and by 10, and then loses the record through corruption or a partition handover. It
/// receives a stale copy first, and increments by 100. Returns the total once the newest copy has arrived.
fn total_after_a_loss(is_damaged: bool) -> Value {
    let (address, mut node) = node::key_and_node();
    let add = |by| {
        let bytes = Update { kind: Kind::Counter, changes: vec![Change::Increment(Bytes::new(), by)] }.encode();
        let update = Some(Box::<UpdateTerms>::default());
        node::mint(&address, Write { update, ..node::write(Content::Value { bytes, hash: 0 }, MintBasis::Local) })
    };
    let [old, newest] = [1, 10].map(|by| node.mint(add(by)).record);
    if is_damaged {
        lose_record(&mut node, &address);
    } else {
        let view = View { lo: 2, hi: 2, ..node::view(&address) };
        node.apply(WriteOperation::Move(MoveOperation::Adopt { view }));
        node.apply(WriteOperation::Move(MoveOperation::Drop { view, records_max: 10 }));
        assert_eq!(node.record(&address), None);
        let returned = PartitionRow { view: node::view(&address), is_moved: false, ..node.row(&address) };
        node.disk.rows.insert((view.bits, view.prefix), returned.encode());
        node.restart(2);
    }
    node.merge(&address, &old);
    node.mint(add(100));
    node.merge(&address, &newest);
    JoinedState::of(&node.object(&address), 0).state.value(Kind::Counter)
}

/// A node loses a record whose copy is still in transit, and writes the key again. Returns the siblings once it
/// arrives.
fn siblings_after_a_rebuild() -> usize {
    let (address, mut node) = node::key_and_node();
    let put = |value: &'static str| {
        let content = Content::Value { bytes: value.into(), hash: value_hash(value.as_bytes()) };
        node::mint(&address, node::write(content, MintBasis::Beside))
    };
    let in_transit = node.mint(put("a")).record;
    lose_record(&mut node, &address);
    node.mint(put("b"));
    node.merge(&address, &in_transit);
    node.object(&address).versions.len()
}

/// An owner receives its own version with a newer sibling, which may replace another. Only a conflict is logged at any
/// age.
fn is_hinted_sibling_a_conflict(replaces: bool) -> bool {
    let (address, mut owner, mut fallback) = node::key_and_two_nodes();
    let older = owner.mint(node::put(&address, "older")).record;
    let replaced = fallback.mint(node::put(&address, "replaced")).record;
    if replaces {
        owner.merge(&address, &replaced);
    }
    fallback.mint(node::put(&address, "newer"));
    fallback.merge(&address, &older);
    let hint = fallback.record(&address).expect("it was written");
    let (mut transaction, mut batch) = (owner.disk.begin(), owner.replica.begin());
    let Ok(_) = batch.apply(&mut transaction, node::merge(&address, &hint));
    let Ok(staged) = batch.stage(&mut transaction);
    staged.committed_with_reports().remove(0).1.is_conflict
}

fn lose_record(node: &mut node::Node, address: &Address) {
    let store_key = address.store_key;
    node.disk.records.insert(store_key, Bytes::new());
    node.apply(WriteOperation::Rebuild { view: node::view(address), store_key, record: None, ballot_base: 0 });
}
