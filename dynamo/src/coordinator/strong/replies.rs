//! Builds the client's reply to an operation on a strong key, once a majority has accepted the value that decided it.

use alloc::{boxed::Box, string::ToString, vec};

use bytes::Bytes;

use super::proposal::{Change, Decision, Expected, Mutation};
use crate::{
    bug::{self, Bug},
    coordinator::{
        reads::get::show,
        state::{OperationState, Shared},
    },
    hlc,
    layout::ConflictRule,
    operation::{Action, ErrorCode, Failure, Outcome, Sibling, StaleStamp, Step, value_hash},
    token,
    version::{Object, pending::Saved},
};

/// The outcome to report for a decision. `is_in_doubt` means that an earlier round of this operation has proposed its
/// write.
pub(in crate::coordinator) fn outcome(
    change: Option<&Change>,
    (decision, is_in_doubt): (Decision, bool),
    value: &Object,
    state: &mut OperationState,
    shared: &mut Shared,
) -> Outcome {
    let store_key = state.operation.address.store_key;
    let (wall_ms, key) = (state.wall_ms(shared.now), &shared.config.token_key);
    let context = || token::seal(key, &store_key, &value.seen_value());
    // After a retry, or in a round of increments, another write may have created the version. That version's clock must
    // not be returned as this write's fencing token.
    let is_own = |id| change.is_some_and(|change| change.op_id == id || change.op_id.of_lock() == id);
    let own = value.versions.first().filter(|version| is_own(version.op_id));
    let clock = own.map_or(0, |version| version.clock);
    let failure = match decision {
        Decision::Read => {
            let (without_values, backup) = match &state.operation.action {
                Action::Get { without_values } => (*without_values, None),
                Action::Step { step, .. } if let Step::Read { without_values, backup } = **step => {
                    (without_values, backup)
                }
                _ => (true, None),
            };
            if let Some(saved) = backup.and_then(|id| value.saved_for(id))
                && !bug::is_on(Bug::TxnBackupIgnoresSaved)
            {
                return show_saved(saved);
            }
            return show(value, ConflictRule::Strong, hlc::clock_of(wall_ms), without_values, context());
        }
        Decision::Answered(answer) => return (*answer).into(),
        Decision::Blocked => Failure::new(ErrorCode::Unavailable, "a transaction has reserved the key; try again"),
        Decision::Applied { sum: None } => {
            let is_grant = own.is_some() && change.and_then(Change::waiter).is_some();
            let clock = if is_grant { shared.role.lock_token(clock) } else { clock };
            return Outcome::Stored { context: own.map(|_| context()), siblings: value.live().count() as u16, clock };
        }
        Decision::Applied { sum: Some(sum) } => {
            let (value, expires) = (Bytes::from(sum.to_string()), own.map_or(0, |version| version.expires));
            let sibling = Sibling { value_bytes: value.len() as u32, hash: value_hash(&value), value, clock, expires };
            return Outcome::Found { siblings: vec![sibling], context: own.map(|_| context()).unwrap_or_default() };
        }
        // A majority has accepted a value without this write, so no earlier round of this node can still take effect. A
        // node that the client tried earlier may still apply the write, unless the conflict is final.
        Decision::Conflict { is_certain } => {
            let is_final = change.is_some_and(Change::is_conflict_final);
            if state.maybe_applied && !(is_final && is_certain) {
                return Outcome::Failed(uncertain());
            }
            state.maybe_applied = false;
            let mut failure = Failure { maybe_applied: !is_certain, ..conflict(change) };
            if let Some(waiter) = change.and_then(Change::waiter) {
                let taken_at = value.value_at(hlc::clock_of(wall_ms)).map(|version| hlc::wall_ms_of(version.clock));
                let held_ms = taken_at.map_or(0, |taken_at| wall_ms.saturating_sub(taken_at));
                failure.retry_after_ms = shared.registers.locks.refuse(store_key, waiter, held_ms, shared.now) as u32;
            }
            failure
        }
        Decision::Invalid(failure) => failure,
        Decision::Refused(Some(stale)) if !is_in_doubt => stale_stamp(stale),
        Decision::Refused(Some(stale)) => stale_stamp(stale).after_another(),
        Decision::Refused(None) => Failure { retryable: false, ..uncertain() },
    };
    Outcome::Failed(failure)
}

fn show_saved(&Saved { clock, expires, ref value, .. }: &Saved) -> Outcome {
    let context = Bytes::new();
    let Some(value) = value.clone() else { return Outcome::NotFound { context } };
    let sibling = Sibling { value_bytes: value.len() as u32, hash: value_hash(&value), value, clock, expires };
    Outcome::Found { siblings: vec![sibling], context }
}

/// The error for a write that needs a new stamp. A retry with the same operation ID would be rejected again.
pub fn stale_stamp(stale: StaleStamp) -> Failure {
    let message = "cannot determine whether this write is a duplicate: it arrived too late, or a clock is wrong; nothing was \
         written";
    Failure { retryable: false, stale_stamp: Some(Box::new(stale)), ..Failure::new(ErrorCode::QuorumTimeout, message) }
}

fn uncertain() -> Failure {
    let message =
        "another attempt of this write may have been applied or may still be in flight; read the key before retrying";
    Failure { maybe_applied: true, ..Failure::new(ErrorCode::QuorumTimeout, message) }
}

pub(in crate::coordinator) fn conflict(change: Option<&Change>) -> Failure {
    let message = match change.map(|change| &change.mutation) {
        Some(Mutation::Add(increment)) => return increment.out_of_bounds(),
        Some(Mutation::Set(_, Expected::NoValue(Some(_)))) => {
            "another client holds the lock or is ahead in the queue; nothing was written"
        }
        Some(Mutation::Set(_, Expected::NoValue(None))) => "the key already has a value; nothing was written",
        _ => "the key does not have the expected value; nothing was written. Read the key again before retrying",
    };
    Failure::new(ErrorCode::Conflict, message)
}
