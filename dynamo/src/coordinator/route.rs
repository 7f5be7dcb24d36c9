//! The route of one operation: the nodes that it uses, and under which view. The nodes form its preference list, which
//! contains the key's owners and the fallbacks for those that fail. The *view* identifies the partition's active
//! configurations (sets of owners): normally one, and several while the partition moves.

use alloc::vec::Vec;

use super::{
    call::Ask,
    consistency::{RequiredReplies, ResolvedConsistency},
};
use crate::{
    bug::{self, Bug},
    ident::{Id, StoreKey},
    layout::{NodeIndex, REPLICAS_MAX, View},
    operation::{ErrorCode, Failure},
    quorum::{CONFIGURATIONS_MAX, ConfigurationQuorum, OPERATION_REPLICAS_MAX, Quorums, ReplicaIndex, ReplicaSet},
    replica::{ReplicaAction, ReplicaRequest},
    ring::{ActiveConfiguration, LookupError, Ring},
};

/// The distinct nodes that an operation uses: the owners in use, then fallbacks as needed. If this node is an owner, it
/// comes first. Next come the owners of the newest configuration, then the owners of older configurations only. Each
/// group is in preference list order, rotated to start after this node, so that the owners of a partition spread their
/// reads evenly over each other. If this node coordinates as a fallback, it precedes all owners. Force-removed nodes
/// are omitted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    nodes: [NodeIndex; OPERATION_REPLICAS_MAX],
    count: u8,
    /// The owners among `nodes`; all others are fallbacks.
    owners: ReplicaSet,
    /// Whether the first node is this one, which then coordinates.
    is_local: bool,
    /// Whether this node is an owner, even one that the operation does not use.
    pub(super) is_member: bool,
    /// The number of owners of the newest active configuration, including unused ones.
    pub(super) owner_count: u8,
    active: u8,
    /// The owners of each active configuration, the newest first.
    configurations: [ReplicaSet; CONFIGURATIONS_MAX],
    /// The number of force-removed owners of each active configuration.
    force_removed: [u8; CONFIGURATIONS_MAX],
    /// The epoch of the newest layout when the route was determined.
    pub(super) epoch: u64,
    /// The view sent with every call of the operation. Only responses under this view count.
    pub(super) view: View,
}

impl Route {
    /// The route to a stable partition: its first `used` owners in the newest layout, unchanged since the epoch
    /// `since`.
    pub(super) fn stable(ring: &Ring, me: Option<NodeIndex>, partition: u32, since: u64, used: usize) -> Self {
        let layout = ring.newest();
        let view = View { prefix: partition, bits: layout.partition_bits, lo: since, hi: since };
        let mut route = Self::nowhere(layout.epoch, view);
        route.enter(layout.owners(partition), me, used, ring);
        route
    }

    /// The route to the key's owners in every configuration that is active under `view`. With a single configuration,
    /// its first `used` owners are used; with several, all of their owners.
    pub(super) fn new(
        ring: &Ring,
        me: Option<NodeIndex>,
        store_key: &StoreKey,
        view: View,
        used: usize,
    ) -> Result<Self, LookupError> {
        let mut route = Self::nowhere(ring.epoch(), view);
        let id = store_key.id();
        if view.lo == view.hi {
            let only = ring.active(&id, &view).next().unwrap_or(Err(LookupError::UnknownConfiguration))?;
            route.enter(only.owners(), me, used, ring);
            return Ok(route);
        }
        let mut active = [None; CONFIGURATIONS_MAX];
        for (at, configuration) in in_use(ring, &id, &view).enumerate() {
            *active.get_mut(at).ok_or(LookupError::UnknownConfiguration)? = Some(configuration?);
        }
        let mine = active.iter().flatten().flat_map(ActiveConfiguration::owners).find(|owner| Some(*owner) == me);
        // If this node is an owner, it comes first, whatever configuration it belongs to.
        if let Some(me) = mine.filter(|me| !ring.is_force_removed(*me)) {
            route.replica_of(me);
        }
        for configuration in active.iter().flatten() {
            route.enter(configuration.owners(), me, usize::MAX, ring);
        }
        Ok(route)
    }

    /// Whether a route can hold all configurations that are active under a view.
    pub(super) fn are_few(ring: &Ring, id: &Id, view: &View) -> Result<bool, LookupError> {
        let mut counted = in_use(ring, id, view).take(CONFIGURATIONS_MAX + 1);
        let count = counted.try_fold(0, |count, configuration| configuration.map(|_| count + 1))?;
        Ok(count <= CONFIGURATIONS_MAX)
    }

    /// A route without nodes, for an operation whose owners are not determined yet.
    pub(super) fn nowhere(epoch: u64, view: View) -> Self {
        Self {
            nodes: [NodeIndex(0); OPERATION_REPLICAS_MAX],
            count: 0,
            owners: ReplicaSet::NONE,
            is_local: false,
            is_member: false,
            owner_count: 0,
            active: 0,
            configurations: [ReplicaSet::NONE; CONFIGURATIONS_MAX],
            force_removed: [0; CONFIGURATIONS_MAX],
            epoch,
            view,
        }
    }

    /// Adds the next configuration with its first `in_use` owners, those before `me` after all others.
    fn enter(&mut self, owners: impl Iterator<Item = NodeIndex>, me: Option<NodeIndex>, in_use: usize, ring: &Ring) {
        let (mut used, mut count, mut owner_count) = ([NodeIndex(0); REPLICAS_MAX as usize], 0, 0);
        let (mut mine, mut is_member, in_use, mut force_removed) = (None, false, in_use.min(used.len()), 0);
        for owner in owners {
            owner_count += 1;
            let is_me = Some(owner) == me;
            is_member |= is_me;
            if count == in_use {
                continue;
            }
            if ring.is_force_removed(owner) {
                force_removed += 1;
                continue;
            }
            if is_me {
                mine = Some(count);
            }
            used[count] = owner;
            count += 1;
        }
        self.is_member |= is_member;
        self.is_local |= mine.is_some();
        let first = mine.unwrap_or(0);
        let mut replicas = ReplicaSet::first(count);
        if self.count == 0 {
            for (at, &owner) in used[..count].iter().enumerate() {
                self.nodes[if at < first { at + count - first } else { at - first }] = owner;
            }
            self.count = count as u8;
        } else {
            replicas = ReplicaSet::NONE;
            for &owner in used[first..count].iter().chain(&used[..first]) {
                self.replica_of(owner).into_iter().for_each(|replica| replicas.insert(replica));
            }
        }
        if self.active == 0 {
            self.owner_count = owner_count;
        }
        self.configurations[usize::from(self.active)] = replicas;
        // An operation that uses fewer owners than there are has chosen the overlap of its reads and writes itself.
        self.force_removed[usize::from(self.active)] =
            if in_use < usize::from(owner_count) { 0 } else { force_removed };
        self.active += 1;
        self.owners = self.owners.union(replicas);
    }

    /// Reorders the other owners of a stable partition, the closest first. Among equals, an owner prefers the next
    /// by node index: reads of different partitions then share a call, and each owner still serves one other.
    pub(super) fn prefer_close(&mut self, distance: impl Fn(NodeIndex) -> u32) {
        let me = self.is_local.then_some(self.nodes[0]);
        let others = &mut self.nodes[usize::from(self.is_local)..usize::from(self.count)];
        others.sort_by_key(|node| (distance(*node), me.map(|me| node.0.wrapping_sub(me.0))));
    }

    /// The first `count` owners by node index, counting on from this node, as [`Self::prefer_close`] orders them.
    pub(super) fn nearest_by_index(&self, count: u8) -> ReplicaSet {
        let steps = |replica: ReplicaIndex| self.node(replica).0.wrapping_sub(self.nodes[0].0);
        let rank = |replica| self.owners.iter().filter(|other| steps(*other) < steps(replica)).count();
        self.owners.iter().filter(|replica| rank(*replica) < usize::from(count)).collect()
    }

    /// The replica index of a node. The node is added if it has none and the route is not full.
    fn replica_of(&mut self, node: NodeIndex) -> Option<ReplicaIndex> {
        let known = self.nodes[..usize::from(self.count)].iter().position(|&used| used == node);
        let replica = ReplicaIndex::new(known.unwrap_or(usize::from(self.count)))?;
        if known.is_none() {
            self.nodes[replica.index()] = node;
            self.count += 1;
        }
        Some(replica)
    }

    /// The same route with `me`, a fallback, as coordinator. Four configurations of seven owners leave room for it.
    #[must_use]
    pub(super) fn with_fallback_coordinator(mut self, me: NodeIndex) -> Self {
        self.remove_fallbacks();
        let owners = usize::from(self.count);
        self.nodes.copy_within(0..owners, 1);
        self.nodes[0] = me;
        self.count += 1;
        self.owners = self.owners.one_later();
        self.configurations = self.configurations.map(ReplicaSet::one_later);
        self.is_local = true;
        self
    }

    /// Adds the next fallback: the first of the partition's `candidates` that is not in use yet and owns the partition
    /// under no active configuration. `None` if there is none.
    pub(super) fn add_fallback(&mut self, ring: &Ring, candidates: &[NodeIndex]) -> Option<ReplicaIndex> {
        let replica = ReplicaIndex::new(usize::from(self.count))?;
        // If an operation uses fewer owners than there are, the unused ones may be among the candidates once the newest
        // layout has replaced them.
        let id = self.view.first_key().id();
        let is_owner = |node: NodeIndex| {
            ring.active(&id, &self.view)
                .flatten()
                .any(|configuration| configuration.owners().any(|owner| owner == node))
        };
        let is_new =
            |node: &&NodeIndex| (!self.uses(**node) && !is_owner(**node)) || bug::is_on(Bug::CountOneNodeTwice);
        self.nodes[replica.index()] = *candidates.iter().find(is_new)?;
        self.count += 1;
        Some(replica)
    }

    /// Adds a node that a peer reported as an owner, if it is not in use yet and the route is not full.
    pub(super) fn add(&mut self, node: NodeIndex) -> Option<ReplicaIndex> {
        if self.uses(node) { None } else { self.replica_of(node) }
    }

    /// Removes all fallbacks but this node.
    pub(super) fn remove_fallbacks(&mut self) {
        self.count = self.owners.len() + u8::from(self.is_fallback());
    }

    /// Whether this node coordinates; it is then at [`ReplicaIndex::FIRST`].
    pub(super) fn is_local(&self) -> bool {
        self.is_local
    }

    /// Whether this node coordinates as a fallback.
    pub(super) fn is_fallback(&self) -> bool {
        self.is_local && !self.owners.contains(ReplicaIndex::FIRST)
    }

    pub(super) fn is_me(&self, replica: ReplicaIndex) -> bool {
        self.is_local && replica == ReplicaIndex::FIRST
    }

    pub(super) fn node(&self, replica: ReplicaIndex) -> NodeIndex {
        self.nodes[replica.index()]
    }

    pub(super) fn replicas(&self) -> ReplicaSet {
        ReplicaSet::first(usize::from(self.count))
    }

    pub(super) fn owners(&self) -> ReplicaSet {
        self.owners
    }

    /// The owners of the oldest active configuration. The others may not have received the partition yet.
    pub(super) fn established_owners(&self) -> ReplicaSet {
        self.configurations.into_iter().rfind(|owners| !owners.is_empty()).unwrap_or_default()
    }

    pub(super) fn fallbacks(&self) -> ReplicaSet {
        self.replicas().without(self.owners)
    }

    pub(super) fn nodes(&self, replicas: ReplicaSet) -> Vec<NodeIndex> {
        let mut nodes = Vec::with_capacity(usize::from(replicas.len()));
        nodes.extend(replicas.iter().map(|replica| self.node(replica)));
        nodes
    }

    pub(super) fn find(&self, node: NodeIndex) -> Option<ReplicaIndex> {
        self.replicas().iter().find(|&replica| self.node(replica) == node)
    }

    pub(super) fn read_quorums(&self, consistency: &ResolvedConsistency) -> Result<Quorums, Failure> {
        self.quorums(consistency.read, consistency.is_sloppy, false)
    }

    pub(super) fn write_quorums(&self, consistency: &ResolvedConsistency) -> Result<Quorums, Failure> {
        self.quorums(consistency.write, consistency.is_sloppy, bug::is_on(Bug::WriteNewestOnly))
    }

    /// Whether a put without a context must first catch up with a majority, instead of being minted over this node's
    /// record alone: if it writes to a majority itself, so that it replaces what a quorum acknowledged before; and
    /// whatever the consistency, if it `is_unusual` that this node coordinates the key or if its owners are changing,
    /// because then this node may not have received everything yet.
    pub(super) fn must_catch_up(&self, consistency: &ResolvedConsistency, is_unusual: bool) -> bool {
        let is_unusual = is_unusual || self.view.lo < self.view.hi;
        (is_unusual || self.writes_to_majority(consistency)) && !self.is_fallback() && !bug::is_on(Bug::PutTrustsItself)
    }

    /// Whether a write must reach a majority of the owners in use, without counting fallbacks.
    pub(super) fn writes_to_majority(&self, consistency: &ResolvedConsistency) -> bool {
        let is_majority = |(replicas, force_removed): (&ReplicaSet, &u8)| {
            let needs = |required: RequiredReplies| required.of(replicas.len(), *force_removed, false);
            needs(consistency.write) >= needs(RequiredReplies::Majority)
        };
        !consistency.is_sloppy && self.configurations.iter().zip(&self.force_removed).take(1).all(is_majority)
    }

    pub(super) fn majorities(&self) -> Result<Quorums, Failure> {
        self.quorums(RequiredReplies::Majority, false, false)
    }

    /// The quorums of an operation that needs this many answers from the owners of each active configuration, or from
    /// this node if it coordinates as a fallback. A configuration whose owners were all force-removed is left out.
    fn quorums(&self, required: RequiredReplies, is_sloppy: bool, is_newest_only: bool) -> Result<Quorums, Failure> {
        // A sloppy quorum gives no guarantee that a majority could preserve.
        let is_raised = self.view.lo < self.view.hi && !is_sloppy;
        let quorum = |replicas: ReplicaSet, force_removed| ConfigurationQuorum {
            replicas,
            need: required.of(replicas.len(), force_removed, is_raised),
        };
        let found = match &self.configurations[..usize::from(self.active)] {
            [only] => Quorums::new(self.view, &[quorum(*only, self.force_removed[0])]),
            several => {
                let counted = if is_newest_only { 1 } else { CONFIGURATIONS_MAX };
                let active = several.iter().zip(self.force_removed).filter(|(replicas, _)| !replicas.is_empty());
                let quorums: Vec<_> =
                    active.take(counted).map(|(replicas, removed)| quorum(*replicas, removed)).collect();
                Quorums::new(self.view, &quorums)
            }
        };
        let mut quorums = found.ok_or_else(no_owners)?;
        if self.is_fallback() {
            quorums.admit(ReplicaIndex::FIRST);
        }
        Ok(quorums)
    }

    /// The read request for a node: an owner is asked for its record, a fallback for its hints.
    pub(super) fn read(&self, store_key: StoreKey, replica: ReplicaIndex, ask: Ask) -> ReplicaRequest {
        let action = match ask {
            Ask::Whole if self.owners.contains(replica) => ReplicaAction::Read,
            Ask::Whole => ReplicaAction::ReadHint,
            Ask::Digest => ReplicaAction::Digest,
        };
        ReplicaRequest { view: self.view, store_key, action }
    }

    fn uses(&self, node: NodeIndex) -> bool {
        self.nodes[..usize::from(self.count)].contains(&node)
    }
}

/// The active configurations that an operation must use, the newest first. An older one whose owners were all
/// force-removed is left out, as the planner does.
fn in_use<'r>(
    ring: &'r Ring,
    id: &'r Id,
    view: &View,
) -> impl Iterator<Item = Result<ActiveConfiguration<'r>, LookupError>> {
    let has_owners = move |configuration: &ActiveConfiguration<'_>| {
        !configuration.owners().all(|owner| ring.is_force_removed(owner))
    };
    let is_used = move |found: &Result<ActiveConfiguration<'_>, LookupError>| found.as_ref().map_or(true, has_owners);
    ring.active(id, view).enumerate().filter(move |(at, found)| *at == 0 || is_used(found)).map(|(_, found)| found)
}

fn no_owners() -> Failure {
    let message = "no node owns this key in the current layout; nothing was done. Try again once the ring has nodes";
    Failure::new(ErrorCode::Unavailable, message)
}
