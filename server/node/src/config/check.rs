//! Validates a node's configuration. It reports all errors at once, so that the file has to be edited only once.

use std::{collections::BTreeSet, net::SocketAddr};

use dynamo::{
    ident::is_bucket_name,
    layout::{BUCKETS_MAX, NODES_MAX, REPLICAS_MAX},
    upgrade::ClusterVersion,
};

use super::{Config, Secret};
use store::BUDGET_BYTES_MIN;

/// Upper bound for the value size limit. Larger values would need disproportionate frames, disk pages and repairs.
const VALUE_BYTES_CEILING: u32 = 16 << 20;

/// Minimum length of a secret, to resist brute force.
pub const SECRET_BYTES_MIN: usize = 16;

/// Maximum number of store shards. Each has a thread and two memory maps.
const SHARDS_MAX: u8 = 16;

/// Maximum number of workers. Each has a listener, a coordinator and a connection to every peer.
const WORKERS_MAX: usize = 1_024;

/// The size of a full client batch. Every admission limit must allow at least this, or no client could send one.
const BATCH_OPERATIONS: usize = 1_024;
const BATCH_BYTES: usize = 4 << 20;

/// Maximum length of a node, zone or cluster name. Names appear in every layout and log line.
const NAME_BYTES_MAX: usize = 64;

/// Limits of the probe interval: with more than ten probes a second, pauses of the scheduler look like failures; with less than one a
/// minute, calls detect failures long before gossip does.
const PROBE_EVERY_MS_MIN: u32 = 100;
const PROBE_EVERY_MS_MAX: u32 = 60_000;

/// Maximum suspicion timeout: an hour. A larger value is probably in the wrong unit.
const SUSPICION_MS_MAX: u32 = 3_600_000;

/// Maximum request timeout: a day. A larger value is probably in the wrong unit.
const DEADLINE_MS_MAX: u32 = 86_400_000;

/// Maximum scrub interval: a year. After longer, the other replicas of a corrupt record may be corrupt too.
const SCRUB_HOURS_MAX: u32 = 8_784;

/// All errors in `config`, as "key: what to do".
pub fn check(config: &Config) -> Vec<String> {
    let mut errors = Vec::new();
    let mut expect = |holds: bool, error: String| {
        if !holds {
            errors.push(error);
        }
    };
    expect(is_name(&config.name), format!("name: {NAME_RULE}, not {:?}", config.name));
    expect(
        config.listen.ip().is_loopback() || config.insecure || config.tls.is_on(),
        format!(
            "listen: {} is reachable from other hosts, but TLS is off; set tls.ca, tls.certificate and tls.key \
             (`quorate certs` creates them), listen on 127.0.0.1, or set `insecure = true` if the network is trusted",
            config.listen
        ),
    );
    let http = config.http.listen;
    expect(
        http.is_none_or(|address| address.ip().is_loopback()) || config.insecure || config.tls.is_on(),
        "http.listen: this address is reachable from other hosts, but TLS is off; set tls.ca, tls.certificate and \
         tls.key, listen on 127.0.0.1, or set `insecure = true` if the network is trusted"
            .into(),
    );
    expect(
        http.is_none_or(|address| address.port() == 0 || address.port() != config.listen.port()),
        "http.listen: `listen` already uses this port; choose another one".into(),
    );
    let tls = [&config.tls.ca, &config.tls.certificate, &config.tls.key].map(|path| path.as_os_str().is_empty());
    expect(
        tls.iter().all(|is_empty| *is_empty == tls[0]),
        "tls: set all three of ca, certificate and key, or none of them".into(),
    );
    expect(!config.data.as_os_str().is_empty(), "data: must not be empty".into());
    expect(
        config.max_bytes == 0 || config.max_bytes >= BUDGET_BYTES_MIN,
        format!(
            "max_bytes: {} bytes is too small; use at least {BUDGET_BYTES_MIN} per shard, or a size with a unit \
             such as \"20GB\"",
            config.max_bytes
        ),
    );
    expect(config.workers <= WORKERS_MAX, format!("workers: must be at most {WORKERS_MAX}"));
    expect(
        config.shards == 0 || (config.shards.is_power_of_two() && config.shards <= SHARDS_MAX),
        format!("shards: {} is not a power of two up to {SHARDS_MAX}; use 1, 2, 4, 8, … or 0", config.shards),
    );
    expect(
        (1..=VALUE_BYTES_CEILING).contains(&config.value_bytes_max),
        format!("value_bytes_max: must be 1 to {VALUE_BYTES_CEILING}"),
    );
    errors.extend(check_cluster(config));
    errors.extend(check_join(config));
    errors.extend(check_buckets(config));
    errors.extend(check_bounds(config));
    errors
}

const NAME_RULE: &str = "must be 1 to 64 characters from A-Z a-z 0-9 . _ -";

fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && is_bucket_name(name.as_bytes())
}

fn check_cluster(config: &Config) -> Vec<String> {
    let cluster = &config.cluster;
    let mut errors = Vec::new();
    if !is_name(&cluster.name) {
        errors.push(format!("cluster.name: {NAME_RULE}, not {:?}", cluster.name));
    }
    if cluster.secret.bytes().len() < SECRET_BYTES_MIN {
        errors.push(format!("cluster.secret: must be at least {SECRET_BYTES_MIN} characters long"));
    }
    let has_public_secret = cluster.secret.is_default() || cluster.accepted_secrets.iter().any(Secret::is_default);
    if has_public_secret && config.needs_users() && config.tls.is_on() {
        errors.push(
            "cluster.secret: other hosts can reach this node, so it must not use or accept the public default secret; \
             give all nodes the same cluster.secret_file (`openssl rand -hex 32`), or set `insecure = true` if the \
             network is trusted"
                .into(),
        );
    }
    if !(1..=REPLICAS_MAX).contains(&cluster.replicas) {
        errors.push(format!("cluster.replicas: must be 1 to {REPLICAS_MAX}"));
    }
    let (oldest, newest) = (ClusterVersion::OLDEST, ClusterVersion::NEWEST);
    // Only founding uses it, and refuses a lower one. A file that founded an older ring stays valid.
    if cluster.founding_version() > newest {
        errors.push(format!("cluster.version: must be {oldest} to {newest}, or omitted"));
    }
    if cluster.members.len() >= NODES_MAX {
        errors.push(format!("cluster.members: must have fewer than {NODES_MAX} nodes"));
    }
    let is_joining = !config.join.through.is_empty();
    if !is_joining && !cluster.members.is_empty() && !cluster.members.iter().any(|member| member.name == config.name) {
        errors.push(format!(
            "cluster.members: no entry is named {:?}, which is this node's `name`; add one or change `name`",
            config.name
        ));
    }
    let (mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for (at, member) in cluster.members.iter().enumerate() {
        let which = if member.name.is_empty() { format!("#{}", at + 1) } else { member.name.clone() };
        if !is_name(&member.name) {
            errors.push(format!("cluster.members {which}: name: {NAME_RULE}"));
        } else if !names.insert(&member.name) {
            errors.push(format!("cluster.members {which}: the name is used twice; names must be unique"));
        }
        if !is_address(&member.address) {
            errors.push(format!("cluster.members {which}: address: expected host:port, not {:?}", member.address));
        } else if !addresses.insert(&member.address) {
            errors.push(format!("cluster.members {which}: address {} is used twice", member.address));
        }
        if !is_name(&member.zone) {
            errors.push(format!("cluster.members {which}: zone: {NAME_RULE}"));
        }
        if member.weight == 0 {
            errors.push(format!("cluster.members {which}: weight: must be at least 1"));
        }
    }
    errors
}

fn check_join(config: &Config) -> Vec<String> {
    let join = &config.join;
    let mut errors = Vec::new();
    let mut expect = |is_so: bool, otherwise: String| errors.extend((!is_so).then_some(otherwise));
    let is_joining = !join.through.is_empty();
    for address in &join.through {
        expect(is_address(address), format!("join.through: expected host:port, not {address:?}"));
    }
    expect(
        join.replaces.is_empty() || is_joining,
        "join.replaces: requires join.through, with addresses in the ring of the node to replace".into(),
    );
    expect(
        !join.found || !is_joining || config.cluster.members.is_empty(),
        "join.found: cannot be combined with cluster.members, whose nodes found the ring together without \
         join.through"
            .into(),
    );
    expect(join.replaces.is_empty() || is_name(&join.replaces), format!("join.replaces: {NAME_RULE}"));
    expect(
        join.replaces != config.name || !is_joining,
        "join.replaces: a node cannot replace itself; give the new node a different `name`".into(),
    );
    expect(join.zone.is_empty() || is_name(&join.zone), format!("join.zone: {NAME_RULE}"));
    expect(join.address.is_empty() || is_address(&join.address), "join.address: expected host:port".into());
    expect(
        !join.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()),
        format!("join.address: other hosts cannot reach {}; use one of this machine's addresses", join.address),
    );
    errors
}

fn is_address(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}

fn check_buckets(config: &Config) -> Vec<String> {
    let mut errors = Vec::new();
    if config.buckets.len() > BUCKETS_MAX {
        errors.push(format!("buckets: at most {BUCKETS_MAX} are allowed"));
    }
    for (name, properties) in &config.buckets {
        if !is_bucket_name(name.as_bytes()) {
            errors.push(format!("buckets.{name}: a bucket name must be 1 to 64 characters from A-Z a-z 0-9 . _ -"));
        }
        for (field, number) in [("r", properties.r), ("w", properties.w)] {
            if number > config.cluster.replicas {
                errors.push(format!(
                    "buckets.{name}.{field}: {number} is more than cluster.replicas ({}); lower it",
                    config.cluster.replicas
                ));
            }
        }
    }
    errors
}

/// The bytes of the largest batch: a full one, or one with the longest value.
pub(super) fn batch_bytes(config: &Config) -> usize {
    BATCH_BYTES.max(config.value_bytes_max as usize + (64 << 10))
}

fn check_bounds(config: &Config) -> Vec<String> {
    let (deadlines, admission, gossip) = (&config.deadlines, &config.admission, &config.gossip);
    let batch_bytes = batch_bytes(config);
    let rules = [
        (
            (1..=deadlines.maximum_ms).contains(&deadlines.default_ms),
            format!("deadlines.default_ms: must be 1 to deadlines.maximum_ms ({})", deadlines.maximum_ms),
        ),
        (
            deadlines.maximum_ms <= DEADLINE_MS_MAX,
            format!("deadlines.maximum_ms: must be at most {DEADLINE_MS_MAX} (one day)"),
        ),
        (
            config.traces.endpoint.is_empty() || otlp::address(&config.traces.endpoint).is_some(),
            "traces.endpoint: expected http://HOST:PORT or https://HOST:PORT".into(),
        ),
        (
            config.http.leave_ms <= DEADLINE_MS_MAX,
            format!("http.leave_ms: must be at most {DEADLINE_MS_MAX} (one day)"),
        ),
        (
            deadlines.drain_ms <= DEADLINE_MS_MAX,
            format!("deadlines.drain_ms: must be at most {DEADLINE_MS_MAX} (one day)"),
        ),
        (
            admission.connections_max >= 16,
            "admission.connections_max: must be at least 16, or other nodes can't connect".into(),
        ),
        (
            admission.operations_per_connection_max >= BATCH_OPERATIONS,
            format!("admission.operations_per_connection_max: must be at least {BATCH_OPERATIONS} (one batch)"),
        ),
        (
            admission.operations_max >= admission.operations_per_connection_max,
            "admission.operations_max: must be at least admission.operations_per_connection_max".into(),
        ),
        (
            admission.bytes_per_connection_max >= batch_bytes,
            format!(
                "admission.bytes_per_connection_max: must be at least {batch_bytes} (one batch of the largest \
                 values)"
            ),
        ),
        (
            admission.bytes_max >= admission.bytes_per_connection_max,
            "admission.bytes_max: must be at least admission.bytes_per_connection_max".into(),
        ),
        (
            (PROBE_EVERY_MS_MIN..=PROBE_EVERY_MS_MAX).contains(&gossip.probe_every_ms),
            format!("gossip.probe_every_ms: must be {PROBE_EVERY_MS_MIN} to {PROBE_EVERY_MS_MAX}"),
        ),
        (
            gossip.probe_timeout_ms > 0 && gossip.probe_timeout_ms <= gossip.probe_every_ms / 2,
            "gossip.probe_timeout_ms: must be between 1 and half of gossip.probe_every_ms, to leave time for \
             indirect probes"
                .into(),
        ),
        (
            gossip.suspicion_ms == 0 || (gossip.probe_every_ms..=SUSPICION_MS_MAX).contains(&gossip.suspicion_ms),
            format!("gossip.suspicion_ms: must be 0, or between gossip.probe_every_ms and {SUSPICION_MS_MAX}"),
        ),
        (
            (1..=deadlines.maximum_ms.max(1)).contains(&config.background.target_ms),
            format!("background.target_ms: must be 1 to deadlines.maximum_ms ({})", deadlines.maximum_ms),
        ),
        (
            config.background.scrub_every_hours <= SCRUB_HOURS_MAX,
            format!("background.scrub_every_hours: must be at most {SCRUB_HOURS_MAX} (one year)"),
        ),
        (
            config.log.level.parse::<tracing_subscriber::EnvFilter>().is_ok() && !config.log.level.is_empty(),
            format!(
                "log.level: {:?} is not a level or filter; use error, warn, info, debug or trace",
                config.log.level
            ),
        ),
    ];
    rules.into_iter().filter(|(holds, _)| !holds).map(|(_, error)| error).collect()
}
