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
use core::fmt;

use super::{Change, Key, STAGED_CHANGES_MAX, StagedChanges, StagedEntry, Timestamp};
use crate::layout::codec::{DecodeError, Reader, Writer};

/// The format, as the first byte.
const STAGED_FORMAT: u8 = 1;

/// The minimum size of an entry: a key without a name, a timestamp, and no change.
const ENTRY_BYTES_MIN: usize = 1 + 8 + 16 + 1;

/// An error in decoding staged changes. Nothing was changed. If the bytes came from disk, the next exchange restores
/// the changes that other nodes know; those that only this node knew must be staged again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StagedDecodeError {
    /// The format byte is unknown to this release; a newer one may support it.
    Format(u8),
    Damaged,
    /// There are more entries than [`STAGED_CHANGES_MAX`].
    TooMany(usize),
}

impl StagedChanges {
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer(Vec::with_capacity(32 + self.entries.len() * 96));
        writer.u8(STAGED_FORMAT);
        writer.u8(u8::from(self.cleared.is_some()));
        if let Some(cleared) = self.cleared {
            cleared.write(&mut writer);
        }
        writer.count(self.entries.len());
        for (key, entry) in &self.entries {
            write_key(&mut writer, key);
            entry.timestamp.write(&mut writer);
            writer.u8(u8::from(entry.change.is_some()));
            if let Some(change) = &entry.change {
                write_change(&mut writer, change);
            }
        }
        writer.0
    }

    /// Decodes staged changes. Any input gives changes or an error, never a panic.
    pub fn decode(bytes: &[u8]) -> Result<Self, StagedDecodeError> {
        let mut reader = Reader(bytes);
        let format = reader.u8()?;
        if format != STAGED_FORMAT {
            return Err(StagedDecodeError::Format(format));
        }
        let cleared = if reader.flag()? { Some(Timestamp::read(&mut reader)?) } else { None };
        let count = reader.count(ENTRY_BYTES_MIN)?;
        if count > STAGED_CHANGES_MAX {
            return Err(StagedDecodeError::TooMany(count));
        }
        let mut entries = BTreeMap::new();
        for _ in 0..count {
            let key = read_key(&mut reader)?;
            let timestamp = Timestamp::read(&mut reader)?;
            let change = if reader.flag()? { Some(read_change(&mut reader)?) } else { None };
            let is_ordered = entries.last_key_value().is_none_or(|(last, _)| *last < key);
            if !is_ordered || !fits(&key, change.as_ref()) || Some(timestamp) <= cleared {
                return Err(StagedDecodeError::Damaged);
            }
            entries.insert(key, StagedEntry { timestamp, change });
        }
        if reader.0.is_empty() { Ok(Self { entries, cleared }) } else { Err(StagedDecodeError::Damaged) }
    }
}

/// The encoding of a change, empty for none. It orders two entries with the same timestamp.
pub(super) fn change_bytes(change: Option<&Change>) -> Vec<u8> {
    let mut writer = Writer(Vec::new());
    if let Some(change) = change {
        write_change(&mut writer, change);
    }
    writer.0
}

fn fits(key: &Key, change: Option<&Change>) -> bool {
    let Some(change) = change else { return true };
    let is_theirs = match change {
        Change::Join(member) => *key == Key::Membership(member.id),
        Change::Leave(node) => *key == Key::Membership(*node),
        Change::Replace { new, .. } => *key == Key::Replaces(*new),
        Change::Lost(node) => *key == Key::Loss(*node),
        Change::Reweight { node, .. } => *key == Key::Weight(*node),
        Change::Zone { node, .. } => *key == Key::Zone(*node),
        Change::Addresses { node, .. } => *key == Key::Addresses(*node),
        Change::Bucket { name, .. } => matches!(key, Key::Bucket(bucket) if bucket == name),
        Change::Replicas(_) => *key == Key::Replicas,
        Change::PartitionBits(_) => *key == Key::PartitionBits,
        Change::Undo(_) => false,
    };
    is_theirs && change.check().is_ok()
}

impl Timestamp {
    pub(crate) fn write(self, writer: &mut Writer) {
        writer.bytes(&self.clock.to_be_bytes());
        writer.node(self.node);
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { clock: u64::from_be_bytes(reader.array()?), node: reader.node()? })
    }
}

fn write_key(writer: &mut Writer, key: &Key) {
    let (tag, node) = match key {
        Key::Membership(node) => (0, Some(node)),
        Key::Replaces(node) => (1, Some(node)),
        Key::Loss(node) => (2, Some(node)),
        Key::Weight(node) => (3, Some(node)),
        Key::Zone(node) => (4, Some(node)),
        Key::Addresses(node) => (5, Some(node)),
        Key::Bucket(_) => (6, None),
        Key::Replicas => (7, None),
        Key::PartitionBits => (8, None),
    };
    writer.u8(tag);
    if let Some(node) = node {
        writer.node(*node);
    }
    if let Key::Bucket(name) = key {
        writer.text(name);
    }
}

fn read_key(reader: &mut Reader<'_>) -> Result<Key, StagedDecodeError> {
    Ok(match reader.u8()? {
        0 => Key::Membership(reader.node()?),
        1 => Key::Replaces(reader.node()?),
        2 => Key::Loss(reader.node()?),
        3 => Key::Weight(reader.node()?),
        4 => Key::Zone(reader.node()?),
        5 => Key::Addresses(reader.node()?),
        6 => Key::Bucket(reader.text()?),
        7 => Key::Replicas,
        8 => Key::PartitionBits,
        _ => return Err(StagedDecodeError::Damaged),
    })
}

fn write_change(writer: &mut Writer, change: &Change) {
    let (tag, node) = match change {
        Change::Join(_) => (0, None),
        Change::Leave(node) => (1, Some(node)),
        Change::Replace { old, .. } => (2, Some(old)),
        Change::Lost(node) => (3, Some(node)),
        Change::Reweight { node, .. } => (4, Some(node)),
        Change::Zone { node, .. } => (5, Some(node)),
        Change::Addresses { node, .. } => (6, Some(node)),
        Change::Bucket { .. } => (7, None),
        Change::Replicas(_) => (8, None),
        Change::PartitionBits(_) => (9, None),
        // Undoing is stored as the absence of a change, never as a change.
        Change::Undo(_) => (u8::MAX, None),
    };
    writer.u8(tag);
    if let Some(node) = node {
        writer.node(*node);
    }
    match change {
        Change::Join(member) => writer.member(member),
        Change::Replace { new, .. } => writer.node(*new),
        Change::Reweight { weight, .. } => writer.bytes(&weight.to_be_bytes()),
        Change::Zone { zone, .. } => writer.text(zone),
        Change::Addresses { addresses, .. } => writer.texts(addresses),
        Change::Bucket { name, properties } => writer.bucket(name, properties),
        Change::Replicas(number) | Change::PartitionBits(number) => writer.u8(*number),
        Change::Leave(_) | Change::Lost(_) | Change::Undo(_) => {}
    }
}

fn read_change(reader: &mut Reader<'_>) -> Result<Change, StagedDecodeError> {
    Ok(match reader.u8()? {
        0 => Change::Join(reader.member()?),
        1 => Change::Leave(reader.node()?),
        2 => Change::Replace { old: reader.node()?, new: reader.node()? },
        3 => Change::Lost(reader.node()?),
        4 => Change::Reweight { node: reader.node()?, weight: u32::from_be_bytes(reader.array()?) },
        5 => Change::Zone { node: reader.node()?, zone: reader.text()? },
        6 => Change::Addresses { node: reader.node()?, addresses: reader.texts()? },
        7 => Change::Bucket { name: reader.text()?, properties: reader.bucket_properties()? },
        8 => Change::Replicas(reader.u8()?),
        9 => Change::PartitionBits(reader.u8()?),
        _ => return Err(StagedDecodeError::Damaged),
    })
}

impl From<DecodeError> for StagedDecodeError {
    fn from(_: DecodeError) -> Self {
        Self::Damaged
    }
}

impl fmt::Display for StagedDecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Format(format) => write!(
                formatter,
                "unknown format {format} for staged changes (this version writes {STAGED_FORMAT}); a newer version \
                 may be able to read them"
            ),
            Self::Damaged => {
                formatter.write_str("the staged changes are damaged: fetch them again, or stage them again")
            }
            Self::TooMany(count) => write!(
                formatter,
                "{count} staged changes exceed the limit of {STAGED_CHANGES_MAX}; commit or clear some, then stage \
                 the rest"
            ),
        }
    }
}

impl core::error::Error for StagedDecodeError {}
