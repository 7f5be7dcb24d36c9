//! The actions that a client operation can perform on its key, such as get, put, delete and increment, and their
//! arguments.

use alloc::{string::String, sync::Arc};
use core::slice;

use bytes::Bytes;

use super::{Basis, ErrorCode, Failure, Part, Step, Transaction};
use crate::ident::{OpId, idempotency::IdempotencyKey};

/// The maximum length of an increment's result as text. An increment is answered like a read, but is not safe to
/// repeat. A node therefore never replaces a reply whose values are this short with a request to try again.
pub const SUM_BYTES_MAX: usize = "-9223372036854775808".len();

/// Fields that several variants have:
/// * `op_id` identifies a write across retries, and `seen_clock` is the highest clock that its caller has seen.
/// * `hash` is XXH3-128 of the value; `None` lets the node compute it.
/// * `ttl_ms` is 0 for no expiry, a duration, or a clock ([`super::TTL_IS_CLOCK_FROM`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Read the live versions.
    Get { without_values: bool },
    /// Write a value.
    Put { value: Bytes, hash: Option<u128>, basis: Basis, op_id: OpId, seen_clock: u64, ttl_ms: u64 },
    /// In a strong bucket: write a value if the key has none, and no other waiter is ahead of this one.
    PutIfAbsent { value: Bytes, hash: Option<u128>, waiter: Option<Waiter>, op_id: OpId, seen_clock: u64, ttl_ms: u64 },
    /// Write a tombstone. With [`Basis::Local`] the coordinator reads first; [`Basis::Beside`] is refused.
    Delete { basis: Basis, op_id: OpId, seen_clock: u64 },
    /// In a strong bucket: add to a number. It is answered like a read of the sum.
    Increment { increment: Increment, op_id: OpId, seen_clock: u64, ttl_ms: u64 },
    /// Apply an encoded [`crate::crdt::update::Update`]. `is_retry` if an earlier attempt may have been applied.
    Update {
        changes: Bytes,
        is_retry: bool,
        idempotency_key: Option<IdempotencyKey>,
        op_id: OpId,
        seen_clock: u64,
        ttl_ms: u64,
    },
    /// Extend the expiry of the key's values. It is answered like a read without values.
    Touch { op_id: OpId, seen_clock: u64, ttl_ms: u64 },
    /// Commit a transaction. The operation's address is that of its record. It is answered like a write.
    Commit { transaction: Arc<Transaction>, op_id: OpId },
    /// Between nodes: one step of a transaction.
    Step { step: Arc<Step>, op_id: OpId },
}

/// A client that waits for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// A random ID, the same in all of the waiter's attempts.
    pub id: u64,
    pub waited_ms: u32,
    /// The time remaining until the waiter times out.
    pub patience_ms: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Increment {
    pub by: i64,
    /// The maximum absolute value of the sum, beyond which the increment is rejected; 0 for no limit.
    pub magnitude_max: u64,
    /// Whether the action's TTL replaces that of an existing number. Otherwise it applies only to a new number.
    pub resets_ttl: bool,
    /// The lowest and highest allowed sum. A sum outside this range is a conflict.
    pub bounds: Option<(i64, i64)>,
    pub idempotency_key: Option<IdempotencyKey>,
}

impl Action {
    pub fn touch(ttl_ms: u64) -> Self {
        Self::Touch { op_id: OpId::NONE, seen_clock: 0, ttl_ms }
    }

    pub fn update(changes: Bytes, ttl_ms: u64) -> Self {
        Self::Update { changes, is_retry: false, idempotency_key: None, op_id: OpId::NONE, seen_clock: 0, ttl_ms }
    }

    #[inline]
    pub fn is_write(&self) -> bool {
        self.op_id().is_some()
    }

    pub fn is_update(&self) -> bool {
        matches!(self, Self::Update { .. })
    }

    /// Whether it is a write that depends on the key's value without naming a version.
    pub fn is_conditional(&self) -> bool {
        match self {
            Self::Get { .. } | Self::Put { .. } | Self::Delete { .. } => false,
            Self::PutIfAbsent { .. } | Self::Increment { .. } | Self::Update { .. } | Self::Touch { .. } => true,
            // The record of a transaction makes its conflict final.
            Self::Commit { .. } | Self::Step { .. } => false,
        }
    }

    /// The value or the changes that the action carries.
    #[inline]
    pub fn payload(&self) -> &[u8] {
        match self {
            Self::Put { value, .. } | Self::PutIfAbsent { value, .. } | Self::Update { changes: value, .. } => value,
            Self::Get { .. } | Self::Delete { .. } | Self::Increment { .. } | Self::Touch { .. } => &[],
            Self::Commit { .. } | Self::Step { .. } => &[],
        }
    }

    /// The size of its [payload](Self::payload), or of its transaction or step.
    #[inline]
    pub fn payload_bytes(&self) -> usize {
        match self {
            Self::Commit { transaction, .. } => transaction.bytes(),
            Self::Step { step, .. } => step.bytes(),
            single => single.payload().len(),
        }
    }

    /// The parts that a commit or a prepare step asks for, to which rights, limits and quotas apply. Empty for other
    /// actions.
    #[inline]
    pub fn parts(&self) -> &[Part] {
        match self {
            Self::Commit { transaction, .. } => &transaction.parts,
            Self::Step { step, .. } if let Step::Prepare { part, .. } = &**step => slice::from_ref(part),
            _ => &[],
        }
    }

    /// Whether it is a commit with an idempotency key. Quotas and indexes refuse only its prepares, so that a repeat
    /// learns the first outcome even if the transaction would no longer fit.
    #[inline]
    pub fn is_repeatable_commit(&self) -> bool {
        matches!(self, Self::Commit { transaction, .. } if transaction.has_idempotency_key)
    }

    /// Whether it is a commit, or a step of a transaction.
    #[inline]
    pub fn is_transactional(&self) -> bool {
        matches!(self, Self::Commit { .. } | Self::Step { .. })
    }

    /// `None` for a read.
    #[inline]
    pub fn op_id(&self) -> Option<OpId> {
        match self {
            Self::Get { .. } => None,
            Self::Put { op_id, .. }
            | Self::PutIfAbsent { op_id, .. }
            | Self::Delete { op_id, .. }
            | Self::Increment { op_id, .. }
            | Self::Update { op_id, .. }
            | Self::Touch { op_id, .. }
            | Self::Commit { op_id, .. }
            | Self::Step { op_id, .. } => Some(*op_id),
        }
    }

    /// Does nothing to a read.
    #[inline]
    pub fn set_op_id(&mut self, id: OpId) {
        if let Self::Commit { op_id, .. } | Self::Step { op_id, .. } = self {
            *op_id = id;
        } else if let Some((op_id, _)) = self.id_and_clock_mut() {
            *op_id = id;
        }
    }

    pub fn idempotency_key(&self) -> Option<IdempotencyKey> {
        match self {
            Self::Increment { increment, .. } => increment.idempotency_key,
            Self::Update { idempotency_key, .. } => *idempotency_key,
            Self::Get { .. }
            | Self::Put { .. }
            | Self::PutIfAbsent { .. }
            | Self::Delete { .. }
            | Self::Touch { .. }
            | Self::Commit { .. }
            | Self::Step { .. } => None,
        }
    }

    /// Does nothing unless it is an increment or an update.
    pub fn set_idempotency_key(&mut self, key: IdempotencyKey) {
        if let Self::Increment { increment: Increment { idempotency_key, .. }, .. }
        | Self::Update { idempotency_key, .. } = self
        {
            *idempotency_key = Some(key);
        }
    }

    pub(crate) fn id_and_clock_mut(&mut self) -> Option<(&mut OpId, &mut u64)> {
        match self {
            Self::Get { .. } | Self::Commit { .. } | Self::Step { .. } => None,
            Self::Put { op_id, seen_clock, .. }
            | Self::PutIfAbsent { op_id, seen_clock, .. }
            | Self::Delete { op_id, seen_clock, .. }
            | Self::Increment { op_id, seen_clock, .. }
            | Self::Update { op_id, seen_clock, .. }
            | Self::Touch { op_id, seen_clock, .. } => Some((op_id, seen_clock)),
        }
    }
}

impl Increment {
    /// The sum after adding to a value, which is a number as text; no value counts as 0.
    pub fn apply(&self, value: Option<&[u8]>) -> Result<i64, Failure> {
        let refuse = |message: String| Failure::new(ErrorCode::InvalidRequest, message);
        let number = Self::number(value)?;
        let Self { by, magnitude_max, bounds, .. } = *self;
        if bounds.is_some_and(|(minimum, maximum)| !(minimum..=maximum).contains(&number.saturating_add(by))) {
            return Err(self.out_of_bounds());
        }
        match number.checked_add(by) {
            None => Err(refuse(alloc::format!("adding {by} to {number} overflows 64 bits; nothing was written"))),
            Some(sum) if magnitude_max > 0 && sum.unsigned_abs() > magnitude_max => Err(refuse(alloc::format!(
                "the sum {sum} is outside ±{magnitude_max}, the range that the client can represent exactly; \
                 nothing was written"
            ))),
            Some(sum) => Ok(sum),
        }
    }

    pub(crate) fn number(value: Option<&[u8]>) -> Result<i64, Failure> {
        // A file or a shell may have added a line end.
        let parse = |value| core::str::from_utf8(value).ok()?.trim().parse::<i64>().ok();
        let message = "the key's value is not a 64-bit integer; nothing was written. Put an integer first";
        value.map_or(Some(0), parse).ok_or_else(|| Failure::new(ErrorCode::InvalidRequest, message))
    }

    /// The ID by which a repeat is recognized, if it has an idempotency key.
    pub(crate) fn idempotent_id(&self) -> Option<OpId> {
        let (minimum, maximum) = self.bounds.unwrap_or((i64::MIN, i64::MAX));
        Some(self.idempotency_key?.op_id([self.by, minimum, maximum].map(i64::to_le_bytes).as_flattened()))
    }

    pub(crate) fn out_of_bounds(&self) -> Failure {
        let limit = match self.bounds.unwrap_or((i64::MIN, i64::MAX)) {
            (minimum, i64::MAX) => alloc::format!("below the minimum of {minimum}"),
            (i64::MIN, maximum) => alloc::format!("above the maximum of {maximum}"),
            (minimum, maximum) => alloc::format!("outside the range from {minimum} to {maximum}"),
        };
        let message = alloc::format!("adding {} would leave the number {limit}; nothing was written", self.by);
        Failure::new(ErrorCode::Conflict, message)
    }
}

#[cfg(test)]
mod tests {
    use super::Increment;

    #[test]
    fn numbers_are_added_and_everything_else_is_refused() {
        let add = |by, magnitude_max| Increment { by, magnitude_max, ..Increment::default() };
        let of = |value: &str, by| add(by, 0).apply(Some(value.as_bytes())).ok();
        assert_eq!(add(-3, 0).apply(None), Ok(-3));
        assert_eq!((of("41", 1), of(" -7\r\n", 2), of("+5", 0)), (Some(42), Some(-5), Some(5)));
        assert_eq!((of("", 1), of("1.5", 1), of("ten", 1)), (None, None, None));
        assert_eq!((of("9223372036854775807", 1), of("9223372036854775808", 1)), (None, None));
        assert!(add(1, 0).apply(Some(b"\xff1")).is_err());
        assert_eq!([10, -10, 11, -11].map(|by| add(by, 10).apply(None).ok()), [Some(10), Some(-10), None, None]);
    }
}
