//! Runs background maintenance in the simulator: each node's real maintenance scheduler, its requests to other nodes,
//! and the scrub that checks all records for corruption.

use std::{collections::VecDeque, sync::Arc};

use dynamo::{
    coordinator::{CallId, PeerCallResult},
    ident::StoreKey,
    layout::{NodeIndex, View},
    maintenance::{Backpressure, Effect, Input, MaintenanceConfig},
    merkle::Sketch,
    peer::{MoveAnswer, TreeAnswer, TreeRequest},
    record,
    replica::{ReplicaAction, ReplicaReply},
    round::{Cost, RoundAnswer, RoundRequest},
};

use super::{
    World,
    moving::Waiting,
    queue::{Body, Caller, Event, Party},
    store::Origin,
};
use crate::invariant::Invariant;

/// The maximum number of inputs to a scheduler at one instant; more means that it is in a busy loop.
const STEPS_AT_ONCE_MAX: u32 = 20_000;

/// Rate limit for background work under stress. It is so low that a few records exceed it.
const STRESSED_WORK_PER_SECOND: u64 = 500_000;

impl World {
    pub(super) fn maintenance_config(&mut self, node: usize, is_unclean: bool) -> MaintenanceConfig {
        let settings = self.plan.repair;
        let seed = self.random.draw();
        let (me, ring) = (self.position(node, node), Arc::clone(&self.nodes[node].ring));
        let rows = self.partition_statuses(node);
        let mut config = MaintenanceConfig::new(me, ring, rows, seed);
        if self.plan.limits.stresses_repair {
            config.stream_threshold = 0;
            config.limiter.set_work_limit(Some(STRESSED_WORK_PER_SECOND));
        }
        MaintenanceConfig {
            is_unclean,
            exchange_every_ms: settings.exchange_every_ms,
            hints_every_ms: settings.hints_every_ms,
            return_after_ms: 1_000,
            round_timeout_ms: 3_000,
            retry_min_ms: 200,
            retry_max_ms: 4_000,
            ..config
        }
    }

    /// Passes an input to a node's maintenance and performs its effects.
    pub fn step_maintenance(&mut self, node: usize, input: Input) {
        let mut inputs = VecDeque::from([input]);
        let mut effects = Vec::new();
        let mut steps = 0;
        while let Some(input) = inputs.pop_front() {
            let tick = self.nodes[node].tick(self.now_us);
            let Some(process) = self.nodes[node].process.as_mut() else { return };
            process.scheduler.step(tick, input, &mut effects);
            process.maintenance_due = process.scheduler.next_deadline();
            steps += 1;
            if steps > STEPS_AT_ONCE_MAX {
                let status = process.scheduler.status();
                return self.oracle.broken(Invariant::I12, || {
                    format!("n{node}'s maintenance is in an endless loop: {effects:?} {status:?}")
                });
            }
            for Effect { call, ask } in effects.drain(..) {
                if let Some(answer) = self.execute_ask(node, call, ask) {
                    inputs.push_back(Input::Answer { call, answer });
                }
            }
        }
        self.arm(node);
    }

    /// Executes a request of a node's maintenance; returns the answer if there is one at once.
    fn execute_ask(&mut self, node: usize, call: CallId, ask: RoundRequest) -> Option<RoundAnswer> {
        let caller = Caller::Maintenance(call);
        match ask {
            RoundRequest::LocalTree { question } => {
                Some(RoundAnswer::Tree(self.nodes[node].disk.answer_tree(&question)))
            }
            RoundRequest::LocalRead { operation } => Some(RoundAnswer::Peer(self.read(node, &operation))),
            RoundRequest::LocalRange { view, after, bytes_max } => {
                let bytes_max = bytes_max.min(self.plan.limits.page_bytes_max);
                let (records, more) = self.nodes[node].disk.range(&view, after, bytes_max);
                Some(RoundAnswer::Move(MoveAnswer::Range { records, more }))
            }
            RoundRequest::HintTargets => Some(RoundAnswer::Targets(self.nodes[node].hint_store.targets())),
            RoundRequest::HintScan { target, after, records_max, .. } => {
                Some(RoundAnswer::Hints(self.nodes[node].hint_store.scan(target, after, records_max as usize)))
            }
            RoundRequest::Move { to, question } => self.ask_peer(node, to, caller, Body::AskMove { call, question }),
            RoundRequest::LocalPartitionStatus { bits, prefix } => {
                let view = View { prefix, bits, lo: 0, hi: 0 };
                Some(RoundAnswer::Move(self.partition_status(node, &view)))
            }
            RoundRequest::FetchLayout { epoch } => {
                self.schedule_fetch(node, epoch);
                Some(RoundAnswer::NotSent)
            }
            RoundRequest::LocalWrite { operation } => {
                self.submit(node, Origin::Maintenance(call), operation.in_region(self.role(node)));
                None
            }
            RoundRequest::LocalHint { operation } => {
                self.submit_hint(node, Origin::Maintenance(call), operation);
                None
            }
            RoundRequest::Peer { to, operation } => control::lock_out::skip_handoff(self.control(node), &operation)
                .or_else(|| self.ask_peer(node, to, caller, Body::Ask { call: Some(caller), operation })),
            RoundRequest::Tree { to, question, sketch } => {
                self.ask_peer(node, to, caller, Body::AskTree { call, question, sketch })
            }
        }
    }

    fn ask_peer(&mut self, node: usize, to: NodeIndex, caller: Caller, body: Body) -> Option<RoundAnswer> {
        let Some(to) = self.number_at(node, to).filter(|to| self.begin_call(node, *to, caller)) else {
            return Some(RoundAnswer::NotSent);
        };
        let incarnation = self.nodes[node].process.as_ref().map_or(0, |process| process.incarnation);
        if let (Caller::Maintenance(call), Body::Ask { operation, .. }) = (caller, &body) {
            self.charge_peer(node, to, call, Cost::of_operation(operation));
        }
        self.send(node, to, incarnation, body);
        None
    }

    /// Charges a call to the peer's rate limit, and asks the caller to back off, as a real reply's header does.
    pub(super) fn charge_peer(&mut self, node: usize, peer: Party, call: CallId, cost: Cost) {
        let [tick, peer_tick] = [node, peer].map(|node| self.nodes[node].tick(self.now_us));
        let Some(source) = &self.nodes[peer].process else { return };
        let pause = Backpressure(source.scheduler.limiter().charge(peer_tick, cost));
        if let Some(process) = &mut self.nodes[node].process {
            process.scheduler.backpressure(tick, call, pause);
        }
    }

    /// A peer's maintenance queries this node's hash trees.
    pub(super) fn serve_tree(
        &mut self,
        node: usize,
        (from, incarnation): (Party, u64),
        call: CallId,
        question: &TreeRequest,
        sketch: Sketch,
    ) {
        if self.is_behind(node, &question.view) {
            let waiting = Waiting::Tree { from, incarnation, call, question: *question, sketch };
            return self.catch_up(node, question.view, waiting);
        }
        let answer = sketch.abridge(self.nodes[node].disk.answer_tree(question));
        self.send(node, from, incarnation, Body::AnswerTree { call, answer });
    }

    pub(super) fn hear_tree(&mut self, node: usize, peer: Party, call: CallId, answer: TreeAnswer) {
        self.end_call(node, peer, Caller::Maintenance(call), true);
        self.charge_peer(node, peer, call, Cost::of_tree(&answer));
        self.step_maintenance(node, Input::Answer { call, answer: RoundAnswer::Tree(answer) });
    }

    pub(super) fn maintenance_call_ended(&mut self, node: usize, call: CallId, result: PeerCallResult) {
        if let PeerCallResult::Answered(refusal @ (ReplicaReply::Stale(_) | ReplicaReply::Failed(_))) = &result {
            self.trace.line(self.now_us, || format!("n{node}'s maintenance gets {refusal:?}"));
        }
        let answer = match result {
            PeerCallResult::Answered(result) => RoundAnswer::Peer(result),
            PeerCallResult::NotSent => RoundAnswer::NotSent,
            PeerCallResult::Unanswered => RoundAnswer::Unanswered,
        };
        self.step_maintenance(node, Input::Answer { call, answer });
    }

    pub(super) fn maintenance_wrote(&mut self, node: usize, call: CallId, outcome: ReplicaReply) {
        if let ReplicaReply::Stale(_) | ReplicaReply::Failed(_) = &outcome {
            self.trace.line(self.now_us, || format!("n{node}'s own store answers its maintenance with {outcome:?}"));
        }
        self.step_maintenance(node, Input::Answer { call, answer: RoundAnswer::Written(outcome) });
    }

    /// An unreadable record was found: maintenance learns of it a moment later, as in the server.
    pub(super) fn found_corrupt(&mut self, node: usize, store_key: StoreKey) {
        let now_us = self.now_us;
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let incarnation = process.incarnation;
        if process.corrupt.is_empty() {
            self.queue.push(now_us, Event::Report { node, incarnation });
        }
        process.corrupt.push(store_key);
    }

    /// Reports unreadable records to maintenance.
    pub(super) fn report(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        for store_key in std::mem::take(&mut process.corrupt) {
            self.step_maintenance(node, Input::Corrupt { store_key });
        }
    }

    /// Reads every record and reports those that fail their checksum.
    pub(super) fn scrub(&mut self, node: usize) {
        let records = self.nodes[node].disk.records.iter();
        let found: Vec<StoreKey> =
            records.filter(|(key, bytes)| record::verify(key, bytes).is_err()).map(|(key, _)| *key).collect();
        self.figures.sometimes.scrubbed += found.len() as u64;
        found.into_iter().for_each(|store_key| self.found_corrupt(node, store_key));
        let Some(incarnation) = self.nodes[node].process.as_ref().map(|process| process.incarnation) else { return };
        let at_us = self.now_us + self.random.around(self.plan.repair.scrub_every_ms * 1_000);
        self.queue.push(at_us, Event::Scrub { node, incarnation });
    }
}

/// Whether a peer requests this replica's record.
pub(super) fn is_read(action: &ReplicaAction) -> bool {
    match action {
        ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest => true,
        ReplicaAction::ReadHint | ReplicaAction::Merge { .. } | ReplicaAction::Vote(_) | ReplicaAction::Hint { .. } => {
            false
        }
    }
}
