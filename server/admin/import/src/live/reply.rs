//! Interprets the replies of Redis. Errors are told apart by their codes.

use std::io::{self, ErrorKind};

use redis::{FromRedisValue, Value};

/// Stands for a reply that was too large to read. It is unambiguous, because RESP2 has no booleans.
pub(super) const OVERSIZED: Value = Value::Boolean(false);

pub(super) fn parse<T: FromRedisValue>(reply: Value) -> io::Result<T> {
    match reply {
        Value::ServerError(error) => Err(io::Error::other(match error.code() {
            "MOVED" | "ASK" => "hash slots are moving; wait until resharding or failover has ended".to_owned(),
            code => format!("{code} {}", error.details().unwrap_or_default()),
        })),
        reply if reply == OVERSIZED => Err(io::Error::other("a key or a reply has more than 16 MiB")),
        reply => T::from_redis_value(reply).map_err(io::Error::other),
    }
}

pub(super) fn error_code(reply: &Value) -> Option<&str> {
    if let Value::ServerError(error) = reply { Some(error.code()) } else { None }
}

/// Many errors share the code `ERR`. Their first words are the server's own; a user's text can only follow.
pub(super) fn is_generic_error(reply: &Value, start: &str) -> bool {
    matches!(reply, Value::ServerError(it) if it.code() == "ERR" && it.details().is_some_and(|it| it.starts_with(start)))
}

/// Fails if the server turns the connection away, whatever the command was.
pub(super) fn check_admission(reply: &Value) -> io::Result<()> {
    let (kind, message) = match error_code(reply) {
        Some("NOAUTH") => (ErrorKind::PermissionDenied, "the server requires a password (NOAUTH)"),
        Some("WRONGPASS") => (ErrorKind::PermissionDenied, "the user or the password is wrong (WRONGPASS)"),
        Some("DENIED") => {
            (ErrorKind::Other, "the server is in protected mode, and accepts only local clients (DENIED)")
        }
        _ if is_generic_error(reply, "max number of clients") => {
            (ErrorKind::QuotaExceeded, "the server is full: max number of clients reached")
        }
        _ => return Ok(()),
    };
    Err(io::Error::new(kind, message))
}

/// Fails with the server's reason for refusing `AUTH`, without the arguments that it may quote.
pub(super) fn check_login(reply: &Value, password: &str) -> io::Result<()> {
    let Value::ServerError(error) = reply else { return Ok(()) };
    let reason = error.details().and_then(|text| text.split(['\'', '`', '"']).next()).unwrap_or_default();
    let words: Vec<&str> = reason.split_whitespace().filter(|word| *word != password).collect();
    Err(io::Error::other(format!("the server refused AUTH: {} {}", error.code(), words.join(" "))))
}
