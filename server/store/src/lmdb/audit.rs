//! Checks that every page of an LMDB file is either free or referenced exactly once. A corrupt page number may point to
//! an old copy of the right page. That copy is valid in itself, and is only detected because it is also on the free
//! list. A corrupt free list would make LMDB overwrite pages that are in use.
//!
//! To bound startup time, the check reads no values, and only the upper levels of large tables.

use std::{
    fs::File,
    ops::{ControlFlow, Range},
};

use super::{
    cursor::Cursor,
    file_state::{Findings, Tree},
    header::Header,
    page::Result,
    pages::Pages,
    schema::METADATA,
};
use crate::error::PageError;

/// Maximum number of leaf pages, and separately of branch pages, that are read per table (16 MiB each). If a table has
/// more, they are skipped. This covers the leaves for a gigabyte of packed records.
const PAGES_READ_MAX: u64 = 4_096;

struct Audit {
    /// One bit per page, set once a reference to it was found.
    claimed: Vec<u64>,
    pages: u64,
    suspects: Vec<u64>,
    pages_read_max: u64,
    /// The first damage in the tree that is being read.
    damage: Option<PageError>,
}

/// Audits a file that LMDB does not have open. Fails if LMDB must not open it.
pub(crate) fn audit_file(file: &File, header: &Header) -> Result<Findings> {
    Pages::closed(file, header, header.end())?.audit()
}

/// True if a file of this length, which LMDB does not have open, lacks pages that are in use. Even an intact file may
/// end before its last page, because LMDB does not write a page that a transaction has allocated and freed again.
pub(crate) fn is_truncated(file: &File, header: &Header, length: u64) -> bool {
    let missing = length / header.page_bytes..header.last_page + 1;
    if missing.is_empty() {
        return false;
    }
    let mut found = 0;
    let walked = Pages::closed(file, header, length)
        .and_then(|pages| pages.free_pages(|number| found += u64::from(missing.contains(&number))));
    walked.is_err() || found != missing.end - missing.start
}

/// Parses an entry of the free list: a count, followed by that many page numbers.
pub(super) fn page_numbers(list: &[u8]) -> Option<impl ExactSizeIterator<Item = u64>> {
    let (count, numbers) = list.as_chunks::<8>().0.split_first()?;
    let numbers = numbers.get(..usize::try_from(u64::from_ne_bytes(*count)).ok()?)?;
    Some(numbers.iter().map(|number| u64::from_ne_bytes(*number)))
}

impl Pages<'_> {
    /// Runs the check. Fails if LMDB's main database (the table of tables) or the metadata table is damaged, because
    /// LMDB reads those itself when a file is opened.
    pub(crate) fn audit(&self) -> Result<Findings> {
        self.audit_within(PAGES_READ_MAX)
    }

    pub(super) fn audit_within(&self, pages_read_max: u64) -> Result<Findings> {
        let (roots, pages) = (&*self.roots, self.roots.pages);
        let claimed = vec![0; pages.div_ceil(64) as usize];
        let mut audit = Audit { claimed, pages, suspects: Vec::new(), pages_read_max, damage: None };
        self.prefetch(roots.free, None);
        let listed = self.free_pages(|number| {
            audit.claim(number..number.saturating_add(1));
        });
        let mut damage = listed.and(audit.tree(self, roots.free)).err();
        audit.tree(self, roots.main)?;
        for (name, tree) in &roots.tables {
            match audit.tree(self, *tree) {
                Err(error) if name == METADATA.as_bytes() => return Err(error),
                audited => damage = damage.or(audited.err()),
            }
        }
        audit.suspects.sort_unstable();
        Ok(Findings { damage, suspects: audit.suspects })
    }

    /// Visits the numbers of all free pages.
    pub(super) fn free_pages(&self, mut visit: impl FnMut(u64)) -> Result<()> {
        let is_whole = self.walk(&self.roots.free, None, &mut |transaction, list| match page_numbers(list) {
            Some(numbers) if transaction.len() == 8 => {
                numbers.for_each(&mut visit);
                ControlFlow::Continue(())
            }
            Some(_) | None => ControlFlow::Break(()),
        })?;
        if is_whole { Ok(()) } else { Err(PageError::Content("the list of free pages is malformed")) }
    }
}

impl Audit {
    /// Claims the pages of a tree. It goes on after damage, to find all suspects.
    fn tree(&mut self, pages: &Pages<'_>, tree: Tree) -> Result<()> {
        let depth = usize::from(tree.depth);
        let levels = match (tree.branches <= self.pages_read_max, tree.leaves <= self.pages_read_max) {
            (true, true) => depth,
            (true, false) => depth.saturating_sub(1),
            (false, _) => 1,
        };
        if depth > 0 && self.claim(tree.root..tree.root.saturating_add(1)) {
            self.descend(&mut Cursor::above_root(pages.reader(), tree), levels);
        }
        self.damage.take().map_or(Ok(()), Err)
    }

    /// Reads the page that a cursor leads to, if it is within the first `levels` levels.
    fn descend(&mut self, cursor: &mut Cursor<'_>, levels: usize) {
        let level = cursor.path.len();
        if level < levels {
            let audited = self.page(cursor, levels);
            cursor.path.truncate(level);
            self.damage = self.damage.take().or(audited.err());
        }
    }

    fn page(&mut self, cursor: &mut Cursor<'_>, levels: usize) -> Result<()> {
        let (level, page) = (cursor.path.len(), cursor.child()?);
        let count = page.count;
        cursor.path.push((page, 0));
        cursor.check_page(level)?;
        if level + 1 < levels {
            cursor.reader.prefetch_below(&cursor.path[level].0, count)?;
        }
        for at in 0..count {
            cursor.move_to(at);
            let page = &cursor.path[level].0;
            let node = page.node(at)?;
            if page.is_branch {
                let child = node.child();
                if self.claim(child..child + 1) {
                    self.descend(cursor, levels);
                }
            } else if let Some(pages) = page.overflow(&node)? {
                // LMDB shortens lists of free pages in place, so they may have more pages than they need.
                self.claim(if cursor.tree.is_free_list { cursor.reader.freed_with(pages.start)? } else { pages });
            }
        }
        Ok(())
    }

    /// Returns whether all these pages exist and are met for the first time.
    fn claim(&mut self, pages: Range<u64>) -> bool {
        if pages.start < 2 || pages.end > self.pages {
            self.damage.get_or_insert(PageError::Page { page: pages.start, what: "the page number is out of range" });
            return false;
        }
        let suspects = self.suspects.len();
        for page in pages {
            let (word, bit) = (&mut self.claimed[(page / 64) as usize], 1_u64 << (page % 64));
            if *word & bit != 0 {
                self.suspects.push(page);
                self.damage.get_or_insert(PageError::Page { page, what: "it is used twice, or is both used and free" });
            }
            *word |= bit;
        }
        self.suspects.len() == suspects
    }
}
