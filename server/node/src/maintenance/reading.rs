//! Reads a batch of records from the store, up to a byte limit. A thousand keys may each have a value of the maximum
//! size, and one batch must not exhaust a node's memory. Reads beyond the limit fail with an error that asks the caller
//! to retry them in a smaller batch.

use std::time::Duration;

use dynamo::{
    ident::StoreKey,
    operation::{ErrorCode, Failure},
    replica::{ReplicaReply, ReplicaRequest},
};
use schema::convert::BATCH_BYTES_MAX;
use store::{Snapshot, Store, disk_is_busy};
use tokio::time::timeout;

use super::MaintenanceHandle;

/// Maximum record bytes per batch, unless its first record alone is larger: the size limit of a reply, plus a margin
/// for the values' metadata.
const RECORD_BYTES_MAX: usize = BATCH_BYTES_MAX + BATCH_BYTES_MAX / 4;

/// Number of reads before the first size check. This many fit in memory even with values of the maximum size.
const FIRST_PIECE: usize = 8;

/// Number of bytes to read between size checks, which bounds how far the limit is exceeded.
const PIECE_BYTES: usize = 512 << 10;

/// Maximum wait for the disk: half of a client's default timeout. Later reads would serve requests that clients have
/// abandoned.
const DISK_WAIT_MAX: Duration = Duration::from_secs(1);

/// Appends the results of reads to `results`, in their order and from one snapshot. Damaged records are reported to the maintenance thread,
/// which has them rebuilt.
pub fn read_all(
    store: &Store,
    maintenance: &MaintenanceHandle,
    operations: &[ReplicaRequest],
    results: &mut Vec<ReplicaReply>,
) {
    read_from(store.snapshot(), store, maintenance, operations, results);
}

/// Like [`read_all`], for worker threads: reads that may wait for the disk are [deferred](store::is_deferred). Repeat
/// those with [`read_prefetched`]. A worker reads for clients, so its reads protect entries from eviction.
pub(crate) fn read_warm(
    store: &Store,
    maintenance: &MaintenanceHandle,
    operations: &[ReplicaRequest],
    results: &mut Vec<ReplicaReply>,
) {
    read_from(store.snapshot().without_waiting().noting_reads(), store, maintenance, operations, results);
}

pub(crate) async fn read_prefetched(
    store: &Store,
    maintenance: &MaintenanceHandle,
    operations: &[ReplicaRequest],
) -> Vec<ReplicaReply> {
    let mut results = Vec::with_capacity(operations.len());
    match prefetch(store, operations.iter().map(|operation| operation.store_key)).await {
        Ok(()) => read_from(store.snapshot().noting_reads(), store, maintenance, operations, &mut results),
        Err(failure) => results.resize(operations.len(), ReplicaReply::Failed(failure)),
    }
    results
}

/// Brings as many records into memory as one batch may read. Fails with `overloaded` if the disk is far behind.
pub(crate) async fn prefetch(store: &Store, keys: impl Iterator<Item = StoreKey>) -> Result<(), Failure> {
    timeout(DISK_WAIT_MAX, store.prefetch(keys, RECORD_BYTES_MAX)).await.unwrap_or_else(|_| Err(disk_is_busy()))
}

fn read_from(
    mut snapshot: Snapshot<'_>,
    store: &Store,
    maintenance: &MaintenanceHandle,
    operations: &[ReplicaRequest],
    results: &mut Vec<ReplicaReply>,
) {
    let (mut rest, mut piece, mut bytes) = (operations, FIRST_PIECE, 0);
    while !rest.is_empty() {
        if bytes >= RECORD_BYTES_MAX {
            results.extend(rest.iter().map(|_| ReplicaReply::Failed(left_behind())));
            return;
        }
        let (now, later) = rest.split_at(piece.min(rest.len()));
        let first = results.len();
        snapshot.read_all(now, results);
        for (operation, result) in now.iter().zip(&results[first..]) {
            // If a whole shard is damaged, nothing can be rebuilt, and keys that never existed count as damaged too.
            if *result == ReplicaReply::Corrupt && store.is_sound(&operation.store_key) {
                maintenance.corrupt(operation.store_key);
            }
        }
        let read: usize = results[first..].iter().map(ReplicaReply::record_bytes).sum();
        bytes += read;
        // As many as would have the wanted size if their records are like the last ones, but at most twice as many.
        piece = (piece * PIECE_BYTES / read.max(1)).clamp(1, piece * 2);
        rest = later;
    }
}

fn left_behind() -> Failure {
    let message = "the batch's records do not fit in one response; request this one in a smaller batch";
    Failure { retryable: true, ..Failure::new(ErrorCode::TooLarge, message) }
}
