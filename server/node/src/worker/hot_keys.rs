//! Finds hot keys, groups (keys stored together, like a Cassandra partition) and buckets by counting client operations.
//! Counting runs only for a while after it was requested; at other times, it costs one atomic load per operation.

use std::{
    borrow::Borrow,
    collections::HashMap,
    hash::Hash,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use dynamo::{ident::StoreKey, tick::Tick};
use parking_lot::Mutex;
use reports::diagnosis::HotGroup;
use schema::convert::{HOT_KEYS_MAX, HotKey, HotKeys};

use super::{
    operation_metrics::{Asked, Kind},
    request::{Request, Target},
};

/// How long a node keeps counting after a request.
const COUNT_MS: u64 = 60_000;

/// Maximum number of keys that a worker tracks; the same limit applies to groups and to buckets. Beyond it, at least
/// the colder half is dropped.
const KEYS_MAX: usize = 8192;

/// The counts of all workers.
#[derive(Debug)]
pub struct HotKeyCounts {
    /// The start and end of the counting period, in ticks of the node's clock. Both are 0 while counting is off.
    since: AtomicU64,
    until: AtomicU64,
    workers: Vec<Mutex<Tally>>,
}

/// The counts of one worker.
#[derive(Debug, Default)]
struct Tally {
    keys: Counted<StoreKey>,
    /// Keyed by the bucket name, a zero byte and the group name.
    groups: Counted<Vec<u8>>,
    buckets: Counted<Vec<u8>>,
}

#[derive(Debug)]
struct Counted<K>(HashMap<K, Entry>);

#[derive(Clone, Debug, Default)]
struct Entry {
    bucket: String,
    /// The stored key, or the group. Empty for a bucket.
    name: Bytes,
    reads: u64,
    writes: u64,
    lists: u64,
    rankings: u64,
}

impl HotKeyCounts {
    pub fn new(workers: usize) -> Self {
        let workers = (0..workers).map(|_| Mutex::default()).collect();
        Self { since: AtomicU64::new(0), until: AtomicU64::new(0), workers }
    }

    pub(crate) fn is_counting(&self) -> bool {
        self.until.load(Ordering::Relaxed) > 0
    }

    /// Counts operations that have arrived at a worker.
    pub(crate) fn note<'r>(&self, worker: usize, now: Tick, requests: impl IntoIterator<Item = Request<'r>>) {
        if now.0 > self.until.load(Ordering::Relaxed) {
            self.until.store(0, Ordering::Relaxed);
            return self.clear();
        }
        let mut tally = self.workers[worker].lock();
        requests.into_iter().for_each(|request| tally.note(request));
    }

    /// What was counted so far; from now on it counts for a while. `begins`: from the beginning.
    pub fn ask(&self, now: Tick, begins: bool) -> HotKeys {
        if begins || !self.is_counting() {
            self.clear();
            self.since.store(now.0, Ordering::Relaxed);
        }
        self.until.store(now.after(COUNT_MS).0, Ordering::Relaxed);
        let hot = |Entry { bucket, name, reads, writes, .. }| HotKey { bucket, key: name, reads, writes };
        HotKeys {
            milliseconds: now.since(Tick(self.since.load(Ordering::Relaxed))),
            keys: self.highest(|tally| &tally.keys).map(hot).collect(),
            buckets: self.highest(|tally| &tally.buckets).map(hot).collect(),
        }
    }

    /// The busiest groups of the count that [`Self::ask`] has started.
    pub fn groups(&self) -> Vec<HotGroup> {
        let hot = |Entry { bucket, name, reads, writes, lists, rankings }| HotGroup {
            bucket,
            group: name.to_vec(),
            reads,
            writes,
            lists,
            rankings,
        };
        self.highest(|tally| &tally.groups).map(hot).collect()
    }

    /// The busiest entries of all workers together.
    fn highest<K: Clone + Eq + Hash>(&self, of: fn(&Tally) -> &Counted<K>) -> impl Iterator<Item = Entry> {
        let mut all = Counted::default();
        self.workers.iter().for_each(|worker| all.add(of(&worker.lock())));
        let mut hot: Vec<Entry> = all.0.into_values().collect();
        hot.sort_by(|one, other| other.operations().cmp(&one.operations()).then_with(|| one.name.cmp(&other.name)));
        hot.into_iter().take(HOT_KEYS_MAX)
    }

    fn clear(&self) {
        self.workers.iter().for_each(|worker| *worker.lock() = Tally::default());
    }
}

impl Tally {
    fn note(&mut self, Request { asked, target }: Request<'_>) {
        if let Target::Key(address) = target {
            self.keys.note(&address.store_key, asked, &address.bucket, &address.key);
        }
        let bucket = target.bucket();
        if let Some(group) = target.group() {
            self.groups.note(&[bucket, &[0], group].concat()[..], asked, bucket, group);
        }
        self.buckets.note(bucket, asked, bucket, &[]);
    }
}

impl<K> Default for Counted<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Clone + Eq + Hash> Counted<K> {
    fn note<Q: Eq + Hash + ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q, asked: Asked, bucket: &[u8], name: &[u8])
    where
        K: Borrow<Q>,
    {
        if let Some(entry) = self.0.get_mut(key) {
            return entry.count(asked);
        }
        if self.0.len() >= KEYS_MAX {
            self.make_room();
        }
        // Copied: the bytes of an operation are part of a request.
        let (bucket, name) = (String::from_utf8_lossy(bucket).into_owned(), Bytes::copy_from_slice(name));
        self.0.entry(key.to_owned()).or_insert(Entry { bucket, name, ..Entry::default() }).count(asked);
    }

    /// Forgets the keys with no more operations than the one in the middle. A hot key is not among them, and one that becomes hot later has
    /// lost little.
    fn make_room(&mut self) {
        let mut counts: Vec<u64> = self.0.values().map(Entry::operations).collect();
        let at = counts.len() / 2;
        let middle = *counts.select_nth_unstable(at).1;
        self.0.retain(|_, entry| entry.operations() > middle);
    }

    fn add(&mut self, other: &Self) {
        for (key, counted) in &other.0 {
            self.0.entry(key.clone()).and_modify(|sum| sum.add(counted)).or_insert_with(|| counted.clone());
        }
    }
}

impl Entry {
    fn count(&mut self, asked: Asked) {
        self.reads += u64::from(!asked.is_write);
        self.writes += u64::from(asked.is_write);
        self.lists += u64::from(asked.kind == Kind::List);
        self.rankings += u64::from(asked.kind == Kind::Ranking);
    }

    fn add(&mut self, other: &Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.lists += other.lists;
        self.rankings += other.rankings;
    }

    fn operations(&self) -> u64 {
        self.reads + self.writes
    }
}

#[cfg(test)]
mod tests {
    use dynamo::{
        operation::{Action, Address, Consistency, Operation},
        tick::Tick,
    };

    use super::{Asked, COUNT_MS, HotKeyCounts, KEYS_MAX, Kind, Request, Target};

    fn get(key: &str) -> Operation {
        let address = Address::new("default".into(), key.to_owned().into());
        Operation { address, consistency: Consistency::default(), action: Action::Get { without_values: false } }
    }

    #[test]
    fn a_hot_group_is_found_among_more_groups_than_are_counted() {
        let counts = HotKeyCounts::new(2);
        counts.ask(Tick(5), true);
        let read = |worker, kind, target: Target<'_>| {
            counts.note(worker, Tick(6), [Request { asked: Asked::range(kind), target }]);
        };
        for at in 0..3 * KEYS_MAX {
            read(0, Kind::List, Target::Group { bucket: "shop", group: at.to_string().as_bytes() });
            if at % 100 == 0 {
                read(at / 100 % 2, Kind::Ranking, Target::Group { bucket: "shop", group: b"sold" });
            }
        }
        read(0, Kind::Watch, Target::Keys { bucket: Some("shop+"), prefix: b"sold\0" });
        let item = Operation { address: Address::named("shop", Some(b"sold"), "tea".into()), ..get("") };
        counts.note(1, Tick(6), [Request::of(&item)]);
        let (hot, rankings) = (counts.groups().swap_remove(0), (3 * KEYS_MAX as u64).div_ceil(100));
        assert_eq!((&*hot.bucket, &hot.group[..]), ("shop", &b"sold"[..]));
        assert_eq!((hot.reads, hot.lists, hot.rankings), (rankings + 2, 0, rankings));
        let buckets = counts.ask(Tick(7), false).buckets;
        assert_eq!((buckets.len(), buckets[0].reads), (1, hot.reads + 3 * KEYS_MAX as u64));
    }

    #[test]
    fn a_hot_key_is_found_among_more_keys_than_are_counted() {
        let counts = HotKeyCounts::new(2);
        assert!(!counts.is_counting(), "nobody has asked");
        counts.ask(Tick(5), true);
        for at in 0..10 * KEYS_MAX {
            counts.note(at % 2, Tick(6), [Request::of(&get(&at.to_string()))]);
            if at % 100 == 0 {
                counts.note(at % 2, Tick(6), [Request::of(&get("hot"))]);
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
        counts.note(0, Tick(5 + COUNT_MS), [Request::of(&get("k"))]);
        assert!(counts.is_counting());
        counts.note(0, Tick(6 + COUNT_MS), [Request::of(&get("k"))]);
        assert!(!counts.is_counting() && counts.ask(Tick(7 + COUNT_MS), false).keys.is_empty());
    }
}
