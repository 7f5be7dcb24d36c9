//! One worker's metrics of client operations: counts by type of request and by outcome, and latencies. The counters of
//! `status` have only the totals.

use std::time::Duration;

use dynamo::{
    layout::Level,
    operation::{Action, ErrorCode, Failure, Operation, Outcome},
};

use crate::{
    maintenance::{Distribution, LatencyHistogram},
    process::counters::Count,
};

/// Labels for consistency levels. `bucket` stands for the bucket's default level. `replica` is used for range reads,
/// where the client itself queries as many owners as its level needs.
const LEVELS: [&str; 7] = ["bucket", "one", "available", "quorum", "all", "atomic", "replica"];

const REPLICA_LEVEL: u8 = 6;

/// Labels for outcomes. The error codes are the same as in clients.
const OUTCOMES: [&str; 21] = [
    "found",
    "siblings",
    "not_found",
    "stored",
    "canceled",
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

/// Outcomes that are exported before they first occur, for operations at the bucket's default level.
const EXPECTED: [&str; 6] = ["internal", "unavailable", "quorum_timeout", "overloaded", "corrupt", "storage_full"];

/// The operations that a node serves. Clients build the others from these: a trim, for example, from lists and deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Get,
    Put,
    Delete,
    /// A page or a count of a group (keys stored together in sorted order).
    List,
    /// A page, a rank or a count of a ranking (a group ordered by score).
    Ranking,
    Scan,
    Watch,
    Feed,
    /// A transaction. Its steps are not counted.
    Commit,
}

/// The properties of an operation that metrics record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Asked {
    pub(crate) kind: Kind,
    pub(crate) is_write: bool,
    level: u8,
}

/// How an operation ended: an index into [`OUTCOMES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ending(usize);

/// How many operations of a kind and level ended in one way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    pub kind: Kind,
    pub level: &'static str,
    pub outcome: &'static str,
    pub is_failure: bool,
    pub count: u64,
}

/// The counts of one worker.
#[derive(Debug, Default)]
pub struct OperationMetrics {
    counts: [[[Count; OUTCOMES.len()]; LEVELS.len()]; Kind::ALL.len()],
    durations: [LatencyHistogram; Kind::ALL.len()],
    /// Operations that were refused before anything was done, by the code of the error.
    refused: [Count; OUTCOMES.len()],
}

impl Kind {
    const ALL: [Self; 9] = [
        Self::Get,
        Self::Put,
        Self::Delete,
        Self::List,
        Self::Ranking,
        Self::Scan,
        Self::Watch,
        Self::Feed,
        Self::Commit,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::List => "list",
            Self::Ranking => "ranking",
            Self::Scan => "scan",
            Self::Watch => "watch",
            Self::Feed => "feed",
            Self::Commit => "commit",
        }
    }

    /// Whether it waits for changes, so that its duration is not a latency.
    pub(crate) fn is_long_poll(self) -> bool {
        matches!(self, Self::Watch | Self::Feed)
    }

    /// The level of a request that names none.
    fn default_level(self) -> usize {
        if matches!(self, Self::Get | Self::Put | Self::Delete | Self::Commit) { 0 } else { REPLICA_LEVEL.into() }
    }
}

impl Asked {
    pub(crate) fn range(kind: Kind) -> Self {
        Self { kind, is_write: false, level: REPLICA_LEVEL }
    }

    pub(crate) fn of(operation: &Operation) -> Self {
        let kind = match operation.action {
            // A touch is an atomic read that writes no new version, and may find nothing.
            Action::Get { .. } | Action::Touch { .. } => Kind::Get,
            Action::Put { .. } | Action::PutIfAbsent { .. } | Action::Increment { .. } | Action::Update { .. } => {
                Kind::Put
            }
            Action::Delete { .. } => Kind::Delete,
            Action::Commit { .. } | Action::Step { .. } => Kind::Commit,
        };
        let level = match operation.consistency.level {
            _ if operation.consistency.is_atomic() => 5,
            None => 0,
            Some(Level::One) => 1,
            Some(Level::Available) => 2,
            Some(Level::Quorum) => 3,
            Some(Level::All) => 4,
        };
        Self { kind, is_write: operation.action.is_write(), level }
    }
}

impl Ending {
    const FOUND: Self = Self(0);
    const SIBLINGS: Self = Self(1);
    const NOT_FOUND: Self = Self(2);
    const STORED: Self = Self(3);
    /// The caller of a range read disconnected, or had enough answers from other owners.
    pub(crate) const CANCELED: Self = Self(4);

    pub(crate) fn of(kind: Kind, outcome: &Outcome) -> Self {
        match outcome {
            // An increment is a put that is answered with its sum.
            Outcome::Found { .. } if kind == Kind::Put => Self::STORED,
            Outcome::Found { siblings, .. } if siblings.len() < 2 => Self::FOUND,
            Outcome::Found { .. } => Self::SIBLINGS,
            Outcome::NotFound { .. } => Self::NOT_FOUND,
            Outcome::Stored { .. } => Self::STORED,
            Outcome::Failed(failure) => Self(index_of(failure.code)),
        }
    }

    /// For a range read that returned this many items.
    pub(crate) fn of_range(items: Result<usize, &Failure>) -> Self {
        match items {
            Ok(0) => Self::NOT_FOUND,
            Ok(_) => Self::FOUND,
            Err(failure) => Self(index_of(failure.code)),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        OUTCOMES[self.0]
    }

    pub(crate) fn is_failure(self) -> bool {
        self.0 > Self::CANCELED.0
    }
}

impl OperationMetrics {
    pub(crate) fn note(&self, asked: Asked, ending: Ending, took: Duration) {
        self.counts[asked.kind as usize][usize::from(asked.level)][ending.0].one();
        self.durations[asked.kind as usize].note(took);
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
        for kind in Kind::ALL {
            for (level, level_name) in LEVELS.into_iter().enumerate() {
                for (outcome, outcome_name) in OUTCOMES.into_iter().enumerate() {
                    let count = all.iter().map(|worker| worker.counts[kind as usize][level][outcome].read()).sum();
                    // A rate misses the first error if there was no zero before it.
                    let is_expected = level == kind.default_level() && EXPECTED.contains(&outcome_name);
                    if count > 0 || is_expected {
                        ended.push(Ended {
                            kind,
                            level: level_name,
                            outcome: outcome_name,
                            is_failure: Ending(outcome).is_failure(),
                            count,
                        });
                    }
                }
            }
        }
        ended
    }

    /// The durations of each kind of operation except long polls, for several workers together.
    pub fn durations(all: &[Self]) -> impl Iterator<Item = (Kind, Distribution)> + '_ {
        let of = |kind: usize| LatencyHistogram::add_up(all.iter().map(move |worker| &worker.durations[kind]));
        Kind::ALL.into_iter().filter(|kind| !kind.is_long_poll()).map(move |kind| (kind, of(kind as usize)))
    }
}

/// The place of an error in [`OUTCOMES`].
fn index_of(code: ErrorCode) -> usize {
    match code {
        ErrorCode::Internal => 5,
        ErrorCode::InvalidRequest => 6,
        ErrorCode::TooLarge => 7,
        ErrorCode::TooManySiblings => 8,
        ErrorCode::Unavailable => 9,
        ErrorCode::QuorumTimeout => 10,
        ErrorCode::Overloaded => 11,
        ErrorCode::Unsupported => 12,
        ErrorCode::Unauthenticated => 13,
        ErrorCode::Forbidden => 14,
        ErrorCode::Corrupt => 15,
        ErrorCode::StaleView => 16,
        ErrorCode::StorageFull => 17,
        ErrorCode::ShuttingDown => 18,
        ErrorCode::WrongCluster => 19,
        ErrorCode::Conflict => 20,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dynamo::operation::{ErrorCode, Failure, Outcome};

    use super::{Asked, Ending, Kind, OperationMetrics};

    fn failed(code: ErrorCode) -> Ending {
        Ending::of(Kind::Put, &Outcome::Failed(Failure::new(code, "")))
    }

    #[test]
    fn operations_are_counted_by_what_they_asked_for_and_how_they_ended() {
        let workers = [OperationMetrics::default(), OperationMetrics::default()];
        let put = Asked { kind: Kind::Put, is_write: true, level: 3 };
        let stored = Ending::of(Kind::Put, &Outcome::Stored { context: None, siblings: 1, clock: 0 });
        let took = Duration::from_millis(1);
        workers[0].note(put, stored, took);
        workers[1].note(put, stored, took);
        workers[1].note(put, failed(ErrorCode::WrongCluster), took);
        workers[0].note(Asked::range(Kind::Ranking), Ending::of_range(Ok(3)), took);
        workers[0].note(Asked::range(Kind::Watch), Ending::CANCELED, took);
        let ended = OperationMetrics::add_up(&workers);
        let counted = ended.iter().filter(|one| one.count > 0);
        let shown: Vec<_> = counted.map(|one| (one.kind.name(), one.level, one.outcome, one.count)).collect();
        let expected = [
            ("put", "quorum", "stored", 2),
            ("put", "quorum", "wrong_cluster", 1),
            ("ranking", "replica", "found", 1),
            ("watch", "replica", "canceled", 1),
        ];
        assert_eq!(shown, expected);
        let counts: Vec<u64> = OperationMetrics::durations(&workers).map(|(_, durations)| durations.count).collect();
        assert_eq!(counts, [0, 3, 0, 0, 1, 0, 0]);
        workers[1].refuse(ErrorCode::Forbidden, 7);
        let refused: Vec<_> = OperationMetrics::refusals(&workers).filter(|(_, count)| *count > 0).collect();
        assert_eq!(refused, [("forbidden", 7)]);
    }

    #[test]
    fn every_error_has_its_own_name() {
        let of = |code| failed(code).name();
        assert_eq!([of(ErrorCode::Internal), of(ErrorCode::StaleView)], ["internal", "stale_view"]);
    }
}
