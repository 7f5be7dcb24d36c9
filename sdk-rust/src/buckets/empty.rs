//! Deletes all keys of a bucket, and resets its properties.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use dynamo::{
    layout::{BucketProperties, ConflictRule, Level, NodeIndex},
    range_read::Required,
    reap::CLAIM_KEY,
};
use schema::{
    bucket_report::{Cursor, DropKeys, DropPage},
    convert::JsonMethod,
};
use tokio::time::sleep;

use super::{
    NODE_TIMEOUT_MIN, Survey, WhenFull, check_name, list_options, options, overlapping_level,
    partition_scan::{Concurrency, PartitionScan},
    properties::{Keys, await_regions, commit_properties},
    retrying, timeout,
    usage::count_on,
};
use crate::{Client, Error};

/// How many sets of partitions with the same owners are emptied concurrently, each with one batch of deletes in flight.
/// A cluster with more nodes than this empties one set per node.
const GROUPS_IN_FLIGHT_MIN: usize = 4;

/// Counts the keys that [`empty`] would delete. `on_progress` works as in [`super::count`].
pub async fn count_all_keys(client: &Client, name: &str, on_progress: impl FnMut(u32, u64)) -> Result<u64, Error> {
    let (partition_scan, _) = complete_scan(client, name).await?;
    Ok(count_on(&partition_scan, Some(name), on_progress).await?.keys())
}

/// Deletes all keys of a bucket, and returns how many. `on_progress` gets the number of finished partitions and the count
/// so far.
pub async fn empty(client: &Client, name: &str, on_progress: impl FnMut(u32, u64)) -> Result<u64, Error> {
    let (partition_scan, level) = complete_scan(client, name).await?;
    delete_keys(&partition_scan, name, level, false, on_progress).await
}

/// Like [`empty`], and then resets the bucket's properties. The reset comes last, so that after an interruption the
/// remaining keys are still read with the properties that they were written with.
pub async fn remove(client: &Client, name: &str, on_progress: impl FnMut(u32, u64)) -> Result<u64, Error> {
    let (partition_scan, level) = complete_scan(client, name).await?;
    // This changes nothing, but fails if the caller may not reset the bucket.
    change_properties(client, name, Ok).await?;
    let is_lww = client.cached_ring().bucket(name).conflict_rule == ConflictRule::LastWriterWins;
    let unchanged = |error: Error| error.in_context(&format!("nothing was deleted from {name}"));
    let in_all_regions = is_lww && await_regions(client, name).await.map_err(unchanged)?;
    let deleted = delete_keys(&partition_scan, name, level, in_all_regions, on_progress).await?;
    let only_emptied = |error: Error| error.in_context(&format!("{name} was only emptied"));
    delete_claim(client, name, level).await.map_err(only_emptied)?;
    options::reset(client, name).await.map_err(only_emptied)?;
    let usual = |before: BucketProperties| {
        // A strong bucket stays strong, because its tombstones hold Paxos state that no other conflict rule can use.
        let conflict_rule = match before.conflict_rule {
            ConflictRule::Strong => ConflictRule::Strong,
            ConflictRule::Siblings | ConflictRule::LastWriterWins => ConflictRule::default(),
        };
        Ok(BucketProperties { conflict_rule, ..BucketProperties::default() })
    };
    let reset = change_properties(client, name, usual).await;
    reset.map_err(|error| error.in_context(&format!("{name} was emptied, but resetting its properties failed")))?;
    Ok(deleted)
}

/// Nodes keep the claim of a bucket that evicts when they empty it.
async fn delete_claim(client: &Client, name: &str, level: Level) -> Result<(), Error> {
    let evicts = list_options(client, false).await?.get(name).is_some_and(|it| it.when_full == WhenFull::Evict);
    let bucket = client.bucket(name).level(level);
    if evicts && bucket.exists(CLAIM_KEY).await? {
        bucket.delete(CLAIM_KEY).await?;
    }
    Ok(())
}

/// A partition scan that finds every acknowledged write, and its level. Fails if the responding nodes can't guarantee
/// that.
async fn complete_scan<'c>(client: &'c Client, name: &str) -> Result<(PartitionScan<'c>, Level), Error> {
    check_name(name)?;
    let check = async || {
        let survey = Survey::of(client).await.follow(client).await?;
        let layout = client.cached_ring();
        let level = overlapping_level(&layout, Some(name));
        survey.check_owners(&layout, level)?;
        survey.check_hints(&layout, Some(name), level)?;
        let required = if level == Level::All { Required::All } else { Required::Majority };
        Ok((PartitionScan::new(client, required).avoiding(&survey.silent), level))
    };
    retrying(client, check).await.map_err(|error| error.in_context(&format!("nothing was deleted from {name}")))
}

async fn change_properties(
    client: &Client,
    name: &str,
    change: fn(BucketProperties) -> Result<BucketProperties, Error>,
) -> Result<(), Error> {
    match commit_properties(client, name, change, Keys::Deleted).await {
        // It stays strong either way, and deleting its keys needs only a majority, not every node's confirmation.
        Err(error) if error.maybe_applied() && client.cached_ring().is_strong(name) => Ok(()),
        set => set.map(drop),
    }
}

/// Each owner of a partition deletes the keys that it has. An acknowledged write is on at least one of any majority, so
/// none is missed. A failed call may have deleted keys that are not counted. Returns the count.
async fn delete_keys(
    partition_scan: &PartitionScan<'_>,
    name: &str,
    level: Level,
    in_all_regions: bool,
    on_progress: impl FnMut(u32, u64),
) -> Result<u64, Error> {
    let client = partition_scan.client;
    let is_each_quorum = in_all_regions || client.shared().config.level.is_each_quorum();
    let (done, deleted, on_progress) = (Cell::new(0_u32), Cell::new(0_u64), RefCell::new(on_progress));
    let visit = async |owner: NodeIndex, start: Cursor| -> Result<(), Error> {
        let (node, mut next) = (client.node(owner).timeout(timeout(client).max(NODE_TIMEOUT_MIN)), Some(start));
        while let Some(cursor) = next {
            let request = DropKeys { bucket: name.to_owned(), needs_all: level == Level::All, is_each_quorum, cursor };
            let page: DropPage = node.call_serialized(JsonMethod::DropBucket, &request).await?;
            deleted.set(deleted.get() + page.deleted);
            (*on_progress.borrow_mut())(done.get(), deleted.get());
            if page.pause_ms > 0 {
                sleep(Duration::from_millis(page.pause_ms.into())).await;
            }
            next = page.next;
        }
        Ok(())
    };
    // Owners that worked at the same time would delete and count the same keys.
    let concurrency = Concurrency { groups: client.cached_ring().members.len().max(GROUPS_IN_FLIGHT_MIN), owners: 1 };
    let result = partition_scan.run(concurrency, visit, drop, |partitions| done.set(partitions)).await;
    if client.shared().has_recent_reads() {
        client.shared().recent_reads().forget_all();
    }
    match (result, deleted.get()) {
        (Ok(()), deleted) => Ok(deleted),
        (Err(error), 0) if !error.retryable() && !error.maybe_applied() => Err(error),
        (Err(error), 0) => Err(error.in_context(&format!("{name} may still have keys"))),
        (Err(error), deleted) => Err(error
            .with_something_applied()
            .in_context(&format!("{name} may still have keys after {deleted} were deleted"))),
    }
}
