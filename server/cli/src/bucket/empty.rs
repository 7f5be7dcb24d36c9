//! `quorate bucket empty` and `drop`: delete all keys of a bucket, and what is set for it.

use std::{
    io::{self, IsTerminal},
    pin::pin,
};

use clap::Args;
use dynamo::{
    ident::StoreKey,
    layout::{BucketProperties, ConflictRule},
    operation::Consistency,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use serde_json::json;

use super::{
    count,
    create::{replace_limits, set_properties},
};
use crate::{
    arguments::{self, Cluster},
    client::{self, Key, Limits, Session},
    coverage,
    exit::{CommandError, Exit},
    output::{self, Output},
    progress::{Progress, Unit},
};

/// Deletes under way at a time.
const DELETES_AT_ONCE: usize = 256;

/// How many keys are deleted before the progress is shown again.
const SHOW_EVERY: u64 = 1_000;

/// Delete all keys of a bucket. Without --yes it counts them, and asks on a terminal.
#[derive(Debug, Args)]
#[command(
    after_help = "What is written meanwhile may stay. The deletes leave tombstones, which `quorate reap` removes, except in strong buckets. Interrupted, it can be started again. If too few owners answer to find every key, the exit code is 6.

Examples:
  quorate bucket empty sessions
  quorate bucket empty sessions --yes"
)]
pub struct Empty {
    #[command(flatten)]
    deletion: Deletion,
}

/// Delete all keys of a bucket, its properties and its limits. Without --yes it counts the keys, and asks on a terminal.
#[derive(Debug, Args)]
#[command(
    after_help = "Applications that write to it afterwards create it anew, with the defaults of the cluster. A strong bucket stays strong, and limits stay unless an operator drops it.

Examples:
  quorate bucket drop sessions
  quorate bucket drop sessions --yes"
)]
pub struct Drop {
    #[command(flatten)]
    deletion: Deletion,
}

/// What both commands are told.
#[derive(Debug, Args)]
struct Deletion {
    /// The bucket.
    #[arg(value_parser = arguments::bucket)]
    name: String,

    /// Delete the keys without asking.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Empty {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        self.deletion.delete("empty", async |_| Ok(()))
    }
}

impl Drop {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        self.deletion.delete("drop", async |session| {
            let usual = |before: BucketProperties| {
                // What its tombstones are can't be continued under another rule.
                let conflict_rule = match before.conflict_rule {
                    ConflictRule::Strong => ConflictRule::Strong,
                    ConflictRule::Siblings | ConflictRule::LastWriterWins => ConflictRule::default(),
                };
                Ok(BucketProperties { conflict_rule, ..BucketProperties::default() })
            };
            let name = &self.deletion.name;
            match set_properties(session, name, usual).await {
                // It stays strong either way, and deleting its keys needs only a majority, not every node's confirmation.
                Err(error) if error.exit == Exit::MaybeApplied && session.layout().is_strong(name) => {}
                set => drop(set?),
            }
            match replace_limits(session, name, Limits::default()).await {
                Err(error) if error.code == "forbidden" => {
                    eprintln!("the limits of {name} stay: only operators remove them")
                }
                removed => drop(removed?),
            }
            Ok(())
        })
    }
}

impl Deletion {
    /// Deletes the keys, or says how many there are; `before` is done before it deletes any.
    fn delete(
        &self,
        verb: &str,
        before: impl AsyncFnOnce(&Session) -> Result<(), CommandError>,
    ) -> Result<Exit, CommandError> {
        let name = &self.name;
        let (keys, is_deleted) = client::with_session(&self.cluster, async |session| {
            // By the properties that the keys were written with, which `before` may remove.
            let level = coverage::level(&session.layout(), Some(name));
            let consistency = coverage::require(session, Some(name), level).await?;
            if !self.yes {
                let keys = count(session, Some(name), consistency).await?.values().map(|content| content.keys).sum();
                if !self.is_confirmed(verb, keys)? {
                    return Ok((keys, false));
                }
            }
            before(session).await?;
            Ok((self.delete_keys(session, consistency).await?, true))
        })?;
        let shown = output::grouped(keys);
        match self.cluster.output {
            Output::Json => output::print_json(&json!({"bucket": name, "keys": keys, "deleted": is_deleted}))?,
            Output::Table if is_deleted => output::say!("{shown} keys of {name} are deleted")?,
            Output::Table => {
                output::say!("{name} has {shown} keys; nothing was deleted")?;
                output::say!("next: quorate bucket {verb} {name} --yes")?;
            }
        }
        Ok(Exit::Done)
    }

    /// Asks a person at a terminal. Scripts are never asked.
    fn is_confirmed(&self, verb: &str, keys: u64) -> io::Result<bool> {
        if self.cluster.output == Output::Json || !io::stdin().is_terminal() || !output::is_terminal() {
            return Ok(false);
        }
        let name = &self.name;
        output::say!("{name} has {} keys. To {verb} it for good, type its name:", output::grouped(keys))?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        Ok(answer.trim() == name)
    }

    async fn delete_keys(&self, session: &Session, consistency: Consistency) -> Result<u64, CommandError> {
        let layout = session.layout();
        let partitions = u64::from(layout.partitions());
        let (mut progress, mut partition) = (Progress::new("deleting", Unit::Partitions, Some(partitions), 0), 0);
        let scan = session.scan(Some(&self.name), consistency);
        let (mut scan, mut deletes, mut deleted) = (pin!(scan), FuturesUnordered::new(), 0);
        let mut is_scanned = false;
        while !is_scanned || !deletes.is_empty() {
            if !is_scanned && deletes.len() < DELETES_AT_ONCE {
                match scan.next().await {
                    Some(scanned) => {
                        let key = scanned?.key;
                        partition = layout.partition(&StoreKey::of(self.name.as_bytes(), &key).id());
                        deletes.push(async move {
                            let key = Key { bucket: &self.name, key: &key };
                            session.delete(key, None, consistency).await
                        });
                    }
                    None => is_scanned = true,
                }
                continue;
            }
            if let Some(ended) = deletes.next().await {
                ended?;
                deleted += 1;
                if deleted % SHOW_EVERY == 0 {
                    progress.show(u64::from(partition), deleted);
                }
            }
        }
        progress.finish();
        Ok(deleted)
    }
}
