//! Reads and writes files of records for bulk import and export: JSON lines, as `quorate kv dump` writes them, and the
//! many formats in which spreadsheets, Windows tools and other stores export the same data.
//!
//! Reading is layered, with a module for each layer. [`decode`] decompresses the bytes and converts them to UTF-8.
//! [`layout`] detects the record format from the start of the file. One of three readers then extracts the records one
//! by one: [`lines`], [`elements`] or [`table`]. [`record`] and [`exports`] interpret a JSON object as a record,
//! whichever store exported it. Everything streams: memory holds only one record and the start of the file. [`live`]
//! reads the same records from a running Redis.
//!
//! Nothing is guessed except the windows-1252 encoding, and the user is told of that. If a
//! file can be read in two ways, reading ends with a [`Refusal`] that names the option or change that resolves the
//! ambiguity. A file without records gets one error, not one for each line.

mod clock;
mod columns;
mod cursor;
mod decode;
mod dump_mark;
mod dynamodb;
mod elements;
mod exports;
mod input;
mod json;
mod layout;
mod lines;
pub mod live;
pub mod proxy_value;
pub mod readable;
mod record;
mod rows;
mod sort_key;
mod table;

use std::io;

pub use clock::use_clock;
pub use decode::text;
pub use dump_mark::DumpMark;
pub use input::Input;
pub use record::{Record, Value, decode_base64};

/// Maximum length of a record in a file. It fits a key with the largest allowed values (4 MiB in total, or one value of
/// 16 MiB) in base64 or with every byte escaped. Longer lines are skipped and not held in memory.
pub const RECORD_BYTES_MAX: usize = 100 << 20;

/// The highest `value_bytes_max` that a cluster can have.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// Options for the properties of a file that can't be detected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The name of the text's encoding. By default UTF-8, or the encoding detected from the start of the file.
    pub encoding: Option<String>,
    /// The field or column that holds the key.
    pub key_field: Option<String>,
    /// The field or column that holds the value. If only the key is named, the whole object or row is the value.
    pub value_field: Option<String>,
    /// The field or column that holds the group (keys stored together, like a Cassandra partition). The key is then a
    /// sort key.
    pub group_field: Option<String>,
    /// The field or column that holds the expiry time, in seconds since 1970.
    pub expires_field: Option<String>,
}

/// Metadata about a record's source.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// A hash of the source record, if it comes from an export in which keys are unique.
    pub digest: Option<u64>,
    /// A message for the user about the record's conversion.
    pub note: Option<String>,
    /// Set if it is the first or the last record of a dump.
    pub dump_mark: Option<DumpMark>,
    /// True for Quorate's own JSON records, whose order defines which record of a key wins.
    pub is_own_format: bool,
}

/// Appended to error advice that, if followed alone, could give several records the same key.
const GROUP_ADVICE: &str = "If it takes two fields to identify a record, name the first with --group-field";

impl Options {
    /// True if the chosen fields are `key` and `value`, as in Quorate's own records. A record's bucket and expiry are
    /// then kept. Its group is not, so that command lines keep the results that they had in earlier releases.
    fn are_of_records(&self) -> bool {
        let is = |chosen: &Option<String>, name: &str| {
            chosen.as_ref().is_some_and(|chosen| chosen.eq_ignore_ascii_case(name))
        };
        is(&self.key_field, "key") && is(&self.value_field, "value")
    }
}

/// What was found at one position of the input.
#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    Record(Record),
    /// Only white space.
    Blank,
    /// Something that can't be loaded, with the reason.
    Bad(String),
}

/// Where a line or record ends in its input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Its line, counted from 1; the last one of a record that has several.
    pub line: u64,
    /// The offset of the next byte: where reading continues after it. Counted in the decoded text if the input is
    /// compressed or not in UTF-8.
    pub end_offset: u64,
}

/// Why a whole input can't be read, or not any further.
#[derive(Debug)]
pub enum Refusal {
    Io(io::Error),
    /// It holds no records, or the user must specify how to read them.
    NotRecords {
        message: String,
        /// What makes it readable.
        next: Option<String>,
    },
}

impl Refusal {
    fn new(message: impl Into<String>) -> Self {
        Self::NotRecords { message: message.into(), next: None }
    }

    fn with(message: impl Into<String>, next: impl Into<String>) -> Self {
        Self::NotRecords { message: message.into(), next: Some(next.into()) }
    }
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
