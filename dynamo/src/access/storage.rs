//! The storage options of buckets: a bucket's own quota, eviction, compression, a change feed and deletion protection.
//!
//! Eviction destroys data, so only an explicit change may turn it on. Each option therefore has its own timestamp.
//! Otherwise a node with an outdated table could turn eviction back on by changing another option or a limit.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
};

use super::{AccessError, AccessTable, ENTRIES_MAX, Entry, clear, copy, is_name, join, value_of};
use crate::{ident::NodeId, staging::Timestamp};

/// The name of the feed that covers every bucket.
pub const ALL_BUCKETS: &str = "*";

/// The storage options of a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Storage {
    /// Whether nodes evict entries to keep the bucket within its quota. Requires a quota, and no protection.
    pub evicts: bool,
    pub compresses: bool,
    /// The retention of the bucket's own change feed; 0 if it has none.
    pub feed_ms: u64,
    /// Whether the bucket is protected from being emptied, dropped or evicted from.
    pub is_protected: bool,
}

/// The options to set; `None` leaves an option unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageChange {
    /// The bucket's own per-node quota; 0 for none. It is separate from a quota set by an operator, and can't raise
    /// that quota.
    pub max_bytes: Option<u64>,
    pub evicts: Option<bool>,
    pub compresses: Option<bool>,
    /// 0 disables the feed. This is the only option of [`ALL_BUCKETS`].
    pub feed_ms: Option<u64>,
    pub is_protected: Option<bool>,
}

/// The storage options, each as a map keyed by bucket name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) max_bytes: BTreeMap<String, Entry<u64>>,
    pub(super) evicting: BTreeMap<String, Entry<()>>,
    pub(super) compressed: BTreeMap<String, Entry<()>>,
    pub(super) feeds: BTreeMap<String, Entry<u64>>,
    pub(super) protected: BTreeMap<String, Entry<()>>,
}

impl StorageChange {
    /// Whether `name` is a bucket name, or is [`ALL_BUCKETS`] in a change that sets only the feed.
    pub fn applies_to(self, name: &str) -> bool {
        is_name(name) || name == ALL_BUCKETS && self == Self { feed_ms: self.feed_ms, ..Self::default() }
    }
}

impl AccessTable {
    pub fn bucket_storage(&self, bucket: &str) -> Storage {
        // A merge, or release 0.4.0, can leave both options on.
        let is_protected = value_of(&self.options.protected, bucket).is_some();
        let may_evict = !is_protected && self.bucket_limits(bucket).stored_bytes > 0;
        Storage {
            evicts: value_of(&self.options.evicting, bucket).is_some() && may_evict,
            compresses: value_of(&self.options.compressed, bucket).is_some(),
            feed_ms: value_of(&self.options.feeds, bucket).unwrap_or(0),
            is_protected,
        }
    }

    /// The buckets that are not stored in the default way, and [`ALL_BUCKETS`] if that has a feed.
    pub fn bucket_storages(&self) -> impl Iterator<Item = (&str, Storage)> {
        let names = self.buckets_with_options().into_iter();
        names.map(|name| (name, self.bucket_storage(name))).filter(|(_, storage)| *storage != Storage::default())
    }

    /// The buckets that have or had options, each of which takes space in the table.
    pub fn buckets_with_options(&self) -> BTreeSet<&str> {
        let Options { max_bytes, evicting, compressed, feeds, protected } = &self.options;
        let flags = evicting.keys().chain(compressed.keys()).chain(protected.keys());
        flags.chain(max_bytes.keys()).chain(feeds.keys()).map(String::as_str).collect()
    }

    /// Whether a bucket already has the options that `change` would set.
    pub fn has_storage(&self, bucket: &str, change: StorageChange) -> bool {
        let (storage, quota) = (self.bucket_storage(bucket), self.bucket_limits(bucket).stored_bytes);
        let has_quota = |wanted: u64| match self.own_max_bytes(bucket) {
            Some(own) => own == wanted,
            None => wanted == 0 || (1..=wanted).contains(&quota),
        };
        change.max_bytes.is_none_or(has_quota)
            && change.evicts.is_none_or(|evicts| evicts == storage.evicts)
            && change.compresses.is_none_or(|compresses| compresses == storage.compresses)
            && change.feed_ms.is_none_or(|feed_ms| feed_ms == storage.feed_ms)
            && change.is_protected.is_none_or(|is_protected| is_protected == storage.is_protected)
    }

    /// Sets the options that a change names. Afterward, only nodes of cluster version 4 can read the table.
    pub fn set_storage(
        &mut self,
        bucket: &str,
        change: StorageChange,
        wall_ms: u64,
        node: NodeId,
    ) -> Result<(), AccessError> {
        if !change.applies_to(bucket) {
            return Err(AccessError::Name(bucket.into()));
        }
        let known = self.buckets_with_options();
        if known.len() >= ENTRIES_MAX && !known.contains(bucket) {
            return Err(AccessError::TooMany);
        }
        let own = change.max_bytes.or(self.own_max_bytes(bucket)).filter(|bytes| *bytes > 0);
        let has_quota = own.is_some() || self.operator_limits(bucket).stored_bytes > 0;
        let evicts = change.evicts.unwrap_or(self.bucket_storage(bucket).evicts);
        if evicts && !has_quota {
            return Err(AccessError::NoQuota(bucket.into()));
        }
        let timestamp = self.next_timestamp(wall_ms, node);
        if change.max_bytes.is_some() {
            self.options.max_bytes.insert(bucket.into(), Entry { timestamp, value: own });
        }
        if change.evicts.is_some() {
            self.options.evicting.insert(bucket.into(), Entry { timestamp, value: evicts.then_some(()) });
        } else if !evicts && (change.max_bytes.is_some() || change.is_protected.is_some()) {
            // The option may be on but without effect. Neither a new quota nor the end of protection may activate it.
            clear(&mut self.options.evicting, bucket, timestamp);
        }
        if let Some(compresses) = change.compresses {
            self.options.compressed.insert(bucket.into(), Entry { timestamp, value: compresses.then_some(()) });
        }
        if let Some(feed_ms) = change.feed_ms {
            self.options.feeds.insert(bucket.into(), Entry { timestamp, value: (feed_ms > 0).then_some(feed_ms) });
        }
        if let Some(is_protected) = change.is_protected {
            self.options.protected.insert(bucket.into(), Entry { timestamp, value: is_protected.then_some(()) });
        }
        Ok(())
    }
}

impl Options {
    pub(super) fn join(&mut self, other: &Self) {
        join(&mut self.max_bytes, &other.max_bytes);
        join(&mut self.evicting, &other.evicting);
        join(&mut self.compressed, &other.compressed);
        join(&mut self.feeds, &other.feeds);
        join(&mut self.protected, &other.protected);
    }

    /// Turns on the options of a backup that do not depend on a quota.
    pub(super) fn restore(&mut self, backup: &AccessTable, timestamp: Timestamp) {
        for (name, storage) in backup.bucket_storages() {
            if storage.compresses {
                copy(&mut self.compressed, &backup.options.compressed, name, timestamp);
            }
            if storage.feed_ms > value_of(&self.feeds, name).unwrap_or(0) {
                copy(&mut self.feeds, &backup.options.feeds, name, timestamp);
            }
            if storage.is_protected {
                copy(&mut self.protected, &backup.options.protected, name, timestamp);
            }
        }
    }

    pub(super) fn clocks(&self) -> impl Iterator<Item = u64> {
        let flags = self.evicting.values().chain(self.compressed.values()).chain(self.protected.values());
        let numbers = self.max_bytes.values().chain(self.feeds.values());
        flags.map(|entry| entry.timestamp.clock).chain(numbers.map(|entry| entry.timestamp.clock))
    }
}

#[cfg(test)]
mod tests {
    use super::{AccessError, AccessTable, NodeId, Storage, StorageChange};
    use crate::access::Limits;

    const NOTHING: StorageChange =
        StorageChange { max_bytes: None, evicts: None, compresses: None, feed_ms: None, is_protected: None };
    const CACHE: StorageChange = StorageChange {
        max_bytes: Some(100),
        evicts: Some(true),
        compresses: Some(true),
        feed_ms: Some(7),
        is_protected: Some(false),
    };

    fn set(mut table: AccessTable, change: StorageChange, wall_ms: u64) -> AccessTable {
        table.set_storage("pages", change, wall_ms, NodeId(1)).unwrap();
        table
    }

    fn limit(mut table: AccessTable, stored_bytes: u64, wall_ms: u64) -> AccessTable {
        table.limit_bucket("pages".into(), Limits { stored_bytes, ..Limits::default() }, wall_ms, NodeId(2)).unwrap();
        table
    }

    fn merged(mut table: AccessTable, other: &AccessTable) -> AccessTable {
        table.join(other);
        table
    }

    #[test]
    fn options_survive_encoding_and_a_restore_and_leave_the_cluster_open() {
        let table = set(AccessTable::default(), CACHE, 1);
        assert_eq!(AccessTable::decode(&table.shared().encode()).unwrap(), table);
        let mut restored = AccessTable::default();
        restored.restore(&table, 2, NodeId(1)).unwrap();
        assert!(
            restored
                .bucket_storages()
                .eq([("pages", Storage { evicts: true, compresses: true, feed_ms: 7, is_protected: false })])
        );
        assert!(restored.has_storage("pages", CACHE) && restored.is_open());
    }

    #[test]
    fn only_a_change_that_names_eviction_turns_it_on() {
        let evicts = |table: AccessTable| table.bucket_storage("pages").evicts;
        let cache = || set(AccessTable::default(), CACHE, 1);
        let resize = StorageChange { evicts: None, ..CACHE };
        let stopped = set(cache(), StorageChange { evicts: Some(false), ..NOTHING }, 2);
        assert!(!evicts(merged(limit(cache(), 200, 3), &stopped)));
        assert!(!evicts(merged(set(cache(), resize, 3), &stopped)));

        let limited = || limit(AccessTable::default(), 100, 1);
        let started = set(limited(), StorageChange { evicts: Some(true), ..NOTHING }, 2);
        assert!(evicts(limit(started.clone(), 200, 3)));
        assert!(!evicts(limit(limit(started.clone(), 0, 3), 200, 4)));
        let without_quota = || merged(limit(limited(), 0, 3), &started);
        assert!(!evicts(limit(without_quota(), 200, 4)) && !evicts(set(without_quota(), resize, 4)));
    }

    #[test]
    fn the_limits_of_an_operator_leave_max_bytes_and_eviction() {
        let mut table = set(AccessTable::default(), CACHE, 1);
        for (stored_bytes, quota) in [(50, 50), (200, 100), (0, 100)] {
            table = limit(table, stored_bytes, 2);
            assert_eq!(table.bucket_limits("pages").stored_bytes, quota);
            assert!(table.has_storage("pages", CACHE));
        }
    }

    #[test]
    fn protection_wins_over_concurrent_eviction_and_its_end_does_not_start_it() {
        let protect = |is_protected| StorageChange { is_protected: Some(is_protected), ..NOTHING };
        let cache = set(AccessTable::default(), CACHE, 1);
        let both = merged(cache, &set(AccessTable::default(), protect(true), 2));
        let mut restored = AccessTable::default();
        restored.restore(&both, 3, NodeId(1)).unwrap();
        for table in [both, restored] {
            assert!(table.bucket_storage("pages").is_protected && !table.bucket_storage("pages").evicts);
            assert!(!set(table, protect(false), 4).bucket_storage("pages").evicts);
        }
    }

    #[test]
    fn eviction_needs_a_quota() {
        let change = StorageChange { max_bytes: None, ..CACHE };
        let refused = AccessTable::default().set_storage("pages", change, 1, NodeId(1));
        assert_eq!(refused, Err(AccessError::NoQuota("pages".into())));
    }

    #[test]
    fn max_bytes_never_raises_or_lifts_the_quota_of_an_operator() {
        let limited = limit(AccessTable::default(), 50, 1);
        for (max_bytes, quota) in [(10, 10), (100, 50), (0, 50)] {
            let later = set(AccessTable::default(), StorageChange { max_bytes: Some(max_bytes), ..NOTHING }, 2);
            assert_eq!(merged(later, &limited).bucket_limits("pages").stored_bytes, quota);
        }
    }
}
