//! Simulated clients. Each drives the real client engine with the operation mix of the run's plan, keeps the causal
//! contexts that it receives (including stale ones), and retries failed writes with the same operation id.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use dynamo::{
    command::Command,
    ident::OpId,
    layout::{Layout, Level},
    operation::{Action, Basis, Consistency, Operation, Outcome, Reply},
};
use quorate::{
    Error,
    machine::{Machine, MachineEffect, MachineSettings},
};
use schema::convert::{NodeLimits, ReplyHeader};

use super::{
    WALL_MS, World,
    executor::Promise,
    extended,
    listing::Listing,
    network::flipped,
    queue::{Body, Event, Party},
    ring::{identity, number},
    transactions::told_by_engine,
};
use crate::{
    invariant::Invariant,
    oracle::{ClientResult, is_expire},
    plan::{Plan, Workload},
    random::Random,
};

/// How many old contexts a client keeps for each key.
const OLD_CONTEXTS: usize = 4;

/// How long a client waits for a connection that is not answered.
const CONNECT_TIMEOUT_US: u64 = 1_000_000;

pub(super) const NODE_LIMITS: NodeLimits = NodeLimits {
    key_bytes_max: 1_024,
    value_bytes_max: 1 << 20,
    batch_operations_max: 1_024,
    batch_bytes_max: 4 << 20,
    // This allows sixteen calls for each of a client's local queues.
    calls_in_flight_max: 64,
};

pub(super) struct Client {
    pub(super) machine: Machine,
    id: u64,
    sequence: u64,
    pending: BTreeMap<u64, Pending>,
    /// By key: the contexts that it received, the latest last.
    pub(super) contexts: Vec<Vec<Bytes>>,
    /// By key of a strong bucket: the last number that it saw, with its context.
    pub(super) numbers: BTreeMap<usize, (i64, Bytes)>,
    /// By plain key: the last value that it read or wrote, with its clock.
    pub(super) values: BTreeMap<usize, (Bytes, u64)>,
    armed_us: Option<u64>,
    /// A failed write that may be retried unchanged.
    pub(super) again: Option<Operation>,
    /// The result of a read at the end of the run.
    pub(super) last: Option<Result<Reply, ()>>,
    pub(super) listing: Option<Listing>,
    /// The application's operations, by token.
    pub(super) awaited: BTreeMap<u64, Promise<Result<Reply, Error>>>,
}

#[derive(Clone, Debug)]
struct Pending {
    operation: Operation,
    began_us: u64,
    deadline_us: u64,
    /// Its context belongs to another key or is damaged.
    is_forged: bool,
    /// Of a strong bucket: what had been seen of the key when it began, or the number of its call. Of an update: the
    /// number of its call.
    began: usize,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Client").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Client {
    pub(super) fn new(at: usize, plan: &Plan, layout: &Arc<Layout>, random: &mut Random) -> Self {
        let skew_ms = if plan.strong.skew_ms > 0 { random.below(2 * plan.strong.skew_ms) } else { 0 };
        let settings = MachineSettings {
            attempt_timeout: Duration::from_millis((plan.timeout_ms / 3).max(150)),
            attempts_max: None,
            in_flight_max: 16,
            zone: Some(format!("z{}", at % plan.zones)),
            wall: (at >= plan.strong.old_clients)
                .then(|| Duration::from_millis(WALL_MS + skew_ms - plan.strong.skew_ms)),
        };
        Self {
            machine: Machine::new(settings, Arc::clone(layout), random.draw()),
            id: random.draw() | 1,
            sequence: 0,
            pending: BTreeMap::new(),
            contexts: vec![Vec::new(); plan.keys],
            numbers: BTreeMap::new(),
            values: BTreeMap::new(),
            armed_us: None,
            again: None,
            last: None,
            listing: None,
            awaited: BTreeMap::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn remember(&mut self, key: usize, context: &Bytes) {
        let contexts = &mut self.contexts[key];
        if contexts.last() != Some(context) {
            contexts.push(context.clone());
        }
        if contexts.len() > OLD_CONTEXTS {
            contexts.remove(0);
        }
    }
}

impl World {
    /// A client starts its next operations: mostly one, sometimes several at once.
    pub(super) fn turn(&mut self, client: usize) {
        let burst = if self.plan.workload != Workload::Sequential && self.random.chance(80) {
            self.random.between(2, 5)
        } else {
            1
        };
        for _ in 0..burst {
            if !self.has_active_faults || self.begun >= self.plan.operations {
                break;
            }
            self.begun += 1;
            let (mut operation, is_forged) = self.draw(client);
            operation.consistency.is_for_update = self.plan.has_updates && self.is_step_of_update(&operation);
            self.submit_operation(client, operation, is_forged, self.plan.timeout_ms);
        }
        if self.plan.strong.overlaps && self.has_active_faults && self.begun < self.plan.operations {
            // Several in quick succession, then a long pause.
            let pause_ms = if self.random.chance(900) { 10 } else { 10 * self.plan.think_ms };
            let at_us = self.now_us + self.random.around(pause_ms * 1_000);
            self.queue.push(at_us, Event::Turn(client));
        }
        self.advance_client(client);
    }

    /// Returns the token of the operation.
    pub(super) fn submit_operation(
        &mut self,
        client: usize,
        operation: Operation,
        is_forged: bool,
        timeout_ms: u64,
    ) -> u64 {
        let (token, now) = (self.begin_operation(client, &operation, is_forged, timeout_ms), self.now());
        self.clients[client].machine.submit(now, operation, now + Duration::from_millis(timeout_ms), token);
        token
    }

    /// Submits an operation that stays in order with the other operations submitted through this method.
    pub(super) fn submit_ordered(&mut self, client: usize, operation: Operation) -> Promise<Result<Reply, Error>> {
        let (now, timeout_ms, result) = (self.now(), self.plan.timeout_ms, Promise::new());
        let token = self.begin_operation(client, &operation, false, timeout_ms);
        self.clients[client].machine.submit_ordered(now, operation, now + Duration::from_millis(timeout_ms), token);
        self.clients[client].awaited.insert(token, result.clone());
        result
    }

    fn begin_operation(&mut self, client: usize, operation: &Operation, is_forged: bool, timeout_ms: u64) -> u64 {
        self.trace.line(self.now_us, || format!("c{client} asks to {}", outline(operation)));
        let deadline_us = self.now_us + timeout_ms * 1_000;
        let began = match self.has_transactions() {
            true => self.begin_transactional(operation),
            false => self.begin_on_key(client, operation),
        };
        let client = &mut self.clients[client];
        client.sequence += 1;
        let token = client.sequence;
        client.pending.insert(
            token,
            Pending { operation: operation.clone(), began_us: self.now_us, deadline_us, is_forged, began },
        );
        token
    }

    /// Tells the oracles of an operation, and returns its [`Pending::began`].
    fn begin_on_key(&mut self, client: usize, operation: &Operation) -> usize {
        self.oracle.asked(operation);
        let key = self.oracle.number(&operation.address.store_key);
        self.oracle.client_history(key).begin(&operation.action, self.now_us, client < self.plan.strong.old_clients);
        match self.plan.is_strong {
            true if self.plan.strong.has_numbers => self.begin_number(key, &operation.action),
            true => self.oracle.registers().seen(key),
            false => extended::change_of(&operation.action).map_or(0, |change| self.oracle.called(client, key, change)),
        }
    }

    /// Selects some gets and writes with a context, on plain keys. A repeated write gets the same answer.
    fn is_step_of_update(&self, operation: &Operation) -> bool {
        let is_selected = match &operation.action {
            Action::Get { .. } => self.begun.is_multiple_of(2),
            Action::Put { basis: Basis::Context(_), op_id, .. }
            | Action::Delete { basis: Basis::Context(_), op_id, .. } => {
                op_id.sequence % 3 > 0 && !is_expire(&operation.action)
            }
            _ => false,
        };
        is_selected && self.oracle.kind(self.oracle.number(&operation.address.store_key)).is_none()
    }

    fn draw(&mut self, client: usize) -> (Operation, bool) {
        if self.has_transactions() {
            let mut operation = self.draw_transactional();
            operation.action.set_op_id(self.op_id(client));
            return (operation, false);
        }
        if self.random.chance(500)
            && let Some(operation) = self.clients[client].again.take()
        {
            self.figures.sometimes.asked_again += 1;
            return (operation, false);
        }
        if let Some(extended) = self.plan.extended {
            return self.draw_extended(client, &extended);
        }
        if self.plan.strong.has_numbers {
            return (self.draw_number(client), false);
        }
        if self.plan.is_strong {
            return (self.draw_register(client), false);
        }
        let key = self.random.index(self.plan.keys);
        let (action, is_forged) = self.draw_action(client, key);
        let consistency = self.draw_consistency();
        let address = self.oracle.address(key).clone();
        (Operation { address, consistency, action }, is_forged)
    }

    pub(super) fn draw_action(&mut self, client: usize, key: usize) -> (Action, bool) {
        let mix = self.plan.mix;
        let weights = [mix.get, mix.put, mix.beside, mix.over, mix.stale, mix.foreign, mix.delete, mix.delete_over];
        let known = &self.clients[client].contexts[key];
        let latest = known.last().cloned();
        let old = known.first().cloned();
        let without_values = self.random.chance(100);
        let get = (Action::Get { without_values }, false);
        let context = |context: Option<Bytes>| context.map(Basis::Context);
        match self.weighted(&weights) {
            0 => get,
            1 => (self.put(client, Basis::Local), false),
            2 => (self.put(client, Basis::Beside), false),
            3 => context(latest).map_or(get, |basis| (self.put(client, basis), false)),
            4 => context(old).map_or(get, |basis| (self.put(client, basis), false)),
            5 => match self.forged(client, key) {
                Some(basis) if self.random.chance(700) => (self.put(client, basis), true),
                Some(basis) => (self.delete(client, basis), true),
                None => get,
            },
            6 => (self.delete(client, Basis::Local), false),
            _ => context(latest).map_or(get, |basis| (self.delete(client, basis), false)),
        }
    }

    /// A context of another key, or one with a flipped bit.
    fn forged(&mut self, client: usize, key: usize) -> Option<Basis> {
        let other = self.random.index(self.plan.keys);
        let context = self.clients[client].contexts[other].last()?.clone();
        let is_other = other != key;
        let at = self.random.draw();
        is_other.then(|| Basis::Context(if at.is_multiple_of(3) { flipped(&context, at) } else { context }))
    }

    pub(super) fn put(&mut self, client: usize, basis: Basis) -> Action {
        let length = if self.random.chance(50) { self.random.between(60, 160) } else { self.random.between(8, 40) };
        let op_id = self.op_id(client);
        let mut value = format!("c{client}-{}", op_id.sequence).into_bytes();
        value.resize(value.len().max(length as usize), b'.');
        let ttl_ms = if self.random.chance(self.plan.expiring) { self.random.between(1, 20_000) } else { 0 };
        self.with_document(Action::Put { value: Bytes::from(value), hash: None, basis, op_id, seen_clock: 0, ttl_ms })
    }

    pub(super) fn delete(&mut self, client: usize, basis: Basis) -> Action {
        Action::Delete { basis, op_id: self.op_id(client), seen_clock: 0 }
    }

    pub(super) fn op_id(&mut self, client: usize) -> OpId {
        let client = &mut self.clients[client];
        client.sequence += 1;
        OpId { client: client.id, sequence: client.sequence }
    }

    pub(super) fn draw_consistency(&mut self) -> Consistency {
        let levels = self.plan.levels;
        let weights = [levels.one, levels.available, levels.quorum, levels.all, levels.explicit];
        let of = |level| Consistency { level: Some(level), ..Consistency::default() };
        match self.weighted(&weights) {
            0 => of(Level::One),
            1 => of(Level::Available),
            2 => of(Level::Quorum),
            3 => of(Level::All),
            _ => {
                let replicas = u64::from(self.plan.replicas);
                let n = if self.random.chance(300) { self.random.between(1, replicas) } else { 0 };
                let most = if n == 0 { replicas } else { n };
                let level = if self.random.chance(700) { Level::Quorum } else { Level::Available };
                let (r, w) = (self.random.between(0, most) as u8, self.random.between(0, most) as u8);
                if (level, n) == (Level::Quorum, 0) && r == w {
                    return Consistency::ATOMIC;
                }
                Consistency { level: Some(level), r: r.into(), w: w.into(), n: n as u8, is_for_update: false }
            }
        }
    }

    pub(super) fn weighted(&mut self, weights: &[u32]) -> usize {
        let mut at = self.random.below(weights.iter().sum::<u32>().into()) as u32;
        weights
            .iter()
            .position(|&weight| {
                let is_it = at < weight;
                at = at.saturating_sub(weight);
                is_it
            })
            .unwrap_or(0)
    }

    pub(super) fn wake_client(&mut self, client: usize) {
        self.clients[client].armed_us = None;
        self.advance_client(client);
    }

    /// Lets a client's engine handle what is due, and performs its effects.
    pub(super) fn advance_client(&mut self, client: usize) {
        let now = self.now();
        let effects = self.clients[client].machine.advance(now);
        for effect in effects {
            self.execute_for(client, effect);
        }
        let Some(next) = self.clients[client].machine.next_event() else { return };
        let at_us = (next.as_micros() as u64 + 1).max(self.now_us + 1);
        if self.clients[client].armed_us.is_none_or(|armed| at_us < armed) {
            self.clients[client].armed_us = Some(at_us);
            self.queue.push(at_us, Event::WakeClient(client));
        }
    }

    fn execute_for(&mut self, client: usize, effect: MachineEffect) {
        let party = self.plan.nodes + client;
        match effect {
            MachineEffect::Connect(node) => {
                let node = number(node);
                let silent = !self.network.is_whole(party, node) || self.nodes[node].paused_until_us > self.now_us;
                let took_us = if silent { CONNECT_TIMEOUT_US } else { 300 + self.random.around(300) };
                self.queue.push(self.now_us + took_us, Event::Dialled { client, node });
            }
            MachineEffect::Disconnect(_) => {}
            MachineEffect::Ping(id) => {
                let node = &self.nodes[number(id)];
                if node.process.is_some()
                    && node.paused_until_us <= self.now_us
                    && self.network.is_whole(party, number(id))
                {
                    self.clients[client].machine.ponged(id);
                }
            }
            MachineEffect::Refresh(node) => {
                let to = number(node);
                self.send(party, to, 0, Body::AskLayout { epoch: 0 });
            }
            MachineEffect::Send { call, node, operations, budget } => {
                let to = number(node);
                let budget_ms = budget.as_millis() as u64;
                let updates = operations.iter().filter(|operation| operation.action.is_update());
                updates.for_each(|update| self.oracle.sent(client, update));
                // A put that is written again has an id that the engine has drawn.
                let id = self.clients[client].id;
                let is_new = |it: &&Command| {
                    self.plan.has_pipelines && it.action.op_id().is_some_and(|op_id| op_id.client != id)
                };
                operations.iter().filter(is_new).for_each(|put| self.oracle.asked(put));
                self.send(party, to, 0, Body::Call { call, operations, budget_ms });
            }
            MachineEffect::Complete { token, result } => self.complete(client, token, result),
        }
    }

    pub(super) fn serve_client_layout(&mut self, node: usize, client: Party) {
        let layout = Arc::clone(self.nodes[node].ring.newest());
        self.send(node, client, 0, Body::Layout { newest: layout.epoch, layout });
    }

    pub(super) fn dialled(&mut self, client: usize, node: usize) {
        let is_up = self.nodes[node].process.is_some() && self.nodes[node].paused_until_us <= self.now_us;
        let (now, id) = (self.now(), identity(node));
        self.trace.line(self.now_us, || format!("c{client} dialled n{node}"));
        if is_up && self.network.is_whole(self.plan.nodes + client, node) {
            let wall_ms = self.handshake_ms(node);
            self.clients[client].machine.connected(now, id, &NODE_LIMITS, wall_ms);
        } else {
            self.clients[client].machine.unreachable(now, id);
        }
        self.advance_client(client);
    }

    pub(super) fn client_hears(&mut self, client: usize, node: Party, body: Body) {
        let now = self.now();
        match body {
            Body::Replies { call, replies, epoch, wall_ms } => {
                let header = ReplyHeader { epoch, wall_ms, ..ReplyHeader::default() };
                self.clients[client].machine.answered(now, call, &header, replies);
            }
            Body::AnswerList { began_us, wall_ms, list } => self.hear_list(client, (node, wall_ms), began_us, list),
            Body::Control { handler, .. } => handler.run(self, true),
            Body::Closed => self.clients[client].machine.disconnected(now, identity(node)),
            Body::Layout { layout, .. } => {
                let is_newer = self.clients[client].machine.set_layout(now, layout);
                self.figures.sometimes.clients_refreshed += u64::from(is_newer);
            }
            _ => {}
        }
        self.advance_client(client);
    }

    fn complete(&mut self, client: usize, token: u64, result: Result<Reply, Error>) {
        let Some(pending) = self.clients[client].pending.remove(&token) else {
            return self.oracle.broken(Invariant::I12, || format!("operation {token} of c{client} ended twice"));
        };
        if self.now_us > pending.deadline_us + 2_000 {
            self.oracle.broken(Invariant::I12, || {
                format!("an operation of c{client} ended {} us after its deadline", self.now_us - pending.deadline_us)
            });
        }
        self.trace.line(self.now_us, || format!("c{client}: {} ended: {}", outline(&pending.operation), told(&result)));
        self.figures.count_result(&result);
        self.remember_result(client, &pending, &result);
        result.iter().for_each(|reply| self.note_chosen(&pending.operation, &reply.outcome));
        if let Some(promise) = self.clients[client].awaited.remove(&token) {
            return promise.set(result);
        }
        if self.hear_item(client, token, &result) {
            return;
        }
        self.clients[client].last = Some(result.map_err(drop));
        // A listing and the application run beside the client's other operations.
        let Client { pending, listing, awaited, .. } = &self.clients[client];
        let is_done = pending
            .keys()
            .all(|token| awaited.contains_key(token) || listing.as_ref().is_some_and(|it| it.reads(*token)));
        if self.has_active_faults && is_done && !self.plan.strong.overlaps {
            let at_us = self.now_us + self.random.around(self.plan.think_ms * 1_000);
            self.queue.push(at_us, Event::Turn(client));
        }
    }

    fn remember_result(&mut self, client: usize, pending: &Pending, result: &Result<Reply, Error>) {
        let operation = &pending.operation;
        if self.has_transactions() {
            return self.end_transactional(pending.began, operation, told_by_engine(result));
        }
        if self.plan.strong.has_numbers {
            return self.judge_number(client, operation, pending.began, result);
        }
        if self.plan.is_strong {
            return self.judge_register(client, operation, pending.began, result);
        }
        let key = self.oracle.number(&operation.address.store_key);
        let told = match result {
            Ok(_) => ClientResult::Stored,
            Err(error) if error.maybe_applied() => ClientResult::Unclear,
            Err(_) => ClientResult::Denied,
        };
        if result.is_ok() {
            self.oracle.confirmed(&operation.action, pending.began, client < self.plan.strong.old_clients);
        }
        if operation.action.is_update() {
            self.oracle.call_ended(pending.began, told);
        }
        self.oracle.touch_ended(operation, told);
        // Only the engine retries an update or a touch.
        let op_id = operation.action.op_id().filter(|_| !operation.action.is_conditional());
        op_id.iter().for_each(|op_id| self.oracle.told(op_id, told));
        match result {
            Ok(reply) => {
                self.oracle.succeeded(operation, pending.began_us, reply);
                if pending.is_forged {
                    self.oracle.broken(Invariant::I6, || format!("c{client}'s context of another key was accepted"));
                }
                let client = &mut self.clients[client];
                client.values.extend(extended::value_of(&operation.action, &reply.outcome).map(|value| (key, value)));
                match &reply.outcome {
                    _ if is_expire(&operation.action) => {}
                    Outcome::Stored { context: Some(context), .. } if !dynamo::token::is_sealed(context) => {}
                    Outcome::Found { context, .. }
                    | Outcome::NotFound { context }
                    | Outcome::Stored { context: Some(context), .. } => client.remember(key, context),
                    Outcome::Stored { .. } | Outcome::Failed(_) => {}
                }
            }
            Err(error) => {
                if op_id.is_some() && error.retryable() && self.random.chance(400) {
                    self.clients[client].again = Some(operation.clone());
                }
            }
        }
    }
}

fn outline(operation: &Operation) -> String {
    let what = extended::outline(&operation.action);
    let Consistency { level, r, w, n, .. } = operation.consistency;
    let [r, w] = [u8::from(r), u8::from(w)];
    format!("{what} {} {level:?} r{r} w{w} n{n}", extended::key_outline(&operation.address))
}

fn told(result: &Result<Reply, Error>) -> String {
    match result {
        Ok(_) => "done".to_owned(),
        Err(error) => {
            format!("{} maybe_applied={} after {} attempts", error.code(), error.maybe_applied(), error.attempts())
        }
    }
}
