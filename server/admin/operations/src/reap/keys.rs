//! Checks whether the tombstones of individual keys can be purged (*reaped*), whether an *audit* (the cluster-wide check
//! that precedes reaping) has removed them, and if not, why.

use bytes::Bytes;
use dynamo::layout::NodeIndex;
use futures_util::{StreamExt, stream};

use super::{ReapRun, obstacles};
use crate::{
    client::{ClusterConnection, Held, Key, NodeReply, clock_now},
    key_inspection::{Agreement, KeyInspection},
};

/// Keys per request to a node.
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
}

/// What all nodes report about a key.
#[derive(Clone, Copy, Debug)]
enum Finding {
    /// All owners have the same dead record, and no node objects.
    Clear,
    Absent,
    /// Only a full inspection of the key can decide.
    Unclear,
}

/// Checks whether keys could be removed.
pub async fn check(connection: &ClusterConnection, bucket: &str, keys: Vec<Bytes>) -> Vec<Verdict> {
    let findings = find(connection, bucket, &keys).await;
    let judge = |(key, finding): (Bytes, Finding)| async move {
        match finding {
            Finding::Clear => Verdict::new(key, Vec::new()),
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

impl Verdict {
    fn new(key: Bytes, reasons: Vec<String>) -> Self {
        Self { key, reasons, is_absent: false, unresponsive: 0 }
    }
}

async fn inspect(connection: &ClusterConnection, bucket: &str, key: Bytes) -> Verdict {
    let mut inspection = KeyInspection::query(connection, Key { bucket, key: &key }).await;
    for answer in inspection.nodes.iter_mut().filter_map(|node| node.node.answer.as_mut().ok()) {
        // An audit waits for the operations in flight.
        answer.running = 0;
    }
    let mut reasons = inspection.reap_blockers(clock_now());
    // Each owner has its own promise, which is no part of the digest.
    let mut held = inspection.nodes.iter().filter_map(|node| node.node.answer.as_ref().ok()).map(|answer| &answer.held);
    if held.any(|held| matches!(held, Held::Object { object, .. } if !object.is_settled())) {
        reasons.push("another write to it was started and may be in flight; delete it again, then retry".to_owned());
    }
    let is_absent = inspection.agreement() == Agreement::Nothing;
    let unresponsive = inspection.nodes.iter().filter(|it| !it.is_owner && it.node.answer.is_err()).count();
    Verdict { key, reasons, is_absent, unresponsive }
}

async fn find(connection: &ClusterConnection, bucket: &str, keys: &[Bytes]) -> Vec<Finding> {
    connection.refresh_overview().await;
    let requests = keys.chunks(KEYS_PER_REQUEST).map(|some| ask(connection, bucket, some));
    stream::iter(requests).buffered(REQUESTS_IN_FLIGHT).concat().await
}

async fn ask(connection: &ClusterConnection, bucket: &str, keys: &[Bytes]) -> Vec<Finding> {
    let nodes = connection.present();
    let replies = connection.ask(&nodes, async |node| node.check_reapable(bucket, keys).await).await;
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
            Some(_) => is_clear.then_some(Finding::Clear),
            None => Some(Finding::Absent),
        }
    };
    keys.iter().enumerate().map(|(at, key)| finding(at, key).unwrap_or(Finding::Unclear)).collect()
}
