//! Writes that depend on the key's value without naming a version: put-if-absent and increment in strong buckets, updates of
//! counters, sets and maps, and touch.
//!
//! They travel as a put whose context begins with zero, as no token does. [`Action`] has no variants for them, because
//! applications match on it. On the wire they have fields of their own.

use alloc::vec::Vec;

use bytes::{Buf, Bytes};

use crate::{
    operation::{Action, Basis, ErrorCode, Failure},
    token,
};

/// The longest sum as text. An increment is answered like a read, but can't be repeated like one: a node never replaces a reply
/// with so few bytes of values by a request to try again.
pub const SUM_BYTES_MAX: usize = "-9223372036854775808".len();

const IN_TURN: [u8; 2] = [0, 1];
const INCREMENT: [u8; 2] = [0, 2];
const UPDATE: [u8; 2] = [0, 3];
const RETRIED_UPDATE: [u8; 2] = [0, 4];
const TOUCH: [u8; 2] = [0, 5];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has no value; with a waiter, also no other waiter is ahead of it.
    Absent(Option<Waiter>),
    /// The key has no value or a number, to which this is added. The put's own value is ignored.
    Increment(Increment),
    /// The key has no value, or a counter, set or map. The put's value is an encoded [`crate::crdt::update::Update`].
    Update {
        /// Whether an earlier attempt may have been applied.
        is_retry: bool,
    },
    /// The key's values get the put's expiry, where that is later than theirs. It is answered like a read without values.
    Touch,
}

/// A client that waits for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// Random, and the same in all its attempts.
    pub id: u64,
    pub waited_ms: u32,
    /// How much longer it will wait.
    pub patience_ms: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Increment {
    pub by: i64,
    /// A sum further from zero is refused; 0 for no limit.
    pub magnitude_max: u64,
    /// Whether the put's time to live replaces that of an existing number. Otherwise it applies only to a new one.
    pub resets_ttl: bool,
}

impl Condition {
    pub fn of(action: &Action) -> Option<Self> {
        match action {
            Action::Put { basis: Basis::Context(context), .. } => Self::parse(context),
            Action::Put { .. } | Action::Get { .. } | Action::Delete { .. } => None,
        }
    }

    pub fn parse(context: &[u8]) -> Option<Self> {
        if context == token::ABSENT {
            return Some(Self::Absent(None));
        }
        let (kind, mut rest) = context.split_first_chunk()?;
        match (*kind, rest.len()) {
            (IN_TURN, 16) => {
                let waiter = Waiter { id: rest.get_u64(), waited_ms: rest.get_u32(), patience_ms: rest.get_u32() };
                Some(Self::Absent(Some(waiter)))
            }
            (INCREMENT, 17) => {
                let (by, magnitude_max) = (rest.get_i64(), rest.get_u64());
                Some(Self::Increment(Increment { by, magnitude_max, resets_ttl: rest.get_u8() != 0 }))
            }
            (UPDATE, 0) => Some(Self::Update { is_retry: false }),
            (RETRIED_UPDATE, 0) => Some(Self::Update { is_retry: true }),
            (TOUCH, 0) => Some(Self::Touch),
            _ => None,
        }
    }

    /// Refuses a caller's context that would select another operation. No read returns one.
    pub fn check_context(context: &[u8]) -> Result<(), Failure> {
        if matches!(Self::parse(context), None | Some(Self::Absent(None))) {
            return Ok(());
        }
        let message = "invalid context; nothing was done. Send the context returned by a read of this key";
        Err(Failure::new(ErrorCode::InvalidRequest, message))
    }

    /// Whether an action updates a counter, set or map.
    pub fn is_update(action: &Action) -> bool {
        matches!(Self::of(action), Some(Self::Update { .. }))
    }

    /// The context of a put with this condition.
    pub fn context(&self) -> Bytes {
        let bytes: Vec<u8> = match *self {
            Self::Absent(None) => return Bytes::from_static(&token::ABSENT),
            Self::Update { is_retry: false } => return Bytes::from_static(&UPDATE),
            Self::Update { is_retry: true } => return Bytes::from_static(&RETRIED_UPDATE),
            Self::Touch => return Bytes::from_static(&TOUCH),
            Self::Absent(Some(Waiter { id, waited_ms, patience_ms })) => {
                [&IN_TURN[..], &id.to_be_bytes(), &waited_ms.to_be_bytes(), &patience_ms.to_be_bytes()].concat()
            }
            Self::Increment(Increment { by, magnitude_max, resets_ttl }) => {
                [&INCREMENT[..], &by.to_be_bytes(), &magnitude_max.to_be_bytes(), &[u8::from(resets_ttl)]].concat()
            }
        };
        Bytes::from(bytes)
    }
}

impl Increment {
    /// The sum after adding to a value, which is a number as text; no value counts as 0.
    pub fn apply(&self, value: Option<&[u8]>) -> Result<i64, Failure> {
        let refuse = |message| Failure::with_message(ErrorCode::InvalidRequest, message);
        // A file or a shell may have added a line end.
        let parse = |value| core::str::from_utf8(value).ok()?.trim().parse::<i64>().ok();
        let number = value.map_or(Some(0), parse).ok_or_else(|| {
            let message = "the key's value is not a 64-bit integer; nothing was written. Put an integer first";
            refuse(message.into())
        })?;
        let Self { by, magnitude_max, .. } = *self;
        match number.checked_add(by) {
            None => Err(refuse(alloc::format!("adding {by} to {number} overflows 64 bits; nothing was written"))),
            Some(sum) if magnitude_max > 0 && sum.unsigned_abs() > magnitude_max => Err(refuse(alloc::format!(
                "the sum {sum} is outside ±{magnitude_max}, the range that the client can represent exactly; \
                 nothing was written"
            ))),
            Some(sum) => Ok(sum),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Condition, Increment, Waiter};

    #[test]
    fn conditions_are_read_back_from_their_contexts_and_from_nothing_else() {
        let waiter = Waiter { id: u64::MAX, waited_ms: 7, patience_ms: 9 };
        let increment = Increment { by: -3, magnitude_max: 1 << 53, resets_ttl: true };
        for condition in [
            Condition::Absent(None),
            Condition::Absent(Some(waiter)),
            Condition::Increment(increment),
            Condition::Update { is_retry: false },
            Condition::Update { is_retry: true },
            Condition::Touch,
        ] {
            let context = condition.context();
            assert_eq!(Condition::parse(&context), Some(condition));
            assert_eq!(Condition::parse(&[&context[..], &[0]].concat()), None);
        }
        assert_eq!((Condition::parse(&[]), Condition::parse(&[1; 18])), (None, None));
    }

    #[test]
    fn numbers_are_added_and_everything_else_is_refused() {
        let add = |by, magnitude_max| Increment { by, magnitude_max, resets_ttl: false };
        let of = |value: &str, by| add(by, 0).apply(Some(value.as_bytes())).ok();
        assert_eq!(add(-3, 0).apply(None), Ok(-3));
        assert_eq!((of("41", 1), of(" -7\r\n", 2), of("+5", 0)), (Some(42), Some(-5), Some(5)));
        assert_eq!((of("", 1), of("1.5", 1), of("ten", 1)), (None, None, None));
        assert_eq!((of("9223372036854775807", 1), of("9223372036854775808", 1)), (None, None));
        assert!(add(1, 0).apply(Some(b"\xff1")).is_err());
        assert_eq!([10, -10, 11, -11].map(|by| add(by, 10).apply(None).ok()), [Some(10), Some(-10), None, None]);
    }
}
