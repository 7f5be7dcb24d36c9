//! The stages of an operation. Each takes only the inputs that it waits for; every other one is unmatched.

use super::{
    ForwardFailed, PeerCallResult,
    call::CallId,
    catching_up::CatchingUp,
    context::{OperationState, Shared, Transition},
    deciding::Deciding,
    failure,
    forwarding::Forwarding,
    reading::Reading,
    registers::{Notice, Place},
    route::Route,
    writing::{MintedWrite, Writing},
    writing_back::WritingBack,
};
use crate::{
    operation::{Outcome, Reply},
    quorum::{ReplicaIndex, ReplicaSet},
    replica::{Minted, ReplicaReply},
};

#[derive(Debug)]
pub(super) struct PendingOperation {
    pub(super) state: OperationState,
    pub(super) stage: Stage,
}

#[derive(Debug)]
pub(super) enum Stage {
    /// Reads: a get, or the read before a delete; after the reply, read repair.
    Reading(Reading),
    /// Determines what a put without a context replaces.
    CatchingUp(CatchingUp),
    Writing(Writing),
    /// Writes what an atomic read has found to the owners that lack it.
    WritingBack(WritingBack),
    /// Has the owners decide, in a strong bucket.
    Deciding(Deciding),
    Forwarding(Forwarding),
    /// Waits for a layout, with the version it has minted, if any.
    AwaitingLayout(Option<MintedWrite>),
}

impl PendingOperation {
    /// A replica, here or at a peer, has answered, or will not.
    pub(super) fn on_answer(&mut self, call: CallId, result: PeerCallResult, shared: &mut Shared) -> Transition {
        let (replica, ask, state) = (call.replica(), call.ask(), &mut self.state);
        match &mut self.stage {
            Stage::Reading(reading) => reading.on_answer((replica, ask), result, state, shared),
            Stage::CatchingUp(catching_up) => catching_up.on_answer((replica, ask), result, state, shared),
            Stage::Writing(writing) => writing.on_peer(replica, result, state, shared),
            Stage::WritingBack(writing_back) => writing_back.on_answer(replica, result, state, shared),
            Stage::Deciding(deciding) => deciding.on_answer(replica, result, state, shared),
            Stage::Forwarding(forwarding) => forwarding.on_witness(call, result, state, shared),
            Stage::AwaitingLayout(_) => Transition::Unmatched,
        }
    }

    /// This node has minted the version, and commits it now.
    pub(super) fn on_minted(&mut self, minted: Minted, shared: &mut Shared) -> Transition {
        match &mut self.stage {
            Stage::Writing(writing) => writing.on_minted(minted, &mut self.state, shared),
            Stage::CatchingUp(_)
            | Stage::Reading(_)
            | Stage::WritingBack(_)
            | Stage::Deciding(_)
            | Stage::Forwarding(_)
            | Stage::AwaitingLayout(_) => Transition::Unmatched,
        }
    }

    /// Whether it has this place in the queue of a register.
    pub(super) fn is_at(&self, place: Place) -> bool {
        matches!(&self.stage, Stage::Deciding(deciding) if deciding.is_at(place))
    }

    pub(super) fn on_notice(&mut self, notice: Notice, shared: &mut Shared) -> Transition {
        let Stage::Deciding(deciding) = &mut self.stage else { return Transition::Unmatched };
        deciding.on_notice(notice, &mut self.state, shared)
    }

    /// Leaves the queue of a register, if it is in one.
    pub(super) fn leave_queue(&mut self, shared: &mut Shared) {
        if let Stage::Deciding(deciding) = &mut self.stage {
            deciding.leave_queue(&self.state, shared);
        }
    }

    /// A write to this node's store or hints has ended.
    pub(super) fn on_local_write(&mut self, outcome: ReplicaReply, shared: &mut Shared) -> Transition {
        match &mut self.stage {
            Stage::Writing(writing) => writing.on_local(outcome, &mut self.state, shared),
            Stage::CatchingUp(catching_up) => catching_up.on_merged(outcome, &mut self.state, shared),
            Stage::WritingBack(writing_back) => {
                writing_back.on_answer(ReplicaIndex::FIRST, PeerCallResult::Answered(outcome), &mut self.state, shared)
            }
            Stage::Deciding(deciding) => {
                deciding.on_answer(ReplicaIndex::FIRST, PeerCallResult::Answered(outcome), &mut self.state, shared)
            }
            Stage::Reading(_) | Stage::Forwarding(_) | Stage::AwaitingLayout(_) => Transition::Unmatched,
        }
    }

    /// The node that the operation was forwarded to has answered, or will not.
    pub(super) fn on_forwarded(
        &mut self,
        call: CallId,
        result: Result<Reply, ForwardFailed>,
        shared: &mut Shared,
    ) -> Transition {
        match &mut self.stage {
            Stage::Forwarding(forwarding) => forwarding.on_reply(call, result, &mut self.state, shared),
            Stage::CatchingUp(_)
            | Stage::Reading(_)
            | Stage::Writing(_)
            | Stage::WritingBack(_)
            | Stage::Deciding(_)
            | Stage::AwaitingLayout(_) => Transition::Unmatched,
        }
    }

    /// A timer has run out: the operation's deadline, or before that its next hedge.
    pub(super) fn on_timer(&mut self, shared: &mut Shared) -> Transition {
        let state = &mut self.state;
        let is_hedge = shared.now < state.deadline;
        match &mut self.stage {
            Stage::Reading(reading) if is_hedge => reading.on_hedge(state, shared),
            Stage::Reading(reading) => reading.on_deadline(state, shared),
            Stage::CatchingUp(catching_up) if is_hedge => catching_up.on_hedge(state, shared),
            Stage::CatchingUp(catching_up) => catching_up.on_deadline(state, shared),
            Stage::Writing(writing) if is_hedge => writing.on_hedge(state, shared),
            Stage::Writing(writing) => writing.on_deadline(state, shared),
            Stage::WritingBack(_) if is_hedge => Transition::Wait,
            Stage::WritingBack(writing_back) => writing_back.on_deadline(state, shared),
            Stage::Deciding(deciding) if is_hedge => deciding.on_timer(state, shared),
            Stage::Deciding(deciding) => deciding.on_deadline(state, shared),
            Stage::Forwarding(forwarding) if is_hedge => forwarding.on_timer(state, shared),
            Stage::Forwarding(forwarding) => forwarding.on_deadline(state, shared),
            Stage::AwaitingLayout(_) => {
                shared.counters.timeouts += 1;
                let (failure, receipt) = (failure::layout_unavailable(state), state.receipt(ReplicaSet::NONE, 0));
                state.reply(Outcome::Failed(failure), receipt, shared);
                Transition::End
            }
        }
    }

    /// Whether it may help to ask further nodes when those that were asked are slow.
    pub(super) fn may_hedge(&self) -> bool {
        match &self.stage {
            Stage::Reading(reading) => reading.may_hedge(&self.state),
            Stage::CatchingUp(catching_up) => catching_up.may_hedge(),
            Stage::Writing(writing) => writing.may_hedge(&self.state),
            Stage::Deciding(deciding) => deciding.may_hedge(),
            Stage::WritingBack(_) | Stage::Forwarding(_) | Stage::AwaitingLayout(_) => false,
        }
    }
}

impl Stage {
    pub(super) fn record_bytes(&self) -> usize {
        match self {
            Self::Reading(reading) => reading.record_bytes(),
            Self::CatchingUp(catching_up) => catching_up.record_bytes(),
            Self::Writing(writing) => writing.record_bytes(),
            Self::WritingBack(_) | Self::Deciding(_) | Self::Forwarding(_) => 0,
            Self::AwaitingLayout(minted) => minted.as_ref().map_or(0, MintedWrite::record_bytes),
        }
    }

    /// Whether a replica may have stored something of a write.
    pub(super) fn maybe_applied(&self) -> bool {
        match self {
            Self::Writing(writing) => writing.maybe_applied(),
            Self::Deciding(deciding) => deciding.maybe_applied(),
            Self::CatchingUp(_)
            | Self::Reading(_)
            | Self::WritingBack(_)
            | Self::Forwarding(_)
            | Self::AwaitingLayout(_) => false,
        }
    }

    pub(super) fn take_minted(&mut self) -> Option<MintedWrite> {
        match self {
            Self::Writing(writing) => writing.take_minted(),
            Self::AwaitingLayout(minted) => minted.take(),
            Self::CatchingUp(_) | Self::Reading(_) | Self::WritingBack(_) | Self::Deciding(_) | Self::Forwarding(_) => {
                None
            }
        }
    }

    /// A failpoint: counts what was acknowledged under the old view.
    pub(super) fn keep_acknowledgements(&mut self, before: Self, previous_route: &Route, state: &OperationState) {
        match (self, before) {
            (Self::Writing(writing), Self::Writing(before)) => writing.keep(&before, previous_route, state),
            (Self::Reading(reading), Self::Reading(before)) => reading.keep(before, previous_route, state),
            _ => {}
        }
    }
}
