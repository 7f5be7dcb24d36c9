//! `Kv.status`: this node's state, counters and warnings.

use std::fs;

use control::ClusterState;
use dynamo::{
    coordinator::is_disk_slower,
    custody::{Custody, FALLBACKS_DEFAULT, SETTING_FALLBACKS},
    departures::Departure,
    layout::{Member, MemberState, NodeIndex},
    planner::limits::{STRONG_EPOCH_MAX, bucket_epochs_left},
    replica::SOFT_PERCENT,
    ring::topology::LISTED_PEERS_MAX,
    upgrade::{ClusterVersion, Feature, NodeVersions},
};
use reports::{
    backup::RESTORING,
    capacity::Capacity,
    names::list,
    release,
    units::duration,
    upgrade::{COUNTER_CLUSTER, COUNTER_PREPARED, COUNTER_SUPPORTED},
    warnings::{Warning, WarningCode, coded},
};
use schema::{
    convert::{Counter, ReplyHeader, Status, encode_status, encode_warnings},
    kv_capnp::status_reply,
};
use server::{
    membership::{PeerGauge, PeerHealth, RingSnapshot},
    process::counters::Counters,
    worker::NodeParts,
};
use store::{self, Health, HintStatus, SpaceLevel};

use super::peer_report::{PeerReport, PeerView};
use crate::certificates;

pub(super) fn encode(node: &NodeParts, header: ReplyHeader, mut wire: status_reply::Builder<'_>) {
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
    let warnings = warnings(node, &known, &store, &hints, &peers);
    let status = Status {
        header,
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
        counters,
    }
    .with_omitted(peers.omitted_counts(), peers.omitted_down().filter(|peer| known.is_partner(*peer)));
    encode_status(wire.reborrow(), &status);
    encode_warnings(wire, &warnings);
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

/// These contain no measurements, so that `status` can list a warning once for all nodes that share it.
fn space_warnings(node: &NodeParts, store: &store::StoreStatus, hints: &HintStatus) -> Vec<String> {
    let shards = store.shards.iter().map(|shard| shard.space_level).max().unwrap_or_default();
    let problem = match (shards, store.disk_level) {
        (SpaceLevel::ReadOnly, _) => {
            Some("storage is (nearly) full: writes are refused, but reads and deletes still work".to_owned())
        }
        (SpaceLevel::Full, _) => Some("storage is too full for some writes, which were refused".to_owned()),
        (_, SpaceLevel::Full | SpaceLevel::ReadOnly) => {
            Some("the disk is full: writes may be refused at any time".to_owned())
        }
        (SpaceLevel::Low, _) => Some(format!("storage is nearly full: writes will be refused at {SOFT_PERCENT}%")),
        (SpaceLevel::Ample, SpaceLevel::Low) => Some("the disk is nearly full".to_owned()),
        (SpaceLevel::Ample, SpaceLevel::Ample) => None,
    };
    let is_at_limit = node.config.max_bytes > 0 && capacity(store).capacity_bytes >= node.config.max_bytes;
    let remedy =
        if is_at_limit && store.disk_level == SpaceLevel::Ample { "raise max_bytes" } else { "free disk space" };
    let advise = |problem: String| format!("{problem}; {remedy}, delete keys or add nodes. {}", node.reaping.outlook());
    let mut warnings = Vec::from_iter(problem.map(advise));
    if store.inode_level != SpaceLevel::Ample {
        warnings.push(
            "the disk has few or no free inodes, which journals and compaction need; delete other programs' files"
                .to_owned(),
        );
    }
    if hints.is_low_on_space {
        warnings.push(
            "hint storage is (nearly) full, so this node may refuse to act as a fallback; bring back the nodes that \
             its hints are for"
                .to_owned(),
        );
    }
    warnings
}

/// Warnings about secrets, certificates and users.
fn security_warnings(node: &NodeParts) -> Vec<String> {
    let mut warnings = Vec::new();
    if node.membership.secrets.known().current.is_default() {
        warnings.push("cluster.secret is not set: anyone can impersonate a node or forge contexts".to_owned());
    }
    let (is_reachable, is_open) = (!node.config.listen.ip().is_loopback(), node.access.snapshot().table.is_open());
    let tls = node.connector.tls.as_ref();
    if is_reachable && (tls.is_none() || node.config.tls.optional) {
        let users = if is_open { " or client authentication" } else { "" };
        warnings.push(format!("reachable from other hosts without TLS{users}; use it only on a trusted network"));
    } else if is_reachable && is_open {
        warnings.push(
            "the cluster has no users, so anyone who can reach it has full access; add users with quorate auth \
                 add"
            .to_owned(),
        );
    }
    if let Some(tls) = tls {
        warnings.extend(certificates::warnings(tls));
    }
    warnings.extend(node.access.warning());
    warnings
}

fn membership_warnings(node: &NodeParts, known: &RingSnapshot) -> Vec<String> {
    let mut warnings = Vec::new();
    let layout = known.layout();
    let nodes = layout.members.iter().filter(|member| member.state == MemberState::Active).count();
    if nodes < usize::from(layout.replicas) {
        warnings.push(format!(
            "the cluster has {nodes} node(s), but N is {}: every key has only {nodes} replica(s), and quorums are smaller",
            layout.replicas
        ));
    }
    if let Some(left) = node.membership.regions.role().promotion_epochs_left(layout.epoch) {
        warnings.push(format!(
            "after {left} more ring or bucket changes, this region can't hand over the primary role; to reset the \
             limit, restore a backup into a new cluster"
        ));
    }
    if let Some(left) = bucket_epochs_left(layout) {
        warnings.push(format!(
            "this ring has strong buckets, so it can't change buckets after {left} more ring or bucket changes, or \
             nodes after {}; to reset the limit, restore a backup into a new cluster",
            STRONG_EPOCH_MAX.saturating_sub(layout.epoch)
        ));
    }
    let mine = layout.members.iter().find(|member| member.id == node.membership.id);
    match mine.map(|member| member.state) {
        Some(MemberState::Active) => {}
        Some(MemberState::Leaving) if node.membership.state.is_departure_confirmed() => {
            let departures = node.membership.departures();
            warnings.push(control::ring::decommission::describe_departure(node.membership.id, &departures));
        }
        Some(MemberState::Leaving) => {
            warnings.push("this node is leaving the ring: its data is moving to the new owners".to_owned())
        }
        Some(MemberState::Lost) => {
            warnings.push("this node was force-removed and no longer counts toward quorums".to_owned())
        }
        Some(MemberState::Gone) => warnings.push("this node has left the ring and may be stopped".to_owned()),
        None if node.membership.was_member() => {
            warnings.push("this node is no longer a member of the ring, and may be stopped".to_owned());
        }
        None => warnings.push(
            "this node is not a member of the ring yet: `quorate ring plan`, then `quorate ring commit`".to_owned(),
        ),
    }
    warnings
}

fn warnings(
    node: &NodeParts,
    known: &RingSnapshot,
    store: &store::StoreStatus,
    hints: &HintStatus,
    peers: &PeerReport<'_>,
) -> Vec<Warning> {
    let other = |text| coded(WarningCode::Other, "", text);
    let mut warnings: Vec<_> =
        membership_warnings(node, known).into_iter().chain(security_warnings(node)).map(other).collect();
    match node.membership.regions.role().check_open() {
        Err(closed) => warnings.push(other(closed.message.into_owned())),
        Ok(()) if node.membership.is_restoring() => warnings.push(coded(WarningCode::Restoring, "", RESTORING.into())),
        Ok(()) => {}
    }
    for (region, _) in node.regions.links.borrow().iter().filter(|(_, link)| !link.is_up) {
        warnings.push(other(format!(
            "region {region} can't be reached, so its data may be missing here: `quorate region status`"
        )));
    }
    warnings.extend(unenforced(node, known).map(other));
    if node.config.gossip.enabled && !node.gossip.is_running() {
        warnings.push(other(
            "gossip is not running, so node failures and recoveries are detected only through calls; see the log"
                .to_owned(),
        ));
    }
    let silent: Vec<String> = node.gossip.silent().iter().map(|id| known.name_of(*id).to_owned()).collect();
    if !silent.is_empty() {
        warnings.push(other(format!(
            "{} answer(s) over TCP, but no gossip arrives over UDP: allow UDP on port {} too",
            if silent.len() > LISTED_PEERS_MAX { list(&silent) } else { silent.join(", ") },
            node.config.listen.port()
        )));
    }
    if node.gossip.has_twin() {
        warnings.push(other("another process is running with this node's identity; stop one of the two".to_owned()));
    }
    for (number, shard) in store.shards.iter().enumerate() {
        match &shard.health {
            Health::Sound => {}
            Health::Damaged(what) => warnings.push(other(format!(
                "shard {number} is damaged ({what}): intact records are still readable, but writes are refused; \
                 restart the node, and replace it if the damage persists"
            ))),
            Health::Failed(what) => warnings.push(other(format!(
                "shard {number} can't commit ({what}): it is read-only until the node restarts; check the disk"
            ))),
        }
    }
    warnings.extend(space_warnings(node, store, hints).into_iter().map(other));
    warnings.extend(slow_disk(node.store.disk_wait_ms(), known).map(|text| coded(WarningCode::SlowDisk, "", text)));
    match &hints.health {
        Health::Sound => {}
        Health::Damaged(what) | Health::Failed(what) => warnings.push(other(format!(
            "the hint store is unusable ({what}), so this node cannot act as a fallback; keep the directory, \
             because a hint may be the only copy of a write"
        ))),
    }
    if hints.aside > 0 {
        warnings.push(other(format!(
            "{} hint(s) are damaged and were quarantined; `quorate repair run --exchange` syncs their owners with \
             the other replicas",
            hints.aside
        )));
    }
    // Removed and departed nodes are expected to be down; `quorate status` counts what still needs them.
    let is_expected = |peer: &PeerView<'_>| peer.member.state == MemberState::Lost || peer.has_departed;
    for PeerView { member, health, .. } in peers.listed.iter().filter(|peer| !is_expected(peer)) {
        let name = &member.name;
        let state = match health {
            PeerHealth::Down => "is down",
            PeerHealth::Suspect => "does not answer in time",
            PeerHealth::Unknown | PeerHealth::Up => continue,
        };
        warnings.push(coded(WarningCode::PeerUnreachable, name, format!("node {name} {state}, as seen from here")));
    }
    warnings.extend(reaping(node, known));
    warnings.extend(custody_advice(node, known));
    warnings
}

/// Names the nodes that reaping is waiting for, or says why else it has stalled.
fn reaping(node: &NodeParts, known: &RingSnapshot) -> Vec<Warning> {
    let status = node.reaping.status(node.clock.uptime());
    if status.waiting_for.is_empty() && status.absent.is_empty() {
        let error = status.error.filter(|_| status.is_stalled);
        return Vec::from_iter(
            error.map(|error| coded(WarningCode::Other, "", format!("reaping has stalled: {error}"))),
        );
    }
    let advice = match node.reaping.progress().policy.and_then(|policy| policy.lock_out_after_ms) {
        Some(_) if status.waiting_for.iter().filter(|name| !name.starts_with("region ")).count() > 1 => {
            "It is not locked out automatically while another node is absent. Once all active nodes are up, lock it out"
                .to_owned()
        }
        Some(ms) => format!("It will be locked out after {} without a response. Lock it out now", duration(ms)),
        None => "Lock it out".to_owned(),
    };
    let option = if node.membership.regions.role().is_primary { "" } else { " --only-lock-out" };
    let is_replaced = |member: &Member| node.membership.departure_of(member.id) == Some(Departure::Replaced);
    let warning = |name: &String, share: String| {
        let why = match known.layout().members.iter().any(|member| member.name == *name && is_replaced(member)) {
            true if status.absent.len() > 1 => format!(
                "it was replaced, but may still return with writes that no other node has. After \
                 `reap.lock_out_after`, it is locked out of each partition whose other custodians respond. If it is \
                 running, wait until it has left. Otherwise, to give it up now, \
                 commit `quorate ring stage force-remove {name}`"
            ),
            true => format!(
                "it was replaced, but may still return with writes that no other node has. {advice} with \
                 `quorate reap --yes{option}`"
            ),
            false if name.starts_with("region ") => {
                "deleted and expired keys are kept until it responds; run `quorate status` there".to_owned()
            }
            false => "deleted and expired keys are kept until it is back, replaced or force-removed".to_owned(),
        };
        coded(WarningCode::ReapingBlocked, name, format!("reaping is waiting for {name}: {share}{why}"))
    };
    let absent = status.absent.iter().map(|it| warning(&it.name, format!("it blocks {}; ", it.share())));
    status.waiting_for.iter().map(|name| warning(name, String::new())).chain(absent).collect()
}

/// Suggests custodians to an upgraded ring that is large enough for them, until an operator has chosen.
fn custody_advice(node: &NodeParts, known: &RingSnapshot) -> Option<Warning> {
    let (settings, layout) = (node.membership.state.settings.get(), known.layout());
    let is_unset = Custody::of(&settings) == Custody::OFF && settings.get(SETTING_FALLBACKS).is_none();
    let is_useful = settings.version() >= Feature::Custodians.since() && Custody::DEFAULT.limits(layout);
    let text = format!(
        "any node that is down stops all reaping. After `quorate settings set {SETTING_FALLBACKS} {FALLBACKS_DEFAULT}`, \
         it blocks only its share, but only {} nodes accept writes for a key. Set it to `off` to dismiss this",
        layout.replicas + FALLBACKS_DEFAULT
    );
    (is_unset && is_useful && known.is_acceptor(node.membership.id)).then(|| coded(WarningCode::Other, "", text))
}

/// Warns of members that ignore the users or strong buckets that an earlier release let the cluster have.
fn unenforced(node: &NodeParts, known: &RingSnapshot) -> Option<String> {
    let is_in_use = node.access.is_in_use() || known.layout().has_strong_bucket();
    let state = is_in_use.then(|| node.membership.upgrade_state(|_| false))?;
    let who = state.who_runs_what(|versions| versions.supported < ClusterVersion::USERS);
    (!who.is_empty())
        .then(|| format!("{who}, which ignores this cluster's users, limits and strong buckets: upgrade it now"))
}

/// Warns if a write waits much longer for this node's disk than for another's.
fn slow_disk(wait_ms: u32, known: &RingSnapshot) -> Option<String> {
    let waits = |(index, member): (NodeIndex, &'_ Member)| {
        let connected = known.gauges(index).filter(|gauge| gauge.health() == PeerHealth::Up);
        connected.map(PeerGauge::disk_wait_ms).max().map(|wait_ms| (wait_ms, member.name.clone()))
    };
    let (other_ms, name) = known.others().filter_map(waits).min()?;
    is_disk_slower(wait_ms, other_ms).then(|| {
        format!(
            "this node's disk is slow: writes wait {wait_ms} ms, compared with {other_ms} ms on {name}. Other \
             owners are coordinating its writes; check the disk"
        )
    })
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
