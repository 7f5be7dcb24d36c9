//! Byte budgets for request bodies and for responses that wait to be sent. A response is counted until its bytes have reached the socket,
//! whichever buffer of HTTP/1.1 or HTTP/2 holds them.
//!
//! The budgets are sized by the admission settings but are separate from those of RPC: slow HTTP readers must not lock out other clients.

use std::{
    cell::RefCell,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use super::problem::Problem;

/// How long a response waits for memory: several times as long as it takes to disconnect stalled readers.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// While memory is scarce, a transfer that is stalled for this long is ended.
pub(super) const STALL_MAX: Duration = Duration::from_secs(3);

/// How often a connection checks whether its reader is stalled.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The unit of accounting.
const UNIT_BYTES: usize = 1 << 10;

/// Approximate number of bytes that the embedded cluster client prefetches for a watch (change stream) or a list while
/// the HTTP reader is stalled.
const PREFETCH_BYTES: usize = 4 << 20;

/// Reads of values up to this size are limited only by count, not by bytes.
const SMALL_READ_BYTES: usize = 16 << 10;

/// The budgets of a node.
pub(super) struct Memory {
    requests: Budget,
    responses: Budget,
    /// The budget for the prefetched data of watches and lists whose readers are stalled.
    prefetch: Budget,
    /// The budget for values that have been read, and wait for the rest of their quorum or batch.
    reads: Budget,
    /// The size of the largest recent read. It decays with each smaller one.
    read_bytes: AtomicUsize,
    connection_bytes: usize,
}

/// A connection's share of the budget for responses.
pub(super) struct ConnectionMemory {
    node: Arc<Memory>,
    share: Budget,
    /// Cloned into each outgoing chunk, and replaced regularly. If an old generation is still referenced, the reader is
    /// stalled.
    generation: RefCell<Arc<()>>,
}

/// Response bytes, counted until this is dropped.
pub(super) struct Reservation([OwnedSemaphorePermit; 2]);

/// Request bytes, counted until this is dropped.
#[derive(Default)]
pub(super) struct Upload(Option<OwnedSemaphorePermit>);

struct Budget {
    units: Arc<Semaphore>,
    units_max: usize,
}

/// Bytes on their way to the socket, with what accounts for them.
struct Outgoing<R> {
    bytes: Bytes,
    _reservation: R,
    _generation: Arc<()>,
}

impl Memory {
    pub(super) fn new(bytes: usize, connection_bytes: usize) -> Self {
        let [requests, responses, prefetch] = [bytes; 3].map(Budget::new);
        let (reads, read_bytes) = (Budget::new(bytes / 2), AtomicUsize::new(1 << 20));
        Self { requests, responses, prefetch, reads, read_bytes, connection_bytes: connection_bytes.min(bytes / 2) }
    }

    /// What a read is expected to find, unless that is too little to count.
    pub(super) fn expected_read_bytes(&self) -> Option<usize> {
        Some(self.read_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > SMALL_READ_BYTES)
    }

    pub(super) fn note_read(&self, bytes: usize) {
        let expected = self.read_bytes.load(Ordering::Relaxed);
        if bytes.max(expected) > SMALL_READ_BYTES {
            self.read_bytes.store(bytes.max(expected - expected / 16), Ordering::Relaxed);
        }
    }

    /// Waits until reads of this total size may begin.
    pub(super) async fn admit_reads(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Problem> {
        timeout(WAIT_MAX, self.reads.take(bytes)).await.ok().flatten().ok_or_else(responses_exhausted)
    }

    /// Counts a request body that has grown to this size. A body that is alone always fits.
    pub(super) fn grow(&self, upload: &mut Upload, bytes: usize) -> Result<(), Problem> {
        let held = upload.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = self.requests.units_of(bytes).saturating_sub(held);
        let more = self.requests.try_take(missing * UNIT_BYTES).ok_or_else(|| {
            Problem::overloaded(
                "this node has reached its limit for incoming request data; nothing was done. Back off and try again",
            )
        })?;
        match &mut upload.0 {
            Some(held) => held.merge(more),
            None => upload.0 = Some(more),
        }
        Ok(())
    }

    /// Counts what a stalled watch or list has prefetched; `None` if too many are stalled.
    pub(super) fn try_stall(&self) -> Option<OwnedSemaphorePermit> {
        self.prefetch.try_take(PREFETCH_BYTES)
    }

    /// Counts bytes beyond the reservation of a response, which may already have all of its connection's share.
    pub(super) fn try_exceed(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.responses.try_take(bytes.min(self.connection_bytes))
    }

    /// The most that one response should reserve ahead, so that several make progress together.
    pub(super) fn window_bytes(&self) -> usize {
        self.connection_bytes / 2
    }

    pub(super) fn is_scarce(&self) -> bool {
        self.requests.is_scarce() || self.responses.is_scarce()
    }
}

impl ConnectionMemory {
    pub(super) fn new(node: &Arc<Memory>) -> Self {
        Self { node: Arc::clone(node), share: Budget::new(node.connection_bytes), generation: RefCell::default() }
    }

    pub(super) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let bytes = bytes.min(self.node.connection_bytes);
        Some(Reservation([self.share.try_take(bytes)?, self.node.responses.try_take(bytes)?]))
    }

    /// Waits for memory, in the order of arrival.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<Reservation, Problem> {
        let bytes = bytes.min(self.node.connection_bytes);
        let both = async { Some(Reservation([self.share.take(bytes).await?, self.node.responses.take(bytes).await?])) };
        timeout(WAIT_MAX, both).await.ok().flatten().ok_or_else(responses_exhausted)
    }

    /// Whether a reservation is enough for this size.
    pub(super) fn covers(&self, reservation: &Reservation, bytes: usize) -> bool {
        reservation.0[0].num_permits() >= self.share.units_of(bytes)
    }

    /// Keeps a reservation until these bytes are sent, or their connection has ended.
    pub(super) fn attach(&self, bytes: Bytes, reservation: impl Send + 'static) -> Bytes {
        let generation = Arc::clone(&self.generation.borrow());
        Bytes::from_owner(Outgoing { bytes, _reservation: reservation, _generation: generation })
    }

    /// Waits until memory is scarce while this connection has left a chunk unread for [`STALL_MAX`].
    pub(super) async fn stalled(&self) {
        let mut oldest = (Weak::new(), Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.check_stalled(&mut oldest, Instant::now()) {
                return;
            }
        }
    }

    /// `oldest` is the oldest generation that may have unsent chunks, and when it ended.
    fn check_stalled(&self, oldest: &mut (Weak<()>, Instant), now: Instant) -> bool {
        if oldest.0.strong_count() > 0 {
            return now >= oldest.1 + STALL_MAX && self.node.is_scarce();
        }
        *oldest = (Arc::downgrade(&self.generation.take()), now);
        false
    }
}

impl Reservation {
    /// Releases what exceeds this size.
    pub(super) fn shrink(&mut self, bytes: usize) {
        for permit in &mut self.0 {
            let excess = permit.num_permits().saturating_sub(bytes.div_ceil(UNIT_BYTES));
            drop(permit.split(excess));
        }
    }
}

impl Budget {
    fn new(bytes: usize) -> Self {
        let units_max = (bytes / UNIT_BYTES).clamp(1, u32::MAX as usize >> 3);
        Self { units: Arc::new(Semaphore::new(units_max)), units_max }
    }

    fn try_take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.units).try_acquire_many_owned(self.units_of(bytes) as u32).ok()
    }

    async fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.units).acquire_many_owned(self.units_of(bytes) as u32).await.ok()
    }

    fn units_of(&self, bytes: usize) -> usize {
        bytes.div_ceil(UNIT_BYTES).min(self.units_max)
    }

    /// Whether less than a quarter is free. Nothing is free while a task waits.
    fn is_scarce(&self) -> bool {
        4 * self.units.available_permits() < self.units_max
    }
}

impl<R> AsRef<[u8]> for Outgoing<R> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Text without the spare capacity of its buffer, which would not be counted.
pub(super) fn exact_bytes(text: String) -> Bytes {
    text.into_bytes().into_boxed_slice().into()
}

pub(super) fn responses_exhausted() -> Problem {
    Problem::overloaded(
        "too many responses on this node are waiting for slow readers; nothing was done. Back off and try again",
    )
}

#[cfg(test)]
mod tests {
    use super::{Arc, Bytes, ConnectionMemory, Instant, Memory, PREFETCH_BYTES, STALL_MAX, Upload, Weak};

    fn connections() -> [ConnectionMemory; 3] {
        let node = Arc::new(Memory::new(8 << 10, 1 << 30));
        [(); 3].map(|()| ConnectionMemory::new(&node))
    }

    #[tokio::test]
    async fn responses_count_for_their_connection_and_the_node_until_their_bytes_are_dropped() {
        let [first, second, third] = connections();
        let sent = first.attach(Bytes::from_static(b"x"), first.try_reserve(1 << 30).unwrap());
        assert!(first.try_reserve(1).is_none());
        let mut other = second.try_reserve(4 << 10).unwrap();
        assert!(third.try_reserve(1).is_none());
        other.shrink(3 << 10);
        assert!(third.try_reserve(1 << 10).is_some() && !second.covers(&other, (3 << 10) + 1));
        let mut waiting = Box::pin(third.reserve(2 << 10));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        drop(sent);
        drop(waiting.await.unwrap());
    }

    #[test]
    fn a_reader_is_stalled_only_with_an_old_chunk_while_memory_is_scarce() {
        let ([slow, other, _], now) = (connections(), Instant::now());
        let (mut oldest, later) = ((Weak::new(), now), now + STALL_MAX);
        let unread = slow.attach(Bytes::from_static(b"x"), slow.try_reserve(4 << 10).unwrap());
        assert!(!slow.check_stalled(&mut oldest, now) && !slow.check_stalled(&mut oldest, later));
        let _rest = other.try_reserve(4 << 10).unwrap();
        assert!(!slow.check_stalled(&mut oldest, now) && slow.check_stalled(&mut oldest, later));
        drop(unread);
        let _fresh = slow.attach(Bytes::from_static(b"x"), slow.try_reserve(4 << 10).unwrap());
        assert!(!slow.check_stalled(&mut oldest, later));
    }

    #[test]
    fn uploads_count_what_has_arrived_and_one_alone_always_fits() {
        let (memory, mut first, mut second) = (Memory::new(10 << 10, 1 << 10), Upload::default(), Upload::default());
        memory.grow(&mut first, 1 << 10).unwrap();
        memory.grow(&mut first, 1 << 30).unwrap();
        assert!(memory.grow(&mut second, 1).is_err());
        drop(first);
        memory.grow(&mut second, 1).unwrap();
    }

    #[tokio::test]
    async fn reads_wait_for_each_other_only_while_values_are_large() {
        let memory = Memory::new(4 << 20, 4 << 20);
        (0..100).for_each(|_| memory.note_read(100));
        assert_eq!(memory.expected_read_bytes(), None);
        memory.note_read(2 << 20);
        let first = memory.admit_reads(memory.expected_read_bytes().unwrap()).await.unwrap();
        let mut second = Box::pin(memory.admit_reads(1));
        assert!(futures_util::poll!(&mut second).is_pending());
        drop(first);
        drop(second.await.unwrap());
    }

    #[test]
    fn stalled_streams_are_bounded() {
        let memory = Memory::new(2 * PREFETCH_BYTES, 1 << 10);
        let stalled = [(); 3].map(|()| memory.try_stall());
        assert_eq!(stalled.iter().flatten().count(), 2);
    }
}
