//! Encodes and decodes staged ring changes, for storage and for exchange between nodes.
//!
//! ```text
//! version u8 = 1
//! cleared   present u8, then { clock u64, node u128 }
//! entries   count u32, { key, clock u64, node u128, present u8, then the change }, ascending by key
//! key       tag u8, then u128 for a node, text for a bucket, nothing for the whole ring
//! change    tag u8, then its fields as in a layout's bytes (layout/codec.rs)
//! ```

use alloc::{collections::BTreeMap, vec::Vec};

use super::{Change, Key, STAGED_CHANGES_MAX, StagedChanges, StagedEntry, Subject, Timestamp};
use crate::codec::{Codec, Malformed, read, structure, variants, write_all};

/// The format, as the first byte.
const STAGED_FORMAT: u8 = 1;

/// An error in decoding staged changes. Nothing was changed. If the bytes came from disk, the next exchange restores
/// the changes that other nodes know; those that only this node knew must be staged again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StagedDecodeError {
    #[error(
        "unknown format {0} for staged changes (this version writes {STAGED_FORMAT}); a newer version may be able to read them"
    )]
    Format(u8),
    #[error("the staged changes are damaged: fetch them again, or stage them again")]
    Damaged,
    #[error("{0} staged changes exceed the limit of {STAGED_CHANGES_MAX}; commit or clear some, then stage the rest")]
    TooMany(usize),
}

structure!(Timestamp { clock, node });
structure!(StagedEntry { timestamp, change });
variants!(Key {
    0 Membership(node), 1 Replaces(node), 2 Loss(node), 3 Weight(node), 4 Zone(node), 5 Addresses(node),
    6 Bucket(name), 7 Replicas, 8 PartitionBits,
});
// Undoing is stored as the absence of a change, so `fits` refuses the last variant.
variants!(Change {
    0 Join(member), 1 Leave(node), 2 Replace { old, new }, 3 Lost(node), 4 Reweight { node, weight },
    5 Zone { node, zone }, 6 Addresses { node, addresses }, 7 Bucket { name, properties }, 8 Replicas(count),
    9 PartitionBits(bits), 255 Undo(subject),
});
variants!(Subject { 0 Node(node), 1 Bucket(name), 2 Replicas, 3 PartitionBits });

impl StagedChanges {
    pub fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        let bytes = &mut encoded;
        write_all!(bytes, STAGED_FORMAT, self.cleared, self.entries);
        encoded
    }

    /// Decodes staged changes. Any input gives changes or an error, never a panic.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, StagedDecodeError> {
        let format = u8::read(&mut bytes)?;
        if format != STAGED_FORMAT {
            return Err(StagedDecodeError::Format(format));
        }
        let cleared: Option<Timestamp> = read(&mut bytes)?;
        let count = u32::read(&mut { bytes })? as usize;
        if count > STAGED_CHANGES_MAX {
            return Err(StagedDecodeError::TooMany(count));
        }
        let entries = BTreeMap::<Key, StagedEntry>::decode(bytes)?;
        let is_sound = entries.iter().all(|(key, it)| fits(key, it.change.as_ref()) && Some(it.timestamp) > cleared);
        if is_sound { Ok(Self { entries, cleared }) } else { Err(StagedDecodeError::Damaged) }
    }
}

/// The encoding of a change, empty for none. It orders two entries with the same timestamp.
pub(super) fn change_bytes(change: Option<&Change>) -> Vec<u8> {
    change.map(Change::encode).unwrap_or_default()
}

fn fits(key: &Key, change: Option<&Change>) -> bool {
    change.is_none_or(|change| Key::of(change).as_ref() == Some(key) && change.check().is_ok())
}

impl From<Malformed> for StagedDecodeError {
    fn from(_: Malformed) -> Self {
        Self::Damaged
    }
}
