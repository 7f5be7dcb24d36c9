//! Presents a journal's segment files as one contiguous, growing range of positions. A file is named by its number, and
//! its first position is that number times the length of a segment's content: `segment-0000000000000007` starts at
//! seven times that length.
//!
//! A file that is no longer needed is recycled by renaming it to the next unused number, which gives it new positions.
//! It is not zeroed, because the checksums of its old records are invalid at their new positions.

use std::{collections::VecDeque, io, ops::Range};

use super::{
    Settings,
    disk::{Disk, DiskFile},
    error::{FileError, JournalError},
    extension::{Extending, Extension},
};

/// The file system's page size: whole pages are overwritten without being read first. A file's header takes one page.
pub(super) const PAGE_BYTES: u64 = 4_096;

const PREFIX: &str = "segment-";

#[derive(Debug)]
pub(super) struct Segments<D: Disk> {
    disk: D,
    files: VecDeque<D::File>,
    /// The number of the first file.
    first: u64,
    /// The length of a file without its header.
    content_bytes: u64,
    file_bytes: u64,
    /// The header that every file begins with.
    head: String,
    ahead: Option<Ahead<D::File>>,
}

/// The next segment, which is not among the files yet.
#[derive(Debug)]
struct Ahead<F> {
    /// Whether it is the first file, under a new name.
    is_recycled: bool,
    extending: Extending<F>,
}

impl<D: Disk> Segments<D> {
    /// Creates the first file of a journal whose positions start at or after `from`.
    pub(super) fn create(disk: D, settings: &Settings, from: u64) -> Result<Self, JournalError> {
        let mut segments = Self::new(disk, settings);
        segments.first = from.div_ceil(segments.content_bytes);
        if let Some(number) = segments.numbers()?.first() {
            return Err(JournalError::Exists { path: segments.disk.path(&name(*number)) });
        }
        segments.grow()?;
        Ok(segments)
    }

    /// Opens the files that cover the positions from `from` on. Also returns the numbers of the earlier files, which
    /// were released but not yet recycled.
    pub(super) fn open(disk: D, settings: &Settings, from: u64) -> Result<(Self, Vec<u64>), JournalError> {
        let mut segments = Self::new(disk, settings);
        segments.first = from / segments.content_bytes;
        let (released, needed): (Vec<u64>, Vec<u64>) =
            segments.numbers()?.into_iter().partition(|number| *number < segments.first);
        if released.is_empty() && needed.is_empty() {
            return Err(JournalError::Absent { path: segments.disk.path("") });
        }
        for (expected, number) in (segments.first..).zip(&needed) {
            if *number != expected {
                return Err(JournalError::Missing { path: segments.disk.path(&name(expected)) });
            }
            let file = segments.open_file(*number)?;
            segments.files.push_back(file);
        }
        if segments.files.is_empty() {
            return Err(segments.next_is_missing());
        }
        Ok((segments, released))
    }

    fn new(disk: D, settings: &Settings) -> Self {
        let Settings { identity, segment_bytes, .. } = settings;
        let identity = u128::from_be_bytes(*identity);
        let head = format!("quorate journal, format 1, segments of {segment_bytes} bytes, identity {identity:032x}\n");
        let content_bytes = segment_bytes - PAGE_BYTES;
        Self { disk, files: VecDeque::new(), first: 0, content_bytes, file_bytes: *segment_bytes, head, ahead: None }
    }

    pub(super) fn start(&self) -> u64 {
        self.first * self.content_bytes
    }

    /// The first position behind the files.
    pub(super) fn end(&self) -> u64 {
        (self.first + self.files.len() as u64) * self.content_bytes
    }

    pub(super) fn count(&self) -> usize {
        self.files.len()
    }

    /// How many more files it takes to reach a position.
    pub(super) fn lacking(&self, end: u64) -> usize {
        usize::try_from(end.saturating_sub(self.end()).div_ceil(self.content_bytes)).unwrap_or(usize::MAX)
    }

    /// Adds a new file. If that fails, nothing has changed.
    pub(super) fn grow(&mut self) -> Result<(), JournalError> {
        let name = name(self.next());
        let file = self
            .disk
            .create(&name, self.head.as_bytes(), self.file_bytes)
            .map_err(|source| JournalError::NoSpace { path: self.disk.path(&name), source })?;
        self.files.push_back(file);
        Ok(())
    }

    /// Begins to add a segment, unless that has begun already: the first one if it ends before `start`, or else a new one
    /// if there are fewer than `count_max`.
    pub(super) fn begin_extension(&mut self, start: u64, count_max: usize) {
        let is_recycled = (self.first + 1) * self.content_bytes <= start;
        if self.ahead.is_some() || !is_recycled && self.count() >= count_max {
            return;
        }
        let extension = match is_recycled {
            true => Extension::Recycle { from: name(self.first), to: name(self.next()) },
            false => Extension::Create { name: name(self.next()), head: self.head.clone(), bytes: self.file_bytes },
        };
        self.ahead = Some(Ahead { is_recycled, extending: self.disk.extend(extension) });
    }

    /// Waits for the extension that has begun, if any, and returns whether it has added a new file. Must precede every
    /// other change of the files. If a file could not be created, nothing has changed, and [`Segments::grow`] will find
    /// the reason.
    pub(super) fn end_extension(&mut self) -> Result<bool, FileError> {
        let Some(Ahead { is_recycled, extending }) = self.ahead.take() else { return Ok(false) };
        match extending.wait() {
            Ok(Some(file)) => self.files.push_back(file),
            Ok(None) => {
                self.first += 1;
                self.files.rotate_left(1);
            }
            Err(source) if is_recycled => return Err(FileError { path: self.disk.path(&name(self.first)), source }),
            Err(_) => return Ok(false),
        }
        // No other check has covered it since it got its name.
        self.check_file(self.end() - 1).map(|()| !is_recycled)
    }

    /// Deletes a file if the others reach `end` once those before `start` are recycled: one of those, or else the last. Returns whether
    /// it did.
    pub(super) fn shrink(&mut self, start: u64, end: u64) -> Result<bool, FileError> {
        let released = (start / self.content_bytes).saturating_sub(self.first);
        if self.end() + released * self.content_bytes - self.content_bytes < end {
            return Ok(false);
        }
        self.end_extension()?;
        let name = if self.first < start / self.content_bytes {
            self.files.pop_front();
            self.first += 1;
            name(self.first - 1)
        } else {
            self.files.pop_back();
            name(self.next())
        };
        self.disk.remove(&name).map_err(|source| FileError { path: self.disk.path(&name), source })?;
        Ok(true)
    }

    /// Moves files whose positions all are before `start` behind the others, until those reach `end`. One after the
    /// other, so that a crash leaves no gap between the files that are needed.
    pub(super) fn recycle(&mut self, start: u64, end: u64) -> Result<(), FileError> {
        while self.end() < end && (self.first + 1) * self.content_bytes <= start {
            self.rename_to_next(self.first)?;
            self.first += 1;
            self.files.rotate_left(1);
        }
        Ok(())
    }

    /// Takes over a file that was released before the journal was opened. A rename takes a flush, so the file keeps its
    /// name if it directly precedes the others.
    pub(super) fn adopt(&mut self, released: u64) -> Result<(), JournalError> {
        let file = self.open_file(released)?;
        if released + 1 == self.first {
            self.first = released;
            self.files.push_front(file);
            return Ok(());
        }
        self.rename_to_next(released).map_err(JournalError::io("rename a released segment"))?;
        self.files.push_back(file);
        Ok(())
    }

    fn rename_to_next(&self, number: u64) -> Result<(), FileError> {
        let from = name(number);
        let renamed = self.disk.rename(&from, &name(self.next()));
        renamed.map_err(|source| FileError { path: self.disk.path(&from), source })
    }

    pub(super) fn read(&self, position: u64, into: &mut [u8]) -> Result<(), FileError> {
        self.for_each_part(position, into.len(), |file, offset, part| file.read(offset, &mut into[part]))
    }

    pub(super) fn write(&self, position: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.for_each_part(position, bytes.len(), |file, offset, part| file.write(offset, &bytes[part]))
    }

    /// The same, and durable when it returns.
    pub(super) fn write_durably(&self, position: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.for_each_part(position, bytes.len(), |file, offset, part| file.write_durably(offset, &bytes[part]))
    }

    /// Makes a range of positions durable.
    pub(super) fn flush(&self, positions: Range<u64>) -> Result<(), FileError> {
        if positions.is_empty() {
            return Ok(());
        }
        for number in positions.start / self.content_bytes..=(positions.end - 1) / self.content_bytes {
            let flushed = self.files[(number - self.first) as usize].flush();
            flushed.map_err(|source| FileError { path: self.disk.path(&name(number)), source })?;
        }
        Ok(())
    }

    /// Fails unless the file that has a position is still in its place.
    pub(super) fn check_file(&self, position: u64) -> Result<(), FileError> {
        let (number, _) = self.locate(position);
        let checked = self.disk.check(&name(number), &self.files[(number - self.first) as usize]);
        checked.map_err(|source| FileError { path: self.disk.path(&name(number)), source })
    }

    /// Fails unless all files are in their places, and have their length.
    pub(super) fn check_files(&self) -> Result<(), FileError> {
        let renamed = self.ahead.as_ref().map_or(0, |ahead| usize::from(ahead.is_recycled));
        (self.first..).zip(&self.files).skip(renamed).try_for_each(|(number, file)| {
            let name = name(number);
            let checked = self.disk.check(&name, file).and_then(|()| match file.bytes()? == self.file_bytes {
                true => Ok(()),
                false => Err(io::Error::other("its length has changed")),
            });
            checked.map_err(|source| FileError { path: self.disk.path(&name), source })
        })
    }

    /// The error for a file that no longer has the record at a position.
    pub(super) fn overwritten(&self, position: u64) -> FileError {
        let (number, _) = self.locate(position);
        FileError { path: self.disk.path(&name(number)), source: io::Error::other("it was overwritten") }
    }

    /// The error for a record whose file and offset are those of a position.
    pub(super) fn damaged(&self, position: u64) -> JournalError {
        let (number, offset) = self.locate(position);
        JournalError::Damaged { path: self.disk.path(&name(number)), offset }
    }

    /// The error for a log that goes on behind the last file.
    pub(super) fn next_is_missing(&self) -> JournalError {
        JournalError::Missing { path: self.disk.path(&name(self.next())) }
    }

    fn next(&self) -> u64 {
        self.first + self.files.len() as u64
    }

    /// The number of the file that has a position, and where in the file it is.
    fn locate(&self, position: u64) -> (u64, u64) {
        (position / self.content_bytes, PAGE_BYTES + position % self.content_bytes)
    }

    /// Calls `act` with the parts of a range that lie in different files: the file, the offset there, and the part of the
    /// range.
    fn for_each_part(
        &self,
        position: u64,
        bytes: usize,
        mut act: impl FnMut(&D::File, u64, Range<usize>) -> io::Result<()>,
    ) -> Result<(), FileError> {
        let mut done = 0;
        while done < bytes {
            let (number, offset) = self.locate(position + done as u64);
            let left = usize::try_from(self.file_bytes - offset).unwrap_or(usize::MAX);
            let part = done..done + left.min(bytes - done);
            done = part.end;
            act(&self.files[(number - self.first) as usize], offset, part)
                .map_err(|source| FileError { path: self.disk.path(&name(number)), source })?;
        }
        Ok(())
    }

    /// The numbers of all files, in their order.
    fn numbers(&self) -> Result<Vec<u64>, JournalError> {
        let failed = |source| FileError { path: self.disk.path(""), source };
        let names = self.disk.names().map_err(failed).map_err(JournalError::io("list the directory"))?;
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| number(name)).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Opens a file and checks that it is one of this journal.
    fn open_file(&self, number: u64) -> Result<D::File, JournalError> {
        let name = name(number);
        let mut found = vec![0; self.head.len()];
        let mut open = || {
            let file = self.disk.open(&name)?;
            let bytes = file.bytes()?;
            if bytes >= PAGE_BYTES {
                file.read(0, &mut found)?;
            }
            io::Result::Ok((file, bytes))
        };
        let path = self.disk.path(&name);
        let (file, bytes) = open()
            .map_err(|source| FileError { path: path.clone(), source })
            .map_err(JournalError::io("read a segment header"))?;
        if bytes >= PAGE_BYTES && found != self.head.as_bytes() {
            let (found, expected) = (String::from_utf8_lossy(&found).into_owned(), self.head.clone());
            return Err(JournalError::OtherFormat { path, found, expected });
        }
        if bytes != self.file_bytes {
            return Err(JournalError::Damaged { path, offset: bytes.min(self.file_bytes) });
        }
        Ok(file)
    }
}

impl<D: Disk> Drop for Segments<D> {
    /// The folder must not change, or stay locked, after its journal has ended. The next open finds any outcome.
    fn drop(&mut self) {
        let _ = self.end_extension();
    }
}

fn name(number: u64) -> String {
    format!("{PREFIX}{number:016x}")
}

fn number(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()
}
