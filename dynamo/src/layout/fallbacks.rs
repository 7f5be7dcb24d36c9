//! Chooses the fallbacks for an unreachable owner: the nodes that store hints in its place, like the next nodes on the
//! ring in the paper (section 4.6).
//!
//! The choice needs no state, and every node and client computes the same result. Starting at the partition, it steps
//! through the layout with a fixed stride, and takes the owners of the partitions that it visits. The stride differs
//! between partitions, so the load of one dead node is spread over many. A fallback comes from the owner's own zone if
//! possible, because the other zones may already hold a replica.

use alloc::vec::Vec;

use super::{Layout, NodeIndex, REPLICAS_MAX};

/// The maximum number of partitions visited in search of one fallback. In a layout with at most this many, every node
/// is found. In a larger one, a zone with 1 % of the nodes is almost certainly found, and a smaller zone is not worth a
/// longer search.
pub const FALLBACK_STEPS_MAX: u32 = 1024;

/// The maximum number of fallbacks of a partition: two for each replica that it can have. If this many refuse, the
/// cluster has lost more than other nodes can compensate for, and a longer search would only cost time.
pub const FALLBACKS_MAX: usize = 2 * REPLICAS_MAX as usize;

/// The fallbacks of one partition; see [`Layout::fallbacks`].
pub struct Fallbacks<'a, F> {
    layout: &'a Layout,
    partition: u32,
    alive: F,
    /// Unreachable owners that have not been replaced from their own zone yet, the most preferred last.
    away: Vec<NodeIndex>,
    /// Owners, and fallbacks already returned.
    taken: Vec<NodeIndex>,
    /// How many more fallbacks may be returned.
    left: usize,
}

impl Layout {
    /// The fallbacks of a partition, most preferred first: distinct nodes that are `alive` and are not owners. The
    /// first replaces the first unreachable owner, from the same zone if possible, and so on; later ones come from any
    /// zone. There are at most [`FALLBACKS_MAX`], each found lazily by a walk of at most [`FALLBACK_STEPS_MAX`] steps.
    pub fn fallbacks<F: Fn(NodeIndex) -> bool>(&self, partition: u32, alive: F) -> Fallbacks<'_, F> {
        let taken: Vec<NodeIndex> = self.owners(partition).collect();
        let away = taken.iter().rev().copied().filter(|&owner| !alive(owner)).collect();
        Fallbacks { layout: self, partition, alive, away, taken, left: FALLBACKS_MAX }
    }

    /// The owners of the partitions on the walk, with repeats. Nodes must agree on it, since it defines the custodians.
    pub(crate) fn walk_from(&self, partition: u32) -> impl Iterator<Item = NodeIndex> {
        let (partitions, stride) = (self.partitions(), stride(partition));
        (1..partitions.min(FALLBACK_STEPS_MAX + 1))
            .flat_map(move |step| self.owners(partition.wrapping_add(step.wrapping_mul(stride)) % partitions))
    }
}

impl<F: Fn(NodeIndex) -> bool> Fallbacks<'_, F> {
    /// The first node on the walk that is alive, not taken yet, and satisfies `fits`.
    fn walk(&self, fits: impl Fn(NodeIndex) -> bool) -> Option<NodeIndex> {
        self.layout
            .walk_from(self.partition)
            .find(|&node| fits(node) && !self.taken.contains(&node) && (self.alive)(node))
    }

    fn zone(&self, node: NodeIndex) -> Option<&str> {
        self.layout.member(node).map(|member| member.zone.as_str())
    }
}

impl<F: Fn(NodeIndex) -> bool> Iterator for Fallbacks<'_, F> {
    type Item = NodeIndex;

    fn next(&mut self) -> Option<NodeIndex> {
        self.left = self.left.checked_sub(1)?;
        let away = self.away.pop();
        let near = away.and_then(|owner| self.walk(|node| self.zone(node) == self.zone(owner)));
        let found = near.or_else(|| self.walk(|_| true))?;
        self.taken.push(found);
        Some(found)
    }
}

/// The stride of the walk from `partition`. It is odd, so that the walk visits all 2^n partitions, and is scattered by
/// the MurmurHash3 finalizer, which clients in any language can reproduce.
fn stride(partition: u32) -> u32 {
    let mut hash = partition.wrapping_add(1);
    hash = (hash ^ (hash >> 16)).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ (hash >> 13)).wrapping_mul(0xc2b2_ae35);
    (hash ^ (hash >> 16)) | 1
}
