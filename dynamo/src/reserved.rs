//! The values that the wire formats reserve for actions and consistency levels without a field of their own.
//!
//! Between regions, the other actions of release 0.4.0 than a get, put or delete are a put with a reserved context. That begins with a zero
//! byte, which no real context token does. Levels such as `atomic` are reserved values of `r` and `w`.

use alloc::sync::Arc;

use bytes::{Buf, Bytes};

use crate::{
    ident::{OpId, idempotency::IdempotencyKey},
    operation::{Action, Basis, ErrorCode, Failure, Increment, ReadQuorum, Step, Transaction, Waiter, WriteQuorum},
    token,
};

const IN_TURN: u8 = 1;
const INCREMENT: u8 = 2;
const UPDATE: u8 = 3;
const RETRIED_UPDATE: u8 = 4;
const TOUCH: u8 = 5;
/// Followed by an idempotency key, and the context that the action would have without it.
const IDEMPOTENT: u8 = 8;

const R_SETTLING: u8 = 254;
const R_ATOMIC: u8 = 255;
const W_EACH_QUORUM: u8 = 255;

/// An [`Action`] in the form in which regions forward it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireAction {
    Get { without_values: bool },
    Put { value: Bytes, hash: Option<u128>, basis: Basis, op_id: OpId, seen_clock: u64, ttl_ms: u64 },
    Delete { basis: Basis, op_id: OpId, seen_clock: u64 },
    Commit { transaction: Arc<Transaction>, op_id: OpId },
    Step { step: Arc<Step>, op_id: OpId },
}

/// Refuses a caller's context that would select another operation. No read returns one.
pub fn check_context(context: &[u8]) -> Result<(), Failure> {
    let message = "invalid context; nothing was done. Send the context returned by a read of this key";
    let is_reserved = reserved(context).is_some() || token::expiry_of(context).is_some();
    if is_reserved { Err(Failure::new(ErrorCode::InvalidRequest, message)) } else { Ok(()) }
}

fn split_idempotency_key(context: &[u8]) -> (Option<IdempotencyKey>, &[u8]) {
    match context.strip_prefix(&[0, IDEMPOTENT]).and_then(<[u8]>::split_first_chunk) {
        Some((key, rest)) => (Some(IdempotencyKey(*key)), rest),
        None => (None, context),
    }
}

/// The kind and the arguments of a reserved context.
fn reserved(context: &[u8]) -> Option<(u8, &[u8])> {
    let [0, kind, rest @ ..] = split_idempotency_key(context).1 else { return None };
    matches!((*kind, rest.len()), (IN_TURN, 16) | (INCREMENT, 17 | 33) | (UPDATE | RETRIED_UPDATE | TOUCH, 0))
        .then_some((*kind, rest))
}

impl From<u8> for ReadQuorum {
    #[inline]
    fn from(number: u8) -> Self {
        match number {
            0 => Self::OfLevel,
            R_SETTLING => Self::Settling,
            R_ATOMIC => Self::Atomic,
            count => Self::Count(count),
        }
    }
}

impl From<ReadQuorum> for u8 {
    #[inline]
    fn from(quorum: ReadQuorum) -> Self {
        match quorum {
            ReadQuorum::OfLevel => 0,
            ReadQuorum::Count(count) => count,
            ReadQuorum::Settling => R_SETTLING,
            ReadQuorum::Atomic => R_ATOMIC,
        }
    }
}

impl From<u8> for WriteQuorum {
    #[inline]
    fn from(number: u8) -> Self {
        match number {
            0 => Self::OfLevel,
            W_EACH_QUORUM => Self::EachQuorum,
            count => Self::Count(count),
        }
    }
}

impl From<WriteQuorum> for u8 {
    #[inline]
    fn from(quorum: WriteQuorum) -> Self {
        match quorum {
            WriteQuorum::OfLevel => 0,
            WriteQuorum::Count(count) => count,
            WriteQuorum::EachQuorum => W_EACH_QUORUM,
        }
    }
}

impl From<WireAction> for Action {
    fn from(action: WireAction) -> Self {
        let (value, hash, basis, op_id, seen_clock, ttl_ms) = match action {
            WireAction::Get { without_values } => return Self::Get { without_values },
            WireAction::Delete { basis, op_id, seen_clock } => return Self::Delete { basis, op_id, seen_clock },
            WireAction::Commit { transaction, op_id } => return Self::Commit { transaction, op_id },
            WireAction::Step { step, op_id } => return Self::Step { step, op_id },
            WireAction::Put { value, hash, basis, op_id, seen_clock, ttl_ms } => {
                (value, hash, basis, op_id, seen_clock, ttl_ms)
            }
        };
        let (idempotency_key, _) = split_idempotency_key(token::of(&basis));
        match reserved(token::of(&basis)) {
            Some((IN_TURN, mut rest)) => {
                let waiter = Waiter { id: rest.get_u64(), waited_ms: rest.get_u32(), patience_ms: rest.get_u32() };
                Self::PutIfAbsent { value, hash, waiter: Some(waiter), op_id, seen_clock, ttl_ms }
            }
            Some((INCREMENT, mut rest)) => {
                let (by, magnitude_max, resets_ttl) = (rest.get_i64(), rest.get_u64(), rest.get_u8() != 0);
                let bounds = rest.has_remaining().then(|| (rest.get_i64(), rest.get_i64()));
                let increment = Increment { by, magnitude_max, resets_ttl, bounds, idempotency_key };
                Self::Increment { increment, op_id, seen_clock, ttl_ms }
            }
            Some((TOUCH, _)) => Self::Touch { op_id, seen_clock, ttl_ms },
            Some((kind, _)) => {
                Self::Update { changes: value, is_retry: kind != UPDATE, idempotency_key, op_id, seen_clock, ttl_ms }
            }
            None if token::of(&basis) == token::ABSENT => {
                Self::PutIfAbsent { value, hash, waiter: None, op_id, seen_clock, ttl_ms }
            }
            None => Self::Put { value, hash, basis, op_id, seen_clock, ttl_ms },
        }
    }
}

impl From<Action> for WireAction {
    fn from(action: Action) -> Self {
        let prefix = action.idempotency_key().map(|key| [&[0, IDEMPOTENT][..], &key.0].concat()).unwrap_or_default();
        let context = |parts: &[&[u8]]| Basis::Context([&prefix[..], &parts.concat()].concat().into());
        match action {
            Action::Get { without_values } => Self::Get { without_values },
            Action::Delete { basis, op_id, seen_clock } => Self::Delete { basis, op_id, seen_clock },
            Action::Commit { transaction, op_id } => Self::Commit { transaction, op_id },
            Action::Step { step, op_id } => Self::Step { step, op_id },
            Action::Put { value, hash, basis, op_id, seen_clock, ttl_ms } => {
                Self::Put { value, hash, basis, op_id, seen_clock, ttl_ms }
            }
            Action::PutIfAbsent { value, hash, waiter, op_id, seen_clock, ttl_ms } => {
                let basis = waiter.map_or(context(&[&token::ABSENT]), |Waiter { id, waited_ms, patience_ms }| {
                    context(&[&[0, IN_TURN], &id.to_be_bytes(), &waited_ms.to_be_bytes(), &patience_ms.to_be_bytes()])
                });
                Self::Put { value, hash, basis, op_id, seen_clock, ttl_ms }
            }
            Action::Increment { increment, op_id, seen_clock, ttl_ms } => {
                let (by, magnitude_max) = (increment.by.to_be_bytes(), increment.magnitude_max.to_be_bytes());
                let bounds = increment.bounds.map(|(low, high)| [low.to_be_bytes(), high.to_be_bytes()].concat());
                let (resets_ttl, bounds) = ([increment.resets_ttl.into()], bounds.unwrap_or_default());
                let basis = context(&[&[0, INCREMENT], &by, &magnitude_max, &resets_ttl, &bounds]);
                Self::Put { value: Bytes::new(), hash: None, basis, op_id, seen_clock, ttl_ms }
            }
            Action::Update { changes, is_retry, op_id, seen_clock, ttl_ms, .. } => {
                let basis = context(&[&[0, if is_retry { RETRIED_UPDATE } else { UPDATE }]]);
                Self::Put { value: changes, hash: None, basis, op_id, seen_clock, ttl_ms }
            }
            Action::Touch { op_id, seen_clock, ttl_ms } => {
                Self::Put { value: Bytes::new(), hash: None, basis: context(&[&[0, TOUCH]]), op_id, seen_clock, ttl_ms }
            }
        }
    }
}
