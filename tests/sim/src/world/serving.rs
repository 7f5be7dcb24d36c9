//! Delivers client requests, direct or forwarded by another node, to a simulated node's coordinator. Each reply is
//! checked before it is sent.

use dynamo::{
    cluster_time,
    command::Command,
    coordinator::{CallId, Input, RequestId},
    layout::NodeIndex,
    operation::{Action, Answer, Operation, Outcome, Reply, Step, WriteQuorum},
    tick::Tick,
};

use super::{
    World,
    clocks::HeldRequest,
    executor::Promise,
    extended,
    queue::{Body, Party},
};
use crate::{invariant::Invariant, oracle::Request, trace::Short};

/// A request at its coordinator.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) asker: Asker,
    pub(super) request: Request,
    pub(super) deadline: Tick,
    has_witness: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Asker {
    Task(Promise<Reply>),
    /// The coordinator of a transaction.
    Step {
        reply: Promise<Reply>,
        is_unrouted: bool,
    },
    Client {
        batch: u64,
        index: usize,
    },
    Forwarder {
        node: Party,
        incarnation: u64,
        call: CallId,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Batch {
    pub(super) client: Party,
    pub(super) call: u64,
    pub(super) replies: Vec<Option<Reply>>,
    pub(super) missing: usize,
}

impl World {
    pub(super) fn serve_client(
        &mut self,
        node: usize,
        client: Party,
        call: u64,
        operations: Vec<Command>,
        budget_ms: u64,
    ) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let batch = process.next_batch;
        process.next_batch += 1;
        let missing = operations.len();
        process.batches.insert(batch, Batch { client, call, replies: vec![None; missing], missing });
        for (index, operation) in operations.into_iter().enumerate() {
            self.request(node, Asker::Client { batch, index }, operation, 0, budget_ms);
        }
    }

    pub(super) fn serve_forwarded(
        &mut self,
        node: usize,
        (from, incarnation, call): (Party, u64, CallId),
        operation: Command,
        budget_ms: u64,
    ) {
        self.request(node, Asker::Forwarder { node: from, incarnation, call }, operation, 1, budget_ms);
    }

    pub(super) fn request(&mut self, node: usize, asker: Asker, operation: Command, hops: u8, budget_ms: u64) {
        let deadline = self.nodes[node].tick(self.now_us).after(budget_ms.max(1));
        self.compare_request_time(node, cluster_time::sent_ms(&operation, budget_ms));
        if !self.knows_time(node) {
            self.hold_request(node, HeldRequest { asker, operation, hops, deadline });
        } else if self.nodes[node].process.is_some() {
            self.coordinate(node, asker, operation, hops, deadline);
        }
    }

    pub(super) fn coordinate(&mut self, node: usize, asker: Asker, operation: Command, hops: u8, deadline: Tick) {
        self.judge_time(node);
        let wall_ms = self.nodes[node].wall_ms(self.now_us);
        self.indexing.note_time(wall_ms);
        let jump_ms = self.clock_jump_ms();
        let resumed = self.nodes[node].tick(self.nodes[node].resumed_us);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        process.coordinator.note_short_stall(resumed);
        process.coordinator.set_custody(process.control.custody.get().0);
        let request = RequestId(process.next_request);
        process.next_request += 1;
        let is_unrouted = match asker {
            Asker::Step { is_unrouted, .. } => is_unrouted,
            _ => hops == 0 && self.plan.limits.distance_ms > 0,
        };
        let judged = Request { operation: operation.operation.clone(), arrived_us: self.now_us, wall_ms };
        self.oracle.arrived(&judged, jump_ms);
        let pending = Pending { asker, request: judged, deadline, has_witness: operation.attempt.witness.is_some() };
        process.requests.insert(request, pending);
        // The few clients of a run stand for one with many calls in flight.
        process.coordinator.set_pipelined(process.requests.len() > 1 || request.0 % 2 == 1);
        self.tell_disks(node);
        if self.get_locally(node, request, &operation, hops) {
            return;
        }
        let input = match is_unrouted {
            true => Input::Unrouted { request, operation, deadline, now_wall_ms: wall_ms },
            false => Input::Client { request, operation, hops, deadline, now_wall_ms: wall_ms },
        };
        self.drive(node, input);
        self.freeze_in_write(node);
        let limits = &self.plan.limits;
        let (waiting, in_flight) = self.nodes[node]
            .process
            .as_ref()
            .map_or((0, 0), |process| (process.coordinator.waiting(), process.coordinator.in_flight()));
        // The steps that end transactions have a reserve.
        let waiting_max = limits.operations_max + if self.has_transactions() { limits.operations_max / 4 } else { 0 };
        if waiting > waiting_max || in_flight > waiting_max + limits.lingering_max {
            self.oracle.broken(Invariant::I12, || format!("n{node} holds {waiting} of {in_flight} operations"));
        }
    }

    /// Reports the speed of the disks and the distances to a coordinator, as answers and pings in the server do.
    fn tell_disks(&mut self, node: usize) {
        for index in (0..self.nodes[node].ring.newest().members.len() as u16).map(NodeIndex) {
            let wait_ms = self.number_at(node, index).map_or(0, |other| self.nodes[other].slow_ms as u32);
            let is_close =
                self.number_at(node, index).is_some_and(|other| other % self.plan.zones == node % self.plan.zones);
            let round_trip_ms = if is_close { 0 } else { self.plan.limits.distance_ms };
            let tick = self.nodes[node].tick(self.now_us);
            let Some(process) = self.nodes[node].process.as_mut() else { return };
            // This has no effects until there is a write.
            process.coordinator.step(tick, Input::Disk { node: index, wait_ms }, &mut Vec::new());
            process.coordinator.step(tick, Input::Distance { node: index, round_trip_ms }, &mut Vec::new());
        }
    }

    /// The coordinator replies to a request: the reply is checked and sent to its receiver.
    pub(super) fn reply(&mut self, node: usize, request: RequestId, reply: Reply) {
        let tick = self.nodes[node].tick(self.now_us);
        let resumed_tick = self.nodes[node].tick(self.nodes[node].resumed_us);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(mut pending) = process.requests.remove(&request) else {
            return self.oracle.broken(Invariant::I12, || format!("n{node} replies twice to {request:?}"));
        };
        if tick > pending.deadline.after(1) && resumed_tick < pending.deadline {
            self.oracle
                .broken(Invariant::I12, || format!("n{node} replies at {tick:?}, due at {:?}", pending.deadline));
        }
        // A coordinator that declines a witness owes both copies itself.
        if pending.has_witness && reply.receipt.need == 2 {
            pending.request.operation.consistency.w = WriteQuorum::Count(2);
        }
        // A forwarded reply was checked at the other node.
        let is_relayed = process.relayed.take().is_some_and(|relayed| relayed == reply);
        let Operation { address, action, .. } = &pending.request.operation;
        let is_judged = !is_relayed && !action.is_transactional() && !address.is_reserved();
        if is_judged {
            self.note_for_watches(node, &pending.request, &reply);
        }
        if is_judged && !self.is_region() {
            // The node may have learned a layout without a member that has answered.
            let former =
                |index| self.decided.get(&reply.receipt.epoch)?.member(index).map(|it| super::ring::number(it.id));
            let answered = reply
                .receipt
                .answered
                .iter()
                .filter_map(|index| self.number_at(node, *index).or_else(|| former(*index)))
                .collect();
            self.oracle.replied(node, &pending.request, &reply, &answered);
            let key = self.oracle.number(&pending.request.operation.address.store_key);
            self.part(key, reply.receipt.epoch);
        }
        self.trace.line(self.now_us, || format!("n{node} replies {}", outline(&pending.request.operation, &reply)));
        self.deliver(node, pending.asker, reply);
    }

    pub(super) fn deliver(&mut self, node: usize, asker: Asker, reply: Reply) {
        match asker {
            Asker::Task(promise) | Asker::Step { reply: promise, .. } => promise.set(reply),
            Asker::Client { batch, index } => self.fill(node, batch, index, reply),
            Asker::Forwarder { node: to, incarnation: asked_by, call } => {
                let body = Body::Forwarded { call, result: Box::new(Ok(reply)) };
                self.send(node, to, asked_by, body);
            }
        }
    }

    fn fill(&mut self, node: usize, batch: u64, index: usize, reply: Reply) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(waiting) = process.batches.get_mut(&batch) else { return };
        waiting.replies[index] = Some(reply);
        waiting.missing -= 1;
        if waiting.missing > 0 {
            return;
        }
        let Some(Batch { client, call, replies, .. }) = process.batches.remove(&batch) else { return };
        let (epoch, wall_ms) = (self.nodes[node].ring.epoch(), self.reported_ms(node));
        self.send(
            node,
            client,
            0,
            Body::Replies { call, replies: replies.into_iter().flatten().collect(), epoch, wall_ms },
        );
    }
}

/// An operation and its result, in one line.
fn outline(operation: &Operation, reply: &Reply) -> String {
    let what = extended::outline(&operation.action);
    let is_step = matches!(&operation.action, Action::Step { step, .. } if !matches!(**step, Step::Read { .. }));
    let outcome = match &reply.outcome {
        Outcome::Found { .. } if is_step => format!("{:?}", Answer::try_from(reply.outcome.clone())),
        Outcome::Found { siblings, .. } => {
            let values: Vec<String> = siblings.iter().map(|one| Short(&one.value).to_string()).collect();
            format!("found {}", values.join(" | "))
        }
        Outcome::NotFound { .. } => "not found".to_owned(),
        Outcome::Stored { siblings, .. } => format!("stored, {siblings} stand"),
        Outcome::Failed(failure) => {
            format!("failed {:?} maybe_applied={} ({})", failure.code, failure.maybe_applied, failure.message)
        }
    };
    let answered: Vec<u16> = reply.receipt.answered.iter().map(|node| node.0).collect();
    let key = extended::key_outline(&operation.address);
    format!("to {what} of {key} {:?}: {outcome}, by {answered:?}", operation.consistency.level)
}
