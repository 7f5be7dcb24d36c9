//! Builds the reply to the `Kv.status` RPC: this node's state, counters and warnings.

mod warnings;

use std::fs;

use control::ClusterState;
use dynamo::upgrade::NodeVersions;
use reports::{
    capacity::Capacity,
    release,
    upgrade::{COUNTER_CLUSTER, COUNTER_PREPARED, COUNTER_SUPPORTED},
};
use schema::{
    convert::{Counter, ReplyHeader, Status, write_reply},
    kv_capnp::status_reply,
};
use server::{process::counters::Counters, worker::NodeParts};
use store::{self, HintStatus, SpaceLevel};

use super::peer_report::{PeerReport, PeerView};

pub(super) fn encode(node: &NodeParts, header: ReplyHeader, wire: status_reply::Builder<'_>) {
    let (known, store) = (node.membership.ring_snapshot(), node.store.status());
    let mut counters =
        Vec::from_iter(Counters::sum(&node.counters).into_iter().map(|(name, value, help)| counter(name, value, help)));
    counters.extend(store_counters(&store));
    counters.extend(capacity(&store).counters());
    let hints = node.store.hints().status();
    let peers = PeerReport::new(node, &known, &hints);
    counters.extend(hint_counters(&hints));
    counters.extend(node.gossip.counters().map(|(name, value, help)| counter(name, value, help)));
    counters.extend(node.membership.fetches.counters().map(|(name, value, help)| counter(name, value, help)));
    counters.extend(background_counters(node));
    counters.extend(reports::progress::counters(node.maintenance.progress()));
    counters.extend(reap_counters(node));
    counters.extend(version_counters(node.membership.own_versions()));
    counters.push(counter("authentication_off", node.access.is_open().into(), "1 if the cluster has no users"));
    let warnings = warnings::of(node, &known, &store, &hints, &peers);
    let status = Status {
        node: node.membership.me().map_or(u16::MAX, |me| me.0),
        name: node.config.name.clone(),
        version: release::version(),
        state: state(node, &store).to_owned(),
        uptime_seconds: node.clock.uptime().as_secs(),
        epoch: known.ring.epoch(),
        partitions: u32::try_from(known.owned_partitions().count()).unwrap_or(u32::MAX),
        keys: store.records(),
        disk_bytes: store.shards.iter().map(|shard| shard.disk_bytes).sum::<u64>() + hints.disk_bytes,
        disk_bytes_max: node.config.max_bytes,
        resident_bytes: resident_bytes(),
        connections: u32::try_from(node.connections()).unwrap_or(u32::MAX),
        warnings: warnings.iter().map(|warning| warning.text.clone()).collect(),
        peers: peers.listed.iter().map(PeerView::status).collect(),
        coded_warnings: warnings,
        omitted_peers: Vec::from_iter(peers.omitted_counts()),
        omitted_down_partners: peers.omitted_down().filter(|peer| known.is_partner(*peer)).collect(),
        counters,
    }
    .with_unconfirmed(control::ring::unconfirmed::buckets(&node.membership.settings()));
    write_reply(&Ok(status), &header, wire);
}

/// The node's state, as `status` shows it.
pub(crate) fn state(node: &NodeParts, store: &store::StoreStatus) -> &'static str {
    if node.lifecycle.refuses_clients() {
        "draining"
    } else if !store.is_sound() {
        "failed"
    } else if store.space_level() == SpaceLevel::ReadOnly {
        "read-only"
    } else {
        "serving"
    }
}

fn capacity(store: &store::StoreStatus) -> Capacity {
    Capacity {
        used_bytes: store.shards.iter().map(|shard| shard.live_bytes).sum(),
        capacity_bytes: store.shards.iter().map(|shard| shard.capacity_bytes).fold(0, u64::saturating_add),
        used_percent: store.shards.iter().map(|shard| shard.used_percent).max().unwrap_or(0),
        disk_free_bytes: store.disk_free_bytes,
        low: store.space_level() >= SpaceLevel::Low,
        full: store.space_level() >= SpaceLevel::Full,
    }
}

fn store_counters(store: &store::StoreStatus) -> Vec<Counter> {
    let sum = |of: fn(&store::ShardStatus) -> u64| store.shards.iter().map(of).sum();
    vec![
        counter("store_commits", sum(|shard| shard.commits), "store commits"),
        counter(
            "store_writes",
            sum(|shard| shard.writes),
            "writes in store commits; divide by commits for the mean group size",
        ),
        counter(
            "store_commit_micros",
            sum(|shard| u64::try_from(shard.commit_time.as_micros()).unwrap_or(u64::MAX)),
            "time spent in commits, summed over all shards",
        ),
        counter("store_waiting_writes", sum(|shard| shard.waiting_writes as u64), "writes queued for the store"),
        counter("cache_hits", store.cache_hits, "reads served from the record cache"),
        counter("cache_misses", store.cache_misses, "reads that missed the record cache"),
        counter("cache_bytes", store.cache_bytes, "bytes in the record cache"),
    ]
}

fn hint_counters(hints: &HintStatus) -> Vec<Counter> {
    vec![
        counter("hints_kept", hints.kept, "hints stored for unresponsive owners"),
        counter("hints_refused", hints.refused, "hints refused because the hint limit was reached"),
        counter("hints_delivered", hints.delivered, "hints deleted after their owners stored the data durably"),
        counter("hints_waiting", hints.backlog.iter().map(|(_, usage)| usage.records).sum(), "hints currently stored"),
    ]
}

fn background_counters(node: &NodeParts) -> Vec<Counter> {
    let traffic = node.maintenance.traffic();
    vec![
        counter("background_tree_calls", traffic.tree_calls, "maintenance calls to other nodes' Merkle trees"),
        counter("background_tree_bytes", traffic.tree_bytes, "bytes sent and received in Merkle tree calls"),
        counter("background_object_calls", traffic.object_calls, "maintenance calls to other nodes' replicas"),
        counter(
            "background_object_bytes",
            traffic.object_bytes,
            "bytes sent and received in maintenance calls to replicas, mostly records",
        ),
    ]
}

fn reap_counters(node: &NodeParts) -> [Counter; 4] {
    let totals = node.reaping.status(node.clock.uptime()).totals;
    [
        counter("reap_audits", totals.audits, "reaping audits completed"),
        counter("reap_removed", totals.removed, "keys reaped; each counts on its first owner only"),
        counter("reap_stripped", totals.stripped, "records whose expired values were stripped"),
        counter("reap_refused_writes", totals.refused_writes, "writes refused as too late, or from a removed node"),
    ]
}

fn version_counters(NodeVersions { supported, prepared, cluster }: NodeVersions) -> [Counter; 3] {
    [
        counter(COUNTER_CLUSTER, cluster.0.into(), "the cluster version"),
        counter(
            COUNTER_PREPARED,
            prepared.0.into(),
            "the cluster version that a release must support to open this data directory",
        ),
        counter(COUNTER_SUPPORTED, supported.0.into(), "the latest cluster version that this release supports"),
    ]
}

fn counter(name: &str, value: u64, help: &str) -> Counter {
    Counter { name: name.to_owned(), value, help: help.to_owned() }
}

/// The resident memory of this process in bytes; 0 if the system does not report it.
pub(crate) fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kibibytes =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse().ok());
    kibibytes.map_or(0, |kibibytes: u64| kibibytes * 1024)
}
