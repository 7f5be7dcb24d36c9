//! Limits the memory of stored records that short requests read and replicate, such as an add to a large set. Admission
//! counts only the requests. Operations beyond this limit wait for their turn instead of failing.

use std::sync::Arc;

use dynamo::{
    command::Command,
    layout::Layout,
    operation::{Action, Basis},
};
use store::Snapshot;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Shorter records are bounded well enough by the limit on operations.
const COUNTED_BYTES_MIN: usize = 4 << 10;

/// A record is read, rewritten, journaled and sent to two peers, so the limit is this fraction of that for requests.
const COPIES: usize = 4;

#[derive(Debug)]
pub(super) struct RecordMemory {
    free_bytes: Arc<Semaphore>,
    bytes_max: u32,
}

/// Counts a record until it is dropped.
pub(super) type Reservation = OwnedSemaphorePermit;

impl RecordMemory {
    pub(super) fn new(request_bytes_max: usize) -> Self {
        let bytes_max = u32::try_from(request_bytes_max / COPIES).unwrap_or(u32::MAX);
        Self { free_bytes: Arc::new(Semaphore::new(bytes_max as usize)), bytes_max }
    }

    /// The bytes that an operation must reserve, if any. A record above the limit takes all of it.
    pub(super) fn needed(&self, operation: &Command, layout: &Layout, snapshot: &mut Snapshot<'_>) -> Option<u32> {
        let bytes = uses_record(operation, layout).then(|| snapshot.record_bytes(&operation.address.store_key))?;
        (bytes >= COUNTED_BYTES_MIN).then(|| bytes.min(self.bytes_max as usize) as u32)
    }

    pub(super) fn try_reserve(&self, bytes: u32) -> Option<Reservation> {
        Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes).ok()
    }

    /// Callers are served in order.
    pub(super) async fn reserve(&self, bytes: u32) -> Reservation {
        Arc::clone(&self.free_bytes).acquire_many_owned(bytes).await.expect("it is never closed")
    }
}

fn uses_record(operation: &Command, layout: &Layout) -> bool {
    match operation.action {
        // The size of a reply limits the values that a call reads.
        Action::Get { without_values } => without_values,
        Action::Put { basis: Basis::Local, .. } => {
            !layout.buckets.is_empty()
                && str::from_utf8(&operation.address.bucket).is_ok_and(|name| layout.is_strong(name))
        }
        Action::Put { .. }
        | Action::PutIfAbsent { .. }
        | Action::Delete { .. }
        | Action::Increment { .. }
        | Action::Touch { .. }
        | Action::Update { .. } => true,
    }
}
