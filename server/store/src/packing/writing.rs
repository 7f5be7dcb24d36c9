//! Brings changes of records into the tables. A block that overflows shares its records with the emptier of its neighbours, and
//! only when both are full do they become three (as in a B*-tree). So blocks are four fifths full on average, where LMDB's own
//! pages, which split in two, are less than two thirds full.

use std::ops::Range;

use dynamo::record;
use heed::{MdbError, RwTxn};

use super::{SHORT_BYTES_MAX, counted};
use crate::{
    block::{self, BLOCK_BYTES_MAX, Block, BlockKey, Entry},
    bug::{self, Bug},
    tables::{BLOCKS, RECORDS, STAMP_BLOCKED, STAMPS, Table, put_stamp, replace},
    view::Journalled,
};

/// The changes of records in one transaction, which must come in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct RecordChanges {
    /// Those that concern blocks: where `short` has the new record, or `None` if the key is to be in no block.
    changes: Vec<(BlockKey, Option<Range<usize>>)>,
    short: Vec<u8>,
    packed: Vec<u8>,
}

/// A block that is about to be replaced, copied out of LMDB's pages.
#[derive(Debug, Default)]
struct Taken {
    bytes: Vec<u8>,
}

impl RecordChanges {
    /// Stores a long record at once, and takes note of what becomes of the blocks.
    pub(crate) fn add<T: Journalled>(
        &mut self,
        tables: &T,
        transaction: &mut RwTxn<'_>,
        key: &[u8],
        record: Option<&[u8]>,
    ) -> heed::Result<()> {
        let (table, block_key) = (tables.table(RECORDS), BlockKey::try_from(key).ok());
        let stored = record.map(|record| record::pack(record, &mut self.packed).unwrap_or(record));
        let was_long = match (stored, block_key) {
            (Some(stored), Some(block_key)) if stored.len() <= SHORT_BYTES_MAX => {
                self.changes.push((block_key, Some(self.short.len()..self.short.len() + stored.len())));
                self.short.extend_from_slice(stored);
                return if bug::is_on(Bug::KeepLong) { Ok(()) } else { table.delete(transaction, key).map(drop) };
            }
            (Some(stored), _) => replace(&table, transaction, key, stored)?,
            (None, _) => table.delete(transaction, key)?,
        };
        let is_removed = !was_long && (stored.is_none() || !bug::is_on(Bug::KeepInBlock));
        self.changes.extend(block_key.filter(|_| is_removed).map(|key| (key, None)));
        Ok(())
    }

    /// Changes the blocks, and the count of their records.
    pub(crate) fn finish<T: Journalled>(self, tables: &T, transaction: &mut RwTxn<'_>) -> heed::Result<()> {
        if self.changes.is_empty() {
            return Ok(());
        }
        let (blocks, mut changes, mut added) = (tables.table(BLOCKS), &self.changes[..], 0);
        let (mut own, mut neighbour, mut encoded) = (Taken::default(), Taken::default(), Vec::new());
        while let Some((first, _)) = changes.first() {
            let (found, count) = match blocks.get_greater_than_or_equal_to(transaction, first)? {
                Some((last, bytes)) => (Some((last, bytes)), changes.partition_point(|(key, _)| key[..] <= *last)),
                None => (blocks.last(transaction)?, changes.len()),
            };
            let (some, rest) = changes.split_at(count.max(1));
            changes = rest;
            let block = own.take(found).ok_or(MdbError::Corrupted)?;
            if some.iter().all(|(key, record)| record.is_none() && block.get(key).is_none()) {
                continue;
            }
            let mut entries = self.merge(readable(block)?, some);
            added += entries.len() as i64 - block.entries().len() as i64;
            let mut replaced = [block.entries().last().map(|(last, _)| last), None];
            let is_balanced = (BLOCK_BYTES_MAX / 2..=BLOCK_BYTES_MAX).contains(&block::length(&entries));
            if let Some(last) = replaced[0].filter(|_| !is_balanced && !entries.is_empty())
                && let Some(other) = neighbour.take(emptier_neighbour(&blocks, transaction, last)?)
                && let Some((other_last, _)) = other.entries().last().filter(|_| other.is_ordered())
            {
                let at = if other_last < last { 0 } else { entries.len() };
                entries.splice(at..at, other.entries());
                replaced[1] = Some(other_last).filter(|_| !bug::is_on(Bug::KeepNeighbour));
            }
            for part in block::divide(&entries) {
                let (last, _) = part[part.len() - 1];
                block::encode(part, &mut encoded);
                replace(&blocks, transaction, last, &encoded)?;
                replaced = replaced.map(|old| old.filter(|old| *old != last));
            }
            replaced.into_iter().flatten().try_for_each(|old| blocks.delete(transaction, old).map(drop))?;
        }
        count(&tables.table(STAMPS), transaction, added)
    }

    /// The entries of a block after changes.
    fn merge<'e>(&'e self, before: Vec<Entry<'e>>, changes: &'e [(BlockKey, Option<Range<usize>>)]) -> Vec<Entry<'e>> {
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

impl Taken {
    /// An empty block if none was found; `None` if it is damaged as a whole.
    fn take(&mut self, found: Option<(&[u8], &[u8])>) -> Option<Block<'_>> {
        let Some((last, bytes)) = found else { return Some(Block::default()) };
        Block::parse(last, bytes)?;
        self.bytes.clear();
        self.bytes.extend_from_slice(bytes);
        Block::parse(last, &self.bytes)
    }
}

/// The entries of a block in their order. If damaged keys break that, their records, which no read finds, are left out, and the scrub
/// reports them as missing: an error here would keep the node from starting with all the rest.
fn readable(block: Block<'_>) -> heed::Result<Vec<Entry<'_>>> {
    let mut entries: Vec<Entry<'_>> = block.entries().collect();
    if block.is_ordered() {
        return Ok(entries);
    }
    let mut buffer = Vec::new();
    entries.retain(|(key, stored)| {
        record::claimed_key(record::unpack(stored, &mut buffer).unwrap_or(stored)).is_some_and(|own| own.0 == **key)
    });
    if entries.is_sorted_by(|left, right| left.0 < right.0) { Ok(entries) } else { Err(MdbError::Corrupted.into()) }
}

fn emptier_neighbour<'t>(
    blocks: &Table,
    transaction: &'t RwTxn<'_>,
    last: &BlockKey,
) -> heed::Result<Option<(&'t [u8], &'t [u8])>> {
    let both = [blocks.get_lower_than(transaction, last)?, blocks.get_greater_than(transaction, last)?];
    Ok(both.into_iter().flatten().min_by_key(|(_, bytes)| bytes.len()))
}

/// A damaged count stays as it is, for the scrub and the next start to find.
fn count(stamps: &Table, transaction: &mut RwTxn<'_>, added: i64) -> heed::Result<()> {
    match stamps.get(transaction, STAMP_BLOCKED.as_bytes())?.and_then(counted) {
        Some(before) if added != 0 => {
            put_stamp(stamps, transaction, STAMP_BLOCKED, &before.saturating_add_signed(added).to_le_bytes())
        }
        Some(_) | None => Ok(()),
    }
}
