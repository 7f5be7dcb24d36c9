//! Converts keys and values between the bytes that the cluster stores and the text of command lines and output.
//!
//! A key or value on the command line is taken as its UTF-8 bytes, unless an option selects hexadecimal, base64 or a
//! file. Output is lossless: anything but printable text is escaped in tables, and base64-encoded in JSON
//! ([`admin::encoding`]).

use std::{
    fs,
    io::{self, Read},
    path::Path,
};

use bytes::Bytes;
use dynamo::ident::KeyName;

use super::exit::{CommandError, Exit};

/// The maximum size of a value read from a file or standard input. It is far more than any node accepts, and bounds
/// memory if the file is an endless device.
const VALUE_FILE_BYTES_MAX: u64 = 64 << 20;

/// The maximum number of characters of a key or value in a table cell; the rest is truncated.
const CELL_CHARACTERS_MAX: usize = 60;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Text,
    Hex,
    Base64,
}

/// Decodes `text`; `what` names it in the error.
pub fn parse(what: &str, text: &str, notation: Encoding) -> Result<Bytes, CommandError> {
    match notation {
        Encoding::Text => Ok(Bytes::copy_from_slice(text.as_bytes())),
        Encoding::Hex => parse_hex(text)
            .ok_or_else(|| CommandError::usage(format!("the {what} must be pairs of hexadecimal digits: {text}"))),
        Encoding::Base64 => import::decode_base64(text)
            .map(Bytes::from)
            .map_err(|error| CommandError::usage(format!("the {what} is not base64: {error}"))),
    }
}

/// Parses pairs of hex digits. Accepts a `0x` prefix and line breaks, which some tools print.
fn parse_hex(text: &str) -> Option<Bytes> {
    let text = text.trim();
    let text = text.strip_prefix("0x").unwrap_or(text);
    let digits: Option<Vec<u8>> = text
        .chars()
        .filter(|digit| !matches!(digit, '\r' | '\n'))
        .map(|digit| digit.to_digit(16).and_then(|value| u8::try_from(value).ok()))
        .collect();
    let digits = digits?;
    digits.len().is_multiple_of(2).then(|| digits.as_chunks().0.iter().map(|[high, low]| high << 4 | low).collect())
}

/// The bytes of a file, or of standard input for `-`.
pub fn read_value(path: &Path) -> Result<Bytes, CommandError> {
    let mut bytes = Vec::new();
    let read = if path == Path::new("-") {
        io::stdin().lock().take(VALUE_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)
    } else {
        fs::File::open(path).and_then(|file| file.take(VALUE_FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
    };
    read.map_err(|error| CommandError::file("read", path, &error))?;
    if bytes.len() as u64 > VALUE_FILE_BYTES_MAX {
        return Err(CommandError::new(
            Exit::Refused,
            format!("{} is larger than {} MiB", path.display(), VALUE_FILE_BYTES_MAX >> 20),
        )
        .next("keep large data in a blob store and store a reference to it instead"));
    }
    Ok(bytes.into())
}

/// Bytes as text for a table: unprintable parts are escaped, and the length is limited.
pub fn cell(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (length, character) in bytes.utf8_chunks().flat_map(escape_chunk).enumerate() {
        if length == CELL_CHARACTERS_MAX {
            text.push('…');
            break;
        }
        text.push(character);
    }
    text
}

/// Bytes as one whole line of text, with unprintable parts escaped.
pub fn escaped(bytes: &[u8]) -> String {
    bytes.utf8_chunks().flat_map(escape_chunk).collect()
}

/// A message that quotes an input, as one line of bounded length without control characters.
pub fn printable(message: &str) -> String {
    /// More than any message has by itself.
    const CHARACTERS_MAX: usize = 2_000;
    let (mut characters, mut text) = (message.chars(), String::new());
    for character in characters.by_ref().take(CHARACTERS_MAX) {
        match character.is_control() {
            true => text.extend(character.escape_debug()),
            false => text.push(character),
        }
    }
    text.extend(characters.next().map(|_| '…'));
    text
}

/// A stored value for a cell of a table. A counter, set or map is shown as its type and content.
pub fn value_cell(value: &Bytes) -> String {
    match import::readable::decode(value) {
        Some((kind, content)) => cell(format!("{kind} {content}").as_bytes()),
        None => cell(value),
    }
}

/// A key for a cell of a table, with its group if it has one.
pub fn key_cell(name: KeyName<'_>) -> String {
    match name.group {
        Some(group) => format!("{} (group {})", cell(name.key), cell(group)),
        None => cell(name.key),
    }
}

fn escape_chunk(chunk: std::str::Utf8Chunk<'_>) -> impl Iterator<Item = char> {
    let valid = chunk.valid().chars().flat_map(|character| {
        let plain = !character.is_control() && character != '\\';
        plain.then_some(character).into_iter().chain((!plain).then(|| character.escape_default()).into_iter().flatten())
    });
    let invalid = chunk.invalid().iter().flat_map(|byte| byte.escape_ascii()).map(char::from);
    valid.chain(invalid)
}

/// An argument as it is typed in a shell.
pub fn in_shell(argument: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || matches!(c, '.' | '_' | '-' | '/' | ':' | '+' | '=' | '@' | ',');
    match !argument.is_empty() && argument.chars().all(is_plain) {
        true => argument.to_owned(),
        false => format!("'{}'", argument.replace('\'', "'\\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::{Encoding, cell, parse};

    #[test]
    fn arguments_are_text_hex_or_base64() {
        assert_eq!(parse("key", "grüß", Encoding::Text).unwrap(), "grüß".as_bytes());
        assert_eq!(parse("key", "00fFa1", Encoding::Hex).unwrap(), [0u8, 255, 161].as_slice());
        assert_eq!(parse("key", "0x00ff\na1\n", Encoding::Hex).unwrap(), [0u8, 255, 161].as_slice());
        assert_eq!(parse("key", "AP+h", Encoding::Base64).unwrap(), [0u8, 255, 161].as_slice());
    }

    #[test]
    fn wrong_notation_is_a_usage_error() {
        assert!(parse("key", "abc", Encoding::Hex).is_err());
        assert!(parse("key", "0g", Encoding::Hex).is_err());
        assert!(parse("key", "é0", Encoding::Hex).is_err());
        assert!(parse("key", "A", Encoding::Base64).is_err());
    }

    #[test]
    fn cells_show_every_byte_and_end_somewhere() {
        assert_eq!(cell(b"plain"), "plain");
        assert_eq!(cell("ü".as_bytes()), "ü");
        assert_eq!(cell(b"a\n\\\xff\x00"), "a\\n\\\\\\xff\\u{0}");
        assert_eq!(cell(&[b'a'; 100]).chars().count(), 61);
    }
}
