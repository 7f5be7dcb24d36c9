//! Reads one JSON object per line, as `kv dump` and most tools write them. An invalid line does not affect the others.

use std::io::{self, BufRead, Read};

use crate::{Line, Options, Origin, Position, RECORD_BYTES_MAX, Record};

pub(crate) struct Lines<R> {
    input: R,
    place: Position,
    buffer: Vec<u8>,
    line_bytes_max: usize,
    options: Options,
    pub(crate) origin: Origin,
}

impl<R: BufRead> Lines<R> {
    /// Reads from `input`, whose next byte is the one after `place`.
    pub(crate) fn new(input: R, place: Position, options: Options) -> Self {
        Self { input, place, buffer: Vec::new(), line_bytes_max: RECORD_BYTES_MAX, options, origin: Origin::default() }
    }

    pub(crate) fn advance(&mut self) -> io::Result<Option<(Position, Line)>> {
        self.buffer.clear();
        let limit = self.line_bytes_max + 1;
        let mut length = self.input.by_ref().take(limit as u64).read_until(b'\n', &mut self.buffer)?;
        if length == limit && !self.buffer.ends_with(b"\n") {
            // Beyond the limit only the length is counted, because the line will be refused.
            length += self.input.skip_until(b'\n')?;
        }
        if length == 0 {
            return Ok(None);
        }
        self.place.line += 1;
        self.place.end_offset += length as u64;
        // Concatenated files have byte order marks in their middle.
        let text = self.buffer.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.buffer).trim_ascii();
        // Lines that were copied from an array have a comma at their end.
        let text = text.strip_suffix(b",").unwrap_or(text);
        let line = if self.buffer.len() > self.line_bytes_max {
            self.buffer.shrink_to(self.line_bytes_max.min(1 << 20));
            Line::Bad(format!("the line has {length} bytes; the maximum is {}", self.line_bytes_max))
        } else if text.is_empty() {
            Line::Blank
        } else {
            Record::read_with_origin(text, &self.options, &mut self.origin).map_or_else(Line::Bad, Line::Record)
        };
        Ok(Some((self.place, line)))
    }
}

#[cfg(test)]
mod tests;
