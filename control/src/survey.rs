//! Collects from all nodes what an operator's plan is based on: the staged changes, and what each node reports about itself. All nodes are
//! asked at once; one that does not answer is named in the result, never waited for.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    departures::{Departure, Departures},
    ident::NodeId,
    layout::{Layout, Member},
    operation::Failure,
    rebalance_progress::{RebalanceProgress, ReportedProgress},
    ring::topology::fan_out,
    staging::StagedChanges,
};
use futures_util::{StreamExt, stream};
use schema::convert::StageReply;
use tokio::time::timeout;

use super::{Membership, RingCalls, staged::staging_failure};
use crate::clock::wall_ms;

/// How long a node may take to send what it has staged, connecting included.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The same for a node that has left the ring, which is switched off as a rule: a running one can be connected to within this time.
const DEPARTED_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub(crate) struct MemberReports {
    /// The merged staged changes of all nodes.
    pub(crate) staged: StagedChanges,
    /// The reports of all nodes that answered, this one included. By node identity, because indexes may belong to other nodes in the layout
    /// that is planned. Use `staged` instead of their `changes`, which may be empty.
    pub(crate) answers: Vec<(NodeId, StageReply)>,
    /// The nodes that did not answer, without those that have left the ring; sorted by their names. By node identity, because a node that
    /// replaces another may have its name.
    pub(crate) away: Vec<(String, NodeId)>,
    /// The nodes that have left the ring.
    pub(crate) departures: Departures,
    /// How the clocks of the other nodes differ from this node's.
    pub(crate) clocks: BTreeMap<NodeId, Reading>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// How far the node's clock is ahead of this node's.
    pub(crate) ahead_ms: i64,
    /// The error of that measurement: half the time that the answer took.
    pub(crate) blur_ms: u32,
}

impl MemberReports {
    /// The newest epoch that a node reported.
    pub(crate) fn epoch(&self) -> u64 {
        self.answers.iter().map(|(_, answer)| answer.rebalance_report.epoch).max().unwrap_or(0)
    }

    /// Whether a node did not answer that should have.
    pub(crate) fn is_away(&self, node: NodeId) -> bool {
        self.away.iter().any(|(_, away)| *away == node)
    }

    /// The names of the nodes that did not answer, without those that have left the ring.
    pub(crate) fn away_names(&self) -> Vec<String> {
        self.away.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Whether a node answered that may have records which no other node has: one that has left handed over all of them, and those of a
    /// rejected one are refused whatever happens.
    pub(crate) fn may_have_sole_copies(&self, node: NodeId) -> bool {
        let has_answered = self.answers.iter().any(|(answered, _)| *answered == node);
        has_answered && !matches!(self.departures.of(node), Some(Departure::Left | Departure::Rejected))
    }

    /// Roughly how many bytes of records the nodes that answered have.
    pub(crate) fn bytes(&self) -> u64 {
        self.answers.iter().map(|(_, answer)| answer.bytes).sum()
    }

    /// The partitions that are confirmed to be stable under a layout, by the reports of the nodes that answered.
    pub(crate) fn rebalance_progress(&self, layout: &Layout) -> RebalanceProgress {
        let mut reported = ReportedProgress::new(layout);
        for (id, answer) in &self.answers {
            if let Some(node) = layout.index_of(*id) {
                reported.add_report(layout, node, &answer.rebalance_report);
            }
        }
        // A node that has left reported that it has no data before it was switched off.
        let is_empty = |departure| matches!(departure, Departure::Left | Departure::Rejected);
        let left = self.departures.iter().filter(|(_, departure)| is_empty(*departure));
        left.filter_map(|(id, _)| layout.index_of(id)).for_each(|node| reported.trust_empty(node));
        RebalanceProgress::Reported(reported)
    }

    /// The number of moving partitions, as the node reports it that knows of most.
    pub(crate) fn moving(&self) -> u32 {
        self.answers.iter().map(|(_, answer)| answer.unstable).max().unwrap_or(0)
    }
}

impl Reading {
    /// Compares the time in a reply with this node's clock; `asked_ms` is the time of the request, `took` the duration of the call. Nodes
    /// of earlier versions report no time.
    fn new(answer: &StageReply, asked_ms: u64, took: Duration) -> Option<Self> {
        let blur_ms = u32::try_from(took.as_millis() / 2).unwrap_or(u32::MAX);
        let expected = i128::from(asked_ms) + i128::from(blur_ms);
        let ahead = i128::from(answer.wall_ms) - expected;
        let ahead_ms = i64::try_from(ahead).unwrap_or(if ahead > 0 { i64::MAX } else { i64::MIN });
        (answer.wall_ms > 0).then_some(Self { ahead_ms, blur_ms })
    }
}

/// Asks all nodes, sends them what is staged here, and keeps what they have staged.
pub(crate) async fn collect_reports(node: &Arc<Membership>, peers: &impl RingCalls) -> Result<MemberReports, Failure> {
    collect_reports_from(node, peers, |_| true).await
}

/// The same for some of the members. The others count neither as answering nor as away.
pub(super) async fn collect_reports_from(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    is_wanted: impl Fn(NodeId) -> bool,
) -> Result<MemberReports, Failure> {
    let mine = node.staged()?;
    let known = node.ring_snapshot();
    let (bytes, departures) = (mine.encode(), node.departures());
    let departures_bytes = departures.encode();
    let wanted =
        known.others().map(|(_, member)| member).filter(|member| super::is_asked(member.state) && is_wanted(member.id));
    let (skipped, asked): (Vec<&Member>, Vec<&Member>) = wanted.partition(|member| known.is_skipped(member.id));
    // The lists of staged changes grow with the ring and are mostly equal, so each distinct one is kept and merged only once.
    let mut lists: BTreeMap<Vec<u8>, &Member> = BTreeMap::new();
    let answers = stream::iter(asked)
        .map(|member| {
            let limit = if departures.of(member.id).is_some() { DEPARTED_TIMEOUT } else { ANSWER_TIMEOUT };
            let answer = timeout(limit, peers.stage(member, &bytes, &departures_bytes));
            async move {
                let asked_at = (wall_ms(), Instant::now());
                let answer = answer.await;
                (member, answer, asked_at.0, asked_at.1.elapsed())
            }
        })
        .buffer_unordered(fan_out(known.nodes()))
        .map(|(member, mut answer, asked_ms, took)| {
            if let Ok(Ok(answer)) = &mut answer {
                lists.insert(std::mem::take(&mut answer.changes).to_vec(), member);
            }
            (member, answer, asked_ms, took)
        })
        .collect::<Vec<_>>()
        .await;
    let mut gathered = MemberReports {
        staged: mine,
        answers: Vec::new(),
        away: skipped.iter().map(|member| (member.name.clone(), member.id)).collect(),
        departures: departures.clone(),
        clocks: BTreeMap::new(),
    };
    gathered.answers.extend(known.me.map(|_| (node.id, node.stage_reply(&gathered.staged))));
    let mut is_news = false;
    for (list, member) in lists {
        let theirs = StagedChanges::decode(&list).map_err(|error| staging_failure(&member.name, &error))?;
        is_news |= gathered.staged.join(&theirs);
    }
    for (member, answer, asked_ms, took) in answers {
        match answer {
            Ok(Ok(answer)) => {
                gathered.departures.join(&answer.departures);
                gathered.clocks.extend(Reading::new(&answer, asked_ms, took).map(|reading| (member.id, reading)));
                gathered.answers.push((member.id, answer));
            }
            Ok(Err(failure)) => {
                tracing::debug!(node = member.name, why = %failure.message, "a node did not send its staged changes");
                gathered.away.push((member.name.clone(), member.id));
            }
            Err(_) => gathered.away.push((member.name.clone(), member.id)),
        }
    }
    gathered.away.sort_unstable();
    if gathered.departures != departures {
        gathered.departures = node.join_departures(&gathered.departures)?;
    }
    let MemberReports { away, departures, .. } = &mut gathered;
    away.retain(|(_, node)| departures.of(*node).is_none());
    if is_news {
        gathered.staged = node.join_staged(&gathered.staged)?;
    }
    Ok(gathered)
}
