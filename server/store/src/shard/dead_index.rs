//! Tells sweeps which records to read (`docs/design/reaping.md`). It is in memory only, and only nominates: a sweep
//! judges each record as it is stored.
//!
//! The records that are due first have an entry each. For the others, each span of keys has a lower bound of their
//! times, and is walked when that is due. At first, one span covers all keys and is due at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
};

use dynamo::{
    ident::StoreKey,
    reap::{Filter, PAGE_RECORDS_MAX, Purpose},
    record,
};

use crate::bug::{self, Bug};

/// An entry takes up to 80 bytes, so a full schedule takes about a sixth as much memory as the record cache.
const CACHE_BYTES_PER_ENTRY: u64 = 512;

/// For a node without a cache.
const ENTRIES_MIN: u64 = 4_096;

/// As many as a node lists in one audit: 20 MiB.
const ENTRIES_MAX: u64 = 1 << 18;

/// The bound of a span in which every record that will be due has an entry. No sweep reaches it.
const NEVER: u64 = u64::MAX;

pub(crate) struct DeadIndex(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each is created by the first sweep for its purpose.
    schedules: Vec<Schedule>,
    entries_max: usize,
    #[cfg(test)]
    reads: usize,
}

/// Every record that may be selected for the purpose has an entry or a bound that is due no later than the record,
/// unless its span is being walked.
struct Schedule {
    purpose: Purpose,
    entries_max: usize,
    /// Entries move from here to `due` when a sweep reaches their time, because pages are in key order.
    waiting: BTreeSet<(u64, StoreKey)>,
    due: BTreeMap<StoreKey, u64>,
    /// By the last key of the span.
    bounds: BTreeMap<StoreKey, u64>,
    /// The greatest [`Due::written`].
    written: u64,
}

/// When a sweep must read a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Due {
    clock: u64,
    /// The same, unless the record waits for a value to expire: then the time of its last write.
    written: u64,
    has_value: bool,
    /// `None` unless it is a strong key.
    is_settled: Option<bool>,
}

/// A record that was written, removed or swept.
#[derive(Debug)]
pub(crate) struct DueChange {
    pub(crate) key: StoreKey,
    /// The time of the entry to remove. A stale entry that stays costs one read.
    pub(crate) before: Option<u64>,
    pub(crate) after: Option<Due>,
}

/// What the next page of a sweep reads.
pub(crate) struct Plan {
    /// `None` to walk all records.
    pub(crate) keys: Option<Vec<StoreKey>>,
    pub(crate) last: StoreKey,
    /// Records that are due later can't be selected.
    pub(crate) clock: u64,
}

impl Due {
    pub(crate) fn of(bytes: &[u8]) -> Option<Self> {
        Self::at(record::due_since(bytes)?, bytes)
    }

    pub(crate) fn at(clock: u64, bytes: &[u8]) -> Option<Self> {
        let clock = clock.min(NEVER - 1);
        let has_value = !record::outline(bytes)?.1;
        let written = record::newest_clock(bytes).filter(|_| has_value).map_or(clock, |newest| newest.min(clock));
        Some(Self { clock, written, has_value, is_settled: record::is_settled(bytes) })
    }

    pub(crate) fn concerns(&self, purpose: Purpose) -> bool {
        match purpose {
            Purpose::Remove => true,
            Purpose::Strip => self.has_value && self.is_settled.is_none(),
            Purpose::StripStrong => self.has_value && self.is_settled.is_some(),
            Purpose::Settle => self.is_settled == Some(false),
        }
    }

    pub(crate) fn is_reached(&self, clock: u64) -> bool {
        self.clock <= clock
    }
}

impl DeadIndex {
    pub(crate) fn new(cache_bytes: u64) -> Self {
        let entries_max = (cache_bytes / CACHE_BYTES_PER_ENTRY).clamp(ENTRIES_MIN, ENTRIES_MAX) as usize;
        Self(Mutex::new(State { entries_max, ..State::default() }))
    }

    /// For the writer. Readers must see the records already, or a walk could clear their bounds and miss them.
    pub(crate) fn update(&self, changes: &[DueChange]) {
        if !changes.is_empty() {
            for schedule in &mut self.lock().schedules {
                changes.iter().for_each(|change| schedule.update(change));
            }
        }
    }

    /// Plans a page of the keys above `after`, which must be below `last`. The caller then takes its snapshot, and
    /// calls [`Self::finish`] even if it can't read.
    pub(crate) fn plan(&self, filter: &Filter, after: StoreKey, last: StoreKey) -> Plan {
        loop {
            let mut state = self.lock();
            let schedule = state.schedule(filter.purpose);
            // Without a grace period, writes of any time are due, but future expiries are not.
            let clock = filter.horizon.latest().min(filter.horizon.expired.max(schedule.written)).min(NEVER - 1);
            if schedule.advance(clock) {
                return schedule.plan(after, last, clock);
            }
            // The writer may be waiting for the lock.
            drop(state);
            thread::yield_now();
        }
    }

    /// Takes what a sweep has read, which is all of its plan up to `reached`.
    pub(crate) fn finish(&self, purpose: Purpose, plan: &Plan, reached: StoreKey, read: &[DueChange]) {
        let mut state = self.lock();
        #[cfg(test)]
        {
            state.reads += read.len();
        }
        let schedule = state.schedule(purpose);
        if plan.keys.is_none() && reached < plan.last && !bug::is_on(Bug::ForgetUnwalked) {
            schedule.split(reached);
            *schedule.bound(plan.last) = 0;
        }
        read.iter().for_each(|change| schedule.update(change));
    }

    /// Makes the next sweeps walk all records, so that a lost entry keeps none forever.
    pub(crate) fn reset(&self) {
        if !bug::is_on(Bug::ScrubKeepsDeadIndex) {
            // They are freed after the lock is released.
            let _schedules = std::mem::take(&mut self.lock().schedules);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
impl DeadIndex {
    /// To be called before the first sweep.
    pub(crate) fn limit(&self, entries_max: usize) {
        self.lock().entries_max = entries_max;
    }

    /// The records that sweeps have read since the last call.
    pub(crate) fn take_reads(&self) -> usize {
        let mut state = self.lock();
        assert!(state.schedules.iter().all(|it| it.waiting.len() + it.due.len() <= it.entries_max));
        std::mem::take(&mut state.reads)
    }
}

impl State {
    fn schedule(&mut self, purpose: Purpose) -> &mut Schedule {
        let at = self.schedules.iter().position(|it| it.purpose == purpose).unwrap_or(self.schedules.len());
        if at == self.schedules.len() {
            let (waiting, due, bounds) = (BTreeSet::new(), BTreeMap::new(), [(StoreKey([u8::MAX; 32]), 0)].into());
            self.schedules.push(Schedule { purpose, entries_max: self.entries_max, waiting, due, bounds, written: 0 });
        }
        &mut self.schedules[at]
    }
}

impl Schedule {
    fn update(&mut self, &DueChange { key, before, after }: &DueChange) {
        self.due.remove(&key);
        if let Some(clock) = before {
            self.waiting.remove(&(clock, key));
        }
        let Some(after) = after.filter(|after| after.concerns(self.purpose)) else { return };
        self.written = self.written.max(after.written);
        if after.clock < *self.bound(key) {
            self.waiting.insert((after.clock, key));
        }
        if self.waiting.len() + self.due.len() > self.entries_max
            && let Some((clock, evicted)) = self.waiting.pop_last()
            && !bug::is_on(Bug::ForgetEvicted)
        {
            let bound = self.bound(evicted);
            *bound = clock.min(*bound);
        }
    }

    /// Moves a page of entries to `due`. Returns whether none is left to move.
    fn advance(&mut self, until: u64) -> bool {
        for _ in 0..PAGE_RECORDS_MAX {
            let Some(&(clock, key)) = self.waiting.first().filter(|(clock, _)| *clock <= until) else { return true };
            self.waiting.pop_first();
            self.due.entry(key).and_modify(|other| *other = clock.min(*other)).or_insert(clock);
        }
        false
    }

    fn plan(&mut self, after: StoreKey, end: StoreKey, clock: u64) -> Plan {
        let first = after.successor();
        let (is_walk, mut last) = (*self.bound(first) <= clock, end);
        for (key, _) in self.bounds.range(first..).take_while(|(_, bound)| (**bound <= clock) == is_walk) {
            last = end.min(*key);
            if last == end {
                break;
            }
        }
        if !is_walk {
            let due = self.due.range(first..=last).filter(|(_, due)| **due <= clock);
            let keys: Vec<StoreKey> = due.map(|(key, _)| *key).take(PAGE_RECORDS_MAX).collect();
            let last = keys.get(PAGE_RECORDS_MAX - 1).copied().unwrap_or(last);
            return Plan { keys: Some(keys), last, clock };
        }
        // Adjacent spans become one, for one cursor. It is split again where the page ends.
        self.split(after);
        while let Some(inner) = self.bounds.range(first..last).next().map(|(key, _)| *key) {
            self.bounds.remove(&inner);
        }
        self.bounds.insert(last, NEVER);
        Plan { keys: None, last, clock }
    }

    /// Ends a span at this key.
    fn split(&mut self, key: StoreKey) {
        let bound = *self.bound(key);
        self.bounds.insert(key, bound);
    }

    fn bound(&mut self, key: StoreKey) -> &mut u64 {
        self.bounds.range_mut(key..).next().expect("the last span ends at the greatest key").1
    }
}
