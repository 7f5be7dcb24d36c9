//! Collects a node's metrics, which docs/reference/metrics.md documents. The HTTP server encodes them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use control::state::reaping::CacheProgress;
use control::{ClusterState, regions::LinkReport};
use dynamo::{
    layout::MemberState,
    planner::{QuorumCoverage, coverage},
    reap::participants,
    rebalance_progress::RebalanceProgress,
    ring::topology::LISTED_PEERS_MAX,
};
use reports::{backup::BackupHistory, release, upgrade::Stage};
use server::{
    access::Stored,
    maintenance::Distribution,
    membership::{PeerGauge, PeerHealth, RingSnapshot},
    process::counters::Counters,
    worker::{NodeParts, OperationMetrics},
};
use store::{Health, HintStatus, ShardStatus, SpaceLevel, StoreStatus};

use crate::rpc::{peer_report::PeerReport, status};

/// A metric with a value for each set of labels.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// The metric's name, without the type's suffix, such as `_total`.
    pub name: &'static str,
    pub help: &'static str,
    pub values: Values,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Values {
    /// A value that only increases.
    Counter(Vec<(Labels, f64)>),
    Gauge(Vec<(Labels, f64)>),
    Histogram(Vec<(Labels, Histogram)>),
}

pub type Labels = Vec<(&'static str, String)>;

/// Durations in seconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram {
    /// Upper bounds and non-cumulative counts.
    pub buckets: Vec<(f64, u64)>,
    pub count: u64,
    pub sum: f64,
}

/// A snapshot of all metrics.
pub(crate) fn metrics(node: &Arc<NodeParts>) -> Vec<Metric> {
    let (known, store, hints) = (node.membership.ring_snapshot(), node.store.status(), node.store.hints().status());
    let counters = Counters::sum(&node.counters);
    let mut metrics = about_node(node, &known, &store);
    metrics.extend(about_operations(node));
    metrics.extend(about_peers(node, &known, &hints));
    metrics.extend(about_store(node, &store));
    metrics.extend(about_disk_use(node));
    metrics.extend(about_stored_limits(node));
    metrics.extend(about_backups(node));
    metrics.push(about_autopilot(node));
    metrics.extend(about_maintenance(node, &hints));
    metrics.extend(about_reaping(node, &known));
    metrics.extend(about_regions(node));
    metrics.extend(COUNTED.iter().map(|(counter, name, help)| {
        let value = counters.iter().find(|(known, ..)| known == counter).map_or(0, |(_, value, _)| *value);
        Metric::counter(name, help, value as f64)
    }));
    metrics
}

/// The `status` counters that are exported unchanged: counter name, metric name and help.
const COUNTED: &[(&str, &str, &str)] = &[
    ("overloads", "quorate_overloads", "Operations rejected because too many were in flight"),
    ("reads_shared", "quorate_shared_reads", "Reads that a busy worker handed to an idle one"),
    ("feed_entries", "quorate_feed_entries", "Keys sent to consumers of change feeds"),
    ("feed_gaps", "quorate_feed_gaps", "Feed requests for changes that the node's log no longer has"),
    ("index_reads", "quorate_index_reads", "Strong reads that the node made for its secondary indexes"),
    ("transactions_restarted", "quorate_transactions_restarted", "Attempts of transactions that were begun again"),
    ("transactions_recovered", "quorate_transactions_recovered", "Transactions finished in place of their coordinator"),
    ("writes_paced", "quorate_paced_writes", "Background writes delayed for other clients"),
    ("expired", "quorate_expired_operations", "Operations dropped because their deadline passed before they started"),
    ("late_attempts", "quorate_late_attempts", "Write attempts refused because their time limit had passed"),
    ("pin_overflows", "quorate_pin_overflows", "Writes to keys with more retried writes than they can track"),
    ("forwards", "quorate_forwarded_operations", "Operations forwarded to an owner of the key"),
    ("repairs", "quorate_read_repairs", "Records sent to replicas by read repair"),
    ("repairs_dropped", "quorate_read_repairs_dropped", "Read repairs dropped because a queue was full"),
    ("read_hedges", "quorate_hedged_reads", "Hedged reads sent to another replica because the first was slow"),
    ("peer_calls_timed_out", "quorate_peer_timeouts", "Calls to other nodes that timed out"),
    ("corrupt_records", "quorate_corrupt_records", "Damaged records found; none was served"),
    ("connections_refused", "quorate_connections_refused", "Connections closed because too many were open"),
    ("connections_failed", "quorate_connections_failed", "Connections that ended with an error"),
    ("hellos_refused", "quorate_handshakes_refused", "Clients and nodes rejected: wrong token, secret or version"),
    ("panics", "quorate_panics", "Connections closed by a panic"),
];

impl Metric {
    /// Keeps the series whose labels match a predicate.
    pub fn retain(&mut self, keep: impl Fn(&Labels) -> bool) {
        match &mut self.values {
            Values::Counter(series) | Values::Gauge(series) => series.retain(|(labels, _)| keep(labels)),
            Values::Histogram(series) => series.retain(|(labels, _)| keep(labels)),
        }
    }

    fn counter(name: &'static str, help: &'static str, value: f64) -> Self {
        Self { name, help, values: Values::Counter(vec![(Vec::new(), value)]) }
    }

    fn gauge(name: &'static str, help: &'static str, value: f64) -> Self {
        Self { name, help, values: Values::Gauge(vec![(Vec::new(), value)]) }
    }

    fn gauges<const COUNT: usize>(
        name: &'static str,
        help: &'static str,
        label: &'static str,
        values: [(&str, f64); COUNT],
    ) -> Self {
        let values = values.into_iter().map(|(of, value)| (vec![(label, of.to_owned())], value)).collect();
        Self { name, help, values: Values::Gauge(values) }
    }
}

impl Histogram {
    fn new(durations: &Distribution) -> Self {
        let mut below = 0;
        let buckets = durations.counts.iter().map(|(bound, count)| {
            let more = count - below;
            below = *count;
            (bound.as_secs_f64(), more)
        });
        let mut buckets: Vec<(f64, u64)> = buckets.collect();
        buckets.push((f64::INFINITY, durations.count.saturating_sub(below)));
        Self { buckets, count: durations.count, sum: durations.sum.as_secs_f64() }
    }
}

fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

fn about_node(node: &NodeParts, known: &RingSnapshot, store: &StoreStatus) -> Vec<Metric> {
    let state = if known.me.is_some() { status::state(node, store) } else { "outside" };
    let QuorumCoverage { unavailable, .. } = coverage(&*known.ring, &RebalanceProgress::Complete, |member| {
        let is_down = |index| known.gauges(index).map(PeerGauge::health).max() == Some(PeerHealth::Down);
        member.id != node.membership.id && known.index_of(member.id).is_some_and(is_down)
    });
    let active = known.layout().members.iter().filter(|member| member.state == MemberState::Active).count();
    let build = vec![("version", release::NUMBER.to_owned()), ("name", node.config.name.clone())];
    let stage = node.membership.upgrade_state(|_| false).stage();
    let mut metrics = vec![
        Metric {
            name: "quorate_build_info",
            help: "Version and name of this node; always 1",
            values: Values::Gauge(vec![(build, 1.0)]),
        },
        Metric::gauge("quorate_uptime_seconds", "Time since this node started", node.clock.uptime().as_secs_f64()),
        Metric::gauge(
            "quorate_clock_offset_seconds",
            "How far this node's system clock is ahead of the median of the nodes' clocks",
            node.membership.clock.offset_ms() as f64 / 1e3,
        ),
        Metric::gauge("quorate_memory_bytes", "Resident memory of this process", status::resident_bytes() as f64),
        Metric::gauges(
            "quorate_node_state",
            "1 for the current state of this node",
            "state",
            ["serving", "read-only", "draining", "failed", "outside"].map(|one| (one, flag(one == state))),
        ),
        Metric::gauge(
            "quorate_cluster_version",
            "The cluster version",
            node.membership.own_versions().cluster.0.into(),
        ),
        Metric::gauges(
            "quorate_upgrade_state",
            "1 for the current rolling upgrade state, as seen by this node",
            "state",
            Stage::ALL.map(|one| (one.word(), flag(one == stage))),
        ),
        Metric::gauge("quorate_ring_epoch", "Epoch of the latest layout known to this node", known.ring.epoch() as f64),
        Metric::gauge("quorate_ring_nodes", "Nodes in the ring that are assigned to own data", active as f64),
        Metric::gauge("quorate_partitions", "Partitions that this node owns", known.owned_partitions().count() as f64),
        Metric::gauge(
            "quorate_partitions_without_quorum",
            "Partitions for which this node cannot reach a majority of owners",
            f64::from(unavailable),
        ),
    ];
    let chain = node.connector.tls.as_ref().map(|tls| tls.chain()).unwrap_or_default();
    if let Some(left) = chain.iter().map(wire::Certificate::left).min() {
        let help = "Time until this node's certificate or a CA in its chain expires";
        metrics.push(Metric::gauge("quorate_certificate_left_seconds", help, left.as_secs_f64()));
    }
    if let Some(left) = chain.iter().skip(1).map(wire::Certificate::left).min() {
        let help = "Time until the first CA in this node's certificate chain expires";
        metrics.push(Metric::gauge("quorate_ca_left_seconds", help, left.as_secs_f64()));
    }
    metrics
}

fn about_operations(node: &NodeParts) -> Vec<Metric> {
    // Dashboards count an outcome that they do not know as an error.
    let (canceled, ended): (Vec<_>, Vec<_>) =
        OperationMetrics::add_up(&node.operation_metrics).into_iter().partition(|ended| ended.outcome == "canceled");
    let ended = ended.into_iter().map(|ended| {
        let labels = [("operation", ended.kind.name()), ("level", ended.level), ("outcome", ended.outcome)];
        (labels.map(|(label, value)| (label, value.to_owned())).to_vec(), ended.count as f64)
    });
    let durations = OperationMetrics::durations(&node.operation_metrics)
        .map(|(kind, durations)| (vec![("operation", kind.name().to_owned())], Histogram::new(&durations)));
    let refused = OperationMetrics::refusals(&node.operation_metrics)
        .map(|(reason, count)| (vec![("reason", reason.to_owned())], count as f64));
    let sum = |of: fn(&Counters) -> u64| node.counters.iter().map(|counters| of(counters)).sum::<u64>() as f64;
    vec![
        Metric {
            name: "quorate_operations",
            help: "Client operations completed on this node, by consistency level and outcome",
            values: Values::Counter(ended.collect()),
        },
        Metric::counter(
            "quorate_canceled_operations",
            "Pages and polls that the client stopped waiting for",
            canceled.iter().map(|ended| ended.count).sum::<u64>() as f64,
        ),
        Metric {
            name: "quorate_operation_duration_seconds",
            help: "Time from the arrival of an operation to its reply",
            values: Values::Histogram(durations.collect()),
        },
        Metric {
            name: "quorate_refused_operations",
            help: "Operations rejected without being executed, by error code",
            values: Values::Counter(refused.collect()),
        },
        Metric::counter(
            "quorate_slow_requests",
            "Client requests that took longer than log.slow_ms",
            node.slow_requests.total() as f64,
        ),
        Metric::gauge(
            "quorate_operations_in_flight",
            "Operations in flight from clients and other nodes",
            sum(|counters| counters.operations_in_flight.read()),
        ),
        Metric::gauge(
            "quorate_index_builds",
            "Secondary indexes that this node has not built completely",
            node.membership.indexes().iter().filter_map(|index| node.store.index_progress(index)).count() as f64,
        ),
        Metric::gauge(
            "quorate_index_leftovers",
            "Replaced index entries of strong keys that are queued for removal",
            node.store.queued_leftovers() as f64,
        ),
        Metric::gauges(
            "quorate_connections",
            "Open connections, by type of caller",
            "from",
            [
                ("clients", sum(|counters| counters.clients.read())),
                ("nodes", sum(|counters| counters.peers.read())),
                ("unidentified", sum(|counters| counters.strangers.read())),
            ],
        ),
    ]
}

fn about_peers(node: &NodeParts, known: &RingSnapshot, hints: &HintStatus) -> Vec<Metric> {
    let (mut up, mut round_trips, mut kept, mut kept_bytes) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let PeerReport { listed, omitted } = PeerReport::new(node, known, hints);
    for peer in listed.iter().filter(|peer| !peer.has_departed) {
        let labels = || vec![("peer", peer.member.name.clone())];
        up.push((labels(), flag(peer.health.is_reached())));
        round_trips.push((labels(), f64::from(peer.round_trip_micros) / 1e6));
        kept.push((labels(), peer.hints.records as f64));
        kept_bytes.push((labels(), peer.hints.bytes as f64));
    }
    let all = || listed.iter().chain(&omitted).filter(|peer| !peer.has_departed);
    let states = [PeerHealth::Up, PeerHealth::Suspect, PeerHealth::Down, PeerHealth::Unknown];
    let counts = states.map(|state| (state.word(), all().filter(|peer| peer.health == state).count() as f64));
    let slowest = all().filter(|peer| peer.health.is_reached()).map(|peer| peer.round_trip_micros).max();
    let gauge = |name, help, values| Metric { name, help, values: Values::Gauge(values) };
    vec![
        Metric::gauges("quorate_peers", "Other nodes, by their state as seen from this one", "state", counts),
        Metric::gauge(
            "quorate_peer_round_trip_max_seconds",
            "Longest recent round-trip time to a reachable peer",
            f64::from(slowest.unwrap_or_default()) / 1e6,
        ),
        gauge("quorate_peer_up", "Whether this node can reach the peer", up),
        gauge("quorate_peer_round_trip_seconds", "Recent round-trip time to the peer", round_trips),
        gauge("quorate_hints", "Hints stored on this node for the peer", kept),
        gauge("quorate_hint_bytes", "Bytes of hints stored on this node for the peer", kept_bytes),
    ]
}

fn about_store(node: &NodeParts, store: &StoreStatus) -> Vec<Metric> {
    let sum = |of: fn(&ShardStatus) -> u64| store.shards.iter().map(of).sum::<u64>() as f64;
    let refuses = |shard: &ShardStatus| shard.space_level == SpaceLevel::ReadOnly || shard.health != Health::Sound;
    let commit_time: Duration = store.shards.iter().map(|shard| shard.commit_time).sum();
    vec![
        Metric::gauge("quorate_store_records", "Records on this node, including tombstones", store.records() as f64),
        Metric::gauge(
            "quorate_store_bytes",
            "Disk space used by tables, excluding journals",
            sum(|shard| shard.disk_bytes),
        ),
        Metric::gauge("quorate_feed_log_bytes", "Size of the logs of change feeds", node.store.feed_bytes() as f64),
        Metric::counter(
            "quorate_store_compacted_bytes",
            "Disk space freed by compacting data files",
            node.store.compactor().freed_bytes() as f64,
        ),
        Metric::gauge("quorate_store_used_bytes", "Bytes in use in the store", sum(|shard| shard.live_bytes)),
        Metric::gauge(
            "quorate_store_capacity_bytes",
            "Bytes that the store may use before it refuses writes",
            sum(|shard| shard.capacity_bytes),
        ),
        Metric::gauge("quorate_disk_free_bytes", "Free space on the store's disk", store.disk_free_bytes as f64),
        Metric::gauge(
            "quorate_store_low_on_space",
            "Whether any part of the store, or its disk, is nearly full or full",
            flag(store.space_level() >= SpaceLevel::Low),
        ),
        Metric::gauge(
            "quorate_store_refuses_writes",
            "Whether any part of the store is full, damaged or failed",
            flag(store.shards.iter().any(refuses)),
        ),
        Metric::gauge(
            "quorate_store_waiting_writes",
            "Writes queued for the store",
            sum(|shard| shard.waiting_writes as u64),
        ),
        Metric::gauge(
            "quorate_disk_wait_seconds",
            "Time that a write waits for the disk",
            f64::from(node.store.disk_wait_ms()) / 1e3,
        ),
        Metric::counter("quorate_store_commits", "Group commits made durable", sum(|shard| shard.commits)),
        Metric::counter("quorate_store_writes", "Writes in group commits", sum(|shard| shard.writes)),
        Metric::counter("quorate_store_commit_seconds", "Time spent in group commits", commit_time.as_secs_f64()),
        Metric::counter("quorate_cache_hits", "Reads served from the record cache", store.cache_hits as f64),
        Metric::counter("quorate_cache_misses", "Reads that missed the record cache", store.cache_misses as f64),
        Metric::gauge("quorate_cache_bytes", "Bytes in the record cache", store.cache_bytes as f64),
        Metric::gauge("quorate_ranking_bytes", "Memory used by rankings", node.store.ranking_bytes() as f64),
    ]
}

/// Only buckets with a change log have series, which bounds cardinality.
fn about_disk_use(node: &NodeParts) -> [Metric; 2] {
    let disk = node.disk_use();
    let logged = disk.buckets.into_iter().filter(|bucket| bucket.log > 0 || bucket.feed_ms > 0);
    [
        Metric::gauges(
            "quorate_disk_used_bytes",
            "Disk space of this node's files, by what it holds",
            "kind",
            disk.parts.named().map(|(kind, bytes)| (kind, bytes as f64)),
        ),
        Metric {
            name: "quorate_bucket_feed_log_bytes",
            help: "Size of the bucket's change log on this node",
            values: Values::Gauge(logged.map(|it| (vec![("bucket", it.bucket)], it.log as f64)).collect()),
        },
    ]
}

/// Only buckets and users with a storage limit have series, which bounds cardinality.
fn about_stored_limits(node: &NodeParts) -> [Metric; 6] {
    let caches = node.reaping.progress().caches.clone();
    let counter = |name, help, value: fn(&CacheProgress) -> u64| {
        let values = caches.iter().map(|(bucket, cache)| (vec![("bucket", bucket.clone())], value(cache) as f64));
        Metric { name, help, values: Values::Counter(values.collect()) }
    };
    let (buckets, users) = (node.access.stored_by_buckets(), node.access.stored_by_users());
    let gauge = |name, help, (label, all): (&'static str, &[Stored]), value: fn(&Stored) -> Option<u64>| {
        let values = all.iter().filter_map(|one| Some((vec![(label, one.name.clone())], value(one)? as f64)));
        Metric { name, help, values: Values::Gauge(values.collect()) }
    };
    let (buckets, users) = (("bucket", &buckets[..]), ("user", &users[..]));
    [
        counter("quorate_bucket_evicted_keys", "Live keys that this node has evicted from a cache bucket", |it| {
            it.evicted
        }),
        counter("quorate_bucket_evicted_bytes", "Size of one copy of each evicted key, in bytes", |it| {
            it.evicted_bytes
        }),
        gauge(
            "quorate_bucket_stored_bytes",
            "Bytes stored on this node by a bucket that has a storage limit",
            buckets,
            |one| one.bytes,
        ),
        gauge(
            "quorate_bucket_stored_limit_bytes",
            "Storage limit of the bucket on this node, in bytes",
            buckets,
            |one| Some(one.bytes_max),
        ),
        gauge(
            "quorate_user_stored_bytes",
            "Bytes stored on this node by the buckets of a user who has a storage limit",
            users,
            |one| one.bytes,
        ),
        gauge("quorate_user_stored_limit_bytes", "Storage limit of the user on this node, in bytes", users, |one| {
            Some(one.bytes_max)
        }),
    ]
}

fn about_maintenance(node: &NodeParts, hints: &HintStatus) -> Vec<Metric> {
    let ((moves, _), repairs) = (node.maintenance.transfers(), node.repair_status());
    let repaired = repairs.tasks.iter().map(|task| (vec![("task", task.name.clone())], task.repaired as f64));
    vec![
        Metric::gauges(
            "quorate_moving_partitions",
            "Partitions that this node is still receiving or handing off",
            "direction",
            [("in", f64::from(moves.coming)), ("out", f64::from(moves.going))],
        ),
        Metric::counter("quorate_moved_bytes", "Bytes received for partition moves", moves.bytes_in as f64),
        Metric::gauge(
            "quorate_unreadable_records",
            "Damaged records on this node that have not been rebuilt yet",
            repairs.unreadable as f64,
        ),
        Metric::gauge(
            "quorate_scrub_age_seconds",
            "Time since the scrub's last full pass ended, or since its first pass began",
            node.store.scrub_progress().age().as_secs_f64(),
        ),
        Metric::gauge(
            "quorate_scrub_period_seconds",
            "Configured duration of a scrub pass; 0 if the scrub runs only on request",
            f64::from(node.config.background.scrub_every_hours) * 3_600.0,
        ),
        Metric::gauge(
            "quorate_scrub_progress_ratio",
            "Share of the key space that the current scrub pass has covered",
            node.store.scrub_progress().ratio(),
        ),
        Metric::gauge(
            "quorate_maintenance_speed_ratio",
            "Relative speed of maintenance: 1, or less while it is throttled by slow client requests",
            f64::from(repairs.throttle),
        ),
        Metric {
            name: "quorate_repaired_records",
            help: "Records repaired by maintenance, by task",
            values: Values::Counter(repaired.collect()),
        },
        Metric::counter("quorate_hints_kept", "Hints stored for other nodes", hints.kept as f64),
        Metric::counter("quorate_hints_delivered", "Hints delivered to their owners", hints.delivered as f64),
        Metric::counter("quorate_hints_refused", "Hints refused by this node", hints.refused as f64),
    ]
}

fn about_backups(node: &NodeParts) -> [Metric; 3] {
    /// Long enough to be noticed, although the backup that finds damage also replaces it.
    const DAMAGE_SHOWN_MS: u64 = 86_400_000;
    let history = BackupHistory::of(&node.membership.settings());
    let since_ms = server::process::clock::wall_ms().saturating_sub(DAMAGE_SHOWN_MS);
    let is_damaged = history.backups.iter().any(|backup| backup.damage_found_ms > since_ms);
    let age_ms =
        history.backups.first().map(|backup| server::process::clock::wall_ms().saturating_sub(backup.started_ms));
    [
        Metric {
            name: "quorate_backup_age_seconds",
            help: "Time since the last successful backup began; absent before the first backup",
            values: Values::Gauge(age_ms.map(|ms| (Vec::new(), ms as f64 / 1e3)).into_iter().collect()),
        },
        Metric::gauge(
            "quorate_backup_damaged",
            "Whether a backup found damaged files in the last day",
            flag(is_damaged),
        ),
        Metric::gauge("quorate_restoring", "Whether a backup is being restored", flag(history.restoring.is_some())),
    ]
}

fn about_regions(node: &NodeParts) -> [Metric; 8] {
    let links = node.regions.links.borrow();
    let series = |value: fn(&LinkReport) -> f64| {
        links.iter().map(|(name, link)| (vec![("region", name.clone())], value(link))).collect()
    };
    let gauge = |name, help, value: fn(&LinkReport) -> f64| Metric { name, help, values: Values::Gauge(series(value)) };
    let counter =
        |name, help, value: fn(&LinkReport) -> f64| Metric { name, help, values: Values::Counter(series(value)) };
    [
        gauge("quorate_region_up", "Whether this node can reach the region", |link| flag(link.is_up)),
        gauge("quorate_region_round_trip_seconds", "Recent round-trip time to the region", |link| {
            link.round_trip_ms as f64 / 1e3
        }),
        gauge(
            "quorate_region_queue_age_seconds",
            "Age of the oldest write that the region has not confirmed",
            |link| link.queue_age_ms as f64 / 1e3,
        ),
        gauge("quorate_region_queue_bytes", "Bytes queued for the region", |link| link.queued_bytes as f64),
        gauge("quorate_region_dirty_partitions", "Partitions that must be synced to the region", |link| {
            link.dirty_partitions as f64
        }),
        gauge("quorate_region_sync_age_seconds", "Time since the oldest current pass over the region began", |link| {
            link.sync_age_ms as f64 / 1e3
        }),
        counter("quorate_region_sent_records", "Records streamed to the region", |link| link.sent_records as f64),
        counter("quorate_region_synced_records", "Records copied to or from the region by sync", |link| {
            link.synced_records as f64
        }),
    ]
}

fn about_autopilot(node: &NodeParts) -> Metric {
    let activity = node.membership.state.autopilot_activity();
    let (state, reason) = activity.map_or(("standby", None), |activity| (activity.state.word(), activity.reason));
    let labels = vec![("state", state.to_owned()), ("reason", reason.unwrap_or_else(|| "none".to_owned()))];
    Metric {
        name: "quorate_autopilot_state",
        help: "The state of the autopilot on this node, and why it is waiting or blocked",
        values: Values::Gauge(vec![(labels, 1.0)]),
    }
}

fn about_reaping(node: &NodeParts, known: &RingSnapshot) -> Vec<Metric> {
    let (status, departures) = (node.reaping.status(node.clock.uptime()), node.membership.departures());
    let members = participants(known.layout(), &departures).filter_map(|(index, _)| known.layout().member(index));
    let blocks = |name: &String| status.waiting_for.contains(name) || status.absent.iter().any(|it| it.name == *name);
    // A series for every pair of nodes would be millions in a large ring.
    let lists_all = participants(known.layout(), &departures).count() <= LISTED_PEERS_MAX + 1;
    let listed = members.filter(|member| lists_all || blocks(&member.name));
    let waiting = listed.map(|member| (vec![("node", member.name.clone())], flag(blocks(&member.name))));
    let names: BTreeSet<_> = status.waiting_for.iter().chain(status.absent.iter().map(|it| &it.name)).collect();
    let regions = names.into_iter().filter(|name| name.starts_with("region "));
    let waiting = waiting.chain(regions.map(|name| (vec![("node", name.clone())], flag(true))));
    let (totals, age_ms) = (status.totals, if status.after_ms.is_some() { status.since_audit_ms } else { 0 });
    vec![
        Metric {
            name: "quorate_reap_waiting",
            help: "Whether reaping is waiting for the node",
            values: Values::Gauge(waiting.collect()),
        },
        Metric::gauge(
            "quorate_reap_audit_age_seconds",
            "Time since this node last completed a reaping audit; 0 while automatic reaping is off",
            age_ms as f64 / 1e3,
        ),
        Metric::counter("quorate_reap_audits", "Reaping audits completed", totals.audits as f64),
        Metric::counter("quorate_reap_audit_bytes", "Bytes exchanged with audit leaders", totals.audit_bytes as f64),
        Metric::counter(
            "quorate_reap_removed_keys",
            "Keys reaped, counted on their first owner",
            totals.removed as f64,
        ),
        Metric::counter(
            "quorate_reap_removed_bytes",
            "Size of one replica of each reaped key",
            totals.removed_bytes as f64,
        ),
        Metric::counter(
            "quorate_reap_stripped_records",
            "Records on this node whose expired values were stripped",
            totals.stripped as f64,
        ),
        Metric::counter(
            "quorate_reap_stripped_bytes",
            "Bytes of expired values stripped",
            totals.stripped_bytes as f64,
        ),
        Metric::counter(
            "quorate_reap_refused_writes",
            "Writes from peers refused because they were delayed past an audit or came from a removed node",
            totals.refused_writes as f64,
        ),
    ]
}
