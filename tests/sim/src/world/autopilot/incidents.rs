//! Generates the events that the autopilot reacts to in a simulation: requests from nodes, commands from operators, and
//! outages that outlast its timers.

use std::sync::Arc;

use control::{ClusterState, ring::commit::announce, upgrade::spread_settings};
use dynamo::{
    autopilot::{self, Mark, Policy},
    departures::Departure,
    ident::NodeId,
    layout::{Member, MemberState},
    settings::Settings,
    staging::Change,
};

use super::INSTRUCTIONS;
use crate::{
    oracle::autopilot::{Instruction, active, is_active},
    plan::Fault,
    world::{
        World,
        queue::Event,
        ring::{identity, number},
    },
};

/// Range of outage and pause durations. It spans the timeouts after which the autopilot removes dead nodes.
const OUTAGE_US: (u64, u64) = (1_000_000, 12_000_000);

/// Probability per thousand that a wiped node returns with an empty disk.
const RETURNING: u32 = 750;

impl World {
    pub(in crate::world) fn strike_autopilot(&mut self, fault: Fault) -> bool {
        let Some(office) = self.administered_node() else { return false };
        let layout = Arc::clone(self.newest());
        let members: Vec<&Member> = active(&layout).collect();
        let member = *self.random.pick(&members);
        let (node, epoch) = (member.id, layout.epoch);
        let until_us = self.now_us + self.random.between(OUTAGE_US.0, OUTAGE_US.1);
        match fault {
            Fault::ScaleUp => (0..self.random.between(1, 2)).for_each(|_| self.start_newcomer(None)),
            Fault::RequestReplace => self.start_newcomer(Some(member)),
            Fault::RequestLeave => {
                let second = self.random.chance(300).then(|| self.random.pick(&members).id);
                second
                    .into_iter()
                    .chain([node])
                    .for_each(|node| self.instruct(office, Instruction::Leave { node, epoch }));
            }
            Fault::Readdress => {
                let moves_all = self.random.chance(300);
                for moved in members.iter().filter(|other| moves_all || other.id == node) {
                    self.piloting.facts.addresses.insert(moved.id, format!("{}-{}:1", moved.name, self.now_us));
                    let back_us = self.now_us + self.random.around(300_000);
                    self.stop_until(moved.id, back_us);
                }
            }
            Fault::LongCrash => self.stop_until(node, until_us),
            Fault::ZoneOutage => {
                let zone = members.iter().filter(|other| other.zone == member.zone);
                zone.for_each(|other| self.stop_until(other.id, until_us));
            }
            Fault::LeaderCut => {
                let leader = autopilot::leader(&layout, |id| self.nodes[number(id)].process.is_some());
                let Some(leader) = leader.filter(|leader| leader.id != node) else { return false };
                let (from, to) = if self.random.chance(500) { (leader.id, node) } else { (node, leader.id) };
                self.cut_until(number(from), number(to), false, until_us);
            }
            Fault::PauseAutopilot => {
                self.instruct(office, Instruction::Pause(true));
                self.piloting.resume_at_us.get_or_insert(until_us);
            }
            Fault::Maintenance => {
                let is_set = self.random.chance(600);
                self.instruct(office, Instruction::Maintenance { node, epoch, is_set });
            }
            Fault::Stage => {
                let changes = if self.random.chance(200) { vec![Change::Lost(node)] } else { self.any_change(office) };
                self.spawn(office, async |host| {
                    host.log(|| format!("an operator stages {changes:?}"));
                    host.stage_changes(changes).expect("simulated changes are well-formed");
                    host.world().schedule_cleanup();
                    announce(&host).await;
                });
            }
            _ => return false,
        }
        true
    }

    fn stop_until(&mut self, node: NodeId, until_us: u64) {
        self.stop(number(node));
        self.queue.push(until_us, Event::Start(number(node)));
    }

    /// The machine of a node that lost its directory may start again, as a new node at the same address.
    pub(in crate::world) fn return_empty(&mut self, node: usize) {
        if self.piloting.is_on && self.random.chance(RETURNING) {
            let former = active(self.newest()).find(|member| member.id == identity(node)).cloned();
            former.iter().for_each(|former| self.start_newcomer(Some(former)));
        }
    }

    fn start_newcomer(&mut self, replaces: Option<&Member>) {
        let Some(node) = (0..self.plan.nodes).find(|node| self.nodes[*node].is_waiting) else { return };
        let layout = Arc::clone(self.newest());
        let mut member = self.start_spare(node, &layout, replaces.map(|old| old.zone.clone()));
        let is_free = |old: &&Member| {
            let mut heirs = self.piloting.facts.newcomers.values().filter(|(new, _)| new.addresses == old.addresses);
            self.nodes[number(old.id)].is_out && heirs.all(|(new, _)| self.nodes[number(new.id)].is_out)
        };
        if let Some(old) = replaces.filter(is_free) {
            member.addresses.clone_from(&old.addresses);
        }
        self.trace.line(self.now_us, || format!("n{node} asks to join, replacing {:?}", replaces.map(|old| &old.name)));
        self.piloting.facts.newcomers.insert(member.id, (member, replaces.map(|old| old.id)));
    }

    pub(in crate::world) fn has_asked_to_join(&self, node: usize) -> bool {
        self.piloting.facts.newcomers.contains_key(&identity(node))
    }

    /// What a node requests for itself.
    pub(super) fn own_changes(&self, node: usize) -> Vec<Change> {
        let (id, layout, facts) = (identity(node), self.nodes[node].ring.newest(), &self.piloting.facts);
        let mut changes = Vec::new();
        if let Some(member) = active(layout).find(|member| member.id == id) {
            let address = facts.addresses.get(&id).filter(|address| !member.addresses.contains(address));
            changes.extend(address.map(|address| Change::Addresses { node: id, addresses: vec![address.clone()] }));
        } else if let Some((member, replaces)) = facts.newcomers.get(&id).filter(|_| !self.was_member(node)) {
            changes.push(Change::Join(member.clone()));
            changes.extend(replaces.filter(|old| is_active(layout, *old)).map(|old| Change::Replace { old, new: id }));
        }
        changes
    }

    /// Operators clear the staged changes a little later, whether or not they have committed them.
    pub(in crate::world) fn schedule_cleanup(&mut self) {
        self.piloting.clear_at_us.get_or_insert(self.now_us + self.random.around(3_000_000));
    }

    /// Each instruction follows all earlier ones, so that the oracle knows their order without reading clocks.
    pub(super) fn instruct(&mut self, office: usize, instruction: Instruction) {
        let entry = match instruction {
            Instruction::Pause(is_paused) => Some(Policy::pause(is_paused)),
            Instruction::Leave { node, .. } => Mark::Leave.entry(self.newest(), node, true),
            Instruction::Maintenance { node, is_set, .. } => Mark::Maintenance.entry(self.newest(), node, is_set),
        };
        self.trace.line(self.now_us, || format!("an operator tells n{office}: {instruction:?}"));
        let mut settings = Settings::default();
        self.nodes.iter().for_each(|node| settings.join(&node.tables.settings()));
        let wall_ms = self.nodes[office].wall_ms(self.now_us);
        entry.expect("the node is active").write(&mut settings, wall_ms, identity(office));
        self.piloting.facts.instructions.push(instruction);
        let count = self.piloting.facts.instructions.len();
        settings.set_versioned(INSTRUCTIONS, vec![0; count], count as u64);
        self.edit_settings(office, |stored| *stored = settings);
        self.spawn(office, async |host| spread_settings(&host).await);
    }

    /// Does what has become due after earlier commands and changes.
    pub(super) fn follow_up(&mut self) {
        let Some(office) = self.last_office() else { return };
        if self.piloting.resume_at_us.take_if(|at_us| *at_us <= self.now_us).is_some() {
            self.instruct(office, Instruction::Pause(false));
        }
        if self.piloting.clear_at_us.take_if(|at_us| *at_us <= self.now_us).is_some() {
            self.clear_staged(office);
        }
        // An operator may take a leaving node back, which needs that node.
        if !self.plan.faults.change_ring() && self.is_stable() {
            let layout = Arc::clone(self.newest());
            let leaving = layout.members.iter().filter(|member| member.state == MemberState::Leaving);
            leaving.for_each(|member| self.retire(office, number(member.id)));
        }
    }

    /// Switches off a leaving node that says it may be stopped, or locks out a replaced one that has no disk.
    fn retire(&mut self, office: usize, node: usize) {
        let (id, state) = (identity(node), &self.nodes[node]);
        if state.process.as_ref().is_some_and(|process| process.control.state().is_departure_confirmed()) {
            self.trace.line(self.now_us, || format!("n{node} has left and is switched off"));
            self.switch_off(node);
        } else if state.is_out && self.nodes[office].tables.departures().of(id) == Some(Departure::Replaced) {
            self.spawn(office, async move |host| host.lock_out(id).map(|()| host.world().locked_out.insert(node)));
        }
    }
}
