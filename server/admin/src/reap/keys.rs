//! Purges (*reaps*) the tombstones of individual keys. It checks whether each key can be removed, whether an *audit*
//! (the cluster-wide check that normally precedes reaping) has removed it, and if not, why. In clusters whose version
//! has no audits yet, it removes the keys itself.

use std::time::Duration;

use bytes::Bytes;
use dynamo::layout::NodeIndex;
use futures_util::{StreamExt, stream};

use super::{ReapRun, obstacles};
use crate::{
    client::{ClusterConnection, Held, Key, NodeReply, clock_now, sleep},
    key_inspection::{Agreement, KeyInspection},
};

/// The time between the two checks of a removal without an audit. It is longer than a node keeps an unsent repair, and
/// than the default timeout of an operation.
const RECHECK_AFTER: Duration = Duration::from_secs(3);

/// Keys per request to a node. Removing them takes milliseconds, or seconds on a full disk.
const KEYS_PER_REQUEST: usize = 1024;

/// Requests in flight to each node: while one waits for the disk, the next is being read.
const REQUESTS_IN_FLIGHT: usize = 4;

/// Keys that are inspected at the same time, to find out why they are kept.
const INSPECTIONS_IN_FLIGHT: usize = 16;

/// The result for one key.
#[derive(Debug)]
pub struct Verdict {
    pub key: Bytes,
    /// The reasons why the key is kept; empty if it was removed, or could be.
    pub reasons: Vec<String>,
    /// True if no owner has a record of the key.
    pub is_absent: bool,
    /// How many of the `reasons` are unresponsive nodes that don't own the key. An audit may not need those nodes.
    pub unresponsive: usize,
    /// The digest of the record that all owners have.
    digest: Option<u128>,
    /// Operations were in flight on its partition. Only a removal without an audit has to wait for them.
    is_busy: bool,
}

/// What all nodes report about a key.
#[derive(Clone, Copy, Debug)]
enum Finding {
    /// All owners have, or have just removed, the dead record with this digest, and no node objects.
    Clear(u128),
    Absent,
    /// Only a full inspection of the key can decide.
    Unclear,
}

/// Checks whether keys could be removed.
pub async fn check(connection: &ClusterConnection, bucket: &str, keys: Vec<Bytes>) -> Vec<Verdict> {
    let findings = find(connection, bucket, &keys).await;
    let judge = |(key, finding): (Bytes, Finding)| async move {
        match finding {
            Finding::Clear(digest) => Verdict { digest: Some(digest), ..Verdict::new(key, Vec::new()) },
            Finding::Absent | Finding::Unclear => inspect(connection, bucket, key).await,
        }
    };
    stream::iter(keys.into_iter().zip(findings)).map(judge).buffered(INSPECTIONS_IN_FLIGHT).collect().await
}

/// Finds out which of the keys that were dead before an audit are gone.
pub async fn after_audit(
    connection: &ClusterConnection,
    bucket: &str,
    keys: Vec<Bytes>,
    run: &ReapRun,
) -> Vec<Verdict> {
    let findings = find(connection, bucket, &keys).await;
    let judge = |(key, finding): (Bytes, Finding)| async move {
        if matches!(finding, Finding::Absent) {
            return Verdict::new(key, Vec::new());
        }
        if run.error.is_some() {
            return Verdict::new(key, obstacles(run));
        }
        let Verdict { key, reasons, is_absent, .. } = inspect(connection, bucket, key).await;
        let changed = vec!["it changed during the audit, or has not expired by the nodes' clocks".to_owned()];
        let reasons = [reasons, obstacles(run), changed].into_iter().find(|reasons| !is_absent && !reasons.is_empty());
        Verdict::new(key, reasons.unwrap_or_default())
    };
    stream::iter(keys.into_iter().zip(findings)).map(judge).buffered(INSPECTIONS_IN_FLIGHT).collect().await
}

/// Removes keys in a cluster below version 3. They must pass the checks twice, on an idle partition, with enough time in
/// between for messages in flight to arrive or be dropped.
pub async fn remove_without_audit(connection: &ClusterConnection, bucket: &str, keys: Vec<Bytes>) -> Vec<Verdict> {
    let (first, mut verdicts) = split(check(connection, bucket, keys).await);
    if first.is_empty() {
        return verdicts;
    }
    sleep(RECHECK_AFTER).await;
    let mut second = check(connection, bucket, first.iter().map(|(key, _)| key.clone()).collect()).await;
    for ((_, digest), verdict) in first.iter().zip(&mut second) {
        if verdict.reasons.is_empty() && verdict.digest != Some(*digest) {
            verdict.reasons.push("it was written during the check".to_owned());
        }
    }
    let (clear, kept) = split(second);
    verdicts.extend(kept);
    let findings = ask(connection, bucket, &clear, true).await;
    for ((key, digest), finding) in clear.into_iter().zip(findings) {
        let reasons = match finding {
            Finding::Clear(_) => Vec::new(),
            Finding::Absent | Finding::Unclear => remove_one(connection, Key { bucket, key: &key }, digest).await,
        };
        verdicts.push(Verdict::new(key, reasons));
    }
    verdicts
}

impl Verdict {
    fn new(key: Bytes, reasons: Vec<String>) -> Self {
        Self { key, reasons, is_absent: false, unresponsive: 0, digest: None, is_busy: false }
    }
}

/// The keys that may be removed without an audit, with their digests, and the verdicts on the others.
fn split(verdicts: Vec<Verdict>) -> (Vec<(Bytes, u128)>, Vec<Verdict>) {
    let (mut clear, mut kept) = (Vec::new(), Vec::new());
    for mut verdict in verdicts {
        if verdict.is_busy {
            verdict.reasons.push("operations are in flight on the key's partition, or it is moving".to_owned());
        }
        match verdict.digest {
            Some(digest) if verdict.reasons.is_empty() => clear.push((verdict.key, digest)),
            Some(_) | None => kept.push(verdict),
        }
    }
    (clear, kept)
}

async fn inspect(connection: &ClusterConnection, bucket: &str, key: Bytes) -> Verdict {
    let mut inspection = KeyInspection::query(connection, Key { bucket, key: &key }).await;
    let mut is_busy = false;
    for answer in inspection.nodes.iter_mut().filter_map(|node| node.node.answer.as_mut().ok()) {
        is_busy |= std::mem::take(&mut answer.running) > 0;
    }
    let mut reasons = inspection.reap_blockers(clock_now());
    // Each owner has its own promise, which is no part of the digest.
    let mut held = inspection.nodes.iter().filter_map(|node| node.node.answer.as_ref().ok()).map(|answer| &answer.held);
    if held.any(|held| matches!(held, Held::Object { object, .. } if !object.is_settled())) {
        reasons.push("another write to it was started and may be in flight; delete it again, then retry".to_owned());
    }
    let is_absent = inspection.agreement() == Agreement::Nothing;
    let unresponsive = inspection.nodes.iter().filter(|it| !it.is_owner && it.node.answer.is_err()).count();
    Verdict { key, reasons, is_absent, unresponsive, digest: inspection.digest(), is_busy }
}

/// Removes a key at each owner, and returns the errors. Nodes of the first release only remove single keys.
async fn remove_one(connection: &ClusterConnection, key: Key<'_>, digest: u128) -> Vec<String> {
    let owners: Vec<NodeIndex> = connection.layout().owners(connection.partition(key)).collect();
    let replies = connection.ask(&owners, async |node| node.reap(key.bucket, key.key.clone(), digest).await).await;
    let error = |NodeReply { name, answer, .. }: NodeReply<bool>| match answer {
        Ok(true) => None,
        Ok(false) => Some(format!("{name} did not remove it")),
        Err(reason) => Some(format!("{name} did not remove it: {reason}")),
    };
    replies.into_iter().filter_map(error).collect()
}

async fn find(connection: &ClusterConnection, bucket: &str, keys: &[Bytes]) -> Vec<Finding> {
    connection.refresh_overview().await;
    let keys: Vec<(Bytes, u128)> = keys.iter().map(|key| (key.clone(), 0)).collect();
    ask(connection, bucket, &keys, false).await
}

/// Makes all nodes check keys, or remove those that still have these digests.
async fn ask(connection: &ClusterConnection, bucket: &str, keys: &[(Bytes, u128)], is_removal: bool) -> Vec<Finding> {
    let requests = keys.chunks(KEYS_PER_REQUEST).map(|some| ask_once(connection, bucket, some, is_removal));
    stream::iter(requests).buffered(REQUESTS_IN_FLIGHT).concat().await
}

async fn ask_once(
    connection: &ClusterConnection,
    bucket: &str,
    keys: &[(Bytes, u128)],
    is_removal: bool,
) -> Vec<Finding> {
    let nodes = connection.present();
    let replies = connection.ask(&nodes, async |node| node.reap_many(bucket, keys.to_vec(), is_removal).await).await;
    let layout = connection.layout();
    let finding = |at: usize, key: &Bytes| -> Option<Finding> {
        let owners: Vec<NodeIndex> = layout.owners(connection.partition(Key { bucket, key })).collect();
        let (mut agreed, mut is_clear) = (None, true);
        for NodeReply { index, answer, .. } in &replies {
            let result = answer.as_ref().ok()?.get(at)?;
            // A node that reports a record without being an owner has another layout.
            let expected = if owners.contains(index) { *agreed.get_or_insert(result.digest) } else { None };
            if result.digest != expected {
                return None;
            }
            is_clear &= result.is_clear;
        }
        match agreed? {
            Some(digest) => is_clear.then_some(Finding::Clear(digest)),
            None => Some(Finding::Absent),
        }
    };
    keys.iter().enumerate().map(|(at, (key, _))| finding(at, key).unwrap_or(Finding::Unclear)).collect()
}
