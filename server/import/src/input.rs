//! An input from its first byte to its last record: its encoding and layout, and its records one by one.

use std::io::{BufRead, BufReader, Cursor, Read};

use crate::{
    Line, Options, Position, Refusal, decode,
    elements::Elements,
    layout::{self, Layout},
    lines::Lines,
    table::Table,
};

const READ_BYTES: usize = 256 << 10;

/// The most bytes that are examined to recognise an input's layout, much more than headers and first records usually
/// have.
const HEAD_BYTES_MAX: usize = 1 << 20;

/// An input whose beginning has been examined.
pub struct Input {
    text: Box<dyn BufRead + Send>,
    plan: Plan,
}

#[derive(Clone, Debug)]
pub struct Plan {
    layout: Layout,
    /// The position from which the first record may begin.
    start: Position,
    undone: Vec<String>,
    remark: Option<String>,
    options: Options,
}

impl Input {
    /// Examines the beginning of an input. It waits for no more of it than it needs.
    pub fn open(input: Box<dyn Read + Send>, options: &Options) -> Result<Self, Refusal> {
        let mut text = decode::open(input, options.encoding.as_deref())?;
        let mut head = Vec::new();
        let mut chunk = vec![0; READ_BYTES];
        let (layout, mut start) = loop {
            let read = match text.reader.read(&mut chunk) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            head.extend_from_slice(&chunk[..read]);
            let seen = layout::TextHead {
                text: head.get(text.mark_bytes..).unwrap_or_default(),
                is_all: read == 0,
                is_enough: head.len() >= HEAD_BYTES_MAX,
            };
            if let Some(known) = layout::of(&seen, options)? {
                break known;
            }
        };
        start.end_offset += text.mark_bytes as u64;
        let plan = Plan { layout, start, undone: text.undone, remark: text.remark, options: options.clone() };
        let text = BufReader::with_capacity(READ_BYTES, Cursor::new(head).chain(text.reader));
        Ok(Self { text: Box::new(text), plan })
    }

    /// How it is read, for reading the same input again.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Its records, from the beginning, or from after `resumed`; everything before that is skipped.
    pub fn records(mut self, resumed: Option<Position>) -> Result<Records, Refusal> {
        let from = resumed.filter(|place| place.end_offset > 0).unwrap_or(self.plan.start);
        decode::skip(&mut self.text, from.end_offset)?;
        Ok(self.plan.records(self.text, from))
    }
}

impl Plan {
    /// Whether offsets are those of the input itself, so that reading may begin in the middle of it.
    pub fn is_seekable(&self) -> bool {
        self.undone.is_empty()
    }

    /// What the input was recognised as, unless it has the format that `dump` writes.
    pub fn note(&self) -> Option<String> {
        let mut parts = self.undone.clone();
        parts.extend(self.remark.clone());
        parts.extend(self.layout.name());
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// The records of a text whose next byte is the one after `from`.
    pub fn records(&self, text: impl BufRead + Send + 'static, from: Position) -> Records {
        let text: Box<dyn BufRead + Send> = Box::new(text);
        let options = self.options.clone();
        Records(match &self.layout {
            Layout::Lines => Kind::Lines(Lines::new(text, from, options)),
            Layout::Elements(container) => Kind::Elements(Elements::new(text, from, *container, options)),
            Layout::Table(columns) => Kind::Table(Table::new(text, from, columns.clone(), options)),
        })
    }
}

/// Reads records one by one, with the positions where they end.
pub struct Records(Kind);

enum Kind {
    Lines(Lines<Box<dyn BufRead + Send>>),
    Elements(Elements<Box<dyn BufRead + Send>>),
    Table(Table<Box<dyn BufRead + Send>>),
}

impl Records {
    pub fn advance(&mut self) -> Result<Option<(Position, Line)>, Refusal> {
        match &mut self.0 {
            Kind::Lines(lines) => Ok(lines.advance()?),
            Kind::Elements(elements) => elements.advance(),
            Kind::Table(table) => table.advance(),
        }
    }
}

#[cfg(test)]
mod tests;
