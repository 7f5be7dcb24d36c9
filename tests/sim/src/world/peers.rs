//! Simulates RPCs between nodes, and failure detection. The server's real circuit breaker decides when a peer counts as
//! down, and a probe detects when it is back.

use std::collections::VecDeque;

use control::ClusterState;
use dynamo::{
    command::Command,
    coordinator::{CallId, ForwardFailed, HEARTBEAT_MS, Input, PeerCallResult},
    hint::HintOperation,
    maintenance,
    operation::Reply,
    peer_health::{Breaker, Settings},
    reap,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    tick::Tick,
};

use super::{
    World,
    moving::Waiting,
    network::is_write,
    queue::{Body, Caller, Connection, Event, Party},
    ring::identity,
    store::Origin,
};

/// The server's circuit breaker settings, with two differences that keep recorded seeds reproducible: only consecutive
/// timeouts open the breaker, and the simulator's next probe serves as the half-open trial call.
const SETTINGS: Settings = Settings { calls_min: u32::MAX, rest: None, ..Settings::NODE };

#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    breaker: Breaker,
    /// True if the peer's breaker opened, or it refused a connection. Nothing is sent to it until a probe succeeds.
    pub(super) is_away: bool,
}

impl Default for Peer {
    fn default() -> Self {
        Self { breaker: Breaker::new(&SETTINGS), is_away: false }
    }
}

impl World {
    pub(super) fn heartbeat(&mut self, node: usize) {
        let tick = self.nodes[node].tick(self.now_us);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        process.coordinator.set_departures(&process.control.departures());
        process.coordinator.set_clearances(&process.control.state().settings.get());
        let (beat, incarnation) = (process.coordinator.heartbeat(tick, false), process.incarnation);
        if !beat.behind.is_empty() {
            process.coordinator.note_synced(&process.scheduler.catch_up(tick, beat.behind));
            process.maintenance_due = process.scheduler.next_deadline();
        }
        for peer in beat.bypassed {
            self.number_at(node, peer).into_iter().for_each(|to| self.send(node, to, incarnation, Body::Bypassed));
        }
        self.arm(node);
        self.queue.push(self.now_us + HEARTBEAT_MS * 1_000, Event::Heartbeat { node, incarnation });
    }

    pub(super) fn hear_bypassed(&mut self, node: usize, from: usize) {
        let (tick, peer) = (self.nodes[node].tick(self.now_us), self.position(node, from));
        if let Some((process, peer)) = self.nodes[node].process.as_mut().zip(peer) {
            process.coordinator.note_missed(tick, peer);
        }
    }

    /// A peer sends a request to this node's replica.
    pub(super) fn serve_peer(
        &mut self,
        node: usize,
        (from, incarnation, call, doubled): (Party, u64, Option<Caller>, bool),
        connection: &Connection,
        operation: ReplicaRequest,
    ) {
        // No node would accept the delivery of a hint that a node keeps after it has left the ring.
        let (ring, (custody, clock)) = (&self.nodes[node].ring, self.control(node).custody.get());
        let may_keep = |me| {
            ring.newest().is_active(me)
                && connection.custody_clock >= clock
                && custody.check_hint(ring, me, &operation.store_key, connection.epoch).is_ok()
        };
        let refuses_hint =
            matches!(operation.action, ReplicaAction::Hint { .. }) && !self.position(node, node).is_some_and(may_keep);
        let is_locked_out = is_write(&operation.action) && self.locks_out(node, identity(from), &operation.store_key);
        if refuses_hint || is_write(&operation.action) && !self.admits(node, from, connection) || is_locked_out {
            let origin = Origin::Peer { node: from, incarnation, call, doubled };
            return self.ended(node, origin, ReplicaReply::Failed(reap::refusal()));
        }
        match &operation.action {
            ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest
                if self.is_behind(node, &operation.view) =>
            {
                let view = operation.view;
                self.catch_up(node, view, Waiting::Peer { from, incarnation, call, operation });
            }
            ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest => {
                let result = self.read(node, &operation);
                if let Some(call) = call {
                    self.answer(node, (from, incarnation, call), PeerCallResult::Answered(result));
                }
            }
            ReplicaAction::Merge { record, kind } => {
                let (view, store_key, record) = (operation.view, operation.store_key, record.clone());
                let write = WriteOperation::Merge { view, store_key, record, kind: *kind };
                self.submit(node, Origin::Peer { node: from, incarnation, call, doubled }, write);
            }
            ReplicaAction::Vote(record) => {
                let (view, store_key, record) = (operation.view, operation.store_key, record.clone());
                let vote = WriteOperation::Vote { view, store_key, record };
                self.submit(node, Origin::Peer { node: from, incarnation, call, doubled }, vote);
            }
            ReplicaAction::ReadHint => {
                let result = self.read_hints(node, &operation);
                if let Some(call) = call {
                    self.answer(node, (from, incarnation, call), PeerCallResult::Answered(result));
                }
            }
            ReplicaAction::Hint { target, record } => {
                let (view, store_key, target, record) = (operation.view, operation.store_key, *target, record.clone());
                let keep = HintOperation::Keep { view, target, store_key, record };
                self.submit_hint(node, Origin::Peer { node: from, incarnation, call, doubled }, keep);
            }
        }
    }

    pub(super) fn answer(
        &mut self,
        node: usize,
        (to, incarnation, call): (Party, u64, Caller),
        result: PeerCallResult,
    ) {
        self.send(node, to, incarnation, Body::Answer { call, result });
    }

    pub(super) fn hear_answer(&mut self, node: usize, peer: Party, call: Caller, result: PeerCallResult) {
        let is_refused = result == PeerCallResult::NotSent;
        self.end_call(node, peer, call, !is_refused);
        self.called(node, call, result);
        if is_refused {
            self.set_away(node, peer);
        }
    }

    /// Passes the result of a call to the component that made it.
    fn called(&mut self, node: usize, call: Caller, result: PeerCallResult) {
        match call {
            Caller::Coordinator(call) => self.drive(node, Input::Peer { call, result }),
            Caller::Maintenance(call) => self.maintenance_call_ended(node, call, result),
            Caller::Confirmation(request) => self.confirm(node, request, Some(result)),
        }
    }

    /// Records a call to a peer, unless the peer is considered down.
    pub(super) fn begin_call(&mut self, node: usize, peer: usize, call: Caller) -> bool {
        let Some(process) = self.nodes[node].process.as_mut() else { return false };
        if process.peers[peer].is_away {
            return false;
        }
        let incarnation = process.incarnation;
        process.calls.insert(call, peer);
        let at_us = self.now_us + self.plan.limits.call_timeout_ms * 1_000;
        self.queue.push(at_us, Event::Overdue { node, incarnation, call });
        true
    }

    pub(super) fn end_call(&mut self, node: usize, peer: Party, call: Caller, is_well: bool) {
        let now = self.nodes[node].tick(self.now_us);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        process.calls.remove(&call);
        if is_well {
            process.peers[peer].breaker.call_answered(now, false, false);
        }
    }

    pub(super) fn hear_forwarded(
        &mut self,
        node: usize,
        peer: Party,
        call: CallId,
        result: Result<Reply, ForwardFailed>,
    ) {
        let is_refused = result == Err(ForwardFailed { sent: false });
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.relayed = result.as_ref().ok().cloned();
        }
        self.drive(node, Input::Forwarded { call, result });
        if is_refused {
            self.set_away(node, peer);
        }
    }

    /// A call to a peer was not answered in time.
    pub(super) fn overdue(&mut self, node: usize, call: Caller) {
        let now = self.nodes[node].tick(self.now_us);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(peer) = process.calls.remove(&call) else { return };
        process.peers[peer].breaker.call_overdue(now, false);
        let is_enough = process.peers[peer].breaker.is_open();
        self.called(node, call, PeerCallResult::Unanswered);
        if is_enough {
            self.set_away(node, peer);
        }
    }

    /// Nothing more is sent to this peer until it can be reached again.
    pub(super) fn set_away(&mut self, node: usize, peer: usize) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if std::mem::replace(&mut process.peers[peer].is_away, true) {
            return;
        }
        let incarnation = process.incarnation;
        self.trace.line(self.now_us, || format!("n{node} takes n{peer} for away"));
        let at_us = self.now_us + self.random.between(100_000, 400_000);
        self.queue.push(at_us, Event::Probe { node, incarnation, peer });
        self.peer_state(node, peer, false);
    }

    pub(super) fn probe(&mut self, node: usize, peer: usize) {
        let is_up = self.nodes[peer].process.is_some() && self.nodes[peer].paused_until_us <= self.now_us;
        let is_back = is_up && self.network.is_whole(node, peer);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let incarnation = process.incarnation;
        if is_back {
            process.peers[peer] = Peer::default();
            self.trace.line(self.now_us, || format!("n{node} reaches n{peer} again"));
            self.ping(node, peer);
            return self.peer_state(node, peer, true);
        }
        let at_us = self.now_us + self.random.between(400_000, 800_000);
        self.queue.push(at_us, Event::Probe { node, incarnation, peer });
    }

    pub(super) fn peer_state(&mut self, node: usize, peer: usize, reachable: bool) {
        let Some(peer) = self.position(node, peer) else { return };
        self.drive(node, Input::PeerState { node: peer, reachable });
        self.step_maintenance(node, maintenance::Input::PeerState { node: peer, reachable });
    }

    pub(super) fn ask(
        &mut self,
        node: usize,
        peer: usize,
        call: Option<CallId>,
        operation: ReplicaRequest,
        inputs: &mut VecDeque<Input>,
    ) {
        let is_sent = match call {
            Some(call) => self.begin_call(node, peer, Caller::Coordinator(call)),
            None => self.nodes[node].process.as_ref().is_some_and(|process| !process.peers[peer].is_away),
        };
        if !is_sent {
            return inputs.extend(call.map(|call| Input::Peer { call, result: PeerCallResult::NotSent }));
        }
        let incarnation = self.nodes[node].process.as_ref().map_or(0, |process| process.incarnation);
        self.send(node, peer, incarnation, Body::Ask { call: call.map(Caller::Coordinator), operation });
    }

    pub(super) fn forward(&mut self, node: usize, to: usize, call: CallId, operation: Box<Command>, deadline: Tick) {
        let budget_ms = deadline.since(self.nodes[node].tick(self.now_us));
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let incarnation = process.incarnation;
        self.send(node, to, incarnation, Body::Forward { call, operation, budget_ms });
    }
}
