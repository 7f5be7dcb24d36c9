//! Connection subsetting: routing for a client that connects to only a few nodes, which forward requests for keys that
//! they don't own.
//!
//! Each client ranks the nodes in its own random order, and uses the first usable ones. So clients spread evenly, a
//! failed node is replaced by the next in the order, and a ring change moves few connections.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use dynamo::layout::{MemberState, NodeIndex};

use super::Engine;
use crate::routing::{Kind, Route};

pub(super) struct Subset {
    size: usize,
    seed: u64,
    /// The active nodes in this client's order of preference, with those in its zone first.
    ranked: Vec<NodeIndex>,
}

impl Engine {
    /// Limits operations to `size` nodes. Engines with the same seed choose the same ones.
    pub(crate) fn use_subset(&mut self, size: usize, seed: u64) {
        self.subset = Some(Subset { size, seed, ranked: Vec::new() });
        self.rank_subset();
    }

    pub(super) fn rank_subset(&mut self) {
        let Some(Subset { seed, ranked, .. }) = &mut self.subset else { return };
        let members = &self.layout.members;
        let active = (0..).zip(members).filter(|(_, member)| member.state == MemberState::Active);
        *ranked = active.map(|(at, _)| NodeIndex(at)).collect();
        ranked.sort_by_cached_key(|node| {
            let at = usize::from(node.0);
            (!self.health[at].near, BuildHasherDefault::<DefaultHasher>::new().hash_one((*seed, members[at].id)))
        });
    }

    /// Chooses the node for an operation. `None` leaves the choice to the usual routing: either there is no limit, or
    /// the operation has failed on every node of the subset, which may be cut off from the owners.
    pub(super) fn in_subset(&self, route: Route<'_>) -> Option<NodeIndex> {
        let subset = self.subset.as_ref().filter(|subset| subset.size < subset.ranked.len())?;
        let is_usable = |node: &NodeIndex| self.health[usize::from(node.0)].usable;
        let nodes = subset.ranked.iter().copied().filter(is_usable).take(subset.size);
        let nodes = nodes.filter(|node| !route.tried.contains(node));
        let partition = self.layout.partition(route.id);
        let owners = self.layout.owners(partition).filter(is_usable);
        let cost = |node: &NodeIndex| match (owners.clone().position(|owner| owner == *node), route.kind) {
            (Some(0), _) | (Some(_), Kind::Read) => 0,
            (None, _) => 1,
            // Another owner might coordinate the write itself, while other clients write through the first owner.
            (Some(_), Kind::Write) => 2,
        };
        let least = nodes.clone().map(|node| cost(&node)).min()?;
        let mut best = nodes.filter(|node| cost(node) == least);
        // Choose by partition, so that the operations on a key keep their order.
        best.nth(partition as usize % best.clone().count())
    }
}
