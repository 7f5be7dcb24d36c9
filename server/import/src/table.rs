//! Reads records from CSV and its variants: columns separated by commas, semicolons, tabs or pipes, under a header row
//! that names them.
//!
//! This module parses rows itself. CSV libraries report neither an unclosed quote, which swallows the rest of a file,
//! nor the offset at which a row ends, which is needed to resume a load.

use std::io::{self, BufRead};

use bytes::Bytes;

use crate::{
    GROUP_ADVICE, Line, Options, Position, RECORD_BYTES_MAX, Record, Refusal, json,
    layout::{self, Layout, TextHead},
    record::{self, Value},
};

const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// Number of lines searched for the header row, because exported reports have a title and an empty line above it.
const HEADER_LINES: usize = 10;

/// What the columns of a table mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Columns {
    separator: u8,
    /// The byte that ends a row: a line feed, or a carriage return alone, as spreadsheets for the Macintosh write it.
    end: u8,
    /// True if every separator in the header is followed by a space, as in hand-typed lists. Such spaces are not part
    /// of a field. With `|` as the separator, fields are trimmed on both sides.
    is_spaced: bool,
    roles: Vec<Role>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Role {
    Bucket,
    Group,
    Key,
    KeyBase64,
    Value,
    ValueBase64,
    Expires,
    ExpiresInSeconds,
    /// A column that becomes a field of the value, with its name and any other role that it has.
    Part(String, Box<Self>),
    /// A column that was not chosen.
    Ignored,
    /// A column without a name, which must be empty: spreadsheets add such columns.
    Empty,
    /// The first column if it has no name: pandas and R number the rows there.
    RowNumber,
}

/// Searches the first lines of a text for a header.
pub(crate) fn header(seen: &TextHead<'_>, options: &Options) -> Result<Option<(Layout, Position)>, Refusal> {
    let (mut offset, mut separators, mut line) = (0, SEPARATORS.to_vec(), 0);
    let Some(end) = row_end(seen) else { return Ok(None) };
    while line < HEADER_LINES as u64 && offset < seen.text.len() {
        let rest = &seen.text[offset..];
        let newline = rest.iter().position(|byte| *byte == end);
        if newline.is_none() && !seen.is_all && !seen.is_enough {
            return Ok(None);
        }
        let length = newline.map_or(rest.len(), |at| at + 1);
        let text = rest[..length].trim_ascii_end();
        (offset, line) = (offset + length, line + 1);
        // Excel declares the separator in a `sep=` line.
        if let Some(separator) = text.strip_prefix(b"sep=").and_then(<[u8]>::first) {
            separators = vec![*separator];
            continue;
        }
        for separator in &separators {
            let Some(names) = names(text, *separator) else { continue };
            if let Some(roles) = roles(&names, options)? {
                check_encoding(seen.text)?;
                let columns = Columns { separator: *separator, end, is_spaced: is_spaced(text, *separator), roles };
                return Ok(Some((Layout::Table(columns), Position { line, end_offset: offset as u64 })));
            }
        }
    }
    if offset >= seen.text.len() && line < HEADER_LINES as u64 && !seen.is_all && !seen.is_enough {
        return Ok(None);
    }
    layout::below_preamble(seen, options, without_header(seen.text, &separators))
}

/// The byte that ends the first line and all others; `None` if more of the text is needed.
fn row_end(seen: &TextHead<'_>) -> Option<u8> {
    let is_known = seen.is_all || seen.is_enough;
    let Some(at) = seen.text.iter().position(|byte| matches!(byte, b'\r' | b'\n')) else {
        return is_known.then_some(b'\n');
    };
    match (seen.text[at], seen.text.get(at + 1)) {
        // Two carriage returns before a line feed are left by a faulty conversion.
        (b'\n', _) | (_, Some(b'\n' | b'\r')) => Some(b'\n'),
        (_, None) if !is_known => None,
        _ => Some(b'\r'),
    }
}

fn is_spaced(header: &[u8], separator: u8) -> bool {
    let mut behind = header.split(|byte| *byte == separator).skip(1).peekable();
    separator != b'\t' && behind.peek().is_some() && behind.all(|name| name.is_empty() || name.starts_with(b" "))
}

/// Spreadsheets save tables in the code page of their machine. If the beginning shows that, it is reported before the
/// first row is loaded.
fn check_encoding(text: &[u8]) -> Result<(), Refusal> {
    match std::str::from_utf8(text) {
        Err(error) if error.error_len().is_some() => {
            let before = &text[..error.valid_up_to()];
            let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
            Err(Refusal::new(format!("line {line}: {}", record::not_utf8(text))))
        }
        // The last character may not have been read to its end.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The names in a line, if it can be a header.
fn names(line: &[u8], separator: u8) -> Option<Vec<String>> {
    let mut rows = Rows::new(line, separator, b'\n', is_spaced(line, separator));
    rows.advance().ok()??;
    rows.fields.into_iter().map(|name| String::from_utf8(name).ok().map(|name| name.trim().to_owned())).collect()
}

/// What columns with these names mean; `None` if they are no header.
fn roles(names: &[String], options: &Options) -> Result<Option<Vec<Role>>, Refusal> {
    let is = |name: &str, wanted: &str| name.eq_ignore_ascii_case(wanted);
    let numbered = |mut roles: Vec<Role>| {
        roles.iter_mut().take(1).filter(|role| **role == Role::Empty).for_each(|role| *role = Role::RowNumber);
        Ok(Some(roles))
    };
    if let Some(key) = &options.key_field {
        let has = |wanted: &str| names.iter().any(|name| is(name, wanted));
        if !has(key) || options.value_field.as_ref().is_some_and(|value| !has(value)) {
            return Ok(None);
        }
        if let Some(missing) = options.group_field.iter().chain(&options.expires_field).find(|name| !has(name)) {
            return Err(Refusal::new(format!("the table has no column `{missing}`, only `{}`", names.join("`, `"))));
        }
        let role = |name: &String| {
            let is_chosen = |field: &Option<String>| field.as_ref().is_some_and(|field| is(name, field));
            let is_kept = |column: &str| options.are_of_records() && is(name, column);
            let role = match name.as_str() {
                "" => return Role::Empty,
                _ if is_chosen(&options.value_field) => Role::Value,
                _ if is(name, key) => Role::Key,
                _ if is_chosen(&options.group_field) => Role::Group,
                _ if is_chosen(&options.expires_field) => Role::ExpiresInSeconds,
                _ if is_kept("bucket") => Role::Bucket,
                _ if is_kept("expires_unix_ms") => Role::Expires,
                _ => Role::Ignored,
            };
            if options.value_field.is_some() { role } else { Role::Part(name.clone(), Box::new(role)) }
        };
        return numbered(names.iter().map(role).collect());
    }
    let known = |name: &String| match name.to_ascii_lowercase().as_str() {
        "bucket" => Some(Role::Bucket),
        "group" => Some(Role::Group),
        "key" => Some(Role::Key),
        "key_base64" => Some(Role::KeyBase64),
        "value" => Some(Role::Value),
        "value_base64" => Some(Role::ValueBase64),
        "expires_unix_ms" => Some(Role::Expires),
        "" => Some(Role::Empty),
        _ => None,
    };
    let roles: Vec<Option<Role>> = names.iter().map(known).collect();
    let count = |wanted: [Role; 2]| roles.iter().flatten().filter(|role| wanted.contains(role)).count();
    let (keys, values) = (count([Role::Key, Role::KeyBase64]), count([Role::Value, Role::ValueBase64]));
    if keys == 0 || values == 0 {
        return Ok(None);
    }
    if let Some(unknown) = names.iter().zip(&roles).find_map(|(name, role)| role.is_none().then_some(name)) {
        let next = if record::is_time_to_live(unknown) {
            "rename it to expires_unix_ms and use milliseconds since 1970; otherwise the values would never expire"
                .into()
        } else if roles.contains(&Some(Role::Group)) {
            record::GROUPED_FIELD_ADVICE.into()
        } else {
            record::extra_field_advice(roles.contains(&Some(Role::Bucket)))
        };
        return Err(Refusal::with(
            format!("the table has an unknown column `{unknown}` in addition to key and value"),
            next,
        ));
    }
    if keys > 1 || values > 1 {
        return Err(Refusal::new("the table has two key columns or two value columns"));
    }
    numbered(roles.into_iter().flatten().collect())
}

/// A field as a column's name. Concatenated files may have a byte order mark and quotes there, which are removed.
fn as_name(field: &[u8]) -> &[u8] {
    let field = field.strip_prefix("\u{feff}".as_bytes()).unwrap_or(field).trim_ascii();
    field.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(field)
}

fn without_header(text: &[u8], separators: &[u8]) -> Refusal {
    if let Some(refusal) = layout::no_text(text) {
        return refusal;
    }
    let line = text.trim_ascii_start().split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii_end();
    let widest = separators.iter().filter_map(|separator| names(line, *separator)).max_by_key(Vec::len);
    match widest.filter(|names| names.len() > 1) {
        Some(names) => Refusal::with(
            format!(
                "the input is a table whose header has no columns `key` and `value`, only `{}`",
                names.join("`, `")
            ),
            format!(
                "use --key-field NAME --value-field NAME or, if the first line is a record, add a header with `key` \
                 and `value`. {GROUP_ADVICE}"
            ),
        ),
        None => layout::unknown(text),
    }
}

impl Columns {
    pub(crate) fn name(&self) -> String {
        let separator = match self.separator {
            b',' => "commas",
            b';' => "semicolons",
            b'\t' => "tabs",
            _ => "other separators",
        };
        format!("a table with {separator}")
    }

    /// The meaning of the columns if this row is another header, as in concatenated files.
    fn repeated_header(&self, fields: &[Vec<u8>], options: &Options) -> Option<Vec<Role>> {
        let key = options.key_field.as_deref().unwrap_or("key").as_bytes();
        // This rules out nearly every row.
        let is_key =
            |name: &[u8]| name.eq_ignore_ascii_case(key) || key == b"key" && name.eq_ignore_ascii_case(b"key_base64");
        if !fields.iter().any(|field| is_key(as_name(field))) {
            return None;
        }
        let names: Vec<String> =
            fields.iter().map(|field| String::from_utf8_lossy(as_name(field)).into_owned()).collect();
        let roles = roles(&names, options).ok()??;
        // If the user has named only the key, a row that contains this name may still be data.
        let is_certain = options.key_field.is_none() || options.value_field.is_some();
        (is_certain || roles == self.roles).then_some(roles)
    }

    /// The record of a row; `None` if the row is empty.
    fn record(&self, fields: &[Vec<u8>]) -> Option<Result<Record, String>> {
        let is_drawn = self.separator == b'|' && self.is_spaced;
        // The line below the header of a table that is drawn with characters.
        let is_ruler = |field: &[u8]| is_drawn && field.iter().all(|byte| matches!(byte, b'-' | b':' | b'+' | b'='));
        let fields: Vec<&[u8]> =
            fields.iter().map(|field| if is_drawn { field.trim_ascii() } else { field.as_slice() }).collect();
        let is_blank = |field: &&[u8]| field.is_empty() || fields.len() == 1 && field.trim_ascii().is_empty();
        let is_nothing = fields.iter().all(is_blank) || fields.iter().all(|field| is_ruler(field));
        (!is_nothing).then(|| self.filled(&fields))
    }

    fn filled(&self, fields: &[&[u8]]) -> Result<Record, String> {
        let (mut bucket, mut key, mut value, mut expires, mut parts) = (None, None, None, None, Vec::new());
        let mut group = None;
        let named = self.roles.iter().rposition(|role| *role != Role::Empty).map_or(0, |last| last + 1);
        if fields.len() < named || fields[self.roles.len().min(fields.len())..].iter().any(|field| !field.is_empty()) {
            let (has, names) = (fields.len(), self.roles.len());
            return Err(format!(
                "the row has {has} columns, not {names}; a field that contains a separator or a newline must be \
                 quoted"
            ));
        }
        for (mut role, field) in self.roles.iter().zip(fields) {
            let text = || std::str::from_utf8(field).map_err(|_| record::not_utf8(field));
            if let Role::Part(name, other) = role {
                parts.push(format!("{}:{}", json::quote(name), json::quote(text()?)));
                role = other;
            }
            match role {
                Role::Bucket => bucket = Some(text()?.to_owned()).filter(|name| !name.is_empty()),
                Role::Group => group = Some(unrounded(text()?)?).filter(|name| !name.is_empty()),
                Role::Key => key = Some(unrounded(text()?)?),
                Role::KeyBase64 => key = Some(record::decode_text("key_base64", text()?)?),
                Role::Value => value = Some(Bytes::from(text()?.to_owned())),
                Role::ValueBase64 => value = Some(record::decode_text("value_base64", text()?)?),
                Role::Expires => expires = record::expiry(text()?)?,
                Role::ExpiresInSeconds if text()?.contains("E+") => {
                    return Err(format!("the expiry time {} was rounded by a spreadsheet", text()?));
                }
                Role::ExpiresInSeconds => expires = record::expiry_in_seconds(text()?)?,
                Role::Ignored | Role::Part(..) => {}
                Role::Empty | Role::RowNumber if field.is_empty() => {}
                Role::RowNumber if field.iter().all(u8::is_ascii_digit) => {}
                Role::Empty | Role::RowNumber => return Err("an unnamed column contains data".into()),
            }
        }
        let bytes = value.unwrap_or_else(|| format!("{{{}}}", parts.join(",")).into());
        Record::checked(bucket, key.unwrap_or_default(), vec![Value { bytes, expires_unix_ms: expires }])?
            .in_group(group)
    }
}

/// A key, unless a spreadsheet has rounded it: it shows long numbers as 1.23457E+11, and saves what it shows. Several keys
/// would become one.
fn unrounded(key: &str) -> Result<Bytes, String> {
    let is_rounded = key.split_once("E+").is_some_and(|(number, exponent)| {
        let are_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let (whole, fraction) = number.split_once(['.', ',']).unwrap_or((number, "0"));
        whole.len() == 1 && are_digits(whole) && are_digits(fraction) && exponent.len() == 2 && are_digits(exponent)
    });
    match is_rounded {
        true => Err(format!(
            "the key {key} looks like a number rounded by a spreadsheet; format its column as text or as an integer, \
             and export the table again"
        )),
        false => Ok(Bytes::from(key.to_owned())),
    }
}

pub(crate) struct Table<R> {
    rows: Rows<R>,
    place: Position,
    columns: Columns,
    options: Options,
}

impl<R: BufRead> Table<R> {
    /// Reads from `input`, whose next byte is the one after `place`.
    pub(crate) fn new(input: R, place: Position, columns: Columns, options: Options) -> Self {
        let rows = Rows::new(input, columns.separator, columns.end, columns.is_spaced);
        Self { rows, place, columns, options }
    }

    pub(crate) fn advance(&mut self) -> Result<Option<(Position, Line)>, Refusal> {
        let line = self.place.line + 1;
        let Some(row) = self.rows.advance()? else { return Ok(None) };
        self.place.line += self.rows.lines;
        self.place.end_offset += self.rows.bytes;
        if let Some(field) = self.rows.fields.iter().find(|field| std::str::from_utf8(field).is_err()) {
            return Err(Refusal::new(format!("line {line}: {}", record::not_utf8(field))));
        }
        if row == Row::Whole
            && let Some(roles) = self.columns.repeated_header(&self.rows.fields, &self.options)
        {
            if roles == self.columns.roles {
                return Ok(Some((self.place, Line::Blank)));
            }
            return Err(Refusal::with(
                format!("line {line}: found a second header with different columns; the rows above it were read"),
                "split the two tables into separate files",
            ));
        }
        let read = match row {
            Row::Whole => self.columns.record(&self.rows.fields),
            Row::TextBehindQuote => {
                Some(Err("unexpected text after a closing quote; a quote inside a field must be doubled".into()))
            }
            Row::Open => return Err(Refusal::new(format!("line {line}: a quote opened here is never closed"))),
        };
        Ok(Some((self.place, read.map_or(Line::Blank, |read| read.map_or_else(Line::Bad, Line::Record)))))
    }
}

/// Splits a text into rows, by RFC 4180.
struct Rows<R> {
    input: R,
    separator: u8,
    end: u8,
    is_spaced: bool,
    fields: Vec<Vec<u8>>,
    /// Its length, line end included, and the number of its lines.
    bytes: u64,
    lines: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Row {
    Whole,
    TextBehindQuote,
    /// Inside quotes at the end of the input, or after more bytes than any record has.
    Open,
}

/// The state of the parser at the next byte of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Begin,
    Plain,
    Quoted,
    /// After a quote in a quoted field: the end of the field, or the first of two quotes.
    Quote,
}

impl<R: BufRead> Rows<R> {
    fn new(input: R, separator: u8, end: u8, is_spaced: bool) -> Self {
        Self { input, separator, end, is_spaced, fields: Vec::new(), bytes: 0, lines: 0 }
    }

    fn advance(&mut self) -> io::Result<Option<Row>> {
        self.fields.clear();
        (self.bytes, self.lines) = (0, 0);
        let (mut field, mut state, mut row) = (Vec::new(), State::Begin, Row::Whole);
        loop {
            let chunk = self.input.fill_buf()?;
            if chunk.is_empty() || self.bytes > RECORD_BYTES_MAX as u64 {
                if self.bytes == 0 {
                    return Ok(None);
                }
                self.lines += 1;
                self.fields.push(field);
                let is_open = state == State::Quoted || !chunk.is_empty();
                return Ok(Some(if is_open { Row::Open } else { row }));
            }
            let (mut used, mut is_over) = (0, false);
            for byte in chunk {
                used += 1;
                self.lines += u64::from(*byte == self.end);
                state = match (state, *byte) {
                    (State::Quoted, b'"') => State::Quote,
                    (State::Quoted, _) | (State::Quote, b'"') => {
                        field.push(*byte);
                        State::Quoted
                    }
                    (_, byte) if byte == self.end => {
                        is_over = true;
                        break;
                    }
                    (_, byte) if byte == self.separator => {
                        self.fields.push(std::mem::take(&mut field));
                        State::Begin
                    }
                    (State::Begin, b'"') => State::Quoted,
                    (State::Begin, b' ') if self.is_spaced && !self.fields.is_empty() => State::Begin,
                    (State::Quote, b'\r') => State::Quote,
                    (State::Quote, b' ') if self.is_spaced => State::Quote,
                    (State::Quote, _) => {
                        row = Row::TextBehindQuote;
                        State::Plain
                    }
                    (State::Begin | State::Plain, byte) => {
                        field.push(byte);
                        State::Plain
                    }
                };
            }
            self.input.consume(used);
            self.bytes += used as u64;
            if is_over {
                while state != State::Quote && field.last() == Some(&b'\r') {
                    field.pop();
                }
                self.fields.push(field);
                return Ok(Some(row));
            }
        }
    }
}

#[cfg(test)]
mod tests;
