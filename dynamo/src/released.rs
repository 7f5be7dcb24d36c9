//! The operation types that the Rust client exports, and their conversions to and from [`crate::operation`].
//!
//! Applications match on them exhaustively, so they never change. Newer actions are puts with a reserved context, which
//! begins with zero, as no token does. Regions also forward operations in this form.

use bytes::{Buf, Bytes};

use crate::{
    ident::OpId,
    operation::{self, Address, Basis, Consistency, ErrorCode, Failure, Increment, Waiter},
    token,
};

const IN_TURN: u8 = 1;
const INCREMENT: u8 = 2;
const UPDATE: u8 = 3;
const RETRIED_UPDATE: u8 = 4;
const TOUCH: u8 = 5;

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub address: Address,
    pub consistency: Consistency,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read the live versions.
    Get {
        /// Return only lengths, clocks, hashes and the context, without the values.
        without_values: bool,
    },
    /// Write a value.
    Put {
        value: Bytes,
        /// XXH3-128 of the value, computed by the client; `None` to let the node compute it.
        hash: Option<u128>,
        basis: Basis,
        /// Identifies the write across retries.
        op_id: OpId,
        seen_clock: u64,
        /// The value expires after so many milliseconds; 0 for never. From 2^56 on, the clock at which
        /// it expires.
        ttl_ms: u64,
    },
    /// Write a tombstone. With [`Basis::Local`] the coordinator reads at the operation's level first.
    Delete {
        /// [`Basis::Beside`] is refused: it would delete nothing.
        basis: Basis,
        /// Identifies the write across retries.
        op_id: OpId,
        seen_clock: u64,
    },
}

/// Refuses a caller's context that would select another operation. No read returns one.
pub fn check_context(context: &[u8]) -> Result<(), Failure> {
    let message = "invalid context; nothing was done. Send the context returned by a read of this key";
    reserved(context).map_or(Ok(()), |_| Err(Failure::new(ErrorCode::InvalidRequest, message)))
}

/// The kind and the arguments of a reserved context.
fn reserved(context: &[u8]) -> Option<(u8, &[u8])> {
    let [0, kind, rest @ ..] = context else { return None };
    matches!((*kind, rest.len()), (IN_TURN, 16) | (INCREMENT, 17) | (UPDATE | RETRIED_UPDATE | TOUCH, 0))
        .then_some((*kind, rest))
}

impl From<Operation> for operation::Operation {
    fn from(Operation { address, consistency, action }: Operation) -> Self {
        Self { address, consistency, action: action.into() }
    }
}

impl From<Action> for operation::Action {
    fn from(action: Action) -> Self {
        let (value, hash, basis, op_id, seen_clock, ttl_ms) = match action {
            Action::Get { without_values } => return Self::Get { without_values },
            Action::Delete { basis, op_id, seen_clock } => return Self::Delete { basis, op_id, seen_clock },
            Action::Put { value, hash, basis, op_id, seen_clock, ttl_ms } => {
                (value, hash, basis, op_id, seen_clock, ttl_ms)
            }
        };
        match reserved(token::of(&basis)) {
            Some((IN_TURN, mut rest)) => {
                let waiter = Waiter { id: rest.get_u64(), waited_ms: rest.get_u32(), patience_ms: rest.get_u32() };
                Self::PutIfAbsent { value, hash, waiter: Some(waiter), op_id, seen_clock, ttl_ms }
            }
            Some((INCREMENT, mut rest)) => {
                let (by, magnitude_max, resets_ttl) = (rest.get_i64(), rest.get_u64(), rest.get_u8() != 0);
                Self::Increment { increment: Increment { by, magnitude_max, resets_ttl }, op_id, seen_clock, ttl_ms }
            }
            Some((TOUCH, _)) => Self::Touch { op_id, seen_clock, ttl_ms },
            Some((kind, _)) => Self::Update { changes: value, is_retry: kind != UPDATE, op_id, seen_clock, ttl_ms },
            None if token::of(&basis) == token::ABSENT => {
                Self::PutIfAbsent { value, hash, waiter: None, op_id, seen_clock, ttl_ms }
            }
            None => Self::Put { value, hash, basis, op_id, seen_clock, ttl_ms },
        }
    }
}

impl From<operation::Action> for Action {
    fn from(action: operation::Action) -> Self {
        use operation::Action as Full;
        let context = |parts: &[&[u8]]| Basis::Context(parts.concat().into());
        match action {
            Full::Get { without_values } => Self::Get { without_values },
            Full::Delete { basis, op_id, seen_clock } => Self::Delete { basis, op_id, seen_clock },
            Full::Put { value, hash, basis, op_id, seen_clock, ttl_ms } => {
                Self::Put { value, hash, basis, op_id, seen_clock, ttl_ms }
            }
            Full::PutIfAbsent { value, hash, waiter, op_id, seen_clock, ttl_ms } => {
                let basis = waiter.map_or(context(&[&token::ABSENT]), |Waiter { id, waited_ms, patience_ms }| {
                    context(&[&[0, IN_TURN], &id.to_be_bytes(), &waited_ms.to_be_bytes(), &patience_ms.to_be_bytes()])
                });
                Self::Put { value, hash, basis, op_id, seen_clock, ttl_ms }
            }
            Full::Increment { increment: Increment { by, magnitude_max, resets_ttl }, op_id, seen_clock, ttl_ms } => {
                let basis =
                    context(&[&[0, INCREMENT], &by.to_be_bytes(), &magnitude_max.to_be_bytes(), &[resets_ttl.into()]]);
                Self::Put { value: Bytes::new(), hash: None, basis, op_id, seen_clock, ttl_ms }
            }
            Full::Update { changes, is_retry, op_id, seen_clock, ttl_ms } => {
                let basis = context(&[&[0, if is_retry { RETRIED_UPDATE } else { UPDATE }]]);
                Self::Put { value: changes, hash: None, basis, op_id, seen_clock, ttl_ms }
            }
            Full::Touch { op_id, seen_clock, ttl_ms } => {
                Self::Put { value: Bytes::new(), hash: None, basis: context(&[&[0, TOUCH]]), op_id, seen_clock, ttl_ms }
            }
        }
    }
}
