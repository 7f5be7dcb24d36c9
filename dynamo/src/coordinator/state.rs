//! State and types that all stages of an operation use: the state shared by a coordinator's operations ([`Shared`]),
//! the part of one operation's state that is the same in every stage ([`OperationState`]), and the transitions with
//! which a stage continues or ends its operation ([`Transition`]).

use alloc::{boxed::Box, collections::BTreeMap, sync::Arc, vec, vec::Vec};

use bytes::Bytes;

use super::{
    call::{Ask, CallId, Calls, next_serial},
    checkpoint_cache::Checkpoints,
    config::CoordinatorConfig,
    consistency::ResolvedConsistency,
    counters::Counters,
    distances::Distances,
    effects::{Effect, RequestId},
    missed_writes::MissedWrites,
    reads::digest_sample::RepairSamples,
    responsiveness::PeerResponsiveness,
    route::Route,
    strong::registers::Registers,
    view_cache::ViewCache,
    writes::{absences::former_first_owners, slow_disks::Disks, spare_copies::SpareCopies},
};
use crate::{
    command::Attempt,
    hedging::HedgeBudget,
    ident::NodeId,
    layout::{Layout, NodeIndex, View},
    operation::{Address, Operation, Outcome, Receipt, Reply},
    quorum::{ACK_LEASE_MS, ReplicaIndex, ReplicaSet},
    region_role::RegionRole,
    replica::{MergeKind, ReplicaAction, ReplicaRequest, Write, WriteOperation},
    ring::{LookupError, Ring},
    tick::Tick,
    version::Dot,
};

/// The maximum number of partitions whose fallbacks are cached, at a little over 28 bytes each. This covers all
/// partitions of a ring with a few dozen nodes.
const PARTITIONS_CACHED_MAX: usize = 16_384;

/// A layout that has not arrived is requested again after this many milliseconds: a few round trips.
const FETCH_AGAIN_MS: u64 = 200;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: CoordinatorConfig,
    /// By node index: whether the node is regarded as unreachable.
    unreachable: Vec<bool>,
    pub(super) disks: Disks,
    pub(super) spares: SpareCopies,
    pub(super) absences: MissedWrites,
    /// Whether another region is unreachable, so that its clients may retry their writes here.
    pub(super) suspects_region: bool,
    /// Until when a region that was unreachable may deliver old writes.
    pub(super) region_backlog_until: Tick,
    /// The key that was last counted in [`Counters::pin_overflows`].
    pub(super) overflowed: Option<Address>,
    pub(super) checkpoints: Checkpoints,
    pub(super) distances: Distances,
    /// No write uses a witness before this time.
    pub(super) witnesses_resume: Tick,
    /// No get [waits for a digest outside an operation](super::LocalGet) before this time.
    pub(super) confirmations_resume: Tick,
    pub(super) repair_samples: RepairSamples,
    /// The fallbacks of each partition, valid while the set of unreachable nodes is unchanged. Without this cache,
    /// every write to a partition without a reachable fallback would search the whole layout.
    pub(super) fallbacks: BTreeMap<u32, Vec<NodeIndex>>,
    /// Partition views that are newer than those in the newest layout.
    pub(super) newer_views: ViewCache,
    /// The epoch of the layout that was requested last, and when.
    requested_layout: (u64, Tick),
    pub(super) counters: Counters,
    pub(super) hedges: HedgeBudget,
    pub(super) silences: PeerResponsiveness,
    pub(super) registers: Registers,
    pub(super) role: RegionRole,
    /// The highest region term that a replica has reported.
    pub(super) reported_term: u64,
    /// The time of the current step.
    pub(super) now: Tick,
    /// The effects that the current step emits for the driver; empty between steps.
    pub(super) effects: Vec<Effect>,
    /// The serial number of the latest stage. It prevents a late response to a slot's previous operation from being
    /// matched to the current one.
    serial: u64,
    /// The number of operations that have replied but still await late responses, and the size of the records they
    /// hold.
    pub(super) awaiting_late_replies: usize,
    pub(super) awaiting_late_replies_bytes: usize,
}

/// The part of an operation's state that does not depend on its stage.
#[derive(Debug)]
pub(super) struct OperationState {
    /// The common prefix of the call IDs in the current stage.
    pub(super) calls: Calls,
    pub(super) request: RequestId,
    pub(super) begun: Tick,
    /// The start time for hedging and for the wait for slow owners. Equal to `begun`, unless a put has restarted.
    pub(super) waiting_since: Tick,
    /// The term of the regions in which it began.
    pub(super) term: u64,
    pub(super) deadline: Tick,
    pub(super) now_wall_ms: u64,
    pub(super) route: Route,
    pub(super) consistency: ResolvedConsistency,
    pub(super) is_answered: bool,
    /// The client's operation: it is kept to restart it, and to forward it.
    pub(super) operation: Operation,
    pub(super) attempt: Attempt,
    /// Whether this node's replica lacked the guard of the write's context.
    pub(super) lacks_guard: bool,
    /// Whether it is a put that was minted without catching up, and does so later if an owner has more.
    pub(super) may_catch_up_later: bool,
    /// The version that it had minted before it caught up, and its clock.
    pub(super) minted: Option<(Dot, u64)>,
    /// How many nodes have forwarded it already.
    pub(super) hops: u8,
    /// Its client chose this node without knowing the ring.
    pub(super) is_unrouted: bool,
    /// The newest view that a replica reported; the operation restarts under it.
    pub(super) reported_view: Option<View>,
    /// Whether its client has other writes in flight.
    pub(super) is_pipelined: bool,
    /// For a get: whether the owners are known to differ, so that digests would only cost another round trip.
    pub(super) is_disputed: bool,
    pub(super) restarts: u8,
    /// Whether it has reached its quorum too late, and is sending its record once more.
    pub(super) is_confirming: bool,
    /// Whether something may have been written before its last restart.
    pub(super) maybe_applied: bool,
    /// Bytes of records that were counted for it when it began to wait for late answers.
    pub(super) late_replies_bytes: usize,
    /// Whether its calls have new ids since its timers were set.
    pub(super) has_new_calls: bool,
    /// When it has to be woken besides its other timers.
    pub(super) wake_at: Option<Tick>,
    /// For a touch that writes a new version: the receipt of its read.
    pub(super) touch_receipt: Option<Box<Receipt>>,
    /// For a touch that has extended a plain value: its expiry.
    pub(super) touches_until: Option<u64>,
}

#[derive(Debug)]
pub(super) enum Transition {
    Wait,
    /// The reply was just sent; waits for late answers.
    AwaitLateReplies,
    End,
    /// It has read what it replaces; writes this version next.
    Write(Box<Write>),
    /// It has read what too few owners have; writes that to the others before it replies.
    WriteBack(Box<ReadResult>),
    /// No owner can be reached, and this node is the first fallback: it coordinates the operation itself.
    CoordinateAsFallback,
    /// This node's disk is slow, but no node with a faster one accepted the operation: this node coordinates it itself.
    /// Also begins a write again that has to catch up first.
    Coordinate,
    /// A replica reported a newer view: restarts under it, or waits for the layouts that the view refers to.
    /// Also resends a write that its witness did not confirm, or that reached its quorum too late.
    Restart,
    /// The input did not match any call of the operation.
    Unmatched,
}

/// The result of a read whose record is on too few owners so far.
#[derive(Debug)]
pub(super) struct ReadResult {
    pub(super) outcome: Outcome,
    pub(super) receipt: Receipt,
    /// The merge of the records that were read.
    pub(super) record: Bytes,
    /// The owners that have exactly this record.
    pub(super) holders: ReplicaSet,
}

impl Shared {
    pub(super) fn new(config: CoordinatorConfig) -> Self {
        let layout = config.ring.newest();
        let (unreachable, disks) = (vec![false; layout.members.len()], Disks::new(layout));
        Self {
            distances: Distances::new(layout),
            witnesses_resume: Tick(0),
            confirmations_resume: Tick(0),
            repair_samples: RepairSamples::new(config.repair_burst),
            config,
            unreachable,
            disks,
            spares: SpareCopies::default(),
            absences: MissedWrites::default(),
            suspects_region: false,
            region_backlog_until: Tick(0),
            overflowed: None,
            checkpoints: Checkpoints::default(),
            newer_views: ViewCache::default(),
            requested_layout: (0, Tick(0)),
            fallbacks: BTreeMap::new(),
            counters: Counters::default(),
            hedges: HedgeBudget::default(),
            silences: PeerResponsiveness::default(),
            registers: Registers::default(),
            role: RegionRole::STANDALONE,
            reported_term: 0,
            now: Tick(0),
            effects: Vec::new(),
            serial: 0,
            awaiting_late_replies: 0,
            awaiting_late_replies_bytes: 0,
        }
    }

    /// The common part of the call ids of a new stage in this slot.
    pub(super) fn calls(&mut self, slot: usize) -> Calls {
        self.serial = next_serial(self.serial);
        Calls::new(self.serial, slot)
    }

    pub(super) fn layout(&self) -> &Layout {
        self.config.ring.newest()
    }

    /// Installs a new ring. Per-node state is carried over by node ID rather than by index, because a new node may
    /// reuse the index of a removed one.
    pub(super) fn set_ring(&mut self, me: Option<NodeIndex>, ring: Arc<Ring>) {
        let before = self.config.ring.newest();
        let unreachable = ring.newest().members.iter().zip((0..).map(NodeIndex)).map(|(member, index)| {
            let is_the_same = before.member(index).is_some_and(|known| known.id == member.id);
            is_the_same && self.is_unreachable(index)
        });
        self.unreachable = unreachable.collect();
        self.disks.follow(before, ring.newest());
        self.distances.follow(before, ring.newest());
        for former in former_first_owners(before, ring.newest(), me) {
            self.absences.fall_behind(former, self.now);
        }
        self.fallbacks.clear();
        if ring.epoch() != self.config.ring.epoch() {
            self.checkpoints.clear();
        }
        self.newer_views.set_ring(&ring);
        self.requested_layout = (0, Tick(0));
        self.config.ring = ring;
        self.config.me = me;
    }

    pub(super) fn set_reachable(&mut self, node: NodeIndex, reachable: bool) {
        if let Some(unreachable) = self.unreachable.get_mut(usize::from(node.0)) {
            if core::mem::replace(unreachable, !reachable) == reachable {
                self.absences.fall_behind(node, self.now);
            }
            self.fallbacks.clear();
        }
    }

    pub(super) fn is_unreachable(&self, node: NodeIndex) -> bool {
        self.unreachable.get(usize::from(node.0)).copied().unwrap_or(true)
    }

    /// Whether a write would end earlier on the disk of `other` than on that of `node`, even after a detour.
    pub(super) fn is_disk_slow(&self, node: NodeIndex, other: NodeIndex) -> bool {
        self.disks.is_slow_beside(node, other, self.distances.farthest_ms())
    }

    /// The nodes of a route that are regarded as unreachable; never this node.
    pub(super) fn unreachable(&self, route: &Route) -> ReplicaSet {
        route.replicas().iter().filter(|at| !route.is_me(*at) && self.is_unreachable(route.node(*at))).collect()
    }

    /// The id of a node of a route, by the layout that was the newest when the route was made: another node may have
    /// been given its index since. `None` if that layout is no longer kept.
    pub(super) fn id_of(&self, node: NodeIndex, route: &Route) -> Option<NodeId> {
        self.config.ring.layout(route.epoch)?.member(node).map(|member| member.id)
    }

    /// This node, if it may be a fallback. Only an active member may: once it has left the ring or was
    /// force-removed, no node accepts its hints.
    pub(super) fn as_fallback(&self) -> Option<NodeIndex> {
        self.config.me.filter(|&me| self.config.ring.newest().is_active(me))
    }

    /// Adds the next fallback to a route, if there is one. `None` also when the number of partitions has doubled since
    /// the route was made.
    pub(super) fn add_fallback(&mut self, route: &mut Route) -> Option<ReplicaIndex> {
        if self.layout().partition_bits != route.view.bits {
            return None;
        }
        let ring = Arc::clone(&self.config.ring);
        route.add_fallback(&ring, self.fallbacks(route.view.prefix))
    }

    /// The fallbacks of a partition that are reachable and were not force-removed, most preferred first.
    fn fallbacks(&mut self, partition: u32) -> &[NodeIndex] {
        if self.fallbacks.len() >= PARTITIONS_CACHED_MAX && !self.fallbacks.contains_key(&partition) {
            self.fallbacks.clear();
        }
        let ring = &self.config.ring;
        // A force-removed node may still own a partition that could not be moved away from it.
        let may_be_one = |node: NodeIndex| {
            let is_unreachable = self.unreachable.get(usize::from(node.0)).copied().unwrap_or(true);
            !is_unreachable && !ring.is_force_removed(node)
        };
        let find = || self.config.custody.live_fallbacks(ring.newest(), partition, may_be_one).collect();
        self.fallbacks.entry(partition).or_insert_with(find)
    }

    /// Whether one more operation may wait for late answers.
    pub(super) fn may_await_late_replies(&self) -> bool {
        self.awaiting_late_replies < self.config.late_replies_max
            && self.awaiting_late_replies_bytes < self.config.late_replies_bytes_max
    }

    /// Takes one hedge from the budget, if it has any left.
    pub(super) fn take_hedge(&mut self) -> bool {
        let is_granted = self.hedges.spend();
        self.counters.hedges_withheld += u64::from(!is_granted);
        is_granted
    }

    /// Notes the view that a replica reported. Returns true if the operation can restart under a newer view than its
    /// own. If only a layout is missing for that, the layout is requested.
    pub(super) fn observe_reported_view(&mut self, reported: &View, state: &mut OperationState) -> bool {
        let id = state.operation.address.store_key.id();
        if reported.bits > 32 || reported.lo > reported.hi || id.prefix(reported.bits) != reported.prefix {
            return false;
        }
        let before = state.reported_view;
        state.reported_view = Some(match &before {
            Some(before) if before.bits > reported.bits => before.join(reported),
            Some(before) => reported.join(before),
            None => *reported,
        });
        if !state.is_behind() {
            return false;
        }
        let error = match self.newest_view(state) {
            Ok(view) => match Route::are_few(&self.config.ring, &id, &view) {
                Ok(true) => {
                    self.newer_views.raise(view, &self.config.ring);
                    return true;
                }
                Ok(false) => LookupError::UnknownConfiguration,
                Err(error) => error,
            },
            Err(error) => error,
        };
        match error {
            LookupError::MissingLayout { epoch } => self.request_layout(epoch),
            // No layout will ever match this view, so the operation must not wait for one.
            LookupError::UnknownConfiguration => state.reported_view = before,
        }
        false
    }

    /// The newest view under which an operation can start, for the number of partitions of the newest layout. An error
    /// if that number has doubled since and the new layout is not here.
    pub(super) fn newest_view(&self, state: &OperationState) -> Result<View, LookupError> {
        let layout = self.layout();
        let known = self.newer_views.view(layout, layout.partition(&state.operation.address.store_key.id()));
        match &state.reported_view {
            Some(reported) if reported.bits > known.bits => Err(LookupError::MissingLayout { epoch: layout.epoch + 1 }),
            Some(reported) => Ok(known.join(reported)),
            None => Ok(known),
        }
    }

    /// Requests a layout, unless it was requested a moment ago.
    pub(super) fn request_layout(&mut self, epoch: u64) {
        let (last, when) = self.requested_layout;
        if last != epoch || self.now.since(when) >= FETCH_AGAIN_MS {
            self.requested_layout = (epoch, self.now);
            self.effects.push(Effect::FetchLayout { epoch });
        }
    }
}

impl OperationState {
    /// Whether a copy that was counted may have been damaged since, and rebuilt from owners that did not have the write
    /// yet. The second round needs no time limit: a rebuild that follows it finds the other copies of the first.
    pub(super) fn must_confirm(&self, now: Tick) -> bool {
        now.since(self.begun) > ACK_LEASE_MS && !self.is_confirming
    }

    pub(super) fn reply(&mut self, outcome: Outcome, receipt: Receipt, shared: &mut Shared) {
        debug_assert!(!self.is_answered, "one reply for each request");
        self.is_answered = true;
        let outcome = match outcome {
            // An earlier attempt, under an older view or by another node, may be stored even if this one failed.
            Outcome::Failed(failure) if self.maybe_applied => Outcome::Failed(failure.after_another()),
            outcome => outcome,
        };
        shared.effects.push(Effect::Reply { request: self.request, reply: Reply { outcome, receipt } });
    }

    pub(super) fn receipt(&self, answered: ReplicaSet, need: u8) -> Receipt {
        Receipt {
            answered: self.route.nodes(answered),
            epoch: self.route.epoch,
            need,
            durable: 0,
            stand_ins: answered.intersection(self.route.fallbacks()).len(),
            repaired: false,
            replicas: self.route.owner_count,
        }
    }

    /// The time in milliseconds since 1970, counted on from the operation's arrival.
    pub(super) fn wall_ms(&self, now: Tick) -> u64 {
        self.now_wall_ms.saturating_add(now.since(self.begun))
    }

    pub(super) fn call(&self, replica: ReplicaIndex, ask: Ask) -> CallId {
        self.calls.to(replica, ask)
    }

    /// Has an owner, which may be this node, merge a record that it lacks.
    pub(super) fn repair(&self, replica: ReplicaIndex, call: Option<CallId>, record: Bytes, shared: &mut Shared) {
        shared.counters.repairs += 1;
        let (view, store_key, kind) = (self.route.view, self.operation.address.store_key, MergeKind::Repair);
        shared.effects.push(if self.route.is_me(replica) {
            let kind = call.and(self.touches_until).map_or(kind, MergeKind::Touch);
            Effect::LocalWrite { call, operation: WriteOperation::Merge { view, store_key, record, kind } }
        } else {
            let operation = ReplicaRequest { view, store_key, action: ReplicaAction::Merge { record, kind } };
            Effect::Peer { to: self.route.node(replica), call, operation }
        });
    }

    pub(super) fn writes(&self) -> bool {
        self.operation.action.is_write()
    }

    /// Whether a node must not repeat it after an attempt that may have been applied: replicas can't recognise a write
    /// without an operation id, and only its client can retry an update, because it must leave its lane afterwards.
    pub(super) fn is_unrepeatable(&self) -> bool {
        let action = &self.operation.action;
        action.is_update() || action.op_id().is_some_and(|id| id.is_none())
    }

    /// Whether a replica has reported a view that is newer than the operation's.
    pub(super) fn is_behind(&self) -> bool {
        let view = &self.route.view;
        self.reported_view.is_some_and(|reported| reported.bits > view.bits || !view.covers(&reported))
    }
}
