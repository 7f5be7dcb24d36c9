//! A worker's counters: the results of clients' operations, and what its coordinator counts.

use std::time::Duration;

use dynamo::{
    command::Command,
    coordinator::Coordinator,
    operation::{Action, ErrorCode, Failure, Outcome},
};

use super::Driver;
use crate::worker::operation_metrics::Asked;

/// The kind of a client's operation, to count its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Get(Asked),
    Put(Asked),
    Delete(Asked),
    Invalid,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Get(_) => "get",
            Self::Put(_) => "put",
            Self::Delete(_) => "delete",
            Self::Invalid => "operation",
        }
    }
}

impl Driver {
    /// Counts the result of a client's operation.
    pub(super) fn count(&self, kind: Kind, outcome: &Outcome, took: Duration, is_forwarded: bool) {
        let counters = &self.counters;
        // An increment is a put that is answered with its sum.
        let stored = Outcome::Stored { context: None, siblings: 1, clock: 0 };
        let outcome = if matches!((kind, outcome), (Kind::Put(_), Outcome::Found { .. })) { &stored } else { outcome };
        if !is_forwarded && let Kind::Get(asked) | Kind::Put(asked) | Kind::Delete(asked) = kind {
            self.node.operation_metrics[self.number].note(asked, outcome, took);
        }
        if let (Kind::Invalid, Outcome::Failed(failure)) = (kind, outcome) {
            self.refuse(failure.code, 1);
            return;
        }
        let counter = match (kind, outcome) {
            (Kind::Invalid, _) => &counters.operations_invalid,
            (Kind::Get(_), Outcome::Found { .. }) => &counters.gets_found,
            (Kind::Get(_), Outcome::NotFound { .. }) => &counters.gets_not_found,
            (Kind::Get(_), Outcome::Stored { .. } | Outcome::Failed(_)) => &counters.gets_failed,
            (Kind::Put(_), Outcome::Stored { .. }) => &counters.puts_stored,
            (Kind::Put(_), Outcome::Found { .. } | Outcome::NotFound { .. } | Outcome::Failed(_)) => {
                &counters.puts_failed
            }
            (Kind::Delete(_), Outcome::Stored { .. }) => &counters.deletes_stored,
            (Kind::Delete(_), Outcome::Found { .. } | Outcome::NotFound { .. } | Outcome::Failed(_)) => {
                &counters.deletes_failed
            }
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
        let counted = coordinator.counters();
        let counters = &self.counters;
        counters.forwards.set(counted.forwarded);
        counters.slow_disk_avoided.set(counted.slow_disk_avoided);
        counters.repairs.set(counted.repairs);
        counters.late_attempts.set(counted.late_attempts);
        counters.idempotency_keys_evicted.set(counted.idempotency_keys_evicted);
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

/// The kind of an operation, or of one that could not be decoded.
pub(crate) fn kind(operation: &Result<Command, Failure>) -> Kind {
    match operation {
        Err(_) => Kind::Invalid,
        Ok(operation) => {
            let asked = Asked::of(operation);
            match operation.action {
                Action::Get { .. } | Action::Touch { .. } => Kind::Get(asked),
                Action::Put { .. } | Action::PutIfAbsent { .. } | Action::Increment { .. } | Action::Update { .. } => {
                    Kind::Put(asked)
                }
                Action::Delete { .. } => Kind::Delete(asked),
            }
        }
    }
}
