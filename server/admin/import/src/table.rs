//! Reads records from CSV and its variants: columns separated by commas, semicolons, tabs or pipes, under a header row
//! that names them.

use std::io::BufRead;

use crate::{
    GROUP_ADVICE, Line, Options, Origin, Position, Refusal,
    columns::{self, Columns},
    cursor::Cursor,
    record,
    rows::{Dialect, Flaw, Row, Rows},
};

const SEPARATORS: &[u8] = b",;\t|";

/// Number of rows searched for the header, because exported reports have a title above it.
const HEADER_ROWS: usize = 10;

const BACKSLASH_NOTE: &str = "backslashes in a table are stored as they are; if they are escapes, as cqlsh, MySQL and \
    PostgreSQL write them, export the table as standard CSV";

#[derive(Clone, Debug)]
pub(crate) struct Header {
    dialect: Dialect,
    columns: Columns,
    /// Its last line, counted from the start of the table.
    line: u64,
    has_titles: bool,
}

pub(crate) struct Table<R> {
    rows: Rows<R>,
    header: Header,
    /// The last line of the header in the input.
    header_line: u64,
    options: Options,
    pub(crate) origin: Origin,
}

/// One of the first rows, as one separator splits it.
struct Candidate {
    dialect: Dialect,
    names: Vec<String>,
    line: u64,
}

impl Header {
    /// Searches the first rows for the columns of a record, and so finds the separator too.
    pub(crate) fn find(text: &[u8], options: &Options) -> Result<Option<Self>, Refusal> {
        let rows = candidates(text);
        for header in &rows {
            let Some(columns) = Columns::of(&header.names, options)? else { continue };
            let is_above =
                |row: &&Candidate| row.line < header.line && row.dialect.separator == header.dialect.separator;
            let above: Vec<&Candidate> = rows.iter().filter(is_above).collect();
            header.check_titles(&above, options)?;
            return Ok(Some(Self {
                dialect: header.dialect,
                columns,
                line: header.line,
                has_titles: !above.is_empty(),
            }));
        }
        Ok(None)
    }

    pub(crate) fn name(&self) -> String {
        let separator = match self.dialect.separator {
            b',' => "commas",
            b';' => "semicolons",
            b'\t' => "tabs",
            _ => "other separators",
        };
        let titles = if self.has_titles { ", without the lines above its header" } else { "" };
        format!("a table with {separator}{titles}")
    }
}

impl Candidate {
    /// Fails if the rows `above` this header look like a table that it is a row of. A single cell that has the key's name is
    /// weaker evidence of a header than two.
    fn check_titles(&self, above: &[&Self], options: &Options) -> Result<(), Refusal> {
        let rows_min = if options.key_field.is_some() && options.value_field.is_none() { 1 } else { 2 };
        let is_full = |row: &Self| row.names.len() == self.names.len() && row.names.iter().all(|name| !name.is_empty());
        let has_no_gap = above.first().is_some_and(|first| self.line - first.line == above.len() as u64);
        if self.names.len() < 2 || above.len() < rows_min || !has_no_gap || !above.iter().all(|row| is_full(row)) {
            return Ok(());
        }
        Err(Refusal::with(
            format!(
                "row {} names the columns to load, but the rows above it look like data under the header `{}`",
                above.len() + 1,
                above[0].names.join("`, `")
            ),
            "name columns of the first row with --key-field and --value-field, or remove the rows above the header",
        ))
    }
}

/// The error for text that begins like a table, but lacks the columns of a record.
pub(crate) fn without_header(text: &[u8], options: &Options) -> Option<Refusal> {
    let names = candidates(text).into_iter().map(|row| row.names).find(|names| names.len() > 1)?;
    let wanted = match (&options.key_field, &options.value_field) {
        (Some(key), Some(value)) => format!("columns `{key}` and `{value}`"),
        (Some(key), None) => format!("column `{key}`"),
        (None, _) => "columns `key` and `value`".to_owned(),
    };
    Some(Refusal::with(
        format!("the input is a table whose header has no {wanted}, only `{}`", names.join("`, `")),
        format!(
            "use --key-field NAME --value-field NAME or, if the first line is a record, add a header with `key` and \
             `value`. {GROUP_ADVICE}"
        ),
    ))
}

/// The rows that may be the header, from the top. Of the ways to split a row, the one with most columns is first.
fn candidates(text: &[u8]) -> Vec<Candidate> {
    // Excel declares the separator in a `sep=` line.
    let declared = text.trim_ascii_start().strip_prefix(b"sep=").and_then(|rest| rest.get(..1));
    let mut found = Vec::new();
    for &separator in declared.unwrap_or(SEPARATORS) {
        let mut rows = Rows::new(Cursor::new(text, Position::default()), Dialect { separator, is_spaced: true });
        for _ in 0..HEADER_ROWS {
            let Ok(Some(row)) = rows.advance() else { break };
            let raw = rows.cursor.taken.trim_ascii_end();
            let is_spaced = raw.contains(&separator) && raw.windows(2).all(|two| two[0] != separator || two[1] == b' ');
            let dialect = Dialect { separator, is_spaced: is_spaced && separator != b'\t' };
            if let Ok(cells) = cells(&row)
                && row.flaw.is_none()
            {
                let names = cells.into_iter().map(columns::name).collect();
                found.push(Candidate { dialect, names, line: rows.cursor.place.line });
            }
        }
    }
    found.sort_by_key(|row| (row.line, std::cmp::Reverse(row.names.len())));
    found
}

fn cells(row: &Row) -> Result<Vec<&str>, Refusal> {
    let not_utf8 = |field| Refusal::new(format!("line {}: {}", row.first_line, record::not_utf8(field)));
    row.fields.iter().map(|field| str::from_utf8(field).map_err(|_| not_utf8(field))).collect()
}

/// A cell without the byte order mark of a concatenated file, and the quotes that the mark hides from the parser.
fn bare(cell: &str) -> &str {
    cell.trim_start_matches('\u{feff}').trim().trim_matches('"')
}

impl<R: BufRead> Table<R> {
    /// Reads from the start of the text in which `header` was found.
    pub(crate) fn new(cursor: Cursor<R>, header: Header, options: Options) -> Self {
        let header_line = cursor.place.line + header.line;
        Self { rows: Rows::new(cursor, header.dialect), header, header_line, options, origin: Origin::default() }
    }

    pub(crate) fn advance(&mut self) -> Result<Option<(Position, Line)>, Refusal> {
        while let Some(row) = self.rows.advance()? {
            if row.first_line > self.header_line {
                return Ok(Some((self.rows.cursor.place, self.line(&row)?)));
            }
        }
        Ok(None)
    }

    fn line(&mut self, row: &Row) -> Result<Line, Refusal> {
        let refused = |what: &str, next| Err(Refusal::with(format!("line {}: {what}", row.first_line), next));
        let bytes = row.fields.iter().flatten();
        let has_byte = |byte| self.rows.cursor.taken.contains(&byte);
        let has_backslash = has_byte(b'\\');
        if has_byte(0) && 3 * bytes.clone().filter(|byte| **byte == 0).count() >= bytes.count().max(4) {
            return refused("the text continues in UTF-16, as PowerShell's `>>` writes it", "convert one part");
        }
        let mut cells = match row.flaw {
            None => cells(row)?,
            Some(Flaw::TextAfterQuote) => {
                let reason = "unexpected text after a closing quote; a quote inside a field must be doubled";
                return Ok(Line::Bad(reason.into()));
            }
            Some(Flaw::UnclosedQuote) => {
                return refused("a quote opened here is never closed", "close it, and double any quote inside a field");
            }
            Some(Flaw::BackslashEscapes) => {
                return refused(
                    "a quote is escaped with a backslash, as cqlsh writes it, but CSV doubles quotes",
                    "export the table without backslash escapes (in cqlsh: COPY … TO … WITH HEADER = true AND ESCAPE \
                     = '\"'). If the backslash is data, put the field in quotes and double the quotes in it",
                );
            }
        };
        // A table that is drawn with characters has padded cells, and a line below its header.
        let is_drawn = self.header.dialect == Dialect { separator: b'|', is_spaced: true };
        if is_drawn {
            cells.iter_mut().for_each(|cell| *cell = cell.trim_ascii());
        }
        let is_ruler = is_drawn && cells.iter().all(|cell| cell.bytes().all(|byte| b"-:+=".contains(&byte)));
        let is_blank = cells.iter().all(|cell| cell.is_empty()) || cells.len() == 1 && cells[0].trim().is_empty();
        if is_ruler || is_blank || self.is_repeated_header(&cells, row.first_line)? {
            return Ok(Line::Blank);
        }
        // Without quotes, nothing shows whether `\\` and `\n` are escapes.
        let is_escape = |pair: &[u8]| matches!(pair, [b'\\', b'\\' | b'n' | b'r' | b't' | b'N']);
        let may_be_escaped = |cell: &&str| match cell.contains('"') {
            // JSON has escapes of its own, but a table that escapes them doubles their backslashes.
            true => cell.contains("\\\\"),
            false => cell.as_bytes().windows(2).any(is_escape),
        };
        if has_backslash && cells.iter().any(may_be_escaped) {
            self.origin.note = Some(BACKSLASH_NOTE.into());
        }
        Ok(self.header.columns.record(&cells).map_or_else(Line::Bad, Line::Record))
    }

    /// Whether a row repeats the header, as in concatenated files. Fails if it is another header.
    fn is_repeated_header(&self, cells: &[&str], line: u64) -> Result<bool, Refusal> {
        // This rules out nearly every row.
        let key = self.options.key_field.as_deref().and_then(|key| key.split_whitespace().next()).unwrap_or("key");
        if !cells.iter().any(|cell| bare(cell).get(..key.len()).is_some_and(|start| start.eq_ignore_ascii_case(key))) {
            return Ok(false);
        }
        let names: Vec<String> = cells.iter().map(|cell| columns::name(bare(cell))).collect();
        if !matches!(Columns::of(&names, &self.options), Ok(Some(_))) {
            return Ok(false);
        }
        let is_same = names.join("\n").eq_ignore_ascii_case(&self.header.columns.names.join("\n"));
        // If the user has named only the key, a row that contains this name may still be data.
        if is_same || self.options.key_field.is_some() && self.options.value_field.is_none() {
            return Ok(is_same);
        }
        Err(Refusal::with(
            format!("line {line}: found a second header with different columns"),
            "split the two tables into separate files",
        ))
    }
}
