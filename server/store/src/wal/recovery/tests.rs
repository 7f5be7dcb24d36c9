//! Tests for startup after a crash, with partial checkpoints, lowered limits and corruption. Each deliberate recovery
//! bug must fail one of these tests.

use std::{
    cell::Cell,
    fs,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use journal::{Journal, JournalError, Position};
use tempfile::TempDir;

use super::{FOLDER, REPLAYED_OVERLAYS_MAX, ReplayLimits, open, open_with, settings};
use crate::{
    api::store::Store,
    disk::health::{DAMAGE_MARKER, Health},
    format::changeset::Changeset,
    lmdb::{compression::tests::pages, pages::Pages, schema::RECORDS, space::Space, tables::Tables},
    tests::{self, address, assert_trees, put, replace_stored},
    wal::{
        commit_log::{self, CommitLog, MANUAL_CHECKPOINTS},
        read_view::View,
        shared_tables::SharedTables,
    },
};

const IDENTITY: [u8; 16] = [5; 16];
const KEYS: u8 = 12;
const VALUE_BYTES: usize = 4_000;
const OVERLAY_BYTES: u64 = KEYS as u64 * (1 + VALUE_BYTES as u64);

/// Opens a store without timed checkpoints, which would empty its journal if the test stalled.
fn open_store(directory: &Path) -> Store {
    MANUAL_CHECKPOINTS.set(true);
    let store = tests::open(directory);
    MANUAL_CHECKPOINTS.set(false);
    store
}

/// A store with 40 keys in its tables, and 20 overwrites and 20 new keys in its journal.
fn written() -> (TempDir, Store) {
    let directory = tempfile::tempdir().unwrap();
    let store = open_store(directory.path());
    put(&store, 0..40, 40);
    store.shard(0).queue.wait_for_checkpoint();
    put(&store, 20..60, 40);
    (directory, store)
}

/// Simulates a crash after this many transactions of a checkpoint.
fn crash(store: Store, transactions: usize) {
    store.shard(0).tables.parts_until_failure.store(transactions, Ordering::Relaxed);
    store.shard(0).queue.wait_for_checkpoint();
    assert!(matches!(store.status().shards[0].health, Health::Failed(_)));
}

fn last_transaction(store: &Store) -> usize {
    store.shard(0).tables.current().env.info().last_txn_id
}

#[test]
fn a_store_serves_before_any_transaction_however_often_its_checkpoint_is_interrupted() {
    let (directory, mut store) = written();
    // These counts interrupt the checkpoint in the change log, in the partition metadata and in the records.
    for (keys, transactions) in (60..).zip([0, 1, 8, 28]) {
        let expected = last_transaction(&store) + transactions;
        crash(store, transactions);
        store = open_store(directory.path());
        assert_eq!(last_transaction(&store), expected);
        assert!(store.status().is_sound() && store.was_unclean());
        assert_eq!(store.status().records(), keys);
        assert_trees(&store, "recovering");
        put(&store, keys..keys + 1, 1);
    }
    let report = store.verify();
    assert!(report.is_sound() && report.sound == 64, "{report:?}");
}

#[test]
fn a_shutdown_marks_the_journals_of_shards_and_hints_unless_they_have_failed() {
    let (directory, store) = written();
    let is_marked = |part: &str| {
        let journal = directory.path().join("data").join(part).join(FOLDER);
        fs::read(journal.join("segment-0000000000000000")).unwrap().chunks(8).any(|word| word == b"log ends")
    };
    crash(store, 0);
    assert!(!is_marked("shard-0"));
    drop(open_store(directory.path()));
    assert!(is_marked("shard-0") && is_marked("hints"));
}

#[test]
fn a_wrong_record_count_is_found_after_the_first_checkpoint() {
    let (directory, store) = written();
    replace_stored(&store, &address(3).store_key, None);
    crash(store, 0);
    let store = open_store(directory.path());
    store.shard(0).queue.wait_for_checkpoint();
    assert!(matches!(&store.status().shards[0].health, Health::Damaged(what) if what.contains("counts 60 records")));
}

#[test]
fn a_shard_with_a_damage_marker_is_verified_only_after_its_checkpoint() {
    let (directory, store) = written();
    crash(store, 8);
    let marker = directory.path().join("data/shard-0").join(DAMAGE_MARKER);
    fs::write(&marker, "earlier").unwrap();
    let store = open_store(directory.path());
    assert!(store.status().is_sound() && !store.shard(0).tables.is_recovering() && !marker.exists());
}

#[test]
fn a_salvage_includes_the_journal_and_does_not_replay_it_again() {
    let (directory, store) = written();
    crash(store, 8);
    pages::damage(&directory.path().join("data/shard-0/data.mdb"), pages::Kind::FreeList, pages::Harm::Zeros);
    let store = open_store(directory.path());
    assert!(store.status().is_sound() && !store.shard(0).tables.is_recovering());
    assert_eq!(store.verify().sound, 60);
}

fn value(key: u8, round: u8) -> Bytes {
    [vec![key; VALUE_BYTES - 1], vec![round]].concat().into()
}

/// Empty tables whose journal has three rounds of values for all keys, the later ones as deltas.
fn journaled() -> (TempDir, Tables) {
    let directory = tempfile::tempdir().unwrap();
    let tables = Tables::create(directory.path(), 64 << 20).unwrap();
    commit_log::create(&tables, IDENTITY).unwrap();
    let (mut journal, mut all) = (open(&tables, IDENTITY, ReplayLimits::NONE).unwrap().journal, Changeset::default());
    for (round, key) in (0..3).flat_map(|round| (0..KEYS).map(move |key| (round, key))) {
        let mut changes = Changeset::default();
        changes.put(RECORDS, [key][..].into(), Some(value(key, round)));
        journal.append_durably(&changes.encode(&all)).unwrap();
        all.extend(changes);
    }
    assert!(journal.retained_bytes() < 2 * OVERLAY_BYTES);
    (directory, tables)
}

fn assert_replayed_into_tables(tables: &Tables, limits: ReplayLimits) {
    assert!(open(tables, IDENTITY, limits).unwrap().unstored.is_empty());
    let view = View::without_overlays(tables).unwrap();
    for key in 0..KEYS {
        assert!(view.get(RECORDS, &[key]).unwrap().unwrap().into_bytes() == value(key, 2), "key {key}");
    }
    assert_eq!(open(tables, IDENTITY, ReplayLimits::NONE).unwrap().journal.retained_bytes(), 0);
}

#[test]
fn a_journal_just_beyond_the_memory_limit_goes_to_the_tables() {
    let (_directory, tables) = journaled();
    let limits = ReplayLimits { overlay_bytes: OVERLAY_BYTES / REPLAYED_OVERLAYS_MAX, ..ReplayLimits::NONE };
    assert_eq!(open(&tables, IDENTITY, limits).unwrap().unstored.bytes() as u64, OVERLAY_BYTES);
    assert_replayed_into_tables(&tables, ReplayLimits { overlay_bytes: limits.overlay_bytes - 1, ..limits });
}

#[test]
fn a_replay_in_batches_holds_few_values_and_survives_an_interruption() {
    let (directory, tables) = journaled();
    let limits = ReplayLimits { overlay_bytes: VALUE_BYTES as u64, ..ReplayLimits::NONE };
    interrupt_second_pass(directory.path(), &tables, limits, 10);
    assert_eq!(Pages::mapped(&tables).unwrap().table(RECORDS).unwrap().entries, 9);
    interrupt_second_pass(directory.path(), &tables, limits, 20);
    assert_replayed_into_tables(&tables, limits);
}

fn interrupt_second_pass(directory: &Path, tables: &Tables, limits: ReplayLimits, records: usize) {
    let is_second = Cell::new(false);
    let opened = open_with(tables, limits, |from: Position, visit| {
        let mut count = 0;
        let journal = Journal::open(&directory.join(FOLDER), &settings(IDENTITY), from, |end, record| {
            count += 1;
            if !is_second.get() || count <= records {
                visit(end, record);
            }
        });
        if is_second.replace(true) { Err(JournalError::Stopped("killed".to_owned())) } else { journal }
    });
    assert!(opened.is_err_and(|error| error.to_string().contains("killed")));
}

#[test]
fn a_checkpoint_that_might_not_fit_is_not_deferred() {
    let (_directory, tables) = journaled();
    assert_replayed_into_tables(&tables, ReplayLimits { file_bytes: OVERLAY_BYTES, ..ReplayLimits::NONE });
}

#[test]
fn the_replayed_overlay_counts_as_used_space() {
    let (_directory, tables) = journaled();
    let recovered = open(&tables, IDENTITY, ReplayLimits::NONE).unwrap();
    let space = Space::new(Arc::clone(&tables.file), None, 1);
    let stored_bytes = space.measure(&tables).unwrap().live_bytes;
    let tables = Arc::new(SharedTables::new(tables));
    tables.overlays.restore(recovered.unstored);
    let log = CommitLog::new("test".to_owned(), tables, recovered.journal).unwrap();
    assert_eq!(log.measure(&space).unwrap().live_bytes, stored_bytes + OVERLAY_BYTES);
}
