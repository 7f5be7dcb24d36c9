//! Tests of compressed buckets in a whole store: the space saved, and the effects of compaction, corruption and a full
//! disk.

use std::{
    fs::{self, File},
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey},
    operation::Address,
    random::Random,
    record,
    replica::{MergeKind, ReplicaReply, WriteOperation},
    upgrade::ClusterVersion,
    version::{
        Actor, Content, Dot, Object, Version,
        register::{Ballot, Register},
    },
};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    api::{compactor::CompactionScope, store::Store},
    config::StoreConfig,
    disk::filesystem::SpaceLevel,
    error,
    format::{
        changeset::Changeset,
        compressed::{Compressed, Encoder, verified_key},
    },
    lmdb::{
        dictionaries,
        packing::tests::key,
        pages::Pages,
        schema::RECORDS,
        space::{Space, SpaceNeeded},
        tables::Tables,
    },
    tests::{BITS, TEST_TIMEOUT, config, view},
    wal::{
        commit_log::{self, CommitLog},
        recovery::{self, ReplayLimits},
        shared_tables::SharedTables,
    },
};

#[path = "../../../../../tests/support/src/pages.rs"]
#[allow(dead_code, unreachable_pub, reason = "shared with the tests of other crates")]
pub(crate) mod pages;

/// Number of keys. In these tests, a checkpoint (memtable flush) uses one transaction for every two keys.
const KEYS: u64 = 60;

/// Returns JSON text that compresses far better with a dictionary than without.
pub(crate) fn json(number: u64) -> Vec<u8> {
    let mut random = Random::new(1);
    let fields: Vec<_> = (0..40).map(|_| format!(r#""{:x}":true"#, random.next_u64())).collect();
    format!(r#"{{"id":{number},{}}}"#, fields.join(",")).into_bytes()
}

fn noise(length: usize) -> Vec<u8> {
    let mut random = Random::new(2);
    (0..length).map(|_| random.next_u64() as u8).collect()
}

fn object(values: &[Vec<u8>]) -> Object {
    let mut object = Object::new();
    for (actor, value) in (1..).zip(values) {
        let content = Content::Value { bytes: value.clone().into(), hash: xxh3_128(value) };
        object.add(Version {
            dot: Dot { actor: Actor(actor), seq: 1 },
            op_id: OpId::NONE,
            clock: 1,
            expires: 0,
            content,
        });
    }
    object
}

fn encode(number: u64, object: &Object) -> Bytes {
    record::encode(&Address::new("b".into(), Bytes::copy_from_slice(&number.to_le_bytes())), object).into()
}

/// A record of the bucket `b` with these siblings.
pub(crate) fn record_with(number: u64, values: &[Vec<u8>]) -> Bytes {
    encode(number, &object(values))
}

/// Has the bucket `b` compressed.
pub(crate) fn select(tables: &Tables) {
    let mut selection = tables.mapping.state.compression.selection();
    (selection.is_allowed, selection.requested) = (true, Some(Arc::new(["b".to_owned()].into())));
}

fn open(directory: &Path) -> Store {
    open_within(directory, 16 << 20)
}

fn open_within(directory: &Path, max_bytes: u64) -> Store {
    let store = Store::open(&StoreConfig { cache_bytes: 0, max_bytes: Some(max_bytes), ..config(directory) }).unwrap();
    store.create_partitions((0..1 << BITS).map(view)).unwrap();
    store
}

fn compressing(store: Store) -> Store {
    store.prepare(ClusterVersion::OLDEST).unwrap();
    store.set_compressed_buckets(["b".to_owned()].into());
    store
}

fn filled(directory: &Path) -> Store {
    let store = compressing(open(directory));
    write(&store, 0..KEYS);
    store
}

/// Stores records as a repair does, which also replaces unreadable ones, and waits for their checkpoint.
fn write(store: &Store, numbers: Range<u64>) {
    let operations = numbers.map(|number| {
        let (store_key, record) = (StoreKey(key(number)), Some(record_with(number, &[json(number)])));
        WriteOperation::Rebuild { view: view(store_key.id().prefix(BITS)), store_key, record, ballot_base: 0 }
    });
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for outcome in runtime.block_on(store.write_all(operations.collect())) {
        assert_eq!(outcome, Ok(ReplicaReply::Stored));
    }
    store.shard(0).queue.wait_for_checkpoint();
}

/// Adds a sibling, which is a tombstone if it has no length, and waits for its checkpoint.
fn merge(store: &Store, number: u64, actor: u64, length: Option<usize>) -> ReplicaReply {
    let value = length.map(|length| vec![actor as u8; length]);
    let content =
        value.map_or(Content::Tombstone, |value| Content::Value { hash: xxh3_128(&value), bytes: value.into() });
    let (mut object, dot, store_key) = (Object::new(), Dot { actor: Actor(actor), seq: 1 }, StoreKey(key(number)));
    object.add(Version { dot, op_id: OpId::NONE, clock: 1, expires: 0, content });
    let (view, record) = (view(store_key.id().prefix(BITS)), encode(number, &object));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let replies = runtime.block_on(store.write_all(vec![WriteOperation::Merge {
        view,
        store_key,
        record,
        kind: MergeKind::Repair,
    }]));
    store.shard(0).queue.wait_for_checkpoint();
    assert!(store.shard(0).tables.overlays.active(|changes| changes.get(RECORDS, &store_key.0).is_none()));
    replies.into_iter().next().unwrap().unwrap_or_else(ReplicaReply::Failed)
}

/// How many records are corrupt. All others must be right.
fn corrupt(store: &Store, numbers: Range<u64>) -> u64 {
    let is_corrupt = |number: &u64| {
        let reply = store.snapshot().record(StoreKey(key(*number)));
        assert!([ReplicaReply::Corrupt, ReplicaReply::Record(record_with(*number, &[json(*number)]))].contains(&reply));
        reply == ReplicaReply::Corrupt
    };
    numbers.filter(is_corrupt).count() as u64
}

fn ratio(store: &Store) -> Option<u64> {
    store.compression("b").map(|(plain, stored)| plain / stored)
}

fn compact(store: &Store) {
    store.compactor().request(CompactionScope::All);
    let status = store.compactor().wait(TEST_TIMEOUT);
    assert!(!status.is_running && status.errors.is_empty(), "{status:?}");
}

fn data_file(directory: &Path) -> PathBuf {
    directory.join("data/shard-0/data.mdb")
}

/// Where the file has the magic number of a dictionary.
fn dictionary_offsets(directory: &Path) -> Vec<u64> {
    let bytes = fs::read(data_file(directory)).unwrap();
    (0..).zip(bytes.windows(4)).filter(|(_, magic)| *magic == 0xec30_a437_u32.to_le_bytes()).map(|(at, _)| at).collect()
}

#[test]
fn records_of_every_shape_are_restored_and_those_that_gain_nothing_stay_plain() {
    let register = Register {
        pending: None,
        applied: Default::default(),
        promised: Ballot { counter: 3, proposer: 4 },
        is_accepted: true,
    };
    let (mut encoder, mut restored) = (Encoder::default(), Vec::new());
    for record in [
        record_with(1, &[vec![7; 100]]),
        record_with(1, &[json(1)]),
        record_with(1, &[json(1), noise(10), json(2)]),
        record_with(1, &[json(1).repeat(2_000)]),
        encode(1, &Object { register: Some(register), ..object(&[json(1)]) }),
    ] {
        let stored = encoder.compress(&record).unwrap();
        let compressed = Compressed::parse(&stored).unwrap();
        compressed.decompress(None, &mut restored);
        assert!(restored == record && stored.len() < record.len());
        assert_eq!((compressed.plain_bytes(), verified_key(&stored)), (record.len(), Some(StoreKey(key(1)))));
    }
    for values in [&[][..], &[vec![7; 20]], &[noise(1_000)], &[noise(100_000)]] {
        assert!(encoder.compress(&record_with(1, values)).is_none());
    }
}

#[test]
fn a_flipped_bit_makes_a_record_unreadable_before_its_length_is_allocated() {
    let directory = tempfile::tempdir().unwrap();
    let tables = Tables::create(directory.path(), 1 << 20).unwrap();
    let (pages, record) = (Pages::mapped(&tables).unwrap(), record_with(1, &[vec![7; 20_000]]));
    let stored = Encoder::default().compress(&record).unwrap();
    for bit in 0..8 * stored.len() {
        let (mut flipped, mut buffer) = (stored.clone(), Vec::new());
        flipped[bit / 8] ^= 1 << (bit % 8);
        let verified = record::verify(&StoreKey(key(1)), dictionaries::unpacked(&pages, &flipped, &mut buffer));
        assert!(buffer.capacity() <= record.len() && verified.is_err(), "bit {bit}");
    }
}

#[test]
fn compaction_converts_both_ways_but_only_in_format_7_and_when_told() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    store.set_compressed_buckets(["b".to_owned()].into());
    write(&store, 0..KEYS);
    compact(&store);
    assert_eq!(ratio(&store), None);
    store.prepare(ClusterVersion::OLDEST).unwrap();
    compact(&store);
    assert!(ratio(&store) >= Some(3));
    drop(store);
    let store = open(directory.path());
    compact(&store);
    assert!(ratio(&store) >= Some(3));
    store.set_compressed_buckets(["another".to_owned()].into());
    compact(&store);
    assert_eq!((ratio(&store), dictionary_offsets(directory.path())), (None, Vec::new()));
    assert_eq!(corrupt(&store, 0..KEYS), 0);
}

#[test]
fn the_ratio_follows_overwrites_and_removals() {
    let directory = tempfile::tempdir().unwrap();
    let tables = Tables::create(directory.path(), 1 << 24).unwrap();
    select(&tables);
    for value in [Some(json(1)), Some(json(2).repeat(30)), None] {
        let (record, mut changes) = (value.map(|value| record_with(1, &[value])), Changeset::default());
        changes.put(RECORDS, key(1)[..].into(), record.clone());
        commit_log::store_part(&tables, changes.entries(), None).unwrap();
        let pages = Pages::mapped(&tables).unwrap();
        let usage = dictionaries::usage(&pages, "b");
        assert_eq!(usage.plain_bytes, record.unwrap_or_default().len() as u64);
        assert_eq!(usage.stored_bytes, super::stored_record(&pages, &key(1)).unwrap_or_default().len() as u64);
    }
}

#[test]
fn a_dictionary_survives_the_loss_of_one_copy_and_the_next_write_or_scrub_replaces_that() {
    let directory = tempfile::tempdir().unwrap();
    let store = filled(directory.path());
    let tables = store.shard(0).tables.current();
    for (name, is_scrub) in [(b"zstd/b/0", false), (b"zstd/b/1", true)] {
        let mut transaction = tables.env.write_txn().unwrap();
        tables.metadata.put(&mut transaction, name, b"noise").unwrap();
        transaction.commit().unwrap();
        assert_eq!(corrupt(&store, 0..KEYS), 0);
        if is_scrub {
            assert!(!store.audit_pages());
        } else {
            write(&store, KEYS..KEYS + 1);
        }
        assert_eq!(dictionaries::copies(&Pages::mapped(&*tables).unwrap(), "b").unwrap().sound.len(), 2);
        assert!(store.audit_pages() && store.status().is_sound());
    }
    assert_eq!(corrupt(&store, 0..KEYS + 1), 0);
}

#[test]
fn a_lost_dictionary_makes_its_records_corrupt_until_they_are_repaired_and_writes_get_a_new_one() {
    let directory = tempfile::tempdir().unwrap();
    let store = filled(directory.path());
    assert_eq!(corrupt(&store, 0..KEYS), 0);
    let file = File::options().write(true).open(data_file(directory.path())).unwrap();
    dictionary_offsets(directory.path()).into_iter().for_each(|at| file.write_all_at(&[0; 8], at).unwrap());
    let report = store.verify();
    assert!(report.damaged > KEYS / 2 && report.missing == 0, "{report:?}");
    drop(store);
    let store = open(directory.path());
    write(&store, KEYS..2 * KEYS);
    assert_eq!((corrupt(&store, 0..KEYS), corrupt(&store, KEYS..2 * KEYS)), (report.damaged, 0));
    let bucket_bytes = store.bucket_bytes("b");
    write(&store, 0..KEYS);
    assert!(store.verify().is_sound() && ratio(&store) >= Some(3));
    assert_eq!(store.bucket_bytes("b"), bucket_bytes);
    compact(&store);
    assert_eq!(corrupt(&store, 0..2 * KEYS), 0);
}

#[test]
fn salvage_and_scans_read_compressed_records() {
    let directory = tempfile::tempdir().unwrap();
    drop(filled(directory.path()));
    pages::damage(&data_file(directory.path()), pages::Kind::Leaf("blocks"), pages::Harm::Count);
    let store = open(directory.path());
    assert!(store.status().is_sound() && ratio(&store) >= Some(3));
    assert_eq!((store.verify().sound, corrupt(&store, 0..KEYS)), (KEYS, 0));
}

#[test]
fn incompressible_values_are_acknowledged_only_if_their_checkpoint_fits() {
    const LIMIT_BYTES: u64 = 4 << 20;
    let directory = tempfile::tempdir().unwrap();
    let tables = Tables::create(directory.path(), LIMIT_BYTES).unwrap();
    select(&tables);
    commit_log::create(&tables, [1; 16]).unwrap();
    let journal = recovery::open(&tables, [1; 16], ReplayLimits::NONE).unwrap().journal;
    let mut space = Space::new(Arc::clone(&tables.file), Some(LIMIT_BYTES), 1);
    let mut log = CommitLog::new("test".to_owned(), Arc::new(SharedTables::new(tables)), journal).unwrap();
    let values = [noise(1_500_000)];
    for number in 0.. {
        let (record, mut changes) = (record_with(number, &values), Changeset::default());
        let need = SpaceNeeded { writes: 1, bytes: record.len() as u64, is_delete: false, only_frees: false };
        let usage = log.measure(&space).unwrap();
        if log.prepare(&mut space, &usage, &need).is_err() {
            assert!(number > 0);
            break;
        }
        changes.put(RECORDS, key(number)[..].into(), Some(record));
        log.commit(changes).unwrap();
        assert!(log.store_all(&space).is_ok());
    }
}

#[test]
fn a_record_that_is_too_large_to_rewrite_takes_only_deletes_and_the_store_stays_writable() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(merge(&compressing(open(directory.path())), 0, 1, Some(1_000_000)), ReplicaReply::Stored);
    let store = open_within(directory.path(), 2 << 20);
    store.prepare(ClusterVersion::OLDEST).unwrap();
    store.set_compressed_buckets(Default::default());
    assert_eq!(merge(&store, 0, 2, Some(10)), ReplicaReply::Failed(error::full()));
    assert_eq!(store.status().shards[0].space_level, SpaceLevel::Full);
    // Like a promise, a concurrent delete keeps the value.
    assert_eq!(merge(&store, 0, 3, None), ReplicaReply::Stored);
    assert!(ratio(&store) >= Some(3));
    assert_eq!(merge(&store, 1, 1, Some(10)), ReplicaReply::Stored);
}

#[test]
fn compaction_keeps_a_bucket_compressed_if_its_plain_records_do_not_fit() {
    let directory = tempfile::tempdir().unwrap();
    let store = compressing(open_within(directory.path(), 2 << 20));
    for number in 0..10 {
        assert_eq!(merge(&store, number, 1, Some(250_000)), ReplicaReply::Stored);
    }
    store.set_compressed_buckets(Default::default());
    compact(&store);
    assert!(ratio(&store) >= Some(3));
    assert_eq!(store.verify().sound, 10);
}

#[test]
fn a_file_has_room_for_dictionaries_again_after_deletes() {
    let directory = tempfile::tempdir().unwrap();
    let tables = Tables::create(directory.path(), 2 << 20).unwrap();
    for record in [Some(record_with(1, &[vec![7; 1_650_000]])), None] {
        let mut changes = Changeset::default();
        changes.put(RECORDS, key(1)[..].into(), record.clone());
        commit_log::store_part(&tables, changes.entries(), None).unwrap();
        assert_eq!(super::has_room(&tables).unwrap(), record.is_none());
    }
}
