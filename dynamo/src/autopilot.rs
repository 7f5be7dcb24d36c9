//! The autopilot: decides which ring change to commit without an operator, or why to wait.
//!
//! In each round, the caller collects status reports from the nodes, calls [`Autopilot::decide`] and executes the
//! [`Decision`]. A decision to commit contains the exact plan that passed the safety checks, so changes that are staged
//! later can't become part of it. There is no leader election: if two nodes lead at once, Paxos still decides one
//! layout per epoch.
//!
//! The autopilot never force-removes a node or locks one out (rejects its data permanently), because either can lose
//! writes. It forgets a replaced node once that node has handed over its data, or once tombstone reaping or an operator
//! has locked it out.

mod guards;
mod requests;
mod stored;
#[cfg(test)]
mod tests;
mod wait;

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    string::String,
    vec,
    vec::Vec,
};

pub use requests::nodes_to_probe;
pub use stored::{Entry, JOIN_DELAY_MS_DEFAULT, Mark, Policy, authorship, is_author};
pub use wait::Wait;

use crate::{
    bug::{self, Bug},
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, Member, MemberState},
    planner::{AUTO_SPLIT_BYTES_MAX, Plan, PlanError, plan_after},
    rebalance_progress::RebalanceProgress,
    ring::Ring,
    settings::Settings,
    staging::{Change, StagedChanges, Subject, active},
    tick::Tick,
};
use requests::Requests;

/// The default of [`Options::round_gap_ms_max`]: several rounds, even if each waits for unresponsive nodes.
pub const ROUND_GAP_MS_MAX: u64 = 30_000;

/// The share of nodes that may be down before the cause is more likely the network. It also limits removals per day.
const DEAD_PERCENT_MAX: usize = 5;

/// The timers of one node's autopilot. They are not persisted or shared, so a new leader starts them again.
#[derive(Clone, Debug, Default)]
pub struct Autopilot {
    options: Options,
    last_round: Tick,
    /// Joining nodes that respond.
    answering: Timers,
    /// Members that a majority of the acceptors can't reach, or at whose address a newcomer answers.
    absent: Timers,
    /// Absent members, while neither maintenance nor a wider outage explains their absence.
    dead: Timers,
}

/// Nodes use the defaults. The simulator has shorter runs and smaller rings.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Timers restart after a longer gap between rounds, because nodes may have come and gone unobserved.
    pub round_gap_ms_max: u64,
    /// Whether the planner may split partitions as the ring grows, while no store exceeds [`AUTO_SPLIT_BYTES_MAX`].
    pub splits_partitions: bool,
}

/// The cluster state that a node has collected in one round of reports.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    pub me: NodeId,
    pub now: Tick,
    pub wall_ms: u64,
    pub ring: &'a Ring,
    pub settings: &'a Settings,
    /// Merged from all reports, like `departures` and `progress`.
    pub staged: &'a StagedChanges,
    pub departures: &'a Departures,
    pub progress: &'a RebalanceProgress,
    /// The nodes that answered under their own id: this node, other members, and those of [`nodes_to_probe`].
    pub reports: &'a BTreeMap<NodeId, Report>,
}

/// A node's status report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The epoch of its newest layout.
    pub epoch: u64,
    /// The release of its program; only compared for equality.
    pub release: String,
    /// The address that it advertises, if it answered there. Only needed for members among [`nodes_to_probe`].
    pub address: Option<String>,
    /// The members that its failure detector considers down. Only needed for acceptors.
    pub unreachable: BTreeSet<NodeId>,
    pub used_bytes: u64,
    /// 0 if unknown.
    pub capacity_bytes: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// Nothing is requested, and no node is due for removal.
    Idle,
    Wait(Wait),
    /// Store these durably. The next round passes them to the other nodes.
    Store(Vec<Update>),
    /// Propose the plan as the successor of the observed layout, and store its [`authorship`] if it is decided.
    Commit(Box<Commit>),
}

/// A change to the state that nodes keep beside the layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    Setting(Entry),
    Stage(Change),
    /// Record [`Departure::Replaced`] for a dead node that is leaving.
    Replaced(NodeId),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    pub action: Action,
    /// Empty for [`Action::Forget`].
    pub changes: Vec<Change>,
    pub plan: Plan,
}

/// The kinds of plan, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Address,
    Replace,
    Join,
    Leave,
    RemoveDead,
    /// Drops departed nodes from the layout, which frees their names.
    Forget,
}

/// Since when a condition has held for each node without interruption.
#[derive(Clone, Debug, Default)]
struct Timers(BTreeMap<NodeId, Tick>);

/// The outcome of considering one action; `None` if there is no call for it.
type ActionOutcome = Result<Option<Decision>, Wait>;

/// The node that runs the autopilot: the first acceptor that is up. Other nodes need not collect reports.
pub fn leader(layout: &Layout, is_up: impl Fn(NodeId) -> bool) -> Option<&Member> {
    layout.acceptors().find(|member| is_up(member.id))
}

/// How many of `nodes` may be down without it being worth waiting for all of them. In a large ring, some always are.
pub fn routinely_down(nodes: usize) -> usize {
    nodes * DEAD_PERCENT_MAX / 100
}

impl Autopilot {
    pub fn new(options: Options) -> Self {
        Self { options, ..Self::default() }
    }

    /// Restarts the timers. A driver calls this when it skips a round because the autopilot is off, paused or led
    /// elsewhere.
    pub fn stand_by(&mut self) {
        *self = Self::new(self.options);
    }

    /// Decides one round. This runs the planner, which can take a second in a very large ring.
    pub fn decide(&mut self, seen: &Observation<'_>) -> Decision {
        let policy = seen.mandate();
        if policy.is_err() || seen.now.since(self.last_round) > self.options.round_gap_ms_max {
            self.stand_by();
        }
        self.last_round = seen.now;
        policy.and_then(|policy| self.lead(seen, &policy)).unwrap_or_else(Decision::Wait)
    }

    fn lead(&mut self, seen: &Observation<'_>, policy: &Policy) -> Result<Decision, Wait> {
        let requests = Requests::new(seen);
        self.update_timers(seen, &requests);
        guards::check_cluster(seen, &requests)?;
        let updates = self.bookkeeping(seen, policy);
        if !updates.is_empty() {
            return Ok(Decision::Store(updates));
        }
        // A blocked action does not hold up the others: a join may be what a removal is waiting for.
        let mut first_wait = None;
        for action in Action::ALL {
            let considered = match action {
                Action::Address if requests.addresses.is_empty() => Ok(None),
                Action::Address => self.propose(seen, policy, action, requests.addresses.clone()),
                Action::Replace => self.replace(seen, policy, &requests),
                Action::Join => self.join(seen, policy, &requests),
                Action::Leave => self.leave(seen, policy),
                Action::RemoveDead => self.remove_dead(seen, policy),
                Action::Forget => self.forget(seen, policy),
            };
            match considered {
                Ok(Some(decision)) => return Ok(decision),
                Ok(None) => {}
                Err(wait) => first_wait = first_wait.or(Some(wait)),
            }
        }
        first_wait.map_or_else(|| guards::check_stable(seen, &[]), Err)?;
        if requests.unconfirmed.is_empty() { Ok(Decision::Idle) } else { Err(Wait::Unconfirmed(requests.unconfirmed)) }
    }

    fn update_timers(&mut self, seen: &Observation<'_>, requests: &Requests<'_>) {
        self.answering.update(seen.now, requests.newcomers());
        let is_displaced = |member: &Member| requests.newcomers().any(|new| new.addresses == member.addresses);
        let silent = || seen.silent(MemberState::Active).chain(seen.silent(MemberState::Leaving));
        let absent = || silent().filter(|member| is_displaced(member) || seen.is_down_for_majority(member.id));
        self.absent.update(seen.now, absent());
        // Otherwise the last node to return from a long outage would be removed at once.
        let is_outage = seen.is_outage();
        self.dead.update(seen.now, absent().filter(|member| !is_outage && !seen.has(Mark::Maintenance, member)));
    }

    /// What remains to be stored after a commit. It is derived from the layout, so it survives the committing node's
    /// crash.
    fn bookkeeping(&self, seen: &Observation<'_>, policy: &Policy) -> Vec<Update> {
        let is_dead = |id| policy.remove_dead_after_ms.is_some_and(|ms| self.dead.remaining_ms(id, seen.now, ms) == 0);
        // A node that loses its disk while leaving comes back as a plain newcomer, and can never report that it has
        // left.
        let is_displaced =
            |old: &Member| active(seen.layout()).any(|new| new.addresses == old.addresses && seen.answers(new.id));
        let removed = seen
            .silent(MemberState::Leaving)
            .filter(|member| seen.departures.of(member.id).is_none())
            .filter(|member| is_dead(member.id) || stored::is_removed(seen, member.id) || is_displaced(member))
            .map(|member| member.id);
        stored::served_leaves(seen).map(Update::Setting).chain(removed.map(Update::Replaced)).collect()
    }

    fn replace(&self, seen: &Observation<'_>, policy: &Policy, requests: &Requests<'_>) -> ActionOutcome {
        let (mut changes, mut replaced, mut wait) = (Vec::new(), Vec::new(), None);
        for (old, new) in &requests.replacements {
            let remaining = |timers: &Timers, id| timers.remaining_ms(id, seen.now, policy.join_delay_ms);
            match remaining(&self.absent, old.id).max(remaining(&self.answering, new.id)) {
                // It may only have booted without its volume.
                _ if old.addresses == new.addresses && seen.has(Mark::Maintenance, old) => {
                    wait = Some(Wait::Maintenance(old.name.clone()));
                }
                0 if replaced.contains(&old.id) => {}
                0 => {
                    replaced.push(old.id);
                    changes.extend([Change::Join(new.clone()), Change::Replace { old: old.id, new: new.id }]);
                }
                Timers::STOPPED => wait = Some(Wait::StillReachable(old.name.clone())),
                remaining_ms => wait = Some(Wait::JoinDelay { nodes: names([new]), remaining_ms }),
            }
        }
        if changes.is_empty() {
            return wait.map_or(Ok(None), Err);
        }
        guards::check_stable(seen, &replaced)?;
        self.propose(seen, policy, Action::Replace, changes)
    }

    fn join(&self, seen: &Observation<'_>, policy: &Policy, requests: &Requests<'_>) -> ActionOutcome {
        let remaining = |new: &Member| self.answering.remaining_ms(new.id, seen.now, policy.join_delay_ms);
        match requests.joins.iter().map(remaining).max() {
            None => return Ok(None),
            Some(0) if !bug::is_on(Bug::JoinDelayNeverEnds) => guards::check_stable(seen, &[])?,
            Some(remaining_ms) => return Err(Wait::JoinDelay { nodes: names(&requests.joins), remaining_ms }),
        }
        self.propose(seen, policy, Action::Join, requests.joins.iter().cloned().map(Change::Join).collect())
    }

    fn leave(&self, seen: &Observation<'_>, policy: &Policy) -> ActionOutcome {
        let leaving = || active(seen.layout()).filter(|member| seen.has(Mark::Leave, member)).map(|member| member.id);
        if leaving().next().is_none() {
            return Ok(None);
        }
        let down = names(seen.silent(MemberState::Active).filter(|member| !seen.has(Mark::Leave, member)));
        if down.len() > routinely_down(active(seen.layout()).count()) {
            return Err(Wait::NodesDown(down));
        }
        guards::check_stable(seen, &leaving().filter(|id| !seen.answers(*id)).collect::<Vec<_>>())?;
        self.propose(seen, policy, Action::Leave, leaving().map(Change::Leave).collect())
    }

    fn remove_dead(&self, seen: &Observation<'_>, policy: &Policy) -> ActionOutcome {
        let Some(after_ms) = policy.remove_dead_after_ms else { return Ok(None) };
        if seen.is_outage() {
            return Err(Wait::Outage(names(seen.silent(MemberState::Active))));
        }
        let remaining = |member: &Member| self.dead.remaining_ms(member.id, seen.now, after_ms);
        // A node that holds up a rebalance goes first, because no other can be removed until that has finished.
        let urgency = |member: &&Member| (remaining(member), guards::check_stable(seen, &[member.id]).is_err());
        let Some(member) = seen.silent(MemberState::Active).min_by_key(urgency) else { return Ok(None) };
        let node = member.name.clone();
        match remaining(member) {
            0 => guards::check_stable(seen, &[member.id])?,
            Timers::STOPPED if seen.has(Mark::Maintenance, member) => return Err(Wait::Maintenance(node)),
            Timers::STOPPED => return Err(Wait::StillReachable(node)),
            remaining_ms => return Err(Wait::RemovalDelay { node, remaining_ms }),
        }
        let reservation = stored::reserve_removal(seen, member)?;
        let decision = self.propose(seen, policy, Action::RemoveDead, vec![Change::Leave(member.id)])?;
        Ok(reservation.map(|entry| Decision::Store(vec![Update::Setting(entry)])).or(decision))
    }

    /// A node that has left stays listed while it runs, so that `status` can say that it may be stopped.
    fn forget(&self, seen: &Observation<'_>, policy: &Policy) -> ActionOutcome {
        let is_empty = |id| matches!(seen.departures.of(id), Some(Departure::Left | Departure::Rejected));
        if !seen.silent(MemberState::Leaving).any(|member| is_empty(member.id)) {
            return Ok(None);
        }
        guards::check_stable(seen, &[])?;
        self.propose(seen, policy, Action::Forget, Vec::new())
    }

    fn propose(&self, seen: &Observation<'_>, policy: &Policy, action: Action, changes: Vec<Change>) -> ActionOutcome {
        guards::check_size(seen.layout(), policy, &changes)?;
        if matches!(action, Action::Leave | Action::RemoveDead) {
            guards::check_releases(seen)?;
        }
        let plan = self.plan(seen, &changes).map_err(Wait::NoPlan)?;
        if plan.layout.members == seen.layout().members {
            return Ok(None);
        }
        guards::check_plan(seen, &plan)?;
        // A committed join stays among the staged changes, and would be pending again once its node leaves.
        let undo = |change| match change {
            Change::Join(Member { id, .. }) if changes.contains(&Change::Leave(id)) => {
                Some(Update::Stage(Change::Undo(Subject::Node(id))))
            }
            _ => None,
        };
        let updates: Vec<Update> = seen.staged.pending(&plan.layout).into_iter().filter_map(undo).collect();
        Ok(Some(match updates.is_empty() {
            true => Decision::Commit(Box::new(Commit { action, changes, plan })),
            false => Decision::Store(updates),
        }))
    }

    /// Plans these changes alone, whatever else is staged.
    fn plan(&self, seen: &Observation<'_>, changes: &[Change]) -> Result<Plan, PlanError> {
        let mut staged = StagedChanges::default();
        for change in changes {
            staged.stage(change.clone(), staged.next_timestamp(seen.wall_ms, seen.me)).map_err(PlanError::Staging)?;
        }
        let mut desired = staged.desired(seen.layout(), seen.progress).map_err(PlanError::Staging)?;
        let has_large_store = seen.reports.values().any(|report| report.used_bytes > AUTO_SPLIT_BYTES_MAX);
        if has_large_store || !self.options.splits_partitions {
            desired.partition_bits = Some(seen.layout().partition_bits);
        }
        plan_after(Some(seen.ring.into()), &desired)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self { round_gap_ms_max: ROUND_GAP_MS_MAX, splits_partitions: true }
    }
}

impl Action {
    pub const ALL: [Self; 6] = [Self::Address, Self::Replace, Self::Join, Self::Leave, Self::RemoveDead, Self::Forget];

    /// A stable name for metrics and JSON.
    pub fn code(self) -> &'static str {
        match self {
            Self::Address => "address",
            Self::Replace => "replace",
            Self::Join => "join",
            Self::Leave => "leave",
            Self::RemoveDead => "remove_dead",
            Self::Forget => "forget",
        }
    }
}

impl<'a> Observation<'a> {
    /// The policy, if this node is to act on it.
    fn mandate(&self) -> Result<Policy, Wait> {
        let policy = Policy::in_force(self.settings)?;
        match leader(self.layout(), |id| self.answers(id)) {
            Some(leader) if leader.id != self.me => Err(Wait::NotLeader(leader.name.clone())),
            Some(_) | None => guards::check_acceptors(self, self.layout()).map(|()| policy),
        }
    }

    fn layout(&self) -> &'a Layout {
        self.ring.newest()
    }

    fn answers(&self, node: NodeId) -> bool {
        self.reports.contains_key(&node)
    }

    fn has(&self, mark: Mark, member: &Member) -> bool {
        mark.is_set(self.settings, self.ring, member.id)
    }

    /// The members in a state that did not answer.
    fn silent(&self, state: MemberState) -> impl Iterator<Item = &'a Member> {
        self.layout().members.iter().filter(move |member| member.state == state && !self.answers(member.id))
    }

    /// Whether a majority of the acceptors can't reach a node that did not answer this one.
    fn is_down_for_majority(&self, node: NodeId) -> bool {
        let agrees = |id| id == self.me || self.reports.get(&id).is_some_and(|its| its.unreachable.contains(&node));
        let witnesses = self.layout().acceptors().filter(|acceptor| agrees(acceptor.id)).count();
        witnesses * 2 > self.layout().electors.len() || bug::is_on(Bug::RemovesOnOwnSuspicion)
    }

    fn is_outage(&self) -> bool {
        self.silent(MemberState::Active).count() > dead_max(self.layout())
    }
}

impl Timers {
    /// The remaining time of a node for which the condition does not hold.
    const STOPPED: u64 = u64::MAX;

    /// Starts or continues the timers of these nodes, and stops all others.
    fn update<'m>(&mut self, now: Tick, nodes: impl Iterator<Item = &'m Member>) {
        self.0 = nodes.map(|node| (node.id, self.0.get(&node.id).copied().unwrap_or(now))).collect();
    }

    fn remaining_ms(&self, node: NodeId, now: Tick, delay_ms: u64) -> u64 {
        self.0.get(&node).map_or(Self::STOPPED, |since| delay_ms.saturating_sub(now.since(*since)))
    }
}

/// How many nodes may be down at once and still count as dead, and how many may be removed in a day.
fn dead_max(layout: &Layout) -> usize {
    routinely_down(active(layout).count()).max(1)
}

fn names<'m>(members: impl IntoIterator<Item = &'m Member>) -> Vec<String> {
    members.into_iter().map(|member| member.name.clone()).collect()
}
