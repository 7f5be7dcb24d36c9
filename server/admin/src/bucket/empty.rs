//! Deletes all keys of a bucket, and resets its properties and limits.

use std::pin::pin;

use dynamo::{
    ident::StoreKey,
    layout::{BucketProperties, ConflictRule},
    operation::Consistency,
};
use futures_util::{StreamExt, stream::FuturesUnordered};

use super::create::{replace_limits, set_properties};
use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, Key, Limits},
};

/// Deletes in flight at a time.
const DELETES_IN_FLIGHT: usize = 256;

/// How many keys are deleted before the progress is reported again.
const KEYS_PER_REPORT: u64 = 1_000;

/// Resets the properties and limits of a bucket; false if the limits stay, because only operators may remove them.
pub async fn reset(connection: &ClusterConnection, name: &str) -> Result<bool, AdminError> {
    let usual = |before: BucketProperties| {
        // What its tombstones are can't be continued under another rule.
        let conflict_rule = match before.conflict_rule {
            ConflictRule::Strong => ConflictRule::Strong,
            ConflictRule::Siblings | ConflictRule::LastWriterWins => ConflictRule::default(),
        };
        Ok(BucketProperties { conflict_rule, ..BucketProperties::default() })
    };
    match set_properties(connection, name, usual).await {
        // It stays strong either way, and deleting its keys needs only a majority, not every node's confirmation.
        Err(error) if error.kind == ErrorKind::MaybeApplied && connection.layout().is_strong(name) => {}
        set => drop(set?),
    }
    match replace_limits(connection, name, Limits::default()).await {
        Err(error) if error.code == "forbidden" => Ok(false),
        removed => removed.map(|_| true),
    }
}

/// Deletes all keys of a bucket, and returns how many. `on_progress` gets the partition reached and the count so far.
pub async fn delete_keys(
    connection: &ClusterConnection,
    name: &str,
    consistency: Consistency,
    mut on_progress: impl FnMut(u32, u64),
) -> Result<u64, AdminError> {
    let layout = connection.layout();
    let mut partition = 0;
    let scan = connection.scan(Some(name), consistency);
    let (mut scan, mut deletes, mut deleted) = (pin!(scan), FuturesUnordered::new(), 0);
    let mut is_scanned = false;
    while !is_scanned || !deletes.is_empty() {
        if !is_scanned && deletes.len() < DELETES_IN_FLIGHT {
            match scan.next().await {
                Some(scanned) => {
                    let key = scanned?.key;
                    partition = layout.partition(&StoreKey::of(name.as_bytes(), &key).id());
                    deletes.push(async move {
                        let key = Key { bucket: name, key: &key };
                        connection.delete(key, None, consistency).await
                    });
                }
                None => is_scanned = true,
            }
            continue;
        }
        if let Some(ended) = deletes.next().await {
            ended?;
            deleted += 1;
            if deleted % KEYS_PER_REPORT == 0 {
                on_progress(partition, deleted);
            }
        }
    }
    Ok(deleted)
}
