//! Computes the members of the next layout and their node indexes, and which partition assignments carry over to it.
//!
//! A node index must mean the same node in every layout that may still be needed, so indexes are released in steps. A
//! removed member first stays listed as *leaving* or *force-removed*. It becomes *gone* in the next layout once two
//! things hold. It is in no set of owners that may still be active, so no node sends it requests. And it has handed
//! over its records or was force-removed, so it sends none itself.
//!
//! Only the layout after that gives the index to a new node, or drops it from the end of the list. A node with that
//! layout no longer treats any set of owners that included the member as active, because its partition metadata adopts
//! the retirements that layouts record.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec,
    vec::Vec,
};

use super::{Desired, RingHistory};
use crate::{
    ident::NodeId,
    layout::{Layout, Member, MemberState, NodeIndex, SLOT_EMPTY},
};

/// The members of the next layout, by index. `desired` must not contain a node ID twice.
pub(super) fn arrange(past: Option<&RingHistory<'_>>, desired: &Desired) -> Vec<Member> {
    let before = past.map_or(&[][..], |past| &past.newest().members);
    let needed = past.and_then(|past| past.owners(&desired.progress));
    let may_go = |at: u16, member: &Member| {
        let has_nothing = member.state == MemberState::Lost || desired.progress.has_handed_over(NodeIndex(at));
        has_nothing && needed.as_ref().is_some_and(|needed| !needed.contains(&NodeIndex(at)))
    };
    let is_gone = |member: &Member| member.state == MemberState::Gone;
    let mut wanted: BTreeMap<NodeId, &Member> = desired.members.iter().map(|member| (member.id, member)).collect();
    let mut members: Vec<Member> =
        (0..).zip(before).map(|(at, member)| succeed(member, wanted.remove(&member.id), may_go(at, member))).collect();
    let mut newcomers =
        desired.members.iter().filter(|member| wanted.contains_key(&member.id) && !is_gone(member)).cloned();
    for (slot, _) in members.iter_mut().zip(before).filter(|(_, before)| is_gone(before)) {
        match newcomers.next() {
            Some(newcomer) => *slot = newcomer,
            None => break,
        }
    }
    members.extend(newcomers);
    while members.len() <= before.len() && members.last().is_some_and(is_gone) && is_gone(&before[members.len() - 1]) {
        members.pop();
    }
    members
}

fn is_active(member: &Member) -> bool {
    member.state == MemberState::Active
}

/// A member's entry in the next layout, given its desired state. `desired` is `None` for a member that is to leave.
fn succeed(member: &Member, desired: Option<&Member>, may_go: bool) -> Member {
    let wanted = desired.map_or(MemberState::Leaving, |desired| desired.state);
    let state = match (member.state, wanted) {
        (MemberState::Gone, _) => return member.clone(),
        (MemberState::Leaving | MemberState::Lost, MemberState::Leaving | MemberState::Lost | MemberState::Gone)
            if may_go =>
        {
            return Member { state: MemberState::Gone, addresses: Vec::new(), ..member.clone() };
        }
        // A force-removed member stays force-removed: quorums did not wait for it, so its data is out of date.
        (MemberState::Lost, _) => MemberState::Lost,
        (MemberState::Active | MemberState::Leaving, MemberState::Gone) => MemberState::Leaving,
        (MemberState::Active | MemberState::Leaving, state) => state,
    };
    Member { state, ..desired.unwrap_or(member).clone() }
}

/// The slots of the old layout, mapped to the new layout.
pub(super) struct InheritedSlots<'a> {
    old: Option<&'a Layout>,
    /// The layout whose slots are kept as far as possible: the old one, or an earlier one that the change returns to.
    base: Option<&'a Layout>,
    /// By node index: the node that inherits that node's slots. This is the node itself, unless it is replaced.
    heirs: Vec<u16>,
    partition_bits: u8,
}

impl<'a> InheritedSlots<'a> {
    pub(super) fn new(
        old: Option<&'a Layout>,
        former: Option<&'a Layout>,
        new: &Layout,
        replacements: &BTreeMap<NodeId, NodeId>,
    ) -> Self {
        let positions: BTreeMap<NodeId, u16> = new.members.iter().map(|member| member.id).zip(0..).collect();
        let heir = |(at, member): (u16, &Member)| {
            let heir = replacements.get(&member.id).and_then(|heir| positions.get(heir));
            heir.copied().unwrap_or(at)
        };
        let base = former.or(old);
        Self {
            old,
            base,
            heirs: base.map_or_else(Vec::new, |base| (0..).zip(&base.members).map(heir).collect()),
            partition_bits: new.partition_bits,
        }
    }

    /// The old layout's acceptors; none in a first plan.
    pub(super) fn acceptors(&self) -> &'a [NodeIndex] {
        self.old.map_or(&[], |old| &old.electors)
    }

    /// Whether the node at this index was a member of the old layout.
    pub(super) fn was_member(&self, at: usize) -> bool {
        self.old.and_then(|old| old.members.get(at)).is_some_and(|member| member.state != MemberState::Gone)
    }

    /// The owners that a partition of the new layout has under the old one. Partitions are prefixes of identifiers, so
    /// the halves of a divided one have its owners.
    pub(super) fn before(&self, partition: u32) -> impl Iterator<Item = u16> + Clone + '_ {
        self.owners_in(self.old, partition)
    }

    /// The owners that keep the partition if they can, with replacing nodes in the slots of those they replace.
    pub(super) fn owners(&self, partition: u32) -> impl Iterator<Item = u16> + Clone + '_ {
        self.owners_in(self.base, partition).map(|owner| self.heirs[usize::from(owner)])
    }

    /// How many slots each member of the new layout would hold if all of them could.
    pub(super) fn held(&self, members: usize) -> Vec<u32> {
        self.count(members, |partition| self.owners(partition))
    }

    /// How many slots each member of the new layout holds before anything moves.
    pub(super) fn held_before(&self, members: usize) -> Vec<u32> {
        self.count(members, |partition| self.before(partition))
    }

    /// The slots of the new layout if nothing that decides them has changed: the active nodes (with replacing nodes in
    /// the slots of those they replace), their weights and zones, and the number of replicas.
    pub(super) fn carried_over(&self, new: &Layout) -> Option<Vec<u16>> {
        let base = self.base.filter(|base| base.replicas == new.replicas)?;
        let kept = base.members.iter().enumerate().filter(|(_, member)| is_active(member));
        let kept: BTreeSet<_> =
            kept.map(|(at, member)| (usize::from(self.heirs[at]), member.weight, member.zone.as_str())).collect();
        let wanted = new.members.iter().enumerate().filter(|(_, member)| is_active(member));
        let wanted: BTreeSet<_> = wanted.map(|(at, member)| (at, member.weight, member.zone.as_str())).collect();
        if kept != wanted {
            return None;
        }
        let replicas = usize::from(new.replicas);
        let filled = |partition| self.owners(partition).chain(core::iter::repeat(SLOT_EMPTY)).take(replicas);
        let slots: Vec<u16> = (0..new.partitions()).flat_map(filled).collect();
        // Force-removed owners may have stayed where a partition could not be moved ([`super::concurrent_moves`]).
        let stays = |slot: &u16| *slot == SLOT_EMPTY || is_active(&new.members[usize::from(*slot)]);
        slots.iter().all(stays).then_some(slots)
    }

    fn owners_in(&self, layout: Option<&'a Layout>, partition: u32) -> impl Iterator<Item = u16> + Clone + 'a {
        let owners = layout.map(|layout| layout.owners(partition >> (self.partition_bits - layout.partition_bits)));
        owners.into_iter().flatten().map(|owner| owner.0)
    }

    fn count<I: Iterator<Item = u16>>(&self, members: usize, owners: impl Fn(u32) -> I) -> Vec<u32> {
        let mut held = vec![0; members];
        if self.old.is_some() {
            for node in (0..1 << self.partition_bits).flat_map(owners) {
                held[usize::from(node)] += 1;
            }
        }
        held
    }
}
