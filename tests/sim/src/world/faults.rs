//! Injects and heals faults in the simulated cluster. No fault destroys data that the cluster has to keep: before a
//! copy is destroyed, the oracle checks that another owner has all of it. So every loss is a bug.

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{
    bug::{self, Bug},
    layout::{NodeIndex, View},
    ring::Ring,
};

use super::{World, disk::Disk, hint_store::HintStore, network::flipped, queue::Event, regions::Notice, ring::number};
use crate::plan::{Fault, KeyKind};

/// Time after an outage within which every node has probed its peers.
const RECONNECT_US: u64 = 1_500_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum FaultEnd {
    /// Messages arrive in this direction again.
    Join { from: usize, to: usize },
    /// A disk has space again.
    Room(usize),
    /// A disk is as fast as before.
    Speed(usize),
    /// A node is restarted.
    Restart(usize),
}

impl World {
    pub(super) fn schedule_strike(&mut self, fault: Fault) {
        let rate = self.plan.faults.rate(fault);
        if rate > 0 {
            let at_us = self.now_us + self.random.around(u64::from(rate) * 1_000);
            self.queue.push(at_us, Event::Strike(fault));
        }
    }

    pub(super) fn strike(&mut self, fault: Fault) {
        if !self.has_active_faults {
            return;
        }
        self.schedule_strike(fault);
        let faulty_clock = self.plan.faulty_clock().filter(|_| matches!(fault, Fault::WrongClock | Fault::Suspend));
        let node = faulty_clock.unwrap_or_else(|| self.random.index(self.plan.nodes));
        if self.nodes[node].is_away() && !fault.is_ring() && !Fault::AUTOPILOT.contains(&fault) {
            return;
        }
        let has_struck = match fault {
            Fault::Crash => self.crash(node),
            Fault::Pause => self.pause(node),
            Fault::Outage => self.outage(node),
            Fault::SetFallbacks => self.set_fallbacks(node),
            Fault::Absence => self.absence(node),
            Fault::Cut => self.cut_pair(node, true),
            Fault::OneWayCut => self.cut_pair(node, false),
            Fault::Isolate => self.isolate(node),
            Fault::Clog => self.clog(node),
            Fault::DiskFull => self.fill_disk(node),
            Fault::SlowDisk => self.slow_disk(node),
            Fault::BitRot | Fault::Forget => self.rot(node, fault),
            Fault::Wipe => self.wipe(node),
            Fault::Restore => self.restore(node),
            Fault::ClockJump => self.jump_clock(node),
            Fault::WrongClock => self.step_clock(node),
            Fault::Suspend => self.suspend(node),
            _ if Fault::AUTOPILOT.contains(&fault) => self.strike_autopilot(fault),
            _ => fault.is_ring() && self.administrate(fault),
        };
        if has_struck {
            self.count_strike(fault, node);
        }
    }

    pub(super) fn count_strike(&mut self, fault: Fault, node: usize) {
        self.figures.faults += 1;
        *self.figures.struck.entry(fault).or_default() += 1;
        self.trace.line(self.now_us, || format!("fault: {} at n{node}", fault.name()));
    }

    pub(super) fn mend(&mut self, mend: FaultEnd) {
        match mend {
            FaultEnd::Join { from, to } => self.network.join(from, to),
            FaultEnd::Room(node) => self.nodes[node].is_full = false,
            FaultEnd::Speed(node) => self.nodes[node].slow_ms = 0,
            FaultEnd::Restart(node) => {
                self.stop(node);
                self.start(node);
            }
        }
    }

    fn later(&mut self, low_ms: u64, high_ms: u64, event: Event) {
        let at_us = self.now_us + 1_000 * self.random.between(low_ms, high_ms);
        self.queue.push(at_us, event);
    }

    pub(super) fn crash(&mut self, node: usize) -> bool {
        if self.nodes[node].process.is_none() {
            return false;
        }
        self.stop(node);
        self.later(50, 5_000, Event::Start(node));
        true
    }

    fn pause(&mut self, node: usize) -> bool {
        let until_us = self.now_us + 1_000 * self.random.between(100, 5_000);
        self.nodes[node].paused_until_us = self.nodes[node].paused_until_us.max(until_us);
        self.nodes[node].resumed_us = self.nodes[node].paused_until_us;
        true
    }

    pub(super) fn freeze_in_write(&mut self, node: usize) {
        if self.draw_fault(Fault::FreezeInWrite) && self.pause(node) {
            self.count_strike(Fault::FreezeInWrite, node);
        }
    }

    fn outage(&mut self, node: usize) -> bool {
        if self.now_us < self.next_outage_us {
            return false;
        }
        let kind = self.random.below(5);
        let until_us = self.now_us + 1_000 * self.random.between(if kind < 3 { 1_000 } else { 100 }, 4_000);
        self.next_outage_us = until_us + RECONNECT_US;
        match kind {
            0 => {
                self.stop(node);
                self.queue.push(until_us, Event::Start(node));
            }
            1 => (self.nodes[node].paused_until_us, self.nodes[node].resumed_us) = (until_us, until_us),
            2 => {
                self.cut_off(node, until_us - self.now_us);
                // The server's pings would notice, but are not simulated.
                (0..self.plan.nodes).filter(|peer| *peer != node).for_each(|peer| self.set_away(node, peer));
            }
            // In these cuts, the node notices only what its own calls show.
            3 => self.cut_off(node, until_us - self.now_us),
            _ => {
                let others = (0..self.plan.nodes + self.plan.clients).filter(|other| *other != node);
                others.for_each(|other| self.cut_until(node, other, true, until_us));
            }
        }
        true
    }

    fn absence(&mut self, node: usize) -> bool {
        let away_us = 1_000 * self.random.between(3_000, 15_000);
        self.nodes[node].absent_us = self.now_us..self.now_us + away_us;
        if self.random.chance(500) {
            self.cut_off(node, away_us);
        } else {
            self.stop(node);
            self.queue.push(self.now_us + away_us, Event::Start(node));
        }
        true
    }

    fn cut_pair(&mut self, node: usize, both: bool) -> bool {
        let other = self.random.index(self.plan.nodes + self.plan.clients);
        if other == node {
            return false;
        }
        let (from, to) = if self.random.chance(500) { (node, other) } else { (other, node) };
        self.cut_for_a_while(from, to, both);
        true
    }

    fn cut_for_a_while(&mut self, from: usize, to: usize, both: bool) {
        let at_us = self.now_us + 1_000 * self.random.between(100, 6_000);
        self.cut_until(from, to, both, at_us);
    }

    pub(super) fn cut_until(&mut self, from: usize, to: usize, both: bool, at_us: u64) {
        self.network.cut(from, to);
        self.queue.push(at_us, Event::Mend(FaultEnd::Join { from, to }));
        if both {
            self.network.cut(to, from);
            self.queue.push(at_us, Event::Mend(FaultEnd::Join { from: to, to: from }));
        }
    }

    /// Isolates a node, with or without the clients.
    fn isolate(&mut self, node: usize) -> bool {
        let parties = if self.random.chance(500) { self.plan.nodes } else { self.plan.nodes + self.plan.clients };
        for other in (0..parties).filter(|other| *other != node) {
            self.cut_for_a_while(node, other, true);
        }
        true
    }

    /// Cuts a node off from all others for so long; clients may still reach it.
    pub fn cut_off(&mut self, node: usize, for_us: u64) {
        for other in (0..self.plan.nodes).filter(|other| *other != node) {
            self.cut_until(node, other, true, self.now_us + for_us);
        }
    }

    fn clog(&mut self, node: usize) -> bool {
        let other = self.random.index(self.plan.nodes + self.plan.clients);
        let until_us = self.now_us + 1_000 * self.random.between(100, 3_000);
        self.network.clog(node, other, until_us);
        other != node
    }

    fn fill_disk(&mut self, node: usize) -> bool {
        self.nodes[node].is_full = true;
        self.later(300, 4_000, Event::Mend(FaultEnd::Room(node)));
        true
    }

    fn slow_disk(&mut self, node: usize) -> bool {
        self.nodes[node].slow_ms = self.random.between(10, 400);
        self.later(500, 5_000, Event::Mend(FaultEnd::Speed(node)));
        true
    }

    fn jump_clock(&mut self, node: usize) -> bool {
        let range = *self.random.pick(&[300, 5_000, 3_600_000]);
        self.nodes[node].wall_offset_ms = self.random.between(0, 2 * range) as i64 - range as i64;
        self.notify(node, Notice::ClockJumped(self.nodes[node].wall_offset_ms));
        true
    }

    /// Destroys a node's record of a key, if another owner can replace it.
    fn rot(&mut self, node: usize, fault: Fault) -> bool {
        // Unlike the real store's scan, the simulated one leaves a corrupt hint in place, so a region could never drain.
        if !self.is_region() && self.random.chance(200) && self.rot_hint(node) {
            return true;
        }
        if self.has_transactions() && self.random.chance(500) && self.rot_reserved(node) {
            return true;
        }
        let key = self.random.index(self.plan.keys);
        let store_key = self.oracle.address(key).store_key;
        let Some(record) = self.nodes[node].disk.records.get(&store_key).cloned() else { return false };
        if !self.may_destroy(node, key) || self.is_needed_in_region(node, key, &record) {
            return false;
        }
        let record = match fault {
            Fault::Forget => bytes::Bytes::new(),
            _ => flipped(&record, self.random.draw()),
        };
        self.spoil(node, key, record);
        true
    }

    /// Puts bytes that can't be verified in the place of a node's record.
    pub(super) fn spoil(&mut self, node: usize, key: usize, damaged: bytes::Bytes) {
        let store_key = self.oracle.address(key).store_key;
        self.nodes[node].disk.records.insert(store_key, damaged);
        self.nodes[node].unreadable.insert(key);
        self.oracle.destroyed(node, key);
    }

    /// Destroys a hint, if owners have all of it.
    fn rot_hint(&mut self, node: usize) -> bool {
        let count = self.nodes[node].hint_store.hints.len();
        if count == 0 || self.nodes[node].process.as_ref().is_some_and(|process| process.keeping.is_some()) {
            return false;
        }
        let at = self.random.index(count);
        let Some((name, hint)) = self.nodes[node].hint_store.hints.iter().nth(at) else { return false };
        let (name, hint) = (*name, hint.clone());
        let key = self.oracle.number(&name.store_key);
        let sound = self.sound(key);
        let is_sound = |owner: usize| sound.contains(&owner);
        if self.nodes[node].is_hint_damaged(&name) || !self.oracle.is_held(key, &hint, is_sound) {
            return false;
        }
        let damaged = flipped(&hint, self.random.draw());
        self.nodes[node].hint_store.hints.insert(name, damaged);
        self.figures.sometimes.rotten_hints += 1;
        true
    }

    /// The nodes whose copies of a key count, now and later, and are readable.
    fn sound(&self, key: usize) -> BTreeSet<usize> {
        let is_there = |node: &usize| !self.nodes[*node].is_out && !self.doomed.contains(node);
        (0..self.plan.nodes).filter(|node| is_there(node) && !self.nodes[*node].unreadable.contains(&key)).collect()
    }

    /// One copy of a key at a time, and only one that other owners can replace.
    fn may_destroy(&self, node: usize, key: usize) -> bool {
        let sound = self.sound(key);
        let is_sound = |owner: usize| sound.contains(&owner);
        let record = |node: usize| self.nodes[node].disk.records.get(&self.oracle.address(key).store_key);
        let owners = self.oracle.active_owners(key);
        let are_touches_elsewhere = self.plan.extended.and(record(node)).is_none_or(|ours| {
            let mut others = owners.iter().filter(|owner| **owner != node);
            others.any(|owner| !self.oracle.is_touched_beyond(key, ours, record(*owner)))
        });
        owners.into_iter().all(is_sound) && self.oracle.may_destroy(node, key, is_sound) && are_touches_elsewhere
    }

    /// A region's oracle does not track what each owner holds, so another owner must have the same bytes. As in a single
    /// ring, a strong key needs two other owners.
    fn is_needed_in_region(&self, node: usize, key: usize, copy: &bytes::Bytes) -> bool {
        let Some(regions) = &self.plan.regions else { return false };
        let (mut others, store_key) = (self.oracle.active_owners(key), self.oracle.address(key).store_key);
        others.remove(&node);
        others.iter().all(|owner| self.nodes[*owner].disk.records.get(&store_key) != Some(copy))
            || regions.kind(key) == KeyKind::Strong && others.len() < 2
    }

    fn may_lose_directory(&mut self, node: usize) -> bool {
        let is_ring_fixed = !self.plan.changes_ring();
        let is_first = self.nodes.iter().all(|node| !node.is_out) || !is_ring_fixed;
        if !is_ring_fixed && !self.survives_without(node) {
            return false;
        }
        let hints: Vec<_> =
            self.nodes[node].hint_store.hints.iter().map(|(name, hint)| (*name, hint.clone())).collect();
        let are_held = hints.iter().all(|(name, hint)| {
            let key = self.oracle.number(&name.store_key);
            let sound = self.sound(key);
            let is_sound = |owner: usize| owner != node && sound.contains(&owner);
            self.nodes[node].is_hint_damaged(name) || self.oracle.is_held(key, hint, is_sound)
        });
        let is_quiet = self.nodes[node].process.as_ref().is_none_or(|process| process.keeping.is_none());
        is_first && are_held && is_quiet && (0..self.plan.keys).all(|key| self.may_destroy(node, key))
    }

    /// Empties a data directory. Peers then reject the node for good, and its machine comes back as a new node.
    fn wipe(&mut self, node: usize) -> bool {
        if !self.may_lose_directory(node) {
            return false;
        }
        self.stop(node);
        self.lose_directory(node, Disk::default());
        self.return_empty(node);
        true
    }

    /// First copies a directory; later replaces the directory with the copy. Peers notice that by its position.
    fn restore(&mut self, node: usize) -> bool {
        let Some(copy) = self.nodes[node].copy.take() else {
            self.nodes[node].copy = Some(self.nodes[node].disk.clone());
            return false;
        };
        if copy.position == self.nodes[node].disk.position || !self.may_lose_directory(node) {
            self.nodes[node].copy = Some(copy);
            return false;
        }
        self.stop(node);
        self.lose_directory(node, copy);
        true
    }

    pub(super) fn lose_directory(&mut self, node: usize, disk: Disk) {
        self.nodes[node].disk = disk;
        self.nodes[node].indexes.clear();
        self.nodes[node].unreadable.clear();
        self.nodes[node].hint_store = HintStore::default();
        (0..self.plan.keys).for_each(|key| self.oracle.destroyed(node, key));
        self.nodes[node].promises = None;
        if bug::is_on(Bug::WipedKeepsIdentity) {
            return self.later(50, 1_000, Event::Start(node));
        }
        self.nodes[node].is_out = true;
        self.nodes[node].has_lost_directory = true;
        self.nodes[node].was_lost_before_joining = !self.was_member(node);
    }

    /// Whether a majority of every configuration that may be active is running without a node: a greater loss is an
    /// operator's decision, and nothing is guaranteed after it.
    pub(super) fn survives_without(&self, node: usize) -> bool {
        self.keeps_majorities(node, |_| true)
    }

    /// True if the configurations that `selects` picks by their owners all keep a majority without this node.
    pub(super) fn keeps_majorities(&self, node: usize, selects: impl Fn(&[NodeIndex]) -> bool) -> bool {
        let mut layouts = self.decided.values();
        let Some(first) = layouts.next() else { return false };
        let mut ring = Ring::new(Arc::clone(first));
        if layouts.any(|layout| ring.push(Arc::clone(layout)).is_err()) {
            return false;
        }
        let newest = Arc::clone(ring.newest());
        let is_lost = |owner: &NodeIndex| {
            let owner = newest.member(*owner).map_or(usize::MAX, |member| number(member.id));
            // A force-removal that was proposed may still be decided.
            owner == node
                || self.doomed.contains(&owner)
                || self.oracle.is_force_removed(owner)
                || self.nodes.get(owner).is_none_or(|owner| owner.is_out)
        };
        (0..newest.partitions()).all(|partition| {
            let settled = newest.settled_view(partition);
            let key = settled.first_key();
            let rows = self.nodes.iter().filter(|node| !node.is_out);
            let rows = rows.filter_map(|node| node.disk.row_of(&key, settled.bits));
            let lo = rows.filter(|row| !row.is_moved).map(|row| row.view.lo).min().unwrap_or(1);
            let sets = ring.configurations(&key.id(), &View { lo: lo.min(settled.hi), ..settled });
            sets.is_some_and(|sets| {
                sets.iter()
                    .filter(|set| selects(&set.owners))
                    .all(|set| 2 * set.owners.iter().filter(|owner| is_lost(owner)).count() < set.owners.len())
            })
        })
    }
}
