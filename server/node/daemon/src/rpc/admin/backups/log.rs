//! Supports incremental backups from the change log: enables the log for all buckets, lists the changed keys, and
//! exports their records.

use std::{sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use control::ClusterState;
use dynamo::{
    access::StorageChange,
    feed::log::{ALL_BUCKETS, PAGE_ENTRIES_MAX, Page, Position, Request},
    ident::{RECORDS_BUCKET, StoreKey},
    operation::{ErrorCode, Failure},
    record::RecordError,
    replica::ReplicaReply,
};
use futures_util::{StreamExt, stream};
use reports::backup::{BackupReport, LogPage};
use schema::convert::encode_store_keys;
use server::membership::unblocked;

use super::{Admin, CALLS_MAX, PAGE_BYTES};
use crate::{background::tables::compare_users, host::NodeHost};

/// Maximum number of polls while waiting for a newly enabled log to start, which happens at each shard's next commit.
/// Without this wait, the next backup would need a full scan.
const START_POLLS_MAX: usize = 100;
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Admin {
    /// Enables the change log of all buckets with this retention. Never shortens the retention.
    pub(super) async fn keep_log(&self, retention_ms: u64, is_explicit: bool) -> Result<BackupReport, Failure> {
        let node = &self.driver.node;
        let (table, peers) = (Arc::clone(&node.access.snapshot().table), NodeHost::new(node));
        let current_ms = table.bucket_storage(ALL_BUCKETS).feed_ms;
        let is_set = table.buckets_with_options().contains(ALL_BUCKETS);
        if current_ms >= retention_ms || !is_explicit && is_set {
            return Ok(BackupReport::default());
        }
        node.membership.regions.role().check_open()?;
        let (access, change) =
            (Arc::clone(&node.access), StorageChange { feed_ms: Some(retention_ms), ..StorageChange::default() });
        unblocked(move || access.set_storage(ALL_BUCKETS, change)).await?;
        self.audit(Some(format!("log the changes of all buckets for {retention_ms} ms")));
        // A node that misses this update gets it later through anti-entropy.
        let layout = node.membership.layout();
        let others = node.membership.counted_members(&layout).into_iter().filter(|one| one.id != node.membership.id);
        stream::iter(others).map(|member| compare_users(&peers, member)).buffer_unordered(CALLS_MAX).count().await;
        let replaced_log_ms = is_set.then_some(current_ms);
        Ok(BackupReport { has_enabled_log: current_ms == 0, replaced_log_ms, ..BackupReport::default() })
    }

    pub(super) async fn log_page(&self, cursor: &[u64]) -> Result<LogPage, Failure> {
        let node = &self.driver.node;
        if node.access.snapshot().table.bucket_storage(ALL_BUCKETS).feed_ms == 0 {
            return Ok(LogPage::default());
        }
        let after: Vec<_> = cursor.as_chunks().0.iter().map(|&[index, run]| Position { index, run }).collect();
        // The cursor may be empty, or come from a node of another region.
        let fits = after.len() == node.store.status().shards.len();
        let (after, limit) = if fits { (after, PAGE_ENTRIES_MAX) } else { (Vec::new(), 0) };
        let page = self.read_log(Request { bucket: ALL_BUCKETS.into(), after, limit, ..Request::default() }).await?;
        let has_gap = !fits || page.gap.is_some();
        let next = if has_gap { &page.end } else { &page.next };
        let entries = page.entries.iter().filter(|entry| entry.bucket != RECORDS_BUCKET.as_bytes());
        let keys: Vec<_> = entries.map(|entry| StoreKey::of(&entry.bucket, &entry.key)).collect();
        let has_more = next.iter().zip(&page.end).any(|(next, end)| next.index < end.index);
        Ok(LogPage {
            keys: STANDARD.encode(encode_store_keys(&keys)),
            cursor: next.iter().flat_map(|position| [position.index, position.run]).collect(),
            has_gap,
            has_more,
            records: if has_more { 0 } else { self.records_without_transactions().await? },
        })
    }

    async fn read_log(&self, request: Request) -> Result<Page, Failure> {
        let mut polls = 0..START_POLLS_MAX;
        loop {
            let (store, request) = (Arc::clone(&self.driver.node.store), request.clone());
            match unblocked(move || store.read_feed(&request)).await {
                Err(failure) if failure.code == ErrorCode::Unavailable && polls.next().is_some() => {}
                read => return read,
            }
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }

    /// A page of the records of the keys up to `last`, and the key at which it ends.
    pub(super) async fn look_up(
        &self,
        keys: Vec<StoreKey>,
        last: StoreKey,
    ) -> Result<(Vec<(StoreKey, Bytes)>, StoreKey), Failure> {
        let node = Arc::clone(&self.driver.node);
        unblocked(move || {
            let (mut snapshot, mut records, mut bytes) = (node.store.snapshot(), Vec::new(), 0);
            for key in keys.into_iter().take_while(|key| *key <= last) {
                match snapshot.record(key) {
                    ReplicaReply::Absent => {}
                    ReplicaReply::Record(record) => {
                        bytes += record.len();
                        records.push((key, record));
                    }
                    ReplicaReply::Failed(failure) => return Err(failure),
                    _ => {
                        node.maintenance.corrupt(key);
                        // As in a scan, the page ends before the corrupt record.
                        let before =
                            records.last().map(|(key, _)| *key).ok_or_else(|| RecordError::Damaged.failure())?;
                        return Ok((records, before));
                    }
                }
                if bytes >= PAGE_BYTES {
                    return Ok((records, key));
                }
            }
            Ok((records, last))
        })
        .await
    }
}
