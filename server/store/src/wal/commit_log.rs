//! Makes a writer's changes durable: first in the journal with one flush, and later, sorted and in bulk, in the LMDB
//! tables (a *checkpoint*). In between, they are kept in an *overlay* (a memtable).
//!
//! The metadata entry `journal` holds the position up to which the tables include the journal. Each checkpoint writes
//! it in its last transaction, so startup replays whatever is missing ([`super::recovery`]), however often it is
//! interrupted.
//!
//! A group of writes is journaled only if the tables are certain to have space for it and for all other pending
//! changes. Otherwise the overlay is checkpointed, and the group is committed directly to the tables, where a full disk
//! rejects it. So acknowledged writes never wait for space, unless another program has taken it. In that case the
//! checkpoint is retried, and only deletes are accepted meanwhile.

use std::{
    io,
    sync::{Arc, atomic::Ordering, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use dynamo::ident::StoreKey;
use journal::{Disk, Folder, Journal, JournalError, Position, Settings, check_in_place};
use rustix::io::Errno;

use super::{
    abort_reason::AbortReason,
    checkpoint_policy::{JOURNAL_BYTES_MAX, OverlayMax, OverlaySize},
    overlay::Overlay,
    prefetch,
    shared_tables::{SharedTables, has_failed},
};
use crate::{
    bug::{self, Bug},
    disk::{filesystem, health::SharedHealth},
    error::{self, OpenError},
    format::{
        changeset::Changeset,
        key::{Key, NewValue},
    },
    lmdb::{
        compression::{self, StoredChange},
        guard,
        metadata::encode_metadata,
        packing_writer::{RecordChanges, put},
        pages::Pages,
        schema::{METADATA, METADATA_IN_BLOCKS, RECORDS},
        space::{GROUP_BYTES_MIN, NoSpace, Provision, Space, SpaceNeeded, SpaceUsage},
        traits::Journalled,
    },
};

/// The folder of the journal, beside the tables' file.
pub(crate) const FOLDER: &str = "journal";

/// Name of the metadata entry with the journal position up to which the tables are current.
pub(super) const METADATA_JOURNAL: &str = "journal";

/// The size of a journal segment. Even a small store takes this much space.
const SEGMENT_BYTES: u64 = 2 << 20;

/// The next segment is prepared this many groups before it is needed, which is longer than it takes to create one.
const GROUPS_AHEAD: u64 = 32;

/// Maximum number of journal segments: enough for two overlays plus the largest record.
const SEGMENTS_MAX: usize = 2 * (JOURNAL_BYTES_MAX / SEGMENT_BYTES) as usize + 72;

/// The size to which an idle journal shrinks after heavy writes: enough for a few thousand writes per second.
const IDLE_JOURNAL_BYTES: u64 = 8 << 20;

/// The journal shrinks after this long without heavy writes. The delay lets bursty workloads reuse its segments, which
/// take time to create.
const JOURNAL_IDLE: Duration = Duration::from_secs(60);

/// Maximum number of segments deleted between two group commits, which takes a few milliseconds.
const SEGMENTS_AT_ONCE: usize = 8;

/// How many entries a checkpoint brings into the tables with one transaction. The journal's flushes wait for that of a
/// transaction, and the next ones use the pages that it has freed.
const PART_ENTRIES: usize = 4_096;

/// Replaces `PART_ENTRIES` while clients wait for single writes, whose flushes should not be delayed for long.
const SHARED_PART_ENTRIES: usize = 64;

/// After such a transaction the checkpoint pauses for this multiple of its duration, up to a limit, because writes may
/// start to wait for it.
const SHARED_PAUSE_FACTOR: u32 = 4;
const SHARED_PAUSE_MAX: Duration = Duration::from_millis(10);

/// Unit tests split changesets up to this size into tiny parts, to interrupt them anywhere. Larger ones would take too
/// many flushes.
const TEST_SPLIT_ENTRIES_MAX: usize = 256;
const TEST_PART_ENTRIES: usize = 2;

/// How long to wait after a checkpoint that found no space.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How often the files are checked that a commit does not write. A journal can have hundreds.
pub(crate) const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a shutdown waits for its checkpoint: less than service managers wait before they kill the process. The tiny
/// transactions of unit tests take longer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 600 } else { 10 });

/// How often a writer that is ahead of a checkpoint polls its progress.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Bytes that a write stores in addition to its key and value: the record header, its key in the table, and its share
/// of the Merkle trees.
const WRITE_OVERHEAD_BYTES: u64 = 512;

#[cfg(test)]
thread_local! {
    /// Whether the logs that this thread opens checkpoint only on request.
    pub(super) static MANUAL_CHECKPOINTS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The journal and the checkpoints of one environment. Belongs to its writer.
pub(crate) struct CommitLog<T, D: Disk = Folder> {
    /// The name of the environment in the log and in errors.
    part: String,
    tables: Arc<SharedTables<T>>,
    journal: Journal<D>,
    active: OverlaySize,
    frozen: OverlaySize,
    /// The position up to which the running checkpoint brings the tables.
    running: Option<Position>,
    checkpointer: Checkpointer,
    /// A checkpoint begins when the active overlay reaches this size.
    overlay_max: OverlayMax,
    /// What the memory limit leaves for the active overlay.
    memory_bytes: u64,
    /// The last checkpoint found no space.
    retry: Option<Retry>,
    /// Whether the next commit goes to the tables at once.
    is_direct: bool,
    /// When the journal last needed more than it keeps when it is idle.
    heavy_at: Instant,
    /// When all files of the journal were last checked.
    checked_at: Instant,
    /// Whether every checkpoint is urgent.
    is_eager: bool,
    #[cfg(test)]
    is_manual: bool,
    /// As of the last group.
    is_short_of_space: bool,
    /// Runs after the checkpoint of the replayed overlay.
    deferred_check: Option<TablesCheck>,
}

/// Compares the tables with each other, and describes their damage.
type TablesCheck = fn(&Pages<'_>) -> Result<(), String>;

/// When to begin a checkpoint again after one that found no space: after a while, or as soon as the disk has more.
#[derive(Clone, Copy, Debug)]
struct Retry {
    at: Instant,
    available_bytes: u64,
}

/// The thread that brings frozen overlays into the tables.
struct Checkpointer {
    overlays: Option<mpsc::Sender<Checkpoint>>,
    results: mpsc::Receiver<heed::Result<()>>,
    thread: Option<JoinHandle<()>>,
}

/// A request to the checkpoint thread.
struct Checkpoint {
    overlay: Arc<Overlay>,
    end: Position,
    /// Set if the writer does not wait for the result. The thread then recognizes a full disk itself, because by the
    /// time the writer sees the failure, space may have been freed and reserved for later groups.
    provision: Option<Provision>,
}

/// Why a commit failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommitError {
    #[error("LMDB: {0}")]
    Engine(#[from] heed::Error),
    #[error("the journal: {0}")]
    Journal(#[from] JournalError),
    #[error("the checkpoint thread has exited")]
    Ended,
    #[error("{0}")]
    Inconsistent(String),
}

/// Creates the journal of an environment that has none. One that an interrupted attempt has left holds no record, and
/// is replaced.
pub(crate) fn create<T: Journalled>(tables: &T, identity: [u8; 16]) -> Result<(), OpenError> {
    let path = tables.env().path().join(FOLDER);
    filesystem::remove_folder(&path).map_err(OpenError::io(&path, "could not delete an unfinished journal"))?;
    let journal = Journal::create(&path, &settings(identity), Position::default()).map_err(OpenError::journal)?;
    store(tables, &Changeset::default(), journal.end()).map_err(OpenError::engine(&path, "store the position"))
}

pub(super) fn settings(identity: [u8; 16]) -> Settings {
    Settings { identity, segment_bytes: SEGMENT_BYTES, segments_max: SEGMENTS_MAX }
}

/// Brings changes into the tables, which contain the journal up to `end` then.
fn store<T: Journalled>(tables: &T, changes: &Changeset, end: Position) -> heed::Result<()> {
    store_part(tables, changes.entries(), Some(end))
}

/// Writes changes to the tables in several transactions. A crash between them is safe, because the journal keeps
/// everything until the last one. In between, the tables have only some of the changes, and readers need the overlay.
fn store_in_parts<T: Journalled>(tables: &SharedTables<T>, changes: &Changeset, end: Position) -> heed::Result<()> {
    let (mut entries, mut left) = (changes.entries(), changes.len());
    let fitting = entries_within(tables.part_bytes_max.load(Ordering::Relaxed), tables.current().mapping().page_bytes);
    tables.change_in_parts(|is_partial| {
        #[cfg(test)]
        let mut parts = 0..tables.parts_until_failure.load(Ordering::Relaxed);
        loop {
            #[cfg(test)]
            if parts.next().is_none() {
                return Err(io::Error::other("the test ends it here").into());
            }
            if tables.is_closed.load(Ordering::Relaxed) {
                return Err(io::Error::from(io::ErrorKind::Interrupted).into());
            }
            let (is_shared, began) = (tables.is_shared.load(Ordering::Relaxed), Instant::now());
            let length = part_entries(changes, is_shared).min(fitting);
            left = left.saturating_sub(length);
            let has_position = left == 0;
            store_part(&*tables.current(), entries.by_ref().take(length), has_position.then_some(end))?;
            *is_partial = left > 0;
            tables.entries_left.store(left as u64, Ordering::Relaxed);
            if left == 0 {
                break;
            }
            if is_shared {
                thread::sleep((began.elapsed() * SHARED_PAUSE_FACTOR).min(SHARED_PAUSE_MAX));
            }
        }
        Ok(())
    })
}

/// How many entries a transaction may change with this much memory. In a large table each has a page of its own, which
/// LMDB copies to the heap, and keeps there for later transactions.
fn entries_within(memory_bytes: u64, page_bytes: usize) -> usize {
    (usize::try_from(memory_bytes).unwrap_or(usize::MAX) / page_bytes).max(SHARED_PART_ENTRIES)
}

/// How many of the changes share a transaction.
pub(super) fn part_entries(changes: &Changeset, is_shared: bool) -> usize {
    if cfg!(test) && changes.len() <= TEST_SPLIT_ENTRIES_MAX {
        TEST_PART_ENTRIES
    } else if is_shared {
        SHARED_PART_ENTRIES
    } else {
        PART_ENTRIES
    }
}

/// Brings entries into the tables with one transaction, and with them the journal's position `end`.
pub(crate) fn store_part<'c, T: Journalled>(
    tables: &T,
    entries: impl Iterator<Item = (&'static str, &'c Key, &'c NewValue)>,
    end: Option<Position>,
) -> heed::Result<()> {
    // A commit would give an older copy a current transaction ID, and so hide the loss.
    check_not_overwritten(tables).map_err(io::Error::other)?;
    let entries: Vec<_> = entries.collect();
    let keys = entries.iter().filter(|(name, ..)| *name == RECORDS).filter_map(|(_, key, _)| key[..].try_into().ok());
    prefetch::before_transaction(tables, &keys.map(StoreKey).collect::<Vec<_>>());
    let mut stored: Vec<StoredChange<'_>> = entries
        .iter()
        .map(|&(name, key, changed)| (name, key[..].into(), changed.as_deref().map(Into::into)))
        .collect();
    compression::compress(tables, &mut stored)?;
    let changes = stored.iter().map(|(name, key, changed)| (*name, &key[..], changed.as_deref().map(<[u8]>::len)));
    let metadata = [METADATA_IN_BLOCKS, METADATA_JOURNAL].map(|name| (METADATA, name.as_bytes(), None));
    let checked = guard::check_before_write(tables, changes.chain(metadata))?;
    let mut transaction = tables.env().write_txn()?;
    let mut records = RecordChanges::default();
    for (name, key, changed) in &stored {
        match changed {
            _ if *name == RECORDS => records.add(tables, &mut transaction, key, changed.as_deref())?,
            Some(value) => drop(put(tables, &tables.table(name), &mut transaction, key, value)?),
            None => drop(tables.table(name).delete(&mut transaction, key)?),
        }
    }
    records.finish(tables, &mut transaction)?;
    if let Some(end) = end.filter(|end| end.0 == 0 || !bug::is_on(Bug::ForgetPosition)) {
        let position = encode_metadata(METADATA_JOURNAL, &end.0.to_le_bytes());
        tables.table(METADATA).put(&mut transaction, METADATA_JOURNAL.as_bytes(), &position)?;
    }
    transaction.commit()?;
    let position = end.map(|_| (METADATA, Key::from(METADATA_JOURNAL.as_bytes())));
    let changed = entries.iter().map(|&(name, key, _)| (name, key.clone()));
    tables.mapping().state.note_changes(changed.chain(position));
    checked.committed(tables);
    Ok(check_not_overwritten(tables).map_err(io::Error::other)?)
}

fn check_not_overwritten<T: Journalled>(tables: &T) -> Result<(), String> {
    match guard::is_overwritten(tables) {
        true => Err(error::lost(&tables.mapping().path, &"an older copy was written over it")),
        false => Ok(()),
    }
}

impl<T: Journalled + 'static, D: Disk> CommitLog<T, D> {
    /// The overlay must hold what was replayed from the journal.
    pub(crate) fn new(part: String, tables: Arc<SharedTables<T>>, journal: Journal<D>) -> io::Result<Self> {
        let checkpointer = Checkpointer::start(&part, Arc::clone(&tables))?;
        let mut log = Self {
            part,
            tables,
            journal,
            active: OverlaySize::default(),
            frozen: OverlaySize::default(),
            running: None,
            checkpointer,
            overlay_max: OverlayMax::of(u64::MAX, 0),
            memory_bytes: u64::MAX,
            retry: None,
            is_direct: false,
            heavy_at: Instant::now(),
            checked_at: Instant::now(),
            is_eager: false,
            #[cfg(test)]
            is_manual: MANUAL_CHECKPOINTS.get(),
            is_short_of_space: false,
            deferred_check: None,
        };
        log.measure_active();
        if log.active.entries > 0 {
            log.active.note_write(log.journal.retained_bytes(), Instant::now());
            log.tables.begin_recovery();
        }
        Ok(log)
    }

    /// Runs a startup check once the tables are consistent, if they lack replayed changes now.
    pub(crate) fn with_deferred_check(mut self, check: TablesCheck) -> Self {
        self.deferred_check = self.tables.is_recovering().then_some(check);
        self
    }

    /// Checkpoints within seconds. This suits a queue, whose readers must skip the entries that the overlay removes.
    pub(crate) fn eager(mut self) -> Self {
        self.is_eager = true;
        self
    }

    /// Keeps the active overlay within this much memory, and likewise the pages of a checkpoint's transaction.
    pub(crate) fn with_memory(mut self, bytes: u64) -> Self {
        self.memory_bytes = bytes;
        self.tables.part_bytes_max.store(bytes, Ordering::Relaxed);
        self.overlay_max = OverlayMax::of(u64::MAX, self.tables.overlays.cache_bytes_max()).within(bytes);
        self
    }

    /// Measures how full the tables are, with what they do not have yet.
    pub(crate) fn measure(&self, space: &Space) -> heed::Result<SpaceUsage> {
        Ok(space.measure(&*self.tables.current())?.with_pending(self.active.bytes + self.frozen.bytes))
    }

    /// To be called after a group was dequeued: fails `health` if the next start would not find what is committed now.
    /// So no write that arrives after a file's deletion is acknowledged, even one that changes nothing. The data
    /// file of an unsound part is checked too: a reader may have met the pages of an older copy first.
    pub(crate) fn check_files(&mut self, health: &SharedHealth) {
        if health.loss().is_some() {
            return;
        }
        let tables = self.tables.current();
        let path = &tables.mapping().path;
        if let Err(cause) = check_in_place(path, tables.file()) {
            return health.lost(&self.part, &error::lost(path, &cause));
        }
        if let Err(what) = check_not_overwritten(&*tables) {
            return health.lost(&self.part, &what);
        }
        if !health.is_sound() {
            return;
        }
        let checked = if self.checked_at.elapsed() < FILE_CHECK_INTERVAL {
            self.journal.check_current_file()
        } else {
            self.checked_at = Instant::now();
            self.journal.check_files()
        };
        if let Err(JournalError::Lost { path, source }) = checked {
            health.lost(&self.part, &error::lost(&path, &source));
        }
    }

    /// To be called before the changes of a group are made: finds out whether there is space for them, and how they
    /// will be committed.
    pub(crate) fn prepare(
        &mut self,
        space: &mut Space,
        usage: &SpaceUsage,
        need: &SpaceNeeded,
    ) -> Result<(), AbortReason> {
        self.prepare_at_least(space, usage, need, need.writes)
    }

    /// The same, but a group is also tried if there is space for only `writes_min` of its writes. It then goes to the
    /// tables at once, which take all of it or nothing.
    pub(crate) fn prepare_at_least(
        &mut self,
        space: &mut Space,
        usage: &SpaceUsage,
        need: &SpaceNeeded,
        writes_min: u64,
    ) -> Result<(), AbortReason> {
        self.is_direct = false;
        self.overlay_max =
            OverlayMax::of(usage.capacity_bytes, self.tables.overlays.cache_bytes_max()).within(self.memory_bytes);
        let group = SpaceNeeded { bytes: need.bytes + need.writes * WRITE_OVERHEAD_BYTES, ..*need };
        let pending = self.with_pending(&group);
        self.is_short_of_space = space.is_short(usage, &pending);
        let is_waiting = self.is_waiting();
        let is_overfull = is_waiting && self.overlay_max.share(self.active) >= 2.0;
        if !is_overfull && space.is_certain(usage, &pending) {
            return Ok(());
        }
        let stored = if is_waiting { Err(AbortReason::Full) } else { self.store_all(space) };
        match stored {
            Ok(()) => {}
            // The next checkpoint needs less space because of the deletes.
            Err(AbortReason::Full) if need.is_delete => return Ok(()),
            // Nothing of this group was tried.
            Err(AbortReason::Commit(what)) => return Err(AbortReason::Other(what)),
            Err(AbortReason::DamagedCommit(what)) => return Err(AbortReason::Damage(what)),
            Err(aborted) => return Err(aborted),
        }
        let usage = self.measure(space).map_err(AbortReason::by_engine)?;
        self.is_direct = !space.is_certain(&usage, &group);
        if self.is_direct {
            space.prepare_at_least(&usage, need, writes_min).map_err(|NoSpace| AbortReason::Full)
        } else {
            Ok(())
        }
    }

    /// Prepares again if a group has changed more than its `need`: a promise, a sibling or an update rewrites a whole
    /// record. The view in which the changes were made must have ended.
    pub(crate) fn prepare_excess(
        &mut self,
        space: &mut Space,
        need: &SpaceNeeded,
        changes: &Changeset,
    ) -> Result<(), AbortReason> {
        let actual = SpaceNeeded { bytes: changes.bytes() as u64, ..*need };
        if actual.bytes <= need.bytes + need.writes * WRITE_OVERHEAD_BYTES {
            return Ok(());
        }
        let usage = self.measure(space).map_err(AbortReason::by_engine)?;
        if !need.is_delete {
            return self.prepare(space, &usage, &actual);
        }
        // Deletes and their promises get the space if there is any, but are not refused: their records barely grow.
        space.is_certain(&usage, &self.with_pending(&actual));
        Ok(())
    }

    /// Whether a small write would fit, after a group that did not.
    pub(crate) fn fits_small_write(&self, space: &mut Space) -> bool {
        let need = SpaceNeeded { writes: 1, bytes: GROUP_BYTES_MIN, is_delete: false, only_frees: false };
        self.retry.is_none() && self.measure(space).is_ok_and(|usage| space.prepare(&usage, &need).is_ok())
    }

    fn with_pending(&self, group: &SpaceNeeded) -> SpaceNeeded {
        SpaceNeeded {
            writes: group.writes + self.active.entries + self.frozen.entries,
            bytes: group.bytes + self.active.bytes + self.frozen.bytes,
            ..*group
        }
    }

    /// Makes changes durable, as prepared, and shows them to readers.
    pub(crate) fn commit(&mut self, changes: Changeset) -> Result<(), CommitError> {
        if changes.is_empty() {
            return Ok(());
        }
        if !self.is_direct {
            let record = self.tables.overlays.encode(&changes);
            match self.append(&record, &changes) {
                Ok(_) => {
                    if !self.is_short_of_space {
                        self.journal.reserve_ahead((GROUPS_AHEAD * record.len() as u64).min(SEGMENT_BYTES / 2));
                    }
                    self.active.note_write(record.len() as u64, Instant::now());
                    self.active.removals += changes.table(RECORDS).filter(|(_, value)| value.is_none()).count() as u64;
                    if self.active.journal_bytes + self.frozen.journal_bytes > IDLE_JOURNAL_BYTES {
                        self.heavy_at = Instant::now();
                    }
                    self.tables.overlays.add(changes);
                    self.measure_active();
                    return Ok(());
                }
                // Nothing of it was stored, and the tables have space.
                Err(JournalError::Full { .. } | JournalError::NoSpace { .. } | JournalError::TooLong { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.empty_overlays()?;
        let end = self.journal.end();
        self.tables.overlays.without_cache(&changes, || store(&*self.tables.current(), &changes, end))?;
        self.journal.release(end);
        Ok(())
    }

    fn append(&mut self, record: &[u8], changes: &Changeset) -> Result<Position, JournalError> {
        if bug::is_on(Bug::AcknowledgeBeforeFlush) {
            return self.journal.append(record);
        }
        if bug::is_on(Bug::ShowBeforeFlush) {
            self.journal.append(record)?;
            self.tables.overlays.add(changes.clone());
            return self.journal.flush();
        }
        self.journal.append_durably(record)
    }

    /// To be called between groups: takes note of a checkpoint that has ended, and begins one that is due. It waits
    /// while writes are ahead of the running one.
    pub(crate) fn turn(&mut self, space: &Space) -> Result<(), AbortReason> {
        while self.running.is_some() {
            let left = self.tables.entries_left.load(Ordering::Relaxed) as f64 / self.frozen.entries as f64;
            let is_ahead = is_ahead(self.overlay_max.share(self.active), left);
            match self.end_checkpoint(if is_ahead { PROGRESS_POLL_INTERVAL } else { Duration::ZERO }) {
                Ok(true) => {}
                // Single writes wait as well, so small steps would help none.
                Ok(false) if is_ahead => self.tables.is_shared.store(false, Ordering::Relaxed),
                Ok(false) => return Ok(()),
                Err(error) => match self.aborted(error, space) {
                    // It is tried again.
                    AbortReason::Full => {}
                    aborted => return Err(aborted),
                },
            }
        }
        // Under heavy load there would be no moment between two checkpoints for a pause.
        let is_waiting = self.is_waiting() || self.tables.pause.lock().is_some();
        #[cfg(test)]
        let is_waiting = is_waiting || self.is_manual;
        if !is_waiting && self.overlay_max.is_due(self.active, self.is_urgent(), Instant::now()) {
            self.begin_checkpoint(Some(space.provision()));
        }
        if self.heavy_at.elapsed() >= JOURNAL_IDLE { self.shrink(SEGMENTS_AT_ONCE) } else { Ok(()) }
    }

    fn is_urgent(&self) -> bool {
        self.is_eager || self.is_short_of_space || self.retry.is_some() || self.tables.is_recovering()
    }

    /// Begins a checkpoint early if it would write at most `entries` entries. Returns whether none is left waiting.
    pub(crate) fn checkpoint_if_below(&mut self, entries: u64, space: &Space) -> bool {
        let is_free = self.running.is_none() && !self.is_waiting() && self.tables.pause.lock().is_none();
        if is_free && (1..=entries).contains(&self.active.entries) {
            self.begin_checkpoint(Some(space.provision()));
        }
        self.active.entries == 0
    }

    /// To be called after [`CommitLog::turn`]: waits while a compaction replaces the tables, if one is ready for that.
    pub(crate) fn pause_if_requested(&self, space: &mut Space) {
        let Some(pause) = self.tables.pause.lock().take_if(|_| self.running.is_none()) else { return };
        if pause.paused.send(()).is_ok() {
            let _ = pause.resume.recv();
            space.follow(self.tables.current().file());
        }
    }

    /// Returns up to `segments` unused segments of the journal to the disk.
    fn shrink(&mut self, segments: usize) -> Result<(), AbortReason> {
        let shrunk = (0..segments).try_for_each(|_| self.journal.shrink(IDLE_JOURNAL_BYTES).map(drop));
        shrunk.map_err(|error| AbortReason::Commit(error.to_string()))
    }

    /// Brings everything into the tables, and waits for it.
    pub(crate) fn store_all(&mut self, space: &Space) -> Result<(), AbortReason> {
        self.empty_overlays().map_err(|error| self.aborted(error, space))?;
        let tables = self.tables.current();
        if tables.mapping().state.compression.damaged.lock().is_empty() {
            return Ok(());
        }
        // Any transaction replaces the damaged copies of dictionaries.
        store_part(&*tables, std::iter::empty(), None).map_err(|error| self.aborted(error.into(), space))
    }

    /// Checkpoints everything at shutdown, when no more is written, so that the journal can shrink too. A checkpoint
    /// that takes too long is canceled, and the next startup replays its changes.
    pub(crate) fn close(&mut self, space: &Space) -> Result<(), AbortReason> {
        self.close_within(space, CLOSE_TIMEOUT)?;
        self.mark_end();
        Ok(())
    }

    /// Marks the end of the journal after the last write. A failure only makes the next startup read more.
    pub(crate) fn mark_end(&mut self) {
        if let Err(error) = self.journal.mark_end() {
            tracing::warn!(part = %self.part, %error, "could not mark the end of the journal");
        }
    }

    fn close_within(&mut self, space: &Space, timeout: Duration) -> Result<(), AbortReason> {
        if self.empty_overlays_within(timeout).map_err(|error| self.aborted(error, space))? {
            return self.store_all(space).and_then(|()| self.shrink(SEGMENTS_MAX));
        }
        self.tables.is_closed.store(true, Ordering::Relaxed);
        tracing::info!(part = %self.part, "canceled a long checkpoint to shut down; its writes are safe in the journal");
        Ok(())
    }

    /// What a failed commit means.
    pub(crate) fn aborted(&self, error: CommitError, space: &Space) -> AbortReason {
        match error {
            CommitError::Engine(error) => AbortReason::by_commit(error, &self.part, &self.tables, space),
            CommitError::Inconsistent(what) => AbortReason::DamagedCommit(what),
            CommitError::Journal(_) | CommitError::Ended => AbortReason::Commit(error.to_string()),
        }
    }

    fn empty_overlays(&mut self) -> Result<(), CommitError> {
        self.empty_overlays_within(Duration::MAX).map(drop)
    }

    /// Returns false if a checkpoint is still running after the timeout.
    fn empty_overlays_within(&mut self, timeout: Duration) -> Result<bool, CommitError> {
        // All writes wait for it, so small steps would help none.
        self.tables.is_shared.store(false, Ordering::Relaxed);
        let began = Instant::now();
        if !self.end_checkpoint(timeout)? {
            return Ok(false);
        }
        self.begin_checkpoint(None);
        self.end_checkpoint(timeout.saturating_sub(began.elapsed()))
    }

    /// Freezes the active overlay and has it brought into the tables, unless it is empty.
    fn begin_checkpoint(&mut self, provision: Option<Provision>) {
        if self.active.entries > 0 {
            self.frozen = std::mem::take(&mut self.active);
            self.tables.entries_left.store(self.frozen.entries, Ordering::Relaxed);
            let end = self.journal.end();
            self.running = Some(end);
            if bug::is_on(Bug::ReleaseBeforeCheckpoint) {
                self.journal.release(end);
            }
            self.checkpointer.begin(Checkpoint { overlay: self.tables.overlays.freeze(), end, provision });
        }
    }

    /// Waits for the running checkpoint. Returns whether none runs any more. If it has failed, the tables are as they
    /// were before, and its overlay is part of the active one again.
    fn end_checkpoint(&mut self, timeout: Duration) -> Result<bool, CommitError> {
        let Some(end) = self.running else { return Ok(true) };
        let error = match self.checkpointer.results.recv_timeout(timeout) {
            Ok(Ok(())) => {
                (self.running, self.frozen, self.retry) = (None, OverlaySize::default(), None);
                self.journal.release(end);
                if let Some(check) = self.deferred_check.take() {
                    check(&self.tables.stored_pages()?).map_err(CommitError::Inconsistent)?;
                }
                return Ok(true);
            }
            Ok(Err(error)) => error.into(),
            Err(mpsc::RecvTimeoutError::Timeout) => return Ok(false),
            Err(mpsc::RecvTimeoutError::Disconnected) => CommitError::Ended,
        };
        self.tables.overlays.thaw();
        let frozen = std::mem::take(&mut self.frozen);
        self.active = OverlaySize { journal_bytes: frozen.journal_bytes + self.active.journal_bytes, ..frozen };
        self.measure_active();
        let available_bytes = filesystem::available_bytes(self.tables.current().file());
        (self.running, self.retry) = (None, Some(Retry { at: Instant::now() + RETRY_INTERVAL, available_bytes }));
        Err(error)
    }

    fn measure_active(&mut self) {
        (self.active.entries, self.active.bytes) =
            self.tables.overlays.active(|changes| (changes.len() as u64, changes.bytes() as u64));
    }

    /// Whether another checkpoint would find no space either.
    fn is_waiting(&self) -> bool {
        self.retry.is_some_and(|retry| {
            Instant::now() < retry.at
                && filesystem::available_bytes(self.tables.current().file()) <= retry.available_bytes
        })
    }
}

/// Whether writes must wait for a checkpoint of which this share is left. They may fill half of the next overlay at
/// once, and the rest in step with it: so they wait for one of its parts now and then, instead of for the whole.
fn is_ahead(filled: f64, left: f64) -> bool {
    filled >= 1.0 - left / 2.0
}

impl Checkpointer {
    fn start<T: Journalled + 'static>(part: &str, tables: Arc<SharedTables<T>>) -> io::Result<Self> {
        let (overlays, frozen) = mpsc::channel::<Checkpoint>();
        let (results_in, results) = mpsc::channel();
        let name = part.to_owned();
        let run = move || {
            for Checkpoint { overlay, end, provision } in frozen {
                let stored = overlay.read(|changes| store_in_parts(&tables, changes, end));
                let stored = stored.map_err(|error| {
                    let current = tables.current();
                    let is_full = provision.is_some_and(|provision| provision.is_disk_full(&error, current.file()));
                    if is_full && !has_failed(current.env()) { io::Error::from(Errno::NOSPC).into() } else { error }
                });
                match &stored {
                    Ok(()) => tables.overlays.remove_frozen(),
                    Err(_) => tables.reopen_if_failed(&name),
                }
                drop(overlay);
                // The writer has ended if it does not receive this.
                let _ = results_in.send(stored);
            }
        };
        let thread = thread::Builder::new().name("checkpoint".to_owned()).spawn(run)?;
        Ok(Self { overlays: Some(overlays), results, thread: Some(thread) })
    }

    /// If the thread has ended in a panic, its missing result shows it.
    fn begin(&self, checkpoint: Checkpoint) {
        if let Some(overlays) = &self.overlays {
            let _ = overlays.send(checkpoint);
        }
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        // The thread ends when there are no more orders.
        self.overlays = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the checkpoint thread panicked");
        }
    }
}

#[cfg(test)]
mod bugs;
#[cfg(test)]
mod tests;
