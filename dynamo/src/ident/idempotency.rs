//! Idempotency keys, with which an application can repeat an increment or an update and have it count once
//! (`docs/design/data-types.md`, "Idempotency keys").
//!
//! Every node derives the same operation ID from a key and its request. The stored key that the request changes
//! remembers that ID: a counter, set or map in its notes ([`crate::crdt::retention`]), and a register in its table of
//! applied writes ([`crate::version::applied`]). Both follow the bounds that are defined here.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use super::{OpId, STAMP_MIN};

/// No idempotency key is forgotten sooner: fifteen times a client's default timeout.
pub const WINDOW_MS: u64 = 30_000;

/// The number of latest idempotency keys that are remembered at any age. Every write replicates about 32 bytes for each.
pub const KEPT_MIN: usize = 256;

/// The most idempotency keys within one window, which take about 128 KiB. A further one is refused.
pub const KEPT_MAX: usize = 4_096;

/// Why a new idempotency key is refused as `overloaded`.
pub const FULL: &str = "the key has had too many idempotency keys in the last 30 seconds to remember another; nothing \
                        was done. Retry later, or spread the changes over more keys";

/// Why a request is refused as `invalid_request`.
pub const REUSED: &str =
    "the idempotency key was already used for a different request; nothing was done. Use a new one for each change";

/// The lowest sequence of a derived ID. They lie above every counter of a client, and below every stamp.
const SEQUENCE_MIN: u64 = STAMP_MIN / 2;

/// The hash of an application's idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey(pub [u8; 16]);

impl IdempotencyKey {
    /// `None` for an empty key, which is usually a mistake that would make all requests the same.
    pub fn new(key: &[u8]) -> Option<Self> {
        (!key.is_empty()).then(|| Self(xxh3_128(key).to_be_bytes()))
    }

    /// The key as nodes use it, so that no user can suppress the requests of another.
    #[must_use]
    pub fn of_user(self, user: &str) -> Self {
        Self(xxh3_128(&[&self.0, user.as_bytes()].concat()).to_be_bytes())
    }

    /// The ID of a request with this key. Its sequence depends only on the key, which reveals a reuse.
    pub fn op_id(self, request: &[u8]) -> OpId {
        let key = xxh3_64(&self.0);
        OpId { client: xxh3_64_with_seed(request, key), sequence: SEQUENCE_MIN + key % SEQUENCE_MIN }
    }
}

impl OpId {
    /// Whether it comes from [`IdempotencyKey::op_id`].
    pub fn is_idempotent(&self) -> bool {
        (SEQUENCE_MIN..STAMP_MIN).contains(&self.sequence)
    }

    /// Whether it has the idempotency key of `other`, but a different request.
    pub fn reuses_key_of(&self, other: Self) -> bool {
        self.is_idempotent() && self.sequence == other.sequence && self.client != other.client
    }
}
