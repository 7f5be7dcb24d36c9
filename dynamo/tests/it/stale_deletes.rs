//! Tests for deletes in a last-writer-wins bucket whose context is outdated.

use bytes::Bytes;
use dynamo::{
    hlc::clock_of,
    layout::ConflictRule::LastWriterWins,
    operation::Address,
    replica::{MintBasis, Write, WriteOperation},
    version::Content,
};

use crate::support::node::{Node, key_and_two_nodes, mint, value, write};

fn at(wall_ms: u64, address: &Address, content: Content, basis: MintBasis) -> WriteOperation {
    mint(address, Write { wall_ms, rule: LastWriterWins, ..write(content, basis) })
}

fn shown(node: &Node, address: &Address) -> Vec<Bytes> {
    let siblings = node.object(address).siblings(LastWriterWins, clock_of(9_000));
    siblings.into_iter().map(|sibling| sibling.value).collect()
}

#[test]
fn a_value_written_after_the_read_stays_until_a_delete_has_seen_it() {
    for basis in [MintBasis::Local, MintBasis::Beside] {
        let (key, mut node, mut other) = key_and_two_nodes();
        other.merge(&key, &node.mint(at(1_000, &key, value("old"), MintBasis::Local)).record);
        let stale = MintBasis::Context(node.object(&key).seen());
        node.mint(at(2_000, &key, value("new"), basis));
        let deleted = node.mint(at(3_000, &key, Content::Tombstone, stale));
        other.merge(&key, &deleted.record);
        assert_eq!([shown(&node, &key), shown(&other, &key)], [["new"], ["new"]]);
        assert_eq!(deleted.siblings, 1);

        let current = MintBasis::Context(node.object(&key).seen());
        node.mint(at(4_000, &key, Content::Tombstone, current));
        assert!(shown(&node, &key).is_empty());
    }
}

#[test]
fn a_value_that_had_lost_is_not_revealed() {
    let (key, mut node, mut other) = key_and_two_nodes();
    let loser = other.mint(at(1_000, &key, value("loser"), MintBasis::Local));
    node.mint(at(2_000, &key, value("winner"), MintBasis::Local));
    let seen = MintBasis::Context(node.object(&key).seen());
    node.merge(&key, &loser.record);
    node.mint(at(3_000, &key, Content::Tombstone, seen));
    assert!(shown(&node, &key).is_empty());
}

#[test]
fn a_replica_that_missed_the_deleted_value_does_not_reveal_its_older_one() {
    let (key, mut node, mut other) = key_and_two_nodes();
    node.mint(at(1_000, &key, value("older"), MintBasis::Local));
    other.mint(at(2_000, &key, value("read"), MintBasis::Local));
    let seen = MintBasis::Context(other.object(&key).seen());
    other.merge(&key, &node.mint(at(3_000, &key, Content::Tombstone, seen)).record);
    assert!(shown(&node, &key).is_empty() && shown(&other, &key).is_empty());
}
