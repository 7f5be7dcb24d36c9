//! A node's settings, with their defaults. The comment on each field is also its help in `quorate config default`;
//! its lines that start with `#` are examples. The daemon loads the settings from files, variables and flags, and
//! converts units by a setting's name: `bytes`, `_ms` or `_hours`.

pub mod check;
mod memory;
mod parse;

use std::{collections::BTreeMap, fmt, net::SocketAddr, path::PathBuf, sync::Arc};

use confique::Layer;
use dynamo::{layout::BucketProperties, upgrade::ClusterVersion};
use serde::Deserialize;
use wire::{Tls, TlsError, TlsFiles};

pub use self::memory::{MemoryError, MemoryLimit};

/// The default cluster secret. It is public, so only nodes that are on loopback or insecure accept it.
pub const SECRET_DEFAULT: &str = "quorate-development-secret";

/// Under this name, `confique` lets a later source override an address with `None`.
type OptionalAddress = Option<SocketAddr>;

/// A node's settings. In a loaded configuration, all paths are absolute.
#[derive(Clone, Debug, PartialEq, Eq, confique::Config)]
pub struct Config {
    /// The node's name, unique in the ring. If `cluster.members` is set, it must include this name.
    #[config(default = "n1")]
    pub name: String,
    /// IP address and port for clients and other nodes. A non-loopback address requires TLS, or
    /// `insecure = true` on a trusted network.
    #[config(default = "127.0.0.1:7601", deserialize_with = parse::address)]
    pub listen: SocketAddr,
    /// The data directory, which must be on a local disk. A relative path starts at the configuration file's
    /// directory. Only one process can use it at a time.
    #[config(default = "quorate-data")]
    pub data: PathBuf,
    /// Allow a data directory on a file system that may corrupt or lose it, such as a container's overlay or
    /// a network file system. Use this only for disposable data, as `quorate testkit` and `quorate dev`
    /// without --dir do.
    #[config(default = false)]
    pub any_filesystem: bool,
    /// Number of threads that serve connections. 0 means one per CPU core.
    #[config(default = 0)]
    pub workers: usize,
    /// Number of store shards: a power of two up to 16, fixed when the data directory is created. 0 chooses
    /// it from the number of CPU cores. With more shards, more writes run in parallel but fewer share a disk
    /// flush.
    #[config(default = 0)]
    pub shards: u8,
    /// Maximum disk space for the store. 0 means no limit other than the disk. At the limit, writes are
    /// refused, but reads and deletes still work. Hints for nodes that are down may use an additional 10% of
    /// this value (or of the whole disk if it is 0).
    #[config(default = 0)]
    pub max_bytes: u64,
    /// Size of the cache for recently read or written records. 0 means 1/16 of the machine's memory, or of
    /// the container's memory limit. `quorate status --counters` shows cache hits and misses.
    #[config(default = 0)]
    pub cache_bytes: u64,
    /// Size of the buffer of recent changes from which an interrupted watch can resume. The default holds
    /// about 100,000 small changes. 0 disables watches.
    #[config(default = 33_554_432)]
    pub watch_bytes: u64,
    /// Let workers and store writers busy-poll instead of sleeping while requests arrive less than 0.3 ms
    /// apart. This lowers latency, but each thread can use up to one otherwise idle CPU core. Disable it
    /// where CPU time is limited by a quota or billed.
    #[config(default = true)]
    pub busy_poll: bool,
    /// Throttle background writes, such as those of `kv load`, while the node serves other clients. Disable
    /// it if bulk load throughput matters more than write latency.
    #[config(default = true)]
    pub pace_bulk_writes: bool,
    /// Maximum size of a value, up to 16777216 bytes (16 MiB). Must be the same on all nodes. Keep larger
    /// data in a blob store.
    #[config(default = 1_048_576)]
    pub value_bytes_max: u32,
    /// Trust the network: allow plain TCP on an address that other hosts can reach, and give them full access
    /// while the cluster has no users.
    #[config(default = false)]
    pub insecure: bool,
    #[config(nested)]
    pub tls: TlsSettings,
    #[config(nested)]
    pub http: Http,
    #[config(nested)]
    pub traces: TraceSettings,
    #[config(nested)]
    pub cluster: Cluster,
    #[config(nested)]
    pub join: Join,
    #[config(nested)]
    pub deadlines: Deadlines,
    #[config(nested)]
    pub admission: Admission,
    #[config(nested)]
    pub gossip: Gossip,
    #[config(nested)]
    pub background: Background,
    #[config(nested)]
    pub log: Log,
    /// The properties that buckets get when the ring is founded. Afterward, use `quorate bucket set`: a node
    /// refuses to start with an edit here that differs from the ring. `level` is the default consistency level:
    /// one, available (the default; fallbacks accept writes for owners that are down), quorum (a read sees
    /// every previously completed write) or all. `r` and `w` are the numbers of replicas that reads and
    /// writes wait for; 0 uses those of the level. A request can override these three. `conflict_rule` is
    /// siblings (a read returns all concurrent values), lww (a read returns the value with the latest
    /// timestamp) or strong (a majority decides every change, so each key has one value).
    /// #carts = { level = "quorum", r = 0, w = 0, conflict_rule = "siblings" }
    #[config(default = {}, deserialize_with = parse::buckets)]
    pub buckets: BTreeMap<String, BucketProperties>,
    /// Not a setting: the memory limit, detected at startup. The default buffer sizes are derived from it.
    pub memory: MemoryLimit,
    /// Not a setting: `serve --compact` asks for all data files to be compacted before the node serves.
    #[config(default = false)]
    pub compact_at_startup: bool,
}

/// Encryption of all connections, with clients and between nodes.
#[derive(Clone, Debug, PartialEq, Eq, confique::Config)]
pub struct TlsSettings {
    /// PEM file with the CA certificates that sign all node and client certificates. Setting it enables TLS
    /// 1.3 for all connections; empty disables TLS. `quorate certs` creates a CA and certificates. Changed
    /// TLS files are reloaded without a restart.
    #[config(default = "")]
    pub ca: PathBuf,
    /// PEM file with this node's certificate, issued for the host in the node's address.
    #[config(default = "")]
    pub certificate: PathBuf,
    /// PEM file with the certificate's private key.
    #[config(default = "")]
    pub key: PathBuf,
    /// A name shared by the certificates of all nodes. Leave it empty if each certificate is issued for its
    /// own node's host.
    #[config(default = "")]
    pub server_name: String,
    /// Also accept connections without TLS. To enable TLS on a running cluster, set this together with the
    /// TLS files on every node, then remove it from every node.
    #[config(default = false)]
    pub optional: bool,
}

/// Access over HTTP: keys, metrics, health checks, the console.
#[derive(Clone, Debug, PartialEq, Eq, confique::Config)]
pub struct Http {
    /// IP address and port for the HTTP API, /metrics, health checks and the web console. Empty disables
    /// HTTP. It uses the same certificates and users as `listen`.
    #[config(default = "", deserialize_with = parse::optional_address)]
    pub listen: OptionalAddress,
    /// Public host names under which clients and load balancers reach the HTTP API. While requests need no
    /// token, the node refuses all others, to prevent DNS rebinding. IP addresses, names without a dot, and
    /// names that end in .localhost, .local, .internal or .svc are always accepted.
    /// #hosts = ["quorate.example.com"]
    #[config(default = [], deserialize_with = parse::host_names)]
    pub hosts: Vec<String>,
    /// How long a node keeps serving during shutdown after /health/ready starts to fail, so that load
    /// balancers can move traffic to other nodes. The node skips this wait if its readiness was not checked
    /// in the last minute.
    #[config(default = 5_000)]
    pub leave_ms: u32,
}

/// Traces for OpenTelemetry.
#[derive(Clone, Debug, PartialEq, Eq, confique::Config)]
pub struct TraceSettings {
    /// URL of an OpenTelemetry collector that accepts traces over HTTP, such as `http://127.0.0.1:4318`.
    /// Empty disables tracing. Spans contain bucket names; to encrypt them, use an `https://` URL and a
    /// collector certificate that this machine trusts.
    #[config(default = "")]
    pub endpoint: String,
    /// Start a trace for one in this many requests that are not already part of an application's trace. 0
    /// starts none. 1 traces every request, which is slow and meant for testing.
    #[config(default = 1_000)]
    pub one_in: u32,
}

/// The cluster of a node. Except for the name and secrets, these settings only bootstrap a ring: each initial member
/// computes the first layout from them. Later changes are stored in the ring, which takes precedence.
#[derive(Clone, Debug, PartialEq, Eq, confique::Config)]
pub struct Cluster {
    /// The cluster's name. Must be the same on all nodes: nodes with different cluster names reject each
    /// other.
    #[config(default = "quorate")]
    pub name: String,
    /// Shared secret that authenticates nodes to each other and encrypts contexts. Must be the same on all
    /// nodes and at least 16 characters long; generate one with `openssl rand -hex 32`. If it is unset, a
    /// publicly known secret is used, which requires a loopback address or `insecure`.
    /// #secret = "..."
    #[config(default = "quorate-development-secret")]
    pub secret: Secret,
    /// File that contains the secret, as an alternative to `cluster.secret`. Whitespace around the secret is
    /// ignored. The file is reloaded when it changes.
    /// #secret_file = "/etc/quorate/secret"
    #[config(default = "")]
    pub secret_file: PathBuf,
    /// File with additional secrets to accept while the cluster rotates to a new secret, one per line. The
    /// file is reloaded when it changes.
    /// #accepted_secrets_file = "/etc/quorate/accepted-secrets"
    #[config(default = "")]
    pub accepted_secrets_file: PathBuf,
    /// Not a setting: the secrets in `accepted_secrets_file`.
    #[config(default = [])]
    pub accepted_secrets: Vec<Secret>,
    /// The replication factor N, from 1 to 7. At consistency level quorum, N=3 tolerates one failed node and
    /// N=5 tolerates two. A cluster with fewer than N nodes keeps fewer replicas. Used only to found the
    /// ring; change it later with `quorate ring stage`.
    #[config(default = 3)]
    pub replicas: u8,
    /// The cluster version of a new ring; the latest if unset. Version 4 lets the ring roll back to 0.4.0. With 5,
    /// listed members share flushes from the start instead of after ten seconds. A node that has data ignores it.
    /// #version = 4
    #[config(deserialize_with = parse::version)]
    pub version: Option<ClusterVersion>,
    /// The nodes that found the ring together. Must be the same on all of them. On a non-loopback
    /// address, they serve once all of them have started. `zone` (failure domain, such as a rack) and `weight`
    /// (relative share of the data) are optional. Ignored once the data directory exists: from then on, add and
    /// remove nodes with `quorate serve --join` and `quorate ring`.
    /// #members = [
    /// #  { name = "n1", address = "10.0.0.1:7601", zone = "a", weight = 100 },
    /// #  { name = "n2", address = "10.0.0.2:7601", zone = "b", weight = 100 },
    /// #]
    #[config(default = [], deserialize_with = parse::members)]
    pub members: Vec<ClusterMember>,
}

/// How a node joins an existing ring. A member ignores these settings, except `through` and `address`: its zone and
/// weight are in the ring, and `quorate ring stage` changes them.
#[derive(Clone, Debug, PartialEq, Eq, confique::Config)]
pub struct Join {
    /// Addresses of other nodes in the ring. A node without data ignores `cluster.members`, waits until one
    /// of these responds and stages its join; `quorate ring plan` and `quorate ring commit` then add it. A
    /// node with data uses the list to find peers whose addresses have changed. Always set this, so that a
    /// node with a new disk can rejoin its ring.
    /// #through = ["10.0.0.1:7601", "10.0.0.2:7601"]
    #[config(default = [], deserialize_with = parse::addresses)]
    pub through: Vec<String>,
    /// Found a new ring if this node has no data and no node in `join.through` has a ring. On a
    /// non-loopback address, only `quorate serve --found` can set this, because a file or variable would outlive
    /// a lost disk. `quorate init` founds a ring without it.
    #[config(default = false)]
    pub found: bool,
    /// Name of a permanently lost member that this node replaces. Leave it empty for a normal join.
    #[config(default = "")]
    pub replaces: String,
    /// The node's failure domain, such as a rack. If empty, the zone of the replaced node is used, or
    /// "default".
    #[config(default = "")]
    pub zone: String,
    /// The node's share of the data, relative to other nodes. If 0, the weight of the replaced node is used,
    /// or 100.
    #[config(default = 0)]
    pub weight: u32,
    /// The address advertised to other nodes and clients, as host:port. If empty, `listen` is used, or one of
    /// this machine's addresses if `listen` is `0.0.0.0` or `[::]`.
    #[config(default = "", deserialize_with = parse::host_and_port)]
    pub address: String,
}

/// Timeouts. The default is long enough for a disk flush under load, and short enough for a person. The maximum limits
/// how long requests stay in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, confique::Config)]
pub struct Deadlines {
    /// Timeout for requests that do not set their own.
    #[config(default = 2_000)]
    pub default_ms: u32,
    /// Maximum timeout of a request; longer timeouts are capped at this value. Must be at least
    /// `deadlines.default_ms`.
    #[config(default = 30_000)]
    pub maximum_ms: u32,
    /// How long a graceful shutdown waits for requests in flight. Give your supervisor a longer kill timeout.
    #[config(default = 10_000)]
    pub drain_ms: u32,
}

/// Limits of requests in flight on this node. A request beyond them is refused with `overloaded` before it is decoded.
/// Requests take about twice their size in memory, and an idle connection up to 32 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, confique::Config)]
pub struct Admission {
    /// Maximum number of open connections from clients and peers combined. Each uses a file descriptor.
    #[config(default = 4_096)]
    pub connections_max: usize,
    /// Maximum number of operations in flight on the node. To size it, multiply operations per second by the
    /// highest acceptable latency in seconds.
    #[config(default = 65_536)]
    pub operations_max: usize,
    /// Maximum number of operations in flight per connection. Must be at least 1024 (one batch) and at most
    /// `admission.operations_max`.
    #[config(default = 32_768)]
    pub operations_per_connection_max: usize,
    /// Maximum total size of the requests in flight on the node.
    #[config(default = 67_108_864)]
    pub bytes_max: usize,
    /// Maximum total size of the requests in flight per connection. Must fit the largest possible batch and
    /// be at most `admission.bytes_max`.
    #[config(default = 33_554_432)]
    pub bytes_per_connection_max: usize,
}

/// Failure detection over UDP. The defaults suit a local network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, confique::Config)]
pub struct Gossip {
    /// Take part in gossip-based failure detection, which uses UDP on the `listen` port. If disabled, the
    /// node detects failures and recoveries only through its own calls to other nodes.
    #[config(default = true)]
    pub enabled: bool,
    /// Interval between probes of other nodes. Must be the same on all nodes; the other gossip timings depend
    /// on it. Halving it detects failures faster and doubles the cost.
    #[config(default = 1_000)]
    pub probe_every_ms: u32,
    /// How long to wait for a probe's reply before asking other nodes to probe indirectly. Set it above the
    /// worst normal round-trip time, and to at most half of `gossip.probe_every_ms`.
    #[config(default = 400)]
    pub probe_timeout_ms: u32,
    /// How long a suspected node has to refute the suspicion before it is declared down. 0 means four probe
    /// intervals, or more in clusters of over ten nodes. Any other value must be at least
    /// `gossip.probe_every_ms`.
    #[config(default = 0)]
    pub suspicion_ms: u32,
}

/// Maintenance: sync of partitions between their owners, hinted handoff, scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, confique::Config)]
pub struct Background {
    /// Target p99 latency of client requests. While latency is above it, background maintenance is throttled,
    /// even if that latency is usual for the node. Choose about ten times the latency of an idle node.
    #[config(default = 50)]
    pub target_ms: u32,
    /// Anti-entropy interval: how often each partition is synced with another owner. A sync is very cheap
    /// when the replicas match. 0 syncs only when a node comes back or an operator requests it.
    #[config(default = 600_000)]
    pub exchange_every_ms: u32,
    /// How long the background scrub takes to verify all records once. The default is one week. 0 scrubs only
    /// when an operator requests it.
    #[config(default = 168)]
    pub scrub_every_hours: u32,
}

/// The log on standard error. Keys are logged only as hashes, values and secrets never.
#[derive(Clone, Debug, PartialEq, Eq, confique::Config)]
pub struct Log {
    /// Log format: "text" or "json". The log is always written to standard error.
    #[config(default = "text", deserialize_with = parse::keyword)]
    pub format: LogFormat,
    /// Log level ("error", "warn", "info", "debug" or "trace"), or a filter such as
    /// "info,server::gossip=debug".
    #[config(default = "info", deserialize_with = parse::log_filter)]
    pub level: String,
    /// Log client operations that take longer than this, with the disk and network latency of the nodes they
    /// waited for. 0 disables the slow log.
    #[config(default = 400)]
    pub slow_ms: u32,
}

impl Cluster {
    /// The version of a ring that this node founds.
    pub fn founding_version(&self) -> ClusterVersion {
        self.version.unwrap_or(ClusterVersion::NEWEST)
    }
}

/// An entry of `cluster.members`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with a name and an address")]
pub struct ClusterMember {
    /// Its name, unique in the cluster.
    pub name: String,
    /// The address at which other nodes and clients reach it, `host:port`.
    #[serde(deserialize_with = "parse::host_and_port")]
    pub address: String,
    /// Its failure domain. Replicas of a key are spread over zones first.
    #[serde(default = "parse::zone_default")]
    pub zone: String,
    /// Its share of the data relative to the others.
    #[serde(default = "parse::weight_default", deserialize_with = "parse::number")]
    pub weight: u32,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// A line for people.
    Text,
    /// A JSON object for programs.
    Json,
}

/// A string that is never printed.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Hides `secret`.
    pub fn new(secret: impl Into<String>) -> Self {
        Self(secret.into())
    }

    /// The bytes; only for deriving keys.
    pub fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    /// Whether it is the public default.
    pub fn is_default(&self) -> bool {
        self.0 == SECRET_DEFAULT
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("(hidden)")
    }
}

impl TlsSettings {
    pub fn is_on(&self) -> bool {
        !self.ca.as_os_str().is_empty()
    }

    /// What this node loads, if TLS is on.
    fn load(&self, peer_address: Option<String>) -> Result<Option<Arc<Tls>>, TlsError> {
        let files = || TlsFiles {
            ca: self.ca.clone(),
            certificate: Some(self.certificate.clone()),
            key: Some(self.key.clone()),
            server_name: (!self.server_name.is_empty()).then(|| self.server_name.clone()),
        };
        self.is_on().then(|| Tls::load_node(files(), peer_address)).transpose()
    }
}

impl Default for Config {
    fn default() -> Self {
        Self::with_defaults(ConfigLayer::empty())
    }
}

impl Config {
    /// Completes the settings that were given. The result is not checked yet.
    pub fn with_defaults(given: ConfigLayer) -> Self {
        let mut defaults = ConfigLayer::default_values();
        defaults.memory = Some(MemoryLimit::NONE);
        confique::Config::from_layer(given.with_fallback(defaults)).expect("every field has a default")
    }

    pub fn worker_count(&self) -> usize {
        if self.workers > 0 { self.workers } else { cores().min(self.memory.workers_max()) }
    }

    /// Whether other hosts can reach `listen`.
    pub fn is_on_network(&self) -> bool {
        !self.listen.ip().is_loopback()
    }

    /// Whether the node refuses the clients at its address until the cluster has users.
    pub fn needs_users(&self) -> bool {
        self.is_on_network() && !self.insecure
    }

    /// Whether workers busy-poll. With a single CPU, the event that a thread waits for can't happen while it polls.
    pub fn polls(&self) -> bool {
        self.busy_poll && cores() > 1
    }

    /// The members of the ring that this node founds; a node that names none founds it alone.
    pub fn members(&self) -> Vec<ClusterMember> {
        if !self.cluster.members.is_empty() {
            return self.cluster.members.clone();
        }
        vec![self.newcomer()]
    }

    /// Loads and verifies the files for TLS, if it is on.
    pub fn load_tls(&self) -> Result<Option<Arc<Tls>>, TlsError> {
        let has_peers = self.cluster.members.len() > 1 || !self.join.through.is_empty();
        self.tls.load(has_peers.then(|| self.own_address()))
    }

    /// The address at which other nodes reach this one.
    pub fn own_address(&self) -> String {
        let listed = self.cluster.members.iter().find(|member| member.name == self.name);
        listed.map_or_else(|| self.newcomer().address, |member| member.address.clone())
    }

    /// This node as a new member of a ring. If it replaces another node and sets no zone or weight, these are empty and 0: it takes those
    /// of the replaced node.
    pub fn newcomer(&self) -> ClusterMember {
        let Join { replaces, zone, weight, address, .. } = &self.join;
        let is_replacement = !replaces.is_empty();
        ClusterMember {
            name: self.name.clone(),
            address: if address.is_empty() { self.listen.to_string() } else { address.clone() },
            zone: if zone.is_empty() && !is_replacement { ZONE_DEFAULT.into() } else { zone.clone() },
            weight: if *weight == 0 && !is_replacement { WEIGHT_DEFAULT } else { *weight },
        }
    }
}

/// The zone of members that set none.
pub const ZONE_DEFAULT: &str = "default";

/// The weight of members that set none: large enough to express smaller nodes in whole numbers.
pub const WEIGHT_DEFAULT: u32 = 100;

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
