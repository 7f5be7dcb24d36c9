//! The layouts that the planner starts from: the newest one and, while partitions are still moving, its predecessors.

use alloc::{collections::BTreeSet, sync::Arc, vec::Vec};

use crate::{
    ident::NodeId,
    layout::{Layout, MemberState, NodeIndex},
    rebalance_progress::RebalanceProgress,
    ring::Ring,
};

/// The layouts that are known: a ring, or its newest layout alone.
#[derive(Clone, Copy, Debug)]
pub struct RingHistory<'a> {
    newest: &'a Layout,
    ring: Option<&'a Ring>,
}

impl<'a> RingHistory<'a> {
    pub(super) fn newest(&self) -> &'a Layout {
        self.newest
    }

    /// Finds an earlier layout with the same nodes, weights, zones and replication factor as `next`. Reverting to it
    /// returns every partition to its previous owners. This applies only while partitions are still moving; afterward,
    /// former owners have deleted their copies.
    pub(super) fn returns_to(&self, next: &Layout) -> Option<&'a Layout> {
        if self.newest.spans.are_stable() {
            return None;
        }
        let is_like = |layout: &&Layout| {
            layout.replicas == next.replicas
                && layout.partition_bits <= next.partition_bits
                && active(layout).eq(active(next))
        };
        let latest = self.ring?.layouts().rev().map(Arc::as_ref).find(is_like);
        // Nothing has to be reverted to get to the newest layout itself.
        latest.filter(|layout| layout.epoch < self.newest.epoch)
    }

    /// The owners of each possibly active configuration of a partition of the newest layout, newest first, given that
    /// all before `oldest` are retired. If layouts are missing, the last item is an error with an upper bound on the
    /// number of further configurations.
    pub(super) fn configurations(
        &self,
        partition: u32,
        oldest: u64,
    ) -> impl Iterator<Item = Result<Vec<NodeIndex>, u64>> {
        let owners = self.newest.owners(partition).collect();
        let mut next = Some((self.newest.spans.of(partition).since, Ok(owners)));
        core::iter::from_fn(move || {
            let (epoch, owners) = next.take()?;
            if epoch > oldest && owners.is_ok() {
                let before = self.ring.and_then(|ring| ring.layout(epoch - 1));
                next = Some(before.map_or((epoch, Err(epoch - oldest)), |before| {
                    let partition = partition >> (self.newest.partition_bits - before.partition_bits);
                    (before.spans.of(partition).since, Ok(before.owners(partition).collect()))
                }));
            }
            Some(owners)
        })
    }

    /// The oldest configuration of a partition of the newest layout that may be active, given what is confirmed.
    pub(super) fn oldest(&self, partition: u32, proven: &RebalanceProgress) -> u64 {
        let span = self.newest.spans.of(partition);
        if proven.is_stable(partition) { span.since } else { span.oldest }
    }

    /// The members of any configuration that may be active; `None` if the layouts needed to determine them are missing.
    pub(super) fn owners(&self, proven: &RebalanceProgress) -> Option<BTreeSet<NodeIndex>> {
        let mut owners: BTreeSet<NodeIndex> = self.newest.slots.iter().map(|slot| NodeIndex(*slot)).collect();
        let partitions = 0..self.newest.partitions();
        for partition in partitions.filter(|partition| !self.newest.spans.of(*partition).is_stable()) {
            for configuration in self.configurations(partition, self.oldest(partition, proven)) {
                owners.extend(configuration.ok()?);
            }
        }
        Some(owners)
    }
}

/// The inputs that determine ownership: the indexes, IDs, weights and zones of the active nodes.
fn active(layout: &Layout) -> impl Iterator<Item = (usize, NodeId, u32, &str)> {
    let active = layout.members.iter().enumerate().filter(|(_, member)| member.state == MemberState::Active);
    active.map(|(at, member)| (at, member.id, member.weight, member.zone.as_str()))
}

impl<'a> From<&'a Layout> for RingHistory<'a> {
    fn from(newest: &'a Layout) -> Self {
        Self { newest, ring: None }
    }
}

impl<'a> From<&'a Arc<Layout>> for RingHistory<'a> {
    fn from(newest: &'a Arc<Layout>) -> Self {
        Self { newest, ring: None }
    }
}

impl<'a> From<&'a Ring> for RingHistory<'a> {
    fn from(ring: &'a Ring) -> Self {
        Self { newest: ring.newest(), ring: Some(ring) }
    }
}

impl<'a> From<&'a Arc<Ring>> for RingHistory<'a> {
    fn from(ring: &'a Arc<Ring>) -> Self {
        Self::from(ring.as_ref())
    }
}
