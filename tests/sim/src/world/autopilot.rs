//! Drives the real autopilot on every node. Each node has its own settings, staged changes and departures, which spread
//! only over working links. A round of reports takes no simulated time; proposals use the simulated network.

mod incidents;
mod liveness;

use std::{collections::BTreeMap, sync::Arc};

use dynamo::{
    autopilot::{self, Action, Autopilot, Commit, Decision, Observation, Options, Policy, Report, Update},
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, MemberState},
    rebalance_progress::{RebalanceProgress, ReportedProgress},
    settings::Settings,
    staging::{Change, StagedChanges},
    upgrade::ClusterVersion,
};

use super::{
    WALL_MS, World,
    queue::Event,
    ring::{identity, number},
};
use crate::{
    invariant::Invariant,
    oracle::autopilot::{Facts, Links, Orders, Proposal, is_active},
    plan::Fault,
};

const ROUND_US: u64 = 250_000;

/// The gap is less than two rounds on the slowest clock, so the oracle can check timers exactly.
pub(super) const OPTIONS: Options = Options { round_gap_ms_max: 400, splits_partitions: false };

/// The state of a run with the autopilot; empty in other runs, and once the autopilot has been judged.
#[derive(Debug, Default)]
pub(super) struct Piloting {
    /// By node.
    tables: Vec<Tables>,
    facts: Facts,
    /// When operators will clear the staged changes, and resume the autopilot.
    clear_at_us: Option<u64>,
    resume_at_us: Option<u64>,
}

/// What a node stores beside its layouts.
#[derive(Clone, Debug, Default)]
struct Tables {
    settings: Settings,
    /// How many of the operators' instructions `settings` reflects. Only the oracle uses it.
    instructions: usize,
    staged: StagedChanges,
    departures: Departures,
    /// The code of its last reason to wait, for the trace.
    waits_for: &'static str,
}

impl World {
    pub(super) fn start_autopilot(&mut self) {
        let Some(policy) = self.plan.autopilot else { return };
        let mut tables = Tables::default();
        tables.settings.raise(ClusterVersion::NEWEST);
        policy.entries().iter().for_each(|entry| entry.write(&mut tables.settings, WALL_MS, identity(0)));
        self.piloting.tables = vec![tables; self.plan.nodes];
        self.queue.push(ROUND_US, Event::AutopilotRound);
    }

    pub(super) fn autopilot_round(&mut self) {
        let Some(policy) = self.plan.autopilot.filter(|_| !self.piloting.tables.is_empty()) else { return };
        self.queue.push(self.now_us + ROUND_US, Event::AutopilotRound);
        self.follow_up();
        self.piloting.facts.links = self.links();
        for node in 0..self.plan.nodes {
            let state = &self.nodes[node];
            self.piloting.facts.observe(identity(node), state.tick(self.now_us), state.ring.newest());
            if self.reaches(node, node) {
                let peer = self.random.index(self.plan.nodes);
                self.exchange(node, peer, true);
                self.stage_own_changes(node);
                self.pilot(node, policy);
            }
        }
    }

    fn links(&mut self) -> Links {
        let runs =
            |node: &usize| self.nodes[*node].process.is_some() && self.nodes[*node].paused_until_us <= self.now_us;
        let running: Vec<usize> = (0..self.plan.nodes).filter(runs).collect();
        let mut links = Vec::new();
        for (at, &one) in running.iter().enumerate() {
            for &other in &running[at..] {
                if one == other || self.network.is_whole(one, other) && !self.befalls(Fault::Loss) {
                    links.extend([(identity(one), identity(other)), (identity(other), identity(one))]);
                }
            }
        }
        links.into_iter().collect()
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.piloting.facts.reaches(identity(from), identity(to))
    }

    /// Settings are pushed when they change, and gossiped. Reports do not carry them, so a leader's may be stale.
    fn exchange(&mut self, node: usize, peer: usize, with_settings: bool) {
        if !self.reaches(node, peer) {
            return;
        }
        for pair in [[node, peer], [peer, node]] {
            let Ok([ours, theirs]) = self.piloting.tables.get_disjoint_mut(pair) else { return };
            if ours.staged != theirs.staged {
                ours.staged.join(&theirs.staged);
            }
            ours.departures.join(&theirs.departures);
            if with_settings {
                ours.settings.join(&theirs.settings);
                ours.instructions = ours.instructions.max(theirs.instructions);
            }
        }
    }

    fn exchange_with_all(&mut self, node: usize, with_settings: bool) {
        (0..self.plan.nodes).for_each(|peer| self.exchange(node, peer, with_settings));
    }

    fn stage(&mut self, node: usize, changes: &[Change]) {
        self.exchange_with_all(node, false);
        let staged = &mut self.piloting.tables[node].staged;
        for change in changes {
            let stamp = staged.next_stamp(self.nodes[node].wall_ms(self.now_us), identity(node));
            staged.stage(change.clone(), stamp).expect("simulated changes are well-formed");
        }
        self.exchange_with_all(node, false);
    }

    /// A node is about to adopt a layout.
    pub(super) fn follow_departures(&mut self, node: usize, layout: &Layout) {
        let Some(tables) = self.piloting.tables.get_mut(node) else { return };
        tables.departures.follow(layout);
        for change in tables.staged.pending(self.nodes[node].ring.newest()) {
            if let Change::Replace { old, new } = change
                && is_active(layout, new)
                && !is_active(layout, old)
            {
                tables.departures.note(old, Departure::Replaced);
            }
        }
    }

    fn pilot(&mut self, node: usize, policy: Policy) {
        let (me, ring) = (identity(node), Arc::clone(&self.nodes[node].ring));
        let leader = autopilot::leader(ring.newest(), |other| self.reaches(node, number(other)));
        if leader.is_none_or(|leader| leader.id != me) {
            return self.autopilot_of(node).stand_by();
        }
        self.exchange_with_all(node, false);
        let (reports, progress) = self.collect_reports(node, ring.newest());
        let (now, wall_ms) = (self.nodes[node].tick(self.now_us), self.nodes[node].wall_ms(self.now_us));
        let Tables { settings, staged, departures, .. } = &self.piloting.tables[node].clone();
        let (ring, reports, progress) = (&*ring, &reports, &progress);
        let seen = Observation { me, now, wall_ms, ring, settings, staged, departures, progress, reports };
        match self.autopilot_of(node).decide(&seen) {
            Decision::Idle => self.piloting.tables[node].waits_for = "",
            Decision::Wait(wait) => {
                if std::mem::replace(&mut self.piloting.tables[node].waits_for, wait.code()) != wait.code() {
                    self.trace.line(self.now_us, || format!("n{node}'s autopilot waits: {wait}"));
                }
            }
            Decision::Store(updates) => updates.into_iter().for_each(|update| self.store_update(node, update)),
            Decision::Commit(commit) => self.commit_for_autopilot(node, policy, &commit),
        }
    }

    fn autopilot_of(&mut self, node: usize) -> &mut Autopilot {
        &mut self.nodes[node].process.as_mut().expect("the node runs").autopilot
    }

    fn collect_reports(&self, node: usize, layout: &Layout) -> (BTreeMap<NodeId, Report>, RebalanceProgress) {
        let tables = &self.piloting.tables[node];
        let members = || {
            layout.members.iter().filter(|member| matches!(member.state, MemberState::Active | MemberState::Leaving))
        };
        let probed = autopilot::nodes_to_probe(layout, &tables.staged);
        let (mut reports, mut progress) = (BTreeMap::new(), ReportedProgress::new(layout));
        for id in members().chain(&probed).map(|member| member.id) {
            let (other, index) = (number(id), layout.index_of(id));
            if let (Some(index), Some(Departure::Left | Departure::Rejected)) = (index, tables.departures.of(id)) {
                progress.trust_empty(index);
            }
            if !self.reaches(node, other) {
                continue;
            }
            if let Some(index) = index {
                progress.add_report(layout, index, &self.rebalance_report(other));
            }
            let report = Report {
                epoch: self.nodes[other].ring.epoch(),
                address: self.piloting.facts.addresses.get(&id).cloned(),
                unreachable: members().map(|peer| peer.id).filter(|peer| !self.reaches(other, number(*peer))).collect(),
                ..Report::default()
            };
            reports.insert(id, report);
        }
        (reports, RebalanceProgress::Reported(progress))
    }

    fn store_update(&mut self, node: usize, update: Update) {
        self.trace.line(self.now_us, || format!("n{node}'s autopilot stores {update:?}"));
        let tables = &mut self.piloting.tables[node];
        match update {
            Update::Setting(entry) => {
                entry.write(&mut tables.settings, self.nodes[node].wall_ms(self.now_us), identity(node));
                self.exchange_with_all(node, true);
            }
            Update::Stage(change) => self.stage(node, &[change]),
            Update::Replaced(dead) => drop(tables.departures.note(dead, Departure::Replaced)),
        }
    }

    fn commit_for_autopilot(&mut self, node: usize, policy: Policy, Commit { action, changes, plan }: &Commit) {
        let state = &self.nodes[node];
        if state.process.as_ref().is_some_and(|process| !process.proposing.is_empty()) {
            return;
        }
        let (old, new) = (state.ring.newest(), &plan.layout);
        let what = || format!("n{node}'s autopilot proposes layout {} ({action:?})", new.epoch);
        self.trace.line(self.now_us, || format!("{}: {changes:?}", what()));
        let orders = self.orders(self.piloting.tables[node].instructions, old.epoch);
        let proposal = Proposal { leader: identity(node), now: state.tick(self.now_us), policy, orders, old, new };
        if let Err(why) = self.piloting.facts.judge(&proposal) {
            self.oracle.broken(Invariant::I18, || format!("{}, but {why}", what()));
        }
        let seen = &mut self.figures.sometimes;
        seen.autopilot_failovers += u64::from(old.index_of(identity(node)) != old.electors.first().copied());
        *match action {
            Action::Address => &mut seen.autopilot_addresses,
            Action::Replace => &mut seen.autopilot_replacements,
            Action::Join => &mut seen.autopilot_joins,
            Action::Leave => &mut seen.autopilot_leaves,
            Action::RemoveDead => &mut seen.autopilot_removals,
            Action::Forget => &mut seen.autopilot_forgets,
        } += 1;
        self.propose_layout(node, new);
    }

    fn orders(&self, instructions: usize, epoch: u64) -> Orders {
        let layouts: Vec<&Layout> = self.decided.range(..=epoch).map(|(_, layout)| &**layout).collect();
        self.piloting.facts.orders(instructions, &layouts)
    }
}
