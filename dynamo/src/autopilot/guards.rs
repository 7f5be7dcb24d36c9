//! The autopilot's safety checks: the conditions under which it leaves a ring change to an operator. Its timers are in
//! the parent module.

use alloc::{collections::BTreeSet, vec::Vec};

use super::{Observation, Policy, Wait, active, names, requests::Requests};
use crate::{
    bug::{self, Bug},
    ident::NodeId,
    layout::{Layout, NodeIndex},
    planner::{Plan, unavailable},
    staging::Change,
};

/// The highest disk usage that a plan may cause: a margin below the 85 % at which a store refuses values from clients.
pub(super) const DISK_PERCENT_MAX: u128 = 80;

/// Checks the conditions that block every change.
pub(super) fn check_cluster(seen: &Observation<'_>, requests: &Requests<'_>) -> Result<(), Wait> {
    if seen.reports.values().any(|report| report.epoch > seen.layout().epoch) {
        return Err(Wait::Behind);
    }
    if requests.by_operators > 0 {
        return Err(Wait::OperatorChanges(requests.by_operators));
    }
    Ok(())
}

/// No node is removed during an upgrade, which restarts the others. Nodes may still join: an orchestrator does not
/// continue an upgrade while a node waits to join, so the two would deadlock.
pub(super) fn check_releases(seen: &Observation<'_>) -> Result<(), Wait> {
    let present = seen.reports.iter().filter(|(id, _)| seen.departures.of(**id).is_none());
    let releases: BTreeSet<_> = present.map(|(_, report)| &report.release).collect();
    if releases.len() > 1 { Err(Wait::MixedReleases(releases.into_iter().cloned().collect())) } else { Ok(()) }
}

pub(super) fn check_acceptors(seen: &Observation<'_>, layout: &Layout) -> Result<(), Wait> {
    let silent = names(layout.acceptors().filter(|acceptor| !seen.answers(acceptor.id)));
    if silent.len() * 2 < layout.electors.len() { Ok(()) } else { Err(Wait::NoMajority(silent)) }
}

/// No change begins during a rebalance, unless it removes one of these `absent` nodes and a moving partition waits for
/// it.
pub(super) fn check_stable(seen: &Observation<'_>, absent: &[NodeId]) -> Result<(), Wait> {
    let layout = seen.layout();
    let absent: Vec<NodeIndex> = absent.iter().filter_map(|id| layout.index_of(*id)).collect();
    let moving = || (0..layout.partitions()).filter(|partition| !seen.progress.is_stable(*partition));
    let is_held_up = moving().any(|partition| layout.owners(partition).any(|owner| absent.contains(&owner)));
    let partitions = moving().count();
    if partitions == 0 || is_held_up { Ok(()) } else { Err(Wait::Rebalancing { partitions }) }
}

/// A ring that is below its minimum size may still grow and replace nodes.
pub(super) fn check_size(layout: &Layout, policy: &Policy, changes: &[Change]) -> Result<(), Wait> {
    let leaving = changes.iter().filter(|change| matches!(change, Change::Leave(_))).count();
    let remaining = active(layout).count() - leaving;
    let minimum = (policy.min_nodes as usize).max(layout.replicas.into());
    if leaving > 0 && remaining < minimum { Err(Wait::MinNodes { remaining, minimum }) } else { Ok(()) }
}

/// Checks the exact plan that will be proposed.
pub(super) fn check_plan(seen: &Observation<'_>, plan: &Plan) -> Result<(), Wait> {
    if !bug::is_on(Bug::AutopilotAcceptsLoss) {
        check_quorums(seen, plan)?;
    }
    check_acceptors(seen, &plan.layout)?;
    check_zones(seen.layout(), &plan.layout)?;
    check_disks(seen, plan)
}

fn check_quorums(seen: &Observation<'_>, plan: &Plan) -> Result<(), Wait> {
    if plan.summary.below_quorum > 0 {
        return Err(Wait::DataLoss { partitions: plan.summary.below_quorum });
    }
    // A plan that changes no owner makes no outage worse, and clients need new addresses most during one.
    if plan.layout.slots == seen.layout().slots {
        return Ok(());
    }
    match unavailable(seen.ring, seen.progress, &plan.layout, |member| !seen.answers(member.id)).on_the_way {
        0 => Ok(()),
        partitions => Err(Wait::Unavailable { partitions }),
    }
}

/// The replicas of a partition must span as many zones as before. Zones beyond N may be removed, or a ring with a zone
/// per node could never shrink.
fn check_zones(old: &Layout, new: &Layout) -> Result<(), Wait> {
    let [before, after] = [old, new].map(|layout| active(layout).map(|member| &member.zone).collect::<BTreeSet<_>>());
    if after.len() >= before.len().min(old.replicas.into()) {
        return Ok(());
    }
    Err(Wait::LosesZone(before.difference(&after).copied().cloned().collect()))
}

/// Keys are hashed, so every slot takes about the same space. Only nodes whose share grows are checked: a join must be
/// able to relieve nodes that are already too full.
fn check_disks(seen: &Observation<'_>, plan: &Plan) -> Result<(), Wait> {
    let nodes = plan.layout.members.iter().zip(&plan.summary.nodes);
    let reported = nodes.filter_map(|(member, slots)| Some((member, slots, seen.reports.get(&member.id)?)));
    let owners = reported.clone().filter(|(_, slots, _)| slots.before > 0);
    let (bytes, held) = owners.fold((0, 0), |(bytes, held), (_, slots, report)| {
        (bytes + u128::from(report.used_bytes), held + u128::from(slots.before))
    });
    for (member, slots, report) in reported.filter(|(_, slots, _)| slots.partitions > slots.before) {
        let expected = u128::from(report.used_bytes) + bytes * u128::from(slots.gained) / held.max(1);
        let capacity = u128::from(report.capacity_bytes);
        if capacity > 0 && expected * 100 > capacity * DISK_PERCENT_MAX {
            let percent = u32::try_from((expected * 100).div_ceil(capacity)).unwrap_or(u32::MAX);
            return Err(Wait::DiskSpace { node: member.name.clone(), percent });
        }
    }
    Ok(())
}
