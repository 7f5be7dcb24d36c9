//! The rebalancing step that retires a partition's old sets of owners (*configurations*), so that quorums need only the
//! newest. That is allowed once every new owner is complete (FULL), or belongs to every active configuration. The
//! condition stays true once it holds, and any owner that observes it may announce the retirement. So no node is
//! special: if one dies midway, the next one that checks continues.
//!
//! The other owners learn of the retirement from the announcement, from a response, or when a replica refuses a request
//! that still assumes the old owners.

use alloc::vec::Vec;
use core::mem;

use super::{ActiveConfigurations, MoveActivity, MoveError, status_of, write};
use crate::{
    layout::NodeIndex,
    peer::{MoveQuery, MoveRequest, PartitionStatus},
    replica::MoveOperation,
    round::{RoundAnswer, RoundRequest, TaskResult, TaskStep},
};

/// One attempt to retire a partition's old configurations, if the owners of the newest one are ready.
#[derive(Debug)]
pub struct RetireStep {
    me: NodeIndex,
    pub(crate) active: ActiveConfigurations,
    phase: Phase,
    pub(crate) error: Option<MoveError>,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// The owners of the newest configuration are asked whether they are FULL.
    Asking,
    /// This node is storing that the older ones are retired.
    Retiring,
    Notifying,
}

impl RetireStep {
    pub fn new(me: NodeIndex, active: ActiveConfigurations) -> Self {
        Self { me, active, phase: Phase::Idle, error: None }
    }

    pub fn doing(&self) -> MoveActivity {
        match self.phase {
            Phase::Idle | Phase::Asking => MoveActivity::Asking,
            Phase::Retiring | Phase::Notifying => MoveActivity::Retiring,
        }
    }

    /// Advances with the answers of the last round, in request order. They are empty on the first call.
    pub fn next(&mut self, answers: &[RoundAnswer]) -> TaskStep {
        match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle => self.look(),
            Phase::Asking => self.decide(answers),
            Phase::Retiring => self.notify(answers),
            Phase::Notifying => TaskStep::End(TaskResult::Complete),
        }
    }

    fn look(&mut self) -> TaskStep {
        let view = self.active.view;
        let ask = |&to: &NodeIndex| {
            if to == self.me {
                return RoundRequest::LocalPartitionStatus { bits: view.bits, prefix: view.prefix };
            }
            RoundRequest::Move { to, question: MoveRequest { view, ask: MoveQuery::Status } }
        };
        let asks: Vec<RoundRequest> = self.active.newest().iter().map(ask).collect();
        if asks.is_empty() {
            return self.fail(MoveError::NotFull(Vec::new()));
        }
        self.phase = Phase::Asking;
        TaskStep::Ask(asks)
    }

    fn decide(&mut self, answers: &[RoundAnswer]) -> TaskStep {
        let answered = self.active.newest().iter().zip(answers);
        let statuses: Vec<(NodeIndex, PartitionStatus)> =
            answered.filter_map(|(node, answer)| Some((*node, status_of(answer)?))).collect();
        if !self.active.can_retire(&statuses) {
            let missing = self.active.not_full(&statuses);
            return self.fail(MoveError::NotFull(missing));
        }
        self.phase = Phase::Retiring;
        TaskStep::Ask(alloc::vec![write(MoveOperation::Adopt { view: self.active.stable_view() })])
    }

    fn notify(&mut self, answers: &[RoundAnswer]) -> TaskStep {
        if answers.first().and_then(status_of).is_none() {
            return self.fail(MoveError::Refused);
        }
        let view = self.active.stable_view();
        let others = self.active.members().into_iter().filter(|member| *member != self.me);
        let asks: Vec<RoundRequest> =
            others.map(|to| RoundRequest::Move { to, question: MoveRequest { view, ask: MoveQuery::Adopt } }).collect();
        if asks.is_empty() {
            return TaskStep::End(TaskResult::Complete);
        }
        self.phase = Phase::Notifying;
        TaskStep::Ask(asks)
    }

    fn fail(&mut self, error: MoveError) -> TaskStep {
        self.error = Some(error);
        TaskStep::End(TaskResult::Failed)
    }
}
