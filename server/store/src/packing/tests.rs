//! Records in blocks and beside them, compared with a plain map; how full blocks are; and what damage to one does.

use std::{collections::BTreeMap, ops::ControlFlow, path::Path};

use bytes::Bytes;
use dynamo::{
    ident::{OpId, StoreKey},
    operation::Address,
    random::Random,
    record,
    version::{Actor, Content, Dot, Object, Version},
};

use super::{RecordChanges, records, walk};
use crate::{
    block::{BLOCK_BYTES_MAX, BlockKey},
    error::StorageErrorKind,
    pages::PageError,
    readable::Readable,
    tables::{RECORDS, Tables},
};

type Model = BTreeMap<BlockKey, Vec<u8>>;
type Changes = BTreeMap<BlockKey, Option<Vec<u8>>>;

fn created(directory: &Path) -> Readable<Tables> {
    Readable::new(Tables::create(directory, 1 << 30).unwrap())
}

fn key(number: u64) -> BlockKey {
    StoreKey::of(b"b", &number.to_le_bytes()).0
}

fn record_of(number: u64) -> Vec<u8> {
    let (address, mut object) =
        (Address::new("b".into(), Bytes::copy_from_slice(&number.to_le_bytes())), Object::new());
    let dot = Dot { actor: Actor(1), seq: 1 };
    object.add(Version { dot, op_id: OpId::NONE, clock: 1, expires: 0, content: Content::Tombstone });
    record::encode(&address, &object)
}

fn store(tables: &Tables, changes: &Changes) -> heed::Result<()> {
    let (mut transaction, mut records) = (tables.env.write_txn()?, RecordChanges::default());
    for (key, record) in changes {
        records.add(tables, &mut transaction, key, record.as_deref())?;
    }
    records.finish(tables, &mut transaction)?;
    transaction.commit()
}

fn listed(tables: &Readable<Tables>, from: &[u8], most: usize) -> Result<Vec<(Vec<u8>, Vec<u8>)>, PageError> {
    let mut seen = Vec::new();
    walk(&tables.stored_pages().unwrap(), RECORDS, Some(from), &mut |key, record| {
        seen.push((key.to_vec(), record.to_vec()));
        if seen.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(seen)
}

fn get(tables: &Readable<Tables>, key: &BlockKey) -> Result<Option<Vec<u8>>, StorageErrorKind> {
    let view = tables.view().unwrap();
    view.get(RECORDS, key).map(|found| found.map(|record| record.to_vec())).map_err(|error| error.kind())
}

/// How full blocks are on average, in percent.
fn fill(tables: &Tables) -> usize {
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
            let longest = *random.choose(&[60, 200, 600, 5_000]);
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
fn damaged(tables: &Readable<Tables>, harm: impl FnOnce(&mut [u8])) -> Vec<BlockKey> {
    let changes: Changes = (0..200).map(|number| (key(number), Some(record_of(number)))).collect();
    store(tables, &changes).unwrap();
    let mut transaction = tables.env.write_txn().unwrap();
    let owned = |entry: heed::Result<(&[u8], &[u8])>| entry.map(|(key, bytes)| (key.to_vec(), bytes.to_vec())).unwrap();
    let mut blocks: Vec<_> = tables.blocks.iter(&transaction).unwrap().map(owned).collect();
    harm(&mut blocks[1].1);
    tables.blocks.put(&mut transaction, &blocks[1].0, &blocks[1].1).unwrap();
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
    assert!(store(&tables, &Changes::from([(lost[0], Some(vec![1]))])).is_err(), "the damage would be hidden");
}

#[test]
fn a_key_that_is_out_of_order_is_noticed_and_stops_no_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let tables = created(directory.path());
    let keys = damaged(&tables, |block| block[2 + 5 * 32] ^= 0x80);
    assert!(listed(&tables, &[0], 200).is_err());
    store(&tables, &Changes::from([(keys[7], Some(vec![1]))])).unwrap();
    assert_eq!(get(&tables, &keys[7]), Ok(Some(vec![1])));
    assert_eq!(listed(&tables, &[0], 200).map(|seen| seen.len()), Ok(199));
    assert_eq!(records(&tables.stored_pages().unwrap()), Ok(199), "which is fewer than the rows say");
}
