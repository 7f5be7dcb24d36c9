//! Limits the memory for large stored records that small requests have to read and replicate, as when adding one
//! element to a large set. Admission control counts only the size of the requests. Operations beyond this limit wait
//! instead of failing.
//!
//! The limit also acts as a congestion window. A node that is short of CPU would otherwise work on so many large
//! records at once that every operation timed out, and every retry too.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use dynamo::{
    command::Command,
    ident::StoreKey,
    layout::Layout,
    operation::{Action, Basis, ErrorCode, Failure, Outcome},
};
use store::Snapshot;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Records below this size are not counted, because the limit on operations bounds them well enough.
pub(super) const COUNTED_BYTES_MIN: usize = 4 << 10;

/// Number of copies of a record in flight: it is read, rewritten, journaled and sent to two peers. The limit is the
/// byte limit for requests divided by this.
const COPIES: usize = 4;

/// Minimum size of the congestion window: one value of the default maximum size.
const WINDOW_BYTES_MIN: u32 = 1 << 20;

/// The increase of the window per successful operation. A thousand successes restore the default.
const WINDOW_STEP_BYTES: u32 = 16 << 10;

/// Minimum duration for an `unavailable` error to count as congestion. A faster one means that the owners are down,
/// which says nothing about load.
const CONGESTION_DELAY_MIN: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct RecordMemory {
    free_bytes: Arc<Semaphore>,
    bytes_max: u32,
    /// The congestion window. Reservations are scaled so that this many record bytes fill the limit.
    window_bytes: AtomicU32,
}

/// A record's memory reservation, which is released when it is dropped.
pub(super) type Reservation = OwnedSemaphorePermit;

impl RecordMemory {
    pub(super) fn new(request_bytes_max: usize) -> Self {
        let bytes_max = u32::try_from(request_bytes_max / COPIES).unwrap_or(u32::MAX);
        Self { free_bytes: Arc::new(Semaphore::new(bytes_max as usize)), bytes_max, window_bytes: bytes_max.into() }
    }

    /// The bytes that an operation on these records must reserve, if any. Above the limit, they take all of it.
    pub(super) fn needed(&self, keys: impl Iterator<Item = StoreKey>, snapshot: &mut Snapshot<'_>) -> Option<u32> {
        let bytes = keys.map(|key| snapshot.record_bytes(&key)).filter(|bytes| *bytes >= COUNTED_BYTES_MIN).sum();
        (bytes > 0).then(|| self.weigh(bytes))
    }

    fn weigh(&self, bytes: usize) -> u32 {
        let (limit, window) = (u64::from(self.bytes_max), u64::from(self.window_bytes.load(Relaxed).max(1)));
        (window.min(bytes as u64) * limit / window) as u32
    }

    /// Adjusts the window to the outcome of an operation that had a reservation. A lost update is acceptable.
    pub(super) fn observe(&self, outcome: &Outcome, took: Duration) {
        let window = self.window_bytes.load(Relaxed);
        let next = match outcome {
            Outcome::Failed(Failure { code: ErrorCode::Unavailable, .. }) if took < CONGESTION_DELAY_MIN => return,
            Outcome::Failed(Failure {
                code: ErrorCode::QuorumTimeout | ErrorCode::Unavailable,
                stale_stamp: None,
                ..
            }) => window / 2,
            _ => window.saturating_add(WINDOW_STEP_BYTES),
        };
        self.window_bytes.store(next.max(WINDOW_BYTES_MIN).min(self.bytes_max), Relaxed);
    }

    pub(super) fn try_reserve(&self, bytes: u32) -> Option<Reservation> {
        Arc::clone(&self.free_bytes).try_acquire_many_owned(bytes).ok()
    }

    /// Callers are served in order.
    pub(super) async fn reserve(&self, bytes: u32) -> Reservation {
        Arc::clone(&self.free_bytes).acquire_many_owned(bytes).await.expect("it is never closed")
    }
}

/// The records for which an operation needs a reservation if they are large. A commit reserves for all its keys before it
/// sets an intent. The later steps reserve nothing, because those that hold the reservations may be waiting for them.
pub(super) fn used_records(operation: &Command, layout: &Layout) -> impl Iterator<Item = StoreKey> {
    let own = uses_own_record(operation, layout).then_some(operation.address.store_key);
    own.into_iter().chain(operation.action.parts().iter().map(|part| part.address.store_key))
}

fn uses_own_record(operation: &Command, layout: &Layout) -> bool {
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
        Action::Commit { .. } | Action::Step { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::{CONGESTION_DELAY_MIN, Duration, ErrorCode, Failure, Outcome, RecordMemory};

    #[test]
    fn fewer_large_records_are_admitted_after_timeouts_until_operations_succeed() {
        let memory = RecordMemory::new(64 << 20);
        let admitted = || std::iter::from_fn(|| memory.try_reserve(memory.weigh(600_000))).collect::<Vec<_>>();
        let fail = |code, took| memory.observe(&Outcome::Failed(Failure::new(code, "")), took);
        fail(ErrorCode::Unavailable, Duration::ZERO);
        assert_eq!(admitted().len(), 27);
        fail(ErrorCode::Unavailable, CONGESTION_DELAY_MIN);
        assert_eq!(admitted().len(), 13);
        (0..27).for_each(|_| fail(ErrorCode::QuorumTimeout, CONGESTION_DELAY_MIN));
        assert_eq!(admitted().len(), 1);
        let stored = Outcome::Stored { context: None, siblings: 1, clock: 1 };
        (0..1_000).for_each(|_| memory.observe(&stored, Duration::ZERO));
        assert_eq!(admitted().len(), 27);
    }
}
