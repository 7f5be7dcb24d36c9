//! The writes of a long call begin a part at a time. Between the parts those of other clients take their turn, and while these are late,
//! the parts of a client that writes in bulk wait ([`crate::worker::pacing`]).

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use dynamo::operation::{Action, Failure, Operation};
use tokio::{
    task::{spawn_local, yield_now},
    time::sleep_until,
};

use super::{Driver, PendingCallId, Terms};

/// Writes of a call that begin together. Those of the largest call would hold up the operations of all other clients for milliseconds.
const WRITES_AT_ONCE: usize = 64;

/// The same while single writes are late: the work for them takes about as long as a flush.
const PACED_WRITES_AT_ONCE: usize = 32;

/// The longest that a call pauses: its client waits for it, too. It also keeps half of its time for the writes themselves.
const PAUSES_MAX: Duration = Duration::from_millis(200);

type Decoded = Result<Operation, Failure>;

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
        if !rest.is_empty() {
            spawn_local(Rc::clone(self).start_rest(call, first, rest, terms));
        }
    }

    /// Whether bulk writes have to wait for their turn. Those that were forwarded have had one.
    fn is_paced(&self, terms: Terms, now: Instant) -> bool {
        self.node.config.pace_bulk_writes && terms.hops == 0 && self.node.pacing.note_bulk(now)
    }

    /// Starts the operations of a bulk call from number `first` on.
    async fn start_rest(self: Rc<Self>, call: PendingCallId, mut first: usize, rest: Vec<Decoded>, terms: Terms) {
        let (pacing, mut rest) = (&self.node.pacing, rest.into_iter());
        let latest = Instant::now() + PAUSES_MAX.min(Duration::from_millis(terms.deadline.since(self.now()) / 2));
        while rest.len() > 0 {
            let now = Instant::now();
            let is_paced = self.is_paced(terms, now);
            let length = first_part(rest.as_slice(), if is_paced { PACED_WRITES_AT_ONCE } else { WRITES_AT_ONCE });
            let writes = || count_writes(&rest.as_slice()[..length]);
            // Its share of the time that is left, so that the last parts do not all begin at once.
            let latest = now + latest.saturating_duration_since(now).mul_f64(length as f64 / rest.len() as f64);
            match is_paced.then(|| pacing.turn(writes(), latest)).filter(|turn| *turn > now) {
                Some(turn) => {
                    self.counters.writes_paced.add(writes() as u64);
                    sleep_until(turn.into()).await;
                }
                None => yield_now().await,
            }
            self.start(call, first, rest.by_ref().take(length), terms);
            first += length;
        }
    }
}

/// How many of a call's next operations begin together, with at most so many writes. Reads are quick, and quicker together.
fn first_part(operations: &[Decoded], writes_max: usize) -> usize {
    let mut writes = (0..operations.len()).filter(|at| is_write(&operations[*at]));
    writes.nth(writes_max).unwrap_or(operations.len())
}

pub(super) fn count_writes(operations: &[Decoded]) -> usize {
    operations.iter().filter(|operation| is_write(operation)).count()
}

fn is_write(operation: &Decoded) -> bool {
    operation.as_ref().is_ok_and(|operation| !matches!(operation.action, Action::Get { .. }))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dynamo::operation::{Action, Address, Basis, Consistency, Operation};

    use super::{Failure, WRITES_AT_ONCE, first_part};

    #[test]
    fn a_long_call_begins_with_some_writes_and_reads_begin_together() {
        let operation = |action| {
            let address = Address::new(Bytes::from_static(b"b"), Bytes::from_static(b"k"));
            Ok::<_, Failure>(Operation { address, consistency: Consistency::default(), action })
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
    }
}
