//! Builds the report of `quorate status`: the cluster's overall health, and the state of every node.

mod clocks;
mod health;
mod isolation;
pub mod membership;
mod progress;
pub mod warnings;

use std::{collections::BTreeSet, sync::Arc};

use dynamo::{
    feed::log::ALL_BUCKETS,
    ident::NodeId,
    layout::{Layout, MemberState, NodeIndex},
    ring::topology::LISTED_PEERS_MAX,
};
use futures_util::future::{join, join3};
use health::OwnerCoverage;
use isolation::Isolation;
use quorate::buckets::options_at;
use reports::{capacity::Capacity, release, upgrade::UpgradeState, warnings::Code};
use serde_json::{Value, json};

use crate::{
    AdminError, ErrorKind,
    autopilot::{self, AutopilotReport},
    client::{Change, ClusterConnection, NodeStatus, StagedPlan, sleep, wall_ms},
    indexes::{self, Build},
    ring::names::Names,
    upgrade,
};

pub use clocks::ClockOffset;
pub use health::Health;
pub use progress::{Estimate, Progress};

/// The state of a cluster and of each of its nodes.
#[derive(Debug)]
pub struct ClusterReport {
    pub layout: Arc<Layout>,
    pub nodes: Vec<NodeStatus>,
    pub health: Health,
    isolation: Option<Isolation>,
    pub staging: Option<StagedPlan>,
    pub deviations: Vec<ClockOffset>,
    /// The nodes that have left or were replaced.
    pub departed: Vec<NodeId>,
    /// The names of the replaced nodes that are down. They stay in the ring until their data is permanently rejected
    /// (*locked out*).
    pub replaced: Vec<String>,
    /// The members that died while they were joining.
    dead_joiners: Vec<NodeIndex>,
    pub upgrade: UpgradeState,
    /// The state of the autopilot, which commits routine ring changes; `None` if it is off.
    pub autopilot: Option<AutopilotReport>,
    /// The retention of the change log of all buckets; `None` if it is off, or the caller may not see it.
    pub change_log_ms: Option<u64>,
    pub building_indexes: Vec<Build>,
}

/// Queries all nodes, and then determines which operations fail without the unavailable ones.
pub async fn query(connection: &ClusterConnection) -> ClusterReport {
    let overview = async { Some((connection.overview(&[]).await?, wall_ms())) };
    let (overview, staging, autopilot) =
        join3(overview, connection.staging_hedged(), autopilot::status_if_on(connection)).await;
    let mut nodes = connection.status(&connection.present()).await;
    let layout = connection.layout();
    let mut apart = Isolation::of(&layout, &nodes);
    if apart.is_some() {
        sleep(isolation::CONFIRM_AFTER).await;
        nodes = connection.status(&connection.present()).await;
        apart = Isolation::of(&layout, &nodes);
    }
    if overview.is_none() {
        omit_departed(&layout, &mut nodes);
    }
    let losses = OwnerCoverage::query(connection, &layout, &nodes).await;
    let dead_joiners = membership::query_dead_joiners(connection, &layout, &nodes, staging.as_ref()).await;
    let departed = overview.iter().flat_map(|(overview, _)| &overview.nodes).filter(|node| node.departure.is_some());
    let departed = departed.map(|node| node.id).collect();
    let replaced = connection.replaced().into_iter().filter_map(|id| layout.member(layout.index_of(id)?));
    let replaced = replaced.map(|member| member.name.clone()).collect();
    let deviations = overview.map(|(overview, here_ms)| clocks::deviations(&layout, &overview, here_ms));
    let upgrade = upgrade::state(connection, &nodes);
    let serving: Vec<NodeIndex> = nodes.iter().filter(|node| is_serving(node)).map(|node| node.index).collect();
    let (change_log_ms, building_indexes) =
        join(change_log_ms(connection, &nodes), indexes::builds(connection, &serving)).await;
    let staged = staging.as_ref().map(membership::viable_changes).unwrap_or_default();
    let health = Health::new(&layout, &nodes, &losses, apart.as_ref(), &staged);
    ClusterReport {
        layout,
        nodes,
        health,
        isolation: apart,
        staging,
        deviations: deviations.unwrap_or_default(),
        departed,
        replaced,
        dead_joiners,
        upgrade,
        autopilot,
        change_log_ms,
        building_indexes,
    }
}

/// Asks only one node, which has just responded, so that an unresponsive one does not delay the report.
async fn change_log_ms(connection: &ClusterConnection, nodes: &[NodeStatus]) -> Option<u64> {
    let node = nodes.iter().find(|node| is_serving(node))?;
    let replies = connection.ask(&[node.index], async |node| options_at(&node).await).await;
    let options = replies.into_iter().next()?.answer.ok()?;
    Some(options.get(ALL_BUCKETS)?.feed_ms).filter(|feed_ms| *feed_ms > 0)
}

/// For callers who may not see the overview: a node stops listing a peer that has departed and is down.
fn omit_departed(layout: &Layout, nodes: &mut Vec<NodeStatus>) {
    let answers =
        || nodes.iter().filter_map(|node| node.answer.as_ref().ok()).filter(|answer| answer.epoch == layout.epoch);
    // A list at its length limit may have omitted the peer.
    let complete =
        || answers().filter(|answer| answer.omitted_peers.is_empty() || answer.peers.len() < LISTED_PEERS_MAX);
    let is_unlisted = |index| complete().any(|answer| answer.peers.iter().all(|peer| peer.node != index));
    let silent = nodes.iter().filter(|node| node.answer.is_err()).map(|node| node.index);
    let departed: Vec<_> = silent.filter(|index| !layout.is_active(*index) && is_unlisted(*index)).collect();
    nodes.retain(|node| !departed.contains(&node.index));
}

/// The status of the nodes with these names. It does not depend on any other node.
pub async fn query_nodes(connection: &ClusterConnection, names: &[String]) -> Result<Vec<NodeStatus>, AdminError> {
    let indexes = match connection.nodes(names) {
        Ok(indexes) => indexes,
        Err(name) => return Err(not_in_the_ring(connection, &name).await),
    };
    if indexes.iter().any(|index| !connection.layout().is_active(*index)) {
        connection.refresh_overview().await;
    }
    let nodes = connection.status(&indexes).await;
    match nodes.iter().find(|node| node.answer.is_ok() && connection.has_left(node.index)) {
        Some(NodeStatus { name, .. }) => {
            Err(AdminError::new(ErrorKind::Unavailable, format!("{name} has left the ring"))
                .next(format!("stop it, or add it again with quorate node join {name}")))
        }
        None => Ok(nodes),
    }
}

/// Why the status of this node can't be requested: it waits to join, or the ring has no such node.
async fn not_in_the_ring(connection: &ClusterConnection, name: &str) -> AdminError {
    let staged = connection.staging_hedged().await.map(|staging| staging.staged).unwrap_or_default();
    match staged.iter().any(|change| matches!(change, Change::Join(member) if member.name == name)) {
        true => AdminError::new(
            ErrorKind::Unavailable,
            format!("{name} is waiting to join the ring and owns no partitions yet"),
        )
        .next("quorate ring plan"),
        false => AdminError::unknown_node(name),
    }
}

/// Whether every node that owns data serves and reaches the others. A leaving node may have been stopped when it was
/// done.
pub fn are_all_serving(report: &ClusterReport) -> bool {
    let is_needed =
        |node: &&NodeStatus| report.layout.member(node.index).is_none_or(|member| member.state == MemberState::Active);
    report.isolation.is_none() && report.nodes.iter().filter(is_needed).all(is_serving)
}

pub fn is_serving(node: &NodeStatus) -> bool {
    node.answer.as_ref().is_ok_and(|answer| answer.state == "serving")
}

/// `None` if the node did not answer, or its release does not report it.
pub fn capacity(node: &NodeStatus) -> Option<Capacity> {
    Capacity::from_counters(&node.answer.as_ref().ok()?.counters)
}

/// The names of the nodes that reaping is waiting for, according to any node.
pub fn reaping_waits_for(nodes: &[NodeStatus]) -> Vec<String> {
    let blocked = nodes.iter().flat_map(|node| &node.warnings).filter(|it| it.code == Code::ReapingBlocked);
    let names: BTreeSet<&str> = blocked.map(|warning| warning.node.as_str()).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// The summary and every node, as JSON.
pub fn as_json(report: &ClusterReport) -> Value {
    json!({"summary": summary(report), "nodes": nodes_as_json(&report.nodes)})
}

pub fn nodes_as_json(nodes: &[NodeStatus]) -> Value {
    nodes.iter().map(node_as_json).collect()
}

/// The state of the cluster without its nodes, as JSON.
pub fn summary(report: &ClusterReport) -> Value {
    let staging = report.staging.as_ref();
    let staged = staging.map_or(&[][..], |staging| &staging.staged);
    let names = Names::new(&report.layout, staged);
    let waiting = staged.iter().filter_map(|change| match change {
        Change::Join(member) if report.layout.index_of(member.id).is_none() => Some(member.name.as_str()),
        _ => None,
    });
    let mut object = report.health.as_json();
    object["epoch"] = report.layout.epoch.into();
    object["staged"] = staged.iter().map(|change| names.describe(change)).collect();
    object["waiting"] = waiting.collect();
    object["replaced"] = json!(report.replaced);
    object["moving"] = staging.map(|staging| staging.moving).into();
    object["progress"] = json!(Progress::of(report));
    let deviations = report.deviations.iter().map(|one| json!({"node": one.name, "ahead_ms": one.ahead_ms}));
    object["clocks_off"] = deviations.collect();
    object["upgrade"] = upgrade::summary(&report.upgrade);
    object["autopilot"] = json!(report.autopilot);
    object["change_log_ms"] = report.change_log_ms.into();
    object["building_indexes"] = json!(report.building_indexes);
    object["reaping"] = json!({"waiting_for": reaping_waits_for(&report.nodes)});
    let clocks = report.deviations.iter().map(warnings::of_clock);
    let findings = membership::findings(report).into_iter().chain(clocks).chain(warnings::findings(&report.nodes));
    object["coded_warnings"] = findings.map(|finding| finding.as_json()).collect();
    object
}

fn node_as_json(node: &NodeStatus) -> Value {
    match &node.answer {
        Err(reason) => {
            json!({"name": node.name, "address": node.address, "state": "unreachable", "error": reason.to_string()})
        }
        Ok(answer) => json!({
            "name": node.name,
            "address": node.address,
            "state": answer.state,
            "version": release::split(&answer.version).0,
            "commit": release::split(&answer.version).1,
            "uptime_seconds": answer.uptime_seconds,
            "epoch": answer.epoch,
            "partitions": answer.partitions,
            "keys": answer.keys,
            "disk_bytes": answer.disk_bytes,
            "disk_bytes_max": answer.disk_bytes_max,
            "storage": capacity(node),
            "resident_bytes": answer.resident_bytes,
            "connections": answer.connections,
            "warnings": answer.warnings,
            "coded_warnings": warnings::of_node_as_json(node),
            "unreachable_warnings": node.warnings.iter().filter(|it| it.code == Code::PeerUnreachable)
                .map(|it| json!({"node": it.node, "text": it.text})).collect::<Vec<_>>(),
            "unreadable": node.repair.as_ref().map(|repair| repair.unreadable),
            "throttle": node.repair.as_ref().map(|repair| repair.throttle),
            "peers": answer.peers,
            "omitted_peers": answer.omitted_peers,
            "counters": answer.counters.iter().map(|counter| (counter.name.clone(), counter.value.into()))
                .collect::<serde_json::Map<String, Value>>(),
        }),
    }
}
