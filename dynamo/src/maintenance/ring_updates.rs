//! Updates the maintenance scheduler when the ring changes, when this node's partition metadata changes, or when a peer
//! reports newer owners for a partition. These events trigger the steps of a partition's move. This module also reports
//! the progress of all moves.

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};
use core::mem;

use super::{
    MaintenanceScheduler, TRANSFERS_LISTED_MAX, Transfer, TransferTotals,
    task::{RunningTask, Task},
};
use crate::{
    layout::{NodeIndex, View},
    local_partitions::LocalPartitions,
    peer::{MoveAnswer, PartitionStatus, TreeAnswer},
    rebalance::{RebalanceStep, next_step},
    replica::ReplicaReply,
    ring::Ring,
    round::RoundAnswer,
    tick::Tick,
};

impl MaintenanceScheduler {
    /// The partitions that move to or from this node: those with a running task first, at most
    /// [`TRANSFERS_LISTED_MAX`].
    pub fn transfers(&self) -> Vec<Transfer> {
        let at_work = self.work.values().filter_map(|work| match &work.task {
            Task::Move(step) => Some(step.transfer(&self.holdings)),
            _ => None,
        });
        at_work.chain(self.moves.waiting(&self.holdings, &self.sync_peers)).take(TRANSFERS_LISTED_MAX).collect()
    }

    pub fn transfer_totals(&self) -> TransferTotals {
        let mut totals = self.moves.totals(self.now, &self.holdings, self.backlog.has_hints());
        let is_waiting = |work: &RunningTask| matches!(&work.task, Task::Move(step) if step.is_waiting_for_space());
        totals.waits_for_space |= self.work.values().any(is_waiting);
        totals
    }

    /// Partitions here of which more than one configuration may be active, or that are to be handed over.
    pub fn unstable_partitions(&self) -> u32 {
        self.transfer_totals().unstable
    }

    pub(super) fn follow(&mut self, now: Tick, me: Option<NodeIndex>, ring: Arc<Ring>, rows: Vec<PartitionStatus>) {
        let are_renumbered = ring.newest().partition_bits != self.holdings.layout().partition_bits;
        let holdings = LocalPartitions::new(me, ring, rows);
        self.abandon(now, &holdings, are_renumbered);
        self.holdings = holdings;
        self.sync_peers.follow(&self.holdings, are_renumbered);
        self.schedule.follow(&self.holdings, now);
        self.moves.follow(&self.holdings, now);
    }

    /// Cancels the tasks that a ring change has made obsolete: those for renumbered partitions, and steps toward a view
    /// that is no longer the target. The remaining work restarts under the new ring.
    fn abandon(&mut self, now: Tick, holdings: &LocalPartitions, are_renumbered: bool) {
        let is_over = |work: &RunningTask| match &work.task {
            Task::Exchange(_) | Task::Rebuild(_) | Task::Learn { .. } => are_renumbered,
            Task::Move(moved) => {
                are_renumbered || target(&next_step(holdings, moved.view().prefix)) != Some(*moved.view())
            }
            Task::Survey | Task::Handoff(_) | Task::FetchLayout { .. } => false,
        };
        let (over, kept): (BTreeMap<u64, RunningTask>, _) =
            mem::take(&mut self.work).into_iter().partition(|(_, work)| is_over(work));
        self.work = kept;
        self.rounds.retain(|_, number| self.work.contains_key(number));
        self.ready.retain(|number| self.work.contains_key(number));
        for work in over.into_values() {
            match work.task {
                Task::Exchange(_) => self.exchange.finish(now, 1),
                Task::Rebuild(rebuild) => self.backlog.rebuild_failed(now, *rebuild.store_key(), &self.config),
                Task::Move(step) => self.moves.abandoned(&step),
                Task::Survey | Task::Handoff(_) | Task::Learn { .. } | Task::FetchLayout { .. } => {}
            }
        }
    }

    pub(super) fn note_view(&mut self, now: Tick, view: View) {
        if self.holdings.note_view(view) {
            self.changed(now, view.prefix);
        }
    }

    /// Records the views reported in answers, both of local rows and of peers.
    pub(super) fn learn(&mut self, now: Tick, answers: &[RoundAnswer]) {
        for answer in answers {
            match answer {
                RoundAnswer::Written(ReplicaReply::Moved { status, .. }) => {
                    let is_new = self.holdings.note(*status);
                    if is_new {
                        self.changed(now, status.view.prefix);
                    }
                }
                RoundAnswer::Written(ReplicaReply::Stale(view)) => self.note_view(now, *view),
                RoundAnswer::Peer(ReplicaReply::Stale(view))
                | RoundAnswer::Tree(TreeAnswer::Stale(view))
                | RoundAnswer::Move(MoveAnswer::Status(PartitionStatus { view, .. })) => self.observe_view(now, *view),
                _ => {}
            }
        }
    }

    /// A peer reported this view of a partition. If it is newer than the row here, the row adopts it: it was confirmed
    /// before the first node stored it. If a newer layout is needed to understand it, that is fetched first.
    fn observe_view(&mut self, now: Tick, view: View) {
        let ring = self.holdings.ring();
        let is_beyond = view.hi > ring.epoch() || view.bits > ring.newest().partition_bits;
        if is_beyond {
            if self.wants_again_at <= now {
                self.wants_again_at = now.after(self.config.retry_min_ms);
                let epoch = ring.epoch() + 1;
                self.begin(Task::FetchLayout { epoch, is_asked: false });
            }
            return;
        }
        let is_learning = |work: &RunningTask| matches!(&work.task, Task::Learn { view: other, .. } if other.covers(&view) && other.prefix == view.prefix);
        if self.holdings.observe_peer_view(view) && !self.work.values().any(is_learning) {
            self.begin(Task::Learn { view, is_asked: false });
        }
    }

    fn changed(&mut self, now: Tick, partition: u32) {
        self.sync_peers.follow_partition(&self.holdings, partition);
        self.moves.reschedule(&self.holdings, partition, now);
    }
}

/// The view that a step is to bring about.
fn target(step: &RebalanceStep) -> Option<View> {
    match step {
        RebalanceStep::Copy(active)
        | RebalanceStep::Fill(active)
        | RebalanceStep::Retire(active)
        | RebalanceStep::HandOver(active) => Some(active.view),
        RebalanceStep::Nothing | RebalanceStep::FetchLayout { .. } | RebalanceStep::RecreateRow => None,
    }
}
