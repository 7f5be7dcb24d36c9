//! Reports the disk space that the store and its buckets use, and the store's capacity. The total is measured on each
//! call, because other files on the disk change, too.

use std::sync::Arc;

use dynamo::{ident::RECORDS_BUCKET, reap::CacheSize};

use super::store::Store;
use crate::{
    lmdb::space::Space,
    shard::{bucket_sizes::bucket_metadata_name, state::Shard},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes of the pages in use, and of the writes that await a checkpoint (a memtable flush).
    pub used_bytes: u64,
    /// Maximum usable bytes: the configured size limit, or the space that the disk offers.
    pub capacity_bytes: u64,
}

impl Store {
    /// Returns the usage summed over all shards. A shard that can't be read counts as having no space.
    pub fn disk_usage(&self) -> DiskUsage {
        let shards = self.shards().filter_map(|shard| usage_of(shard, self.identity().shards));
        shards.fold(DiskUsage::default(), |sum, shard| DiskUsage {
            used_bytes: sum.used_bytes.saturating_add(shard.used_bytes),
            capacity_bytes: sum.capacity_bytes.saturating_add(shard.capacity_bytes),
        })
    }

    /// Returns the size of a bucket's records and secondary indexes on this node. `None` if it can't be read, or during the recount that
    /// follows an upgrade once.
    pub fn bucket_bytes(&self, bucket: &str) -> Option<u64> {
        let name = bucket_metadata_name(bucket.as_bytes());
        let records: u64 = self.shards().map(|shard| shard.bucket_bytes(&name)).sum::<Option<_>>()?;
        Some(records + self.index_bytes(|other| other == bucket))
    }

    /// [`Self::bucket_bytes`], divided into entries and tombstones. `None` while either is being counted.
    pub fn bucket_size(&self, bucket: &str) -> Option<CacheSize> {
        let entry_bytes: u64 = self.shards().map(|shard| shard.entry_bytes(bucket.as_bytes())).sum::<Option<_>>()?;
        let entry_bytes = entry_bytes + self.index_bytes(|other| other == bucket);
        Some(CacheSize { entry_bytes, tombstone_bytes: self.bucket_bytes(bucket)?.saturating_sub(entry_bytes) })
    }

    /// Like [`Self::bucket_size`], for eviction, which can't wait for a recount. Until the recount is done, tombstones
    /// count as entries.
    pub fn cache_size(&self, bucket: &str) -> CacheSize {
        let undivided = || CacheSize { entry_bytes: self.bucket_bytes(bucket).unwrap_or(0), tombstone_bytes: 0 };
        self.bucket_size(bucket).unwrap_or_else(undivided)
    }

    /// Sums [`Self::bucket_bytes`] over all buckets whose names start with `beginning`. The records of
    /// transactions belong to none.
    pub fn bucket_bytes_from(&self, beginning: &str) -> Option<u64> {
        let name = bucket_metadata_name(beginning.as_bytes());
        let records: u64 = self.shards().map(|shard| shard.bucket_bytes_from(&name, u64::MAX)).sum::<Option<_>>()?;
        let internal = if beginning.is_empty() { self.bucket_bytes(RECORDS_BUCKET)? } else { 0 };
        Some(records.saturating_sub(internal) + self.index_bytes(|bucket| bucket.starts_with(beginning)))
    }
}

fn usage_of(shard: &Shard, shards: u8) -> Option<DiskUsage> {
    let tables = shard.tables.for_reading();
    // If there is a size limit, it is the size of LMDB's memory map.
    let budget = tables.env.info().map_size as u64;
    let space = Space::new(Arc::clone(&tables.file), Some(budget), shards);
    let usage = space.measure(&*tables).ok()?.with_pending(shard.tables.overlays.bytes());
    Some(DiskUsage { used_bytes: usage.live_bytes, capacity_bytes: usage.capacity_bytes })
}
