//! Applies a new ring layout to a shard's partition rows (its per-partition metadata). The shard's writer creates rows
//! for the partitions that the node is about to receive, records in existing rows what follows from the layout, and
//! splits all rows if the number of partitions was doubled. All of this is one commit, so a crash in the middle leaves
//! the old rows and Merkle trees intact.
//!
//! A split reads the header of every record in the shard, which accepts no writes meanwhile
//! (`server/store/tests/store/moves.rs` prints how long that takes). It happens when the ring outgrows its number of
//! partitions, a few times in a cluster's life.

use std::sync::Arc;

use dynamo::{
    layout::View,
    operation::Failure,
    replica::{Adoption, PartitionRow, Replica, ReplicaReply},
};

use super::{
    rows::ShardRows,
    state::{CommitEffects, Shard},
    writer::{Writer, aborted_by_rows, commit},
};
use crate::{
    error, format::partitioning::partition_id, group_commit::queue::RequiredRows, lmdb::space::SpaceNeeded,
    merkle::forest::PartitionId, wal::abort_reason::AbortReason,
};

impl Writer {
    /// Creates and changes rows as requested.
    pub(super) fn adopt(&mut self, wanted: &RequiredRows) -> Result<(), Failure> {
        // A node with a damaged shard must start, to report that and to serve its other shards.
        if self.shard.health.is_damaged() && is_adopted(&self.shard, wanted) {
            return Ok(());
        }
        let outcome = match self.refusal() {
            Some(outcome) => outcome,
            None => match self.commit_adoption(wanted) {
                Ok(()) => return Ok(()),
                // A node must be able to apply ring changes on a full disk, or no client could delete anything.
                Err(AbortReason::Full) if self.ballast.release() => match self.commit_adoption(wanted) {
                    Ok(()) => return Ok(()),
                    Err(aborted) => self.outcome_of(aborted),
                },
                Err(aborted) => self.outcome_of(aborted),
            },
        };
        match outcome {
            ReplicaReply::Failed(failure) => Err(failure),
            _ => Err(error::stopped("it is damaged")),
        }
    }

    /// Writes nothing if no row has to change, so that a store on a full disk still opens.
    fn commit_adoption(&mut self, wanted: &RequiredRows) -> Result<(), AbortReason> {
        let shard = Arc::clone(&self.shard);
        let known: Vec<PartitionRow> = shard.views.read().values().copied().collect();
        let committed = match wanted {
            RequiredRows::OfRing(adoption) => {
                let due = adoption.due(&known);
                if due.is_empty() {
                    return Ok(());
                }
                self.follow(&shard, adoption, &due)?
            }
            RequiredRows::OfViews(views) if views.iter().any(|view| !is_held(&known, view)) => {
                self.hold(&shard, views)?
            }
            RequiredRows::OfViews(_) => return Ok(()),
        };
        // Forget what was recorded about partitions that no longer exist.
        for partition in &committed.dropped {
            self.inexact.remove(partition);
            self.blocked.remove(partition);
        }
        if self.recount.as_ref().is_some_and(|recount| committed.dropped.contains(&recount.partition())) {
            self.recount = None;
        }
        self.note_inexact(&committed.rows);
        Ok(())
    }

    fn follow(
        &mut self,
        shard: &Shard,
        adoption: &Adoption,
        due: &[PartitionId],
    ) -> Result<CommitEffects, AbortReason> {
        let mut rows = self.begin(shard, due.len() as u64)?;
        let mut batch = self.replica.begin();
        if !batch.adopt(&mut rows, adoption, due).map_err(aborted_by_rows)? {
            return Err(AbortReason::Damage("a partition's record count does not match its metadata".to_owned()));
        }
        let staged = batch.stage(&mut rows).map_err(aborted_by_rows)?;
        let committing = shard.committing();
        let committed = commit(rows, shard, &mut self.log, &self.space)?;
        shard.publish(&committed);
        drop(committing);
        staged.committed();
        Ok(committed)
    }

    fn hold(&mut self, shard: &Shard, views: &[View]) -> Result<CommitEffects, AbortReason> {
        let mut rows = self.begin(shard, views.len() as u64)?;
        for view in views {
            Replica::adopt(&mut rows, *view).map_err(aborted_by_rows)?;
        }
        let committed = commit(rows, shard, &mut self.log, &self.space)?;
        shard.publish(&committed);
        Ok(committed)
    }

    /// Rows share pages, so they are tried even if the worst case does not fit. Deletes need them, so they
    /// get the same space.
    fn begin<'s>(&mut self, shard: &'s Shard, rows_max: u64) -> Result<ShardRows<'s>, AbortReason> {
        let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
        let need = SpaceNeeded { writes: rows_max, bytes: 0, is_delete: true, only_frees: true };
        self.log.prepare_at_least(&mut self.space, &usage, &need, 1)?;
        ShardRows::begin(shard).map_err(AbortReason::by_engine)
    }
}

/// Whether no row has to change.
fn is_adopted(shard: &Shard, wanted: &RequiredRows) -> bool {
    let known: Vec<PartitionRow> = shard.views.read().values().copied().collect();
    match wanted {
        RequiredRows::OfRing(adoption) => adoption.due(&known).is_empty(),
        RequiredRows::OfViews(views) => views.iter().all(|view| is_held(&known, view)),
    }
}

fn is_held(known: &[PartitionRow], view: &View) -> bool {
    known.iter().any(|row| partition_id(&row.view) == partition_id(view))
}
