//! Discards the values that lost to a later write in a last-writer-wins (`lww`) bucket, so that they do not reappear if
//! the bucket's conflict rule changes to `siblings`.
//!
//! No new version is written, so concurrent writes are unaffected. As in [`dynamo::version::prune`], the record's
//! causal context still covers the discarded values, so every replica that merges the record drops them too.

use std::sync::Arc;

use bytes::Bytes;
use control::reaper::check_newest;
use dynamo::{
    access::Role,
    layout::{ConflictRule, Level, bucket_of},
    operation::{Action, Address, Consistency, ErrorCode, Failure, Operation, TTL_IS_CLOCK_FROM},
    record::{self, Record},
    replica::{MergeKind, ReplicaReply, WriteOperation},
    version::Object,
};
use schema::bucket_report::{Cursor, DropPage};
use server::worker::region_handle::Message;

use super::{BucketPages, PAGE_OPERATIONS_MAX, continue_if};
use crate::host::NodeHost;

/// Size limit for the records in a page: the same as for a client's batch.
const PAGE_BYTES: usize = schema::convert::BATCH_BYTES_MAX;

#[derive(Default)]
struct Page {
    merges: Vec<WriteOperation>,
    addresses: Vec<Address>,
    bytes: usize,
}

impl BucketPages {
    /// Reads the keys of a page from all owners, and stores the merged records on a majority. Without this step, a
    /// value may have lost to a write that none of the value's replicas has received.
    pub(super) async fn merge(&self, bucket: String, cursor: &Cursor) -> Result<DropPage, Failure> {
        self.check(Role::Owner, &bucket)?;
        let (_turn, scanned) = (self.turn.lock().await, Some(bucket.clone()));
        let collect = move |page: &mut Page, _: u32, record: Record, stored: &Bytes| {
            if bucket_of(&record.bucket) == bucket.as_bytes() {
                page.bytes += stored.len();
                page.addresses.push(address_of(&record));
            }
            continue_if(page.has_room())
        };
        let (page, next) = self.read_page(scanned, cursor, collect).await?;
        let consistency = Consistency { level: Some(Level::All), ..Consistency::ATOMIC };
        let read = |address| Operation { address, consistency, action: Action::Get { without_values: true } };
        self.operations.execute(page.addresses.into_iter().map(read).collect()).await?;
        Ok(DropPage { deleted: 0, covers_losers: true, pause_ms: 0, next })
    }

    /// Prunes the records of a page, here and on a majority of the owners in every region.
    pub(super) async fn prune(&self, bucket: String, cursor: &Cursor) -> Result<DropPage, Failure> {
        self.check(Role::Owner, &bucket)?;
        let (_turn, node) = (self.turn.lock().await, &self.driver.node);
        let layout = node.membership.layout();
        if layout.bucket(&bucket).conflict_rule != ConflictRule::LastWriterWins {
            return Err(stale());
        }
        let (store, name) = (Arc::clone(&node.store), bucket.clone());
        let has_regions = node.membership.regions.role().is_linked;
        let collect = move |page: &mut Page, partition: u32, mut record: Record, stored: &Bytes| {
            if bucket_of(&record.bucket) != name.as_bytes() {
                return continue_if(true);
            }
            let address = address_of(&record);
            let has_losers = discard_losers(&mut record.object);
            if has_losers {
                let record = Bytes::from(record::encode(&address, &record.object));
                // The replica's view is newer than the layout's once a move has finished.
                let status = store.partition_status(layout.partition_bits, partition);
                let view = status.map_or_else(|| layout.view(partition), |status| status.view);
                page.merges.push(WriteOperation::Merge {
                    view,
                    store_key: address.store_key,
                    record,
                    kind: MergeKind::Repair,
                });
            }
            // An earlier call may have pruned the record here, and failed before it reached another region.
            if has_losers || has_regions {
                page.bytes += stored.len();
                page.addresses.push(address);
            }
            continue_if(page.has_room())
        };
        let pruning = node.pruning.read().await;
        let (page, next) = self.read_page(Some(bucket.clone()), cursor, collect).await?;
        if !page.merges.is_empty() {
            self.confirm_lww(bucket).await?;
        }
        for reply in node.store.write_all(page.merges).await {
            match reply? {
                ReplicaReply::Stored => {}
                ReplicaReply::Failed(failure) => return Err(failure),
                _ => return Err(stale()),
            }
        }
        drop(pruning);
        let copies = page.addresses.into_iter().map(|address| replication(address, has_regions));
        self.operations.execute(copies.collect()).await?;
        Ok(DropPage { deleted: 0, covers_losers: true, pause_ms: 0, next })
    }

    /// Must follow the read of a page. Siblings can reach this node before the rule under which they were acknowledged.
    async fn confirm_lww(&self, bucket: String) -> Result<(), Failure> {
        let node = &self.driver.node;
        let layout = node.membership.layout();
        let properties = layout.bucket(&bucket);
        if properties.conflict_rule != ConflictRule::LastWriterWins {
            return Err(stale());
        }
        let confirmed = if node.membership.regions.role().is_primary {
            check_newest(&NodeHost::reusing(node, self.driver.open_connections()), &layout).await
        } else {
            node.regions.ask(|answer| Message::ConfirmBucket(bucket, properties, answer)).await
        };
        confirmed.map_err(|failure| Failure::new(ErrorCode::StaleView, failure.message.to_string()))
    }
}

impl Page {
    fn has_room(&self) -> bool {
        self.addresses.len() < PAGE_OPERATIONS_MAX && self.bytes < PAGE_BYTES
    }
}

fn stale() -> Failure {
    Failure::new(ErrorCode::StaleView, "the ring or the bucket is changing; try again")
}

fn address_of(record: &Record) -> Address {
    Address::new(Bytes::copy_from_slice(&record.bucket), Bytes::copy_from_slice(&record.key))
}

/// Returns whether there were any. A counter, set or map loses only to a plain value that never expires.
fn discard_losers(object: &mut Object) -> bool {
    let winner = object.plain_winner().map(|winner| winner.dot);
    let keeps_states = object.plain_winner().is_none_or(|winner| winner.expires != 0);
    object.discard(|version| {
        let is_delete = version.content.bytes().is_none() || version.is_emptied();
        let is_kept = is_delete || winner == Some(version.dot) || keeps_states && version.is_state();
        !is_kept
    })
}

/// An operation that copies a record to a majority without changing it: an atomic read, or, to reach other regions, a
/// touch with an expiry in the past.
fn replication(address: Address, has_regions: bool) -> Operation {
    if !has_regions {
        return Operation { address, consistency: Consistency::ATOMIC, action: Action::Get { without_values: true } };
    }
    Operation { address, consistency: Consistency::EACH_QUORUM, action: Action::touch(TTL_IS_CLOCK_FROM) }
}
