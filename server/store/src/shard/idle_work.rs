//! Background work that a shard's writer does in short steps between group commits: recomputing ranges of the Merkle
//! trees, correcting inexact partition totals, and recounting bucket sizes. It also stores the trees when the shard is
//! closed.
//!
//! This runs on the writer's thread because the shard then applies no writes, so several short-lived snapshots all show
//! one consistent state.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{merkle::NODE_BYTES, replica::PartitionCounts};

use super::{
    rows::ShardRows,
    state::Shard,
    writer::{Writer, aborted_by_rows, commit},
};
use crate::{
    lmdb::space::SpaceNeeded,
    merkle::{
        forest::TreeRange,
        listing::list_all,
        recount::{Recount, RecountStep},
        recovery::closed_at,
    },
    wal::abort_reason::AbortReason,
};

/// The time limit of one step, during which writes wait.
const TURN_MAX: Duration = Duration::from_millis(10);

/// Number of tree nodes stored per transaction when a shard is closed (one megabyte).
const NODES_AT_ONCE: usize = 256;

/// Maximum number of keys listed per tree range. Even after many inserts since its last count, a range has only a few
/// thousand.
const RANGE_KEYS_MAX: usize = 1 << 20;

impl Shard {
    /// Counts the records of the next range that needs it. Returns whether there was one.
    fn count_next(&self) -> bool {
        let Some(range) = self.forest.read().uncounted() else { return false };
        if let Err(what) = self.count(&range) {
            let ((bits, prefix), path) = range;
            self.damaged(format!("partition {prefix:#x}/{bits}, keys from {:#x}/{}: {what}", path.prefix, path.bits));
        }
        true
    }

    fn count(&self, range: &TreeRange) -> Result<(), String> {
        let listing = list_all(&self.tables, &range.1, RANGE_KEYS_MAX);
        let keys = listing.as_ref().map_or(&[][..], |listing| &listing.keys);
        let counted = self.forest.write().recount(range, keys);
        let listing = listing?;
        if listing.is_misplaced {
            return Err("a record is stored under the wrong key".to_owned());
        }
        counted.map_err(|lost| format!("found {} records, expected {}", lost.found, lost.counted))
    }
}

impl Writer {
    /// Works on pending tasks for a short time. Returns whether there are more that can be done now.
    pub(super) fn do_idle_work(&mut self) -> bool {
        let began = Instant::now();
        while self.shard.health.is_sound() && began.elapsed() < TURN_MAX {
            if self.trim_feeds() || self.shard.count_next() {
                continue;
            }
            if self.build_indexes() | self.count_buckets() {
                if self.shard.queue.waiting().0 > 0 {
                    return true;
                }
                continue;
            }
            let Some((partition, forgotten)) = self.next_recount() else { return false };
            let recount = self.recount.get_or_insert_with(|| Recount::new(partition));
            match recount.step(&self.shard.tables) {
                Ok(RecountStep::Counting) if self.shard.queue.waiting().0 > 0 => return true,
                Ok(RecountStep::Counting) => {}
                Ok(RecountStep::Unreadable) => {
                    self.recount = None;
                    self.inexact.remove(&partition);
                    self.blocked.insert(partition, forgotten);
                }
                Ok(RecountStep::Counted(counted)) => {
                    self.recount = None;
                    self.inexact.remove(&partition);
                    self.blocked.remove(&partition);
                    if let Err(aborted) = self.correct(partition, &counted) {
                        let _ = self.outcome_of(aborted);
                    }
                }
                Err(what) => {
                    self.recount = None;
                    self.shard.damaged(what);
                }
            }
        }
        self.shard.health.is_sound()
    }

    /// The partition that is being counted or is the next, and how many of its records were rebuilt since its
    /// last exact count.
    fn next_recount(&self) -> Option<((u8, u32), u64)> {
        let counting = self.recount.as_ref().map(Recount::partition);
        let known = |partition: (u8, u32)| {
            self.inexact.get(&partition).map_or((partition, 0), |forgotten| (partition, *forgotten))
        };
        counting.or_else(|| self.inexact.keys().next().copied()).map(known)
    }

    /// Writes an exact count into a row.
    fn correct(&mut self, (bits, prefix): (u8, u32), counted: &PartitionCounts) -> Result<(), AbortReason> {
        let shard = Arc::clone(&self.shard);
        let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
        self.log.prepare(
            &mut self.space,
            &usage,
            &SpaceNeeded { writes: 1, bytes: 0, is_delete: true, only_frees: false },
        )?;
        let mut rows = ShardRows::begin(&shard).map_err(AbortReason::by_engine)?;
        let mut batch = self.replica.begin();
        if !batch.recounted(&mut rows, prefix, bits, counted).map_err(aborted_by_rows)? {
            let records = counted.records;
            return Err(AbortReason::Damage(format!(
                "partition {prefix:#x}/{bits} has {records} records, and its metadata has a different count"
            )));
        }
        let staged = batch.stage(&mut rows).map_err(aborted_by_rows)?;
        let committed = commit(rows, &shard, &mut self.log, &self.space)?;
        shard.publish(&committed);
        staged.committed();
        Ok(())
    }

    /// Stores the remaining tree nodes, records that the shard was closed properly, and brings everything into the
    /// tables, so that the next start is quick. If that fails, the next start replays the logs.
    pub(super) fn close(&mut self) {
        while self.shard.count_next() {}
        while self.shard.health.is_sound() {
            let is_last = self.shard.forest.read().stale() <= NODES_AT_ONCE;
            let closed = self.commit_closing(is_last).and_then(|()| match is_last {
                true => self.log.close(&self.space),
                false => Ok(()),
            });
            match closed {
                Ok(()) if is_last => return,
                Ok(()) => {}
                Err(aborted) => {
                    let what = match aborted {
                        AbortReason::Full => "no space".to_owned(),
                        AbortReason::Damage(what)
                        | AbortReason::Other(what)
                        | AbortReason::Commit(what)
                        | AbortReason::DamagedCommit(what) => what,
                    };
                    let shard = self.shard.number;
                    tracing::warn!(
                        shard,
                        what,
                        "could not close the shard cleanly; its logs will be replayed at the next startup"
                    );
                    return;
                }
            }
        }
    }

    fn closed_position(&self) -> Result<Option<u64>, AbortReason> {
        closed_at(&self.shard.tables).map_err(|error| AbortReason::Other(error.to_string()))
    }

    fn commit_closing(&mut self, is_last: bool) -> Result<(), AbortReason> {
        let shard = Arc::clone(&self.shard);
        let position = shard.position();
        if is_last && shard.forest.read().stale() == 0 && self.closed_position()? == Some(position) {
            return Ok(());
        }
        let writes = shard.forest.read().stale().min(NODES_AT_ONCE) as u64;
        let need = SpaceNeeded { writes, bytes: writes * NODE_BYTES as u64, is_delete: true, only_frees: false };
        let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
        self.log.prepare(&mut self.space, &usage, &need)?;
        let mut rows = ShardRows::begin(&shard).map_err(AbortReason::by_engine)?;
        rows.store_nodes(&shard.forest.read(), NODES_AT_ONCE)?;
        if is_last {
            rows.put_closed(position);
        }
        let committed = commit(rows, &shard, &mut self.log, &self.space)?;
        shard.publish(&committed);
        Ok(())
    }
}
