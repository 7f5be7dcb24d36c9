//! Tests for one replica: ownership checks, version IDs, retries, limits, corruption, rebuilds and tombstone purging.

use bytes::Bytes;
use dynamo::{
    hlc,
    ident::OpId,
    layout::{ConflictRule, View},
    operation::{Address, ErrorCode},
    record,
    replica::{
        MergeKind, MintBasis, PartitionRow, ReplicaAction, ReplicaReply, ReplicaRequest, Write, WriteOperation,
        answer_read,
    },
    token::Undelete,
    version::{
        Actor, CausalContext, Content, Dot, Object, SIBLINGS_MAX, Version,
        put::ReadContext,
        register::{Ballot, Register},
    },
};

use crate::support::node::{
    Node, address, context_of, delete, key_and_node, key_and_two_nodes, merge, mint, named, put, put_beside, put_over,
    shown, value, view, write,
};

fn refused(outcome: ReplicaReply) -> ErrorCode {
    match outcome {
        ReplicaReply::Failed(failure) => failure.code,
        other => panic!("not refused: {other:?}"),
    }
}

/// A record of one version, to which a peer gave this `clock`.
fn stamped(address: &Address, clock: u64) -> Bytes {
    let dot = Dot { actor: Actor(3), seq: 1 };
    let version = Version { dot, op_id: OpId::NONE, clock, expires: 0, content: value("theirs") };
    let mut object = Object::new();
    object.put(&ReadContext::default(), version);
    record::encode(address, &object).into()
}

#[test]
fn an_import_that_only_removes_a_sibling_is_logged_for_watches() {
    for (is_held, is_overwritten) in [(true, false), (false, false), (false, true)] {
        let (key, mut node) = key_and_node();
        node.mint(put(&key, "twin"));
        node.mint(put_beside(&key, "kept"));
        let mut object = node.object(&key);
        if is_held {
            object.versions.remove(0);
        } else {
            object.context.add(Dot { actor: Actor(3), seq: 1 });
        }
        if is_overwritten {
            node.mint(put(&key, "later"));
        }
        let record = record::encode(&key, &object).into();
        let import = WriteOperation::Import { view: view(&key), store_key: key.store_key, record };
        let (mut transaction, mut batch, mut logged) = (node.disk.begin(), node.replica.begin(), Vec::new());
        let Ok(_) = batch.apply(&mut transaction, import.clone());
        let Ok(staged) = batch.stage(&mut transaction);
        let (outcome, report) = staged.committed_with_reports().remove(0);
        dynamo::watch::log::LoggedWrite::of_record(&import, &outcome, &report, &mut logged);
        let is_conflict = logged.first().map(|write| write.change().unwrap().lineage.unwrap().is_conflict);
        assert_eq!(is_conflict, (!is_overwritten).then_some(true));
    }
}

fn under(view: View, operation: WriteOperation) -> WriteOperation {
    match operation {
        WriteOperation::Merge { store_key, record, .. } => {
            WriteOperation::Merge { view, store_key, record, kind: MergeKind::Repair }
        }
        WriteOperation::Import { store_key, record, .. } => WriteOperation::Import { view, store_key, record },
        WriteOperation::Vote { store_key, record, .. } => WriteOperation::Vote { view, store_key, record },
        WriteOperation::Mint { address, write, .. } => WriteOperation::Mint { view, address, write },
        WriteOperation::Rebuild { store_key, record, .. } => {
            WriteOperation::Rebuild { view, store_key, record, ballot_base: 0 }
        }
        WriteOperation::Strip { store_key, clock, .. } => WriteOperation::Strip { view, store_key, clock },
        WriteOperation::Reap { store_key, digest, clock, .. } => {
            WriteOperation::Reap { view, store_key, digest, clock }
        }
        moving @ WriteOperation::Move(_) => moving,
    }
}

#[test]
fn an_undelete_conflicts_with_a_value_and_loses_to_a_put_that_it_missed() {
    for is_reaped in [false, true] {
        let (address, mut node, mut other) = key_and_two_nodes();
        let mut undelete = Write { wall_ms: 9_000, ..write(value("old"), MintBasis::Local) };
        undelete.fencing.undeletes = Some((Undelete::Only, hlc::clock_of(500)));
        if !is_reaped {
            node.mint(delete(&address));
        }
        let newer = other.mint(mint(&address, Write { wall_ms: 2_000, ..write(value("new"), MintBasis::Local) }));
        assert_eq!(refused(other.apply(mint(&address, undelete.clone()))), ErrorCode::Conflict);
        let winner = |node: &Node| node.object(&address).siblings(ConflictRule::LastWriterWins, 0).remove(0).value;
        node.mint(mint(&address, undelete));
        assert_eq!(winner(&node), "old");
        node.merge(&address, &newer.record);
        assert_eq!(winner(&node), "new");
        assert_eq!(shown(&node.object(&address)), ["new", "old"]);
    }
}

#[test]
fn undeleted_siblings_return_once_each_and_stay_older_than_a_later_put() {
    let (address, mut node, mut other) = key_and_two_nodes();
    let undelete = |text: &'static str, step, written| {
        let mut undelete = Write { wall_ms: 9_000, ..write(value(text), MintBasis::Local) };
        undelete.fencing.undeletes = Some((step, written));
        mint(&address, undelete)
    };
    let deleted = node.mint(delete(&address)).clock;
    for (text, step, written) in [("a", Undelete::Earlier, 5), ("b", Undelete::Earlier, 5), ("c", Undelete::Last, 8)] {
        other.merge(&address, &node.mint(undelete(text, step, written)).record);
        assert_eq!(refused(node.apply(undelete(text, step, written))), ErrorCode::Conflict);
    }
    let object = other.object(&address);
    assert_eq!(shown(&object), ["a", "b", "c"]);
    assert_eq!(object.versions.iter().map(|version| version.clock).collect::<Vec<_>>(), [6, 6, deleted + 1]);
}

#[test]
fn a_new_ttl_conflicts_with_a_later_write_and_loses_to_one_that_it_missed() {
    for later in [value("new"), value("old"), Content::Tombstone] {
        let (address, mut node, mut other) = key_and_two_nodes();
        let read = node.mint(mint(&address, write(value("old"), MintBasis::Local)));
        let mut expire =
            Write { wall_ms: 9_000, expires: hlc::clock_of(20_000), ..write(value("old"), MintBasis::Local) };
        expire.fencing.undeletes = Some((Undelete::Current, read.clock));
        other.merge(&address, &read.record);
        let newer = other.mint(mint(&address, Write { wall_ms: 2_000, ..write(later, MintBasis::Local) }));
        assert_eq!(refused(other.apply(mint(&address, expire.clone()))), ErrorCode::Conflict);
        assert_eq!(node.mint(mint(&address, expire)).clock, read.clock);
        node.merge(&address, &newer.record);
        let winner = |node: &Node| node.object(&address).siblings(ConflictRule::LastWriterWins, 0);
        assert_eq!(winner(&node), winner(&other));
    }
}

// ---- views

#[test]
fn a_write_under_an_older_view_is_refused_at_either_end() {
    let address = address("k");
    for (lo, hi, is_stale) in [(5, 6, true), (4, 7, true), (4, 6, true), (5, 7, false)] {
        for operation in [put(&address, "v"), merge(&address, &Node::new(9).mint(put(&address, "m")).record)] {
            let mut node = Node::new(1);
            node.fence(&address, 5, 7);
            let outcome = node.apply(under(View { lo, hi, ..view(&address) }, operation));
            let stale = ReplicaReply::Stale(View { lo: 5, hi: 7, ..view(&address) });
            assert_eq!(outcome == stale, is_stale, "{lo} to {hi}: {outcome:?}");
            assert_eq!(node.record(&address).is_none(), is_stale);
        }
    }
}

#[test]
fn a_view_of_another_partition_or_of_more_bits_is_refused() {
    let address = address("k");
    let mine = view(&address);
    let refusals = [
        (View { prefix: mine.prefix ^ 1, ..mine }, ErrorCode::InvalidRequest),
        (View { bits: 5, prefix: address.store_key.id().prefix(5), ..mine }, ErrorCode::StaleView),
        (View { bits: 60, ..mine }, ErrorCode::InvalidRequest),
        (View { lo: 2, hi: 1, ..mine }, ErrorCode::InvalidRequest),
    ];
    for (view, code) in refusals {
        let mut node = Node::new(1);
        assert_eq!(refused(node.apply(under(view, put(&address, "v")))), code, "{view:?}");
        assert!(node.disk.records.is_empty());
    }
}

#[test]
fn a_partition_this_node_does_not_hold_is_refused_for_reads_and_writes() {
    let (address, mut node) = key_and_node();
    node.disk.rows.clear();
    assert_eq!(refused(node.apply(put(&address, "v"))), ErrorCode::StaleView);
    let read = ReplicaRequest { view: view(&address), store_key: address.store_key, action: ReplicaAction::Read };
    assert!(matches!(answer_read(&read, None, None), ReplicaReply::Failed(_)));
}

#[test]
fn a_read_answers_with_the_record_its_digest_or_what_is_wrong() {
    let (address, mut node) = key_and_node();
    let record = node.mint(put(&address, "v")).record;
    let row = node.row(&address);
    let ask = |action, record, row| {
        answer_read(&ReplicaRequest { view: view(&address), store_key: address.store_key, action }, record, row)
    };
    assert_eq!(ask(ReplicaAction::Read, Some(&record), Some(&row)), ReplicaReply::Record(record.clone()));
    let digest = record::verify(&address.store_key, &record).unwrap();
    assert_eq!(ask(ReplicaAction::Digest, Some(&record), Some(&row)), ReplicaReply::Digest(digest));
    assert_eq!(ask(ReplicaAction::Digest, None, Some(&row)), ReplicaReply::Absent);
    let mut damaged = record.to_vec();
    damaged[40] ^= 1;
    let damaged = Bytes::from(damaged);
    assert_eq!(ask(ReplicaAction::Read, Some(&damaged), Some(&row)), ReplicaReply::Corrupt);
    assert_eq!(ask(ReplicaAction::Digest, Some(&damaged), Some(&row)), ReplicaReply::Corrupt);
    let newer = PartitionRow::new(View { lo: 2, hi: 2, ..view(&address) });
    assert_eq!(ask(ReplicaAction::Read, Some(&record), Some(&newer)), ReplicaReply::Stale(newer.view));
}

// ---- dots and actors

#[test]
fn counts_run_over_all_keys_of_a_partition_under_one_actor() {
    let (first, second) = (address("k"), neighbours(&address("k")).next().unwrap());
    let mut node = Node::new(1);
    let one = node.mint(put(&first, "1")).dot.unwrap();
    let two = node.mint(put(&second, "2")).dot.unwrap();
    assert_eq!((one.seq, two), (1, Dot { actor: one.actor, seq: 2 }));
    assert_eq!(node.row(&first).last, Some(two), "durable together with the write");
}

#[test]
fn every_process_start_and_every_partition_has_its_own_actor() {
    let (address, mut node) = key_and_node();
    let before = node.mint(put(&address, "1")).dot.unwrap();
    node.restart(2);
    let after = node.mint(put(&address, "2")).dot.unwrap();
    assert_ne!(before.actor, after.actor);
    assert_eq!(after.seq, 1);
    let elsewhere =
        (0..).map(|at| crate::support::node::address(&format!("{at}"))).find(|other| view(other) != view(&address));
    assert_ne!(node.mint(put(&elsewhere.unwrap(), "3")).dot.unwrap().actor, after.actor);
}

#[test]
fn an_aborted_or_forgotten_batch_gives_up_its_actor() {
    let (address, mut node) = key_and_node();
    let kept = node.mint(put(&address, "1")).dot.unwrap();
    let lost = node.mint_and_abort(put(&address, "2")).dot.unwrap();
    assert_eq!(lost.actor, kept.actor);
    let next = node.mint(put(&address, "3")).dot.unwrap();
    assert_ne!(next.actor, kept.actor);
    // Staged but never reported as committed: the same.
    let mut transaction = node.disk.begin();
    let mut batch = node.replica.begin();
    let Ok(_) = batch.apply(&mut transaction, put(&address, "4"));
    let Ok(staged) = batch.stage(&mut transaction);
    drop(staged);
    assert_ne!(node.mint(put(&address, "5")).dot.unwrap().actor, next.actor);
}

#[test]
fn an_aborted_batch_leaves_no_trace_in_the_row() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "1"));
    let before = node.row(&address);
    let _shown = node.mint_and_abort(put(&address, "2"));
    node.merge(&address, &Node::new(7).mint(put(&address, "3")).record);
    let row = node.row(&address);
    assert_eq!((row.records, row.last), (1, before.last));
    assert_eq!(row.sum, record::verify(&address.store_key, &node.record(&address).unwrap()).unwrap());
}

#[test]
fn a_clients_context_that_knows_more_of_the_actor_ends_it() {
    let (address, mut node) = key_and_node();
    let first = node.mint(put(&address, "1"));
    let dot = first.dot.unwrap();
    // What it minted itself is no sign of anything.
    let second = node.mint(put_over(&address, "2", &context_of(&first).unwrap())).dot.unwrap();
    assert_eq!(second.actor, dot.actor);
    let context: CausalContext = [Dot { seq: 9, ..dot }].into_iter().collect();
    let third = node.mint(put_over(&address, "3", &ReadContext { context, spent: vec![], guard: None })).dot.unwrap();
    assert_ne!(third.actor, dot.actor);
}

#[test]
fn a_peers_record_that_knows_more_of_the_actor_ends_it() {
    let (address, mut node, mut peer) = key_and_two_nodes();
    let first = node.mint(put(&address, "1"));
    peer.merge(&address, &first.record);
    peer.merge(&address, &node.mint(put(&address, "2")).record);
    // The node loses the key, not the partition: its counter continues, but the object starts empty.
    node.disk.records.clear();
    let kept = node.mint(put(&neighbours(&address).next().unwrap(), "x")).dot.unwrap();
    assert_eq!(kept.actor, first.dot.unwrap().actor);
    node.merge(&address, &peer.record(&address).unwrap());
    assert_ne!(node.mint(put(&address, "3")).dot.unwrap().actor, kept.actor);
}

// ---- what a put replaces, and what its reply may say

#[test]
fn a_put_replaces_what_is_held_nothing_or_what_was_read() {
    let (address, mut node) = key_and_node();
    let first = node.mint(put(&address, "a"));
    let seen = context_of(&first).unwrap();
    let second = node.mint(put_beside(&address, "b"));
    assert_eq!((second.siblings, context_of(&second)), (2, None));
    let third = node.mint(put_over(&address, "c", &seen));
    assert_eq!(shown(&node.object(&address)), ["b", "c"]);
    assert_eq!((third.siblings, context_of(&third)), (2, None));
    let fourth = node.mint(put(&address, "d"));
    assert_eq!(shown(&node.object(&address)), ["d"]);
    assert!(fourth.is_sole);
    let delete = mint(&address, write(Content::Tombstone, MintBasis::Context(context_of(&fourth).unwrap())));
    let deleted = node.mint(delete);
    assert_eq!((deleted.siblings, shown(&node.object(&address)).len()), (0, 0));
    assert!(deleted.is_sole);
    assert_eq!(node.row(&address).deleted, 1);
    assert!(node.mint(put_beside(&address, "e")).is_sole, "a tombstone beside it is no sibling");
    assert_eq!((node.row(&address).deleted, node.row(&address).records), (0, 1));
}

#[test]
fn an_expired_sibling_still_keeps_a_put_from_its_context() {
    for clock in [0, hlc::clock_of(500)] {
        let (address, mut node) = key_and_node();
        let expiring = Write { expires: hlc::clock_of(500), ..write(value("a"), MintBasis::Local) };
        node.mint(mint(&address, expiring));
        node.apply(WriteOperation::Strip { view: view(&address), store_key: address.store_key, clock });
        let second = node.mint(put_beside(&address, "b"));
        assert_eq!((second.siblings, context_of(&second)), (1, None), "stripped at {clock}");
    }
}

#[test]
fn clocks_follow_the_object_and_the_client_but_not_into_the_future() {
    let (address, mut node) = key_and_node();
    let at =
        |wall_ms, seen_clock| mint(&address, Write { wall_ms, seen_clock, ..write(value("v"), MintBasis::Beside) });
    assert_eq!(node.mint(at(1_000, 0)).clock, hlc::clock_of(1_000));
    assert_eq!(node.mint(at(900, 0)).clock, hlc::clock_of(1_000) + 1);
    assert_eq!(node.mint(at(900, hlc::clock_of(1_300))).clock, hlc::clock_of(1_300) + 1);
    assert_eq!(node.mint(at(1_100, hlc::clock_of(1_700))).clock, hlc::clock_of(1_300) + 2);
    // Nor does a peer's version with a clock an hour ahead pull later writes with it.
    let ahead = stamped(&address, hlc::clock_of(3_600_000));
    assert_eq!(node.merge(&address, &ahead), ReplicaReply::Stored);
    assert_eq!(node.mint(at(2_000, 0)).clock, hlc::clock_of(2_000));
}

// ---- retries

#[test]
fn a_retry_mints_nothing_and_returns_what_stands() {
    let (address, mut node) = key_and_node();
    let first = node.mint(named(put(&address, "a"), 1));
    let again = node.mint(named(put(&address, "a"), 1));
    assert!(again.retried && !first.retried);
    assert_eq!((again.dot, again.clock, &again.record), (first.dot, first.clock, &first.record));
    assert_eq!(context_of(&again), context_of(&first));
    node.mint(named(put_beside(&address, "b"), 2));
    let later = node.mint(named(put(&address, "a"), 1));
    assert_eq!((later.dot, later.siblings, context_of(&later)), (first.dot, 2, None));
    assert_eq!(Some(later.record), node.record(&address));
}

#[test]
fn a_retry_of_an_overwritten_write_mints_nothing() {
    let (address, mut node) = key_and_node();
    node.mint(named(put(&address, "a"), 1));
    node.mint(named(put(&address, "b"), 2));
    let again = node.mint(named(put(&address, "a"), 1));
    assert_eq!((again.retried, again.dot, context_of(&again)), (true, None, None));
    assert_eq!(shown(&node.object(&address)), ["b"]);
    // A delete that is retried after another client's write must not delete that write.
    let delete = named(delete(&address), 3);
    node.mint(delete.clone());
    node.mint(named(put(&address, "c"), 4));
    assert_eq!(node.mint(delete).dot, None);
    assert_eq!(shown(&node.object(&address)), ["c"]);
}

#[test]
fn a_retry_whose_client_read_its_own_write_in_between_keeps_it() {
    let (address, mut here, mut there) = key_and_two_nodes();
    here.mint(named(put(&address, "a"), 1));
    let seen = here.object(&address).seen();
    there.mint(named(put_over(&address, "a", &seen), 1));
    here.merge(&address, &there.record(&address).unwrap());
    assert_eq!(shown(&here.object(&address)), ["a"]);
}

#[test]
fn an_operation_id_used_for_another_write_is_refused() {
    let (address, mut node) = key_and_node();
    node.mint(named(put(&address, "a"), 1));
    assert_eq!(refused(node.apply(named(put(&address, "b"), 1))), ErrorCode::InvalidRequest);
    let delete = named(delete(&address), 1);
    assert_eq!(refused(node.apply(delete)), ErrorCode::InvalidRequest);
    assert_eq!(shown(&node.object(&address)), ["a"]);
}

#[test]
fn without_an_operation_id_equal_writes_are_different_writes() {
    let (address, mut node) = key_and_node();
    assert_ne!(node.mint(put_beside(&address, "a")).dot, node.mint(put_beside(&address, "a")).dot);
    assert_eq!(shown(&node.object(&address)), ["a", "a"]);
}

#[test]
fn a_retry_on_two_coordinators_is_shown_once() {
    let (address, mut here, mut there) = key_and_two_nodes();
    let first = here.mint(named(put(&address, "a"), 1));
    let duplicate = there.mint(named(put(&address, "a"), 1));
    assert_ne!(first.dot, duplicate.dot);
    here.merge(&address, &duplicate.record);
    assert_eq!(here.object(&address).versions.len(), 2);
    let again = here.mint(named(put(&address, "a"), 1));
    assert_eq!((again.siblings, again.is_sole), (1, true));
}

// ---- limits

#[test]
fn a_put_beyond_128_siblings_is_refused_and_one_that_replaces_is_not() {
    let (address, mut node) = key_and_node();
    for at in 0..SIBLINGS_MAX {
        node.mint(put_beside(&address, &format!("{at}")));
    }
    assert_eq!(refused(node.apply(put_beside(&address, "one more"))), ErrorCode::TooManySiblings);
    let object = node.object(&address);
    let seen = ReadContext { context: [object.versions[0].dot].into_iter().collect(), spent: vec![], guard: None };
    assert_eq!(node.mint(put_over(&address, "instead of one", &seen)).siblings, 128);
    // Merging never refuses: another replica brings 128 more, and a put with the context of all ends it.
    let mut other = Node::new(2);
    for at in 0..SIBLINGS_MAX {
        other.mint(put_beside(&address, &format!("other {at}")));
    }
    assert_eq!(node.merge(&address, &other.record(&address).unwrap()), ReplicaReply::Stored);
    assert_eq!(node.object(&address).versions.len(), 256);
    assert_eq!(refused(node.apply(put_beside(&address, "one more"))), ErrorCode::TooManySiblings);
    let first_of_other = other.object(&address).versions[0].dot;
    let seen = ReadContext { context: [first_of_other].into_iter().collect(), spent: vec![], guard: None };
    assert_eq!(node.mint(put_over(&address, "instead of another", &seen)).siblings, 256);
    assert_eq!(node.mint(put(&address, "all")).siblings, 1);
}

#[test]
fn live_values_of_one_key_have_a_limit_together() {
    let (address, mut node) = key_and_node();
    for letter in ["a", "b", "c", "d"] {
        node.mint(put_beside(&address, &letter.repeat(1 << 20)));
    }
    assert_eq!(refused(node.apply(put_beside(&address, "y"))), ErrorCode::TooManySiblings);
    let longer = "x".repeat((1 << 20) + 1);
    assert_eq!(refused(node.apply(put(&address, &longer))), ErrorCode::TooLarge);
    assert_eq!(node.mint(put(&address, "short")).siblings, 1);
}

// ---- damage and foreign records

#[test]
fn a_damaged_record_is_neither_merged_nor_minted_over_nor_reaped_and_ends_the_actor() {
    let (address, mut node) = key_and_node();
    let before = node.mint(delete(&address)).dot.unwrap();
    let digest = digest(&node, &address);
    damage(&mut node, &address);
    let damaged = node.record(&address);
    let theirs = Node::new(2).mint(put(&address, "b")).record;
    for operation in [put(&address, "c"), merge(&address, &theirs), reap(&address, digest, 0)] {
        assert_eq!(node.apply(operation), ReplicaReply::Corrupt);
        assert_eq!(node.record(&address), damaged);
    }
    let after = node.mint(put(&neighbours(&address).next().unwrap(), "d")).dot.unwrap();
    assert_ne!(after.actor, before.actor);
}

#[test]
fn a_record_that_was_damaged_on_its_way_is_refused() {
    let address = address("k");
    let record = Node::new(2).mint(put(&address, "a")).record;
    let mut node = Node::new(1);
    for at in 0..record.len() {
        let mut damaged = record.to_vec();
        damaged[at] ^= 0x10;
        assert_eq!(refused(node.merge(&address, &Bytes::from(damaged))), ErrorCode::InvalidRequest);
    }
    assert!(node.disk.records.is_empty());
}

#[test]
fn a_record_of_another_key_is_refused_under_this_one() {
    // Two names under one store key simulate a collision of both MD5 and XXH3, since no real one is known.
    let ours = address("ours");
    let theirs = Address { key: Bytes::from_static(b"theirs"), ..ours.clone() };
    let foreign = stamped(&theirs, 1);
    let mut node = Node::new(1);
    assert_eq!(
        refused(node.merge(&ours, &foreign)),
        ErrorCode::InvalidRequest,
        "the hashes do not belong to the names"
    );
    node.mint(put(&ours, "a"));
    assert_eq!(refused(node.merge(&ours, &foreign)), ErrorCode::InvalidRequest);
    assert_eq!(shown(&node.object(&ours)), ["a"]);
    node.disk.records.insert(ours.store_key, foreign);
    assert_eq!(refused(node.apply(put(&ours, "b"))), ErrorCode::InvalidRequest);
    assert_eq!(refused(node.apply(named(put(&ours, "b"), 1))), ErrorCode::InvalidRequest);
}

// ---- cost and rows

#[test]
fn a_merge_that_brings_nothing_new_writes_nothing() {
    let (address, mut node) = key_and_node();
    let old = node.mint(put(&address, "a")).record;
    let new = node.mint(put(&address, "b")).record;
    let mut transaction = node.disk.begin();
    let mut batch = node.replica.begin();
    for record in [old, new] {
        let Ok(_) = batch.apply(&mut transaction, merge(&address, &record));
    }
    let Ok(staged) = batch.stage(&mut transaction);
    assert!(transaction.finish().records.is_empty());
    assert_eq!(staged.committed(), [ReplicaReply::Stored, ReplicaReply::Stored]);
}

#[test]
fn operations_of_one_batch_see_each_other_and_keep_their_order() {
    let (address, mut node) = key_and_node();
    let replies = node.apply_batch(["a", "b", "c"].map(|text| put_beside(&address, text)));
    let siblings = replies.iter().map(|reply| match reply {
        ReplicaReply::Minted(minted) => minted.siblings,
        other => panic!("{other:?}"),
    });
    assert!(siblings.eq([1_u16, 2, 3]));
    assert_eq!(shown(&node.object(&address)), ["a", "b", "c"]);
}

// ---- rebuilding unreadable records, and reaping dead ones

fn rebuild(address: &Address, record: Option<Bytes>) -> WriteOperation {
    WriteOperation::Rebuild { view: view(address), store_key: address.store_key, record, ballot_base: 0 }
}

fn reap(address: &Address, digest: u128, clock: u64) -> WriteOperation {
    WriteOperation::Reap { view: view(address), store_key: address.store_key, digest, clock }
}

fn digest(node: &Node, address: &Address) -> u128 {
    record::verify(&address.store_key, &node.record(address).unwrap()).unwrap()
}

/// Flips a bit of the record under a key.
fn damage(node: &mut Node, address: &Address) {
    let mut record = node.record(address).unwrap().to_vec();
    let at = record.len() - 1;
    record[at] ^= 1;
    node.disk.records.insert(address.store_key, Bytes::from(record));
}

/// Other keys of the same partition.
fn neighbours(of: &Address) -> impl Iterator<Item = Address> {
    let place = view(of);
    (0..).map(|at| address(&format!("neighbour {at}"))).filter(move |other| view(other) == place)
}

fn counts(row: PartitionRow) -> (u64, u64, u128) {
    (row.records, row.deleted, row.sum)
}

#[test]
fn a_rebuilt_record_is_served_and_merged_again_under_a_new_actor() {
    let (address, mut node) = key_and_node();
    let before = node.mint(put(&address, "a")).dot.unwrap();
    damage(&mut node, &address);
    let mut peer = Node::new(2);
    let theirs = peer.mint(put(&address, "b")).record;
    // Straight from the scrub: no read or write has met the damage yet.
    assert_eq!(node.apply(rebuild(&address, Some(theirs.clone()))), ReplicaReply::Stored);
    assert_eq!(node.record(&address), Some(theirs));
    let after = node.mint(put(&address, "c"));
    assert_ne!(after.dot.unwrap().actor, before.actor);
    assert_eq!(shown(&node.object(&address)), ["c"]);
    assert_eq!(peer.merge(&address, &after.record), ReplicaReply::Stored);
    assert_eq!(shown(&peer.object(&address)), ["c"]);
}

#[test]
fn a_rebuild_takes_a_new_actor_before_anything_else_can_be_minted() {
    let address = address("k");
    let other = neighbours(&address).next().unwrap();
    let mut node = Node::new(1);
    let before = node.mint(put(&address, "a")).dot.unwrap();
    damage(&mut node, &address);
    let theirs = Node::new(2).mint(put(&address, "b")).record;
    node.apply(rebuild(&address, Some(theirs)));
    assert_ne!(node.mint(put(&other, "x")).dot.unwrap().actor, before.actor);
}

#[test]
fn rebuilding_what_can_be_read_merges_and_what_nobody_holds_removes_nothing() {
    let (address, mut node) = key_and_node();
    let actor = node.mint(put(&address, "a")).dot.unwrap().actor;
    let theirs = Node::new(2).mint(put(&address, "b")).record;
    assert_eq!(node.apply(rebuild(&address, Some(theirs))), ReplicaReply::Stored);
    assert_eq!(shown(&node.object(&address)), ["a", "b"]);
    assert_eq!(node.apply(rebuild(&address, None)), ReplicaReply::Stored);
    assert_eq!(shown(&node.object(&address)), ["a", "b"]);
    assert_eq!(node.row(&address).inexact, 0, "nothing was unknown");
    assert_eq!(node.mint(put(&address, "c")).dot.unwrap().actor, actor);
    let absent = crate::support::node::address("absent");
    assert_eq!(node.apply(rebuild(&absent, None)), ReplicaReply::Stored);
    assert_eq!(node.record(&absent), None);
}

#[test]
fn an_unreadable_record_that_no_other_owner_holds_is_removed() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "a"));
    damage(&mut node, &address);
    assert_eq!(node.apply(rebuild(&address, None)), ReplicaReply::Stored);
    assert_eq!(node.record(&address), None);
    node.recount(&address);
    assert_eq!(counts(node.row(&address)), (0, 0, 0));
    assert!(node.disk.has_true_trees());
}

#[test]
fn a_rebuild_from_a_damaged_or_a_foreign_record_is_refused() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "a"));
    damage(&mut node, &address);
    let stored = node.record(&address);
    let mut theirs = Node::new(2).mint(put(&address, "b")).record.to_vec();
    theirs[30] ^= 4;
    assert_eq!(refused(node.apply(rebuild(&address, Some(theirs.into())))), ErrorCode::InvalidRequest);
    let other = crate::support::node::address("other");
    let names = Address { store_key: address.store_key, ..other };
    let foreign = record::encode(&names, &Node::new(2).object(&address));
    assert_eq!(refused(node.apply(rebuild(&address, Some(foreign.into())))), ErrorCode::InvalidRequest);
    assert_eq!(node.record(&address), stored);
}

#[test]
fn after_rebuilds_the_tree_is_right_at_once_and_the_row_says_what_it_does_not_know() {
    let (address, mut node) = key_and_node();
    let others: Vec<Address> = neighbours(&address).take(40).collect();
    for other in &others {
        node.mint(put(other, "v"));
    }
    let victims = &others[..3];
    for (at, victim) in victims.iter().enumerate() {
        damage(&mut node, victim);
        let theirs = Node::new(2).mint(delete(victim)).record;
        assert_eq!(node.apply(rebuild(victim, Some(theirs))), ReplicaReply::Stored);
        assert!(node.disk.has_true_trees());
        assert_eq!((node.row(&address).records, node.row(&address).inexact), (40, at as u64 + 1));
    }
    let unsure = node.row(&address);
    node.recount(&address);
    let sure = node.row(&address);
    assert_eq!((sure.records, sure.deleted, sure.inexact), (40, 3, 0));
    assert_ne!(sure.sum, unsure.sum);
}

#[test]
fn a_row_is_not_corrected_by_a_count_that_misses_records() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "v"));
    let row = node.row(&address);
    let mut transaction = node.disk.begin();
    let mut batch = node.replica.begin();
    let view = view(&address);
    let nothing = dynamo::replica::PartitionCounts::default();
    assert_eq!(batch.recounted(&mut transaction, view.prefix, view.bits, &nothing), Ok(false));
    let Ok(staged) = batch.stage(&mut transaction);
    let changes = transaction.finish();
    node.disk.apply(&changes);
    staged.committed();
    assert_eq!(node.row(&address), row);
}

#[test]
fn reaping_removes_exactly_the_tombstone_that_was_looked_at() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "a"));
    node.mint(delete(&address));
    let old = digest(&node, &address);
    node.mint(delete(&address));
    assert_eq!(refused(node.apply(reap(&address, old, 0))), ErrorCode::InvalidRequest, "it has changed since");
    let dot = node.object(&address).versions[0].dot;
    assert_eq!(node.apply(reap(&address, digest(&node, &address), 0)), ReplicaReply::Stored);
    assert_eq!(node.record(&address), None);
    assert_eq!(counts(node.row(&address)), (0, 0, 0));
    assert!(node.disk.has_true_trees());
    assert_eq!(node.apply(reap(&address, old, 0)), ReplicaReply::Stored, "a repetition");
    assert_eq!(node.mint(put(&address, "b")).dot, Some(Dot { seq: dot.seq + 1, ..dot }), "the actor is kept");
}

#[test]
fn reaping_does_not_grow_the_contexts_of_other_keys() {
    let (address, mut node) = key_and_node();
    let live = neighbours(&address).next().unwrap();
    for _ in 0..4 {
        node.mint(delete(&address));
        assert_eq!(node.apply(reap(&address, digest(&node, &address), 0)), ReplicaReply::Stored);
        node.mint(put(&live, "v"));
    }
    assert_eq!(node.object(&live).context.len(), 1);
}

#[test]
fn a_context_or_a_tombstone_from_before_a_reap_does_not_cover_a_later_write() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "deleted"));
    let tombstone = node.mint(delete(&address)).record;
    let seen = node.object(&address).seen();
    assert_eq!(node.apply(reap(&address, digest(&node, &address), 0)), ReplicaReply::Stored);
    node.mint(put(&address, "new"));
    node.merge(&address, &tombstone);
    node.mint(put_over(&address, "late", &seen));
    assert_eq!(shown(&node.object(&address)), ["late", "new"]);
}

#[test]
fn what_acceptors_have_promised_outlives_their_records() {
    let (address, mut node) = key_and_node();
    let ballot = Ballot::default().next(7);
    let vote = |proposal: &Object| {
        let record = Bytes::from(record::encode(&address, proposal));
        WriteOperation::Vote { view: view(&address), store_key: address.store_key, record }
    };
    let promised = |reply| {
        let ReplicaReply::Record(record) = reply else { panic!("no record: {reply:?}") };
        record::decode_of(&address, &record).unwrap().register.unwrap().promised
    };
    assert_eq!(promised(node.apply(vote(&Object::prepare(ballot)))), ballot);
    let open = refused(node.apply(reap(&address, digest(&node, &address), u64::MAX)));
    assert_eq!(open, ErrorCode::InvalidRequest, "its proposer may go on");
    let dot = ballot.dot();
    let version = Version { dot, op_id: OpId::NONE, clock: 9 << 16, expires: 0, content: Content::Tombstone };
    let register = Register { promised: ballot.next(7), ..Register::default() };
    let deleted = Object::register_of(Some(version), register);
    assert_eq!(node.apply(vote(&deleted)), ReplicaReply::Stored);
    assert_eq!(node.apply(reap(&address, digest(&node, &address), u64::MAX)), ReplicaReply::Stored);
    assert_eq!((node.record(&address), counts(node.row(&address))), (None, (0, 0, 0)));
    node.restart(9);
    for old in [Object::prepare(ballot), deleted] {
        assert!(promised(node.apply(vote(&old))) > ballot.next(7), "it comes too late");
        assert_eq!(node.record(&address), None, "a refusal stores nothing");
    }
    let next = ballot.next(7).next(7).next(7);
    let ReplicaReply::Record(shown) = node.apply(vote(&Object::prepare(next))) else { panic!("no promise") };
    let shown = record::decode_of(&address, &shown).unwrap();
    assert_eq!(shown.register.as_ref().unwrap().promised, next);
    assert!(shown.versions[0].clock > 9 << 16 && shown.value_at(0).is_none(), "the next value has a later clock");
}

#[test]
fn a_live_version_is_not_reaped_and_an_expired_one_only_by_the_clock_that_is_given() {
    let (address, mut node) = key_and_node();
    node.mint(put(&address, "a"));
    assert_eq!(refused(node.apply(reap(&address, digest(&node, &address), u64::MAX))), ErrorCode::InvalidRequest);
    let expires = hlc::clock_of(5_000);
    let expiring = Write { expires, ..write(value("b"), MintBasis::Local) };
    node.mint(mint(&address, expiring));
    let digest = digest(&node, &address);
    for clock in [0, expires - 1] {
        assert_eq!(refused(node.apply(reap(&address, digest, clock))), ErrorCode::InvalidRequest);
    }
    assert_eq!(node.apply(reap(&address, digest, expires)), ReplicaReply::Stored);
    assert_eq!(node.record(&address), None);
    assert_eq!(counts(node.row(&address)), (0, 0, 0));
}

#[test]
fn an_aborted_rebuild_or_reap_leaves_row_and_tree_as_they_were() {
    let (address, mut node) = key_and_node();
    node.mint(delete(&address));
    let row = node.row(&address);
    let digest = digest(&node, &address);
    let mut transaction = node.disk.begin();
    let mut batch = node.replica.begin();
    let Ok(_) = batch.apply(&mut transaction, reap(&address, digest, 0));
    let Ok(staged) = batch.stage(&mut transaction);
    drop(staged);
    drop(transaction);
    assert!(node.record(&address).is_some());
    assert_eq!(node.row(&address), row);
    assert!(node.disk.has_true_trees());
    node.mint(put(&address, "x"));
    assert_eq!(node.row(&address).records, 1);
}

#[test]
fn a_hidden_value_does_not_return_from_an_owner_that_missed_its_removal() {
    let (address, mut node, mut peer) = (address("k"), Node::new(1), Node::new(2));
    node.merge(&address, &stamped(&address, 1));
    assert_eq!(refused(node.apply(reap(&address, !digest(&node, &address), 2))), ErrorCode::InvalidRequest);
    node.merge(&address, &peer.mint(delete(&address)).record);
    assert_eq!(shown(&node.object(&address)), ["theirs"]);
    let original = node.record(&address).unwrap();
    assert_eq!(node.apply(reap(&address, !digest(&node, &address), 2)), ReplicaReply::Stored);
    node.merge(&address, &original);
    assert_eq!(node.object(&address).live().count(), 0);
    assert_eq!(node.apply(reap(&address, digest(&node, &address), 2)), ReplicaReply::Stored);
    assert_eq!(node.record(&address), None);
}
