//! Opens an input stream, detects its encoding and format, and reads its records one by one.

use std::{
    io::{self, BufRead, BufReader, Read},
    mem,
};

use crate::{
    Line, Options, Origin, Position, Refusal,
    cursor::Cursor,
    decode::{self, READ_BYTES, Stream},
    elements::Elements,
    layout::{self, Layout},
    lines::Lines,
    table::Table,
};

/// The maximum number of bytes examined to detect an input's format; far more than a usual header and first record.
const HEAD_BYTES_MAX: usize = 1 << 20;

/// An input whose beginning has been examined, and whose records are read one by one.
pub struct Input {
    reader: Reader<BufReader<Stream>>,
    /// What the input was recognised as, unless it has the format that `dump` writes.
    pub note: Option<String>,
    /// Whether offsets are those of the input itself.
    pub is_plain: bool,
}

enum Reader<R> {
    Lines(Lines<R>),
    Elements(Elements<R>),
    Table(Box<Table<R>>),
}

impl Input {
    /// Examines the beginning of an input. Lines of JSON and tables are read as soon as they arrive.
    pub fn open(input: Stream, options: &Options) -> Result<Self, Refusal> {
        let (mut text, mut notes) = decode::open(input, options.encoding.as_deref())?;
        let (mut head, mut is_all) = (Vec::new(), false);
        while !is_all && head.len() < HEAD_BYTES_MAX {
            let is_early = head.len() < READ_BYTES / 16;
            is_all = !decode::read_more(&mut text, &mut head)?;
            if is_early && begins_with_lines(&head, options) {
                break;
            }
        }
        let (layout, body) = Layout::of(&head, options)?;
        let skipped = &head[..head.len() - body.len()];
        let line = skipped.iter().filter(|byte| **byte == b'\n').count() as u64;
        let start = Position { line, end_offset: skipped.len() as u64 };
        if !matches!(layout, Layout::Lines) {
            rehearse(body, is_all, start, &layout, options)?;
        }
        let is_plain = notes.is_empty();
        notes.extend(layout.name());
        let text: Stream = Box::new(io::Cursor::new(body.to_vec()).chain(text));
        let reader = Reader::new(BufReader::with_capacity(READ_BYTES, text), start, layout, options.clone());
        Ok(Self { reader, note: (!notes.is_empty()).then(|| notes.join(", ")), is_plain })
    }

    /// The next line or record, with the position where it ends.
    pub fn advance(&mut self) -> Result<Option<(Position, Line)>, Refusal> {
        self.reader.advance()
    }

    /// After the last record: the field that indicates that the input is not the last page of its export.
    pub fn continuation(&self) -> Option<&'static str> {
        if let Reader::Elements(elements) = &self.reader { elements.continuation } else { None }
    }

    /// The origin of the line that was just read. Call it after every line.
    pub fn take_origin(&mut self) -> Origin {
        mem::take(match &mut self.reader {
            Reader::Lines(lines) => &mut lines.origin,
            Reader::Elements(elements) => &mut elements.origin,
            Reader::Table(table) => &mut table.origin,
        })
    }
}

impl<R: BufRead> Reader<R> {
    fn new(text: R, start: Position, layout: Layout, options: Options) -> Self {
        match layout {
            Layout::Lines => Self::Lines(Lines::new(text, start, options)),
            Layout::Elements(container) => Self::Elements(Elements::new(Cursor::new(text, start), container, options)),
            Layout::Table(header) => Self::Table(Box::new(Table::new(Cursor::new(text, start), header, options))),
        }
    }

    fn advance(&mut self) -> Result<Option<(Position, Line)>, Refusal> {
        match self {
            Self::Lines(lines) => Ok(lines.advance()?),
            Self::Elements(elements) => elements.advance(),
            Self::Table(table) => table.advance(),
        }
    }
}

/// Whether the complete lines of `head` show a layout that more text can't change.
fn begins_with_lines(head: &[u8], options: &Options) -> bool {
    let lines = &head[..head.iter().rposition(|byte| *byte == b'\n').unwrap_or(0)];
    match Layout::of(lines, options) {
        Ok((Layout::Lines, body)) => layout::has_record_line(body, options),
        Ok((Layout::Table(_), _)) => true,
        Ok((Layout::Elements(_), _)) | Err(_) => false,
    }
}

/// Reads the examined text, so that a file that will be refused is refused before anything is written.
fn rehearse(mut text: &[u8], is_all: bool, start: Position, layout: &Layout, options: &Options) -> Result<(), Refusal> {
    let mut reader = Reader::new(&mut text, start, layout.clone(), options.clone());
    let refusal = std::iter::from_fn(|| reader.advance().transpose()).find_map(Result::err);
    // The last record may only be cut off.
    refusal.filter(|_| is_all || !text.is_empty()).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests;
