//! The simulated network. It injects delay, loss, duplication, reordering, corruption, one-way and two-way partitions,
//! and links that temporarily delay all messages.

use bytes::Bytes;
use dynamo::{
    coordinator::{ForwardFailed, PeerCallResult},
    peer::MoveQuery,
    replica::{ReplicaAction, ReplicaReply},
};

use super::{
    World,
    queue::{Body, Caller, Connection, Event, Message, Party},
};
use crate::plan::Fault;

/// The interval at which a waiting request is checked again.
const HOLD_US: u64 = 20_000;

/// The possible upper bounds on how long a request is stalled.
const STALLS_US: [u64; 3] = [2_000_000, 20_000_000, 180_000_000];

/// The possible upper bounds on how long a write between nodes is delayed.
const DELAYS_US: [u64; 3] = [1_000_000, 5_000_000, 30_000_000];

#[derive(Debug)]
pub(super) struct Network {
    /// When the last stalled request arrives.
    pub(super) stalled_until_us: u64,
    parties: usize,
    /// For each pair of nodes or clients, the number of active network partitions between them.
    cuts: Vec<u32>,
    /// For each link, the time until which it holds back all messages.
    clogged_until_us: Vec<u64>,
}

impl Network {
    pub(super) fn new(parties: usize) -> Self {
        Self {
            stalled_until_us: 0,
            parties,
            cuts: vec![0; parties * parties],
            clogged_until_us: vec![0; parties * parties],
        }
    }

    pub(super) fn cut(&mut self, from: Party, to: Party) {
        self.cuts[from * self.parties + to] += 1;
    }

    pub(super) fn join(&mut self, from: Party, to: Party) {
        let cuts = &mut self.cuts[from * self.parties + to];
        *cuts = cuts.saturating_sub(1);
    }

    pub(super) fn clog(&mut self, from: Party, to: Party, until_us: u64) {
        let until = &mut self.clogged_until_us[from * self.parties + to];
        *until = (*until).max(until_us);
    }

    /// Messages that the link already holds back keep their delay.
    pub(super) fn unclog(&mut self, from: Party, to: Party) {
        self.clogged_until_us[from * self.parties + to] = 0;
    }

    pub(super) fn heal(&mut self) {
        self.cuts.fill(0);
        self.clogged_until_us.fill(0);
    }

    pub(super) fn is_cut(&self, from: Party, to: Party) -> bool {
        self.cuts[from * self.parties + to] > 0
    }

    pub(super) fn is_whole(&self, one: Party, other: Party) -> bool {
        !self.is_cut(one, other) && !self.is_cut(other, one)
    }
}

impl World {
    /// Sends a message, which the network may delay, lose, duplicate or damage.
    pub(super) fn send(&mut self, from: Party, to: Party, incarnation: u64, body: Body) {
        let mut message =
            Message { from, to, incarnation, doubled: false, connection: self.connection(from, to), body };
        if self.network.is_cut(from, to) {
            self.figures.messages_cut += 1;
            self.fail_forward(&message);
            return self.break_connection(from, to);
        }
        if self.draw_fault(Fault::Loss) {
            self.figures.messages_lost += 1;
            self.fail_forward(&message);
            return self.break_connection(from, to);
        }
        let is_peer = from < self.plan.nodes && to < self.plan.nodes;
        if is_peer && self.draw_fault(Fault::Damage) && damage(&mut message.body, self.random.draw()) {
            self.figures.messages_damaged += 1;
        }
        // Clients' calls and forwarded operations travel in order on one connection; only requests between peers that
        // are safe to repeat are duplicated.
        let may_double = matches!(message.body, Body::Ask { .. } | Body::Answer { .. });
        if may_double && self.draw_fault(Fault::Duplicate) {
            self.figures.messages_doubled += 1;
            message.doubled = true;
            let delay_us = self.delay_us(from, to);
            self.queue.push(self.now_us + delay_us, Event::Arrive(message.clone()));
        }
        let mut delay_us = self.delay_us(from, to);
        let stall = match &message.body {
            Body::Call { .. } | Body::Forward { .. } => Some((Fault::Stall, &STALLS_US)),
            Body::Ask { operation, .. } if is_write(&operation.action) => Some((Fault::Delay, &DELAYS_US)),
            Body::Control { is_removal: true, .. } => {
                self.plan.reaping.delays_removals.then_some((Fault::Delay, &DELAYS_US))
            }
            _ => None,
        };
        if let Some((_, longest_us)) = stall.filter(|(fault, _)| self.draw_fault(*fault)) {
            let longest_us = *self.random.pick(longest_us);
            delay_us += self.random.below(longest_us);
            self.network.stalled_until_us = self.network.stalled_until_us.max(self.now_us + delay_us);
        }
        self.queue.push(self.now_us + delay_us, Event::Arrive(message));
    }

    fn connection(&self, from: Party, to: Party) -> Connection {
        let process = |party: Party| self.nodes.get(party)?.process.as_ref();
        process(from).map_or_else(Connection::default, |sender| Connection {
            mark: sender.control.reaping.participant().mark(),
            epoch: self.nodes[from].ring.epoch(),
            region_term: self.role(from).term,
            custody_clock: sender.control.custody.get().1,
            wall_ms: self.nodes[from].wall_ms(self.now_us),
            receiver: process(to).map_or(0, |receiver| receiver.incarnation),
        })
    }

    /// A client's connection does not survive a lost message: sooner or later either side closes it.
    fn break_connection(&mut self, from: Party, to: Party) {
        let (node, client) = (from.min(to), from.max(to));
        if client >= self.plan.nodes && node < self.plan.nodes {
            let at_us = self.now_us + self.random.between(300_000, 3_000_000);
            self.queue.push(at_us, Event::Broken { client: client - self.plan.nodes, node });
        }
    }

    /// In extended runs, a node that has forwarded an operation notices a lost message, but not which of the two it was.
    fn fail_forward(&mut self, lost: &Message) {
        let (call, from, to) = match lost.body {
            Body::Forward { call, .. } if self.plan.extended.is_some() => (call, lost.to, lost.from),
            Body::Forwarded { call, .. } if self.plan.extended.is_some() => (call, lost.from, lost.to),
            _ => return,
        };
        let body = Body::Forwarded { call, result: Box::new(Err(ForwardFailed { sent: true })) };
        let at_us = self.now_us + self.random.around(50_000);
        self.queue.push(at_us, Event::Arrive(Message { from, to, body, ..*lost }));
    }

    /// Whether a fault that hits some of a thousand messages hits this one.
    pub(super) fn draw_fault(&mut self, fault: Fault) -> bool {
        let rate = self.plan.faults.rate(fault);
        self.has_active_faults && rate > 0 && self.random.chance(rate)
    }

    /// A request that needs a layout that its receiver lacks waits until it has arrived, and so does any request to a
    /// process whose rows are not up to date yet.
    fn must_wait(&mut self, message: &Message) -> bool {
        let node = message.to;
        let view = match &message.body {
            Body::Ask { operation, .. } => operation.view,
            Body::AskTree { question, .. } => question.view,
            Body::AskMove { question, .. } => question.view,
            _ => return false,
        };
        let Some(process) = self.nodes.get(node).and_then(|node| node.process.as_ref()) else { return false };
        let incarnation = process.incarnation;
        let is_following = process.is_follow_due;
        let (custody, layout) = (process.control.custody.get().0, self.nodes[node].ring.newest());
        let needs_layout = |caller, key| custody.needs_layout(layout, caller, message.connection.epoch, &key);
        let is_early = match &message.body {
            Body::Ask { operation, .. } => {
                let is_hint = matches!(operation.action, ReplicaAction::Hint { .. });
                needs_layout(self.position(node, message.from).filter(|_| !is_hint), operation.store_key)
            }
            Body::AskMove { question, .. } => {
                matches!(question.ask, MoveQuery::Range { .. }) && needs_layout(None, view.first_key())
            }
            _ => false,
        };
        if !is_following && !is_early && !self.lacks_layouts(node, &view) {
            return false;
        }
        if !is_following {
            let epoch = self.nodes[node].ring.epoch() + 1;
            self.send(node, message.from, 0, Body::AskLayout { epoch });
        }
        let at_us = self.now_us + HOLD_US;
        self.queue.push(at_us, Event::ServeAgain { node, incarnation, message: Box::new(message.clone()) });
        self.figures.sometimes.held += 1;
        true
    }

    pub(super) fn delay_us(&mut self, from: Party, to: Party) -> u64 {
        let usual = 150 + self.random.around(250);
        let extra = if self.draw_fault(Fault::Reorder) { self.random.below(400_000) } else { 0 };
        let clogged_until = self.network.clogged_until_us[from * self.network.parties + to];
        usual + extra + clogged_until.saturating_sub(self.now_us)
    }

    pub(super) fn arrive(&mut self, message: Message) {
        let Some(mut message) = self.pass_or_hold(message) else { return };
        if self.must_wait(&message) {
            return;
        }
        self.note_term(&mut message);
        let Message { from, to, incarnation, doubled, connection, body } = message;
        if to >= self.plan.nodes {
            return self.client_hears(to - self.plan.nodes, from, body);
        }
        let is_up = self.nodes[to].process.is_some();
        let is_connected = self.is_process(to, connection.receiver);
        match body {
            Body::Call { call, operations, budget_ms } if is_up => {
                self.serve_client(to, from, call, operations, budget_ms)
            }
            Body::Call { .. } => {
                self.send(to, from, incarnation, Body::Closed);
            }
            Body::AskList { began_us, epoch, query } if is_up => self.serve_list(to, from, (began_us, epoch), query),
            Body::Ask { call, operation } if is_connected => {
                self.serve_peer(to, (from, incarnation, call, doubled), &connection, operation)
            }
            Body::Ask { call: Some(call), .. } => {
                // A connection is refused: nothing was done, unless the duplicate found the process running.
                let result = if doubled { PeerCallResult::Unanswered } else { PeerCallResult::NotSent };
                self.answer(to, (from, incarnation, call), result);
            }
            Body::Ask { call: None, .. } => {}
            Body::AskTree { call, question, sketch } if is_up => {
                self.serve_tree(to, (from, incarnation), call, &question, sketch);
            }
            Body::AskTree { call, .. } => {
                self.answer(to, (from, incarnation, Caller::Maintenance(call)), PeerCallResult::NotSent);
            }
            Body::AskMove { call, question } if is_up => self.serve_move(to, (from, incarnation, call), question),
            Body::AskMove { call, .. } => {
                self.answer(to, (from, incarnation, Caller::Maintenance(call)), PeerCallResult::NotSent);
            }
            Body::AnswerMove { call, answer } if self.is_process(to, incarnation) => {
                self.hear_move(to, from, call, answer);
            }
            Body::Control { handler, .. } => handler.run(self, is_connected),
            Body::Gossip { epoch } if is_up => self.hear_gossip(to, from, epoch),
            Body::AskLayout { .. } if is_up && from >= self.plan.nodes => self.serve_client_layout(to, from),
            Body::AskLayout { epoch } if is_up => self.serve_layout(to, from, epoch),
            Body::Layout { layout, newest } if is_up => self.hear_layout(to, from, &layout, newest),
            Body::AnswerTree { call, answer } if self.is_process(to, incarnation) => {
                self.hear_tree(to, from, call, answer)
            }
            Body::Answer { call, result } if self.is_process(to, incarnation) => {
                self.hear_answer(to, from, call, result)
            }
            Body::Bypassed => self.hear_bypassed(to, from),
            Body::Forward { call, operation, budget_ms } if is_up => {
                self.serve_forwarded(to, (from, incarnation, call), *operation, budget_ms);
            }
            Body::Forward { call, .. } => {
                let result = Box::new(Err(ForwardFailed { sent: false }));
                self.send(to, from, incarnation, Body::Forwarded { call, result });
            }
            Body::Forwarded { call, result } if self.is_process(to, incarnation) => {
                self.hear_forwarded(to, from, call, *result);
            }
            // It was for a process that has ended.
            _ => {}
        }
    }
}

pub(super) fn is_write(action: &ReplicaAction) -> bool {
    matches!(action, ReplicaAction::Merge { .. } | ReplicaAction::Vote(_) | ReplicaAction::Hint { .. })
}

/// Flips a bit of the record in a message, if it carries one.
fn damage(body: &mut Body, at: u64) -> bool {
    let record = match body {
        Body::Ask { operation, .. } => match &mut operation.action {
            ReplicaAction::Merge { record, .. } | ReplicaAction::Vote(record) | ReplicaAction::Hint { record, .. } => {
                record
            }
            ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest | ReplicaAction::ReadHint => {
                return false;
            }
        },
        Body::Answer { result: PeerCallResult::Answered(ReplicaReply::Record(record)), .. } => record,
        _ => return false,
    };
    *record = flipped(record, at);
    true
}

/// The bytes with one bit flipped.
pub(super) fn flipped(bytes: &Bytes, at: u64) -> Bytes {
    let mut bytes = bytes.to_vec();
    let at = (at % (8 * bytes.len() as u64).max(1)) as usize;
    if let Some(byte) = bytes.get_mut(at / 8) {
        *byte ^= 1 << (at % 8);
    }
    Bytes::from(bytes)
}
