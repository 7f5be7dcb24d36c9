//! Tests for writes to a last-writer-wins key whose tombstone only some of the owners have purged (reaped).

use std::sync::Arc;

use dynamo::{
    feed::log::logged_digest,
    hlc::clock_of,
    layout::{BucketProperties, ConflictRule, Layout},
    operation::Address,
    reap::{Filter, Horizon, Purpose, Scope},
    replica::{MintBasis, ReplicaReply, Write, WriteOperation},
    token::Undelete,
    version::Content,
};

use crate::support::node::{Node, key_and_two_nodes, mint, value, view, write};

const LWW: ConflictRule = ConflictRule::LastWriterWins;
const NOW_MS: u64 = 10_000;

fn write_at(wall_ms: u64, content: Content) -> Write {
    Write { wall_ms, rule: LWW, ..write(content, MintBasis::Local) }
}

/// Reaps a key at one owner, as an audit without a grace period does.
fn audit(node: &mut Node, key: &Address) {
    let (mut layout, horizon) = (Layout::round_robin(3, 2, 3), Horizon::agreed(vec![NOW_MS], 0));
    let properties = BucketProperties { conflict_rule: LWW, ..BucketProperties::default() };
    layout.buckets.insert(String::from_utf8(key.bucket.to_vec()).unwrap(), properties);
    let filter = Filter { rules: Some(Arc::new(layout)), ..Filter::new(Scope::All, horizon, Purpose::Remove) };
    let digest = filter.select(&key.store_key, &node.record(key).unwrap()).unwrap().digest;
    let reap = WriteOperation::Reap { view: view(key), store_key: key.store_key, digest, clock: horizon.expired };
    assert_eq!(node.apply(reap), ReplicaReply::Stored);
}

#[test]
fn an_owner_that_missed_an_audit_hides_no_later_write() {
    let expired = Write { expires: clock_of(6_000), ..write_at(5_000, value("old")) };
    let mut undelete = write_at(NOW_MS, value("new"));
    undelete.fencing.undeletes = Some((Undelete::Only, clock_of(500)));
    for dead in [write_at(9 * NOW_MS, Content::Tombstone), write_at(5_000, Content::Tombstone), expired] {
        for (later, clock) in [(write_at(1, value("new")), clock_of(1)), (undelete.clone(), clock_of(500) + 1)] {
            for misses_removal in [false, true] {
                let (key, mut node, mut lagging) = key_and_two_nodes();
                node.merge(&key, &lagging.mint(mint(&key, dead.clone())).record);
                audit(&mut node, &key);
                if misses_removal {
                    audit(&mut lagging, &key);
                    audit(&mut node, &key);
                    assert_eq!(node.record(&key), None);
                }
                let minted = node.mint(mint(&key, later.clone()));
                lagging.merge(&key, &minted.record);
                let shown = lagging.object(&key).siblings(LWW, clock_of(NOW_MS));
                assert_eq!(shown.first().map(|it| (&it.value[..], it.clock)), Some((&b"new"[..], clock)));
            }
        }
    }
}

#[test]
fn a_demoted_value_does_not_hide_a_counter_set_or_map() {
    let (key, mut node, _) = key_and_two_nodes();
    let op_id = dynamo::ident::OpId { client: 1, sequence: 1 };
    node.mint(mint(&key, Write { op_id, expires: clock_of(6_000), ..write_at(5_000, value("old")) }));
    assert!(node.object(&key).plain_winner().is_some());
    audit(&mut node, &key);
    assert_eq!(node.object(&key).plain_winner(), None);
}

#[test]
fn a_demotion_is_no_change_for_feeds_and_reveals_no_value_that_has_lost() {
    let (key, mut node, mut other) = key_and_two_nodes();
    other.mint(mint(&key, write_at(1, value("lost"))));
    let deleted = node.mint(mint(&key, write_at(5_000, Content::Tombstone))).record;
    other.merge(&key, &deleted);
    audit(&mut node, &key);
    assert_eq!(logged_digest(Some(&deleted), node.record(&key).as_deref()), None);
    node.merge(&key, &other.record(&key).unwrap());
    assert_eq!(node.object(&key).siblings(LWW, clock_of(NOW_MS)), []);
}
