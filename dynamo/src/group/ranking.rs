//! Rankings: groups of keys that are listed in order of their [scores](super::score), like Redis sorted sets. This
//! module encodes positions in a ranking, and builds a page from the members that the owners list.

use alloc::{collections::BTreeMap, vec::Vec};
use core::cmp::Ordering;

use bytes::Bytes;

use super::Query;

/// A position in a ranking: the highest score first, then by name. Its encoding sorts the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position<'m> {
    pub order: u64,
    pub member: &'m [u8],
}

/// One owner's counts of a ranking's members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub members: u64,
    /// The number of other members before the position at which the query starts.
    pub ahead: u64,
}

/// Builds a page from the members that owners list. A stale owner may list a member at the wrong position, so each
/// member is ordered by the score that was then read for it.
#[derive(Debug, Default)]
pub struct TopPage {
    range: Query,
    /// The members that every owner has listed in the first round of each read, sorted.
    expected: Option<Vec<Bytes>>,
    is_restarted: bool,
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

    /// Decodes a position. Input that is too short denotes the top of the ranking.
    pub fn decode(bytes: &'m [u8]) -> Self {
        let (order, member) = bytes.split_first_chunk().unwrap_or((&[0; 8], &[]));
        Self { order: u64::from_be_bytes(*order), member }
    }
}

impl TopPage {
    pub fn new(range: &Query) -> Self {
        Self { range: range.clone(), ..Self::default() }
    }

    /// Records the [`Merged::unanimous`](super::Merged::unanimous) members of each round.
    pub fn expect(&mut self, members: Vec<Bytes>) {
        match &mut self.expected {
            Some(expected) if self.is_restarted => expected.retain(|member| members.binary_search(member).is_ok()),
            expected => _ = expected.get_or_insert(members),
        }
        self.is_restarted = false;
    }

    /// Forgets the scores, in order to read the range again.
    pub fn restart(&mut self) {
        self.positions.clear();
        self.is_restarted = true;
    }

    /// The positions of the expected members, plus those of the best other members, up to `limit` in total.
    pub fn with_expected(&self, limit: usize) -> Vec<Bytes> {
        let is_expected = |it: &Bytes| self.expected.iter().flatten().any(|name| name == Position::decode(it).member);
        let mut positions = self.up_to(None);
        positions.sort_by_cached_key(|position| !is_expected(position));
        positions.truncate(limit);
        positions.sort_unstable_by(|one, other| self.order(one, other));
        positions
    }

    /// Whether a page ends before a member that every owner had listed for it.
    pub fn has_displaced(&self, page: &[Bytes]) -> bool {
        let mut expected = self.expected.iter().flatten().filter_map(|member| self.positions.get(member));
        expected.any(|position| page.last().is_some_and(|last| self.order(position, last).is_gt()))
    }

    pub fn add(&mut self, member: &[u8], score: i64) {
        self.positions.insert(Bytes::copy_from_slice(member), Position::new(score, member).encode());
    }

    /// The encoded positions in order, as far as the owners have listed; `None` if they have reached the end.
    pub fn up_to(&self, listed: Option<&Bytes>) -> Vec<Bytes> {
        let is_covered =
            |it: &&Bytes| self.range.contains(it) && listed.is_none_or(|listed| self.order(it, listed).is_le());
        let mut positions: Vec<Bytes> = self.positions.values().filter(is_covered).cloned().collect();
        positions.sort_unstable_by(|one, other| self.order(one, other));
        positions
    }

    fn order(&self, one: &Bytes, other: &Bytes) -> Ordering {
        if self.range.reverse { other.cmp(one) } else { one.cmp(other) }
    }
}
