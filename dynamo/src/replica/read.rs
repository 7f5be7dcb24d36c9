//! Serves reads on a replica. It also has the check, shared by reads and writes, that rejects a request whose *view*
//! (the sets of owners that it assumes) is outdated (`docs/design/membership.md`, "Views and configurations").

use bytes::Bytes;

use super::{PartitionRow, Refusal};
use crate::{
    bug::{self, Bug},
    ident::StoreKey,
    layout::{PARTITION_BITS_MAX, View},
    operation::{ErrorCode, Failure},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
};

/// Answers a peer's read. `record` must have been fetched first, and `row` after it from the newest committed state. In
/// the reverse order, a view fence could be set between the two, and the answer could miss a write that was
/// acknowledged under a newer view.
pub fn answer_read(operation: &ReplicaRequest, record: Option<&Bytes>, row: Option<&PartitionRow>) -> ReplicaReply {
    if let Err(refusal) = check_read(row, &operation.store_key, &operation.view) {
        return refusal.into();
    }
    let Some(record) = record else {
        return ReplicaReply::Absent;
    };
    let Ok(digest) = record::verify(&operation.store_key, record) else {
        return if bug::is_on(Bug::CorruptReadAsAbsent) { ReplicaReply::Absent } else { ReplicaReply::Corrupt };
    };
    match operation.action {
        ReplicaAction::Read | ReplicaAction::Witness(_) => ReplicaReply::Record(record.clone()),
        ReplicaAction::Digest => ReplicaReply::Digest(digest),
        ReplicaAction::Merge { .. } | ReplicaAction::Vote(_) | ReplicaAction::ReadHint | ReplicaAction::Hint { .. } => {
            let message = "a write or hint was handled as a record read; nothing was done. Please report this bug";
            ReplicaReply::Failed(Failure::new(ErrorCode::Internal, message))
        }
    }
}

/// Finds the row of a key's partition, whatever its number of bits: a node has the parent's row until it learns that
/// the number of partitions has doubled, and the child's row afterwards. `bits` is tried first; `lookup` finds a row by
/// bits and prefix.
pub fn find_row<T>(store_key: &StoreKey, bits: u8, mut lookup: impl FnMut(u8, u32) -> Option<T>) -> Option<T> {
    let id = store_key.id();
    other_bits(bits).find_map(|bits| lookup(bits, id.prefix(bits)))
}

/// The possible prefix lengths of a key's partition, starting with the likely one.
pub(super) fn other_bits(likely: u8) -> impl Iterator<Item = u8> {
    let likely = likely.min(PARTITION_BITS_MAX);
    core::iter::once(likely).chain((0..=PARTITION_BITS_MAX).filter(move |bits| *bits != likely))
}

/// Whether data that was fetched *before* this row may be returned under `view`. The row is that of the key's
/// partition, with whatever number of bits ([`find_row`]).
pub fn check_read(row: Option<&PartitionRow>, store_key: &StoreKey, view: &View) -> Result<(), Refusal> {
    check_place(store_key, view)?;
    check_view(row.ok_or_else(|| Refusal::Failed(unknown()))?, view)
}

/// Checks that a view is valid and belongs to the key's partition.
pub(super) fn check_place(store_key: &StoreKey, view: &View) -> Result<(), Refusal> {
    if view.bits > PARTITION_BITS_MAX || view.lo > view.hi || store_key.id().prefix(view.bits) != view.prefix {
        let message = "the view does not belong to the key's partition; nothing was done";
        return Err(Refusal::Failed(Failure::new(ErrorCode::InvalidRequest, message)));
    }
    Ok(())
}

/// Compares an operation's view with the replica's, and rejects the operation if either end of its view is older. If
/// only the newer end were checked, a reader could count a replica that has since handed off its data.
pub(super) fn check_view(row: &PartitionRow, view: &View) -> Result<(), Refusal> {
    let mine = row.view;
    check_bits(&mine, view)?;
    let is_any_accepted = bug::is_on(Bug::AcceptOldView);
    let is_old_hi = mine.hi > view.hi && !is_any_accepted;
    let is_old_lo = mine.lo > view.lo && !is_any_accepted;

    if is_old_hi || is_old_lo || row.is_moved {
        return Err(Refusal::Stale(mine));
    }
    if is_behind(&mine, view) && !is_any_accepted {
        return Err(Refusal::Behind(mine));
    }
    Ok(())
}

/// Checks that both views have the same number of partitions. A parent partition's view does not apply to a child,
/// whose owners may have changed since the split.
pub(super) fn check_bits(mine: &View, view: &View) -> Result<(), Refusal> {
    match mine.bits.cmp(&view.bits) {
        core::cmp::Ordering::Greater => Err(Refusal::Stale(*mine)),
        core::cmp::Ordering::Less => Err(Refusal::Behind(*mine)),
        core::cmp::Ordering::Equal => Ok(()),
    }
}

/// Whether one end of the operation's view is newer than the replica's.
pub(super) fn is_behind(mine: &View, view: &View) -> bool {
    mine.hi < view.hi || mine.lo < view.lo
}

/// The error for a peer whose layout is newer than this node's.
pub(super) fn behind() -> Failure {
    Failure::new(ErrorCode::StaleView, "this replica has an older layout than the request; nothing was done. Try again")
}

/// The error for a partition that this node never had.
pub(super) fn unknown() -> Failure {
    Failure::new(
        ErrorCode::StaleView,
        "this node does not hold the partition; nothing was done. Fetch the ring and send the request to an owner",
    )
}

/// Whether an error is that of [`unknown`], which shares its code with [`behind`].
pub(crate) fn is_unknown_partition(failure: &Failure) -> bool {
    failure.message == unknown().message
}

#[cfg(test)]
mod tests {
    use super::{PartitionRow, Refusal, check_read};
    use crate::{ident::StoreKey, layout::View};

    #[test]
    fn a_partition_does_not_answer_under_the_view_of_its_parent_or_its_child() {
        let (key, mine) = (StoreKey([0; 32]), View { prefix: 0, bits: 4, lo: 1, hi: 1 });
        let check = |bits| check_read(Some(&PartitionRow::new(mine)), &key, &View { bits, ..mine });
        assert_eq!(check(4), Ok(()));
        assert_eq!(check(3), Err(Refusal::Stale(mine)));
        assert_eq!(check(5), Err(Refusal::Behind(mine)));
    }
}
