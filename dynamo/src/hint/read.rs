//! Serves a read from the hints on a fallback node, by merging the key's hints for all target owners. A fallback has no
//! other copy of the key, so it also uses this merged object when it coordinates a write.

use alloc::vec::Vec;

use bytes::Bytes;

use super::HintKey;
use crate::{
    ident::{NodeId, StoreKey},
    layout::View,
    operation::{Address, ErrorCode, Failure},
    record::{self, Record, RecordError},
    replica::{ReplicaReply, StoredRecord},
};

/// Serves a peer's `ReadHint` from one snapshot, returning the key's hints for all targets. `is_aside` means that one
/// of them was unreadable and quarantined, so the rest are incomplete.
pub fn answer_read(
    view: &View,
    store_key: &StoreKey,
    hints: impl IntoIterator<Item = Bytes>,
    is_aside: bool,
) -> ReplicaReply {
    // Only the view's partition is checked: hints belong to their owners under any view.
    if HintKey::new(NodeId(0), view, *store_key).is_none() {
        return ReplicaReply::Failed(misplaced());
    }
    let stored: Result<Vec<StoredRecord>, RecordError> =
        hints.into_iter().map(|bytes| StoredRecord::read(store_key, bytes)).collect();
    match stored.map(|stored| combine(store_key, stored)) {
        Err(_) => ReplicaReply::Corrupt,
        Ok(_) if is_aside => ReplicaReply::Corrupt,
        Ok(Ok(None)) => ReplicaReply::Absent,
        Ok(Ok(Some(combined))) => ReplicaReply::Record(combined.bytes),
        Ok(Err(failure)) => ReplicaReply::Failed(failure),
    }
}

/// Merges several hints of one key into one.
pub(super) fn combine(store_key: &StoreKey, hints: Vec<StoredRecord>) -> Result<Option<StoredRecord>, Failure> {
    let mut hints = hints.into_iter();
    let Some(mut combined) = hints.next() else {
        return Ok(None);
    };
    let address =
        Address { store_key: *store_key, bucket: combined.record.bucket.clone(), key: combined.record.key.clone() };
    let digest = combined.record.digest;
    for StoredRecord { record: Record { bucket, key, object, digest: other }, .. } in hints {
        if bucket != address.bucket || key != address.key {
            return Err(RecordError::OtherKey.failure());
        }
        if other != digest {
            combined.record.object.merge(&object);
            combined.bytes = Bytes::new();
        }
    }
    if combined.bytes.is_empty() {
        combined.bytes = record::encode(&address, &combined.record.object).into();
        combined.record.digest = record::digest(&combined.bytes);
    }
    Ok(Some(combined))
}

/// The error for an operation whose view does not match the key's partition.
pub(super) fn misplaced() -> Failure {
    Failure::new(ErrorCode::InvalidRequest, "the view does not belong to the key's partition; nothing was done")
}
