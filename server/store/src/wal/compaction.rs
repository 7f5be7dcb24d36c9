//! Compacts an LMDB data file: copies its entries into a new file while the writer keeps running, and swaps the two.
//! This is needed because LMDB reuses free pages, but never returns them to the file system.
//!
//! The copy is made in key order, from many short snapshots. Entries that change after they were copied are copied
//! again. For the final round of that and for the swap, the writer pauses between two checkpoints. The copy then has
//! exactly the content of the file, including the journal's position, so the journal and the overlays (memtables) are
//! valid for both, and a crash may leave either one in place. Open snapshots keep reading the old file.
//!
//! Records are copied uncompressed, so the copy compresses the buckets that are selected now, with new dictionaries. A
//! copy that is larger than the file is discarded, unless it has decompressed a bucket. Buckets stay compressed if
//! their plain records might not fit.
//!
//! The old file is read through [`crate::lmdb::pages`] alone. Every record is verified, and together they must match
//! the metadata, so that corruption never ends up in a file that looks intact.

use std::{
    error::Error,
    fs,
    ops::ControlFlow,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use journal::check_in_place;

use super::{
    commit_log,
    read_view::{Value, View},
    shared_tables::{Pause, SharedTables},
};
use crate::{
    disk::{filesystem, health::SharedHealth},
    error::OpenError,
    format::{changeset::Changeset, key::NewValue},
    lmdb::{
        compression, dictionaries, packing,
        pages::Pages,
        schema::{BLOCKS, METADATA, METADATA_IN_BLOCKS, RECORDS},
        traits::{Journalled, Reopen},
    },
};

/// The folder of the copy, beside the data file.
const FOLDER: &str = "compacting";

/// The copy is written in transactions of about this size. The journal's flushes may wait for one of them.
const BATCH_BYTES: usize = 2 << 20;

/// A compaction fails rather than leave the writers less free disk space than this.
const SPARE_BYTES: u64 = 4 << 20;

/// Minimum free disk space, for the copy's lock file and empty tables. Otherwise the file's own free pages count toward
/// `SPARE_BYTES`, so that an emptied file that fills the whole disk can still shrink.
const SPARE_BYTES_MIN: u64 = 1 << 20;

/// The writer is asked to pause once catching up with it takes at most this long.
const CATCH_UP_MAX: Duration = Duration::from_millis(250);

/// Maximum number of catch-up rounds that exceed `CATCH_UP_MAX`. After that, the copy is assumed to be slower than the
/// writer.
const CATCH_UP_ROUNDS_MAX: usize = 64;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long to wait for the readers of the old file. Closing it frees its space, which can take seconds, and should not
/// be left to a thread that serves requests.
const READERS_WAIT_MAX: Duration = Duration::from_millis(500);

const TOO_BUSY: &str = "writes arrive faster than they can be copied; try again under less load";

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A shard or the hints: tables with a writer.
pub(crate) trait Compactable: Send + Sync {
    type Tables: Journalled;

    /// The table whose entries [`Compactable::digest`] verifies. Those of the others are copied with their checksums.
    const VERIFIED: &'static str;

    fn name(&self) -> String;

    fn tables(&self) -> &SharedTables<Self::Tables>;

    fn health(&self) -> &SharedHealth;

    fn wake_writer(&self);

    fn wait_for_checkpoint(&self);

    /// Creates empty tables in a directory, for a file that will be moved to `destination`.
    fn create_copy(directory: &Path, map_bytes: u64, destination: &Path) -> Result<Self::Tables, OpenError>;

    /// The digest of an entry; `None` if it is damaged.
    fn digest(key: &[u8], value: &[u8]) -> Option<u128>;

    /// How many entries the metadata counts, and the sum of their digests if it knows that.
    fn expected(pages: &Pages<'_>) -> Result<(u64, Option<u128>), String>;
}

/// The data file of a shard or of the hints.
pub(crate) trait DataFile: Send + Sync {
    fn label(&self) -> String;

    fn shared_health(&self) -> &SharedHealth;

    /// `None` if it is damaged, has failed, or lacks the changes that were replayed at startup.
    fn size(&self) -> Option<FileSize>;

    /// Brings all committed writes into the file.
    fn checkpoint(&self);

    /// Returns the bytes that were freed. They are negative if decompressing a bucket has made the file grow.
    fn compact(&self, control: &Control) -> Result<i64, String>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileSize {
    /// Bytes of the pages in use.
    pub(crate) live_bytes: u64,
    pub(crate) free_bytes: u64,
}

/// Lets other threads watch and cancel compactions.
#[derive(Debug, Default)]
pub(crate) struct Control {
    pub(crate) copied_bytes: AtomicU64,
    pub(crate) is_cancelled: AtomicBool,
}

/// A copy in progress.
struct Compaction<'c, C: Compactable> {
    owner: &'c C,
    control: &'c Control,
    old: &'c C::Tables,
    new: C::Tables,
    is_decompressing: bool,
    /// The tables that are not complete yet. The last one is being copied.
    remaining: Vec<&'static str>,
    /// The key at which that goes on.
    next: Option<Vec<u8>>,
    batch: Changeset,
    /// The number of verified entries in the copy, and the sum of their digests.
    count: u64,
    sum: u128,
}

/// Compares the number of records or hints in a file with its metadata, without reading them.
pub(crate) fn check_count<C: Compactable>(pages: &Pages<'_>) -> Result<(), String> {
    let (expected, _) = C::expected(pages)?;
    let found = match C::VERIFIED {
        RECORDS => packing::records(pages),
        table => pages.table(table).map(|tree| tree.entries),
    };
    match found.map_err(|error| error.to_string())? {
        found if found == expected => Ok(()),
        found => Err(format!("the metadata counts {expected} {}, but the table has {found}", C::VERIFIED)),
    }
}

/// Deletes the copies that a crash has left in a store.
pub(crate) fn remove_unfinished(data: &Path) {
    let folders = fs::read_dir(data).into_iter().flatten().flatten().map(|entry| entry.path().join(FOLDER));
    folders.filter(|folder| folder.exists()).for_each(|folder| remove(&folder));
}

fn remove(folder: &Path) {
    if let Err(error) = filesystem::remove_folder(folder) {
        tracing::warn!(path = %folder.display(), %error, "could not delete the temporary files of a compaction");
    }
}

impl<C: Compactable> DataFile for C {
    fn label(&self) -> String {
        self.name()
    }

    fn shared_health(&self) -> &SharedHealth {
        self.health()
    }

    fn size(&self) -> Option<FileSize> {
        size_of_file(&*self.tables().current())
            .ok()
            .filter(|_| self.health().is_sound() && !self.tables().is_recovering())
    }

    fn checkpoint(&self) {
        self.wait_for_checkpoint();
    }

    fn compact(&self, control: &Control) -> Result<i64, String> {
        let old = self.tables().current();
        let folder = old.mapping().path.with_file_name(FOLDER);
        old.mapping().state.track_changes(true);
        let compacted = Compaction::begin(self, control, &*old, &folder).and_then(Compaction::run);
        old.mapping().state.track_changes(false);
        remove(&folder);
        let freed_bytes = compacted.map_err(|error| error.to_string())?;
        let began = Instant::now();
        while (Arc::strong_count(&old) > 1 || Arc::strong_count(old.file()) > 1) && began.elapsed() < READERS_WAIT_MAX {
            thread::sleep(POLL_INTERVAL);
        }
        Ok(freed_bytes)
    }
}

fn size_of_file<T: Journalled>(tables: &T) -> Outcome<FileSize> {
    let (pages, page_bytes) = (Pages::copied(tables)?, tables.mapping().page_bytes as u64);
    let mut live = 0;
    for name in T::TABLES {
        live += pages.table(name)?.pages;
    }
    Ok(FileSize { live_bytes: live * page_bytes, free_bytes: pages.count().saturating_sub(live) * page_bytes })
}

impl<'c, C: Compactable> Compaction<'c, C> {
    fn begin(owner: &'c C, control: &'c Control, old: &'c C::Tables, folder: &Path) -> Outcome<Self> {
        /// heed refuses a path at which an environment is still open, even if its files have moved.
        static COPIES: AtomicU64 = AtomicU64::new(0);
        check_running(owner, control)?;
        // Creating the copy would create a deleted directory again.
        check_in_place(&old.mapping().path, old.file())?;
        if let Some(damage) = owner.tables().audit() {
            return Err(format!("the file is damaged ({damage})").into());
        }
        let (live_bytes, plain_bytes) = (size_of_file(old)?.live_bytes, compression::bytes_to_decompress(old)?);
        // Records may fill only half of their pages.
        let grown_bytes = live_bytes + 2 * plain_bytes;
        let is_decompressing = plain_bytes > 0
            && compression::is_far_below_limit(old, grown_bytes)
            && check_space(old, grown_bytes + grown_bytes / 4).is_ok();
        check_space(old, live_bytes + live_bytes / 4)?;
        let directory = folder.join(COPIES.fetch_add(1, Ordering::Relaxed).to_string());
        let new = C::create_copy(&directory, old.env().info().map_size as u64, &old.mapping().path)?;
        new.mapping().state.begin_copy(&old.mapping().state);
        if plain_bytes > 0 && !is_decompressing {
            tracing::warn!(part = %owner.name(), plain_bytes, "not enough space to decompress; buckets stay compressed");
            new.mapping().state.compression.keep_compressed(&old.mapping().state.compression);
        }
        let remaining = Self::copied_tables().collect();
        Ok(Self {
            owner,
            control,
            old,
            new,
            is_decompressing,
            remaining,
            next: None,
            batch: Changeset::default(),
            count: 0,
            sum: 0,
        })
    }

    /// Blocks are read and written as a part of the records.
    fn copied_tables() -> impl Iterator<Item = &'static str> {
        <C::Tables as Journalled>::TABLES.iter().copied().filter(|table| *table != BLOCKS)
    }

    fn run(mut self) -> Outcome<i64> {
        while let Some(table) = self.remaining.last().copied() {
            self.catch_up()?;
            self.copy_batch(table)?;
        }
        self.new.mapping().state.is_copy.store(false, Ordering::Relaxed);
        let mut rounds = 0;
        while self.catch_up()? > CATCH_UP_MAX {
            rounds += 1;
            if rounds == CATCH_UP_ROUNDS_MAX {
                return Err(TOO_BUSY.into());
            }
        }
        let ((paused, is_paused), (resume_on_drop, resume)) = (mpsc::channel(), mpsc::channel());
        *self.owner.tables().pause.lock() = Some(Pause { paused, resume });
        loop {
            self.owner.wake_writer();
            let has_paused = is_paused.recv_timeout(POLL_INTERVAL).is_ok();
            self.catch_up()?;
            if has_paused {
                break;
            }
        }
        self.verify()?;
        let swapped = self.swap();
        drop(resume_on_drop);
        swapped
    }

    /// Copies the next entries of the table that is being copied.
    fn copy_batch(&mut self, table: &'static str) -> Outcome<()> {
        let (pages, from, mut added) = (Pages::copied(self.old)?, self.next.take(), Ok(()));
        let is_end = packing::walk(&pages, table, from.as_deref(), &mut |key, value| {
            if self.batch.bytes() >= BATCH_BYTES {
                self.next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            added = self.add(table, key, Some(Bytes::copy_from_slice(value)));
            if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        drop(pages);
        added?;
        if is_end.map_err(|damage| format!("the file is damaged ({damage})"))? {
            self.remaining.pop();
        }
        let before = end_bytes(&self.new);
        self.flush()?;
        self.control.copied_bytes.fetch_add(end_bytes(&self.new).abs_diff(before), Ordering::Relaxed);
        Ok(())
    }

    /// Copies the entries again that have changed since they were copied. Returns how long that took.
    fn catch_up(&mut self) -> Outcome<Duration> {
        let began = Instant::now();
        check_running(self.owner, self.control)?;
        for (table, key) in self.old.mapping().state.take_changes().ok_or(TOO_BUSY)? {
            if !self.is_copied(table, &key) {
                continue;
            }
            if table == C::VERIFIED
                && let Some(outdated) = read(&self.new, table, &key)?
            {
                self.sum = self.sum.wrapping_sub(C::digest(&key, &outdated).ok_or("the copy is damaged")?);
                self.count -= 1;
            }
            let value = read(self.old, table, &key)?;
            self.add(table, &key, value)?;
            if self.batch.bytes() >= BATCH_BYTES {
                self.flush()?;
            }
        }
        self.flush()?;
        Ok(began.elapsed())
    }

    /// Whether the copy has passed a key.
    fn is_copied(&self, table: &'static str, key: &[u8]) -> bool {
        !self.remaining.contains(&table)
            || self.remaining.last() == Some(&table) && self.next.as_deref().is_some_and(|next| key < next)
    }

    fn add(&mut self, table: &'static str, key: &[u8], value: NewValue) -> Outcome<()> {
        if let Some(value) = value.as_ref().filter(|_| table == C::VERIFIED) {
            let digest = C::digest(key, value).ok_or("a record is damaged; try again after a scrub has repaired it")?;
            (self.count, self.sum) = (self.count + 1, self.sum.wrapping_add(digest));
        }
        // The new blocks have their own count.
        if table != METADATA || key != METADATA_IN_BLOCKS.as_bytes() {
            self.batch.put(table, key.into(), value);
        }
        Ok(())
    }

    fn flush(&mut self) -> Outcome<()> {
        let batch = std::mem::take(&mut self.batch);
        if !batch.is_empty() {
            check_running(self.owner, self.control)?;
            check_space(self.old, 2 * batch.bytes() as u64)?;
            commit_log::store_part(&self.new, batch.entries(), None)?;
        }
        Ok(())
    }

    /// Compares the complete copy with the metadata and with the old file, while the writer is paused.
    fn verify(&self) -> Outcome<()> {
        let (old, new) = (self.owner.tables().stored_pages()?, Pages::copied(&self.new)?);
        let (count, sum) = C::expected(&new)?;
        let mut is_complete = count == self.count && sum.is_none_or(|sum| sum == self.sum);
        for table in Self::copied_tables() {
            is_complete &= match table {
                RECORDS => packing::records(&new)? == count,
                METADATA => {
                    new.table(table)?.entries + dictionaries::metadata_count(&old)?
                        == old.table(table)?.entries + dictionaries::metadata_count(&new)?
                }
                _ => new.table(table)?.entries == old.table(table)?.entries,
            };
        }
        if is_complete { Ok(()) } else { Err("the file is damaged (its entries do not match its metadata)".into()) }
    }

    /// Puts the copy in the file's place, while the writer is paused. Returns the bytes that this frees.
    fn swap(self) -> Outcome<i64> {
        let Self { owner, old, new, is_decompressing, .. } = self;
        let freed_bytes = end_bytes(old) - end_bytes(&new);
        if freed_bytes < 0 && !is_decompressing {
            return Ok(0);
        }
        if freed_bytes < 0 && !compression::has_room(&new)? {
            return Err("decompressing would nearly fill the store; add space, or turn compression on again".into());
        }
        let path = &old.mapping().path;
        let (directory, name) = path.parent().zip(path.file_name()).ok_or("the data file has no directory")?;
        // Opened first, so that nothing but the disk can fail after the rename.
        let directory = fs::File::open(directory)?;
        new.file().sync_all()?;
        check_in_place(path, old.file())?;
        fs::rename(new.env().path().join(name), path)?;
        old.mapping().state.is_replaced.store(true, Ordering::Release);
        owner.tables().replace(new);
        if let Err(error) = directory.sync_all() {
            // A power cut could bring the old file back, so no checkpoint may release a part of the journal.
            owner.health().failed(owner.name(), format!("could not sync the directory after a compaction: {error}"));
            return Err(error.into());
        }
        Ok(freed_bytes)
    }
}

/// Where the last page of a file ends. Space that is reserved behind it does not count, because a new file reserves it
/// again.
fn end_bytes(tables: &impl Journalled) -> i64 {
    ((tables.env().info().last_page_number + 1) * tables.mapping().page_bytes) as i64
}

fn read<T: Journalled>(tables: &T, table: &'static str, key: &[u8]) -> Outcome<NewValue> {
    let view = View::without_overlays(tables)?;
    let value = view.get(table, key)?.map(Value::into_bytes);
    Ok(value)
}

fn check_running(owner: &impl Compactable, control: &Control) -> Outcome<()> {
    if control.is_cancelled.load(Ordering::Relaxed) {
        return Err("the node is shutting down".into());
    }
    if owner.health().is_sound() { Ok(()) } else { Err("it is damaged or has failed; see the log".into()) }
}

fn check_space(tables: &impl Journalled, bytes: u64) -> Outcome<()> {
    let spare_bytes = SPARE_BYTES.saturating_sub(size_of_file(tables)?.free_bytes).max(SPARE_BYTES_MIN);
    let (needed, available) = (bytes + spare_bytes, filesystem::available_bytes(tables.file()));
    if available >= needed {
        return Ok(());
    }
    let (needed, available) = (needed.div_ceil(1 << 20), available >> 20);
    Err(format!("not enough disk space for the copy: {needed} MiB needed, {available} MiB available").into())
}
