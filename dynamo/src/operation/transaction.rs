//! A transaction as a client requests it: actions on distinct strong keys, of which all take effect or none.

use alloc::{format, vec::Vec};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{Action, Address, Basis, Consistency, ErrorCode, Failure, Increment, Operation};
use crate::{
    codec::{Codec, converted, structure, variants},
    ident::{OpId, RECORDS_BUCKET},
    layout::Layout,
    transaction::{BYTES_MAX, KEYS_MAX, RecordKey},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    pub parts: Vec<Part>,
    /// Whether the key of its record is the hash of an application's idempotency key. Otherwise it is random.
    pub has_idempotency_key: bool,
}

/// A transaction's action on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub address: Address,
    pub precondition: Precondition,
    pub write: PartWrite,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Precondition {
    None,
    /// The key has no value.
    Absent,
    /// The key has the version that a read returned with this context, and that version has not expired.
    Context(Bytes),
}

/// `ttl_ms` is as in [`Action`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartWrite {
    /// The part only checks its precondition.
    Nothing,
    Put {
        value: Bytes,
        ttl_ms: u64,
    },
    Delete,
    /// Its bounds are inclusive, and are a condition too. The TTL applies only to a new number.
    Increment {
        by: i64,
        minimum: i64,
        maximum: i64,
        ttl_ms: u64,
    },
}

converted!(Address as (Bytes, Bytes), |it| (it.bucket.clone(), it.key.clone()), |it| Some(Self::new(it.0, it.1)));
structure!(Transaction { parts, has_idempotency_key });
structure!(Part { address, precondition, write });
variants!(Precondition { 0 None, 1 Absent, 2 Context(context) });
variants!(PartWrite { 0 Nothing, 1 Put { value, ttl_ms }, 2 Delete, 3 Increment { by, minimum, maximum, ttl_ms } });

impl Transaction {
    /// The operation that commits it. It still needs a stamped ID, like every write of a strong key.
    pub fn into_operation(self, record: RecordKey, consistency: Consistency) -> Operation {
        let action = Action::Commit { transaction: self.into(), op_id: OpId::NONE };
        Operation { address: Address::reserved(&record), consistency, action }
    }

    /// The size that counts toward [`BYTES_MAX`].
    pub fn bytes(&self) -> usize {
        self.parts.iter().map(Part::bytes).sum()
    }

    pub fn hash(&self) -> u128 {
        xxh3_128(&self.parts.encode())
    }

    /// Refuses a transaction that no cluster would accept.
    pub fn check(&self) -> Result<(), Failure> {
        let (count, bytes) = (self.parts.len(), self.bytes());
        if count == 0 {
            return Err(invalid("a transaction needs at least one action; nothing was done".into()));
        }
        if count > KEYS_MAX || bytes > BYTES_MAX {
            let message = format!(
                "the transaction has {count} keys and {bytes} bytes, but at most {KEYS_MAX} keys and {BYTES_MAX} bytes \
                 are allowed; nothing was done"
            );
            return Err(Failure::new(ErrorCode::TooLarge, message));
        }
        for (index, part) in self.parts.iter().enumerate() {
            part.check()?;
            let is_same = |earlier: &Part| earlier.address.store_key == part.address.store_key;
            if let Some(earlier) = self.parts[..index].iter().position(is_same) {
                return Err(invalid(format!(
                    "actions {earlier} and {index} are on the same key; nothing was done. Combine them into one"
                )));
            }
        }
        Ok(())
    }

    /// Refuses a transaction with a key outside the strong buckets of this layout.
    pub fn check_buckets(&self, layout: &Layout) -> Result<(), Failure> {
        match self.parts.iter().map(|part| part.address.name().bucket).find(|bucket| !layout.is_strong(bucket)) {
            Some(bucket) => Err(invalid(format!(
                "transactions need strong buckets, and {bucket} is not one; nothing was done. Create the bucket with \
                 the conflict rule strong"
            ))),
            None => Ok(()),
        }
    }

    /// The error for the false condition of the part at `index`, which [`Failure::failed_part`] returns.
    pub fn conflict(&self, index: u8) -> Failure {
        let cause = match self.parts.get(usize::from(index)).map(|part| (&part.precondition, part.increment())) {
            Some((_, Some(increment))) => increment.out_of_bounds().message,
            Some((Precondition::Absent, None)) => "the key already has a value; nothing was written".into(),
            Some(_) | None => "the key has changed or expired since it was read; nothing was written".into(),
        };
        Failure { need: self.parts.len() as u8, got: index, ..Failure::new(ErrorCode::Conflict, cause) }
    }
}

impl Part {
    pub fn bytes(&self) -> usize {
        let context = if let Precondition::Context(context) = &self.precondition { context.len() } else { 0 };
        let value = if let PartWrite::Put { value, .. } = &self.write { value.len() } else { 0 };
        self.address.bucket.len() + self.address.key.len() + context + value
    }

    /// An operation on the same key to which the same rights, limits and quotas apply. It lacks the precondition.
    pub fn as_operation(&self) -> Operation {
        let (basis, op_id, seen_clock) = (Basis::Local, OpId::NONE, 0);
        let action = match self.write {
            PartWrite::Nothing => Action::Get { without_values: true },
            PartWrite::Put { ref value, ttl_ms } => {
                Action::Put { value: value.clone(), hash: None, basis, op_id, seen_clock, ttl_ms }
            }
            PartWrite::Delete => Action::Delete { basis, op_id, seen_clock },
            PartWrite::Increment { ttl_ms, .. } => {
                Action::Increment { increment: self.increment().unwrap_or_default(), op_id, seen_clock, ttl_ms }
            }
        };
        Operation { address: self.address.clone(), consistency: Consistency::default(), action }
    }

    pub(crate) fn increment(&self) -> Option<Increment> {
        let PartWrite::Increment { by, minimum, maximum, .. } = self.write else { return None };
        let bounds = Some((minimum, maximum)).filter(|bounds| *bounds != (i64::MIN, i64::MAX));
        Some(Increment { by, bounds, ..Increment::default() })
    }

    fn check(&self) -> Result<(), Failure> {
        self.address.check()?;
        let problem = match (&self.precondition, &self.write) {
            _ if self.address.is_reserved() => "the bucket is reserved",
            (Precondition::None, PartWrite::Nothing) => "a check needs a condition",
            (Precondition::Absent | Precondition::Context(_), PartWrite::Increment { .. }) => {
                "an increment can have no condition but its bounds"
            }
            (_, PartWrite::Increment { minimum, maximum, .. }) if minimum > maximum => {
                "an increment's minimum is above its maximum"
            }
            _ => return Ok(()),
        };
        Err(invalid(format!("{problem}; nothing was done")))
    }
}

impl Operation {
    /// The address that reports and traces show. For a commit, it is that of the first part.
    pub fn shown_address(&self) -> &Address {
        self.action.parts().first().map_or(&self.address, |part| &part.address)
    }
}

impl Address {
    /// An address in the bucket that holds the records of transactions.
    pub fn reserved(key: &[u8]) -> Self {
        Self::new(Bytes::from_static(RECORDS_BUCKET.as_bytes()), Bytes::copy_from_slice(key))
    }

    pub fn is_reserved(&self) -> bool {
        self.bucket == RECORDS_BUCKET
    }
}

impl Failure {
    /// For the conflict of a commit: the index of the part whose condition was false.
    pub fn failed_part(&self) -> Option<usize> {
        (self.code == ErrorCode::Conflict && self.got < self.need).then_some(self.got.into())
    }
}

fn invalid(message: alloc::string::String) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}
