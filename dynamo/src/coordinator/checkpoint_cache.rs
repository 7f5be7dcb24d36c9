//! A cache of the latest checkpoints of busy counters, sets and maps. Such a value remembers past write attempts in
//! order to deduplicate retries. A *checkpoint* is a version vector that all owners have confirmed, and it allows the
//! attempts that it covers to be discarded ([`crate::crdt::retention`]). The acknowledgments of one update provide the
//! checkpoint for the next. After a cache miss, the value merely keeps more attempts.
//!
//! A checkpoint covers only the owners. Fallbacks and former owners may hold an attempt for as long as their handoff
//! takes, so they are polled first. A checkpoint counts only if its update began after all of them reported that they
//! had no data for the key.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{
    call::{CallId, SLOTS_MAX},
    effects::PeerCallResult,
};
use crate::{
    crdt::retention::Checkpoint,
    ident::{NodeId, StoreKey},
    layout::{NodeIndex, View},
    reap::Clearances,
    replica::{self, ReplicaReply},
    tick::Tick,
};

/// The maximum number of cached keys, which take a few megabytes.
const CHECKPOINTS_MAX: usize = 8_192;

/// The maximum number of nodes to poll, summed over all entries. It matters only in a large ring in which any node may
/// hold hints for any partition.
const HOLDERS_MAX: usize = 1 << 19;

/// The slot number used in the call IDs of polls. An operation may use the same slot, but never with the same serial
/// number.
pub(super) const POLL_SLOT: usize = SLOTS_MAX - 1;

/// A poll that is still missing a response after this long is replaced.
const POLL_TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    pub(super) entries: BTreeMap<StoreKey, Entry>,
    /// The unanswered calls of polls.
    pub(super) calls: BTreeMap<CallId, StoreKey>,
    /// Nodes that have handed off all their data, although the layout still lists them.
    pub(super) departed: Vec<NodeId>,
    /// The data that each node may hold according to past audits, with the [`custody_term`](crate::reap::custody_term) under which that is valid,
    /// if the ring has one.
    pub(super) clearances: Option<(u64, Clearances)>,
}

#[derive(Debug)]
pub(super) struct Entry {
    /// The latest checkpoint, and the start of the poll that preceded it if the key has fallbacks or former owners.
    pub(super) confirmed: Option<(Checkpoint, Option<Tick>)>,
    pub(super) holders: Vec<Holder>,
    pub(super) poll: Option<Poll>,
    pub(super) updates_since_poll: usize,
}

/// A node that may have an update of a key which no owner has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    Fallback(NodeIndex),
    FormerOwner(NodeIndex),
}

#[derive(Debug)]
pub(super) struct Poll {
    pub(super) begun: Tick,
    pub(super) view: View,
    pub(super) awaited: Vec<CallId>,
    /// Whether a polled node has data for the key, or failed to answer that question.
    pub(super) is_held: bool,
    pub(super) last_answer: Tick,
}

impl Checkpoints {
    /// Empties the cache, because the fallbacks and former owners of every key may have changed.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.calls.clear();
    }

    /// Takes the answer if the call belongs to a poll.
    pub(super) fn on_answer(&mut self, now: Tick, call: CallId, result: &PeerCallResult) -> bool {
        let key = (call.calls().slot() == POLL_SLOT).then(|| self.calls.remove(&call)).flatten();
        let Some(poll) = key.and_then(|key| self.entries.get_mut(&key)?.poll.as_mut()) else { return false };
        poll.awaited.retain(|awaited| *awaited != call);
        poll.is_held |= !poll.shows_nothing(result);
        poll.last_answer = now;
        true
    }

    pub(super) fn insert(&mut self, key: StoreKey, entry: Entry) {
        if self.entries.len() >= CHECKPOINTS_MAX.min(HOLDERS_MAX / entry.holders.len().max(1)) {
            // Store keys are hashes, so the next one is a random victim.
            let victim = self.entries.range(key..).chain(&self.entries).next().map(|(key, _)| *key);
            let poll = victim.and_then(|victim| self.entries.remove(&victim)?.poll);
            self.abandon(poll);
        }
        self.entries.insert(key, entry);
    }

    pub(super) fn abandon(&mut self, poll: Option<Poll>) {
        for call in poll.iter().flat_map(|poll| &poll.awaited) {
            self.calls.remove(call);
        }
    }
}

impl Entry {
    /// Polls cost at most one read per update, and there are at most two in a client's time to retry.
    pub(super) fn is_poll_due(&self, now: Tick, window_ms: u64) -> bool {
        let is_over = |poll: &Poll| {
            now.since(poll.begun) >= if poll.awaited.is_empty() { window_ms / 2 } else { POLL_TIMEOUT_MS }
        };
        self.updates_since_poll >= self.holders.len() && self.poll.as_ref().is_none_or(is_over)
    }
}

impl Holder {
    pub(super) fn node(self) -> NodeIndex {
        let (Self::Fallback(node) | Self::FormerOwner(node)) = self;
        node
    }
}

impl Poll {
    fn shows_nothing(&self, result: &PeerCallResult) -> bool {
        match result {
            PeerCallResult::Answered(ReplicaReply::Absent) => true,
            // A replica refuses a current view only after it has handed the partition over.
            PeerCallResult::Answered(ReplicaReply::Stale(view)) => {
                view.bits == self.view.bits && self.view.covers(view)
            }
            PeerCallResult::Answered(ReplicaReply::Failed(failure)) => replica::is_unknown_partition(failure),
            PeerCallResult::Answered(_) | PeerCallResult::NotSent | PeerCallResult::Unanswered => false,
        }
    }

    /// Whether the owners had everything from the fallbacks and former owners by this time.
    pub(super) fn was_clear_at(&self, time: Tick) -> bool {
        self.awaited.is_empty() && self.last_answer < time && !self.is_held
    }
}
