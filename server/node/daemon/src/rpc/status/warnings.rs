//! Builds the warnings in a node's status. Each tells the operator what to do next. Most avoid measured values, so that
//! their text is the same on all nodes and `quorate status` can list it once.

use control::{ClusterState, state::reaping::TombstoneBacklog};
use dynamo::{
    coordinator::is_disk_slower,
    custody::{Custody, FALLBACKS_DEFAULT, SETTING_FALLBACKS},
    departures::Departure,
    layout::{Member, MemberState, NodeIndex},
    planner::limits::{STRONG_EPOCH_MAX, bucket_epochs_left},
    replica::SOFT_PERCENT,
    ring::topology::LISTED_PEERS_MAX,
};
use reports::{
    backup::RESTORING,
    names::list,
    units::{bytes, duration},
    warnings::{Code, Warning},
};
use server::{
    membership::{PeerGauge, PeerHealth, RingSnapshot},
    worker::NodeParts,
};
use store::{Health, HintStatus, SpaceLevel, StoreStatus};

use super::capacity;
use crate::{
    certificates,
    rpc::peer_report::{PeerReport, PeerView},
};

pub(super) fn of(
    node: &NodeParts,
    known: &RingSnapshot,
    store: &StoreStatus,
    hints: &HintStatus,
    peers: &PeerReport<'_>,
) -> Vec<Warning> {
    let mut warnings = ring(node, known);
    warnings.extend(own_membership(node, known));
    warnings.extend(security(node));
    warnings.extend(regions(node));
    warnings.extend(gossip(node, known));
    warnings.extend(damage(store, hints));
    warnings.extend(space(node, store, hints));
    warnings.extend(slow_disk(node.store.disk_wait_ms(), known));
    warnings.extend(peers.listed.iter().filter_map(unreachable));
    warnings.extend(reaping(node, known));
    warnings.extend(cache_tombstones(node));
    warnings.extend(fallbacks_advice(node, known));
    warnings
}

fn ring(node: &NodeParts, known: &RingSnapshot) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let layout = known.layout();
    let nodes = layout.members.iter().filter(|member| member.state == MemberState::Active).count();
    if nodes < usize::from(layout.replicas) {
        warnings.push(Code::TooFewNodes.warning(format!(
            "the cluster has {nodes} node(s), but N is {}: every key has only {nodes} replica(s), and quorums are \
             smaller. To keep more copies, add nodes",
            layout.replicas
        )));
    }
    if let Some(left) = node.membership.regions.role().promotion_epochs_left(layout.epoch) {
        warnings.push(Code::PromotionLimit.warning(format!(
            "after {left} more ring or bucket changes, this region can't hand over the primary role; to reset the \
             limit, restore a backup into a new cluster"
        )));
    }
    if let Some(left) = bucket_epochs_left(layout) {
        warnings.push(Code::RingChangeLimit.warning(format!(
            "this ring has strong buckets, so it can't change buckets after {left} more ring or bucket changes, or \
             nodes after {}; to reset the limit, restore a backup into a new cluster",
            STRONG_EPOCH_MAX.saturating_sub(layout.epoch)
        )));
    }
    warnings
}

fn own_membership(node: &NodeParts, known: &RingSnapshot) -> Option<Warning> {
    let mine = known.layout().members.iter().find(|member| member.id == node.membership.id);
    Some(match mine.map(|member| member.state) {
        Some(MemberState::Active) => return None,
        Some(MemberState::Leaving) if node.membership.state.is_departure_confirmed() => {
            let departures = node.membership.departures();
            Code::NodeLeft.warning(control::ring::decommission::describe_departure(node.membership.id, &departures))
        }
        Some(MemberState::Leaving) => Code::NodeLeaving.warning(
            "this node is leaving the ring: its data is moving to the new owners. Keep it running until `quorate \
             ring transfers` says that it may be stopped",
        ),
        Some(MemberState::Lost) => {
            Code::NodeForceRemoved.warning("this node was force-removed and no longer counts toward quorums; stop it")
        }
        Some(MemberState::Gone) => Code::NodeLeft.warning("this node has left the ring and may be stopped"),
        None if node.membership.was_member() => {
            Code::NodeLeft.warning("this node is no longer a member of the ring, and may be stopped")
        }
        None => Code::NodeNotJoined
            .warning("this node is not a member of the ring yet: `quorate ring plan`, then `quorate ring commit`"),
    })
}

/// Warnings about secrets, certificates and users.
fn security(node: &NodeParts) -> Vec<Warning> {
    let mut warnings = Vec::new();
    if node.membership.secrets.known().current.is_default() {
        warnings.push(Code::DefaultSecret.warning(
            "cluster.secret is not set: anyone can impersonate a node or forge contexts. Give all nodes the same \
             cluster.secret_file",
        ));
    }
    let access = node.access.snapshot();
    let (is_reachable, is_open) = (!node.config.listen.ip().is_loopback(), access.table.is_open());
    let tls = node.connector.tls.as_ref();
    if is_reachable && (tls.is_none() || node.config.tls.optional) {
        let users = if is_open { " or client authentication" } else { "" };
        warnings.push(Code::NoTls.warning(format!(
            "reachable from other hosts without TLS{users}; use it only on a trusted network, or require TLS"
        )));
    } else if is_reachable && is_open {
        let effect =
            if node.config.insecure { "anyone who can reach it has full access" } else { "it refuses remote clients" };
        warnings.push(
            Code::NoUsers.warning(format!("the cluster has no users, so {effect}; add users with quorate auth add")),
        );
    }
    if let Some(tls) = tls {
        warnings.extend(certificates::warnings(tls));
    }
    let code = if access.table.lacks_operator() { Code::NoOperator } else { Code::ConcurrentGrant };
    warnings.extend(node.access.warning().map(|text| code.warning(text)));
    warnings
}

fn regions(node: &NodeParts) -> Vec<Warning> {
    let mut warnings = Vec::new();
    match node.membership.regions.role().check_open() {
        Err(closed) => warnings.push(Code::RegionClosed.warning(closed.message)),
        Ok(()) if node.membership.is_restoring() => warnings.push(Code::Restoring.warning(RESTORING)),
        Ok(()) => {}
    }
    for (region, _) in node.regions.links.borrow().iter().filter(|(_, link)| !link.is_up) {
        warnings.push(Code::RegionUnreachable.warning(format!(
            "region {region} can't be reached, so its data may be missing here: `quorate region status`"
        )));
    }
    warnings
}

fn gossip(node: &NodeParts, known: &RingSnapshot) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let port = node.config.listen.port();
    if node.config.gossip.enabled && !node.gossip.is_running() {
        warnings.push(Code::GossipStopped.warning(format!(
            "gossip is not running, so node failures and recoveries are detected only through calls; see the log, \
             free UDP port {port} and restart the node"
        )));
    }
    let silent: Vec<String> = node.gossip.silent().iter().map(|id| known.name_of(*id).to_owned()).collect();
    if !silent.is_empty() {
        warnings.push(Code::GossipBlocked.warning(format!(
            "{} answer(s) over TCP, but no gossip arrives over UDP: allow UDP on port {port} too",
            if silent.len() > LISTED_PEERS_MAX { list(&silent) } else { silent.join(", ") },
        )));
    }
    if node.gossip.has_duplicate() {
        let text = "another process is running with this node's identity; stop one of the two";
        warnings.push(Code::DuplicateIdentity.warning(text));
    }
    warnings
}

fn damage(store: &StoreStatus, hints: &HintStatus) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (number, shard) in store.shards.iter().enumerate() {
        match &shard.health {
            Health::Sound => {}
            Health::Damaged(what) => warnings.push(Code::ShardDamaged.warning(format!(
                "shard {number} is damaged ({what}): intact records are still readable, but writes are refused; \
                 restart the node, and replace it if the damage persists"
            ))),
            Health::Failed(what) => warnings.push(Code::ShardFailed.warning(format!(
                "shard {number} can't commit ({what}): it is read-only until the node restarts; check the disk"
            ))),
        }
    }
    if let Health::Damaged(what) | Health::Failed(what) = &hints.health {
        warnings.push(Code::HintStoreFailed.warning(format!(
            "the hint store is unusable ({what}), so this node cannot act as a fallback; check the disk and restart \
             the node. Keep the directory, because a hint may be the only copy of a write"
        )));
    }
    if hints.aside > 0 {
        warnings.push(Code::HintsDamaged.warning(format!(
            "{} hint(s) are damaged and were quarantined; `quorate repair run --exchange` syncs their owners with \
             the other replicas",
            hints.aside
        )));
    }
    warnings
}

fn space(node: &NodeParts, store: &StoreStatus, hints: &HintStatus) -> Vec<Warning> {
    let is_at_limit = node.config.max_bytes > 0 && capacity(store).capacity_bytes >= node.config.max_bytes;
    let remedy =
        if is_at_limit && store.disk_level == SpaceLevel::Ample { "raise max_bytes" } else { "free disk space" };
    let mut warnings = Vec::new();
    if let Some((code, problem)) = shortage(store) {
        warnings.push(code.warning(format!(
            "{problem}; {remedy}, delete keys or add nodes. `quorate disk` shows what takes the space. {}",
            node.reaping.outlook()
        )));
    } else if store.free_space_level >= SpaceLevel::Full {
        warnings.push(Code::DiskNotCompacted.warning(
            "writes fit into the data files, which are largely empty, but hints and other programs have little space; \
             run `quorate node compact`, which says how much it needs",
        ));
    }
    if store.inode_level != SpaceLevel::Ample {
        warnings.push(Code::InodesLow.warning(
            "the disk has few or no free inodes, which journals and compaction need; delete other programs' files",
        ));
    }
    if hints.is_low_on_space {
        warnings.push(Code::HintsNearlyFull.warning(
            "hint storage is (nearly) full, so this node may refuse to act as a fallback; bring back the nodes that \
             its hints are for",
        ));
    }
    warnings
}

/// The worst shortage of the shards and the disk.
fn shortage(store: &StoreStatus) -> Option<(Code, String)> {
    let shards = store.shards.iter().map(|shard| shard.space_level).max().unwrap_or_default();
    let (code, problem) = match (shards, store.disk_level) {
        (SpaceLevel::ReadOnly, _) => {
            (Code::WritesRefused, "storage is (nearly) full: writes are refused, but reads and deletes still work")
        }
        (SpaceLevel::Full, _) => (Code::LargeWritesRefused, "storage is too full for some writes, which were refused"),
        (_, SpaceLevel::Full | SpaceLevel::ReadOnly) => {
            (Code::DiskFull, "the disk is full: writes may be refused at any time")
        }
        (SpaceLevel::Low, _) => {
            let problem = format!("storage is nearly full: writes will be refused at {SOFT_PERCENT}%");
            return Some((Code::StorageNearlyFull, problem));
        }
        (SpaceLevel::Ample, SpaceLevel::Low) => (Code::DiskNearlyFull, "the disk is nearly full"),
        (SpaceLevel::Ample, SpaceLevel::Ample) => return None,
    };
    Some((code, problem.to_owned()))
}

/// Warns if a write waits much longer for this node's disk than for another's.
fn slow_disk(wait_ms: u32, known: &RingSnapshot) -> Option<Warning> {
    let waits = |(index, member): (NodeIndex, &'_ Member)| {
        let connected = known.gauges(index).filter(|gauge| gauge.health() == PeerHealth::Up);
        connected.map(PeerGauge::disk_wait_ms).max().map(|wait_ms| (wait_ms, member.name.clone()))
    };
    let (other_ms, name) = known.others().filter_map(waits).min()?;
    is_disk_slower(wait_ms, other_ms).then(|| {
        Code::SlowDisk.warning(format!(
            "this node's disk is slow: writes wait {wait_ms} ms, compared with {other_ms} ms on {name}. Other \
             owners are coordinating its writes; check the disk"
        ))
    })
}

fn unreachable(peer: &PeerView<'_>) -> Option<Warning> {
    // Removed and departed nodes are expected to be down; `quorate status` counts what still needs them.
    if peer.member.state == MemberState::Lost || peer.has_departed {
        return None;
    }
    if peer.health == PeerHealth::Down
        && let Some(problem) = wire::Resolver::global().problem(&peer.member.addresses)
    {
        let name = &peer.member.name;
        return Some(
            Code::PeerUnreachable.warning_about(name, format!("node {name} can't be reached from here: {problem}")),
        );
    }
    let (state, next) = match peer.health {
        PeerHealth::Down => ("is down", "start it, or check the network between them"),
        PeerHealth::Suspect => ("does not answer in time", "check its load and the network between them"),
        PeerHealth::Unknown | PeerHealth::Up => return None,
    };
    let name = &peer.member.name;
    Some(Code::PeerUnreachable.warning_about(name, format!("node {name} {state}, as seen from here; {next}")))
}

/// Names the nodes that reaping is waiting for, or says why else it has stalled.
fn reaping(node: &NodeParts, known: &RingSnapshot) -> Vec<Warning> {
    let status = node.reaping.status(node.clock.uptime());
    if status.waiting_for.is_empty() && status.absent.is_empty() {
        return Vec::from_iter(status.error.filter(|_| status.is_stalled).map(|error| {
            Code::ReapingStalled.warning(format!(
                "reaping has stalled: {error}. Deleted and expired keys are kept meanwhile. Resolve the other \
                 warnings, then check with `quorate reap`"
            ))
        }));
    }
    let is_replaced = |member: &Member| node.membership.departure_of(member.id) == Some(Departure::Replaced);
    let is_blocking = |name: &&String| !name.starts_with("region ");
    let is_down = |(index, member): (u16, &Member)| {
        member.state == MemberState::Active
            && Some(NodeIndex(index)) != known.me
            && known.gauges(NodeIndex(index)).all(|gauge| gauge.health() == PeerHealth::Down)
    };
    let were_replaced_in_turn =
        node.membership.departures().unchecked_count() <= 1 && !(0..).zip(&known.layout().members).any(is_down);
    let advice = match node.reaping.progress().policy.and_then(|policy| policy.lock_out_after_ms) {
        Some(_) if status.waiting_for.iter().filter(is_blocking).count() > 1 && !were_replaced_in_turn => {
            "It is not locked out automatically while another node is absent. Once all active nodes are up, lock it out"
                .to_owned()
        }
        Some(ms) => format!("It will be locked out after {} without a response. Lock it out now", duration(ms)),
        None => "Lock it out".to_owned(),
    };
    let option = if node.membership.regions.role().is_primary { "" } else { " --only-lock-out" };
    let warning = |name: &String, share: String| {
        let why = match known.layout().members.iter().any(|member| member.name == *name && is_replaced(member)) {
            true if status.absent.len() > 1 => format!(
                "it was replaced, but may still return with writes that no other node has. After \
                 `reap.lock_out_after`, it is locked out of each partition that no other absent node may hold. If it \
                 is running, wait until it has left. Otherwise, to give it up now, run `quorate ring force-remove \
                 {name} --yes`"
            ),
            true => format!(
                "it was replaced, but may still return with writes that no other node has. {advice} with \
                 `quorate reap --yes{option}`"
            ),
            false if name.starts_with("region ") => {
                "deleted and expired keys are kept until it responds; run `quorate status` there".to_owned()
            }
            false => "deleted and expired keys are kept meanwhile. Start it or, if it is permanently lost, replace or \
                      force-remove it"
                .to_owned(),
        };
        Code::ReapingBlocked.warning_about(name, format!("reaping is waiting for {name}: {share}{why}"))
    };
    let absent = status.absent.iter().map(|it| warning(&it.name, format!("it blocks {}; ", it.share())));
    status.waiting_for.iter().map(|name| warning(name, String::new())).chain(absent).collect()
}

fn cache_tombstones(node: &NodeParts) -> Option<Warning> {
    let TombstoneBacklog { caches, bytes: size, time_left } = node.reaping.progress().tombstone_backlog.clone()?;
    let outlook = match time_left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX)) {
        Some(0) => "There is no room for more, so the cache takes no new keys".to_owned(),
        Some(ms) => format!("At this rate there is room for {} more; after that, new keys are refused", rounded(ms)),
        None => "They are not growing, and there is room for more".to_owned(),
    };
    Some(Code::CacheTombstones.warning(format!(
        "the tombstones of the cache {} are waiting to be purged, and take {} on this node. {outlook}. Resolve the \
         warnings about reaping, if any, add disk space, or raise the node's max_bytes",
        list(&caches),
        bytes(size)
    )))
}

/// An estimate, in its largest unit.
fn rounded(ms: u64) -> String {
    let unit = [86_400_000, 3_600_000, 60_000].into_iter().find(|unit| ms >= 2 * unit).unwrap_or(1_000);
    duration((ms / unit).max(1) * unit)
}

/// Suggests custodians to an upgraded ring that is large enough for them, until an operator has chosen.
fn fallbacks_advice(node: &NodeParts, known: &RingSnapshot) -> Option<Warning> {
    let (settings, layout) = (node.membership.state.settings.get(), known.layout());
    let is_unset = Custody::of(&settings) == Custody::OFF && settings.get(SETTING_FALLBACKS).is_none();
    let is_useful = Custody::DEFAULT.limits(layout);
    let text = format!(
        "any node that is down stops all reaping. After `quorate settings set {SETTING_FALLBACKS} {FALLBACKS_DEFAULT}`, \
         it blocks only its share, but only {} nodes accept writes for a key. Set it to `off` to dismiss this",
        layout.replicas + FALLBACKS_DEFAULT
    );
    (is_unset && is_useful && known.is_acceptor(node.membership.id)).then(|| Code::FallbacksUnset.warning(text))
}
