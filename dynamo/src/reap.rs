//! Tombstone garbage collection (*reaping*): purges deleted and expired records without ever letting a deleted value
//! reappear (`docs/design/reaping.md`).
//!
//! Waiting out a grace period is not enough: a dead record may be purged only once no older copy of its key can reach
//! an owner. An [`Audit`] is a cluster-wide protocol that proves this without relying on clocks or bounded delays. Its
//! leader takes every node's [`Participant`] through the same [`Step`]s. Clocks only decide which values have expired,
//! and no single clock does ([`Horizon`]). While audits cannot complete, each node frees the bytes of expired values
//! and leaves tombstones in their place ([`Strip`]), which needs no such proof.
//!
//! A node that restarts, receives a new layout or misses a step is *absent* from the audit. The audit then skips the
//! partitions that the node may hold data for ([`Clearances`]). If the ring does not restrict which nodes may hold a
//! partition's hints, that means all partitions.

use alloc::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    string::String,
    sync::Arc,
    vec::Vec,
};

use crate::{
    departures::{Departure, Departures},
    ident::{NodeId, StoreKey},
    layout::{Layout, MemberState, NodeIndex, View},
    operation::{ErrorCode, Failure},
};

mod audit;
mod claim;
mod clearances;
mod codec;
mod eviction;
mod filter;
mod notes;
mod participant;
mod policy;
mod strip;
mod sweep;

pub use audit::{Audit, AuditPlan, Blocked};
pub use claim::{CLAIM_KEY, Claim, EntryFormat, Keyspace};
pub use clearances::{Clearances, Held, custody_term};
pub use codec::MESSAGE_BYTES_MAX;
pub use eviction::{CacheSize, Entry, ReadCoverage, Reads, Sample, needs_eviction, overflows};
pub use filter::{Candidate, Demotion, FENCE_AHEAD_MAX, Filter, Horizon, Purpose, Scope, confirms};
pub use notes::Notes;
pub use participant::{Job, JobResult, NodeState, Participant, reserve_mark};
pub use policy::{AFTER_MS_DEFAULT, LOCK_OUT_AFTER_MS_DEFAULT, Policy, SETTING_AFTER, SETTING_LOCK_OUT_AFTER};
pub use strip::Strip;
pub use sweep::{PAGE_RECORDS_MAX, Release, Sweep, Swept};

/// A sequence number that a node sends with its calls to peers. The node raises it after draining its in-flight work
/// for an audit, so everything sent before the drain has a lower mark than what follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    /// Increases with each start of the node.
    pub process: u64,
    /// The number of drains in this process. From cluster version 4 on, it is an audit's number instead, which no
    /// restart lowers.
    pub count: u64,
}

/// Identifies one node's part in one audit. It is never reused, so a late or repeated request can't advance another
/// audit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub process: u64,
    pub number: u64,
}

/// The parameters of an audit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The leader's [`custody_term`]. If it has one, a node takes part only while it has the same.
    pub custody_term: Option<u64>,
    /// Whether keys are noted in [`Notes::ordered`].
    pub has_ordered_notes: bool,
}

/// An audit request that a node sends to a peer or to itself. Each variant names its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// [`Reply::Clock`].
    Clock,
    /// Join a new audit and abandon any other: [`Reply::Opened`]. The driver merges `departures` durably first.
    Open { epoch: u64, region_term: u64, departures: Arc<Departures>, rules: Rules },
    /// Start the next step. Answered like [`Request::Poll`].
    Start { ticket: Ticket, step: Step },
    /// [`Reply::Working`] until the current step has ended, then its result.
    Poll { ticket: Ticket },
    /// Whether this owner has exactly these records ([`confirms`]): [`Reply::Records`].
    Confirm { view: View, records: Vec<(StoreKey, u128)> },
    /// Remove the records that are unchanged and dead at `clock`: [`Reply::Records`], after the commit.
    Remove { view: View, clock: u64, records: Vec<(StoreKey, u128)> },
    /// To the leader: run an audit with [`Scope::Pressure`] soon. [`Reply::Working`].
    Hurry { full: Vec<String> },
}

/// The steps of an audit, in order. Each ends on every node before the next one starts on any. The leader holds a
/// request for each node, so the requests share the arguments that grow with the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// List dead records of which all owners have the same copy: [`Reply::Counted`]. From then on, an older copy can
    /// only be in a hint, at a former owner, in running work or in a message. Skips `blocked` partitions.
    Sweep { scope: Scope, horizon: Horizon, salt: u64, blocked: BTreeSet<u32> },
    /// Note the hints and the partitions of former owners, now and until the audit fence: [`Reply::Begun`].
    Begin { salt: u64 },
    /// Wait for the work that is running, then raise the mark to the audit's number: [`Reply::Drained`]. The driver
    /// stores [`reserve_mark`] first.
    DrainTo { number: u64 },
    /// Set the audit fence: refuse calls below their sender's mark, and commit the others: [`Reply::Fenced`]. The number
    /// is the mark of every node except the absent ones. Those have not drained, so only their clearances apply to
    /// them, and they can write as soon as they return.
    FenceExcept { absent: Arc<BTreeMap<NodeIndex, u64>> },
    /// Have the owners remove the listed records that no node has noted: [`Reply::Counted`].
    Release { notes: Arc<Notes> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Milliseconds since 1970.
    Clock(u64),
    /// `is_stable`: none of the node's partitions is moving.
    Opened {
        ticket: Ticket,
        wall_ms: u64,
        is_stable: bool,
        /// The node's [`Mark::count`].
        mark: u64,
    },
    Working,
    Counted(Tally),
    Begun,
    Drained(Mark),
    Fenced(Notes),
    /// For each record of the request, whether it was confirmed, removed or stripped.
    Records(Vec<bool>),
}

/// The counters of an audit's findings and actions. Each key counts once, however many owners it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Dead records that were old enough.
    pub due: u64,
    /// The size of one copy of each.
    pub due_bytes: u64,
    /// Kept because their owners have different records.
    pub differing: u64,
    /// Kept because a hint or a former owner may have an older copy.
    pub noted: u64,
    pub removed: u64,
    pub removed_bytes: u64,
    /// Left for the next audit to remove ([`Demotion`], [`Candidate::needs_votes`]).
    pub demoted: u64,
    /// Partitions that were skipped because they are moving.
    pub moving: u64,
    /// A sweep reached its limit, so another audit will find more.
    pub has_more: bool,
    /// A sweep has listed pins to release or hidden records. These count in no other field.
    pub has_pins: bool,
}

/// Work in rounds: it makes all requests of a round at once, and continues with their answers, in the same order.
pub trait Task {
    type Output;

    /// `answers` is empty at the start and after [`Next::Wait`].
    fn next(&mut self, answers: Vec<Answer>) -> Next<Self::Output>;

    /// Whether the node is short of space, so that freeing it matters more than clients' latency.
    fn set_urgent(&mut self, _is_urgent: bool) {}
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<T> {
    /// At least one request.
    Ask(Vec<Ask>),
    /// Continue after this many milliseconds.
    Wait(u64),
    End(T),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// To a member of the layout that the task was created with, possibly this node: [`Answer::Reply`].
    Node { to: NodeIndex, request: Request },
    /// The next local records of a partition that `filter` selects, at most [`PAGE_RECORDS_MAX`]: [`Answer::Page`].
    Scan { view: View, after: Option<StoreKey>, filter: Filter },
    /// Strip local records of the values that have expired at `clock`: [`Reply::Records`], after the commit.
    Strip { view: View, clock: u64, store_keys: Vec<StoreKey> },
    /// Have a majority accept these dead strong keys: [`Reply::Records`].
    Settle { view: View, records: Vec<Candidate> },
    /// To all other regions (`Replicator::answer_audit` in `control`): [`Answer::Reply`].
    Regions(RegionAsk),
    /// Fails unless a majority of the acceptors has accepted no successor of the task's layout: [`Reply::Working`].
    Acceptors,
}

/// Each variant names its reply, which holds for all other regions together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionAsk {
    /// Like [`Request::Confirm`], on every owner.
    Confirm { records: Vec<(StoreKey, u128)> },
    /// Like [`Request::Remove`], on every owner.
    Remove { clock: u64, records: Vec<(StoreKey, u128)> },
    /// Run an [`Audit::barrier`]: [`Reply::Fenced`].
    Barrier { salt: u64 },
    /// Like [`Request::Hurry`], to the primary region alone.
    Hurry { full: Vec<String> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Reply(Reply),
    /// In key order. The scan continues after `next`, if there is one.
    Page {
        candidates: Vec<Candidate>,
        next: Option<StoreKey>,
    },
    /// The request was refused, or no reply came.
    Failed(Failure),
}

/// The node that leads audits, unless it is down and they can do without it.
pub fn leader(layout: &Layout) -> Option<NodeIndex> {
    let mut members = (0..).map(NodeIndex).zip(&layout.members);
    members.find(|(_, member)| member.state == MemberState::Active).map(|(index, _)| index)
}

/// The nodes that an audit needs: those that may have records which other nodes would accept.
pub fn participants<'l>(
    layout: &'l Layout,
    departures: &'l Departures,
) -> impl Iterator<Item = (NodeIndex, NodeId)> + 'l {
    let members = (0..).map(NodeIndex).zip(&layout.members);
    let needed = members.filter(|(_, member)| {
        let departure = departures.of(member.id);
        is_trusted(member.state, || departure) && departure != Some(Departure::Left)
    });
    needed.map(|(index, member)| (index, member.id))
}

/// Whether a member may write to this node. Audits don't wait for the others, so their records could undo a delete.
/// Both arguments are durable, so this holds after a restart too.
pub fn is_trusted(state: MemberState, departure: impl FnOnce() -> Option<Departure>) -> bool {
    match state {
        MemberState::Active => true,
        MemberState::Leaving => departure() != Some(Departure::Rejected),
        MemberState::Lost | MemberState::Gone => false,
    }
}

/// Whether a write from a peer passes [`is_trusted`]. `state` is `None` if this node's layout does not list the peer,
/// which may then have joined under a newer one.
pub fn admits_sender(
    state: Option<MemberState>,
    departure: impl FnOnce() -> Option<Departure>,
    (sender_epoch, own_epoch): (u64, u64),
) -> bool {
    state.map_or(sender_epoch > own_epoch, |state| is_trusted(state, departure))
}

/// The error for a write that [`admits_sender`] or [`Participant::admits`] has refused.
pub fn refusal() -> Failure {
    let message = "the write was delayed past a reaping audit, or its sender is no longer a member of the ring; nothing \
                   was stored";
    Failure::new(ErrorCode::Unavailable, message)
}

impl Tally {
    pub fn has_progress(&self) -> bool {
        self.removed > 0 || self.demoted > 0
    }

    pub fn add(&mut self, other: &Self) {
        let pairs = [
            (&mut self.due, other.due),
            (&mut self.due_bytes, other.due_bytes),
            (&mut self.differing, other.differing),
            (&mut self.noted, other.noted),
            (&mut self.removed, other.removed),
            (&mut self.removed_bytes, other.removed_bytes),
            (&mut self.demoted, other.demoted),
            (&mut self.moving, other.moving),
        ];
        for (sum, more) in pairs {
            *sum = sum.saturating_add(more);
        }
        self.has_more |= other.has_more;
        self.has_pins |= other.has_pins;
    }
}

impl Answer {
    /// The error of an answer that is not the expected one.
    fn into_failure(self) -> Failure {
        match self {
            Self::Failed(failure) => failure,
            Self::Reply(_) | Self::Page { .. } => {
                Failure::new(ErrorCode::Internal, "unexpected reply to a reaping request; please report this bug")
            }
        }
    }

    /// The verdicts on a request's `count` records.
    fn into_records(self, count: usize) -> Result<Vec<bool>, Failure> {
        match self {
            Self::Reply(Reply::Records(records)) if records.len() == count => Ok(records),
            other => Err(other.into_failure()),
        }
    }
}

fn unavailable(message: impl Into<Cow<'static, str>>) -> Failure {
    Failure::new(ErrorCode::Unavailable, message)
}

#[cfg(test)]
mod tests;
