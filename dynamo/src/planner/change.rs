//! Turns the changes that an operator has staged, such as adding or removing a node, into the next [`Layout`].

use alloc::{collections::BTreeMap, vec::Vec};

use super::{Desired, Plan, PlanError, RingHistory, concurrent_moves, limits, plan_after};
use crate::{
    ident::NodeId,
    layout::{BucketProperties, ConflictRule, Layout, Member, MemberState},
    rebalance_progress::RebalanceProgress,
    staging::{Change, StagedChanges, StagingError},
};

/// Plans the layout that applies the staged changes. `proven` has the partitions whose data transfers are known to have
/// finished (see [`Desired::progress`]).
///
/// If a replica is force-removed while its partition can't be moved, a later plan assigns the replacement. Such a plan
/// needs no staged change.
///
/// `past` should have every layout that the ring still keeps. The planner uses the older ones to return partitions to
/// their previous replicas when a change is aborted ([`crate::staging::changes_to_revert`]), and to count each
/// partition's unfinished moves. With only the newest layout, it refuses more changes.
pub fn plan_change<'a>(
    past: impl Into<RingHistory<'a>>,
    staged: &StagedChanges,
    proven: &RebalanceProgress,
) -> Result<Plan, PlanError> {
    plan_staged(past.into(), staged, proven, true)
}

/// Like [`plan_change`]. Without `may_split`, only a staged change splits partitions.
pub fn plan_staged(
    past: RingHistory<'_>,
    staged: &StagedChanges,
    proven: &RebalanceProgress,
    may_split: bool,
) -> Result<Plan, PlanError> {
    let old = past.newest();
    if staged.pending(old).is_empty() && !concurrent_moves::has_lost_owners(old) {
        return Err(PlanError::NothingStaged);
    }
    let mut desired = staged.desired(old, proven).map_err(PlanError::Staging)?;
    desired.partition_bits = desired.partition_bits.or((!may_split).then_some(old.partition_bits));
    let plan = plan_after(Some(past), &desired)?;
    limits::check(old, &plan.layout).map_err(PlanError::Limit)?;
    Ok(plan)
}

/// The hash that identifies the plan from `old` to `layout`. It is computed as if no partition were moving and every
/// leaving node had left.
///
/// During a rebalance, partitions become stable and nodes finish leaving between the review of a plan and its commit.
/// That progress is not part of the operator's intent, so it must not change the hash.
pub fn plan_hash(old: &Layout, layout: &Layout) -> [u8; 16] {
    let mut named = layout.clone();
    named.spans = layout.spans_after(old, |_| true);
    for (now, before) in named.members.iter_mut().zip(&old.members).filter(|(now, before)| now.id == before.id) {
        let is_news = now.state == MemberState::Lost && before.state == MemberState::Leaving;
        let has_left = matches!(before.state, MemberState::Leaving | MemberState::Lost);
        if has_left && !is_news && now.state != MemberState::Active {
            *now = Member { state: MemberState::Gone, addresses: Vec::new(), ..before.clone() };
        }
    }
    named.hash()
}

impl StagedChanges {
    /// The state of the cluster once all staged changes are applied. `proven` as in [`Desired::progress`].
    pub fn desired(&self, old: &Layout, proven: &RebalanceProgress) -> Result<Desired, StagingError> {
        let mut ring = DesiredRing {
            joining: BTreeMap::new(),
            replacements: BTreeMap::new(),
            desired: Desired {
                cluster: old.cluster,
                members: old.members.clone(),
                replacements: BTreeMap::new(),
                replicas: old.replicas,
                partition_bits: None,
                buckets: old.buckets.clone(),
                progress: proven.clone(),
            },
        };
        let pending = self.pending(old);
        pending.iter().try_for_each(|change| keep_strong(change, old))?;
        pending.iter().for_each(|change| ring.note(change));
        ring.replace()?;
        pending.iter().for_each(|change| ring.apply(change));
        ring.add_joining()?;
        Ok(ring.desired)
    }
}

/// A strong bucket stays strong for life.
fn keep_strong(change: &Change, old: &Layout) -> Result<(), StagingError> {
    match change {
        Change::Bucket { name, properties }
            if old.bucket(name).conflict_rule == ConflictRule::Strong
                && properties.conflict_rule != ConflictRule::Strong =>
        {
            Err(StagingError::StrongBucket(name.clone()))
        }
        _ => Ok(()),
    }
}

/// The wanted state while staged changes are applied to it.
struct DesiredRing {
    /// The nodes that join, or stay after all.
    joining: BTreeMap<NodeId, Member>,
    /// By the node that is replaced: the nodes that were staged to replace it.
    replacements: BTreeMap<NodeId, Vec<NodeId>>,
    desired: Desired,
}

impl DesiredRing {
    fn note(&mut self, change: &Change) {
        match change {
            Change::Join(member) => drop(self.joining.insert(member.id, member.clone())),
            Change::Replace { old, new } => self.replacements.entry(*old).or_default().push(*new),
            Change::Leave(_)
            | Change::Lost(_)
            | Change::Reweight { .. }
            | Change::Zone { .. }
            | Change::Addresses { .. }
            | Change::Bucket { .. }
            | Change::Replicas(_)
            | Change::PartitionBits(_)
            | Change::Undo(_) => {}
        }
    }

    /// Finds the nodes that replace others, and gives them zone and weight of those where they have none.
    fn replace(&mut self) -> Result<(), StagingError> {
        for (&old, newcomers) in &self.replacements {
            let &[new] = newcomers.as_slice() else { return Err(StagingError::TwoReplacements { old }) };
            let leaver = self.desired.members.iter().find(|member| member.id == old);
            let Some(leaver) = leaver.filter(|member| member.state == MemberState::Active) else {
                return Err(StagingError::NothingToReplace { old });
            };
            let Some(joining) = self.joining.get_mut(&new) else {
                return Err(StagingError::ReplacementMissing { old, new });
            };
            if joining.zone.is_empty() {
                joining.zone.clone_from(&leaver.zone);
            }
            if joining.weight == 0 {
                joining.weight = leaver.weight;
            }
            self.desired.replacements.insert(old, new);
        }
        Ok(())
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Join(_) | Change::Undo(_) => {}
            Change::Leave(node) | Change::Replace { old: node, .. } => self.dismiss(*node, MemberState::Leaving),
            Change::Lost(node) => self.dismiss(*node, MemberState::Lost),
            Change::Reweight { node, weight } => self.edit(*node, |member| member.weight = *weight),
            Change::Zone { node, zone } => self.edit(*node, |member| member.zone.clone_from(zone)),
            Change::Addresses { node, addresses } => self.edit(*node, |member| member.addresses.clone_from(addresses)),
            Change::Bucket { name, properties } => {
                if *properties == BucketProperties::default() {
                    self.desired.buckets.remove(name);
                } else {
                    self.desired.buckets.insert(name.clone(), properties.clone());
                }
            }
            Change::Replicas(replicas) => self.desired.replicas = *replicas,
            Change::PartitionBits(bits) => self.desired.partition_bits = Some(*bits),
        }
    }

    fn dismiss(&mut self, node: NodeId, state: MemberState) {
        self.edit(node, |member| {
            if member.state != MemberState::Lost {
                member.state = state;
            }
        });
    }

    fn edit(&mut self, node: NodeId, edit: impl FnOnce(&mut Member)) {
        let member = self.desired.members.iter_mut().find(|member| member.id == node);
        if let Some(member) = self.joining.get_mut(&node).or(member) {
            edit(member);
        }
    }

    /// Nodes that join become members, and those that stay after all are active again.
    fn add_joining(&mut self) -> Result<(), StagingError> {
        for (node, joining) in core::mem::take(&mut self.joining) {
            match self.desired.members.iter_mut().find(|member| member.id == node) {
                Some(member) if matches!(member.state, MemberState::Lost | MemberState::Gone) => {
                    return Err(StagingError::NodeRemoved(node));
                }
                Some(member) => *member = Member { state: MemberState::Active, ..joining },
                None => self.desired.members.push(Member { state: MemberState::Active, ..joining }),
            }
        }
        Ok(())
    }
}
