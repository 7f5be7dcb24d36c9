//! [`MoveTask`] wraps the running step of a partition's move, so that the scheduler can drive every kind of step in the
//! same way.

use alloc::vec::Vec;

use super::{
    Transfer, TransferState,
    moves::{NO_SPACE, StepProgress, StepQueue},
};
use crate::{
    ident::StoreKey,
    layout::View,
    local_partitions::LocalPartitions,
    rebalance::{MoveActivity, MoveError, copy::CopyStep, fill::FillStep, hand_over::HandOverStep, retire::RetireStep},
    round::{RoundAnswer, RoundRequest, RoundSize, TaskResult, TaskStep},
    tick::Tick,
};

#[derive(Debug)]
pub(super) enum MoveTask {
    /// Fetches a layout, or recreates a row.
    FetchLayout { view: View, epoch: u64, is_asked: bool },
    /// See [`CopyStep`].
    Copy(CopyStep),
    /// See [`FillStep`].
    Fill(FillStep),
    /// See [`RetireStep`].
    Retire(RetireStep),
    /// See [`HandOverStep`].
    HandOver(HandOverStep),
}

impl MoveTask {
    /// Fetches the layout of this epoch, which the next step of the partition needs.
    pub(super) fn want(view: View, epoch: u64) -> Self {
        Self::FetchLayout { view, epoch, is_asked: false }
    }

    /// The partition, and the view that the step is meant to establish.
    pub(super) fn view(&self) -> &View {
        match self {
            Self::FetchLayout { view, .. } => view,
            Self::Copy(copy) => &copy.active.view,
            Self::Fill(fill) => &fill.active.view,
            Self::Retire(retire) => &retire.active.view,
            Self::HandOver(hand_over) => &hand_over.active.view,
        }
    }

    pub(super) fn lane(&self) -> StepQueue {
        match self {
            Self::FetchLayout { .. } | Self::Retire(_) => StepQueue::Look,
            Self::Copy(_) => StepQueue::Copy,
            Self::Fill(_) => StepQueue::Fill,
            Self::HandOver(_) => StepQueue::Leave,
        }
    }

    /// Advances the step with the answers of its last round.
    pub(super) fn next(
        &mut self,
        now: Tick,
        answers: Vec<RoundAnswer>,
        size: RoundSize,
        holdings: &LocalPartitions,
    ) -> TaskStep {
        match self {
            Self::FetchLayout { is_asked: true, .. } => TaskStep::End(TaskResult::Failed),
            Self::FetchLayout { epoch, is_asked, .. } => {
                *is_asked = true;
                TaskStep::Ask(alloc::vec![RoundRequest::FetchLayout { epoch: *epoch }])
            }
            Self::Copy(copy) => copy.next(now, answers, size, holdings),
            Self::Fill(fill) => fill.next(now, answers, size),
            Self::Retire(retire) => retire.next(&answers),
            Self::HandOver(hand_over) => hand_over.next(now, answers, size),
        }
    }

    pub(super) fn corrupt(&self) -> &[StoreKey] {
        match self {
            Self::FetchLayout { .. } | Self::Retire(_) => &[],
            Self::Copy(copy) => &copy.report.corrupt,
            Self::Fill(fill) => &fill.report.corrupt,
            Self::HandOver(hand_over) => &hand_over.report.corrupt,
        }
    }

    /// The bytes of records received from peers in these answers.
    pub(super) fn received(&self, answers: &[RoundAnswer]) -> u64 {
        let bytes = |answer: &RoundAnswer| match (self, answer) {
            (Self::Copy(_), RoundAnswer::Move(crate::peer::MoveAnswer::Range { records, .. })) => {
                records.iter().map(|(_, record)| record.len() as u64).sum()
            }
            (Self::Fill(_), RoundAnswer::Peer(crate::replica::ReplicaReply::Record(record))) => record.len() as u64,
            (Self::FetchLayout { .. } | Self::Copy(_) | Self::Fill(_) | Self::Retire(_) | Self::HandOver(_), _) => 0,
        };
        answers.iter().map(bytes).sum()
    }

    /// Whether it waits for space in this node's store.
    pub(super) fn is_waiting_for_space(&self) -> bool {
        match self {
            Self::Copy(copy) => copy.is_waiting_for_space(),
            Self::FetchLayout { .. } | Self::Fill(_) | Self::Retire(_) | Self::HandOver(_) => false,
        }
    }

    fn doing(&self) -> MoveActivity {
        match self {
            Self::FetchLayout { .. } => MoveActivity::Asking,
            Self::Copy(copy) => copy.doing(),
            Self::Fill(fill) => fill.doing(),
            Self::Retire(retire) => retire.doing(),
            Self::HandOver(hand_over) => hand_over.doing(),
        }
    }

    fn error(&self) -> Option<MoveError> {
        match self {
            Self::FetchLayout { epoch, .. } => Some(MoveError::NoLayout(*epoch)),
            Self::Copy(copy) => copy.error.clone(),
            Self::Fill(fill) => fill.error.clone(),
            Self::Retire(retire) => retire.error.clone(),
            Self::HandOver(hand_over) => hand_over.error.clone(),
        }
    }

    /// Its progress, as operators are shown it.
    pub(super) fn shown(&self) -> StepProgress {
        let peer = match self.doing() {
            MoveActivity::Copying(peer) => peer,
            MoveActivity::Merging(peer) | MoveActivity::HandingOver(peer) => Some(peer),
            MoveActivity::ViewFencing | MoveActivity::Asking | MoveActivity::Retiring | MoveActivity::Deleting => None,
        };
        let (records, records_total, bytes) = match self {
            Self::FetchLayout { .. } | Self::Retire(_) => (0, 0, 0),
            Self::Copy(copy) => (copy.report.records, copy.report.records_total, copy.report.bytes),
            Self::Fill(fill) => (fill.report.records, 0, fill.report.bytes),
            Self::HandOver(hand_over) => (hand_over.report.given, hand_over.report.records, 0),
        };
        StepProgress { peer, records, records_total, bytes, error: self.error() }
    }

    pub(super) fn transfer(&self, holdings: &LocalPartitions) -> Transfer {
        let state = match self.doing() {
            MoveActivity::Copying(_) if self.is_waiting_for_space() => TransferState::Waiting,
            MoveActivity::Copying(_) => TransferState::Copying,
            MoveActivity::ViewFencing => TransferState::ViewFencing,
            MoveActivity::Merging(_) => TransferState::Merging,
            MoveActivity::Asking => TransferState::Waiting,
            MoveActivity::Retiring => TransferState::Retiring,
            MoveActivity::HandingOver(_) => TransferState::HandingOver,
            MoveActivity::Deleting => TransferState::Deleting,
        };
        let StepProgress { peer, records, records_total, bytes, .. } = self.shown();
        // Any other reason is known only when the step has ended.
        let reason = self.is_waiting_for_space().then(|| NO_SPACE.into());
        Transfer { view: holdings.view(self.view().prefix), state, peer, records, records_total, bytes, reason }
    }
}
