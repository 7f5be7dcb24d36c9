//! Checks the nodes that a plan adds to the ring before the commit: whether they can be reached, and how much space they have.

use dynamo::{
    ident::NodeId,
    layout::{Layout, Member},
};
use futures_util::future::join_all;
use schema::convert::StageReply;
use tokio::time::timeout;

use super::{
    RingCalls,
    member_reports::{ANSWER_TIMEOUT, MemberReports},
};

/// Most new nodes that are checked; if a plan adds more, the others are not.
const KNOCKS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Newcomers<'a> {
    /// New nodes that accept no connection at any of their addresses.
    pub(super) unreachable: Vec<&'a Member>,
    /// The reports of the others.
    pub(super) answers: Vec<(NodeId, StageReply)>,
}

/// Checks the nodes that are in `new` but not in `old`, and sends them what the members know.
pub(super) async fn look<'a>(
    peers: &impl RingCalls,
    gathered: &MemberReports,
    old: &Layout,
    new: &'a Layout,
) -> Newcomers<'a> {
    let (staged, departures) = (&gathered.staged.encode(), &gathered.departures.encode());
    let newcomers = new.members.iter().filter(|member| old.index_of(member.id).is_none()).take(KNOCKS_MAX);
    let looks = newcomers.map(|member| async move {
        let is_there = peers.accepts_connections(member).await;
        let answer =
            if is_there { timeout(ANSWER_TIMEOUT, peers.stage(member, staged, departures)).await.ok() } else { None };
        (member, is_there, answer.and_then(Result::ok))
    });
    let mut found = Newcomers::default();
    for (member, is_there, answer) in join_all(looks).await {
        found.answers.extend(answer.map(|answer| (member.id, answer)));
        if !is_there {
            found.unreachable.push(member);
        }
    }
    found
}
