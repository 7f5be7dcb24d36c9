//! Force-removes dead members, like `nodetool removenode`, by staging and committing the removal in one step. It never
//! commits changes that others have staged.

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member, MemberState, NodeIndex},
};
use reports::names::list;

use super::{names::Names, staged_plan::stage};
use crate::{
    AdminError, ErrorKind,
    client::{Change, ClusterConnection, CommitRequest, StagedPlan, Subject},
};

/// Stages the force-removal of these nodes, and returns the commit for it; `None` if all are removed already.
pub async fn prepare(
    connection: &ClusterConnection,
    names: &[String],
    accept_loss: bool,
) -> Result<Option<CommitRequest>, AdminError> {
    let before = connection.staging().await?;
    let layout = connection.layout_since(before.epoch).await;
    let members = find(&layout, &before, names)?;
    if members.is_empty() {
        return Ok(None);
    }
    check_down(connection, &before, &members).await?;
    let ids: Vec<NodeId> = members.iter().map(|(_, member)| member.id).collect();
    if has_other_changes(&before.staged, &ids) {
        return Err(refused("other changes are staged, and would be committed too").next(format!(
            "quorate ring stage force-remove {}, then quorate ring plan; or discard them with quorate ring clear",
            members[0].1.name
        )));
    }
    let staging = stage(connection, |_, _, _| Ok(ids.iter().copied().map(Change::Lost).collect())).await?.staging;
    let error = match staging.plan {
        _ if has_other_changes(&staging.staged, &ids) => {
            refused("another change was staged meanwhile").next("quorate ring plan")
        }
        None => refused(&staging.problem).next("quorate status"),
        Some(plan) if plan.below_quorum > 0 && !accept_loss => {
            refused(&format!("{} partitions would lose the majority of their copies", plan.below_quorum))
                .next("start the nodes, or add --allow-data-loss if their copies are lost")
        }
        Some(plan) => {
            return Ok(Some(CommitRequest {
                epoch: plan.epoch,
                plan: plan.hash,
                accept_loss,
                without_acceptors: false,
            }));
        }
    };
    // Unstage the removal, and restore the changes that were staged before.
    let undone = || ids.iter().map(|id| Change::Undo(Subject::Node(*id)));
    stage(connection, |_, _, _| Ok(undone().chain(before.staged.iter().cloned()).collect())).await?;
    Err(error)
}

/// Returns advice on how to force-remove these members, worded as the end of a sentence.
pub(crate) fn advice(layout: &Layout, staged: &[Change], members: &[&Member]) -> String {
    let ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();
    let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
    if has_other_changes(staged, &ids) {
        let commands: Vec<_> = names.iter().map(|name| format!("quorate ring stage force-remove {name}")).collect();
        return format!("add the removal to the staged changes, and commit them: {}", list(&commands));
    }
    let is_removed = |index: &NodeIndex| layout.member(*index).is_some_and(|member| ids.contains(&member.id));
    let loses_majority =
        |partition| 2 * layout.owners(partition).filter(is_removed).count() > layout.owners(partition).count();
    let options = if 2 * layout.electors.iter().copied().filter(is_removed).count() >= layout.electors.len() {
        " --allow-data-loss --without-acceptors"
    } else if (0..layout.partitions()).any(loses_majority) {
        " --allow-data-loss"
    } else {
        ""
    };
    format!("run quorate ring force-remove {} --yes{options}", names.join(" "))
}

/// The members with these names, except those that are removed already.
fn find<'l>(
    layout: &'l Layout,
    staging: &StagedPlan,
    names: &[String],
) -> Result<Vec<(NodeIndex, &'l Member)>, AdminError> {
    let (known, mut members) = (Names::new(layout, &staging.staged), Vec::new());
    for name in names {
        let index = layout.index_of(known.find(name)?);
        let Some((index, member)) = index.and_then(|index| Some((index, layout.member(index)?))) else {
            return Err(refused(&format!("{name} has not joined yet")).next(format!("quorate ring stage undo {name}")));
        };
        if matches!(member.state, MemberState::Active | MemberState::Leaving) {
            members.push((index, member));
        }
    }
    Ok(members)
}

/// Refuses a node that this command or the cluster can reach: it can hand over its data.
async fn check_down(
    connection: &ClusterConnection,
    staging: &StagedPlan,
    members: &[(NodeIndex, &Member)],
) -> Result<(), AdminError> {
    let indexes: Vec<NodeIndex> = members.iter().map(|(index, _)| *index).collect();
    let seen = connection.overview(&[]).await.map(|overview| overview.nodes).unwrap_or_default();
    for (status, (_, Member { id, name, state, .. })) in connection.status(&indexes).await.iter().zip(members) {
        // The cluster does not wait for a departed node, and so does not list it as unresponsive.
        let has_departed = seen.iter().any(|node| node.id == *id && node.departure.is_some());
        let is_active = *state == MemberState::Active;
        if status.answer.is_ok() || !has_departed && !staging.away.contains(name) {
            let next = if is_active { format!("stage leave {name}") } else { "transfers".to_owned() };
            return Err(
                refused(&format!("{name} is running, and can hand over its data")).next(format!("quorate ring {next}"))
            );
        }
    }
    Ok(())
}

fn has_other_changes(staged: &[Change], removed: &[NodeId]) -> bool {
    !staged.iter().all(|change| matches!(change, Change::Lost(node) | Change::Leave(node) if removed.contains(node)))
}

fn refused(why: &str) -> AdminError {
    AdminError::new(ErrorKind::Refused, format!("{why}; nothing was removed"))
}
