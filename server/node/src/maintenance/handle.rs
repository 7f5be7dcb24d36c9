//! The non-blocking interface through which a node's other threads send requests to the maintenance (background repair)
//! thread. Requests are deduplicated, so the queue does not grow with the number of reads of a corrupt key.

use std::{collections::BTreeSet, mem, sync::Arc};

use dynamo::{
    ident::StoreKey,
    layout::NodeIndex,
    maintenance::{MaintenanceStatus, RateLimiter, RepairProgress, Transfer, TransferTotals, UNREADABLE_MAX},
    tick::Tick,
};
use parking_lot::Mutex;
use schema::convert::RepairRun;
use tokio::sync::{Notify, oneshot};

use super::scrub::ScrubStatus;

/// Peers, each with the time up to which this node needs its writes.
type Behind = Vec<(NodeIndex, Tick)>;

#[derive(Debug, Default)]
pub struct MaintenanceHandle {
    /// The rate limiter for background work. Workers also charge peers' repair requests to it.
    pub(crate) limiter: Arc<RateLimiter>,
    inbox: Mutex<Inbox>,
    wake: Notify,
    seen: Mutex<StatusSnapshot>,
    /// Partitions that are being synced or rebuilt, so that records may have been read but not yet written.
    at_work: Mutex<BTreeSet<u32>>,
    /// Partitions that move to or from this node.
    transfers: Mutex<(TransferTotals, Vec<Transfer>)>,
}

/// Requests that the maintenance thread has not received yet.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// Damaged records.
    pub(super) corrupt: BTreeSet<StoreKey>,
    /// Tasks that an operator requested.
    pub(super) run: RepairRun,
    /// True if an operator has accepted the loss of data that exists only in corrupt records.
    pub(super) accepts_loss: bool,
    /// Partitions to sync with all their owners.
    pub(super) partitions: BTreeSet<u32>,
    /// Notified when the work in progress has finished. Only the latest audit waits for this.
    pub(super) drained: Option<oneshot::Sender<()>>,
    /// Requests to catch up with peers; at most one per worker.
    pub(super) behind: Vec<(Behind, oneshot::Sender<Behind>)>,
}

/// The latest status of maintenance.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StatusSnapshot {
    pub(super) status: MaintenanceStatus,
    pub(super) scrub: ScrubStatus,
    pub(super) traffic: Traffic,
    pub(super) progress: RepairProgress,
    /// How far throttling has reduced the speed, in thousandths of full speed.
    pub(super) slowdown_permille: u32,
}

/// The traffic of the maintenance connections since the start, both ways.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Calls about Merkle trees.
    pub tree_calls: u64,
    pub tree_bytes: u64,
    /// Calls that read or wrote records.
    pub object_calls: u64,
    pub object_bytes: u64,
}

impl MaintenanceHandle {
    /// Reports a damaged record of this node, which is rebuilt from the other replicas.
    pub fn corrupt(&self, store_key: StoreKey) {
        let is_new = {
            let mut inbox = self.inbox.lock();
            // A scrub finds again what exceeds the limit.
            inbox.corrupt.len() < UNREADABLE_MAX && inbox.corrupt.insert(store_key)
        };
        if is_new {
            self.wake.notify_one();
        }
    }

    /// Starts tasks now that would otherwise run later.
    pub fn run(&self, run: RepairRun) {
        {
            let wanted = &mut self.inbox.lock().run;
            wanted.exchange |= run.exchange;
            wanted.hints |= run.hints;
            wanted.scrub |= run.scrub;
        }
        self.wake.notify_one();
    }

    /// Accepts the loss of data that only the currently damaged records have.
    pub fn accept_loss(&self) {
        self.inbox.lock().accepts_loss = true;
        self.wake.notify_one();
    }

    /// Syncs partitions with their other owners now.
    pub fn sync_partitions(&self, partitions: &[u32]) {
        self.inbox.lock().partitions.extend(partitions);
        self.wake.notify_one();
    }

    /// Completes when the tasks that are running have ended, and their calls have left the queues.
    pub fn drain(&self) -> oneshot::Receiver<()> {
        let (done, drained) = oneshot::channel();
        self.inbox.lock().drained = Some(done);
        self.wake.notify_one();
        drained
    }

    /// Syncs with these peers, and replies at once with those that need no more syncs.
    pub fn catch_up(&self, behind: Behind) -> oneshot::Receiver<Behind> {
        let (reply, synced) = oneshot::channel();
        self.inbox.lock().behind.push((behind, reply));
        self.wake.notify_one();
        synced
    }

    /// The traffic of the maintenance connections.
    pub fn traffic(&self) -> Traffic {
        self.seen().traffic
    }

    pub fn progress(&self) -> RepairProgress {
        self.seen().progress
    }

    /// Whether a sync or a rebuild of this partition is running.
    pub fn works_on(&self, partition: u32) -> bool {
        self.at_work.lock().contains(&partition)
    }

    /// Sets the partitions that are being synced or rebuilt.
    pub(super) fn set_at_work(&self, partitions: BTreeSet<u32>) {
        *self.at_work.lock() = partitions;
    }

    /// The moving partitions of this node: totals, and those that are being worked on.
    pub fn transfers(&self) -> (TransferTotals, Vec<Transfer>) {
        self.transfers.lock().clone()
    }

    pub(super) fn set_transfers(&self, totals: TransferTotals, transfers: Vec<Transfer>) {
        *self.transfers.lock() = (totals, transfers);
    }

    /// Waits for a request.
    pub(super) async fn notified(&self) {
        self.wake.notified().await;
    }

    /// Takes the requests.
    pub(super) fn take(&self) -> Inbox {
        mem::take(&mut *self.inbox.lock())
    }

    pub(super) fn seen(&self) -> StatusSnapshot {
        *self.seen.lock()
    }

    /// Updates the status.
    pub(super) fn show(&self, change: impl FnOnce(&mut StatusSnapshot)) {
        change(&mut self.seen.lock());
    }
}

#[cfg(test)]
mod tests {
    use dynamo::ident::StoreKey;
    use schema::convert::RepairRun;

    use super::MaintenanceHandle;

    #[test]
    fn what_is_told_a_thousand_times_is_kept_once_and_taken_once() {
        let handle = MaintenanceHandle::default();
        for _ in 0..1_000 {
            handle.corrupt(StoreKey([7; 32]));
        }
        handle.run(RepairRun { scrub: true, ..RepairRun::default() });
        handle.run(RepairRun { hints: true, ..RepairRun::default() });
        let inbox = handle.take();
        assert_eq!(inbox.corrupt.len(), 1);
        assert_eq!(inbox.run, RepairRun { hints: true, scrub: true, ..RepairRun::default() });
        assert!(handle.take().corrupt.is_empty());
    }
}
