//! The store's API for change feeds: selects the buckets whose changes are logged ([`crate::feed`]), and reads their
//! logs.

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use dynamo::{
    feed::log::{ALL_BUCKETS, Entry, PAGE_ENTRIES_MAX, Page, Request, skips_lost_key},
    layout::{PARTITION_BITS_MAX, bucket_of},
    operation::{ErrorCode, Failure},
};
use tokio::sync::watch;

use super::store::Store;
use crate::{
    error::{self, StorageErrorKind},
    feed::Head,
    format::partitioning::first_key,
    wal::read_view::ReadError,
};

/// Maximum number of log entries examined per page, however few of them match. That takes a few milliseconds.
const EXAMINED_MAX: usize = 4 * PAGE_ENTRIES_MAX as usize;

/// The head (bounds and totals) of a shard's log, and the head of the [`ALL_BUCKETS`] log as of the same commit, if
/// that is a different log and is enabled.
type ShardHeads = (Head, Option<Head>);

impl Store {
    /// Sets the logs to keep and their retention times, by bucket or [`ALL_BUCKETS`]. Until the first call, existing
    /// logs stay enabled. Logging stays off until the data directory has format 7, because older releases write without
    /// logging. Does not block.
    pub fn set_feeds(&self, retentions_ms: BTreeMap<String, u64>) {
        let retentions_ms = Arc::new(retentions_ms);
        for shard in self.shards() {
            *shard.feed_logs.retentions_ms.lock() = Arc::clone(&retentions_ms);
            shard.feed_logs.is_outdated.store(true, Ordering::Release);
            shard.queue.wake();
        }
        self.feed_signals.close_all();
    }

    /// The longest retention of any log.
    pub fn feed_retention_ms(&self) -> Option<u64> {
        self.shard(0).feed_logs.retentions_ms.lock().values().copied().max()
    }

    /// The size of all logs.
    pub fn feed_bytes(&self) -> u64 {
        self.shards().map(|shard| shard.feed_logs.heads.read().values().map(|head| head.bytes).sum::<u64>()).sum()
    }

    /// Returns a receiver that is notified when the log with a bucket's changes does, and closed when the logs are set.
    pub fn feed_changes(&self, bucket: &str) -> watch::Receiver<()> {
        self.feed_signals.subscribe(|| self.log_name(bucket).unwrap_or(ALL_BUCKETS))
    }

    /// Reads one page of log entries and their positions. The log includes every change that was acknowledged before
    /// the call.
    pub fn read_feed(&self, request: &Request) -> Result<Page, Failure> {
        let (name, heads) = self.feed_heads(&request.bucket)?;
        let end: Vec<_> = heads.iter().map(|(head, _)| head.bounds.last).collect();
        let mut after = request.after.clone();
        after.resize(end.len(), Default::default());
        // Skip the logs of shards that have no partitions in the requested segment of the key space.
        let partitions = request.segment.partitions(PARTITION_BITS_MAX);
        let [first, last] =
            [partitions.start, partitions.end - 1].map(|at| self.shard_of(&first_key(at, PARTITION_BITS_MAX)));
        after[..first].copy_from_slice(&end[..first]);
        after[last + 1..].copy_from_slice(&end[last + 1..]);

        let unread: Vec<_> = (first..=last).filter(|at| after[*at] != end[*at]).take(request.limit as usize).collect();
        let mut page = Page { next: after.clone(), end, ..Page::default() };
        for &at in &unread {
            let (shard, (head, shared)) = (self.shard(at), &heads[at]);
            let (mut wanted, mut budget) = (request.limit as usize / unread.len(), EXAMINED_MAX / unread.len());
            let is_intact = shard.tables.view().map_err(ReadError::from).and_then(|view| {
                let mut read = |head: &Head, name: &str| {
                    head.read(&view, name.as_bytes(), after[at], |raw| {
                        let is_of_bucket = name == request.bucket || bucket_of(raw.bucket) == request.bucket.as_bytes();
                        if is_of_bucket && request.segment.contains_key(raw.bucket, raw.key) {
                            let [bucket, key] = [raw.bucket, raw.key].map(Bytes::copy_from_slice);
                            page.entries.push(Entry {
                                bucket,
                                key,
                                digest: raw.digest,
                                shard: shard.number,
                                position: raw.position,
                            });
                            wanted -= 1;
                        }
                        (page.next[at], budget) = (raw.position, budget - 1);
                        if wanted == 0 || budget == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                    })
                };
                if read(head, name)? {
                    return Ok(true);
                }
                // A reader from before the bucket had its own log finishes the shared one, and then changes over.
                let Some(shared) = shared else { return Ok(false) };
                let is_intact = after[at] == shared.bounds.last || read(shared, ALL_BUCKETS)?;
                if page.next[at] == shared.bounds.last {
                    page.next[at] = head.bounds.last;
                }
                Ok(is_intact)
            });
            match is_intact {
                Ok(true) => {}
                Ok(false) => {
                    page.has_lost_key |= skips_lost_key(after[at], head.lost_key_index);
                    let is_trimmed = after[at].index < head.bounds.trimmed.index;
                    after[at] = if is_trimmed { head.bounds.trimmed } else { head.bounds.last };
                    page.gap = page.gap.max(Some(if is_trimmed { head.trimmed_epoch } else { u64::MAX }));
                }
                Err(cause) if cause.kind() == StorageErrorKind::Damage => {
                    return Err(error::unreadable(&shard.damaged(cause.to_string())));
                }
                Err(cause) => return Err(error::unreadable(&cause.to_string())),
            }
        }
        if page.gap.is_some() {
            return Ok(Page { next: after, entries: Vec::new(), ..page });
        }
        // Interleaved, the pages of different owners have similar orders, and a consumer recognizes more duplicates.
        page.entries.sort_by_key(|entry| entry.position.index - after[usize::from(entry.shard)].index);
        Ok(page)
    }

    /// The name of the log that has a bucket's changes.
    fn log_name<'n>(&self, bucket: &'n str) -> Option<&'n str> {
        let wanted = self.shard(0).feed_logs.retentions_ms.lock();
        [bucket, ALL_BUCKETS].into_iter().find(|name| wanted.contains_key(*name))
    }

    /// That name, and the log's head in each shard.
    fn feed_heads<'n>(&self, bucket: &'n str) -> Result<(&'n str, Vec<ShardHeads>), Failure> {
        let Some(name) = self.log_name(bucket) else {
            let message = format!(
                "the change feed of bucket {bucket} is not enabled; nothing was read. Enable it with the bucket option \
                 `feed`, as in `quorate bucket set {bucket} --feed 1d`"
            );
            return Err(Failure::new(ErrorCode::InvalidRequest, message));
        };
        let heads = self.shards().map(|shard| {
            let heads = shard.feed_logs.heads.read();
            let enabled = |name: &str| heads.get(name.as_bytes()).copied().filter(|head| head.retention_ms > 0);
            Some((enabled(name)?, enabled(ALL_BUCKETS).filter(|_| name != ALL_BUCKETS)))
        });
        let heads: Option<Vec<ShardHeads>> = heads.collect();
        let starting = Failure::new(ErrorCode::Unavailable, "this node has yet to start the change log; try again");
        Ok((name, heads.ok_or(Failure { retryable: true, ..starting })?))
    }
}
