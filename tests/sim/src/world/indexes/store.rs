//! The secondary indexes in a simulated node's store. Entries change in the commit of their record. Builds, scrubs and the
//! removal of leftovers take steps between commits, as in the real store, which also has shards and prunes expired entries.

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use bytes::Bytes;
use control::indexes::{Build, Confirmations};
use dynamo::{
    bug::{self, Bug},
    ident::StoreKey,
    index::{
        Definition,
        upkeep::{EntryChange, Leftover, Leftovers, keeps_leftovers, outlasts},
    },
    record,
};

use super::strong::BallotsByKey;
use crate::world::{World, disk::Changes, node::Node};

/// The records per step of a build: few, so that writes fall on both sides of its position.
const STEP_RECORDS: usize = 2;

/// What a node has on its disk.
#[derive(Debug, Default)]
pub(in crate::world) struct StoredIndexes {
    indexes: Vec<StoredIndex>,
    /// Only the checks use this.
    pub(super) ballots: BallotsByKey,
}

#[derive(Debug)]
pub(super) struct StoredIndex {
    pub(super) definition: Arc<Definition>,
    /// Each with its expiry.
    pub(super) entries: BTreeMap<Vec<u8>, u64>,
    is_complete: bool,
    confirmed_epoch: u64,
}

/// What a crash loses.
#[derive(Debug, Default)]
pub(in crate::world) struct IndexMemory {
    pub(super) leftovers: Leftovers,
    pub(super) confirmations: Rc<Confirmations>,
    /// The number of builds that have begun.
    builds: u64,
    /// The last record that each build has visited, by the hash of its definition.
    positions: BTreeMap<u64, StoreKey>,
    scrub_due_us: u64,
}

impl StoredIndexes {
    pub(in crate::world) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &StoredIndex> {
        self.indexes.iter()
    }

    pub(super) fn find(&self, definition: &Arc<Definition>) -> Option<&StoredIndex> {
        self.iter().find(|index| Arc::ptr_eq(&index.definition, definition))
    }

    fn find_mut(&mut self, definition: &Arc<Definition>) -> Option<&mut StoredIndex> {
        self.indexes.iter_mut().find(|index| Arc::ptr_eq(&index.definition, definition))
    }
}

impl StoredIndex {
    fn change(&mut self, entry: Vec<u8>, change: EntryChange) {
        match change {
            EntryChange::Extend(expires) if self.entries.get(&entry).is_some_and(|old| outlasts(*old, expires)) => {}
            EntryChange::Put(expires) | EntryChange::Extend(expires) => _ = self.entries.insert(entry, expires),
            EntryChange::Remove => _ = self.entries.remove(&entry),
            EntryChange::Leave => {}
        }
    }
}

impl IndexMemory {
    pub(super) fn request_scrub(&mut self) {
        self.scrub_due_us = 0;
    }
}

impl Node {
    /// `None` while the index is incomplete.
    pub(super) fn index_build(&self, definition: &Arc<Definition>) -> Option<Build> {
        let index =
            self.indexes.find(definition).filter(|it| it.is_complete || bug::is_on(Bug::IndexServesBuilding))?;
        Some(Build { id: self.process.as_ref()?.indexes.builds, confirmed_epoch: index.confirmed_epoch })
    }

    pub(super) fn confirm_index(&mut self, definition: &Arc<Definition>, build: Build) {
        if self.index_build(definition).is_some_and(|current| current.id == build.id)
            && let Some(index) = self.indexes.find_mut(definition)
        {
            index.confirmed_epoch = build.confirmed_epoch;
        }
    }

    /// The record of a key, or the key if its record is damaged.
    pub(super) fn verified_record(&self, key: &StoreKey) -> Result<Option<&Bytes>, StoreKey> {
        let stored = self.disk.records.get(key);
        if stored.is_some_and(|stored| record::verify(key, stored).is_err()) { Err(*key) } else { Ok(stored) }
    }

    /// Whether the writer is between two commits.
    fn may_step(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.committing.is_none() && !process.has_failed)
    }
}

impl World {
    /// To be called before the changes are applied to the records.
    pub(in crate::world) fn update_indexes(&mut self, node: usize, changes: &Changes) {
        if self.plan.indexes.is_none() {
            return;
        }
        let mut written = BTreeMap::new();
        for (key, after) in &changes.history {
            if self.plan.is_strong && self.oracle.find(key).is_some() {
                self.note_ballot(node, key, after.as_ref());
            }
            let state = &mut self.nodes[node];
            let before = written.insert(key, after.clone());
            let before = before.unwrap_or_else(|| state.verified_record(key).ok().flatten().cloned());
            let is_maintained = |it: &&mut StoredIndex| it.is_complete || !bug::is_on(Bug::IndexMissBehindBuild);
            for index in state.indexes.indexes.iter_mut().filter(is_maintained) {
                for (entry, change) in index.definition.changes(before.as_deref(), after.as_deref()).entries {
                    match (change, &mut state.process) {
                        (EntryChange::Leave, Some(process)) => {
                            process
                                .indexes
                                .leftovers
                                .leave(Leftover { definition: Arc::clone(&index.definition), entry });
                        }
                        _ => index.change(entry, change),
                    }
                }
            }
        }
    }

    /// Makes a step of each job, unless a commit is in progress. Returns whether an index is still incomplete.
    pub(super) fn step_index_jobs(&mut self, node: usize) -> bool {
        if self.nodes[node].may_step() {
            self.follow_definitions(node);
            self.settle_leftovers(node);
            (0..self.nodes[node].indexes.indexes.len()).for_each(|at| self.build_index(node, at));
            if self.running(node).indexes.scrub_due_us <= self.now_us {
                let pause_us = self.random.around(self.plan.repair.scrub_every_ms * 1_000);
                self.running(node).indexes.scrub_due_us = self.now_us + pause_us;
                self.scrub_indexes(node);
            }
        }
        self.nodes[node].indexes.iter().any(|index| !index.is_complete)
    }

    pub(super) fn settle_leftovers(&mut self, node: usize) {
        while self.nodes[node].may_step()
            && let Some(Leftover { definition, entry }) = self.running(node).indexes.leftovers.pop_cleared()
        {
            let state = &mut self.nodes[node];
            let Ok(record) = state.verified_record(&key_of(&definition, &entry)) else { continue };
            let change = definition.settle(&entry, record.map(|record| &record[..]));
            if let Some(index) = state.indexes.find_mut(&definition) {
                self.figures.sometimes.strong_leftovers += 1;
                index.change(entry, change);
            }
        }
    }

    fn follow_definitions(&mut self, node: usize) {
        let Node { indexes: stored, process: Some(process), .. } = &mut self.nodes[node] else { return };
        for index in &self.indexing.all {
            let definition = Arc::clone(&index.definition);
            if !index.is_wanted {
                stored.indexes.retain(|other| !Arc::ptr_eq(&other.definition, &definition));
            } else if stored.find(&definition).is_none() {
                process.indexes.builds += 1;
                process.indexes.positions.remove(&definition.hash());
                let entries = BTreeMap::new();
                stored.indexes.push(StoredIndex { definition, entries, is_complete: false, confirmed_epoch: 0 });
            }
        }
    }

    /// Adds the entries of the next records. A build waits at a damaged record, and while the disk is full.
    fn build_index(&mut self, node: usize, at: usize) {
        let Node { indexes, disk, process: Some(process), is_full: false, .. } = &mut self.nodes[node] else { return };
        let Some(index) = indexes.indexes.get_mut(at).filter(|index| !index.is_complete) else { return };
        let (hash, positions) = (index.definition.hash(), &mut process.indexes.positions);
        let after = positions.get(&hash).copied();
        let mut rest = disk.records.iter().filter(|(key, _)| Some(**key) > after);
        for (key, stored) in rest.by_ref().take(STEP_RECORDS) {
            if record::verify(key, stored).is_err() {
                let key = *key;
                return self.found_corrupt(node, key);
            }
            let add = if keeps_leftovers(stored) { EntryChange::Extend } else { EntryChange::Put };
            for (entry, expires) in index.definition.entries_of_record(stored) {
                index.change(entry, add(expires));
            }
            positions.insert(hash, *key);
        }
        index.is_complete = rest.next().is_none();
        if index.is_complete {
            self.figures.sometimes.index_builds += u64::from(!index.entries.is_empty());
            self.trace.line(self.now_us, || format!("n{node} has built {:?}", index.definition));
        }
    }

    /// Removes the entries that no record yields, or queues them if they are leftovers. Unlike the real scrub it adds none,
    /// because that would hide bugs.
    fn scrub_indexes(&mut self, node: usize) {
        let Node { indexes, disk, process: Some(process), .. } = &mut self.nodes[node] else { return };
        for StoredIndex { definition, entries, .. } in &mut indexes.indexes {
            entries.retain(|entry, _| {
                let key = key_of(definition, entry);
                let Some(stored) = disk.records.get(&key) else { return false };
                if record::verify(&key, stored).is_err() || definition.entries_of_record(stored).contains_key(entry) {
                    return true;
                }
                if keeps_leftovers(stored) {
                    process
                        .indexes
                        .leftovers
                        .recall(Leftover { definition: Arc::clone(definition), entry: entry.clone() });
                }
                keeps_leftovers(stored)
            });
        }
    }
}

pub(super) fn key_of(definition: &Definition, entry: &[u8]) -> StoreKey {
    definition.address(entry).expect("nothing damages entries in this simulation").store_key
}
