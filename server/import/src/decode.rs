//! Decodes the bytes of a file to UTF-8 text: decompresses gzip and zstd, follows and removes byte order marks, and
//! converts other encodings. A file without text gets an error that names its kind and says how to convert it.

use std::{
    borrow::Cow,
    io::{self, BufRead, BufReader, Cursor, Read},
};

use encoding_rs::{CoderResult, Decoder, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use flate2::bufread::MultiGzDecoder;

use crate::{Refusal, windows_1252};

const READ_BYTES: usize = 256 << 10;

/// The number of bytes needed to recognise a file type: no signature here is longer.
const SIGNATURE_BYTES: usize = 16;

const RDB_ADVICE: &str = "serve it with `redis-server --bind 127.0.0.1 --port 6390 --save '' --dir DIRECTORY \
    --dbfilename dump.rdb` (or valkey-server), then run `quorate kv load redis://127.0.0.1:6390`";

pub(crate) const REPLAY_ADVICE: &str =
    "replay it into an empty server with `redis-cli --pipe < FILE`, then run `quorate kv load redis://HOST:PORT`";

/// The magic bytes of binary file types, each with its name and advice on how to extract its records.
const SIGNATURES: [(&[u8], &str, &str); 15] = [
    (b"REDIS", "a Redis snapshot (RDB)", RDB_ADVICE),
    (b"VALKEY0", "a Valkey snapshot (RDB)", RDB_ADVICE),
    (b"*", "a Redis append-only file (AOF)", REPLAY_ADVICE),
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook", "unzip it, or save the sheet as \"CSV UTF-8\""),
    (b"\xd0\xcf\x11\xe0", "a legacy Excel workbook", "save the sheet as \"CSV UTF-8\""),
    (b"BZh", "compressed with bzip2", "bzcat FILE | quorate kv load -"),
    (b"\xfd7zXZ\0", "compressed with xz", "xzcat FILE | quorate kv load -"),
    (b"\x04\x22\x4d\x18", "compressed with lz4", "lz4cat FILE | quorate kv load -"),
    (b"7z\xbc\xaf\x27\x1c", "a 7z archive", "7z x -so FILE | quorate kv load -"),
    (
        b"SQLite format 3\0",
        "an SQLite database",
        "sqlite3 -json FILE 'select key, value from TABLE' | quorate kv load -",
    ),
    (b"PAR1", "a Parquet file", "duckdb -json -c \"select key, value from 'FILE'\" | quorate kv load -"),
    (b"Obj\x01", "an Avro file", "avro-tools tojson FILE | quorate kv load -"),
    (b"%PDF", "a PDF document", "use JSON lines, or a table with the columns key and value"),
    (b"\xff\xfe\0\0", "text in UTF-32", "iconv -f UTF-32 -t UTF-8 FILE | quorate kv load -"),
    (b"\0\0\xfe\xff", "text in UTF-32", "iconv -f UTF-32 -t UTF-8 FILE | quorate kv load -"),
];

pub(crate) struct Text {
    pub(crate) reader: Box<dyn Read + Send>,
    /// The encodings that were decoded, outermost first: "gzip", "UTF-16LE".
    pub(crate) undone: Vec<String>,
    /// A remark about how the input is read, for the user.
    pub(crate) remark: Option<String>,
    /// Length of the leading byte order marks, which belong to no record.
    pub(crate) mark_bytes: usize,
}

/// Recognises and decodes an input; `encoding` is the one that the user has named.
pub(crate) fn open(input: Box<dyn Read + Send>, encoding: Option<&str>) -> Result<Text, Refusal> {
    let encoding = encoding.map(named).transpose()?;
    let (mut head, mut input) = peek(input)?;
    let mut undone = Vec::new();
    if head.starts_with(b"\x1f\x8b") {
        undone.push("gzip".to_owned());
        (head, input) = peek(Box::new(MultiGzDecoder::new(BufReader::with_capacity(READ_BYTES, input))))?;
    } else if is_zstd(&head) {
        undone.push("zstd".to_owned());
        (head, input) = peek(Box::new(zstd::Decoder::with_buffer(BufReader::with_capacity(READ_BYTES, input))?))?;
    }
    refuse_binary(&head[..head.len().min(SIGNATURE_BYTES)])?;
    let (marked, mark_bytes) = Encoding::for_bom(&head).map_or((None, 0), |(encoding, bytes)| (Some(encoding), bytes));
    let mut remark = None;
    if let (None, Some(named)) = (marked, encoding)
        && named != UTF_8
        && named.is_ascii_compatible()
        && !head.is_ascii()
        && is_utf_8(&head)
    {
        // The file was probably saved in UTF-8 since the command was written: no text in a code page looks like this.
        remark = Some(format!("UTF-8 (detected), not {}", named.name()));
    }
    let named = encoding.filter(|_| remark.is_none());
    let is_guess = marked.or(encoding).is_none() && !is_utf_8(&head) && windows_1252::is_western(&head);
    let guess = is_guess.then_some(WINDOWS_1252);
    let encoding = marked.or(named).or(guess).or_else(|| utf_16_without_mark(&head)).unwrap_or(UTF_8);
    if encoding == UTF_8 {
        // Not converted: the record that contains invalid UTF-8 reports it.
        return Ok(Text { reader: input, undone, remark, mark_bytes: marks_bytes(&head) });
    }
    undone.push(encoding.name().to_owned());
    if is_guess {
        remark = Some("guessed from the content; use --encoding NAME to override".into());
    }
    let mut input = BufReader::with_capacity(READ_BYTES, input);
    skip(&mut input, mark_bytes as u64)?;
    let decoder = encoding.new_decoder_without_bom_handling();
    // Tools that convert a text with a byte order mark often add another one.
    let transcoder = Transcoder { input, decoder, is_guess, out: Vec::new(), at: 0, is_over: false };
    let (head, reader) = peek(Box::new(transcoder))?;
    Ok(Text { reader, undone, remark, mark_bytes: marks_bytes(&head) })
}

/// Whether the beginning of a text is UTF-8; its last character may have been cut.
fn is_utf_8(head: &[u8]) -> bool {
    std::str::from_utf8(head).map_or_else(|error| error.error_len().is_none(), |_| true)
}

/// The length of the byte order marks at the beginning of a text in UTF-8.
fn marks_bytes(mut head: &[u8]) -> usize {
    let length = head.len();
    while let Some(rest) = head.strip_prefix("\u{feff}".as_bytes()) {
        head = rest;
    }
    length - head.len()
}

/// The text of a small file without records, such as a configuration file, decoded by its byte order mark. The error is
/// the number of the first line that is not UTF-8.
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, usize> {
    let (encoding, mark_bytes) =
        Encoding::for_bom(bytes).unwrap_or_else(|| (utf_16_without_mark(bytes).unwrap_or(UTF_8), 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark_bytes..]);
    text.ok_or_else(|| {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        1 + valid.matches('\n').count()
    })
}

pub(crate) fn skip(input: &mut impl Read, bytes: u64) -> io::Result<()> {
    let skipped = io::copy(&mut input.take(bytes), &mut io::sink())?;
    if skipped < bytes { Err(io::Error::other("the file is shorter than when it was last read")) } else { Ok(()) }
}

/// The first bytes, and an input that still has them: as many as are available at once, but enough to recognise a kind
/// of file.
fn peek(mut input: Box<dyn Read + Send>) -> io::Result<(Vec<u8>, Box<dyn Read + Send>)> {
    let mut head = vec![0; READ_BYTES];
    let mut length = 0;
    while length < SIGNATURE_BYTES {
        match input.read(&mut head[length..]) {
            Ok(0) => break,
            Ok(read) => length += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    head.truncate(length);
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

fn named(name: &str) -> Result<&'static Encoding, Refusal> {
    Encoding::for_label(name.as_bytes()).ok_or_else(|| {
        Refusal::with(
            format!("unknown encoding `{name}`"),
            "use a name such as utf-8, utf-16le, windows-1252 (Western Europe), windows-1251 (Cyrillic), shift_jis, gb18030",
        )
    })
}

fn refuse_binary(head: &[u8]) -> Result<(), Refusal> {
    let is_aof =
        |signature: &[u8]| signature != b"*" || head.get(1).is_some_and(u8::is_ascii_digit) && head.contains(&b'$');
    let known = SIGNATURES.iter().find(|(signature, ..)| head.starts_with(signature) && is_aof(signature));
    known.map_or(Ok(()), |(_, what, next)| {
        Err(Refusal::with(format!("the input is {what}, which is not supported"), *next))
    })
}

/// Text that begins with two ASCII characters of two bytes each: no other encoding has such zeros.
fn utf_16_without_mark(head: &[u8]) -> Option<&'static Encoding> {
    match head {
        [a, 0, b, 0, ..] if *a != 0 && *b != 0 => Some(UTF_16LE),
        [0, a, 0, b, ..] if *a != 0 && *b != 0 => Some(UTF_16BE),
        _ => None,
    }
}

/// Reads another encoding as UTF-8.
struct Transcoder<R> {
    input: BufReader<R>,
    decoder: Decoder,
    /// The user has not named the encoding.
    is_guess: bool,
    out: Vec<u8>,
    at: usize,
    is_over: bool,
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.at == self.out.len() && !self.is_over {
            let chunk = self.input.fill_buf()?;
            self.is_over = chunk.is_empty();
            if self.is_guess && windows_1252::has_utf_8(chunk) {
                return Err(io::Error::other(
                    "the text starts in windows-1252 and continues in UTF-8; convert one part, or set a single \
                     encoding with --encoding",
                ));
            }
            let needed = self.decoder.max_utf8_buffer_length(chunk.len()).unwrap_or(chunk.len() * 4 + 16);
            self.out.resize(needed, 0);
            let (result, read, written, damaged) = self.decoder.decode_to_utf8(chunk, &mut self.out, self.is_over);
            debug_assert_eq!(result, CoderResult::InputEmpty);
            self.input.consume(read);
            self.out.truncate(written);
            self.at = 0;
            if damaged {
                let name = self.decoder.encoding().name();
                return Err(io::Error::other(format!(
                    "the text is not valid {name} throughout; specify its encoding with --encoding"
                )));
            }
        }
        let length = buffer.len().min(self.out.len() - self.at);
        buffer[..length].copy_from_slice(&self.out[self.at..self.at + length]);
        self.at += length;
        Ok(length)
    }
}

/// Whether a frame of zstd begins here, or a skippable one, as parallel compressors write them.
fn is_zstd(head: &[u8]) -> bool {
    head.starts_with(b"\x28\xb5\x2f\xfd") || head.len() >= 4 && head[0] & 0xf0 == 0x50 && head[1..4] == *b"\x2a\x4d\x18"
}
