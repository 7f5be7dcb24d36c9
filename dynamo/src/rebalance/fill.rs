//! The rebalancing step in which a new owner becomes complete (FULL). It first sets a *view fence* on the old owners,
//! after which they can't acknowledge a write without the new owners. It then merges the records of a majority of each
//! old set of owners. Every write acknowledged before the fence is in one of those copies, and every later write needs
//! the new owners too.
//!
//! The order matters: a read before the fence could miss a write that is acknowledged after the read. So only nodes
//! that have confirmed the fence are read, and each read names the fenced sets of owners, which they check. Each
//! confirmation also includes the node's *floor*, the highest clock among the records that it has purged, which the new
//! owner takes over. Nothing is purged after the fence.

use alloc::{boxed::Box, vec::Vec};
use core::mem;

use super::{ActiveConfigurations, MoveActivity, MoveError, status_of, write};
use crate::{
    bug::{Bug, is_on},
    exchange::Exchange,
    ident::StoreKey,
    layout::{NodeIndex, View},
    peer::{MoveQuery, MoveRequest},
    replica::MoveOperation,
    round::{MergeResult, RoundAnswer, RoundRequest, RoundSize, TaskResult, TaskStep, merge_result},
    tick::Tick,
};

/// One attempt to become FULL.
#[derive(Debug)]
pub struct FillStep {
    me: NodeIndex,
    pub(crate) active: ActiveConfigurations,
    /// The view in this node's row when the attempt began.
    row: View,
    confirm_after_ms: u64,
    fenced: Vec<NodeIndex>,
    /// The highest clock of their floors, unless this node's is as high.
    floor_clock: Option<u64>,
    merged: Vec<NodeIndex>,
    /// Nodes that could not be read completely.
    failed: Vec<NodeIndex>,
    /// The failed nodes that have corrupt records.
    unreadable: Vec<NodeIndex>,
    phase: Phase,
    pub(crate) report: Report,
    pub(crate) error: Option<MoveError>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub records: u64,
    pub bytes: u64,
    /// Local records that failed verification and must be rebuilt.
    pub corrupt: Vec<StoreKey>,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// This node and the listed nodes were asked to store the view with the newest configuration.
    ViewFencing(Vec<NodeIndex>),
    /// Merging the records of one of the fenced nodes.
    Syncing(Box<Exchange>),
    RaisingFloor,
    /// The row is being marked as FULL.
    Filling,
}

impl FillStep {
    /// An attempt of the node `me`, whose row has the view `row`. `confirm_after_ms` is how long a write may take to
    /// reach all owners without counting as a difference.
    pub fn new(me: NodeIndex, active: ActiveConfigurations, row: View, confirm_after_ms: u64) -> Self {
        Self {
            me,
            active,
            row,
            confirm_after_ms,
            fenced: Vec::new(),
            floor_clock: None,
            merged: alloc::vec![me],
            failed: Vec::new(),
            unreadable: Vec::new(),
            phase: Phase::Idle,
            report: Report::default(),
            error: None,
        }
    }

    pub fn doing(&self) -> MoveActivity {
        match &self.phase {
            Phase::Idle | Phase::ViewFencing(_) => MoveActivity::ViewFencing,
            Phase::Syncing(exchange) => MoveActivity::Merging(exchange.peer()),
            Phase::RaisingFloor | Phase::Filling => MoveActivity::Merging(self.me),
        }
    }

    /// Continues after a round of requests, given the answers in order; or begins, or wakes up, given none.
    pub fn next(&mut self, now: Tick, answers: Vec<RoundAnswer>, size: RoundSize) -> TaskStep {
        match mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle if is_on(Bug::SyncBeforeFence) => {
                self.fenced = self.active.members();
                self.level(now)
            }
            Phase::Idle => self.raise_view_fence(),
            Phase::ViewFencing(asked) => self.on_view_fence_answers(now, &asked, &answers),
            Phase::Syncing(exchange) => self.go_on(now, exchange, answers, size),
            Phase::RaisingFloor if answers.first().and_then(status_of).is_some() => self.fill(),
            Phase::RaisingFloor => self.fail(MoveError::Changed),
            Phase::Filling => match answers.first().and_then(status_of) {
                Some(status) if self.active.is_full(&status) => TaskStep::End(TaskResult::Complete),
                Some(_) | None => self.fail(MoveError::Changed),
            },
        }
    }

    /// Has this node and all owners of the active configurations store the view with the newest one.
    fn raise_view_fence(&mut self) -> TaskStep {
        let view = self.active.view;
        let members = self.active.members();
        let others: Vec<NodeIndex> = members.into_iter().filter(|member| *member != self.me).collect();
        let ask = |&to| RoundRequest::Move { to, question: MoveRequest { view, ask: MoveQuery::Adopt } };
        let mut asks = alloc::vec![write(MoveOperation::Adopt { view })];
        asks.extend(others.iter().map(ask));
        self.phase = Phase::ViewFencing(others);
        TaskStep::Ask(asks)
    }

    fn on_view_fence_answers(&mut self, now: Tick, asked: &[NodeIndex], answers: &[RoundAnswer]) -> TaskStep {
        let view = self.active.view;
        let Some((mine, others)) = answers.split_first() else { return self.fail(MoveError::Changed) };
        if merge_result(mine) == MergeResult::Full {
            return self.fail(MoveError::StoreFull);
        }
        // This node's row has a newer view: the next attempt starts from there.
        if status_of(mine).is_none_or(|status| status.view != view) {
            return self.fail(MoveError::Changed);
        }
        let knows = |answer| status_of(answer).is_some_and(|status| status.view.covers(&view));
        let fenced = asked.iter().zip(others).filter(|(_, answer)| knows(answer)).map(|(node, _)| *node);
        self.fenced = fenced.chain([self.me]).collect();
        let floor_clock = |answer| status_of(answer).map(|status| status.floor_clock);
        let highest = others.iter().filter_map(floor_clock).max();
        self.floor_clock = highest.filter(|_| highest > floor_clock(mine));
        if let Some(error) = self.lacking(&self.fenced) {
            return self.fail(error);
        }
        if is_on(Bug::SyncBeforeFence) {
            return self.fill();
        }
        self.level(now)
    }

    /// Merges the records of the next peer, if another one is needed.
    fn level(&mut self, now: Tick) -> TaskStep {
        let Some(lacking) = self.active.first_without_majority(&self.merged) else {
            let is_fenced = !is_on(Bug::SyncBeforeFence);
            return if is_fenced { self.fill() } else { self.raise_view_fence() };
        };
        let is_free = |node: &&NodeIndex| {
            self.fenced.contains(node) && !self.merged.contains(node) && !self.failed.contains(node)
        };
        let Some(peer) = lacking.owners.iter().find(is_free).copied() else {
            let error = self.lacking(&self.merged).unwrap_or(MoveError::Changed);
            return self.fail(error);
        };
        let is_fenced = !is_on(Bug::SyncBeforeFence);
        let view = if is_fenced { self.active.view } else { self.row };
        self.go_on(now, Box::new(Exchange::pull(view, peer, self.confirm_after_ms)), Vec::new(), RoundSize::MIN)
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
                let (report, peer) = (exchange.report(), exchange.peer());
                let (is_merged, is_full) = (end == TaskResult::Complete && report.is_merged_here(), report.is_full);
                let has_unreadable = report.unread > 0;
                self.report.records += report.pulled;
                self.report.bytes += report.bytes;
                self.report.corrupt.extend(&report.corrupt);
                // Reading from other peers would fail in the same way.
                if is_full {
                    return self.fail(MoveError::StoreFull);
                }
                if has_unreadable {
                    self.unreadable.push(peer);
                }
                if is_merged {
                    self.merged.push(peer)
                } else {
                    self.failed.push(peer)
                }
                self.level(now)
            }
            next @ (TaskStep::Ask(_) | TaskStep::Wait(_)) => {
                self.phase = Phase::Syncing(exchange);
                next
            }
        }
    }

    fn fill(&mut self) -> TaskStep {
        if let Some(clock) = self.floor_clock.take() {
            self.phase = Phase::RaisingFloor;
            return TaskStep::Ask(alloc::vec![write(MoveOperation::RaiseFloor { view: self.active.view, clock })]);
        }
        self.phase = Phase::Filling;
        TaskStep::Ask(alloc::vec![write(MoveOperation::Fill { view: self.active.view, epoch: self.active.epoch })])
    }

    /// What is missing for majorities if only these nodes count.
    fn lacking(&self, nodes: &[NodeIndex]) -> Option<MoveError> {
        let set = self.active.first_without_majority(nodes)?;
        if !self.report.corrupt.is_empty() {
            return Some(MoveError::Unreadable(alloc::vec![self.me]));
        }
        let missing: Vec<NodeIndex> = set.owners.iter().copied().filter(|owner| !nodes.contains(owner)).collect();
        if !missing.is_empty() && missing.iter().all(|owner| self.unreadable.contains(owner)) {
            return Some(MoveError::Unreadable(missing));
        }
        Some(MoveError::NoMajority { epoch: set.epoch, missing })
    }

    fn fail(&mut self, error: MoveError) -> TaskStep {
        self.error = Some(error);
        TaskStep::End(TaskResult::Failed)
    }
}
