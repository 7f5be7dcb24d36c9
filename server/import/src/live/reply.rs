//! Parses Redis replies in RESP2, with a size limit. The `redis` crate's parser would buffer a string of any size, and
//! Redis allows 512 MB.

use std::io::{self, BufRead, ErrorKind, Read};

use bytes::Bytes;
use redis::{FromRedisValue, Value};

use crate::VALUE_BYTES_MAX;

/// Sentinel for a string that is too large for any Quorate cluster. It is unambiguous, because RESP2 has no booleans.
const OVERSIZED: Value = Value::Boolean(false);

/// Limits on line length and nesting depth, far above what status lines, errors and `CLUSTER SLOTS` need.
const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 8;

pub(super) fn read(input: &mut impl BufRead) -> io::Result<Value> {
    read_at(input, 0)
}

pub(super) fn parse<T: FromRedisValue>(reply: Value) -> io::Result<T> {
    match reply {
        Value::ServerError(error) => Err(io::Error::other(match error.code() {
            "MOVED" | "ASK" => "hash slots are moving; wait until resharding or failover has ended".to_owned(),
            code => format!("{code} {}", error.details().unwrap_or_default()),
        })),
        reply => T::from_redis_value(reply).map_err(io::Error::other),
    }
}

/// Returns the bytes of a string reply, or `None` if it is oversized.
pub(super) fn string(reply: Value) -> io::Result<Option<Bytes>> {
    match reply {
        Value::BulkString(bytes) => Ok(Some(bytes.into())),
        reply if reply == OVERSIZED => Ok(None),
        reply => parse::<Vec<u8>>(reply).map(|bytes| Some(bytes.into())),
    }
}

pub(super) fn error_code(reply: &Value) -> Option<&str> {
    if let Value::ServerError(error) = reply { Some(error.code()) } else { None }
}

fn read_at(input: &mut impl BufRead, depth: usize) -> io::Result<Value> {
    let foreign = || io::Error::new(ErrorKind::InvalidData, "the reply is not in the Redis protocol");
    let mut line = Vec::new();
    if input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? < LINE_BYTES_MAX as usize && !line.ends_with(b"\n") {
        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"));
    }
    let (kind, text) = line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first).ok_or_else(foreign)?;
    let length = || str::from_utf8(text).ok().and_then(|text| text.parse::<u64>().ok()).ok_or_else(foreign);
    match kind {
        b'+' | b'-' | b':' => redis::parse_redis_value(&line).map_err(|_| foreign()),
        b'$' | b'*' if text == b"-1" => Ok(Value::Nil),
        b'$' => {
            let length = length()?;
            let value = if length > VALUE_BYTES_MAX as u64 {
                io::copy(&mut input.take(length), &mut io::sink())?;
                OVERSIZED
            } else {
                let mut bytes = vec![0; length as usize];
                input.read_exact(&mut bytes)?;
                Value::BulkString(bytes)
            };
            input.read_exact(&mut [0; b"\r\n".len()]).map(|()| value)
        }
        b'*' if depth < DEPTH_MAX => {
            (0..length()?).map(|_| read_at(input, depth + 1)).collect::<io::Result<_>>().map(Value::Array)
        }
        _ => Err(foreign()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, BufReader, ErrorKind, Read};

    use redis::Value;

    use super::{OVERSIZED, VALUE_BYTES_MAX, read};

    #[test]
    fn a_string_past_the_limit_is_skipped() {
        for (length, is_kept) in [(VALUE_BYTES_MAX, true), (VALUE_BYTES_MAX + 1, false)] {
            let head = format!("*2\r\n${length}\r\n");
            let bytes = head.as_bytes().chain(io::repeat(b'x').take(length as u64)).chain(&b"\r\n:7\r\n"[..]);
            let Value::Array(parts) = read(&mut BufReader::new(bytes)).unwrap() else { panic!("no array") };
            assert_eq!((parts[0] != OVERSIZED, &parts[1]), (is_kept, &Value::Int(7)));
        }
    }

    #[test]
    fn a_cut_reply_differs_from_a_foreign_one() {
        let kind = |text: &str| read(&mut text.as_bytes()).unwrap_err().kind();
        assert_eq!(["", "+OK", "$5\r\nab", "*9999999999\r\n:1\r\n"].map(kind), [ErrorKind::UnexpectedEof; 4]);
        let (deep, long) = ("*1\r\n".repeat(100_000), "+".repeat(1 << 20));
        assert_eq!(["HTTP/1.1 400\r\n", "$x\r\n", &deep, &long].map(kind), [ErrorKind::InvalidData; 4]);
    }
}
