//! The main functions of two background threads: the maintenance thread, which runs repair and membership tasks, and
//! the reaper thread, which purges tombstones. Both end when the node drains.

pub(crate) mod discovery;
mod layouts;
mod own_changes;
pub(crate) mod secrets;
pub(crate) mod tables;

use std::sync::Arc;

use control::{
    autopilot, reaper,
    ring::{custodians, decommission, first_owners, handover},
};
use dynamo::autopilot::Autopilot;
use server::{maintenance, process::lifecycle::NodePhase, worker::NodeParts};

use crate::host::NodeHost;

pub(crate) async fn maintain(node: &Arc<NodeParts>, parts: Arc<maintenance::NodeParts>) {
    let (mut tasks, open_connections) = maintenance::start(parts);
    let fetcher = NodeHost::reusing(node, open_connections);
    let [announcer, spreader, leaver, unsealer, pilot, enforcer, orderer] = [node; 7].map(NodeHost::new);
    tasks.spawn_local(async move { layouts::fetch_missing_layouts(&fetcher).await });
    tasks.spawn_local(async move { own_changes::announce(&announcer).await });
    tasks.spawn_local(discovery::discover_peers(Arc::clone(&node.connector)));
    tasks.spawn_local(secrets::follow(Arc::clone(&node.connector)));
    tasks.spawn_local(async move { tables::spread(&spreader).await });
    tasks.spawn_local(async move { decommission::run(&leaver).await });
    tasks.spawn_local(async move { handover::run(&unsealer).await });
    tasks.spawn_local(async move { autopilot::run(&pilot, Autopilot::default()).await });
    tasks.spawn_local(async move { custodians::run(&enforcer).await });
    tasks.spawn_local(async move { first_owners::run(&orderer).await });
    while_serving(node, tasks.join_next()).await;
}

pub(crate) async fn reap(node: &Arc<NodeParts>) {
    let work = async {
        node.membership.clock.settled().await;
        reaper::run(&NodeHost::new(node)).await
    };
    while_serving(node, work).await;
}

/// Runs `work` until the node stops serving. Panics if `work` ends, which means that one of its tasks has panicked.
async fn while_serving(node: &NodeParts, work: impl Future) {
    let mut phase = node.lifecycle.phase();
    tokio::select! {
        _ = phase.wait_for(|phase| *phase != NodePhase::Serving) => {}
        _ = work => panic!("a maintenance task ended"),
    }
}
