//! Changes the properties of a bucket (conflict rule and default consistency), and defines their text names. Properties
//! are part of the cluster layout, so each change commits a new layout that contains only that change.

use dynamo::{
    layout::{BucketProperties, ConflictRule, Layout, Level, NodeIndex},
    range_read::Required,
};
use schema::{
    bucket_report::{Cursor, DropPage, DropRequest},
    convert::{CommitResult, JsonMethod, SetBucket},
};

use super::{
    NODE_TIMEOUT_MIN, Survey,
    partition_scan::{Concurrency, PartitionScan},
    retrying,
    survey::fetch_layout,
    timeout,
};
use crate::{Client, Error};

/// Maximum number of attempts at a change. A change is retried if another client has changed the same bucket first.
const ATTEMPTS: u32 = 10;

/// Whether a bucket has existing keys, whose values must be preserved when its properties change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keys {
    Kept,
    Deleted,
}

/// Commits the properties that `change` derives from the bucket's current ones.
pub async fn set_properties<E: From<Error>>(
    client: &Client,
    name: &str,
    change: impl Fn(BucketProperties) -> Result<BucketProperties, E>,
) -> Result<CommitResult, E> {
    commit_properties(client, name, change, Keys::Kept).await
}

/// Prepares a change of a bucket's properties, and must be called before it. A last-writer-wins bucket retains deleted
/// and overwritten values that would reappear under the rule `siblings`, so this discards them. It needs every owner,
/// since a single owner may be the only one that knows that a value was superseded.
pub async fn prepare_change(client: &Client, name: &str, after: &BucketProperties) -> Result<(), Error> {
    let rules = (client.cached_ring().bucket(name).conflict_rule, after.conflict_rule);
    if rules != (ConflictRule::LastWriterWins, ConflictRule::Siblings) {
        return Ok(());
    }
    let check = async || {
        let (survey, layout) = (Survey::with_newest_layout(client).await?, client.cached_ring());
        survey.check_owners(&layout, Level::All)?;
        survey.check_hints(&layout, Some(name), Level::Quorum)
    };
    let unchanged = |error: Error| {
        error
            .in_context(&format!("{name} keeps its conflict rule; to discard its hidden values, every node must be up"))
    };
    await_regions(client, name).await.map_err(unchanged)?;
    retrying(client, check).await.map_err(unchanged)?;
    visit_owners(client, |cursor| DropRequest::Merge { merge: name.to_owned(), cursor }).await.map_err(unchanged)?;
    visit_owners(client, |cursor| DropRequest::Losers { prune: name.to_owned(), cursor }).await.map_err(unchanged)
}

/// Pages through the data of every owner, sending one request per page.
async fn visit_owners(client: &Client, request: impl Fn(Cursor) -> DropRequest) -> Result<(), Error> {
    let visit = async |owner: NodeIndex, start: Cursor| -> Result<(), Error> {
        let (node, mut next) = (client.node(owner).timeout(timeout(client).max(NODE_TIMEOUT_MIN)), Some(start));
        while let Some(cursor) = next {
            let call = request(cursor);
            next = node.call_serialized::<DropPage>(JsonMethod::DropBucket, &call).await?.next;
        }
        Ok(())
    };
    let concurrency = Concurrency { groups: client.cached_ring().members.len(), owners: 1 };
    PartitionScan::new(client, Required::All).run(concurrency, visit, drop, drop).await
}

/// Waits for the writes that other regions have yet to send, since a write in this region may have superseded them.
/// Returns whether there are other regions.
pub(super) async fn await_regions(client: &Client, name: &str) -> Result<bool, Error> {
    if !client.shared().layout_and_rules().1.is_linked {
        return Ok(false);
    }
    let node = Survey::with_newest_layout(client).await?.proposers().into_iter().next();
    let node = client.node(node.ok_or_else(no_node)?).timeout(timeout(client).max(NODE_TIMEOUT_MIN));
    node.call_serialized::<DropPage>(JsonMethod::DropBucket, &DropRequest::Flush { flush: name.into() }).await?;
    Ok(true)
}

pub(super) fn no_node() -> Error {
    Error::unavailable("the ring has no node to send the request to; nothing was sent")
}

pub(super) async fn commit_properties<E: From<Error>>(
    client: &Client,
    name: &str,
    change: impl Fn(BucketProperties) -> Result<BucketProperties, E>,
    keys: Keys,
) -> Result<CommitResult, E> {
    let mut attempts = 1;
    loop {
        let survey = Survey::with_newest_layout(client).await?;
        let before = client.cached_ring().bucket(name);
        let wanted = SetBucket { bucket: name.to_owned(), properties: change(before.clone())?, before };
        if keys == Keys::Kept {
            prepare_change(client, name, &wanted.properties).await?;
        }
        match propose(client, &survey, &wanted, keys).await {
            Err(Error::Conflict(_)) if attempts < ATTEMPTS => attempts += 1,
            result => return Ok(result?),
        }
    }
}

/// Tries the nodes in turn until one commits the change or rejects it permanently. The request is idempotent.
pub(super) async fn propose(
    client: &Client,
    survey: &Survey,
    change: &SetBucket,
    keys: Keys,
) -> Result<CommitResult, Error> {
    let only_checks_rights = keys == Keys::Deleted
        && change.before.conflict_rule == ConflictRule::Strong
        && change.properties == change.before;
    let (mut last, mut maybe_applied) = (None, false);
    for node in survey.proposers() {
        let error =
            match client.node(node).timeout(timeout(client).max(NODE_TIMEOUT_MIN)).set_bucket(change.clone()).await {
                Ok(decision) => {
                    // The change is committed either way, and the next reply of any node announces it.
                    _ = fetch_layout(client, node).await;
                    return Ok(decision);
                }
                Err(error) => error,
            };
        // The node has checked the permissions. It then failed to confirm the conflict rule with all regions, which a
        // drop does not need.
        if only_checks_rights && error.code() == "unavailable" {
            let layout = client.cached_ring();
            return Ok(CommitResult {
                epoch: layout.epoch,
                hash: layout.hash(),
                is_conflict: false,
                changes: Vec::new(),
            });
        }
        // A node that received the request and did not respond may have executed it.
        maybe_applied |= error.maybe_applied() || matches!(error.code(), "timeout" | "connection_lost");
        if !error.retryable() {
            return Err(error.with_doubt(maybe_applied));
        }
        // A connection error is less informative than another node's reply.
        if last.is_none() || !matches!(error, Error::Connection(_)) {
            last = Some(error);
        }
    }
    Err(last.unwrap_or_else(no_node).with_doubt(maybe_applied))
}

/// Returns a bucket's effective properties. A strong bucket always uses `quorum`, whatever level was set.
pub fn effective(layout: &Layout, name: &str) -> BucketProperties {
    match layout.bucket(name) {
        BucketProperties { conflict_rule: ConflictRule::Strong, .. } => {
            BucketProperties { level: Level::Quorum, r: 0, w: 0, conflict_rule: ConflictRule::Strong }
        }
        other => other,
    }
}

/// The name of a level in all clients.
pub fn level_name(level: Level) -> &'static str {
    match level {
        Level::One => "one",
        Level::Available => "available",
        Level::Quorum => "quorum",
        Level::All => "all",
    }
}

/// The name of a conflict rule in all clients.
pub fn rule_name(rule: ConflictRule) -> &'static str {
    match rule {
        ConflictRule::Siblings => "siblings",
        ConflictRule::LastWriterWins => "last-writer-wins",
        ConflictRule::Strong => "strong",
    }
}

/// Parses `siblings`, `last-writer-wins` (or `lww`) or `strong`, in any case and with `_` for `-`.
pub fn parse_conflict_rule(name: &str) -> Result<ConflictRule, Error> {
    match name.trim().to_ascii_lowercase().replace('_', "-").as_str() {
        "siblings" => Ok(ConflictRule::Siblings),
        "last-writer-wins" | "lww" => Ok(ConflictRule::LastWriterWins),
        "strong" => Ok(ConflictRule::Strong),
        _ => Err(Error::invalid(format!("conflict_rule: expected siblings, last-writer-wins or strong, not {name:?}"))),
    }
}
