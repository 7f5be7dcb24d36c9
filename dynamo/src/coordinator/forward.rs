//! Forwards an operation to another node when this node is not an owner (replica) of its key. An operation is forwarded
//! at most once, so any node can accept any request and no request loops. If the owners have changed without this
//! node's knowledge, the target does nothing and reports the current owners. At consistency `available`, if no owner is
//! reachable, the operation goes to the first live fallback, which may be this node.
//!
//! An owner forwards writes in two cases. If its disk is slow, it forwards them to an owner with a faster one. If the
//! client chose it without knowing the ring (an *unrouted* write), or the write is that of an `update`, it forwards
//! them to the owners that precede it in the preference list. If no such owner accepts the write, it coordinates the write itself, except for an unrouted
//! write to a strong key, which its client must retry.

use alloc::boxed::Box;

use super::{
    call::{Ask, CallId},
    effects::{Effect, ForwardFailed, PeerCallResult},
    failure::{self, FailureReason, QuorumFailure},
    state::{OperationState, Shared, Transition},
    writes::witness::{self, WitnessRead},
};
use crate::{
    command::{Attempt, Command},
    hlc,
    layout::REPLICAS_MAX,
    operation::{ErrorCode, Failure, Outcome, Receipt, Reply, WriteQuorum},
    quorum::{CONFIGURATIONS_MAX, ReplicaIndex, ReplicaSet},
};

/// The maximum number of owners that are taken from a rejection: enough for all configurations that can be active at
/// once.
const OWNERS_FOLLOWED_MAX: usize = CONFIGURATIONS_MAX * REPLICAS_MAX as usize;

/// The next node to execute an operation.
enum ForwardTarget {
    /// Another node, to which the operation was forwarded.
    Other,
    /// This node: no owner is reachable, and this node is the first fallback.
    Me,
    /// No node is available.
    Unavailable,
}

#[derive(Debug, Default)]
pub(super) struct ForwardStage {
    untried: ReplicaSet,
    /// The node to which the operation was last forwarded.
    at: ReplicaIndex,
    /// The nodes that have not answered a get yet: several if it was hedged.
    pub(super) awaited_reads: ReplicaSet,
    /// This node is an owner, and coordinates the operation itself if none of the preferred owners accepts it.
    can_coordinate: bool,
    /// Whether the write was last forwarded with W = 1, so that this node must confirm the second copy.
    is_witness: bool,
    /// Whether an owner rejected the deadline as expired although it has not passed here. A wrong clock in a two-node
    /// ring can cause this.
    has_other_time: bool,
    /// The witness's read, set once the write forwarded with W = 1 is acknowledged.
    witnessing: Option<Box<WitnessRead>>,
}

impl ForwardStage {
    fn new(untried: ReplicaSet, can_coordinate: bool) -> Self {
        Self { untried, can_coordinate, ..Self::default() }
    }

    /// Forwards an operation to the first owner that can be reached. `None` if there is none and this node, as the first
    /// fallback, has to coordinate the operation.
    pub(super) fn begin(state: &mut OperationState, shared: &mut Shared) -> Result<Option<Self>, Failure> {
        let untried = state.route.owners().without(shared.unreachable(&state.route));
        shared.hedges.earn();
        let mut forwarding = Self::new(untried, false);
        match forwarding.forward(state, shared) {
            ForwardTarget::Other => Ok(Some(forwarding)),
            ForwardTarget::Me => Ok(None),
            ForwardTarget::Unavailable => Err(unanswered(false, state).lost()),
        }
    }

    /// Forwards a write that this node should coordinate, if an owner can be reached whose disk is much faster than
    /// this node's.
    pub(super) fn avoid_slow_disk(state: &mut OperationState, shared: &mut Shared) -> Option<Self> {
        let me = shared.config.me.filter(|_| avoids_slow_disks(state))?;
        let reachable = state.route.owners().without(shared.unreachable(&state.route));
        let untried = reachable.iter().filter(|replica| shared.is_disk_slow(me, state.route.node(*replica))).collect();
        let mut forwarding = Self::new(untried, true);
        match forwarding.forward(state, shared) {
            ForwardTarget::Other => {
                shared.disks.avoid(shared.now);
                shared.counters.slow_disk_avoided += 1;
                Some(forwarding)
            }
            ForwardTarget::Me | ForwardTarget::Unavailable => None,
        }
    }

    /// Forwards an unrouted write to the first reachable owner, if that is not this node. Otherwise writes that a load
    /// balancer spreads over the owners would become siblings, or compete as proposers.
    ///
    /// The write of an update is forwarded too, unless an attempt is in doubt: clients notice at different times that
    /// the first owner is back, and two coordinators would miss each other's updates.
    pub(super) fn prefer_earlier_owner(state: &mut OperationState, shared: &mut Shared) -> Option<Self> {
        let is_update = state.operation.expects_no_change()
            && !state.consistency.is_strong
            && state.hops == 0
            && !state.attempt.is_retry();
        let me = shared.config.me.filter(|_| is_update || state.is_unrouted && state.writes())?;
        let (id, reachable) =
            (state.operation.address.store_key.id(), state.route.owners().without(shared.unreachable(&state.route)));
        // The route begins with this node, so the order of preference comes from the layout.
        let configuration = shared.config.ring.active(&id, &state.route.view).next()?.ok()?;
        let earlier = configuration.owners().take_while(|node| *node != me);
        let fast = earlier.filter(|node| !(avoids_slow_disks(state) && shared.is_disk_slow(*node, me)));
        let untried = reachable.intersection(fast.filter_map(|node| state.route.find(node)).collect());
        if untried.is_empty() {
            return None;
        }
        // A strong write whose forwarding is in doubt fails, and its client retries it: only the client may choose a new stamp.
        let mut forwarding = Self::new(untried, !state.consistency.is_strong);
        matches!(forwarding.forward(state, shared), ForwardTarget::Other).then_some(forwarding)
    }

    /// Passes on the other node's reply, or tries the next node if this one has certainly done nothing.
    pub(super) fn on_reply(
        &mut self,
        call: CallId,
        result: Result<Reply, ForwardFailed>,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        let is_awaited =
            if state.writes() { call.replica() == self.at } else { self.awaited_reads.contains(call.replica()) };
        if !is_awaited || call.ask() != Ask::Whole || self.witnessing.is_some() {
            return Transition::Unmatched;
        }
        self.awaited_reads.remove(call.replica());
        let has_failed = match &result {
            // Any owner would refuse it, and its client must split the batch.
            Ok(Reply { outcome: Outcome::Failed(failure), .. }) => failure.code != ErrorCode::TooLarge,
            other => other.is_err(),
        };
        if has_failed && !self.awaited_reads.is_empty() {
            return Transition::Wait;
        }
        let may_resend =
            state.consistency.is_strong && state.writes() && !self.has_other_time && shared.now < state.deadline;
        match result {
            Ok(Reply { outcome: Outcome::Failed(refusal), .. }) if may_resend && refusal == failure::expired() => {
                self.has_other_time = true;
                self.send(self.at, state, shared);
                Transition::Wait
            }
            Ok(Reply { outcome: Outcome::Failed(failure), receipt }) if self.may_go_elsewhere(&failure, state) => {
                if receipt.epoch > shared.config.ring.epoch() {
                    shared.request_layout(receipt.epoch);
                }
                self.add_owners(&failure, state, shared);
                match self.forward(state, shared) {
                    ForwardTarget::Other => Transition::Wait,
                    ForwardTarget::Me => Transition::CoordinateAsFallback,
                    ForwardTarget::Unavailable if self.can_coordinate => Transition::Coordinate,
                    ForwardTarget::Unavailable => self.fail(failure, state, shared),
                }
            }
            Ok(reply) => {
                if self.is_witness && matches!(reply.outcome, Outcome::Stored { .. }) {
                    let witnessing = Box::new(WitnessRead::new(reply, shared.now));
                    return self.witnessing.insert(witnessing).begin(state, shared);
                }
                state.reply(reply.outcome, reply.receipt, shared);
                Transition::End
            }
            Err(ForwardFailed { sent }) => {
                let is_applied = sent && state.writes();
                if self.can_coordinate && is_applied && !state.is_unrepeatable() && !state.attempt.has_limit() {
                    // The other node may have done it. Writing it again is safe: replicas recognise it by its operation
                    // id.
                    state.maybe_applied = true;
                    return Transition::Coordinate;
                }
                if !is_applied {
                    match self.forward(state, shared) {
                        ForwardTarget::Other => return Transition::Wait,
                        ForwardTarget::Me => return Transition::CoordinateAsFallback,
                        ForwardTarget::Unavailable if self.can_coordinate => return Transition::Coordinate,
                        ForwardTarget::Unavailable => {}
                    }
                }
                let failure = unanswered(is_applied, state).lost();
                self.fail(failure, state, shared)
            }
        }
    }

    /// Whether another node may execute what one has refused. A full node's disk is idle and so looks fastest, but an
    /// owner that has space can coordinate the write itself.
    fn may_go_elsewhere(&self, failure: &Failure, state: &OperationState) -> bool {
        // The client of an update can't avoid a broken first owner by itself.
        let is_broken = matches!(failure.code, ErrorCode::Corrupt | ErrorCode::Internal | ErrorCode::Unavailable);
        if is_broken && !failure.maybe_applied && self.can_coordinate && state.operation.expects_no_change() {
            return true;
        }
        let is_full = failure.code == ErrorCode::StorageFull && !failure.maybe_applied;
        has_done_nothing(failure) || is_full && (self.can_coordinate || !self.untried.is_empty())
    }

    pub(super) fn on_witness(
        &mut self,
        call: CallId,
        result: PeerCallResult,
        state: &mut OperationState,
        shared: &mut Shared,
    ) -> Transition {
        let Some(witnessing) = &mut self.witnessing else { return Transition::Unmatched };
        witnessing.on_answer(call, result, state, shared)
    }

    pub(super) fn on_timer(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        self.witnessing.as_mut().map_or(Transition::Wait, |witnessing| witnessing.poll(state, shared))
    }

    pub(super) fn on_deadline(&mut self, state: &mut OperationState, shared: &mut Shared) -> Transition {
        shared.counters.timeouts += 1;
        let failure = unanswered(state.writes(), state).timeout();
        self.fail(failure, state, shared)
    }

    fn forward(&mut self, state: &mut OperationState, shared: &mut Shared) -> ForwardTarget {
        let responsive = self.spares(shared.silent(&state.route)).iter().next().filter(|_| !state.writes());
        let next = match responsive.or_else(|| self.next_owner(state, shared)) {
            None if state.consistency.is_sloppy && !self.can_coordinate => shared.add_fallback(&mut state.route),
            owner => owner,
        };
        let Some(replica) = next else { return ForwardTarget::Unavailable };
        if Some(state.route.node(replica)) == shared.config.me {
            return ForwardTarget::Me;
        }
        self.send(replica, state, shared);
        ForwardTarget::Other
    }

    /// The next owner for a get, if it waits only for `silent` ones.
    pub(super) fn spares(&self, silent: ReplicaSet) -> ReplicaSet {
        let needs_spare = self.awaited_reads.without(silent).is_empty();
        if needs_spare { self.untried.without(silent).iter().take(1).collect() } else { ReplicaSet::NONE }
    }

    pub(super) fn send(&mut self, replica: ReplicaIndex, state: &OperationState, shared: &mut Shared) {
        if !state.writes() {
            self.awaited_reads.insert(replica);
        }
        self.untried.remove(replica);
        self.at = replica;
        shared.counters.forwarded += 1;
        let (call, to) = (state.call(replica, Ask::Whole), state.route.node(replica));
        let mut operation = state.operation.clone();
        self.is_witness = witness::applies(replica, state, shared);
        if self.is_witness {
            operation.consistency.w = WriteQuorum::Count(1);
        }
        let mut attempt = Attempt { witness: shared.config.me.filter(|_| self.is_witness), ..state.attempt };
        // A relative budget would start anew if this node stalled before sending.
        if state.consistency.is_strong && state.writes() && !self.has_other_time {
            attempt.limit = hlc::clock_of(state.wall_ms(state.deadline));
        }
        let operation = Box::new(Command { operation, attempt });
        shared.effects.push(Effect::Forward { call, to, operation, deadline: state.deadline });
    }

    /// The first owner that was not tried yet; for a write, the first whose disk is not slow compared with another's.
    fn next_owner(&self, state: &OperationState, shared: &Shared) -> Option<ReplicaIndex> {
        let is_slow = |replica: &ReplicaIndex| {
            let node = state.route.node(*replica);
            self.untried.iter().any(|other| shared.is_disk_slow(node, state.route.node(other)))
        };
        self.untried.iter().find(|replica| !avoids_slow_disks(state) || !is_slow(replica))
    }

    fn add_owners(&mut self, failure: &Failure, state: &mut OperationState, shared: &Shared) {
        let owners = failure.owners.iter().filter(|&&owner| Some(owner) != shared.config.me);
        for &owner in owners.take(OWNERS_FOLLOWED_MAX) {
            if !shared.is_unreachable(owner)
                && let Some(replica) = state.route.add(owner)
            {
                self.untried.insert(replica);
            }
        }
    }

    fn fail(&self, failure: Failure, state: &mut OperationState, shared: &mut Shared) -> Transition {
        let receipt = Receipt { epoch: state.route.epoch, replicas: state.route.owner_count, ..Receipt::default() };
        state.reply(Outcome::Failed(failure), receipt, shared);
        Transition::End
    }
}

/// Whether an operation avoids a coordinator with a slow disk. In a strong bucket any majority will do, and a second proposer would only
/// compete with the usual one. The write of an update does wait, but a second coordinator would miss its conflicts.
fn avoids_slow_disks(state: &OperationState) -> bool {
    state.writes() && !state.consistency.is_strong && !state.operation.expects_no_change()
}

/// Whether the other node did nothing because it is not an owner or is shutting down, so that another node may do it.
fn has_done_nothing(failure: &Failure) -> bool {
    matches!(failure.code, ErrorCode::StaleView | ErrorCode::ShuttingDown) && !failure.maybe_applied
}

fn unanswered(is_applied: bool, state: &OperationState) -> QuorumFailure<'_> {
    let maybe_applied = state.writes().then_some(is_applied || state.maybe_applied);
    QuorumFailure { need_and_got: (1, 0), failure_reason: FailureReason::default(), maybe_applied, route: &state.route }
}
