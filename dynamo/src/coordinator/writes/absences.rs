//! Tracks whether this node may have missed writes because it was stopped, stalled or partitioned from its peers. Until
//! it has synced with the other owners, a put without a causal context reads from them first. Otherwise a value that
//! this node missed would survive the put as a sibling (a concurrent version).
//!
//! If this node is unaware that it missed a write, the owners' responses to the put reveal it, and the put's version is
//! created again.

use alloc::{collections::BTreeSet, vec::Vec};
use core::mem;

use crate::{
    bug::{self, Bug},
    coordinator::{
        Coordinator,
        effects::Heartbeat,
        missed_writes::HEARTBEAT_MS,
        state::{OperationState, Shared},
    },
    layout::{ConflictRule, Layout, NodeIndex},
    operation::{Action, Basis},
    quorum::ReplicaSet,
    tick::Tick,
};

/// How long puts keep reading first after a shorter stall. By then the writes that bypassed this node have arrived, or
/// their coordinators have reported them.
const SHORT_STALL_CATCH_UP_MS: u64 = 3 * HEARTBEAT_MS;

/// How long after its return a region may still deliver the writes that it took while it was cut off.
const REGION_BACKLOG_MS: u64 = 3_600_000;

impl Coordinator {
    /// The driver must call this at startup, and then every [`HEARTBEAT_MS`].
    pub fn heartbeat(&mut self, now: Tick, suspects_region: bool) -> Heartbeat {
        let shared = &mut self.shared;
        shared.set_time(now);
        shared.suspects_region = suspects_region;
        if suspects_region {
            shared.region_backlog_until = now.after(REGION_BACKLOG_MS);
        }
        if shared.absences.awake.replace(now).is_none() {
            shared.fall_behind_all();
        }
        let (waiting, bypassed): (Vec<_>, _) =
            mem::take(&mut shared.absences.bypassed).into_iter().partition(|node| shared.is_unreachable(*node));
        shared.absences.bypassed.extend(waiting);
        let behind = shared.absences.behind.iter().filter(|(node, _)| !shared.is_unreachable(**node));
        let behind = behind.map(|(node, since)| (*node, *since)).collect();
        Heartbeat { behind, bypassed, overflowed: shared.overflowed.take() }
    }

    /// Records a stall up to `ended`, during which this node may have been silent for
    /// [`WRITE_SILENCE_MS`](crate::hedging::WRITE_SILENCE_MS).
    pub fn note_short_stall(&mut self, ended: Tick) {
        // Between distant zones, writes do not avoid a silent node.
        if self.distance_ms() == 0 {
            self.shared.absences.avoided_until = ended.after(SHORT_STALL_CATCH_UP_MS);
        }
    }

    /// Records that a peer has coordinated a write that did not reach this node.
    pub fn note_missed(&mut self, now: Tick, node: NodeIndex) {
        self.shared.absences.fall_behind(node, now);
    }

    /// A peer in [`Heartbeat::bypassed`] could not be notified.
    pub fn note_bypassed(&mut self, node: NodeIndex) {
        self.shared.absences.bypassed.insert(node);
    }

    /// This node has everything that these peers had at these times.
    pub fn note_synced(&mut self, synced: &[(NodeIndex, Tick)]) {
        let behind = &mut self.shared.absences.behind;
        for (node, since) in synced {
            if behind.get(node) == Some(since) {
                behind.remove(node);
            }
        }
    }

    /// Whether a stall may have delayed a request that was read `age_ms` ago, before or after it was read.
    pub fn has_delayed(&mut self, now: Tick, age_ms: u64) -> bool {
        self.shared.set_time(now);
        self.shared.absences.has_delayed(now, age_ms)
    }
}

impl OperationState {
    /// Whether it is a put without a context that need not read first, and may replace what it has missed afterward.
    /// Without a clock limit, a late attempt could replace later writes that way.
    pub(in crate::coordinator) fn may_mint_again(&self) -> bool {
        matches!(self.operation.action, Action::Put { basis: Basis::Local, .. })
            && self.attempt.has_limit()
            && self.consistency.rule == ConflictRule::Siblings
            && !self.route.writes_to_majority(&self.consistency)
    }
}

impl Shared {
    pub(in crate::coordinator) fn set_time(&mut self, now: Tick) {
        self.now = now;
        if self.absences.wake(now) {
            self.fall_behind_all();
        }
    }

    fn fall_behind_all(&mut self) {
        let members = (0..).map(NodeIndex).take(self.layout().members.len());
        self.absences.behind.extend(members.filter(|node| Some(*node) != self.config.me).map(|node| (node, self.now)));
    }

    /// Whether another node may have coordinated a write of the key that has not reached this one.
    pub(in crate::coordinator) fn may_have_missed_writes(&self, state: &OperationState) -> bool {
        let is_stand_in = self.usual_coordinator(state).is_some();
        let is_behind = |node: NodeIndex| self.absences.behind.contains_key(&node);
        let was_away = state.attempt.catches_up
            || self.now < self.absences.avoided_until
            || !self.absences.behind.is_empty()
                && state.route.owners().iter().any(|at| is_behind(state.route.node(at)));
        is_stand_in || was_away && !bug::is_on(Bug::ReturnedOwnerTrustsItself) || self.disks.was_avoided(self.now)
    }

    /// Whether a write may be a retry although its client has not flagged it as one.
    pub(in crate::coordinator) fn may_be_retry(&self, state: &OperationState) -> bool {
        state.maybe_applied
            || self.suspects_region
            || self.usual_coordinator(state).is_some()
            || !self.unreachable(&state.route).is_empty()
    }

    /// Notes that these replicas did not get a write.
    pub(in crate::coordinator) fn note_undelivered(&mut self, replicas: ReplicaSet, state: &OperationState) {
        if !replicas.is_empty()
            && let Some(usual) = self.usual_coordinator(state)
            && state.route.find(usual).is_some_and(|replica| replicas.contains(replica))
        {
            self.absences.bypassed.insert(usual);
        }
    }

    /// The key's first owner, unless that is this node.
    pub(in crate::coordinator) fn usual_coordinator(&self, state: &OperationState) -> Option<NodeIndex> {
        let layout = self.layout();
        let first = layout.owners(layout.partition(&state.operation.address.store_key.id())).next();
        first.filter(|_| first != self.config.me)
    }
}

/// The nodes from which `me` takes over the coordination of some partition. Their latest writes may still be on the way.
pub(in crate::coordinator) fn former_first_owners(
    before: &Layout,
    after: &Layout,
    me: Option<NodeIndex>,
) -> BTreeSet<NodeIndex> {
    let doublings = after.partition_bits.saturating_sub(before.partition_bits);
    let taken = (0..after.partitions()).filter(|at| after.owners(*at).next() == me && after.keeps_owners(before, *at));
    let former = taken.filter_map(|partition| before.owners(partition >> doublings).next());
    former.filter(|node| Some(*node) != me && !bug::is_on(Bug::NewFirstOwnerTrustsItself)).collect()
}
