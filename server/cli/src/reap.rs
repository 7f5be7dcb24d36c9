//! `quorate reap`: purges tombstones and expired values now, without waiting for the grace period of automatic purging
//! ("reaping").

use std::collections::BTreeMap;

use admin::{
    encoding::insert_name,
    reap::{
        self, ReapRun,
        keys::{self, Verdict},
    },
};
use bytes::Bytes;
use clap::Args;
use dynamo::{
    ident::{BUCKET_DEFAULT, KeyName, item_key, items_name},
    operation::Consistency,
};
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, LocalBoxStream},
};
use serde_json::json;

use super::{
    arguments::{self, Cluster},
    client::{self, ClusterConnection},
    encoding::{in_shell, key_cell},
    exit::{CommandError, Exit},
    output::{self, Output},
    progress::{Progress, Unit},
};

/// The number of keys that are checked together.
const KEYS_PER_BATCH: usize = 65_536;

/// The maximum number of unreaped keys whose reasons the text output shows. The JSON output has all of them.
const KEPT_SHOWN_MAX: u64 = 20;

/// Remove tombstones and expired values now, without waiting for automatic reaping.
#[derive(Debug, Args)]
#[command(after_help = "Nodes reap automatically after the `reap.after` setting (see `quorate settings`), so this \
        command is only needed to get the space back sooner. Without --yes, it shows what could be removed.

A key is kept if an absent node may hold it, its owners disagree, a node has a hint for it, or its partition is moving. \
        With --yes, replaced nodes that are not responding are locked out, and a client's retry of a write to a \
        removed key counts as a new write.

With KEY or --bucket, the JSON output has one line per key. Otherwise it is a summary.

The exit code is 0 if every key was (or could be) removed, 3 if KEY has no record, and 5 if keys were kept or a node \
        did not respond.

Examples:
  quorate reap
  quorate reap --yes
  quorate reap --bucket sessions --yes
  quorate reap cart")]
pub struct Reap {
    /// Reap only this key.
    #[arg(value_name = "KEY")]
    key: Option<String>,

    /// Reap only this bucket, with its groups. Default: all buckets, or `default` with KEY.
    #[arg(long, short, value_name = "NAME", value_parser = arguments::bucket)]
    bucket: Option<String>,

    /// KEY is the sort key of an item in this ordered group.
    #[arg(long, value_name = "NAME", requires = "key", value_parser = arguments::group)]
    group: Option<String>,

    /// Only show what would be removed. This is the default.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,

    /// Remove the records.
    #[arg(long)]
    yes: bool,

    /// Only lock out the replaced nodes that are not responding. Unlike reaping, this works in a secondary region.
    #[arg(long, conflicts_with_all = ["key", "bucket"])]
    only_lock_out: bool,

    #[command(flatten)]
    cluster: Cluster,
}

/// Keys that are stored under the same bucket name.
type Batch = (String, Vec<Bytes>);

type Batches<'a> = LocalBoxStream<'a, Result<Batch, CommandError>>;

#[derive(Debug, Default)]
struct Counts {
    removed: u64,
    kept: u64,
    absent: u64,
}

impl Reap {
    pub fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| self.reap(connection).await)
    }

    /// `None` for all buckets.
    fn bucket(&self) -> Option<&str> {
        self.bucket.as_deref().or(self.key.as_ref().map(|_| BUCKET_DEFAULT))
    }

    async fn reap(&self, connection: &ClusterConnection) -> Result<Exit, CommandError> {
        connection.refresh_overview().await;
        if self.only_lock_out {
            let names = self.lock_out_replaced(connection).await?;
            match self.cluster.output {
                Output::Json => output::print_line(json!({"dry_run": !self.yes, "locked_out": names}))?,
                Output::Table if self.yes => output::say!("{} node(s) locked out", names.len())?,
                Output::Table => output::say!("{} node(s) could be locked out", names.len())?,
            }
            return Ok(Exit::Done);
        }
        let locks_out = !self.yes || connection.replaced().is_empty() || !reap::defers_lock_outs(connection).await?;
        if !locks_out {
            eprintln!("quorate: no replaced node was locked out, because that needs every other node");
        }
        if let Some(bucket) = self.bucket() {
            return self.reap_in(connection, bucket, locks_out).await;
        }
        if locks_out {
            self.lock_out_replaced(connection).await?;
        }
        self.summarize(&self.audit(connection).await?)
    }

    async fn reap_in(
        &self,
        connection: &ClusterConnection,
        bucket: &str,
        locks_out: bool,
    ) -> Result<Exit, CommandError> {
        let (mut batches, mut counts) = (self.batches(connection, bucket), Counts::default());
        if let (Some((name, key)), true) = (self.stored_key(), self.yes) {
            // The per-key check gives better reasons than an audit, and distinguishes an absent key from a removed one.
            let verdicts = keys::check(connection, &name, vec![key]).await;
            let has_custodians = reap::has_custodians(connection).await;
            if verdicts.iter().any(|it| it.reasons.len() > if has_custodians { it.unresponsive } else { 0 }) {
                verdicts.iter().try_for_each(|verdict| self.report(&name, verdict, &mut counts))?;
                return self.conclude(&counts);
            }
        }
        let is_by_key = self.key.is_some() || self.cluster.output == Output::Json;
        if self.yes && is_by_key {
            // The keys can't be listed once they are gone.
            let listed: Vec<Batch> = batches.try_collect().await?;
            batches = stream::iter(listed).map(Ok).boxed_local();
        }
        if locks_out {
            self.lock_out_replaced(connection).await?;
        }
        let run = if self.yes { Some(self.audit(connection).await?) } else { None };
        if let (Some(run), false) = (&run, is_by_key) {
            return self.summarize(run);
        }
        while let Some((name, batch)) = batches.try_next().await? {
            let verdicts = match &run {
                Some(run) => keys::after_audit(connection, &name, batch, run).await,
                None => keys::check(connection, &name, batch).await,
            };
            verdicts.iter().try_for_each(|verdict| self.report(&name, verdict, &mut counts))?;
        }
        let exit = self.conclude(&counts)?;
        // Nodes may have dead keys that the listing did not show.
        match run.filter(|run| run.error.is_some() && counts.kept == 0) {
            Some(failed) => Err(CommandError::new(Exit::Different, reap::obstacles(&failed).join("; "))),
            None => Ok(exit),
        }
    }

    /// The stored names of the given key.
    fn stored_key(&self) -> Option<(String, Bytes)> {
        let (bucket, key) = self.bucket().zip(self.key.as_ref())?;
        Some(match &self.group {
            Some(group) => (items_name(bucket), item_key(group.as_bytes(), key.as_bytes())),
            None => (bucket.to_owned(), key.clone().into()),
        })
    }

    /// The given key, or the deleted and expired keys of the bucket and its groups.
    fn batches<'a>(&self, connection: &'a ClusterConnection, bucket: &'a str) -> Batches<'a> {
        if let Some((name, key)) = self.stored_key() {
            return stream::iter([Ok((name, vec![key]))]).boxed_local();
        }
        let dead = connection.scan(Some(bucket), Consistency::default()).with_groups().deleted();
        // A copy, so that a key does not keep its whole page in memory.
        let dead = dead.map_ok(|scanned| (scanned.bucket, Bytes::copy_from_slice(&scanned.key)));
        let by_name = |keys: Vec<(String, Bytes)>| {
            let mut batches = BTreeMap::<String, Vec<Bytes>>::new();
            keys.into_iter().for_each(|(name, key)| batches.entry(name).or_default().push(key));
            stream::iter(batches).map(Ok)
        };
        let chunks = dead.try_chunks(KEYS_PER_BATCH).map_err(|error| CommandError::from(error.1));
        chunks.map_ok(by_name).try_flatten().boxed_local()
    }

    async fn lock_out_replaced(&self, connection: &ClusterConnection) -> Result<Vec<String>, CommandError> {
        let condition = if self.yes { "" } else { "with --yes, " };
        let names = reap::replaced_nodes(connection, self.yes).await?;
        for name in &names {
            eprintln!(
                "quorate: {name} was replaced and is not responding: {condition}the other nodes refuse its data from \
                 now on"
            );
        }
        Ok(names)
    }

    async fn audit(&self, connection: &ClusterConnection) -> Result<ReapRun, CommandError> {
        let mut progress = Progress::new(if self.yes { "reaping" } else { "counting" }, Unit::Bytes, None, 0);
        let show = |run: &ReapRun| progress.show(run.removed_bytes, run.removed);
        let (name, key) = self.stored_key().unzip();
        let run = reap::audit(connection, name.as_deref().or(self.bucket()), key.as_deref(), !self.yes, show).await;
        progress.finish();
        Ok(run?)
    }

    fn summarize(&self, run: &ReapRun) -> Result<Exit, CommandError> {
        let (reasons, kept) = (reap::obstacles(run), run.differing + run.hinted);
        match self.cluster.output {
            Output::Json => output::print_line(json!({
                "dry_run": !self.yes, "removed": run.removed, "removed_bytes": run.removed_bytes, "kept": kept,
                "has_more": run.has_more, "waiting_for": run.waiting_for, "absent": run.absent, "reasons": reasons,
            }))?,
            Output::Table => {
                let at_least = if run.has_more && !self.yes { "at least " } else { "" };
                let (keys, bytes) = (output::grouped(run.removed), output::bytes(run.removed_bytes));
                let kept = output::grouped(kept);
                output::say!("{at_least}{keys} key(s) {} ({bytes} per replica), {kept} kept", self.verb())?;
                reasons.iter().try_for_each(|reason| output::say!("  {reason}"))?;
                self.suggest_yes(run.removed);
            }
        }
        Ok(if reasons.is_empty() { Exit::Done } else { Exit::Different })
    }

    fn report(&self, bucket: &str, verdict: &Verdict, counts: &mut Counts) -> Result<(), CommandError> {
        if verdict.is_absent && self.key.is_none() {
            // Automatic reaping has removed it since it was listed.
            return Ok(());
        }
        let is_kept = !verdict.reasons.is_empty();
        match (is_kept, verdict.is_absent) {
            (false, _) => counts.removed += 1,
            (true, true) => counts.absent += 1,
            (true, false) => counts.kept += 1,
        }
        let result = if is_kept { "kept" } else { self.verb() };
        match self.cluster.output {
            Output::Table if self.key.is_some() || (is_kept && counts.kept <= KEPT_SHOWN_MAX) => {
                output::say!("{result}: {}", key_cell(KeyName::of(bucket, &verdict.key)))?;
                verdict.reasons.iter().try_for_each(|reason| output::say!("  {reason}"))?;
            }
            Output::Table => {}
            Output::Json => {
                let mut object = json!({"bucket": bucket, "result": result, "reasons": verdict.reasons});
                insert_name(&mut object, KeyName::of(bucket, &verdict.key));
                output::print_line(object)?;
            }
        }
        Ok(())
    }

    fn conclude(&self, counts: &Counts) -> Result<Exit, CommandError> {
        if self.cluster.output == Output::Table {
            if self.key.is_none() {
                let (removed, kept) = (output::grouped(counts.removed), output::grouped(counts.kept));
                let more = if counts.kept > KEPT_SHOWN_MAX { "; --output json lists them all" } else { "" };
                output::say!("{removed} key(s) {}, {kept} kept{more}", self.verb())?;
            }
            self.suggest_yes(counts.removed);
        }
        Ok(match counts {
            Counts { kept: 1.., .. } => Exit::Different,
            Counts { removed: 0, absent: 1.., .. } => Exit::NotFound,
            Counts { .. } => Exit::Done,
        })
    }

    fn verb(&self) -> &'static str {
        if self.yes { "removed" } else { "could be removed" }
    }

    fn suggest_yes(&self, removable: u64) {
        if removable > 0 && !self.yes {
            let bucket = self.bucket.as_ref().map(|name| format!(" --bucket {name}")).unwrap_or_default();
            let group = self.group.as_ref().map(|name| format!(" --group={}", in_shell(name))).unwrap_or_default();
            let key = self.key.as_ref().map(|key| format!(" {}", in_shell(key))).unwrap_or_default();
            eprintln!("quorate: nothing was removed\n  next: quorate reap{bucket}{group}{key} --yes");
        }
    }
}
