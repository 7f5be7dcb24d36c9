//! A batch of replica writes that share one transaction. Their results are available only from
//! [`StagedBatch::committed`], so the caller cannot acknowledge a write that is not durable.
//!
//! If a batch ends in any other way, a drop guard retires the *actors* under which it created versions. Such a version
//! may already have reached peers, although the transaction was aborted here. If the actor kept counting, its next
//! version's context would cover the version that this replica has lost, and so delete it on the peers.

use alloc::vec::Vec;
use core::mem;

use super::{MergeReport, Minted, PartitionCounts, PartitionId, Replica, ReplicaReply, Rows, WriteOperation};

#[derive(Debug)]
#[must_use = "a batch that is dropped counts as aborted"]
pub struct WriteBatch<'r> {
    pub(super) guard: Guard<'r>,
    outcomes: Vec<(ReplicaReply, MergeReport)>,
}

/// A batch whose writes are all in the transaction, which is not committed yet.
#[derive(Debug)]
#[must_use = "a staged batch that is dropped counts as aborted"]
pub struct StagedBatch<'r> {
    guard: Guard<'r>,
    outcomes: Vec<(ReplicaReply, MergeReport)>,
}

impl<'r> WriteBatch<'r> {
    pub(super) fn new(replica: &'r mut Replica) -> Self {
        Self { guard: Guard { replica, changed: ChangedPartitions::default() }, outcomes: Vec::new() }
    }

    /// Makes room for the outcomes of this many more operations.
    pub fn reserve(&mut self, operations: usize) {
        self.outcomes.reserve(operations);
    }

    /// Applies one operation. A minted version is returned so that it can be sent to peers during the local commit;
    /// this is not an acknowledgement. After an error, the transaction must be aborted. Once the batch's versions have
    /// been sent, its operations must not be applied again, because they may have taken effect on peers.
    pub fn apply<R: Rows>(&mut self, rows: &mut R, operation: WriteOperation) -> Result<Option<&Minted>, R::Error> {
        let outcome = self.guard.replica.apply(rows, operation, &mut self.guard.changed);
        let report = mem::take(&mut self.guard.replica.report);
        self.outcomes.push((outcome?, report));
        Ok(self.outcomes.last().and_then(|(outcome, _)| outcome.early()))
    }

    /// Corrects a row whose sums are unreliable, using the counts from a scan of the whole partition at this point in
    /// the batch. Returns `false` and changes nothing if the number of records differs from the row's, which means that
    /// records are missing.
    pub fn recounted<R: Rows>(
        &mut self,
        rows: &mut R,
        prefix: u32,
        bits: u8,
        counted: &PartitionCounts,
    ) -> Result<bool, R::Error> {
        let partition = (bits, prefix);
        let Some(row) = self.guard.replica.row(rows, partition)? else {
            return Ok(false);
        };
        if row.records != counted.records {
            return Ok(false);
        }
        (row.deleted, row.sum, row.inexact) = (counted.deleted, counted.sum, 0);
        self.guard.changed.insert(partition);
        Ok(true)
    }

    /// Writes the rows of the changed partitions. The transaction is then ready to be committed.
    pub fn stage<R: Rows>(mut self, rows: &mut R) -> Result<StagedBatch<'r>, R::Error> {
        let changed = &mut self.guard.changed.0;
        changed.sort_unstable();
        changed.dedup();
        for partition in changed {
            if let Some(row) = self.guard.replica.partitions.get(partition) {
                rows.put_partition(row)?;
            }
        }
        let outcomes = mem::take(&mut self.outcomes);
        Ok(StagedBatch { guard: self.guard, outcomes })
    }
}

impl StagedBatch<'_> {
    /// The outcomes, in the order of the operations. To be called only after the commit has succeeded and is durable.
    pub fn committed(self) -> Vec<ReplicaReply> {
        self.committed_with_reports().into_iter().map(|(outcome, _)| outcome).collect()
    }

    /// Like [`Self::committed`], for a driver that keeps a log for watches.
    pub fn committed_with_reports(mut self) -> Vec<(ReplicaReply, MergeReport)> {
        self.guard.changed.0.clear();
        mem::take(&mut self.outcomes)
    }
}

/// Discards the changes in memory unless the transaction is committed.
#[derive(Debug)]
pub(super) struct Guard<'r> {
    pub(super) replica: &'r mut Replica,
    /// The partitions whose rows the transaction changes, including all in which it minted.
    pub(super) changed: ChangedPartitions,
}

/// A partition may occur several times, but rarely does: a store applies its operations in the order of their keys.
#[derive(Debug, Default)]
pub(super) struct ChangedPartitions(Vec<PartitionId>);

impl ChangedPartitions {
    pub(super) fn insert(&mut self, partition: PartitionId) {
        if self.0.last() != Some(&partition) {
            self.0.push(partition);
        }
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        for partition in &self.changed.0 {
            self.replica.actors.retire(*partition);
            self.replica.partitions.remove(partition);
        }
    }
}
