//! The leader's side of an audit ([`crate::reap`]). The leader takes all nodes through the same steps, and exempts the
//! partitions that absent nodes may hold data for.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec::Vec,
};
use core::mem;

use super::{
    Answer, Ask, Clearances, Held, Horizon, Next, Notes, RegionAsk, Reply, Request, Rules, Scope, Step, Tally, Task,
    Ticket,
    clearances::Clearance,
    custody_term,
    participant::{NUMBER_MIN, Phase},
    participants, unavailable,
};
use crate::{
    custody::Custody,
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{NodeIndex, PARTITION_BITS_MAX},
    operation::Failure,
    region_role::RegionRole,
    ring::Ring,
    settings::Settings,
    upgrade::ClusterVersion,
};

/// The first and the longest wait between two polls of a step. In a large ring, the longest is a millisecond per node.
const POLL_MS_MIN: u64 = 5;
const POLL_MS_MAX: u64 = 250;

/// How long a node may take for a step that most nodes have finished, before it counts as absent. Its disk may be hung.
const STRAGGLER_MS: u64 = 600_000;

/// The maximum number of absent nodes, whose list is sent to every node. This many already block reaping in three
/// quarters of a ring of 3,000 nodes.
const ABSENT_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditPlan {
    pub scope: Scope,
    /// How long a record must have been dead; 0 for an operator's audit.
    pub grace_ms: u64,
    /// Stop after listing the dead records (the sweep), and remove nothing.
    pub is_dry_run: bool,
    /// A random number.
    pub salt: u64,
    /// The pause between the drain and the audit fence, so that clients' writes in flight arrive before they would be
    /// refused. Safety does not depend on it.
    pub settle_ms: u64,
}

/// Why an audit has ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The nodes that did not answer, or failed.
    pub nodes: Vec<NodeIndex>,
    /// The first of those nodes' errors.
    pub failure: Box<Failure>,
    /// A replaced node that may be locked out if the blockage persists. Set only if no partition is moving and no other
    /// node is absent, since an acknowledged write could be on just those two nodes.
    pub may_lock_out: Option<NodeId>,
}

#[derive(Debug)]
pub struct Audit {
    plan: AuditPlan,
    ring: Arc<Ring>,
    role: RegionRole,
    is_barrier: bool,
    departures: Arc<Departures>,
    /// The audit's number, higher than the marks of all nodes and clearances.
    number: u64,
    custody: Custody,
    custody_term: Option<u64>,
    clearances: Clearances,
    opened: BTreeSet<NodeId>,
    /// The nodes that have missed no step.
    present: BTreeMap<NodeIndex, NodeProgress>,
    failures: BTreeMap<NodeIndex, Failure>,
    absent: BTreeMap<NodeIndex, Held>,
    /// The partitions that absent nodes may hold.
    blocked: BTreeSet<u32>,
    /// The nodes that have finished the audit fence.
    cleared: BTreeMap<NodeIndex, Clearance>,
    phase: Phase,
    /// The step, until the nodes were asked to start it.
    unsent: Option<Step>,
    /// The nodes that have not finished the phase.
    pending: Vec<NodeIndex>,
    poll_ms: u64,
    /// The time since most nodes have finished it.
    straggled_ms: u64,
    is_ring_stable: bool,
    clocks_ms: Vec<u64>,
    notes: Notes,
    tally: Tally,
}

#[derive(Debug)]
struct NodeProgress {
    ticket: Ticket,
    /// The partitions that the node may sweep.
    partitions: Vec<u32>,
}

type Progress = Next<Result<Tally, Blocked>>;

impl Audit {
    /// In the primary region, the audit covers all regions. Elsewhere it removes nothing.
    pub fn new(
        ring: Arc<Ring>,
        settings: &Settings,
        role: RegionRole,
        departures: Departures,
        plan: AuditPlan,
    ) -> Self {
        let clearances = Clearances::of(settings).unwrap_or_default();
        Self {
            role,
            is_barrier: false,
            pending: participants(ring.newest(), &departures).map(|(index, _)| index).collect(),
            departures: Arc::new(departures),
            number: clearances.number.saturating_add(1).max(NUMBER_MIN),
            custody: Custody::of(settings),
            custody_term: custody_term(ring.newest(), settings, role),
            clearances,
            opened: BTreeSet::new(),
            present: BTreeMap::new(),
            failures: BTreeMap::new(),
            absent: BTreeMap::new(),
            blocked: BTreeSet::new(),
            cleared: BTreeMap::new(),
            phase: Phase::Open,
            unsent: None,
            poll_ms: POLL_MS_MIN,
            straggled_ms: 0,
            is_ring_stable: true,
            clocks_ms: Vec::new(),
            notes: Notes::new(plan.salt),
            tally: Tally::default(),
            plan,
            ring,
        }
    }

    /// Makes it a secondary region's part in the primary's audit: it drains and sets the audit fence although it
    /// removes nothing.
    #[must_use]
    pub fn barrier(self) -> Self {
        Self { is_barrier: true, ..self }
    }

    /// The notes of a completed audit, rescaled for a ring with this number of partition bits.
    pub fn notes(&self, bits: u8) -> Notes {
        self.notes.rescaled(self.ring.newest().partition_bits, bits.min(PARTITION_BITS_MAX))
    }

    /// The nodes that the audit has continued without, and the partitions that each may hold.
    pub fn absent(&self) -> &BTreeMap<NodeIndex, Held> {
        &self.absent
    }

    /// The partitions that an absent node may hold and is not locked out of.
    pub fn blocked_by(&self, node: NodeIndex) -> Vec<u32> {
        let (layout, id) = (self.ring.newest(), self.id(node));
        // A node that has rejoined is trusted, even if a lock-out spreads afterward.
        let blocks = |at: &u32| layout.is_active(node) || !self.departures.locks_out(id, *at, layout.partition_bits);
        match &self.absent[&node] {
            Some(held) => held.iter().copied().filter(blocks).collect(),
            None => (0..layout.partitions()).filter(blocks).collect(),
        }
    }

    /// The partitions that each absent node blocks. `None` if that is unknown for some nodes, because their failures
    /// ended the audit.
    pub fn blockers(&self) -> Option<BTreeMap<NodeId, BTreeSet<u32>>> {
        let blockers = self.absent.keys().map(|node| (self.id(*node), BTreeSet::from_iter(self.blocked_by(*node))));
        self.knows_all_absent().then(|| blockers.collect())
    }

    /// The [blockers](Self::blockers) of an audit that these nodes would miss, without running it.
    pub fn blockers_without(mut self, nodes: impl Iterator<Item = NodeIndex>) -> BTreeMap<NodeId, BTreeSet<u32>> {
        self.failures = nodes.map(|node| (node, unavailable("the node is not responding"))).collect();
        self.block();
        self.blockers().expect("all failed nodes are blocked")
    }

    fn knows_all_absent(&self) -> bool {
        self.failures.len() == self.absent.len()
    }

    /// Why a node has missed a step.
    pub fn failure_of(&self, node: NodeIndex) -> Option<&Failure> {
        self.failures.get(&node)
    }

    /// Whether a node has joined the audit, even if it has dropped out since.
    pub fn has_opened(&self, node: NodeId) -> bool {
        self.opened.contains(&node)
    }

    /// As [`Blocked::may_lock_out`], also for an audit that has completed.
    pub fn may_lock_out(&self) -> Option<NodeId> {
        let id = self.id(*self.failures.keys().find(|node| !self.ring.newest().is_active(**node))?);
        let has_missed_open = self.clocks_ms.len() == self.present.len();
        let is_alone = self.failures.len() == 1 && has_missed_open && self.is_ring_stable;
        (is_alone && self.departures.of(id) == Some(Departure::Replaced)).then_some(id)
    }

    /// The table to store after the audit has ended, even early, unless the old one is as good.
    pub fn clearances(&self) -> Option<Clearances> {
        let is_fenced = !self.cleared.is_empty() && self.needs_clearing();
        let (layout, stamp) = (self.ring.newest(), (self.custody_term.filter(|_| is_fenced)?, self.number));
        let mut nodes = self.cleared.clone();
        for (node, held) in &self.absent {
            // Its lock-out lists what it still blocks, so it need not fill the table. Storing only those partitions would
            // let a leader that lacks the lock-out reap the others without telling their custodians.
            let is_locked_out = !layout.is_active(*node) && self.departures.is_locked_out(self.id(*node));
            let mut earlier = self.clearance(*node);
            earlier.strays.take_if(|_| is_locked_out || held.is_none());
            nodes.insert(*node, earlier);
        }
        let is_complete = participants(layout, &self.departures).all(|(node, _)| nodes.contains_key(&node));
        is_complete.then(|| Clearances::new(stamp, layout, self.custody, nodes, &self.absent))
    }

    fn id(&self, node: NodeIndex) -> NodeId {
        self.ring.newest().members[usize::from(node.0)].id
    }

    fn clearance(&self, node: NodeIndex) -> Clearance {
        self.custody_term.and_then(|term| self.clearances.get(term, &self.ring, node)).unwrap_or_default()
    }

    /// Whether an audit fence would narrow what some node may hold.
    fn needs_clearing(&self) -> bool {
        let has_strays = |node: &NodeIndex| {
            let Clearance { epoch, strays, .. } = self.clearance(*node);
            epoch < self.clearances.epoch || strays.is_none_or(|strays| !strays.is_empty())
        };
        let is_outdated = || self.clearances.epoch < self.ring.epoch() || self.present.keys().any(has_strays);
        self.custody_term.is_some() && !self.plan.is_dry_run && is_outdated()
    }

    fn has_listed(&self) -> bool {
        self.tally.due != self.tally.differing || self.tally.has_pins || self.is_barrier
    }

    fn ask(&mut self) -> Progress {
        if self.is_barrier && self.role.is_primary {
            return Next::End(Err(unavailable("the regions are changing").into()));
        }
        if self.pending.is_empty() {
            return Next::End(Err(unavailable("the ring has no node that can take part in an audit").into()));
        }
        let step = self.unsent.take();
        // The primary, which gets a barrier's notes, may run an earlier release.
        let has_ordered_notes = !self.is_barrier || self.custody_term.is_some();
        let request = |node: NodeIndex| match (self.present.get(&node), &step) {
            (None, _) => Request::Open {
                epoch: self.ring.epoch(),
                region_term: self.role.term,
                departures: Arc::clone(&self.departures),
                rules: Rules { custody_term: self.custody_term, has_ordered_notes },
            },
            (Some(seat), Some(step)) => Request::Start { ticket: seat.ticket, step: self.part(step.clone(), seat) },
            (Some(seat), None) => Request::Poll { ticket: seat.ticket },
        };
        Next::Ask(self.pending.iter().map(|&to| Ask::Node { to, request: request(to) }).collect())
    }

    /// Sends a node only the information about the partitions that it may sweep.
    fn part(&self, mut step: Step, seat: &NodeProgress) -> Step {
        if let Step::Sweep { blocked, .. } = &mut step {
            blocked.extend(seat.partitions.iter().filter(|at| self.blocked.contains(at)));
        } else if let Step::Release { notes } = &mut step {
            *notes = Arc::new(notes.only(&seat.partitions, self.ring.newest().partition_bits));
        }
        step
    }

    fn take(&mut self, node: NodeIndex, answer: Answer) -> Result<(), Failure> {
        let Answer::Reply(reply) = answer else { return Err(answer.into_failure()) };
        match (self.phase, reply) {
            (Phase::Open, Reply::Opened { ticket, wall_ms, is_stable, mark }) => {
                self.present.insert(node, NodeProgress { ticket, partitions: Vec::new() });
                self.opened.insert(self.id(node));
                self.clocks_ms.push(wall_ms);
                self.is_ring_stable &= is_stable;
                self.number = self.number.max(mark.saturating_add(1));
            }
            (_, Reply::Working) if self.straggled_ms < STRAGGLER_MS => self.pending.push(node),
            (_, Reply::Working) => return Err(unavailable("the node has not finished a step of the audit in time")),
            (Phase::Sweep | Phase::Release, Reply::Counted(tally)) => self.tally.add(&tally),
            (Phase::Begin, Reply::Begun) | (Phase::Drain, Reply::Drained(_)) => {}
            (Phase::Fence, Reply::Fenced(notes)) => {
                self.notes.join(&notes);
                if self.custody_term.is_some() {
                    let strays = notes.touched(self.ring.newest().partition_bits);
                    self.cleared.insert(node, Clearance { number: self.number, epoch: self.ring.epoch(), strays });
                }
            }
            (_, other) => return Err(Answer::Reply(other).into_failure()),
        }
        Ok(())
    }

    /// Whether the audit can go on without the nodes that have failed. The horizon needs most clocks, and most acceptors
    /// must have stored the departures.
    fn tolerates_failures(&self) -> bool {
        let electors = &self.ring.newest().electors;
        let has_acceptors = electors.iter().filter(|node| self.present.contains_key(node)).count() > electors.len() / 2;
        let are_few = has_acceptors && self.failures.len() < self.present.len().min(ABSENT_MAX);
        let are_known = self.phase != Phase::Release || self.knows_all_absent();
        self.failures.is_empty() || self.custody_term.is_some() && are_few && are_known
    }

    fn give_up(&self) -> Progress {
        let (_, failure) = self.failures.first_key_value().expect("a node has failed");
        let (nodes, failure) = (self.failures.keys().copied().collect(), failure.clone().into());
        Next::End(Err(Blocked { nodes, failure, may_lock_out: self.may_lock_out() }))
    }

    /// Blocks the partitions of the nodes that have failed in this phase.
    fn block(&mut self) {
        let failed = self.failures.keys().filter(|node| !self.absent.contains_key(node));
        let mut absent: BTreeMap<_, _> = failed.map(|node| (*node, self.clearance(*node).strays)).collect();
        if absent.values().any(Option::is_some) {
            self.clearances.add_custody(&self.ring, self.custody, &mut absent);
        }
        for (node, held) in absent {
            self.absent.insert(node, held);
            if self.blocked.len() < self.ring.newest().partitions() as usize {
                self.blocked.extend(self.blocked_by(node));
            }
        }
        self.notes.partitions.extend(&self.blocked);
    }

    fn end_phase(&mut self) -> Progress {
        self.block();
        let layout = self.ring.newest();
        if self.blocked.len() == layout.partitions() as usize && (self.phase == Phase::Fence || !self.needs_clearing())
        {
            return self.give_up();
        }
        if self.phase == Phase::Open {
            for partition in 0..layout.partitions() {
                // Each node chooses the sweeper by the cluster version that it knows.
                let sweepers = [ClusterVersion::OLDEST, ClusterVersion::NEWEST]
                    .map(|it| layout.owners_on_duty(partition, it).next());
                for sweeper in BTreeSet::from_iter(sweepers.into_iter().flatten()) {
                    self.present.entry(sweeper).and_modify(|seat| seat.partitions.push(partition));
                }
            }
        }
        let mut asks = Vec::new();
        if matches!(self.phase, Phase::Sweep | Phase::Fence) && self.has_listed() && !self.plan.is_dry_run {
            if self.role.is_linked && self.role.is_primary {
                asks.push(Ask::Regions(RegionAsk::Barrier { salt: self.plan.salt }));
            }
            // Under a layout that no present node knows, an absent one may have taken writes for any partition.
            if self.phase == Phase::Fence && !self.absent.is_empty() {
                asks.push(Ask::Acceptors);
            }
        }
        if asks.is_empty() { self.start_following() } else { Next::Ask(asks) }
    }

    fn start_following(&mut self) -> Progress {
        self.unsent = self.following();
        (self.pending, self.poll_ms, self.straggled_ms) = (self.present.keys().copied().collect(), POLL_MS_MIN, 0);
        match self.unsent {
            None => Next::End(Ok(self.tally)),
            Some(_) if self.phase == Phase::Fence => Next::Wait(self.plan.settle_ms),
            Some(_) => self.ask(),
        }
    }

    /// The step after the current phase. An audit that has nothing to remove or clear goes straight to the release,
    /// which shows the nodes that reaping is not stalled.
    fn following(&mut self) -> Option<Step> {
        self.phase = match (self.phase, self.phase.following()?) {
            (Phase::Sweep, _) if self.plan.is_dry_run => return None,
            (Phase::Sweep, _) if !self.has_listed() && !self.needs_clearing() => Phase::Release,
            (_, phase) => phase,
        };
        let salt = self.plan.salt;
        Some(match self.phase {
            Phase::Open | Phase::Sweep => {
                let horizon = Horizon::agreed(self.clocks_ms.clone(), self.plan.grace_ms);
                Step::Sweep { scope: self.plan.scope.clone(), horizon, salt, blocked: BTreeSet::new() }
            }
            Phase::Begin => Step::Begin { salt },
            Phase::Drain => Step::DrainTo { number: self.number },
            Phase::Fence => {
                let number = |node| self.clearance(node).number;
                let nodes = participants(self.ring.newest(), &self.departures).map(|(node, _)| node);
                let absent = nodes.filter(|node| !self.present.contains_key(node));
                Step::FenceExcept { absent: Arc::new(absent.map(|node| (node, number(node))).collect()) }
            }
            Phase::Release => Step::Release { notes: Arc::new(self.notes.clone()) },
        })
    }
}

impl Task for Audit {
    type Output = Result<Tally, Blocked>;

    fn next(&mut self, answers: Vec<Answer>) -> Progress {
        if answers.is_empty() {
            return self.ask();
        }
        // Between two phases, the answers are those of the other regions and of the acceptors.
        if self.pending.is_empty() {
            for answer in answers {
                match answer {
                    Answer::Reply(Reply::Fenced(notes)) => self.notes.join(&notes),
                    Answer::Reply(Reply::Working) => {}
                    other => return Next::End(Err(other.into_failure().into())),
                }
            }
            return self.start_following();
        }
        for (node, answer) in mem::take(&mut self.pending).into_iter().zip(answers) {
            let Err(failure) = self.take(node, answer) else { continue };
            self.present.remove(&node);
            self.failures.insert(node, failure);
        }
        if !self.tolerates_failures() {
            // Every node was asked, so lock-outs can proceed although the audit can't.
            if self.phase == Phase::Open {
                self.block();
            }
            return self.give_up();
        }
        if self.pending.is_empty() {
            return self.end_phase();
        }
        let wait_ms = self.poll_ms;
        self.poll_ms = (wait_ms + wait_ms / 2).min(POLL_MS_MAX.max(self.pending.len() as u64));
        if self.custody_term.is_some() && self.pending.len() < self.present.len() / 2 {
            self.straggled_ms += wait_ms;
        }
        Next::Wait(wait_ms)
    }
}

impl From<Failure> for Blocked {
    fn from(failure: Failure) -> Self {
        Self { nodes: Vec::new(), failure: failure.into(), may_lock_out: None }
    }
}
