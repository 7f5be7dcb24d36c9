//! The second and final phase of a simulation run, which checks convergence. Faults have ended, and every node that can
//! run is running. Within a time limit, all owners must have the same records, every hint with a reachable target must
//! be delivered, every unreadable record must be rebuilt, and no repair may remain.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use dynamo::{
    hint::HintKey,
    layout::{Level, Member, MemberState},
    maintenance::Input,
    operation::{Action, Consistency, Operation},
    record,
    staging::Change,
};

use super::{
    Simulation, World,
    operators::{Intent, Outcome},
    ring::{identity, number},
};
use crate::{exemption::Exemption, invariant::Invariant, oracle::Dots};

/// How long replicas may take to become equal after the last fault, without a single read: the longest time between two
/// syncs of a partition with each of its owners, plus retries and reconnects.
const LEVEL_MS: u64 = 300_000;

/// How long rebalances may take after the last fault, including the replacement of lost nodes.
pub(super) const SETTLE_MS: u64 = 300_000;

/// How long operators wait for records to be rebuilt before they accept the loss: some scrubs, and twice the longest
/// pause between two syncs of a partition.
pub(super) const REBUILD_MS: u64 = 80_000;

/// How long the cluster is checked for further repairs.
const WATCH_MS: u64 = 8_000;

/// How often a read at the end is tried.
const READS_MAX: u32 = 12;

const READ_MS: u64 = 4_000;

impl Simulation {
    /// Ends all faults except permanent losses, and requires that replicas converge.
    pub(super) fn converge(&mut self) {
        self.trace.line(self.now_us, || "the storm is over".to_owned());
        self.heal();
        if self.network.stalled_until_us > self.now_us {
            self.run_for((self.network.stalled_until_us - self.now_us).div_ceil(1_000));
        }
        while self.has_operators() && self.violation().is_none() {
            self.step();
        }
        self.judge_strong_keys();
        self.finish_autopilot();
        if !self.wait_until_level() {
            return;
        }
        self.judge_end();
        if self.plan.is_strong {
            // These reads may write, because Paxos must first get a copied value accepted.
            (0..self.plan.keys).for_each(|key| self.read_everywhere(key));
            self.judge_strong_keys();
            if let Err(what) = self.oracle.registers().judge_end() {
                self.oracle.broken(Invariant::I13, || what);
            }
            // An owner that these writes did not reach is synced later.
            let until_us = self.now_us + LEVEL_MS * 1_000;
            self.run_for(WATCH_MS);
            while !self.is_level() && self.now_us < until_us && self.oracle.violation().is_none() {
                self.run_for(1_000);
            }
            self.judge_end();
        }
        // A sync counts what it has repaired when it receives the reply.
        self.run_for(1_000);
        let repairs = self.repairs();
        for node in 0..self.plan.nodes {
            self.step_maintenance(node, Input::Run { exchange: true, hints: true });
        }
        if !self.plan.is_strong {
            (0..self.plan.keys).for_each(|key| self.read_everywhere(key));
        }
        self.run_for(WATCH_MS);
        if self.repairs() != repairs {
            self.oracle.broken(Invariant::I9, || "something was repaired although all owners are equal".to_owned());
        }
    }

    /// Late messages and interrupted ring changes can unsettle a cluster that had converged.
    pub(super) fn converge_again(&mut self) {
        let until_us = self.now_us + LEVEL_MS * 1_000;
        while !(self.has_converged() && self.is_level() || self.has_lost_majority()) && self.violation().is_none() {
            if self.now_us > until_us {
                return self.oracle.broken(Invariant::I9, || "the cluster does not converge again".to_owned());
            }
            if self.plan.changes_ring() {
                self.wait_until_stable();
            }
            self.run_for(1_000);
        }
    }

    /// Waits for a stable ring and equal replicas, for a limited time. `false` as for [`Self::wait_until_stable`].
    fn wait_until_level(&mut self) -> bool {
        loop {
            if self.plan.changes_ring() && !self.wait_until_stable() {
                return false;
            }
            let (epoch, until_us) = (self.newest().epoch, self.now_us + LEVEL_MS * 1_000);
            let accepts_from_us = self.now_us + REBUILD_MS * 1_000;
            // A node that is still frozen may be in the middle of a write.
            let thaws_us = self.nodes.iter().filter(|it| !it.is_out).map(|it| it.paused_until_us).max().unwrap_or(0);
            self.run_for((thaws_us.saturating_sub(self.now_us) / 1_000 + 1_000).max(4_000));
            while !self.is_level() && self.now_us < until_us && self.oracle.violation().is_none() {
                self.accept_losses(accepts_from_us);
                self.run_for(1_000);
            }
            // The acceptors may have just completed a change whose proposer had failed, and its new owners have nothing yet.
            let has_changed = self.newest().epoch != epoch && !self.is_stable();
            if !self.plan.changes_ring() || !has_changed || self.violation().is_some() {
                return true;
            }
        }
    }

    /// Replaces lost nodes and waits until the ring is stable, for a limited time; then no node may have data that it
    /// does not own. `false` if the ring can't be changed any more, in which case no more can be required: most of its
    /// acceptors are destroyed, as may happen with two nodes, of which one is the only acceptor.
    pub(super) fn wait_until_stable(&mut self) -> bool {
        let until_us = self.now_us + SETTLE_MS * 1_000;
        let accepts_from_us = self.now_us + REBUILD_MS * 1_000;
        let refused = self.figures.sometimes.losses_refused;
        self.run_for(2_000);
        while self.oracle.violation().is_none()
            && !(self.lost_member().is_none() && !self.has_lost_owners() && self.is_stable() && self.strays().is_none())
        {
            if self.now_us > until_us {
                let is_refusing = !self.plan.accepts_loss && self.figures.sometimes.losses_refused > refused;
                if Exemption::RevivedLostNode.excuses(is_refusing && self.has_revived_lost_member())
                    || Exemption::LostMajority.excuses(is_refusing && self.has_added_lost_member())
                {
                    self.plan.accepts_loss = true;
                    return self.wait_until_stable();
                }
                let what = self.unsettled();
                self.oracle.broken(Invariant::I9, || what);
                return true;
            }
            if !self.can_be_changed() {
                return false;
            }
            if self.lost_member().is_some() || self.has_lost_owners() {
                self.make_good(self.lost_member());
            } else if let Some((member, office)) = self.hopeless().zip(self.last_office()) {
                // `ring transfers` advises this.
                self.change_ring(office, &[Change::Lost(member.id)]);
            }
            self.accept_losses(accepts_from_us);
            self.run_for(2_000);
        }
        self.can_be_changed()
    }

    /// Replaces a lost node, or removes it if there is no new one; and moves partitions that had to stay with
    /// force-removed owners.
    fn make_good(&mut self, lost: Option<Member>) {
        let newest = Arc::clone(self.newest());
        let Some(office) = self.last_office() else { return };
        let accepts_force_removal = self.accepts_force_removal();
        let Some(lost) = lost else {
            self.change_ring(office, &[]);
            return;
        };
        let mut changes = self.replacement(&newest, &lost);
        if changes.is_empty() {
            changes = vec![Change::Leave(lost.id)];
        }
        // If too much waits for the node already, operators are advised to force-remove it, and do so if nothing is
        // lost.
        if accepts_force_removal || self.change_ring(office, &changes) == Outcome::Refused {
            changes.push(Change::Lost(lost.id));
            self.change_ring(office, &changes);
        }
    }

    /// A read of all remaining owners, until it succeeds.
    fn read_everywhere(&mut self, key: usize) {
        let left = self.owners_left(key).len() as u8;
        let is_minority = self.plan.is_strong && 2 * usize::from(left) <= self.oracle.owners(key).len();
        // A key with an intent also needs the owners of its transaction's record.
        let may_lack_record = self.has_transactions() && self.has_lost_majority();
        if Exemption::LostMajority.excuses(left == 0 || is_minority || may_lack_record)
            || self.oracle.violation().is_some()
        {
            return;
        }
        let consistency = match self.plan.is_strong {
            true => Consistency::default(),
            false => Consistency { level: Some(Level::Quorum), r: left.into(), ..Consistency::default() },
        };
        let address = self.oracle.address(key).clone();
        // Clients avoid a node that did not answer for up to half a minute.
        for _ in 0..READS_MAX {
            let operation =
                Operation { address: address.clone(), consistency, action: Action::Get { without_values: false } };
            self.clients[0].last = None;
            self.submit_operation(0, operation, false, READ_MS);
            self.advance_client(0);
            while self.clients[0].last.is_none() && self.oracle.violation().is_none() {
                self.step();
            }
            if matches!(self.clients[0].last, Some(Ok(_))) {
                return;
            }
            self.run_for(READ_MS);
            // A client that reaches none of its nodes asks its endpoints.
            if let Some(office) = self.last_office() {
                let client = self.plan.nodes;
                self.serve_client_layout(office, client);
            }
        }
        self.oracle.broken(Invariant::I12, || format!("key {key} can't be read although all its owners are well"));
    }

    /// Runs an operator's session to its end.
    pub fn change_ring(&mut self, office: usize, changes: &[Change]) -> Outcome {
        let session = self.operate(office, changes.to_vec(), Intent::Commit);
        self.wait_for(session).unwrap_or(Outcome::Interrupted)
    }
}

impl World {
    /// Whether an operator has reverted the replacement of a destroyed node, and an active configuration has no
    /// majority left. The ring then rightly waits.
    fn has_revived_lost_member(&self) -> bool {
        let was_revived = |node: usize| {
            let members = self.decided.values().flat_map(|layout| &layout.members);
            let mut states = members.filter(|member| number(member.id) == node).map(|member| member.state);
            states.any(|state| state == MemberState::Leaving) && states.any(|state| state == MemberState::Active)
        };
        let lacks_majority = self.hopeless().is_some_and(|member| !self.survives_without(number(member.id)));
        lacks_majority && (0..self.plan.nodes).any(|node| self.nodes[node].is_out && was_revived(node))
    }

    /// Whether a member was destroyed before its join was decided, and one of its configurations has no majority left.
    /// The fault could not foresee that layout, and the others can't know that the node never stored a write.
    fn has_added_lost_member(&self) -> bool {
        (0..self.plan.nodes).any(|node| {
            let Some(index) = self.newest().index_of(identity(node)) else { return false };
            self.nodes[node].was_lost_before_joining
                && self.is_member(node)
                && !self.keeps_majorities(node, |owners| owners.contains(&index))
        })
    }

    pub(super) fn has_lost_acceptors(&self) -> bool {
        let newest = self.newest();
        let acceptors = newest.electors.iter().filter_map(|acceptor| newest.member(*acceptor));
        2 * acceptors.filter(|member| self.nodes[number(member.id)].is_out).count() >= newest.electors.len()
    }

    /// Whether most acceptors are running.
    pub(super) fn can_be_changed(&mut self) -> bool {
        if !Exemption::LostMajority.excuses(self.has_lost_acceptors()) {
            return true;
        }
        self.figures.sometimes.unchangeable += 1;
        self.trace.line(self.now_us, || "most acceptors are destroyed, so the ring can't be changed".to_owned());
        false
    }

    /// A member whose directory is lost and that the ring still needs.
    pub(super) fn lost_member(&self) -> Option<Member> {
        let is_lost = |member: &&Member| member.state == MemberState::Active && self.nodes[number(member.id)].is_out;
        self.newest().members.iter().find(is_lost).cloned()
    }

    /// The node by which changes are made at the end. Perhaps only lost nodes knew the newest layout: then the
    /// acceptors send it to the next proposer.
    pub(super) fn last_office(&self) -> Option<usize> {
        let is_left = |node: &usize| self.nodes[*node].process.is_some() && !self.oracle.is_force_removed(*node);
        let is_there = |node: &usize| is_left(node) && self.is_member(*node);
        let known = |node: &usize| (self.nodes[*node].ring.epoch(), Reverse(*node));
        (0..self.plan.nodes).filter(is_there).max_by_key(known)
    }

    /// A node with data that it does not own.
    pub(super) fn strays(&self) -> Option<String> {
        (0..self.plan.keys).find_map(|key| {
            let (owners, store_key) = (self.oracle.owners(key), self.oracle.address(key).store_key);
            let is_stray = |node: &usize| {
                !owners.contains(node)
                    && !self.nodes[*node].is_out
                    && !self.oracle.is_force_removed(*node)
                    && self.nodes[*node].disk.records.contains_key(&store_key)
            };
            let stray = (0..self.plan.nodes).find(is_stray)?;
            Some(format!("n{stray} holds key {key}, which {owners:?} own"))
        })
    }

    /// Why the ring is not stable, as text.
    fn unsettled(&self) -> String {
        let newest = self.newest();
        let mut what = vec![format!("layout {} is not stable after {SETTLE_MS} ms", newest.epoch)];
        what.extend(self.lost_member().map(|member| format!("{} is lost", member.name)));
        for (number, node) in self.nodes.iter().enumerate().filter(|(_, node)| !node.is_away()) {
            let epoch = node.ring.epoch();
            let unsettled = node.process.as_ref().map_or(u32::MAX, |process| process.scheduler.unstable_partitions());
            if unsettled > 0 || epoch != newest.epoch {
                let transfers = node.process.as_ref().map(|process| process.scheduler.transfers());
                what.push(format!("n{number} knows {epoch}, {unsettled} partitions are not stable: {transfers:?}"));
            }
        }
        what.extend(self.strays());
        let damaged = self.nodes.iter().enumerate().filter(|(_, node)| !node.is_out && !node.unreadable.is_empty());
        what.extend(damaged.map(|(number, node)| format!("n{number} can't read keys {:?}", node.unreadable)));
        what.join("; ")
    }

    pub(super) fn heal(&mut self) {
        self.has_active_faults = false;
        self.network.heal();
        // Stop reaping, so that replicas can be compared.
        self.set_reap_after(None);
        for node in self.locked_out.clone() {
            self.switch_off(node);
        }
        for node in 0..self.plan.nodes {
            let healed = &mut self.nodes[node];
            healed.is_full = false;
            healed.slow_ms = 0;
            (healed.wall_offset_ms, healed.clock_error_ms) = (0, 0);
            if healed.process.as_ref().is_some_and(|process| process.has_failed) {
                self.stop(node);
            }
            self.start(node);
        }
    }

    /// The running owners of a key.
    pub(super) fn owners_left(&self, key: usize) -> Vec<usize> {
        let owners = self.oracle.owners(key).iter().copied();
        owners.filter(|&owner| !self.nodes[owner].is_out && !self.oracle.is_force_removed(owner)).collect()
    }

    /// The number of repairs so far: by reads and by syncs. Hinted handoff does not count.
    fn repairs(&self) -> u64 {
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        processes
            .map(|process| {
                let counters = process.coordinator.counters();
                counters.repairs + counters.fetches + process.scheduler.status().exchange.repaired
            })
            .sum()
    }

    /// Whether all owners of a key have the same record.
    pub(super) fn is_key_in_sync(&self, key: usize) -> bool {
        let owners = self.owners_left(key);
        let store_key = self.oracle.address(key).store_key;
        // By their digests: what an acceptor of a register has promised is its own.
        let digest = |record: &bytes::Bytes| record::verify(&store_key, record).ok();
        let records: BTreeSet<_> =
            owners.iter().map(|&at| self.nodes[at].disk.records.get(&store_key).map(digest)).collect();
        records.len() <= 1 && owners.iter().all(|&owner| !self.nodes[owner].unreadable.contains(&key))
    }

    /// Readable hints with running targets: how many each node keeps.
    fn hints_left(&self) -> Vec<(usize, usize)> {
        let left = |(at, node): (usize, &super::Node)| {
            let is_left = |name: &&HintKey| !self.nodes[number(name.target)].is_out && !node.is_hint_damaged(name);
            node.hint_store.hints.keys().filter(is_left).map(|name| (at, number(name.target))).collect::<Vec<_>>()
        };
        let is_left = |(at, node): &(usize, &super::Node)| !node.is_out && !self.oracle.is_force_removed(*at);
        self.nodes.iter().enumerate().filter(is_left).flat_map(left).collect()
    }

    pub(super) fn is_level(&self) -> bool {
        !self.is_reaping()
            && self.hints_left().is_empty()
            && (0..self.plan.keys).all(|key| self.is_key_in_sync(key))
            && self.unfinished_transactions().is_none()
    }

    fn judge_end(&mut self) {
        if self.oracle.violation().is_some() {
            return;
        }
        for key in 0..self.plan.keys {
            let owners = self.owners_left(key);
            if !self.is_key_in_sync(key) {
                let unreadable: Vec<&usize> =
                    owners.iter().filter(|&&owner| self.nodes[owner].unreadable.contains(&key)).collect();
                let what = format!("the owners {owners:?} of key {key} differ; unreadable at {unreadable:?}");
                self.oracle.broken(Invariant::I9, || what);
            }
            let stranded = self.stranded(key);
            self.oracle.judge_end(key, &owners, &stranded);
        }
        if let Some(what) = self.unfinished_transactions() {
            self.oracle.broken(Invariant::I43, || what);
        }
        let hints = self.hints_left();
        if !hints.is_empty() {
            self.oracle.broken(Invariant::I9, || {
                let hints: Vec<String> = hints.iter().map(|(at, target)| format!("n{at} for n{target}")).collect();
                format!("hints were not delivered although their targets are there: {}", hints.join(", "))
            });
        }
        for node in 0..self.plan.nodes {
            let is_left = !self.nodes[node].is_out && !self.oracle.is_force_removed(node);
            if is_left && !self.nodes[node].disk.has_true_trees() {
                self.oracle.broken(Invariant::I9, || format!("n{node}'s hash trees are not those of its records"));
            }
        }
    }

    /// The dots in hints for nodes that will not come back.
    fn stranded(&mut self, key: usize) -> Dots {
        let store_key = self.oracle.address(key).store_key;
        let mut hints = Vec::new();
        let is_left = |(at, node): &(usize, &super::Node)| !node.is_out && !self.oracle.is_force_removed(*at);
        for (_, node) in self.nodes.iter().enumerate().filter(is_left) {
            let of_key = node.hint_store.hints.iter().filter(|(name, _)| name.store_key == store_key);
            hints.extend(
                of_key.filter(|(name, _)| self.nodes[number(name.target)].is_out).map(|(_, hint)| hint.clone()),
            );
        }
        let mut stranded = Dots::default();
        for hint in hints {
            stranded.unite(&self.oracle.understand(key, &hint).unwrap_or_default());
        }
        stranded
    }
}
