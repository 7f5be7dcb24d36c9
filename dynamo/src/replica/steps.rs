//! Applies the steps of a partition move to one replica (`docs/design/membership.md`, "Rebalancing"). Each step updates
//! the partition's metadata row, and is durable before other nodes may rely on it. The row's fields only advance, so
//! every step is idempotent.

use super::{
    MoveOperation, PartitionId, PartitionRow, RecordOutline, Refusal, Replica, ReplicaReply, Rows,
    batch::ChangedPartitions,
    read::{check_bits, check_place},
};
use crate::{
    bug::{self, Bug},
    layout::View,
    operation::{ErrorCode, Failure},
    peer::{PartitionStatus, TreePath},
};

/// The maximum number of records that one step deletes. That takes some tens of milliseconds, during which other writes
/// wait.
pub const DELETIONS_MAX: u32 = 4_096;

impl PartitionRow {
    /// The partition's status, as reported to other nodes.
    pub fn status(&self) -> PartitionStatus {
        let Self { view, full_epoch: full, is_moved, records, copied, .. } = *self;
        PartitionStatus { view, full_epoch: full, is_moved, records, copied, floor_clock: self.floor.clock }
    }

    /// Whether another row of the partition differs in more than its counts, which every write changes.
    pub fn is_news(&self, other: &Self) -> bool {
        (self.view, self.full_epoch, self.owned, self.is_moved)
            != (other.view, other.full_epoch, other.owned, other.is_moved)
    }
}

impl Replica {
    pub(super) fn apply_move<R: Rows>(
        &mut self,
        rows: &mut R,
        operation: MoveOperation,
        changed: &mut ChangedPartitions,
    ) -> Result<ReplicaReply, R::Error> {
        let view = *operation.view();
        let partition = match self.partition_of(rows, &view)? {
            Ok(partition) => partition,
            Err(refusal) => return Ok(refusal.into()),
        };
        let Some(row) = self.row(rows, partition)? else { return Ok(Refusal::Failed(super::read::unknown()).into()) };
        let before = *row;
        match operation {
            MoveOperation::Adopt { view } => row.view = row.view.join(&view),
            MoveOperation::Fill { .. } if row.view != view || row.is_moved => return Ok(ReplicaReply::Stale(row.view)),
            MoveOperation::Fill { view, epoch } => row.full_epoch = row.full_epoch.max(view.hi).max(epoch),
            MoveOperation::Copied { .. } if row.is_moved => return Ok(ReplicaReply::Stale(row.view)),
            MoveOperation::Copied { below, .. } => row.copied = row.copied.max(below),
            MoveOperation::RaiseFloor { clock, .. } => row.floor.clock = row.floor.clock.max(clock),
            MoveOperation::Drop { records_max, .. } => {
                return self.drop_some(rows, partition, &view, records_max, changed);
            }
        }
        let after = *row;
        if after != before {
            changed.insert(partition);
        }
        Ok(ReplicaReply::Moved { status: after.status(), more: false })
    }

    /// The view of a partition, with the changes of the open batch.
    pub fn view<R: Rows>(&mut self, rows: &mut R, bits: u8, prefix: u32) -> Result<Option<View>, R::Error> {
        Ok(self.row(rows, (bits, prefix))?.map(|row| row.view))
    }

    /// The partition of a view, if its row has the same number of bits.
    fn partition_of<R: Rows>(&mut self, rows: &mut R, view: &View) -> Result<Result<PartitionId, Refusal>, R::Error> {
        let first = view.first_key();
        if let Err(refusal) = check_place(&first, view) {
            return Ok(Err(refusal));
        }
        let Some(partition) = self.find(rows, &first, view.bits)? else {
            return Ok(Err(Refusal::Failed(super::read::unknown())));
        };
        let row = self.row(rows, partition)?.map(|row| row.view);
        Ok(row.map_or(Ok(()), |mine| check_bits(&mine, view)).map(|()| partition))
    }

    /// Deletes the next batch of records of a partition that this node has handed off. When none remain, the row
    /// records that.
    fn drop_some<R: Rows>(
        &mut self,
        rows: &mut R,
        partition: PartitionId,
        view: &View,
        records_max: u32,
        changed: &mut ChangedPartitions,
    ) -> Result<ReplicaReply, R::Error> {
        let Some(before) = self.row(rows, partition)?.copied() else {
            return Ok(ReplicaReply::Failed(super::read::unknown()));
        };
        if before.is_moved {
            return Ok(ReplicaReply::Moved { status: before.status(), more: false });
        }
        if before.view != *view {
            return Ok(ReplicaReply::Stale(before.view));
        }
        if before.owned >= view.lo && !bug::is_on(Bug::EarlyDeletion) {
            return Ok(ReplicaReply::Failed(in_use()));
        }
        // The contexts of the records are lost with them, possibly with dots of the current actor.
        self.actors.retire(partition);
        changed.insert(partition);
        let range = TreePath::of_partition(partition.1, partition.0);
        let most = records_max.clamp(1, DELETIONS_MAX) as usize;
        let listed = rows.listed(&range.first_key(), &range.last_key(), most)?;
        // The replica is no longer complete, and a later copy starts from the beginning.
        let mut after = PartitionRow { full_epoch: 0, copied: 0, writer: None, ..before };
        for listed in &listed {
            remove(rows, &mut after, listed)?;
        }
        let more = listed.len() == most;
        if !more {
            after = PartitionRow { records: 0, deleted: 0, sum: 0, inexact: 0, is_moved: true, ..after };
        }
        let status = after.status();
        self.partitions.insert(partition, after);
        Ok(ReplicaReply::Moved { status, more })
    }
}

/// Removes one record from the store, the row's counts, and the Merkle tree.
fn remove<R: Rows>(rows: &mut R, row: &mut PartitionRow, listed: &RecordOutline) -> Result<(), R::Error> {
    rows.remove_record(&listed.store_key)?;
    row.records = row.records.saturating_sub(1);
    match listed.outline {
        Some((digest, is_deleted)) => {
            row.sum = row.sum.wrapping_sub(digest);
            row.deleted = row.deleted.saturating_sub(u64::from(is_deleted));
            rows.changed(&listed.store_key, Some(digest), None)
        }
        None => {
            row.inexact = row.inexact.saturating_add(1);
            rows.replaced_unknown(&listed.store_key, None)
        }
    }
}

fn in_use() -> Failure {
    let message = "this node may still own the partition; nothing was deleted. Try again when its owners have changed";
    Failure::new(ErrorCode::InvalidRequest, message)
}
