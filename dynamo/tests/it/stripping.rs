//! Tests for stripped versions: expired values whose bytes were freed, leaving a tombstone. They must converge with
//! unstripped copies, keep hiding the versions that they hid, and still recognize retries of their writes.

use dynamo::{
    hlc::clock_of,
    ident::OpId,
    layout::ConflictRule,
    operation::Address,
    record,
    replica::{MintBasis, ReplicaReply, Write, WriteOperation},
    version::{Actor, Content, Dot, Object, Version, put::ReadContext},
};

use crate::support::node::{
    Node, address, delete, key_and_node, key_and_two_nodes, mint, named, put, shown, value, view, write,
};

const EXPIRES: u64 = clock_of(5_000);

fn expiring(address: &Address) -> WriteOperation {
    named(mint(address, Write { expires: EXPIRES, ..write(value("session"), MintBasis::Local) }), 1)
}

fn strip(node: &mut Node, address: &Address, clock: u64) -> ReplicaReply {
    node.apply(WriteOperation::Strip { view: view(address), store_key: address.store_key, clock })
}

fn written(mut object: Object, actor: u64, expires: u64, content: Content) -> Object {
    let (dot, op_id) = (Dot { actor: Actor(actor), seq: 1 }, OpId { client: actor, sequence: 1 });
    let seen: ReadContext = object.seen();
    object.put(&seen, Version { dot, op_id, clock: actor, expires, content });
    object
}

fn stripped(mut object: Object) -> Object {
    object.strip(EXPIRES);
    object
}

fn merged(ours: &Object, theirs: &Object) -> Object {
    let mut object = ours.clone();
    object.merge(theirs);
    object
}

#[test]
fn merging_keeps_its_laws_with_stripped_versions() {
    let old = written(Object::new(), 1, 0, value("old"));
    let full = written(old.clone(), 5, EXPIRES, value("session"));
    let beside = written(Object::new(), 2, 0, value("beside"));
    let objects = [
        stripped(full.clone()),
        stripped(merged(&full, &beside)),
        written(full.clone(), 6, 0, value("over the full one")),
        written(stripped(full.clone()), 7, 0, Content::Tombstone),
        old.clone(),
        full.clone(),
        beside.clone(),
    ];
    for a in &objects {
        assert_eq!(merged(a, a), *a);
        for b in &objects {
            assert_eq!(merged(a, b), merged(b, a));
            for c in &objects {
                assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)));
            }
        }
    }
    let bare = &objects[0];
    assert_eq!([&merged(bare, &full), &merged(bare, &old)], [bare; 2], "neither value returns");
    let both = merged(bare, &beside);
    assert_eq!(shown(&both), ["beside"]);
    assert_eq!(both.present(ConflictRule::LastWriterWins, EXPIRES).count(), 0, "it still hides an earlier write");
}

#[test]
fn only_expired_values_are_stripped_and_replicas_converge() {
    let (address, mut node, mut other) = key_and_two_nodes();
    assert_eq!(strip(&mut node, &address, EXPIRES), ReplicaReply::Absent);
    let full = node.mint(expiring(&address)).record;
    other.merge(&address, &full);
    strip(&mut node, &address, EXPIRES - 1);
    assert_eq!(node.record(&address), Some(full.clone()));

    assert_eq!(strip(&mut node, &address, EXPIRES), ReplicaReply::Stored);
    let bare = node.record(&address).unwrap();
    assert!(bare.len() < full.len() && node.object(&address).versions[0].is_stripped());
    assert_eq!((node.row(&address).records, node.row(&address).deleted), (1, 1));
    node.merge(&address, &full);
    other.merge(&address, &bare);
    assert_eq!([node.record(&address), other.record(&address)], [Some(bare.clone()), Some(bare)]);
    assert!(node.disk.has_true_trees() && other.disk.has_true_trees());
}

#[test]
fn a_retry_is_recognized_after_its_version_was_stripped_and_after_that_was_overwritten() {
    let (address, mut node) = key_and_node();
    let dot = node.mint(expiring(&address)).dot;
    strip(&mut node, &address, EXPIRES);
    let retry = node.mint(expiring(&address));
    assert_eq!((retry.retried, retry.dot), (true, dot));

    node.mint(put(&address, "later"));
    let retry = node.mint(expiring(&address));
    assert_eq!((retry.retried, retry.dot), (true, None));
    assert_eq!(shown(&node.object(&address)), ["later"]);
}

#[test]
fn a_stripped_record_is_packed_with_its_expiry() {
    let bare = record::encode(&address("k"), &stripped(written(Object::new(), 1, EXPIRES, value("session"))));
    let (mut packed, mut unpacked) = (Vec::new(), Vec::new());
    let packed = record::pack(&bare, &mut packed).unwrap();
    assert_eq!(record::unpack(packed, &mut unpacked), Some(&bare[..]));
    assert_eq!(record::dead_since(&bare), Some(EXPIRES));
}

#[test]
fn a_record_is_dead_from_its_last_write_or_expiry() {
    let (address, mut node) = key_and_node();
    let dead_since = |node: &mut Node, operation| record::dead_since(&node.mint(operation).record);
    assert_eq!(dead_since(&mut node, delete(&address)), Some(clock_of(1_000)));
    assert_eq!(dead_since(&mut node, expiring(&address)), Some(EXPIRES));
    assert_eq!(dead_since(&mut node, mint(&address, write(value("kept"), MintBasis::Beside))), None);
}

#[test]
fn a_touched_copy_wins_over_one_that_missed_the_touch_and_was_stripped() {
    let stale = stripped(written(Object::new(), 1, EXPIRES, value("session")));
    let touched = written(Object::new(), 1, EXPIRES + 1, value("session"));
    assert_eq!(merged(&stale, &touched).versions, touched.versions);
    assert_eq!(merged(&touched, &stale).versions, touched.versions);
}
