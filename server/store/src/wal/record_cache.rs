//! An in-memory cache of recently read or written records. A hit needs no table lookup and no checksum verification.
//!
//! A cached record is always the one that a reader would find without the cache; [`super::overlay::Overlays`] ensures
//! that.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dynamo::{cpu_cache, ident::StoreKey};
use quick_cache::{
    Weighter,
    sync::{Cache, DefaultLifecycle},
};
use rustc_hash::FxBuildHasher;

use crate::{format::changeset::Changeset, lmdb::schema::RECORDS};

/// The memory overhead of a cached record: its key, twice its slot in the cache's tables, and the allocator's overhead.
const ENTRY_OVERHEAD_BYTES: u64 = 160;

/// The typical length of a record, used to estimate how many entries the cache will hold.
const RECORD_BYTES_USUAL: u64 = 256;

/// A record larger than the cache's size divided by this is not cached, because it would evict too many others.
const PARTS_MIN: u64 = 64;

#[derive(Debug)]
pub(crate) struct RecordCache {
    records: Cache<StoreKey, Bytes, Weight, FxBuildHasher>,
    bytes_max: u64,
    /// While this is set, all lookups miss and inserts are ignored.
    is_paused: AtomicBool,
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<StoreKey, Bytes> for Weight {
    fn weight(&self, _: &StoreKey, record: &Bytes) -> u64 {
        ENTRY_OVERHEAD_BYTES + record.len() as u64
    }
}

impl RecordCache {
    pub(crate) fn new(bytes_max: u64) -> Self {
        let usual = usize::try_from(bytes_max / (ENTRY_OVERHEAD_BYTES + RECORD_BYTES_USUAL)).unwrap_or(usize::MAX);
        let records = Cache::with(usual, bytes_max, Weight, FxBuildHasher, DefaultLifecycle::default());
        Self { records, bytes_max, is_paused: AtomicBool::new(false) }
    }

    pub(crate) fn get(&self, key: &StoreKey) -> Option<Bytes> {
        if self.is_paused.load(Ordering::Acquire) { None } else { self.records.get(key) }
    }

    /// The cached records among `keys`, in order, prefetched into the CPU's cache.
    pub(crate) fn prefetch(&self, keys: &[StoreKey]) -> Vec<(StoreKey, Bytes)> {
        let records = keys.iter().filter_map(|key| Some((*key, self.get(key)?)));
        records.inspect(|(_, record)| cpu_cache::prefetch(&record[..])).collect()
    }

    /// Adds a verified record, if it is not too long.
    pub(crate) fn insert(&self, key: StoreKey, record: Bytes) {
        if (ENTRY_OVERHEAD_BYTES + record.len() as u64) * PARTS_MIN > self.bytes_max {
            self.records.remove(&key);
        } else if !self.is_paused.load(Ordering::Acquire) {
            self.records.insert(key, record);
        }
    }

    /// Replaces the records that a group of writes has changed.
    pub(crate) fn update(&self, changes: &Changeset) {
        for (key, changed) in changes.table(RECORDS) {
            let Ok(key) = <[u8; 32]>::try_from(&key[..]).map(StoreKey) else { continue };
            match changed {
                Some(record) => self.insert(key, record.clone()),
                None => drop(self.records.remove(&key)),
            }
        }
    }

    /// Forgets the records that a group of writes changes, and is not used until [`RecordCache::resume`].
    pub(crate) fn pause(&self, changes: &Changeset) {
        self.is_paused.store(true, Ordering::Release);
        for (key, _) in changes.table(RECORDS) {
            if let Ok(key) = <[u8; 32]>::try_from(&key[..]) {
                self.records.remove(&StoreKey(key));
            }
        }
    }

    pub(crate) fn resume(&self) {
        self.is_paused.store(false, Ordering::Release);
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Bytes that its records take.
    pub(crate) fn bytes(&self) -> u64 {
        self.records.weight()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dynamo::ident::StoreKey;

    use super::{ENTRY_OVERHEAD_BYTES, RecordCache};

    #[test]
    fn it_keeps_to_its_size_and_takes_no_record_that_would_push_out_the_others() {
        let cache = RecordCache::new(1 << 20);
        for number in 0..10_000_u32 {
            let mut key = [0; 32];
            key[..4].copy_from_slice(&number.to_be_bytes());
            cache.insert(StoreKey(key), Bytes::from(vec![1; 400]));
        }
        assert!(cache.bytes() <= 1 << 20 && cache.bytes() > 1 << 19, "{}", cache.bytes());
        cache.insert(StoreKey([7; 32]), Bytes::from(vec![1; 400]));
        assert!(cache.get(&StoreKey([7; 32])).is_some());
        cache.insert(StoreKey([7; 32]), Bytes::from(vec![2; (1 << 14) - ENTRY_OVERHEAD_BYTES as usize + 1]));
        assert_eq!(cache.get(&StoreKey([7; 32])), None, "the shorter one is outdated, and the longer one is too long");
    }
}
