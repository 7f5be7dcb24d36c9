//! Reports the progress of a rolling upgrade, and finalizes it, which raises the cluster version.

use dynamo::upgrade::{ClusterVersion, NodeVersions};
use reports::{
    release,
    upgrade::{COUNTER_CLUSTER, COUNTER_PREPARED, COUNTER_SUPPORTED, Program, UpgradeState},
};
use serde_json::{Value, json};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, NodeStatus, StatusAnswer},
};

/// Asks all nodes which release they run.
pub async fn query(connection: &ClusterConnection) -> UpgradeState {
    state(connection, &ask_nodes(connection).await)
}

/// Derives the state of the upgrade from the nodes' statuses. Nodes that have left or were replaced don't count.
pub(crate) fn state(connection: &ClusterConnection, nodes: &[NodeStatus]) -> UpgradeState {
    let members = nodes.iter().filter(|node| !connection.has_departed(node.index));
    UpgradeState(members.map(|node| (node.name.clone(), node.answer.as_ref().ok().and_then(program))).collect())
}

/// The state of the upgrade without its nodes, as JSON.
pub(crate) fn summary(state: &UpgradeState) -> Value {
    json!({
        "state": state.stage().word(),
        "says": state.describe(),
        "cluster_version": state.version().0,
        "newest_version": state.target().0,
    })
}

/// The state of the upgrade with its nodes, as JSON.
pub fn as_json(state: &UpgradeState) -> Value {
    let node = |(name, program): &(String, Option<Program>)| match program {
        None => json!({"name": name, "answers": false}),
        Some(program @ Program { release, versions }) => {
            let (version, commit) = release::split(release);
            json!({
                "name": name, "answers": true, "version": version, "commit": commit,
                "supported": versions.supported.0, "prepared": versions.prepared.0, "can_go_back": program.rollback_release().is_some(),
            })
        }
    };
    let mut object = summary(state);
    object["nodes"] = state.0.iter().map(node).collect();
    object
}

async fn ask_nodes(connection: &ClusterConnection) -> Vec<NodeStatus> {
    connection.refresh_overview().await;
    connection.status(&connection.present()).await
}

/// The result of [`finalize`].
#[derive(Debug, serde::Serialize)]
pub struct Finalized {
    pub cluster_version: u16,
    /// False if there was nothing to finalize.
    pub changed: bool,
}

/// Finalizes the upgrade, which raises the cluster version.
pub async fn finalize(connection: &ClusterConnection) -> Result<Finalized, AdminError> {
    let nodes = ask_nodes(connection).await;
    let before = state(connection, &nodes);
    let supported = |node: &&NodeStatus| Some(program(node.answer.as_ref().ok()?)?.versions.supported);
    let no_node = || AdminError::failed("the ring has no node to send the request to; nothing was changed");
    let coordinator = nodes.iter().rev().max_by_key(supported).ok_or_else(no_node)?;
    coordinator.answer.as_ref().map_err(|error| AdminError::from(error.clone()))?;
    match connection.node_with_long_timeout(coordinator.index).finalize_upgrade().await {
        Ok(version) => Ok(Finalized { cluster_version: version.0, changed: version > before.version() }),
        Err(error) if matches!(error.code(), "timeout" | "connection_lost") => {
            let message = format!(
                "finalization was interrupted (node {}: {error}). No data was lost, but some nodes may no longer be \
                 able to roll back; finalize again when every node is up",
                coordinator.name
            );
            Err(AdminError { code: error.code(), ..AdminError::new(ErrorKind::MaybeApplied, message) }
                .next("quorate upgrade status"))
        }
        Err(error) => Err(AdminError::from(error).next("quorate upgrade status")),
    }
}

fn program(status: &StatusAnswer) -> Option<Program> {
    let counter = |name| status.counters.iter().find(|counter| counter.name == name).map(|counter| counter.value);
    let version = |name| counter(name).and_then(|value| value.try_into().ok()).map(ClusterVersion);
    let versions = NodeVersions {
        supported: version(COUNTER_SUPPORTED)?,
        prepared: version(COUNTER_PREPARED)?,
        cluster: version(COUNTER_CLUSTER)?,
    };
    Some(Program { release: status.version.clone(), versions })
}
