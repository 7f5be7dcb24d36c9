//! Builds the errors that the coordinator returns to clients. Each error states what happened, whether anything may
//! have been applied, and what to do next.

use alloc::format;

use super::{route::Route, state::OperationState};
use crate::{
    operation::{ErrorCode, Failure, IN_DOUBT},
    quorum::{Quorums, ReplicaIndex, ReplicaSet, Verdict},
    replica::ReplicaReply,
};

/// How long a client should wait after it was rejected because of overload. This is the time of a few batches, so that
/// the queue is shorter when it retries.
const OVERLOAD_RETRY_AFTER_MS: u32 = 20;

/// The most specific reason so far why replicas failed or rejected a request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FailureReason {
    code: Option<ErrorCode>,
    /// The owners that are out of disk space.
    full: ReplicaSet,
}

impl FailureReason {
    pub(super) fn add(&mut self, code: ErrorCode) {
        if self.code.is_none_or(|known| weight(code) > weight(known)) {
            self.code = Some(code);
        }
    }

    /// Records a replica's error. Full disks count as the reason only if the other owners cannot form a quorum.
    /// Otherwise the client should wait for those owners.
    pub(super) fn add_of(&mut self, replica: ReplicaIndex, code: ErrorCode, quorums: &Quorums) {
        if code == ErrorCode::StorageFull && !quorums.fallbacks().contains(replica) {
            self.full.insert(replica);
            if !is_needed(self.full, quorums) {
                return;
            }
        }
        self.add(code);
    }

    /// Whether the pending replies determine if lack of disk space is the reason. An operation that can no longer reach
    /// its quorum waits for them.
    pub(super) fn depends_on(self, pending: ReplicaSet, quorums: &Quorums) -> bool {
        !self.full.is_empty()
            && self.code.is_none_or(|known| weight(known) < weight(ErrorCode::StorageFull))
            && !pending.is_empty()
            && is_needed(self.full.union(pending), quorums)
    }

    /// Whether a replica has responded with an error that says more than that it is unreachable.
    pub(super) fn is_specific(self) -> bool {
        self.code.is_some_and(|code| weight(code) > weight(ErrorCode::ShuttingDown))
    }

    /// Whether a replica omitted a record because the batch asked for too much at once.
    pub(super) fn is_too_large(self) -> bool {
        self.code == Some(ErrorCode::TooLarge)
    }
}

/// Whether no quorum is possible without these owners.
fn is_needed(owners: ReplicaSet, quorums: &Quorums) -> bool {
    quorums.verdict(ReplicaSet::NONE, owners.union(quorums.fallbacks())) == Verdict::Lost
}

/// Whether every other node would reject the request for the same reason, so that no fallback can help.
pub(super) fn is_final(code: ErrorCode) -> bool {
    weight(code) >= weight(ErrorCode::StaleView)
}

/// Reasons that name a cause, and so a remedy, take precedence over reasons that only name a symptom.
fn weight(code: ErrorCode) -> u8 {
    match code {
        ErrorCode::InvalidRequest | ErrorCode::TooLarge | ErrorCode::TooManySiblings | ErrorCode::Conflict => 9,
        ErrorCode::StaleView => 8,
        ErrorCode::WrongCluster | ErrorCode::Unauthenticated | ErrorCode::Forbidden => 7,
        ErrorCode::Corrupt => 6,
        ErrorCode::StorageFull => 5,
        ErrorCode::Internal | ErrorCode::Unsupported => 4,
        ErrorCode::Overloaded => 3,
        ErrorCode::ShuttingDown => 2,
        ErrorCode::QuorumTimeout => 1,
        ErrorCode::Unavailable => 0,
    }
}

/// The error code for a response that does not count toward the quorum. A response of the wrong kind is a bug in the
/// peer.
pub(super) fn reason(answer: &ReplicaReply) -> ErrorCode {
    match answer {
        ReplicaReply::Stale(_) => ErrorCode::StaleView,
        ReplicaReply::Corrupt => ErrorCode::Corrupt,
        ReplicaReply::Failed(failure) => match failure.code {
            // These concern the connection between two nodes; to the client they only mean that a replica is
            // unavailable.
            ErrorCode::Unauthenticated | ErrorCode::Forbidden | ErrorCode::WrongCluster | ErrorCode::Unsupported => {
                ErrorCode::Unavailable
            }
            code @ (ErrorCode::Internal
            | ErrorCode::InvalidRequest
            | ErrorCode::TooLarge
            | ErrorCode::TooManySiblings
            | ErrorCode::Unavailable
            | ErrorCode::QuorumTimeout
            | ErrorCode::Overloaded
            | ErrorCode::Corrupt
            | ErrorCode::StaleView
            | ErrorCode::StorageFull
            | ErrorCode::ShuttingDown
            | ErrorCode::Conflict) => code,
        },
        ReplicaReply::Record(_)
        | ReplicaReply::Digest(_)
        | ReplicaReply::Absent
        | ReplicaReply::Stored
        | ReplicaReply::Minted(_)
        | ReplicaReply::NeedsQuorumRead
        | ReplicaReply::Moved { .. } => ErrorCode::Internal,
    }
}

pub(super) struct QuorumFailure<'r> {
    /// The number of answers needed, and the number that counted.
    pub(super) need_and_got: (u8, u8),
    pub(super) failure_reason: FailureReason,
    /// Whether a write may have been stored somewhere; `None` for a read.
    pub(super) maybe_applied: Option<bool>,
    pub(super) route: &'r Route,
}

impl QuorumFailure<'_> {
    /// Too many replicas have failed for the quorum to be reached.
    pub(super) fn lost(&self) -> Failure {
        self.lost_where("try again later or use a lower consistency level")
    }

    /// The same in a strong bucket, which has one level.
    pub(super) fn lost_in_strong(&self) -> Failure {
        self.lost_where("try again later")
    }

    fn lost_where(&self, advice: &'static str) -> Failure {
        let code = self.failure_reason.code.unwrap_or(ErrorCode::Unavailable);
        let (what, advice) = match code {
            ErrorCode::Unavailable | ErrorCode::QuorumTimeout => ("too few replicas are reachable", advice),
            ErrorCode::StaleView => ("a replica has a different view of the partition", "fetch the ring and try again"),
            ErrorCode::Corrupt => ("a replica's record is unreadable", advice),
            ErrorCode::StorageFull => ("a replica's disk is full", "free disk space or add nodes; reads still work"),
            ErrorCode::Overloaded => ("a replica is overloaded", "wait and try again"),
            ErrorCode::ShuttingDown => ("a replica is shutting down", "try another node"),
            ErrorCode::TooLarge if self.maybe_applied.is_none() => {
                ("the batch's records do not fit in one reply", "request this key in a smaller batch")
            }
            ErrorCode::InvalidRequest | ErrorCode::TooLarge | ErrorCode::TooManySiblings | ErrorCode::Conflict => {
                ("a replica refused the request", "see that node's log before trying again")
            }
            ErrorCode::Internal
            | ErrorCode::Unsupported
            | ErrorCode::Unauthenticated
            | ErrorCode::Forbidden
            | ErrorCode::WrongCluster => ("a replica reported an internal error", "see that node's log"),
        };
        self.failure(code, what, advice)
    }

    pub(super) fn timeout(&self) -> Failure {
        self.failure(
            ErrorCode::QuorumTimeout,
            "too few replicas responded in time",
            "try again, reusing the operation id for a write",
        )
    }

    fn failure(&self, code: ErrorCode, what: &str, advice: &str) -> Failure {
        let (need, got) = self.need_and_got;
        let applied = match self.maybe_applied {
            None => "",
            Some(false) => "nothing was written; ",
            Some(true) => &format!("{IN_DOUBT}; "),
        };
        let responses = match got < need {
            true => format!("{got} of {need} required responses"),
            false => format!("{got} responses, but each set of owners needs a quorum"),
        };
        let mut failure = Failure::new(code, format!("{what} ({responses}); {applied}{advice}"));
        failure.maybe_applied = self.maybe_applied.unwrap_or(false);
        failure.retryable |= code == ErrorCode::TooLarge && self.maybe_applied.is_none();
        failure.need = need;
        failure.got = got;
        failure.owners = self.route.nodes(self.route.owners());
        failure
    }
}

/// Enough nodes have answered a read, but none that has had the key for long enough to know its value.
pub(super) fn no_owner_reached(state: &OperationState) -> Failure {
    let consequence = match state.writes() {
        true => "so this node can't tell what to remove; nothing was written. Try again when an owner is back",
        false => "so its value is unknown. Try again when an owner is back",
    };
    let message = format!("none of the key's owners is reachable, {consequence}");
    let owners = state.route.nodes(state.route.owners());
    Failure { need: 1, owners, ..Failure::new(ErrorCode::Unavailable, message) }
}

pub(super) fn not_an_owner(state: &OperationState) -> Failure {
    let what = "this node does not own the key, and the request was already forwarded";
    stale(state, what, "Fetch the ring and send the request to an owner")
}

/// This node can't coordinate as a fallback: its hints would not count.
pub(super) fn not_a_fallback(state: &OperationState) -> Failure {
    let what = "this node is not in the ring or was force-removed, or is not a custodian of the key";
    stale(state, what, "Fetch the ring and use another node")
}

/// A replica reported a view that contradicts the layouts, so the key's owners can't be determined.
pub(super) fn unexplained(state: &OperationState) -> Failure {
    stale(state, "cannot determine the key's owners from the known layouts", "See this node's log")
}

/// The partition's owners changed more often than an operation may restart.
pub(super) fn too_many_view_changes(state: &OperationState) -> Failure {
    let what = format!("the key's owners changed more than {} times during the operation", state.restarts);
    stale(state, &what, "Try again with the same operation id")
}

/// This node minted an update, or a version without an operation id, and is no longer an owner. Another node can't mint it
/// again, because replicas would not recognise the two versions as one.
pub(super) fn lost_ownership(state: &OperationState) -> Failure {
    stale(state, "this node lost ownership of the key during the write", "Read the key before writing it again")
}

/// This node was stalled for as long as the write's client was willing to wait.
pub(super) fn stalled() -> Failure {
    Failure::new(ErrorCode::Unavailable, "this node was stalled while the write waited; nothing was done. Try again")
}

pub(super) fn in_doubt() -> Failure {
    let message = "the write was not confirmed; it may have been stored and may still appear. Try again";
    Failure { maybe_applied: true, ..Failure::new(ErrorCode::QuorumTimeout, message) }
}

pub(super) fn layout_unavailable(state: &OperationState) -> Failure {
    let what = "a replica has a newer layout that this node could not fetch in time";
    stale(state, what, "Try again on this or another node")
}

fn stale(state: &OperationState, what: &str, advice: &str) -> Failure {
    let owners = state.route.nodes(state.route.owners());
    let maybe_applied = state.maybe_applied;
    let done = if maybe_applied { IN_DOUBT } else { "nothing was done" };
    Failure { owners, maybe_applied, ..Failure::new(ErrorCode::StaleView, format!("{what}; {done}. {advice}")) }
}

pub(super) fn overloaded() -> Failure {
    let message = "too many operations are queued on this node; nothing was done. Back off and try again";
    Failure { retry_after_ms: OVERLOAD_RETRY_AFTER_MS, ..Failure::new(ErrorCode::Overloaded, message) }
}

pub(super) fn expired() -> Failure {
    Failure::new(
        ErrorCode::QuorumTimeout,
        "the request's deadline had passed before it arrived; nothing was done. Use a longer timeout",
    )
}
