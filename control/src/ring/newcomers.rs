//! Checks the nodes that a plan adds to the ring before the commit: whether they can be reached, and how much space they have.

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member},
};
use futures_util::future::join_all;
use schema::convert::StageReply;

use crate::{
    Host,
    survey::{ANSWER_TIMEOUT, MemberReports},
};

/// Most new nodes that are checked; if a plan adds more, the others are not.
const PROBES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Newcomers<'a> {
    /// New nodes that accept no connection at any of their addresses.
    pub(super) unreachable: Vec<&'a Member>,
    /// The reports of the others.
    pub(super) answers: Vec<(NodeId, StageReply)>,
}

/// Checks the nodes that are in `new` but not in `old`, and sends them what the members know.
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
