//! Parses Redis requests: arrays of strings, or inline commands. Unlike general RESP parsers, it checks lengths before
//! it allocates anything.

use std::mem;

use bytes::{Buf, Bytes, BytesMut};

/// Maximum length of an inline command, as in Redis, and of a RESP length line.
const INLINE_BYTES_MAX: usize = 64 << 10;
const HEAD_BYTES_MAX: usize = 24;

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 32;

/// The memory overhead per argument.
pub(crate) const ARGUMENT_BYTES: usize = size_of::<Bytes>();

/// Keeps the complete arguments of an incomplete request, so that no byte is parsed twice.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    arguments: Vec<Bytes>,
    missing: usize,
    bytes: usize,
    skip: Option<Skip>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// There is at least one.
    pub(crate) arguments: Vec<Bytes>,
    /// Whether it was [skipped](Parser::skip). It then has its name, and an empty argument in place of the others.
    pub(crate) is_skipped: bool,
}

/// What must be dropped next of a request that is skipped.
#[derive(Clone, Copy, Debug)]
enum Skip {
    /// The rest of an inline command.
    Line,
    /// The rest of an argument, after which the missing ones follow.
    Bytes(usize),
}

/// A protocol error. The start of the next request is then unknown, so the connection must be closed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) &'static str);

impl Parser {
    /// The memory that an incomplete request holds.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it has taken a part of a request.
    pub(crate) fn has_begun(&self) -> bool {
        self.missing > 0 || self.skip.is_some()
    }

    /// Drops the incomplete request that [`Self::next`] has just left in `input`, and later the rest of it.
    pub(crate) fn skip(&mut self, input: &mut BytesMut) {
        let is_inline = !self.has_begun();
        let name = match is_inline {
            true => input[..].split(|byte| is_space(*byte)).find(|word| !word.is_empty()),
            false => self.arguments.first().map(|name| &name[..]),
        };
        let name = Bytes::copy_from_slice(name.filter(|name| name.len() <= NAME_BYTES_MAX).unwrap_or_default());
        (self.arguments, self.bytes) = (vec![name, Bytes::new()], 0);
        self.skip.get_or_insert(if is_inline { Skip::Line } else { Skip::Bytes(0) });
        // This can neither fail nor finish, because all of the input has been checked.
        drop(self.skip_on(input));
    }

    /// Takes the next request from the front of `input`.
    pub(crate) fn next(&mut self, input: &mut BytesMut, bytes_max: usize) -> Result<Option<Request>, Malformed> {
        let is_skipped = self.skip.is_some();
        let arguments = match is_skipped {
            true => self.skip_on(input)?.then(|| mem::take(self).arguments),
            false => self.parse(input, bytes_max)?,
        };
        Ok(arguments.map(|arguments| Request { arguments, is_skipped }))
    }

    /// Returns whether the request has ended.
    fn skip_on(&mut self, input: &mut BytesMut) -> Result<bool, Malformed> {
        while let Some(Skip::Bytes(left)) = &mut self.skip {
            let dropped = input.len().min(*left);
            input.advance(dropped);
            *left -= dropped;
            if *left > 0 || self.missing == 0 {
                return Ok(*left == 0);
            }
            let Some((start, length)) = argument_head(input)? else { return Ok(false) };
            (*left, self.missing) = (length.saturating_add(start + 2), self.missing - 1);
        }
        let end = input.iter().position(|byte| *byte == b'\n');
        input.advance(end.map_or(input.len(), |end| end + 1));
        Ok(end.is_some())
    }

    fn parse(&mut self, input: &mut BytesMut, bytes_max: usize) -> Result<Option<Vec<Bytes>>, Malformed> {
        let too_large = Err(Malformed("the request is too large"));
        while self.missing == 0 {
            let is_array = input.first() == Some(&b'*');
            let line_bytes_max = if is_array { HEAD_BYTES_MAX } else { INLINE_BYTES_MAX.min(bytes_max) };
            let Some(line) = line(input, line_bytes_max)? else { return Ok(None) };
            let (end, mut words) = (line.len(), Vec::new());
            match is_array {
                true if line.starts_with(b"*-1\r") => {}
                true => self.missing = length(line)?,
                false => words = inline(line)?,
            }
            input.advance(end);
            if !words.is_empty() {
                return Ok(Some(words));
            }
        }
        if self.missing > bytes_max / ARGUMENT_BYTES {
            return too_large;
        }
        while self.missing > 0 {
            let Some((start, length)) = argument_head(input)? else { return Ok(None) };
            if length.saturating_add(self.bytes + ARGUMENT_BYTES) > bytes_max {
                return too_large;
            }
            let Some(rest) = input.get(start..start + length + 2) else { return Ok(None) };
            let argument = rest.strip_suffix(b"\r\n").ok_or(Malformed("a string is longer than its length"))?;
            // A copy, so that a queued command does not hold the whole buffer.
            self.arguments.push(Bytes::copy_from_slice(argument));
            (self.missing, self.bytes) = (self.missing - 1, self.bytes + length + ARGUMENT_BYTES);
            input.advance(start + length + 2);
        }
        Ok(Some(mem::take(self).arguments))
    }
}

/// The start and the length of the next argument, if its first line is complete.
fn argument_head(input: &[u8]) -> Result<Option<(usize, usize)>, Malformed> {
    match line(input, HEAD_BYTES_MAX)? {
        None => Ok(None),
        Some(head @ [b'$', ..]) => Ok(Some((head.len(), length(head)?))),
        Some(_) => Err(Malformed("expected '$'")),
    }
}

/// The first line with its line feed, if it is complete.
fn line(input: &[u8], bytes_max: usize) -> Result<Option<&[u8]>, Malformed> {
    match input.iter().take(bytes_max).position(|byte| *byte == b'\n') {
        None if input.len() >= bytes_max => Err(Malformed("a line is too long")),
        end => Ok(end.map(|end| &input[..=end])),
    }
}

fn length(line: &[u8]) -> Result<usize, Malformed> {
    let digits = line[1..].strip_suffix(b"\r\n").and_then(|digits| str::from_utf8(digits).ok());
    digits.and_then(|digits| digits.parse().ok()).ok_or(Malformed("invalid length"))
}

/// Splits a line into words, with Redis's rules for quotes.
fn inline(mut line: &[u8]) -> Result<Vec<Bytes>, Malformed> {
    if line.contains(&0) {
        return Err(Malformed("an inline command has a NUL byte; write it as \\x00 within double quotes"));
    }
    let mut words = Vec::new();
    while let Some(start) = line.iter().position(|byte| !is_space(*byte)) {
        line = &line[start..];
        let bare = line.iter().take_while(|byte| !b" \t\r\n\"'".contains(byte)).count();
        let mut word = line[..bare].to_vec();
        line = match &line[bare..] {
            [quote @ (b'"' | b'\''), rest @ ..] => unquote(*quote, rest, &mut word)?,
            rest => rest,
        };
        words.push(Bytes::from(word));
    }
    // A web page can make a browser post commands to a port on loopback.
    if words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")) {
        return Err(Malformed("this port does not serve HTTP"));
    }
    Ok(words)
}

/// Appends the text up to the closing quote, which must end the word, and returns the rest.
fn unquote<'a>(quote: u8, mut text: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], Malformed> {
    let unbalanced = Malformed("unbalanced quotes in request");
    let hex = |digit: &u8| char::from(*digit).to_digit(16).map(|value| value as u8);
    loop {
        let (byte, length) = match (quote, text) {
            (b'"', [b'\\', b'x', high, low, ..]) => {
                hex(high).zip(hex(low)).map_or((b'x', 2), |(high, low)| (high * 16 + low, 4))
            }
            (b'"', [b'\\', escaped, ..]) => (unescape(*escaped), 2),
            (b'\'', [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [first, rest @ ..]) if *first == quote => {
                return if rest.first().is_none_or(|next| is_space(*next)) { Ok(rest) } else { Err(unbalanced) };
            }
            (_, [first, ..]) => (*first, 1),
            (_, []) => return Err(unbalanced),
        };
        word.push(byte);
        text = &text[length..];
    }
}

fn unescape(letter: u8) -> u8 {
    match letter {
        b'a' => 0x07,
        b'b' => 0x08,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    }
}

/// C's `isspace`, which includes the vertical tab.
pub(crate) fn is_space(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use proptest::{collection::vec, prelude::any, proptest, sample::select};

    use super::{ARGUMENT_BYTES, Malformed, Parser};
    use crate::reply::{Protocol, Reply};

    const BYTES_MAX: usize = 1_000;

    fn parse(bytes: &[u8], chunk_bytes: usize) -> Result<Vec<Vec<Bytes>>, Malformed> {
        let (mut parser, mut input, mut requests) = (Parser::default(), BytesMut::new(), Vec::new());
        for chunk in bytes.chunks(chunk_bytes) {
            input.extend_from_slice(chunk);
            while let Some(request) = parser.next(&mut input, BYTES_MAX)? {
                assert!(!request.arguments.is_empty());
                requests.push(request.arguments);
            }
            assert!(parser.bytes() + input.len() <= BYTES_MAX);
        }
        Ok(requests)
    }

    #[test]
    fn a_request_past_the_limit_is_refused_before_it_has_arrived() {
        let head = |length: usize| format!("*1\r\n${length}\r\n");
        assert_eq!(parse(head(BYTES_MAX - ARGUMENT_BYTES).as_bytes(), 99), Ok(Vec::new()));
        let too_long = "x".repeat(BYTES_MAX);
        for text in
            [&head(BYTES_MAX - ARGUMENT_BYTES + 1), &head(usize::MAX), "*32\r\n", &too_long, "POST / HTTP/1.1\r\n"]
        {
            assert!(parse(text.as_bytes(), 99).is_err(), "{text}");
        }
    }

    #[test]
    fn a_request_can_be_skipped_from_any_byte_after_its_name() {
        for (start, rest) in [("*3\r\n$3\r\nSET\r\n", "$1\r\nk\r\n$7\r\nDEL k\r\n\r\n"), (" SET ", "k v\r\n")] {
            for (cut, chunk_bytes) in (0..rest.len()).flat_map(|cut| [(cut, 1), (cut, 99)]) {
                let (mut parser, mut input) = (Parser::default(), BytesMut::from(&*[start, &rest[..cut]].concat()));
                assert_eq!(parser.next(&mut input, BYTES_MAX), Ok(None));
                parser.skip(&mut input);
                assert!(parser.bytes() + input.len() < 4);
                let mut requests = Vec::new();
                for chunk in [&rest[cut..], "PING\r\n"].concat().as_bytes().chunks(chunk_bytes) {
                    input.extend_from_slice(chunk);
                    while let Some(request) = parser.next(&mut input, BYTES_MAX).unwrap() {
                        requests.push((request.arguments[0].clone(), request.is_skipped));
                    }
                }
                assert_eq!(requests, [("SET".into(), true), ("PING".into(), false)]);
            }
        }
    }

    #[test]
    fn inline_commands_and_empty_requests_are_accepted() {
        assert_eq!(parse(b"\r\n*0\r\n*-1\r\nGET  a\nPING\r\n", 3).unwrap(), [&["GET", "a"][..], &["PING"]]);
    }

    #[test]
    fn inline_commands_have_the_quotes_of_redis() {
        let line = br#"SET "a b" 'c\'\n"' "" x"\x41\xZ\n\"\\" "#;
        assert_eq!(parse(&[&line[..], b"\r\n"].concat(), 3).unwrap(), [["SET", "a b", "c'\\n\"", "", "xAxZ\n\"\\"]]);
        for line in ["GET \"a\r\n", "GET 'a'b\r\n", "GET it's\n", "GET \"a\\\"\n", "GET a\0b\n"] {
            assert!(parse(line.as_bytes(), 99).is_err(), "{line}");
        }
    }

    proptest! {
        #[test]
        fn requests_survive_any_fragmentation(requests in vec(vec(vec(any::<u8>(), 0..20), 1..5), 1..5), chunk in 1..40_usize) {
            let mut bytes = BytesMut::new();
            for request in &requests {
                let arguments = request.iter().map(|argument| Reply::Bulk(argument.clone().into()));
                Reply::Array(arguments.collect()).encode(Protocol::Resp2, &mut bytes);
            }
            assert_eq!(parse(&bytes, chunk).unwrap(), requests);
        }

        #[test]
        fn any_input_has_one_result_in_bounded_memory(
            parts in vec(select(&["*", "$", "\r\n", "\r", "\n", "0", "1", "2", "-", "9999999999", "a", " ", "\"", "'", "\\", "*1\r\n", "$1\r\n"]), 0..40),
        ) {
            let bytes = parts.concat().into_bytes();
            assert_eq!(parse(&bytes, 1), parse(&bytes, 999));
        }
    }
}
