//! The last step of rebalancing: a former owner sends the new owners any records that they lack, and then deletes the
//! partition in batches. The new owners already have every write that a majority acknowledged, but may lack one that
//! only this node accepted.
//!
//! A majority of the new owners must merge everything. Unreachable owners get it from them later by anti-entropy.
//!
//! A sole new owner has no peer to rebuild a record from, so it must also verify its copies. If one is corrupt, this
//! node keeps the partition until an operator discards that record, and then sends its own copy.

use alloc::{boxed::Box, vec::Vec};
use core::mem;

use super::{ActiveConfigurations, MoveActivity, MoveError, status_of, write};
use crate::{
    bug::{Bug, is_on},
    exchange::Exchange,
    ident::StoreKey,
    layout::NodeIndex,
    replica::{MoveOperation, ReplicaReply},
    round::{RoundAnswer, RoundSize, TaskResult, TaskStep},
    tick::Tick,
};

/// The maximum number of records deleted in one transaction. That occupies the store's writer, and so delays clients,
/// for a few milliseconds.
const DROP_RECORDS_MAX: u32 = 512;

/// One attempt to hand over and delete a partition.
#[derive(Debug)]
pub struct HandOverStep {
    pub(crate) active: ActiveConfigurations,
    /// Owners that have yet to be synced, the next one last.
    waiting: Vec<NodeIndex>,
    given: Vec<NodeIndex>,
    full: Vec<NodeIndex>,
    /// Owners with a corrupt record, into which nothing can be merged.
    unreadable: Vec<NodeIndex>,
    phase: Phase,
    pub(crate) report: Report,
    pub(crate) error: Option<MoveError>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Records sent, counted for each owner that lacked them.
    pub given: u64,
    /// The number of local records when the attempt began.
    pub records: u64,
    /// Local records that failed verification, and are not sent.
    pub corrupt: Vec<StoreKey>,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// Storing that the configurations to which this node belonged are retired.
    Adopting,
    /// Sending one of the new owners the records that it lacks.
    Giving(Box<Exchange>),
    Deleting,
}

impl HandOverStep {
    /// An attempt, to be made only if this node belongs to none of these configurations.
    pub fn new(active: ActiveConfigurations) -> Self {
        let waiting = active.newest().to_vec();
        let (phase, report) = (Phase::Idle, Report::default());
        let (given, full, unreadable) = (Vec::new(), Vec::new(), Vec::new());
        Self { active, waiting, given, full, unreadable, phase, report, error: None }
    }

    pub fn doing(&self) -> MoveActivity {
        match &self.phase {
            Phase::Giving(exchange) => MoveActivity::HandingOver(exchange.peer()),
            Phase::Idle | Phase::Adopting | Phase::Deleting => MoveActivity::Deleting,
        }
    }

    /// Advances with the answers of the last round, in request order. They are empty on the first call and after a
    /// pause.
    pub fn next(&mut self, now: Tick, answers: Vec<RoundAnswer>, size: RoundSize) -> TaskStep {
        match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle => {
                self.phase = Phase::Adopting;
                TaskStep::Ask(alloc::vec![write(MoveOperation::Adopt { view: self.active.view })])
            }
            Phase::Adopting => match answers.first().and_then(status_of) {
                Some(status) if status.view == self.active.view => {
                    self.report.records = status.records;
                    self.give(now)
                }
                Some(_) | None => self.fail(MoveError::Changed),
            },
            Phase::Giving(exchange) => self.go_on(now, exchange, answers, size),
            Phase::Deleting => match answers.first() {
                Some(RoundAnswer::Written(ReplicaReply::Moved { more: false, .. })) => {
                    TaskStep::End(TaskResult::Complete)
                }
                Some(RoundAnswer::Written(ReplicaReply::Moved { more: true, .. })) => self.delete(),
                Some(_) | None => self.fail(MoveError::Changed),
            },
        }
    }

    /// Hands over to the next owner; when there is none left, a majority must have everything.
    fn give(&mut self, now: Tick) -> TaskStep {
        if self.report.records == 0 || is_on(Bug::LeaverDeletesBeforeHandover) {
            return self.delete();
        }
        if let Some(peer) = self.waiting.pop() {
            let push = Exchange::push(self.active.view, peer);
            let push = if self.active.newest().len() == 1 { push.verifying() } else { push };
            return self.go_on(now, Box::new(push), Vec::new(), RoundSize::MIN);
        }
        if self.active.are_majority_of_newest(&self.given) {
            return self.delete();
        }
        if !self.full.is_empty() {
            let full = mem::take(&mut self.full);
            return self.fail(MoveError::PeerStoresFull(full));
        }
        let is_missing = |owner: &NodeIndex| !self.given.contains(owner);
        let missing: Vec<NodeIndex> = self.active.newest().iter().copied().filter(is_missing).collect();
        if !missing.is_empty() && missing.iter().all(|owner| self.unreadable.contains(owner)) {
            return self.fail(MoveError::Unreadable(missing));
        }
        self.fail(MoveError::NoMajority { epoch: self.active.view.hi, missing })
    }

    fn go_on(
        &mut self,
        now: Tick,
        mut exchange: Box<Exchange>,
        answers: Vec<RoundAnswer>,
        size: RoundSize,
    ) -> TaskStep {
        match exchange.next(now, answers, size) {
            TaskStep::End(end) => {
                let report = exchange.report();
                self.report.given += report.pushed;
                if report.unread > 0 {
                    self.unreadable.push(exchange.peer());
                }
                if end == TaskResult::Complete && report.is_merged_there() {
                    self.given.push(exchange.peer());
                } else if report.is_full {
                    self.full.push(exchange.peer());
                }
                self.give(now)
            }
            next @ (TaskStep::Ask(_) | TaskStep::Wait(_)) => {
                self.phase = Phase::Giving(exchange);
                next
            }
        }
    }

    fn delete(&mut self) -> TaskStep {
        self.phase = Phase::Deleting;
        TaskStep::Ask(alloc::vec![write(MoveOperation::Drop { view: self.active.view, records_max: DROP_RECORDS_MAX })])
    }

    fn fail(&mut self, error: MoveError) -> TaskStep {
        self.error = Some(error);
        TaskStep::End(TaskResult::Failed)
    }
}
