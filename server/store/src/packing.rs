//! How the tables hold records. Long ones are entries of the table `records`. Short ones are packed
//! ([`dynamo::record::pack`]) and share the entries of the table `blocks` ([`super::block`]). A key is in only one of both: a
//! record that was long once, or is of an earlier format, stays where it is, so that deleting it takes no new page.
//!
//! That happens on their way into LMDB and is undone on their way out, so that the journal, the overlays, the cache and all
//! readers know only records, and one table of them.

use std::{collections::VecDeque, ops::ControlFlow};

use dynamo::record;

use super::{
    block::{Block, BlockKey},
    pages::{PageError, Pages, Visit},
    tables::{BLOCKS, RECORDS, STAMP_IN_BLOCKS, STAMPS, stamp_content},
};

mod writing;

pub(super) use writing::RecordChanges;

/// A block has room for seven such records. With fewer it could not be kept fuller than LMDB's pages.
const SHORT_BYTES_MAX: usize = 512;

/// A walk reads ever more blocks at once, up to this.
const BLOCKS_AT_ONCE_MAX: usize = 64;

/// Tables as one transaction has them.
pub(super) trait Source {
    type Error;

    /// Visits what a table stores, in the order of its keys, all or from `from` on. Returns whether it reached the end.
    fn walk_stored(&self, table: &'static str, from: Option<&[u8]>, visit: &mut Visit<'_>)
    -> Result<bool, Self::Error>;

    fn damaged_block(&self) -> Self::Error;
}

/// The records of blocks, read ahead of a walk.
struct Ahead<'s, S: Source> {
    source: &'s S,
    /// The keys of those that were read and not visited yet, each with the length of its record in `records`, from `at` on.
    keys: VecDeque<(BlockKey, usize)>,
    records: Vec<u8>,
    at: usize,
    /// From which key to read on; `None` at the end. An error counts only when the walk gets there.
    rest: Option<Result<Vec<u8>, S::Error>>,
    /// The last key of the block that was read last.
    last: Option<BlockKey>,
    blocks_at_once: usize,
    unpacked: Vec<u8>,
}

/// Visits the entries of a table in the order of their keys, all or from `from` on, until `visit` stops. Returns whether it reached
/// the end.
pub(super) fn walk<S: Source>(
    source: &S,
    table: &'static str,
    from: Option<&[u8]>,
    visit: &mut Visit<'_>,
) -> Result<bool, S::Error> {
    if table != RECORDS {
        return source.walk_stored(table, from, visit);
    }
    let (keys, records, unpacked) = Default::default();
    let rest = Some(Ok(from.unwrap_or(&[0]).to_vec()));
    let mut ahead = Ahead { source, keys, records, at: 0, rest, last: None, blocks_at_once: 1, unpacked };
    let mut goes_on = Ok(true);
    source.walk_stored(RECORDS, from, &mut |key, stored| {
        let visit_long = |ahead: &mut Ahead<'_, S>, visit: &mut Visit<'_>| {
            visit(key, record::unpacked(stored, &mut ahead.unpacked)).is_continue()
        };
        goes_on = ahead.visit_before(Some(key), visit).map(|goes_on| goes_on && visit_long(&mut ahead, visit));
        if matches!(goes_on, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if goes_on? { ahead.visit_before(None, visit) } else { Ok(false) }
}

impl<S: Source> Ahead<'_, S> {
    /// Visits the records up to a key, or all. Returns whether `visit` wants more.
    fn visit_before(&mut self, end: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<bool, S::Error> {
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
                if visit(&key, record::unpacked(stored, &mut self.unpacked)).is_break() {
                    return Ok(false);
                }
            }
            let Some(from) = self.rest.take().transpose()? else { return Ok(true) };
            self.read(&from);
        }
    }

    fn read(&mut self, from: &[u8]) {
        let Self { source, keys, records, rest, last: before, .. } = self;
        let mut left = self.blocks_at_once;
        (self.at, self.blocks_at_once) = (0, (2 * left).min(BLOCKS_AT_ONCE_MAX));
        records.clear();
        let walked = source.walk_stored(BLOCKS, Some(from), &mut |last, bytes| {
            let follows = |block: &Block<'_, '_>| before.as_ref() < block.range().map(|(first, _)| first);
            let mut mended = Vec::new();
            let Some(block) = Block::read(last, bytes, &mut mended).filter(follows) else {
                *rest = Some(Err(source.damaged_block()));
                return ControlFlow::Break(());
            };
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
        if let Err(error) = walked {
            *rest = Some(Err(error));
        }
    }
}

impl Source for Pages<'_> {
    type Error = PageError;

    fn walk_stored(&self, table: &'static str, from: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<bool, PageError> {
        self.walk(&self.table(table)?, from, visit)
    }

    fn damaged_block(&self) -> PageError {
        PageError::Content("a block of records is damaged")
    }
}

/// How many records the tables should have.
pub(super) fn records(pages: &Pages<'_>) -> Result<u64, PageError> {
    let mut in_blocks = None;
    pages.walk_stored(STAMPS, Some(STAMP_IN_BLOCKS.as_bytes()), &mut |_, stamp| {
        in_blocks = counted(stamp);
        ControlFlow::Break(())
    })?;
    let in_blocks = in_blocks.map_or_else(|| count_in_blocks(pages), Ok)?;
    Ok(in_blocks.saturating_add(pages.table(RECORDS)?.entries))
}

/// Reads all blocks, for a shard whose count of their records is damaged.
fn count_in_blocks(pages: &Pages<'_>) -> Result<u64, PageError> {
    let mut count = 0;
    pages.walk_stored(BLOCKS, None, &mut |last, bytes| {
        count += Block::read(last, bytes, &mut Vec::new()).map_or(0, |block| block.entries().len() as u64);
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// The number of records in blocks; `None` if its stamp is damaged.
fn counted(stamp: &[u8]) -> Option<u64> {
    stamp_content(STAMP_IN_BLOCKS, stamp)?.try_into().ok().map(u64::from_le_bytes)
}

#[cfg(test)]
pub(super) mod tests;
