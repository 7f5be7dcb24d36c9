//! The requests and responses of maintenance tasks, which address stores, Merkle trees, hints and other nodes in
//! batches called *rounds*.
//!
//! [`exchange`](crate::exchange), [`handoff`](crate::handoff) and [`rebuild`](crate::rebuild) are such tasks. A task
//! issues all requests of a round at once, and continues when each has been answered or has failed. So the requests of
//! a round are sent together, and only the [`maintenance`](crate::maintenance) scheduler has to track responses. It can
//! also throttle tasks between rounds.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::{
    hint::{HintKey, HintOperation},
    ident::{NodeId, StoreKey},
    layout::{NodeIndex, View},
    merkle::Sketch,
    operation::{ErrorCode, Failure},
    peer::{MoveAnswer, MoveRequest, TreeAnswer, TreeRequest},
    replica::{ReplicaReply, ReplicaRequest, WriteOperation},
    tick::Tick,
};

mod cost;

pub(crate) use cost::PageSizer;
pub use cost::{Cost, RoundSize};

/// A request of a round. Each variant names its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoundRequest {
    /// A query to another node's Merkle tree: [`RoundAnswer::Tree`].
    Tree { to: NodeIndex, question: TreeRequest, sketch: Sketch },
    /// An operation on another node's replica: [`RoundAnswer::Peer`].
    Peer { to: NodeIndex, operation: ReplicaRequest },
    /// A request to another node about a partition that moves: [`RoundAnswer::Move`].
    Move { to: NodeIndex, question: MoveRequest },
    /// The state of a partition at this node's own replica: [`RoundAnswer::Move`].
    LocalPartitionStatus { bits: u8, prefix: u32 },
    /// Fetch a layout that this node lacks. Answered at once by [`RoundAnswer::NotSent`]; the layout arrives later as
    /// the scheduler's `Input::Ring`. If this node already has the layout, its rows are adapted to it again.
    FetchLayout { epoch: u64 },
    /// A query to this node's Merkle tree: [`RoundAnswer::Tree`].
    LocalTree { question: TreeRequest },
    /// A `Read` or `Digest` from a snapshot of this node's store: [`RoundAnswer::Peer`].
    LocalRead { operation: ReplicaRequest },
    /// Like [`MoveQuery::Range`](crate::peer::MoveQuery::Range), from this node's store: [`RoundAnswer::Move`].
    LocalRange { view: View, after: Option<StoreKey>, bytes_max: u32 },
    /// A write to this node's store: [`RoundAnswer::Written`] after the commit.
    LocalWrite { operation: WriteOperation },
    /// The nodes for which this node has hints: [`RoundAnswer::Targets`].
    HintTargets,
    /// This node's hints for one target, in their order: [`RoundAnswer::Hints`].
    HintScan {
        target: NodeId,
        after: Option<HintKey>,
        records_max: u32,
        /// Return at most this many bytes of records, unless the first alone is longer.
        bytes_max: u32,
    },
    /// A write to this node's hints: [`RoundAnswer::Written`] after the commit.
    LocalHint { operation: HintOperation },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoundAnswer {
    Tree(TreeAnswer),
    Peer(ReplicaReply),
    Move(MoveAnswer),
    Written(ReplicaReply),
    Targets(Vec<HintTarget>),
    Hints(HintPage),
    /// The request was not sent, so it had no effect.
    NotSent,
    /// The request was sent but no answer will come, so it may or may not have been executed.
    Unanswered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintTarget {
    pub target: NodeId,
    pub objects: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    pub key: HintKey,
    pub record: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintPage {
    /// In their order, without unreadable ones.
    pub hints: Vec<Hint>,
    /// The last hint scanned, from which to continue; `None` when there are no more.
    pub after: Option<HintKey>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskStep {
    /// Sends a round of at least one request and at most [`ROUND_ASKS_MAX`].
    Ask(Vec<RoundRequest>),
    Wait(Tick),
    End(TaskResult),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskResult {
    Complete,
    /// A node could not be reached, or could not execute a request: try again later.
    Failed,
    /// A part of one side's store can't take part until an operator intervenes. Other tasks with the same node are not
    /// affected, and retrying soon would only delay them.
    NeedsOperator,
}

pub const ROUND_ASKS_MAX: usize = 4096;

/// The result of a merge, local or at another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeResult {
    Stored,
    /// This object was refused; others may be accepted.
    Refused,
    Full,
    /// The node can't execute merges at present.
    Failed,
}

pub(crate) fn merge_result(answer: &RoundAnswer) -> MergeResult {
    match answer {
        RoundAnswer::Written(reply) | RoundAnswer::Peer(reply) => match reply {
            ReplicaReply::Stored => MergeResult::Stored,
            ReplicaReply::Corrupt => MergeResult::Refused,
            ReplicaReply::Failed(failure) => refusal(failure),
            ReplicaReply::Record(_)
            | ReplicaReply::Digest(_)
            | ReplicaReply::Absent
            | ReplicaReply::Minted(_)
            | ReplicaReply::NeedsQuorumRead
            | ReplicaReply::Moved { .. }
            | ReplicaReply::Stale(_) => MergeResult::Failed,
        },
        _ => MergeResult::Failed,
    }
}

/// Whether a failure concerns the object that was sent, or the node that refused it.
fn refusal(failure: &Failure) -> MergeResult {
    match failure.code {
        ErrorCode::InvalidRequest | ErrorCode::TooLarge | ErrorCode::TooManySiblings | ErrorCode::Corrupt => {
            MergeResult::Refused
        }
        ErrorCode::StorageFull => MergeResult::Full,
        ErrorCode::Internal
        | ErrorCode::Unavailable
        | ErrorCode::QuorumTimeout
        | ErrorCode::Overloaded
        | ErrorCode::Unsupported
        | ErrorCode::Unauthenticated
        | ErrorCode::Forbidden
        | ErrorCode::StaleView
        | ErrorCode::ShuttingDown
        | ErrorCode::WrongCluster
        | ErrorCode::Conflict => MergeResult::Failed,
    }
}
