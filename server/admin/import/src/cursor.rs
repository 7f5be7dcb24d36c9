//! Feeds a text to the JSON and CSV parsers. It keeps the position, for messages and checkpoints, and bounds what a
//! missing quote or bracket makes them buffer.

use std::io::{self, BufRead};

use crate::{Position, RECORD_BYTES_MAX, Refusal};

pub(crate) struct Cursor<R> {
    pub(crate) input: R,
    /// The line of the last consumed byte, and the offset of the next.
    pub(crate) place: Position,
    /// The bytes that were consumed since the last call of `skip`.
    pub(crate) taken: Vec<u8>,
    previous: u8,
}

impl<R: BufRead> Cursor<R> {
    /// Reads from `input`, whose next byte is the one after `place`.
    pub(crate) fn new(input: R, place: Position) -> Self {
        Self { input, place, taken: Vec::new(), previous: b'\n' }
    }

    pub(crate) fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.input.fill_buf()?.first().copied())
    }

    /// The line of the next byte, unless that is a line feed.
    pub(crate) fn next_line(&self) -> u64 {
        self.place.line + u64::from(matches!(self.previous, b'\r' | b'\n'))
    }

    /// Skips any run of these bytes, and returns the byte after it without consuming that.
    pub(crate) fn skip(&mut self, bytes: &[u8]) -> io::Result<Option<u8>> {
        loop {
            self.taken.clear();
            match self.peek()? {
                Some(byte) if bytes.contains(&byte) => self.consume(1)?,
                next => return Ok(next),
            }
        }
    }

    /// Consumes bytes that `input` has buffered.
    pub(crate) fn consume(&mut self, length: usize) -> io::Result<()> {
        let bytes = &self.input.fill_buf()?[..length];
        self.taken.extend_from_slice(bytes);
        if let Some((&last, inner)) = bytes.split_last() {
            // Most fields have no line break before their last byte.
            let has_break = inner.contains(&b'\n') || inner.contains(&b'\r');
            for &byte in if has_break { bytes } else { &bytes[..1] } {
                self.place.line += u64::from(self.previous == b'\n' || self.previous == b'\r' && byte != b'\n');
                self.previous = byte;
            }
            self.previous = last;
        }
        self.input.consume(length);
        self.place.end_offset += length as u64;
        Ok(())
    }

    /// Fails if the record that began on `line` has grown to more than any record has.
    pub(crate) fn check_length(&self, line: u64) -> Result<(), Refusal> {
        match self.taken.len() > RECORD_BYTES_MAX {
            true => Err(Refusal::with(
                format!("line {line}: the record that starts here has more than {RECORD_BYTES_MAX} bytes"),
                "look for a quote or bracket that is never closed",
            )),
            false => Ok(()),
        }
    }
}
