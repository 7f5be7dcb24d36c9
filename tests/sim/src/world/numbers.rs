//! Clients of strong keys that hold numbers: they put, increment, delete and take locks ([`crate::oracle::numbers`]).

use bytes::Bytes;
use dynamo::{
    condition::{Condition, Increment, Waiter},
    operation::{Action, Basis, Consistency, Operation, Outcome, Reply},
};
use quorate::Error;

use super::World;
use crate::{
    invariant::Invariant,
    oracle::numbers::{EPOCH, Intent, parse},
};

impl World {
    pub(super) fn draw_number(&mut self, client: usize) -> Operation {
        let key = self.random.index(self.plan.keys);
        let op_id = self.op_id(client);
        let ttl_ms = if self.random.chance(self.plan.expiring) { self.random.between(1, 20_000) } else { 0 };
        let put = |number: i64, basis, ttl_ms| Action::Put {
            value: Bytes::from(number.to_string()),
            hash: None,
            basis,
            op_id,
            seen_clock: 0,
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
            (20..28, _) => Action::Delete { basis: Basis::Local, op_id, seen_clock: 0 },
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
            (Action::Get { .. }, _) | (_, Some(Condition::Touch)) => Intent::Read,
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
            // A touch returns no value, so its version must have been seen before.
            Ok(Outcome::Found { siblings, .. }) if Condition::of(&operation.action) == Some(Condition::Touch) => {
                let Some(number) = self.oracle.numbers(key).at_clock(siblings[0].clock) else { return };
                (Some(number), siblings[0].clock, None)
            }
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
}
