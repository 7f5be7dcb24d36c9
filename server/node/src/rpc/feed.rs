//! Handles `Kv.feed`, the RPC behind change feeds. It returns changed keys from this node's durable change log, or
//! scans the stored records for a consumer that starts from scratch. The consumer reads the values itself.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dynamo::{
    feed::log::{self, ALL_BUCKETS, Entry, Page, Request},
    ident::RECORDS_BUCKET,
    layout::bucket_of,
    operation::{ErrorCode, Failure},
    peer::TreePath,
    record,
};
use store::Store;
use tokio::time::{Instant, sleep_until};

use super::listing::corrupt;
use crate::{membership::RingSnapshot, range_reads::FOR_CLIENTS, worker::NodeParts};

/// Time limit after which a scan page reads no further chunk, because other requests are waiting for its thread.
const SCAN_TIME: Duration = Duration::from_millis(2);

pub(super) async fn next_page(node: &NodeParts, mut asked: Request) -> Result<Page, Failure> {
    let mut rings = node.membership.changes();
    let known = Arc::clone(&rings.borrow_and_update());
    let (layout, segment) = (known.layout(), asked.segment);
    let until = Instant::now() + Duration::from_millis(asked.wait_ms.into());
    // Check completeness before reading the log, so that the log has all writes of the partitions that are reported as
    // complete.
    let owned = || segment.partitions(layout.partition_bits).filter(|partition| is_owner(&known, *partition));
    let incomplete = owned().filter(|partition| !node.membership.is_complete(&known, *partition)).collect();
    let page = loop {
        if let Some(after) = asked.scan {
            let first = layout.partition(&after.id());
            // Include partitions that this node is handing off: if the move is reverted, it owns them again without new
            // log entries.
            let partitions = segment.partitions(layout.partition_bits);
            let (partitions, bits) = (first.max(partitions.start)..partitions.end, layout.partition_bits);
            let request = asked.clone();
            let page = FOR_CLIENTS.read(&node.store, move |store| scan(store, &request, partitions, bits)).await??;
            // A partition may have been handed off and removed while the scan waited for the disk.
            if rings.borrow().layout().epoch > layout.epoch {
                return Box::pin(next_page(node, asked)).await;
            }
            break page;
        }
        let (mut log, request) = (node.store.feed_changes(&asked.bucket), asked.clone());
        let mut page = FOR_CLIENTS.read(&node.store, move |store| store.read_feed(&request)).await??;
        page.entries.retain(|entry| entry.bucket != RECORDS_BUCKET);
        if !page.entries.is_empty() || page.gap.is_some() || page.next != page.end || Instant::now() >= until {
            break page;
        }
        tokio::select! {
            () = sleep_until(until) => break page,
            _ = rings.changed() => break page,
            _ = log.changed() => asked.after = page.next,
        }
    };
    let history = log::history(&known.ring, segment, asked.since_epoch);
    let takeovers = if layout.is_strong(&asked.bucket) { node.membership.regions.role().takeovers } else { 0 };
    Ok(Page { epoch: layout.epoch, incomplete, history, takeovers, ..page })
}

fn is_owner(known: &RingSnapshot, partition: u32) -> bool {
    known.layout().owners(partition).any(|owner| Some(owner) == known.me)
}

fn scan(store: &Store, asked: &Request, partitions: impl Iterator<Item = u32>, bits: u8) -> Result<Page, Failure> {
    let (bucket, began) = (Some(asked.bucket.as_str()).filter(|name| *name != ALL_BUCKETS), Instant::now());
    let mut page = store.read_feed(&Request { limit: 0, ..asked.clone() })?;
    let after = asked.scan.max(asked.segment.key_before());
    for partition in partitions {
        let chunk = store.snapshot().scan_bucket(bucket, (partition, bits), after).map_err(corrupt)?;
        if !chunk.unreadable.is_empty() {
            return Err(Failure::new(ErrorCode::Corrupt, "this node has a damaged record; ask another owner"));
        }
        for (store_key, record) in chunk.records.iter().filter(|(key, _)| asked.segment.contains(&key.id())) {
            let Some(((name, key), digest)) = record::names(record).zip(log::logged_digest(None, Some(record))) else {
                continue;
            };
            if bucket.map_or(name != RECORDS_BUCKET.as_bytes(), |bucket| bucket.as_bytes() == bucket_of(name)) {
                let [bucket, key] = [name, key].map(Bytes::copy_from_slice);
                page.entries.push(Entry { bucket, key, digest, ..Entry::default() });
            }
            if page.entries.len() >= asked.limit as usize {
                return Ok(Page { scan: Some(*store_key), ..page });
            }
        }
        // A page that ends with a partition makes the next one read its empty rest first.
        let reached = chunk.next.unwrap_or(TreePath::of_partition(partition, bits).last_key());
        if chunk.next.is_some() || Some(reached) > after && began.elapsed() > SCAN_TIME {
            return Ok(Page { scan: Some(reached), ..page });
        }
    }
    Ok(page)
}
