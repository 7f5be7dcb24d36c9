//! Prints a tip when `kv scan` or `kv delete` misses data because it is stored in groups, which those commands do not
//! cover. The tip is optional, so it is omitted if the lookup fails or is slow.

use std::time::Duration;

use dynamo::operation::{Address, Consistency};
use futures_util::StreamExt;
use tokio::time::timeout;

use crate::{
    client::ClusterConnection,
    encoding::{cell, in_shell},
};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Prints a tip after a scan that found nothing, if the bucket has groups. `again` is a copy of that scan.
pub(super) async fn after_empty_scan(again: admin::client::Scan) {
    if let Ok(Some(Ok(item))) = timeout(LOOKUP_TIMEOUT, again.with_groups().limit(1).next()).await
        && let Some(group) = item.name().group
    {
        let (bucket, group) = (item.name().bucket, in_shell(&cell(group)));
        eprintln!(
            "quorate: no plain keys were found, but the bucket has items in groups. List a group with `quorate kv list \
             --bucket {bucket} -- {group}`, or all of them with `quorate kv dump --bucket {bucket}`"
        );
    }
}

/// Checks whether a group has the same name as a key that is about to be deleted. If so, returns the tip.
pub(super) async fn before_delete(connection: &ClusterConnection, address: &Address) -> Option<String> {
    let (bucket, key) = (address.name().bucket, (!address.is_item()).then(|| address.key.clone())?);
    let list = connection.list(bucket, key.clone(), Consistency::default()).limit(1).timeout(LOOKUP_TIMEOUT);
    list.await.ok()?.items.first()?;
    let name = in_shell(&cell(&key));
    Some(format!(
        "the group {name} keeps its items; to remove them, run `quorate kv group clear --bucket {bucket} -- {name}`"
    ))
}
