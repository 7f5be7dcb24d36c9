//! The operations of clients on one worker, counted by what they asked for and how they ended, with their durations. For metrics: the
//! counters of `status` have only the sums.

use std::{array, time::Duration};

use dynamo::{
    layout::Level,
    operation::{Action, ErrorCode, Operation, Outcome},
};

use crate::{
    maintenance::{Distribution, LatencyHistogram},
    process::counters::Count,
};

pub(crate) const KINDS: [&str; 3] = ["get", "put", "delete"];

/// `bucket` is the level of the bucket, for operations that name none.
const LEVELS: [&str; 6] = ["bucket", "one", "available", "quorum", "all", "atomic"];

/// The codes of errors are those that clients show.
const OUTCOMES: [&str; 20] = [
    "found",
    "siblings",
    "not_found",
    "stored",
    "internal",
    "invalid_request",
    "too_large",
    "too_many_siblings",
    "unavailable",
    "quorum_timeout",
    "overloaded",
    "unsupported",
    "unauthenticated",
    "forbidden",
    "corrupt",
    "stale_view",
    "storage_full",
    "shutting_down",
    "wrong_cluster",
    "conflict",
];

/// The outcomes that are shown from the start, for operations that name no level.
const EXPECTED: [&str; 6] = ["internal", "unavailable", "quorum_timeout", "overloaded", "corrupt", "storage_full"];

/// What an operation asks for: its kind and its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    kind: u8,
    level: u8,
}

/// How many operations of a kind and level ended in one way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    pub kind: &'static str,
    pub level: &'static str,
    pub outcome: &'static str,
    pub count: u64,
}

/// The counts of one worker.
#[derive(Debug)]
pub struct OperationMetrics {
    counts: [[[Count; OUTCOMES.len()]; LEVELS.len()]; KINDS.len()],
    durations: [LatencyHistogram; KINDS.len()],
    /// Operations that were refused before anything was done, by the code of the error.
    refused: [Count; OUTCOMES.len()],
}

impl Default for OperationMetrics {
    fn default() -> Self {
        let counts = || array::from_fn(|_| array::from_fn(|_| Count::default()));
        Self {
            counts: array::from_fn(|_| counts()),
            durations: Default::default(),
            refused: array::from_fn(|_| Count::default()),
        }
    }
}

impl Asked {
    pub fn of(operation: &Operation) -> Self {
        let kind = match operation.action {
            // A touch is an atomic read that writes no new version, and may find nothing.
            Action::Get { .. } | Action::Touch { .. } => 0,
            Action::Put { .. } | Action::PutIfAbsent { .. } | Action::Increment { .. } | Action::Update { .. } => 1,
            Action::Delete { .. } => 2,
        };
        let level = match operation.consistency.level {
            _ if operation.consistency.is_atomic() => 5,
            None => 0,
            Some(Level::One) => 1,
            Some(Level::Available) => 2,
            Some(Level::Quorum) => 3,
            Some(Level::All) => 4,
        };
        Self { kind, level }
    }
}

impl OperationMetrics {
    pub fn note(&self, asked: Asked, outcome: &Outcome, took: Duration) {
        let (kind, level) = (usize::from(asked.kind), usize::from(asked.level));
        self.counts[kind][level][index(outcome)].one();
        self.durations[kind].note(took);
    }

    /// Counts operations that were refused.
    pub(crate) fn refuse(&self, code: ErrorCode, operations: usize) {
        self.refused[index_of(code)].add(operations as u64);
    }

    /// The refused operations of several workers together, by code.
    pub fn refusals(all: &[Self]) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let sum = |code: usize| all.iter().map(|worker| worker.refused[code].read()).sum();
        OUTCOMES.into_iter().enumerate().skip(index_of(ErrorCode::Internal)).map(move |(code, name)| (name, sum(code)))
    }

    /// The counts of several workers together, without most of those that are zero.
    pub fn add_up(all: &[Self]) -> Vec<Ended> {
        let mut ended = Vec::new();
        for (kind, name) in KINDS.into_iter().enumerate() {
            for (level, level_name) in LEVELS.into_iter().enumerate() {
                for (outcome, outcome_name) in OUTCOMES.into_iter().enumerate() {
                    let count = all.iter().map(|worker| worker.counts[kind][level][outcome].read()).sum();
                    // A rate misses the first error if there was no zero before it.
                    let is_expected = level == 0 && EXPECTED.contains(&outcome_name);
                    if count > 0 || is_expected {
                        ended.push(Ended { kind: name, level: level_name, outcome: outcome_name, count });
                    }
                }
            }
        }
        ended
    }

    /// The durations of each kind of operation, for several workers together.
    pub fn durations(all: &[Self]) -> impl Iterator<Item = (&'static str, Distribution)> + '_ {
        let of = |kind: usize| LatencyHistogram::add_up(all.iter().map(move |worker| &worker.durations[kind]));
        KINDS.into_iter().enumerate().map(move |(kind, name)| (name, of(kind)))
    }
}

/// The place of an outcome in [`OUTCOMES`].
fn index(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Found { siblings, .. } if siblings.len() < 2 => 0,
        Outcome::Found { .. } => 1,
        Outcome::NotFound { .. } => 2,
        Outcome::Stored { .. } => 3,
        Outcome::Failed(failure) => index_of(failure.code),
    }
}

fn index_of(code: ErrorCode) -> usize {
    match code {
        ErrorCode::Internal => 4,
        ErrorCode::InvalidRequest => 5,
        ErrorCode::TooLarge => 6,
        ErrorCode::TooManySiblings => 7,
        ErrorCode::Unavailable => 8,
        ErrorCode::QuorumTimeout => 9,
        ErrorCode::Overloaded => 10,
        ErrorCode::Unsupported => 11,
        ErrorCode::Unauthenticated => 12,
        ErrorCode::Forbidden => 13,
        ErrorCode::Corrupt => 14,
        ErrorCode::StaleView => 15,
        ErrorCode::StorageFull => 16,
        ErrorCode::ShuttingDown => 17,
        ErrorCode::WrongCluster => 18,
        ErrorCode::Conflict => 19,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dynamo::operation::{ErrorCode, Failure, Outcome};

    use super::{Asked, OUTCOMES, OperationMetrics, index};

    #[test]
    fn operations_are_counted_by_what_they_asked_for_and_how_they_ended() {
        let workers = [OperationMetrics::default(), OperationMetrics::default()];
        let put = Asked { kind: 1, level: 3 };
        let stored = Outcome::Stored { context: None, siblings: 1, clock: 0 };
        workers[0].note(put, &stored, Duration::from_millis(1));
        workers[1].note(put, &stored, Duration::from_millis(1));
        workers[1].note(put, &Outcome::Failed(Failure::new(ErrorCode::WrongCluster, "")), Duration::from_millis(1));
        let ended = OperationMetrics::add_up(&workers);
        let shown: Vec<_> =
            ended.iter().filter(|one| one.count > 0).map(|one| (one.kind, one.level, one.outcome, one.count)).collect();
        assert_eq!(shown, [("put", "quorum", "stored", 2), ("put", "quorum", "wrong_cluster", 1)]);
        let counts: Vec<u64> = OperationMetrics::durations(&workers).map(|(_, durations)| durations.count).collect();
        assert_eq!(counts, [0, 3, 0]);
        workers[1].refuse(ErrorCode::Forbidden, 7);
        let refused: Vec<_> = OperationMetrics::refusals(&workers).filter(|(_, count)| *count > 0).collect();
        assert_eq!(refused, [("forbidden", 7)]);
    }

    #[test]
    fn every_error_has_its_own_name() {
        let of = |code| OUTCOMES[index(&Outcome::Failed(Failure::new(code, "")))];
        assert_eq!([of(ErrorCode::Internal), of(ErrorCode::StaleView)], ["internal", "stale_view"]);
    }
}
