//! A node's settings, with their units and constraints. The daemon loads them from files, variables and flags.

pub mod check;
mod memory;

use std::{collections::BTreeMap, fmt, net::SocketAddr, path::PathBuf, sync::Arc};

use dynamo::{layout::BucketProperties, upgrade::ClusterVersion};
use wire::{Tls, TlsError, TlsFiles};

pub use self::memory::{MemoryError, MemoryLimit};

/// The default cluster secret. It is public, so only nodes that are on loopback or insecure accept it.
pub const SECRET_DEFAULT: &str = "quorate-development-secret";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The node's name, unique in the ring.
    pub name: String,
    /// Address and port to listen on. Port 0 lets the system choose, which only tests need.
    pub listen: SocketAddr,
    /// The data directory; absolute in a loaded configuration. It must be on a local disk: LMDB can't work safely on network file systems.
    pub data: PathBuf,
    /// Allows a file system that may corrupt or lose data. Only for disposable data.
    pub any_filesystem: bool,
    /// Threads that serve connections; 0 means one per core. More than cores gains nothing: a worker never blocks for long.
    pub workers: usize,
    /// Store shards, a power of two up to 16, fixed when the data directory is created; 0 lets the store choose by the number of cores.
    /// Each has one writer thread: with more shards more writes run in parallel, but fewer share a disk flush.
    pub shards: u8,
    /// Maximum disk space for the store; 0 means that only the disk limits it. Writes are refused before it is reached.
    pub max_bytes: u64,
    /// Size of the cache of recently read or written records; 0 means a sixteenth of the process's memory limit.
    pub cache_bytes: u64,
    /// Size of the buffer of recent changes, from which a watch (a client's stream of writes) can resume after an
    /// interruption; 0 disables watches.
    pub watch_bytes: u64,
    /// Not a setting: the memory limit, detected at startup. The default buffer sizes are derived from it.
    pub memory: MemoryLimit,
    /// Not a setting: `serve --compact` asks for all data files to be compacted before the node serves.
    pub compact_at_startup: bool,
    /// Not a setting: true in a local cluster, whose initial members (founders) all run the same executable.
    pub founders_have_same_release: bool,
    /// Whether a busy worker polls for a moment before it sleeps.
    pub busy_poll: bool,
    /// Whether background writes pause while there are other clients.
    pub pace_bulk_writes: bool,
    /// Maximum value size in bytes, up to 16 MiB. Keep larger data in a blob store, and a reference to it here. Must be
    /// the same on all nodes.
    pub value_bytes_max: u32,
    /// Allows plain TCP on an address that other hosts can reach, and serves them while the cluster has no users.
    pub insecure: bool,
    /// Encryption of all connections, with clients and between nodes.
    pub tls: TlsSettings,
    /// Access over HTTP.
    pub http: Http,
    /// Traces for OpenTelemetry.
    pub traces: TraceSettings,
    /// The cluster's name, secret and initial members.
    pub cluster: Cluster,
    /// How this node joins an existing ring.
    pub join: Join,
    /// Properties of buckets by name. The same on all nodes.
    pub buckets: BTreeMap<String, BucketProperties>,
    /// Timeouts.
    pub deadlines: Deadlines,
    /// Limits of requests in flight.
    pub admission: Admission,
    /// Failure detection between the nodes.
    pub gossip: Gossip,
    /// Maintenance in the background.
    pub background: Background,
    pub log: Log,
}

/// The cluster of a node. Name and secret must always be the same on all nodes. The other settings are only used to
/// bootstrap a ring: each initial member computes the first layout from them. Later changes are stored in the ring,
/// which takes precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's name; nodes of clusters with different names refuse each other.
    pub name: String,
    /// Proves membership between nodes and seals context tokens.
    pub secret: Secret,
    /// The file with the secret, which is reloaded when it changes; empty if there is none.
    pub secret_file: PathBuf,
    /// Other secrets that are accepted during a rotation.
    pub accepted_secrets: Vec<Secret>,
    /// The file with the accepted secrets, one per line, which is also reloaded when it changes.
    pub accepted_secrets_file: PathBuf,
    /// N: the number of replicas of each key. With consistency `quorum`, 3 tolerate the failure of one node, 5 of two.
    pub replicas: u8,
    /// The cluster version of a new ring.
    pub version: ClusterVersion,
    /// The initial members of the ring, sorted by name. If empty, this node bootstraps a ring alone.
    pub members: Vec<ClusterMember>,
}

/// The files for TLS; without them connections are not encrypted. Absolute in a loaded configuration, and read again when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    /// The CA certificates that issue other nodes' and clients' certificates. Empty for no TLS.
    pub ca: PathBuf,
    /// This node's certificate.
    pub certificate: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The name that all nodes' certificates have; empty if each is for the host of its address.
    pub server_name: String,
    /// Also accepts plaintext connections, and uses TLS only with nodes that have it: for migrating a running cluster.
    pub optional: bool,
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

/// Access over HTTP: keys, metrics, health checks, the console.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Http {
    /// Address and port to listen on; `None` for no HTTP. It has the same certificate and users as `listen`.
    pub listen: Option<SocketAddr>,
    /// Public host names, in lower case, under which requests that need no credentials are accepted.
    pub hosts: Vec<String>,
    /// How long a stopping node keeps serving after its readiness check starts to fail, in milliseconds, so that load
    /// balancers switch to other nodes first. Only a node whose readiness was probed recently waits.
    pub leave_ms: u32,
}

/// Traces for OpenTelemetry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceSettings {
    /// Where the collector takes traces over HTTP; empty for no traces.
    pub endpoint: String,
    /// Sampling rate: one in this many untraced requests starts a trace; 0 for none.
    pub one_in: u32,
}

/// A member in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMember {
    /// Its name, unique in the cluster.
    pub name: String,
    /// The address at which other nodes and clients reach it, `host:port`.
    pub address: String,
    /// Its failure domain. Replicas of a key are spread over zones first.
    pub zone: String,
    /// Its share of the data relative to the others.
    pub weight: u32,
}

/// How a node joins an existing ring, and with which properties. A member ignores these settings, except `through` and `address`: its zone
/// and weight are in the ring, and `quorate ring stage` changes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Join {
    /// Addresses of members of the ring; one that answers is enough, and this node's own address does no harm. Empty for a node that founds
    /// a ring.
    pub through: Vec<String>,
    /// Whether a node without data founds a ring if no node at these addresses has one.
    pub found: bool,
    /// The name of the member that this node replaces; empty for none.
    pub replaces: String,
    /// Its failure domain; empty for that of the replaced node, or the default.
    pub zone: String,
    /// Its share of the data relative to the others; 0 for that of the replaced node, or the default.
    pub weight: u32,
    /// The address at which other nodes and clients reach it, `host:port`; empty for `listen`.
    pub address: String,
}

/// Timeouts, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadlines {
    /// The timeout of a request that sets none. Long enough for a disk flush under load, short enough for a person.
    pub default_ms: u32,
    /// The longest timeout that a request may set; it limits how long requests stay in memory. At least `default_ms`.
    pub maximum_ms: u32,
    /// How long a stopping node waits for requests in flight. A supervisor's kill timeout should be longer.
    pub drain_ms: u32,
}

/// Limits of requests in flight on this node. A request beyond them is refused with `overloaded` before it is decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Admission {
    /// Open connections, of clients and peers together. Each idle one costs up to 32 KiB; file descriptors must suffice.
    pub connections_max: usize,
    /// Operations in flight on the node. By Little's law: operations per second × the slowest acceptable seconds.
    pub operations_max: usize,
    /// Operations in flight of one connection, so that one client can't use the whole limit. At most `operations_max`.
    pub operations_per_connection_max: usize,
    /// Bytes of requests in flight on the node. They take about twice as much memory.
    pub bytes_max: usize,
    /// Bytes of requests in flight of one connection. At most `bytes_max`, at least one largest batch (4 MiB or a value).
    pub bytes_per_connection_max: usize,
}

/// Gossip: failure detection over UDP, on the port number of `listen`. Times in milliseconds; the defaults suit a local network. The same
/// on all nodes, or some declare members down before these can answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// Whether this node takes part. Otherwise it detects failures and returns of nodes only by its own calls.
    pub enabled: bool,
    /// The interval between probes, on which the other times depend. Half of it detects failures faster and costs twice as much.
    pub probe_every_ms: u32,
    /// How long an answer may take before other nodes are asked to probe as well: above the usual worst round trip, at most half of
    /// `probe_every_ms`.
    pub probe_timeout_ms: u32,
    /// How long a suspect node may refute the suspicion before it counts as down; 0 for four times `probe_every_ms`, more in clusters of
    /// more than ten nodes. At least `probe_every_ms`.
    pub suspicion_ms: u32,
}

/// Maintenance: sync of partitions between their owners, hinted handoff, scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Background {
    /// The 99th percentile that clients' calls should stay below, in milliseconds. While they take longer, maintenance slows down, to a
    /// fifth of its speed at the least. About ten times what calls take on an idle node.
    pub target_ms: u32,
    /// The interval at which every partition is synced with another owner, in milliseconds. It costs next to nothing if nothing differs; 0
    /// syncs only when a node returns or an operator asks.
    pub exchange_every_ms: u32,
    /// The time in which a scrub verifies all records, in hours; 0 scrubs only when an operator asks.
    pub scrub_every_hours: u32,
}

/// The log on standard error. Keys are logged only as hashes, values and secrets never.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// Text or JSON.
    pub format: LogFormat,
    /// The least severe level that is logged, or a filter such as `info,server::gossip=debug`.
    pub level: String,
    /// Client operations that take longer than this many milliseconds are logged, with their nodes' latencies; 0 for
    /// none.
    pub slow_ms: u32,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// A line for people.
    #[default]
    Text,
    /// A JSON object for programs.
    Json,
}

/// A string that is never printed.
#[derive(Clone, PartialEq, Eq)]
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

impl Default for Config {
    fn default() -> Self {
        Self {
            name: "n1".into(),
            listen: SocketAddr::from(([127, 0, 0, 1], 7601)),
            data: "quorate-data".into(),
            any_filesystem: false,
            workers: 0,
            shards: 0,
            max_bytes: 0,
            cache_bytes: 0,
            watch_bytes: 32 << 20,
            memory: MemoryLimit::NONE,
            compact_at_startup: false,
            founders_have_same_release: false,
            busy_poll: true,
            pace_bulk_writes: true,
            value_bytes_max: 1 << 20,
            insecure: false,
            tls: TlsSettings::default(),
            http: Http { listen: None, hosts: Vec::new(), leave_ms: 5_000 },
            traces: TraceSettings { endpoint: String::new(), one_in: 1_000 },
            cluster: Cluster {
                name: "quorate".into(),
                secret: Secret::new(SECRET_DEFAULT),
                secret_file: PathBuf::new(),
                accepted_secrets: Vec::new(),
                accepted_secrets_file: PathBuf::new(),
                replicas: 3,
                version: ClusterVersion::NEWEST,
                members: Vec::new(),
            },
            join: Join::default(),
            buckets: BTreeMap::new(),
            deadlines: Deadlines { default_ms: 2_000, maximum_ms: 30_000, drain_ms: 10_000 },
            admission: Admission {
                connections_max: 4_096,
                operations_max: 65_536,
                operations_per_connection_max: 32_768,
                bytes_max: 64 << 20,
                bytes_per_connection_max: 32 << 20,
            },
            gossip: Gossip { enabled: true, probe_every_ms: 1_000, probe_timeout_ms: 400, suspicion_ms: 0 },
            background: Background { target_ms: 50, exchange_every_ms: 600_000, scrub_every_hours: 168 },
            log: Log { format: LogFormat::Text, level: "info".into(), slow_ms: 400 },
        }
    }
}

impl Config {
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
