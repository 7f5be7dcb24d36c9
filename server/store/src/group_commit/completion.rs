//! Delivers the results of writes to a worker thread, through a mutex-protected list with one wake-up per group commit.
//! A worker is a single-threaded async runtime, and waking it for every write would cost more than the write.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use dynamo::{
    cpu_cache,
    replica::{Minted, ReplicaReply},
};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A notification to a worker about one of its writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The new version exists and may be sent to peers while it is being committed here. Nothing is durable yet. Comes
    /// at most once, before [`Progress::Finished`], and only for operations that create a version. If the commit fails,
    /// the write ends with an error, but peers may keep what they were sent. [`CompletionQueue::wait_for_commits`]
    /// suppresses this notification.
    Minted(Minted),
    /// The outcome. What it reports as stored is durable.
    Finished(ReplicaReply),
}

impl Progress {
    /// Prefetches the new record, which the writer's CPU has in its cache.
    pub fn prefetch(&self) {
        if let Self::Minted(minted) | Self::Finished(ReplicaReply::Minted(minted)) = self {
            cpu_cache::prefetch_shared(&minted.record);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The token that the worker submitted with the write.
    pub token: u64,
    pub progress: Progress,
}

/// Receives one worker's results. Its size is bounded by the worker's writes in flight, each of which has at most two
/// results.
#[derive(Debug, Default)]
pub struct CompletionQueue {
    arrived: Mutex<Vec<Completion>>,
    wake: Notify,
    /// True if the worker does not want to be notified of versions that are not durable yet.
    waits_for_commits: AtomicBool,
}

impl CompletionQueue {
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Sets whether the worker is notified only of durable versions. That suits a worker that does not replicate them,
    /// because each notification wakes it.
    pub fn wait_for_commits(&self, waits: bool) {
        self.waits_for_commits.store(waits, Ordering::Relaxed);
    }

    pub(crate) fn takes_minted(&self) -> bool {
        !self.waits_for_commits.load(Ordering::Relaxed)
    }

    /// Waits until results may have arrived. To be followed by [`CompletionQueue::drain`]; only one task may wait.
    pub async fn arrived(&self) {
        self.wake.notified().await;
    }

    /// Moves the results to the end of `into`, oldest first.
    pub fn drain(&self, into: &mut Vec<Completion>) {
        append(into, &mut self.arrived.lock());
    }

    /// Adds results and wakes the worker once.
    pub(crate) fn deliver(&self, mut completions: Vec<Completion>) {
        append(&mut self.arrived.lock(), &mut completions);
        self.wake.notify_one();
    }
}

/// Moves results to the end of a list. As a rule that is empty, and none of them is copied.
fn append(list: &mut Vec<Completion>, more: &mut Vec<Completion>) {
    if list.is_empty() { std::mem::swap(list, more) } else { list.append(more) }
}
