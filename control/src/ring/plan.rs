//! Computes the plan for the staged ring changes: a preview with statistics and warnings, which an operator reviews
//! before committing them.

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member, MemberState},
    operation::{ErrorCode, Failure},
    planner::{
        AUTO_SPLIT_BYTES_MAX, Balance, Plan, PlanError, UnavailablePartitions, plan_hash, plan_staged,
        recommended_partition_bits, unavailable,
    },
    rebalance_progress::RebalanceProgress,
    ring::Ring,
    staging::{Change, StagingError},
};
use reports::{tolerance, units};
use schema::convert::{LoadRange, PlanNode, PlanReport, StagedPlan};

use super::{
    newcomers::{self, Newcomers},
    space::SpaceEstimate,
};
use crate::{
    ClusterState, Host,
    members::is_present,
    state::is_barred,
    survey::{MemberReports, collect_reports},
};

/// The staged changes of the cluster, and the plan for them.
pub async fn staging(host: &impl Host) -> Result<StagedPlan, Failure> {
    let survey = collect_reports(host).await?;
    let ring = host.ring();
    let layout = ring.newest();
    let mut staging = StagedPlan {
        epoch: layout.epoch,
        staged: survey.staged.pending(layout),
        plan: None,
        moving: survey.moving(),
        away: survey.away_names(),
        bytes: survey.bytes(),
        problem: String::new(),
    };
    match planned(host, &ring, &survey).await {
        Ok(plan) => staging.plan = Some(report(host, &ring, &survey, plan).await),
        Err(PlanError::NothingStaged) => {}
        Err(error) => staging.problem = error.to_string(),
    }
    Ok(staging)
}

/// Plans the staged changes of all nodes.
pub(super) async fn planned(host: &impl Host, ring: &Arc<Ring>, survey: &MemberReports) -> Result<Plan, PlanError> {
    plan_with(host, ring, survey, MemberReports::rebalance_progress).await
}

/// Like `planned`, but the caller decides which partitions are confirmed as stable. Planning is slow for thousands of
/// nodes, so it runs on another thread.
pub(super) async fn plan_with(
    host: &impl Host,
    ring: &Arc<Ring>,
    survey: &MemberReports,
    progress: fn(&MemberReports, &Layout) -> RebalanceProgress,
) -> Result<Plan, PlanError> {
    // The join may have been staged before the node was locked out.
    let is_locked_out = |id| survey.departures.is_locked_out(id) || is_barred(&**host, ring.newest(), id);
    let rejoining = survey.staged.pending(ring.newest()).into_iter().find_map(|change| match change {
        Change::Join(member) => Some(member.id).filter(|id| is_locked_out(*id)),
        _ => None,
    });
    if let Some(id) = rejoining {
        return Err(PlanError::Staging(StagingError::NodeRemoved(id)));
    }
    let splits = host.tuning().splits_partitions && large_store_bytes(survey).is_none();
    let (ring, survey) = (Arc::clone(ring), survey.clone());
    // With the earlier layouts, the partitions of an undone change go back to the nodes they came from.
    host.offload(move |_| plan_staged((&ring).into(), &survey.staged, &progress(&survey, ring.newest()), splits)).await
}

/// The size of the fullest store, if it is too large for an automatic split.
fn large_store_bytes(survey: &MemberReports) -> Option<u64> {
    survey.answers.iter().map(|(_, answer)| answer.used_bytes).max().filter(|bytes| *bytes > AUTO_SPLIT_BYTES_MAX)
}

/// The error for a commit when there is no plan.
pub(super) fn no_plan(error: &PlanError) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, error.to_string())
}

async fn report(host: &impl Host, ring: &Arc<Ring>, survey: &MemberReports, plan: Plan) -> PlanReport {
    let (old, plan) = (ring.newest(), Arc::new(plan));
    let (layout, summary) = (&plan.layout, &plan.summary);
    let Newcomers { unreachable, answers } = newcomers::probe(host, survey, old, layout).await;
    let space = SpaceEstimate::new(old, survey, &answers, &plan);
    let unavailable = unavailable_partitions(host, ring, survey, &plan, &unreachable).await;
    let nodes = layout.members.iter().zip(&summary.nodes).map(|(member, node)| {
        let (used_bytes, capacity_bytes) = space.usage(member.id);
        PlanNode {
            name: member.name.clone(),
            zone: member.zone.clone(),
            weight: member.weight,
            state: member.state.word().to_owned(),
            before: node.before,
            after: node.partitions,
            gained: node.gained,
            ideal: node.ideal,
            incoming_bytes: space.records(u64::from(node.gained)),
            used_bytes,
            capacity_bytes,
        }
    });
    let mut warnings = space.warnings(&plan);
    warnings.extend(tolerance::warnings(Some(old), layout));
    warnings.extend(self::warnings(old, survey, layout, &unreachable));
    PlanReport {
        epoch: layout.epoch,
        hash: plan_hash(old, layout),
        partition_bits: layout.partition_bits,
        replicas: layout.replicas,
        slots: summary.slots,
        moved: summary.moved,
        moved_bound: summary.moved_lower_bound,
        moved_bytes: space.records(summary.moved),
        balance: extremes(summary.balance),
        balance_before: extremes(summary.balance_before.unwrap_or(summary.balance)),
        balance_by_weight: extremes(summary.balance_by_weight),
        below_quorum: summary.below_quorum,
        orphaned: summary.orphaned,
        unavailable_now: unavailable.now,
        unavailable_on_the_way: unavailable.on_the_way,
        nodes: nodes.collect(),
        warnings,
    }
}

/// The partitions where operations at `quorum` fail while unresponsive nodes stay so: members that did not answer, and
/// new nodes that accept no connection.
async fn unavailable_partitions(
    host: &impl Host,
    ring: &Arc<Ring>,
    survey: &MemberReports,
    plan: &Arc<Plan>,
    unreachable: &[&Member],
) -> UnavailablePartitions {
    let mut silent: BTreeSet<NodeId> = unreachable.iter().map(|member| member.id).collect();
    // By identity: a node that replaces another may have its name.
    let answered: BTreeSet<NodeId> = survey.answers.iter().map(|(id, _)| *id).collect();
    let asked = ring.newest().members.iter().filter(|member| is_present(member.state));
    silent.extend(asked.map(|member| member.id).filter(|id| !answered.contains(id)));
    let (ring, survey, plan) = (Arc::clone(ring), survey.clone(), Arc::clone(plan));
    let counting = host.offload(move |_| {
        let progress = survey.rebalance_progress(ring.newest());
        unavailable(&*ring, &progress, &plan.layout, |member| silent.contains(&member.id))
    });
    counting.await
}

/// What an operator should know before the commit.
fn warnings(old: &Layout, survey: &MemberReports, layout: &Layout, unreachable: &[&Member]) -> Vec<String> {
    let mut warnings = Vec::new();
    let active: Vec<&Member> = layout.members.iter().filter(|member| member.state == MemberState::Active).collect();
    if active.len() < usize::from(layout.replicas) {
        warnings.push(format!(
            "each key should have {} owners, but there are only {} nodes; keys will have that many owners until \
             more nodes join",
            layout.replicas,
            active.len()
        ));
    }
    let mut zones: Vec<&str> = active.iter().map(|member| member.zone.as_str()).collect();
    zones.sort_unstable();
    zones.dedup();
    if zones.len() > 1 && zones.len() < usize::from(layout.replicas).min(active.len()) {
        warnings.push(format!(
            "there are only {} zones for the {} owners of a key, so some owners share a zone and may fail together",
            zones.len(),
            layout.replicas
        ));
    }
    let silent = |member: &Member| survey.is_away(member.id);
    for member in &old.members {
        let after = layout.members.iter().find(|after| after.id == member.id).map(|after| after.state);
        match after {
            Some(MemberState::Lost) if is_present(member.state) && survey.may_have_sole_copies(old, member.id) => {
                warnings.push(format!("{} answers, but is force-removed: data that only it has is lost", member.name))
            }
            Some(MemberState::Active) if silent(member) => {
                warnings
                    .push(format!("{} does not answer: partitions will move to it once it is reachable", member.name));
            }
            _ => {}
        }
    }
    let silent_acceptors = |layout: &Layout| -> Option<String> {
        let acceptors = layout.acceptors();
        let names: Vec<&str> = acceptors.filter(|member| silent(member)).map(|member| member.name.as_str()).collect();
        (names.len() * 2 >= layout.electors.len()).then(|| names.join(", "))
    };
    if let Some(names) = silent_acceptors(old) {
        warnings.push(format!("nothing can be committed without a majority of the acceptors: no answer from {names}"));
    } else if let Some(names) = silent_acceptors(layout) {
        warnings.push(format!(
            "after this change, nothing can be committed until a majority of the new acceptors responds: no answer \
             from {names}; if they are permanently lost, replace them in the same plan"
        ));
    }
    warnings.extend(unreachable.iter().map(|member| {
        format!(
            "{} does not answer at {}: no partitions will move to it until it is reachable",
            member.name,
            member.addresses.join(" and ")
        )
    }));
    warnings.extend(split_warning(old, survey, layout));
    warnings
}

/// Warns if a plan splits the partitions of large stores, or leaves out a split because of them.
fn split_warning(old: &Layout, survey: &MemberReports, layout: &Layout) -> Option<String> {
    let size = units::bytes(large_store_bytes(survey)?);
    let cost = format!("stalls writes on all nodes while each reads its whole store (up to {size})");
    let (before, after) = (old.partitions(), layout.partitions());
    if after > before {
        return Some(format!("splitting {before} partitions into {after} {cost}"));
    }
    let recommended = 1_u32 << recommended_partition_bits(layout);
    (recommended > after).then(|| {
        format!(
            "the ring keeps {after} partitions, so data is spread less evenly, because a split {cost}; to split \
             anyway, run `quorate ring stage partitions {recommended}`"
        )
    })
}

fn extremes(balance: Balance) -> LoadRange {
    LoadRange { max: balance.max, min: balance.min }
}

#[cfg(test)]
mod tests {
    use dynamo::{
        departures::{Departure, Departures},
        ident::NodeId,
        layout::{Layout, Member, MemberState},
        planner::{AUTO_SPLIT_BYTES_MAX, Desired, plan, plan_staged},
        rebalance_progress::RebalanceProgress,
        staging::{Change, StagedChanges},
    };
    use schema::convert::StageReply;

    use super::{MemberReports, large_store_bytes, warnings};

    /// A ring of the nodes n0 to n3.
    fn ring() -> Layout {
        Layout::round_robin(4, 8, 3)
    }

    fn reports(answered: &[NodeId], away: &[(&str, NodeId)], departures: Departures) -> MemberReports {
        MemberReports {
            staged: StagedChanges::default(),
            answers: answered.iter().map(|node| (*node, StageReply::default())).collect(),
            away: away.iter().map(|(name, node)| ((*name).to_owned(), *node)).collect(),
            departures,
            clocks: Default::default(),
        }
    }

    /// The partition count and the warnings after `changes` to a ring of nine nodes, of which one stores `used_bytes`.
    fn change_nine_nodes(used_bytes: u64, changes: &[Change]) -> (u32, String) {
        let old = plan(None, &Desired::of((0..9).map(Member::numbered).collect())).unwrap().layout;
        let ids: Vec<NodeId> = old.members.iter().map(|member| member.id).collect();
        let mut survey = reports(&ids, &[], Departures::default());
        survey.answers[0].1.used_bytes = 1;
        survey.answers[4].1.used_bytes = used_bytes;
        for change in changes {
            survey.staged.stage(change.clone(), survey.staged.next_timestamp(1, ids[0])).unwrap();
        }
        let may_split = large_store_bytes(&survey).is_none();
        let new = plan_staged((&old).into(), &survey.staged, &RebalanceProgress::Complete, may_split).unwrap().layout;
        (new.partitions(), warnings(&old, &survey, &new, &[]).join("; "))
    }

    #[test]
    fn large_stores_are_split_only_on_request_and_the_plan_warns_either_way() {
        let (small, large) = (AUTO_SPLIT_BYTES_MAX, AUTO_SPLIT_BYTES_MAX + 1);
        let join = || Change::Join(Member::numbered(9));
        assert_eq!(change_nine_nodes(small, &[join()]), (1024, String::new()));
        assert_eq!(change_nine_nodes(large, &[Change::Leave(Member::numbered(8).id)]), (256, String::new()));

        let (partitions, warning) = change_nine_nodes(large, &[join()]);
        assert_eq!(partitions, 256);
        assert!(warning.ends_with("`quorate ring stage partitions 1024`"), "{warning}");

        let (partitions, warning) = change_nine_nodes(large, &[join(), Change::PartitionBits(10)]);
        assert_eq!(partitions, 1024);
        assert!(warning.starts_with("splitting 256 partitions into 1024 stalls writes"), "{warning}");
    }

    #[test]
    fn only_a_force_removed_node_that_answers_and_has_data_is_said_to_lose_it() {
        let old = ring();
        let ids: Vec<NodeId> = old.members.iter().map(|member| member.id).collect();
        let mut new = old.clone();
        new.members.iter_mut().skip(1).for_each(|member| member.state = MemberState::Lost);
        let named = |answered: &[NodeId], away: &[(&str, NodeId)], departed: &[(NodeId, Departure)]| -> String {
            let mut departures = Departures::default();
            departures.follow(&old);
            departed.iter().for_each(|(node, how)| assert!(departures.note(*node, *how)));
            let warnings = warnings(&old, &reports(answered, away, departures), &new, &[]);
            let warnings = warnings
                .into_iter()
                .filter_map(|text| Some(text.split_once(" answers, but is force-removed")?.0.to_owned()));
            warnings.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(named(&ids, &[], &[]), "n1 n2 n3");
        assert_eq!(named(&ids[..2], &[("n2", ids[2]), ("n3", ids[3])], &[]), "n1");
        // Nodes that have left are switched off: that they don't answer is no news, and they do not count as away.
        assert_eq!(named(&ids[..2], &[], &[(ids[2], Departure::Left), (ids[3], Departure::Replaced)]), "n1");
        // Nodes that are still running: one has handed off all its data, one may still have to, and one is rejected.
        let departed = [(ids[1], Departure::Left), (ids[2], Departure::Replaced), (ids[3], Departure::Rejected)];
        assert_eq!(named(&ids, &[], &departed), "n2");
    }

    #[test]
    fn an_old_survey_does_not_vouch_for_a_node_that_may_have_rejoined_since() {
        let mut layout = Layout { epoch: 10, ..ring() };
        layout.members[3].state = MemberState::Leaving;
        let (node, mut departures) = (layout.members[3].id, Departures::default());
        departures.follow(&layout);
        departures.note(node, Departure::Left);
        let (survey, index) = (reports(&[node], &[], departures), layout.index_of(node).unwrap());
        // A node that is leaving in layouts 10 and 12 may have been active in 11.
        for (epoch, is_empty) in [(10, true), (11, true), (12, false)] {
            layout.epoch = epoch;
            assert_eq!(survey.rebalance_progress(&layout).has_handed_over(index), is_empty);
            assert_eq!(survey.may_have_sole_copies(&layout, node), !is_empty);
        }
    }

    #[test]
    fn a_node_is_not_taken_for_the_one_of_the_same_name_that_it_replaces() {
        let mut old = ring();
        old.members[2].name = "n1".to_owned();
        old.members[1].state = MemberState::Leaving;
        let ids: Vec<NodeId> = old.members.iter().map(|member| member.id).collect();
        let about_n1 = |answered: &[NodeId], away: NodeId| {
            let warnings = warnings(&old, &reports(answered, &[("n1", away)], Departures::default()), &old, &[]);
            warnings.iter().filter(|text| text.starts_with("n1 does not answer")).count()
        };
        assert_eq!(about_n1(&[ids[0], ids[2], ids[3]], ids[1]), 0, "the old one is away, and no partitions move to it");
        assert_eq!(about_n1(&[ids[0], ids[1], ids[3]], ids[2]), 1);
    }
}
