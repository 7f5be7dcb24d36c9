//! Finds the joins, leaves and replacements that are stuck because their node is down, and suggests the command that
//! resolves each.

use dynamo::{
    layout::{Layout, Member, MemberState, NodeIndex},
    staging::Change,
};
use reports::{names::list, warnings::Code};

use super::{ClusterReport, reaping_waits_for, warnings::Finding};
use crate::{
    client::{ClusterConnection, HistoryEntry, NodeStatus, StagedPlan},
    ring::{force_remove, names::Names},
};

/// The warnings about stuck changes. Each ends with a command to run.
pub fn findings(report: &ClusterReport) -> Vec<Finding> {
    let staged = dead_staged_joiners(report).into_iter().map(|member| {
        let text = format!(
            "{} is not responding at {}. Start it or, if it is gone, cancel its join with {}",
            member.name,
            member.addresses.join(" and "),
            undo_command(report, member)
        );
        Finding::new("joining: ", Code::JoinerDown.warning_about(&member.name, text))
    });
    staged.chain(dead_joiners(report)).chain(dead_leavers(report)).chain(replaced(report)).collect()
}

/// The nodes whose joins are staged.
pub fn staged_joiners(report: &ClusterReport) -> impl Iterator<Item = &Member> {
    staged(report).iter().filter_map(|change| if let Change::Join(member) = change { Some(member) } else { None })
}

/// The nodes whose joins are staged, but that did not respond when the plan was made.
pub fn dead_staged_joiners(report: &ClusterReport) -> Vec<&Member> {
    staged_joiners(report).filter(|member| report.staging.as_ref().is_some_and(|it| is_dead(it, member))).collect()
}

/// The staged changes, without replacements by dead nodes: committing those would fix nothing.
pub(super) fn viable_changes(staging: &StagedPlan) -> Vec<Change> {
    let has_dead_join = |id| {
        staging
            .staged
            .iter()
            .any(|it| matches!(it, Change::Join(member) if member.id == id && is_dead(staging, member)))
    };
    let is_futile = |change: &Change| matches!(change, Change::Replace { new, .. } if has_dead_join(*new));
    staging.staged.iter().filter(|change| !is_futile(change)).cloned().collect()
}

/// Whether a joining node is unreachable. All releases report that only in the text of the plan's warnings.
fn is_dead(staging: &StagedPlan, joiner: &Member) -> bool {
    let start = format!("{} does not answer at ", joiner.name);
    staging.plan.iter().flat_map(|plan| &plan.warnings).any(|warning| warning.starts_with(&start))
}

/// The command that cancels a staged join. A node that started over at another address may have staged its name twice.
pub fn undo_command(report: &ClusterReport, member: &Member) -> String {
    let is_named = Names::new(&report.layout, staged(report)).find(&member.name).is_ok_and(|id| id == member.id);
    format!("quorate ring stage undo {}", if is_named { member.name.clone() } else { member.id.to_string() })
}

/// The members that do not respond, and have not yet received the partitions that their joins gave them.
pub(super) async fn query_dead_joiners(
    connection: &ClusterConnection,
    layout: &Layout,
    nodes: &[NodeStatus],
    staging: Option<&StagedPlan>,
) -> Vec<NodeIndex> {
    let silent = nodes.iter().filter(|node| node.answer.is_err() && layout.is_active(node.index));
    let mut silent: Vec<NodeIndex> = silent.map(|node| node.index).collect();
    if silent.is_empty() || staging.is_none_or(|staging| staging.moving == 0) {
        return Vec::new();
    }
    let history = connection.ask_hedged(async |node| node.history().await).await.unwrap_or_default();
    silent.retain(|index| is_joining(layout, &history, *index));
    silent
}

/// Whether one of a member's partitions may still have the owners from before its join. When all partitions move, only
/// the history distinguishes a new member from an old one.
fn is_joining(layout: &Layout, history: &[HistoryEntry], index: NodeIndex) -> bool {
    let Some(member) = layout.member(index) else { return false };
    let start = format!("{} joined ", member.name);
    let Some(joined) = history.iter().rfind(|entry| entry.changes.iter().any(|change| change.starts_with(&start)))
    else {
        return false;
    };
    let owned = (0..layout.partitions()).filter(|partition| layout.owners(*partition).any(|owner| owner == index));
    let spans: Vec<_> = owned.map(|partition| layout.spans.of(partition)).collect();
    // A partition that a later change gave it says nothing about the join, unless it has no other.
    spans.iter().any(|span| span.oldest < joined.epoch && span.since == joined.epoch)
        || spans.iter().all(|span| span.oldest < joined.epoch)
}

fn dead_joiners(report: &ClusterReport) -> Option<Finding> {
    let problem = "stopped responding before the join finished";
    removal(report, &report.dead_joiners, "joining: ", Code::JoinerDown, problem)
}

fn dead_leavers(report: &ClusterReport) -> Option<Finding> {
    let is_leaving = |index: &NodeIndex| {
        let member = report.layout.member(*index).filter(|member| member.state == MemberState::Leaving);
        member.is_some_and(|member| !report.departed.contains(&member.id))
    };
    let silent = report.nodes.iter().filter(|node| node.answer.is_err()).map(|node| node.index);
    let problem = "stopped responding before the handover was confirmed";
    removal(report, &Vec::from_iter(silent.filter(is_leaving)), "leaving: ", Code::LeaverDown, problem)
}

/// The advice to start these members or to force-remove them, unless a staged change takes care of them.
fn removal(report: &ClusterReport, nodes: &[NodeIndex], label: &str, code: Code, problem: &str) -> Option<Finding> {
    let is_replaced = |member: &Member| {
        staged(report).iter().any(|change| matches!(change, Change::Replace { old, .. } if *old == member.id))
    };
    let members = nodes.iter().filter_map(|index| report.layout.member(*index));
    let members: Vec<&Member> = members.filter(|member| !is_replaced(member)).collect();
    let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
    let (node, it, is) = match &names[..] {
        [] => return None,
        [name] => (name.as_str(), "it", "it is"),
        _ => ("", "them", "they are"),
    };
    let command = force_remove::advice(&report.layout, staged(report), &members);
    let text = format!("{} {problem}. Start {it} or, if {is} permanently lost, {command}", list(&names));
    Some(Finding::new(label, code.warning_about(node, text)))
}

/// If reaping waits for just these nodes, its own warnings say whether they are locked out automatically.
fn replaced(report: &ClusterReport) -> Option<Finding> {
    let awaited = reaping_waits_for(&report.nodes);
    let node = match &report.replaced[..] {
        [] => return None,
        names if names.len() == awaited.len() && names.iter().all(|name| awaited.contains(name)) => return None,
        [name] => name.as_str(),
        _ => "",
    };
    let text = format!(
        "{} will stay in the ring until locked out. If their data is permanently lost and all other nodes respond, run \
         quorate reap --yes --only-lock-out",
        list(&report.replaced)
    );
    Some(Finding::new("replaced: ", Code::ReplacedNodeDown.warning_about(node, text)))
}

fn staged(report: &ClusterReport) -> &[Change] {
    report.staging.as_ref().map_or(&[], |staging| &staging.staged)
}
