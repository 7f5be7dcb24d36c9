//! Records every client operation for `quorate top`, `quorate slow` and the metrics, and publishes the coordinator's
//! counters.
//!
//! Operations on keys reach the driver through `Intake::begin`, and range reads through `Intake::read_range`. A new
//! operation is counted by using one of the two.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use dynamo::{
    coordinator::Coordinator,
    operation::{ErrorCode, Failure, Outcome},
};

use super::Driver;
use crate::{
    access::Caller,
    worker::{
        operation_metrics::{Asked, Ending, Kind},
        request::{Request, Target},
    },
};
use dynamo::tick::Tick;
use std::sync::atomic::Ordering;

/// A request for many keys of this node's own replica.
#[derive(Debug)]
pub struct RangeRead<'r> {
    pub(crate) request: Request<'r>,
    pub(super) arrived: Instant,
    /// How long a long poll may wait for changes without counting as slow.
    pub(super) patience: Duration,
    /// How long the read has waited for the index of a ranking (sorted set) to be built.
    pub(crate) index_wait: Cell<Duration>,
    /// Whether another owner serves and counts the same call. Then this node counts only a failure.
    pub(crate) is_comparison: bool,
}

/// A guard that records a range read when it is dropped. This also covers the slowest reads, which callers cancel.
struct RunningRead<'r> {
    driver: &'r Driver,
    read: &'r RangeRead<'r>,
    caller: Option<&'r Caller>,
    started: Instant,
    /// How the read ended; `None` if it was refused.
    ending: Option<Ending>,
    items: usize,
    has_failed: bool,
}

impl<'r> RangeRead<'r> {
    pub fn new(kind: Kind, target: Target<'r>, arrived: Instant) -> Self {
        let request = Request { asked: Asked::range(kind), target };
        Self { request, arrived, patience: Duration::ZERO, index_wait: Cell::default(), is_comparison: false }
    }

    /// Marks the read as a long poll that may wait for up to `wait_ms`.
    pub(crate) fn waiting_up_to(self, wait_ms: u32) -> Self {
        Self { patience: Duration::from_millis(wait_ms.into()), ..self }
    }
}

impl Driver {
    /// Authorizes, runs and records a range read. `items` returns the size of its result.
    pub async fn read_range<T>(
        &self,
        read: &RangeRead<'_>,
        caller: Option<&Caller>,
        serve: impl Future<Output = Result<T, Failure>>,
        items: impl FnOnce(&T) -> usize,
    ) -> Result<T, Failure> {
        if !read.is_comparison {
            caller.inspect(|caller| caller.count_request());
            self.count_arrivals([read.request]);
        }
        let ending = Some(Ending::CANCELED);
        let mut running =
            RunningRead { driver: self, read, caller, started: Instant::now(), ending, items: 0, has_failed: false };
        let result = serve.await;
        running.has_failed = result.is_err();
        match result.as_ref().map(items) {
            Err(failure) if is_refusal(failure) => {
                self.refuse(failure.code, 1);
                running.ending = None;
            }
            items => (running.ending, running.items) = (Some(Ending::of_range(items)), items.unwrap_or(0)),
        }
        result
    }

    /// Counts requests for `top`, while that is running.
    pub(super) fn count_arrivals<'r>(&self, requests: impl IntoIterator<Item = Request<'r>>) {
        if self.node.hot_keys.is_counting() {
            self.node.hot_keys.note(self.number, self.now(), requests);
        }
    }

    /// Counts the result of an operation on a key. `asked` is `None` if it was refused before it started.
    pub(super) fn count(&self, asked: Option<Asked>, outcome: &Outcome, took: Duration, is_forwarded: bool) {
        let counters = &self.counters;
        let Some(asked) = asked else {
            return match outcome {
                Outcome::Failed(failure) => self.refuse(failure.code, 1),
                _ => counters.operations_invalid.one(),
            };
        };
        if !is_forwarded {
            self.node.operation_metrics[self.number].note(asked, Ending::of(asked.kind, outcome), took);
        }
        let counter = match (asked.kind, outcome) {
            (Kind::Commit, _) => return,
            (Kind::Put, Outcome::Stored { .. } | Outcome::Found { .. }) => &counters.puts_stored,
            (Kind::Put, _) => &counters.puts_failed,
            (Kind::Delete, Outcome::Stored { .. }) => &counters.deletes_stored,
            (Kind::Delete, _) => &counters.deletes_failed,
            (_, Outcome::Found { .. }) => &counters.gets_found,
            (_, Outcome::NotFound { .. }) => &counters.gets_not_found,
            (_, Outcome::Stored { .. } | Outcome::Failed(_)) => &counters.gets_failed,
        };
        counter.one();
    }

    /// Counts operations that were refused before anything was done.
    pub(crate) fn refuse(&self, code: ErrorCode, operations: usize) {
        self.node.operation_metrics[self.number].refuse(code, operations);
        if matches!(code, ErrorCode::InvalidRequest | ErrorCode::TooLarge | ErrorCode::Unsupported) {
            self.counters.operations_invalid.add(operations as u64);
        }
    }

    /// Copies the coordinator's counters for `status`.
    pub(super) fn publish(&self, coordinator: &Coordinator) {
        let Tick(until) = coordinator.wants_prompt_copies_until();
        if until > self.node.prompt_copies_until.load(Ordering::Relaxed) {
            self.node.prompt_copies_until.fetch_max(until, Ordering::Relaxed);
        }
        let counted = coordinator.counters();
        let counters = &self.counters;
        counters.forwards.set(counted.forwarded);
        counters.slow_disk_avoided.set(counted.slow_disk_avoided);
        counters.repairs.set(counted.repairs);
        counters.late_attempts.set(counted.late_attempts);
        counters.pin_overflows.set(counted.pin_overflows);
        counters.puts_levelled.set(counted.caught_up);
        counters.read_fetches.set(counted.fetches);
        counters.read_hedges.set(counted.hedges);
        counters.read_hedges_withheld.set(counted.hedges_withheld);
        counters.hints_sent.set(counted.hints);
        counters.hints_lost.set(counted.hints_refused);
        counters.hint_reads.set(counted.hints_read);
        counters.stood_in.set(counted.coordinated_as_fallback);
        counters.lingers_cut_short.set(counted.late_replies_skipped);
        counters.quorum_timeouts.set(counted.timeouts);
        // Other parts of the node add to this counter too, so only the increase is added.
        counters.corrupt_records.add(counted.corrupt - self.corrupt_published.replace(counted.corrupt));
    }
}

impl Drop for RunningRead<'_> {
    fn drop(&mut self) {
        let Self { driver, read, caller, started, ending: Some(ending), items, has_failed } = *self else { return };
        let took = read.arrived.elapsed().saturating_sub(read.patience);
        if !read.is_comparison || has_failed {
            driver.node.operation_metrics[driver.number].note(read.request.asked, ending, took);
        }
        if driver.is_slow(took) {
            driver.note_slow_range(read, caller.map(|caller| &**caller.identity()), (started, took), (ending, items));
        }
    }
}

/// Whether a range read was rejected rather than failed. During a rebalance, owners routinely redirect to others.
fn is_refusal(failure: &Failure) -> bool {
    !failure.owners.is_empty()
        || !matches!(failure.code, ErrorCode::Unavailable | ErrorCode::Corrupt | ErrorCode::Internal)
}
