//! Reads JSON records that are not one per line: the elements of an array, objects that span several lines, and the
//! fields of a single object whose field names are the keys.

use std::io::{self, BufRead};

use serde_json::value::RawValue;

use crate::{Line, Options, Origin, Position, RECORD_BYTES_MAX, Record, Refusal, json, layout};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Container {
    /// No container: the records follow each other to the end of the input.
    Sequence,
    /// `[…]`.
    Array,
    /// An array in a field of an object that has more fields after it: `{"kvs":[…],"count":1}`.
    Field,
    /// `{"key": value, …}`.
    Object,
}

pub(crate) struct Elements<R> {
    input: R,
    /// The current position in the input. Its line number is that of the next byte.
    place: Position,
    container: Container,
    options: Options,
    buffer: Vec<u8>,
    is_over: bool,
    /// Whether all records so far could be DynamoDB items, so that another page of a scan may follow.
    is_scan: bool,
    pub(crate) origin: Origin,
    /// The field of the current page that indicates that another page follows.
    pub(crate) continuation: Option<&'static str>,
}

/// The field's name, if it indicates that a DynamoDB scan or an etcd range has more pages. `value` may have trailing
/// text.
pub(crate) fn continuation(name: &str, value: &[u8]) -> Option<&'static str> {
    let is_empty = matches!(value, [b'n' | b'f', ..] | [b'"', b'"', ..])
        || value.strip_prefix(b"{").is_some_and(|rest| rest.trim_ascii_start().starts_with(b"}"));
    ["LastEvaluatedKey", "NextToken", "more"].into_iter().find(|marker| *marker == name && !is_empty)
}

impl<R: BufRead> Elements<R> {
    /// Reads from `input`, whose next byte is the one after `place`.
    pub(crate) fn new(input: R, place: Position, container: Container, options: Options) -> Self {
        let place = Position { line: place.line.max(1), ..place };
        let is_scan = options.key_field.is_some();
        Self {
            input,
            place,
            container,
            options,
            buffer: Vec::new(),
            is_over: false,
            is_scan,
            origin: Origin::default(),
            continuation: None,
        }
    }

    pub(crate) fn advance(&mut self) -> Result<Option<(Position, Line)>, Refusal> {
        while !self.is_over {
            match (self.next_part()?, self.container) {
                (None, Container::Sequence) => self.is_over = true,
                (None, _) => return Err(self.wrong("the input is truncated: the closing bracket is missing")),
                (Some(b']'), Container::Array | Container::Field) | (Some(b'}'), Container::Object) => {
                    self.conclude()?;
                }
                _ => return self.element().map(Some),
            }
        }
        Ok(None)
    }

    fn element(&mut self) -> Result<(Position, Line), Refusal> {
        let begun = self.place.line;
        let element = match self.container {
            Container::Object => self.member()?,
            Container::Sequence | Container::Array | Container::Field => {
                self.value()?;
                Record::read_with_origin(&self.buffer, &self.options, &mut self.origin)
            }
        };
        self.is_scan &= element.is_err() || self.origin.digest.is_some();
        let line = match element {
            Ok(record) => Line::Record(record),
            Err(reason) if begun < self.place.line => {
                Line::Bad(format!("{reason} (the record starts on line {begun})"))
            }
            Err(reason) => Line::Bad(reason),
        };
        Ok((self.place, line))
    }

    /// Reads the name of a field, up to the first byte of its value.
    fn name(&mut self) -> Result<String, Refusal> {
        self.value()?;
        let name = serde_json::from_slice::<String>(&self.buffer);
        let name = name.map_err(|_| self.wrong("expected a quoted field name"))?;
        if self.next_part()? != Some(b':') {
            return Err(self.wrong(&format!("expected a colon after the field name `{name}`")));
        }
        self.take();
        self.next_part()?;
        Ok(name)
    }

    fn member(&mut self) -> Result<Result<Record, String>, Refusal> {
        let name = self.name()?;
        self.value()?;
        let value = serde_json::from_slice::<&RawValue>(&self.buffer).map_err(|error| format!("not JSON: {error}"));
        let value = value.and_then(json::text);
        Ok(value
            .and_then(|value| Record::checked(None, name.clone().into(), vec![value.into()]))
            .map_err(|reason| format!("`{name}`: {reason}")))
    }

    /// Skips white space and commas.
    fn next_part(&mut self) -> io::Result<Option<u8>> {
        while let Some(byte) = self.peek()? {
            if !byte.is_ascii_whitespace() && byte != b',' {
                return Ok(Some(byte));
            }
            self.take();
        }
        Ok(None)
    }

    /// Reads a value into the buffer. This only finds its end; the parser checks later whether it is JSON.
    fn value(&mut self) -> Result<(), Refusal> {
        self.buffer.clear();
        let (mut depth, mut is_text, mut is_escaped) = (0_usize, false, false);
        loop {
            let (mut used, mut lines, mut is_complete) = (0, 0, false);
            let chunk = self.input.fill_buf()?;
            if chunk.is_empty() {
                if depth == 0 && !is_text && !self.buffer.is_empty() {
                    return Ok(());
                }
                return Err(self.wrong("the input is truncated in the middle of a record"));
            }
            for byte in chunk {
                let is_plain = !is_text && depth == 0;
                if is_plain && matches!(byte, b',' | b']' | b'}' | b':' | b' ' | b'\t' | b'\r' | b'\n') {
                    // After a number or a word.
                    is_complete = true;
                    break;
                }
                used += 1;
                lines += u64::from(*byte == b'\n');
                if is_text {
                    (is_text, is_escaped) = (*byte != b'"' || is_escaped, *byte == b'\\' && !is_escaped);
                } else {
                    match byte {
                        b'"' => is_text = true,
                        b'{' | b'[' => depth += 1,
                        b'}' | b']' => depth -= 1,
                        _ => continue,
                    }
                }
                if !is_text && depth == 0 {
                    is_complete = true;
                    break;
                }
            }
            self.buffer.extend_from_slice(&chunk[..used]);
            self.input.consume(used);
            self.place.end_offset += used as u64;
            self.place.line += lines;
            if self.buffer.is_empty() {
                return Err(self.wrong("expected a record, but found a bracket or a colon"));
            }
            if is_complete {
                return Ok(());
            }
            if self.buffer.len() > RECORD_BYTES_MAX {
                return Err(self.wrong(&format!(
                    "a record has more than {RECORD_BYTES_MAX} bytes: is a bracket or a quote missing?"
                )));
            }
        }
    }

    /// After the last element, and the rest of the object that contains it, only another array or page may follow.
    fn conclude(&mut self) -> Result<(), Refusal> {
        self.take();
        if self.container == Container::Field {
            self.pass_rest()?;
        }
        match (self.next_part()?, self.container) {
            (None, _) => self.is_over = true,
            (Some(b'['), Container::Array) => self.take(),
            (Some(b'{'), Container::Field) if self.is_scan => self.enter_page()?,
            _ => return Err(self.wrong("unexpected data after the closing bracket")),
        }
        Ok(())
    }

    /// Skips to the first item of another page of a DynamoDB scan.
    fn enter_page(&mut self) -> Result<(), Refusal> {
        self.take();
        self.continuation = None;
        while self.next_part()? == Some(b'"') {
            match (self.name()?.as_str(), self.peek()?) {
                ("Items", Some(b'[')) => {
                    self.take();
                    return Ok(());
                }
                (_, Some(b'[')) => break,
                (name, _) if self.options.key_field.as_deref() == Some(name) => break,
                (name, _) => {
                    self.value()?;
                    self.continuation = self.continuation.or(continuation(name, &self.buffer));
                }
            }
        }
        Err(self.wrong("unexpected data after the closing bracket"))
    }

    /// Skips the rest of the object after the list that was read. Another list of records there is an error, or it
    /// would be lost unnoticed.
    fn pass_rest(&mut self) -> Result<(), Refusal> {
        let (mut is_in_list, mut name) = (false, None::<String>);
        while let Some(byte) = self.next_part()? {
            match byte {
                b'{' if is_in_list => {
                    self.value()?;
                    if !layout::is_listed(&self.buffer, &self.options) {
                        continue;
                    }
                    return Err(Refusal::with(
                        format!("line {}: a second list of records follows the one that was read", self.place.line),
                        "load each list separately: jq -c '.NAME[]' FILE | quorate kv load -",
                    ));
                }
                b'}' if !is_in_list => {
                    self.take();
                    return Ok(());
                }
                b'[' | b']' | b':' => {
                    is_in_list = byte == b'[';
                    name = (byte == b':').then(|| serde_json::from_slice(&self.buffer).ok()).flatten();
                    self.take();
                }
                _ => {
                    self.value()?;
                    let marker = name.take().and_then(|name| continuation(&name, &self.buffer));
                    self.continuation = self.continuation.or(marker);
                }
            }
        }
        Err(self.wrong("the input is truncated: the closing bracket is missing"))
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        Ok(self.input.fill_buf()?.first().copied())
    }

    /// Consumes one byte, which must be there.
    fn take(&mut self) {
        let is_newline = self.input.fill_buf().is_ok_and(|chunk| chunk.first() == Some(&b'\n'));
        self.input.consume(1);
        self.place.end_offset += 1;
        self.place.line += u64::from(is_newline);
    }

    fn wrong(&self, what: &str) -> Refusal {
        Refusal::new(format!("line {}: {what}", self.place.line))
    }
}
