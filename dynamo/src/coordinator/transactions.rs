//! The coordinator's part in [transactions](crate::transaction), other than their rounds. It validates commits and
//! steps, and leaves everything that takes several operations to its driver, as [`TransactionWork`].

use alloc::{boxed::Box, sync::Arc};

use super::{
    effects::{Effect, TransactionWork},
    start::{self, Request},
    state::{OperationState, Shared, Transition},
    strong::proposal::{Expected, Mutation, Preparation},
};
use crate::{
    operation::{Action, Basis, ErrorCode, Failure, Part, PartWrite, Precondition, Step, Transaction},
    replica::value_too_large,
    version::pending,
};

/// Refuses a commit before anything is written, or passes it on.
pub(super) fn commit(request: &Request, transaction: &Arc<Transaction>, shared: &mut Shared) -> Result<(), Failure> {
    let operation = &request.operation.operation;
    let op_id = operation.action.op_id().filter(|op_id| op_id.is_stamped());
    let (Some(op_id), Ok(record)) = (op_id, operation.address.key[..].try_into()) else {
        let message = "a commit requires a timestamped operation id and a key of 16 bytes; nothing was done";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    };
    start::resolve(operation, shared)?;
    transaction.check()?;
    transaction.check_buckets(shared.layout())?;
    for Part { address, precondition, write } in &transaction.parts {
        if matches!(write, PartWrite::Put { value, .. } if value.len() as u64 > shared.config.value_bytes_max) {
            return Err(value_too_large());
        }
        if let Precondition::Context(context) = precondition {
            start::expected(&Basis::Context(context.clone()), &address.store_key, shared)?;
        }
    }
    shared.effects.push(Effect::Transactions(TransactionWork::Commit {
        request: request.id,
        transaction: Arc::clone(transaction),
        record,
        op_id,
        is_each_quorum: operation.consistency.is_each_quorum(),
        deadline: request.deadline.min(shared.now.after(shared.config.timeout_max_ms)),
    }));
    Ok(())
}

/// A step as the proposer queues it.
pub(super) fn mutation(step: &Arc<Step>, state: &OperationState, shared: &Shared) -> Result<Mutation, Failure> {
    let Step::Prepare { attempt, priority, ref part } = **step else { return Ok(Mutation::Step(Arc::clone(step))) };
    let expected = match &part.precondition {
        Precondition::None => Expected::Anything,
        Precondition::Absent => Expected::NoValue(None),
        Precondition::Context(context) => {
            start::expected(&Basis::Context(context.clone()), &part.address.store_key, shared)?
        }
    };
    let expiry = |ttl_ms| start::expiry(state.now_wall_ms, ttl_ms);
    let effect = match part.write {
        PartWrite::Nothing => pending::Effect::Check,
        PartWrite::Put { ref value, ttl_ms } => pending::Effect::Put { expires: expiry(ttl_ms), value: value.clone() },
        PartWrite::Delete => pending::Effect::Delete,
        PartWrite::Increment { by, minimum, maximum, ttl_ms } => {
            pending::Effect::Add { by, minimum, maximum, expires: expiry(ttl_ms) }
        }
    };
    Ok(Mutation::Prepare(Box::new(Preparation { attempt, priority, expected, effect })))
}

/// The error for a step on a bucket that is not strong in this node's layout.
pub(super) fn not_strong() -> Failure {
    Failure::new(ErrorCode::Unavailable, "a node does not know yet that the bucket is strong; nothing was done")
}

impl OperationState {
    /// Ends a get that has met intents. It continues as a step, which reaches the queue that holds back new intents.
    pub(super) fn read_at_proposer(&mut self, shared: &mut Shared) -> Transition {
        self.is_answered = true;
        shared.effects.push(Effect::Transactions(TransactionWork::Read {
            request: self.request,
            address: self.operation.address.clone(),
            without_values: self.operation.action != Action::Get { without_values: false },
            deadline: self.deadline,
        }));
        Transition::End
    }
}
