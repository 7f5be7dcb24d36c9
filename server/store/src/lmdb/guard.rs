//! Validates the pages that a write transaction will touch, before it begins. LMDB would crash on a corrupt page, or
//! copy it into one that looks valid. The check covers the pages on the path to each key, their siblings where LMDB may
//! rebalance them, and LMDB's own structures (the headers, the table of tables and the usable part of the free list),
//! which must be as the last commit left them.

use std::{ops::ControlFlow, sync::atomic::Ordering};

use rustc_hash::FxHashSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    cursor::Cursor,
    file_state::{FreeList, Seal},
    free_list::PageDemand,
    packing,
    page::{NODE_HEAD_BYTES, PAGE_HEAD_BYTES, Result},
    pages::{Pages, header_transactions, read_header},
    schema::{BLOCKS, RECORDS},
    traits::Journalled,
};
use crate::error::PageError;

/// Number of pages that a commit copies in the table of tables and at both ends of the free list.
const COMMIT_PAGES: u64 = 32;

/// A transaction that has passed the checks.
#[must_use]
pub(crate) struct CheckedWrite<'t> {
    /// The pages as of the previous commit, which LMDB retains during the transaction anyway.
    before: Pages<'t>,
    /// The key of the first free list entry that the transaction can't use.
    boundary: Option<u64>,
}

/// The pages that were checked for one transaction.
#[derive(Default)]
struct CheckedPages {
    pages: FxHashSet<u64>,
    /// The checked pages whose siblings were checked too.
    with_siblings: FxHashSet<u64>,
    /// Number of overflow pages of the old values, not counting the first page of each.
    overflow_pages: u64,
}

/// Checks the pages that a transaction with these changes will touch. Each change is a table, a key, and the length of
/// the new value (`None` for a delete).
pub(crate) fn check_before_write<'t, 'c, T: Journalled>(
    tables: &'t T,
    changes: impl Iterator<Item = (&'static str, &'c [u8], Option<usize>)>,
) -> heed::Result<CheckedWrite<'t>> {
    let state = &*tables.mapping().state;
    if let Some(damage) = &state.findings.damage {
        return Err(damage.clone().into());
    }
    let (pages, mut checked) = (Pages::mapped(tables)?, CheckedPages::default());
    let mut seal = state.seal.lock();
    let seal = match &mut *seal {
        Some(seal) if seal.transaction == pages.transaction() => seal,
        outdated => outdated.insert(read_seal(&pages)?),
    };
    if seal.checksum != checksum(&pages)? {
        return Err(PageError::Content("a header or the table catalog has changed since the last commit").into());
    }
    let (page_bytes, mut written_bytes, mut adjacent) = (tables.mapping().page_bytes, 0, 0);
    for (table, key, length) in changes {
        if let Some(length) = length {
            written_bytes += NODE_HEAD_BYTES + key.len() + length;
            if PAGE_HEAD_BYTES + length > page_bytes {
                adjacent += (PAGE_HEAD_BYTES + length).div_ceil(page_bytes) as u64;
            }
        }
        let cursor = pages.seek(table, key)?;
        checked.path(&cursor)?;
        if cursor.key()? == Some(key) {
            checked.value(&cursor)?;
            checked.replaced(&cursor, length)?;
        }
        if table == RECORDS {
            // A record that went into the wrong block would make that block answer for the keys of the right one.
            let cursor = pages.seek(BLOCKS, key)?;
            packing::find_in_blocks(&cursor, key)?;
            checked.path(&cursor)?;
            checked.siblings(&cursor)?;
            checked.value(&cursor)?;
        }
    }
    // A damaged page number may lead to an old copy, which LMDB would free a second time.
    if let Some(&page) = checked.pages.iter().find(|page| seal.free.contains(**page)) {
        return Err(PageError::Page { page, what: "it is both used and free" }.into());
    }
    // Each page may be copied with a sibling, each copy may split, and new pages may be only a quarter full.
    let copied = 2 * checked.pages.len() as u64 + COMMIT_PAGES;
    let allocated = 2 * copied + 4 * written_bytes.div_ceil(page_bytes) as u64;
    let demand = PageDemand { allocated, adjacent, freed: copied + checked.overflow_pages };
    let mut boundary = None;
    if let Some((key, cursor)) = seal.free.check(&pages, demand)? {
        // Deleting the entries before it may rebalance its pages.
        checked.siblings(&cursor)?;
        boundary = Some(key);
    }
    Ok(CheckedWrite { before: pages, boundary })
}

impl CheckedWrite<'_> {
    /// Remembers LMDB's own data after the commit. If they can't be read, the next check fails as well.
    pub(crate) fn committed<T: Journalled>(self, tables: &T) {
        note_commit(tables);
        let state = &tables.mapping().state;
        // If an older copy arrived during the commit, only the header that the commit did not write shows it.
        let transactions = header_transactions(tables.file(), tables.mapping().page_bytes);
        if transactions.is_ok_and(|[even, odd]| even.abs_diff(odd) > 1) {
            state.is_overwritten.store(true, Ordering::Release);
        }
        let mut seal = state.seal.lock();
        *seal = seal.take().and_then(|Seal { mut free, .. }| {
            let after = Pages::mapped(tables).ok()?;
            free.update(&self.before, &after, self.boundary).ok()?;
            Some(Seal { transaction: after.transaction(), checksum: checksum(&after).ok()?, free })
        });
    }
}

/// Remembers LMDB's own data after opening. If they can't be read, the next check fails as well.
pub(crate) fn seal<T: Journalled>(tables: &T) {
    note_commit(tables);
    let sealed = Pages::mapped(tables).ok().and_then(|pages| read_seal(&pages).ok());
    *tables.mapping().state.seal.lock() = sealed;
}

/// Whether the file has gone back to an earlier transaction, because an older copy was written over it.
pub(crate) fn is_overwritten<T: Journalled>(tables: &T) -> bool {
    let state = &tables.mapping().state;
    // Read first, because a checkpoint may commit meanwhile.
    let last_commit = state.last_commit.load(Ordering::Acquire);
    (tables.env().info().last_txn_id as u64) < last_commit || state.is_overwritten.load(Ordering::Acquire)
}

fn note_commit<T: Journalled>(tables: &T) {
    tables.mapping().state.last_commit.fetch_max(tables.env().info().last_txn_id as u64, Ordering::Release);
}

fn read_seal(pages: &Pages<'_>) -> Result<Seal> {
    Ok(Seal { transaction: pages.transaction(), checksum: checksum(pages)?, free: FreeList::read(pages)? })
}

fn checksum(pages: &Pages<'_>) -> Result<u64> {
    let (reader, mut sum) = (pages.reader(), 0);
    let mut add = |bytes: &[u8]| sum = xxh3_64_with_seed(bytes, sum);
    for page in [0, 1] {
        add(&read_header(reader.file, page, reader.page_bytes)?);
    }
    pages.walk(&pages.roots.main, None, &mut |name, tree| {
        add(name);
        add(tree);
        ControlFlow::Continue(())
    })?;
    Ok(sum)
}

impl CheckedPages {
    fn path(&mut self, cursor: &Cursor<'_>) -> Result<()> {
        for (level, (page, _)) in cursor.path.iter().enumerate() {
            if self.pages.insert(page.number) {
                cursor.check_page(level)?;
            }
        }
        Ok(())
    }

    /// Takes note of the first page of the entry's value, if that has its own.
    fn value(&mut self, cursor: &Cursor<'_>) -> Result<()> {
        if let Some((leaf, at)) = cursor.entry() {
            self.pages.extend(leaf.overflow(&leaf.node(at)?)?.map(|pages| pages.start));
        }
        Ok(())
    }

    /// For an entry that is deleted, or replaced by a value of some length.
    fn replaced(&mut self, cursor: &Cursor<'_>, length: Option<usize>) -> Result<()> {
        let Some((leaf, at)) = cursor.entry() else { return Ok(()) };
        let node = leaf.node(at)?;
        if let Some(needed) = leaf.overflow(&node)? {
            // LMDB keeps the pages of a value that it overwrites with a shorter one in the same transaction, as release 42c0db0
            // did. Such pages have no head of their own, and are not free.
            let freed = cursor.reader.freed_with(needed.start)?;
            let is_foreign =
                |page: u64| cursor.reader.bytes(page, 8).map(|head| *head == page.to_ne_bytes()).unwrap_or(true);
            if freed.end < needed.end || (needed.end..freed.end).any(is_foreign) {
                return Err(PageError::Page { page: needed.start, what: "it overlaps the pages of other values" });
            }
            self.pages.extend(needed.end..freed.end);
            self.overflow_pages += needed.end - needed.start - 1;
        }
        // Only deleting rebalances pages, and a value that shrinks may be deleted first.
        if length.is_none_or(|length| length < node.value_bytes) { self.siblings(cursor) } else { Ok(()) }
    }

    /// The pages on both sides of each page of the path. A page that was merged with its sibling may be merged with the
    /// next.
    fn siblings(&mut self, cursor: &Cursor<'_>) -> Result<()> {
        for (level, (page, _)) in cursor.path.iter().enumerate().skip(1) {
            if !self.with_siblings.insert(page.number) {
                continue;
            }
            for is_forward in [false, true] {
                let mut sibling = cursor.clone();
                sibling.path.truncate(level + 1);
                if sibling.step(is_forward)? {
                    sibling.step(is_forward)?;
                }
            }
        }
        Ok(())
    }
}
