//! Redis replies, their encoding in RESP2 and RESP3, and the mapping from Quorate client errors to Redis errors.

use std::{borrow::Cow, fmt::Write};

use bytes::{BufMut, Bytes, BytesMut};

/// Maximum number of bytes of a command's argument that an error message quotes.
const QUOTED_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Status(Cow<'static, str>),
    Integer(i64),
    Bulk(Bytes),
    Null,
    /// The reply to an aborted `EXEC`, which differs from `Null` in RESP2.
    NullArray,
    Array(Vec<Self>),
    Map(Vec<(Self, Self)>),
    /// An error that Redis would also return, or a failure of the cluster. The text begins with the error code.
    Error(Cow<'static, str>),
    /// An error for a request that Redis would accept but the proxy does not support. Libraries hide these errors, so
    /// they are counted and logged.
    Refusal(Cow<'static, str>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

pub(crate) const OK: Reply = Reply::Status(Cow::Borrowed("OK"));
pub(crate) const QUEUED: Reply = Reply::Status(Cow::Borrowed("QUEUED"));
pub(crate) const WRONG_TYPE: Reply =
    Reply::Error(Cow::Borrowed("WRONGTYPE Operation against a key holding the wrong kind of value"));
pub(crate) const NOT_AN_INTEGER: Reply = Reply::Error(Cow::Borrowed("ERR value is not an integer or out of range"));
/// A syntax error. It counts as a refusal, because the input may be an option of a later Redis version.
pub(crate) const SYNTAX: Reply = Reply::Refusal(Cow::Borrowed("syntax error"));
pub(crate) const TOO_LARGE: Reply = Reply::Refusal(Cow::Borrowed("the reply would have more than 32 MiB"));

pub(crate) fn error(text: impl Into<Cow<'static, str>>) -> Reply {
    Reply::Error(text.into())
}

pub(crate) fn refusal(reason: impl Into<Cow<'static, str>>) -> Reply {
    Reply::Refusal(reason.into())
}

/// Returns a `TRYAGAIN` error. Clients retry after it, so it must mean that nothing was changed.
pub(crate) fn try_again(reason: &str) -> Reply {
    error(format!("TRYAGAIN {reason}"))
}

/// Returns an `INDOUBT` error, for a command that may have taken effect. Clients don't know this code, so they never
/// retry after it.
pub(crate) fn in_doubt(reason: &str) -> Reply {
    error(format!("INDOUBT the command may have taken effect, in whole or in part: {reason}"))
}

pub(crate) fn quoted(argument: &[u8]) -> String {
    format!("'{}'", argument[..argument.len().min(QUOTED_BYTES_MAX)].escape_ascii())
}

impl Reply {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::Bulk(text.into().into())
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::Integer(count as i64)
    }

    /// The text of an error, or nothing.
    pub(crate) fn message(&self) -> Cow<'_, str> {
        match self {
            Self::Error(text) => Cow::Borrowed(text),
            Self::Refusal(reason) => format!("ERR {reason}").into(),
            _ => "".into(),
        }
    }

    /// The cause of an error, without its code or its claim that nothing was changed, for use in another error.
    pub(crate) fn reason(&self) -> String {
        let message = self.message();
        let cause = message.split_once(' ').map_or("", |(_, rest)| rest);
        cause.split("; nothing was").next().unwrap_or(cause).to_owned()
    }

    /// Roughly the memory that it takes once it is [detached](Self::detach).
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Array(items) => items.iter().map(Self::memory_bytes).sum(),
                Self::Map(pairs) => pairs.iter().map(|(name, value)| name.memory_bytes() + value.memory_bytes()).sum(),
                _ => self.bytes(),
            }
    }

    /// Copies its strings, each of which may keep a whole hash or a node's response in memory.
    pub(crate) fn detach(&mut self) {
        match self {
            Self::Bulk(bytes) => *bytes = Bytes::copy_from_slice(bytes),
            Self::Array(items) => items.iter_mut().for_each(Self::detach),
            Self::Map(pairs) => pairs.iter_mut().flat_map(|(name, value)| [name, value]).for_each(Self::detach),
            _ => {}
        }
    }

    /// Roughly its encoded size.
    pub(crate) fn bytes(&self) -> usize {
        const HEAD_BYTES: usize = 8;
        HEAD_BYTES
            + match self {
                Self::Status(text) | Self::Error(text) | Self::Refusal(text) => text.len(),
                Self::Bulk(bytes) => bytes.len(),
                Self::Array(items) => items.iter().map(Self::bytes).sum(),
                Self::Map(pairs) => pairs.iter().map(|(name, value)| name.bytes() + value.bytes()).sum(),
                Self::Integer(_) | Self::Null | Self::NullArray => 0,
            }
    }

    pub(crate) fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        let mut line = |kind: u8, text: &str| {
            out.put_u8(kind);
            // A line break would end the reply, and the rest would pass for the next one.
            out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
            out.put_slice(b"\r\n");
        };
        match (self, protocol) {
            (Self::Status(text), _) => line(b'+', text),
            (Self::Error(_) | Self::Refusal(_), _) => line(b'-', &self.message()),
            (Self::Integer(number), _) => number_line(b':', *number, out),
            (Self::Null | Self::NullArray, Protocol::Resp3) => line(b'_', ""),
            (Self::Null, Protocol::Resp2) => line(b'$', "-1"),
            (Self::NullArray, Protocol::Resp2) => line(b'*', "-1"),
            (Self::Bulk(bytes), _) => {
                number_line(b'$', bytes.len() as i64, out);
                out.put_slice(bytes);
                out.put_slice(b"\r\n");
            }
            (Self::Array(items), _) => {
                number_line(b'*', items.len() as i64, out);
                items.iter().for_each(|item| item.encode(protocol, out));
            }
            (Self::Map(pairs), _) => {
                match protocol {
                    Protocol::Resp2 => number_line(b'*', 2 * pairs.len() as i64, out),
                    Protocol::Resp3 => number_line(b'%', pairs.len() as i64, out),
                }
                pairs.iter().flat_map(|(name, value)| [name, value]).for_each(|item| item.encode(protocol, out));
            }
        }
    }
}

fn number_line(kind: u8, number: i64, out: &mut BytesMut) {
    out.put_u8(kind);
    // The buffer grows, so this can't fail.
    _ = write!(out, "{number}\r\n");
}

impl From<bool> for Reply {
    fn from(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }
}

impl From<Option<Bytes>> for Reply {
    fn from(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }
}

impl From<quorate::Error> for Reply {
    fn from(failed: quorate::Error) -> Self {
        let message = failed.message();
        match failed.code() {
            _ if failed.maybe_applied() => in_doubt(message),
            "storage_full" => error(format!("OOM {message}")),
            "forbidden" => error(format!("NOPERM {message}")),
            "unauthenticated" => error(format!("NOAUTH Authentication required: {message}")),
            "too_large" | "invalid_request" | "unsupported" => refusal(message.to_owned()),
            _ if failed.retryable() => try_again(message),
            _ => error(format!("ERR {message}")),
        }
    }
}
