//! The handle through which a writer and its readers share the LMDB tables. It lets a compaction replace the tables,
//! and keeps them readable after LMDB has failed.
//!
//! When LMDB can't write a header page, it refuses all transactions from then on, reads included, until the environment
//! is opened again. The data committed before is intact, because the header in use is the other page. So the file is
//! opened a second time, for reading only, beside the failed environment, in which snapshots may still be open.

use std::{
    fmt::Display,
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
};

use heed::{Env, MdbError, WithoutTls};
use parking_lot::{Mutex, RwLock};

use super::overlay::Overlays;
use crate::lmdb::traits::Reopen;

/// Tables that stay readable after they can no longer be written, together with the overlays of pending changes.
#[derive(Debug)]
pub(crate) struct SharedTables<T> {
    tables: RwLock<Arc<T>>,
    reopened: OnceLock<Arc<T>>,
    /// The request for a pause that the writer has not taken yet.
    pub(crate) pause: Mutex<Option<Pause>>,
    pub(crate) overlays: Overlays,
    /// Whether a checkpoint (an overlay flush) has written only a part of its changes to the tables.
    is_partial: RwLock<bool>,
    /// Whether the overlay that was replayed at startup still awaits its checkpoint.
    is_recovering: AtomicBool,
    /// Cancels the running checkpoint.
    pub(super) is_closed: AtomicBool,
    /// True while latency-sensitive clients compete with bulk writers. A checkpoint then uses small transactions.
    pub(crate) is_shared: AtomicBool,
    /// The memory for the pages that one transaction of a checkpoint changes.
    pub(super) part_bytes_max: AtomicU64,
    /// How many entries the running checkpoint has not stored yet.
    pub(crate) entries_left: AtomicU64,
    /// After this many transactions the next checkpoint fails.
    #[cfg(test)]
    pub(crate) parts_until_failure: std::sync::atomic::AtomicUsize,
}

/// Asks the writer to stop for a moment, at a point where no checkpoint runs.
#[derive(Debug)]
pub(crate) struct Pause {
    /// The writer reports here that it has stopped.
    pub(crate) paused: mpsc::Sender<()>,
    /// The writer resumes when this channel's sender is dropped.
    pub(crate) resume: mpsc::Receiver<()>,
}

impl<T: Reopen> SharedTables<T> {
    pub(crate) fn new(tables: T) -> Self {
        Self::with(tables, Overlays::default())
    }

    pub(crate) fn with(tables: T, overlays: Overlays) -> Self {
        Self {
            tables: RwLock::new(Arc::new(tables)),
            reopened: OnceLock::new(),
            pause: Mutex::new(None),
            overlays,
            is_partial: RwLock::new(false),
            is_recovering: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
            part_bytes_max: AtomicU64::new(u64::MAX),
            entries_left: AtomicU64::new(0),
            #[cfg(test)]
            parts_until_failure: std::sync::atomic::AtomicUsize::new(usize::MAX),
        }
    }

    /// The tables to write to. They are replaced only during a [`Pause`].
    pub(crate) fn current(&self) -> Arc<T> {
        Arc::clone(&self.tables.read())
    }

    /// The tables to read committed data from.
    pub(crate) fn for_reading(&self) -> Arc<T> {
        self.reopened.get().map_or_else(|| self.current(), Arc::clone)
    }

    /// Puts tables with the same content in place of the current ones. The writer must be paused.
    pub(super) fn replace(&self, tables: T) {
        *self.tables.write() = Arc::new(tables);
    }

    /// Changes the tables with several transactions. Meanwhile [`SharedTables::while_whole`] waits. `change` sets
    /// whether more have to follow.
    pub(crate) fn change_in_parts(&self, change: impl FnOnce(&mut bool) -> heed::Result<()>) -> heed::Result<()> {
        change(&mut self.is_partial.write())?;
        self.is_recovering.store(false, Ordering::Release);
        Ok(())
    }

    /// Marks the tables as partial until the next checkpoint, because a crash may have interrupted the last one.
    pub(super) fn begin_recovery(&self) {
        *self.is_partial.write() = true;
        self.is_recovering.store(true, Ordering::Release);
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.is_recovering.load(Ordering::Acquire)
    }

    /// Begins to read the tables alone, without the overlays: they are as a checkpoint has left them. Fails while there
    /// is no space for the rest of one.
    pub(crate) fn while_whole<R>(&self, begin: impl FnOnce() -> heed::Result<R>) -> heed::Result<R> {
        let is_partial = self.is_partial.read();
        if *is_partial {
            let message = "the last checkpoint could not be finished; free disk space, or see the log";
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message).into());
        }
        begin()
    }

    /// To be called after a failed commit by the thread that made it: makes sure that the data committed before can be
    /// read.
    pub(crate) fn reopen_if_failed(&self, part: impl Display) {
        let tables = self.current();
        if !has_failed(tables.env()) || self.reopened.get().is_some() {
            return;
        }
        match tables.reopen() {
            Ok(reopened) => {
                // No two threads commit at a time, so the value is not set yet.
                let _ = self.reopened.set(Arc::new(reopened));
            }
            Err(error) => {
                tracing::error!(%part, %error, "stored data can't be read until the node restarts")
            }
        }
    }
}

/// Whether LMDB refuses all transactions because it could not write a header page.
pub(crate) fn has_failed(env: &Env<WithoutTls>) -> bool {
    matches!(env.read_txn(), Err(heed::Error::Mdb(MdbError::Panic)))
}
