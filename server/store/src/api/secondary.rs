//! Selects the secondary indexes that the shards build and maintain, reports their state, and reads their entries.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use dynamo::{
    group::{Merge, OwnerList, Query, Selection},
    ident::StoreKey,
    index::{Catalog, Definition, upkeep::Leftover},
};

use super::{
    listing::{Entries, IndexWalk},
    store::Store,
};
use crate::{
    format::partitioning::{first_key_of, last_key_of},
    index::{
        entries::{Marker, Scope},
        jobs::{Job, Phase},
    },
    lmdb::schema::TREES,
    shard::state::Shard,
    wal::read_view::View,
};

/// A listing of a secondary index's entries that is in progress. It reads one shard after the other.
#[derive(Debug)]
pub struct EntryWalk {
    scope: Scope,
    /// The shards that are left. The last is being read.
    shards: Vec<usize>,
    walk: IndexWalk,
    selection: Selection,
    merge: Merge,
    now: u64,
}

/// A shard has no complete index. It is building one, unless it is full or has damaged records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexIncomplete;

impl Store {
    /// Sets the secondary indexes. The shards build those that they lack and drop all others, in the background. Until
    /// the first call, they keep those that they have. Does not block.
    pub fn set_indexes(&self, wanted: &Arc<Catalog>) {
        for shard in self.shards() {
            *shard.indexes.wanted.lock() = Some(Arc::clone(wanted));
            let maintained = Arc::clone(&shard.indexes.maintained.lock());
            let dropped = maintained.iter().filter(|definition| !wanted.contains(definition));
            for definition in dropped.chain(wanted.iter()) {
                shard.request(Job::review(Scope::Values(Arc::clone(definition))));
            }
        }
    }

    /// Pauses the builds of these buckets' indexes, and resumes all others.
    pub fn pause_index_builds(&self, buckets: &BTreeSet<String>) {
        for shard in self.shards() {
            if std::mem::replace(&mut *shard.indexes.over_quota.lock(), buckets.clone()) != *buckets {
                shard.queue.wake();
            }
        }
    }

    /// The size of the secondary indexes of some buckets.
    pub(super) fn index_bytes(&self, is_counted: impl Fn(&str) -> bool) -> u64 {
        let of_shard = |shard: &Shard| -> u64 {
            let maintained = Arc::clone(&shard.indexes.maintained.lock());
            let bytes = |definition: &Arc<Definition>| {
                let key = Scope::Values(Arc::clone(definition)).marker_key();
                Some(Marker::decode(&key, &shard.tables.view().ok()?.get(TREES, &key).ok()??)?.bytes)
            };
            maintained.iter().filter(|definition| is_counted(&definition.bucket)).filter_map(bytes).sum()
        };
        self.shards().map(of_shard).sum()
    }

    /// How much of an index was built, from 0 to 1; `None` if it is complete. Resumes a build that has stopped.
    pub fn index_progress(&self, definition: &Arc<Definition>) -> Option<f64> {
        let scope = Scope::Values(Arc::clone(definition));
        let shards: Vec<_> = self.shards().map(|shard| self.build_progress(shard, &scope)).collect();
        let sum: f64 = shards.iter().map(|progress| progress.unwrap_or(1.0)).sum();
        shards.iter().any(Option::is_some).then(|| sum / shards.len() as f64)
    }

    /// For a complete index: a number that changes when it is built again, and its confirmed epoch. Resumes a build that has
    /// stopped.
    pub fn index_build(&self, definition: &Arc<Definition>) -> Option<(u64, u64)> {
        let scope = Scope::Values(Arc::clone(definition));
        let (key, mut builds, mut epoch) = (scope.marker_key(), 0, u64::MAX);
        for shard in self.shards() {
            let count = shard.indexes.builds.load(Ordering::Acquire);
            let read = |view: &View<'_, _>| Ok(Some(view.get(TREES, &key)?.and_then(|it| Marker::decode(&key, &it))));
            let Some(marker) = shard.read_index(&scope, u64::MAX, read).flatten() else {
                shard.request(Job::review(scope));
                return None;
            };
            (builds, epoch) = (builds + count, epoch.min(marker.confirmed_epoch));
        }
        Some((builds, epoch))
    }

    /// Stores a confirmed epoch in the background, unless the index is no longer that `build`.
    pub fn confirm_index(&self, definition: &Arc<Definition>, build: u64, epoch: u64) {
        let counts: Vec<u64> = self.shards().map(|shard| shard.indexes.builds.load(Ordering::Acquire)).collect();
        for (shard, count) in self.shards().zip(&counts).filter(|_| counts.iter().sum::<u64>() == build) {
            let mut confirmations = shard.indexes.confirmations.lock();
            confirmations.retain(|(other, ..)| other != definition);
            confirmations.push((Arc::clone(definition), *count, epoch));
            shard.queue.wake();
        }
    }

    /// Takes about `count` leftovers at most ([`Leftovers::take`](dynamo::index::upkeep::Leftovers::take)).
    pub fn take_leftovers(&self, count: usize) -> Vec<Leftover> {
        self.shards().flat_map(|shard| shard.indexes.leftovers.lock().take(count.div_ceil(self.shards.len()))).collect()
    }

    /// Has leftovers settled in the background ([`Leftovers::clear`](dynamo::index::upkeep::Leftovers::clear)).
    pub fn clear_leftovers(&self, leftovers: Vec<Leftover>) {
        for leftover in leftovers {
            if let Some(address) = leftover.definition.address(&leftover.entry) {
                self.shard(self.shard_of(&address.store_key)).indexes.leftovers.lock().clear(leftover);
            }
        }
        self.shards().filter(|shard| shard.indexes.leftovers.lock().has_cleared()).for_each(|shard| shard.queue.wake());
    }

    /// Queues a leftover that a query has found.
    pub fn recall_leftover(&self, key: &StoreKey, leftover: Leftover) {
        self.shard(self.shard_of(key)).indexes.leftovers.lock().recall(leftover);
    }

    /// The number of leftovers that wait for a strong read or for their removal.
    pub fn queued_leftovers(&self) -> usize {
        self.shards().map(|shard| shard.indexes.leftovers.lock().count()).sum()
    }

    /// Returns the damaged records that have stopped builds since the last call. They have to be rebuilt.
    pub fn take_index_blockers(&self) -> Vec<StoreKey> {
        self.shards().filter_map(|shard| shard.indexes.blocker.lock().take()).collect()
    }

    fn build_progress(&self, shard: &Shard, scope: &Scope) -> Option<f64> {
        if shard.read_index(scope, u64::MAX, |_| Ok(Some(()))).is_some() {
            return None;
        }
        shard.request(Job::review(scope.clone()));
        let [first, last] =
            [first_key_of, last_key_of].map(|key| key(shard.number, self.identity().shards).first_bits());
        let jobs = shard.indexes.jobs.lock();
        let job = jobs.iter().find(|job| job.scope == *scope && job.phase == Phase::AddMissing);
        let reached = job.and_then(|job| job.from.first_chunk()).map_or(first, |bits| u64::from_be_bytes(*bits));
        Some(reached.saturating_sub(first) as f64 / (last - first) as f64)
    }
}

impl EntryWalk {
    /// The sort keys of `range` are entries. `now` decides which have expired.
    pub fn new(store: &Store, definition: &Arc<Definition>, range: &Query, now: u64) -> Self {
        let shards = match definition.is_grouped {
            true => vec![store.shard_of(&range.any_address().store_key)],
            false => (0..store.shards.len()).collect(),
        };
        let (scope, selection) = (Scope::Values(Arc::clone(definition)), Selection::new(range.clone(), now));
        Self { scope, shards, walk: IndexWalk::default(), selection, merge: Merge::new(range), now }
    }

    /// Reads a chunk of each shard, as far as that completes it. Returns whether the list is complete.
    pub fn step(&mut self, store: &Store, is_wanted: &dyn Fn(&StoreKey) -> bool) -> Result<bool, IndexIncomplete> {
        let prefix = self.scope.prefix();
        while let Some(shard) = self.shards.last().map(|number| store.shard(*number)) {
            let entries = Entries { shard, scope: &self.scope, prefix: &prefix, is_wanted };
            let read = |view: &View<'_, _>| self.walk.step(&entries, view, &mut self.selection, &mut 0, self.now);
            let Some(is_done) = shard.read_index(&self.scope, self.now, read) else {
                shard.request(Job::review(self.scope.clone()));
                return Err(IndexIncomplete);
            };
            if !is_done {
                return Ok(false);
            }
            let next = Selection::new(self.selection.query().clone(), self.now);
            self.merge.add(std::mem::replace(&mut self.selection, next).finish());
            self.walk = IndexWalk::default();
            self.shards.pop();
        }
        Ok(true)
    }

    pub fn finish(self) -> OwnerList {
        let (items, last) = self.merge.into_counted();
        let items = items.into_iter().map(|(item, _)| item).collect();
        OwnerList { items, is_cut: last.is_some(), ..OwnerList::default() }
    }
}
