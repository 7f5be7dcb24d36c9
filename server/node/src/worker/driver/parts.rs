//! Splits a large batch into parts and starts them one at a time, so that other clients get a turn in between. A part
//! may also wait for [memory](crate::worker::record_memory), and for the disk read that determines how much it needs. A
//! batch of background (bulk) writes also waits for the [write throttle](crate::worker::pacing).

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    command::Command,
    operation::{Action, ErrorCode, Failure},
};
use tokio::{
    task::{spawn_local, yield_now},
    time::{sleep_until, timeout_at},
};

use super::{CallOptions, Client, Driver, PendingCallId};
use crate::{
    maintenance::prefetch,
    worker::record_memory::{RecordMemory, used_records},
};

/// Maximum number of a call's writes that start together. Starting all writes of the largest call would delay other
/// clients by milliseconds.
const WRITES_AT_ONCE: usize = 64;

/// The fraction of its timeout that a call may spend paused; the rest is for the writes themselves. Clients extend
/// their timeouts when replies report pauses.
const PAUSES_SHARE: f64 = 0.4;

/// Maximum time that a call spends paused, whatever its timeout.
const PAUSES_MAX: Duration = Duration::from_secs(1);

/// The fraction of its timeout that a call may wait for memory. The results of its earlier parts must reach the client
/// in time.
const MEMORY_WAIT_SHARE: f64 = 0.7;

/// Every this many bytes of a value count as one additional write, because they cost at least as much as a small write.
const WRITE_BYTES: usize = 16 << 10;

type Decoded = Result<Command, Failure>;

impl Driver {
    /// Starts the operations of a call, as far as possible at once.
    pub(super) fn start_in_parts(
        self: &Rc<Self>,
        call: PendingCallId,
        mut operations: Vec<Decoded>,
        terms: CallOptions,
    ) {
        let is_paced = terms.is_background && self.node.config.pace_bulk_writes && weigh_writes(&operations) > 0;
        let first = if is_paced { 0 } else { self.reserve_part(call, 0, &operations, terms, false).unwrap_or(0) };
        let rest = operations.split_off(first);
        self.start(call, 0, operations, terms);
        if rest.is_empty() {
            return self.note_waited(call, Duration::ZERO);
        }
        let driver = Rc::clone(self);
        spawn_local(async move {
            let paused = if is_paced { driver.wait_for_round(call, &rest, terms).await } else { Duration::ZERO };
            driver.start_rest(call, (first, rest), terms, paused).await;
        });
    }

    /// Waits until a call of background writes may run, and returns how long it has paused.
    async fn wait_for_round(&self, call: PendingCallId, operations: &[Decoded], terms: CallOptions) -> Duration {
        let (pacing, began) = (&self.node.pacing, Instant::now());
        let budget = Duration::from_millis(terms.deadline.since(self.now()));
        let (latest, mut now) = (began + budget.mul_f64(PAUSES_SHARE).min(PAUSES_MAX), began);
        while let Some(until) = pacing.paused_until(now, self.now()).filter(|_| now < latest) {
            sleep_until(until.min(latest).into()).await;
            now = Instant::now();
        }
        if now > began {
            self.counters.writes_paced.add(operations.iter().filter(|operation| weight(operation) > 0).count() as u64);
        }
        self.with_client(call, |client| client.background = Some(pacing.run(now)));
        now - began
    }

    /// Starts the operations of a call from number `first` on.
    async fn start_rest(
        self: Rc<Self>,
        call: PendingCallId,
        (mut first, rest): (usize, Vec<Decoded>),
        terms: CallOptions,
        mut waited: Duration,
    ) {
        let budget = Duration::from_millis(terms.deadline.since(self.now()));
        let (mut rest, latest) = (rest.into_iter(), Instant::now() + budget.mul_f64(MEMORY_WAIT_SHARE));
        while rest.len() > 0 {
            yield_now().await;
            let part = &rest.as_slice()[..first_part(rest.as_slice(), WRITES_AT_ONCE)];
            let known = Arc::clone(&self.ring_snapshot());
            let keys = part.iter().flatten().flat_map(|operation| used_records(operation, known.layout()));
            let mut cold = keys.filter(|key| self.node.store.is_cold(key)).peekable();
            let is_prefetched = cold.peek().is_some();
            if let Err(failure) = prefetch(&self.node.store, cold).await {
                self.note_waited(call, waited);
                return self.start(call, first, rest.map(|operation| operation.and(Err(failure.clone()))), terms);
            }
            let length = match self.reserve_part(call, first, rest.as_slice(), terms, is_prefetched) {
                Ok(length) => length,
                Err(bytes) => {
                    let began = Instant::now();
                    let reserved = timeout_at(latest.into(), self.record_memory(terms).reserve(bytes)).await;
                    waited += began.elapsed();
                    let Ok(reserved) = reserved else {
                        self.note_waited(call, waited);
                        return self.start(call, first, rest.map(|operation| operation.and(Err(not_started()))), terms);
                    };
                    self.with_client(call, |client| client.reserved.push((first, reserved)));
                    1
                }
            };
            self.note_waited(call, waited);
            self.start(call, first, rest.by_ref().take(length), terms);
            first += length;
        }
    }

    /// Reserves memory for the next part, and returns its length, or the bytes that its first operation must wait for.
    /// Unless it was prefetched, the part ends before a cold record and may be empty.
    fn reserve_part(
        &self,
        call: PendingCallId,
        first: usize,
        rest: &[Decoded],
        terms: CallOptions,
        is_prefetched: bool,
    ) -> Result<usize, u32> {
        let (memory, mut snapshot) = (self.record_memory(terms), self.node.store.snapshot());
        let (part, known) = (&rest[..first_part(rest, WRITES_AT_ONCE)], self.ring_snapshot());
        for (at, operation) in part.iter().enumerate() {
            let Ok(operation) = operation else { continue };
            let keys = || used_records(operation, known.layout());
            if !is_prefetched && keys().any(|key| self.node.store.is_cold(&key)) {
                return Ok(at);
            }
            if let Some(bytes) = memory.needed(keys(), &mut snapshot) {
                let Some(reserved) = memory.try_reserve(bytes) else { return if at > 0 { Ok(at) } else { Err(bytes) } };
                self.with_client(call, |client| client.reserved.push((first + at, reserved)));
            }
        }
        Ok(part.len())
    }

    fn record_memory(&self, terms: CallOptions) -> &RecordMemory {
        &self.node.record_memory[usize::from(terms.hops > 0)]
    }

    fn note_waited(&self, call: PendingCallId, waited: Duration) {
        self.with_client(call, |client| client.admitted.iter().for_each(|admitted| admitted.note_paced(waited)));
    }

    fn with_client(&self, call: PendingCallId, change: impl FnOnce(&mut Client)) {
        if let Some(client) = self.state.borrow_mut().clients.companion(call.ticket(0)) {
            change(client);
        }
    }
}

fn not_started() -> Failure {
    let message = "the operation waited too long behind others on large records; nothing was done. Try again";
    Failure::new(ErrorCode::QuorumTimeout, message)
}

/// How many of a call's next operations start together: up to the write that reaches `writes_max`. Reads are fast, and
/// faster together.
fn first_part(operations: &[Decoded], writes_max: usize) -> usize {
    let mut writes = 0;
    let is_beyond = |weight: usize| {
        let is_full = writes >= writes_max;
        writes += weight;
        is_full && weight > 0
    };
    operations.iter().map(weight).position(is_beyond).unwrap_or(operations.len())
}

/// For how many short writes the operations count.
pub(super) fn weigh_writes(operations: &[Decoded]) -> usize {
    operations.iter().map(weight).sum()
}

fn weight(operation: &Decoded) -> usize {
    let weigh = |action: &Action| {
        usize::from(action.is_write()).max(action.parts().len()) + action.payload_bytes() / WRITE_BYTES
    };
    operation.as_ref().map_or(0, |operation| weigh(&operation.action))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dynamo::operation::{Action, Address, Basis, Consistency, Operation};

    use super::{Failure, WRITES_AT_ONCE, first_part, weigh_writes};

    #[test]
    fn a_long_call_begins_with_some_writes_and_reads_begin_together() {
        let operation = |action| {
            let address = Address::new(Bytes::from_static(b"b"), Bytes::from_static(b"k"));
            Ok::<_, Failure>(Operation { address, consistency: Consistency::default(), action }.into())
        };
        let get = || operation(Action::Get { without_values: false });
        let delete = || operation(Action::Delete { basis: Basis::Local, op_id: Default::default(), seen_clock: 0 });
        let reads: Vec<_> = (0..1_000).map(|_| get()).collect();
        assert_eq!(first_part(&reads, WRITES_AT_ONCE), 1_000);
        let writes: Vec<_> = (0..1_000).map(|_| delete()).collect();
        assert_eq!(first_part(&writes, WRITES_AT_ONCE), WRITES_AT_ONCE);
        assert_eq!(first_part(&writes[..WRITES_AT_ONCE], WRITES_AT_ONCE), WRITES_AT_ONCE);
        let mixed: Vec<_> = (0..1_000).map(|at| if at % 2 == 0 { get() } else { delete() }).collect();
        assert_eq!(first_part(&mixed, WRITES_AT_ONCE), 2 * WRITES_AT_ONCE + 1);
        assert_eq!(first_part(&mixed, 0), 1);
        let put = |bytes| {
            let (value, op_id) = (Bytes::from(vec![0; bytes]), Default::default());
            operation(Action::Put { value, hash: None, basis: Basis::Local, op_id, seen_clock: 0, ttl_ms: 0 })
        };
        let large = [put(100), put(2 << 20), get(), put(100)];
        assert_eq!((weigh_writes(&large), first_part(&large, WRITES_AT_ONCE)), (131, 3), "long values count for many");
    }
}
