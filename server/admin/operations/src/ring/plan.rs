//! Simulates ring planning offline: computes the layout for a list of nodes, or for changes to one, without a cluster.

use dynamo::{
    ident::Id,
    layout::{Layout, Member, MemberState},
    planner::{self, Balance, Desired, Plan},
    rebalance_progress::RebalanceProgress,
};
use reports::tolerance;
use serde_json::{Value, json};

use super::members::{Changes, NodeList};
use crate::AdminError;

/// Plans `base` after `changes`; `layout` is its current layout, if it has one. Returns the plan, and the layout that it
/// is compared with.
pub fn simulate(
    base: NodeList,
    layout: Option<Layout>,
    changes: &Changes,
    replicas: Option<u8>,
    partition_bits: Option<u8>,
) -> Result<(Plan, Option<Layout>), AdminError> {
    let replicas = replicas.unwrap_or(base.replicas);
    let made_up = || u128::from_be_bytes(Id::of(base.cluster.as_bytes(), b"").0);
    let cluster = layout.as_ref().map_or_else(made_up, |layout| layout.cluster);
    let members = changes.apply(&base.cluster, &base.members)?;
    let plan = |old: Option<&Layout>, members: Vec<Member>| {
        let desired = Desired {
            cluster,
            members,
            replicas,
            partition_bits,
            buckets: old.map(|layout| layout.buckets.clone()).unwrap_or_default(),
            replacements: Default::default(),
            progress: RebalanceProgress::Complete,
        };
        planner::plan(old, &desired)
            .map_err(|error| AdminError::invalid(error.to_string()).next("quorate ring plan --help"))
    };
    let old = match layout {
        // The changes are compared with the layout that the list would have without them.
        None if !changes.is_empty() => Some(plan(None, base.members)?.layout),
        layout => layout,
    };
    let plan = plan(old.as_ref(), members)?;
    Ok((plan, old))
}

pub fn as_json(plan: &Plan, old: Option<&Layout>) -> Value {
    let (layout, summary) = (&plan.layout, &plan.summary);
    let balance = |balance: Balance| json!({"max": balance.max, "min": balance.min});
    let nodes: Vec<Value> = layout
        .members
        .iter()
        .zip(&summary.nodes)
        .map(|(member, node)| {
            json!({
                "name": member.name,
                "zone": member.zone,
                "weight": member.weight,
                "leaving": member.state == MemberState::Leaving,
                "lost": member.state == MemberState::Lost,
                "partitions_before": node.before,
                "partitions": node.partitions,
                "coordinated": node.coordinated,
                "received": node.gained,
                "ideal": node.ideal,
                "ideal_by_weight": node.by_weight,
            })
        })
        .collect();
    json!({
        "epoch": layout.epoch,
        "partition_bits": layout.partition_bits,
        "partitions": layout.partitions(),
        "replicas": layout.replicas,
        "slots": summary.slots,
        "moved": summary.moved,
        "moved_lower_bound": summary.moved_lower_bound,
        "balance": balance(summary.balance),
        "balance_before": summary.balance_before.map(balance),
        "balance_by_weight": balance(summary.balance_by_weight),
        "partitions_below_quorum": summary.below_quorum,
        "partitions_orphaned": summary.orphaned,
        "warnings": tolerance::warnings(old, layout),
        "nodes": nodes,
    })
}
