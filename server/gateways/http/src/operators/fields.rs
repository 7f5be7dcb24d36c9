//! Parses the JSON fields that several administrative requests share. Sizes and durations are written as on the command
//! line.

use std::{fmt::Display, time::Duration};

use admin::{format::parse_duration, limits::LimitChange};
use daemon::config::parse_bytes;
use serde::Deserialize;

use crate::problem::Problem;

/// The limits of a bucket or a user. An omitted limit is kept, and 0 removes one.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct LimitFields {
    operations_per_second: Option<u32>,
    bytes_per_second: Option<Size>,
    stored_bytes: Option<Size>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "expected a number of bytes, or a size such as \"10MB\"")]
pub(super) enum Size {
    Bytes(u64),
    Text(String),
}

impl LimitFields {
    pub(super) fn parse(self) -> Result<LimitChange, Problem> {
        Ok(LimitChange {
            operations: self.operations_per_second,
            bytes: size("bytes_per_second", self.bytes_per_second)?,
            stored_bytes: size("stored_bytes", self.stored_bytes)?,
        })
    }
}

pub(super) fn size(field: &str, size: Option<Size>) -> Result<Option<u64>, Problem> {
    let bytes = |size| match size {
        Size::Bytes(bytes) => Ok(bytes),
        Size::Text(text) => parse_bytes(&text).map_err(|why| invalid(field, why)),
    };
    size.map(bytes).transpose()
}

pub(super) fn duration(field: &str, text: Option<&str>) -> Result<Option<Duration>, Problem> {
    text.map(parse_duration).transpose().map_err(|why| invalid(field, why))
}

pub(super) fn retention_ms(feed: Option<&str>) -> Result<Option<u64>, Problem> {
    feed.map(admin::bucket::parse_retention).transpose().map_err(|why| invalid("feed", why))
}

pub(super) fn invalid(field: &str, why: impl Display) -> Problem {
    Problem::invalid(format!("{field}: {why}; nothing was done"))
}
