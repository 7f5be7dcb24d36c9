//! A memory budget: a limit on the total size of the received messages that many connections hold at once.
//!
//! It is not a rate limit. A message counts against the budget until it is dropped.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Messages up to this size are not charged: a connection holds at most one per call in flight, and the accounting
/// would cost more than it saves.
const FREE_BYTES: usize = 1024;

/// A memory limit that received messages share. Clones refer to the same budget, and may be used from several threads.
///
/// When it is exhausted, connections stop reading and wait in FIFO order, so TCP applies backpressure to their peers.
/// Use separate budgets for unauthenticated peers, clients, requests from other nodes, and replies to outgoing calls:
/// with a shared one, clients could starve the replies that their own calls are waiting for.
#[derive(Clone, Debug)]
pub struct Budget {
    bytes: Arc<Semaphore>,
    capacity_bytes: usize,
}

/// Holds a part of a [`Budget`] until it is dropped.
pub(crate) type Permit = OwnedSemaphorePermit;

impl Budget {
    /// A budget of `bytes` bytes.
    pub fn new(bytes: usize) -> Self {
        // A single claim is a u32, and the semaphore has a limit of its own.
        let capacity_bytes = bytes.min(u32::MAX as usize).min(Semaphore::MAX_PERMITS);
        Self { bytes: Arc::new(Semaphore::new(capacity_bytes)), capacity_bytes }
    }

    pub fn used(&self) -> usize {
        self.capacity_bytes - self.bytes.available_permits()
    }

    /// Always true while a claim waits, because the first in the queue takes all free bytes.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.bytes.available_permits() == 0
    }

    /// A claim for a message of `bytes`, or `None` if it has to wait. `Some(None)` means that the message is too small
    /// to be charged.
    pub(crate) fn try_claim(&self, bytes: usize) -> Option<Option<Permit>> {
        if bytes <= FREE_BYTES {
            return Some(None);
        }
        let claim = self.clamp(bytes);
        Arc::clone(&self.bytes).try_acquire_many_owned(claim).ok().map(Some)
    }

    /// Waits in the budget's queue for a claim.
    pub(crate) async fn claim(self, bytes: usize) -> Option<Permit> {
        let claim = self.clamp(bytes);
        // The semaphore is never closed; if it were, not charging the message would be safe.
        self.bytes.acquire_many_owned(claim).await.ok()
    }

    /// Caps a claim at the budget's capacity, so that a larger frame can pass alone instead of waiting forever.
    fn clamp(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.capacity_bytes)).unwrap_or(u32::MAX)
    }
}
