//! Checks the nodes that a plan adds to the ring before the commit: whether they can be reached, are empty, and have space.

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member},
    staging::Change,
};
use futures_util::future::join_all;
use schema::convert::StageReply;

use crate::{
    Host,
    survey::{ANSWER_TIMEOUT, MemberReports},
};

/// The maximum number of new nodes to probe. If a plan adds more, the rest are not checked.
const PROBES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Newcomers<'a> {
    /// New nodes that accept no connection at any of their addresses.
    pub(super) unreachable: Vec<&'a Member>,
    /// The reports of the reachable new nodes.
    pub(super) answers: Vec<(NodeId, StageReply)>,
}

/// Probes the nodes that are in `new` but not in `old`, and sends them the state collected from the members.
pub(super) async fn probe<'a>(
    host: &impl Host,
    survey: &MemberReports,
    old: &Layout,
    new: &'a Layout,
) -> Newcomers<'a> {
    let (staged, departures) = (&survey.staged.encode(), &survey.departures.encode());
    let newcomers = new.members.iter().filter(|member| old.index_of(member.id).is_none()).take(PROBES_MAX);
    let probes = newcomers.map(|member| async move {
        let is_reachable = host.accepts_connections(member).await;
        let answer = if is_reachable {
            host.timeout(ANSWER_TIMEOUT, host.stage(member, staged, departures)).await
        } else {
            None
        };
        (member, is_reachable, answer.and_then(Result::ok))
    });
    let mut found = Newcomers::default();
    for (member, is_reachable, answer) in join_all(probes).await {
        found.answers.extend(answer.map(|answer| (member.id, answer)));
        if !is_reachable {
            found.unreachable.push(member);
        }
    }
    found
}

/// Fails if a new node that an operator has staged reports that it has data. It may be a removed node that no member
/// remembers, whose old records would undo deletes. Such a node never stages its own join.
pub(super) async fn check_empty(
    host: &impl Host,
    survey: &MemberReports,
    old: &Layout,
    new: &Layout,
) -> Result<(), String> {
    let (staged, departures) = (&survey.staged.encode(), &survey.departures.encode());
    let is_unproven = |member: &&Member| {
        !survey.staged.is_staged_by_its_node(&Change::Join(Member::clone(member))) && old.index_of(member.id).is_none()
    };
    let checks = new.members.iter().filter(is_unproven).map(async |member @ Member { name, .. }| {
        let Some(Ok(answer)) = host.timeout(ANSWER_TIMEOUT, host.stage(member, staged, departures)).await else {
            // An operator may commit the join of a node that is down.
            return Ok(());
        };
        let report = &answer.rebalance_report;
        let is_empty = answer.records == 0 && report.below == 0 && report.leftovers == 0;
        // If the node has a later layout, the epoch is already decided, and this commit can only learn the outcome.
        if is_empty || report.epoch > old.epoch {
            return Ok(());
        }
        Err(format!(
            "{name} was a member before and may hold deleted values; nothing was done. Run `quorate ring stage undo \
             {name}`, and start it on an empty directory"
        ))
    });
    join_all(checks).await.into_iter().collect()
}
