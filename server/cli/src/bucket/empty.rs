//! `quorate bucket empty` and `drop`: delete all keys of a bucket, and reset its properties and limits.

use std::io::{self, IsTerminal};

use admin::bucket::empty::{count_keys, delete_keys, remove_limits};
use clap::Args;
use serde_json::json;

use super::partition_progress;
use crate::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Delete all keys of a bucket. Without --yes, count them and ask for confirmation if run in a terminal.
#[derive(Debug, Args)]
#[command(
    after_help = "The nodes delete the keys, and later reap the tombstones automatically. Keys written while the command runs may remain. If the command is interrupted, run it again. If too few owners respond to find every key, the exit code is 6.

Examples:
  quorate bucket empty sessions
  quorate bucket empty sessions --yes"
)]
pub struct Empty {
    #[command(flatten)]
    pub(super) deletion: Deletion,
}

/// Delete a bucket's keys, properties and limits. Without --yes, count the keys and ask for confirmation if run in a
/// terminal.
#[derive(Debug, Args)]
#[command(
    after_help = "A later write recreates the bucket with default properties. A strong bucket stays strong, and limits are removed only if you are an operator.

Examples:
  quorate bucket drop sessions
  quorate bucket drop sessions --yes"
)]
pub struct Drop {
    #[command(flatten)]
    pub(super) deletion: Deletion,
}

/// Arguments of both commands.
#[derive(Debug, Args)]
pub(super) struct Deletion {
    /// Bucket name.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    /// Delete the keys without asking.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Deletion {
    /// Deletes the keys, or reports how many there are.
    pub(super) fn delete(&self, is_drop: bool) -> Result<Exit, CommandError> {
        let (name, verb) = (&self.name, if is_drop { "drop" } else { "empty" });
        let (keys, is_deleted) = client::with_connection(&self.cluster, async |connection| {
            if !self.yes {
                let mut progress = partition_progress("counting", connection);
                let show = |done: u32, records: u64| progress.show(u64::from(done), records);
                let counted = count_keys(connection, name, show).await;
                progress.finish();
                let keys = counted?;
                if !self.is_confirmed(verb, keys)? {
                    return Ok((keys, false));
                }
            }
            let mut progress = partition_progress("deleting", connection);
            let show = |done: u32, deleted: u64| progress.show(u64::from(done), deleted);
            let deleted = delete_keys(connection, name, is_drop, show).await;
            progress.finish();
            let deleted = deleted?;
            if is_drop && !remove_limits(connection, name).await? {
                eprintln!("the limits of {name} were kept: only operators can remove them");
            }
            Ok((deleted, true))
        })?;
        let shown = output::grouped(keys);
        let printed = match self.cluster.output {
            Output::Json => output::print_json(&json!({"bucket": name, "keys": keys, "deleted": is_deleted})),
            Output::Table if is_deleted => output::say!("deleted {shown} keys from {name}"),
            Output::Table => output::say!("{name} has {shown} keys; nothing was deleted"),
        };
        match is_deleted {
            true => Ok(printed.map(|()| Exit::Done)?),
            false => Err(output::unconfirmed().next(format!("quorate bucket {verb} {name} --yes"))),
        }
    }

    /// Asks a person at a terminal. Scripts are never asked.
    fn is_confirmed(&self, verb: &str, keys: u64) -> io::Result<bool> {
        if self.cluster.output == Output::Json || !io::stdin().is_terminal() || !output::is_terminal() {
            return Ok(false);
        }
        let name = &self.name;
        output::say!("{name} has {} keys. To {verb} it permanently, type its name:", output::grouped(keys))?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        Ok(answer.trim() == name)
    }
}
