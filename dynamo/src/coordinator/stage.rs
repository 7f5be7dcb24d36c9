//! Lists the stages that an operation can be in, and dispatches inputs to the current one. A stage handles only the
//! inputs that it is waiting for, and reports any other as unmatched.

use super::{
    call::CallId,
    effects::{ForwardFailed, PeerCallResult},
    failure,
    forward::ForwardStage,
    reads::{get::ReadStage, write_back::WriteBackStage},
    state::{OperationState, Shared, Transition},
    strong::{
        paxos_round::PaxosRound,
        registers::{Place, QueueEvent},
    },
    writes::{
        catch_up::CatchUpStage,
        put::{MintedWrite, WriteStage},
    },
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
    Read(ReadStage),
    /// Reads from a majority before a write, for example to find the versions that a put without a context must
    /// replace.
    CatchUp(CatchUpStage),
    Write(WriteStage),
    /// Writes the result of an atomic read back to the owners that lack it.
    WriteBack(WriteBackStage),
    /// Runs Paxos among the owners, in a strong bucket.
    PaxosRound(PaxosRound),
    Forward(ForwardStage),
    /// Waits for a missing layout, keeping the version that the operation has already created, if any.
    AwaitingLayout(Option<MintedWrite>),
}

impl PendingOperation {
    /// Handles the response of a local or remote replica, or the failure of the call.
    pub(super) fn on_answer(&mut self, call: CallId, result: PeerCallResult, shared: &mut Shared) -> Transition {
        let (replica, ask, state) = (call.replica(), call.ask(), &mut self.state);
        match &mut self.stage {
            Stage::Read(read) => read.on_answer((replica, ask), result, state, shared),
            Stage::CatchUp(catch_up) => catch_up.on_answer((replica, ask), result, state, shared),
            Stage::Write(write) => write.on_peer(replica, result, state, shared),
            Stage::WriteBack(write_back) => write_back.on_answer(replica, result, state, shared),
            Stage::PaxosRound(round) => round.on_answer(replica, result, state, shared),
            Stage::Forward(forward) => forward.on_witness(call, result, state, shared),
            Stage::AwaitingLayout(_) => Transition::Unmatched,
        }
    }

    /// This node's replica has created (minted) the new version, and is now committing it.
    pub(super) fn on_minted(&mut self, minted: Minted, shared: &mut Shared) -> Transition {
        let Stage::Write(write) = &mut self.stage else { return Transition::Unmatched };
        write.on_minted(minted, &mut self.state, shared)
    }

    /// Whether the operation holds this position in a register's queue.
    pub(super) fn is_at(&self, place: Place) -> bool {
        matches!(&self.stage, Stage::PaxosRound(round) if round.is_at(place))
    }

    pub(super) fn on_notice(&mut self, notice: QueueEvent, shared: &mut Shared) -> Transition {
        let Stage::PaxosRound(round) = &mut self.stage else { return Transition::Unmatched };
        round.on_notice(notice, &mut self.state, shared)
    }

    /// Removes the operation from its register's queue, if it is queued.
    pub(super) fn leave_queue(&mut self, shared: &mut Shared) {
        if let Stage::PaxosRound(round) = &mut self.stage {
            round.leave_queue(&self.state, shared);
        }
    }

    /// A write to this node's store or hints has ended.
    pub(super) fn on_local_write(&mut self, outcome: ReplicaReply, shared: &mut Shared) -> Transition {
        match &mut self.stage {
            Stage::Write(write) => write.on_local(outcome, &mut self.state, shared),
            Stage::CatchUp(catch_up) => catch_up.on_merged(outcome, &mut self.state, shared),
            Stage::WriteBack(write_back) => {
                write_back.on_answer(ReplicaIndex::FIRST, PeerCallResult::Answered(outcome), &mut self.state, shared)
            }
            Stage::PaxosRound(round) => {
                round.on_answer(ReplicaIndex::FIRST, PeerCallResult::Answered(outcome), &mut self.state, shared)
            }
            Stage::Read(_) | Stage::Forward(_) | Stage::AwaitingLayout(_) => Transition::Unmatched,
        }
    }

    /// The node that the operation was forwarded to has answered, or will not.
    pub(super) fn on_forwarded(
        &mut self,
        call: CallId,
        result: Result<Reply, ForwardFailed>,
        shared: &mut Shared,
    ) -> Transition {
        let Stage::Forward(forward) = &mut self.stage else { return Transition::Unmatched };
        forward.on_reply(call, result, &mut self.state, shared)
    }

    /// A timer has run out: the operation's deadline, or before that its next hedge.
    pub(super) fn on_timer(&mut self, shared: &mut Shared) -> Transition {
        let state = &mut self.state;
        let is_hedge = shared.now < state.deadline;
        match &mut self.stage {
            Stage::Read(read) if is_hedge => read.on_hedge(state, shared),
            Stage::Read(read) => read.on_deadline(state, shared),
            Stage::CatchUp(catch_up) if is_hedge => catch_up.on_hedge(state, shared),
            Stage::CatchUp(catch_up) => catch_up.on_deadline(state, shared),
            Stage::Write(write) if is_hedge => write.on_hedge(state, shared),
            Stage::Write(write) => write.on_deadline(state, shared),
            Stage::WriteBack(_) if is_hedge => Transition::Wait,
            Stage::WriteBack(write_back) => write_back.on_deadline(state, shared),
            Stage::PaxosRound(round) if is_hedge => round.on_timer(state, shared),
            Stage::PaxosRound(round) => round.on_deadline(state, shared),
            Stage::Forward(forward) if is_hedge => forward.on_timer(state, shared),
            Stage::Forward(forward) => forward.on_deadline(state, shared),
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
            Stage::Read(read) => read.may_hedge(&self.state),
            Stage::CatchUp(catch_up) => catch_up.may_hedge(),
            // It may go on without the local disk, or at consistency `available` without any owner.
            Stage::Write(_) => !self.state.is_answered,
            Stage::PaxosRound(round) => round.may_hedge(),
            Stage::WriteBack(_) | Stage::Forward(_) | Stage::AwaitingLayout(_) => false,
        }
    }
}

impl Stage {
    pub(super) fn record_bytes(&self) -> usize {
        match self {
            Self::Read(read) => read.record_bytes(),
            Self::CatchUp(catch_up) => catch_up.record_bytes(),
            Self::Write(write) => write.record_bytes(),
            Self::WriteBack(_) | Self::PaxosRound(_) | Self::Forward(_) => 0,
            Self::AwaitingLayout(minted) => minted.as_ref().map_or(0, MintedWrite::record_bytes),
        }
    }

    /// Whether a replica may have stored something of a write.
    pub(super) fn maybe_applied(&self) -> bool {
        match self {
            Self::Write(write) => write.maybe_applied(),
            Self::PaxosRound(round) => round.maybe_applied(),
            Self::CatchUp(_) | Self::Read(_) | Self::WriteBack(_) | Self::Forward(_) | Self::AwaitingLayout(_) => false,
        }
    }

    pub(super) fn take_minted(&mut self) -> Option<MintedWrite> {
        match self {
            Self::Write(write) => write.take_minted(),
            Self::AwaitingLayout(minted) => minted.take(),
            Self::CatchUp(_) | Self::Read(_) | Self::WriteBack(_) | Self::PaxosRound(_) | Self::Forward(_) => None,
        }
    }
}
