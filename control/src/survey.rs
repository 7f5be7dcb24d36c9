//! Queries all members concurrently for the inputs of a ring change plan: staged changes, departed nodes and rebalance
//! progress. Members that time out are listed in the result.

use std::{collections::BTreeMap, time::Duration};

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

use crate::{ClusterState, Host, members::is_present, state::staging_failure};

/// The timeout for a node to send its staged changes, including the time to connect.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The timeout for a node that has left the ring, which is usually shut down.
const DEPARTED_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a node with an older ring waits for the missing layouts before it answers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct MemberReports {
    /// The merged staged changes of all nodes.
    pub(crate) staged: StagedChanges,
    /// The reports of all nodes that responded, including this one. They are keyed by node ID, because the planned
    /// layout may give the indexes to other nodes. Use `staged` instead of their `changes`, which may be empty.
    pub(crate) answers: Vec<(NodeId, StageReply)>,
    /// The nodes that did not respond, except those that have left the ring, sorted by name. Each has its node ID,
    /// because a replacement may have the same name as the node that it replaces.
    pub(crate) away: Vec<(String, NodeId)>,
    /// The nodes that had left the ring at the time of the survey. See [`Self::departures_under`].
    pub(crate) departures: Departures,
    /// How the clocks of the other nodes differ from this node's.
    pub(crate) clocks: BTreeMap<NodeId, ClockOffset>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockOffset {
    /// How far the node's clock is ahead of this node's.
    pub(crate) ahead_ms: i64,
    /// The error of that measurement: half the round-trip time.
    pub(crate) uncertainty_ms: u32,
}

impl MemberReports {
    /// The newest epoch that a node reported.
    pub(crate) fn epoch(&self) -> u64 {
        self.answers.iter().map(|(_, answer)| answer.rebalance_report.epoch).max().unwrap_or(0)
    }

    pub(crate) fn has_answered(&self, node: NodeId) -> bool {
        self.answers.iter().any(|(answered, _)| *answered == node)
    }

    /// Whether a node was expected to respond, but did not.
    pub(crate) fn is_away(&self, node: NodeId) -> bool {
        self.away.iter().any(|(_, away)| *away == node)
    }

    /// The names of the nodes that did not answer, without those that have left the ring.
    pub(crate) fn away_names(&self) -> Vec<String> {
        self.away.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Whether a node responded and may hold the only copy of some records. A node that has left has handed off all its
    /// records, and those of a rejected node are refused anyway.
    pub(crate) fn may_have_sole_copies(&self, layout: &Layout, node: NodeId) -> bool {
        self.has_answered(node)
            && !matches!(self.departures_under(layout).of(node), Some(Departure::Left | Departure::Rejected))
    }

    /// The approximate size of the records on the nodes that responded.
    pub(crate) fn bytes(&self) -> u64 {
        self.answers.iter().map(|(_, answer)| answer.bytes).sum()
    }

    /// The departures that still hold under a layout. It may be newer than the survey, and a node that had left may
    /// have rejoined and stored writes in between.
    pub(crate) fn departures_under(&self, layout: &Layout) -> Departures {
        let mut departures = self.departures.clone();
        departures.follow(layout);
        departures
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
        let departures = self.departures_under(layout);
        let left = departures.iter().filter(|(_, departure)| is_empty(*departure));
        left.filter_map(|(id, _)| layout.index_of(id)).for_each(|node| reported.trust_empty(node));
        RebalanceProgress::Reported(reported)
    }

    /// The number of moving partitions, as the maximum over all reports.
    pub(crate) fn moving(&self) -> u32 {
        self.answers.iter().map(|(_, answer)| answer.unstable).max().unwrap_or(0)
    }
}

impl ClockOffset {
    /// Compares the time in a reply with this node's clock; `asked_ms` is the time of the request, `took` the duration
    /// of the call. `None` if the reply has no time.
    fn new(answer: &StageReply, asked_ms: u64, took: Duration) -> Option<Self> {
        let uncertainty_ms = u32::try_from(took.as_millis() / 2).unwrap_or(u32::MAX);
        let expected = i128::from(asked_ms) + i128::from(uncertainty_ms);
        let ahead = i128::from(answer.wall_ms) - expected;
        let ahead_ms = i64::try_from(ahead).unwrap_or(if ahead > 0 { i64::MAX } else { i64::MIN });
        (answer.wall_ms > 0).then_some(Self { ahead_ms, uncertainty_ms })
    }
}

/// Asks all nodes, sends them what is staged here, and keeps what they have staged.
pub(crate) async fn collect_reports(host: &impl Host) -> Result<MemberReports, Failure> {
    collect_reports_from(host, |_| true).await
}

/// The same for some of the members. The others count neither as answering nor as away.
pub(crate) async fn collect_reports_from(
    host: &impl Host,
    is_wanted: impl Fn(NodeId) -> bool,
) -> Result<MemberReports, Failure> {
    let mine = host.staged()?;
    let known = host.members();
    let (bytes, departures) = (mine.encode(), host.departures());
    let departures_bytes = departures.encode();
    let wanted =
        known.others().map(|(_, member)| member).filter(|member| is_present(member.state) && is_wanted(member.id));
    let (skipped, asked): (Vec<&Member>, Vec<&Member>) = wanted.partition(|member| host.is_skipped(member.id));
    // The lists of staged changes grow with the ring and are mostly equal, so each distinct one is kept and merged only
    // once.
    let mut lists: BTreeMap<Vec<u8>, &Member> = BTreeMap::new();
    let answers = stream::iter(asked)
        .map(|member| {
            let limit = if departures.of(member.id).is_some() { DEPARTED_TIMEOUT } else { ANSWER_TIMEOUT };
            let answer = host.timeout(limit, host.stage(member, &bytes, &departures_bytes));
            async move {
                let asked_at = (host.system_ms(), host.uptime());
                let answer = answer.await;
                (member, answer, asked_at.0, host.elapsed(asked_at.1))
            }
        })
        .buffer_unordered(fan_out(known.nodes()))
        .map(|(member, mut answer, asked_ms, took)| {
            if let Some(Ok(answer)) = &mut answer {
                lists.insert(std::mem::take(&mut answer.changes).to_vec(), member);
            }
            (member, answer, asked_ms, took)
        })
        .collect::<Vec<_>>()
        .await;
    let mut survey = MemberReports {
        staged: mine,
        answers: Vec::new(),
        away: skipped.iter().map(|member| (member.name.clone(), member.id)).collect(),
        departures: departures.clone(),
        clocks: BTreeMap::new(),
    };
    let mut has_changed = false;
    for (list, member) in lists {
        let theirs = StagedChanges::decode(&list).map_err(|error| staging_failure(&member.name, &error))?;
        has_changed |= survey.staged.join(&theirs);
    }
    // After the merge, so that this node can veto a join that only its peers had staged.
    survey.answers.extend(known.me.map(|_| (host.id(), host.stage_reply(&survey.staged))));
    if let Some((_, own)) = survey.answers.first() {
        survey.departures.join(&own.departures);
    }
    for (member, answer, asked_ms, took) in answers {
        match answer {
            Some(Ok(answer)) => {
                survey.departures.join(&answer.departures);
                survey.clocks.extend(ClockOffset::new(&answer, asked_ms, took).map(|reading| (member.id, reading)));
                survey.answers.push((member.id, answer));
            }
            Some(Err(failure)) => {
                tracing::debug!(target: "server::membership::member_reports", node = member.name, why = %failure.message, "a node did not send its staged changes");
                survey.away.push((member.name.clone(), member.id));
            }
            None => survey.away.push((member.name.clone(), member.id)),
        }
    }
    survey.away.sort_unstable();
    if survey.departures != departures {
        survey.departures = host.join_departures(&survey.departures)?;
    }
    let MemberReports { away, departures, .. } = &mut survey;
    away.retain(|(_, node)| departures.of(*node).is_none());
    if has_changed {
        survey.staged = host.join_staged(&survey.staged)?;
    }
    Ok(survey)
}

/// Waits a moment for layouts that other nodes have and this one lacks.
pub(crate) async fn catch_up(host: &impl Host, epoch: u64) {
    let until = host.uptime() + CATCH_UP_TIMEOUT;
    while host.ring().epoch() < epoch && host.uptime() < until {
        host.request_layout(epoch);
        host.sleep(Duration::from_millis(20)).await;
    }
}
