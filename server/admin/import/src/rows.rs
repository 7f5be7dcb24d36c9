//! Splits a table into rows with `csv_core`, which accepts any text, and finds the quoting that it would misread.

use std::io::BufRead;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::{Refusal, cursor::Cursor};

/// Four times the columns of a spreadsheet. Each field takes memory, even if it is empty.
const COLUMNS_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dialect {
    pub(crate) separator: u8,
    /// True if spaces after a separator are not part of a field, as in hand-typed lists.
    pub(crate) is_spaced: bool,
}

pub(crate) struct Rows<R> {
    pub(crate) cursor: Cursor<R>,
    parser: Reader,
    is_spaced: bool,
}

#[derive(Default)]
pub(crate) struct Row {
    pub(crate) first_line: u64,
    pub(crate) fields: Vec<Vec<u8>>,
    pub(crate) flaw: Option<Flaw>,
}

/// Quoting that RFC 4180 does not allow, from the least serious to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flaw {
    TextAfterQuote,
    /// The field has swallowed the rows below it, up to the next quote or the end.
    UnclosedQuote,
    BackslashEscapes,
}

impl<R: BufRead> Rows<R> {
    pub(crate) fn new(cursor: Cursor<R>, dialect: Dialect) -> Self {
        Self { cursor, parser: ReaderBuilder::new().delimiter(dialect.separator).build(), is_spaced: dialect.is_spaced }
    }

    /// Reads the next row that is not an empty line. The cursor keeps its text.
    pub(crate) fn advance(&mut self) -> Result<Option<Row>, Refusal> {
        if self.cursor.skip(b"\r\n")?.is_none() {
            return Ok(None);
        }
        let mut row = Row { first_line: self.cursor.next_line(), ..Row::default() };
        while !self.read_field(&mut row)? {
            if row.fields.len() == COLUMNS_MAX {
                return Err(Refusal::new(format!("line {}: the row has over {COLUMNS_MAX} columns", row.first_line)));
            }
            while self.is_spaced && self.cursor.peek()? == Some(b' ') {
                self.cursor.consume(1)?;
                self.cursor.check_length(row.first_line)?;
            }
        }
        Ok(Some(row))
    }

    /// Returns whether the field is the last of its row.
    fn read_field(&mut self, row: &mut Row) -> Result<bool, Refusal> {
        let (start, mut field, mut chunk) = (self.cursor.taken.len(), Vec::new(), [0; 256]);
        loop {
            let (result, read, written) = self.parser.read_field(self.cursor.input.fill_buf()?, &mut chunk);
            field.extend_from_slice(&chunk[..written]);
            self.cursor.consume(read)?;
            self.cursor.check_length(row.first_line)?;
            if matches!(result, ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull) {
                continue;
            }
            // A separator or a line break ends the field, unless the input does.
            let mut raw = &self.cursor.taken[start..self.cursor.taken.len() - usize::from(read > 0)];
            while raw.starts_with(b"\"") && raw.ends_with(b" ") {
                raw = &raw[..raw.len() - 1];
                field.pop();
            }
            row.flaw = row.flaw.max(flaw(raw, &field));
            row.fields.push(field);
            return Ok(result != ReadFieldResult::Field { record_end: false });
        }
    }
}

/// Compares the text of a field with what was read from it.
fn flaw(raw: &[u8], field: &[u8]) -> Option<Flaw> {
    if !raw.contains(&b'"') {
        return None;
    }
    let quotes = field.iter().filter(|byte| **byte == b'"').count();
    let escaped_quotes = || raw.windows(2).filter(|pair| pair == b"\\\"").count();
    if !raw.starts_with(b"\"") {
        // Tables that never quote may hold JSON, which has plain quotes around its escaped ones.
        (quotes > 0 && escaped_quotes() == quotes).then_some(Flaw::BackslashEscapes)
    } else if raw.ends_with(b"\"") && raw.len() == field.len() + quotes + 2 {
        None
    } else if escaped_quotes() > 0 {
        Some(Flaw::BackslashEscapes)
    } else if field.contains(&b'\n') || field.contains(&b'\r') || raw.len() == field.len() + quotes + 1 {
        Some(Flaw::UnclosedQuote)
    } else {
        Some(Flaw::TextAfterQuote)
    }
}
