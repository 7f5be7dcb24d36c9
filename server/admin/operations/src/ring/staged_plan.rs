//! Stages ring changes, and fetches the plan that shows their effects. No data moves until the plan is committed.

use dynamo::{layout::Layout, replica::HARD_PERCENT};
use serde_json::{Value, json};

use super::names::Names;
use crate::{
    AdminError,
    client::{Change, ClusterConnection, PlanNode, PlanReport, StagedPlan},
};

/// The staged changes and their plan, with the names of the nodes that they concern.
#[derive(Debug)]
pub struct StagingReport {
    pub staging: StagedPlan,
    pub names: Names,
}

impl StagingReport {
    async fn new(connection: &ClusterConnection, staging: StagedPlan) -> Self {
        Self { names: Names::of(connection, &staging).await, staging }
    }

    pub fn as_json(&self) -> Value {
        as_json(&self.staging, &self.names)
    }
}

pub async fn query(connection: &ClusterConnection) -> Result<StagingReport, AdminError> {
    Ok(StagingReport::new(connection, connection.staging().await?).await)
}

/// Stages the changes that the callback `changes` computes from the layout, the node names and the already staged
/// changes.
pub async fn stage(
    connection: &ClusterConnection,
    changes: impl FnOnce(&Layout, &Names, &[Change]) -> Result<Vec<Change>, AdminError>,
) -> Result<StagingReport, AdminError> {
    let before = connection.staging().await?;
    let layout = connection.layout_since(before.epoch).await;
    let changes = changes(&layout, &Names::new(&layout, &before.staged), &before.staged)?;
    let staging = connection.ask_in_turn(async |node| node.stage(changes.clone()).await).await?;
    Ok(StagingReport::new(connection, staging).await)
}

/// Discards all staged changes.
pub async fn clear(connection: &ClusterConnection) -> Result<StagingReport, AdminError> {
    let staging = connection.ask_in_turn(async |node| node.clear().await).await?;
    Ok(StagingReport::new(connection, staging).await)
}

/// Stages the reversal of the newest ring change. If `epoch` is given, it must be that change's layout version.
pub async fn abort(connection: &ClusterConnection, epoch: Option<u64>) -> Result<StagingReport, AdminError> {
    let staging = connection.ask_in_turn(async |node| node.abort(epoch).await).await?;
    Ok(StagingReport::new(connection, staging).await)
}

/// The command that commits a plan.
pub fn commit_line(plan: &PlanReport) -> String {
    let loss = if plan.below_quorum > 0 { " --allow-data-loss" } else { "" };
    format!("quorate ring commit --epoch {} --plan {}{loss} --wait", plan.epoch, hash_text(&plan.hash))
}

pub fn hash_text(hash: &[u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(*hash))
}

/// How many more bytes a node's store accepts before it accepts only deletes; `None` if the node did not report it.
pub fn free_bytes(node: &PlanNode) -> Option<u64> {
    let most = node.capacity_bytes / 100 * HARD_PERCENT;
    (node.capacity_bytes > 0).then(|| most.saturating_sub(node.used_bytes))
}

/// The staged changes with their plan, as JSON.
pub fn as_json(staging: &StagedPlan, names: &Names) -> Value {
    json!({
        "epoch": staging.epoch,
        "staged": staging.staged.iter().map(|change| names.describe(change)).collect::<Vec<_>>(),
        "moving": staging.moving,
        "away": staging.away,
        "plan": staging.plan.as_ref().map(plan_as_json),
        "problem": Some(&staging.problem).filter(|problem| !problem.is_empty()),
    })
}

fn plan_as_json(plan: &PlanReport) -> Value {
    let mut json = json!(plan);
    json["commit"] = json!(commit_line(plan));
    json["partitions"] = json!(1u64.checked_shl(u32::from(plan.partition_bits)));
    for (at, node) in plan.nodes.iter().enumerate() {
        json["nodes"][at]["room_bytes"] = json!(free_bytes(node));
    }
    json
}
