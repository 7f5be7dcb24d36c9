//! A send queue of operations for one peer, bounded by count and by bytes. Operations accumulate here while earlier
//! calls are in flight, and are then sent together. So a client's batch stays together, and a busy connection carries a
//! few large calls.

use std::collections::VecDeque;

use dynamo::tick::Tick;
use schema::convert::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, TraceContext};

/// Maximum number of calls of one kind in flight from one worker to one peer: enough to keep the peer busy, and few
/// enough that queued operations form large batches.
const CALLS_IN_FLIGHT_MAX: usize = 4;

/// Maximum number of calls in flight to a distant peer, where waiting for a call to return would add a round trip. A
/// connection allows 256 concurrent calls, so five busy queues stay below that.
const DISTANT_CALLS_IN_FLIGHT_MAX: usize = 50;

/// Maximum number of calls in flight from a queue whose operations may wait for each other. With the other
/// queues whose calls can wait for it, that leaves room on the connection for the calls that end the wait.
const SEPARATE_CALLS_IN_FLIGHT_MAX: usize = 128;

/// Maximum size of each call beyond `CALLS_IN_FLIGHT_MAX`. Together, these calls are smaller than one full batch.
const DISTANT_CALL_BYTES_MAX: usize = 64 << 10;

/// Maximum number of queued operations. With four calls of 1,024 in flight, that is about half a second of work for the
/// peer.
pub(crate) const WAITING_MAX: usize = 16_384;

/// Maximum number of queued bytes, unless a single operation is larger.
pub(crate) const WAITING_BYTES_MAX: usize = 32 << 20;

/// Read repairs may fill only `1 / REPAIRS_SHARE` of the queue: no client waits for them, and a later read detects the
/// inconsistency again.
const REPAIRS_SHARE: usize = 4;

/// Whether a client waits for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// A client's operation depends on it, and the client has hardly any others in flight.
    Single,
    /// A client's operation depends on it.
    Awaited,
    /// Best effort.
    Repair,
}

/// A queue of operations of one kind for one peer.
#[derive(Debug)]
pub(crate) struct Outbox<T> {
    waiting: VecDeque<Waiting<T>>,
    bytes: usize,
    bytes_max: usize,
    in_flight: usize,
    pub(crate) is_distant: bool,
    /// Whether two operations may share a call, if not all may.
    belong_together: Option<fn(&T, &T) -> bool>,
    /// Number of operations at the front of the queue that were already queued when [`Outbox::flag_queued`] was called.
    flagged: usize,
}

#[derive(Debug)]
pub(crate) struct Waiting<T> {
    pub(crate) item: T,
    /// The size that counts toward the byte limits.
    pub bytes: usize,
    /// The time after which the result is no longer needed.
    pub(crate) deadline: Tick,
    /// The trace that it belongs to.
    pub trace: Option<TraceContext>,
}

/// The operations of one call.
#[derive(Debug)]
pub(crate) struct OutgoingBatch<T> {
    /// At least one operation.
    pub(crate) items: Vec<T>,
    /// The latest of their deadlines.
    pub(crate) deadline: Tick,
    /// The trace that the first of them belongs to, and usually all: a call has one.
    pub trace: Option<TraceContext>,
}

impl<T> Outbox<T> {
    /// A queue of at most `bytes_max`, or [`WAITING_BYTES_MAX`] if that is less.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            waiting: VecDeque::new(),
            bytes: 0,
            bytes_max: bytes_max.min(WAITING_BYTES_MAX),
            in_flight: 0,
            is_distant: false,
            belong_together: None,
            flagged: 0,
        }
    }

    /// A queue for operations that may wait for each other's replies. A call is answered when all of its operations
    /// have ended, so only those that belong together share one.
    pub(crate) fn separating(bytes_max: usize, belong_together: fn(&T, &T) -> bool) -> Self {
        Self { belong_together: Some(belong_together), ..Self::new(bytes_max) }
    }

    /// Adds an operation, or returns it if the queue is full.
    pub(crate) fn push(&mut self, waiting: Waiting<T>, urgency: Urgency) -> Result<(), T> {
        let share = match urgency {
            Urgency::Single | Urgency::Awaited => 1,
            Urgency::Repair => REPAIRS_SHARE,
        };
        let is_full = self.waiting.len() >= WAITING_MAX / share
            || (self.bytes + waiting.bytes > self.bytes_max / share && !self.waiting.is_empty());
        if is_full {
            return Err(waiting.item);
        }
        self.bytes += waiting.bytes;
        self.waiting.push_back(waiting);
        Ok(())
    }

    /// The next call, if operations wait and the limit on calls in flight allows it. Operations whose deadline has passed
    /// go to `expired`. [`Outbox::arrived`] must follow when the call has ended, with or without an answer.
    pub(crate) fn next_call(&mut self, now: Tick, expired: &mut Vec<T>) -> Option<OutgoingBatch<T>> {
        let is_widened = self.is_distant && self.bytes <= DISTANT_CALL_BYTES_MAX;
        let calls_max = match self.belong_together {
            Some(_) => SEPARATE_CALLS_IN_FLIGHT_MAX,
            None if is_widened => DISTANT_CALLS_IN_FLIGHT_MAX,
            None => CALLS_IN_FLIGHT_MAX,
        };
        if self.in_flight >= calls_max || self.waiting.is_empty() {
            return None;
        }
        // The last call that may be in flight takes all that waits, whatever trace each operation belongs to.
        let is_last = self.in_flight + 1 == calls_max;
        let items = Vec::with_capacity(self.waiting.len().min(BATCH_OPERATIONS_MAX));
        let mut departure = OutgoingBatch { items, deadline: now, trace: None };
        let mut bytes = 0;
        while let Some(first) = self.waiting.front() {
            let is_apart = !is_last && first.trace != departure.trace
                || self
                    .belong_together
                    .zip(departure.items.last())
                    .is_some_and(|(test, last)| !test(last, &first.item));
            let is_full = departure.items.len() >= BATCH_OPERATIONS_MAX
                || ((bytes + first.bytes > BATCH_BYTES_MAX || is_apart) && !departure.items.is_empty());
            if is_full {
                break;
            }
            let Some(Waiting { item, bytes: cost, deadline, trace }) = self.waiting.pop_front() else { break };
            self.bytes -= cost;
            self.flagged = self.flagged.saturating_sub(1);
            if deadline <= now {
                expired.push(item);
                continue;
            }
            bytes += cost;
            departure.deadline = departure.deadline.max(deadline);
            if departure.items.is_empty() {
                departure.trace = trace;
            }
            departure.items.push(item);
        }
        if departure.items.is_empty() {
            return None;
        }
        self.in_flight += 1;
        Some(departure)
    }

    /// Whether a call could leave now, and would overtake nothing.
    pub(crate) fn is_open(&self) -> bool {
        self.waiting.is_empty() && self.in_flight < CALLS_IN_FLIGHT_MAX
    }

    /// Counts a call that has not passed through the queue. [`Outbox::arrived`] must follow.
    pub(crate) fn note_call(&mut self) {
        self.in_flight += 1;
    }

    /// Flags the operations that wait now, for [`Outbox::has_flagged`].
    pub(crate) fn flag_queued(&mut self) {
        self.flagged = self.waiting.len();
    }

    pub(crate) fn has_flagged(&self) -> bool {
        self.flagged > 0
    }

    /// A call has ended.
    pub(crate) fn arrived(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// Removes all operations: the peer is unreachable, and none of them was sent.
    pub(crate) fn give_up(&mut self) -> impl Iterator<Item = T> + use<T> {
        (self.bytes, self.flagged) = (0, 0);
        std::mem::take(&mut self.waiting).into_iter().map(|waiting| waiting.item)
    }
}

#[cfg(test)]
mod tests {
    use dynamo::tick::Tick;

    use super::{Outbox, TraceContext, Urgency, WAITING_MAX, Waiting};

    fn waiting(item: u32, bytes: usize, deadline: u64) -> Waiting<u32> {
        Waiting { item, bytes, deadline: Tick(deadline), trace: None }
    }

    #[test]
    fn a_distant_peer_gets_more_calls_if_they_are_small() {
        for (bytes, calls) in [(64 << 10, 50), ((64 << 10) + 1, 4)] {
            let mut outbox = Outbox { is_distant: true, ..Outbox::new(usize::MAX) };
            let sent = (0..100).filter_map(|item| {
                outbox.push(waiting(item, bytes, 100), Urgency::Awaited).unwrap();
                outbox.next_call(Tick(1), &mut Vec::new())
            });
            assert_eq!(sent.count(), calls);
        }
    }

    #[test]
    fn the_first_leaves_at_once_and_the_rest_gathers_behind_four_calls() {
        let mut outbox = Outbox::new(usize::MAX);
        let mut expired = Vec::new();
        for item in 0..4 {
            outbox.push(waiting(item, 10, 100), Urgency::Awaited).unwrap();
            assert_eq!(outbox.next_call(Tick(1), &mut expired).unwrap().items, [item]);
        }
        for item in 4..1_100 {
            outbox.push(waiting(item, 10, 100 + u64::from(item)), Urgency::Awaited).unwrap();
        }
        assert!(outbox.next_call(Tick(1), &mut expired).is_none(), "four are in flight");
        outbox.arrived();
        let departure = outbox.next_call(Tick(1), &mut expired).unwrap();
        assert_eq!((departure.items.len(), departure.deadline), (1_024, Tick(100 + 1_027)));
        assert!(expired.is_empty());
    }

    #[test]
    fn a_call_is_bounded_in_bytes_but_one_large_operation_travels_alone() {
        let mut outbox = Outbox::new(usize::MAX);
        let mut expired = Vec::new();
        for (item, bytes) in [(1, 9 << 20), (2, 3 << 20), (3, 1 << 20), (4, 1)] {
            outbox.push(waiting(item, bytes, 100), Urgency::Awaited).unwrap();
        }
        let mut next = || outbox.next_call(Tick(1), &mut expired).map(|departure| departure.items);
        assert_eq!([next(), next(), next()], [Some(vec![1]), Some(vec![2, 3]), Some(vec![4])]);
    }

    #[test]
    fn a_call_has_operations_of_one_trace() {
        let mut outbox = Outbox::new(usize::MAX);
        let mut expired = Vec::new();
        let trace = |trace| Some(TraceContext { trace, span: 1, is_sampled: true });
        for (item, trace) in [(1, None), (2, None), (3, trace(7)), (4, trace(7)), (5, trace(8))] {
            outbox.push(Waiting { trace, ..waiting(item, 1, 100) }, Urgency::Awaited).unwrap();
        }
        outbox.push(waiting(6, 1, 100), Urgency::Awaited).unwrap();
        outbox.push(waiting(7, 1, 100), Urgency::Awaited).unwrap();
        let mut next = || outbox.next_call(Tick(1), &mut expired).map(|departure| (departure.items, departure.trace));
        assert_eq!([next(), next()], [Some((vec![1, 2], None)), Some((vec![3, 4], trace(7)))]);
        assert_eq!([next(), next(), next()], [Some((vec![5], trace(8))), Some((vec![6, 7], None)), None]);
        outbox.arrived();
        for (item, trace) in [(8, trace(1)), (9, trace(2)), (10, None)] {
            outbox.push(Waiting { trace, ..waiting(item, 1, 100) }, Urgency::Awaited).unwrap();
        }
        let last = outbox.next_call(Tick(1), &mut expired).unwrap();
        assert_eq!(last.items, [8, 9, 10], "the last call leaves nothing behind");
    }

    #[test]
    fn operations_that_may_wait_for_each_other_never_share_a_call() {
        let mut outbox = Outbox::separating(usize::MAX, |one: &u32, other| one / 2 == other / 2);
        (0..300).for_each(|item| outbox.push(waiting(item, 1, 100), Urgency::Awaited).unwrap());
        let calls: Vec<_> = std::iter::from_fn(|| outbox.next_call(Tick(1), &mut Vec::new())).collect();
        assert!(calls.len() == 128 && calls.iter().all(|call| call.items.len() == 2));
    }

    #[test]
    fn a_memory_limit_lowers_the_bytes_that_may_wait() {
        let mut outbox = Outbox::new(100);
        let pushed = [60, 41, 40].map(|bytes| outbox.push(waiting(1, bytes, 100), Urgency::Awaited).is_ok());
        assert_eq!(pushed, [true, false, true]);
    }

    #[test]
    fn what_expired_is_not_sent() {
        let mut outbox = Outbox::new(usize::MAX);
        let mut expired = Vec::new();
        outbox.push(waiting(1, 1, 5), Urgency::Awaited).unwrap();
        outbox.push(waiting(2, 1, 50), Urgency::Awaited).unwrap();
        assert_eq!(outbox.next_call(Tick(10), &mut expired).unwrap().items, [2]);
        assert_eq!(expired, [1]);
    }

    #[test]
    fn repairs_give_way_when_it_fills_up() {
        let mut outbox = Outbox::new(usize::MAX);
        for item in 0..WAITING_MAX as u32 / 4 {
            outbox.push(waiting(item, 1, 5), Urgency::Repair).unwrap();
        }
        assert_eq!(outbox.push(waiting(7, 1, 5), Urgency::Repair), Err(7));
        outbox.push(waiting(8, 1, 5), Urgency::Awaited).unwrap();
        assert_eq!(outbox.give_up().count(), WAITING_MAX / 4 + 1);
    }

    #[test]
    fn flags_last_until_their_operations_are_sent_expired_or_given_up() {
        let (mut outbox, mut expired) = (Outbox::new(usize::MAX), Vec::new());
        outbox.flag_queued();
        for (item, deadline) in [(1, 50), (2, 5), (3, 50)] {
            outbox.push(waiting(item, 5 << 20, deadline), Urgency::Awaited).unwrap();
        }
        assert!(!outbox.has_flagged());
        outbox.flag_queued();
        outbox.push(waiting(4, 5 << 20, 50), Urgency::Awaited).unwrap();
        for (item, has_flagged) in [(1, true), (3, false)] {
            assert_eq!(outbox.next_call(Tick(10), &mut expired).unwrap().items, [item]);
            assert_eq!(outbox.has_flagged(), has_flagged);
        }
        outbox.flag_queued();
        assert!(outbox.has_flagged());
        assert_eq!((outbox.give_up().count(), outbox.has_flagged()), (1, false));
    }
}
