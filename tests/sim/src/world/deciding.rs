//! Administrators and acceptors: changes are planned by the real planner and decided by the real proposer and
//! acceptors, over the simulated network. An acceptor's promises are durable before they are sent.

use std::sync::Arc;

use bytes::Bytes;
use dynamo::{
    acceptor::{Acceptor, AcceptorReply, Ballot},
    layout::{Layout, Member, MemberState, NodeIndex},
    planner::{Plan, PlanError, RingHistory, plan_after},
    proposer::{Effect, ProposalOutcome, Proposer},
    rebalance_progress::{RebalanceProgress, RebalanceReport, ReportedProgress},
    staging::{Change, StagedChanges},
};

use super::{
    World,
    faults::FaultEnd,
    queue::{Body, Event, Party},
    ring::{identity, number},
};
use crate::plan::Fault;

/// How long an administrator waits.
pub(super) const PROPOSAL_TIMEOUT_MS: u64 = 3_000;

/// How many of a thousand nodes answer an administrator in time while there are faults.
const ANSWERS: u32 = 800;

/// Most bits of partition numbers in a run.
const BITS_MAX: u8 = 6;

#[derive(Debug)]
pub(super) struct Proposing {
    /// Identifies the proposal in answers.
    pub(super) number: u64,
    pub(super) machine: Proposer,
}

#[derive(Clone, Debug)]
pub(super) struct BallotQuestion {
    proposing: u64,
    epoch: u64,
    ballot: Ballot,
    /// The layout to accept; `None` for a promise.
    layout: Option<Bytes>,
}

impl World {
    pub(super) fn administrate(&mut self, fault: Fault) -> bool {
        if fault == Fault::ForceRemove {
            return self.force_remove();
        }
        let Some(node) = self.administered_node() else { return false };
        // Lost nodes are replaced first: without them no rebalance can finish, and few can start.
        let fault = if self.lost_member().is_some() { Fault::Replace } else { fault };
        if fault == Fault::DoubleCommit {
            let (first, second) = (self.any_change(node), self.any_change(node));
            let other = self.administered_node().unwrap_or(node);
            return self.propose(node, &first) | self.propose(other, &second);
        }
        let changes = self.changes_for(node, fault);
        self.propose(node, &changes)
    }

    /// A node that an administrator can use: a running member.
    pub(super) fn administered_node(&mut self) -> Option<usize> {
        let there: Vec<usize> =
            (0..self.plan.nodes).filter(|node| self.nodes[*node].process.is_some() && self.is_member(*node)).collect();
        (!there.is_empty()).then(|| *self.random.pick(&there))
    }

    pub(super) fn any_change(&mut self, node: usize) -> Vec<Change> {
        let fault = *self.random.pick(&[Fault::Join, Fault::Leave, Fault::Replace, Fault::Reweight]);
        self.changes_for(node, fault)
    }

    fn changes_for(&mut self, node: usize, fault: Fault) -> Vec<Change> {
        let layout = Arc::clone(self.nodes[node].ring.newest());
        let active: Vec<Member> =
            layout.members.iter().filter(|member| member.state == MemberState::Active).cloned().collect();
        if active.is_empty() {
            return Vec::new();
        }
        let member = self.random.pick(&active).clone();
        match fault {
            Fault::Join => self.newcomer(&layout, None).map(Change::Join).into_iter().collect(),
            Fault::Leave if active.len() > 2 => vec![Change::Leave(member.id)],
            Fault::Replace => {
                let lost = active.iter().find(|member| self.nodes[number(member.id)].is_out).cloned();
                self.replacement(&layout, &lost.unwrap_or(member))
            }
            Fault::Reweight => vec![Change::Reweight { node: member.id, weight: self.random.between(1, 4) as u32 }],
            Fault::Abort => {
                self.nodes[node].ring.layout(layout.epoch - 1).map_or(Vec::new(), |before| undone(before, &layout))
            }
            Fault::ChangeN => vec![Change::Replicas(self.random.between(2, 5) as u8)],
            Fault::DoubleQ if layout.partition_bits < BITS_MAX => {
                vec![Change::PartitionBits(layout.partition_bits + 1)]
            }
            _ => Vec::new(),
        }
    }

    /// A new node, started and ready to join.
    fn newcomer(&mut self, layout: &Arc<Layout>, zone: Option<String>) -> Option<Member> {
        let node = (0..self.plan.nodes)
            .find(|node| !self.was_member(*node) && !self.nodes[*node].is_out && !self.has_asked_to_join(*node))?;
        Some(self.start_spare(node, layout, zone))
    }

    pub(super) fn start_spare(&mut self, node: usize, layout: &Arc<Layout>, zone: Option<String>) -> Member {
        let zones = self.plan.zones;
        if std::mem::take(&mut self.nodes[node].is_waiting) {
            self.nodes[node].ring = Arc::new(dynamo::ring::Ring::new(Arc::clone(layout)));
            self.start(node);
        }
        Member {
            id: identity(node),
            zone: zone.unwrap_or_else(|| format!("z{}", node % zones)),
            addresses: vec![format!("n{node}:1")],
            ..Member::numbered(node as u16)
        }
    }

    pub(super) fn replacement(&mut self, layout: &Arc<Layout>, old: &Member) -> Vec<Change> {
        let Some(new) = self.newcomer(layout, Some(old.zone.clone())) else { return Vec::new() };
        vec![Change::Replace { old: old.id, new: new.id }, Change::Join(new)]
    }

    /// Plans changes at a node and proposes them to the acceptors.
    pub(super) fn propose(&mut self, node: usize, changes: &[Change]) -> bool {
        let Some(plan) = self.planned(node, changes) else { return false };
        self.stage_for_operator(node, changes);
        self.propose_layout(node, &plan.layout)
    }

    /// Proposes the successor of a node's newest layout.
    pub(super) fn propose_layout(&mut self, node: usize, layout: &Layout) -> bool {
        let old = Arc::clone(self.nodes[node].ring.newest());
        let (tick, random) = (self.nodes[node].tick(self.now_us), self.random.draw());
        let mut effects = Vec::new();
        let deadline = tick.after(PROPOSAL_TIMEOUT_MS);
        let machine = Proposer::new(tick, deadline, identity(node), old, layout, random, &mut effects);
        let Ok(machine) = machine else { return false };
        let number = random;
        let Some(process) = self.nodes[node].process.as_mut() else { return false };
        process.proposing.push(Proposing { number, machine });
        self.carry_out_proposal(node, number, effects);
        self.arm(node);
        true
    }

    /// The plan of a node for these changes, if there is one and its operator accepts it.
    pub(super) fn planned(&mut self, node: usize, changes: &[Change]) -> Option<Plan> {
        let old = Arc::clone(self.nodes[node].ring.newest());
        let mut staged = StagedChanges::default();
        for change in changes {
            let stamp = staged.next_stamp(self.nodes[node].wall_ms(self.now_us), identity(node));
            if staged.stage(change.clone(), stamp).is_err() {
                return None;
            }
        }
        if staged.pending(&old).is_empty() && !self.has_lost_owners() {
            return None;
        }
        let proven = self.proven(node, &old);
        let ring = Arc::clone(&self.nodes[node].ring);
        let desired = staged.desired(&old, &proven).map(|mut desired| {
            // The planner would choose hundreds of partitions for a ring of this size, which tests nothing more and
            // takes long.
            desired.partition_bits.get_or_insert(old.partition_bits);
            desired
        });
        let plan = desired
            .map_err(PlanError::Staging)
            .and_then(|desired| plan_after(Some(RingHistory::from(&ring)), &desired));
        let plan = match plan {
            Ok(plan) if plan.summary.below_quorum > 0 && !self.plan.accepts_loss => {
                self.figures.sometimes.losses_refused += 1;
                let summary = (plan.summary.below_quorum, plan.summary.orphaned);
                self.trace.line(self.now_us, || format!("n{node} does not lose {summary:?} by {changes:?}"));
                return None;
            }
            Ok(plan) => plan,
            Err(error) => {
                self.figures.sometimes.plans_refused += 1;
                self.trace.line(self.now_us, || format!("n{node} can't plan {changes:?}: {error}"));
                return None;
            }
        };
        self.trace.line(self.now_us, || {
            let settled = proven.are_stable(&old);
            format!("n{node} proposes layout {} (stable {settled}): {changes:?}", plan.layout.epoch)
        });
        Some(plan)
    }

    /// The rebalance reports of the members that answer; some answers are lost, others come from nodes with an older
    /// layout.
    fn proven(&mut self, node: usize, layout: &Arc<Layout>) -> RebalanceProgress {
        let mut reported = ReportedProgress::new(layout);
        for other in 0..self.plan.nodes {
            let is_heard = other == node || !self.is_stormy || self.random.chance(ANSWERS);
            let Some(index) = self.position(other, other).filter(|_| is_heard) else { continue };
            // Force-removed nodes are not asked.
            let has_say = layout.member(index).is_none_or(|member| member.state != MemberState::Lost);
            if self.nodes[other].process.is_none() || !has_say {
                continue;
            }
            reported.add_report(layout, index, &self.rebalance_report(other));
        }
        RebalanceProgress::Reported(reported)
    }

    pub(super) fn rebalance_report(&self, node: usize) -> RebalanceReport {
        let has_hints = !self.nodes[node].hint_store.hints.is_empty();
        let known = self.nodes[node].ring.newest();
        RebalanceReport::new(self.position(node, node), known, &self.partition_statuses(node), has_hints)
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

    pub(super) fn drive_proposal(
        &mut self,
        node: usize,
        number: u64,
        drive: impl FnOnce(&mut Proposer, dynamo::tick::Tick, u64, &mut Vec<Effect>),
    ) {
        let (tick, random) = (self.nodes[node].tick(self.now_us), self.random.draw());
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(proposing) = process.proposing.iter_mut().find(|one| one.number == number) else { return };
        let mut effects = Vec::new();
        drive(&mut proposing.machine, tick, random, &mut effects);
        self.carry_out_proposal(node, number, effects);
        self.arm(node);
    }

    pub(super) fn wake_proposals(&mut self, node: usize) {
        let tick = self.nodes[node].tick(self.now_us);
        let Some(process) = self.nodes[node].process.as_ref() else { return };
        let due = process.proposing.iter().filter(|one| one.machine.next_deadline().is_some_and(|due| due <= tick));
        for number in due.map(|one| one.number).collect::<Vec<u64>>() {
            self.drive_proposal(node, number, |machine, tick, random, effects| machine.tick(tick, random, effects));
        }
    }

    fn carry_out_proposal(&mut self, node: usize, proposing: u64, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Prepare { to, epoch, ballot } => {
                    self.ask_acceptor(node, to, BallotQuestion { proposing, epoch, ballot, layout: None });
                }
                Effect::Accept { to, epoch, ballot, layout } => {
                    self.ask_acceptor(node, to, BallotQuestion { proposing, epoch, ballot, layout: Some(layout) });
                }
                Effect::Fetch { from, epoch } => {
                    if let Some(from) = self.number_at(node, from) {
                        self.send(node, from, 0, Body::AskLayout { epoch });
                    }
                }
                Effect::Done(outcome) => self.end_proposal(node, proposing, &outcome),
            }
        }
    }

    fn end_proposal(&mut self, node: usize, number: u64, outcome: &ProposalOutcome) {
        self.trace.line(self.now_us, || format!("n{node}'s proposal ends: {outcome}"));
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.proposing.retain(|one| one.number != number);
        }
        match outcome {
            ProposalOutcome::Decided(layout) => self.learn(node, layout),
            ProposalOutcome::Conflict(layout) => {
                self.figures.sometimes.conflicts += 1;
                self.learn(node, layout);
            }
            ProposalOutcome::Unknown | ProposalOutcome::Undecided { .. } => self.figures.sometimes.undecided += 1,
        }
    }

    fn ask_acceptor(&mut self, node: usize, to: NodeIndex, question: BallotQuestion) {
        if let Some(to) = self.number_at(node, to) {
            self.send(node, to, 0, Body::Ballot(question));
        }
    }

    pub(super) fn serve_ballot(&mut self, node: usize, from: Party, question: BallotQuestion) {
        let BallotQuestion { proposing, epoch, ballot, layout } = question;
        let newest = Arc::clone(self.nodes[node].ring.newest());
        let state = &mut self.nodes[node];
        let Some(process) = state.process.as_mut() else { return };
        let is_acceptance = layout.is_some();
        let answer = match layout {
            None => process.acceptor.prepare(identity(node), &newest, epoch, ballot),
            Some(layout) => process.acceptor.accept(identity(node), &newest, epoch, ballot, &layout),
        };
        state.promises = Some(process.acceptor.encode());
        if matches!(answer, AcceptorReply::Behind(_)) {
            self.want_layout(node, newest.epoch + 1);
        }
        let is_said = matches!(answer, AcceptorReply::Promised(_) | AcceptorReply::Accepted);
        self.send(node, from, 0, Body::BallotAnswer { proposing, ballot, answer });
        // The worst moment for a crash: after an answer was sent.
        if is_said && self.plan.faults.rate(Fault::Crash) > 0 && self.is_stormy && self.random.chance(ELECTOR_CRASH) {
            self.trace.line(self.now_us, || format!("n{node} dies after it voted (acceptance {is_acceptance})"));
            self.stop(node);
            let at_us = self.now_us + self.random.between(1_000, 400_000);
            self.queue.push(at_us, Event::Mend(FaultEnd::Restart(node)));
        }
    }

    pub(super) fn hear_ballot(
        &mut self,
        node: usize,
        from: Party,
        proposing: u64,
        ballot: Ballot,
        answer: AcceptorReply,
    ) {
        let Some(index) = self.position(node, from) else { return };
        self.drive_proposal(node, proposing, |machine, tick, random, effects| {
            machine.answer(tick, random, index, ballot, answer, effects);
        });
    }

    /// A layout has arrived that a proposal may have asked for.
    pub(super) fn fetched(&mut self, node: usize, layout: &Layout) {
        let Some(process) = self.nodes[node].process.as_ref() else { return };
        for number in process.proposing.iter().map(|one| one.number).collect::<Vec<u64>>() {
            self.drive_proposal(node, number, |machine, _, _, effects| machine.fetched(layout, effects));
        }
    }

    pub(super) fn restored_acceptor(&self, node: usize) -> Acceptor {
        Acceptor::restore(self.nodes[node].ring.epoch(), self.nodes[node].promises.as_deref())
    }
}

/// How many of a thousand votes are followed by a crash of the acceptor.
const ELECTOR_CRASH: u32 = 60;

/// The changes that revert the last layout.
fn undone(before: &Layout, now: &Layout) -> Vec<Change> {
    let mut changes = Vec::new();
    for member in &now.members {
        let earlier = before.members.iter().find(|earlier| earlier.id == member.id);
        let was_active = earlier.is_some_and(|earlier| earlier.state == MemberState::Active);
        match (was_active, member.state) {
            (false, MemberState::Active) => changes.push(Change::Leave(member.id)),
            (true, MemberState::Leaving) => {
                changes.push(Change::Join(Member { state: MemberState::Active, ..member.clone() }));
            }
            // A force-removed node never comes back.
            (true, MemberState::Active) | (true | false, MemberState::Lost | MemberState::Gone) => {}
            (false, MemberState::Leaving) => {}
        }
        let weight = earlier.map_or(member.weight, |earlier| earlier.weight);
        if was_active && weight != member.weight {
            changes.push(Change::Reweight { node: member.id, weight });
        }
    }
    if before.replicas != now.replicas {
        changes.push(Change::Replicas(before.replicas));
    }
    changes
}
