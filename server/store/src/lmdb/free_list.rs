//! Verifies the part of LMDB's free list that a transaction can use, against checksums in memory.
//!
//! The list has an entry of page numbers for each past transaction. LMDB loads the oldest entries until it has the
//! pages that it needs (`mdb_page_alloc`). A commit replaces those entries with their unused pages, and appends one for
//! the pages that it has freed (`mdb_freelist_save`). It does not read the entries in between.

use std::{borrow::Cow, ops::ControlFlow};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    audit::page_numbers,
    cursor::Cursor,
    file_state::FreeList,
    page::{PAGE_HEAD_BYTES, Result},
    pages::Pages,
};
use crate::error::PageError;

/// LMDB searches this many more entries for each page of a value that needs adjacent pages.
const SEARCHED_ENTRIES_PER_PAGE: u64 = 60;

const CHANGED: PageError = PageError::Content("the free page list has changed since the last commit");
const MALFORMED: PageError = PageError::Content("the list of free pages is malformed");

/// Upper bounds on the pages that a transaction takes from the list and adds to it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PageDemand {
    pub(super) allocated: u64,
    /// Number of allocated pages that belong to multi-page values, and so must be contiguous.
    pub(super) adjacent: u64,
    pub(super) freed: u64,
}

struct Entry<'p> {
    transaction: u64,
    /// Checksum of the entry, including the location of its overflow pages.
    checksum: u64,
    overflow_pages: u64,
    list: Cow<'p, [u8]>,
}

impl FreeList {
    /// Reads the whole list.
    pub(super) fn read(pages: &Pages<'_>) -> Result<Self> {
        let mut list = Self::default();
        for_each_before(pages, u64::MAX, |entry| list.insert(pages, entry))?;
        Ok(list)
    }

    pub(super) fn contains(&self, page: u64) -> bool {
        self.bitmap.get((page / 64) as usize).is_some_and(|word| word >> (page % 64) & 1 == 1)
    }

    /// Verifies the entries that a transaction can use, the first entry beyond them, and the last entry. Returns the
    /// key of that first unusable entry and a cursor at it; `None` if the transaction can use all entries.
    pub(super) fn check<'p>(&self, pages: &'p Pages<'_>, demand: PageDemand) -> Result<Option<(u64, Cursor<'p>)>> {
        let last = last_entry(pages)?;
        if last.as_ref().map(|last| (&last.transaction, &last.checksum)) != self.checksums.last_key_value() {
            return Err(CHANGED);
        }
        let numbers_per_page = ((pages.reader().page_bytes - PAGE_HEAD_BYTES) / 8 - 1) as u64;
        let oldest = self.checksums.keys().next().copied().unwrap_or(0);
        let (mut expected, mut boundary) = (self.checksums.iter(), None);
        let (mut loaded, mut freed, mut searched) = (0_u64, demand.freed, 0);
        Cursor::seek(pages.reader(), pages.roots.free, &[])?.for_each(|cursor| {
            let entry = Entry::at(cursor)?;
            if expected.next() != Some((&entry.transaction, &entry.checksum)) {
                return Err(CHANGED);
            }
            // The new entry may need adjacent pages too, and is allocated again if it grows during the commit.
            let own_pages = if freed > numbers_per_page { 2 * freed.div_ceil(numbers_per_page) } else { 0 };
            // Unused pages go into entries of one page each only if there are enough lower keys.
            let has_keys = oldest > 2 * loaded.div_ceil(numbers_per_page);
            if loaded >= demand.allocated + own_pages {
                if has_keys && searched >= SEARCHED_ENTRIES_PER_PAGE * (demand.adjacent + own_pages) {
                    boundary = Some((entry.transaction, cursor.clone()));
                    return Ok(ControlFlow::Break(()));
                }
                searched += 1;
            }
            loaded += page_numbers(&entry.list).ok_or(MALFORMED)?.len() as u64;
            freed += entry.overflow_pages.max(1);
            Ok(ControlFlow::Continue(()))
        })?;
        if boundary.is_none() && expected.next().is_some() { Err(CHANGED) } else { Ok(boundary) }
    }

    /// Follows a commit. `boundary` is the key that [`Self::check`] returned before it. Later entries keep their
    /// checksums, so damage in them is found before they are used.
    pub(super) fn update(&mut self, before: &Pages<'_>, after: &Pages<'_>, boundary: Option<u64>) -> Result<()> {
        let (boundary, mut first_kept) = (boundary.unwrap_or(u64::MAX), u64::MAX);
        Cursor::seek(after.reader(), after.roots.free, &[])?.for_each(|cursor| {
            let entry = Entry::at(cursor)?;
            // A rewritten entry may have its old content, but never its old overflow pages.
            let is_conclusive = entry.overflow_pages > 0 || entry.transaction >= boundary;
            if is_conclusive && self.checksums.get(&entry.transaction) == Some(&entry.checksum) {
                first_kept = entry.transaction;
                return Ok(ControlFlow::Break(()));
            }
            Ok(ControlFlow::Continue(()))
        })?;
        #[cfg(test)]
        assert!(first_kept <= boundary, "LMDB has used entries that were not verified");
        for_each_before(before, first_kept, |entry| self.remove(entry))?;
        for_each_before(after, first_kept, |entry| self.insert(after, entry))?;
        last_entry(after)?.map_or(Ok(()), |entry| self.insert(after, &entry))
    }

    fn insert(&mut self, pages: &Pages<'_>, entry: &Entry<'_>) -> Result<()> {
        self.checksums.insert(entry.transaction, entry.checksum);
        self.bitmap.resize(pages.count().div_ceil(64) as usize, 0);
        for page in page_numbers(&entry.list).ok_or(MALFORMED)? {
            *self.bitmap.get_mut((page / 64) as usize).ok_or(MALFORMED)? |= 1 << (page % 64);
        }
        Ok(())
    }

    fn remove(&mut self, entry: &Entry<'_>) -> Result<()> {
        self.checksums.remove(&entry.transaction);
        for page in page_numbers(&entry.list).ok_or(MALFORMED)? {
            *self.bitmap.get_mut((page / 64) as usize).ok_or(MALFORMED)? &= !(1 << (page % 64));
        }
        Ok(())
    }
}

impl<'p> Entry<'p> {
    fn at(cursor: &Cursor<'p>) -> Result<Self> {
        let (leaf, at) = cursor.entry().ok_or(MALFORMED)?;
        let (node, list) = (leaf.node(at)?, cursor.value()?);
        let transaction = u64::from_ne_bytes(node.key.try_into().map_err(|_| MALFORMED)?);
        let overflow = leaf.overflow(&node)?.map_or(Ok(0..0), |pages| cursor.reader.freed_with(pages.start))?;
        let checksum = xxh3_64_with_seed(&list, overflow.start.rotate_left(32) ^ overflow.end);
        #[cfg(test)]
        tests::ENTRIES_READ.set(tests::ENTRIES_READ.get() + 1);
        Ok(Self { transaction, checksum, overflow_pages: overflow.end - overflow.start, list })
    }
}

fn for_each_before(pages: &Pages<'_>, end: u64, mut visit: impl FnMut(&Entry<'_>) -> Result<()>) -> Result<()> {
    let walked = Cursor::seek(pages.reader(), pages.roots.free, &[])?.for_each(|cursor| {
        let entry = Entry::at(cursor)?;
        if entry.transaction < end { visit(&entry).map(ControlFlow::Continue) } else { Ok(ControlFlow::Break(())) }
    });
    walked.map(drop)
}

/// Also checks the pages above the entry, which a commit copies.
fn last_entry<'p>(pages: &'p Pages<'_>) -> Result<Option<Entry<'p>>> {
    let [last, _] = Cursor::seek(pages.reader(), pages.roots.free, &[u8::MAX; 9])?.neighbours()?;
    last.as_ref().map(Entry::at).transpose()
}

#[cfg(test)]
mod tests;
