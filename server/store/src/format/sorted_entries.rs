//! An in-memory map of the changed entries of one table, with a hash index for lookups and sorted runs for iteration in
//! key order. An ordered tree of this size would cost a CPU cache miss at each level, and every write makes several
//! lookups.

use std::{iter, ops::Bound};

use bytes::Bytes;
use dynamo::cpu_cache;
use hashbrown::{HashTable, hash_table::Entry};
use xxhash_rust::xxh3::xxh3_64;

use super::key::{Key, NewValue};

/// Entries are stored in chunks of this size, so that growth copies none of them.
const CHUNK_ENTRIES: usize = 1_024;

/// Maximum length of a merged run. Such a merge takes about a millisecond, during which readers wait.
const RUN_ENTRIES_MAX: usize = if cfg!(test) { 64 } else { 128 << 10 };

/// A key that is out of order is inserted into the last run while that is shorter than this, and does not begin another.
const SHORT_RUN_ENTRIES: usize = 32;

#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    chunks: Chunks,
    /// The hash of each key, and the index of its entry.
    by_hash: HashTable<(u32, u32)>,
    /// Sorted runs that together contain each entry once. Later runs are shorter.
    runs: Vec<Vec<RunEntry>>,
}

/// The entries, indexed in the order in which they were first changed.
#[derive(Clone, Debug, Default)]
struct Chunks(Vec<Vec<(Key, NewValue)>>);

/// A key prefix, which decides nearly every comparison, and the index of the key's entry.
#[derive(Clone, Copy, Debug)]
struct RunEntry {
    head: Head,
    number: u32,
}

/// The first 32 bytes of a key, padded with zeros. The keys of an index have their first 9 to 20 bytes in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Head(u64, u64, u64, u64);

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.by_hash.len()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&NewValue> {
        let hash = hash(key);
        let (_, number) = self.by_hash.find(spread(hash), |found| self.chunks.has(*found, hash, key))?;
        Some(&self.chunks.get(*number).1)
    }

    /// Prefetches the entries of `keys`, and returns their values. It compares only hashes, so a value may be that of
    /// another key. Each loop depends only on what the one before has prefetched.
    pub(super) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> impl Iterator<Item = &Bytes> {
        let hashes: Vec<u32> = keys.map(hash).collect();
        let found = hashes.into_iter().filter_map(|hash| self.by_hash.find(spread(hash), |found| found.0 == hash));
        let entries: Vec<_> = found.map(|(_, number)| self.chunks.get(*number)).collect();
        entries.iter().copied().for_each(cpu_cache::prefetch);
        entries.into_iter().filter_map(|(_, value)| value.as_ref())
    }

    /// Inserts a change. Returns the entry's previous change, if any.
    pub(super) fn insert(&mut self, key: Key, changed: NewValue) -> Option<NewValue> {
        let (hash, place) = (hash(&key), RunEntry { head: Head::of(&key), number: self.len() as u32 });
        match self.by_hash.entry(spread(hash), |found| self.chunks.has(*found, hash, &key), |found| spread(found.0)) {
            Entry::Occupied(found) => return Some(std::mem::replace(self.chunks.changed(found.get().1), changed)),
            Entry::Vacant(free) => free.insert((hash, place.number)),
        };
        self.chunks.push(key, changed);
        // The keys of a group commit arrive sorted, so they form one run.
        match self.runs.last_mut() {
            Some(run) if run.last().is_some_and(|last| self.chunks.order(last, &place).is_lt()) => run.push(place),
            Some(run) if run.len() < SHORT_RUN_ENTRIES => {
                run.insert(run.partition_point(|other| self.chunks.order(other, &place).is_lt()), place);
            }
            Some(_) | None => self.begin_run(place),
        }
        None
    }

    /// The entries from a bound on, or in reverse those that it leaves out. It searches each run only once.
    pub(super) fn walk(
        &self,
        from: Bound<&[u8]>,
        is_forward: bool,
    ) -> impl Iterator<Item = (&Key, &NewValue)> + use<'_> {
        let from = from.map(|key| (Head::of(key), key));
        let is_before = |place: &RunEntry| match from {
            Bound::Included((head, _)) | Bound::Excluded((head, _)) if place.head != head => place.head < head,
            Bound::Included((_, from)) => self.chunks.get(place.number).0[..] < *from,
            Bound::Excluded((_, from)) => self.chunks.get(place.number).0[..] <= *from,
            Bound::Unbounded => false,
        };
        let parts = self.runs.iter().map(|run| run.split_at(run.partition_point(is_before)));
        let mut rests: Vec<&[RunEntry]> =
            parts.map(|(before, after)| if is_forward { after } else { before }).collect();
        iter::from_fn(move || {
            let rests = rests.iter_mut().filter(|rest| !rest.is_empty());
            let place = match is_forward {
                true => rests.min_by(|left, right| self.chunks.order(&left[0], &right[0]))?.split_off_first(),
                false => rests
                    .max_by(|left, right| self.chunks.order(&left[left.len() - 1], &right[right.len() - 1]))?
                    .split_off_last(),
            };
            place.map(|place| self.chunks.pair(place))
        })
    }

    /// All entries, in any order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &NewValue)> {
        self.chunks.0.iter().flatten().map(|(key, changed)| (key, changed))
    }

    /// All entries, in the order of their keys.
    pub(super) fn sorted(&self) -> impl Iterator<Item = (&Key, &NewValue)> {
        let mut places = self.runs.concat();
        places.sort_by(|left, right| self.chunks.order(left, right));
        places.into_iter().map(|place| self.chunks.pair(&place))
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = (Key, NewValue)> {
        self.chunks.0.into_iter().flatten()
    }

    /// Merges runs of like length first, so that there are few, and each entry is moved only as often as they double.
    fn begin_run(&mut self, place: RunEntry) {
        while let [.., earlier, later] = &mut self.runs[..]
            && earlier.len() <= 2 * later.len()
            && earlier.len() + later.len() <= RUN_ENTRIES_MAX
        {
            earlier.append(later);
            // This sort finds the two runs, and merges them.
            earlier.sort_by(|left, right| self.chunks.order(left, right));
            self.runs.pop();
        }
        let mut run = Vec::with_capacity(SHORT_RUN_ENTRIES);
        run.push(place);
        self.runs.push(run);
    }
}

impl Head {
    fn of(key: &[u8]) -> Self {
        let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
        let bytes: [u8; 32] = key.first_chunk().copied().unwrap_or_else(padded);
        let word = |at: usize| u64::from_be_bytes(bytes.as_chunks().0[at]);
        Self(word(0), word(1), word(2), word(3))
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        self.sorted().eq(other.sorted())
    }
}

impl Chunks {
    fn get(&self, number: u32) -> &(Key, NewValue) {
        &self.0[number as usize / CHUNK_ENTRIES][number as usize % CHUNK_ENTRIES]
    }

    fn changed(&mut self, number: u32) -> &mut NewValue {
        &mut self.0[number as usize / CHUNK_ENTRIES][number as usize % CHUNK_ENTRIES].1
    }

    fn pair(&self, place: &RunEntry) -> (&Key, &NewValue) {
        let (key, changed) = self.get(place.number);
        (key, changed)
    }

    fn has(&self, (found, number): (u32, u32), hash: u32, key: &[u8]) -> bool {
        found == hash && self.get(number).0[..] == *key
    }

    fn order(&self, left: &RunEntry, right: &RunEntry) -> std::cmp::Ordering {
        left.head.cmp(&right.head).then_with(|| self.get(left.number).0.cmp(&self.get(right.number).0))
    }

    fn push(&mut self, key: Key, changed: NewValue) {
        if self.0.last().is_none_or(|chunk| chunk.len() == CHUNK_ENTRIES) {
            // The first chunk starts small, because most group commits are small.
            self.0.push(Vec::with_capacity(if self.0.is_empty() { 16 } else { CHUNK_ENTRIES }));
        }
        let last = self.0.len() - 1;
        self.0[last].push((key, changed));
    }
}

fn hash(key: &[u8]) -> u32 {
    xxh3_64(key) as u32
}

/// The table uses the lowest and the highest bits.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, ops::Bound};

    use bytes::Bytes;
    use dynamo::random::Random;

    use super::{CHUNK_ENTRIES, Entries, RUN_ENTRIES_MAX};
    use crate::format::key::Key;

    #[test]
    fn entries_are_found_and_ordered_as_in_a_tree() {
        let (mut entries, mut model, mut random) = (Entries::default(), BTreeMap::new(), Random::new(1));
        // Many have the same first 32 bytes.
        let key = |random: &mut Random| {
            let words = [random.below(40), 0, random.below(2), 0, random.next_u64()];
            Key::from(&words.map(u64::to_be_bytes).concat()[..*random.choose(&[3, 8, 24, 32, 33, 33, 40])])
        };
        for round in 0..600_u32 {
            let mut group: Vec<Key> = (0..random.below(30)).map(|_| key(&mut random)).collect();
            if round % 4 != 0 {
                group.sort();
            }
            for key in group {
                let changed = (random.below(5) > 0).then(|| Bytes::from(round.to_string()));
                assert_eq!(entries.insert(key.clone(), changed.clone()), model.insert(key, changed));
            }
            let from = key(&mut random);
            assert_eq!(entries.get(&from), model.get(&from));
            for from in [Bound::Included(&from), Bound::Excluded(&from), Bound::Unbounded] {
                let after = || model.range::<Key, _>((from, Bound::Unbounded));
                let walk = |is_forward| entries.walk(from.map(|from| &from[..]), is_forward).take(20);
                assert!(walk(true).eq(after().take(20)));
                assert!(walk(false).eq(model.iter().rev().skip(after().count()).take(20)));
            }
        }
        assert!(entries.sorted().eq(model.iter()) && entries.len() == model.len());
        assert!(entries.len() > 2 * CHUNK_ENTRIES && entries.runs.len() < 4 * entries.len() / RUN_ENTRIES_MAX);
    }
}
