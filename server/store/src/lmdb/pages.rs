//! Reads LMDB's pages directly, validating them on the way. LMDB has no checksums: it follows a corrupt page wherever
//! it leads, reports the keys that such a page hides as absent, and may crash the process. So all reads of shards and
//! hints go through this module, and LMDB writes only to pages that were checked first. An open read transaction keeps
//! LMDB from reusing the pages meanwhile. Related modules:
//!
//! * [`super::page`]: parsing and validating one page;
//! * [`super::cursor`]: searches, and the proof that a key is absent;
//! * [`super::audit`]: no page is used twice, checked before a file is opened and by the scrub;
//! * [`super::guard`]: the checks before a write transaction;
//! * [`super::carving`]: finding values in a file whose trees are damaged.
//!
//! The format is LMDB data format 1 on 64-bit machines, in native byte order, which [`super::header`] has checked.

use std::{fs::File, io, ops::ControlFlow, os::unix::fs::FileExt, sync::Arc};

use heed::{Env, RoTxn, WithoutTls};

use super::{
    cursor::{Cursor, Visit},
    file_state::{Roots, Tree},
    header::Header,
    page::{PAGE_HEAD_BYTES, Reader, Result, half, long},
    traits::Journalled,
};
use crate::error::PageError;

const NO_PAGE: u64 = u64::MAX;
const TREE_BYTES: usize = 48;
const DEPTH_MAX: u16 = 32;

/// The flags of a tree that choose the order of its keys and the layout of its pages.
const TREE_OPTIONS: u16 = 0x7e;
const TREE_INTEGER_KEYS: u16 = 0x08;

/// The offsets in a header page of the free list's tree, the table of tables, the last page number and the transaction
/// number.
const FREE_TREE_AT: usize = PAGE_HEAD_BYTES + 24;
const MAIN_TREE_AT: usize = PAGE_HEAD_BYTES + 72;
const LAST_PAGE_AT: usize = PAGE_HEAD_BYTES + 120;
const TRANSACTION_AT: usize = PAGE_HEAD_BYTES + 128;
const HEADER_BYTES: usize = TRANSACTION_AT + 8;

/// Maximum number of attempts to read the newest header while it keeps changing. It changes once per commit and is read
/// in microseconds.
const ATTEMPTS_MAX: usize = 1_000;

/// The pages of an environment as one transaction sees them.
pub(crate) struct Pages<'t> {
    source: Source<'t>,
    /// Page numbers that must not be read. If set, it replaces the file's own list of suspect pages.
    pub(super) hidden: Option<&'t [u64]>,
    pub(super) roots: Arc<Roots>,
    /// While it is open, LMDB does not reuse the pages that it sees. `None` if LMDB does not have the file open.
    _transaction: Option<RoTxn<'t, WithoutTls>>,
}

/// How pages are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Through the memory map: for point lookups and small ranges.
    Mapped,
    /// With plain reads: for whole ranges, which should not stay in the memory of the process.
    Copied,
}

enum Source<'t> {
    Borrowed(Reader<'t>),
    Shared(Arc<dyn OpenFile + 't>, Access),
}

/// Tables, as far as reading their pages goes.
trait OpenFile: Send + Sync {
    fn reader(&self, roots: &Roots, access: Access) -> Reader<'_>;
}

impl<T: Journalled> OpenFile for T {
    fn reader(&self, roots: &Roots, access: Access) -> Reader<'_> {
        let mapping = self.mapping();
        let mut reader = Reader::new(self.file(), mapping.page_bytes, roots.written_pages);
        reader.map = mapping.memory(self.env()).filter(|_| access == Access::Mapped);
        reader.suspects = &mapping.state.findings.suspects;
        reader
    }
}

/// A read transaction with the roots that it sees.
type Commit<'t> = (Arc<Roots>, RoTxn<'t, WithoutTls>);

impl<'t> Pages<'t> {
    /// The pages as of the last commit, with [`Access::Mapped`].
    pub(crate) fn mapped<T: Journalled>(tables: &'t T) -> heed::Result<Self> {
        Self::borrowed(tables, Access::Mapped)
    }

    /// Like `mapped`, but with [`Access::Copied`].
    pub(crate) fn copied<T: Journalled>(tables: &'t T) -> heed::Result<Self> {
        Self::borrowed(tables, Access::Copied)
    }

    /// Returns the pages as of the last commit, and keeps the tables open even if a compaction replaces them meanwhile.
    pub(crate) fn shared<T: Journalled + 't>(tables: Arc<T>, access: Access) -> heed::Result<Self> {
        let (roots, transaction) = last_commit(&*tables, || tables.env().clone().static_read_txn())?;
        Ok(Self { source: Source::Shared(tables, access), hidden: None, roots, _transaction: Some(transaction) })
    }

    fn borrowed<T: Journalled>(tables: &'t T, access: Access) -> heed::Result<Self> {
        let env = tables.env();
        let (roots, transaction) = last_commit(tables, || env.read_txn())?;
        let source = Source::Borrowed(tables.reader(&roots, access));
        Ok(Self { source, hidden: None, roots, _transaction: Some(transaction) })
    }

    /// The pages as of the last commit, as the file has them now.
    pub(crate) fn of(env: &'t Env<WithoutTls>, file: &'t File) -> heed::Result<Self> {
        let page_bytes = env.unnamed_database_stat().page_size as usize;
        let (roots, transaction) = read_last_commit(file, page_bytes, || env.read_txn())?;
        Ok(Self::new(file, page_bytes, roots, Some(transaction)))
    }

    /// The pages of a file of this length, which LMDB does not have open.
    pub(super) fn closed(file: &'t File, header: &Header, length: u64) -> Result<Self> {
        let page_bytes = header.page_bytes as usize;
        let roots = Roots::read(file, page_bytes, &read_header(file, header.in_use, page_bytes)?, length)?;
        Ok(Self::new(file, page_bytes, Arc::new(roots), None))
    }

    fn new(file: &'t File, page_bytes: usize, roots: Arc<Roots>, transaction: Option<RoTxn<'t, WithoutTls>>) -> Self {
        let source = Source::Borrowed(Reader::new(file, page_bytes, roots.written_pages));
        Self { source, hidden: None, roots, _transaction: transaction }
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        let mut reader = match &self.source {
            Source::Borrowed(reader) => *reader,
            Source::Shared(tables, access) => OpenFile::reader(&**tables, &self.roots, *access),
        };
        reader.suspects = self.hidden.unwrap_or(reader.suspects);
        reader
    }

    /// The number of the commit that these pages are of.
    pub(crate) fn transaction(&self) -> u64 {
        self.roots.transaction
    }

    /// The number of pages, free ones included.
    pub(crate) fn count(&self) -> u64 {
        self.roots.pages
    }

    pub(crate) fn table(&self, name: &str) -> Result<Tree> {
        let found = self.roots.tables.iter().find(|(other, _)| other == name.as_bytes()).map(|(_, tree)| *tree);
        found.ok_or(PageError::Page { page: self.roots.main.root, what: "it does not lead to the table" })
    }

    /// Searches a table for a key.
    pub(crate) fn seek(&self, table: &str, key: &[u8]) -> Result<Cursor<'_>> {
        Cursor::seek(self.reader(), self.table(table)?, key)
    }

    /// Visits the entries of a table in the order of their keys, all or from `from` on, until `visit` stops. Returns
    /// whether it reached the end.
    pub(crate) fn walk(&self, tree: &Tree, from: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<bool> {
        Cursor::seek(self.reader(), *tree, from.unwrap_or_default())?.walk(visit)
    }
}

/// Begins a transaction with `begin`, and finds its roots. They are read only once for each commit.
fn last_commit<'t, T: Journalled>(
    tables: &T,
    begin: impl Fn() -> heed::Result<RoTxn<'t, WithoutTls>>,
) -> heed::Result<Commit<'t>> {
    let (mapping, transaction) = (tables.mapping(), begin()?);
    let known = mapping.state.roots.read().clone();
    if let Some(roots) = known.filter(|roots| roots.transaction == transaction.id() as u64) {
        return Ok((roots, transaction));
    }
    drop(transaction);
    let (roots, transaction) = read_last_commit(tables.file(), mapping.page_bytes, begin)?;
    let mut known = mapping.state.roots.write();
    if known.as_ref().is_none_or(|known| known.transaction < roots.transaction) {
        *known = Some(Arc::clone(&roots));
    }
    Ok((roots, transaction))
}

/// The same, with the roots as the file has them now.
fn read_last_commit<'t>(
    file: &File,
    page_bytes: usize,
    begin: impl Fn() -> heed::Result<RoTxn<'t, WithoutTls>>,
) -> heed::Result<Commit<'t>> {
    for _ in 0..ATTEMPTS_MAX {
        let transaction = begin()?;
        let page = transaction.id() as u64 % 2;
        let header = read_header(file, page, page_bytes)?;
        // Commits write the two headers in turn, so this one is overwritten by the next commit but one. That commit
        // has not begun if a new transaction still sees this header as the last one.
        if begin()?.id() != transaction.id() {
            continue;
        }
        if long(&header, TRANSACTION_AT) != transaction.id() as u64 {
            return Err(PageError::Page { page, what: "it is not the header of the last commit" }.into());
        }
        let roots = Roots::read(file, page_bytes, &header, file.metadata()?.len())?;
        return Ok((Arc::new(roots), transaction));
    }
    Err(io::Error::from(io::ErrorKind::ResourceBusy).into())
}

pub(super) fn read_header(file: &File, page: u64, page_bytes: usize) -> Result<[u8; HEADER_BYTES]> {
    let mut header = [0; HEADER_BYTES];
    let read = file.read_exact_at(&mut header, page * page_bytes as u64);
    read.map(|()| header).map_err(|_| PageError::Page { page, what: "it can't be read" })
}

/// The transaction IDs in the two headers.
pub(super) fn header_transactions(file: &File, page_bytes: usize) -> Result<[u64; 2]> {
    let transaction = |page| read_header(file, page, page_bytes).map(|header| long(&header, TRANSACTION_AT));
    Ok([transaction(0)?, transaction(1)?])
}

impl Roots {
    fn read(file: &File, page_bytes: usize, header: &[u8; HEADER_BYTES], file_bytes: u64) -> Result<Self> {
        let pages = long(header, LAST_PAGE_AT).saturating_add(1);
        let written_pages = pages.min(file_bytes / page_bytes as u64);
        let malformed = PageError::Content("a table descriptor is invalid");
        let free = Tree::parse(&header[FREE_TREE_AT..][..TREE_BYTES], true, pages).ok_or(malformed.clone())?;
        let main = Tree::parse(&header[MAIN_TREE_AT..][..TREE_BYTES], false, pages).ok_or(malformed.clone())?;
        let (reader, mut tables) = (Reader::new(file, page_bytes, written_pages), Vec::new());
        let is_whole = Cursor::seek(reader, main, &[])?.walk(&mut |name, tree| {
            let Some(tree) = Tree::parse(tree, false, pages) else { return ControlFlow::Break(()) };
            tables.push((name.to_vec(), tree));
            ControlFlow::Continue(())
        })?;
        let transaction = long(header, TRANSACTION_AT);
        let roots = Self { transaction, pages, written_pages, free, main, tables, dictionaries: Default::default() };
        if is_whole { Ok(roots) } else { Err(malformed) }
    }
}

impl Tree {
    /// `None` if a file of `pages_max` pages can't have such a tree.
    fn parse(bytes: &[u8], is_free_list: bool, pages_max: u64) -> Option<Self> {
        if bytes.len() != TREE_BYTES {
            return None;
        }
        let [branches, leaves, overflow, entries, root] = [8, 16, 24, 32, 40].map(|at| long(bytes, at));
        let (depth, pages) = (half(bytes, 6), branches.saturating_add(leaves).saturating_add(overflow));
        let options = if is_free_list { TREE_INTEGER_KEYS } else { 0 };
        let is_possible = half(bytes, 4) & TREE_OPTIONS == options
            && (root == NO_PAGE) == (depth == 0)
            && depth <= DEPTH_MAX
            && pages <= pages_max;
        is_possible.then_some(Self { depth, root, entries, pages, branches, leaves, is_free_list })
    }
}

#[cfg(test)]
mod tests;
