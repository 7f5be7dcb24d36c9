//! The leader's side of an audit: it takes all nodes through the same steps, and gives up when any of them fails.

use alloc::{boxed::Box, collections::BTreeMap, sync::Arc, vec, vec::Vec};
use core::mem;

use super::{
    Answer, Ask, Horizon, Mark, Next, Notes, RegionAsk, Reply, Request, Scope, Step, Tally, Task, Ticket,
    participant::Phase, participants, unavailable,
};
use crate::{
    bug::{self, Bug},
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, NodeIndex, PARTITION_BITS_MAX},
    operation::Failure,
    region_role::RegionRole,
};

/// The first and the longest wait between two polls of a step.
const POLL_MS_MIN: u64 = 5;
const POLL_MS_MAX: u64 = 250;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditPlan {
    pub scope: Scope,
    /// How long a record must have been dead; 0 for an operator's audit.
    pub grace_ms: u64,
    /// Stop after the sweep, and remove nothing.
    pub is_dry_run: bool,
    /// A random number.
    pub salt: u64,
    /// The pause between drain and fence, so that clients' writes in flight arrive before they would be refused. Safety
    /// does not depend on it.
    pub settle_ms: u64,
}

/// Why an audit has ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The nodes that did not answer, or failed.
    pub nodes: Vec<NodeIndex>,
    /// The error of the first.
    pub failure: Box<Failure>,
    /// A replaced node that may be locked out if this lasts: no other node is away, since an acknowledged write could
    /// be on just those two, and no partition is moving.
    pub may_lock_out: Option<NodeId>,
}

#[derive(Debug)]
pub struct Audit {
    plan: AuditPlan,
    epoch: u64,
    partition_bits: u8,
    role: RegionRole,
    is_barrier: bool,
    /// Whether the other regions are running a barrier.
    awaits_regions: bool,
    departures: Arc<Departures>,
    nodes: Vec<(NodeIndex, NodeId)>,
    /// In the order of `nodes`; empty until the audit is open.
    tickets: Vec<Ticket>,
    phase: Phase,
    /// The step, until the nodes were told to start it.
    unsent: Option<Step>,
    /// The positions in `nodes` of those that have not finished the phase.
    pending: Vec<usize>,
    poll_ms: u64,
    clocks_ms: Vec<u64>,
    marks: BTreeMap<NodeId, Mark>,
    notes: Notes,
    tally: Tally,
}

impl Audit {
    pub fn new(layout: &Layout, departures: Departures, plan: AuditPlan) -> Self {
        let nodes: Vec<_> = participants(layout, &departures).collect();
        Self {
            epoch: layout.epoch,
            partition_bits: layout.partition_bits,
            role: RegionRole::STANDALONE,
            is_barrier: false,
            awaits_regions: false,
            departures: Arc::new(departures),
            pending: (0..nodes.len()).collect(),
            nodes,
            tickets: Vec::new(),
            phase: Phase::Open,
            unsent: None,
            poll_ms: POLL_MS_MIN,
            clocks_ms: Vec::new(),
            marks: BTreeMap::new(),
            notes: Notes::new(plan.salt),
            tally: Tally::default(),
            plan,
        }
    }

    /// In the primary region, the audit covers all regions. Elsewhere it removes nothing.
    #[must_use]
    pub fn in_region(self, role: RegionRole) -> Self {
        Self { role, ..self }
    }

    /// Makes it a secondary region's part in the primary's audit: it drains and fences although it removes nothing.
    #[must_use]
    pub fn barrier(self) -> Self {
        Self { is_barrier: true, ..self }
    }

    /// What a completed audit has noted, for a ring with this number of partition bits.
    pub fn notes(&self, bits: u8) -> Notes {
        self.notes.rescaled(self.partition_bits, bits.min(PARTITION_BITS_MAX))
    }

    fn has_nothing(&self) -> bool {
        self.phase == Phase::Sweep && self.tally.due == self.tally.differing && !self.tally.has_pins && !self.is_barrier
    }

    /// Whether the other regions run a barrier after the current phase.
    fn needs_regions(&self) -> bool {
        let is_due = matches!(self.phase, Phase::Sweep | Phase::Fence) && !self.has_nothing() && !self.plan.is_dry_run;
        is_due && self.role.is_linked && self.role.is_primary
    }

    fn start_following(&mut self) -> Next<Result<Tally, Blocked>> {
        self.unsent = self.following();
        (self.pending, self.poll_ms) = ((0..self.nodes.len()).collect(), POLL_MS_MIN);
        match self.unsent {
            None => Next::End(Ok(self.tally)),
            Some(Step::Fence { .. }) => Next::Wait(self.plan.settle_ms),
            Some(_) => self.ask(),
        }
    }

    fn ask(&mut self) -> Next<Result<Tally, Blocked>> {
        if self.is_barrier && self.role.is_primary {
            return Next::End(Err(unavailable("the regions are changing").into()));
        }
        if self.pending.is_empty() {
            return Next::End(Err(unavailable("the ring has no node that can take part in an audit").into()));
        }
        let step = self.unsent.take();
        let request = |at: usize| match (self.tickets.get(at), &step) {
            (None, _) => Request::Open {
                epoch: self.epoch,
                region_term: self.role.term,
                departures: Arc::clone(&self.departures),
            },
            (Some(&ticket), Some(step)) => Request::Start { ticket, step: step.clone() },
            (Some(&ticket), None) => Request::Poll { ticket },
        };
        Next::Ask(self.pending.iter().map(|&at| Ask::Node { to: self.nodes[at].0, request: request(at) }).collect())
    }

    fn opened(&mut self, answers: Vec<Answer>) -> Result<(), Blocked> {
        let (mut failed, mut is_ring_stable) = (Vec::new(), true);
        for (node, answer) in mem::take(&mut self.nodes).into_iter().zip(answers) {
            match answer {
                Answer::Reply(Reply::Opened { ticket, wall_ms, is_stable }) => {
                    self.nodes.push(node);
                    self.tickets.push(ticket);
                    self.clocks_ms.push(wall_ms);
                    is_ring_stable &= is_stable;
                }
                other => failed.push((node, other.into_failure())),
            }
        }
        self.pending.clear();
        let may_lock_out = match failed[..] {
            [((_, id), _)] if is_ring_stable && self.departures.of(id) == Some(Departure::Replaced) => Some(id),
            _ => None,
        };
        if bug::is_on(Bug::ReapWithOwnerAway) {
            self.marks.extend(failed.drain(..).map(|((_, id), _)| (id, Mark::default())));
        }
        blocked(failed).map_err(|blocked| Blocked { may_lock_out, ..blocked })
    }

    fn answered(&mut self, answers: Vec<Answer>) -> Result<(), Blocked> {
        let mut failed = Vec::new();
        for (at, answer) in mem::take(&mut self.pending).into_iter().zip(answers) {
            match (self.phase, answer) {
                (_, Answer::Reply(Reply::Working)) => self.pending.push(at),
                (Phase::Sweep | Phase::Release, Answer::Reply(Reply::Counted(tally))) => self.tally.add(&tally),
                (Phase::Begin, Answer::Reply(Reply::Begun)) => {}
                (Phase::Drain, Answer::Reply(Reply::Drained(mark))) => drop(self.marks.insert(self.nodes[at].1, mark)),
                (Phase::Fence, Answer::Reply(Reply::Fenced(notes))) => self.notes.join(&notes),
                (_, other) => failed.push((self.nodes[at], other.into_failure())),
            }
        }
        blocked(failed)
    }

    /// The step after the current phase. An audit that has confirmed nothing goes straight to the release, which tells
    /// the nodes that reaping is not stalled.
    fn following(&mut self) -> Option<Step> {
        let phase = match self.phase.following()? {
            _ if self.phase == Phase::Sweep && self.plan.is_dry_run => return None,
            _ if self.has_nothing() => Phase::Release,
            phase => phase,
        };
        let salt = self.plan.salt;
        self.phase = phase;
        Some(match phase {
            Phase::Open | Phase::Sweep => {
                let horizon = Horizon::agreed(self.clocks_ms.clone(), self.plan.grace_ms);
                Step::Sweep { scope: self.plan.scope.clone(), horizon, salt }
            }
            Phase::Begin => Step::Begin { salt },
            Phase::Drain => Step::Drain,
            Phase::Fence => Step::Fence { marks: Arc::new(self.marks.clone()) },
            Phase::Release => Step::Release { notes: Arc::new(self.notes.clone()) },
        })
    }
}

impl Task for Audit {
    type Output = Result<Tally, Blocked>;

    fn next(&mut self, mut answers: Vec<Answer>) -> Next<Self::Output> {
        if answers.is_empty() {
            return self.ask();
        }
        if mem::take(&mut self.awaits_regions) {
            match answers.remove(0) {
                Answer::Reply(Reply::Fenced(notes)) => self.notes.join(&notes),
                other => return Next::End(Err(other.into_failure().into())),
            }
            return self.start_following();
        }
        let taken = if self.phase == Phase::Open { self.opened(answers) } else { self.answered(answers) };
        if let Err(blocked) = taken {
            return Next::End(Err(blocked));
        }
        if !self.pending.is_empty() {
            let wait_ms = self.poll_ms;
            self.poll_ms = (wait_ms + wait_ms / 2).min(POLL_MS_MAX);
            return Next::Wait(wait_ms);
        }
        self.awaits_regions = self.needs_regions();
        match self.awaits_regions {
            true => Next::Ask(vec![Ask::Regions(RegionAsk::Barrier { salt: self.plan.salt })]),
            false => self.start_following(),
        }
    }
}

impl From<Failure> for Blocked {
    fn from(failure: Failure) -> Self {
        Self { nodes: Vec::new(), failure: failure.into(), may_lock_out: None }
    }
}

fn blocked(failed: Vec<((NodeIndex, NodeId), Failure)>) -> Result<(), Blocked> {
    let nodes = failed.iter().map(|((index, _), _)| *index).collect();
    failed
        .into_iter()
        .next()
        .map_or(Ok(()), |(_, failure)| Err(Blocked { nodes, failure: failure.into(), may_lock_out: None }))
}
