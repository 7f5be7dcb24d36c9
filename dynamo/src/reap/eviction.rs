//! Chooses the entries that a cache bucket evicts: of a sample, those nearest to expiry, and then the oldest.
//!
//! Store keys are hashes, so any range of them is a fair sample. Reads do not count, and nothing is stored. The reaper
//! removes the chosen entries by ordinary deletes.

use alloc::vec::Vec;

use bytes::Bytes;

use super::filter::STRIP_BYTES_MIN;
use crate::{
    bug::{self, Bug},
    hlc,
    ident::StoreKey,
    operation::{Address, Sibling},
    record::{self, Record},
};

/// Eviction starts at the first share of the quota and aims for the second, so that writes rarely wait for it.
const START_PERCENT: u64 = 90;
const TARGET_PERCENT: u64 = 80;

/// The share of the quota that entries keep while an audit is about to remove the tombstones.
const KEPT_PERCENT: u64 = 40;

/// From this share of a bucket on, its tombstones are worth an audit.
const AUDIT_PERCENT: u64 = 10;

/// A cache may overshoot by its quota, or by this much: the tombstones of the seconds that an audit takes.
const OVERSHOOT_BYTES_MIN: u64 = 4 << 20;

/// A sample ends at either bound. Reading it takes some milliseconds, for which writes may wait.
const SAMPLE_ENTRIES_MAX: usize = 4_096;
const SAMPLE_BYTES_MAX: u64 = 64 << 20;

/// With correct clocks, only a retry is dated in the future, and by at most about half of this.
const MISDATED_MS: u64 = 120_000;

#[derive(Debug, Default)]
pub struct Sample {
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
}

pub fn needs_eviction(bytes: u64, bytes_max: u64) -> bool {
    bytes >= share(bytes_max, START_PERCENT, 100).max(1)
}

/// Whether a cache takes no more writes, although eviction or an audit is about to make room. A `limit` below the quota
/// is all that the store has room for.
pub fn overflows(bytes: u64, limit: u64, quota: u64) -> bool {
    bytes >= if limit < quota { limit } else { quota.saturating_add(quota.max(OVERSHOOT_BYTES_MIN)) }
}

impl Sample {
    /// Skips a damaged record.
    pub fn add(&mut self, store_key: &StoreKey, stored: &Bytes) {
        let Ok(Record { bucket, key, object, digest, .. }) = record::decode(store_key, stored) else { return };
        let (values, bytes) = (object.live().filter(|version| !version.is_emptied()), stored.len() as u64);
        let Some(expires) = values.map(|version| end_of_life(version.expires)).max() else {
            self.tombstone_bytes += bytes;
            return;
        };
        // Copies, so that the value is not kept in memory.
        let (bucket, key) = (Bytes::copy_from_slice(&bucket), Bytes::copy_from_slice(&key));
        let (address, clock) =
            (Address { store_key: *store_key, bucket, key }, record::newest_clock(stored).unwrap_or(0));
        self.entry_bytes += bytes;
        self.entries.push(Entry { address, digest, bytes, value_bytes: object.value_bytes(), expires, clock });
    }

    pub fn is_complete(&self) -> bool {
        self.entries.len() >= SAMPLE_ENTRIES_MAX || self.bytes() >= SAMPLE_BYTES_MAX
    }

    /// Whether it has many tombstones, or values so short that deleting them frees little.
    pub fn needs_audit(&self) -> bool {
        let value_bytes: u64 = self.entries.iter().map(|entry| entry.value_bytes).sum();
        self.has_many_tombstones() || value_bytes < self.entry_bytes / 2
    }

    pub fn has_many_tombstones(&self) -> bool {
        self.tombstone_bytes > share(self.bytes(), AUDIT_PERCENT, 100)
    }

    /// Whether the tombstones alone would need eviction, if the whole bucket takes `bytes`.
    pub fn is_full_of_tombstones(&self, bytes: u64, bytes_max: u64) -> bool {
        needs_eviction(share(bytes, self.tombstone_bytes, self.bytes().max(1)), bytes_max)
    }

    /// The entries that must go, in order, if the whole bucket takes `bytes`. Unless it `can_reap`, deleting a short
    /// value frees nothing.
    pub fn victims(mut self, bytes: u64, bytes_max: u64, can_reap: bool, wall_ms: u64) -> Vec<Entry> {
        let quota = share(self.bytes(), bytes_max, bytes.max(1));
        let room = share(quota, TARGET_PERCENT, 100).saturating_sub(self.tombstone_bytes);
        let kept = if can_reap { room.max(share(quota, KEPT_PERCENT, 100)) } else { room };
        self.entries.sort_unstable_by_key(|entry| (!entry.is_misdated(wall_ms), entry.expires, entry.clock));
        self.entries.retain(|entry| {
            let goes = self.entry_bytes > kept && (can_reap || entry.value_bytes >= STRIP_BYTES_MIN);
            self.entry_bytes -= if goes { entry.bytes } else { 0 };
            goes
        });
        self.entries
    }

    fn bytes(&self) -> u64 {
        self.entry_bytes + self.tombstone_bytes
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
}

fn end_of_life(expires: u64) -> u64 {
    if expires == 0 { u64::MAX } else { expires }
}

fn share(bytes: u64, parts: u64, of: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(parts) / u128::from(of)).unwrap_or(u64::MAX)
}
