//! Assigns slots (partition replicas) to *bins*. The planner runs this twice: first with zones as the bins, then with
//! the nodes of each slot's zone as the bins.
//!
//! Every bin has a target number of slots. First, empty slots are *filled* from the bins below their targets. Then
//! slots are *shifted* from bins above their targets to bins below. Where no shift is possible, because the receiving
//! bin already holds that partition, slots are passed along a *chain* of bins ([`super::chain`]). All other slots stay
//! where they are, so a plan moves little data.

use core::ops::Range;

use super::{
    bins::{Bins, NONE, Open},
    occupants::Occupants,
};
use crate::random::Random;

/// The state of one level of placement.
pub(super) struct Placement<'a> {
    /// The number of slots per partition.
    pub owners: usize,
    pub order: &'a [u32],
    /// The group of each slot; empty when all are of group 0.
    pub groups: &'a [u16],
    /// The bin of each slot, or [`NONE`].
    pub slots: &'a mut [u16],
    pub bins: &'a mut Bins,
    /// The nodes in the slots, where bins are zones.
    pub tenants: Option<Occupants<'a>>,
    pub random: &'a mut Random,
}

/// Which bins may take another slot of a partition, from most to least preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd)]
enum Eligibility {
    /// Bins that have none of the partition's slots yet, so that replicas spread as widely as possible.
    Apart,
    /// Also those below their limit that have a node waiting which is not yet an owner. Without one, a node would have
    /// to give up another slot.
    Awaited,
    /// All bins that are below their limit.
    Room,
}

impl Placement<'_> {
    /// Brings every bin to its target as far as the partitions allow, trying the cheapest methods first.
    pub(super) fn settle(mut self) {
        self.fill();
        self.shift();
        self.chain();
    }

    /// Assigns every empty slot to a bin that is below its target. If none fits, it takes the bin that is least above
    /// its target, and the later steps correct the excess.
    fn fill(&mut self) {
        let mut open = Open::new(self.bins, self.random);
        for &partition in self.order {
            for slot in self.slots_of(partition) {
                if self.slots[slot] != NONE {
                    continue;
                }
                let group = self.group(slot);
                let receiver = self.receiver(&mut open, group, partition, Eligibility::Room);
                if let Some(bin) = receiver.or_else(|| self.least_full(group, partition)) {
                    let is_shared = self.held_in(partition, bin) > 0;
                    self.assign(slot, bin);
                    open.offer(self.bins, bin, self.random);
                    if is_shared {
                        self.seat(slot, bin, partition);
                    }
                }
            }
        }
    }

    /// Moves slots from bins above their targets to bins below, one by one, where that causes no other moves: the slot
    /// has no node or one that must give it up anyway, and the receiver is new to the partition or has a node waiting.
    fn shift(&mut self) {
        let mut open = Open::new(self.bins, self.random);
        for &partition in self.order {
            if open.is_empty() {
                return;
            }
            for slot in self.slots_of(partition) {
                let bin = self.slots[slot];
                if bin == NONE || !self.bins.is_above(bin) || !self.is_free(slot) {
                    continue;
                }
                let group = self.group(slot);
                if let Some(receiver) = self.receiver(&mut open, group, partition, Eligibility::Awaited) {
                    self.assign(slot, receiver);
                    open.offer(self.bins, receiver, self.random);
                    self.seat(slot, receiver, partition);
                }
            }
        }
    }

    /// Takes from `open` the emptiest bin of the group that may be given a slot of the partition, in the best way there
    /// is up to `worst`.
    fn receiver(&self, open: &mut Open, group: u16, partition: u32, worst: Eligibility) -> Option<u16> {
        let ways =
            [Eligibility::Apart, Eligibility::Awaited, Eligibility::Room].into_iter().filter(|&way| way <= worst);
        ways.filter(|&way| way == Eligibility::Apart || self.tenants.is_some())
            .find_map(|way| open.take(group, |bin| self.may_give(bin, partition, way)))
    }

    /// The bin of the group that is least above its target and may still take a slot of the partition.
    fn least_full(&self, group: u16, partition: u32) -> Option<u16> {
        let of_group = |&bin: &u16| self.bins.group[usize::from(bin)] == group;
        let with_room = self.bins.numbers().filter(of_group).filter(|&bin| self.has_room(partition, bin));
        with_room.min_by_key(|&bin| self.bins.fullness(bin, 1))
    }

    fn seat(&mut self, slot: usize, bin: u16, partition: u32) {
        let owners = self.slots_of(partition);
        if let Some(tenants) = &mut self.tenants {
            tenants.seat(slot, bin, owners, self.random);
        }
    }

    pub(super) fn assign(&mut self, slot: usize, bin: u16) {
        let before = core::mem::replace(&mut self.slots[slot], bin);
        self.bins.held[usize::from(bin)] += 1;
        if before == NONE {
            return;
        }
        self.bins.held[usize::from(before)] -= 1;
        if let Some(tenants) = &mut self.tenants {
            tenants.evict(slot);
        }
    }

    fn is_free(&self, slot: usize) -> bool {
        self.tenants.as_ref().is_none_or(|tenants| tenants.is_free(slot))
    }

    fn may_give(&self, bin: u16, partition: u32, give: Eligibility) -> bool {
        let is_awaited = |tenants: &Occupants<'_>| tenants.is_awaited(bin, self.slots_of(partition));
        match give {
            Eligibility::Apart => self.held_in(partition, bin) == 0,
            Eligibility::Awaited => self.has_room(partition, bin) && self.tenants.as_ref().is_some_and(is_awaited),
            Eligibility::Room => self.has_room(partition, bin),
        }
    }

    pub(super) fn has_room(&self, partition: u32, bin: u16) -> bool {
        self.held_in(partition, bin) < usize::from(self.bins.limit[usize::from(bin)])
    }

    fn held_in(&self, partition: u32, bin: u16) -> usize {
        self.slots[self.slots_of(partition)].iter().filter(|&&held| held == bin).count()
    }

    fn slots_of(&self, partition: u32) -> Range<usize> {
        let first = partition as usize * self.owners;
        first..first + self.owners
    }

    pub(super) fn group(&self, slot: usize) -> u16 {
        self.groups.get(slot).copied().unwrap_or(0)
    }
}
