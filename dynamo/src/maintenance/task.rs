//! A running maintenance task (such as a sync, a hint delivery or a rebuild), and the responses that it is waiting for.

use alloc::vec::Vec;
use core::mem;

use super::{backlog::Backlog, move_task::MoveTask, pacing::TaskPace};
use crate::{
    exchange::Exchange,
    handoff::Handoff,
    layout::View,
    local_partitions::LocalPartitions,
    rebuild::Rebuild,
    replica::{MoveOperation, WriteOperation},
    round::{RoundAnswer, RoundRequest, TaskResult, TaskStep},
    tick::Tick,
};

#[derive(Debug)]
pub(super) enum Task {
    /// Finding the nodes for which this node has hints.
    Survey,
    /// See [`Exchange`].
    Exchange(Exchange),
    /// See [`Handoff`].
    Handoff(Handoff),
    /// See [`Rebuild`].
    Rebuild(Rebuild),
    /// A step of a partition's move.
    Move(MoveTask),
    /// Updating the local row to a view that a peer reported.
    Learn { view: View, is_asked: bool },
    /// Fetching a layout.
    FetchLayout { epoch: u64, is_asked: bool },
}

#[derive(Debug)]
pub(super) struct RunningTask {
    pub(super) task: Task,
    pub(super) pace: TaskPace,
    waits: Waits,
}

#[derive(Debug)]
enum Waits {
    /// The task can continue with these answers.
    Ready(Vec<RoundAnswer>),
    /// The task is paused until this time, and then continues with these answers.
    Until(Tick, Vec<RoundAnswer>),
    /// The task is waiting for the answers of a round.
    For { round: u64, answers: Vec<Option<RoundAnswer>>, missing: usize, deadline: Tick },
}

impl Task {
    /// Whether it restores copies that are known to be missing. Syncs only look for unknown differences.
    pub(super) fn is_urgent(&self) -> bool {
        matches!(self, Self::Handoff(_) | Self::Rebuild(_) | Self::Move(_))
    }
}

impl RunningTask {
    pub(super) fn new(task: Task, pace: TaskPace) -> Self {
        Self { task, pace, waits: Waits::Ready(Vec::new()) }
    }

    /// When the task continues even without an answer.
    pub(super) fn deadline(&self) -> Option<Tick> {
        match self.waits {
            Waits::Ready(_) => None,
            Waits::Until(until, _) => Some(until),
            Waits::For { deadline, .. } => Some(deadline),
        }
    }

    pub(super) fn wait_for(&mut self, round: u64, asks: usize, deadline: Tick) {
        let answers = (0..asks).map(|_| None).collect();
        self.waits = Waits::For { round, answers, missing: asks, deadline };
    }

    pub(super) fn wait_until(&mut self, until: Tick, answers: Vec<RoundAnswer>) {
        self.waits = Waits::Until(until, answers);
    }

    /// Records an answer, at most one per request. Returns `true` if that completes the round.
    pub(super) fn put(&mut self, at: usize, answer: RoundAnswer) -> bool {
        let Waits::For { answers, missing, .. } = &mut self.waits else { return false };
        match answers.get_mut(at) {
            Some(empty @ None) => *empty = Some(answer),
            Some(Some(_)) | None => return false,
        }
        *missing -= 1;
        if *missing == 0 {
            let answers = mem::take(answers).into_iter().flatten().collect();
            self.waits = Waits::Ready(answers);
        }
        matches!(self.waits, Waits::Ready(_))
    }

    /// Ends the wait: missing answers count as lost. Returns the round that was waited for.
    pub(super) fn give_up(&mut self) -> Option<u64> {
        match mem::replace(&mut self.waits, Waits::Ready(Vec::new())) {
            Waits::Ready(answers) | Waits::Until(_, answers) => {
                self.waits = Waits::Ready(answers);
                None
            }
            Waits::For { round, answers, .. } => {
                let answers = answers.into_iter().map(|answer| answer.unwrap_or(RoundAnswer::Unanswered)).collect();
                self.waits = Waits::Ready(answers);
                Some(round)
            }
        }
    }

    pub(super) fn take_answers(&mut self) -> Vec<RoundAnswer> {
        match &mut self.waits {
            Waits::Ready(answers) => mem::take(answers),
            Waits::Until(..) | Waits::For { .. } => Vec::new(),
        }
    }

    /// Continues the task with the answers of its last round.
    pub(super) fn next(
        &mut self,
        now: Tick,
        answers: Vec<RoundAnswer>,
        holdings: &LocalPartitions,
        backlog: &mut Backlog,
    ) -> TaskStep {
        match &mut self.task {
            Task::Survey => survey(now, answers, backlog),
            Task::Exchange(exchange) => exchange.next(now, answers, self.pace.size),
            Task::Handoff(handoff) => handoff.next(answers, self.pace.size, holdings),
            Task::Rebuild(rebuild) => rebuild.next(answers),
            Task::Move(step) => step.next(now, answers, self.pace.size, holdings),
            Task::Learn { view, is_asked } => {
                let operation = WriteOperation::Move(MoveOperation::Adopt { view: *view });
                once(is_asked, RoundRequest::LocalWrite { operation })
            }
            Task::FetchLayout { epoch, is_asked } => once(is_asked, RoundRequest::FetchLayout { epoch: *epoch }),
        }
    }
}

/// A task of one request, whose answer the scheduler itself handles.
fn once(is_asked: &mut bool, ask: RoundRequest) -> TaskStep {
    if mem::replace(is_asked, true) { TaskStep::End(TaskResult::Complete) } else { TaskStep::Ask(alloc::vec![ask]) }
}

fn survey(now: Tick, answers: Vec<RoundAnswer>, backlog: &mut Backlog) -> TaskStep {
    match answers.into_iter().next() {
        None => TaskStep::Ask(alloc::vec![RoundRequest::HintTargets]),
        Some(RoundAnswer::Targets(targets)) => {
            backlog.looked(now, Some(targets));
            TaskStep::End(TaskResult::Complete)
        }
        _ => {
            backlog.looked(now, None);
            TaskStep::End(TaskResult::Failed)
        }
    }
}
