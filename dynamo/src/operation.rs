//! Types for client operations and their results: outcomes, receipts (which nodes responded) and errors (Dynamo paper,
//! sections 4.3 and 4.5). They are the native Rust counterparts of the RPC schema's `Kv` interface, shared by the
//! coordinator and the client.

mod action;
mod consistency;
mod step;
mod transaction;

use alloc::{borrow::Cow, boxed::Box, string::String, vec::Vec};

use bytes::Bytes;

use crate::{
    ident::{KeyName, NameError, StoreKey, check_names, is_items_name, item_key, items_name},
    layout::{NodeIndex, bucket_of},
};
pub use action::{Action, Increment, SUM_BYTES_MAX, Waiter};
pub use consistency::{Consistency, ReadQuorum, WriteQuorum};
pub use step::{Answer, RecordStep, Step};
pub use transaction::{Part, PartWrite, Precondition, Transaction};

/// The record that an operation reads or writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Its key in the store, which begins with its position on the ring. Always computed from the two fields below,
    /// never taken from a peer.
    pub store_key: StoreKey,
    /// The bucket's name, already validated. For an item of a group, its stored name ([`crate::ident`]).
    pub bucket: Bytes,
    /// The application's key, already validated. For an item of a group, its stored key.
    pub key: Bytes,
}

impl Address {
    pub fn new(bucket: Bytes, key: Bytes) -> Self {
        Self { store_key: StoreKey::of(&bucket, &key), bucket, key }
    }

    /// The address of a plain key, or of an item of a group.
    pub fn named(bucket: &str, group: Option<&[u8]>, key: Bytes) -> Self {
        match group {
            Some(group) => Self::new(items_name(bucket).into(), item_key(group, &key)),
            None => Self::new(Bytes::copy_from_slice(bucket.as_bytes()), key),
        }
    }

    /// The user-facing names of the record.
    pub fn name(&self) -> KeyName<'_> {
        KeyName::of(core::str::from_utf8(&self.bucket).unwrap_or_default(), &self.key)
    }

    /// The bucket whose properties, rights and limits apply.
    pub fn bucket_name(&self) -> &[u8] {
        bucket_of(&self.bucket)
    }

    /// Whether it is an item of a group.
    pub fn is_item(&self) -> bool {
        is_items_name(&self.bucket)
    }

    /// Validates that a record may have this address.
    pub fn check(&self) -> Result<(), NameError> {
        check_names(&self.bucket, &self.key)
    }
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        let code = if error.is_too_large() { ErrorCode::TooLarge } else { ErrorCode::InvalidRequest };
        Self::new(code, alloc::format!("{error}; nothing was done"))
    }
}

/// The versions that a write replaces. `C` is the representation of a context, by default the token that clients hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Basis<C = Bytes> {
    /// All versions that the coordinator's replica holds when it mints the new version.
    Local,
    /// Nothing: the version becomes a sibling of the others.
    Beside,
    /// Exactly the versions that a read returned, identified by its context. In a strong bucket, the write fails if the
    /// key has another value.
    Context(C),
}

impl<C> Basis<C> {
    /// Converts the context to another representation.
    pub fn map_context<D>(self, convert: impl FnOnce(C) -> D) -> Basis<D> {
        match self {
            Self::Local => Basis::Local,
            Self::Beside => Basis::Beside,
            Self::Context(context) => Basis::Context(convert(context)),
        }
    }
}

/// From this value on, a put's time to live is the clock at which the value expires, as reads return it
/// ([`Sibling::expires`]). So a value can be written again without living longer, regardless of the writer's own clock.
/// As a duration this would be two million years; as a clock it is in 2004.
pub const TTL_IS_CLOCK_FROM: u64 = 1 << 56;

/// The time to live for a put that keeps the expiry which its read has returned. In a strong bucket, the put then also
/// keeps any later touch. The mark is one tick past the millisecond, so nodes before 0.4.0 just apply that expiry.
pub fn inherited_expiry(expires: u64) -> u64 {
    if expires == 0 { 0 } else { crate::hlc::clock_of(crate::hlc::wall_ms_of(expires)) + 1 }
}

/// An operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    pub address: Address,
    pub consistency: Consistency,
    pub action: Action,
}

/// A live version, as a read returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The value; empty if the request left values out.
    pub value: Bytes,
    /// The length of the value, even if it was left out.
    pub value_bytes: u32,
    /// Hybrid logical clock of the write: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16.
    pub clock: u64,
    /// XXH3-128 of the value.
    pub hash: u128,
    /// The clock at which the value expires; 0 for never.
    pub expires: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub outcome: Outcome,
    pub receipt: Receipt,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// There are live versions.
    Found {
        /// At least one; several if writes were concurrent.
        siblings: Vec<Sibling>,
        /// Context token over all versions read, tombstones included.
        context: Bytes,
    },
    /// There is no live version.
    NotFound {
        /// Context token over the tombstones that were read.
        context: Bytes,
    },
    /// The write is durable at as many replicas as its consistency requires.
    Stored {
        /// Context token, only if the new version has no siblings.
        context: Option<Bytes>,
        /// How many live versions the key has after the write.
        siblings: u16,
        clock: u64,
    },
    Failed(Failure),
}

/// The nodes that took part in an operation, and how many were needed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The nodes whose answers counted towards the quorum.
    pub answered: Vec<NodeIndex>,
    /// The epoch of the layout that the coordinator used.
    pub epoch: u64,
    pub need: u8,
    /// For a write: how many nodes had committed it to disk when it was acknowledged.
    pub durable: u8,
    /// How many of `answered` were fallbacks.
    pub stand_ins: u8,
    /// For a read: whether owners that were behind are being repaired.
    pub repaired: bool,
    /// How many owners the key has, whether or not they were asked.
    pub replicas: u8,
}

/// Why an operation failed; the schema's `ErrorCode` documents what each means to a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ErrorCode {
    /// A bug, or an unexpected condition.
    Internal,
    /// The request is invalid and must not be retried unchanged.
    InvalidRequest,
    /// A key, value, object or batch exceeds its limit.
    TooLarge,
    /// The key holds as many concurrent versions as are allowed.
    TooManySiblings,
    Unavailable,
    QuorumTimeout,
    /// Refused before anything was done.
    Overloaded,
    Unsupported,
    Unauthenticated,
    Forbidden,
    /// Replicas have a record that fails verification.
    Corrupt,
    /// The request was sent under an old view of the partition.
    StaleView,
    /// The disk is full: reads still work, writes are refused.
    StorageFull,
    /// The node is draining.
    ShuttingDown,
    /// The peer belongs to another cluster.
    WrongCluster,
    /// The value is not the one that a conditional write was to replace.
    Conflict,
}

/// An error, with the same fields in the schema and in every client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub code: ErrorCode,
    /// A human-readable description of the error and its remedy. The text may change between versions.
    pub message: Cow<'static, str>,
    /// Whether the same request, with the same operation id, may succeed later or at another node.
    pub retryable: bool,
    /// Whether a write may have been stored somewhere.
    pub maybe_applied: bool,
    /// How long to wait at least before the next attempt.
    pub retry_after_ms: u32,
    /// How many replicas were needed, if a quorum was not reached.
    pub need: u8,
    /// How many replicas answered successfully.
    pub got: u8,
    /// The key's owners, if the client can use them.
    pub owners: Vec<NodeIndex>,
    /// In a strong bucket: the write needs another stamp.
    pub stale_stamp: Option<Box<StaleStamp>>,
}

/// The information that a client needs to choose a stamp that the key accepts ([`crate::ident::OpId::stamped`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StaleStamp {
    /// The proposer's time, as a clock.
    pub now: u64,
    /// A stamp above all that the key has seen. It is ahead of `now` after a node's clock was.
    pub least: u64,
}

impl Failure {
    /// A failure that applied nothing, retryable if its code is.
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            message: message.into(),
            retryable: code.is_retryable(),
            maybe_applied: false,
            retry_after_ms: 0,
            need: 0,
            got: 0,
            owners: Vec::new(),
            stale_stamp: None,
        }
    }

    /// Adapts the failure for a write of which another attempt may be stored: sets `maybe_applied`, and removes the
    /// message's claim that nothing was written.
    #[must_use]
    pub fn after_another(self) -> Self {
        if self.maybe_applied {
            return self;
        }
        Self { maybe_applied: true, message: Cow::Owned(describe_uncertainty(&self.message)), ..self }
    }
}

impl ErrorCode {
    /// Whether a retry may succeed, later or at another node.
    pub fn is_retryable(self) -> bool {
        match self {
            Self::Unavailable
            | Self::QuorumTimeout
            | Self::Overloaded
            | Self::StaleView
            | Self::StorageFull
            | Self::ShuttingDown
            | Self::Corrupt => true,
            Self::Internal
            | Self::InvalidRequest
            | Self::TooLarge
            | Self::TooManySiblings
            | Self::Unsupported
            | Self::Unauthenticated
            | Self::Forbidden
            | Self::WrongCluster
            | Self::Conflict => false,
        }
    }
}

/// The phrase by which messages say that a write is in doubt.
pub const IN_DOUBT: &str = "the write may have been stored and may still appear";

/// The phrases by which messages say that an attempt changed nothing.
const DENIALS: [&str; 5] =
    ["nothing was written", "nothing was done here", "nothing was done", "nothing was sent", "nothing was stored"];

/// Rewrites a message about one attempt at a write, of which another attempt may be stored: what a node says is true of
/// its own attempt alone.
pub fn describe_uncertainty(message: &str) -> String {
    let limited = |text: String, denial: &&str| {
        text.replace(
            *denial,
            "this attempt stored nothing, but another attempt may have been stored and may still appear",
        )
    };
    DENIALS.iter().fold(String::from(message), limited)
}

/// The checksum that is sent and stored with a value: XXH3-128 of its bytes.
pub fn value_hash(value: &[u8]) -> u128 {
    xxhash_rust::xxh3::xxh3_128(value)
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode, Failure};

    #[test]
    fn a_failure_after_another_attempt_denies_nothing() {
        for denial in ["nothing was written", "nothing was done here", "nothing was done"] {
            let failure = Failure::new(ErrorCode::Unavailable, alloc::format!("too few nodes; {denial}, try again"));
            let doubtful = failure.after_another();
            assert!(doubtful.maybe_applied && !doubtful.message.contains("nothing was"), "{}", doubtful.message);
            assert_eq!(
                doubtful.message,
                "too few nodes; this attempt stored nothing, but another attempt may have been stored and may still appear, try again"
            );
            assert_eq!(doubtful.clone().after_another(), doubtful);
        }
    }
}
