//! The cost model for rate-limiting maintenance tasks, and the size limits of their rounds (batches of requests). Each
//! end of a transfer counts a record once.

use core::{iter::Sum, ops::Add};

use bytes::Bytes;

use super::{RoundAnswer, RoundRequest};
use crate::{
    ident::StoreKey,
    peer::{KEY_BYTES, MoveAnswer, TreeAnswer},
    replica::{MoveOperation, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
};

/// Reading or writing a record takes about as long as transferring this many bytes.
const RECORD_WORK: u64 = 2_048;

/// The size of a sum in a message.
const SUM_BYTES: u64 = 16;

/// The cost of a request or response. Control messages, such as view fences and root sums, are free, so that they never
/// wait behind bulk data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The load on a node, in bytes plus a fixed amount per record.
    pub work: u64,
    /// Bytes of records that cross the network, or that are read to list their keys.
    pub bytes: u64,
}

/// The number of small records that a round should handle. Large rounds are efficient; small ones delay clients less.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundSize(usize);

/// Converts a [`RoundSize`] into the byte limit of a range read, using the record size of the previous page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageSizer {
    record_bytes: u64,
}

impl Cost {
    pub fn of_operation(operation: &ReplicaRequest) -> Self {
        match &operation.action {
            ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest | ReplicaAction::ReadHint => {
                Self::work(RECORD_WORK)
            }
            ReplicaAction::Merge { record, .. } | ReplicaAction::Vote(record) | ReplicaAction::Hint { record, .. } => {
                Self::record(record)
            }
        }
    }

    pub fn of_reply(reply: &ReplicaReply) -> Self {
        Self::of_bytes(reply.record_bytes() as u64)
    }

    pub fn of_bytes(bytes: u64) -> Self {
        Self { work: bytes, bytes }
    }

    pub fn of_tree(answer: &TreeAnswer) -> Self {
        match answer {
            TreeAnswer::Children(children) => Self::work(children.len() as u64 * SUM_BYTES),
            // Only the node that read the records knows their size, and charges that separately.
            TreeAnswer::Keys { keys, .. } => Self::work(RECORD_WORK + keys.len() as u64 * KEY_BYTES),
            TreeAnswer::Abridged(answer) => {
                Self::work(RECORD_WORK + answer.matched.len() as u64 + answer.keys.len() as u64 * KEY_BYTES)
            }
            TreeAnswer::Sum(_) | TreeAnswer::Stale(_) | TreeAnswer::Failed(_) => Self::default(),
        }
    }

    pub fn of_move(answer: &MoveAnswer) -> Self {
        match answer {
            MoveAnswer::Range { records, .. } => records.iter().map(|(_, record)| Self::record(record)).sum(),
            MoveAnswer::Status(_) | MoveAnswer::Unknown | MoveAnswer::Failed(_) => Self::default(),
        }
    }

    fn record(record: &Bytes) -> Self {
        Self { work: RECORD_WORK + record.len() as u64, bytes: record.len() as u64 }
    }

    fn work(work: u64) -> Self {
        Self { work, bytes: 0 }
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { work: self.work + other.work, bytes: self.bytes + other.bytes }
    }
}

impl Sum for Cost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        costs.fold(Self::default(), Add::add)
    }
}

impl RoundRequest {
    /// Its cost without that of its answer.
    pub(crate) fn cost(&self) -> Cost {
        match self {
            Self::Peer { operation, .. } => Cost::of_operation(operation),
            Self::LocalRead { .. } | Self::LocalHint { .. } => Cost::work(RECORD_WORK / 2),
            Self::LocalWrite { operation: WriteOperation::Move(MoveOperation::Drop { records_max, .. }) } => {
                Cost::work(u64::from(*records_max) * RECORD_WORK / 2)
            }
            // Records are counted when they are sent or fetched.
            Self::LocalWrite { .. }
            | Self::LocalRange { .. }
            | Self::HintScan { .. }
            | Self::Tree { .. }
            | Self::LocalTree { .. }
            | Self::Move { .. }
            | Self::HintTargets
            | Self::LocalPartitionStatus { .. }
            | Self::FetchLayout { .. } => Cost::default(),
        }
    }

    /// Whether its answer adds to the cost. Records that are read locally do not.
    pub(crate) fn is_answer_charged(&self) -> bool {
        !matches!(self, Self::LocalRead { .. } | Self::LocalRange { .. })
    }
}

impl RoundAnswer {
    pub(crate) fn cost(&self) -> Cost {
        match self {
            Self::Tree(answer) => Cost::of_tree(answer),
            Self::Peer(reply) => Cost::of_reply(reply),
            Self::Move(answer) => Cost::of_move(answer),
            Self::Written(_) | Self::Targets(_) | Self::Hints(_) | Self::NotSent | Self::Unanswered => Cost::default(),
        }
    }
}

impl RoundSize {
    /// Occupies a store's writer for about as long as a flush does.
    pub const MIN: Self = Self(64);

    /// All syncs together then fill at most a quarter of a writer's queue.
    pub(crate) const STREAM_MAX: Self = Self(256);

    /// Large enough for the round trip and the flush to be a small part of the cost.
    pub const MAX: Self = Self(1_024);

    pub(crate) fn records(self) -> usize {
        self.0
    }

    /// The size of the next round.
    pub(crate) fn adjusted(self, was_throttled: bool) -> Self {
        Self(if was_throttled { self.0 / 2 } else { self.0 * 2 }).clamp(Self::MIN, Self::MAX)
    }
}

impl PageSizer {
    /// A task holds two pages in memory.
    const BYTES_MAX: u64 = 1 << 20;

    /// Assumes small records, so that the first page does not have too many.
    pub(crate) fn new() -> Self {
        Self { record_bytes: 256 }
    }

    pub(crate) fn observe(&mut self, page: &[(StoreKey, Bytes)]) {
        let bytes: u64 = page.iter().map(|(_, record)| record.len() as u64).sum();
        self.record_bytes = bytes.checked_div(page.len() as u64).unwrap_or(self.record_bytes);
    }

    pub(crate) fn bytes_max(self, size: RoundSize) -> u32 {
        let work = size.0 as u64 * RECORD_WORK;
        (work * self.record_bytes / (self.record_bytes + RECORD_WORK)).clamp(1, Self::BYTES_MAX) as u32
    }
}
