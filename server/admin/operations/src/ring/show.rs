//! Reports the ring's current layout, with each node's share of the partitions.

use std::sync::Arc;

use dynamo::layout::{Layout, MemberState, NodeIndex};
use serde_json::{Value, json};

use super::percent;
use crate::client::ClusterConnection;

/// Returns the layout to show in reports. Nodes that have finished leaving count as gone, although only a later commit
/// records that.
pub async fn query(connection: &ClusterConnection) -> Arc<Layout> {
    connection.refresh_overview().await;
    let (mut layout, present) = (connection.layout(), connection.present());
    for (index, member) in (0..).map(NodeIndex).zip(&mut Arc::make_mut(&mut layout).members) {
        if member.state == MemberState::Leaving && !present.contains(&index) {
            member.state = MemberState::Gone;
        }
    }
    layout
}

/// Counts the partitions that were not known to have finished moving when the layout was decided.
pub fn unstable_partitions(layout: &Layout) -> u64 {
    (0..layout.partitions()).filter(|partition| !layout.spans.of(*partition).is_stable()).count() as u64
}

/// How many partitions each node owns, and how many of them it coordinates by default.
pub fn loads(layout: &Layout) -> Vec<(u64, u64)> {
    let mut loads = vec![(0, 0); layout.members.len()];
    for partition in 0..layout.partitions() {
        for (position, NodeIndex(node)) in layout.owners(partition).enumerate() {
            let (owned, coordinated) = &mut loads[usize::from(node)];
            *owned += 1;
            *coordinated += u64::from(position == 0);
        }
    }
    loads
}

/// The layout, as JSON.
pub fn as_json(layout: &Layout) -> Value {
    let loads = loads(layout);
    let slots: u64 = loads.iter().map(|(owned, _)| owned).sum();
    let nodes: Vec<Value> = layout
        .members
        .iter()
        .zip(loads)
        .map(|(member, (owned, coordinated))| {
            json!({
                "id": member.id.to_string(),
                "name": member.name,
                "zone": member.zone,
                "weight": member.weight,
                "addresses": member.addresses,
                "state": member.state.word(),
                "leaving": member.state == MemberState::Leaving,
                "elector": layout.electors.iter().any(|acceptor| layout.member(*acceptor) == Some(member)),
                "partitions": owned,
                "coordinated": coordinated,
                "share": percent(owned, slots) / 100.0,
            })
        })
        .collect();
    json!({
        "cluster": format!("{:032x}", layout.cluster),
        "generation": layout.generation,
        "epoch": layout.epoch,
        "partition_bits": layout.partition_bits,
        "partitions": layout.partitions(),
        "replicas": layout.replicas,
        "unsettled_at_decision": unstable_partitions(layout),
        "nodes": nodes,
    })
}
