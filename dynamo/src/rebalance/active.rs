//! The sets of owners (*configurations*) that are active while a partition moves, and the majorities of them that each
//! rebalancing step needs. A force-removed node belongs to none of them, so no quorum waits for it.

use alloc::vec::Vec;

use crate::{
    bug::{Bug, is_on},
    layout::{Layout, MemberState, NodeIndex, View},
    local_partitions::{LocalPartitions, MissingLayout},
    peer::PartitionStatus,
    quorum::majority,
    ring::{OwnerSet, Ring},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveConfigurations {
    pub view: View,
    /// The owners of each configuration, oldest first, without force-removed nodes. Never empty.
    sets: Vec<OwnerSet>,
    /// In the same order: how many owners were force-removed.
    lost: Vec<usize>,
    /// The owners of all configurations, including force-removed nodes.
    owners: Vec<NodeIndex>,
    /// Whether the configurations differ in their number of owners, including force-removed nodes.
    is_resized: bool,
    /// The epoch of the newest layout on this node.
    pub(super) epoch: u64,
    /// An owner that became FULL before this layout does not count as FULL.
    full_since: u64,
}

impl ActiveConfigurations {
    /// The configurations that are active under a view. Fails if a layout needed to determine them is missing.
    pub fn new(holdings: &LocalPartitions, view: View) -> Result<Self, MissingLayout> {
        let mut sets = holdings.configurations(&view)?;
        let is_resized = sets.windows(2).any(|pair| pair[0].owners.len() != pair[1].owners.len());
        let mut owners: Vec<NodeIndex> = sets.iter().flat_map(|set| &set.owners).copied().collect();
        owners.sort_unstable();
        owners.dedup();
        let (mut lost, mut full_since) = (Vec::with_capacity(sets.len()), view.hi);
        for set in &mut sets {
            let all = set.owners.len();
            let left = set.owners.iter().filter(|owner| !holdings.is_removed(**owner)).count();
            if left > 0 && 2 * left < all {
                full_since = full_since.max(minority_since(holdings.ring(), &set.owners, view.hi));
            }
            set.owners.retain(|owner| !holdings.is_removed(*owner));
            lost.push(all - left);
        }
        Ok(Self { view, sets, lost, owners, is_resized, epoch: holdings.ring().epoch(), full_since })
    }

    pub fn oldest(&self) -> Option<&OwnerSet> {
        self.sets.first()
    }

    pub fn newest(&self) -> &[NodeIndex] {
        self.sets.last().map_or(&[], |set| &set.owners)
    }

    pub fn older(&self) -> &[OwnerSet] {
        self.sets.split_last().map_or(&[], |(_, older)| older)
    }

    /// Whether a node is an owner in any configuration, even if it was force-removed.
    pub fn includes(&self, node: NodeIndex) -> bool {
        self.owners.contains(&node)
    }

    /// The owners of all configurations, without duplicates.
    pub fn members(&self) -> Vec<NodeIndex> {
        let mut members: Vec<NodeIndex> = self.sets.iter().flat_map(|set| &set.owners).copied().collect();
        members.sort_unstable();
        members.dedup();
        members
    }

    /// Whether these nodes are a majority of the newest configuration; never, if all its owners were force-removed.
    pub fn are_majority_of_newest(&self, nodes: &[NodeIndex]) -> bool {
        let newest = self.sets.last().zip(self.lost.last());
        newest.is_some_and(|(set, lost)| !set.owners.is_empty() && is_majority(set, *lost, nodes))
    }

    /// Whether a node need not become FULL, because it belongs to every active configuration: a majority of such nodes
    /// overlaps every earlier majority. That is not enough if the number of owners changes, and with it the size of a
    /// majority. Nor is it enough if force-removals have made the majority of the newest configuration smaller.
    pub fn was_always_owner(&self, node: NodeIndex) -> bool {
        !self.is_resized && !self.is_newest_minority() && self.sets.iter().all(|set| set.owners.contains(&node))
    }

    /// Whether fewer than half of the owners of the newest configuration remain.
    fn is_newest_minority(&self) -> bool {
        self.sets.last().zip(self.lost.last()).is_some_and(|(set, lost)| set.owners.len() < *lost)
    }

    /// Whether an owner with this state is FULL. When it became so it had all that majorities had acknowledged; later
    /// writes are at a majority of each active configuration. Once fewer than half of the owners of one configuration
    /// remain, such a write may be on these alone, or on the older owners alone: then an owner must merge the remaining
    /// owners once more.
    pub fn is_full(&self, status: &PartitionStatus) -> bool {
        !status.is_moved && status.full_epoch >= self.full_since
    }

    /// The first of the older configurations in which these nodes are no majority.
    pub fn first_without_majority(&self, nodes: &[NodeIndex]) -> Option<&OwnerSet> {
        let mut older = self.older().iter().zip(&self.lost);
        older.find(|(set, lost)| !is_majority(set, **lost, nodes)).map(|(set, _)| set)
    }

    /// Whether the older configurations can be retired, given the states of the newest one's owners: each is FULL, or
    /// belongs to every active configuration.
    pub fn can_retire(&self, statuses: &[(NodeIndex, PartitionStatus)]) -> bool {
        let missing = self.not_full(statuses).len();
        let wanted = self.newest().iter().filter(|node| !self.was_always_owner(**node)).count();
        if is_on(Bug::RetireOnOneFull) && missing < wanted {
            return true;
        }
        missing == 0 && !self.newest().is_empty()
    }

    /// The owners of the newest configuration that must become FULL and did not report that they are.
    pub fn not_full(&self, statuses: &[(NodeIndex, PartitionStatus)]) -> Vec<NodeIndex> {
        let is_full = |node: &NodeIndex| statuses.iter().any(|(of, status)| of == node && self.is_full(status));
        self.newest().iter().copied().filter(|node| !self.was_always_owner(*node) && !is_full(node)).collect()
    }

    /// The view of the partition once only its newest configuration is active.
    pub fn stable_view(&self) -> View {
        View { lo: self.view.hi, ..self.view }
    }
}

/// The first layout from this epoch on under which fewer than half of a configuration's owners remain.
fn minority_since(ring: &Ring, owners: &[NodeIndex], from: u64) -> u64 {
    let is_there = |layout: &Layout, owner: &NodeIndex| {
        layout.member(*owner).is_some_and(|member| matches!(member.state, MemberState::Active | MemberState::Leaving))
    };
    let is_bereft = |layout: &Layout| 2 * owners.iter().filter(|owner| is_there(layout, owner)).count() < owners.len();
    let mut since = ring.layouts().filter(|layout| layout.epoch >= from && is_bereft(layout));
    since.next().map_or(from, |layout| layout.epoch)
}

/// Whether these nodes are a majority of a configuration that lost `lost` more owners to force-removals. Always if no
/// owner remains, because there is none to ask.
fn is_majority(set: &OwnerSet, lost: usize, nodes: &[NodeIndex]) -> bool {
    set.owners.iter().filter(|owner| nodes.contains(owner)).count() >= majority(set.owners.len(), lost)
}
