//! Chooses the entries that a cache bucket evicts to stay within its quota. From a sample of the bucket, it takes the
//! expired entries first, and then the least used.
//!
//! Store keys are hashes, so any range of them is an unbiased sample. The quota applies only to *entries*, the records
//! that have a value, so tombstones displace nothing. The reaper (the garbage collection task) removes the chosen
//! entries with ordinary deletes.

use alloc::vec::Vec;
use core::cmp::Reverse;

use bytes::Bytes;

use super::Claim;
use crate::{
    bug::{self, Bug},
    hlc,
    ident::{StoreKey, is_items_name},
    operation::{Address, Sibling},
    record::{self, Record},
};

/// Eviction starts at the first percentage of the quota and aims for the second, so that writes rarely wait for it.
const START_PERCENT: u64 = 90;
const TARGET_PERCENT: u64 = 85;

/// An owner that has seen no reads starts only at this percentage.
const LATE_START_PERCENT: u64 = 95;

/// Once tombstones take this percentage of a full cache's quota, it is worth running an audit to purge them.
const AUDIT_PERCENT: u64 = 5;

/// With fewer tombstones than this, a cache that is below its quota does not contribute to a shortage of space.
const MANY_TOMBSTONE_BYTES: u64 = 256 << 10;

/// An entry may stay idle this many times longer for each of its counted reads. An owner sees only some of the reads, so
/// recency alone would do worse than LRU on one server.
const READ_WEIGHT: u64 = 4;

/// A cache may overshoot by its quota, or by this much: the writes of the seconds that an audit takes.
const OVERSHOOT_BYTES_MIN: u64 = 4 << 20;

/// A sample ends when it reaches either limit. Reading it takes a few milliseconds, during which writes may wait.
const SAMPLE_ENTRIES_MAX: usize = 4_096;
const SAMPLE_BYTES_MAX: u64 = 64 << 20;

/// The maximum percentage that is evicted from a sample that covers only part of the cache. Another owner may already
/// have evicted from that part, leaving only hot entries.
const PARTIAL_SAMPLE_PERCENT: u64 = 20;

/// The owners evict a large excess in at least this many rounds. If one owner stalls, the others evict its share by
/// their own rankings, and its last batch then evicts entries that they chose to keep.
const ROUNDS_MIN: u64 = 8;

/// A tombstone also needs an entry in the expiry index, so deleting a shorter value frees no space.
const FREEING_BYTES_MIN: u64 = 128;

/// With correct clocks, only a retry is dated in the future, and by at most about half of this.
const MISDATED_MS: u64 = 120_000;

/// The space that a cache bucket uses on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheSize {
    pub entry_bytes: u64,
    pub tombstone_bytes: u64,
}

/// The reads of an entry that a node has seen since the entry's last write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reads {
    /// The time since the last read.
    pub idle_ms: u64,
    /// From 1 to [`Self::COUNT_MAX`].
    pub count: u8,
}

/// The fraction of a cache's entries for which a node has seen a read. Clients may prefer one owner, in which case the
/// others would evict hot entries, so the owner with the best coverage starts evicting first.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadCoverage {
    /// How much later this node starts evicting, in thousandths of the quota.
    delay: u64,
}

#[derive(Debug, Default)]
pub struct Sample {
    /// Without a claim, every key of the bucket may be evicted.
    claim: Option<Claim>,
    entries: Vec<Entry>,
    entry_bytes: u64,
    tombstone_bytes: u64,
}

/// A record with a value, which may have expired.
#[derive(Clone, Debug)]
pub struct Entry {
    pub address: Address,
    pub digest: u128,
    pub bytes: u64,
    value_bytes: u64,
    /// The latest of its values; [`u64::MAX`] for never.
    expires: u64,
    pub clock: u64,
    reads: Option<Reads>,
    /// Whether it is not a cache's entry, and so stays until it expires.
    is_spared: bool,
}

pub fn needs_eviction(bytes: u64, bytes_max: u64) -> bool {
    bytes >= share(bytes_max, START_PERCENT, 100).max(1)
}

/// Whether a cache takes no more writes, although eviction or an audit is about to free space. A `limit` below the
/// quota is all that the store has space for.
pub fn overflows(bytes: u64, limit: u64, quota: u64) -> bool {
    bytes >= if limit < quota { limit } else { quota.saturating_add(quota.max(OVERSHOOT_BYTES_MIN)) }
}

impl CacheSize {
    pub fn bytes(self) -> u64 {
        self.entry_bytes + self.tombstone_bytes
    }

    /// The bytes of entries that a cache with this limit has yet to evict, once it has started.
    pub fn excess(self, limit: u64) -> u64 {
        self.entry_bytes.saturating_sub(share(limit, TARGET_PERCENT, 100))
    }

    /// How much one of a cache's `owners` may evict before it checks the size again. They all evict at the same time, and
    /// together must not go far below the target.
    pub fn batch_bytes(self, limit: u64, owners: u64) -> u64 {
        (self.excess(limit) / ROUNDS_MIN).max(share(limit, START_PERCENT - TARGET_PERCENT, 100)) / owners.max(1)
    }

    pub fn needs_audit(self, limit: u64) -> bool {
        needs_eviction(self.bytes(), limit) && self.tombstone_bytes > share(limit, AUDIT_PERCENT, 100)
    }

    pub fn has_many_tombstones(self, limit: u64) -> bool {
        self.tombstone_bytes >= MANY_TOMBSTONE_BYTES || self.tombstone_bytes > 0 && self.bytes() >= limit
    }
}

impl ReadCoverage {
    /// Whether this node should evict now.
    pub fn is_due(self, size: CacheSize, limit: u64) -> bool {
        size.entry_bytes >= share(limit, 10 * START_PERCENT + self.delay, 1_000).max(1)
    }
}

impl Reads {
    /// With more, entries that were once popular would outstay those that are in use now.
    pub const COUNT_MAX: u8 = 3;
}

impl Sample {
    pub fn new(claim: Option<Claim>) -> Self {
        Self { claim, ..Self::default() }
    }

    /// Skips a damaged record. `reads` is only called for an entry.
    pub fn add(&mut self, store_key: &StoreKey, stored: &Bytes, reads: impl FnOnce() -> Option<Reads>) {
        let bytes = stored.len() as u64;
        if record::is_tombstone(stored) {
            self.tombstone_bytes += bytes;
            return;
        }
        let Ok(Record { bucket, key, object, digest, .. }) = record::decode(store_key, stored) else { return };
        let Some(expires) = object.live().map(|version| end_of_life(version.expires)).max() else { return };
        let is_spared = self.claim.as_ref().is_some_and(|claim| {
            let mut values = object.versions.iter().filter_map(|it| Some((it.content.bytes()?, it.expires > 0)));
            is_items_name(&bucket) || !values.all(|(value, expires)| claim.may_evict(&key, value, expires))
        });
        // Copies, so that the value is not kept in memory.
        let (bucket, key) = (Bytes::copy_from_slice(&bucket), Bytes::copy_from_slice(&key));
        let (address, clock) =
            (Address { store_key: *store_key, bucket, key }, record::newest_clock(stored).unwrap_or(0));
        let (value_bytes, reads) = (object.value_bytes(), reads());
        self.entry_bytes += bytes;
        self.entries.push(Entry { address, digest, bytes, value_bytes, expires, clock, reads, is_spared });
    }

    pub fn is_complete(&self) -> bool {
        self.entries.len() >= SAMPLE_ENTRIES_MAX || self.entry_bytes + self.tombstone_bytes >= SAMPLE_BYTES_MAX
    }

    /// Half of the entries count as full coverage, since many are never read.
    pub fn coverage(&self) -> ReadCoverage {
        let count = self.entries.len() as u64;
        let read = self.entries.iter().filter(|entry| entry.reads.is_some()).count() as u64;
        ReadCoverage {
            delay: share(10 * (LATE_START_PERCENT - START_PERCENT), count.saturating_sub(2 * read), count.max(1)),
        }
    }

    /// Leaves out the entries whose tombstones could take as many pages as they do.
    pub fn spare_short_values(&mut self) {
        self.entries.retain(|entry| entry.value_bytes >= FREEING_BYTES_MIN.max(entry.bytes / 2));
    }

    /// The entries that must go, in order: the sample's share of the cache's excess. For `dating_ms`, see
    /// [`Entry::is_misdated`].
    pub fn victims(mut self, size: CacheSize, limit: u64, wall_ms: u64, dating_ms: u64) -> Vec<Entry> {
        let excess = size.excess(limit);
        let most = if self.is_complete() { share(self.entry_bytes, PARTIAL_SAMPLE_PERCENT, 100) } else { u64::MAX };
        let mut wanted = share(self.entry_bytes, excess, size.entry_bytes.max(1)).min(most).max(excess.min(1));
        self.entries.retain(|entry| !entry.is_spared || entry.expires <= hlc::clock_of(wall_ms));
        self.entries.sort_by_cached_key(|entry| {
            let is_useless = entry.expires <= hlc::clock_of(wall_ms) || entry.is_misdated(dating_ms);
            (Reverse(is_useless), Reverse(entry.disuse(wall_ms)), entry.clock)
        });
        self.entries.retain(|entry| {
            let goes = wanted > 0;
            wanted = wanted.saturating_sub(entry.bytes);
            goes
        });
        self.entries
    }
}

impl Entry {
    /// Whether a wrong clock has dated it in the future. It is evicted first, or it would outlast all new entries.
    pub fn is_misdated(&self, wall_ms: u64) -> bool {
        hlc::wall_ms_of(self.clock) > wall_ms.saturating_add(MISDATED_MS)
    }

    /// Whether a read has found nothing that was written or touched after this entry was sampled.
    pub fn covers(&self, found: &[Sibling]) -> bool {
        found.iter().all(|sibling| sibling.clock <= self.clock && end_of_life(sibling.expires) <= self.expires)
            || bug::is_on(Bug::EvictReplacedEntry)
    }

    /// The time since its last read or write, in microseconds, discounted for repeated reads.
    fn disuse(&self, wall_ms: u64) -> u64 {
        let written_ms = wall_ms.saturating_sub(hlc::wall_ms_of(self.clock));
        let (idle_ms, count) = self.reads.map_or((written_ms, 0), |reads| (reads.idle_ms.min(written_ms), reads.count));
        idle_ms.saturating_mul(1_000) / (1 + READ_WEIGHT * u64::from(count))
    }
}

fn end_of_life(expires: u64) -> u64 {
    if expires == 0 { u64::MAX } else { expires }
}

fn share(bytes: u64, parts: u64, of: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(parts) / u128::from(of)).unwrap_or(u64::MAX)
}
