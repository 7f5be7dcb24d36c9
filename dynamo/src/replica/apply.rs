//! Executes one write operation on a replica, from checking the request to storing the record.
//!
//! The rules apply in this order:
//!
//! 1. The request's *view* (the sets of owners that it assumes) is compared with the one in the partition's metadata
//!    row. A newer view is stored first, in the write's own transaction, so a write is only ever acknowledged under the
//!    stored view.
//! 2. An unreadable record ends the operation, and retires the partition's *actor* (the ID under which this replica
//!    creates versions).
//! 3. Any sign that versions of the current actor were lost also retires it, before it creates another.
//! 4. Only then is anything written. The record and the metadata row change together.

use bytes::Bytes;
use hashbrown::hash_map::Entry;

use super::{
    MergeKind, PartitionId, PartitionRow, Refusal, Replica, ReplicaReply, Rows, WriteOperation,
    batch::ChangedPartitions,
    merge::{Source, StoredRecord},
    read::{check_bits, check_place, check_view, is_behind, other_bits, unknown},
};
use crate::{
    ident::StoreKey,
    layout::View,
    operation::{Address, ErrorCode, Failure},
    record::{self, Record},
    version::Object,
};

/// An operation whose view was accepted.
pub(super) struct Work<'w, R> {
    pub(super) replica: &'w mut Replica,
    pub(super) rows: &'w mut R,
    /// The partitions that the transaction changed; [`super::batch`] discards them from memory if it is not committed.
    pub(super) changed: &'w mut ChangedPartitions,
    pub(super) partition: PartitionId,
    pub(super) store_key: StoreKey,
}

/// The facts about the previous record that are needed to update the partition's row.
#[derive(Clone, Copy)]
pub(super) struct PreviousRecord {
    pub(super) digest: u128,
    pub(super) is_deleted: bool,
}

impl Replica {
    pub(super) fn apply<R: Rows>(
        &mut self,
        rows: &mut R,
        operation: WriteOperation,
        changed: &mut ChangedPartitions,
    ) -> Result<ReplicaReply, R::Error> {
        let (view, store_key) = match &operation {
            WriteOperation::Merge { view, store_key, .. }
            | WriteOperation::Import { view, store_key, .. }
            | WriteOperation::Vote { view, store_key, .. }
            | WriteOperation::Rebuild { view, store_key, .. }
            | WriteOperation::Reap { view, store_key, .. }
            | WriteOperation::Strip { view, store_key, .. } => (*view, *store_key),
            WriteOperation::Mint { view, address, .. } => (*view, address.store_key),
            WriteOperation::Move(operation) => return self.apply_move(rows, *operation, changed),
        };
        let partition = match self.admit(rows, &view, &store_key, changed)? {
            Ok(partition) => partition,
            Err(refusal) => return Ok(refusal.into()),
        };
        let work = Work { replica: self, rows, changed, partition, store_key };
        let bytes = work.rows.record(&store_key)?;
        let read = |bytes: Bytes| match work.rows.is_verified() {
            true => record::decode_verified(&bytes).map(|record| StoredRecord { bytes, record }),
            false => StoredRecord::read(&store_key, bytes),
        };
        let Ok(stored) = bytes.map(read).transpose() else {
            return work.apply_to_unreadable(&operation);
        };
        match operation {
            WriteOperation::Merge { record, kind: MergeKind::Write | MergeKind::Retry(_), .. } => {
                work.merge(stored, &record, Source::Write)
            }
            WriteOperation::Merge { record, kind: MergeKind::Touch(expires), .. } => {
                work.merge(stored, &record, Source::Touch(expires))
            }
            WriteOperation::Merge { record, .. } | WriteOperation::Rebuild { record: Some(record), .. } => {
                work.merge(stored, &record, Source::Repair)
            }
            WriteOperation::Import { record, .. } => work.merge(stored, &record, Source::Import),
            WriteOperation::Vote { record, .. } => work.vote(stored, &record),
            WriteOperation::Mint { address, write, .. } => work.mint(stored, &address, write),
            // The record is readable, so it needs no rebuilding, and the other owners have nothing to merge.
            WriteOperation::Rebuild { record: None, .. } => Ok(ReplicaReply::Stored),
            WriteOperation::Reap { digest, clock, .. } => work.reap(stored, digest, clock),
            WriteOperation::Strip { clock, .. } => work.strip(stored, clock),
            WriteOperation::Move(_) => Ok(ReplicaReply::Failed(misplaced())),
        }
    }

    /// Stores the operation's view if it is newer, and compares the views. Returns the partition if the operation may
    /// be executed. A newer view is kept even if it may not.
    fn admit<R: Rows>(
        &mut self,
        rows: &mut R,
        view: &View,
        store_key: &StoreKey,
        changed: &mut ChangedPartitions,
    ) -> Result<Result<PartitionId, Refusal>, R::Error> {
        if let Err(refusal) = check_place(store_key, view) {
            return Ok(Err(refusal));
        }
        let Some(partition) = self.find(rows, store_key, view.bits)? else {
            return Ok(Err(Refusal::Failed(unknown())));
        };
        let Some(row) = self.row(rows, partition)? else { return Ok(Err(Refusal::Failed(unknown()))) };
        if check_bits(&row.view, view).is_ok() && is_behind(&row.view, view) {
            row.view = row.view.join(view);
            changed.insert(partition);
        }
        Ok(check_view(row, view).map(|()| partition))
    }

    /// The partition whose row counts the key's record, whatever its number of bits.
    pub(super) fn find<R: Rows>(
        &mut self,
        rows: &mut R,
        store_key: &StoreKey,
        bits: u8,
    ) -> Result<Option<PartitionId>, R::Error> {
        for bits in other_bits(bits) {
            let partition = (bits, store_key.id().prefix(bits));
            if self.row(rows, partition)?.is_some() {
                return Ok(Some(partition));
            }
        }
        Ok(None)
    }

    /// The row of a partition, with the changes of the open batch.
    pub(super) fn row<R: Rows>(
        &mut self,
        rows: &mut R,
        partition: PartitionId,
    ) -> Result<Option<&mut PartitionRow>, R::Error> {
        Ok(match self.partitions.entry(partition) {
            Entry::Occupied(known) => Some(known.into_mut()),
            Entry::Vacant(unknown) => rows.partition(partition.1, partition.0)?.map(|row| unknown.insert(row)),
        })
    }
}

impl<R: Rows> Work<'_, R> {
    /// Stores a record and updates the partition's row; does nothing if the same record is stored already.
    pub(super) fn store(
        &mut self,
        before: Option<PreviousRecord>,
        object: &Object,
        encoded: Bytes,
    ) -> Result<(), R::Error> {
        let after = PreviousRecord { digest: record::digest(&encoded), is_deleted: is_deleted(object) };
        if before.is_some_and(|before| before.digest == after.digest) {
            return Ok(());
        }
        self.changed.insert(self.partition);
        if let Some(row) = self.replica.partitions.get_mut(&self.partition) {
            match before {
                Some(before) => {
                    row.sum = row.sum.wrapping_sub(before.digest);
                    row.deleted = row.deleted.saturating_sub(u64::from(before.is_deleted));
                }
                None => row.records = row.records.saturating_add(1),
            }
            row.sum = row.sum.wrapping_add(after.digest);
            row.deleted = row.deleted.saturating_add(u64::from(after.is_deleted));
        }
        self.rows.put_record(&self.store_key, encoded)?;
        self.rows.changed(&self.store_key, before.map(|before| before.digest), Some(after.digest))
    }

    /// Stores a change of a record that adds no version.
    pub(super) fn rewrite(
        mut self,
        stored: StoredRecord,
        change: impl FnOnce(&mut Object),
    ) -> Result<ReplicaReply, R::Error> {
        let before = PreviousRecord::of(&stored);
        let Record { bucket, key, mut object, .. } = stored.record;
        change(&mut object);
        let encoded = record::encode(&Address { store_key: self.store_key, bucket, key }, &object);
        self.store(Some(before), &object, Bytes::from(encoded))?;
        Ok(ReplicaReply::Stored)
    }

    /// Handles an operation on a damaged record: nothing is merged with it, and nothing may rely on it.
    fn apply_to_unreadable(self, operation: &WriteOperation) -> Result<ReplicaReply, R::Error> {
        if let WriteOperation::Rebuild { view, record, ballot_base, .. } = operation {
            let base = Some(*ballot_base).filter(|base| *base != WriteOperation::NO_PROPOSERS);
            let view = View { hi: view.hi + base.unwrap_or(0), ..*view };
            return self.rebuild(&view, record.as_ref(), base.is_some());
        }
        // The record's content is lost here, possibly with dots of the current actor.
        self.replica.actors.retire(self.partition);
        Ok(ReplicaReply::Corrupt)
    }
}

impl PreviousRecord {
    pub(super) fn of(stored: &StoredRecord) -> Self {
        Self { digest: stored.record.digest, is_deleted: is_deleted(&stored.record.object) }
    }
}

/// Unreachable: steps of a move are executed before any record is read.
fn misplaced() -> Failure {
    Failure::new(
        ErrorCode::Internal,
        "a rebalancing step was handled as a record write; nothing was done. Please report this bug",
    )
}

pub(super) fn is_deleted(object: &Object) -> bool {
    object.live().next().is_none()
}
