//! Writes changed records to the LMDB tables, packing short ones into page-sized blocks. A block that overflows shares
//! its records with the emptier of its neighbours, and only when both are full do the two split into three (as in a
//! B*-tree). So blocks are four fifths full on average, whereas LMDB's own pages, which split in two, are less than two
//! thirds full.

use std::{ops::Range, sync::atomic::Ordering};

use dynamo::record;
use heed::{MdbError, PutFlags, RwTxn};

use super::{
    metadata::put_metadata,
    packing::{SHORT_BYTES_MAX, counted},
    page,
    schema::{BLOCKS, METADATA, METADATA_IN_BLOCKS, RECORDS, Table, replace},
    traits::Journalled,
};
use crate::format::block::{self, BLOCK_BYTES_MAX, Block, BlockKey, Entry};

/// The changes of records in one transaction, which must come in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct RecordChanges {
    /// The changes to blocks: the location of the new record in `short`, or `None` if the key must be in no block.
    changes: Vec<Change>,
    short: Vec<u8>,
    packed: Vec<u8>,
}

/// A block that is about to be replaced, copied out of LMDB's pages.
#[derive(Debug, Default)]
struct OwnedBlock {
    bytes: Vec<u8>,
    repaired: Vec<u8>,
}

type Change = (BlockKey, Option<Range<usize>>);

/// An entry of the table of blocks.
type StoredBlock<'t> = (&'t [u8], &'t [u8]);

impl RecordChanges {
    /// Applies a change to the `records` table immediately, and queues the matching change to the blocks.
    pub(crate) fn add<T: Journalled>(
        &mut self,
        tables: &T,
        transaction: &mut RwTxn<'_>,
        key: &[u8],
        record: Option<&[u8]>,
    ) -> heed::Result<()> {
        let (table, block_key) = (tables.table(RECORDS), BlockKey::try_from(key).ok());
        let Some(record) = record else {
            self.changes.extend(block_key.map(|key| (key, None)));
            return table.delete(transaction, key).map(drop);
        };
        let stored = record::pack(record, &mut self.packed).unwrap_or(record);
        if let Some(block_key) = block_key.filter(|_| stored.len() <= SHORT_BYTES_MAX)
            && table.get(transaction, key)?.is_none()
        {
            self.changes.push((block_key, Some(self.short.len()..self.short.len() + stored.len())));
            self.short.extend_from_slice(stored);
        } else if !put(tables, &table, transaction, key, stored)? {
            self.changes.extend(block_key.map(|key| (key, None)));
        }
        Ok(())
    }

    /// Applies the queued changes to the blocks, and updates the count of their records.
    pub(crate) fn finish<T: Journalled>(self, tables: &T, transaction: &mut RwTxn<'_>) -> heed::Result<()> {
        if self.changes.is_empty() {
            return Ok(());
        }
        let (blocks, mut changes, mut added) = (tables.table(BLOCKS), &self.changes[..], 0);
        let is_replaceable = |(_, bytes): &StoredBlock<'_>| is_replaceable(tables, bytes);
        let (mut own, mut neighbour, mut encoded) = (OwnedBlock::default(), OwnedBlock::default(), Vec::new());
        while let Some((first, _)) = changes.first() {
            let (found, count) = match blocks.get_greater_than_or_equal_to(transaction, first)? {
                Some((last, bytes)) => (Some((last, bytes)), changes.partition_point(|(key, _)| key[..] <= *last)),
                None => (blocks.last(transaction)?.filter(is_readable).filter(is_replaceable), changes.len()),
            };
            let (some, rest) = changes.split_at(count.max(1));
            changes = rest;
            let block = match (found.as_ref().is_none_or(is_replaceable), own.take(found)) {
                (true, Some(block)) => block,
                (_, damaged) => {
                    added -= self.set_aside(&tables.table(RECORDS), transaction, some, damaged)?;
                    continue;
                }
            };
            if some.iter().all(|(key, record)| record.is_none() && block.get(key).is_none()) {
                continue;
            }
            let mut entries = self.merge(block.entries().collect(), some);
            added += entries.len() as i64 - block.entries().len() as i64;
            let mut replaced = [block.range().map(|(_, last)| last), None];
            let is_balanced = (BLOCK_BYTES_MAX / 2..=BLOCK_BYTES_MAX).contains(&block::length(&entries));
            if let Some(last) = replaced[0].filter(|_| !is_balanced && !entries.is_empty())
                && let Some(other) =
                    neighbour.take(emptier_neighbour(&blocks, transaction, last)?.filter(is_replaceable))
            {
                replaced[1] = join(&mut entries, other);
            }
            for part in block::divide(&entries) {
                let (last, _) = part[part.len() - 1];
                block::encode(part, &mut encoded);
                put(tables, &blocks, transaction, last, &encoded)?;
                replaced = replaced.map(|old| old.filter(|old| *old != last));
            }
            replaced.into_iter().flatten().try_for_each(|old| blocks.delete(transaction, old).map(drop))?;
        }
        count(&tables.table(METADATA), transaction, added)
    }

    /// Leaves a damaged block as it is, and stores its changes in the table that is read first, so that LMDB does not
    /// free the pages that its head names. Returns how many records of the block that hides. A key that is written is
    /// taken to have been in an unreadable one, since only the cache can have given the writer its record.
    fn set_aside(
        &self,
        records: &Table,
        transaction: &mut RwTxn<'_>,
        changes: &[Change],
        block: Option<Block<'_, '_>>,
    ) -> heed::Result<i64> {
        let mut hidden = 0;
        for (key, record) in changes {
            let was_there = block.map(|block| block.get(key).is_some());
            match record {
                Some(record) => records.put(transaction, key, &self.short[record.clone()])?,
                // What was removed must not be found again. An empty record is a damaged one.
                None if was_there == Some(true) && records.get(transaction, key)?.is_none() => {
                    records.put(transaction, key, &[])?;
                }
                None => {}
            }
            hidden += i64::from(was_there != Some(false));
        }
        Ok(hidden)
    }

    /// The entries of a block after changes.
    fn merge<'e>(&'e self, before: Vec<Entry<'e>>, changes: &'e [Change]) -> Vec<Entry<'e>> {
        let (mut merged, mut before) = (Vec::with_capacity(2 * before.len() + changes.len()), &before[..]);
        for (key, record) in changes {
            let (lower, rest) = before.split_at(before.partition_point(|(other, _)| *other < key));
            merged.extend_from_slice(lower);
            before = &rest[usize::from(rest.first().is_some_and(|(other, _)| *other == key))..];
            merged.extend(record.clone().map(|record| (key, &self.short[record])));
        }
        merged.extend_from_slice(before);
        merged
    }
}

impl OwnedBlock {
    /// An empty block if none was found; `None` if it is damaged as a whole.
    fn take(&mut self, found: Option<StoredBlock<'_>>) -> Option<Block<'_, '_>> {
        let Some((last, bytes)) = found else { return Some(Block::default()) };
        self.bytes.clear();
        self.bytes.extend_from_slice(Some(bytes).filter(|bytes| bytes.len() <= BLOCK_BYTES_MAX)?);
        Block::read(last, &self.bytes, &mut self.repaired)
    }
}

/// Stores a value, and returns whether there was one before. A copy appends where it can: LMDB then starts a new page
/// instead of splitting a full one, whose halves would never be filled.
pub(crate) fn put(
    tables: &impl Journalled,
    table: &Table,
    transaction: &mut RwTxn<'_>,
    key: &[u8],
    value: &[u8],
) -> heed::Result<bool> {
    if tables.mapping().state.is_copy.load(Ordering::Relaxed) {
        match table.put_with_flags(transaction, PutFlags::APPEND, key, value) {
            Err(heed::Error::Mdb(MdbError::KeyExist)) => {}
            appended => return appended.map(|()| false),
        }
    }
    replace(table, transaction, key, value)
}

fn is_readable((last, bytes): &StoredBlock<'_>) -> bool {
    Block::read(last, bytes, &mut Vec::new()).is_some()
}

/// When LMDB replaces a value that has its own page, it frees the pages that the head of this page names. If that is
/// damaged, those of other blocks would be overwritten later.
fn is_replaceable<T: Journalled>(tables: &T, block: &[u8]) -> bool {
    tables.mapping().place(block).is_none_or(|(at, page_bytes)| page::has_sound_head(tables.file(), at, page_bytes))
}

/// Adds the entries of a neighbour, and returns the key under which that is stored; `None` if there is none, or if it
/// overlaps them, as an old copy may.
fn join<'e>(entries: &mut Vec<Entry<'e>>, neighbour: Block<'e, 'e>) -> Option<&'e BlockKey> {
    let (first, last) = neighbour.range()?;
    let at = entries.partition_point(|(key, _)| *key < first);
    if at != entries.len() && (at != 0 || entries[0].0 <= last) {
        return None;
    }
    entries.splice(at..at, neighbour.entries());
    Some(last)
}

fn emptier_neighbour<'t>(
    blocks: &Table,
    transaction: &'t RwTxn<'_>,
    last: &BlockKey,
) -> heed::Result<Option<StoredBlock<'t>>> {
    let both = [blocks.get_lower_than(transaction, last)?, blocks.get_greater_than(transaction, last)?];
    Ok(both.into_iter().flatten().min_by_key(|(_, bytes)| bytes.len()))
}

/// A damaged count stays as it is: whoever needs it counts the records.
fn count(metadata: &Table, transaction: &mut RwTxn<'_>, added: i64) -> heed::Result<()> {
    match metadata.get(transaction, METADATA_IN_BLOCKS.as_bytes())?.and_then(counted) {
        Some(before) if added != 0 => {
            put_metadata(metadata, transaction, METADATA_IN_BLOCKS, &before.saturating_add_signed(added).to_le_bytes())
        }
        Some(_) | None => Ok(()),
    }
}
