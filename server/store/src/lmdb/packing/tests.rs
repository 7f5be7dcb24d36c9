//! Tests for packing short records into page-sized blocks: the contents compared with a plain map, the fill factor, and
//! the effect of a corrupt block.

use std::{collections::BTreeMap, fs::File, ops::ControlFlow, os::unix::fs::FileExt, path::Path};

use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey},
    operation::Address,
    random::Random,
    record,
    version::{Actor, Content, Dot, Object, Version},
};

use super::{records, walk};
use crate::{
    error::{PageError, StorageErrorKind},
    format::block::{self, BLOCK_BYTES_MAX, BlockKey},
    limits::MAP_BYTES,
    lmdb::{
        packing_writer::RecordChanges,
        schema::{DATA_FILE, METADATA_IN_BLOCKS, RECORDS},
        tables::Tables,
        traits::Journalled,
    },
    wal::shared_tables::SharedTables,
};

type Model = BTreeMap<BlockKey, Vec<u8>>;
type Listed = Vec<(Vec<u8>, Vec<u8>)>;
type Changes = BTreeMap<BlockKey, Option<Vec<u8>>>;

fn created(directory: &Path) -> SharedTables<Tables> {
    SharedTables::new(Tables::create(directory, 1 << 30).unwrap())
}

pub(crate) fn key(number: u64) -> BlockKey {
    StoreKey::of(b"b", &number.to_le_bytes()).0
}

pub(crate) fn record_of(number: u64) -> Vec<u8> {
    let (address, mut object) =
        (Address::new("b".into(), Bytes::copy_from_slice(&number.to_le_bytes())), Object::new());
    let dot = Dot { actor: Actor(1), seq: 1 };
    object.add(Version { dot, op_id: OpId::NONE, clock: 1, expires: 0, content: Content::Tombstone });
    record::encode(&address, &object)
}

fn store(tables: &SharedTables<Tables>, changes: &Changes) -> heed::Result<()> {
    let tables: &Tables = &tables.current();
    let (mut transaction, mut records) = (tables.env.write_txn()?, RecordChanges::default());
    for (key, record) in changes {
        records.add(tables, &mut transaction, key, record.as_deref())?;
    }
    records.finish(tables, &mut transaction)?;
    transaction.commit()
}

fn listed(tables: &SharedTables<Tables>, from: &[u8], most: usize) -> Result<Listed, PageError> {
    let mut seen = Vec::new();
    walk(&tables.stored_pages().unwrap(), RECORDS, Some(from), &mut |key, record| {
        seen.push((key.to_vec(), record.to_vec()));
        if seen.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(seen)
}

fn get(tables: &SharedTables<Tables>, key: &BlockKey) -> Result<Option<Vec<u8>>, StorageErrorKind> {
    let view = tables.view().unwrap();
    view.get(RECORDS, key).map(|found| found.map(|record| record.to_vec())).map_err(|error| error.kind())
}

/// How full blocks are on average, in percent.
fn fill(tables: &SharedTables<Tables>) -> usize {
    let tables = tables.current();
    let transaction = tables.env.read_txn().unwrap();
    let lengths: Vec<usize> = tables.blocks.iter(&transaction).unwrap().map(|entry| entry.unwrap().1.len()).collect();
    100 * lengths.iter().sum::<usize>() / (lengths.len() * BLOCK_BYTES_MAX)
}

#[test]
fn short_and_long_records_are_found_and_listed_as_in_a_map() {
    const KEYS: u64 = 1_500;
    let directory = tempfile::tempdir().unwrap();
    let (tables, mut model, mut random) = (created(directory.path()), Model::new(), Random::new(3));
    for round in 0..120_u8 {
        // It grows and shrinks by turns, with few and with many changes at once.
        let (removed, most) = (if round / 30 % 2 == 0 { 10 } else { 85 }, *random.choose(&[3, 40, 900]));
        let mut changes = Changes::new();
        for _ in 0..=random.below(most) {
            let longest = *random.choose(&[60, 60, 200, 200, 600, 5_000]);
            let record = (random.below(100) >= removed).then(|| vec![round; random.index(longest)]);
            changes.insert(key(random.below(KEYS)), record);
        }
        store(&tables, &changes).unwrap();
        for (key, record) in changes {
            match record {
                Some(record) => model.insert(key, record),
                None => model.remove(&key),
            };
        }
        assert_eq!(records(&tables.stored_pages().unwrap()), Ok(model.len() as u64), "round {round}");
        assert!((0..KEYS).map(key).all(|key| get(&tables, &key).unwrap().as_ref() == model.get(&key)), "round {round}");
        for (from, most) in [([0; 32], usize::MAX), (key(random.below(KEYS)), 1 + random.index(300))] {
            let expected: Vec<_> =
                model.range(from..).take(most).map(|(key, record)| (key.to_vec(), record.clone())).collect();
            assert!(listed(&tables, &from, most).unwrap() == expected, "round {round}");
            let first = tables.view().unwrap().first_from(RECORDS, &from).unwrap();
            assert_eq!(first.map(|(key, record)| (key, record.to_vec())).as_ref(), expected.first());
        }
    }
}

#[test]
fn blocks_are_fuller_than_pages_that_split_in_two_and_merge_when_records_are_removed() {
    for at_once in [50, 1_000, 10_000] {
        let directory = tempfile::tempdir().unwrap();
        let (tables, numbers) = (created(directory.path()), (0..30_000).collect::<Vec<u64>>());
        for some in numbers.chunks(at_once) {
            store(&tables, &some.iter().map(|number| (key(*number), Some(vec![1; 110]))).collect()).unwrap();
        }
        assert!(fill(&tables) >= 77, "{} % with {at_once} at once", fill(&tables));
        for some in numbers[3_000..].chunks(1_000) {
            store(&tables, &some.iter().map(|number| (key(*number), None)).collect()).unwrap();
        }
        assert!(fill(&tables) >= 50, "{} % after removals", fill(&tables));
    }
}

/// Stores 200 records, and changes the bytes of their second block. Returns the keys that were in it.
fn damaged(tables: &SharedTables<Tables>, harm: impl FnOnce(&mut [u8])) -> Vec<BlockKey> {
    let changes: Changes = (0..200).map(|number| (key(number), Some(record_of(number)))).collect();
    store(tables, &changes).unwrap();
    let raw = tables.current();
    let mut transaction = raw.env.write_txn().unwrap();
    let owned = |entry: heed::Result<(&[u8], &[u8])>| entry.map(|(key, bytes)| (key.to_vec(), bytes.to_vec())).unwrap();
    let mut blocks: Vec<_> = raw.blocks.iter(&transaction).unwrap().map(owned).collect();
    harm(&mut blocks[1].1);
    raw.blocks.put(&mut transaction, &blocks[1].0, &blocks[1].1).unwrap();
    transaction.commit().unwrap();
    changes.into_keys().filter(|key| key[..] > blocks[0].0[..] && key[..] <= blocks[1].0[..]).collect()
}

#[test]
fn a_damaged_block_is_an_error_for_its_keys_and_for_no_others() {
    let directory = tempfile::tempdir().unwrap();
    let tables = created(directory.path());
    let lost = damaged(&tables, |block| block.fill(0));
    for key in (0..200).map(key) {
        let expected = if lost.contains(&key) { Err(StorageErrorKind::Damage) } else { Ok(true) };
        assert_eq!(get(&tables, &key).map(|record| record.is_some()), expected);
    }
    assert_eq!(listed(&tables, &[0], 10).map(|seen| seen.len()), Ok(10));
    assert!(listed(&tables, &[0], 200).is_err());
    store(&tables, &Changes::from([(lost[0], Some(vec![1]))])).unwrap();
    assert_eq!([lost[0], lost[1]].map(|key| get(&tables, &key)), [Ok(Some(vec![1])), Err(StorageErrorKind::Damage)]);
    assert_eq!(records(&tables.stored_pages().unwrap()), Ok(200));
}

/// Makes every record longer, a few at a time, so that blocks overflow into their neighbours and pages are used again.
fn lengthen(tables: &SharedTables<Tables>, keys: &[BlockKey]) {
    for some in keys.chunks(3) {
        store(tables, &some.iter().map(|key| (*key, Some(vec![key[0]; 300]))).collect()).unwrap();
    }
    assert!(keys.iter().all(|key| get(tables, key) == Ok(Some(vec![key[0]; 300]))));
    assert_eq!(listed(tables, &[0], 300).map(|seen| seen.len()), Ok(200));
    assert_eq!(records(&tables.stored_pages().unwrap()), Ok(200));
}

#[test]
fn damaged_keys_are_made_anew_from_their_records() {
    for (at, bit) in [(0, 0x80), (0, 0x20), (5 * 32, 0x80), (5 * 32 + 31, 1)] {
        let directory = tempfile::tempdir().unwrap();
        let tables = created(directory.path());
        let keys = damaged(&tables, |block| block[6 + at] ^= bit);
        assert!((0..200).all(|number| get(&tables, &key(number)) == Ok(Some(record_of(number)))));
        lengthen(&tables, &keys[6..]);
        assert!((0..200).all(|number| get(&tables, &key(number)).is_ok_and(|record| record.is_some())));
    }
}

#[test]
fn a_block_whose_page_claims_its_neighbours_is_never_freed() {
    let directory = tempfile::tempdir().unwrap();
    let tables = created(directory.path());
    let raw = tables.current();
    let keys = damaged(&tables, |_| {});
    let transaction = raw.env.read_txn().unwrap();
    let block = raw.blocks.get(&transaction, keys.last().unwrap()).unwrap().unwrap();
    let ((at, _), block) = (raw.mapping().place(block).unwrap(), block.to_vec());
    drop(transaction);
    let file = File::options().write(true).open(directory.path().join(DATA_FILE)).unwrap();
    file.write_all_at(&5_u32.to_ne_bytes(), at - 4).unwrap();
    lengthen(&tables, &(0..200).map(key).collect::<Vec<_>>());
    let transaction = raw.env.read_txn().unwrap();
    assert_eq!(raw.blocks.get(&transaction, keys.last().unwrap()).unwrap(), Some(&block[..]));
    drop(transaction);
    store(&tables, &Changes::from([(keys[0], None)])).unwrap();
    assert_eq!(get(&tables, &keys[0]), Ok(Some(Vec::new())), "damaged, and not as it was in the block");
}

#[test]
fn records_are_counted_where_their_count_is_damaged_or_lost() {
    for metadata_entry in [Some(&b"noise"[..]), None] {
        let directory = tempfile::tempdir().unwrap();
        let tables = created(directory.path());
        let raw = tables.current();
        damaged(&tables, |_| {});
        let (mut transaction, name) = (raw.env.write_txn().unwrap(), METADATA_IN_BLOCKS.as_bytes());
        raw.metadata.delete(&mut transaction, name).unwrap();
        metadata_entry
            .iter()
            .for_each(|metadata_entry| raw.metadata.put(&mut transaction, name, metadata_entry).unwrap());
        transaction.commit().unwrap();
        drop((raw, tables));
        let tables = SharedTables::new(Tables::open(directory.path(), MAP_BYTES).unwrap());
        store(&tables, &Changes::from([(key(200), Some(record_of(200)))])).unwrap();
        assert_eq!(records(&tables.stored_pages().unwrap()), Ok(201));
    }
}

#[test]
fn deleting_records_of_an_earlier_format_takes_no_new_pages() {
    let directory = tempfile::tempdir().unwrap();
    let tables = created(directory.path());
    let raw = tables.current();
    let mut transaction = raw.env.write_txn().unwrap();
    (0..1_000).for_each(|number| raw.records.put(&mut transaction, &key(number), &[1; 200]).unwrap());
    transaction.commit().unwrap();
    store(&tables, &(0..500).map(|number| (key(number), Some(record_of(number)))).collect()).unwrap();
    assert!(raw.blocks.is_empty(&raw.env.read_txn().unwrap()).unwrap());
    assert!((0..500).all(|number| get(&tables, &key(number)) == Ok(Some(record_of(number)))));
}

#[test]
fn an_old_copy_of_a_block_that_overlaps_its_neighbour_is_not_joined_with_it() {
    let directory = tempfile::tempdir().unwrap();
    let (tables, mut keys) = (created(directory.path()), (0..30).map(key).collect::<Vec<_>>());
    let raw = tables.current();
    keys.sort_unstable();
    let (mut transaction, mut bytes) = (raw.env.write_txn().unwrap(), Vec::new());
    for (some, record) in [(&keys[..20], &b"new"[..]), (&keys[10..], b"old")] {
        block::encode(&some.iter().map(|key| (key, record)).collect::<Vec<_>>(), &mut bytes);
        raw.blocks.put(&mut transaction, some.last().unwrap(), &bytes).unwrap();
    }
    transaction.commit().unwrap();
    // Both are less than half full.
    store(&tables, &Changes::from([(keys[0], None), (keys[29], Some(b"old".to_vec()))])).unwrap();
    assert!(keys[1..20].iter().all(|key| get(&tables, key) == Ok(Some(b"new".to_vec()))));
    assert!(listed(&tables, &[0], 100).is_err(), "a scrub reports it");
}
