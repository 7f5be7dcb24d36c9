//! `quorate kv touch` and `kv expire`: change when a key expires, and keep its value.

use std::time::Duration;

use clap::Args;
use dynamo::operation::{Address, Consistency};
use serde_json::json;

use super::KeyArguments;
use crate::{
    arguments::{self, Cluster},
    client::{self, Key},
    encoding::key_cell,
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Extend the TTL of a key without rewriting its value.
#[derive(Debug, Args)]
#[command(after_help = "A touch never shortens a TTL, and never gives one to a value that has none; use `quorate kv \
    expire` for that. It needs a majority of the key's owners. The exit code is 3 if the key has no value.

Example:
  quorate kv touch session --ttl 30m")]
pub struct Touch {
    #[command(flatten)]
    key: KeyArguments,

    /// Keep the key for at least this long from now, such as 10s, 12h or 7d.
    #[arg(long, value_name = "TIME", value_parser = arguments::ttl)]
    ttl: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

/// Set, shorten or remove the TTL of a key.
#[derive(Debug, Args)]
#[command(after_help = "Setting or shortening a TTL writes the value again. \
    It needs a majority of the key's owners. The exit code is 3 if the key has no value.

Examples:
  quorate kv expire code --ttl 1m
  quorate kv expire code --never")]
pub struct Expire {
    #[command(flatten)]
    key: KeyArguments,

    /// Expire the key this long from now, such as 10s, 12h or 7d.
    #[arg(long, value_name = "TIME", value_parser = arguments::ttl, required_unless_present = "never")]
    ttl: Option<Duration>,

    /// Remove the TTL.
    #[arg(long, conflicts_with = "ttl")]
    never: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Touch {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let address = self.key.address()?;
        let is_found = client::with_connection(&self.cluster, async |connection| {
            let bucket = connection.bucket(Key::from(&address), Consistency::default());
            Ok(bucket.touch(address.key.clone(), self.ttl).await?)
        })?;
        report(self.cluster.output, &address, is_found, "touched")
    }
}

impl Expire {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let address = self.key.address()?;
        let is_found = client::with_connection(&self.cluster, async |connection| {
            let bucket = connection.bucket(Key::from(&address), Consistency::default());
            Ok(bucket.expire(address.key.clone(), self.ttl).await?)
        })?;
        report(self.cluster.output, &address, is_found, if self.never { "TTL removed" } else { "TTL set" })
    }
}

fn report(format: Output, address: &Address, is_found: bool, did: &str) -> Result<Exit, CommandError> {
    match format {
        Output::Json => output::print_json(&json!({ "found": is_found }))?,
        Output::Table if is_found => output::print_line(did)?,
        Output::Table => eprintln!("quorate: no value for key {}", key_cell(address.name())),
    }
    Ok(if is_found { Exit::Done } else { Exit::NotFound })
}
