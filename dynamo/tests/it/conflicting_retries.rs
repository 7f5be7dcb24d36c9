//! Tests that no earlier attempt of an `update` is stored once a replica has refused its retry as a conflict.

use dynamo::{
    hlc,
    operation::{Address, ErrorCode, Failure},
    record,
    replica::{Condition, MintBasis, Pinning, ReplicaReply, Write, WriteFencing, WriteOperation},
};

use crate::support::node::{Node, delete, key_and_node, mint, named, put, value, view, write};

/// The first attempt's limit. The node's clock stays below it, as if it had gone back.
const FIRST_LIMIT_MS: u64 = 9_000;

fn refusal(reply: ReplicaReply) -> Failure {
    match reply {
        ReplicaReply::Failed(failure) => failure,
        other => panic!("not refused: {other:?}"),
    }
}

/// The first attempt and the retry of an update that has just read the key.
fn attempts(node: &Node, address: &Address) -> [WriteOperation; 2] {
    let after = hlc::clock_of(FIRST_LIMIT_MS);
    let first = (after, Pinning::Never, None);
    let retry = (hlc::clock_of(FIRST_LIMIT_MS + 500), Pinning::Fenced { after }, Some(hlc::clock_of(500)));
    [first, retry].map(|(limit, pinning, retried_since)| {
        let condition = Some(Condition { retried_since, may_lack_touch: false });
        let fencing = WriteFencing { limit, pinning, condition, ..WriteFencing::default() };
        let basis = MintBasis::Context(node.object(address).seen());
        named(mint(address, Write { fencing, ..write(value("updated"), basis) }), 1)
    })
}

#[test]
fn an_attempt_whose_retry_has_conflicted_is_refused_after_a_reap_and_a_restart() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "read"));
    let [first, retry] = attempts(&node, &address);
    node.mint(delete(&address));
    let conflict = refusal(node.apply(retry));
    assert_eq!((conflict.code, conflict.maybe_applied), (ErrorCode::Conflict, false));

    let store_key = address.store_key;
    let digest = record::verify(&store_key, &node.record(&address).unwrap()).unwrap();
    let reap = WriteOperation::Reap { view: view(&address), store_key, digest, clock: 0 };
    assert_eq!(node.apply(reap), ReplicaReply::Stored);
    node.restart(2);

    assert!(refusal(node.apply(first)).stale_stamp.is_some());
    assert_eq!(node.record(&address), None);
}

#[test]
fn a_conflict_stores_only_the_write_fence_of_a_retry() {
    let (address, mut node) = key_and_node();
    let [first, retry] = attempts(&node, &address);
    node.mint(put(&address, "unread"));
    let before = node.object(&address);

    assert_eq!(refusal(node.apply(first)).code, ErrorCode::Conflict);
    assert_eq!(node.object(&address), before);

    assert_eq!(refusal(node.apply(retry)).code, ErrorCode::Conflict);
    let after = node.object(&address);
    assert_eq!(after.write_fence(), hlc::clock_of(FIRST_LIMIT_MS));
    assert_eq!((after.versions, after.context), (before.versions, before.context));
    assert!(node.disk.has_true_trees());
}
