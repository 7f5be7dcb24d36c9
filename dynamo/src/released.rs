//! The operation types that the Rust client exports, and their conversions to and from [`crate::operation`].
//!
//! Applications match on these types exhaustively, so they never change. Newer actions are encoded as puts with a
//! reserved context that begins with a zero byte, which no real context token does. Newer consistency levels are
//! reserved values of `r` and `w`, as in the RPC schema. Regions also forward operations in this form.

use bytes::{Buf, Bytes};

use crate::{
    ident::{OpId, idempotency::IdempotencyKey},
    layout::{Layout, Level},
    operation::{self, Address, Basis, ErrorCode, Failure, Increment, ReadQuorum, Waiter, WriteQuorum},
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
        /// The value expires after this many milliseconds; 0 for never. From 2^56 on, the clock at which it expires.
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Consistency {
    /// The consistency level; `None` for the bucket's.
    pub level: Option<Level>,
    /// How many replicas must answer a read; 0 for the level's number.
    pub r: u8,
    /// How many replicas must have a write on disk before it is acknowledged; 0 for the level's number.
    pub w: u8,
    /// How many owners of the preference list are used; 0 for all N.
    pub n: u8,
}

impl Consistency {
    #[doc(hidden)]
    pub const COUNT_MAX: u8 = operation::Consistency::COUNT_MAX;

    /// The level `atomic`.
    pub const ATOMIC: Self = Self { level: Some(Level::Quorum), r: R_ATOMIC, w: 0, n: 0 };

    /// The level `each_quorum`.
    pub const EACH_QUORUM: Self = Self { level: Some(Level::Quorum), r: 0, w: W_EACH_QUORUM, n: 0 };

    pub fn is_atomic(&self) -> bool {
        self.r == R_ATOMIC
    }

    pub fn is_each_quorum(&self) -> bool {
        self.w == W_EACH_QUORUM
    }

    /// Changes the level. `atomic` remains if the new level is `quorum`; `each_quorum` does not.
    pub fn set_level(&mut self, level: Level) {
        self.change(|full| full.set_level(level));
    }

    /// Changes the level to `each_quorum`.
    pub fn set_each_quorum(&mut self) {
        self.change(operation::Consistency::set_each_quorum);
    }

    /// Changes the level to `atomic`.
    pub fn set_atomic(&mut self) {
        self.change(operation::Consistency::set_atomic);
    }

    /// Removes the options that this bucket would refuse if it is strong.
    #[must_use]
    pub fn in_bucket(self, name: &[u8], layout: &Layout) -> Self {
        operation::Consistency::from(self).in_bucket(name, layout).into()
    }

    fn change(&mut self, change: impl FnOnce(&mut operation::Consistency)) {
        let mut full = (*self).into();
        change(&mut full);
        *self = full.into();
    }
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

impl From<Operation> for operation::Operation {
    fn from(Operation { address, consistency, action }: Operation) -> Self {
        Self { address, consistency: consistency.into(), action: action.into() }
    }
}

impl From<Consistency> for operation::Consistency {
    fn from(Consistency { level, r, w, n }: Consistency) -> Self {
        Self { level, r: r.into(), w: w.into(), n, is_for_update: false }
    }
}

impl From<operation::Consistency> for Consistency {
    fn from(operation::Consistency { level, r, w, n, .. }: operation::Consistency) -> Self {
        Self { level, r: r.into(), w: w.into(), n }
    }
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

impl From<Action> for operation::Action {
    fn from(action: Action) -> Self {
        let (value, hash, basis, op_id, seen_clock, ttl_ms) = match action {
            Action::Get { without_values } => return Self::Get { without_values },
            Action::Delete { basis, op_id, seen_clock } => return Self::Delete { basis, op_id, seen_clock },
            Action::Put { value, hash, basis, op_id, seen_clock, ttl_ms } => {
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

impl From<operation::Action> for Action {
    fn from(action: operation::Action) -> Self {
        use operation::Action as Full;
        let prefix = action.idempotency_key().map(|key| [&[0, IDEMPOTENT][..], &key.0].concat()).unwrap_or_default();
        let context = |parts: &[&[u8]]| Basis::Context([&prefix[..], &parts.concat()].concat().into());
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
            Full::Increment { increment, op_id, seen_clock, ttl_ms } => {
                let (by, magnitude_max) = (increment.by.to_be_bytes(), increment.magnitude_max.to_be_bytes());
                // Older regions refuse the longer context.
                let bounds = increment.bounds.map(|(low, high)| [low.to_be_bytes(), high.to_be_bytes()].concat());
                let (resets_ttl, bounds) = ([increment.resets_ttl.into()], bounds.unwrap_or_default());
                let basis = context(&[&[0, INCREMENT], &by, &magnitude_max, &resets_ttl, &bounds]);
                Self::Put { value: Bytes::new(), hash: None, basis, op_id, seen_clock, ttl_ms }
            }
            Full::Update { changes, is_retry, op_id, seen_clock, ttl_ms, .. } => {
                let basis = context(&[&[0, if is_retry { RETRIED_UPDATE } else { UPDATE }]]);
                Self::Put { value: changes, hash: None, basis, op_id, seen_clock, ttl_ms }
            }
            Full::Touch { op_id, seen_clock, ttl_ms } => {
                Self::Put { value: Bytes::new(), hash: None, basis: context(&[&[0, TOUCH]]), op_id, seen_clock, ttl_ms }
            }
        }
    }
}
