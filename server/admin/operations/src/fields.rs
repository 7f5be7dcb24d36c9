//! Parses the JSON fields that the lines of a batch and the actions of a transaction have in common. An error names its
//! field, and the caller adds where that is.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dynamo::{hlc, operation::TTL_IS_CLOCK_FROM};
use quorate::{Context, Error};

use crate::format;

/// Bytes that are given as text in `field`, or as base64 in `field_base64`.
pub fn bytes(field: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("{field} and {field}_base64 are mutually exclusive")),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => match import::decode_base64(&base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(format!("{field}_base64: {error}")),
        },
        (None, None) => Ok(None),
    }
}

/// A context, which may be given as an entity tag.
pub fn context(text: Option<&str>) -> Result<Option<Context>, String> {
    text.map(|text| context_text(text).parse()).transpose().map_err(|error: Error| error.message().to_owned())
}

/// Extracts the context from an entity tag; a bare context is also accepted.
pub fn context_text(tag: &str) -> &str {
    let text = tag.trim().trim_start_matches("W/").trim_matches('"');
    text.split_once('.')
        .filter(|(context, count)| !context.is_empty() && count.parse::<u16>().is_ok())
        .map_or(text, |it| it.0)
}

/// `ttl` or `expires_at` in the form that operations have, which is 0 without either.
pub fn ttl_or_expiry(ttl: Option<&str>, expires_at: Option<&str>) -> Result<u64, String> {
    let ttl = ttl.map(format::parse_ttl).transpose().map_err(|error| format!("ttl: {error}"))?;
    match expires_at.map(format::parse_time).transpose().map_err(|error| format!("expires_at: {error}"))? {
        Some(_) if ttl.is_some() => Err("a write cannot have both ttl and expires_at".to_owned()),
        Some(time) => Ok(expiry(time)),
        None => Ok(ttl_ms(ttl)),
    }
}

/// A TTL in the form that operations have.
pub fn ttl_ms(ttl: Option<Duration>) -> u64 {
    ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).clamp(1, TTL_IS_CLOCK_FROM - 1))
}

/// An absolute expiry in that form. Earlier times than it can express are in the past all the same.
pub fn expiry(time: SystemTime) -> u64 {
    let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    hlc::clock_of(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)).max(TTL_IS_CLOCK_FROM)
}
