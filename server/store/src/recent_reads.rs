//! Remembers when the entries of cache buckets were last read, and how often, so that eviction can spare them.
//!
//! It is a lock-free, set-associative table in memory. It may forget a read or confuse two keys, which only makes
//! eviction less accurate.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use dynamo::{ident::StoreKey, layout::bucket_of, reap::Reads, record};
use parking_lot::RwLock;

/// Associativity: a key can be in this many adjacent slots. A new key replaces the least recently read one.
const WAYS: usize = 4;

/// The table has one slot per this many bytes of cache quota, which is about the size of the smallest entry.
const QUOTA_BYTES_PER_SLOT: u64 = 128;

/// Bounds on the number of slots (32 KiB to 64 MiB). Larger caches protect only their most recently read entries.
const SLOTS_MIN: u64 = 1 << 12;
const SLOTS_MAX: u64 = 1 << 23;

/// A slot is `fingerprint of the key | fingerprint of the write | count | time in milliseconds`, or 0. The time wraps
/// around after eight years.
const KEY_MASK: u64 = u64::MAX << 44;
const WRITE_MASK: u64 = 0xf << 40;
const COUNT_SHIFT: u32 = 38;
const TIME_MASK: u64 = (1 << COUNT_SHIFT) - 1;

pub struct RecentReads {
    /// The table; `None` while no bucket is a cache.
    table: RwLock<Option<Arc<Table>>>,
    slots_max: u64,
    began: Instant,
}

struct Table {
    /// The names of the cache buckets, sorted.
    buckets: Vec<String>,
    /// The slots. Their number is a power of two.
    slots: Arc<[AtomicU64]>,
}

/// Records the reads of one batch, which share a timestamp.
pub(crate) struct ReadRecorder {
    table: Arc<Table>,
    now_ms: u64,
}

impl RecentReads {
    pub(crate) fn new(bytes_max: u64) -> Self {
        let slots_max = 1 << (bytes_max / size_of::<u64>() as u64).clamp(SLOTS_MIN, SLOTS_MAX).ilog2();
        Self { table: RwLock::default(), slots_max, began: Instant::now() }
    }

    /// Sets the cache buckets and their quotas. The table grows with the quotas, and keeps its contents.
    pub fn track(&self, caches: BTreeMap<String, u64>) {
        let wanted = caches.values().fold(0, |sum: u64, quota| sum.saturating_add(quota / QUOTA_BYTES_PER_SLOT));
        let count = wanted.clamp(SLOTS_MIN, self.slots_max).next_power_of_two() as usize;
        let table = (!caches.is_empty()).then(|| {
            let slots = match self.table().map(|table| Arc::clone(&table.slots)) {
                Some(slots) if slots.len() >= count => slots,
                // A key's set is chosen by the low bits of its hash, so each old set is copied to all the sets that it
                // splits into.
                Some(slots) => (0..count).map(|at| AtomicU64::new(slots[at % slots.len()].load(Relaxed))).collect(),
                None => (0..count).map(|_| AtomicU64::new(0)).collect(),
            };
            Arc::new(Table { buckets: caches.into_keys().collect(), slots })
        });
        *self.table.write() = table;
    }

    /// The reads of a record since its last write.
    pub fn of(&self, store_key: &StoreKey, record: &[u8]) -> Option<Reads> {
        self.table()?.reads(store_key, record, self.now_ms())
    }

    pub(crate) fn noter(&self) -> Option<ReadRecorder> {
        self.table().map(|table| ReadRecorder { table, now_ms: self.now_ms() })
    }

    fn table(&self) -> Option<Arc<Table>> {
        self.table.read().clone()
    }

    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64 & TIME_MASK
    }
}

impl ReadRecorder {
    pub(crate) fn note(&self, store_key: &StoreKey, record: &[u8]) {
        let Table { buckets, .. } = &*self.table;
        let is_cache = |name| buckets.binary_search_by(|cache| cache.as_bytes().cmp(bucket_of(name))).is_ok();
        if !record::bucket(record).is_some_and(is_cache) || record::is_tombstone(record) {
            return;
        }
        let (set, identity) = self.table.place(store_key, record);
        let own = set.iter().find(|slot| slot.load(Relaxed) & KEY_MASK == identity & KEY_MASK);
        let oldest = || set.iter().min_by_key(|slot| slot.load(Relaxed) & TIME_MASK);
        let Some(slot) = own.or_else(oldest) else { return };
        let before = slot.load(Relaxed);
        let count = (count_of(before, identity) + 1).min(Reads::COUNT_MAX);
        let after = identity | u64::from(count) << COUNT_SHIFT | self.now_ms;
        // Readers of a hot key would otherwise contend for its cache line.
        if after != before {
            slot.store(after, Relaxed);
        }
    }
}

impl Table {
    fn reads(&self, store_key: &StoreKey, record: &[u8], now_ms: u64) -> Option<Reads> {
        let (set, identity) = self.place(store_key, record);
        let slot = set.iter().map(|slot| slot.load(Relaxed)).find(|slot| count_of(*slot, identity) > 0)?;
        Some(Reads { idle_ms: now_ms.saturating_sub(slot & TIME_MASK), count: count_of(slot, identity) })
    }

    /// The slots that a record can be in, and its fingerprints.
    fn place(&self, store_key: &StoreKey, record: &[u8]) -> (&[AtomicU64], u64) {
        // The items of a group share their first bytes.
        let hash = u64::from_le_bytes(*store_key.0.last_chunk().expect("a store key has 32 bytes"));
        let write = xxhash_rust::xxh3::xxh3_64(&record::newest_clock(record).unwrap_or(0).to_le_bytes());
        let first = (hash as usize).wrapping_mul(WAYS) % self.slots.len();
        (&self.slots[first..first + WAYS], hash & KEY_MASK | write & WRITE_MASK)
    }
}

/// The reads that a slot has counted; 0 if it belongs to another key or write.
fn count_of(slot: u64, identity: u64) -> u8 {
    if slot & (KEY_MASK | WRITE_MASK) == identity { (slot >> COUNT_SHIFT) as u8 & Reads::COUNT_MAX } else { 0 }
}

#[cfg(test)]
mod tests {
    use dynamo::{
        ident::{OpId, StoreKey},
        operation::{Address, value_hash},
        record,
        version::{Actor, Content, Dot, Object, Version},
    };

    use super::{ReadRecorder, RecentReads, SLOTS_MIN};

    fn entry(bucket: &'static str, key: u64, clock: u64) -> (StoreKey, Vec<u8>) {
        let (mut object, content) = (Object::new(), Content::Value { bytes: "v".into(), hash: value_hash(b"v") });
        object.add(Version { dot: Dot { actor: Actor(1), seq: 1 }, op_id: OpId::NONE, clock, expires: 0, content });
        let address = Address::new(bucket.into(), key.to_string().into());
        (address.store_key, record::encode(&address, &object))
    }

    fn read(reads: &RecentReads, (key, record): &(StoreKey, Vec<u8>), now_ms: u64) {
        ReadRecorder { now_ms, ..reads.noter().unwrap() }.note(key, record);
    }

    fn seen(reads: &RecentReads, (key, record): &(StoreKey, Vec<u8>), now_ms: u64) -> Option<(u64, u8)> {
        reads.table().unwrap().reads(key, record, now_ms).map(|reads| (reads.idle_ms, reads.count))
    }

    #[test]
    fn reads_of_caches_count_from_the_last_write_and_survive_a_larger_quota() {
        let reads = RecentReads::new(1 << 20);
        assert!(reads.noter().is_none());
        reads.track([("cache".to_owned(), 1)].into());
        let (hot, other) = (entry("cache", 1, 7), entry("carts", 1, 7));
        for now_ms in 1..=5 {
            read(&reads, &hot, now_ms);
            read(&reads, &other, now_ms);
        }
        reads.track([("cache".to_owned(), u64::MAX), ("second".to_owned(), u64::MAX)].into());
        assert_eq!(reads.table().unwrap().slots.len(), (1 << 20) / 8);
        assert_eq!([seen(&reads, &hot, 9), seen(&reads, &other, 9)], [Some((4, 3)), None]);
        let inheriting = (8..108).filter(|clock| seen(&reads, &entry("cache", 1, *clock), 9).is_some());
        assert!(inheriting.count() < 20);
    }

    #[test]
    fn a_full_table_keeps_the_latest_reads() {
        let (reads, count) = (RecentReads::new(0), 4 * SLOTS_MIN);
        reads.track([("cache".to_owned(), u64::MAX)].into());
        (0..count).for_each(|key| read(&reads, &entry("cache", key, 7), key + 1));
        let kept = |first: u64| (first..first + 100).filter_map(|key| seen(&reads, &entry("cache", key, 7), 0)).count();
        assert_eq!([kept(0), kept(count - 100)], [0, 100]);
    }
}
