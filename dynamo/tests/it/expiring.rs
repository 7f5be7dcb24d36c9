//! A shorter TTL in a bucket with siblings, against the writes that its coordinator has missed.

use dynamo::{
    hlc,
    layout::ConflictRule::Siblings,
    operation::Address,
    replica::{MergeReport, MintBasis, Pinning, Write, WriteOperation},
    token::Undelete,
    watch::log::LoggedWrite,
};

use crate::support::node::{Node, delete, key_and_node, key_and_two_nodes, mint, named, put, shown, value, write};

fn expire(node: &Node, address: &Address, at_ms: u64) -> WriteOperation {
    let mut expire = Write { expires: hlc::clock_of(at_ms), ..write(value("old"), MintBasis::Local) };
    expire.fencing.undeletes = Some((Undelete::Current, node.object(address).siblings(Siblings, 0)[0].clock));
    named(mint(address, expire), at_ms)
}

fn pull(node: &mut Node, from: &Node, address: &Address) {
    node.merge(address, &from.record(address).unwrap());
}

#[test]
fn a_concurrent_write_replaces_the_value_however_often_its_ttl_has_changed() {
    for expected in [&[][..], &["new"], &["old"]] {
        let (address, mut node, mut other) = key_and_two_nodes();
        other.merge(&address, &node.mint(named(put(&address, "old"), 1)).record);
        other.mint(match expected {
            [] => delete(&address),
            ["old"] => expire(&other, &address, 7_000),
            _ => put(&address, "new"),
        });
        for at_ms in [9_000, 8_000] {
            let operation = expire(&node, &address, at_ms);
            assert_eq!([operation.clone(), operation].map(|attempt| node.mint(attempt).retried), [false, true]);
        }
        pull(&mut other, &node, &address);
        pull(&mut node, &other, &address);
        assert_eq!(shown(&node.object(&address)), expected);
        assert_eq!(node.record(&address), other.record(&address));
    }
}

#[test]
fn twins_neither_restore_the_old_ttl_nor_cancel_each_other() {
    let (address, mut first, mut second) = key_and_two_nodes();
    let mut retry = write(value("old"), MintBasis::Local);
    retry.fencing.pinning = Pinning::Fenced { after: hlc::clock_of(1_500) };
    let (mut stale_first, mut stale_second) = (Node::new(3), Node::new(4));
    stale_first.merge(&address, &first.mint(named(put(&address, "old"), 1)).record);
    stale_second.merge(&address, &second.mint(named(mint(&address, retry), 1)).record);
    stale_second.merge(&address, &first.mint(expire(&first, &address, 8_000)).record);
    stale_first.merge(&address, &second.mint(expire(&second, &address, 9_000)).record);
    pull(&mut stale_second, &stale_first, &address);
    for node in [stale_first, stale_second] {
        let expiries: Vec<u64> = node.object(&address).versions.iter().map(|version| version.expires).collect();
        assert_eq!(expiries, [hlc::clock_of(9_000)]);
    }
}

#[test]
fn watches_and_sessions_can_tell_a_new_ttl_from_the_put() {
    let (address, mut node) = key_and_node();
    let apply = |operation: WriteOperation, node: &mut Node| {
        let mut logged = Vec::new();
        LoggedWrite::of_record(&operation, &node.apply(operation.clone()), &MergeReport::default(), &mut logged);
        (logged[0].change().unwrap(), node.object(&address).context)
    };
    let (before, seen_before) = apply(put(&address, "old"), &mut node);
    let (after, seen_after) = apply(expire(&node, &address, 9_000), &mut node);
    assert!(after.id != before.id && after.expires == hlc::clock_of(9_000));
    assert!(!seen_before.includes(&seen_after));
}
