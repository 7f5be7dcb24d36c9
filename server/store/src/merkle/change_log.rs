//! A shard's log of Merkle tree changes, which every commit appends to in the same transaction. When the store is
//! opened, the log is replayed over the stored copies of the tree nodes. Changes that all stored copies include are
//! deleted from it.
//!
//! Changes are numbered from 1, and the number of the last one is the shard's *position*. It never decreases, because
//! the last entry is never deleted; so a directory whose position went back is an old copy. The log holds no keys, only
//! what is needed to update a node's hash, which is the sum of its records' digests.
//!
//! An entry is keyed by the position of its last change. Its value is `format u8 = 1 | xxh3-64 over the changes, seeded
//! by that position | n × { first 64 bits of the id u64, difference of the sum u64, kind u8 }`, integers in
//! little-endian order. The kind is 1 + the difference of the number of records, and 4 more if the difference of the
//! sum is unknown.

use std::ops::ControlFlow;

use dynamo::merkle::Change;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    lmdb::{schema::CHANGES, tables::Tables},
    wal::{edit::Edit, read_view::ReadError},
};

/// Maximum number of changes per entry. Two entries of this size fill a page, and a longer one would need overflow
/// pages.
const ENTRY_CHANGES_MAX: usize = 110;

/// Maximum number of entries that one transaction deletes, which takes a few milliseconds.
const DROPS_MAX: usize = 4_096;

const FORMAT: u8 = 1;
const HEAD_BYTES: usize = 9;
const CHANGE_BYTES: usize = 17;
const KIND_UNKNOWN: u8 = 4;

/// Appends changes after a position.
pub(crate) fn append(edit: &mut Edit<'_, Tables>, mut position: u64, changes: &[Change]) {
    for changes in changes.chunks(ENTRY_CHANGES_MAX) {
        position += changes.len() as u64;
        edit.put(CHANGES, &position.to_be_bytes(), encode(position, changes));
    }
}

/// Deletes a bounded number of entries whose changes all precede position `needed`, but never the last entry. `start`
/// is an exclusive lower bound on the entries' positions; returns the new bound.
pub(crate) fn drop_before(edit: &mut Edit<'_, Tables>, start: u64, needed: u64) -> Result<u64, ReadError> {
    let (mut droppable, mut is_last) = (Vec::new(), true);
    edit.walk(CHANGES, &start.to_be_bytes(), &mut |key, _| match position_of(key) {
        Some(position) if position < needed && droppable.len() < DROPS_MAX => {
            droppable.push(position);
            ControlFlow::Continue(())
        }
        Some(_) | None => {
            is_last = false;
            ControlFlow::Break(())
        }
    })?;
    if is_last {
        droppable.pop();
    }
    droppable.iter().for_each(|position| edit.delete(CHANGES, &position.to_be_bytes()));
    Ok(droppable.last().map_or(start, |position| *position))
}

pub(crate) fn position_of(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

/// The changes of an entry; `None` if it is damaged.
pub(crate) fn decode(position: u64, entry: &[u8]) -> Option<Vec<Change>> {
    let (head, body) = entry.split_at_checked(HEAD_BYTES)?;
    if head[0] != FORMAT || head[1..] != xxh3_64_with_seed(body, position).to_le_bytes() || body.is_empty() {
        return None;
    }
    body.chunks(CHANGE_BYTES).map(decode_change).collect()
}

fn encode(position: u64, changes: &[Change]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(HEAD_BYTES + changes.len() * CHANGE_BYTES);
    entry.push(FORMAT);
    entry.extend_from_slice(&[0; HEAD_BYTES - 1]);
    for change in changes {
        entry.extend_from_slice(&change.at.to_le_bytes());
        entry.extend_from_slice(&change.sum.unwrap_or(0).to_le_bytes());
        let kind = (change.count + 1).unsigned_abs();
        entry.push(if change.sum.is_some() { kind } else { kind | KIND_UNKNOWN });
    }
    let checksum = xxh3_64_with_seed(&entry[HEAD_BYTES..], position);
    entry[1..HEAD_BYTES].copy_from_slice(&checksum.to_le_bytes());
    entry
}

fn decode_change(bytes: &[u8]) -> Option<Change> {
    let (at, rest) = bytes.split_first_chunk()?;
    let (sum, rest) = rest.split_first_chunk()?;
    let [kind] = *rest else { return None };
    let count = match kind & !KIND_UNKNOWN {
        0 => -1,
        1 => 0,
        2 => 1,
        _ => return None,
    };
    let sum = (kind & KIND_UNKNOWN == 0).then_some(u64::from_le_bytes(*sum));
    Some(Change { at: u64::from_le_bytes(*at), count, sum })
}

#[cfg(test)]
mod tests {
    use dynamo::merkle::Change;

    use super::{decode, encode};

    #[test]
    fn an_entry_survives_its_encoding_and_no_flipped_bit_does() {
        let changes: Vec<Change> = [(1, Some(7)), (0, Some(u64::MAX)), (-1, Some(0)), (0, None), (-1, None)]
            .into_iter()
            .enumerate()
            .map(|(at, (count, sum))| Change { at: at as u64 * 3, count, sum })
            .collect();
        let entry = encode(9, &changes);
        assert_eq!(decode(9, &entry), Some(changes));
        assert_eq!(decode(8, &entry), None);
        for bit in 0..8 * entry.len() {
            let mut flipped = entry.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(9, &flipped), None);
        }
        for length in 0..entry.len() {
            assert_eq!(decode(9, &entry[..length]), None);
        }
    }
}
