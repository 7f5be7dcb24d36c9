//! Blocking read repair for reads at consistency `atomic`. If the owners returned different records, the merged record
//! is written to a majority before the reply. Otherwise a later read could reach only owners that lack it, and return
//! an older value.

use alloc::boxed::Box;

use bytes::Bytes;

use crate::{
    coordinator::{
        call::Ask,
        effects::PeerCallResult,
        failure::{FailureReason, QuorumFailure, reason},
        state::{OperationState, ReadResult, Shared, Transition},
    },
    operation::{ErrorCode, Failure, Outcome, Receipt, Reply},
    quorum::{Quorums, ReplicaIndex, ReplicaSet, Verdict},
    replica::ReplicaReply,
};

#[derive(Debug)]
pub(in crate::coordinator) struct WriteBackStage {
    /// The reply and its record, until the reply is sent.
    reply: Option<(Outcome, Receipt, Bytes)>,
    quorums: Quorums,
    holders: ReplicaSet,
    failed: ReplicaSet,
    pending: ReplicaSet,
    failure_reason: FailureReason,
}

impl WriteBackStage {
    /// Sends the record to every owner that can be reached and is not known to have it.
    pub(in crate::coordinator) fn begin(
        read: ReadResult,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Result<Self, Failure> {
        let ReadResult { outcome, receipt, record, holders } = read;
        let (quorums, failed) = (state.route.majorities()?, shared.unreachable(&state.route).without(holders));
        let lacking = quorums.replicas().without(holders).without(failed);
        let writing_back = Self {
            reply: Some((outcome, receipt, record.clone())),
            quorums,
            holders,
            failed,
            pending: lacking,
            failure_reason: FailureReason::default(),
        };
        if quorums.verdict(holders, failed) == Verdict::Lost {
            return Err(writing_back.failure(state).lost());
        }
        // From here on, a touch may take effect even if it fails.
        state.maybe_applied |= state.writes();
        if state.writes() && !state.writes_at_each_quorum() {
            shared.stream(state, &record);
        }
        for replica in lacking.iter() {
            state.repair(replica, Some(state.call(replica, Ask::Whole)), record.clone(), shared);
        }
        Ok(writing_back)
    }

    pub(in crate::coordinator) fn on_answer(
        &mut self,
        replica: ReplicaIndex,
        result: PeerCallResult,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if !self.pending.contains(replica) {
            return Transition::Unmatched;
        }
        self.pending.remove(replica);
        match result {
            PeerCallResult::Answered(ReplicaReply::Stored) => self.holders.insert(replica),
            // A touch has extended an update that has replaced its value here, so the other owners need that too.
            PeerCallResult::Answered(ReplicaReply::Record(record)) if state.route.is_me(replica) => {
                if let Some((outcome, receipt, _)) = self.reply.take() {
                    let read = ReadResult { outcome, receipt, record, holders: ReplicaSet::NONE };
                    return Transition::WriteBack(Box::new(read));
                }
            }
            PeerCallResult::Answered(ReplicaReply::Stale(view))
                if shared.observe_reported_view(&view, state) && !state.is_answered =>
            {
                return Transition::Restart;
            }
            PeerCallResult::Answered(refused) => self.fail_at(replica, reason(&refused)),
            PeerCallResult::NotSent | PeerCallResult::Unanswered => self.fail_at(replica, ErrorCode::Unavailable),
        }
        self.conclude(state, shared)
    }

    pub(in crate::coordinator) fn on_deadline(
        &mut self,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        if !state.is_answered {
            shared.counters.timeouts += 1;
            let failure = self.failure(state).timeout();
            self.fail(failure, state, shared);
        }
        Transition::End
    }

    fn fail_at(&mut self, replica: ReplicaIndex, code: ErrorCode) {
        self.failure_reason.add_of(replica, code, &self.quorums);
        self.failed.insert(replica);
    }

    fn conclude(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        if state.is_answered {
            return if self.pending.is_empty() { Transition::End } else { Transition::Wait };
        }
        // Only this node's replica can tell whether an update has replaced the value since a touch read it.
        let lacks_own = |replicas: ReplicaSet| state.touches_until.is_some() && replicas.contains(ReplicaIndex::FIRST);
        match self.quorums.verdict(self.holders, self.failed) {
            Verdict::Pending => Transition::Wait,
            Verdict::Lost if state.is_behind() => Transition::Restart,
            Verdict::Lost if self.failure_reason.depends_on(self.pending, &self.quorums) => Transition::Wait,
            Verdict::Lost => {
                let failure = self.failure(state).lost();
                self.fail(failure, state, shared);
                Transition::End
            }
            Verdict::Reached if lacks_own(self.pending) => Transition::Wait,
            Verdict::Reached if lacks_own(self.failed) => {
                let failure = Failure::new(ErrorCode::Unavailable, "the coordinator could not store the new expiry");
                self.fail(Failure { retryable: true, maybe_applied: true, ..failure }, state, shared);
                Transition::End
            }
            Verdict::Reached => {
                if let Some((outcome, receipt, record)) = self.reply.take() {
                    if state.must_confirm(shared.now) && self.holders.len() > 1 {
                        state.is_confirming = true;
                        let read = ReadResult { outcome, receipt, record, holders: ReplicaSet::NONE };
                        return Transition::WriteBack(Box::new(read));
                    }
                    if state.writes_at_each_quorum() {
                        state.acknowledge(Reply { outcome, receipt }, Some(&record), shared);
                    } else {
                        state.reply(outcome, receipt, shared);
                    }
                }
                let may_wait = !self.pending.is_empty() && shared.may_await_late_replies();
                if may_wait { Transition::AwaitLateReplies } else { Transition::End }
            }
        }
    }

    fn fail(&self, failure: Failure, state: &mut OperationState, shared: &mut Shared) {
        let receipt = state.receipt(self.holders, self.quorums.need());
        state.reply(Outcome::Failed(failure), receipt, shared);
    }

    fn failure<'r>(&self, state: &'r OperationState) -> QuorumFailure<'r> {
        QuorumFailure {
            need_and_got: self.quorums.need_and_got(self.holders),
            failure_reason: self.failure_reason,
            maybe_applied: state.writes().then_some(state.maybe_applied),
            route: &state.route,
        }
    }
}
