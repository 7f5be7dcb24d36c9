//! Clients of strong keys that hold numbers: they put, increment, delete and take locks ([`crate::oracle::numbers`]). The operator
//! reaps such keys whenever their owners agree, whatever requests are still on their way.

use bytes::Bytes;
use dynamo::{
    condition::{Condition, Increment, Waiter},
    operation::{Action, Basis, Consistency, Operation, Outcome, Reply},
    record,
};
use quorate::Error;

use super::{World, queue::Event};
use crate::{
    invariant::Invariant,
    oracle::numbers::{EPOCH, Intent},
};

impl World {
    pub(super) fn draw_number(&mut self, client: usize) -> Operation {
        let key = self.random.index(self.plan.keys);
        let (op_id, seen_clock) = (self.op_id(client), self.clients[client].seen_clock);
        let ttl_ms = if self.random.chance(self.plan.expiring) { self.random.between(1, 20_000) } else { 0 };
        let put = |number: i64, basis, ttl_ms| Action::Put {
            value: Bytes::from(number.to_string()),
            hash: None,
            basis,
            op_id,
            seen_clock,
            ttl_ms,
        };
        let only_if = |condition: Condition| Basis::Context(condition.context());
        let start = self.oracle.numbers(key).next_epoch() * EPOCH;
        let is_old = client < self.plan.strong.old_clients;
        let action = match (self.random.below(100), self.clients[client].numbers.get(&key).cloned()) {
            (0..12, _) => put(start, Basis::Local, ttl_ms),
            (12..16, _) => put(start, only_if(Condition::Absent(None)), ttl_ms),
            (16..20, _) if !is_old => {
                let waiter =
                    Waiter { id: client as u64, waited_ms: self.random.below(3) as u32 * 500, patience_ms: 1_000 };
                put(start, only_if(Condition::Absent(Some(waiter))), ttl_ms)
            }
            (20..28, _) => Action::Delete { basis: Basis::Local, op_id, seen_clock },
            (28..60, _) if !is_old => {
                put(0, only_if(Condition::Increment(Increment { by: 1, magnitude_max: 0, resets_ttl: false })), ttl_ms)
            }
            (28..70, Some((number, context))) => put(number + 1, Basis::Context(context), 0),
            _ => Action::Get { without_values: false },
        };
        Operation { address: self.oracle.address(key).clone(), consistency: Consistency::default(), action }
    }

    /// Tells the oracle of an operation; returns the number of its call.
    pub(super) fn begin_number(&mut self, key: usize, action: &Action) -> usize {
        let intent = match (action, Condition::of(action)) {
            (Action::Get { .. }, _) => Intent::Read,
            (Action::Delete { .. }, _) => Intent::Delete,
            (_, Some(Condition::Increment(_))) => Intent::Increment(None),
            (Action::Put { value, basis: Basis::Context(_), .. }, None) => Intent::Increment(parse(value)),
            (Action::Put { value, ttl_ms, .. }, condition) => {
                let epoch = parse(value).unwrap_or(0) / EPOCH;
                Intent::Put { epoch, if_absent: condition.is_some(), expires: *ttl_ms > 0 }
            }
        };
        self.oracle.numbers(key).begin(intent)
    }

    pub(super) fn judge_number(
        &mut self,
        client: usize,
        operation: &Operation,
        call: usize,
        result: &Result<Reply, Error>,
    ) {
        let key = self.oracle.number(&operation.address.store_key);
        let written = if let Action::Put { value, .. } = &operation.action { parse(value) } else { None };
        let (number, clock, context) = match result.as_ref().map(|reply| &reply.outcome) {
            Ok(Outcome::Found { siblings, context }) => (parse(&siblings[0].value), siblings[0].clock, Some(context)),
            Ok(Outcome::NotFound { context }) => (None, 0, Some(context)),
            Ok(Outcome::Stored { context, clock, .. }) => (written, *clock, context.as_ref()),
            Err(error) if !error.maybe_applied() => return self.oracle.numbers(key).deny(call),
            Ok(Outcome::Failed(_)) | Err(_) => return,
        };
        if let Err(what) = self.oracle.numbers(key).succeed(call, number, clock) {
            self.oracle.broken(Invariant::I13, || format!("key {key}: {what}"));
        }
        if let Some(context) = context.filter(|context| !context.is_empty()) {
            self.clients[client].numbers.insert(key, (number.unwrap_or(0), context.clone()));
        }
    }

    /// Reaps every key whose owners run and have the same tombstone, one owner after the other.
    pub(super) fn reap_numbers(&mut self) {
        if self.plan.strong.old_clients > 0 || self.plan.faults.change_ring() && !self.is_stable() {
            return;
        }
        for key in 0..self.plan.keys {
            let (store_key, owners) = (self.oracle.address(key).store_key, self.oracle.owners(key).to_vec());
            let dead_digest = |node: &usize| {
                let node = Some(&self.nodes[*node]).filter(|node| node.process.is_some())?;
                let record::Record { object, digest, .. } =
                    record::decode(&store_key, node.disk.records.get(&store_key)?).ok()?;
                let is_dead = object.value_at(0).is_none() && !object.versions.is_empty();
                (is_dead && object.is_settled()).then_some(digest)
            };
            let is_stray = |node: usize| {
                !owners.contains(&node)
                    && !self.is_done_with(node)
                    && self.nodes[node].disk.records.contains_key(&store_key)
            };
            let Some(digest) = owners.first().and_then(dead_digest) else { continue };
            if owners.iter().any(|owner| dead_digest(owner) != Some(digest)) || (0..self.plan.nodes).any(is_stray) {
                continue;
            }
            self.figures.sometimes.reaped += 1;
            self.trace.line(self.now_us, || format!("the operator reaps key {key} at {owners:?}"));
            for node in owners {
                let at_us = self.now_us + self.random.between(1_000, 300_000);
                self.queue.push(at_us, Event::Reap { node, store_key, digest });
            }
        }
    }
}

fn parse(value: &Bytes) -> Option<i64> {
    str::from_utf8(value).ok()?.parse().ok()
}
