//! A cache of the latest checkpoints of busy counters, sets and maps. Such a value remembers past write attempts in
//! order to deduplicate retries. A *checkpoint* is a version vector that all owners have confirmed, and it allows the
//! attempts that it covers to be discarded ([`crate::crdt::retention`]). The acknowledgments of one update provide the
//! checkpoint for the next. After a cache miss, the value merely keeps more attempts.
//!
//! A checkpoint covers only the owners. Fallbacks and former owners may hold an attempt for as long as their handoff
//! takes, so they are polled first. A checkpoint counts only if its update began after all of them reported that they
//! had no data for the key.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use crate::{
    bug::{self, Bug},
    coordinator::{
        Coordinator, Effect, PeerCallResult,
        call::{Ask, CallId, SLOTS_MAX},
        context::{OperationState, Shared},
    },
    crdt::retention::{Checkpoint, IDEMPOTENT_SEQUENCE, Retention},
    departures::Departures,
    ident::{Id, NodeId, OpId, StoreKey},
    layout::{Layout, MemberState, NodeIndex, View},
    quorum::ReplicaIndex,
    reap::{Clearances, custody_term},
    replica::{self, ReplicaAction, ReplicaReply, ReplicaRequest},
    settings::Settings,
    tick::Tick,
};

/// The maximum number of cached keys, which take a few megabytes.
const CHECKPOINTS_MAX: usize = 8_192;

/// The maximum number of nodes to poll, summed over all entries. It matters only in a large ring in which any node may
/// hold hints for any partition.
const HOLDERS_MAX: usize = 1 << 19;

/// The slot number used in the call IDs of polls. An operation may use the same slot, but never with the same serial
/// number.
const POLL_SLOT: usize = SLOTS_MAX - 1;

/// A poll that is still missing a response after this long is replaced.
const POLL_TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(in crate::coordinator) struct Checkpoints {
    entries: BTreeMap<StoreKey, Entry>,
    /// The unanswered calls of polls.
    calls: BTreeMap<CallId, StoreKey>,
    /// Nodes that have handed off all their data, although the layout still lists them.
    departed: Vec<NodeId>,
    /// The data that each node may hold according to past audits, with the [`custody_term`] under which that is valid,
    /// if the ring has one.
    clearances: Option<(u64, Clearances)>,
}

#[derive(Debug)]
struct Entry {
    /// The latest checkpoint, and the start of the poll that preceded it if the key has fallbacks or former owners.
    confirmed: Option<(Checkpoint, Option<Tick>)>,
    holders: Vec<Holder>,
    poll: Option<Poll>,
    updates_since_poll: usize,
}

/// A node that may have an update of a key which no owner has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Fallback(NodeIndex),
    FormerOwner(NodeIndex),
}

#[derive(Debug)]
struct Poll {
    begun: Tick,
    view: View,
    awaited: Vec<CallId>,
    /// Whether a polled node has data for the key, or failed to answer that question.
    is_held: bool,
    last_answer: Tick,
}

impl Coordinator {
    /// Updates the set of departed nodes. The driver must call this regularly: until it does, a node that has left and
    /// been stopped prevents CRDT states from discarding their history.
    pub fn set_departures(&mut self, departures: &Departures) {
        let (checkpoints, departed) = (&mut self.shared.checkpoints, || departures.iter().map(|(node, _)| node));
        if !departed().eq(checkpoints.departed.iter().copied()) {
            checkpoints.departed = departed().collect();
            checkpoints.clear();
        }
    }

    /// To be called regularly. The settings record what a node that was down may still hold from forgotten layouts.
    pub fn set_clearances(&mut self, settings: &Settings) {
        let term = custody_term(self.shared.layout(), settings, self.shared.role);
        let clearances = term.map(|term| (term, Clearances::of(settings).unwrap_or_default()));
        if clearances != self.shared.checkpoints.clearances {
            self.shared.checkpoints.clearances = clearances;
            self.shared.checkpoints.clear();
        }
    }
}

impl Checkpoints {
    /// Empties the cache, because the fallbacks and former owners of every key may have changed.
    pub(in crate::coordinator) fn clear(&mut self) {
        self.entries.clear();
        self.calls.clear();
    }

    /// Takes the answer if the call belongs to a poll.
    pub(in crate::coordinator) fn on_answer(&mut self, now: Tick, call: CallId, result: &PeerCallResult) -> bool {
        let key = (call.calls().slot() == POLL_SLOT).then(|| self.calls.remove(&call)).flatten();
        let Some(poll) = key.and_then(|key| self.entries.get_mut(&key)?.poll.as_mut()) else { return false };
        poll.awaited.retain(|awaited| *awaited != call);
        poll.is_held |= !poll.shows_nothing(result);
        poll.last_answer = now;
        true
    }

    fn insert(&mut self, key: StoreKey, entry: Entry) {
        if self.entries.len() >= CHECKPOINTS_MAX.min(HOLDERS_MAX / entry.holders.len().max(1)) {
            // Store keys are hashes, so the next one is a random victim.
            let victim = self.entries.range(key..).chain(&self.entries).next().map(|(key, _)| *key);
            let poll = victim.and_then(|victim| self.entries.remove(&victim)?.poll);
            self.abandon(poll);
        }
        self.entries.insert(key, entry);
    }

    fn abandon(&mut self, poll: Option<Poll>) {
        for call in poll.iter().flat_map(|poll| &poll.awaited) {
            self.calls.remove(call);
        }
    }
}

impl Entry {
    /// Polls cost at most one read per update, and there are at most two in a client's time to retry.
    fn is_poll_due(&self, now: Tick, window_ms: u64) -> bool {
        let is_over = |poll: &Poll| {
            now.since(poll.begun) >= if poll.awaited.is_empty() { window_ms / 2 } else { POLL_TIMEOUT_MS }
        };
        self.updates_since_poll >= self.holders.len() && self.poll.as_ref().is_none_or(is_over)
    }
}

impl Holder {
    fn node(self) -> NodeIndex {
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
    fn was_clear_at(&self, time: Tick) -> bool {
        self.awaited.is_empty()
            && self.last_answer < time
            && (!self.is_held || bug::is_on(Bug::CheckpointIgnoresHandoff))
    }
}

impl Shared {
    pub(in crate::coordinator) fn retention(&self, state: &OperationState, op_id: OpId, is_retry: bool) -> Retention {
        let attempt = state.attempt;
        // Clients up to 0.3.0 use that sequence too. Their retries have no limit, or a write fence without a start.
        let is_from_old_client = !attempt.has_limit() || attempt.is_retry() && attempt.since == 0;
        let key = state.operation.action.idempotency_key();
        let has_idempotency_key =
            key.is_some() || is_retry && op_id.sequence == IDEMPOTENT_SEQUENCE && !is_from_old_client;
        // Retries come in bursts. If one raised the watermark, the others might be refused.
        let may_forget = (!is_retry || has_idempotency_key) && !state.route.is_fallback() && !self.suspects_region;
        let is_reachable = |entry: &&Entry| !entry.holders.iter().any(|holder| self.is_unreachable(holder.node()));
        let entry = self.checkpoints.entries.get(&state.operation.address.store_key).filter(is_reachable);
        let (checkpoint, polled) = entry.filter(|_| may_forget).and_then(|entry| entry.confirmed.clone()).unzip();
        Retention {
            bounds: self.config.update_bounds,
            checkpoint,
            poll_age_ms: polled.flatten().map_or(0, |polled| self.now.since(polled)),
            region: self.role.is_linked.then(|| self.config.ring.newest().cluster as u64),
            since: attempt.since,
            has_idempotency_key,
            key,
        }
    }

    /// The owners that an update was sent to have all stored it, and none has a concurrent version.
    pub(in crate::coordinator) fn confirm_checkpoint(&mut self, state: &OperationState, checkpoint: Checkpoint) {
        let (route, key) = (&state.route, state.operation.address.store_key);
        if route.view.lo < route.view.hi || route.is_fallback() || route.epoch != self.config.ring.epoch() {
            return;
        }
        let mut entry = self.checkpoints.entries.remove(&key).unwrap_or_else(|| Entry {
            confirmed: None,
            holders: self.holders(&key.id()),
            poll: None,
            updates_since_poll: 0,
        });
        if entry.holders.is_empty() {
            entry.confirmed = Some((checkpoint, None));
        } else {
            if let Some(poll) = entry.poll.as_ref().filter(|poll| poll.was_clear_at(state.begun)) {
                entry.confirmed = Some((checkpoint, Some(poll.begun)));
            }
            entry.updates_since_poll += 1;
            if entry.is_poll_due(self.now, self.config.update_bounds.window_ms) {
                let poll = self.poll(&entry.holders, key, route.view);
                self.checkpoints.abandon(entry.poll.replace(poll));
                entry.updates_since_poll = 0;
            }
        }
        self.checkpoints.insert(key, entry);
    }

    /// The custodians of a key under all known layouts, and the nodes that no audit has cleared of its partition, unless
    /// they have left the ring or have always been owners.
    fn holders(&self, id: &Id) -> Vec<Holder> {
        let (ring, newest) = (&self.config.ring, self.layout());
        let owns = |layout: &Layout, node| layout.owners(layout.partition(id)).any(|owner| owner == node);
        let mut custodians = BTreeSet::new();
        for layout in ring.layouts().rev() {
            match self.config.custody.custodians(layout, layout.partition(id)) {
                Some(some) => custodians.extend(some),
                None => custodians.extend((0..).map(NodeIndex).take(layout.members.len())),
            }
            if custodians.len() >= newest.members.len() {
                break;
            }
        }
        if let Some((term, clearances)) = &self.checkpoints.clearances {
            let nodes = (0..).map(NodeIndex).take(newest.members.len());
            custodians
                .extend(nodes.filter(|node| clearances.may_have_strays(*term, ring, *node, newest.partition(id))));
        }
        let mut holders = Vec::new();
        for (node, member) in custodians.into_iter().filter_map(|node| Some((node, newest.member(node)?))) {
            let is_leaving = member.state == MemberState::Leaving && !self.checkpoints.departed.contains(&member.id);
            if member.state != MemberState::Active && !is_leaving {
                continue;
            }
            let is_member = |layout: &Layout| layout.member(node).is_some_and(|then| then.id == member.id);
            if ring.layouts().rev().any(|layout| is_member(layout) && !owns(layout, node)) {
                holders.push(Holder::Fallback(node));
            }
            // It may have been an owner under a layout that this node does not have.
            if !owns(newest, node) && !bug::is_on(Bug::CheckpointIgnoresFormerOwners) {
                holders.push(Holder::FormerOwner(node));
            }
        }
        holders
    }

    fn poll(&mut self, holders: &[Holder], store_key: StoreKey, view: View) -> Poll {
        let mut awaited = Vec::new();
        for holder in holders {
            let action = match holder {
                Holder::Fallback(_) => ReplicaAction::ReadHint,
                Holder::FormerOwner(_) => ReplicaAction::Digest,
            };
            let call = self.calls(POLL_SLOT).to(ReplicaIndex::FIRST, Ask::Whole);
            let (to, operation) = (holder.node(), ReplicaRequest { view, store_key, action });
            self.effects.push(if self.config.me == Some(to) {
                Effect::LocalRead { call, operation }
            } else {
                Effect::Peer { to, call: Some(call), operation }
            });
            self.checkpoints.calls.insert(call, store_key);
            awaited.push(call);
        }
        Poll { begun: self.now, view, awaited, is_held: false, last_answer: self.now }
    }
}
