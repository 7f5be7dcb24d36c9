//! The keys and buckets with most operations of clients, counted on request: while nobody asks, an operation costs a look at one number.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use dynamo::{
    command::Command,
    ident::StoreKey,
    operation::{Action, Failure, Operation},
    tick::Tick,
};
use schema::convert::{HOT_KEYS_MAX, HotKey, HotKeys};

/// How long a node counts after somebody has asked.
const COUNT_MS: u64 = 60_000;

/// Most keys that a worker counts. Beyond it, it forgets those with fewest operations, at least half.
const KEYS_MAX: usize = 8192;

/// The counts of all workers.
#[derive(Debug)]
pub struct HotKeyCounts {
    /// Since when they count, and until when; both are 0 while nobody asks. In ticks of the node's clock.
    since: AtomicU64,
    until: AtomicU64,
    workers: Vec<Mutex<Tally>>,
}

/// The counts of one worker.
#[derive(Debug, Default)]
struct Tally {
    keys: Counted<StoreKey>,
    buckets: Counted<Bytes>,
}

#[derive(Debug)]
struct Counted<K>(HashMap<K, HotKey>);

impl HotKeyCounts {
    pub fn new(workers: usize) -> Self {
        let workers = (0..workers).map(|_| Mutex::default()).collect();
        Self { since: AtomicU64::new(0), until: AtomicU64::new(0), workers }
    }

    pub(crate) fn is_counting(&self) -> bool {
        self.until.load(Ordering::Relaxed) > 0
    }

    /// Counts operations that have arrived at a worker.
    pub fn note(&self, worker: usize, now: Tick, operations: &[Result<Command, Failure>]) {
        if now.0 > self.until.load(Ordering::Relaxed) {
            self.until.store(0, Ordering::Relaxed);
            return self.clear();
        }
        let mut tally = locked(&self.workers[worker]);
        operations.iter().flatten().for_each(|operation| tally.note(operation));
    }

    /// What was counted so far; from now on it counts for a while. `begins`: from the beginning.
    pub fn ask(&self, now: Tick, begins: bool) -> HotKeys {
        if begins || !self.is_counting() {
            self.clear();
            self.since.store(now.0, Ordering::Relaxed);
        }
        self.until.store(now.after(COUNT_MS).0, Ordering::Relaxed);
        let mut all = Tally::default();
        for worker in &self.workers {
            let Tally { keys, buckets } = &*locked(worker);
            all.keys.add(keys);
            all.buckets.add(buckets);
        }
        let milliseconds = now.since(Tick(self.since.load(Ordering::Relaxed)));
        HotKeys { milliseconds, keys: all.keys.highest(), buckets: all.buckets.highest() }
    }

    fn clear(&self) {
        self.workers.iter().for_each(|worker| *locked(worker) = Tally::default());
    }
}

impl Tally {
    fn note(&mut self, operation: &Operation) {
        let (address, is_read) = (&operation.address, matches!(operation.action, Action::Get { .. }));
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        // Copied: the bytes of an operation are part of a request.
        let copied = Bytes::copy_from_slice;
        self.keys.note(&address.store_key, is_read, || {
            (
                address.store_key,
                HotKey { bucket: text(&address.bucket), key: copied(&address.key), ..HotKey::default() },
            )
        });
        let bucket = address.bucket.slice_ref(address.bucket_name());
        self.buckets
            .note(&bucket, is_read, || (copied(&bucket), HotKey { bucket: text(&bucket), ..HotKey::default() }));
    }
}

impl<K> Default for Counted<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Clone + Eq + Hash> Counted<K> {
    fn note(&mut self, key: &K, is_read: bool, first: impl FnOnce() -> (K, HotKey)) {
        if !self.0.contains_key(key) {
            if self.0.len() >= KEYS_MAX {
                self.make_room();
            }
            self.0.extend([first()]);
        }
        if let Some(hot) = self.0.get_mut(key) {
            hot.reads += u64::from(is_read);
            hot.writes += u64::from(!is_read);
        }
    }

    /// Forgets the keys with no more operations than the one in the middle. A hot key is not among them, and one that becomes hot later has
    /// lost little.
    fn make_room(&mut self) {
        let mut counts: Vec<u64> = self.0.values().map(operations).collect();
        let at = counts.len() / 2;
        let middle = *counts.select_nth_unstable(at).1;
        self.0.retain(|_, hot| operations(hot) > middle);
    }

    fn add(&mut self, other: &Self) {
        for (key, counted) in &other.0 {
            let hot = self.0.entry(key.clone()).or_insert_with(|| HotKey { reads: 0, writes: 0, ..counted.clone() });
            hot.reads += counted.reads;
            hot.writes += counted.writes;
        }
    }

    fn highest(self) -> Vec<HotKey> {
        let mut hot: Vec<HotKey> = self.0.into_values().collect();
        hot.sort_by(|one, other| operations(other).cmp(&operations(one)).then_with(|| one.key.cmp(&other.key)));
        hot.truncate(HOT_KEYS_MAX);
        hot
    }
}

fn operations(hot: &HotKey) -> u64 {
    hot.reads + hot.writes
}

fn locked(tally: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    tally.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use dynamo::{
        operation::{Address, Consistency, Operation},
        tick::Tick,
    };

    use super::{Action, COUNT_MS, HotKeyCounts, KEYS_MAX};

    fn get(key: &str) -> Result<super::Command, super::Failure> {
        let address = Address::new("default".into(), key.to_owned().into());
        Ok(Operation { address, consistency: Consistency::default(), action: Action::Get { without_values: false } }
            .into())
    }

    #[test]
    fn a_hot_key_is_found_among_more_keys_than_are_counted() {
        let counts = HotKeyCounts::new(2);
        assert!(!counts.is_counting(), "nobody has asked");
        counts.ask(Tick(5), true);
        for at in 0..10 * KEYS_MAX {
            counts.note(at % 2, Tick(6), &[get(&at.to_string())]);
            if at % 100 == 0 {
                counts.note(at % 2, Tick(6), &[get("hot")]);
            }
        }
        let found = counts.ask(Tick(1005), false);
        assert_eq!(found.milliseconds, 1000);
        assert_eq!((&found.keys[0].key[..], found.keys[0].reads), (&b"hot"[..], (10 * KEYS_MAX as u64).div_ceil(100)));
        assert_eq!((found.buckets.len(), found.buckets[0].reads), (1, found.keys[0].reads + 10 * KEYS_MAX as u64));
    }

    #[test]
    fn it_stops_when_nobody_asks_for_a_while() {
        let counts = HotKeyCounts::new(1);
        counts.ask(Tick(5), true);
        counts.note(0, Tick(5 + COUNT_MS), &[get("k")]);
        assert!(counts.is_counting());
        counts.note(0, Tick(6 + COUNT_MS), &[get("k")]);
        assert!(!counts.is_counting() && counts.ask(Tick(7 + COUNT_MS), false).keys.is_empty());
    }
}
