//! Decodes the bytes of a file to UTF-8 text: decompresses gzip and zstd, and converts other encodings.

use std::{
    borrow::Cow,
    io::{self, BufReader, Cursor, Read},
};

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, ISO_8859_4, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1250, WINDOWS_1252, WINDOWS_1257};
use encoding_rs_rw::{DecodingReader, MalformedError};
use flate2::read::MultiGzDecoder;

use crate::Refusal;

pub(crate) const READ_BYTES: usize = 256 << 10;

/// The number of bytes needed to recognise compression and byte order marks.
const SIGNATURE_BYTES: usize = 16;

/// The number of non-ASCII bytes from which `chardetng` tells the Latin code pages apart.
const EVIDENCE_BYTES: usize = 16;

/// Accented letters in the code pages of DOS and the Macintosh, which `chardetng` would take for windows-1252.
const FOREIGN_LETTERS: &[u8] = b"\x82\x83\x84\x87\x88\x89\x8a\x8b\x8e\x95\x98\x9a\x9b\x9f";

/// The signs of windows-1252 that occur between letters: an ellipsis, apostrophes, dashes and the ligature "œ".
const WITHIN_WORDS: &[u8] = b"\x85\x91\x92\x96\x97\x9c";

pub(crate) type Stream = Box<dyn Read + Send>;

/// Returns the text of an input, and what was decoded, outermost first: "gzip", "UTF-16LE".
pub(crate) fn open(input: Stream, label: Option<&str>) -> Result<(Stream, Vec<String>), Refusal> {
    let named = label.map(named).transpose()?;
    let (mut head, mut input) = peek(input)?;
    let mut undone = Vec::new();
    if infer::archive::is_gz(&head) {
        undone.push("gzip".to_owned());
        (head, input) = peek(Box::new(MultiGzDecoder::new(input)))?;
    } else if infer::archive::is_zst(&head) {
        undone.push("zstd".to_owned());
        (head, input) = peek(Box::new(zstd::Decoder::new(input)?))?;
    }
    refuse_binary(&head)?;
    // A file that was saved as UTF-8 after the command was written stays what it is.
    let is_utf_8 = !head.is_ascii() && str::from_utf8(&head).err().is_none_or(|error| error.error_len().is_none());
    let (encoding, is_guess) = match unicode(&head).or(named.filter(|named| !is_utf_8 || !named.is_ascii_compatible()))
    {
        Some(encoding) if encoding != UTF_8 => (encoding, false),
        None if is_western(&head) => (WINDOWS_1252, true),
        // Not converted: the record that contains invalid UTF-8 reports it.
        _ => return Ok((input, undone)),
    };
    let advice = if is_guess { ", guessed from the content; use --encoding NAME to override" } else { "" };
    undone.push(format!("{}{advice}", encoding.name()));
    let input = BufReader::with_capacity(READ_BYTES, Unconverted { input, is_guess });
    Ok((Box::new(Converted { input: DecodingReader::new(input, encoding.new_decoder()), encoding }), undone))
}

/// The text of a small file without records, such as a configuration file, decoded by its byte order mark. The error is
/// the number of the first line that is not UTF-8.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, usize> {
    match unicode(bytes).unwrap_or(UTF_8).decode_with_bom_removal(bytes) {
        (text, false) => Ok(text),
        (_, true) => Err(1 + bytes.utf8_chunks().next().map_or(0, |chunk| chunk.valid().matches('\n').count())),
    }
}

/// Whether a file begins with bytes that UTF-8 and code pages do not use for text.
pub(crate) fn is_binary(head: &[u8]) -> bool {
    head.iter().take(512).any(|byte| *byte < b'\t')
}

/// Appends the bytes that are available at once. Returns `false` at the end of the input.
pub(crate) fn read_more(input: &mut Stream, head: &mut Vec<u8>) -> io::Result<bool> {
    let mut chunk = vec![0; READ_BYTES];
    let length = input.read(&mut chunk)?;
    head.extend_from_slice(&chunk[..length]);
    Ok(length > 0)
}

/// Returns the bytes that are available at once, and an input that still has them.
fn peek(mut input: Stream) -> io::Result<(Vec<u8>, Stream)> {
    let mut head = Vec::new();
    while head.len() < SIGNATURE_BYTES && read_more(&mut input, &mut head)? {}
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

fn named(label: &str) -> Result<&'static Encoding, Refusal> {
    Encoding::for_label(label.as_bytes()).ok_or_else(|| {
        Refusal::with(
            format!("unknown encoding `{label}`"),
            "use a name such as utf-8, utf-16le, windows-1252 (Western Europe), windows-1251 (Cyrillic), shift_jis, gb18030",
        )
    })
}

fn refuse_binary(head: &[u8]) -> Result<(), Refusal> {
    match infer::get(head) {
        _ if !is_binary(head) => Ok(()),
        _ if head.starts_with(b"REDIS") || head.starts_with(b"VALKEY") => Err(Refusal::with(
            "the input is a Redis snapshot (RDB), which is not supported",
            "serve it with `redis-server --bind 127.0.0.1 --port 6390 --save '' --dir DIRECTORY --dbfilename dump.rdb` \
             (or valkey-server), then run `quorate kv load redis://127.0.0.1:6390`",
        )),
        Some(kind) if unicode(head).is_none() => Err(Refusal::with(
            format!("the input is a .{} file, which is not supported", kind.extension()),
            "save an Excel sheet as \"CSV UTF-8\"; unpack or convert other files, and pipe them into `quorate kv load -`",
        )),
        _ => Ok(()),
    }
}

/// The encoding that a byte order mark declares, or that the zeros of two ASCII characters in UTF-16 show.
fn unicode(head: &[u8]) -> Option<&'static Encoding> {
    match head {
        [1..=127, 0, 1..=127, 0, ..] => Some(UTF_16LE),
        [0, 1..=127, 0, 1..=127, ..] => Some(UTF_16BE),
        _ => Encoding::for_bom(head).map(|(encoding, _)| encoding),
    }
}

/// Whether text reads the same in windows-1252, which Excel writes in Western Europe and America, as in its most likely
/// encoding. Guesses among the other code pages are not reliable enough to store data by them.
fn is_western(head: &[u8]) -> bool {
    let lacks_evidence = head.iter().all(|byte| byte.is_ascii() || FOREIGN_LETTERS.contains(byte));
    if lacks_evidence || has_utf_8(head) || is_binary(head) || head.windows(3).any(is_foreign) {
        return false;
    }
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(head, false);
    let (guess, western) = (detector.guess(None, Utf8Detection::Allow), WINDOWS_1252.decode(head).0);
    let is_same = guess.decode(head).0 == western;
    // The detector takes "£" for a Polish letter.
    if guess == WINDOWS_1250 && western.chars().all(|character| character.is_ascii() || !character.is_alphabetic()) {
        return true;
    }
    if head.iter().filter(|byte| !byte.is_ascii()).count() >= EVIDENCE_BYTES {
        return is_same;
    }
    // In a short text, it takes "ø", "ì" and "ï" for rarer Baltic and Czech letters, and some of those for Icelandic ones.
    let is_mistaken = [ISO_8859_4, WINDOWS_1257].contains(&guess) && !western.contains(['â', 'ç', 'î', 'û'])
        || guess == WINDOWS_1250 && western.contains('ï');
    (is_same || is_mistaken) && !western.contains(['ð', 'þ', 'ý'])
}

/// Whether the middle one of three bytes is a letter of another code page.
fn is_foreign(bytes: &[u8]) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_alphabetic() || byte >= 0xc0;
    match bytes[1] {
        0x81 | 0x8d | 0x8f | 0x90 | 0x9d => true,
        // An "é" of DOS or the Macintosh may end a word.
        0x82 | 0x8e if bytes[0].is_ascii_alphabetic() => true,
        byte @ 0x80..=0x9f => is_letter(bytes[0]) && is_letter(bytes[2]) && !WITHIN_WORDS.contains(&byte),
        _ => false,
    }
}

/// Whether text contains a non-ASCII character in UTF-8.
fn has_utf_8(text: &[u8]) -> bool {
    // In windows-1252, "ß" before a closing quote looks like one of these.
    let is_chance = |character: char| matches!(character, '\u{7c0}'..='\u{7ff}');
    let mut characters = text.utf8_chunks().flat_map(|chunk| chunk.valid().chars());
    characters.any(|character| !character.is_ascii() && !is_chance(character))
}

/// Fails where a guessed encoding turns out to be wrong.
struct Unconverted {
    input: Stream,
    is_guess: bool,
}

impl Read for Unconverted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        if self.is_guess && has_utf_8(&buffer[..length]) {
            return Err(io::Error::other("the text starts in windows-1252 and continues in UTF-8; convert one part"));
        }
        Ok(length)
    }
}

/// Names the remedy for text that is not in its encoding.
struct Converted {
    input: DecodingReader<BufReader<Unconverted>>,
    encoding: &'static Encoding,
}

impl Read for Converted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer).map_err(|error| match MalformedError::wrapped_in(&error) {
            Some(_) => io::Error::other(format!(
                "the text is not valid {} throughout; specify its encoding with --encoding",
                self.encoding.name()
            )),
            None => error,
        })
    }
}
