//! A bounded cache with which a change feed consumer deduplicates its reads and events. Evicting an entry is safe: it
//! only causes a repeated read or event.

use alloc::collections::BTreeMap;
use core::mem;

/// A map keyed by hash that keeps at least its `capacity` latest entries, and at most twice as many.
#[derive(Debug)]
pub(super) struct Cache<V> {
    young: BTreeMap<u128, V>,
    old: BTreeMap<u128, V>,
    capacity: usize,
    /// Whether the cache has every entry since the feed's last reset.
    pub(super) is_complete: bool,
}

impl<V: Copy> Cache<V> {
    pub(super) fn new(capacity: usize, is_complete: bool) -> Self {
        Self { young: BTreeMap::new(), old: BTreeMap::new(), capacity, is_complete }
    }

    pub(super) fn get(&self, hash: u128) -> Option<V> {
        self.young.get(&hash).or_else(|| self.old.get(&hash)).copied()
    }

    pub(super) fn remove(&mut self, hash: u128) {
        self.young.remove(&hash);
        self.old.remove(&hash);
    }

    pub(super) fn insert(&mut self, hash: u128, value: V) {
        if self.young.len() >= self.capacity {
            self.is_complete &= self.old.is_empty();
            self.old = mem::take(&mut self.young);
        }
        self.young.insert(hash, value);
    }
}
