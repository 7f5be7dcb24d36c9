//! Confirms the checkpoints of counters, sets and maps, and polls the nodes that may hold an attempt which no owner
//! has. `checkpoint_cache.rs` explains both.

use alloc::{collections::BTreeSet, vec::Vec};

use crate::{
    coordinator::{
        Coordinator,
        call::Ask,
        checkpoint_cache::{Entry, Holder, POLL_SLOT, Poll},
        effects::Effect,
        state::{OperationState, Shared},
    },
    crdt::retention::{Checkpoint, IDEMPOTENT_SEQUENCE, Retention},
    departures::Departures,
    ident::{Id, OpId, StoreKey},
    layout::{Layout, MemberState, NodeIndex, View},
    quorum::ReplicaIndex,
    reap::{Clearances, custody_term},
    replica::{ReplicaAction, ReplicaRequest},
    settings::Settings,
};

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

impl Shared {
    pub(in crate::coordinator) fn retention(&self, state: &OperationState, op_id: OpId, is_retry: bool) -> Retention {
        let attempt = state.attempt;
        // Custom clients may use that sequence too. Their retries have no limit, or a write fence without a start.
        let is_from_custom_client = !attempt.has_limit() || attempt.is_retry() && attempt.since == 0;
        let key = state.operation.action.idempotency_key();
        let has_idempotency_key =
            key.is_some() || is_retry && op_id.sequence == IDEMPOTENT_SEQUENCE && !is_from_custom_client;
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
            is_partitioned: self.now < self.region_backlog_until || self.may_have_missed_writes(state),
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
            if !owns(newest, node) {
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
