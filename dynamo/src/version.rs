//! The versions of one key, as a dotted version vector set (Dynamo paper, section 4.4). Every write has a globally
//! unique ID, its *dot*. The key's *context* is a version vector of all dots seen, which distinguishes an overwritten
//! version from one that has not arrived yet.
//!
//! An [`Object`] holds a key's versions and context. Replicas always store and exchange it whole, because a subset of
//! the versions under the full context would make a peer drop the omitted siblings. [`merge`] combines objects, [`put`]
//! applies a write, and [`Object::present`] selects what a read returns. Only [`prune`] uses a clock to decide what is
//! kept. This module uses no randomness, and does not know the on-disk format ([`crate::record`]).

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::{
    bug::{self, Bug},
    ident::OpId,
    layout::ConflictRule,
};

pub mod applied;
pub mod context;
pub(crate) mod demotion;
pub mod guard;
pub mod merge;
pub mod pending;
pub mod prune;
pub mod put;
pub mod register;
pub mod revision;

pub use context::CausalContext;
use guard::Guard;
use register::Register;

/// The maximum number of versions that a key may have after a put. More would indicate a client that never reads,
/// rather than concurrent writes. Merges may exceed it, because they must never lose data.
pub const SIBLINGS_MAX: usize = 128;

/// The minimum number of overwritten ("spent") operations that an object remembers, once it has had that many. They let
/// a replica recognize a prompt retry. Writes that are known to be retried are remembered for longer ([`guard`]).
pub const SPENT_MAX: usize = 8;

/// Operations that were overwritten up to this many milliseconds before the latest one are remembered too. A node that
/// is handing off its partition no longer takes part in writes, and may hold a duplicate (a second version of a retried
/// write) that arrives only with the rest of its data. By then, a hot key has been overwritten dozens of times.
pub const SPENT_RECENT_MS: u64 = 60_000;

/// The maximum number of overwritten operations that an object remembers: 1 KiB in a record that is overwritten every
/// second.
pub const SPENT_RECENT_MAX: usize = 64;

/// The expiry of a counter, set or map that has become empty ([`crate::crdt::siblings`]). It is in the past on every
/// clock.
pub const EXPIRES_EMPTIED: u64 = 1;

/// The expiry of a counter, set or map whose inherited TTL was removed by a merge. It means never, but unlike 0 it wins
/// over the version's other copies in every release.
pub const EXPIRES_LIFTED: u64 = u64::MAX;

/// The first bytes of a counter, set or map; the last one is the format. They are not UTF-8, nor the start of a common
/// file format.
pub const STATE_MAGICS: [[u8; 8]; 2] = [*b"\xffQCRDT\x00\x01", *b"\xffQCRDT\x00\x02"];

/// The ID under which a node creates versions: a random number for one process start, one node and one partition. It is
/// never reused, so a node that has lost data can't create the same dot twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Actor(pub u64);

/// The unique ID of one write: an actor and its counter, which is shared by all keys of the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Dot {
    pub actor: Actor,
    /// The counter; the first is 1.
    pub seq: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// A value.
    Value {
        bytes: Bytes,
        /// XXH3-128 of the value, computed by the client and returned by reads.
        hash: u128,
    },
    /// A delete.
    Tombstone,
}

/// A version of a key that was not overwritten.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub dot: Dot,
    /// Identifies the client's operation. Two versions with the same operation are duplicates.
    pub op_id: OpId,
    /// Hybrid logical clock of the write ([`crate::hlc`]).
    pub clock: u64,
    /// The clock at which the version expires; 0 for never. Merging ignores it.
    pub expires: u64,
    pub content: Content,
}

/// An operation whose version was overwritten. It is remembered so that its duplicate, which a retry minted on a
/// disconnected node, does not bring the value back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OverwrittenOperation {
    /// Orders these entries by when they were overwritten: at least the clock of the version that overwrote it.
    pub clock: u64,
    /// The [`Version::fingerprint`] of the overwritten version.
    pub hash: u64,
}

/// A replica's complete state for one key.
///
/// Invariants: `versions` ascend by dot, each dot once; `context` covers every dot in `versions`; `spent` descends by
/// (clock, hash), with each hash once and at most [`SPENT_RECENT_MAX`] of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object {
    /// The versions that were not overwritten, including tombstones.
    pub versions: Vec<Version>,
    /// All dots of this key that this replica has seen, overwritten or not.
    pub context: CausalContext,
    /// Overwritten operations, the latest first.
    pub spent: Vec<OverwrittenOperation>,
    /// In a strong bucket: what the key's owners decide its one value by ([`register`]).
    pub register: Option<Register>,
    /// `None` until a write of the key is retried or a TTL is revised, and in a register.
    pub guard: Option<Box<Guard>>,
}

impl Object {
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether the key was never written, as far as this replica knows.
    pub fn is_empty(&self) -> bool {
        self.context.is_empty()
    }

    /// The versions with a value, expired or not.
    pub fn live(&self) -> impl Iterator<Item = &Version> {
        self.versions.iter().filter(|version| version.content.bytes().is_some())
    }

    pub fn value_bytes(&self) -> u64 {
        self.live().map(|version| version.content.len()).sum()
    }

    pub fn fingerprints(&self) -> impl Iterator<Item = u64> + '_ {
        self.versions.iter().filter_map(Version::fingerprint)
    }
}

impl Version {
    /// Identifies the operation together with its content; `None` without an operation id. Duplicates have the same
    /// fingerprint. The content is included so that a client that uses one id for two different writes loses neither.
    pub fn fingerprint(&self) -> Option<u64> {
        if self.is_stripped() { stripped_fingerprint(&self.op_id) } else { fingerprint(&self.op_id, &self.content) }
    }

    pub fn is_expired(&self, now: u64) -> bool {
        self.expires != 0 && self.expires <= now
    }

    /// Whether its value claims to be a counter, set or map.
    pub fn is_state(&self) -> bool {
        self.content.is_state()
    }

    /// Updates of a counter, set or map do not compete by clock: they merge under every conflict rule.
    fn competes(&self) -> bool {
        !(self.op_id.is_none() && self.is_state())
    }

    /// Whether it is the delete of a counter, set or map. Its bytes record what was removed.
    pub fn is_emptied(&self) -> bool {
        self.expires == EXPIRES_EMPTIED
    }

    /// Whether `expires` is a time, rather than a mark or never.
    pub fn has_expiry(&self) -> bool {
        !matches!(self.expires, 0 | EXPIRES_LIFTED) && !self.is_emptied()
    }

    /// Whether it is an expired value without its bytes ([`Object::strip`]). A delete has no expiry.
    pub fn is_stripped(&self) -> bool {
        self.expires != 0 && self.content == Content::Tombstone
    }
}

impl Content {
    pub fn of(bytes: Bytes) -> Self {
        Self::Value { hash: xxh3_128(&bytes), bytes }
    }

    /// The value; `None` for a tombstone.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Value { bytes, .. } => Some(bytes),
            Self::Tombstone => None,
        }
    }

    pub(crate) fn is_state(&self) -> bool {
        self.bytes().and_then(|bytes| bytes.first_chunk()).is_some_and(|magic| STATE_MAGICS.contains(magic))
    }

    /// The length of the value; 0 for a tombstone.
    pub fn len(&self) -> u64 {
        self.bytes().map_or(0, |bytes| bytes.len() as u64)
    }

    /// Whether it is a tombstone or an empty value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// For comparing contents without their bytes: whether there is a value, and its hash.
    pub(crate) fn digest(&self) -> (bool, u128) {
        match self {
            Self::Value { hash, .. } => (true, *hash),
            Self::Tombstone => (false, 0),
        }
    }
}

/// The fingerprint of a stripped version, whose content is no longer known. It differs from that of a delete.
fn stripped_fingerprint(op_id: &OpId) -> Option<u64> {
    fingerprint(op_id, &Content::Tombstone).map(|hash| !hash)
}

/// The fingerprint of an operation that writes `content`; `None` without an operation id.
pub fn fingerprint(op_id: &OpId, content: &Content) -> Option<u64> {
    if op_id.is_none() {
        return None;
    }
    let (is_value, hash) = content.digest();
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&op_id.client.to_le_bytes());
    bytes[8..16].copy_from_slice(&op_id.sequence.to_le_bytes());
    bytes[16..].copy_from_slice(&hash.to_le_bytes());
    Some(xxh3_64_with_seed(&bytes, u64::from(is_value)))
}

impl Object {
    /// The versions that a read at the clock `now` returns, in the order of their dots; none if the key is not found.
    ///
    /// Of duplicates only one is returned, expired values and tombstones are not, and where the last writer wins,
    /// concurrent older versions are not. All of them are still stored and covered by the read's context. Dropping them
    /// while merging would lose data: a version that loses to one sibling may win over another, and a single wrong
    /// clock would expire values everywhere.
    pub fn present(&self, rule: ConflictRule, now: u64) -> impl Iterator<Item = &Version> + Clone {
        let winner = match rule {
            ConflictRule::Siblings | ConflictRule::Strong => None,
            ConflictRule::LastWriterWins => self.plain_winner(),
        };
        self.versions.iter().filter(move |version| {
            version.content.bytes().is_some()
                && !version.is_expired(now)
                && match rule {
                    ConflictRule::Siblings | ConflictRule::Strong => self.is_first_duplicate(version, now),
                    ConflictRule::LastWriterWins => {
                        winner.map_or(version.is_state(), |winner| winner.dot == version.dot)
                    }
                }
        })
    }

    /// The latest put or delete.
    fn last_write(&self) -> Option<&Version> {
        let writes = self.versions.iter().filter(|version| version.competes());
        writes.max_by_key(|version| (version.clock, version.dot))
    }

    /// The last write, if it is a plain value, even an expired one. Only that hides a state,
    /// because a delete records what it has removed.
    pub fn plain_winner(&self) -> Option<&Version> {
        self.last_write().filter(|version| match version.content {
            Content::Value { .. } => !version.is_state(),
            Content::Tombstone => version.is_stripped() && !version.op_id.is_none() && !version.is_demoted(),
        })
    }

    /// Moves the expiry of the values that have not expired at `now` to `expires`, where that is later. Returns whether
    /// any has changed. No version is minted, so whatever covers a value still removes it, and a merge keeps the later
    /// expiry. Updates of a counter, set or map are left alone: a concurrent one may have overridden their expiry.
    pub(crate) fn touch(&mut self, now: u64, expires: u64) -> bool {
        let extends_updates = self.register.is_some();
        let is_due = |version: &&mut Version| {
            let is_live = !version.is_expired(now) || bug::is_on(Bug::TouchRevivesExpired);
            let is_plain = version.content.bytes().is_some() && (version.competes() || extends_updates);
            is_plain && is_live && (EXPIRES_EMPTIED + 1..expires).contains(&version.expires)
        };
        self.versions.iter_mut().filter(is_due).map(|version| version.expires = expires).count() > 0
    }

    /// Duplicates may expire at different times, so expired ones do not count.
    fn is_first_duplicate(&self, version: &Version, now: u64) -> bool {
        if self.versions.len() < 2 {
            return true;
        }
        let Some(fingerprint) = version.fingerprint() else {
            return true;
        };
        let duplicates = |other: &&Version| {
            other.op_id == version.op_id && other.fingerprint() == Some(fingerprint) && !other.is_expired(now)
        };
        self.versions.iter().find(duplicates).is_none_or(|first| first.dot == version.dot)
    }
}

#[cfg(test)]
mod tests;
