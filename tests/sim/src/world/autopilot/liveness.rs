//! Checks the liveness of the autopilot (invariant I19): once the faults have ended, it must execute every requested
//! ring change that its policy allows, without help from an operator.

use std::collections::BTreeSet;

use control::ClusterState;
use dynamo::{
    autopilot::Policy,
    departures::Departure,
    ident::NodeId,
    layout::{Member, MemberState, spans::CONFIGURATIONS_MAX},
};

use super::Piloting;
use crate::{
    exemption::Exemption,
    invariant::Invariant,
    oracle::autopilot::{Instruction, active, is_active, is_large_enough},
    plan::Fault,
    world::{
        Simulation, World,
        ending::{REBUILD_MS, SETTLE_MS},
        ring::number,
    },
};

/// Time to wait for all nodes to receive the operators' last commands. It exceeds the longest process pause.
pub(in crate::world) const RESUME_MS: u64 = 6_000;

/// An upper bound on the duration of a Paxos proposal.
pub(in crate::world) const PROPOSAL_TIMEOUT_MS: u64 = 6_000;

impl Simulation {
    /// Waits for the autopilot to finish, then turns it off, so that the remaining checks see a stable ring.
    pub(in crate::world) fn finish_autopilot(&mut self) {
        if self.plan.autopilot.is_none() {
            return;
        }
        self.run_for(RESUME_MS);
        let began_us = self.resume_autopilot();
        while !self.stop_autopilot_if_done(began_us) {
            self.run_for(1_000);
        }
        self.run_for(PROPOSAL_TIMEOUT_MS);
    }
}

impl World {
    /// Cancels the operators' instructions that block the autopilot, and returns the time.
    pub(in crate::world) fn resume_autopilot(&mut self) -> u64 {
        if let Some(office) = self.last_office() {
            self.instruct(office, Instruction::Pause(false));
        }
        if self.plan.faults.change_ring() || self.plan.faults.rate(Fault::Stage) > 0 {
            self.piloting.clear_at_us = Some(self.now_us);
        }
        self.now_us
    }

    pub(in crate::world) fn stop_autopilot_if_done(&mut self, began_us: u64) -> bool {
        // Only an operator can repair a ring that has lost a majority of some partition or of its acceptors.
        if let Some(owed) = self.plan.autopilot.and_then(|policy| self.owed(&policy))
            && self.violation().is_none()
            && !Exemption::LostMajority.excuses(!self.survives_without(self.plan.nodes))
            && self.can_be_changed()
            && !Exemption::StackedChanges.excuses(self.needs_force_removal())
        {
            if self.now_us > began_us + SETTLE_MS * 1_000 {
                let waits = self.autopilot_waits();
                self.oracle.broken(Invariant::I19, || format!("{owed}; nodes last waited for {waits:?}"));
            }
            self.accept_losses(began_us + REBUILD_MS * 1_000);
            return false;
        }
        self.piloting = Piloting::default();
        true
    }

    /// Why the nodes that lead are waiting.
    pub fn autopilot_waits(&self) -> Vec<String> {
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        processes.filter_map(|process| process.control.state().autopilot_activity()?.reason).collect()
    }

    /// Whether overlapping changes have used up the configurations of a dead node's partition. The planner then refuses
    /// everything but a force-removal, which only an operator may commit.
    fn needs_force_removal(&self) -> bool {
        let newest = self.newest();
        let is_dead = |owner| newest.member(owner).is_some_and(|member| self.nodes[number(member.id)].is_out);
        let configurations = |partition: u32| {
            let layouts = self.decided.range(newest.spans.of(partition).oldest..).map(|(_, layout)| layout);
            let begun = layouts.map(|it| it.spans.of(partition >> (newest.partition_bits - it.partition_bits)).since);
            begun.collect::<BTreeSet<u64>>().len()
        };
        let is_stuck =
            |partition| newest.owners(partition).any(is_dead) && configurations(partition) >= CONFIGURATIONS_MAX;
        self.autopilot_waits().iter().any(|reason| reason == "no_plan") && (0..newest.partitions()).any(is_stuck)
    }

    /// A change that the autopilot has yet to commit.
    fn owed(&self, policy: &Policy) -> Option<String> {
        let (layout, facts) = (self.newest(), &self.piloting.facts);
        let is_out = |id: NodeId| self.nodes[number(id)].is_out;
        let has_moved =
            |member: &&Member| facts.addresses.get(&member.id).is_some_and(|now| !member.addresses.contains(now));
        if let Some(member) = active(layout).filter(has_moved).find(|member| !is_out(member.id)) {
            return Some(format!("{} keeps its old address", member.name));
        }
        let orders = self.orders(facts.instructions.len(), layout.epoch);
        let can_spare = |goes: &dyn Fn(NodeId) -> bool| {
            is_large_enough(layout, &active(layout).filter(|member| !goes(member.id)).collect::<Vec<_>>(), policy)
        };
        let is_held = |new: &Member| {
            active(layout).any(|old| old.addresses == new.addresses && orders.maintenance.contains(&old.id))
        };
        let is_waiting = |new: &Member| !is_out(new.id) && !self.was_member(number(new.id)) && !is_held(new);
        let waiting = || facts.newcomers.values().filter(|(new, _)| is_waiting(new));
        let mut dead = active(layout).filter(|member| is_out(member.id));
        let is_alone = active(layout).filter(|member| is_out(member.id)).count() == 1;
        // A dead node without a replacement may hold up a rebalance, and with it every other change.
        if let Some(dead) = dead.find(|dead| waiting().all(|(_, old)| *old != Some(dead.id))) {
            let tables: Vec<_> = self.nodes.iter().map(|node| node.tables.settings()).collect();
            let reserved = tables.iter().filter_map(|settings| settings.get("autopilot.removal.0"));
            let has_budget = reserved.into_iter().all(|value| value.starts_with(format!("{} ", dead.id.0).as_bytes()));
            let is_due = policy.remove_dead_after_ms.is_some() && has_budget && !orders.maintenance.contains(&dead.id);
            return (is_due && is_alone && can_spare(&|id| id == dead.id))
                .then(|| format!("{} is not removed", dead.name));
        }
        if let Some((new, _)) = waiting().find(|(_, old)| old.is_none_or(|old| is_out(old) || !is_active(layout, old)))
        {
            return Some(format!("{} has not joined", new.name));
        }
        if let Some(node) = orders.leaves.first().filter(|_| can_spare(&|id| orders.leaves.contains(&id))) {
            return Some(format!("n{} has not left", number(*node)));
        }
        let departures = self.control(self.last_office()?).departures();
        let mut leaving = layout.members.iter().filter(|member| member.state == MemberState::Leaving);
        // A node that has left stays listed while it runs.
        let departed = leaving.find(|member| is_out(member.id) && departures.of(member.id) >= Some(Departure::Left));
        departed.map(|member| format!("{} is not forgotten", member.name))
    }
}
