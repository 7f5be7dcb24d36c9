//! Orders the owners of each partition. The first one coordinates its writes. If partitions with the same owners share
//! it, their writes travel in the same calls and share a flush on each disk. Between distant zones they are spread
//! instead, so that no zone's clients pay a round trip for every write.

use alloc::{collections::BTreeMap, vec, vec::Vec};
use core::{cmp::Reverse, mem};

use crate::{
    layout::{Layout, NodeIndex, SLOT_EMPTY},
    rebalance_progress::RebalanceProgress,
    staging::active,
    upgrade::{ClusterVersion, Feature},
};

/// A node gives up sets of partitions while it coordinates more than this part of its share.
const BURDEN_PERCENT_MAX: u64 = 115;

/// How a layout chooses the first owners of the partitions that have the same owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstOwners {
    Shared,
    Spread,
}

/// The partitions of each set of owners. The sets are sorted by node index.
type OwnerSets = BTreeMap<Vec<u16>, Vec<u32>>;

impl Layout {
    /// The owners of a partition in the order in which they take on its background work. Since first owners are shared,
    /// it rotates from one partition to the next.
    pub fn owners_on_duty(&self, partition: u32, version: ClusterVersion) -> impl Iterator<Item = NodeIndex> + '_ {
        let (owners, count) = (self.owners(partition), self.owners(partition).count());
        let turn = if version >= Feature::SharedFirstOwners.since() { partition as usize } else { 0 };
        owners.cycle().skip(turn % count.max(1)).take(count)
    }

    /// Whether all partitions with the same owners have the same first owner.
    pub fn shares_first_owners(&self) -> bool {
        self.owner_sets().values().all(|partitions| self.common_first(partitions).is_some())
    }

    /// The successor that differs only in the order of owners, and so moves no data. `None` if the first owners are as
    /// wanted already.
    pub fn reordered(&self, wanted: FirstOwners, progress: &RebalanceProgress) -> Option<Self> {
        let mut next = Self { epoch: self.epoch.checked_add(1)?, parent_hash: self.hash(), ..self.clone() };
        match wanted {
            FirstOwners::Shared => next.share_first_owners(),
            FirstOwners::Spread if self.shares_first_owners() => next.spread_first_owners(),
            FirstOwners::Spread => {}
        }
        next.spans = next.spans_after(self, |partition| progress.is_stable(partition));
        (next.slots != self.slots).then_some(next)
    }

    /// Whether this layout differs from its predecessor only in the order of owners.
    pub fn only_reorders(&self, before: &Self) -> bool {
        let settings = |layout: &Self| (layout.replicas, layout.partition_bits);
        (&self.members, &self.buckets, settings(self)) == (&before.members, &before.buckets, settings(before))
            && self.slots != before.slots
            && (0..self.partitions()).all(|partition| self.keeps_owners(before, partition))
    }

    /// Gives each set of owners one first owner. A set that has one keeps it, unless that node coordinates far more
    /// than its share. The others, largest first, get the owner that coordinates least for its weight.
    pub fn share_first_owners(&mut self) {
        let with_first = |(owners, partitions): (_, Vec<u32>)| (self.common_first(&partitions), owners, partitions);
        let mut sets: Vec<_> = self.owner_sets().into_iter().map(with_first).collect();
        sets.sort_by_key(|(.., partitions)| Reverse(partitions.len()));
        let mut coordinated = vec![0; self.members.len()];
        for (first, _, partitions) in &sets {
            first.iter().for_each(|first| coordinated[usize::from(*first)] += partitions.len() as u64);
        }
        let burden = |node: u16, count: u64| (count << 32) / u64::from(self.members[usize::from(node)].weight.max(1));
        let weights: u64 = active(self).map(|member| u64::from(member.weight)).sum();
        let burden_max = (u64::from(self.partitions()) << 32) / weights.max(1) * BURDEN_PERCENT_MAX / 100;
        // Each move lowers the higher of two burdens, so this ends.
        let mut has_moved = true;
        while mem::take(&mut has_moved) {
            for (first, owners, partitions) in &mut sets {
                let count = partitions.len() as u64;
                let present = first.map_or(u64::MAX, |first| burden(first, coordinated[usize::from(first)]));
                let offers =
                    owners.iter().map(|owner| (burden(*owner, coordinated[usize::from(*owner)] + count), *owner));
                if let Some((_, owner)) = offers.min().filter(|(lower, _)| present > burden_max.max(*lower)) {
                    first.replace(owner).into_iter().for_each(|former| coordinated[usize::from(former)] -= count);
                    coordinated[usize::from(owner)] += count;
                    has_moved = true;
                }
            }
        }
        for (first, _, partitions) in sets {
            partitions
                .iter()
                .zip(first.iter().cycle())
                .for_each(|(partition, first)| self.put_first(*partition, *first));
        }
    }

    /// Lets the owners of each set take turns.
    fn spread_first_owners(&mut self) {
        for (owners, partitions) in self.owner_sets().into_iter().filter(|(_, partitions)| partitions.len() > 1) {
            for (partition, first) in partitions.into_iter().zip(owners.into_iter().cycle()) {
                self.put_first(partition, first);
            }
        }
    }

    fn owner_sets(&self) -> OwnerSets {
        let mut sets = OwnerSets::new();
        for partition in 0..self.partitions() {
            let mut owners: Vec<u16> = self.owners(partition).map(|owner| owner.0).collect();
            owners.sort_unstable();
            sets.entry(owners).or_default().push(partition);
        }
        sets
    }

    fn common_first(&self, partitions: &[u32]) -> Option<u16> {
        let mut firsts =
            partitions.iter().map(|partition| self.slots[*partition as usize * usize::from(self.replicas)]);
        firsts.next().filter(|first| *first != SLOT_EMPTY && firsts.all(|other| other == *first))
    }

    fn put_first(&mut self, partition: u32, first: u16) {
        let replicas = usize::from(self.replicas);
        let owners = &mut self.slots[partition as usize * replicas..][..replicas];
        owners.swap(0, owners.iter().position(|owner| *owner == first).unwrap_or(0));
    }
}
