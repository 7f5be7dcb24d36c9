//! Tracks *gaps*: ranges of a group's index in which every entry is deleted. Deleted entries stay in the overlays until
//! the next checkpoint, so listing a group that is used as a queue would otherwise step over all of them.
//!
//! Only the shard's writer changes the gaps. It derives a gap from committed entries, and splits it before it commits
//! an entry inside it. So a gap never hides a live entry, and forgetting one costs only time.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow, Range},
};

use parking_lot::Mutex;

use super::entries::{Scope, is_sound};
use crate::{
    lmdb::{schema::TREES, tables::Tables},
    wal::read_view::{ReadError, View},
};

/// Minimum number of entries in a gap. Stepping over fewer costs less than a seek.
const ENTRIES_MIN: usize = 16;

/// Number of entries that the writer reads in each direction before it returns to its writes.
const STEP_ENTRIES: usize = 2_048;

/// Maximum number of gaps; beyond it, all are discarded. With the longest keys they take 4 MiB.
const GAPS_MAX: usize = 4_096;

/// Maximum number of deleted keys queued for a gap search. Further ones are ignored, because the deletes of one
/// queue-like group all lead to the same gap.
const DELETED_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Gaps(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The exclusive end of each gap, by its start. They do not overlap.
    ends: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The keys around which the writer will search for a gap.
    deleted: Vec<(Scope, Vec<u8>)>,
}

impl Gaps {
    pub(crate) fn around(&self, key: &[u8]) -> Option<Range<Vec<u8>>> {
        self.0.lock().around(key)
    }

    /// Splits the gap that contains `key`, if any. Must be called before an entry is committed under that key.
    pub(crate) fn split(&self, key: &[u8]) {
        let mut state = self.0.lock();
        if let Some(Range { start, end }) = state.around(key) {
            state.ends.remove(&start);
            state.insert(start..key.to_vec());
            state.insert(successor(key)..end);
        }
    }

    pub(crate) fn note_deleted(&self, scope: &Scope, key: Vec<u8>) {
        let mut state = self.0.lock();
        if state.deleted.len() < DELETED_MAX {
            state.deleted.push((scope.clone(), key));
        }
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.0.lock().deleted.is_empty()
    }

    /// For the writer, between commits: searches for the gap around one deleted entry.
    pub(crate) fn step(&self, view: &View<'_, Tables>) -> Result<(), ReadError> {
        let Some((scope, key)) = self.0.lock().deleted.last().cloned() else { return Ok(()) };
        let [down, up] = [false, true].map(|is_forward| self.extend(view, &scope.prefix(), key.clone(), is_forward));
        let mut state = self.0.lock();
        state.deleted.pop();
        let ((start, before), (end, after)) = (down?, up?);
        if before.max(after) >= STEP_ENTRIES {
            state.deleted.push((scope, key));
        } else {
            state.deleted.retain(|(_, other)| !(&start..&end).contains(&other));
        }
        if before + after >= ENTRIES_MIN {
            state.insert(start..end);
        }
        Ok(())
    }

    /// Moves the bound of a gap over deleted entries and other gaps. Also returns what a list would pay for those.
    fn extend(
        &self,
        view: &View<'_, Tables>,
        prefix: &[u8],
        mut bound: Vec<u8>,
        is_forward: bool,
    ) -> Result<(Vec<u8>, usize), ReadError> {
        let mut cost = 0;
        loop {
            let (from, mut gap) = (bound.clone(), None);
            let is_intact = view.walk_verified(TREES, &from, is_forward, is_sound, |key, value| {
                if value.is_some() || !key.starts_with(prefix) || cost >= STEP_ENTRIES {
                    return ControlFlow::Break(());
                }
                cost += 1;
                bound = if is_forward { successor(key) } else { key.to_vec() };
                gap = self.around(key);
                if gap.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            match gap {
                _ if !is_intact => return Ok((from, 0)),
                None => return Ok((bound, cost)),
                Some(gap) => (bound, cost) = (if is_forward { gap.end } else { gap.start }, cost + ENTRIES_MIN),
            }
        }
    }
}

impl State {
    fn around(&self, key: &[u8]) -> Option<Range<Vec<u8>>> {
        let (start, end) = self.ends.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        (key < &end[..]).then(|| start.clone()..end.clone())
    }

    /// Merges the gap with those that it overlaps.
    fn insert(&mut self, Range { mut start, mut end }: Range<Vec<u8>>) {
        if start >= end {
            return;
        }
        while let Some((first, last)) = self.ends.range(..end.clone()).next_back().filter(|(_, last)| **last > start) {
            let first = first.clone();
            end = end.max(last.clone());
            self.ends.remove(&first);
            start = start.min(first);
        }
        if self.ends.len() == GAPS_MAX {
            self.ends.clear();
        }
        self.ends.insert(start, end);
    }
}

fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
