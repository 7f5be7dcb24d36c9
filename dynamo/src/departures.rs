//! Tracks nodes that have left or were replaced, but that the layout still lists (paper, section 4.8.1).
//!
//! A decommissioned node stays [`MemberState::Leaving`] until the next ring change, and is usually shut down long
//! before. By then it can't be asked whether it has handed over all its data. So it announces that while it still runs,
//! and the other nodes store the announcement.
//!
//! A replaced node is dead and announces nothing; only the operator asserts that it will not return. If it does return,
//! it hands over any data that only it has. That ends once something that it may still hold has been purged: from then
//! on its records are rejected, or deleted data would come back. In a ring that limits which nodes may hold a partition
//! ([`crate::custody`]), this happens one partition at a time ([`lock_out`]).
//!
//! Nodes merge their sets of departures when they have the same layout. Departures do not affect quorums:
//! [`crate::rebalance`] decides when former owners stop counting.

pub mod lock_out;

use alloc::{collections::BTreeMap, vec::Vec};

use self::lock_out::LockOut;
use crate::{
    ident::NodeId,
    layout::{Layout, MemberState, NODES_MAX},
};

/// The size of an encoded entry: the node, and how it departed.
const ENTRY_BYTES: usize = 17;

/// The maximum size of an encoded set, which lists every node of the largest ring.
pub const DEPARTURES_BYTES_MAX: usize = 8 + ENTRY_BYTES * NODES_MAX;

/// How a node departed. If two reports differ, the later variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Departure {
    /// Another node replaced it. It has not announced that it handed over everything, and may still do so.
    Replaced,
    /// It has handed over everything, and accepts no more writes.
    Left,
    /// It was replaced, and its records are rejected.
    Rejected,
}

/// This node's record of the departed nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Departures {
    /// The epoch of the layout under which the departures hold.
    epoch: u64,
    nodes: BTreeMap<NodeId, Departure>,
    /// The lock-outs in progress: replaced nodes that are not yet [`Departure::Rejected`].
    lock_outs: BTreeMap<NodeId, LockOut>,
}

impl Departures {
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn of(&self, node: NodeId) -> Option<Departure> {
        self.nodes.get(&node).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeId, Departure)> + '_ {
        self.nodes.iter().map(|(node, departure)| (*node, *departure))
    }

    /// Advances to a newer layout. The departure of a node that is active again is dropped, because it will have new
    /// data to hand over. If layouts were skipped, a node may have been active in between, so its departure is dropped
    /// too. A node whose records are rejected, even in part, stays rejected as long as the layout lists it.
    pub fn follow(&mut self, layout: &Layout) {
        if layout.epoch <= self.epoch {
            return;
        }
        let is_next = layout.epoch == self.epoch + 1;
        self.nodes.retain(|node, departure| {
            let member = layout.member_with_id(*node);
            match (member.map(|member| member.state), *departure) {
                (Some(_), Departure::Rejected) => true,
                (Some(_), _) if self.lock_outs.get(node).is_some_and(LockOut::has_begun) => true,
                (Some(MemberState::Leaving), Departure::Replaced | Departure::Left) => is_next,
                (Some(MemberState::Active | MemberState::Lost | MemberState::Gone) | None, _) => false,
            }
        });
        self.lock_outs.retain(|node, _| self.nodes.contains_key(node));
        self.epoch = layout.epoch;
    }

    /// Records a departure under the current layout. Returns `false` if it was already recorded.
    pub fn note(&mut self, node: NodeId, departure: Departure) -> bool {
        let is_new = self.of(node) < Some(departure);
        if is_new {
            self.nodes.insert(node, departure);
        }
        if departure == Departure::Rejected {
            self.lock_outs.remove(&node);
        }
        is_new
    }

    /// Joins what another node knows; `false` if nothing was new. A departure under another layout need not hold under
    /// this one, but that a node's records are rejected stays true.
    pub fn join(&mut self, other: &Self) -> bool {
        let counts = |departure: Departure| other.epoch == self.epoch || departure == Departure::Rejected;
        let known: Vec<(NodeId, Departure)> = other.iter().filter(|(_, departure)| counts(*departure)).collect();
        let mut is_news =
            known.into_iter().fold(false, |is_news, (node, departure)| is_news | self.note(node, departure));
        for (node, lock_out) in &other.lock_outs {
            if other.epoch == self.epoch || lock_out.has_begun() {
                is_news |= self.join_lock_out(*node, lock_out);
            }
        }
        is_news
    }

    /// The bytes that are stored and sent: the epoch, then for each node its identity and how it departed; big-endian.
    /// The entries of a node's lock-out follow its own.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.epoch.to_be_bytes().to_vec();
        for (node, departure) in self.iter() {
            bytes.extend_from_slice(&node.0.to_be_bytes());
            bytes.push(match departure {
                Departure::Replaced => 1,
                Departure::Left => 2,
                Departure::Rejected => 3,
            });
            if let Some(lock_out) = self.lock_outs.get(&node) {
                lock_out.encode(&mut bytes);
            }
        }
        bytes
    }

    /// Reads what [`Departures::encode`] wrote. A node that knows of no departures sends nothing, and kinds of
    /// departure that only a newer version knows are left out.
    pub fn decode(bytes: &[u8]) -> Self {
        let Some((epoch, entries)) = bytes.split_first_chunk() else { return Self::default() };
        let (mut decoded, mut node) = (Self { epoch: u64::from_be_bytes(*epoch), ..Self::default() }, NodeId(0));
        for [body @ .., kind] in entries.as_chunks::<ENTRY_BYTES>().0 {
            let departure = match *kind {
                1 => Departure::Replaced,
                2 => Departure::Left,
                3 => Departure::Rejected,
                lock_out::UNCHECKED | lock_out::ACCEPTED if decoded.nodes.contains_key(&node) => {
                    decoded.lock_outs.entry(node).or_default().decode_entry(*kind, body);
                    continue;
                }
                _ => continue,
            };
            node = NodeId(u128::from_be_bytes(*body));
            decoded.nodes.insert(node, departure);
        }
        decoded.lock_outs.retain(|_, lock_out| *lock_out != LockOut::default());
        decoded
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::{Departure, Departures};
    use crate::{
        ident::NodeId,
        layout::{Layout, MemberState},
    };

    /// The nodes 1 to 3 in these states.
    fn layout(epoch: u64, states: [MemberState; 3]) -> Layout {
        let mut layout = Layout { epoch, ..Layout::round_robin(3, 0, 1) };
        layout.members.iter_mut().zip(states).for_each(|(member, state)| member.state = state);
        layout
    }

    const LEAVING: MemberState = MemberState::Leaving;
    const ACTIVE: MemberState = MemberState::Active;

    fn departed(epoch: u64) -> Departures {
        let mut departures = Departures::default();
        departures.follow(&layout(epoch, [LEAVING; 3]));
        departures.note(NodeId(1), Departure::Left);
        departures.note(NodeId(2), Departure::Rejected);
        departures.note(NodeId(3), Departure::Replaced);
        departures
    }

    #[test]
    fn who_left_is_remembered_from_layout_to_layout_until_it_is_taken_back() {
        let mut departures = departed(4);
        departures.follow(&layout(5, [LEAVING; 3]));
        assert_eq!(departures.of(NodeId(1)), Some(Departure::Left));
        departures.follow(&layout(6, [ACTIVE, LEAVING, LEAVING]));
        assert_eq!((departures.of(NodeId(1)), departures.of(NodeId(3))), (None, Some(Departure::Replaced)));
        // Once it leaves again it has something to hand over.
        departures.follow(&layout(7, [LEAVING; 3]));
        assert_eq!(departures.of(NodeId(1)), None);
    }

    #[test]
    fn who_may_have_been_taken_back_in_between_is_asked_again_and_who_is_forgotten_stays_so() {
        let mut departures = departed(4);
        departures.follow(&layout(6, [LEAVING; 3]));
        assert_eq!(departures.iter().collect::<Vec<_>>(), [(NodeId(2), Departure::Rejected)]);
        departures.follow(&layout(9, [LEAVING, MemberState::Gone, LEAVING]));
        assert_eq!(departures.of(NodeId(2)), Some(Departure::Rejected));
    }

    #[test]
    fn what_was_true_under_another_layout_is_not_believed() {
        let mut behind = Departures::default();
        behind.follow(&layout(3, [LEAVING; 3]));
        assert!(behind.join(&departed(4)) && !behind.join(&departed(4)));
        assert_eq!(behind.iter().collect::<Vec<_>>(), [(NodeId(2), Departure::Rejected)]);
        behind.follow(&layout(4, [LEAVING; 3]));
        assert!(behind.join(&departed(4)));
        assert_eq!(behind, departed(4));
        // The later departure counts, in whatever order reports arrive.
        assert!(!behind.note(NodeId(2), Departure::Left) && behind.note(NodeId(3), Departure::Left));
    }

    #[test]
    fn it_is_read_back_and_what_is_unknown_is_left_out() {
        let departures = departed(4);
        assert_eq!(Departures::decode(&departures.encode()), departures);
        assert_eq!(Departures::decode(&[]), Departures::default());
        let mut newer = departures.encode();
        newer.extend([0; 16]);
        newer.push(9);
        assert_eq!(Departures::decode(&newer), departures);
    }
}
