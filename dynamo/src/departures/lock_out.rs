//! Locks out a replaced node one partition at a time. A lock-out rejects the node's data permanently, so that
//! tombstones can be purged without waiting for it (`docs/design/reaping.md`, `tests/models/lock_out.pml`).
//!
//! An acknowledged write may exist only on the replaced node and one other node. So a partition is first *checked*: it
//! must not be moving, and every other node that may hold it must respond. The replaced node is locked out of the
//! partition once it is overdue and these conditions still hold. A node for which the partition was already checked
//! need not respond, or two replaced nodes would wait for each other forever.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::{Departure, Departures};
use crate::{
    ident::{NodeId, StoreKey},
    layout::{Layout, PARTITION_BITS_MAX},
};

/// The kinds of the encoded entries, which have up to four partitions each.
pub(super) const UNCHECKED: u8 = 4;
pub(super) const ACCEPTED: u8 = 5;

/// The maximum number of partitions that all lock-outs list together, since every audit sends them to every node.
/// Further lock-outs wait until fewer nodes are absent.
const LISTED_MAX: usize = 16_384;

/// The remaining steps of one node's lock-out. Both sets only shrink.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LockOut {
    unchecked: Partitions,
    /// The partitions in which the node's records are still accepted.
    accepted: Partitions,
}

/// A set of partitions. Each is stored as a 1 bit followed by its prefix, so that it stays valid when partitions are
/// split.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Partitions(BTreeSet<u32>);

impl Departures {
    /// Whether a node's records are rejected throughout a partition.
    pub fn locks_out(&self, node: NodeId, partition: u32, bits: u8) -> bool {
        self.of(node) == Some(Departure::Rejected)
            || self.lock_outs.get(&node).is_some_and(|it| it.accepted.excludes(partition, bits))
    }

    pub fn locks_out_key(&self, node: NodeId, store_key: &StoreKey) -> bool {
        self.locks_out(node, store_key.id().prefix(PARTITION_BITS_MAX), PARTITION_BITS_MAX)
    }

    /// Whether a node is locked out of any partition.
    pub fn is_locked_out(&self, node: NodeId) -> bool {
        self.of(node) == Some(Departure::Rejected) || self.lock_outs.get(&node).is_some_and(LockOut::has_begun)
    }

    /// How many replaced nodes have partitions that are not checked yet. Two of them may wait for each other forever.
    pub fn unchecked_count(&self) -> usize {
        let is_checked = |node| self.lock_outs.get(&node).is_some_and(|it| it.unchecked.0.is_empty());
        self.iter().filter(|&(node, departure)| departure == Departure::Replaced && !is_checked(node)).count()
    }

    /// Marks partitions as checked or locked out, as far as an audit allows. Returns `false` if nothing changed.
    /// `absent` lists every node that missed the audit, with the partitions that it may hold.
    pub fn advance_lock_outs(
        &mut self,
        absent: &BTreeMap<NodeId, BTreeSet<u32>>,
        layout: &Layout,
        is_stable: impl Fn(u32) -> bool,
        is_overdue: impl Fn(NodeId) -> bool,
    ) -> bool {
        let (bits, mut is_news) = (layout.partition_bits, false);
        // A node may have rejoined before its lock-out spread, and taken writes since.
        let is_active = |node: &NodeId| layout.index_of(*node).is_some_and(|index| layout.is_active(index));
        let active: BTreeSet<NodeId> = absent.keys().copied().filter(is_active).collect();
        for (&node, held) in absent {
            if self.of(node) != Some(Departure::Replaced) || active.contains(&node) {
                continue;
            }
            let must_wait = |partition: &u32| {
                let mut others = absent.iter().filter(|(other, held)| **other != node && held.contains(partition));
                !is_stable(*partition)
                    || others.any(|(other, _)| active.contains(other) || !self.is_checked(*other, *partition, bits))
            };
            let waiting = Partitions(held.iter().copied().filter(must_wait).map(|at| 1 << bits | at).collect());
            let others = self.lock_outs.iter().filter(|(other, _)| **other != node);
            let listed: usize = others.map(|(_, it)| it.unchecked.0.len() + it.accepted.0.len()).sum();
            let count = waiting.0.len();
            if count == 0 || count < held.len() && listed + 2 * count <= LISTED_MAX {
                let accepted = if is_overdue(node) { waiting.clone() } else { Partitions::all() };
                is_news |= self.join_lock_out(node, &LockOut { unchecked: waiting, accepted });
            }
        }
        is_news
    }

    fn is_checked(&self, node: NodeId, partition: u32, bits: u8) -> bool {
        self.of(node) == Some(Departure::Rejected)
            || self.lock_outs.get(&node).is_some_and(|it| it.unchecked.excludes(partition, bits))
    }

    pub(super) fn join_lock_out(&mut self, node: NodeId, other: &LockOut) -> bool {
        let known = self.lock_outs.get(&node).unwrap_or(other);
        let joined = LockOut {
            unchecked: known.unchecked.intersection(&other.unchecked),
            accepted: known.accepted.intersection(&other.accepted),
        };
        if joined.accepted.0.is_empty() || self.of(node) == Some(Departure::Rejected) {
            return self.note(node, Departure::Rejected);
        }
        self.note(node, Departure::Replaced);
        self.lock_outs.insert(node, joined.clone()) != Some(joined)
    }
}

impl LockOut {
    pub(super) fn has_begun(&self) -> bool {
        !self.accepted.covers(1)
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        for (kind, partitions) in [(UNCHECKED, &self.unchecked), (ACCEPTED, &self.accepted)] {
            let mut ids = partitions.0.iter().copied().peekable();
            while ids.peek().is_some() {
                bytes.extend((0..4).flat_map(|_| ids.next().unwrap_or(0).to_be_bytes()));
                bytes.push(kind);
            }
        }
    }

    pub(super) fn decode_entry(&mut self, kind: u8, body: &[u8]) {
        let partitions = if kind == UNCHECKED { &mut self.unchecked } else { &mut self.accepted };
        partitions.0.extend(body.as_chunks().0.iter().map(|id| u32::from_be_bytes(*id)).filter(|id| *id != 0));
    }
}

impl Partitions {
    fn all() -> Self {
        Self(BTreeSet::from([1]))
    }

    fn covers(&self, id: u32) -> bool {
        (0..=id.ilog2()).any(|shift| self.0.contains(&(id >> shift)))
    }

    /// A caller that has missed a split gets `false`.
    fn excludes(&self, partition: u32, bits: u8) -> bool {
        !self.covers(1 << bits | partition) && self.0.last().is_none_or(|finest| finest.ilog2() <= u32::from(bits))
    }

    fn intersection(&self, other: &Self) -> Self {
        let theirs = other.0.iter().filter(|id| self.covers(**id));
        Self(self.0.iter().filter(|id| other.covers(**id)).chain(theirs).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;
    use core::ops::Range;

    use super::{Departure, Departures, LISTED_MAX, NodeId, StoreKey};
    use crate::layout::{Layout, MemberState};

    const BITS: u8 = 4;

    /// Nodes 1 and 2 were replaced.
    fn replaced() -> Departures {
        let mut departures = Departures::default();
        departures.note(NodeId(1), Departure::Replaced);
        departures.note(NodeId(2), Departure::Replaced);
        departures
    }

    /// Nodes 3 and 4 are active.
    fn layout(bits: u8) -> Layout {
        let mut layout = Layout::round_robin(4, bits, 1);
        layout.members[..2].iter_mut().for_each(|member| member.state = MemberState::Leaving);
        layout
    }

    /// Partition 15 is moving.
    fn audit(departures: &mut Departures, absent: &[(u128, Range<u32>)], is_overdue: bool) -> bool {
        let absent = absent.iter().map(|(node, held)| (NodeId(*node), held.clone().collect())).collect();
        let is_news = departures.advance_lock_outs(&absent, &layout(BITS), |at| at != 15, |_| is_overdue);
        assert_eq!(Departures::decode(&departures.encode()), *departures);
        is_news
    }

    fn accepted(departures: &Departures, node: u128, bits: u8) -> Vec<u32> {
        (0..1 << bits).filter(|at| !departures.locks_out(NodeId(node), *at, bits)).collect()
    }

    #[test]
    fn a_lock_out_completes_although_some_custodian_is_always_down() {
        let mut departures = replaced();
        assert!(audit(&mut departures, &[(1, 0..8)], false));
        assert!(!audit(&mut departures, &[(1, 0..8), (3, 0..16)], true));
        assert!(!departures.is_locked_out(NodeId(1)));
        assert!(audit(&mut departures, &[(1, 0..8), (3, 3..12)], true));
        assert_eq!(accepted(&departures, 1, BITS), [3, 4, 5, 6, 7]);
        assert!(!audit(&mut departures, &[(1, 0..8), (3, 3..12)], true));
        assert!(audit(&mut departures, &[(1, 0..8), (4, 0..3)], true));
        assert_eq!(departures.of(NodeId(1)), Some(Departure::Rejected));
        assert!(!departures.is_locked_out(NodeId(3)) && !departures.is_locked_out(NodeId(4)));
    }

    #[test]
    fn replaced_nodes_wait_for_each_other_only_if_they_failed_together() {
        let (mut together, mut in_turn) = (replaced(), replaced());
        audit(&mut in_turn, &[(1, 0..8)], false);
        for _ in 0..2 {
            audit(&mut together, &[(1, 0..8), (2, 6..16)], true);
            audit(&mut in_turn, &[(1, 0..8), (2, 6..16)], true);
        }
        assert_eq!([1, 2].map(|node| accepted(&together, node, BITS)), [&[6, 7][..], &[6, 7, 15]]);
        assert_eq!([1, 2].map(|node| accepted(&in_turn, node, BITS)), [&[][..], &[15]]);
    }

    #[test]
    fn a_node_that_has_rejoined_is_waited_for_and_not_locked_out() {
        let mut departures = replaced();
        departures.note(NodeId(3), Departure::Rejected);
        departures.note(NodeId(4), Departure::Replaced);
        audit(&mut departures, &[(1, 0..8), (3, 6..10), (4, 10..12)], true);
        assert_eq!(accepted(&departures, 1, BITS), [6, 7]);
        assert!(!departures.is_locked_out(NodeId(4)));
    }

    #[test]
    fn a_lock_out_survives_splits_skipped_layouts_and_merges() {
        let (mut one, mut other) = (replaced(), replaced());
        audit(&mut one, &[(1, 0..8), (3, 1..3)], true);
        audit(&mut other, &[(1, 0..8), (3, 0..2)], true);
        let mut layout = Layout { epoch: 9, ..Layout::round_robin(3, 0, 1) };
        layout.members[0].state = MemberState::Leaving;
        one.follow(&layout);
        assert!(one.join(&other) && !one.join(&other));
        assert_eq!(accepted(&one, 1, BITS + 1), [2, 3]);
        assert!(accepted(&one, 1, BITS - 1).contains(&0));
        let rejected = [0x0f, 0x10, 0x1f, 0x20].map(|byte| one.locks_out_key(NodeId(1), &StoreKey([byte; 32])));
        assert_eq!(rejected, [true, false, false, true]);
    }

    #[test]
    fn a_lock_out_waits_while_it_would_list_too_many_partitions() {
        let absent = [(NodeId(1), (0..LISTED_MAX as u32).collect())].into();
        assert!(!replaced().advance_lock_outs(&absent, &layout(16), |at| at == 0, |_| true));
        assert!(replaced().advance_lock_outs(&absent, &layout(16), |at| at != 0, |_| true));
    }
}
