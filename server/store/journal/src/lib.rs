//! A write-ahead log for a single writer, stored in a folder. Every flushed record survives a crash, in order.
//!
//! Records have increasing positions and are stored in *segments*: preallocated files that are recycled once the caller
//! has released their records. The caller stores the position from which it still needs records, and passes it when it
//! opens the journal. The journal has no state besides its records and an optional end marker.
//!
//! Its invariants, and where they are enforced:
//! * The old contents of a recycled segment are never read as new records (`record`, `segments`).
//! * Only the last record may be unflushed. If a crash tears it, replay distinguishes that from corruption, and leaves
//!   no fragment that could complete a later torn record (`replay`).
//! * Space is allocated before a record is written, so a full disk rejects the record and corrupts nothing
//!   ([`Disk::create`]).
//! * After a failed write or flush, no record is accepted until the journal is reopened ([`Journal`]).
//!
//! It makes two assumptions. Sector writes are atomic across a power cut, which matters because records share sectors.
//! And files are overwritten in place: on a copy-on-write file system (btrfs without `NOCOW`, ZFS), a full disk is only
//! detected by the write itself, which then stops the journal.

use std::path::Path;

mod disk;
mod error;
mod extension;
mod placement;
mod record;
mod replay;
mod segments;

pub use disk::{Disk, DiskFile, Folder, lock_file};
pub use error::JournalError;
pub use extension::{Extending, Extension};
pub use placement::check_in_place;
pub use record::RECORD_BYTES_MAX;

use error::FileError;
use record::{ALIGNMENT, HEAD_BYTES, NO_HEAD, Seed, stored_bytes};
use segments::{PAGE_BYTES, Segments};

/// Minimum number of segments. With fewer, no whole segment could be released while another is being written.
const SEGMENTS_MIN: usize = 2;

/// The buffer capacity that is kept for the next append. Few group commits are larger.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

/// An offset in the log: between two records, or after the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// The settings of a journal. The identity and the segment length must be those that it was created with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A random ID, generated for this journal or its data directory. It distinguishes the journal's records from all
    /// other data, even from copies of a journal that clients store as values.
    pub identity: [u8; 16],
    /// The length of a segment's file: a multiple of 4 KiB. Only whole segments are released.
    pub segment_bytes: u64,
    /// Maximum number of segments. The journal is full when it has this many and none is released. They must have space
    /// for several of the largest records: a record that can never fit is refused as if the journal were full.
    pub segments_max: usize,
}

/// An open journal.
#[derive(Debug)]
pub struct Journal<D: Disk = Folder> {
    segments: Segments<D>,
    segments_max: usize,
    seed: Seed,
    /// The records before this position are not needed any more.
    released: u64,
    /// Everything before this position is durable.
    flushed: u64,
    end: u64,
    /// Where the last record begins; `None` if the journal has read and written none.
    last: Option<u64>,
    /// Whether there is an end marker at `end`.
    is_end_marked: bool,
    /// Whether the last segment was just filled with zeros, so that its pages are cached.
    is_segment_new: bool,
    /// The error after which no record is taken.
    stopped: Option<String>,
    /// What is written next. Empty between two appends.
    buffer: Vec<u8>,
}

impl Journal {
    /// Creates a journal in a folder that has none. Its first position is not smaller than `from`, so that positions
    /// grow also when a journal replaces another one.
    pub fn create(path: &Path, settings: &Settings, from: Position) -> Result<Self, JournalError> {
        Self::create_on(Folder::create(path)?, settings, from)
    }

    /// Opens the journal in a folder, and calls `visit` with each record after `from` and that record's end position.
    /// These are all flushed records, and possibly one that was appended after the last flush. They are durable, and
    /// known to be complete, only once this has returned the journal. `from` must be a position of this journal, and
    /// nothing after it may have been released.
    pub fn open(
        path: &Path,
        settings: &Settings,
        from: Position,
        visit: impl FnMut(Position, &[u8]),
    ) -> Result<Self, JournalError> {
        Self::open_on(Folder::open(path)?, settings, from, visit)
    }
}

impl<D: Disk> Journal<D> {
    /// [`Journal::create`] on any disk.
    pub fn create_on(disk: D, settings: &Settings, from: Position) -> Result<Self, JournalError> {
        settings.check()?;
        let segments = Segments::create(disk, settings, from.0)?;
        let start = segments.start();
        Ok(Self::new(segments, settings, start))
    }

    /// [`Journal::open`] on any disk.
    pub fn open_on(
        disk: D,
        settings: &Settings,
        from: Position,
        mut visit: impl FnMut(Position, &[u8]),
    ) -> Result<Self, JournalError> {
        settings.check()?;
        if !from.0.is_multiple_of(ALIGNMENT) {
            return Err(JournalError::Settings("the replay position did not come from a journal"));
        }
        let (mut segments, released) = Segments::open(disk, settings, from.0)?;
        let mut last = None;
        let end = replay::replay(&segments, Seed::new(&settings.identity), from.0, |end: Position, record: &[u8]| {
            last = Some(end.0 - stored_bytes(record.len()));
            visit(end, record);
        })?;
        released.into_iter().rev().try_for_each(|number| segments.adopt(number))?;
        Ok(Self { released: from.0, last, is_end_marked: end.is_marked, ..Self::new(segments, settings, end.position) })
    }

    fn new(segments: Segments<D>, settings: &Settings, end: u64) -> Self {
        let (seed, segments_max) = (Seed::new(&settings.identity), settings.segments_max);
        Self {
            segments,
            segments_max,
            seed,
            released: end,
            flushed: end,
            end,
            last: None,
            is_end_marked: false,
            is_segment_new: false,
            stopped: None,
            buffer: Vec::new(),
        }
    }

    /// The position behind the last record.
    pub fn end(&self) -> Position {
        Position(self.end)
    }

    /// Bytes of the records that are not released.
    pub fn retained_bytes(&self) -> u64 {
        self.end - self.released
    }

    /// Bytes that can be appended without allocating or recycling a segment. Each record takes up to 31 more than its length.
    pub fn free_bytes(&self) -> u64 {
        self.segments.end() - HEAD_BYTES - self.end
    }

    /// Recycles or allocates segments until `bytes` bytes are free. [`Journal::append`] does so on demand.
    pub fn reserve(&mut self, bytes: u64) -> Result<(), JournalError> {
        self.check()?;
        // The next head always lies in a file, so that a missing last file is noticed: the log would go on in it.
        let end = self.end.saturating_add(bytes).saturating_add(HEAD_BYTES);
        if end <= self.segments.end() {
            return Ok(());
        }
        let extended = self.segments.end_extension();
        let is_new = extended.map_err(|error| self.stop(JournalError::unsure("add a segment")(error)))?;
        let recycled = self.segments.recycle(self.released, end);
        recycled.map_err(|error| self.stop(JournalError::unsure("rename a released segment")(error)))?;
        let lacking = self.segments.lacking(end);
        if lacking > self.segments_max.saturating_sub(self.segments.count()) {
            return Err(JournalError::Full { segments_max: self.segments_max });
        }
        (0..lacking).try_for_each(|_| self.segments.grow())?;
        self.is_segment_new = is_new || lacking > 0;
        Ok(())
    }

    /// Begins to add one segment in the background if fewer than `bytes` bytes are free, so that no append has to wait
    /// for it. If that fails, the append that needs the segment reports it.
    pub fn reserve_ahead(&mut self, bytes: u64) {
        if self.stopped.is_none() && self.free_bytes() < bytes {
            self.segments.begin_extension(self.released, self.segments_max);
        }
    }

    /// Deletes one unused segment, if `free_bytes` bytes are free without it. Returns whether it did.
    pub fn shrink(&mut self, free_bytes: u64) -> Result<bool, JournalError> {
        self.check()?;
        let shrunk =
            self.segments.shrink(self.released, self.end.saturating_add(free_bytes).saturating_add(HEAD_BYTES));
        shrunk.map_err(|error| self.stop(JournalError::unsure("delete an unused segment")(error)))
    }

    /// Flushes the record before, appends this one, and returns the position behind it. It is durable after the next
    /// [`Journal::flush`], and must not be acknowledged before. If there is no space, nothing of it was stored.
    pub fn append(&mut self, record: &[u8]) -> Result<Position, JournalError> {
        self.write(record, Segments::write)
    }

    /// Appends and flushes a record, with a single system call for both.
    pub fn append_durably(&mut self, record: &[u8]) -> Result<Position, JournalError> {
        self.flushed = self.write(record, Segments::write_durably)?.0;
        Ok(Position(self.end))
    }

    fn write(
        &mut self,
        record: &[u8],
        write: impl FnOnce(&Segments<D>, u64, &[u8]) -> Result<(), FileError>,
    ) -> Result<Position, JournalError> {
        if record.len() > RECORD_BYTES_MAX {
            return Err(JournalError::TooLong { bytes: record.len() });
        }
        self.flush()?;
        self.reserve(stored_bytes(record.len()))?;
        self.erase_end_marker()?;
        self.seed.encode(&mut self.buffer, self.end, record);
        let end = self.end + self.buffer.len() as u64;
        // The first write to a recycled page fills it, or the kernel might have to read the rest from the disk.
        if !self.is_segment_new && end > self.end.next_multiple_of(PAGE_BYTES) {
            self.buffer.resize((end.next_multiple_of(PAGE_BYTES) - self.end) as usize, 0);
        }
        let written = write(&self.segments, self.end, &self.buffer);
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        written.map_err(|error| self.stop(JournalError::unsure("write records")(error)))?;
        (self.last, self.end) = (Some(self.end), end);
        Ok(Position(end))
    }

    /// Makes the last record durable, and returns the position behind it.
    pub fn flush(&mut self) -> Result<Position, JournalError> {
        self.check()?;
        let flushed = self.segments.flush(self.flushed..self.end);
        flushed.map_err(|error| self.stop(JournalError::unsure("flush records")(error)))?;
        self.flushed = self.end;
        Ok(Position(self.end))
    }

    /// Fails if the next open would not find the segment in which the next record begins, or the record before it.
    /// Appending does not notice that. It is cheap enough to precede every append.
    pub fn check_current_file(&self) -> Result<(), JournalError> {
        self.segments.check_file(self.end).and_then(|()| self.check_last_record()).map_err(JournalError::lost)
    }

    /// Like [`Journal::check_current_file`], for all segments. Also fails if one was truncated.
    pub fn check_files(&self) -> Result<(), JournalError> {
        self.segments.check_files().and_then(|()| self.check_last_record()).map_err(JournalError::lost)
    }

    /// An older copy that was written over a segment keeps the inode, but lacks the last record.
    fn check_last_record(&self) -> Result<(), FileError> {
        let Some(position) = self.last.filter(|last| *last >= self.segments.start()) else { return Ok(()) };
        let mut head = NO_HEAD;
        self.segments.read(position, &mut head)?;
        self.seed.decode(position, &head).map(drop).ok_or_else(|| self.segments.overwritten(position))
    }

    /// Lets the journal overwrite the records before a position. Whoever opens it must name this position or a later one
    /// from now on, so it must be durable elsewhere already. A record that is not flushed is kept.
    ///
    /// Their segments are recycled when they are needed: each takes a flush, and all at once would hold up the writer.
    pub fn release(&mut self, up_to: Position) {
        self.released = self.released.max(up_to.0.min(self.flushed));
    }

    /// Flushes the last record and marks the end of the log, so that the next open need not search the unused space for
    /// records. To be called at a clean shutdown. The next append erases the marker, which costs one more flush.
    pub fn mark_end(&mut self) -> Result<(), JournalError> {
        self.flush()?;
        if !self.is_end_marked {
            let written = self.segments.write_durably(self.end, &self.seed.end_marker(self.end));
            written.map_err(|error| self.stop(JournalError::unsure("write the end marker")(error)))?;
            self.is_end_marked = true;
        }
        Ok(())
    }

    /// Overwriting the marker with a record is not enough: if the disk lost that write, the marker would hide the damage.
    fn erase_end_marker(&mut self) -> Result<(), JournalError> {
        if self.is_end_marked {
            let erased = self.segments.write_durably(self.end, &NO_HEAD);
            erased.map_err(|error| self.stop(JournalError::unsure("erase the end marker")(error)))?;
            self.is_end_marked = false;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), JournalError> {
        self.stopped.as_ref().map_or(Ok(()), |why| Err(JournalError::Stopped(why.clone())))
    }

    fn stop(&mut self, error: JournalError) -> JournalError {
        self.stopped = Some(error.to_string());
        error
    }
}

impl Settings {
    fn check(&self) -> Result<(), JournalError> {
        if self.segment_bytes < 2 * PAGE_BYTES || !self.segment_bytes.is_multiple_of(PAGE_BYTES) {
            return Err(JournalError::Settings("the segment size must be a multiple of 4,096 and at least 8,192"));
        }
        if self.segments_max < SEGMENTS_MIN {
            return Err(JournalError::Settings("a journal needs at least two segments"));
        }
        Ok(())
    }
}
