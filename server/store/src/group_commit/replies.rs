//! Tracks the replies for the writes of one group commit. Every write that the writer has dequeued gets exactly one
//! reply, whatever happens to the writer. If the group is dropped, for example by a panic, the writes without an
//! outcome are reported as unknown.

use std::sync::Arc;

use dynamo::replica::{Minted, ReplicaReply};

use super::{
    completion::{Completion, CompletionQueue, Progress},
    queue::{Batch, Submission},
};
use crate::error;

/// The results for the writes of one group, numbered in the order of their arrival.
pub(crate) struct GroupReplies {
    owed: Vec<PendingReply>,
    queues: Vec<Arc<CompletionQueue>>,
}

struct PendingReply {
    queue: usize,
    /// `None` if no worker waits for the result, as for read repair.
    token: Option<u64>,
    minted: Option<Minted>,
    is_shown: bool,
    outcome: Option<ReplicaReply>,
}

impl GroupReplies {
    /// Splits batches into numbered operations and the results owed for them.
    pub(crate) fn new<O>(batches: Vec<Batch<O>>) -> (Self, Vec<(usize, O)>) {
        let writes = batches.iter().map(|batch| batch.submissions.len()).sum();
        let mut replies = Self { owed: Vec::with_capacity(writes), queues: Vec::new() };
        let mut operations = Vec::with_capacity(writes);
        for Batch { completions, submissions, .. } in batches {
            let known = replies.queues.iter().position(|queue| Arc::ptr_eq(queue, &completions));
            let queue = known.unwrap_or_else(|| {
                replies.queues.push(completions);
                replies.queues.len() - 1
            });
            for Submission { token, operation } in submissions {
                operations.push((replies.owed.len(), operation));
                replies.owed.push(PendingReply { queue, token, minted: None, is_shown: false, outcome: None });
            }
        }
        (replies, operations)
    }

    /// Records the version that a write has created, to be reported before the commit.
    pub(crate) fn mint(&mut self, number: usize, minted: &Minted) {
        let owed = &mut self.owed[number];
        if owed.token.is_some() && self.queues[owed.queue].takes_minted() {
            owed.minted = Some(minted.clone());
        }
    }

    /// Discards the created versions, because their transaction was aborted.
    pub(crate) fn forget_minted(&mut self) {
        self.owed.iter_mut().for_each(|owed| owed.minted = None);
    }

    /// Reports the created versions to the workers. A version that is created again after an abort is not reported
    /// again.
    pub(crate) fn show_minted(&mut self) {
        self.deliver(|owed| {
            let minted = owed.minted.take().filter(|_| !owed.is_shown)?;
            owed.is_shown = true;
            Some(Progress::Minted(minted))
        });
    }

    /// Whether any worker has received a version that this group created.
    pub(crate) fn has_shown(&self) -> bool {
        self.owed.iter().any(|owed| owed.is_shown)
    }

    /// Records the outcome of a write.
    pub(crate) fn end(&mut self, number: usize, outcome: ReplicaReply) {
        self.owed[number].outcome = Some(outcome);
    }

    /// Gives this outcome to every write that has none.
    pub(crate) fn end_rest(&mut self, outcome: &ReplicaReply) {
        for owed in self.owed.iter_mut().filter(|owed| owed.outcome.is_none()) {
            owed.outcome = Some(outcome.clone());
        }
    }

    /// Sends what `progress` returns to the workers, and wakes each at most once.
    fn deliver(&mut self, mut progress: impl FnMut(&mut PendingReply) -> Option<Progress>) {
        let mut lists: Vec<Vec<Completion>> = self.queues.iter().map(|_| Vec::new()).collect();
        let usual = self.owed.len() / self.queues.len().max(1);
        for owed in &mut self.owed {
            if let (Some(progress), Some(token)) = (progress(owed), owed.token) {
                let list = &mut lists[owed.queue];
                list.reserve(usual.saturating_sub(list.len()));
                list.push(Completion { token, progress });
            }
        }
        for (queue, list) in self.queues.iter().zip(lists) {
            if !list.is_empty() {
                queue.deliver(list);
            }
        }
    }
}

impl Drop for GroupReplies {
    fn drop(&mut self) {
        let unknown = || ReplicaReply::Failed(error::unknown("its writer exited"));
        self.deliver(|owed| Some(Progress::Finished(owed.outcome.take().unwrap_or_else(unknown))));
    }
}
