//! What is known about an open LMDB file: the roots of its trees, and the damage found when it was opened.

use std::sync::{Arc, Mutex, RwLock};

use crate::error::PageError;

/// What is remembered of an open file, so that later damage can be told from it.
#[derive(Debug, Default)]
pub(crate) struct FileState {
    /// What was wrong when it was opened.
    pub(crate) findings: Findings,
    /// Those of the last commit. They are read once, right after it.
    pub(super) roots: RwLock<Option<Arc<Roots>>>,
    /// The number of the last commit, and a checksum of LMDB's own data as it left them.
    pub(super) seal: Mutex<Option<(u64, u64)>>,
}

/// Where the trees of one transaction begin.
#[derive(Debug)]
pub(super) struct Roots {
    pub(super) transaction: u64,
    /// The number of pages, free ones included.
    pub(super) pages: u64,
    /// How many of them the file has: LMDB does not write a page that a transaction has taken and freed again.
    pub(super) written_pages: u64,
    pub(super) free: Tree,
    pub(super) main: Tree,
    pub(super) tables: Vec<(Vec<u8>, Tree)>,
}

/// Where the pages of a table begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tree {
    pub(crate) depth: u16,
    pub(super) root: u64,
    /// How many entries the table should have.
    pub(crate) entries: u64,
    /// How many pages it takes, those of long values included.
    pub(crate) pages: u64,
    pub(super) branches: u64,
    pub(super) leaves: u64,
    /// Its keys are numbers, and do not ascend as bytes.
    pub(super) is_free_list: bool,
}

/// What is wrong with a file.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The first damage that was found.
    pub(crate) damage: Option<PageError>,
    /// The pages that were met twice, in ascending order.
    pub(super) suspects: Vec<u64>,
}

impl FileState {
    pub(crate) fn new(findings: Findings) -> Self {
        Self { findings, ..Self::default() }
    }
}
