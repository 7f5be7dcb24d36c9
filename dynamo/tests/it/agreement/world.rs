//! A simulation of Paxos acceptors and proposers on a network that loses, duplicates and reorders messages. A crashed
//! node keeps its durable state; a wiped node loses everything, including its identity. The main invariant is that no
//! epoch ever has two layouts.

use std::{
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    sync::Arc,
};

use bytes::Bytes;
use dynamo::{
    acceptor::{Acceptor, AcceptorReply, Ballot},
    ident::NodeId,
    layout::{Layout, Member, MemberState, NodeIndex},
    planner::{Desired, plan},
    proposer::{Effect, ProposalOutcome, Proposer},
    random::Random,
    tick::Tick,
};

use crate::support::sample::member;

/// How long an operator waits for the outcome of a proposal.
const PROPOSAL_TIMEOUT_MS: u64 = 6_000;

/// The maximum number of epochs that a run decides.
const EPOCHS_MAX: u64 = 4;

/// A cache of planned layouts, because many runs ask for the same ones.
#[derive(Default)]
pub(crate) struct Plans(BTreeMap<([u8; 16], u64), Arc<Layout>>);

impl Plans {
    /// One of several layouts that may follow `old`: `choice` joins or leaves.
    pub(crate) fn next(&mut self, old: &Layout, choice: u64) -> Arc<Layout> {
        let next = self.0.entry((old.hash(), choice)).or_insert_with(|| {
            let mut members = old.members.clone();
            let active = members.iter().filter(|member| member.state == MemberState::Active).count();
            if choice == 0 && active > 2 {
                let leaver = members.iter().rposition(|member| member.state == MemberState::Active);
                members[leaver.expect("somebody is active")].state = MemberState::Leaving;
            } else {
                members.push(member((100 * old.epoch + choice) as u16, 0, 1));
            }
            Arc::new(planned(Some(old), members))
        });
        Arc::clone(next)
    }
}

/// A first layout of this many nodes, with identities from 1 on.
pub(crate) fn first(nodes: u16) -> Layout {
    planned(None, (0..nodes).map(|number| member(number, 0, 1)).collect())
}

fn planned(old: Option<&Layout>, members: Vec<Member>) -> Layout {
    let desired = Desired { cluster: 5, partition_bits: Some(3), ..Desired::of(members) };
    plan(old, &desired).expect("it can be planned").layout
}

struct Proposal {
    number: u64,
    /// The hash of the proposed layout.
    wanted: [u8; 16],
    proposer: Proposer,
}

struct Node {
    id: NodeId,
    /// Durable: the newest layout that the node knows to be decided.
    newest: Arc<Layout>,
    /// Durable: the acceptor's encoded state.
    written: Option<Vec<u8>>,
    /// Volatile: present only while the node is up.
    acceptor: Option<Acceptor>,
    proposals: Vec<Proposal>,
    armed: Option<u64>,
}

#[derive(Clone, Debug)]
enum Event {
    Question {
        from: usize,
        proposal: u64,
        effect: Effect,
    },
    Answer {
        to: usize,
        proposal: u64,
        from: NodeIndex,
        ballot: Ballot,
        answer: AcceptorReply,
    },
    Fetched {
        to: usize,
        proposal: u64,
        layout: Arc<Layout>,
    },
    /// A node learns what was decided.
    News {
        to: usize,
        layout: Arc<Layout>,
    },
    Tick {
        node: usize,
    },
}

pub(crate) struct World<'a> {
    now: u64,
    random: Random,
    plans: &'a mut Plans,
    nodes: Vec<Node>,
    /// By time, earliest first, and by number.
    queue: BinaryHeap<std::cmp::Reverse<(u64, u64)>>,
    events: BTreeMap<u64, Event>,
    numbered: u64,
    /// One message in this many is lost, and one in this many is duplicated; 0 for none.
    loss: u64,
    /// What was decided, by epoch.
    pub(crate) decided: BTreeMap<u64, [u8; 16]>,
    wanted: BTreeMap<[u8; 16], u64>,
    /// Proposed layouts that their proposer reported as not applied.
    denied: BTreeSet<[u8; 16]>,
    /// The first violation of an invariant.
    pub(crate) violation: Option<String>,
}

impl<'a> World<'a> {
    pub(crate) fn new(seed: u64, plans: &'a mut Plans) -> Self {
        let mut random = Random::new(seed);
        let count = [1, 3, 3, 4, 5, 7][random.index(6)];
        let first = Arc::new(first(count));
        let node = |member: &Member| Node {
            id: member.id,
            newest: Arc::clone(&first),
            written: None,
            acceptor: Some(Acceptor::new(1)),
            proposals: Vec::new(),
            armed: None,
        };
        let nodes = first.members.iter().map(node).collect();
        let loss = [0, 0, 4, 8][random.index(4)];
        Self {
            now: 0,
            random,
            plans,
            nodes,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            numbered: 0,
            loss,
            decided: BTreeMap::new(),
            wanted: BTreeMap::new(),
            denied: BTreeSet::new(),
            violation: None,
        }
    }

    /// Faults for a while, then none; at the end an administrator must get an answer. Returns what went wrong.
    pub(crate) fn run(mut self) -> Option<String> {
        for _ in 0..60 {
            self.fault();
            for _ in 0..12 {
                self.step();
            }
        }
        self.loss = 0;
        for at in 0..self.nodes.len() {
            self.restart(at);
        }
        while self.violation.is_none() && self.step() {}
        self.finish();
        self.violation
    }

    fn fault(&mut self) {
        let at = self.random.index(self.nodes.len());
        match self.random.below(8) {
            0..=2 => self.propose(at),
            3 => self.crash(at),
            4..=5 => self.restart(at),
            6 if self.random.below(6) == 0 && self.may_wipe() => self.wipe(at),
            _ => {}
        }
    }

    /// Only a minority may be wiped permanently. Beyond that, nothing can be decided, which is safe but uninteresting.
    fn may_wipe(&self) -> bool {
        let known: BTreeSet<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        self.nodes.iter().all(|node| {
            let acceptors = &node.newest.electors;
            let there =
                acceptors.iter().filter(|at| known.contains(&node.newest.members[usize::from(at.0)].id)).count();
            there > acceptors.len() / 2 + 1
        })
    }

    fn propose(&mut self, at: usize) {
        let (random, choice) = (self.random.next_u64(), self.random.below(4));
        if self.nodes[at].newest.epoch > EPOCHS_MAX || self.nodes[at].acceptor.is_none() {
            return;
        }
        let parent = Arc::clone(&self.nodes[at].newest);
        let layout = self.plans.next(&parent, choice);
        let mut effects = Vec::new();
        let (now, deadline) = (Tick(self.now), Tick(self.now + PROPOSAL_TIMEOUT_MS));
        let proposer = Proposer::new(now, deadline, self.nodes[at].id, parent, &layout, random, &mut effects);
        self.numbered += 1;
        let (number, wanted) = (self.numbered, layout.hash());
        *self.wanted.entry(wanted).or_default() += 1;
        self.denied.remove(&wanted);
        let proposer = proposer.expect("the plan follows its parent");
        self.nodes[at].proposals.push(Proposal { number, wanted, proposer });
        self.execute(at, number, effects);
        self.arm(at);
    }

    fn crash(&mut self, at: usize) {
        self.nodes[at].acceptor = None;
        self.nodes[at].proposals.clear();
    }

    fn restart(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.acceptor.is_none() {
            node.acceptor = Some(Acceptor::restore(node.newest.epoch, node.written.as_deref()));
        }
    }

    /// Wipes a node's disk. It returns with a new identity, and only a layout that it was given.
    fn wipe(&mut self, at: usize) {
        self.numbered += 1;
        let node = &mut self.nodes[at];
        node.id = NodeId(u128::from(self.numbered) << 64);
        node.written = None;
        node.acceptor = None;
        node.proposals.clear();
        self.restart(at);
    }

    fn send(&mut self, event: Event) {
        if self.loss > 0 && self.random.below(self.loss) == 0 {
            return;
        }
        let copies = 1 + u64::from(self.loss > 0 && self.random.below(self.loss) == 0);
        for _ in 0..copies {
            let slow = self.random.below(10) == 0;
            let delay = 1 + self.random.below(if slow { 3_000 } else { 60 });
            self.post(delay, event.clone());
        }
    }

    fn post(&mut self, delay: u64, event: Event) {
        self.numbered += 1;
        self.queue.push(std::cmp::Reverse((self.now + delay, self.numbered)));
        self.events.insert(self.numbered, event);
    }

    fn arm(&mut self, at: usize) {
        let next = self.nodes[at].proposals.iter().filter_map(|proposal| proposal.proposer.next_deadline()).min();
        let Some(next) = next.map(|next| next.0.max(self.now + 1)) else { return };
        if self.nodes[at].armed.is_none_or(|armed| next < armed) {
            self.nodes[at].armed = Some(next);
            self.post(next - self.now, Event::Tick { node: at });
        }
    }

    fn step(&mut self) -> bool {
        let Some(std::cmp::Reverse((when, number))) = self.queue.pop() else { return false };
        self.now = when;
        let event = self.events.remove(&number).expect("every number has an event");
        match event {
            Event::Question { from, proposal, effect } => self.question(from, proposal, effect),
            Event::Answer { to, proposal, from, ballot, answer } => {
                let random = self.random.next_u64();
                self.drive(to, proposal, |proposer, now, effects| {
                    proposer.answer(now, random, from, ballot, answer, effects);
                });
            }
            Event::Fetched { to, proposal, layout } => {
                self.drive(to, proposal, |proposer, _, effects| proposer.fetched(&layout, effects));
            }
            Event::News { to, layout } => self.learn(to, &layout),
            Event::Tick { node } => {
                // One that was overtaken by an earlier one has nothing to do.
                if self.nodes[node].armed != Some(self.now) {
                    return true;
                }
                self.nodes[node].armed = None;
                let numbers: Vec<u64> = self.nodes[node].proposals.iter().map(|proposal| proposal.number).collect();
                for number in numbers {
                    let random = self.random.next_u64();
                    self.drive(node, number, |proposer, now, effects| {
                        if proposer.next_deadline().is_some_and(|next| next <= now) {
                            proposer.tick(now, random, effects);
                        }
                    });
                }
                self.arm(node);
            }
        }
        true
    }

    fn drive(&mut self, at: usize, number: u64, input: impl FnOnce(&mut Proposer, Tick, &mut Vec<Effect>)) {
        let now = Tick(self.now);
        let mut effects = Vec::new();
        let Some(proposal) = self.nodes[at].proposals.iter_mut().find(|proposal| proposal.number == number) else {
            return;
        };
        input(&mut proposal.proposer, now, &mut effects);
        self.execute(at, number, effects);
        self.arm(at);
    }

    fn execute(&mut self, at: usize, proposal: u64, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Done(outcome) => {
                    let done = self.nodes[at].proposals.iter().position(|known| known.number == proposal);
                    let ended = self.nodes[at].proposals.remove(done.expect("it runs here"));
                    self.done(at, ended.wanted, &outcome);
                }
                effect => self.send(Event::Question { from: at, proposal, effect }),
            }
        }
    }

    fn question(&mut self, from: usize, proposal: u64, effect: Effect) {
        let (Effect::Prepare { to, .. } | Effect::Accept { to, .. } | Effect::Fetch { from: to, .. }) = &effect else {
            return;
        };
        let at = usize::from(to.0);
        let Some(node) = self.nodes.get_mut(at) else { return };
        let Some(acceptor) = &mut node.acceptor else { return };
        let (ballot, answer) = match &effect {
            Effect::Prepare { epoch, ballot, .. } => {
                (*ballot, acceptor.prepare(node.id, &node.newest, *epoch, *ballot))
            }
            Effect::Accept { epoch, ballot, layout, .. } => {
                let layout: &Bytes = layout;
                (*ballot, acceptor.accept(node.id, &node.newest, *epoch, *ballot, layout))
            }
            Effect::Fetch { epoch, .. } => {
                if node.newest.epoch == *epoch {
                    let layout = Arc::clone(&node.newest);
                    self.send(Event::Fetched { to: from, proposal, layout });
                }
                return;
            }
            Effect::Done(_) => return,
        };
        node.written = Some(acceptor.encode());
        let to_index = *to;
        self.send(Event::Answer { to: from, proposal, from: to_index, ballot, answer });
    }

    fn learn(&mut self, at: usize, layout: &Arc<Layout>) {
        let node = &mut self.nodes[at];
        if layout.check_after(&node.newest).is_ok() {
            node.newest = Arc::clone(layout);
            if let Some(acceptor) = &mut node.acceptor {
                acceptor.decided(layout.epoch);
            }
        }
    }

    fn done(&mut self, at: usize, wanted: [u8; 16], outcome: &ProposalOutcome) {
        match outcome {
            ProposalOutcome::Decided(layout) | ProposalOutcome::Conflict(layout) => {
                let (epoch, hash) = (layout.epoch, layout.hash());
                if *self.decided.entry(epoch).or_insert(hash) != hash {
                    self.violate(format!("two layouts for epoch {epoch}"));
                }
                if (hash == wanted) != matches!(outcome, ProposalOutcome::Decided(_)) {
                    self.violate(format!(
                        "epoch {epoch} is what was wanted, or is not, and the proposer says otherwise"
                    ));
                }
                if self.denied.contains(&hash) {
                    self.violate(format!("epoch {epoch} is a layout of which nothing was said to be done"));
                }
                let told: Vec<usize> = (0..self.nodes.len()).filter(|_| self.random.below(3) > 0).collect();
                for to in told.into_iter().chain([at]) {
                    self.send(Event::News { to, layout: Arc::clone(layout) });
                }
            }
            ProposalOutcome::Undecided { .. } => {
                if self.wanted[&wanted] == 1 {
                    self.denied.insert(wanted);
                }
            }
            ProposalOutcome::Unknown => {}
        }
    }

    fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    /// With the network healed and all nodes up, a proposer must learn what was decided.
    fn finish(&mut self) {
        if self.violation.is_some() {
            return;
        }
        let newest = self.nodes.iter().map(|node| Arc::clone(&node.newest)).max_by_key(|layout| layout.epoch);
        let newest = newest.expect("there are nodes");
        for at in 0..self.nodes.len() {
            self.nodes[at].newest = Arc::clone(&newest);
            self.nodes[at].acceptor.as_mut().expect("all are up").decided(newest.epoch);
        }
        if newest.epoch > EPOCHS_MAX {
            return;
        }
        let proposed = newest.epoch + 1;
        self.propose(0);
        while self.violation.is_none() && self.step() {}
        let there = |at: &&NodeIndex| {
            let id = newest.members[usize::from(at.0)].id;
            self.nodes.get(usize::from(at.0)).is_some_and(|node| node.id == id)
        };
        let can_decide = newest.electors.iter().filter(there).count() > newest.electors.len() / 2;
        if can_decide && !self.decided.contains_key(&proposed) && self.violation.is_none() {
            self.violate(format!("epoch {proposed} was not decided although nothing stood in the way"));
        }
    }
}
