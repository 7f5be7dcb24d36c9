//! The in-memory state of an open LMDB file: the roots of its B-trees, checksums of LMDB's own structures, the
//! corruption found when it was opened, and the keys changed during a compaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};

use super::compression_state::{CompressionState, DictionaryCache};
use crate::{error::PageError, format::key::Key};

/// Maximum number of changed keys by which a compaction may fall behind. They take tens of megabytes of memory.
const CHANGED_KEYS_MAX: usize = 1 << 19;

/// Entries that were written or deleted, each as its table and key.
pub(crate) type ChangedKeys = BTreeSet<(&'static str, Key)>;

/// The remembered state of an open file, against which later corruption is detected.
#[derive(Debug, Default)]
pub(crate) struct FileState {
    /// The corruption that was found when the file was opened.
    pub(crate) findings: Findings,
    /// The B-tree roots of the last commit. They are read once, right after the commit.
    pub(super) roots: RwLock<Option<Arc<Roots>>>,
    pub(super) seal: Mutex<Option<Seal>>,
    /// The ID of the last transaction that this process has found or committed.
    pub(super) last_commit: AtomicU64,
    /// Whether an older copy was written over the file during a commit, which then gave it a current transaction ID.
    pub(super) is_overwritten: AtomicBool,
    /// Whether a compacted copy has taken the file's place. Open snapshots may still read the file.
    pub(crate) is_replaced: AtomicBool,
    /// Whether the file is a copy that is being filled, mostly in key order. No client waits for its transactions.
    pub(crate) is_copy: AtomicBool,
    pub(crate) compression: CompressionState,
    /// While the file is being compacted, the changes that the copy lacks.
    changed: Mutex<Option<ChangedKeys>>,
}

/// A fingerprint of LMDB's own structures as the last commit left them.
#[derive(Debug)]
pub(super) struct Seal {
    pub(super) transaction: u64,
    /// Checksum of the header pages and of LMDB's main database (the table of tables).
    pub(super) checksum: u64,
    pub(super) free: FreeList,
}

/// A summary of the free list.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FreeList {
    /// The checksum of each entry, by its key.
    pub(super) checksums: BTreeMap<u64, u64>,
    /// A bit for each page, set if it is free: 32 MiB for a terabyte.
    pub(super) bitmap: Vec<u64>,
}

/// The B-tree roots as of one transaction.
#[derive(Debug)]
pub(super) struct Roots {
    pub(super) transaction: u64,
    /// The number of pages, free ones included.
    pub(super) pages: u64,
    /// Number of pages actually in the file. LMDB does not write a page that a transaction has allocated and freed
    /// again.
    pub(super) written_pages: u64,
    pub(super) free: Tree,
    pub(super) main: Tree,
    pub(super) tables: Vec<(Vec<u8>, Tree)>,
    pub(super) dictionaries: DictionaryCache,
}

/// The root of a table's B-tree.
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

    /// To be called for a new file, before the entries of `original` are written to it.
    pub(crate) fn begin_copy(&self, original: &Self) {
        self.is_copy.store(true, Ordering::Relaxed);
        self.compression.follow(&original.compression);
    }

    /// Starts or stops tracking which entries change.
    pub(crate) fn track_changes(&self, is_on: bool) {
        *self.changed.lock() = is_on.then(ChangedKeys::new);
    }

    /// To be called after each commit, so that a snapshot that follows [`FileState::take_changes`] has the changes.
    pub(crate) fn note_changes(&self, keys: impl Iterator<Item = (&'static str, Key)>) {
        let mut changed = self.changed.lock();
        if let Some(known) = &mut *changed {
            known.extend(keys);
        }
        changed.take_if(|known| known.len() > CHANGED_KEYS_MAX);
    }

    /// What has changed since the last call; `None` if that was too much to remember.
    pub(crate) fn take_changes(&self) -> Option<ChangedKeys> {
        self.changed.lock().as_mut().map(std::mem::take)
    }
}

#[cfg(test)]
mod tests {
    use super::{CHANGED_KEYS_MAX, FileState};

    #[test]
    fn too_many_changes_end_the_tracking_instead_of_being_dropped() {
        let state = FileState::default();
        let note = |count: usize| state.note_changes((0..count).map(|key| ("table", key.to_be_bytes()[..].into())));
        state.track_changes(true);
        note(3);
        assert_eq!(state.take_changes().map(|changed| changed.len()), Some(3));
        note(CHANGED_KEYS_MAX + 1);
        note(1);
        assert!(state.take_changes().is_none());
    }
}
