//! The state of this node's partitions, as background maintenance sees it. It combines the store's metadata *row* for
//! each partition with any newer *view* that peers have reported. A view identifies the sets of owners that are active
//! for a partition. Requests to peers take their view from here, because a layout alone does not show how far a move
//! has progressed.
//!
//! This module makes no decisions: [`crate::rebalance`] chooses the next step for a moving partition.

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};

use crate::{
    layout::{Layout, MemberState, NodeIndex, View},
    peer::PartitionStatus,
    ring::{OwnerSet, Ring},
};

#[derive(Clone, Debug)]
pub struct LocalPartitions {
    me: Option<NodeIndex>,
    ring: Arc<Ring>,
    /// This node's rows, by partition under the newest layout.
    rows: BTreeMap<u32, PartitionStatus>,
    /// Views of partitions without a row here, as peers reported them.
    reported_views: BTreeMap<u32, View>,
}

/// A layout that is needed to continue is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingLayout {
    pub epoch: u64,
}

impl LocalPartitions {
    /// Builds the state of node `me` from its rows. Rows of partitions that are not in the newest layout are ignored.
    pub fn new(me: Option<NodeIndex>, ring: Arc<Ring>, rows: Vec<PartitionStatus>) -> Self {
        let bits = ring.newest().partition_bits;
        let rows = rows.into_iter().filter(|row| row.view.bits == bits).map(|row| (row.view.prefix, row)).collect();
        Self { me, ring, rows, reported_views: BTreeMap::new() }
    }

    /// This node; `None` while it is not in the ring.
    pub fn me(&self) -> Option<NodeIndex> {
        self.me
    }

    pub fn ring(&self) -> &Arc<Ring> {
        &self.ring
    }

    pub fn layout(&self) -> &Arc<Layout> {
        self.ring.newest()
    }

    pub fn rows(&self) -> impl Iterator<Item = (u32, &PartitionStatus)> {
        self.rows.iter().map(|(partition, row)| (*partition, row))
    }

    pub fn row(&self, partition: u32) -> Option<&PartitionStatus> {
        self.rows.get(&partition)
    }

    /// Whether this node has records of a partition, as an owner or not.
    pub fn holds(&self, partition: u32) -> bool {
        self.rows.get(&partition).is_some_and(|row| !row.is_moved)
    }

    /// The view to use in requests for a partition: the local row's, else the one that peers reported, else the oldest
    /// possible one, which a replica with a newer view will correct.
    pub fn view(&self, partition: u32) -> View {
        let known =
            self.rows.get(&partition).map(|row| row.view).or_else(|| self.reported_views.get(&partition).copied());
        known.unwrap_or_else(|| self.layout().view(partition))
    }

    /// Records a row that the store has reported. Returns `false` if nothing changed that affects the next step.
    pub fn note(&mut self, row: PartitionStatus) -> bool {
        if row.view.bits != self.layout().partition_bits {
            return false;
        }
        let decisive = |row: PartitionStatus| (row.view, row.full_epoch, row.is_moved, row.copied == u64::MAX);
        let before = self.rows.insert(row.view.prefix, row);
        before.map(decisive) != Some(decisive(row))
    }

    /// Records that a local row has this view. Returns `false` if that was already known.
    pub fn note_view(&mut self, view: View) -> bool {
        if view.bits != self.layout().partition_bits {
            return false;
        }
        let row = self.rows.entry(view.prefix).or_insert(PartitionStatus::new(View { lo: 0, hi: 0, ..view }));
        if row.view.covers(&view) {
            return false;
        }
        row.view = row.view.join(&view);
        true
    }

    /// A peer reported this view of a partition; `true` if the row here is older and has to adopt it.
    pub fn observe_peer_view(&mut self, view: View) -> bool {
        if view.bits != self.layout().partition_bits {
            return false;
        }
        match self.rows.get(&view.prefix) {
            Some(row) => !row.view.covers(&view),
            None => {
                let known = self.reported_views.entry(view.prefix).or_insert(view);
                *known = known.join(&view);
                false
            }
        }
    }

    /// The configurations that a view calls active, the oldest first; or the layout that must be fetched for this.
    pub fn configurations(&self, view: &View) -> Result<Vec<OwnerSet>, MissingLayout> {
        self.ring.configurations(&view.first_key().id(), view).ok_or_else(|| self.missing(view))
    }

    /// The owners of a partition under the oldest active configuration: their copies are complete, and they sync with
    /// each other. Empty if the layout is missing.
    pub fn oldest_owners(&self, view: &View) -> Vec<NodeIndex> {
        let oldest = View { hi: view.lo, ..*view };
        let found = self.ring.configurations(&oldest.first_key().id(), &oldest);
        found.and_then(|found| found.into_iter().next()).map(|set| set.owners).unwrap_or_default()
    }

    /// The peers that this node syncs a partition with: the other owners whose copies are complete, if its own is.
    pub fn partners(&self, partition: u32) -> Vec<NodeIndex> {
        let (Some(me), Some(row)) = (self.me, self.rows.get(&partition)) else { return Vec::new() };
        let owners = self.oldest_owners(&row.view);
        if row.is_moved || !owners.contains(&me) || self.is_force_removed() {
            return Vec::new();
        }
        owners.into_iter().filter(|owner| *owner != me && !self.is_removed(*owner)).collect()
    }

    pub fn is_removed(&self, node: NodeIndex) -> bool {
        self.layout().member(node).is_none_or(|member| matches!(member.state, MemberState::Lost | MemberState::Gone))
    }

    /// Whether this node may have been force-removed: a layout that calls it gone, or does not list it, does not say
    /// how it went. Audits do not wait for it, so it hands nothing over, or deleted data would return.
    pub fn is_force_removed(&self) -> bool {
        self.me.is_none_or(|me| self.is_removed(me))
    }

    /// The layout that is missing to understand a view.
    fn missing(&self, view: &View) -> MissingLayout {
        let oldest = self.ring.layouts().next().map_or(self.ring.epoch(), |layout| layout.epoch);
        let newer = view.hi > self.ring.epoch();
        MissingLayout { epoch: if newer { self.ring.epoch() + 1 } else { oldest.saturating_sub(1).max(1) } }
    }
}
