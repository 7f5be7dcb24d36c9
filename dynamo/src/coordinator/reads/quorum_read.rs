//! Tracks the calls of a quorum read (Dynamo paper, section 4.5): which replicas were asked for their record or its
//! digest, and which responses count. [`crate::coordinator::reads::get`] uses it to answer a client, and
//! [`crate::coordinator::writes::catch_up`] to find out what this node's replica lacks before a put.

use bytes::Bytes;

use crate::{
    coordinator::{
        call::Ask,
        effects::{Effect, PeerCallResult},
        failure::{FailureReason, QuorumFailure, reason},
        state::{OperationState, Shared},
    },
    operation::{Action, ErrorCode},
    quorum::{
        Quorums, ReplicaIndex, ReplicaSet,
        get::{ReadAnswer, ReadTally},
    },
    replica::{ReplicaAction, ReplicaReply},
};

#[derive(Debug)]
pub(in crate::coordinator) struct QuorumRead {
    pub(in crate::coordinator) tally: ReadTally,
    /// The calls in flight: at most one of each kind per replica.
    pub(in crate::coordinator) records_pending: ReplicaSet,
    pub(in crate::coordinator) digests_pending: ReplicaSet,
    pub(in crate::coordinator) failure_reason: FailureReason,
}

pub(in crate::coordinator) enum Found {
    Nothing,
    Digest(u128),
    /// The replica's record, not verified yet.
    Record(Bytes),
}

impl QuorumRead {
    pub(in crate::coordinator) fn new(quorums: Quorums, unreachable: ReplicaSet) -> Self {
        Self {
            tally: ReadTally::new(quorums, unreachable),
            records_pending: ReplicaSet::NONE,
            digests_pending: ReplicaSet::NONE,
            failure_reason: FailureReason::default(),
        }
    }

    pub(in crate::coordinator) fn ask(
        &mut self,
        replica: ReplicaIndex,
        ask: Ask,
        state: &OperationState,
        shared: &mut Shared,
    ) {
        self.pending(ask).insert(replica);
        let call = state.call(replica, ask);
        let operation = state.route.read(state.operation.address.store_key, replica, ask);
        shared.counters.hints_read += u64::from(operation.action == ReplicaAction::ReadHint);
        shared.effects.push(if state.route.is_me(replica) {
            Effect::LocalRead { call, operation }
        } else {
            Effect::Peer { to: state.route.node(replica), call: Some(call), operation }
        });
    }

    pub(in crate::coordinator) fn hedge(
        &mut self,
        replica: ReplicaIndex,
        ask: Ask,
        state: &OperationState,
        shared: &mut Shared,
    ) {
        self.tally.note_asked(replica);
        self.ask(replica, ask, state, shared);
    }

    pub(in crate::coordinator) fn awaited(&self) -> ReplicaSet {
        self.records_pending.union(self.digests_pending)
    }

    /// Marks a call as completed. Returns false if no such call was in flight.
    pub(in crate::coordinator) fn end_call(&mut self, replica: ReplicaIndex, ask: Ask) -> bool {
        let pending = self.pending(ask);
        let was_pending = pending.contains(replica);
        pending.remove(replica);
        was_pending
    }

    pub(in crate::coordinator) fn is_over(&self) -> bool {
        self.records_pending.is_empty() && self.digests_pending.is_empty()
    }

    pub(in crate::coordinator) fn ignore_pending(&mut self) {
        (self.records_pending, self.digests_pending) = (ReplicaSet::NONE, ReplicaSet::NONE);
    }

    pub(in crate::coordinator) fn count(&mut self, replica: ReplicaIndex, answer: ReadAnswer, state: &OperationState) {
        self.tally.on_reply(replica, state.route.view, answer);
    }

    pub(in crate::coordinator) fn fail(
        &mut self,
        replica: ReplicaIndex,
        code: ErrorCode,
        state: &OperationState,
        shared: &mut Shared,
    ) {
        shared.counters.corrupt += u64::from(code == ErrorCode::Corrupt);
        self.failure_reason.add(code);
        self.count(replica, ReadAnswer::Failed, state);
    }

    pub(in crate::coordinator) fn failure<'r>(&self, state: &'r OperationState) -> QuorumFailure<'r> {
        QuorumFailure {
            need_and_got: self.tally.quorums().need_and_got(self.tally.read()),
            failure_reason: self.failure_reason,
            // A write has written nothing while it still reads, unless before its last restart.
            maybe_applied: state.writes().then_some(state.maybe_applied),
            route: &state.route,
        }
    }

    fn pending(&mut self, ask: Ask) -> &mut ReplicaSet {
        match ask {
            Ask::Whole => &mut self.records_pending,
            Ask::Digest => &mut self.digests_pending,
        }
    }
}

/// Whether a replica omitted this result because its batch had read too much. The first reads of a batch always
/// succeed, so repeating the others ends.
pub(in crate::coordinator) fn is_omitted(result: &PeerCallResult) -> bool {
    matches!(result, PeerCallResult::Answered(ReplicaReply::Failed(it)) if it.code == ErrorCode::TooLarge && it.retryable)
}

/// Whether an omitted read is repeated here. Values would not fit in the reply either, so their client splits the batch.
pub(in crate::coordinator) fn must_repeat(result: &PeerCallResult, state: &OperationState) -> bool {
    is_omitted(result) && !state.is_answered && !matches!(state.operation.action, Action::Get { without_values: false })
}

/// Interprets a replica's response to `ask`; an error if the response does not count toward the quorum.
pub(in crate::coordinator) fn found(ask: Ask, result: PeerCallResult) -> Result<Found, ErrorCode> {
    match (ask, result) {
        (_, PeerCallResult::Answered(ReplicaReply::Absent)) => Ok(Found::Nothing),
        (Ask::Digest, PeerCallResult::Answered(ReplicaReply::Digest(digest))) => Ok(Found::Digest(digest)),
        (Ask::Whole, PeerCallResult::Answered(ReplicaReply::Record(record))) => Ok(Found::Record(record)),
        (_, PeerCallResult::Answered(useless)) => Err(reason(&useless)),
        (_, PeerCallResult::NotSent | PeerCallResult::Unanswered) => Err(ErrorCode::Unavailable),
    }
}
