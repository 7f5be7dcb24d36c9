//! Encodes the changes of one group commit as a journal record. The journal adds its own checksums.
//!
//! ```text
//! format u8 = 1
//! for each table      length of its name u8 | name | number of entries u32
//!   for each entry    length of the key u16 | length of the value u32 | key | value
//! ```
//!
//! Numbers are little-endian. Two value lengths are reserved as markers. [`REMOVED`] is followed by no value. [`DELTA`]
//! is followed by `from u32 | kept u32 | head u32 | tail u32`, and then by `head` and `tail` literal bytes. The new
//! value is the head, then `kept` bytes of the previous value starting at `from`, then the tail.
//!
//! Deltas pay off because the record of a frequently written key consists mostly of its list of overwritten operations,
//! to which each write adds one. A delta always refers to a value that the same replay has read from the journal, never
//! to the LMDB tables, which may contain any part of an interrupted checkpoint.

use bytes::Bytes;

use super::changeset::Changeset;

const FORMAT: u8 = 1;

const REMOVED: u32 = u32::MAX;
const DELTA: u32 = u32::MAX - 1;

/// Encoding overhead of an entry, excluding its key and value.
const ENTRY_HEAD_BYTES: usize = 6;

/// Minimum value size for delta encoding. For shorter values, looking up the previous value costs more than a delta
/// saves.
const DELTA_BYTES_MIN: usize = 384;

/// Values are compared in blocks of this size. It is the size of an entry in a record's lists, and so the step by which
/// the rest of a record shifts.
const BLOCK_BYTES: usize = 16;

/// Indexes of the blocks of the previous value that are searched for in the new one. They are chosen to lie past the
/// record's header, whether its version vector is short or long.
const ANCHORS: [usize; 3] = [6, 16, 48];

/// Maximum shift of an anchor, in blocks. A write adds one or two overwritten operations, and rarely a version vector
/// entry.
const MOVED_BLOCKS_MAX: usize = 4;

/// A byte range that a value shares with the previous value.
struct CommonRun {
    from: usize,
    to: usize,
    bytes: usize,
}

impl Changeset {
    /// Encodes these changes as a journal record, with deltas against `before`. Every replay that reads the record must
    /// have read `before`.
    pub(crate) fn encode(&self, before: &Self) -> Vec<u8> {
        let heads_bytes: usize = self.tables.iter().map(|(table, _)| 5 + table.len()).sum();
        let mut record = Vec::with_capacity(1 + heads_bytes + self.len() * ENTRY_HEAD_BYTES + self.bytes);
        record.push(FORMAT);
        for (table, entries) in &self.tables {
            record.push(table.len() as u8);
            record.extend_from_slice(table.as_bytes());
            record.extend_from_slice(&(entries.len() as u32).to_le_bytes());
            let before = before.find(table);
            for (key, changed) in entries.iter() {
                let value = changed.as_deref().unwrap_or_default();
                let before = before.filter(|_| value.len() >= DELTA_BYTES_MIN);
                let kept = before.and_then(|before| CommonRun::find(before.get(key)?.as_ref()?, value));
                let length = match (changed, &kept) {
                    (None, _) => REMOVED,
                    (Some(_), Some(_)) => DELTA,
                    (Some(_), None) => value.len() as u32,
                };
                record.extend_from_slice(&(key.len() as u16).to_le_bytes());
                record.extend_from_slice(&length.to_le_bytes());
                record.extend_from_slice(key);
                match kept {
                    Some(kept) => kept.encode(value, &mut record),
                    None => record.extend_from_slice(value),
                }
            }
        }
        record
    }

    /// Adds the changes of the next record, for an environment with these tables. `None` if it is malformed or of
    /// another format, which no crash explains; a part of it may have been added then. `spilled` finds the values
    /// that this replay has read but no longer holds.
    pub(crate) fn replay(
        &mut self,
        record: &[u8],
        known: &[&'static str],
        spilled: impl Fn(&'static str, &[u8]) -> Option<Bytes>,
    ) -> Option<()> {
        let mut rest = record.strip_prefix(&[FORMAT])?;
        while let Some(name_bytes) = rest.split_off_first() {
            let name = rest.split_off(..usize::from(*name_bytes))?;
            let table = *known.iter().find(|table| table.as_bytes() == name)?;
            for _ in 0..u32::from_le_bytes(take(&mut rest)?) {
                let (key_bytes, length) = (u16::from_le_bytes(take(&mut rest)?), u32::from_le_bytes(take(&mut rest)?));
                let key = rest.split_off(..usize::from(key_bytes))?;
                let changed = match length {
                    REMOVED => None,
                    DELTA => match self.get(table, key) {
                        Some(before) => Some(take_delta(&mut rest, before.as_ref()?)?),
                        None => Some(take_delta(&mut rest, &spilled(table, key)?)?),
                    },
                    length => Some(Bytes::copy_from_slice(rest.split_off(..length as usize)?)),
                };
                self.put(table, key.into(), changed);
            }
        }
        Some(())
    }
}

impl CommonRun {
    /// The first common part that is longer than what describes it.
    fn find(before: &[u8], value: &[u8]) -> Option<Self> {
        let (before, value) = (before.as_chunks::<BLOCK_BYTES>().0, value.as_chunks::<BLOCK_BYTES>().0);
        ANCHORS.into_iter().find_map(|from| {
            let anchor = before.get(from)?;
            let to = (from..=from + MOVED_BLOCKS_MAX).find(|to| value.get(*to) == Some(anchor))?;
            let is_same = |(left, right): &(_, _)| left == right;
            let back = before[..from].iter().rev().zip(value[..to].iter().rev()).take_while(is_same).count();
            let blocks = back + before[from..].iter().zip(&value[to..]).take_while(is_same).count();
            let [from, to, bytes] = [from - back, to - back, blocks].map(|blocks| blocks * BLOCK_BYTES);
            (blocks > 1).then_some(Self { from, to, bytes })
        })
    }

    fn encode(&self, value: &[u8], record: &mut Vec<u8>) {
        let (head, tail) = (&value[..self.to], &value[self.to + self.bytes..]);
        for number in [self.from, self.bytes, head.len(), tail.len()] {
            record.extend_from_slice(&(number as u32).to_le_bytes());
        }
        record.extend_from_slice(head);
        record.extend_from_slice(tail);
    }
}

fn take_delta(rest: &mut &[u8], before: &[u8]) -> Option<Bytes> {
    let mut number = || Some(u32::from_le_bytes(take(rest)?) as usize);
    let (from, kept, head, tail) = (number()?, number()?, number()?, number()?);
    Some([rest.split_off(..head)?, before.get(from..)?.get(..kept)?, rest.split_off(..tail)?].concat().into())
}

fn take<const BYTES: usize>(rest: &mut &[u8]) -> Option<[u8; BYTES]> {
    rest.split_off(..BYTES)?.try_into().ok()
}
