//! An index of the watches that wait for a write, by bucket and key prefix. A write finds those that it concerns in a
//! few lookups, and never visits the others.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use dynamo::{
    ident::{StoreKey, user_key},
    segment::Segment,
    watch::log::LoggedWrite,
};
use tokio::sync::Notify;

/// The keys whose writes a watch wants.
#[derive(Clone, Debug, Default)]
pub struct WatchedKeys {
    /// The stored name of a bucket; `None` for all.
    pub bucket: Option<Bytes>,
    /// A prefix of the stored key in one bucket, and of the key that users know in all.
    pub prefix: Bytes,
    pub segment: Segment,
}

#[derive(Debug, Default)]
pub(crate) struct Waiters {
    of_bucket: BTreeMap<Bytes, Prefixes>,
    of_all: Prefixes,
    /// The number of waiters that were ever added.
    added: u64,
}

#[derive(Debug)]
pub(crate) struct Waiter {
    number: u64,
    keys: WatchedKeys,
    /// The position of the first write of its keys. With that it leaves the index.
    pub(crate) first: OnceLock<u64>,
    pub(crate) wake: Notify,
}

/// Waiters by prefix, and then by number.
#[derive(Debug, Default)]
struct Prefixes(BTreeMap<Bytes, BTreeMap<u64, Arc<Waiter>>>);

impl WatchedKeys {
    /// Whether a write is for one of them. It does not decode the record.
    pub fn contains(&self, write: &LoggedWrite) -> bool {
        let has_prefix = |(bucket, key): (&[u8], &[u8])| match &self.bucket {
            Some(name) => name == bucket && key.starts_with(&self.prefix),
            None => user_key(bucket, key).starts_with(&self.prefix),
        };
        write.names().is_some_and(has_prefix) && self.segment.contains(&write.store_key().id())
    }
}

impl Waiters {
    pub(crate) fn add(&mut self, keys: WatchedKeys) -> Arc<Waiter> {
        self.added += 1;
        let waiter = Arc::new(Waiter { number: self.added, keys, first: OnceLock::new(), wake: Notify::new() });
        let prefixes = match &waiter.keys.bucket {
            Some(name) => self.of_bucket.entry(name.clone()).or_default(),
            None => &mut self.of_all,
        };
        prefixes.0.entry(waiter.keys.prefix.clone()).or_default().insert(waiter.number, Arc::clone(&waiter));
        waiter
    }

    pub(crate) fn remove(&mut self, waiter: &Waiter) {
        let Some(name) = &waiter.keys.bucket else { return self.of_all.remove(waiter) };
        let Some(prefixes) = self.of_bucket.get_mut(name) else { return };
        prefixes.remove(waiter);
        if prefixes.0.is_empty() {
            self.of_bucket.remove(name);
        }
    }

    /// Moves the waiters for a write to `woken`, and gives them its position.
    pub(crate) fn take(&mut self, write: &LoggedWrite, position: u64, woken: &mut Vec<Arc<Waiter>>) {
        if self.is_empty() {
            return;
        }
        let (Some((bucket, key)), earlier) = (write.names(), woken.len()) else { return };
        if let Some(prefixes) = self.of_bucket.get(bucket) {
            prefixes.find(key, write.store_key(), woken);
        }
        self.of_all.find(user_key(bucket, key), write.store_key(), woken);
        for waiter in &woken[earlier..] {
            waiter.first.get_or_init(|| position);
            self.remove(waiter);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.of_bucket.is_empty() && self.of_all.0.is_empty()
    }
}

impl Prefixes {
    fn remove(&mut self, waiter: &Waiter) {
        let Some(waiters) = self.0.get_mut(&waiter.keys.prefix) else { return };
        waiters.remove(&waiter.number);
        if waiters.is_empty() {
            self.0.remove(&waiter.keys.prefix);
        }
    }

    /// Adds the waiters for a key to `found`, from the longest prefix to the shortest.
    fn find(&self, key: &[u8], store_key: StoreKey, found: &mut Vec<Arc<Waiter>>) {
        let mut end = Bound::Included(key);
        while let Some((prefix, waiters)) = self.0.range::<[u8], _>((Bound::Unbounded, end)).next_back() {
            let common = prefix.iter().zip(key).take_while(|(left, right)| left == right).count();
            end = if common == prefix.len() {
                found.extend(waiters.values().filter(|it| it.keys.segment.contains(&store_key.id())).cloned());
                Bound::Excluded(&key[..common])
            } else {
                // A longer prefix of the key would sort after this one.
                Bound::Included(&key[..common])
            };
        }
    }
}
