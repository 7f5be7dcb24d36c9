//! Transactions on strong keys: two-phase commit in which every step is an ordinary decision of a register
//! (`docs/design/transactions.md`).
//!
//! This module has the values that the reserved bucket stores: each transaction's *record*, and the list of running
//! [`backups`]. The requests are in [`crate::operation`], what a key stores meanwhile is in
//! [`crate::version::pending`], and the proposer applies the rules. `control::transactions` sends the steps in order.

pub mod backups;

use alloc::vec::Vec;

use bytes::Bytes;

use self::backups::Exclusions;
use crate::codec::{structure, variants};

/// The most keys in one transaction.
pub const KEYS_MAX: usize = 100;

/// The most bytes of names, values and contexts in one transaction.
pub const BYTES_MAX: usize = 4 << 20;

/// Whoever waits for an attempt may abort it at this age. Distant nodes allow for their round trips in addition.
pub const PATIENCE_MS: u64 = 500;

/// A transaction that has been trying for longer gets as long again for its attempt, up to this. Otherwise waiters could
/// abort every attempt on slow nodes.
pub const PATIENCE_MAX_MS: u64 = 4_000;

/// An attempt of this age is aborted even if nothing waits for it.
pub const ABANDONED_MS: u64 = 10_000;

/// How long a finished record is kept, so that a repeated commit learns its outcome: with an idempotency key, and
/// otherwise for the client's own retries.
pub const KEPT_WITH_KEY_MS: u64 = 86_400_000;
pub const KEPT_MS: u64 = 60_000;

/// The key of a transaction's record: the hash of its user and idempotency key, or random.
pub type RecordKey = [u8; 16];

/// One attempt to commit a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttemptId {
    pub record: RecordKey,
    /// Chosen by the round that begins the attempt, so that a duplicated request can't begin the same one twice.
    pub number: u64,
}

/// The value of a transaction's record, which describes its latest attempt. Every other attempt is aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub number: u64,
    pub began_ms: u64,
    pub terms: Terms,
    pub state: State,
}

/// What a coordinator states when it begins an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// A random number by which the coordinator recognizes the attempt as its own.
    pub nonce: u64,
    /// Of the transaction's actions. It reveals a reused idempotency key.
    pub hash: u128,
    pub has_idempotency_key: bool,
    /// Whether every region must store a step before the next begins.
    pub is_each_quorum: bool,
    /// The stored bucket names and keys that may have intents; empty once the attempt is finished.
    pub keys: Vec<(Bytes, Bytes)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Pending,
    Committed(Commit),
    /// The condition of the action with this index was false. It is as final as a commit, or a delayed request could
    /// place an order after the application has reported it as sold out.
    Failed(u8),
    /// Another attempt may replace this one.
    Aborted,
}

/// What the keys of a committed attempt need in order to resolve its intents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The token of each key's intent, in the order of the keys. A duplicated prepare that arrives after the intent was
    /// resolved gets another token, and so is not applied again.
    pub tokens: Vec<u64>,
    pub exclusions: Exclusions,
}

structure!(AttemptId { record, number });
structure!(Status { number, began_ms, terms, state });
structure!(Terms { nonce, hash, has_idempotency_key, is_each_quorum, keys });
variants!(State { 0 Pending, 1 Committed(commit), 2 Failed(index), 3 Aborted });
structure!(Commit { tokens, exclusions });

impl Status {
    /// Whether all its intents are known to be resolved.
    pub fn is_finished(&self) -> bool {
        self.terms.keys.is_empty()
    }
}
