//! Store tests that need access to its internals, mostly to modify the LMDB tables without the store's knowledge.

use std::{
    fs, iter,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    ident::{NodeId, OpId, StoreKey},
    layout::View,
    merkle,
    operation::Address,
    peer::{TreeAnswer, TreePath, TreeQuery, TreeRequest, TreeSum},
    record,
    replica::{MintBasis, ReplicaReply, Write, WriteOperation},
    version::Content,
};

use crate::{
    api::store::Store,
    config::StoreConfig,
    disk::health::Health,
    error::OpenError,
    group_commit::{
        completion::{CompletionQueue, Progress},
        queue::Submission,
    },
    limits::MAP_BYTES,
    lmdb::{
        guard,
        packing_writer::RecordChanges,
        schema::{METADATA, RECORDS, Table},
        tables::Tables,
        traits::Journalled,
    },
};

pub(crate) const BITS: u8 = 6;
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn config(directory: &Path) -> StoreConfig {
    StoreConfig {
        initial_layout: Some(Vec::new()),
        shards: Some(1),
        is_filesystem_forced: true,
        ..StoreConfig::new(directory, 1, NodeId(1))
    }
}

pub(crate) fn open(directory: &Path) -> Store {
    let store = Store::open(&config(directory)).unwrap();
    store.create_partitions((0..1 << BITS).map(view)).unwrap();
    store
}

pub(crate) fn view(prefix: u32) -> View {
    View { prefix, bits: BITS, lo: 1, hi: 1 }
}

pub(crate) fn address(number: u64) -> Address {
    Address::new(Bytes::from_static(b"default"), Bytes::from(format!("inside {number}")))
}

/// Puts a value under each key, in batches, and waits until all are durable.
pub(crate) fn put(store: &Store, numbers: std::ops::Range<u64>, at_once: usize) {
    put_content(store, numbers, at_once, &Content::Value { bytes: Bytes::from_static(b"v"), hash: 1 });
}

pub(crate) fn put_content(store: &Store, numbers: std::ops::Range<u64>, at_once: usize, content: &Content) {
    let queue = CompletionQueue::new();
    for some in numbers.collect::<Vec<_>>().chunks(at_once) {
        let submissions = some.iter().map(|number| {
            let (address, content) = (address(*number), content.clone());
            let (basis, view) = (MintBasis::Local, view(address.store_key.id().prefix(BITS)));
            let write = Write {
                content,
                basis,
                op_id: OpId::NONE,
                seen_clock: 0,
                wall_ms: 1,
                expires: 0,
                rule: Default::default(),
                update: None,
                fencing: Default::default(),
            };
            Submission { token: Some(*number), operation: WriteOperation::Mint { view, address, write } }
        });
        store.submit(0, &queue, submissions.collect()).unwrap();
        let (began, mut ended, mut arrived) = (Instant::now(), 0, Vec::new());
        while ended < some.len() {
            assert!(began.elapsed() < TEST_TIMEOUT);
            queue.drain(&mut arrived);
            for completion in arrived.drain(..) {
                match completion.progress {
                    Progress::Minted(_) => {}
                    Progress::Finished(ReplicaReply::Minted(_)) => ended += 1,
                    Progress::Finished(other) => panic!("{other:?}"),
                }
            }
            thread::yield_now();
        }
    }
}

fn sum(store: &Store, prefix: u32) -> TreeAnswer {
    store.handle_tree_request(&TreeRequest {
        view: view(prefix),
        path: TreePath::of_partition(prefix, BITS),
        ask: TreeQuery::Sum,
    })
}

/// Asserts that the Merkle trees match what the records alone imply.
pub(crate) fn assert_trees(store: &Store, context: &str) {
    for prefix in 0..1 << BITS {
        let mut expected = TreeSum::default();
        let mut after = None;
        loop {
            let chunk = store.snapshot().scan(prefix, BITS, after).unwrap();
            for (key, record) in &chunk.records {
                let digest = record::verify(key, record).unwrap();
                expected.count += 1;
                expected.sum = expected.sum.wrapping_add(merkle::term(key, digest));
            }
            match chunk.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        assert_eq!(sum(store, prefix), TreeAnswer::Sum(expected), "{context}: partition {prefix}");
    }
}

fn shard_path(directory: &Path) -> PathBuf {
    directory.join("data/shard-0")
}

/// Modifies the tables of a closed store.
fn behind(directory: &Path, change: impl FnOnce(&Tables, &mut heed::RwTxn<'_>)) {
    let tables = Tables::open(&shard_path(directory), MAP_BYTES).unwrap();
    let mut transaction = tables.env.write_txn().unwrap();
    change(&tables, &mut transaction);
    transaction.commit().unwrap();
}

/// Changes a record in the tables alone.
pub(crate) fn replace_stored(store: &Store, key: &StoreKey, record: Option<&[u8]>) {
    let tables: &Tables = &store.shard(0).tables.current();
    let (mut transaction, mut records) = (tables.env.write_txn().unwrap(), RecordChanges::default());
    records.add(tables, &mut transaction, &key.0, record).unwrap();
    records.finish(tables, &mut transaction).unwrap();
    transaction.commit().unwrap();
}

fn entries(table: &Table, transaction: &heed::RoTxn<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
    table
        .iter(transaction)
        .unwrap()
        .map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec())).unwrap())
        .collect()
}

#[test]
fn a_key_that_a_page_lost_is_missed() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, 0..3_000, 500);
    let lost = address(77).store_key;
    let prefix = lost.id().prefix(BITS);
    // While the store is open, because opening compares the counts of all tables.
    store.shard(0).queue.wait_for_checkpoint();
    replace_stored(&store, &lost, None);
    let scrub = |prefix| {
        let (mut is_missing, mut after) = (false, None);
        loop {
            let step = store.scrub_partition(prefix, BITS, after).unwrap();
            is_missing |= step.is_missing;
            match step.next {
                Some(next) => after = Some(next),
                None => return is_missing,
            }
        }
    };
    assert!(!scrub(prefix ^ 1));
    assert!(store.status().is_sound());
    assert!(scrub(prefix));
    assert!(matches!(&store.status().shards[0].health, Health::Damaged(what) if what.contains("missing")));
    assert!(matches!(sum(&store, prefix), TreeAnswer::Failed(_)));
}

#[test]
fn an_older_record_in_the_place_of_a_newer_one_is_missed() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, 0..100, 100);
    let key = address(5).store_key;
    store.shard(0).queue.wait_for_checkpoint();
    let old = store.shard(0).tables.view().unwrap().get(RECORDS, &key.0).unwrap().unwrap().to_vec();
    put(&store, 5..6, 1);
    store.shard(0).queue.wait_for_checkpoint();
    // Every checksum is right, and the count too: only the sums show it.
    replace_stored(&store, &key, Some(&old));
    assert!(store.scrub_partition(key.id().prefix(BITS), BITS, None).unwrap().is_missing);
}

#[test]
fn trees_are_made_anew_where_the_log_or_a_copy_is_damaged() {
    type Harm = fn(&Tables, &mut heed::RwTxn<'_>);
    let harms: [(&str, Harm); 4] = [
        ("a bit in the log", |tables, transaction| {
            let (key, mut entry) = entries(&tables.changes, transaction).pop().unwrap();
            entry[20] ^= 1;
            tables.changes.put(transaction, &key, &entry).unwrap();
        }),
        ("an entry of the log is gone", |tables, transaction| {
            let all = entries(&tables.changes, transaction);
            assert!(tables.changes.delete(transaction, &all[all.len() / 2].0).unwrap());
        }),
        ("a bit in a copy", |tables, transaction| {
            let (key, mut node) = entries(&tables.trees, transaction).pop().unwrap();
            node[1_000] ^= 1;
            tables.trees.put(transaction, &key, &node).unwrap();
        }),
        ("all copies are gone", |tables, transaction| tables.trees.clear(transaction).unwrap()),
    ];
    let original = tempfile::tempdir().unwrap();
    let store = open(original.path());
    put(&store, 0..4_000, 100);
    store.shard(0).queue.wait_for_checkpoint();
    for (what, harm) in harms {
        // As if the power had been cut: a store that is closed gracefully keeps no log.
        let directory = tempfile::tempdir().unwrap();
        copy(original.path(), directory.path());
        behind(directory.path(), harm);
        let store = open(directory.path());
        assert!(store.was_unclean());
        assert_eq!(store.positions(), [4_000], "{what}");
        assert_trees(&store, what);
        assert!(store.status().is_sound(), "{what}: nothing but the trees was harmed");
        put(&store, 3_000..6_000, 100);
        assert_trees(&store, what);
        drop(store);
        assert_trees(&open(directory.path()), what);
    }
}

#[test]
fn a_log_that_has_lost_its_end_is_refused_because_nobody_knows_what_else_was_lost() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, 0..500, 100);
    drop(store);
    behind(directory.path(), |tables, transaction| tables.changes.clear(transaction).unwrap());
    assert!(matches!(Store::open(&config(directory.path())), Err(OpenError::Damaged { .. })));
}

/// Copies the files of a store that takes no writes at the moment.
pub(crate) fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            fs::create_dir(&target).unwrap();
            copy(&entry.path(), &target);
        } else if !["ballast", "lock.mdb", "LOCK"].iter().any(|other| entry.file_name() == **other) {
            // The journal may be renaming its next segment, which has no records yet.
            let copied = fs::copy(entry.path(), &target);
            assert!(copied.is_ok() || from.ends_with("journal") && !entry.path().exists(), "{copied:?}");
        }
    }
}

#[test]
#[ignore = "long"]
fn the_log_stays_short_and_positions_go_on_from_where_they_were() {
    let directory = tempfile::tempdir().unwrap();
    let mut written = 0;
    for round in 0..3 {
        let store = open(directory.path());
        assert_eq!(store.positions(), [written], "round {round}");
        // Small groups and a large one.
        put(&store, 0..1_000, 10);
        put(&store, 0..19_000, 1_000);
        written += 20_000;
        assert_eq!(store.positions(), [written], "round {round}");
        store.shard(0).queue.wait_for_checkpoint();
        let tables = store.shard(0).tables.current();
        let transaction = tables.env.read_txn().unwrap();
        let first = tables.changes.first(&transaction).unwrap().unwrap().0;
        let kept = written - u64::from_be_bytes(first.try_into().unwrap());
        // A node for each of 64 partitions, 16 of them every 2,048 changes, and a group.
        assert!(kept < (64 / 16 + 1) * 2_048 + 1_000, "round {round}: {kept} changes are kept");
        assert_eq!(entries(&tables.trees, &transaction).len(), 64);
        drop(transaction);
        drop((tables, store));
        behind(directory.path(), |tables, transaction| {
            assert_eq!(entries(&tables.changes, transaction).len(), 1, "the last stays, as the position");
        });
    }
}

#[test]
fn a_row_that_contradicts_its_tree_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, 0..500, 100);
    let key: StoreKey = address(3).store_key;
    let prefix = key.id().prefix(BITS);
    store.shard(0).queue.wait_for_checkpoint();
    let tables = store.shard(0).tables.current();
    let mut row = *store.shard(0).views.read().get(&(BITS, prefix)).unwrap();
    row.records += 1;
    let mut transaction = tables.env.write_txn().unwrap();
    tables.partitions.put(&mut transaction, &crate::lmdb::schema::partition_key(prefix, BITS), &row.encode()).unwrap();
    transaction.commit().unwrap();
    assert!(store.scrub_partition(prefix, BITS, None).unwrap().is_missing);
}

#[test]
fn only_a_store_that_has_resumed_its_writers_releases_them() {
    let (original, snapshot) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = open(original.path());
    assert!(store.claim_writers().unwrap());
    store.resume_writers(None).unwrap();
    copy(original.path(), snapshot.path());
    drop(store);
    assert!(open(original.path()).claim_writers().unwrap());
    for _ in 0..2 {
        assert!(!open(snapshot.path()).claim_writers().unwrap());
    }
}

#[test]
fn an_older_copy_that_arrives_during_a_commit_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let tables = store.shard(0).tables.current();
    let (path, headers_bytes) = (&tables.mapping().path, 2 * tables.mapping().page_bytes);
    let older = fs::read(path).unwrap();
    for number in 0..3 {
        put(&store, number..number + 1, 1);
        store.shard(0).queue.wait_for_checkpoint();
    }
    let checked = guard::check_before_write(&*tables, iter::empty()).unwrap();
    let mut transaction = tables.env.write_txn().unwrap();
    tables.table(METADATA).put(&mut transaction, b"any", b"value").unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(&older[..headers_bytes], 0).unwrap();
    transaction.commit().unwrap();
    checked.committed(&*tables);
    assert!(guard::is_overwritten(&*tables));
}
