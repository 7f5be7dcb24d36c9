//! The store's status, for `quorate status`, metrics and tests.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use super::store::Store;
use crate::{
    disk::{
        filesystem::{self, SpaceLevel},
        health::Health,
    },
    lmdb::space::Pressure,
    shard::state::Shard,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreStatus {
    pub shards: Vec<ShardStatus>,
    /// Reads that found their record in the cache, since the store was opened.
    pub cache_hits: u64,
    /// Reads that missed the cache.
    pub cache_misses: u64,
    /// Bytes of the cached records.
    pub cache_bytes: u64,
    /// The free space of the file system, which journals, hints and other programs use too.
    pub disk_free_bytes: u64,
    /// The disk's free space level. It also counts as ample if free pages in the data files make up for a low disk.
    pub disk_level: SpaceLevel,
    /// The file system's free space level, ignoring free pages in the data files.
    pub free_space_level: SpaceLevel,
    pub inode_level: SpaceLevel,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    pub health: Health,
    pub pressure: Pressure,
    pub space_level: SpaceLevel,
    /// Percentage of the shard's capacity in use. It rejects new values from [`dynamo::replica::SOFT_PERCENT`] on.
    pub used_percent: u64,
    /// Records, tombstones included.
    pub records: u64,
    /// Number of partitions for which the shard has metadata.
    pub partitions: usize,
    /// Bytes of the pages in use at the last write.
    pub live_bytes: u64,
    /// Bytes that the shard may use, as of the last write.
    pub capacity_bytes: u64,
    /// Bytes that the shard's file takes on disk, including free pages and reserved space.
    pub disk_bytes: u64,
    /// Writes in the queue.
    pub waiting_writes: usize,
    /// Bytes in the queue.
    pub waiting_bytes: usize,
    /// Commits since the store was opened.
    pub commits: u64,
    /// Writes since the store was opened.
    pub writes: u64,
    /// Time spent in commits since the store was opened.
    pub commit_time: Duration,
}

impl Store {
    /// The approximate time that a write waits for the disk, in milliseconds, in the slowest shard.
    pub fn disk_wait_ms(&self) -> u32 {
        let slowest = self.shards().map(|shard| shard.gauges.commit_latency.expected_wait()).max().unwrap_or_default();
        u32::try_from(slowest.as_millis()).unwrap_or(u32::MAX)
    }

    pub fn status(&self) -> StoreStatus {
        StoreStatus::of(self)
    }

    /// Whether a shard, the disk or the hint store is low on space, or worse.
    pub fn is_short_of_space(&self) -> bool {
        self.status().space_level() >= SpaceLevel::Low || self.hints().status().is_low_on_space
    }
}

impl StoreStatus {
    /// Records in all shards.
    pub fn records(&self) -> u64 {
        self.shards.iter().map(|shard| shard.records).sum()
    }

    pub fn is_sound(&self) -> bool {
        self.shards.iter().all(|shard| shard.health == Health::Sound)
    }

    /// The worst level of any shard and of the disk.
    pub fn space_level(&self) -> SpaceLevel {
        self.shards.iter().map(|shard| shard.space_level).fold(self.disk_level.max(self.inode_level), Ord::max)
    }

    pub(super) fn of(store: &Store) -> Self {
        let disks = store.shards().map(|shard| {
            let tables = shard.tables.current();
            (filesystem::available_bytes(&tables.file), filesystem::space_levels(&tables.file, 0))
        });
        let (disk_free_bytes, (free_space_level, inode_level)) = disks.min().unwrap_or_default();
        let is_made_up = free_space_level > SpaceLevel::Ample
            && store.shards().all(|shard| has_ample_pages(shard, store.shards.len()));
        Self {
            shards: store.shards().map(ShardStatus::of).collect(),
            cache_hits: store.cache_counts.hits.load(Ordering::Relaxed),
            cache_misses: store.cache_counts.misses.load(Ordering::Relaxed),
            cache_bytes: store.shards().map(|shard| shard.tables.overlays.cached_bytes()).sum(),
            disk_free_bytes,
            disk_level: if is_made_up { SpaceLevel::Ample } else { free_space_level },
            free_space_level,
            inode_level,
        }
    }
}

/// Whether the disk would have ample space if each of `count` shards returned as many free pages as this one has. An
/// emptied file keeps its size until it is compacted, for which a full disk has no space.
fn has_ample_pages(shard: &Shard, count: usize) -> bool {
    let (tables, reusable_bytes) = (shard.tables.current(), shard.gauges.space.lock().usage.reusable_bytes());
    filesystem::is_overwritten_in_place(&tables.file)
        && filesystem::space_levels(&tables.file, reusable_bytes * count as u64).0 == SpaceLevel::Ample
}

impl ShardStatus {
    fn of(shard: &Shard) -> Self {
        let gauges = &shard.gauges;
        let space = *gauges.space.lock();
        let (waiting_writes, waiting_bytes) = shard.queue.waiting();
        Self {
            health: shard.health.read(),
            pressure: space.usage.pressure(),
            space_level: space.level(Instant::now()),
            used_percent: space.usage.used_percent(),
            records: shard.forest.read().records(),
            partitions: shard.views.read().len(),
            live_bytes: space.usage.live_bytes,
            capacity_bytes: space.usage.capacity_bytes,
            disk_bytes: filesystem::occupied_bytes(&shard.tables.current().file),
            waiting_writes,
            waiting_bytes,
            commits: gauges.commits.load(Ordering::Relaxed),
            writes: gauges.writes.load(Ordering::Relaxed),
            commit_time: Duration::from_micros(gauges.commit_us.load(Ordering::Relaxed)),
        }
    }
}
