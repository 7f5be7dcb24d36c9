//! A cache of partition views that are newer than those in the newest layout. A *view* identifies a partition's active
//! sets of owners, and changes as the partition moves. Entries come from this node's own partition metadata, and from
//! replicas that rejected an operation because its view was outdated. While no partition moves, the cache is empty and
//! lookups are skipped.
//!
//! The cache is not authoritative: a missing entry costs an operation one round trip, in which a replica reports the
//! newer view. Only a partition's replicas ever advance its view on their own.

use alloc::collections::BTreeMap;

use crate::{
    layout::{Layout, View},
    ring::Ring,
};

/// The maximum number of cached views: 3 MB of memory, and more moving partitions than one coordinator usually
/// encounters. Beyond it, the first entry is dropped, and learned again when it is needed.
const VIEWS_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct ViewCache {
    /// Keyed by prefix length in bits, and prefix. Views that the newest layout covers are never cached.
    views: BTreeMap<(u8, u32), View>,
}

impl ViewCache {
    /// Whether no view is newer than the newest layout.
    pub(super) fn is_empty(&self) -> bool {
        self.views.is_empty()
    }

    /// The newest known view of a partition of the newest layout.
    pub(super) fn view(&self, layout: &Layout, partition: u32) -> View {
        let default = layout.view(partition);
        self.views.get(&(default.bits, partition)).map_or(default, |known| default.join(known))
    }

    /// Adds a view. If the number of partitions has since doubled, the view applies to each child partition.
    pub(super) fn raise(&mut self, view: View, ring: &Ring) {
        let layout = ring.newest();
        let doublings = u32::from(layout.partition_bits.saturating_sub(view.bits));
        let Some(first) = view.prefix.checked_shl(doublings) else { return };
        let bits = view.bits.max(layout.partition_bits);
        for child in (first..=first | ((1 << doublings.min(31)) - 1)).take(VIEWS_MAX) {
            self.insert(View { prefix: child, bits, ..view }, layout);
        }
    }

    /// Drops the views that a newer ring covers.
    pub(super) fn set_ring(&mut self, ring: &Ring) {
        for view in core::mem::take(&mut self.views).into_values() {
            self.raise(view, ring);
        }
    }

    fn insert(&mut self, view: View, layout: &Layout) {
        let partition = (view.bits, view.prefix);
        let joined = self.views.get(&partition).map_or(view, |known| known.join(&view));
        // A view with more bits than the newest layout is kept for the layout in which the number of partitions
        // doubled.
        if view.bits == layout.partition_bits && layout.view(view.prefix).covers(&joined) {
            self.views.remove(&partition);
            return;
        }
        self.views.insert(partition, joined);
        if self.views.len() > VIEWS_MAX {
            self.views.pop_first();
        }
    }
}
