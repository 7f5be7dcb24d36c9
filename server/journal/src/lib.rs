//! An append-only log in a folder, for one writer: what was flushed is there after a crash, in its order.
//!
//! Records get positions that only grow, and lie in segments: files that are allocated once and used again after their
//! records are released. The caller keeps the position from which it needs records, and names it when it opens the
//! journal; the journal has no other state than its records.
//!
//! Its rules, and the modules that keep them:
//! * what a segment held before it was recycled is never read as new (`record`, `segments`);
//! * the end that a crash has torn off is told from damage, and leaves nothing that could follow later records
//!   (`replay`);
//! * the space for records is had before they are written, so that a full disk refuses them and harms nothing
//!   ([`Disk::create`]);
//! * after a failed write or flush no record is taken until the journal was opened again ([`Journal`]).
//!
//! It relies on two things. A power cut leaves each sector of a disk as it was or as it was written, because records
//! share sectors. And files are overwritten in place: where a file system copies what is overwritten (btrfs without
//! `NOCOW`, ZFS), a full disk is noticed only by the write, which then stops the journal.

use std::path::Path;

mod disk;
mod error;
mod record;
mod replay;
mod segments;

pub use disk::{Disk, DiskFile, Folder};
pub use error::JournalError;
pub use record::RECORD_BYTES_MAX;

use error::FileError;
use record::{ALIGNMENT, HEAD_BYTES, Seed, stored_bytes};
use segments::{PAGE_BYTES, Segments};

/// With fewer, releasing records would never free a whole segment while another one is written.
const SEGMENTS_MIN: usize = 2;

/// All segments together: the head of a record has 32 bits for the bytes before it that are not flushed.
const LOG_BYTES_MAX: u64 = u32::MAX as u64;

/// The memory that is kept for the next append. Few groups of writes are larger.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

/// A place between two records of a journal, or behind the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

/// What a journal is opened with. Identity and length of segments must be those that it was created with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Random, and drawn for this journal or the directory that it is in: tells its records from all other data, also
    /// from copies of a journal that clients store as values.
    pub identity: [u8; 16],
    /// The length of a segment's file: a multiple of 4 KiB. The journal waits while one is allocated, and only whole
    /// segments are released.
    pub segment_bytes: u64,
    /// The journal has at most so many, and is full when none of them is released. They must have space for several of the
    /// largest groups of records: one that never fits is refused as if the journal were full.
    pub segments_max: usize,
}

/// An open journal.
#[derive(Debug)]
pub struct Journal<D: Disk = Folder> {
    segments: Segments<D>,
    segments_max: usize,
    seed: Seed,
    /// Everything before this position is durable.
    flushed: u64,
    end: u64,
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

    /// Opens the journal of a folder, and calls `visit` with each record behind `from` and the position behind it. They
    /// are all records that were flushed, and perhaps some that were appended after the last flush. Only when this has
    /// returned the journal are they durable, and known to be complete. `from` must be a position of this journal, and
    /// nothing behind it may have been released.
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
        visit: impl FnMut(Position, &[u8]),
    ) -> Result<Self, JournalError> {
        settings.check()?;
        if !from.0.is_multiple_of(ALIGNMENT) {
            return Err(JournalError::Settings("the position to replay from is none that a journal gave"));
        }
        let (mut segments, released) = Segments::open(disk, settings, from.0)?;
        let end = replay::replay(&segments, Seed::new(&settings.identity), from.0, visit)?;
        released.into_iter().try_for_each(|number| segments.adopt(number))?;
        Ok(Self::new(segments, settings, end))
    }

    fn new(segments: Segments<D>, settings: &Settings, end: u64) -> Self {
        let (seed, segments_max) = (Seed::new(&settings.identity), settings.segments_max);
        Self { segments, segments_max, seed, flushed: end, end, stopped: None, buffer: Vec::new() }
    }

    /// The position behind the last record.
    pub fn end(&self) -> Position {
        Position(self.end)
    }

    /// Bytes that can be appended without allocating a segment. Each record takes up to 31 more than its length.
    pub fn free_bytes(&self) -> u64 {
        self.segments.end() - HEAD_BYTES - self.end
    }

    /// Allocates segments until so many bytes are free. [`Journal::append`] does it when it must; whoever calls this in an
    /// idle moment saves it the wait.
    pub fn reserve(&mut self, bytes: u64) -> Result<(), JournalError> {
        self.check()?;
        // The next head always lies in a file, so that a missing last file is noticed: the log would go on in it.
        let lacking = self.segments.lacking(self.end.saturating_add(bytes).saturating_add(HEAD_BYTES));
        if lacking > self.segments_max.saturating_sub(self.segments.count()) {
            return Err(JournalError::Full { segments_max: self.segments_max });
        }
        (0..lacking).try_for_each(|_| self.segments.grow())
    }

    /// Deletes one unused segment, if so many bytes are free without it. Returns whether it did.
    pub fn shrink(&mut self, free_bytes: u64) -> Result<bool, JournalError> {
        self.check()?;
        let shrunk = self.segments.shrink(self.end.saturating_add(free_bytes).saturating_add(HEAD_BYTES));
        shrunk.map_err(|error| self.stop(JournalError::unsure("delete an unused segment")(error)))
    }

    /// Appends records, all or none, and returns the position behind them. They are durable after the next
    /// [`Journal::flush`], and must not be acknowledged before.
    pub fn append<R: AsRef<[u8]>>(&mut self, records: &[R]) -> Result<Position, JournalError> {
        self.write(records, Segments::write)
    }

    /// Appends records and makes them durable together with all before them. If it fails because there is no space, none
    /// of them was stored.
    pub fn append_durably<R: AsRef<[u8]>>(&mut self, records: &[R]) -> Result<Position, JournalError> {
        if self.flushed < self.end {
            self.append(records)?;
            return self.flush();
        }
        // A single call of the system for both.
        self.write(records, Segments::write_durably)?;
        self.flushed = self.end;
        Ok(Position(self.end))
    }

    fn write<R: AsRef<[u8]>>(
        &mut self,
        records: &[R],
        write: impl FnOnce(&Segments<D>, u64, &[u8]) -> Result<(), FileError>,
    ) -> Result<Position, JournalError> {
        let lengths = || records.iter().map(|record| record.as_ref().len());
        if let Some(bytes) = lengths().find(|length| *length > RECORD_BYTES_MAX) {
            return Err(JournalError::TooLong { bytes });
        }
        self.reserve(lengths().map(stored_bytes).sum())?;
        let mut end = self.end;
        for record in records {
            self.seed.encode(&mut self.buffer, end, self.flushed, record.as_ref());
            end = self.end + self.buffer.len() as u64;
        }
        // Up to the end of a page: the kernel would have to read the rest of it from the disk first.
        self.buffer.resize((end.next_multiple_of(PAGE_BYTES) - self.end) as usize, 0);
        let written = write(&self.segments, self.end, &self.buffer);
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        written.map_err(|error| self.stop(JournalError::unsure("write records")(error)))?;
        self.end = end;
        Ok(Position(end))
    }

    /// Makes all records durable that were appended, and returns the position behind them.
    pub fn flush(&mut self) -> Result<Position, JournalError> {
        self.check()?;
        let flushed = self.segments.flush(self.flushed..self.end);
        flushed.map_err(|error| self.stop(JournalError::unsure("flush records")(error)))?;
        self.flushed = self.end;
        Ok(Position(self.end))
    }

    /// Lets the journal overwrite the records before a position. Whoever opens it must name this position or a later one
    /// from now on, so it must be durable elsewhere already. Records that are not flushed are kept.
    pub fn release(&mut self, up_to: Position) -> Result<(), JournalError> {
        self.check()?;
        let recycled = self.segments.recycle(up_to.0.min(self.flushed));
        recycled.map_err(|error| self.stop(JournalError::unsure("rename a released segment")(error)))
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
            return Err(JournalError::Settings(
                "the length of segments must be a multiple of 4,096, and at least twice that",
            ));
        }
        if self.segments_max < SEGMENTS_MIN {
            return Err(JournalError::Settings("a journal needs at least two segments"));
        }
        let log_bytes = self.segment_bytes.checked_mul(self.segments_max as u64);
        if log_bytes.is_none_or(|bytes| bytes > LOG_BYTES_MAX) {
            return Err(JournalError::Settings("all segments together must be shorter than 4 GiB"));
        }
        Ok(())
    }
}
