//! `quorate reap`: removes tombstones and expired values for good, after checks that nothing can bring back what they
//! cover.
//!
//! If a tombstone is removed too early, an old value returns from wherever a copy of it is left. So every node of the
//! ring must answer, except those that have left after handing over everything, and those that were replaced and are
//! locked out. All owners must hold exactly the same record with nothing live in it; no node may keep a hint for the
//! key or have an operation running on its partition. All of that is checked twice, with enough time between for every
//! message in transit to arrive or be dropped; and each owner removes the record only if it is still the same.

use std::time::Duration;

use admin::{
    encoding::insert_json,
    key_inspection::{Agreement, KeyInspection},
};
use bytes::Bytes;
use clap::Args;
use dynamo::{layout::NodeIndex, operation::Consistency};
use futures_util::{StreamExt, stream};
use serde_json::json;

use super::{
    arguments::{self, Cluster},
    client::{self, ClusterConnection, Key, NodeReply, clock_now, sleep},
    encoding::{cell, in_shell},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// The time between the two checks: longer than a node keeps a repair that it could not send, and than an operation
/// with the default timeout takes, so that whatever was in transit has arrived or is gone.
const RECHECK_AFTER: Duration = Duration::from_secs(3);

/// Keys that are checked together: they share one wait, so that a million keys cost less than a minute of it.
const KEYS_TOGETHER: usize = 65_536;

/// Most bytes of these keys, which this command keeps in memory.
const KEY_BYTES_TOGETHER: usize = 16 << 20;

/// Keys that are checked singly at the same time.
const ASKED_TOGETHER: usize = 16;

/// Remove the tombstone of a key, or of every deleted key of a bucket, where all checks allow it.
#[derive(Debug, Args)]
#[command(
    after_help = "Without --yes nothing is removed: the command shows which keys could be, and why the others can't. A key is kept while a node of the
ring does not answer, the owners do not hold the same, a value is live, any node keeps a hint for the key, or an operation runs on its
partition. If only some of the owners have removed a record, repair brings it back, as a tombstone.

Exit code 0: every key was (or could be) removed. 3: there is nothing to remove. 5: a key was kept; the reasons are printed.

Examples:
  quorate reap cart
  quorate reap --bucket sessions --dry-run
  quorate reap --bucket sessions --yes"
)]
pub struct Reap {
    /// The key, as text; without it, every deleted key of --bucket.
    #[arg(value_name = "KEY", required_unless_present = "bucket")]
    key: Option<String>,

    /// The bucket.
    #[arg(long, short, value_name = "NAME", value_parser = arguments::bucket)]
    bucket: Option<String>,

    /// Only show what would be removed; the same as without --yes.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,

    /// Remove the records.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    cluster: Cluster,
}

/// A key that may be removed, or the reasons why not.
#[derive(Debug)]
struct ReapCandidate {
    key: Bytes,
    /// The record that all owners hold.
    digest: Option<u128>,
    is_absent: bool,
    objections: Vec<String>,
}

impl Reap {
    pub fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| self.reap(connection).await)
    }

    fn bucket(&self) -> &str {
        self.bucket.as_deref().unwrap_or(dynamo::ident::BUCKET_DEFAULT)
    }

    async fn reap(&self, connection: &ClusterConnection) -> Result<Exit, CommandError> {
        self.lock_out_replaced(connection).await?;
        let mut tally = ReapCounts::default();
        match &self.key {
            Some(key) => self.reap_keys(connection, vec![Bytes::copy_from_slice(key.as_bytes())], &mut tally).await?,
            None => {
                let mut deleted =
                    std::pin::pin!(connection.scan(Some(self.bucket()), Consistency::default()).deleted());
                let (mut keys, mut bytes) = (Vec::new(), 0);
                while let Some(key) = deleted.next().await {
                    keys.push(key?.key);
                    bytes += keys.last().map_or(0, Bytes::len);
                    if keys.len() == KEYS_TOGETHER || bytes >= KEY_BYTES_TOGETHER {
                        self.reap_keys(connection, std::mem::take(&mut keys), &mut tally).await?;
                        bytes = 0;
                    }
                }
                self.reap_keys(connection, keys, &mut tally).await?;
            }
        }
        self.conclude(&tally)
    }

    async fn reap_keys(
        &self,
        connection: &ClusterConnection,
        keys: Vec<Bytes>,
        tally: &mut ReapCounts,
    ) -> Result<(), CommandError> {
        let first = self.judge(connection, keys).await;
        let (clear, refused): (Vec<_>, Vec<_>) = first.into_iter().partition(|judged| judged.objections.is_empty());
        for judged in &refused {
            self.report(judged, "kept", tally)?;
        }
        if clear.is_empty() {
            return Ok(());
        }
        if !self.yes {
            return clear.iter().try_for_each(|judged| self.report(judged, "could be removed", tally));
        }
        sleep(RECHECK_AFTER).await;
        // The ring may have changed since the last keys.
        self.lock_out_replaced(connection).await?;
        let digests: Vec<Option<u128>> = clear.iter().map(|judged| judged.digest).collect();
        let mut again = self.judge(connection, clear.into_iter().map(|judged| judged.key).collect()).await;
        for (before, judged) in digests.into_iter().zip(&mut again) {
            if judged.objections.is_empty() && judged.digest != before {
                judged.objections.push("it was written during the check".to_owned());
            }
        }
        let clear = again.iter().filter(|judged| judged.objections.is_empty());
        let named: Vec<Named> =
            clear.filter_map(|judged| judged.digest.map(|digest| (judged.key.clone(), digest))).collect();
        let mut removed = ask(connection, self.bucket(), &named, true).await.into_iter();
        for mut judged in again {
            if judged.objections.is_empty() && removed.next().flatten().is_none() {
                judged.objections = self.remove(connection, &judged).await;
            }
            self.report(&judged, if judged.objections.is_empty() { "removed" } else { "kept" }, tally)?;
        }
        Ok(())
    }

    /// Locks out the nodes that were replaced, do not answer, and may still hold what is removed. All other nodes must
    /// confirm that first.
    async fn lock_out_replaced(&self, connection: &ClusterConnection) -> Result<(), CommandError> {
        connection.refresh_overview().await;
        let layout = connection.layout();
        for node in connection.replaced() {
            let name = layout.index_of(node).and_then(|at| layout.member(at)).map_or("?", |member| &member.name);
            if !self.yes {
                eprintln!(
                    "quorate: {name} was replaced and does not answer: with --yes, the other nodes refuse its data from now on"
                );
                continue;
            }
            if let Some(other) = connection.lock_out(node).await.first() {
                let reason = other.answer.as_ref().err().map(ToString::to_string).unwrap_or_default();
                let message = format!(
                    "{name} was replaced and does not answer, and {} did not confirm that it refuses its data: {reason}; nothing was \
                     removed",
                    other.name
                );
                return Err(CommandError::new(Exit::Unavailable, message).next("quorate status, then the same again"));
            }
            eprintln!("quorate: {name} was replaced and does not answer: the other nodes refuse its data from now on");
        }
        Ok(())
    }

    /// Checks keys, in their order: all of them together, and then singly those that can't be removed, to get the
    /// reasons.
    async fn judge(&self, connection: &ClusterConnection, keys: Vec<Bytes>) -> Vec<ReapCandidate> {
        connection.refresh_overview().await;
        let named: Vec<Named> = keys.iter().map(|key| (key.clone(), 0)).collect();
        let clear = ask(connection, self.bucket(), &named, false).await;
        let look = |(key, clear): (Bytes, Option<u128>)| async move {
            if clear.is_some() {
                return ReapCandidate { key, digest: clear, is_absent: false, objections: Vec::new() };
            }
            let holdings = KeyInspection::query(connection, Key { bucket: self.bucket(), key: &key }).await;
            let mut objections = holdings.reap_blockers(clock_now());
            if connection.layout().is_strong(self.bucket()) && objections.is_empty() {
                objections.push(
                    "another write of it was begun and may be under way: delete it again, then repeat".to_owned(),
                );
            }
            let is_absent = holdings.agreement() == Agreement::Nothing;
            ReapCandidate { digest: holdings.digest(), is_absent, objections, key }
        };
        stream::iter(keys.into_iter().zip(clear)).map(look).buffered(ASKED_TOGETHER).collect().await
    }

    /// Removes a key's record at each owner, and returns what went wrong.
    async fn remove(&self, connection: &ClusterConnection, judged: &ReapCandidate) -> Vec<String> {
        let key = Key { bucket: self.bucket(), key: &judged.key };
        let (layout, mut problems) = (connection.layout(), Vec::new());
        let Some(digest) = judged.digest else { return problems };
        for owner in layout.owners(connection.partition(key)) {
            let name = layout.member(owner).map_or("?", |member| &member.name);
            match connection.node(owner).reap(key.bucket, key.key.clone(), digest).await {
                Ok(true) => {}
                Ok(false) => problems.push(format!("{name} did not remove it")),
                Err(reason) => problems.push(format!("{name} did not remove it: {reason}")),
            }
        }
        problems
    }

    fn report(&self, judged: &ReapCandidate, what: &str, tally: &mut ReapCounts) -> Result<(), CommandError> {
        match (judged.objections.is_empty(), judged.is_absent) {
            (true, _) => tally.done += 1,
            (false, true) => tally.nothing += 1,
            (false, false) => tally.kept += 1,
        }
        match self.cluster.output {
            Output::Table => {
                output::say!("{what}: {}", cell(&judged.key))?;
                judged.objections.iter().try_for_each(|objection| output::say!("  {objection}"))?;
            }
            Output::Json => {
                let mut object = json!({"bucket": self.bucket(), "result": what, "reasons": judged.objections});
                insert_json(&mut object, "key", &judged.key);
                output::print_line(object)?;
            }
        }
        Ok(())
    }

    fn conclude(&self, tally: &ReapCounts) -> Result<Exit, CommandError> {
        if self.cluster.output == Output::Table {
            let ReapCounts { done, kept, .. } = tally;
            let did = if self.yes { "removed" } else { "could be removed; nothing was" };
            eprintln!("quorate: {} key(s) {did}, {} kept", output::grouped(*done), output::grouped(*kept));
            if *done > 0 && !self.yes {
                let bucket = self.bucket.as_ref().map(|name| format!(" --bucket {name}")).unwrap_or_default();
                let key = self.key.as_ref().map(|key| format!(" {}", in_shell(key))).unwrap_or_default();
                eprintln!("  next: quorate reap{bucket}{key} --yes");
            }
        }
        Ok(match tally {
            ReapCounts { kept: 1.., .. } => Exit::Different,
            ReapCounts { done: 0, nothing: 1.., .. } => Exit::NotFound,
            ReapCounts { .. } => Exit::Done,
        })
    }
}

#[derive(Debug, Default)]
struct ReapCounts {
    done: u64,
    kept: u64,
    nothing: u64,
}

/// Keys of one request. Every node gets requests of so many keys, and removes what it may with a few commits. Keys that
/// can't be removed, and nodes that do not support these requests, are left to the requests for single keys, which give the
/// reasons. A node answers in some milliseconds, and on a full disk, where few removals share a commit, in some seconds.
const KEYS_PER_REQUEST: usize = 1024;

/// Requests in flight at each node: while one waits for the disk, the next is being read.
const REQUESTS_TOGETHER: usize = 4;

/// A key and the digest of its record.
type Named = (Bytes, u128);

/// For each key the digest of the record that all owners hold, if no node objects to its removal; or that all of them have
/// removed.
async fn ask(connection: &ClusterConnection, bucket: &str, keys: &[Named], is_removal: bool) -> Vec<Option<u128>> {
    // Nodes that are gone or force-removed are not asked, and do not count as owners.
    let nodes = connection.present();
    let requests = keys.chunks(KEYS_PER_REQUEST).map(|some| ask_together(connection, bucket, &nodes, some, is_removal));
    stream::iter(requests).buffered(REQUESTS_TOGETHER).concat().await
}

async fn ask_together(
    connection: &ClusterConnection,
    bucket: &str,
    nodes: &[NodeIndex],
    keys: &[Named],
    is_removal: bool,
) -> Vec<Option<u128>> {
    let answers = connection.ask(nodes, async |node| node.reap_many(bucket, keys.to_vec(), is_removal).await).await;
    let layout = connection.layout();
    let agreed = |(at, (key, _)): (usize, &Named)| {
        let owners: Vec<NodeIndex> = layout.owners(connection.partition(Key { bucket, key })).collect();
        let mut agreed = None;
        for NodeReply { index: node, answer, .. } in &answers {
            let result = answer.as_ref().ok()?.get(at).filter(|result| result.is_clear)?;
            match (owners.contains(node), result.digest) {
                (true, Some(digest)) if agreed.is_none_or(|agreed| agreed == digest) => agreed = Some(digest),
                (false, None) => {}
                // Owners that differ, an owner without the record, or a node that is an owner in another layout.
                (true | false, _) => return None,
            }
        }
        agreed
    };
    keys.iter().enumerate().map(agreed).collect()
}
