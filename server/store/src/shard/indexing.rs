//! Runs the background work on indexes and rankings on a shard's writer thread, one short step at a time.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use super::writer::Writer;
use crate::{
    format::changeset::Changeset,
    index::jobs::STEP_TIME,
    lmdb::{
        schema::TREES,
        space::{Pressure, SpaceNeeded},
    },
    wal::{abort_reason::AbortReason, edit::Edit},
};

/// Number of deleted index entries that listings must have skipped to trigger a checkpoint (memtable flush). Skipping
/// fewer costs less than the checkpoint.
const SKIPPED_MIN: u64 = 4_096;

impl Writer {
    /// Runs one step of each kind of index work. Returns whether there may be more to do.
    pub(super) fn build_indexes(&mut self) -> bool {
        let shard = Arc::clone(&self.shard);
        let skipped = shard.indexes.skipped.load(Ordering::Relaxed);
        if skipped >= SKIPPED_MIN && self.log.checkpoint_if_below(2 * skipped, &self.space) {
            shard.indexes.skipped.store(0, Ordering::Relaxed);
        }
        let (began, mut has_ranked) = (Instant::now(), Ok(true));
        while has_ranked == Ok(true) && began.elapsed() < STEP_TIME {
            has_ranked =
                shard.rankings.step(shard.number, &shard.tables).map_err(|error| drop(self.outcome_of(error.into())));
        }
        let (began, gaps, mut can_read) = (Instant::now(), &shard.indexes.gaps, true);
        while can_read && gaps.has_work() && began.elapsed() < STEP_TIME {
            // Errors are ignored here: a listing reports the damage if it reaches it.
            can_read = shard.tables.view().is_ok_and(|view| gaps.step(&view).is_ok());
        }
        let has_indexed = shard.step_indexes(|changes| {
            let committed = changes.map_err(AbortReason::from).and_then(|changes| self.commit_entries(changes));
            committed.map_err(|aborted| drop(self.outcome_of(aborted))).is_ok()
        });
        let has_settled =
            shard.has_to_settle() && self.settle().map_err(|aborted| drop(self.outcome_of(aborted))).is_ok();
        has_indexed || has_settled || has_ranked == Ok(true) || can_read && gaps.has_work()
    }

    /// Returns the number of table entries to reserve space for per write. An item can be in its group's, its bucket's
    /// and its cache's index. What secondary indexes need beyond that is reserved once the changes are known.
    pub(super) fn entries_per_write(&self) -> usize {
        if self.shard.indexes.exists.load(Ordering::Relaxed) { 4 } else { 1 }
    }

    fn settle(&mut self) -> Result<(), AbortReason> {
        let shard = Arc::clone(&self.shard);
        let mut edit = Edit::begin(&shard.tables).map_err(AbortReason::by_engine)?;
        shard.settle(&mut edit)?;
        self.commit_entries(edit.finish())
    }

    fn commit_entries(&mut self, changes: Changeset) -> Result<(), AbortReason> {
        if changes.is_empty() {
            return Ok(());
        }
        let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
        self.gauge(&usage);
        // One put may be the index's marker (its header entry), which does not count as growth.
        let puts = || changes.table(TREES).filter(|(_, value)| value.is_some());
        let grows = puts().count() > 1;
        if !self.shard.health.is_sound() || usage.pressure() != Pressure::Free && grows {
            return Err(AbortReason::Full);
        }
        puts().for_each(|(key, _)| self.shard.indexes.gaps.split(key));
        let (writes, bytes) = (changes.len() as u64, changes.bytes() as u64);
        self.log.prepare(
            &mut self.space,
            &usage,
            &SpaceNeeded { writes, bytes, is_delete: !grows, only_frees: false },
        )?;
        self.log.commit(changes).map_err(|error| self.log.aborted(error, &self.space))
    }
}
