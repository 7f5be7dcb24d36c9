//! A change feed consumer's state for one node: the log entries fetched from it, and the calls to it that are in
//! flight.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};

use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::{
    cache::Cache,
    log::{Entry, Position},
    token::Cursor,
};
use crate::{
    ident::{NodeId, StoreKey},
    operation::Address,
    tick::Tick,
};

/// The pause after a failed call. It doubles with each further failure.
const RETRY_MS_MIN: u64 = 50;
const RETRY_MS_MAX: u64 = 1_000;

/// A node counts as down after this many failures in a row, which take about four seconds.
const FAILURES_DOWN: u32 = 8;

/// How often a key is read before the feed accepts a quorum without the owner that logged it. That owner may have an
/// unreadable record, or not be in the partition's view yet. Any other owner that gets the change logs it too.
const READS_MAX: u8 = 3;

/// The number of keys in the first batch of reads, when the size of their values is still unknown.
const FIRST_READ_KEYS: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Source {
    /// Where the next page begins. `None` until the node has reported the end of its log.
    pub(super) fetched: Option<Cursor>,
    /// Where `queue` begins.
    pub(super) done: Option<Cursor>,
    pub(super) queue: VecDeque<Step>,
    pub(super) fetch: Option<Fetch>,
    pub(super) read: Option<Read>,
    pub(super) read_keys: usize,
    /// The pass in which the last page was requested, if that page ended the log.
    pub(super) at_end: Option<u64>,
    /// Set when the current pass has processed the whole log: the partitions that the node was still receiving.
    pub(super) reached: Option<Vec<u32>>,
    /// The pass in which the latest gap in this log was found.
    pub(super) gap_pass: u64,
    pub(super) failures: u32,
    pub(super) retry_at: Tick,
    pub(super) poll_at: Tick,
}

#[derive(Debug)]
pub(super) enum Step {
    Entry(Item),
    /// The end of a page.
    Cursor(Cursor),
    /// The end of the log.
    End {
        pass: u64,
        incomplete: Vec<u32>,
    },
}

#[derive(Debug)]
pub(super) struct Item {
    entry: Entry,
    /// A hash of the bucket and the key.
    name: u128,
    is_scanned: bool,
    state: State,
    reads: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Reading,
    Done,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fetch {
    pub(super) id: u64,
    pub(super) pass: u64,
    pub(super) sent: Tick,
    pub(super) since_epoch: u64,
    /// Whether the node may wait for an entry.
    pub(super) is_held: bool,
}

#[derive(Debug)]
pub(super) struct Read {
    pub(super) id: u64,
    pub(super) keys: Vec<Key>,
}

#[derive(Debug)]
pub(super) struct Key {
    pub(super) name: u128,
    pub(super) address: Address,
    pub(super) is_scanned: bool,
}

/// Whether a successful read has included the record of the node that logged the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inclusion {
    Included,
    Omitted,
    /// The node is a former owner, or another region has answered.
    Impossible,
}

impl Source {
    pub(super) fn new(cursor: Option<Cursor>) -> Self {
        Self { fetched: cursor.clone(), done: cursor, read_keys: FIRST_READ_KEYS, ..Self::default() }
    }

    pub(super) fn gap(&self) -> u64 {
        self.fetched.as_ref().map_or(0, |cursor| cursor.gap)
    }

    pub(super) fn clear_gap(&mut self) {
        self.fetched.iter_mut().chain(&mut self.done).for_each(|cursor| cursor.gap = 0);
        for step in &mut self.queue {
            if let Step::Cursor(cursor) = step {
                cursor.gap = 0;
            }
        }
    }

    pub(super) fn is_down(&self) -> bool {
        self.failures >= FAILURES_DOWN
    }

    pub(super) fn fail(&mut self, now: Tick) {
        self.retry_at = now.after((RETRY_MS_MIN << self.failures).min(RETRY_MS_MAX));
        self.failures = (self.failures + 1).min(FAILURES_DOWN);
    }

    /// Drops the queue, so that a node that does not answer can't keep others from reading the same keys.
    pub(super) fn rewind(&mut self) {
        self.queue.clear();
        (self.fetched, self.fetch, self.at_end) = (self.done.clone(), None, None);
    }

    pub(super) fn push(&mut self, entries: Vec<Entry>, is_scanned: bool, next: Cursor) {
        self.queue.extend(entries.into_iter().map(|entry| {
            let name = xxh3_128_with_seed(&entry.key, xxh3_64(&entry.bucket));
            Step::Entry(Item { entry, name, is_scanned, state: State::Waiting, reads: 0 })
        }));
        self.queue.push_back(Step::Cursor(next.clone()));
        self.fetched = Some(next);
    }

    /// Chooses keys to read that are not `busy`, and adds them to it. Skips records that were read at another node. A
    /// record that the same node logs again has been removed and restored in between.
    pub(super) fn begin_read(&mut self, node: NodeId, records: &Cache<NodeId>, busy: &mut BTreeSet<u128>) -> Vec<Key> {
        let (mut keys, mut names, limit) = (Vec::new(), BTreeSet::new(), self.read_keys);
        for item in self.items(State::Waiting) {
            if names.contains(&item.name) {
                item.state = State::Reading;
            } else if keys.len() == limit {
                continue;
            } else if records.get(item.record()).is_some_and(|reader| reader != node) {
                item.state = State::Done;
            } else if busy.insert(item.name) {
                item.state = State::Reading;
                names.insert(item.name);
                let address = Address::new(item.entry.bucket.clone(), item.entry.key.clone());
                keys.push(Key { name: item.name, address, is_scanned: item.is_scanned });
            }
        }
        keys
    }

    /// `read` has the keys whose reads have succeeded, and whether each has a value.
    pub(super) fn end_read(
        &mut self,
        node: NodeId,
        read: &BTreeMap<u128, (Inclusion, bool)>,
        records: &mut Cache<NodeId>,
    ) {
        for item in self.items(State::Reading) {
            let found = read.get(&item.name);
            item.reads += u8::from(found.is_some());
            // Repair may have restored a reaped record. Its next removal has the same digest as the last.
            if found.is_some_and(|(_, has_value)| *has_value) {
                records.remove(item.name ^ u128::from(!item.entry.digest));
            }
            item.state = match found.map(|(inclusion, _)| inclusion) {
                Some(Inclusion::Included) => {
                    records.insert(item.record(), node);
                    State::Done
                }
                Some(Inclusion::Omitted) if item.reads < READS_MAX => State::Waiting,
                Some(Inclusion::Omitted | Inclusion::Impossible) => State::Done,
                None => State::Waiting,
            };
        }
    }

    /// Removes the finished steps at the front of the queue. Returns the new cursor if there were any.
    pub(super) fn advance(&mut self, current_pass: u64) -> Option<Cursor> {
        let is_finished = |step: &&Step| !matches!(step, Step::Entry(item) if item.state != State::Done);
        let count = self.queue.iter().take_while(is_finished).count();
        for (at, step) in self.queue.drain(..count).enumerate() {
            match step {
                Step::Entry(Item { entry, is_scanned: false, .. }) => {
                    let (positions, shard) =
                        (&mut self.done.get_or_insert_default().positions, usize::from(entry.shard));
                    positions.resize(positions.len().max(shard + 1), Position::default());
                    positions[shard] = entry.position;
                }
                Step::Entry(Item { entry, .. }) if at + 1 == count => {
                    self.done.get_or_insert_default().scan = Some(StoreKey::of(&entry.bucket, &entry.key));
                }
                Step::Cursor(cursor) => (self.done, self.failures) = (Some(cursor), 0),
                Step::End { pass, incomplete } if pass == current_pass => self.reached = Some(incomplete),
                Step::Entry(_) | Step::End { .. } => {}
            }
        }
        self.done.as_ref().filter(|_| count > 0).cloned()
    }

    fn items(&mut self, state: State) -> impl Iterator<Item = &mut Item> {
        self.queue.iter_mut().filter_map(move |step| match step {
            Step::Entry(item) if item.state == state => Some(item),
            Step::Entry(_) | Step::Cursor(_) | Step::End { .. } => None,
        })
    }
}

impl Item {
    fn record(&self) -> u128 {
        self.name ^ u128::from(self.entry.digest)
    }
}
