//! An overview of the cluster, made by asking all nodes: which of them answer, which are not needed any more, how their clocks differ, and
//! how many owners of each partition remain while given nodes are away.

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{
    ident::NodeId,
    layout::NodeIndex,
    operation::{ErrorCode, Failure},
    planner::{QuorumCoverage, active_owners, coverage},
};
use schema::convert::{ClusterOverview, NodeOverview};

use super::{
    Membership, RingCalls, is_asked,
    member_reports::{MemberReports, collect_reports},
};
use crate::clock::wall_ms;

/// Makes the overview; `absent` has sets of nodes, and the answer says for each of them which partitions fail without it.
pub(crate) async fn overview(
    node: &Arc<Membership>,
    peers: &impl RingCalls,
    absent: Vec<Vec<NodeId>>,
) -> Result<ClusterOverview, Failure> {
    let gathered = collect_reports(node, peers).await?;
    let looker = Arc::clone(node);
    // Counting the partitions of thousands of nodes takes a while, and this thread serves clients.
    let looking = tokio::task::spawn_blocking(move || look(&looker, &gathered, absent));
    looking.await.map_err(|error| Failure::with_message(ErrorCode::Internal, error.to_string()))
}

fn look(node: &Membership, gathered: &MemberReports, absent: Vec<Vec<NodeId>>) -> ClusterOverview {
    let ring = node.ring();
    let layout = ring.newest();
    let proven = gathered.rebalance_progress(layout);
    let needed = active_owners(&*ring, &proven);
    let answered: BTreeSet<NodeId> = gathered.answers.iter().map(|(id, _)| *id).collect();
    let members = (0..).map(NodeIndex).zip(&layout.members).filter(|(_, member)| is_asked(member.state));
    let nodes = members.map(|(index, member)| {
        let clock = gathered.clocks.get(&member.id).copied().unwrap_or_default();
        NodeOverview {
            id: member.id,
            answered: answered.contains(&member.id),
            departure: gathered.departures.of(member.id),
            // If layouts are missing that could tell, the node may be needed.
            is_needed: needed.as_ref().is_none_or(|needed| needed.contains(&index)),
            clock_ahead_ms: clock.ahead_ms,
            clock_uncertainty_ms: clock.blur_ms,
        }
    });
    let covered = |absent: Vec<NodeId>| -> QuorumCoverage {
        let absent: BTreeSet<NodeId> = absent.into_iter().collect();
        coverage(&*ring, &proven, |member| absent.contains(&member.id))
    };
    ClusterOverview {
        epoch: layout.epoch,
        nodes: nodes.collect(),
        coverage: absent.into_iter().map(covered).collect(),
        wall_ms: wall_ms(),
    }
}
