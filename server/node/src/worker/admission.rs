//! Admission control: limits the operations and bytes that clients and peers may have in flight, per node and per
//! connection. A request beyond a limit is refused before any work is done, so an overloaded node responds quickly
//! instead of slowing down for everyone.
//!
//! Clients and peers have separate limits. A node that is saturated by its clients must still answer the other nodes,
//! or they would all wait for each other.

use std::{
    cell::Cell,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use dynamo::operation::{ErrorCode, Failure};

use super::memory_pressure::MemoryPressure;
use crate::process::counters::Counters;

/// The retry delay suggested to a rejected caller: the duration of a few batches, after which there is capacity again.
const RETRY_AFTER_MS: u32 = 20;

/// How long after a write was throttled the connection's replies keep reporting that delay.
const PACED_FOR: Duration = Duration::from_secs(2);

/// Each call lowers a connection's peak by `1 / PEAK_DECAY`, so a burst of a thousand writes is forgotten after thirty
/// single calls.
const PEAK_DECAY: usize = 8;

/// The limit for clients or for peers on this node; shared by all workers, and updated once per call.
#[derive(Debug)]
pub struct AdmissionLimit {
    operations: AtomicUsize,
    bytes: AtomicUsize,
    operations_max: usize,
    bytes_max: usize,
    pressure: Option<MemoryPressure>,
}

/// The quota of one connection.
#[derive(Debug)]
pub struct ConnectionQuota {
    limit: Arc<AdmissionLimit>,
    counters: Arc<Counters>,
    operations: Cell<usize>,
    bytes: Cell<usize>,
    /// The connection's operations in flight, weighted as a number of small writes, and the recent peak of that number.
    writes: Cell<usize>,
    peak: Cell<usize>,
    /// How long the connection's latest writes were throttled, and when.
    paced: Cell<Option<(Duration, Instant)>>,
    operations_max: usize,
    bytes_max: usize,
}

/// A permit for admitted work, which counts toward the limits until it is dropped.
#[derive(Debug)]
pub struct Admitted {
    share: Rc<ConnectionQuota>,
    operations: usize,
    writes: usize,
    bytes: usize,
    is_for_client: bool,
}

impl AdmissionLimit {
    pub fn new(operations_max: usize, bytes_max: usize) -> Self {
        Self { operations: AtomicUsize::new(0), bytes: AtomicUsize::new(0), operations_max, bytes_max, pressure: None }
    }

    pub(super) fn with_pressure(self, pressure: Option<MemoryPressure>) -> Self {
        Self { pressure, ..self }
    }

    /// How many times memory pressure halves the limit now.
    pub fn halvings(&self) -> u32 {
        self.pressure.as_ref().map_or(0, MemoryPressure::halvings)
    }

    /// Whether this many operations, or the bytes in flight, are too many for the memory that is left.
    fn lacks_memory(&self, operations: usize) -> bool {
        self.pressure.as_ref().map(MemoryPressure::halvings).is_some_and(|halvings| {
            operations > self.operations_max >> halvings
                || self.bytes.load(Ordering::Relaxed) >= self.bytes_max >> halvings
        })
    }

    /// The load: from 0 for none to 255 at the limit.
    pub fn load(&self) -> u8 {
        let share = |now: &AtomicUsize, max: usize| now.load(Ordering::Relaxed).saturating_mul(255) / max.max(1);
        let load = share(&self.operations, self.operations_max).max(share(&self.bytes, self.bytes_max));
        u8::try_from(load).unwrap_or(u8::MAX)
    }
}

impl ConnectionQuota {
    /// A connection's quota of a limit.
    pub fn new(
        limit: Arc<AdmissionLimit>,
        counters: Arc<Counters>,
        operations_max: usize,
        bytes_max: usize,
    ) -> Rc<Self> {
        let (operations, bytes, writes, peak, paced) = Default::default();
        Rc::new(Self { limit, counters, operations, bytes, writes, peak, paced, operations_max, bytes_max })
    }

    /// The limit that this is a quota of.
    pub(crate) fn limit(&self) -> &AdmissionLimit {
        &self.limit
    }

    /// For how many milliseconds the connection's latest writes were held back, unless that was long ago.
    pub(crate) fn paced_ms(&self) -> u32 {
        let recent = self.paced.get().filter(|(_, at)| at.elapsed() < PACED_FOR);
        recent.map_or(0, |(paced, _)| u32::try_from(paced.as_millis()).unwrap_or(u32::MAX))
    }

    /// Admits a call of this many operations before it is decoded. Its bytes are known only after that
    /// ([`Admitted::grow`]), so this compares the bytes of earlier calls with the limit, which one batch at most
    /// exceeds.
    pub fn admit(self: &Rc<Self>, operations: usize) -> Result<Admitted, Failure> {
        let limit = &self.limit;
        let taken = limit.operations.fetch_add(operations, Ordering::Relaxed) + operations;
        let is_over = taken > limit.operations_max
            || self.operations.get() + operations > self.operations_max
            || limit.bytes.load(Ordering::Relaxed) >= limit.bytes_max
            || self.bytes.get() >= self.bytes_max;
        // A call that is alone is admitted, because the allocator returns memory only while the node works.
        if is_over || taken > operations && limit.lacks_memory(taken) {
            limit.operations.fetch_sub(operations, Ordering::Relaxed);
            self.counters.overloads.add(operations as u64);
            return Err(overloaded(is_over));
        }
        self.operations.set(self.operations.get() + operations);
        self.counters.operations_in_flight.add(operations as u64);
        Ok(Admitted { share: Rc::clone(self), operations, writes: 0, bytes: 0, is_for_client: false })
    }
}

impl Admitted {
    /// Makes an operator's drain wait for this call. Other work continues on a drained node, so it may never reach zero.
    pub(crate) fn for_client(mut self) -> Self {
        self.is_for_client = true;
        self.share.counters.client_operations_in_flight.add(self.operations as u64);
        self
    }

    /// Counts the decoded call as `count` short writes.
    pub(crate) fn note_writes(&mut self, count: usize) {
        let ConnectionQuota { writes, peak, .. } = &*self.share;
        self.writes += count;
        writes.set(writes.get() + count);
        peak.set(writes.get().max(peak.get() - peak.get().div_ceil(PEAK_DECAY)));
    }

    /// Records the total time that the call has paused, when its last operations begin.
    pub(crate) fn note_paced(&self, pauses: Duration) {
        if self.writes > 0 {
            self.share.paced.set((!pauses.is_zero()).then(|| (pauses, Instant::now())));
        }
    }

    /// Its connection, with the writes that it has in flight or had some calls ago: after a large answer, the next call may be alone.
    pub(crate) fn flow(&self) -> store::Flow {
        store::Flow { id: Rc::as_ptr(&self.share).addr(), in_flight: self.share.peak.get() }
    }

    /// Whether it has writes, of a caller that keeps many in flight instead of waiting for each.
    pub(crate) fn is_bulk(&self) -> bool {
        self.writes > 0 && self.flow().in_flight > store::SHORT_WRITES
    }

    /// Counts the bytes of the decoded call.
    pub fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.share.bytes.set(self.share.bytes.get() + bytes);
        self.share.limit.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.share.counters.bytes_in_flight.add(bytes as u64);
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let ConnectionQuota { limit, counters, operations, writes, bytes, .. } = &*self.share;
        operations.set(operations.get() - self.operations);
        writes.set(writes.get() - self.writes);
        bytes.set(bytes.get() - self.bytes);
        limit.operations.fetch_sub(self.operations, Ordering::Relaxed);
        limit.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        counters.operations_in_flight.subtract(self.operations as u64);
        counters.bytes_in_flight.subtract(self.bytes as u64);
        if self.is_for_client {
            counters.client_operations_in_flight.subtract(self.operations as u64);
        }
    }
}

fn overloaded(is_over_limit: bool) -> Failure {
    let message = if is_over_limit {
        "this node or connection has too many requests in flight; nothing was done. Try again after the suggested delay"
    } else {
        "this node has too little memory left for more requests; nothing was done. Try again after the suggested delay"
    };
    Failure { retry_after_ms: RETRY_AFTER_MS, ..Failure::new(ErrorCode::Overloaded, message) }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{AdmissionLimit, ConnectionQuota, MemoryPressure};
    use crate::process::counters::Counters;

    #[test]
    fn a_connection_and_the_node_are_bounded_and_room_comes_back() {
        let (limit, counters) = (Arc::new(AdmissionLimit::new(100, 1_000)), Arc::new(Counters::default()));
        let shares = [(); 2].map(|()| ConnectionQuota::new(Arc::clone(&limit), Arc::clone(&counters), 70, 600));
        let first = shares[0].admit(60).unwrap();
        assert!(shares[0].admit(11).is_err(), "the connection's bound");
        assert!(shares[1].admit(41).is_err(), "the node's bound");
        let second = shares[1].admit(40).unwrap();
        assert_eq!((limit.load(), counters.operations_in_flight.read(), counters.overloads.read()), (255, 100, 52));
        drop((first, second));
        assert_eq!((limit.load(), counters.operations_in_flight.read()), (0, 0));
    }

    #[test]
    fn less_is_admitted_the_more_memory_is_in_use_and_a_call_that_is_alone_always_is() {
        let admitted = |used: fn() -> u64, operations, bytes| {
            let pressure = MemoryPressure::measuring(100, 10, used);
            let limit = Arc::new(AdmissionLimit::new(4_096, 8_192).with_pressure(Some(pressure)));
            let quota = ConnectionQuota::new(limit, Arc::default(), usize::MAX, usize::MAX);
            let call = || quota.admit(operations).ok().map(|mut call| (call.grow(bytes), call));
            std::iter::from_fn(call).collect::<Vec<_>>().len()
        };
        let used: [fn() -> u64; 4] = [|| 100, || 101, || 130, || 1_000];
        assert_eq!(used.map(|used| admitted(used, 1, 0)), [4_096, 2_048, 512, 8]);
        assert_eq!(used.map(|used| admitted(used, 1, 512)), [16, 8, 2, 1]);
        assert_eq!(used.map(|used| admitted(used, 1_024, 0)), [4, 2, 1, 1]);
    }

    #[test]
    fn a_connection_writes_in_bulk_until_it_has_made_some_single_writes() {
        let limit = Arc::new(AdmissionLimit::new(10_000, 1 << 20));
        let quota = ConnectionQuota::new(limit, Arc::default(), 10_000, 1 << 20);
        let call = |operations, writes| {
            let mut admitted = quota.admit(operations).unwrap();
            admitted.note_writes(writes);
            admitted
        };
        let (_reads, write) = (call(1_000, 0), call(1, 1));
        assert!(!write.is_bulk(), "reads do not count");
        assert!(call(1_000, 1_000).is_bulk() && !call(1, 0).is_bulk());
        assert!((20..40).contains(&(0..100).take_while(|_| call(1, 1).is_bulk()).count()));
    }

    #[test]
    fn bytes_keep_further_calls_out_until_they_are_done() {
        let (limit, counters) = (Arc::new(AdmissionLimit::new(100, 1_000)), Arc::new(Counters::default()));
        let shares = [(); 2].map(|()| ConnectionQuota::new(Arc::clone(&limit), Arc::clone(&counters), 70, 600));
        let mut admitted = shares[0].admit(1).unwrap();
        admitted.grow(600);
        assert!(shares[0].admit(1).is_err());
        let mut other = shares[1].admit(1).unwrap();
        other.grow(500);
        assert!(shares[1].admit(1).is_err());
        drop((admitted, other));
        shares[0].admit(70).unwrap();
        assert_eq!(counters.bytes_in_flight.read(), 0);
    }
}
