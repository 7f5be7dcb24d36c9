//! Simulates how each node tracks the ring: it stores layouts durably, learns of newer ones and fetches them, and then
//! updates its partition metadata (*rows*), its coordinator and its maintenance. Node indexes are used only in layouts.
//! Elsewhere in the simulation a node has a fixed number, and its id is that number plus one.

use std::sync::Arc;

use dynamo::{
    coordinator::Input,
    ident::NodeId,
    layout::{Layout, Member, MemberState, NodeIndex, View},
    maintenance,
    replica::{Adoption, PartitionRow},
    ring::{LayoutMismatch, Ring},
};

use super::{
    World,
    queue::{Body, Event, Party},
};
use crate::invariant::Invariant;

/// How often a node sends the epoch of its layout to another.
const GOSSIP_EVERY_US: u64 = 300_000;

/// The delay before a needed layout is requested.
const WANT_US: u64 = 2_000;

/// A lagging node receives no layouts for the first duration, in every period of the second duration.
const LAG_US: (u64, u64) = (15_000_000, 20_000_000);

pub(super) fn identity(node: usize) -> NodeId {
    NodeId(node as u128 + 1)
}

pub(super) fn number(id: NodeId) -> usize {
    (id.0 as usize).wrapping_sub(1)
}

impl World {
    /// Returns the index of `node` in the newest layout that `viewer` has.
    pub(super) fn position(&self, viewer: usize, node: usize) -> Option<NodeIndex> {
        self.nodes[viewer].ring.newest().index_of(identity(node))
    }

    /// Returns the number of the node at `index` in the newest layout that `viewer` has.
    pub(super) fn number_at(&self, viewer: usize, index: NodeIndex) -> Option<usize> {
        let newest = self.nodes[viewer].ring.newest();
        newest.member(index).map(|member| number(member.id)).filter(|node| *node < self.plan.nodes)
    }

    pub fn newest(&self) -> &Arc<Layout> {
        self.decided.last_key_value().map_or(self.nodes[0].ring.newest(), |(_, layout)| layout)
    }

    /// Adds a decided layout to a node's ring. Its rows and components are updated later.
    pub(super) fn learn(&mut self, node: usize, layout: &Arc<Layout>) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.note_decided(node, layout);
        let mut ring = Ring::clone(&self.nodes[node].ring);
        let learned = match ring.push(Arc::clone(layout)) {
            Err(LayoutMismatch::Old) => ring.prepend(Arc::clone(layout)),
            learned => learned,
        };
        if learned.is_err() {
            return;
        }
        self.trace.line(self.now_us, || format!("n{node} learns layout {}", layout.epoch));
        self.figures.sometimes.layouts_learned += 1;
        self.nodes[node].ring = Arc::new(ring);
        self.control(node).adopt(&self.nodes[node].ring, self.plan.large_from);
        self.follow_ring_with_clock(node);
        self.follow(node);
    }

    /// There must be one layout for one epoch, whichever node learns of it.
    fn note_decided(&mut self, node: usize, layout: &Arc<Layout>) {
        match self.decided.get(&layout.epoch) {
            None => {
                let lost = self.oracle.decided(layout);
                self.figures.sometimes.layouts_decided += 1;
                self.decided.insert(layout.epoch, Arc::clone(layout));
                self.note_force_removed(&lost);
            }
            Some(known) if known == layout => {}
            Some(_) => {
                let epoch = layout.epoch;
                self.oracle.broken(Invariant::I11, || format!("n{node} knows another layout for epoch {epoch}"));
            }
        }
    }

    /// Brings a node's rows up to date with its ring, then its coordinator and its maintenance. A transaction that is
    /// in progress ends first.
    pub(super) fn follow(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if process.committing.is_some() || process.has_failed {
            process.is_follow_due = true;
            return;
        }
        process.is_follow_due = false;
        let ring = Arc::clone(&self.nodes[node].ring);
        let me = self.position(node, node);
        if let Some(me) = me {
            let adoption = Adoption::new(Ring::clone(&ring), me);
            let rows = self.nodes[node].disk.decoded_rows();
            let due = adoption.due(&rows);
            if !due.is_empty() {
                self.adopt_rows(node, &adoption, &rows, &due);
            }
        }
        self.tell_ring(node, me, ring);
    }

    fn adopt_rows(&mut self, node: usize, adoption: &Adoption, rows: &[PartitionRow], due: &[(u8, u32)]) {
        let state = &mut self.nodes[node];
        let Some(process) = state.process.as_mut() else { return };
        let mut transaction = state.disk.begin();
        let mut batch = process.replica.begin();
        let Ok(is_whole) = batch.adopt(&mut transaction, adoption, due);
        let Ok(staged) = batch.stage(&mut transaction);
        staged.committed();
        let changes = transaction.finish();
        if !is_whole {
            let counted = |row: &PartitionRow| {
                let View { prefix, bits, .. } = row.view;
                let records =
                    self.nodes[node].disk.records.keys().filter(|key| key.id().prefix(bits) == prefix).count();
                (prefix, bits, row.records, records)
            };
            let counted: Vec<_> =
                rows.iter().map(counted).filter(|(_, _, said, found)| *said != *found as u64).collect();
            self.oracle.broken(Invariant::I9, || {
                format!("n{node} lost records of a partition that is split (prefix, bits, counted, found): {counted:?}")
            });
        }
        self.apply(node, &changes);
    }

    fn tell_ring(&mut self, node: usize, me: Option<NodeIndex>, ring: Arc<Ring>) {
        let tick = self.nodes[node].tick(self.now_us);
        let rows = self.nodes[node].disk.decoded_rows();
        let partition_statuses = rows.iter().map(PartitionRow::status).collect();
        let mut effects = Vec::new();
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.coordinator.set_ring(tick, me, Arc::clone(&ring), &mut effects);
        }
        self.execute_all(node, effects);
        for row in &rows {
            self.drive(node, Input::View { view: row.view });
        }
        self.step_maintenance(node, maintenance::Input::Ring { me, ring, rows: partition_statuses });
        // Report the peers that went down before they had an index in this node's layout.
        for peer in 0..self.plan.nodes {
            let is_away = self.nodes[node].process.as_ref().is_some_and(|process| process.peers[peer].is_away);
            if is_away {
                self.peer_state(node, peer, false);
            }
        }
    }

    /// A node sends the epoch of its layout to another, at intervals.
    pub(super) fn gossip(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_ref() else { return };
        let incarnation = process.incarnation;
        let at_us = self.now_us + self.random.around(GOSSIP_EVERY_US);
        self.queue.push(at_us, Event::Gossip { node, incarnation });
        let to = self.random.index(self.plan.nodes);
        if to != node && self.nodes[to].process.is_some() {
            let epoch = self.nodes[node].ring.epoch();
            self.send(node, to, 0, Body::Gossip { epoch });
        }
    }

    pub(super) fn hear_gossip(&mut self, node: usize, from: Party, epoch: u64) {
        let mine = self.nodes[node].ring.epoch();
        if epoch > mine {
            self.send(node, from, 0, Body::AskLayout { epoch: mine + 1 });
        }
    }

    /// Schedules the fetch of a layout that a node lacks, unless one is scheduled already: each fetch may request the next
    /// one, so duplicates would multiply.
    pub(super) fn schedule_fetch(&mut self, node: usize, epoch: u64) {
        let Some(incarnation) = self.nodes[node].process.as_ref().map(|process| process.incarnation) else { return };
        if self.scheduled_fetches.insert((node, incarnation, epoch)) {
            self.queue.push(self.now_us + WANT_US, Event::WantLayout { node, incarnation, epoch });
        }
    }

    pub(super) fn want_layout(&mut self, node: usize, epoch: u64) {
        if self.nodes[node].ring.layout(epoch).is_some() {
            return self.follow(node);
        }
        // A ring has no gaps, so the server fetches layouts one by one in either direction.
        let ring = &self.nodes[node].ring;
        let oldest = ring.layouts().next().map_or(1, |layout| layout.epoch);
        let epoch = epoch.clamp(oldest.saturating_sub(1), ring.epoch() + 1);
        let others: Vec<usize> =
            (0..self.plan.nodes).filter(|other| *other != node && !self.nodes[*other].is_away()).collect();
        if !others.is_empty() {
            let to = *self.random.pick(&others);
            self.send(node, to, 0, Body::AskLayout { epoch });
        }
    }

    pub(super) fn serve_layout(&mut self, node: usize, from: Party, epoch: u64) {
        if let Some(layout) = self.nodes[node].ring.layout(epoch).cloned() {
            let newest = self.nodes[node].ring.epoch();
            self.send(node, from, 0, Body::Layout { layout, newest });
        }
    }

    /// A layout has arrived; there may be newer ones.
    pub(super) fn hear_layout(&mut self, node: usize, from: Party, layout: &Arc<Layout>, newest: u64) {
        let member = layout.index_of(identity(node)).and_then(|index| layout.member(index));
        let is_removed = member.is_some_and(|member| member.state == MemberState::Lost);
        let lags = self.plan.reaping.lagging == Some(node) && self.now_us % LAG_US.1 < LAG_US.0;
        if self.has_active_faults && (lags || is_removed && self.plan.reaping.hides_removals) {
            return;
        }
        self.learn(node, layout);
        self.hear_gossip(node, from, newest);
    }

    /// Whether the ring is stable: every member has the newest layout and reports that no partition moves.
    pub fn is_stable(&self) -> bool {
        let newest = self.newest();
        let is_done = |member: &Member| {
            let node = &self.nodes[number(member.id)];
            let is_there = node.process.as_ref().is_some_and(|process| process.scheduler.unstable_partitions() == 0);
            // A lost node that owns nothing any more does not count, nor does a force-removed one.
            let is_done_with =
                (node.is_out && member.state != MemberState::Active) || member.state == MemberState::Lost;
            member.state == MemberState::Gone || is_done_with || (is_there && node.ring.epoch() == newest.epoch)
        };
        newest.members.iter().all(is_done)
    }

    /// Whether any layout has listed a node.
    pub(super) fn was_member(&self, node: usize) -> bool {
        self.decided.values().any(|layout| layout.index_of(identity(node)).is_some())
    }

    pub(super) fn is_member(&self, node: usize) -> bool {
        let newest = self.newest();
        let member = newest.index_of(identity(node)).and_then(|index| newest.member(index));
        member.is_some_and(|member| member.state != MemberState::Gone)
    }
}
