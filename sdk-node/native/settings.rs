//! Converts the connection options that TypeScript passes into a `Builder` for the Rust client.

use std::{collections::HashMap, time::Duration};

use napi_derive::napi;
use quorate::{Builder, Client};

use crate::request::{ATOMIC, EACH_QUORUM, LEVELS};

/// The default client name, which appears in the nodes' logs.
const NAME: &str = concat!("quorate-node/", env!("CARGO_PKG_VERSION"));

include!("generated/options.rs");

impl ConnectOptions {
    pub(crate) fn into_builder(self) -> Builder {
        let builder = match &self.environment {
            Some(variables) => Builder::from_variables(|name| variables.get(name).cloned()),
            None => Client::builder().endpoints(&self.endpoints),
        };
        apply(builder.name(NAME), self)
    }
}

/// Sets the client's default consistency level from its number in the request encoding.
fn client_at_level(builder: Builder, level: u32) -> Builder {
    match u8::try_from(level) {
        Ok(ATOMIC) => builder.atomic(),
        Ok(EACH_QUORUM) => builder.each_quorum(),
        Ok(level @ 1..ATOMIC) => builder.level(LEVELS[usize::from(level) - 1]),
        _ => builder,
    }
}

/// Converts milliseconds into a duration, and 0 into `None`. A value too large for a `Duration` saturates.
pub(crate) fn milliseconds(milliseconds: f64) -> Option<Duration> {
    (milliseconds > 0.0).then(|| Duration::try_from_secs_f64(milliseconds / 1e3).unwrap_or(Duration::MAX))
}

/// Converts an empty string into `None`.
fn text(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// Converts a count of 0 into `None`.
fn count(count: u32) -> Option<u32> {
    (count > 0).then_some(count)
}

fn size(size: u32) -> Option<usize> {
    count(size).map(|size| size as usize)
}
