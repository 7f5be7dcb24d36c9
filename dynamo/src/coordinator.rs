//! The coordinator (Dynamo paper, sections 4.5 and 5): executes the client operations of one RPC worker, from arrival
//! to reply. It decides which replicas to ask, when enough of them have answered, what the reply is, and which replicas
//! need read repair.
//!
//! It is a state machine that stores nothing, does no I/O and never blocks. Its *driver* (the server or the simulator)
//! passes each input to [`Coordinator::step`], executes the resulting effects, and steps it again at
//! [`Coordinator::next_deadline`]. It learns that a write is on this node's disk only from [`Input::LocalWrite`], so no
//! driver can acknowledge too early. Operations are independent and unordered, and a late, duplicated or forged
//! response matches no operation ([`CallId`]). An operation runs to completion even if its client disconnects.
//!
//! This file holds the operations and their timers. An operation begins in `start.rs` and then passes through the
//! stages listed in `stage.rs`. Stages share the state in `state.rs`, and are grouped by kind of operation:
//!
//! * `reads/`: quorum reads, hedged requests and read repair.
//! * `writes/`: puts and deletes, sloppy quorums and hints, and the read that precedes some writes.
//! * `strong/`: Paxos rounds for keys in strong (linearizable) buckets, and the queue for locks.
//!
//! The remaining files serve all three, for example by choosing replicas (`route.rs`) or by forwarding an operation to
//! an owner of its key (`forward.rs`).

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::mem;

use slab::Slab;

use crate::{
    cpu_cache,
    custody::Custody,
    ident::StoreKey,
    layout::NodeIndex,
    operation::{Action, Failure, Outcome, Receipt, Reply},
    quorum::ReplicaSet,
    region_role::RegionRole,
    ring::Ring,
    tick::Tick,
    token::TokenKey,
};

mod call;
mod checkpoint_cache;
mod config;
mod consistency;
mod counters;
mod deadlines;
mod distances;
mod effects;
mod failure;
mod forward;
mod missed_writes;
mod reads;
mod regions;
mod responsiveness;
mod route;
mod stage;
mod start;
mod state;
mod strong;
mod transactions;
mod view_cache;
mod writes;

pub use call::CallId;
pub use config::CoordinatorConfig;
pub use counters::Counters;
pub use effects::{
    Effect, ForwardFailed, Heartbeat, Input, LocalWrite, PeerCallResult, RegionWork, RequestId, TransactionWork,
};
pub use missed_writes::HEARTBEAT_MS;
pub use reads::{
    listed::ItemDescriber,
    local_get::{Confirmation, LocalGet},
};
pub use strong::replies::stale_stamp;
pub use writes::slow_disks::is_disk_slower;

use call::Calls;
use deadlines::Deadlines;
use reads::write_back::WriteBackStage;
use stage::{PendingOperation, Stage};
use start::Request;
use state::{OperationState, Shared, Transition};

#[derive(Debug)]
pub struct Coordinator {
    shared: Shared,
    operations: Slab<PendingOperation>,
    deadlines: Deadlines,
    silence_checks: Deadlines,
    put_order: writes::put_order::PutOrder,
}

impl Coordinator {
    /// A coordinator without operations. It regards every peer as reachable.
    pub fn new(config: CoordinatorConfig) -> Self {
        let config = CoordinatorConfig {
            operations_max: config.operations_max.min(call::SLOTS_MAX / 3),
            late_replies_max: config.late_replies_max.min(call::SLOTS_MAX / 2),
            ..config
        };
        Self {
            shared: Shared::new(config),
            operations: Slab::new(),
            deadlines: Deadlines::default(),
            silence_checks: Deadlines::default(),
            put_order: writes::put_order::PutOrder::default(),
        }
    }

    /// When to step [`Input::Deadline`] at the latest; `None` while no operation has a deadline.
    pub fn next_deadline(&self) -> Option<Tick> {
        self.deadlines.next().into_iter().chain(self.silence_checks.next()).chain(self.shared.spares.due).min()
    }

    /// Moves [`Coordinator::next_deadline`] on to that of an operation that still runs. For a driver to which waking up
    /// costs something: under load, the deadline of an ended operation comes every millisecond.
    pub fn skip_ended_deadlines(&mut self) {
        for timers in [&mut self.deadlines, &mut self.silence_checks] {
            timers.skip_dead(|calls| find(&self.operations, calls).is_some());
        }
    }

    /// Operations in progress, including those that have replied and wait for late answers.
    pub fn in_flight(&self) -> usize {
        self.operations.len()
    }

    /// Operations in progress on keys of the partition with this prefix.
    pub fn in_flight_on(&self, prefix: u32) -> usize {
        self.operations.iter().filter(|(_, pending)| pending.state.route.view.prefix == prefix).count()
    }

    /// When the oldest operation in progress began.
    pub fn oldest_begun(&self) -> Option<Tick> {
        self.operations.iter().map(|(_, pending)| pending.state.begun).min()
    }

    /// Operations whose clients still wait for a reply.
    pub fn waiting(&self) -> usize {
        self.operations.len() - self.shared.awaiting_late_replies
    }

    /// The deadline of the operation that made this call; `None` if it has ended. A driver may send it along, so that
    /// no node works for a client that no longer waits.
    pub fn deadline(&self, call: CallId) -> Option<Tick> {
        self.find(call.calls()).map(|pending| pending.state.deadline)
    }

    /// Prefetches the operations of calls whose results are about to be passed to [`Coordinator::step`].
    pub fn prefetch(&self, calls: impl Iterator<Item = CallId>) {
        calls.filter_map(|call| self.operations.get(call.calls().slot())).for_each(cpu_cache::prefetch);
    }

    /// The request that waits for a call; `None` if it was answered already.
    pub fn request(&self, call: CallId) -> Option<RequestId> {
        self.find(call.calls()).filter(|pending| !pending.state.is_answered).map(|pending| pending.state.request)
    }

    /// The record that a call writes in this node's own partitions; `None` if its operation has ended or writes a hint.
    /// A driver reports this key when the store can't verify the record.
    pub fn own_record(&self, call: CallId) -> Option<StoreKey> {
        let PendingOperation { state, stage } = self.find(call.calls())?;
        match stage {
            Stage::Write(_) | Stage::CatchUp(_) if !state.route.is_fallback() => {
                Some(state.operation.address.store_key)
            }
            Stage::PaxosRound(_) | Stage::WriteBack(_) => Some(state.operation.address.store_key),
            Stage::Write(_) | Stage::CatchUp(_) | Stage::Read(_) | Stage::Forward(_) | Stage::AwaitingLayout(_) => None,
        }
    }

    /// The round-trip time to the farthest peer; 0 if all are close.
    pub fn distance_ms(&self) -> u32 {
        self.shared.distances.farthest_ms()
    }

    pub fn counters(&self) -> Counters {
        self.shared.counters
    }

    /// Replaces the key of new contexts, and those that are accepted besides.
    pub fn set_token_keys(&mut self, token_key: TokenKey, accepted: Vec<TokenKey>) {
        (self.shared.config.token_key, self.shared.config.accepted_token_keys) = (token_key, accepted);
    }

    /// Must be called before the first operation that follows a change of the setting.
    pub fn set_custody(&mut self, custody: Custody) {
        if mem::replace(&mut self.shared.config.custody, custody) != custody {
            self.shared.fallbacks.clear();
            self.shared.checkpoints.clear();
        }
    }

    /// Must be called before the first input that follows a change of the node's list of regions.
    pub fn set_region_role(&mut self, role: RegionRole) {
        if mem::replace(&mut self.shared.role, role).term != role.term {
            self.shared.registers.forget_leads();
        }
    }

    /// Must be called before the answers that came with this term.
    pub fn note_region_term(&mut self, term: u64) {
        self.shared.reported_term = self.shared.reported_term.max(term);
    }

    /// Installs a ring with newer layouts, or without old ones, in which this node has the index `me`. Operations in
    /// progress continue under their views; those that waited for a layout restart under newer ones.
    pub fn set_ring(&mut self, now: Tick, me: Option<NodeIndex>, ring: Arc<Ring>, effects: &mut Vec<Effect>) {
        self.shared.set_time(now);
        mem::swap(&mut self.shared.effects, effects);
        // A node index may be about to change hands.
        self.shared.spares.release(&mut self.shared.effects);
        self.shared.set_ring(me, ring);
        let awaits_layout = |pending: &PendingOperation| matches!(pending.stage, Stage::AwaitingLayout(_));
        let resumed: Vec<usize> =
            self.operations.iter().filter(|(_, pending)| awaits_layout(pending)).map(|(slot, _)| slot).collect();
        for slot in resumed {
            let minted = self.operations[slot].stage.take_minted();
            self.enter(slot, |state, shared| start::resume(minted, state, shared));
        }
        self.deliver_notices();
        mem::swap(&mut self.shared.effects, effects);
    }

    pub fn step(&mut self, now: Tick, input: Input, effects: &mut Vec<Effect>) {
        self.shared.set_time(now);
        mem::swap(&mut self.shared.effects, effects);
        match input {
            Input::Client { request: id, operation, hops, deadline, now_wall_ms } => {
                self.begin(Request {
                    id,
                    operation,
                    hops,
                    is_unrouted: false,
                    is_disputed: false,
                    deadline,
                    now_wall_ms,
                });
            }
            Input::Disputed { request: id, operation, hops, deadline, now_wall_ms } => {
                self.begin(Request {
                    id,
                    operation,
                    hops,
                    is_unrouted: false,
                    is_disputed: true,
                    deadline,
                    now_wall_ms,
                });
            }
            Input::Unrouted { request: id, operation, deadline, now_wall_ms } => {
                self.begin(Request {
                    id,
                    operation,
                    hops: 0,
                    is_unrouted: true,
                    is_disputed: false,
                    deadline,
                    now_wall_ms,
                });
            }
            Input::LocalRead { call, result } => {
                let result = PeerCallResult::Answered(result);
                if !self.shared.checkpoints.on_answer(now, call, &result) {
                    self.resume(call.calls(), |pending, shared| pending.on_answer(call, result, shared));
                }
            }
            Input::Peer { call, result } if self.shared.checkpoints.on_answer(now, call, &result) => {}
            Input::Peer { call, result } => {
                self.resume(call.calls(), |pending, shared| {
                    if matches!(result, PeerCallResult::Answered(_)) {
                        pending.note_response(call, shared);
                    }
                    pending.on_answer(call, result, shared)
                });
            }
            Input::Minted { call, minted } => {
                self.resume(call.calls(), |pending, shared| pending.on_minted(minted, shared));
            }
            Input::LocalWrite { call, outcome } => {
                self.resume(call.calls(), |pending, shared| pending.on_local_write(outcome, shared));
            }
            Input::Forwarded { call, result } => {
                self.resume(call.calls(), |pending, shared| {
                    if result.is_ok() {
                        pending.note_response(call, shared);
                    }
                    pending.on_forwarded(call, result, shared)
                });
            }
            Input::PeerState { node, reachable } => self.shared.set_reachable(node, reachable),
            Input::Disk { node, wait_ms } => self.shared.disks.set(node, wait_ms),
            Input::Distance { node, round_trip_ms } => self.shared.distances.set(node, round_trip_ms),
            Input::View { view } => self.shared.newer_views.raise(view, &self.shared.config.ring),
            Input::Deadline => self.run_timers(),
        }
        self.deliver_notices();
        mem::swap(&mut self.shared.effects, effects);
    }

    /// Starts an operation, or replies with an error at once.
    fn begin(&mut self, request: Request) {
        if self.shared.needs_other_regions(&request.operation) {
            let Request { id, operation, deadline, .. } = request;
            let work = RegionWork::Forward { request: id, operation: Box::new(operation.operation), deadline };
            return self.shared.effects.push(Effect::Regions(work));
        }
        let (id, waiting) = (request.id, self.waiting());
        let begun = if let Action::Commit { transaction, .. } = &request.operation.action {
            start::check(&request, waiting, &mut self.shared)
                .and_then(|()| transactions::commit(&request, transaction, &mut self.shared))
        } else {
            let slot = self.operations.vacant_key();
            start::begin(request, slot, waiting, &mut self.shared).map(|pending| {
                self.operations.insert(pending);
                self.begin_stage(slot);
            })
        };
        if let Err(failure) = begun {
            let receipt = Receipt { epoch: self.shared.config.ring.epoch(), ..Receipt::default() };
            let reply = Reply { outcome: Outcome::Failed(failure), receipt };
            self.shared.effects.push(Effect::Reply { request: id, reply });
        }
    }

    /// Passes an input to the operation that these calls belong to, if it still exists.
    fn resume(&mut self, calls: Calls, process: impl FnOnce(&mut PendingOperation, &mut Shared) -> Transition) {
        let slot = calls.slot();
        let is_it = |pending: &&mut PendingOperation| pending.state.calls == calls;
        let Some(pending) = self.operations.get_mut(slot).filter(is_it) else {
            self.shared.counters.unclaimed += 1;
            return;
        };
        let awaited_late_replies = pending.state.is_answered;
        match process(pending, &mut self.shared) {
            Transition::Wait => {
                let (wake_at, calls) = (pending.state.wake_at.take(), pending.state.calls);
                if mem::take(&mut pending.state.has_new_calls) {
                    self.set_timers(slot);
                }
                wake_at.into_iter().for_each(|due| self.wake_at(due, calls));
            }
            Transition::AwaitLateReplies => {
                pending.state.late_replies_bytes = pending.stage.record_bytes();
                self.shared.awaiting_late_replies += 1;
                self.shared.awaiting_late_replies_bytes += pending.state.late_replies_bytes;
            }
            Transition::Unmatched => self.shared.counters.unclaimed += 1,
            Transition::End => {
                pending.leave_queue(&mut self.shared);
                self.put_order.remove(pending);
                self.shared.awaiting_late_replies -= usize::from(awaited_late_replies);
                self.shared.awaiting_late_replies_bytes -= pending.state.late_replies_bytes;
                self.operations.remove(slot);
            }
            Transition::Write(write) => match writes::put_order::Position::of(pending) {
                Some(position) => self.put_order.insert(position, Some(write)),
                None => self.enter(slot, |state, shared| start::write(*write, state, shared)),
            },
            Transition::WriteBack(read) => {
                self.enter(slot, |state, shared| WriteBackStage::begin(*read, state, shared).map(Stage::WriteBack));
            }
            Transition::CoordinateAsFallback => self.enter(slot, start::coordinate_as_fallback),
            Transition::Coordinate => self.enter(slot, start::coordinate),
            Transition::Restart => {
                pending.leave_queue(&mut self.shared);
                self.put_order.remove(pending);
                let before = mem::replace(&mut pending.stage, Stage::AwaitingLayout(None));
                self.enter(slot, |state, shared| start::restart(before, state, shared));
            }
        }
    }

    /// Resumes the operations that have waited for others: pipelined puts, and those in the queues of registers.
    fn deliver_notices(&mut self) {
        while let Some((slot, write)) = self.put_order.next_write() {
            self.enter(slot, |state, shared| start::write(*write, state, shared));
        }
        while let Some((place, notice)) = self.shared.registers.next_notice() {
            // One that got the turn may have ended since, and has passed it on.
            if let Some(pending) = self.operations.get(place.slot).filter(|pending| pending.is_at(place)) {
                self.resume(pending.state.calls, |pending, shared| pending.on_notice(notice, shared));
            }
        }
    }

    /// Moves an operation to its next stage: the delete after its read, the write itself when no other node took it
    /// over, or the whole operation again under a newer view. The stage gets new call ids, so late answers to calls of
    /// the previous stage are ignored.
    fn enter(&mut self, slot: usize, begin: impl FnOnce(&mut OperationState, &mut Shared) -> Result<Stage, Failure>) {
        self.put_order.remove(&self.operations[slot]);
        let PendingOperation { state, stage } = &mut self.operations[slot];
        state.calls = self.shared.calls(slot);
        match begin(state, &mut self.shared) {
            Ok(next) => {
                *stage = next;
                self.begin_stage(slot);
            }
            Err(failure) => {
                let need = state.route.write_quorums(&state.consistency).map_or(0, |quorums| quorums.need());
                let receipt = state.receipt(ReplicaSet::NONE, need);
                state.reply(Outcome::Failed(failure), receipt, &mut self.shared);
                self.operations.remove(slot);
            }
        }
    }

    fn begin_stage(&mut self, slot: usize) {
        if let Some(position) = writes::put_order::Position::of(&self.operations[slot]) {
            self.put_order.insert(position, None);
        }
        self.set_timers(slot);
        let state = &mut self.operations[slot].state;
        if let Some(due) = state.wake_at.take() {
            let calls = state.calls;
            self.wake_at(due, calls);
        }
    }

    /// Wakes the operations whose deadline or next hedge is due.
    fn run_timers(&mut self) {
        if self.shared.spares.due.is_some_and(|due| due <= self.shared.now) {
            self.shared.spares.release(&mut self.shared.effects);
        }
        while let Some(calls) = self.deadlines.pop_due(self.shared.now) {
            // Operations usually end before their deadline, so a missing one is not counted as an unmatched answer.
            if self.find(calls).is_some() {
                self.resume(calls, PendingOperation::on_timer);
                self.set_hedge(calls.slot());
            }
        }
        self.check_silence();
    }

    /// Sets the timers of a stage that has just begun.
    fn set_timers(&mut self, slot: usize) {
        self.set_hedge(slot);
        self.watch_silence(slot);
        let state = &mut self.operations[slot].state;
        state.has_new_calls = false;
        let (deadline, calls) = (state.deadline, state.calls);
        self.wake_at(deadline, calls);
    }

    /// Schedules the next hedge of an operation that has not replied yet: after a round trip and `hedge_after_ms`, and
    /// then each time its age has doubled.
    fn set_hedge(&mut self, slot: usize) {
        let Some(pending) = self.operations.get(slot) else { return };
        let (now, hedge_after_ms) = (self.shared.now, self.shared.config.hedge_after_ms);
        let usual_ms = hedge_after_ms + u64::from(self.shared.distances.across(&pending.state.route));
        let due = now.after(usual_ms.max(now.since(pending.state.waiting_since)));
        if hedge_after_ms > 0 && pending.may_hedge() && due < pending.state.deadline {
            self.wake_at(due, pending.state.calls);
        }
    }

    fn wake_at(&mut self, due: Tick, calls: Calls) {
        let operations = &self.operations;
        let is_alive = |calls: Calls| find(operations, calls).is_some();
        self.deadlines.push(due, calls, 2 * operations.len() + 2, is_alive);
    }

    fn find(&self, calls: Calls) -> Option<&PendingOperation> {
        find(&self.operations, calls)
    }
}

fn find(operations: &Slab<PendingOperation>, calls: Calls) -> Option<&PendingOperation> {
    operations.get(calls.slot()).filter(|pending| pending.state.calls == calls)
}

#[cfg(test)]
mod tests;
