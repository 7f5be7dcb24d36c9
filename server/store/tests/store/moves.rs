//! Tests for partitions that move to a store, leave it, return and are split. They check the partition metadata (rows),
//! record counts and Merkle trees afterwards, including after a clean restart or a kill.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    ident::StoreKey,
    layout::{Layout, NodeIndex, View, spans::Span, spans::Spans},
    merkle,
    peer::{MoveAnswer, PartitionStatus, TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
    record,
    replica::{MergeKind, MoveOperation, Refusal, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    ring::Ring,
};
use store::{Store, StoreConfig};

use crate::{
    damage::copy_directory,
    support::{Worker, address, config, is_stored, put},
};

const ME: NodeIndex = NodeIndex(0);
const OTHER: u16 = 1;

/// The same number of partition bits as the operations in `support` use.
const BITS: u8 = crate::support::BITS;

/// Builds a ring layout of two nodes with replication factor 1, in which this node owns the partitions that `is_mine`
/// selects.
fn layout(before: Option<&Layout>, bits: u8, is_mine: impl Fn(u32) -> bool, is_settled: bool) -> Layout {
    let epoch = before.map_or(1, |before| before.epoch + 1);
    let slots: Vec<u16> = (0..1 << bits).map(|prefix| if is_mine(prefix) { ME.0 } else { OTHER }).collect();
    let spans = (0..1_u32 << bits).map(|prefix| {
        let Some(before) = before else { return Span::stable(1) };
        let parent = prefix >> (bits - before.partition_bits);
        let span = before.spans.of(parent);
        let is_same = before.slots[parent as usize] == slots[prefix as usize];
        let since = if is_same { span.since } else { epoch };
        Span { since, oldest: if is_settled { span.since } else { span.oldest } }
    });
    Layout {
        epoch,
        parent_hash: before.map_or([0; 16], Layout::hash),
        spans: Spans::from_partitions(spans.collect::<Vec<_>>()),
        slots,
        ..Layout::round_robin(2, bits, 1)
    }
}

/// A ring in which this node owns everything.
fn whole() -> Ring {
    Ring::new(Arc::new(layout(None, BITS, |_| true, true)))
}

/// Returns `ring` with one more layout appended.
fn then(ring: &Ring, bits: u8, is_mine: impl Fn(u32) -> bool) -> Ring {
    let mut ring = ring.clone();
    ring.push(Arc::new(layout(Some(ring.newest()), bits, is_mine, true))).unwrap();
    ring
}

fn open(config: &StoreConfig, ring: &Ring) -> Store {
    let store = Store::open(config).unwrap();
    store.adopt(ring, ME).unwrap();
    store
}

fn fill(store: &Store, keys: std::ops::Range<u32>) {
    let keys: Vec<u32> = keys.collect();
    for some in keys.chunks(1_000) {
        let puts = some.iter().map(|key| put(&format!("key {key}"), format!("value {key}"))).collect();
        assert!(Worker::new(store).run(puts).iter().all(is_stored));
    }
}

fn taken(store: &Store, operation: MoveOperation) -> (PartitionStatus, bool) {
    match Worker::new(store).one(WriteOperation::Move(operation)) {
        ReplicaReply::Moved { status, more } => (status, more),
        other => panic!("{operation:?}: {other:?}"),
    }
}

/// Rows, trees and records agree, and all of the records are in rows of `bits` bits.
fn assert_sound(store: &Store, bits: u8, records: u64, context: &str) {
    let statuses = store.partition_statuses();
    assert!(statuses.iter().all(|status| status.view.bits == bits), "{context}");
    let mut all = 0;
    for PartitionStatus { view, .. } in statuses {
        let mut expected = TreeSum::default();
        let mut after = None;
        loop {
            let chunk = store.snapshot().scan(view.prefix, bits, after).unwrap();
            for (key, record) in &chunk.records {
                expected.count += 1;
                expected.sum = expected.sum.wrapping_add(merkle::term(key, record::verify(key, record).unwrap()));
            }
            match chunk.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        let status = store.partition_status(bits, view.prefix).unwrap();
        assert_eq!(status.records, expected.count, "{context}: {status:?}");
        if !status.is_moved {
            let path = TreePath::of_partition(view.prefix, bits);
            let sum = store.handle_tree_request(&TreeRequest { view, path, ask: TreeQuery::Sum });
            assert_eq!(sum, TreeAnswer::Sum(expected), "{context}: {status:?}");
        }
        all += expected.count;
    }
    assert_eq!(all, records, "{context}");
    let report = store.verify();
    assert!(report.is_sound() && report.partitions_inexact == 0, "{context}: {report:?}");
}

#[test]
fn a_partition_goes_is_deleted_in_pieces_and_comes_back_as_a_learners() {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: Some(2), ..config(directory.path()) };
    let ring = whole();
    let store = open(&config, &ring);
    fill(&store, 0..2_000);
    let lost = 5;
    let left = 2_000 - store.partition_status(BITS, lost).unwrap().records;
    let without = then(&ring, BITS, |prefix| prefix != lost);
    store.adopt(&without, ME).unwrap();
    // The layout alone deletes nothing and makes nothing active.
    let before = View { prefix: lost, bits: BITS, lo: 1, hi: 1 };
    assert_eq!(store.partition_status(BITS, lost).unwrap().view, before);
    let fenced = View { hi: 2, ..before };
    let away = View { lo: 2, hi: 2, ..before };
    assert!(!taken(&store, MoveOperation::Adopt { view: fenced }).0.is_moved);
    let early = MoveOperation::Drop { view: fenced, records_max: 7 };
    assert!(matches!(Worker::new(&store).one(WriteOperation::Move(early)), ReplicaReply::Failed(_)));
    taken(&store, MoveOperation::Adopt { view: away });
    // Some of it, and then the process ends.
    assert!(taken(&store, MoveOperation::Drop { view: away, records_max: 7 }).1);
    drop(store);
    let store = open(&config, &without);
    while taken(&store, MoveOperation::Drop { view: away, records_max: 7 }).1 {}
    assert_sound(&store, BITS, left, "dropped");
    drop(store);
    let store = open(&config, &without);
    assert_sound(&store, BITS, left, "dropped and opened again");
    let status = store.partition_status(BITS, lost).unwrap();
    assert_eq!((status.view, status.is_moved, status.records), (away, true, 0));
    let key =
        (0..).map(|key| address(&format!("key {key}")).store_key).find(|key| key.id().prefix(BITS) == lost).unwrap();
    for view in [before, away] {
        let read = ReplicaRequest { view, store_key: key, action: ReplicaAction::Read };
        assert_eq!(store.snapshot().read(&read), ReplicaReply::Stale(away));
    }
    assert!(
        matches!(store.read_range(&away, None, 1_000), MoveAnswer::Failed(_)),
        "nobody copies from who has nothing"
    );
    // It comes back: merges are taken in again, and what it was FULL of is forgotten.
    let back = then(&without, BITS, |_| true);
    store.adopt(&back, ME).unwrap();
    let status = store.partition_status(BITS, lost).unwrap();
    assert_eq!((status.view, status.is_moved, status.full_epoch), (away, false, 0));
    let record = dynamo_record(&store);
    let merge = WriteOperation::Merge { view: away, store_key: record.0, record: record.1, kind: MergeKind::Repair };
    if record.0.id().prefix(BITS) == lost {
        assert!(is_stored(&Worker::new(&store).one(merge)));
    }
    let full = View { hi: 3, ..away };
    taken(&store, MoveOperation::Adopt { view: full });
    assert_eq!(taken(&store, MoveOperation::Fill { view: full, epoch: full.hi }).0.full_epoch, 3);
    drop(store);
    assert_eq!(open(&config, &back).partition_status(BITS, lost).unwrap().full_epoch, 3);
}

/// Any record of the store.
fn dynamo_record(store: &Store) -> (StoreKey, bytes::Bytes) {
    store.snapshot().scan(0, 0, None).unwrap().records.remove(0)
}

#[test]
fn a_split_counts_exactly_keeps_what_rows_know_and_survives_being_opened_again() {
    for shards in [1, 2] {
        let directory = tempfile::tempdir().unwrap();
        let config = StoreConfig { shards: Some(shards), ..config(directory.path()) };
        let ring = whole();
        let store = open(&config, &ring);
        fill(&store, 0..20_000);
        let fenced = View { prefix: 9, bits: BITS, lo: 1, hi: 2 };
        let moving = then(&ring, BITS, |prefix| prefix != 9);
        store.adopt(&moving, ME).unwrap();
        taken(&store, MoveOperation::Adopt { view: fenced });
        let feed = store.view_feed();
        let doubled = then(&moving, BITS + 2, |prefix| prefix >> 2 != 9);
        let began = Instant::now();
        let statuses = store.adopt(&doubled, ME).unwrap();
        println!("20,000 records were split in {:?}, {shards} shards", began.elapsed());
        assert_eq!(statuses.len(), 1 << (BITS + 2));
        for status in &statuses {
            let (lo, hi) = if status.view.prefix >> 2 == 9 { (2, 2) } else { (1, 1) };
            assert_eq!((status.view.lo, status.view.hi), (lo, hi), "{status:?}");
        }
        assert_sound(&store, BITS + 2, 20_000, "split");
        let mut views = Vec::new();
        feed.drain(&mut views);
        assert!(statuses.iter().all(|status| views.contains(&status.view)), "every child's view was told");
        // A sender that does not know of the split receives a child's view; one that knows of a further split finds
        // this node behind.
        let store_key = address("key 1").store_key;
        let parent = View { prefix: store_key.id().prefix(BITS), bits: BITS, lo: 1, hi: 1 };
        assert!(matches!(store.check(&parent, &store_key), Err(Refusal::Stale(child)) if child.bits == BITS + 2));
        let grandchild = View { prefix: store_key.id().prefix(BITS + 3), bits: BITS + 3, ..parent };
        assert!(matches!(store.check(&grandchild, &store_key), Err(Refusal::Behind(_))));
        assert!(matches!(Worker::new(&store).one(put("key 1", "v")), ReplicaReply::Stale(_)));
        drop(store);
        let store = open(&config, &doubled);
        assert_sound(&store, BITS + 2, 20_000, "opened again");
        drop(store);
        // Check again without a graceful shutdown, using exactly the files that the split left.
        assert_sound(&open(&config, &doubled), BITS + 2, 20_000, "and again");
    }
}

#[test]
fn a_split_that_was_just_committed_survives_the_loss_of_everything_behind_it() {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: Some(1), ..config(directory.path()) };
    let ring = whole();
    let store = open(&config, &ring);
    fill(&store, 0..5_000);
    // No checkpoint changes the files while they are copied: one begins some seconds after a write.
    assert!(store.verify().is_sound());
    let before = tempfile::tempdir().unwrap();
    copy_directory(directory.path(), before.path());
    let doubled = then(&ring, BITS + 1, |_| true);
    store.adopt(&doubled, ME).unwrap();
    let after = tempfile::tempdir().unwrap();
    copy_directory(directory.path(), after.path());
    drop(store);
    // Right before it all rows are parents', and right behind it all are children's; a store that was killed goes on from either.
    for (files, bits) in [(before.path(), BITS), (after.path(), BITS + 1)] {
        let store = Store::open(&StoreConfig { directory: files.to_owned(), ..config.clone() }).unwrap();
        assert!(store.partition_statuses().iter().all(|status| status.view.bits == bits));
        assert_sound(&store, bits, 5_000, "as it was left");
        store.adopt(&doubled, ME).unwrap();
        assert_sound(&store, BITS + 1, 5_000, "adopted");
    }
}

#[test]
fn a_ranges_pages_bring_every_record_once_and_no_page_is_longer_than_was_asked_for() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&StoreConfig { shards: Some(2), ..config(directory.path()) }, &whole());
    fill(&store, 0..3_000);
    // Of more bits or fewer than the rows have, because a copy rests on no view.
    for bits in [BITS - 2, BITS, BITS + 2] {
        let view = View { prefix: 1, bits, lo: 7, hi: 9 };
        let mut expected = Vec::new();
        let mut from = None;
        loop {
            let chunk = store.snapshot().scan(1, bits, from).unwrap();
            expected.extend(chunk.records);
            from = chunk.next;
            if from.is_none() {
                break;
            }
        }
        let (mut found, mut after, mut pages) = (Vec::new(), None, 0);
        loop {
            let MoveAnswer::Range { records, more } = store.read_range(&view, after, 500) else { panic!("no records") };
            assert!(records.iter().map(|(_, record)| record.len()).sum::<usize>() <= 500);
            after = records.last().map(|(key, _)| *key);
            found.extend(records);
            pages += 1;
            if !more {
                break;
            }
        }
        assert!(found == expected && pages > 1, "{bits} bits: {} of {} in {pages} pages", found.len(), expected.len());
    }
    let MoveAnswer::Range { records, more: true } =
        store.read_range(&View { prefix: 1, bits: BITS, lo: 1, hi: 1 }, None, 1)
    else {
        panic!("a record that is longer alone comes alone")
    };
    assert_eq!(records.len(), 1);
}

#[test]
fn every_change_of_a_view_reaches_every_feed() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&StoreConfig { shards: Some(2), ..config(directory.path()) }, &whole());
    let feeds = [store.view_feed(), store.view_feed()];
    let mut views = Vec::new();
    for feed in &feeds {
        views.clear();
        feed.drain(&mut views);
        assert_eq!(views.len(), 1 << BITS, "all rows at first");
    }
    let view = View { prefix: 40, bits: BITS, lo: 1, hi: 4 };
    taken(&store, MoveOperation::Adopt { view });
    taken(&store, MoveOperation::Copied { view, below: 77 });
    let newer = View { lo: 4, hi: 5, ..view };
    taken(&store, MoveOperation::Adopt { view: newer });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    for feed in &feeds {
        views.clear();
        let arrived = async { tokio::time::timeout(Duration::from_secs(600), feed.arrived()).await };
        runtime.block_on(arrived).expect("the feed wakes its owner");
        feed.drain(&mut views);
        assert_eq!(views, [newer], "the newest view of what changed, and nothing else");
    }
}

#[test]
fn a_full_store_follows_its_ring_and_still_deletes() {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { max_bytes: Some(2 << 20), shards: Some(1), ..config(directory.path()) };
    let store = open(&config, &whole());
    let stored = crate::full::fill(&store, 0);
    store.adopt(&then(&whole(), BITS + 1, |_| true), ME).unwrap();
    let mut delete = crate::support::delete(&format!("filler {}", stored[0]));
    let WriteOperation::Mint { view, address, .. } = &mut delete else { panic!("not a mint") };
    *view = store.partition_status(BITS + 1, address.store_key.id().prefix(BITS + 1)).unwrap().view;
    assert!(is_stored(&Worker::new(&store).one(delete)));
    assert_sound(&store, BITS + 1, stored.len() as u64, "full");
}
