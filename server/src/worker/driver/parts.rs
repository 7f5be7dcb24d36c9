//! The writes of a long call begin a part at a time. Between the parts those of other clients take their turn, and while these are late,
//! the parts of a client that writes in bulk wait ([`crate::worker::pacing`]).

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use dynamo::{
    command::Command,
    operation::{Action, Failure},
};
use tokio::{
    task::{spawn_local, yield_now},
    time::sleep_until,
};

use super::{Driver, PendingCallId, Terms};

/// Writes of a call that begin together. Those of the largest call would hold up the operations of all other clients for milliseconds.
const WRITES_AT_ONCE: usize = 64;

/// The same while single writes are late: with all their replicas, the work for them takes about as long as a few flushes.
const PACED_WRITES_AT_ONCE: usize = 12;

/// The share of its time that a call may pause; the rest is for the writes themselves. Clients that are told of the pauses give more time.
const PAUSES_SHARE: f64 = 0.4;

/// The longest that it pauses, however much time it has.
const PAUSES_MAX: Duration = Duration::from_secs(1);

/// A write counts once more for so many bytes of its value: they cost at least as much as a short one.
const WRITE_BYTES: usize = 16 << 10;

type Decoded = Result<Command, Failure>;

impl Driver {
    /// Starts the operations of a call, as far as possible at once.
    pub(super) fn start_in_parts(
        self: &Rc<Self>,
        call: PendingCallId,
        mut operations: Vec<Decoded>,
        terms: Terms,
        is_bulk: bool,
    ) {
        let is_paced = is_bulk && self.is_paced(terms, Instant::now());
        let first = first_part(&operations, if is_paced { 0 } else { WRITES_AT_ONCE });
        let rest = operations.split_off(first);
        self.start(call, 0, operations, terms);
        if rest.is_empty() {
            self.note_paced(call, Duration::ZERO);
        } else {
            spawn_local(Rc::clone(self).start_rest(call, first, rest, terms));
        }
    }

    fn note_paced(&self, call: PendingCallId, pauses: Duration) {
        if let Some(admitted) = self.state.borrow_mut().admitted(call.ticket(0)) {
            admitted.note_paced(pauses);
        }
    }

    /// Whether bulk writes have to wait for their turn. Those that were forwarded have had one.
    fn is_paced(&self, terms: Terms, now: Instant) -> bool {
        self.node.config.pace_bulk_writes && terms.hops == 0 && self.node.pacing.note_bulk(now)
    }

    /// Starts the operations of a bulk call from number `first` on.
    async fn start_rest(self: Rc<Self>, call: PendingCallId, mut first: usize, rest: Vec<Decoded>, terms: Terms) {
        let (pacing, mut rest) = (&self.node.pacing, rest.into_iter());
        let budget = Duration::from_millis(terms.deadline.since(self.now()));
        let (latest, mut pauses) = (Instant::now() + budget.mul_f64(PAUSES_SHARE).min(PAUSES_MAX), Duration::ZERO);
        while rest.len() > 0 {
            let now = Instant::now();
            let is_paced = self.is_paced(terms, now);
            let length = first_part(rest.as_slice(), if is_paced { PACED_WRITES_AT_ONCE } else { WRITES_AT_ONCE });
            let part = &rest.as_slice()[..length];
            // Its share of the time that is left, so that the last parts do not all begin at once.
            let latest = now + latest.saturating_duration_since(now).mul_f64(length as f64 / rest.len() as f64);
            match is_paced.then(|| pacing.turn(weigh_writes(part), latest)).filter(|turn| *turn > now) {
                Some(turn) => {
                    self.counters
                        .writes_paced
                        .add(part.iter().filter(|operation| weight(operation) > 0).count() as u64);
                    pauses += turn - now;
                    sleep_until(turn.into()).await;
                }
                None => yield_now().await,
            }
            self.start(call, first, rest.by_ref().take(length), terms);
            first += length;
        }
        self.note_paced(call, pauses);
    }
}

/// How many of a call's next operations begin together: up to the write with which so many are reached. Reads are quick, and quicker
/// together.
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
    let weigh = |action: &Action| usize::from(action.is_write()) + action.payload().len() / WRITE_BYTES;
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
