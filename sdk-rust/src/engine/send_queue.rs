//! The per-node queues in which operations are batched into RPCs (`docs/design/clients.md`, "Reads and writes travel
//! separately").
//!
//! A node replies to a batch only as a whole. So each kind of traffic, such as reads or writes, has its own queue and
//! its own limit on RPCs in flight. The queues are not ordered relative to each other: [`super::order`] holds an
//! operation back until earlier ones on its key have completed.

use std::{
    collections::VecDeque,
    ops::{Index, IndexMut},
    time::{Duration, Instant},
};

use super::{
    Engine,
    overload::Window,
    refill::Refill,
    table::{Entry, OperationTicket},
};
use crate::routing::Kind;

/// The maximum time that reads wait for a fuller batch while earlier calls are in flight, so that a slow batch does not
/// hold up others.
const GATHER_READS_MAX: Duration = Duration::from_millis(1);

/// Like `GATHER_READS_MAX`, for writes, which would wait for the flushes of the earlier calls anyway.
const GATHER_WRITES_MAX: Duration = Duration::from_millis(5);

/// Maximum number of calls in flight per connection, if the node accepts as many. Each queue's share is large enough
/// that slow batches do not block fast ones.
const CALLS_MAX: u32 = 256;

/// A class of operations that may share a batch, because the node has to wait for the same things to answer them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    Reads,
    /// Atomic and strong reads, which wait for a flush if their key's owners disagree.
    AtomicReads,
    Writes,
    /// Reads that may wait for another region.
    RemoteReads,
    /// Writes that may wait for another region, and commits, which may wait for other transactions.
    RemoteWrites,
}

/// The send queues for one node, one for each kind of traffic.
pub(super) struct SendQueues([SendQueue; Traffic::ALL.len()]);

pub(super) struct SendQueue {
    pub(super) gathered: VecDeque<OperationTicket>,
    pub(super) gathered_bytes: usize,
    /// The number of this queue's calls in flight, and the bytes of large operations in them.
    pub(super) calls: u32,
    pub(super) large_bytes: usize,
    /// The congestion window. Calls that wait for another region do not count toward it, because their duration does
    /// not reflect the node's load.
    pub(super) window: Window,
    pub(super) last_sent: Instant,
    /// Whether the newest call has ended. Any call that is still in flight is then slow for a reason of its own.
    pub(super) has_newest_ended: bool,
    pub(super) refill: Refill,
    /// When a call from this queue was last answered, or the connection opened.
    pub(super) last_answered: Instant,
}

impl Traffic {
    /// All kinds of traffic, in the order in which they are sent.
    pub(super) const ALL: [Self; 5] =
        [Self::Reads, Self::AtomicReads, Self::Writes, Self::RemoteReads, Self::RemoteWrites];

    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Reads | Self::AtomicReads | Self::RemoteReads => Kind::Read,
            Self::Writes | Self::RemoteWrites => Kind::Write,
        }
    }

    pub(super) fn is_remote(self) -> bool {
        matches!(self, Self::RemoteReads | Self::RemoteWrites)
    }

    /// This queue's share of the calls that a node accepts. The shares add up to one, so no queue starves another.
    pub(super) fn calls_max(self, accepted: u32) -> u32 {
        accepted.min(CALLS_MAX).div_ceil(if self.is_remote() { 8 } else { 4 })
    }

    /// How long after a call the next one waits for a fuller batch.
    pub(super) fn gather_max(self) -> Duration {
        match self {
            Self::Reads | Self::AtomicReads => GATHER_READS_MAX,
            Self::Writes => GATHER_WRITES_MAX,
            Self::RemoteReads | Self::RemoteWrites => Duration::ZERO,
        }
    }
}

impl SendQueue {
    /// Whether a call may leave however few operations it has. With two in flight, the node works on one while the
    /// client handles the other's replies.
    pub(super) fn has_free_call(&self) -> bool {
        self.calls < 2
    }

    /// The same for writes to a nearby node, which has this many of the client's `reads`. Each call costs flushes, so
    /// the next batch gains more by waiting for the last.
    pub(super) fn has_free_write_call(&self, now: Instant, reads: usize) -> bool {
        let follows_batch = self.calls > 0 && self.window.used > 1 && self.large_bytes == 0 && !self.has_newest_ended;
        self.has_free_call() && !follows_batch && !self.refill.awaits_more(now, self.gathered.len(), reads)
    }
}

impl SendQueues {
    pub(super) fn new(now: Instant) -> Self {
        Self(Traffic::ALL.map(|_| SendQueue {
            gathered: VecDeque::new(),
            gathered_bytes: 0,
            calls: 0,
            large_bytes: 0,
            window: Window::new(now),
            last_sent: now,
            has_newest_ended: false,
            refill: Refill::none(now),
            last_answered: now,
        }))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &SendQueue> {
        self.0.iter()
    }

    pub(super) fn has_calls(&self) -> bool {
        self.iter().any(|queue| queue.calls > 0)
    }

    /// Whether a call is in flight that waits for no other region.
    pub(super) fn has_local_calls(&self) -> bool {
        Traffic::ALL.into_iter().any(|traffic| !traffic.is_remote() && self[traffic].calls > 0)
    }

    /// The bytes of all large operations in flight, which share the connection's throughput.
    pub(super) fn large_bytes(&self) -> usize {
        self.iter().map(|queue| queue.large_bytes).sum()
    }

    /// Resets the queues when the connection opens or closes.
    pub(super) fn reset(&mut self, now: Instant) {
        for queue in &mut self.0 {
            (queue.calls, queue.large_bytes, queue.last_answered) = (0, 0, now);
        }
    }

    pub(super) fn take_gathered(&mut self) -> Vec<OperationTicket> {
        let take = |queue: &mut SendQueue| {
            queue.gathered_bytes = 0;
            std::mem::take(&mut queue.gathered)
        };
        self.0.iter_mut().flat_map(take).collect()
    }
}

impl Index<Traffic> for SendQueues {
    type Output = SendQueue;

    fn index(&self, traffic: Traffic) -> &SendQueue {
        &self.0[traffic as usize]
    }
}

impl IndexMut<Traffic> for SendQueues {
    fn index_mut(&mut self, traffic: Traffic) -> &mut SendQueue {
        &mut self.0[traffic as usize]
    }
}

impl Engine {
    pub(super) fn traffic(&self, entry: &Entry) -> Traffic {
        let operation = &entry.submission.operation;
        match (entry.kind, self.is_remote(entry)) {
            (Kind::Read, false) if operation.consistency.is_atomic() || self.is_strong(operation) => {
                Traffic::AtomicReads
            }
            (Kind::Read, false) => Traffic::Reads,
            (Kind::Read, true) => Traffic::RemoteReads,
            (Kind::Write, false) => Traffic::Writes,
            (Kind::Write, true) => Traffic::RemoteWrites,
        }
    }
}
