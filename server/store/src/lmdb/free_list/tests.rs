//! Tests that the check of LMDB's free list reads only what a transaction can use, tracks LMDB's behavior exactly, and
//! finds corruption before LMDB uses it.

use std::{cell::Cell, ops::ControlFlow, os::unix::fs::FileExt, path::Path};

use dynamo::random::Random;

use super::{Cursor, Entry, FreeList, PageError, Pages};
use crate::lmdb::{guard, schema::TREES, tables::Tables};

thread_local!(pub(super) static ENTRIES_READ: Cell<usize> = const { Cell::new(0) });

/// Commits values of the given lengths. A length of `None` deletes the key.
fn write(tables: &Tables, changes: impl IntoIterator<Item = (u64, Option<usize>)>) -> heed::Result<()> {
    let changes: Vec<_> = changes.into_iter().map(|(key, length)| (key.to_be_bytes(), length)).collect();
    let checked = guard::check_before_write(tables, changes.iter().map(|(key, length)| (TREES, &key[..], *length)))?;
    let mut transaction = tables.env.write_txn()?;
    for (key, length) in &changes {
        match length {
            Some(length) => tables.trees.put(&mut transaction, key, &vec![7; *length])?,
            None => drop(tables.trees.delete(&mut transaction, key)?),
        }
    }
    transaction.commit()?;
    checked.committed(tables);
    Ok(())
}

/// Creates tables whose free list has `entries` entries of about 20 pages each.
fn with_free_entries(directory: &Path, entries: usize) -> Tables {
    let tables = Tables::create(directory, 1 << 30).unwrap();
    let overwrite = |_| write(&tables, (0..16).map(|key| (key, Some(3_000)))).unwrap();
    (0..10).for_each(overwrite);
    let reader = tables.env.read_txn().unwrap();
    (0..entries).for_each(overwrite);
    drop(reader);
    tables
}

#[test]
fn a_small_transaction_reads_no_more_of_a_longer_list() {
    let [short, long] = [20, 200].map(|entries| {
        let directory = tempfile::tempdir().unwrap();
        let tables = with_free_entries(directory.path(), entries);
        ENTRIES_READ.set(0);
        write(&tables, [(0, Some(100))]).unwrap();
        ENTRIES_READ.get()
    });
    assert!(long <= short && long < 40, "{short} and {long} entries");
}

#[test]
fn updates_match_a_full_read_after_any_transaction() {
    let (directory, mut random) = (tempfile::tempdir().unwrap(), Random::new(1));
    let tables = with_free_entries(directory.path(), 200);
    let mut reader = None;
    for round in 0..200 {
        let (count, length_max) = *random.choose(&[(1, 100), (30, 4_000), (1, 8_000), (3, 90_000), (600, 4_000)]);
        let mut change = || (random.below(2_000), (random.below(3) > 0).then(|| random.below(length_max) as usize));
        write(&tables, (0..count).map(|_| change())).unwrap();
        if round % 25 == 24 {
            reader = reader.is_none().then(|| tables.env.read_txn().unwrap());
        }
        let expected = FreeList::read(&Pages::mapped(&tables).unwrap()).unwrap();
        assert!(tables.mapping.state.seal.lock().as_ref().unwrap().free == expected, "round {round}");
    }
}

#[test]
fn damage_in_a_distant_entry_is_found_before_its_pages_are_used() {
    let directory = tempfile::tempdir().unwrap();
    let tables = with_free_entries(directory.path(), 60);
    let (pages, mut entries) = (Pages::mapped(&tables).unwrap(), Vec::new());
    let walked = Cursor::seek(pages.reader(), pages.roots.free, &[]).unwrap().for_each(|cursor| {
        entries.push((cursor.entry().unwrap().0.number, Entry::at(cursor)?.list.into_owned()));
        Ok(ControlFlow::Continue(()))
    });
    assert_eq!(walked, Ok(true));
    let ((leaf, list), page_bytes) = (&entries[30], tables.mapping.page_bytes);
    let page = pages.reader().bytes(*leaf, page_bytes).unwrap().into_owned();
    let offset = leaf * page_bytes as u64 + page.windows(list.len()).position(|bytes| bytes == list).unwrap() as u64;
    drop(pages);
    tables.file.write_all_at(&[list[8] ^ 1], offset + 8).unwrap();

    let fill = |round: u64| write(&tables, (0..8).map(|key| (100 + 8 * round + key, Some(3_000))));
    let (round, error) = (0..200).find_map(|round| fill(round).err().map(|error| (round, error))).unwrap();
    assert!(round > 0, "the entry was within reach at once");
    assert_eq!(PageError::within(&error), Some(&super::CHANGED));
    assert!(fill(round).is_err());
}
