//! Selects the nodes whose logs are read when a watch covers only a *segment* (a range of key hashes). It must read
//! every node that may have acknowledged an undelivered write to the segment.
//!
//! Normally these are the segment's owners. When a partition moves, its new owners are added. The former owners are
//! dropped only after the rebalance, once the writes in flight have finished and all logs have been read again (a
//! *sweep*). A layout does not list former owners, so a watch that has not seen them reads all members until then.

use alloc::collections::BTreeSet;
use core::ops::Range;

use super::{Contact, Merger, short, stable_epoch};
use crate::{ident::NodeId, layout::Layout};

impl Merger {
    /// Records a node's report that its partitions of the segment have finished moving in this epoch. Layouts only
    /// reflect that after the next ring change, which may never happen.
    pub fn rebalanced(&mut self, node: NodeId, epoch: u64) {
        let is_current = epoch == self.layout.epoch && epoch == self.epoch;
        if self.segment.is_whole()
            || !is_current
            || self.rebalanced.contains(&node)
            || self.newest_stable_epoch() == epoch
        {
            return;
        }
        self.rebalanced.insert(node);
        if self.newest_stable_epoch() == epoch {
            if self.is_running { self.start_sweep() } else { self.end_sweep() }
        }
    }

    /// The nodes to follow under a new layout, or `None` for all. Notes which of them are newcomers.
    pub(super) fn enter_scope(&mut self, layout: &Layout) -> Option<BTreeSet<u64>> {
        if self.segment.is_whole() {
            return None;
        }
        if layout.epoch != self.epoch {
            self.rebalanced.clear();
        }
        let spans = self.segment.partitions(layout.partition_bits).map(|partition| layout.spans.of(partition));
        let moved_epoch = spans.map(|span| span.since).max().unwrap_or(0);
        let has_unseen_owners = match self.epoch {
            0 => self.stable_epoch != layout.epoch,
            seen => moved_epoch > seen + 1,
        };
        if has_unseen_owners {
            self.newcomers.clear();
            return None;
        }
        let followed: BTreeSet<u64> = self.cursors.keys().chain(&self.departed).copied().collect();
        let owners = self.segment_owners(layout);
        if moved_epoch > self.epoch {
            self.newcomers = &owners - &followed;
        }
        Some(&followed | &owners)
    }

    /// Follows only the owners from now on. There must be nothing left to read from other nodes.
    pub(super) fn narrow_scope(&mut self) {
        if !self.segment.is_whole() {
            let owners = self.segment_owners(&self.layout);
            self.cursors.retain(|node, _| owners.contains(node));
            self.departed.retain(|node| owners.contains(node));
        }
    }

    /// The nodes that a new watch queries first: the owners, until they have responded. Their replies may show that no
    /// other node is needed.
    pub(super) fn first_to_ask(&self) -> Option<BTreeSet<u64>> {
        if self.segment.is_whole() || self.is_running {
            return None;
        }
        let is_awaited = |node: &u64| self.cursors.get(node).is_some_and(|cursor| cursor.contact == Contact::New);
        Some(self.segment_owners(&self.layout)).filter(|owners| owners.iter().any(is_awaited))
    }

    /// Whether a node can have acknowledged writes only to the partitions that it owns now.
    pub(super) fn is_newcomer(&self, node: u64) -> bool {
        self.newcomers.contains(&node) && self.cursors.contains_key(&node)
    }

    /// The stable epoch after a sweep that starts now.
    pub(super) fn newest_stable_epoch(&self) -> u64 {
        let layout = &self.layout;
        if self.segment.is_whole() {
            return stable_epoch(layout, self.segment);
        }
        let has_reported = |owner| layout.member(owner).is_some_and(|member| self.rebalanced.contains(&member.id));
        let is_stable =
            |partition| layout.spans.of(partition).is_stable() || layout.owners(partition).any(has_reported);
        match self.partitions().all(is_stable) {
            true => layout.epoch,
            false => stable_epoch(layout, self.segment).max(self.stable_epoch),
        }
    }

    pub(super) fn partitions(&self) -> Range<u32> {
        self.segment.partitions(self.layout.partition_bits)
    }

    fn segment_owners(&self, layout: &Layout) -> BTreeSet<u64> {
        let owners = self.segment.partitions(layout.partition_bits).flat_map(|partition| layout.owners(partition));
        owners.filter_map(|owner| layout.member(owner)).map(|member| short(member.id)).collect()
    }
}
