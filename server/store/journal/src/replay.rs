//! Replays a journal from a position to its end, and distinguishes a torn last write from corruption.
//!
//! A crash may lose any part of the last record and keep other parts. So the log ends at the first unreadable record,
//! unless a valid record follows it: then it had been flushed, and is corrupt. Corruption of the last record is
//! indistinguishable from a crash. If the log ends at the end marker of a clean shutdown, nothing follows, and the rest
//! of the segments is not searched.

use std::ops::Range;

use super::{
    Position,
    disk::Disk,
    error::JournalError,
    record::{ALIGNMENT, HEAD_BYTES, Head, NO_HEAD, Seed},
    segments::Segments,
};

/// Maximum read size: enough for the disk to read ahead, without taking much memory.
const READ_BYTES: usize = 1 << 20;

/// Reads start at this size and double, because a clean shutdown usually leaves nothing to replay.
const FIRST_READ_BYTES: usize = 128 << 10;

/// Where a replayed log ends.
pub(super) struct LogEnd {
    pub(super) position: u64,
    pub(super) is_marked: bool,
}

/// Calls `visit` with all records from a position on, makes them durable, and returns the end of the log. Leaves
/// nothing after that end that could later be read as a record.
pub(super) fn replay<D: Disk>(
    segments: &Segments<D>,
    seed: Seed,
    from: u64,
    mut visit: impl FnMut(Position, &[u8]),
) -> Result<LogEnd, JournalError> {
    let mut reader = Reader { segments, start: from, bytes: Vec::new() };
    let mut last = from..from;
    while let Some(head) = reader.head(seed, last.end)? {
        let next = head.next(last.end);
        // Space for a record and for the next header is allocated before the record is written.
        if next + HEAD_BYTES > segments.end() {
            return Err(segments.next_is_missing());
        }
        let content = reader.read(last.end + HEAD_BYTES, head.length)?;
        if !head.has_content(content) {
            break;
        }
        visit(Position(next), content);
        last = last.end..next;
    }
    // The marker stays until the next append, so that a startup that is refused later has changed nothing.
    let is_marked = reader.read(last.end, HEAD_BYTES as usize)? == seed.end_marker(last.end);
    if !is_marked {
        check_nothing_follows(&mut reader, seed, last.end)?;
        make_durable(&mut reader, &last)?;
    }
    Ok(LogEnd { position: last.end, is_marked })
}

fn check_nothing_follows<D: Disk>(reader: &mut Reader<'_, D>, seed: Seed, end: u64) -> Result<(), JournalError> {
    for position in (end + ALIGNMENT..=reader.segments.end() - HEAD_BYTES).step_by(ALIGNMENT as usize) {
        if reader.head(seed, position)?.is_some() {
            return Err(reader.segments.damaged(end));
        }
    }
    Ok(())
}

/// Writes the last record again: after a failed flush the kernel shows it, but would not write it any more. Erases what
/// there is of a head behind it: with the other half of a head that the next crash tears, it would be whole.
fn make_durable<D: Disk>(reader: &mut Reader<'_, D>, last: &Range<u64>) -> Result<(), JournalError> {
    let (segments, mut written) = (reader.segments, last.clone());
    for position in last.clone().step_by(READ_BYTES) {
        let length = usize::try_from(last.end - position).map_or(READ_BYTES, |left| left.min(READ_BYTES));
        let bytes = reader.read(position, length)?;
        segments.write(position, bytes).map_err(JournalError::io("rewrite the last record"))?;
    }
    if reader.read(last.end, NO_HEAD.len())? != NO_HEAD {
        segments.write(last.end, &NO_HEAD).map_err(JournalError::io("erase incomplete writes left by a crash"))?;
        written.end += HEAD_BYTES;
    }
    segments.flush(written).map_err(JournalError::io("flush the last record"))
}

/// Reads ahead.
struct Reader<'s, D: Disk> {
    segments: &'s Segments<D>,
    /// The position of `bytes`.
    start: u64,
    bytes: Vec<u8>,
}

impl<D: Disk> Reader<'_, D> {
    /// The head at a position, if there is one. Behind the last segment there should be, or at least space for it.
    fn head(&mut self, seed: Seed, position: u64) -> Result<Option<Head>, JournalError> {
        if position + HEAD_BYTES > self.segments.end() {
            return Err(self.segments.next_is_missing());
        }
        Ok(seed.decode(position, self.read(position, HEAD_BYTES as usize)?))
    }

    /// A part of the log that lies in its segments.
    fn read(&mut self, position: u64, length: usize) -> Result<&[u8], JournalError> {
        let is_held = position >= self.start && position + length as u64 <= self.start + self.bytes.len() as u64;
        if !is_held {
            let left = usize::try_from(self.segments.end() - position).unwrap_or(usize::MAX);
            let ahead = (2 * self.bytes.len()).clamp(FIRST_READ_BYTES, READ_BYTES);
            self.bytes.resize(length.max(ahead).min(left), 0);
            self.start = position;
            self.segments.read(position, &mut self.bytes).map_err(JournalError::io("read records"))?;
        }
        let at = (position - self.start) as usize;
        Ok(&self.bytes[at..at + length])
    }
}
