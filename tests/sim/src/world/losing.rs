//! Simulates force-removals (like `nodetool removenode`) of nodes that lost their data directory, of nodes that are
//! down and return later, and of healthy nodes. They are planned and committed like any other ring change
//! ([`super::operators`]), and the oracle knows which data may be lost.

use std::sync::Arc;

use dynamo::{
    layout::{Member, MemberState, SLOT_EMPTY},
    maintenance::Input,
    staging::Change,
};

use super::{
    World,
    disk::Disk,
    operators::Intent,
    queue::Event,
    ring::{identity, number},
};
use crate::{
    oracle::{Dots, KeyNumber},
    plan::Fault,
};

/// Minimum and maximum downtime before a node is force-removed, in milliseconds: long enough for it to be considered
/// dead, but shorter than most runs.
const AWAY_MS: (u64, u64) = (2_000, 25_000);

/// Probability per thousand that a node which is down when it is force-removed never returns.
const DEAD: u32 = 400;

/// Probability per thousand that a force-removed node is replaced.
const REPLACED: u32 = 600;

/// Probability per thousand that a force-removal with accepted data loss removes two nodes at once.
const IN_PAIRS: u32 = 300;

impl World {
    /// An administrator force-removes a node, and perhaps a second one.
    pub(super) fn force_remove(&mut self) -> bool {
        // An operator waits while `repair status` lists unreadable records, as the node may have the last valid copy.
        let counts = |node: &usize| !self.nodes[*node].is_out && !self.oracle.is_force_removed(*node);
        if (0..self.plan.nodes).filter(counts).any(|node| !self.nodes[node].unreadable.is_empty()) {
            return false;
        }
        let mut is_safe = true;
        let count = 1 + usize::from(self.plan.accepts_loss && self.random.chance(IN_PAIRS));
        let mut lost: Vec<usize> = Vec::new();
        for _ in 0..count {
            let Some(node) = self.member_to_force_remove(&lost) else { break };
            is_safe &= self.survives_without(node);
            lost.push(node);
        }
        let there: Vec<usize> = (0..self.plan.nodes)
            .filter(|node| self.nodes[*node].process.is_some() && self.is_member(*node) && !lost.contains(node))
            .collect();
        if lost.is_empty() || there.is_empty() {
            return false;
        }
        let office = *self.random.pick(&there);
        let layout = Arc::clone(self.nodes[office].ring.newest());
        let (mut changes, doomed) = (Vec::new(), lost.clone());
        for node in lost {
            self.go_away(node);
            let index = layout.index_of(identity(node));
            let Some(member) = index.and_then(|index| layout.member(index)).cloned() else { continue };
            if member.state == MemberState::Active && self.random.chance(REPLACED) {
                changes.extend(self.replacement(&layout, &member));
            }
            changes.push(Change::Lost(member.id));
        }
        self.doomed.extend(doomed);
        // An operator who accepts no loss does not remove one of two remaining nodes while the other is dead: no plan
        // can know that.
        let commits = is_safe || self.plan.accepts_loss;
        self.operate(office, changes, if commits { Intent::Commit } else { Intent::Review });
        commits
    }

    /// Whether operators force-remove nodes although data may be lost.
    pub(super) fn accepts_force_removal(&self) -> bool {
        self.plan.accepts_loss && self.plan.faults.rate(Fault::ForceRemove) > 0
    }

    /// A node with a lost directory without which the ring can't become stable, after too many others were removed:
    /// `ring transfers` names it.
    pub(super) fn hopeless(&self) -> Option<Member> {
        let is_hopeless = |member: &&Member| match member.state {
            MemberState::Active | MemberState::Leaving => self.nodes[number(member.id)].is_out,
            MemberState::Lost | MemberState::Gone => false,
        };
        self.newest().members.iter().find(is_hopeless).cloned()
    }

    /// A member that can be force-removed: half of the time one with a lost directory, if there is one.
    fn member_to_force_remove(&mut self, but: &[usize]) -> Option<usize> {
        let newest = Arc::clone(self.newest());
        let may_be_lost = |member: &&Member| match member.state {
            MemberState::Active | MemberState::Leaving => !but.contains(&number(member.id)),
            MemberState::Lost | MemberState::Gone => false,
        };
        let members: Vec<usize> = newest.members.iter().filter(may_be_lost).map(|member| number(member.id)).collect();
        let out: Vec<usize> = members.iter().copied().filter(|node| self.nodes[*node].is_out).collect();
        let from = if !out.is_empty() && self.random.chance(500) { out } else { members };
        (!from.is_empty()).then(|| *self.random.pick(&from))
    }

    /// The reason for its removal: it has crashed, or can't be reached; or none that is visible here.
    fn go_away(&mut self, node: usize) {
        let away_us = 1_000 * self.random.between(AWAY_MS.0, AWAY_MS.1);
        match self.random.below(3) {
            0 if self.nodes[node].process.is_some() => {
                self.stop(node);
                self.queue.push(self.now_us + away_us, Event::Start(node));
            }
            1 => self.cut_off(node, away_us),
            _ => {}
        }
    }

    /// These nodes were force-removed by a layout that was just seen. Some of them are dead, with their disks,
    /// unless the run is scripted.
    pub(super) fn note_force_removed(&mut self, lost: &[usize]) {
        if lost.is_empty() {
            return;
        }
        for node in lost {
            self.figures.sometimes.force_removed += 1;
            self.figures.sometimes.force_removed_alive += u64::from(self.nodes[*node].process.is_some());
            self.trace.line(self.now_us, || format!("n{node} is force-removed"));
        }
        (0..self.plan.keys).for_each(|key| self.part(key, 0));
        for &node in lost {
            if self.nodes[node].process.is_none()
                && !self.nodes[node].is_out
                && self.plan.operations > 0
                && self.random.chance(DEAD)
            {
                self.trace.line(self.now_us, || format!("n{node} is dead"));
                self.lose_directory(node, Disk::default());
            }
        }
    }

    /// Copies of a key are gone or do not count any more, and the node that gave them up had the layouts up to `epoch`:
    /// the oracle checks what is left.
    pub(super) fn part(&mut self, key: KeyNumber, epoch: u64) {
        if self.oracle.has_losses() {
            let hinted = self.hinted(key);
            self.oracle.part(key, &hinted, epoch);
        }
    }

    /// Every node is back, and some records still can't be rebuilt: `repair status` names them, and an operator accepts
    /// their loss (`quorate repair run --allow-data-loss`), from this moment on.
    pub(super) fn accept_losses(&mut self, from_us: u64) {
        if self.now_us < from_us {
            return;
        }
        for node in 0..self.plan.nodes {
            let unreadable =
                self.nodes[node].process.as_ref().map_or(0, |process| process.scheduler.status().unreadable);
            if unreadable == 0 || self.oracle.is_force_removed(node) {
                continue;
            }
            self.figures.sometimes.losses_accepted += 1;
            let keys = self.nodes[node].unreadable.clone();
            self.trace.line(self.now_us, || format!("the loss of what only n{node} had of keys {keys:?} is accepted"));
            for key in keys {
                let hinted = self.hinted(key);
                let is_out: Vec<bool> = self.nodes.iter().map(|node| node.is_out).collect();
                self.oracle.accept_loss(key, &hinted, |node| !is_out[node]);
            }
            self.step_maintenance(node, Input::AcceptLoss);
        }
    }

    /// The dots in each node's hints for a key.
    fn hinted(&mut self, key: KeyNumber) -> Vec<Dots> {
        let store_key = self.oracle.address(key).store_key;
        let mut hinted = vec![Dots::default(); self.plan.nodes];
        for (node, dots) in self.nodes.iter().zip(&mut hinted) {
            for (_, hint) in node.hint_store.hints.iter().filter(|(name, _)| name.store_key == store_key) {
                dots.unite(&self.oracle.understand(key, hint).unwrap_or_default());
            }
        }
        hinted
    }

    /// Whether the newest layout still has force-removed owners, because their partitions could not be moved again at
    /// that time.
    pub(super) fn has_lost_owners(&self) -> bool {
        let newest = self.newest();
        let is_lost = |slot: &u16| {
            let member = newest.members.get(usize::from(*slot));
            *slot != SLOT_EMPTY && member.is_none_or(|member| member.state != MemberState::Active)
        };
        newest.slots.iter().any(is_lost)
    }
}
