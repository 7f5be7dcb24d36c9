//! Limits how often a partition may be reassigned before its earlier moves have finished. Each unfinished move adds a
//! *configuration* (a set of owners), and an operation needs a quorum in every configuration that may be active. So
//! there may be at most [`CONFIGURATIONS_MAX`] of them.
//!
//! The last one is reserved for owners that must go: those that are replaced, are leaving and unresponsive, or were
//! force-removed. If any other change would need it, the planner leaves the partition with its current owners or, if
//! that is not possible, refuses the plan.
//!
//! A force-removal is never refused, so there is always a way out. A configuration whose owners are all force-removed
//! does not count toward the limit. If the limit is reached anyway, the force-removed owners stay in the layout, but no
//! quorum counts them. The remaining owners can then complete the moves, and the next plan gives the partition to
//! active nodes.

use alloc::vec::Vec;

use super::{Desired, PlanError, RingHistory};
use crate::layout::{Layout, MemberState, NodeIndex, SLOT_EMPTY, spans::CONFIGURATIONS_MAX, zones::Zones};

/// What to do with a partition whose owners would change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveDecision {
    Move,
    Stay,
    /// The partition can neither move nor stay, so the plan is refused.
    Refuse,
}

/// Keeps the current owners of partitions that have too many unfinished moves.
pub(super) fn keep(
    past: &RingHistory<'_>,
    desired: &Desired,
    zones: &Zones,
    next: &mut Layout,
) -> Result<(), PlanError> {
    let old = past.newest();
    let doublings = next.partition_bits - old.partition_bits;
    let (mut refused, mut refused_count) = (None, 0);
    for parent in 0..old.partitions() {
        if old.spans.of(parent).is_stable() {
            continue;
        }
        let children = (parent << doublings)..((parent + 1) << doublings);
        let moved: Vec<u32> = children.filter(|child| !next.keeps_owners(old, *child)).collect();
        if moved.is_empty() {
            continue;
        }
        let fate = match fate(past, desired, next, parent) {
            MoveDecision::Stay => stay(old.owners(parent), &moved, zones, next),
            fate @ (MoveDecision::Move | MoveDecision::Refuse) => fate,
        };
        if fate == MoveDecision::Refuse {
            refused_count += 1;
            refused = refused.or(Some(parent));
        }
    }
    match refused {
        Some(partition) => Err(PlanError::StillMoving { partition, partitions: refused_count }),
        None => Ok(()),
    }
}

/// Whether partitions have force-removed owners that have to be replaced.
pub(super) fn has_lost_owners(layout: &Layout) -> bool {
    let lost = |slot: &u16| *slot != SLOT_EMPTY && state(layout, NodeIndex(*slot)) != Some(MemberState::Active);
    layout.slots.iter().any(lost)
}

fn fate(past: &RingHistory<'_>, desired: &Desired, next: &Layout, partition: u32) -> MoveDecision {
    let old = past.newest();
    let is_lost = |owner: &NodeIndex| state(next, *owner) == Some(MemberState::Lost);
    let leavers: Vec<NodeIndex> =
        old.owners(partition).filter(|owner| state(next, *owner) != Some(MemberState::Active)).collect();
    let must_go = |owner: &NodeIndex| {
        let is_replaced = old.member(*owner).is_some_and(|member| desired.replacements.contains_key(&member.id));
        is_lost(owner) || is_replaced || desired.progress.is_unreported(*owner)
    };
    let are_forced = leavers.iter().any(must_go);
    let configurations = past.configurations(partition, past.oldest(partition, &desired.progress));
    let count = configurations.fold(0, |count, owners| match owners {
        Ok(owners) => count + u64::from(!owners.iter().all(is_lost)),
        Err(more) => count + more,
    });
    let most = if are_forced { CONFIGURATIONS_MAX } else { CONFIGURATIONS_MAX - 1 };
    if count < most as u64 {
        MoveDecision::Move
    } else if leavers.iter().all(is_lost) {
        MoveDecision::Stay
    } else {
        MoveDecision::Refuse
    }
}

/// Gives these children of a partition the owners of their parent, if the rules for owners allow it.
fn stay(owners: impl Iterator<Item = NodeIndex>, children: &[u32], zones: &Zones, next: &mut Layout) -> MoveDecision {
    let replicas = usize::from(next.replicas);
    let mut row: Vec<u16> = owners.map(|owner| owner.0).collect();
    if row.len() > replicas {
        return MoveDecision::Refuse;
    }
    row.resize(replicas, SLOT_EMPTY);
    for child in children {
        let first = *child as usize * replicas;
        next.slots[first..first + replicas].copy_from_slice(&row);
        if next.check_partition(*child, &row, zones, true).is_err() {
            return MoveDecision::Refuse;
        }
    }
    MoveDecision::Stay
}

fn state(layout: &Layout, node: NodeIndex) -> Option<MemberState> {
    layout.member(node).map(|member| member.state)
}
