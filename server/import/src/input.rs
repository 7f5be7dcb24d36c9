//! Opens an input stream, detects its encoding and format, and reads its records one by one.

use std::{
    io::{BufRead, BufReader, Cursor, Read},
    mem,
};

use crate::{
    Line, Options, Origin, Position, Refusal, decode,
    elements::{self, Container, Elements},
    json::Outline,
    layout::{self, Layout},
    lines::Lines,
    table::Table,
};

const READ_BYTES: usize = 256 << 10;

/// The maximum number of bytes examined to detect an input's format; far more than a usual header and first record.
const HEAD_BYTES_MAX: usize = 1 << 20;

/// An input whose beginning has been examined.
pub struct Input {
    text: Box<dyn BufRead + Send>,
    plan: Plan,
}

#[derive(Clone, Debug)]
pub struct Plan {
    layout: Layout,
    /// The earliest position at which the first record may begin.
    start: Position,
    /// A field before the first record that indicates that more pages follow.
    continuation: Option<&'static str>,
    undone: Vec<String>,
    remark: Option<String>,
    options: Options,
}

impl Input {
    /// Examines the beginning of an input, without blocking for more bytes than format detection needs.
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
        let preamble = head.get(text.mark_bytes..start.end_offset as usize).unwrap_or_default().trim_ascii_start();
        let fields =
            if layout == Layout::Elements(Container::Field) { Outline::of(preamble).fields } else { Vec::new() };
        let continuation = fields.iter().find_map(|(name, at)| elements::continuation(name, &preamble[*at..]));
        let plan =
            Plan { layout, start, continuation, undone: text.undone, remark: text.remark, options: options.clone() };
        let text = BufReader::with_capacity(READ_BYTES, Cursor::new(head).chain(text.reader));
        Ok(Self { text: Box::new(text), plan })
    }

    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    pub fn records(self) -> Result<Records, Refusal> {
        let Self { mut text, plan: Plan { layout, start, continuation, options, .. } } = self;
        decode::skip(&mut text, start.end_offset)?;
        Ok(Records(match layout {
            Layout::Lines => Kind::Lines(Lines::new(text, start, options)),
            Layout::Elements(container) => {
                let mut elements = Elements::new(text, start, container, options);
                elements.continuation = continuation;
                Kind::Elements(elements)
            }
            Layout::Table(columns) => Kind::Table(Table::new(text, start, columns, options)),
        }))
    }
}

impl Plan {
    /// Whether offsets are those of the input itself.
    pub fn is_plain(&self) -> bool {
        self.undone.is_empty()
    }

    /// What the input was recognised as, unless it has the format that `dump` writes.
    pub fn note(&self) -> Option<String> {
        let mut parts = self.undone.clone();
        parts.extend(self.remark.clone());
        parts.extend(self.layout.name());
        (!parts.is_empty()).then(|| parts.join(", "))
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

    /// After the last record: the field that indicates that the input is not the last page of its export.
    pub fn continuation(&self) -> Option<&'static str> {
        if let Kind::Elements(elements) = &self.0 { elements.continuation } else { None }
    }

    /// The origin of the line that was just read. Call it after every line.
    pub fn take_origin(&mut self) -> Origin {
        match &mut self.0 {
            Kind::Lines(lines) => mem::take(&mut lines.origin),
            Kind::Elements(elements) => mem::take(&mut elements.origin),
            Kind::Table(_) => Origin::default(),
        }
    }
}

#[cfg(test)]
mod tests;
