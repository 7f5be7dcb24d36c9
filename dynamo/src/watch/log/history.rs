//! The writes that a watch log retains, by bucket, and the choice of which to evict. Adding, evicting or reading a
//! write visits no other bucket than its own, however many there are.
//!
//! Half of the space is divided among the buckets, so that a busy one does not interrupt the watches of quiet ones.
//! Beyond these shares the oldest writes go first, so that idle buckets do not take the history of a busy one.

use alloc::{
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque, binary_heap::PeekMut},
    vec::Vec,
};
use core::cmp::Reverse;

use slab::Slab;

use super::LoggedWrite;

/// The maximum number of buckets that have no writes in the log, but whose last eviction is still tracked individually.
const EMPTY_BUCKETS_MAX: usize = 4_096;

/// Each bucket is in exactly one of `candidates`, `spared` and `empty`. These refer to it by its slot in `buckets`.
#[derive(Debug)]
pub(super) struct History<T> {
    bytes_max: usize,
    bytes: usize,
    buckets: Slab<BucketLog<T>>,
    /// By the hash of the name.
    slots: BTreeMap<u64, usize>,
    /// The buckets that may exceed their share, by the position of their oldest write.
    candidates: BinaryHeap<Reverse<(u64, usize)>>,
    /// The buckets that eviction has found within their share, by size.
    spared: BTreeSet<(usize, usize)>,
    /// The buckets without writes, by the position of their last eviction.
    empty: BTreeSet<(u64, usize)>,
    /// The position and slot of each write after `evicted`, in order.
    sequence: VecDeque<(u64, usize)>,
    /// The last eviction from any bucket.
    evicted: Eviction,
    /// The last eviction from any bucket that is not in `buckets`.
    forgotten: Eviction,
}

#[derive(Debug)]
pub(super) struct BucketLog<T> {
    /// The hash of the name.
    pub(super) name: u64,
    pub(super) entries: VecDeque<Entry<T>>,
    pub(super) evicted: Eviction,
    bytes: usize,
    is_spared: bool,
}

#[derive(Debug)]
pub(super) struct Entry<T> {
    pub(super) position: u64,
    pub(super) at_ms: u64,
    pub(super) write: T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Eviction {
    pub(super) position: u64,
    /// From this time on nothing was evicted.
    pub(super) since_ms: u64,
}

impl<T: AsRef<LoggedWrite>> History<T> {
    pub(super) fn new(bytes_max: usize, forgotten: Eviction) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            buckets: Slab::new(),
            slots: BTreeMap::new(),
            candidates: BinaryHeap::new(),
            spared: BTreeSet::new(),
            empty: BTreeSet::new(),
            sequence: VecDeque::new(),
            evicted: forgotten,
            forgotten,
        }
    }

    /// Adds a bucket of a saved log, before its writes.
    pub(super) fn restore_bucket(&mut self, name: u64, evicted: Eviction) {
        if !self.slots.contains_key(&name) {
            let slot = self.add_bucket(name, evicted);
            self.empty.insert((evicted.position, slot));
            self.evicted = self.evicted.max(evicted);
        }
    }

    /// Orders the writes of a saved log, which were pushed bucket by bucket.
    pub(super) fn finish_restoring(&mut self) {
        self.sequence.make_contiguous().sort_unstable();
    }

    /// Adds the newest write of a bucket.
    pub(super) fn push(&mut self, name: u64, entry: Entry<T>) {
        let slot = match self.slots.get(&name) {
            Some(slot) => *slot,
            None => self.add_bucket(name, self.forgotten),
        };
        let (bucket, bytes) = (&mut self.buckets[slot], entry.write.as_ref().bytes());
        let is_candidate = !bucket.is_spared && !bucket.entries.is_empty();
        if bucket.is_spared {
            self.spared.remove(&(bucket.bytes, slot));
        } else if bucket.entries.is_empty() {
            self.empty.remove(&(bucket.evicted.position, slot));
        }
        self.sequence.push_back((entry.position, slot));
        bucket.entries.push_back(entry);
        bucket.bytes += bytes;
        self.bytes += bytes;
        if !is_candidate {
            self.add_candidate(slot);
        }
    }

    /// Evicts writes until the rest fits. The write at `newest` stays, however large it is.
    pub(super) fn evict(&mut self, newest: u64) {
        while self.evict_step(newest) {}
        self.tidy();
    }

    /// The last eviction from a bucket, or from any.
    pub(super) fn last_eviction(&self, bucket: Option<u64>) -> Eviction {
        bucket.map_or(self.evicted, |name| self.bucket(name).map_or(self.forgotten, |bucket| bucket.evicted))
    }

    /// Up to `count` writes of a bucket, or of all. `position` must not be before their last eviction.
    pub(super) fn after(&self, bucket: Option<u64>, position: u64, count: usize) -> Vec<&Entry<T>> {
        match bucket {
            Some(name) => self.bucket(name).into_iter().flat_map(|it| it.after(position)).take(count).collect(),
            None => {
                let first = self.sequence.partition_point(|(own, _)| *own <= position);
                let entry = |&(own, slot): &(u64, usize)| self.buckets[slot].after(own.saturating_sub(1)).next();
                self.sequence.range(first..).take(count).filter_map(entry).collect()
            }
        }
    }

    /// The position of the first write at or after a time, in a bucket or in any.
    pub(super) fn first_since(&self, bucket: Option<u64>, since_ms: u64) -> Option<u64> {
        let first = |BucketLog { entries, .. }: &BucketLog<T>| {
            Some(entries.get(entries.partition_point(|entry| entry.at_ms < since_ms))?.position)
        };
        match bucket {
            Some(name) => first(self.bucket(name)?),
            None => self.buckets().filter_map(first).min(),
        }
    }

    pub(super) fn bucket(&self, name: u64) -> Option<&BucketLog<T>> {
        self.slots.get(&name).map(|slot| &self.buckets[*slot])
    }

    pub(super) fn buckets(&self) -> impl ExactSizeIterator<Item = &BucketLog<T>> {
        self.slots.values().map(|slot| &self.buckets[*slot])
    }

    pub(super) fn forgotten(&self) -> Eviction {
        self.forgotten
    }

    /// Replaces a time in all evictions.
    pub(super) fn correct_time(&mut self, assumed_ms: u64, actual_ms: u64) {
        let of_buckets = self.buckets.iter_mut().map(|(_, bucket)| &mut bucket.evicted);
        let evictions = of_buckets.chain([&mut self.evicted, &mut self.forgotten]);
        evictions.filter(|it| it.since_ms == assumed_ms).for_each(|it| it.since_ms = actual_ms);
    }

    fn add_bucket(&mut self, name: u64, evicted: Eviction) -> usize {
        let slot =
            self.buckets.insert(BucketLog { name, entries: VecDeque::new(), evicted, bytes: 0, is_spared: false });
        self.slots.insert(name, slot);
        slot
    }

    fn add_candidate(&mut self, slot: usize) {
        let bucket = &mut self.buckets[slot];
        bucket.is_spared = false;
        self.candidates.push(Reverse((bucket.entries[0].position, slot)));
    }

    /// Evicts the oldest write of the candidates, or spares its bucket. Returns false if there is nothing to do.
    fn evict_step(&mut self, newest: u64) -> bool {
        if self.bytes <= self.bytes_max {
            return false;
        }
        let share = self.bytes_max / (2 * (self.candidates.len() + self.spared.len()));
        // One per step, and not all that exceed the share. It shrinks and grows with each bucket that comes and goes,
        // which would move thousands of equally large ones back and forth.
        if let Some(&(bytes, slot)) = self.spared.last()
            && bytes > share
        {
            self.spared.pop_last();
            self.add_candidate(slot);
        }
        let Some(mut oldest) = self.candidates.peek_mut().filter(|oldest| oldest.0.0 < newest) else { return false };
        let Reverse((_, slot)) = *oldest;
        let bucket = &mut self.buckets[slot];
        if bucket.bytes > share {
            self.bytes -= bucket.evict_oldest();
            self.evicted = self.evicted.max(bucket.evicted);
        }
        match bucket.entries.front() {
            Some(next) if bucket.bytes > share => *oldest = Reverse((next.position, slot)),
            Some(_) => {
                PeekMut::pop(oldest);
                bucket.is_spared = true;
                self.spared.insert((bucket.bytes, slot));
            }
            None => {
                PeekMut::pop(oldest);
                self.empty.insert((bucket.evicted.position, slot));
            }
        }
        true
    }

    /// Drops the references to evicted writes, and the buckets that have been empty the longest.
    fn tidy(&mut self) {
        while self.sequence.pop_front_if(|(position, _)| *position <= self.evicted.position).is_some() {}
        while self.empty.len() > EMPTY_BUCKETS_MAX
            && let Some((_, slot)) = self.empty.pop_first()
        {
            let bucket = self.buckets.remove(slot);
            self.slots.remove(&bucket.name);
            self.forgotten = self.forgotten.max(bucket.evicted);
        }
    }
}

impl<T: AsRef<LoggedWrite>> BucketLog<T> {
    fn after(&self, position: u64) -> impl Iterator<Item = &Entry<T>> {
        self.entries.range(self.entries.partition_point(|entry| entry.position <= position)..)
    }

    /// Returns the bytes that it has freed.
    fn evict_oldest(&mut self) -> usize {
        let Some(oldest) = self.entries.pop_front() else { return 0 };
        let bytes = oldest.write.as_ref().bytes();
        self.evicted = Eviction { position: oldest.position, since_ms: oldest.at_ms + 1 };
        self.bytes -= bytes;
        if 4 * self.entries.len() < self.entries.capacity() {
            self.entries.shrink_to(2 * self.entries.len());
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use alloc::{vec, vec::Vec};

    use super::{EMPTY_BUCKETS_MAX, Entry, Eviction, History, LoggedWrite};
    use crate::{ident::StoreKey, random::Random, watch::log::ENTRY_BYTES};

    fn history(bytes_max: usize) -> History<LoggedWrite> {
        History::new(bytes_max, Eviction { position: 0, since_ms: 0 })
    }

    /// Adds a write, and returns the number of steps of its eviction. Each visits at most two buckets.
    fn append(history: &mut History<LoggedWrite>, bucket: u64, position: u64, record_bytes: usize) -> usize {
        let write = LoggedWrite::new(StoreKey([0; 32]), vec![0; record_bytes].into());
        history.push(bucket, Entry { position, at_ms: 0, write });
        let steps = (0..).take_while(|_| history.evict_step(position)).count();
        history.tidy();
        steps
    }

    #[test]
    fn eviction_takes_a_few_steps_per_write_with_any_number_of_buckets() {
        // With 500 buckets, the share is as large as one write.
        for buckets in [1, 100, 499, 520, 600, 800, 10_000] {
            let (mut history, mut random) = (history(1_000 * ENTRY_BYTES), Random::new(buckets));
            let steps: usize = (1..=5_000).map(|at| append(&mut history, random.below(buckets), at, 0)).sum();
            assert!((4_000..=8_000).contains(&steps), "{steps} steps with {buckets} buckets");
            assert_eq!(history.bytes, history.bytes_max);
        }
    }

    #[test]
    fn only_buckets_beyond_their_share_lose_writes_and_readers_find_all_others() {
        for seed in 0..20 {
            let (mut history, mut random) = (history(40 * ENTRY_BYTES), Random::new(seed));
            let mut written = Vec::new();
            for position in 1..400 {
                let sizes: Vec<_> = history.buckets().map(|it| (it.name, it.bytes, it.evicted)).collect();
                let least_share = history.bytes_max / (2 * (1 + sizes.iter().filter(|it| it.1 > 0).count()));
                let spread = *random.choose(&[1, 3, 30]);
                let bucket = random.below(spread);
                append(&mut history, bucket, position, *random.choose(&[0, 0, 50, 900]));
                written.push((position, bucket));
                assert!(history.bytes <= history.bytes_max);
                for (name, _, evicted) in sizes.into_iter().filter(|it| it.0 != bucket && it.1 <= least_share) {
                    assert_eq!(history.last_eviction(Some(name)), evicted, "seed {seed}");
                }
                for read in [None, Some(0), Some(bucket)] {
                    let from = history.last_eviction(read).position;
                    let wanted = written.iter().filter(|it| it.0 > from && read.is_none_or(|name| name == it.1));
                    let found = history.after(read, from, usize::MAX);
                    assert!(found.iter().map(|it| it.position).eq(wanted.map(|it| it.0)), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn the_buckets_that_were_emptied_first_are_forgotten_and_still_show_their_gaps() {
        let (mut history, last) = (history(1), EMPTY_BUCKETS_MAX as u64 + 11);
        for position in 1..=last {
            append(&mut history, position, position, 0);
        }
        assert_eq!(history.buckets().len(), EMPTY_BUCKETS_MAX + 1);
        assert_eq!([1, 10, 11].map(|name| history.last_eviction(Some(name)).position), [10, 10, 11]);
    }
}
