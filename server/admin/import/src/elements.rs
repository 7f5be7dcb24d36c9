//! Reads JSON records that are not one per line: the elements of an array, objects that span several lines, and the
//! fields of a single object whose field names are the keys.
//!
//! This module only steps through the outer container, which may not fit in memory. `serde_json` parses what is in it.

use std::{
    io::{self, BufRead, Read},
    mem,
};

use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use crate::{Line, Options, Origin, Position, RECORD_BYTES_MAX, Record, Refusal, cursor::Cursor, json, layout};

const SPACE: &[u8] = b" \t\r\n";

/// What may stand between two records. Edited files often have a comma too many or too few.
const SEPARATORS: &[u8] = b" \t\r\n,";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Container {
    /// No container: the records follow each other to the end of the input.
    Sequence,
    /// `[…]`.
    Array,
    /// An array in this field of an object: `{"kvs":[…],"count":1}`. Each page of an export is such an object.
    Field(String),
    /// `{"key": value, …}`.
    Object,
}

/// Where in its container the reader is.
#[derive(Clone, Copy)]
enum Level {
    Top,
    Object {
        has_list: bool,
    },
    List,
    /// After the only object.
    End,
}

pub(crate) struct Elements<R> {
    cursor: Cursor<R>,
    container: Container,
    level: Level,
    options: Options,
    pub(crate) origin: Origin,
    /// The field of the current page that indicates that another page follows.
    pub(crate) continuation: Option<&'static str>,
}

impl<R: BufRead> Elements<R> {
    pub(crate) fn new(cursor: Cursor<R>, container: Container, options: Options) -> Self {
        Self { cursor, container, level: Level::Top, options, origin: Origin::default(), continuation: None }
    }

    pub(crate) fn advance(&mut self) -> Result<Option<(Position, Line)>, Refusal> {
        loop {
            self.level = match (self.cursor.skip(SEPARATORS)?, self.level, &self.container) {
                (None, Level::Top | Level::End, _) => return Ok(None),
                (None, ..) => return Err(self.wrong("the input is truncated: the closing bracket is missing")),
                (Some(b'['), Level::Top, Container::Array) => Level::List,
                (Some(b'{'), Level::Top, Container::Field(_) | Container::Object) => {
                    self.continuation = None;
                    Level::Object { has_list: false }
                }
                (Some(b']'), Level::List, Container::Array) => Level::Top,
                (Some(b']'), Level::List, _) => Level::Object { has_list: true },
                (_, Level::List, _) | (_, Level::Top, Container::Sequence) => return self.element().map(Some),
                (_, Level::Top | Level::End, _) => return Err(self.wrong("unexpected data after the closing bracket")),
                (Some(b'}'), Level::Object { has_list: false }, Container::Field(list)) => {
                    return Err(self.wrong(&format!("unexpected data: an object without the list `{list}`")));
                }
                (Some(b'}'), Level::Object { .. }, Container::Object) => Level::End,
                (Some(b'}'), Level::Object { .. }, _) => Level::Top,
                (_, Level::Object { .. }, Container::Object) => return self.member().map(Some),
                (_, Level::Object { .. }, _) => match self.is_at_list()? {
                    true => Level::List,
                    false => continue,
                },
            };
            self.cursor.consume(1)?;
        }
    }

    fn element(&mut self) -> Result<(Position, Line), Refusal> {
        let begun = self.value()?;
        let line = match Record::read_with_origin(&self.cursor.taken, &self.options, &mut self.origin) {
            Ok(record) => Line::Record(record),
            Err(reason) if begun < self.cursor.place.line => {
                Line::Bad(format!("{reason} (the record starts on line {begun})"))
            }
            Err(reason) => Line::Bad(reason),
        };
        Ok((self.cursor.place, line))
    }

    fn member(&mut self) -> Result<(Position, Line), Refusal> {
        let name = self.name()?;
        self.value()?;
        let raw = serde_json::from_slice::<&RawValue>(&self.cursor.taken).map_err(|error| format!("not JSON: {error}"));
        let value = raw.and_then(json::text);
        let record = value.and_then(|value| Record::checked(None, name.clone().into(), vec![value.into()]));
        Ok((self.cursor.place, record.map_or_else(|reason| Line::Bad(format!("`{name}`: {reason}")), Line::Record)))
    }

    /// Reads a field of a page, unless it is the list of records. A second list is an error, or it would be lost
    /// unnoticed.
    fn is_at_list(&mut self) -> Result<bool, Refusal> {
        let name = self.name()?;
        if self.cursor.peek()? == Some(b'[') && matches!(&self.container, Container::Field(list) if *list == name) {
            return Ok(true);
        }
        let line = self.value()?;
        if layout::holds_records(&self.cursor.taken, &self.options) {
            return Err(Refusal::with(
                format!("line {line}: `{name}` is a second list of records"),
                "load each list separately: jq -c '.NAME[]' FILE | quorate kv load -",
            ));
        }
        self.continuation = self.continuation.or(continuation(&name, &self.cursor.taken));
        Ok(false)
    }

    /// Reads the name of a field, up to the first byte of its value.
    fn name(&mut self) -> Result<String, Refusal> {
        self.value()?;
        let name =
            serde_json::from_slice(&self.cursor.taken).map_err(|_| self.wrong("expected a quoted field name"))?;
        if self.cursor.skip(SPACE)? != Some(b':') {
            return Err(self.wrong(&format!("expected a colon after the field name `{name}`")));
        }
        self.cursor.consume(1)?;
        self.cursor.skip(SPACE)?;
        Ok(name)
    }

    /// Consumes one JSON value, and returns the line on which it begins.
    fn value(&mut self) -> Result<u64, Refusal> {
        let is_number = matches!(self.cursor.peek()?, Some(b'-' | b'0'..=b'9'));
        let line = self.cursor.next_line();
        let mut bytes = Lookahead { cursor: &mut self.cursor, pending: 0 };
        let limited = bytes.by_ref().take(RECORD_BYTES_MAX as u64 + 2);
        let parsed = IgnoredAny::deserialize(&mut serde_json::Deserializer::from_reader(limited));
        // Only the byte after a number shows where it ends.
        if !is_number || parsed.is_err() {
            bytes.cursor.consume(bytes.pending)?;
        }
        self.cursor.check_length(line)?;
        match parsed {
            Ok(IgnoredAny) => Ok(line),
            Err(error) if error.is_io() => Err(Refusal::Io(error.into())),
            Err(error) if error.is_eof() => Err(self.wrong("the input is truncated in the middle of a record")),
            Err(error) => {
                // Its own position counts from the start of the record.
                let reason = error.to_string().split(" at line ").take(1).collect::<String>();
                Err(self.wrong(&format!("not JSON: {reason} (the record starts on line {line})")))
            }
        }
    }

    fn wrong(&self, what: &str) -> Refusal {
        Refusal::new(format!("line {}: {what}", self.cursor.place.line))
    }
}

/// The field's name, if it indicates that a DynamoDB scan or an etcd range has more pages.
fn continuation(name: &str, value: &[u8]) -> Option<&'static str> {
    let is_empty = matches!(value, b"null" | b"false" | b"\"\"") || json::after_sign(value, b"{") == Some(b"}");
    ["LastEvaluatedKey", "NextToken", "more"].into_iter().find(|marker| *marker == name && !is_empty)
}

/// Reads byte by byte, and consumes each only when the next is asked for, because `serde_json` can't put one back.
struct Lookahead<'a, R> {
    cursor: &'a mut Cursor<R>,
    /// The number of bytes that were read but not consumed: 0 or 1.
    pending: usize,
}

impl<R: BufRead> Read for Lookahead<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.cursor.consume(mem::take(&mut self.pending))?;
        self.pending = self.cursor.input.fill_buf()?.take(1).read(buffer)?;
        Ok(self.pending)
    }
}
