//! Simulated clients of a strong (linearizable) bucket. They make conditional writes, which either replace a value that
//! they have read (possibly a stale one), or create a key that has no value.

use bytes::Bytes;
use dynamo::{
    operation::{Action, Basis, Consistency, Operation, Outcome, Reply},
    token,
};
use quorate::Error;

use super::World;
use crate::invariant::Invariant;

/// The name of the strong bucket.
pub(super) const BUCKET_STRONG: &str = "strong";

impl World {
    pub(super) fn draw_register(&mut self, client: usize) -> Operation {
        let key = self.random.index(self.plan.keys);
        let known = &self.clients[client].contexts[key];
        let (latest, old) = (known.last().cloned(), known.first().cloned());
        let basis = match self.random.below(100) {
            0..45 => None,
            45..85 => latest.map(Basis::Context),
            85..92 => old.map(Basis::Context),
            _ => Some(Basis::Context(Bytes::from_static(&token::ABSENT))),
        };
        let address = self.oracle.address(key).clone();
        let action = match basis {
            None => Action::Get { without_values: false },
            Some(basis) => {
                let op_id = self.op_id(client);
                let context = if let Basis::Context(context) = &basis { Some(context) } else { None };
                let name = format!("c{client}-{}", op_id.sequence);
                let value = self.oracle.registers().next(key, context, op_id, name);
                let mut put = Action::put(value, basis, 0);
                put.set_op_id(op_id);
                self.with_document(put)
            }
        };
        Operation { address, consistency: Consistency::default(), action }
    }

    /// Checks an operation's result against everything that was seen before. `began` is the latest position in the
    /// key's chain of values that had been seen when the operation started.
    pub(super) fn judge_register(
        &mut self,
        client: usize,
        operation: &Operation,
        began: usize,
        result: &Result<Reply, Error>,
    ) {
        let key = self.oracle.number(&operation.address.store_key);
        let registers = self.oracle.registers();
        let (judged, context) = match (&operation.action, result.as_ref().map(|reply| &reply.outcome)) {
            (Action::Get { .. }, Ok(Outcome::Found { siblings, context })) => {
                let value = siblings.first().map(|sibling| &sibling.value);
                let judged = match siblings.len() {
                    1 => registers.found(key, began, value, context),
                    count => Err(format!("key {key} has {count} values")),
                };
                (judged, Some(context))
            }
            (Action::Get { .. }, Ok(Outcome::NotFound { context })) => {
                (registers.found(key, began, None, context), Some(context))
            }
            (Action::Put { op_id, .. } | Action::PutIfAbsent { op_id, .. }, Ok(Outcome::Stored { context, .. })) => {
                (registers.stored(key, op_id, context.as_ref()), context.as_ref())
            }
            (Action::Put { op_id, .. } | Action::PutIfAbsent { op_id, .. }, Err(error)) => {
                let is_refused = matches!(error, Error::Conflict(_));
                (registers.failed(key, op_id, error.maybe_applied(), is_refused), None)
            }
            (Action::Get { .. }, Err(_)) => (Ok(()), None),
            (action, outcome) => (Err(format!("{action:?} was answered by {outcome:?}")), None),
        };
        if let Err(what) = judged {
            self.oracle.broken(Invariant::I13, || what);
        }
        let context: Option<Bytes> = context.cloned();
        context.iter().for_each(|context| self.clients[client].remember(key, context));
        if let (Action::Put { .. } | Action::PutIfAbsent { .. }, Err(error)) = (&operation.action, result)
            // A client that stamps chooses the ids itself, and retries until its deadline.
            && client < self.plan.strong.old_clients
            && error.retryable()
            && self.random.chance(400)
        {
            self.clients[client].again = Some(operation.clone());
        }
    }
}
