//! Builds an overview of the cluster by querying all nodes: which of them respond, which are no longer needed, their
//! clock offsets, and how many owners of each partition would remain if given nodes were down.

use std::collections::BTreeSet;

use dynamo::{
    ident::NodeId,
    layout::NodeIndex,
    operation::Failure,
    planner::{QuorumCoverage, active_owners, coverage},
};
use schema::convert::{ClusterOverview, NodeOverview};

use crate::{
    ClusterState, Host,
    members::is_present,
    survey::{MemberReports, collect_reports},
};

/// Builds the overview. For each set of nodes in `absent`, it reports which partitions would fail without that set.
pub async fn overview(host: &impl Host, absent: Vec<Vec<NodeId>>) -> Result<ClusterOverview, Failure> {
    let survey = collect_reports(host).await?;
    // Counting the partitions of thousands of nodes takes a while, and this thread serves clients.
    host.blocking(move |host| Ok(summarize(host, &survey, absent))).await
}

fn summarize(host: &impl Host, survey: &MemberReports, absent: Vec<Vec<NodeId>>) -> ClusterOverview {
    let ring = host.ring();
    let layout = ring.newest();
    let progress = survey.rebalance_progress(layout);
    let departures = survey.departures_under(layout);
    let needed = active_owners(&*ring, &progress);
    let answered: BTreeSet<NodeId> = survey.answers.iter().map(|(id, _)| *id).collect();
    let members = (0..).map(NodeIndex).zip(&layout.members).filter(|(_, member)| is_present(member.state));
    let nodes = members.map(|(index, member)| {
        let clock = survey.clocks.get(&member.id).copied().unwrap_or_default();
        NodeOverview {
            id: member.id,
            answered: answered.contains(&member.id),
            departure: departures.of(member.id),
            // If the layouts needed to tell are missing, assume that the node is needed.
            is_needed: needed.as_ref().is_none_or(|needed| needed.contains(&index)),
            clock_ahead_ms: clock.ahead_ms,
            clock_uncertainty_ms: clock.uncertainty_ms,
        }
    });
    let covered = |absent: Vec<NodeId>| -> QuorumCoverage {
        let absent: BTreeSet<NodeId> = absent.into_iter().collect();
        coverage(&*ring, &progress, |member| absent.contains(&member.id))
    };
    ClusterOverview {
        epoch: layout.epoch,
        nodes: nodes.collect(),
        coverage: absent.into_iter().map(covered).collect(),
        wall_ms: host.system_ms(),
    }
}
