//! Replays a journal at startup. The replayed changes normally become the overlay (the memtable), so the store can
//! serve without waiting for a checkpoint. They are first written to the LMDB tables only if they exceed the memory
//! limit, if space for their checkpoint can't be reserved, or if the tables must be verified. If the disk is too full
//! for that, they become the overlay after all.

use std::{path::Path, sync::Arc};

use journal::{Disk, Folder, Journal, JournalError, Position};

use super::{
    checkpoint_policy::ENTRY_BYTES,
    commit_log::{FOLDER, METADATA_JOURNAL, part_entries, settings, store_part},
    read_view::{Value, View},
    shared_tables::has_failed,
};
use crate::{
    disk::health::DAMAGE_MARKER,
    error::{OpenError, StorageErrorKind},
    format::changeset::Changeset,
    lmdb::{metadata::metadata_entry, schema::METADATA, space::Space, traits::Journalled},
};

/// Upper bound on the space needed to write a full journal to the tables.
const REPLAY_BYTES: u64 = 4 << 30;

/// Memory limit for a replay, in overlays. A crash leaves up to two, and each may exceed its limit by one group commit.
const REPLAYED_OVERLAYS_MAX: u64 = 3;

/// Called with the end position and the content of each record.
type RecordVisitor<'v> = dyn FnMut(&[u8]) -> Result<(), OpenError> + 'v;

/// A journal that was opened.
pub(crate) struct RecoveredJournal<D: Disk = Folder> {
    pub(crate) journal: Journal<D>,
    /// Why the tables can't be written, if they are damaged.
    pub(crate) damage: Option<String>,
    /// The initial overlay. The tables may already contain any part of it, so on their own they are consistent only if
    /// it is empty.
    pub(crate) unstored: Changeset,
}

/// The resource limits for replaying the journal of one LMDB environment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayLimits {
    /// The memory limit of one overlay.
    pub(crate) overlay_bytes: u64,
    /// The size limit of the data file.
    pub(crate) file_bytes: u64,
    /// How many environments share the free disk space.
    pub(crate) shards: u8,
}

/// Opens an environment with its journal. If the size limit leaves no space for the journal's contents, for example
/// because it was lowered, the limit is raised for this run.
pub(crate) fn with_space<T>(map_bytes: u64, open: impl Fn(u64) -> Result<T, OpenError>) -> Result<T, OpenError> {
    match open(map_bytes) {
        Err(OpenError::Engine { source: heed::Error::Mdb(heed::MdbError::MapFull), .. }) => {
            open(map_bytes + REPLAY_BYTES)
        }
        result => result,
    }
}

/// Opens and replays the journal of an environment. A damaged journal has lost an unknown set of writes, so the
/// environment can't be opened then.
pub(crate) fn open<T: Journalled>(
    tables: &T,
    identity: [u8; 16],
    limits: ReplayLimits,
) -> Result<RecoveredJournal, OpenError> {
    let path = tables.env().path().join(FOLDER);
    open_with(tables, limits, |from, visit| Journal::open(&path, &settings(identity), from, visit))
}

/// Like `open`, for any kind of disk. `open_journal` opens the journal from a position on.
pub(super) fn open_with<T: Journalled, D: Disk>(
    tables: &T,
    limits: ReplayLimits,
    open_journal: impl Fn(Position, &mut dyn FnMut(Position, &[u8])) -> Result<Journal<D>, JournalError>,
) -> Result<RecoveredJournal<D>, OpenError> {
    let path = &tables.env().path().join(FOLDER);
    let from = checkpoint_position(tables, path)?;
    let read = |visit: &mut RecordVisitor<'_>| {
        let mut visited = Ok(());
        let opened = open_journal(from, &mut |_, record| {
            if visited.is_ok() {
                visited = visit(record);
            }
        });
        let journal = opened.map_err(OpenError::journal)?;
        visited.map(|()| journal)
    };
    let damage = tables.mapping().state.findings.damage.as_ref().map(ToString::to_string);
    let changes = Changeset::default();
    let mut replay = Replay { tables, path, limits, changes, damage, has_spilled: false, is_disk_full: false };
    let mut journal = read(&mut |record| if replay.exceeds_memory() { Ok(()) } else { replay.add(record) })?;
    if replay.exceeds_memory() {
        // This takes a second pass, because records are known to be complete and durable only after the first.
        tracing::info!(path = %path.display(), "the journal exceeds the memory limit; replaying it in batches");
        drop(journal);
        replay.changes = Changeset::default();
        journal = read(&mut |record| replay.add_and_spill(record))?;
    }
    if journal.end() > from {
        let in_background = replay.can_defer();
        tracing::info!(path = %path.display(), bytes = journal.retained_bytes(), in_background, "replaying the journal");
        if !in_background {
            replay.store(Some(journal.end()))?;
        }
        if !in_background && replay.can_store() {
            journal.release(journal.end());
        }
    }
    Ok(RecoveredJournal { journal, damage: replay.damage, unstored: replay.changes })
}

fn checkpoint_position(tables: &impl Journalled, path: &Path) -> Result<Position, OpenError> {
    let transaction = tables.env().read_txn().map_err(OpenError::engine(path, "begin a transaction"))?;
    let stored = <[u8; 8]>::try_from(metadata_entry(path, &tables.table(METADATA), &transaction, METADATA_JOURNAL)?);
    let stored = stored.map_err(|_| damaged(path, "the checkpoint position is malformed"))?;
    Ok(Position(u64::from_le_bytes(stored)))
}

fn damaged(path: &Path, detail: &str) -> OpenError {
    OpenError::Damaged { path: path.to_owned(), detail: detail.to_owned() }
}

struct Replay<'r, T> {
    tables: &'r T,
    path: &'r Path,
    limits: ReplayLimits,
    changes: Changeset,
    damage: Option<String>,
    /// Whether earlier changes were moved to the tables to free memory.
    has_spilled: bool,
    /// Whether the tables have run out of disk space.
    is_disk_full: bool,
}

impl<T: Journalled> Replay<'_, T> {
    fn add(&mut self, record: &[u8]) -> Result<(), OpenError> {
        let spilled = |table, key: &[u8]| {
            let view = self.has_spilled.then(|| View::without_overlays(self.tables))?.ok()?;
            view.get(table, key).ok()?.map(Value::into_bytes)
        };
        let added = self.changes.replay(record, T::TABLES, spilled);
        added.ok_or_else(|| damaged(self.path, "cannot decode a record, although its checksum is valid"))
    }

    fn add_and_spill(&mut self, record: &[u8]) -> Result<(), OpenError> {
        self.add(record)?;
        if self.exceeds_memory() {
            self.has_spilled = true;
            // The position must not advance: later deltas refer to these records, so an interrupted replay starts over.
            self.store(None)?;
        }
        Ok(())
    }

    fn exceeds_memory(&self) -> bool {
        let bytes = (self.changes.bytes() as u64).max(self.changes.len() as u64 * ENTRY_BYTES);
        bytes > self.limits.overlay_bytes.saturating_mul(REPLAYED_OVERLAYS_MAX)
    }

    /// Whether the checkpoint can run in the background. Reserves its space if so.
    fn can_defer(&self) -> bool {
        if self.has_spilled || self.is_marked_damaged() {
            return false;
        }
        let mut space = Space::new(Arc::clone(self.tables.file()), Some(self.limits.file_bytes), self.limits.shards);
        space.reserve_replayed(self.tables, self.changes.len() as u64, self.changes.bytes() as u64)
    }

    fn is_marked_damaged(&self) -> bool {
        self.tables.env().path().join(DAMAGE_MARKER).exists()
    }

    fn can_store(&self) -> bool {
        self.damage.is_none() && !self.is_disk_full
    }

    /// Moves the changes to the tables. If those are damaged or the disk is full, the changes stay in memory for reads,
    /// and for the salvage or a later checkpoint.
    fn store(&mut self, end: Option<Position>) -> Result<(), OpenError> {
        if !self.can_store() {
            return Ok(());
        }
        match store_in_batches(self.tables, &self.changes, end) {
            Ok(()) => self.changes = Changeset::default(),
            Err(error) if StorageErrorKind::of(&error) == StorageErrorKind::Damage => {
                self.damage = Some(error.to_string());
            }
            Err(error) => match OpenError::of_write(self.path, self.tables.file(), "replay the journal")(error) {
                error if error.is_full() && !has_failed(self.tables.env()) => self.wait_for_space()?,
                error => return Err(error),
            },
        }
        Ok(())
    }

    /// Leaves the changes to a checkpoint, which the writer retries until the disk has space.
    fn wait_for_space(&mut self) -> Result<(), OpenError> {
        let info = self.tables.env().info();
        let end_bytes = (info.last_page_number + 1) * self.tables.mapping().page_bytes;
        if end_bytes + 2 * self.changes.bytes() > info.map_size {
            // Once the store serves, its map can't grow. `with_space` starts over with a larger one.
            return Err(OpenError::engine(self.path, "replay the journal")(heed::MdbError::MapFull.into()));
        }
        tracing::warn!(path = %self.path.display(), "the disk is full; the journal stays in memory until there is space");
        self.is_disk_full = true;
        if self.is_marked_damaged() {
            let what = "earlier damage can't be checked while the disk is full; free space before the restart";
            self.damage = Some(what.to_owned());
        }
        Ok(())
    }
}

/// A single transaction would leave as many free pages as it changes.
fn store_in_batches(tables: &impl Journalled, changes: &Changeset, end: Option<Position>) -> heed::Result<()> {
    let (mut entries, length) = (changes.entries(), part_entries(changes, false));
    for _ in 1..changes.len().div_ceil(length) {
        store_part(tables, entries.by_ref().take(length), None)?;
    }
    store_part(tables, entries, end)
}

#[cfg(test)]
impl ReplayLimits {
    pub(crate) const NONE: Self = Self { overlay_bytes: u64::MAX, file_bytes: u64::MAX, shards: 1 };
}

#[cfg(test)]
mod tests;
