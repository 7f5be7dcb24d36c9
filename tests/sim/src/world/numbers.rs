//! Simulated clients for strong (linearizable) keys that hold numbers. They put, increment, delete and take locks, and
//! [`crate::oracle::strong`] checks the results.

use dynamo::operation::{Action, Basis, Consistency, Increment, Operation, Outcome, Reply, Waiter};
use quorate::Error;

use super::World;
use crate::{
    invariant::Invariant,
    oracle::strong::{EPOCH, Intent, Response, encode, parse},
};

impl World {
    pub(super) fn draw_number(&mut self, client: usize) -> Operation {
        let key = self.random.index(self.plan.keys);
        let op_id = self.op_id(client);
        let ttl_ms = if self.random.chance(self.plan.expiring) { self.random.between(1, 20_000) } else { 0 };
        let put = |number: i64, basis, ttl_ms| Action::Put {
            value: encode(number, ttl_ms),
            hash: None,
            basis,
            op_id,
            seen_clock: 0,
            ttl_ms,
        };
        let start = self.oracle.strong(key).next_epoch() * EPOCH;
        let if_absent = |waiter| {
            let value = encode(start, ttl_ms);
            Action::PutIfAbsent { value, hash: None, waiter, op_id, seen_clock: 0, ttl_ms }
        };
        let is_old = client < self.plan.strong.old_clients;
        let action = match (self.random.below(100), self.clients[client].numbers.get(&key).cloned()) {
            (0..12, _) => put(start, Basis::Local, ttl_ms),
            (12..16, _) => if_absent(None),
            (16..20, _) if !is_old => {
                let waiter =
                    Waiter { id: client as u64, waited_ms: self.random.below(3) as u32 * 500, patience_ms: 1_000 };
                if_absent(Some(waiter))
            }
            (20..28, _) => Action::Delete { basis: Basis::Local, op_id, seen_clock: 0 },
            // A document can't be incremented.
            (draw @ 28..60, known) if !is_old && self.plan.indexes.is_none() => {
                // A put or a delete can move the number out of these bounds, and back in.
                let number = known.map_or(0, |(number, _)| number);
                let bounds = match draw {
                    28..31 => Some((i64::MIN, number + 2)),
                    31..34 => Some((number + 2, i64::MAX)),
                    _ => None,
                };
                let increment = Increment { by: 1, bounds, ..Increment::default() };
                Action::Increment { increment, op_id, seen_clock: 0, ttl_ms }
            }
            (28..70, Some((number, context))) => {
                // In a strong bucket, `expire` is implemented as a conditional put with a TTL.
                put(number + 1, Basis::Context(context), if self.plan.expires > 0 { ttl_ms } else { 0 })
            }
            _ => Action::Get { without_values: false },
        };
        let action = self.with_document(action);
        Operation { address: self.oracle.address(key).clone(), consistency: Consistency::default(), action }
    }

    /// Reports an operation to the oracle; returns the number of its call.
    pub(super) fn begin_number(&mut self, key: usize, action: &Action) -> usize {
        let intent = match action {
            Action::Get { .. } => Intent::Read,
            Action::Touch { .. } => Intent::Touch,
            Action::Delete { .. } => Intent::Delete,
            Action::Increment { ttl_ms, .. } => Intent::Increment { ttl_ms: *ttl_ms },
            Action::Update { .. } => unreachable!("strong buckets have no data types"),
            Action::Commit { .. } | Action::Step { .. } => unreachable!("transactions have their own oracle"),
            Action::Put { value, basis: Basis::Context(_), ttl_ms, .. } => {
                Intent::Swap { sum: parse(value).unwrap_or(0), ttl_ms: *ttl_ms }
            }
            Action::Put { value, ttl_ms, .. } | Action::PutIfAbsent { value, ttl_ms, .. } => {
                let epoch = parse(value).unwrap_or(0) / EPOCH;
                Intent::Put { epoch, if_absent: action.is_conditional(), ttl_ms: *ttl_ms }
            }
        };
        self.oracle.strong(key).begin(intent, self.now_us)
    }

    pub(super) fn judge_strong_keys(&mut self) {
        let error = self.clock_error();
        for key in 0..self.plan.keys {
            if let Err(what) = self.oracle.strong(key).judge(error) {
                self.oracle.broken(Invariant::I13, || format!("key {key}: {what}"));
            }
        }
    }

    pub(super) fn judge_number(
        &mut self,
        client: usize,
        operation: &Operation,
        call: usize,
        result: &Result<Reply, Error>,
    ) {
        let key = self.oracle.number(&operation.address.store_key);
        let is_touch = matches!(operation.action, Action::Touch { .. });
        let (response, context) = match result.as_ref().map(|reply| &reply.outcome) {
            Ok(Outcome::Found { siblings, context }) => (Response::found(&siblings[0]), (!is_touch).then_some(context)),
            Ok(Outcome::NotFound { context }) => (Response::default(), Some(context)),
            Ok(Outcome::Stored { context, clock, .. }) => (Response::stored(*clock), context.as_ref()),
            Err(error) if !error.maybe_applied() => return self.oracle.strong(key).deny(call),
            Ok(Outcome::Failed(_)) | Err(_) => return,
        };
        let number = self.oracle.strong(key).succeed(call, response, self.now_us);
        if let Action::Increment { increment: Increment { bounds: Some((low, high)), .. }, .. } = operation.action
            && number.is_some_and(|sum| sum < low || sum > high)
        {
            self.oracle.broken(Invariant::I13, || format!("key {key}: the sum {number:?} is not in {low}..={high}"));
        }
        if let Some(context) = context.filter(|context| !context.is_empty()) {
            self.clients[client].numbers.insert(key, (number.unwrap_or(0), context.clone()));
        }
    }
}
