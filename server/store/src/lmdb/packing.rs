//! Reads records from the two LMDB tables that hold them. A long record is an entry of the `records` table. Short ones
//! are packed ([`dynamo::record::pack`]) into page-sized entries of the `blocks` table ([`crate::format::block`]). A
//! key is in only one of the two. A record that was once long, or has an earlier format, stays where it is, so that
//! deleting it needs no new page. For a [compressed](super::compression) record, the compressed length counts.
//!
//! Records are packed when written to LMDB and unpacked when read, so the journal, the overlays (memtables), the cache
//! and all readers see a single table of plain records.

use std::{borrow::Cow, collections::VecDeque, ops::ControlFlow};

use dynamo::ident::StoreKey;

use super::{
    cursor::{Cursor, Visit},
    dictionaries,
    metadata::metadata_content,
    pages::Pages,
    schema::{BLOCKS, METADATA, METADATA_IN_BLOCKS, RECORDS},
};
use crate::{
    error::PageError,
    format::{
        block::{Block, BlockKey},
        compressed::claimed_key,
    },
};

/// Maximum length of a record that is packed. A block fits seven of them; with fewer, blocks could not be kept fuller
/// than LMDB's pages.
pub(super) const SHORT_BYTES_MAX: usize = 512;

/// Maximum number of blocks that a scan reads at once. Its readahead grows up to this.
const BLOCKS_AT_ONCE_MAX: usize = 64;

const DAMAGED_BLOCK: PageError = PageError::Content("a block of records is damaged");

/// A record as it is stored.
type StoredRecord<'p> = Cow<'p, [u8]>;

/// Records that were read from blocks ahead of a scan.
struct BlockReadAhead<'s, 't> {
    pages: &'s Pages<'t>,
    /// The keys of the records not yet visited, each with the length of its record. The records are in `records`, from
    /// offset `at`.
    keys: VecDeque<(BlockKey, usize)>,
    records: Vec<u8>,
    at: usize,
    /// The key at which reading continues; `None` at the end. An error is reported only when the scan reaches it.
    rest: Option<Result<Vec<u8>, PageError>>,
    /// The last key of the block that was read last.
    last: Option<BlockKey>,
    blocks_at_once: usize,
    unpacked: Vec<u8>,
}

/// The record of a key. `None` only if the pages prove that there is none.
pub(crate) fn find<'p>(pages: &'p Pages<'_>, key: &[u8]) -> Result<Option<StoredRecord<'p>>, PageError> {
    let long = pages.seek(RECORDS, key)?;
    if long.key()? == Some(key) {
        return long.value().map(Some);
    }
    if let Some(short) = find_in_blocks(&pages.seek(BLOCKS, key)?, key)? {
        return Ok(Some(short));
    }
    for neighbour in long.neighbours()?.into_iter().flatten() {
        // Keys are hashes, so only a neighbouring key that resembles this one can be a corrupted form of it. The others
        // need not be read.
        let other = neighbour.key()?.unwrap_or_default();
        if other.chunks(4).zip(key.chunks(4)).any(|(left, right)| left == right) {
            let claimed = claimed_key(&neighbour.value()?);
            if claimed.is_none_or(|claimed| claimed.0[..] != *other) {
                return Err(PageError::Content("a record is stored under the wrong key"));
            }
        }
    }
    Ok(None)
}

/// Like `find`, for packed records only. `cursor` must have sought the key in the `blocks` table.
pub(crate) fn find_in_blocks<'p>(cursor: &Cursor<'p>, key: &[u8]) -> Result<Option<StoredRecord<'p>>, PageError> {
    if cursor.key()?.is_some()
        && let ControlFlow::Break(found) = ask_block(cursor, key)?
    {
        return Ok(found);
    }
    for neighbour in cursor.neighbours()?.into_iter().flatten().rev() {
        if let ControlFlow::Break(found) = ask_block(&neighbour, key)? {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Breaks if the key lies between the first and the last key of a block. They have a checksum, so the block's answer is
/// final.
fn ask_block<'p>(cursor: &Cursor<'p>, key: &[u8]) -> Result<ControlFlow<Option<StoredRecord<'p>>>, PageError> {
    fn ask<'b>(last: &[u8], bytes: &'b [u8], key: &[u8]) -> Result<ControlFlow<Option<&'b [u8]>>, PageError> {
        let mut repaired = Vec::new();
        let block = Block::read(last, bytes, &mut repaired).ok_or(DAMAGED_BLOCK)?;
        Ok(if block.spans(key) { ControlFlow::Break(block.get(key)) } else { ControlFlow::Continue(()) })
    }
    let last = cursor.key()?.unwrap_or_default();
    Ok(match cursor.value()? {
        Cow::Borrowed(bytes) => ask(last, bytes, key)?.map_break(|found| found.map(Cow::Borrowed)),
        Cow::Owned(bytes) => ask(last, &bytes, key)?.map_break(|found| found.map(|found| Cow::Owned(found.to_vec()))),
    })
}

/// Runs a walk over records, and visits those up to the key `last` until `visit` stops.
pub(crate) fn records_up_to<R, E: From<PageError>>(
    last: StoreKey,
    walk: impl FnOnce(&mut Visit<'_>) -> Result<R, E>,
    mut visit: impl FnMut(StoreKey, &[u8]) -> ControlFlow<()>,
) -> Result<(), E> {
    let mut is_malformed = false;
    walk(&mut |key, record| {
        let Ok(key) = <[u8; 32]>::try_from(key).map(StoreKey) else {
            is_malformed = true;
            return ControlFlow::Break(());
        };
        if key > last { ControlFlow::Break(()) } else { visit(key, record) }
    })?;
    if is_malformed { Err(PageError::Content("a key has an invalid length").into()) } else { Ok(()) }
}

/// Visits the entries of a table in the order of their keys, all or from `from` on, until `visit` stops. Returns
/// whether it reached the end. Records are visited in their plain form, so the metadata entries of compression are left
/// out.
pub(crate) fn walk(
    pages: &Pages<'_>,
    table: &'static str,
    from: Option<&[u8]>,
    visit: &mut Visit<'_>,
) -> Result<bool, PageError> {
    if table == METADATA {
        return pages.seek(METADATA, from.unwrap_or_default())?.for_each(|cursor| {
            let name = cursor.key()?.unwrap_or_default();
            let is_hidden = name.starts_with(dictionaries::PREFIX.as_bytes());
            Ok(if is_hidden { ControlFlow::Continue(()) } else { visit(name, &cursor.value()?) })
        });
    }
    if table != RECORDS {
        return pages.walk(&pages.table(table)?, from, visit);
    }
    let (keys, records, unpacked) = Default::default();
    let rest = Some(Ok(from.unwrap_or(&[0]).to_vec()));
    let mut ahead = BlockReadAhead { pages, keys, records, at: 0, rest, last: None, blocks_at_once: 1, unpacked };
    let mut goes_on = Ok(true);
    pages.walk(&pages.table(RECORDS)?, from, &mut |key, stored| {
        let visit_long = |ahead: &mut BlockReadAhead<'_, '_>, visit: &mut Visit<'_>| {
            visit(key, dictionaries::unpacked(pages, stored, &mut ahead.unpacked)).is_continue()
        };
        goes_on = ahead.visit_before(Some(key), visit).map(|goes_on| goes_on && visit_long(&mut ahead, visit));
        if matches!(goes_on, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if goes_on? { ahead.visit_before(None, visit) } else { Ok(false) }
}

impl BlockReadAhead<'_, '_> {
    /// Visits the records up to a key, or all. Returns whether `visit` wants more.
    fn visit_before(&mut self, end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<bool, PageError> {
        loop {
            while let Some((key, length)) = self.keys.front().copied() {
                if end.is_some_and(|end| key[..] > *end) {
                    return Ok(true);
                }
                let stored = &self.records[self.at..][..length];
                self.at += length;
                self.keys.pop_front();
                // It was set aside because its block is damaged.
                if end == Some(&key) {
                    continue;
                }
                let record = dictionaries::unpacked(self.pages, stored, &mut self.unpacked);
                if visit(&key, record).is_break() {
                    return Ok(false);
                }
            }
            let Some(from) = self.rest.take().transpose()? else { return Ok(true) };
            if let Err(error) = self.read(&from) {
                self.rest = Some(Err(error));
            }
        }
    }

    fn read(&mut self, from: &[u8]) -> Result<(), PageError> {
        let pages = self.pages;
        let Self { keys, records, rest, last: before, .. } = self;
        let mut left = self.blocks_at_once;
        (self.at, self.blocks_at_once) = (0, (2 * left).min(BLOCKS_AT_ONCE_MAX));
        records.clear();
        let (is_start, mut is_spanned) = (before.is_none(), false);
        let walked = pages.walk(&pages.table(BLOCKS)?, Some(from), &mut |last, bytes| {
            let follows = |block: &Block<'_, '_>| before.as_ref() < block.range().map(|(first, _)| first);
            let mut repaired = Vec::new();
            let Some(block) = Block::read(last, bytes, &mut repaired).filter(follows) else {
                *rest = Some(Err(DAMAGED_BLOCK));
                return ControlFlow::Break(());
            };
            is_spanned |= block.spans(from);
            *before = block.range().map(|(_, last)| *last);
            for (key, stored) in block.entries().filter(|(key, _)| key[..] >= *from) {
                keys.push_back((*key, stored.len()));
                records.extend_from_slice(stored);
            }
            left -= 1;
            if left > 0 {
                return ControlFlow::Continue(());
            }
            *rest = Some(Ok([last, &[0]].concat()));
            ControlFlow::Break(())
        });
        // A block whose key is damaged may have been passed over.
        if is_start
            && !is_spanned
            && let Err(error) = pages.seek(BLOCKS, from).and_then(|cursor| find_in_blocks(&cursor, from))
        {
            keys.clear();
            return Err(error);
        }
        walked.map(drop)
    }
}

/// How many records the tables should have.
pub(crate) fn records(pages: &Pages<'_>) -> Result<u64, PageError> {
    let mut in_blocks = None;
    pages.walk(&pages.table(METADATA)?, Some(METADATA_IN_BLOCKS.as_bytes()), &mut |_, metadata_entry| {
        in_blocks = counted(metadata_entry);
        ControlFlow::Break(())
    })?;
    let in_blocks = in_blocks.map_or_else(|| count_in_blocks(pages), Ok)?;
    Ok(in_blocks.saturating_add(pages.table(RECORDS)?.entries))
}

/// Reads all blocks, for a shard whose count of their records is damaged.
fn count_in_blocks(pages: &Pages<'_>) -> Result<u64, PageError> {
    let mut count = 0;
    pages.walk(&pages.table(BLOCKS)?, None, &mut |last, bytes| {
        count += Block::read(last, bytes, &mut Vec::new()).map_or(0, |block| block.entries().len() as u64);
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// The number of records in blocks; `None` if its metadata entry is damaged.
pub(super) fn counted(metadata_entry: &[u8]) -> Option<u64> {
    metadata_content(METADATA_IN_BLOCKS, metadata_entry)?.try_into().ok().map(u64::from_le_bytes)
}

#[cfg(test)]
pub(crate) mod tests;
