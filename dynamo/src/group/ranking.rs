//! Rankings: groups of counters that owners list by score.

use alloc::{collections::BTreeMap, vec::Vec};

use bytes::Bytes;

use crate::{
    crdt::{self, Kind, State, Value},
    operation::{Failure, Sibling},
};

/// A place in a ranking: the highest score first, then by name. Its encoding sorts the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position<'m> {
    pub order: u64,
    pub member: &'m [u8],
}

/// One owner's counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub members: u64,
    /// The other members before the position at which the query starts.
    pub ahead: u64,
}

/// Collects a page from the members that owners nominate. A stale owner nominates a member at a wrong position, so each
/// takes its place by the score that was read.
#[derive(Debug, Default)]
pub struct TopPage {
    start: Bytes,
    /// Encoded positions, by member.
    positions: BTreeMap<Bytes, Bytes>,
}

impl<'m> Position<'m> {
    pub fn new(score: i64, member: &'m [u8]) -> Self {
        Self { order: (score ^ i64::MAX).cast_unsigned(), member }
    }

    pub fn score(self) -> i64 {
        self.order.cast_signed() ^ i64::MAX
    }

    pub fn encode(self) -> Bytes {
        [&self.order.to_be_bytes(), self.member].concat().into()
    }

    /// Too few bytes stand for the top.
    pub fn decode(bytes: &'m [u8]) -> Self {
        let (order, member) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
        Self { order: u64::from_be_bytes(*order), member }
    }
}

impl TopPage {
    pub fn new(start: Bytes) -> Self {
        Self { start, ..Self::default() }
    }

    pub fn add(&mut self, member: &[u8], score: i64) {
        self.positions.insert(Bytes::copy_from_slice(member), Position::new(score, member).encode());
    }

    /// The encoded positions in order, as far as the owners have listed; `None` if they have reached the end.
    pub fn up_to(&self, listed: Option<&Bytes>) -> Vec<Bytes> {
        let is_covered = |it: &&Bytes| **it >= self.start && listed.is_none_or(|listed| *it <= listed);
        let mut positions: Vec<Bytes> = self.positions.values().filter(is_covered).cloned().collect();
        positions.sort_unstable();
        positions
    }
}

/// The score in the result of a get; `None` if it found nothing. Fails for anything but a counter.
pub fn score_of(siblings: &[Sibling]) -> Result<Option<i64>, Failure> {
    match crdt::read(siblings.iter().map(|sibling| State::decode(&sibling.value)), Kind::Counter)? {
        Value::Counter(total) if !siblings.is_empty() => Ok(Some(total)),
        Value::Counter(_) | Value::Set(_) | Value::Map(_) => Ok(None),
    }
}
