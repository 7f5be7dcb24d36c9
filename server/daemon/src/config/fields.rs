//! The table of settings: each key's documentation, default and parser. `quorate config default` and `quorate config
//! check` both use it, so they always cover the same keys.

mod level;
mod readers;
#[cfg(test)]
mod reference;
mod units;

use std::{fmt::Write, net::SocketAddr};

use dynamo::upgrade::ClusterVersion;
use level::filter;
pub(super) use level::notes as level_notes;
use readers::{
    address, addresses, boolean, buckets, host_and_port, host_names, log_format, members, number, optional_address,
    path, text,
};
use server::config::{Config, LogFormat, Secret};
use toml::Value;
use units::{bytes, hours, milliseconds};

pub(super) struct Field {
    /// The full name, with sections separated by dots.
    pub(super) key: &'static str,
    /// The default as TOML; `None` if the help has example lines instead.
    default: Option<fn(&Config) -> String>,
    /// The lines of its comment in the default file. Those that start with `#` are examples.
    help: &'static [&'static str],
    /// Parses a value; the error says what is expected instead.
    pub(super) read: fn(&mut Config, &Value) -> Result<(), Vec<String>>,
}

/// The key with the path of the secret's file. The source reads that file, because this table does no I/O.
pub(super) const SECRET_FILE: &str = "cluster.secret_file";

/// Each entry is `key: parser`, and its doc comment is the help. The key is also the path of the field in [`Config`].
/// A setting with `custom(read)` has no default, and stores its value itself.
macro_rules! fields {
    ($($(#[doc = $help:literal])+ $first:ident $(.$rest:ident)*: $parser:ident $(($read:expr))?,)+) => {
        &[$(Field {
            key: concat!(stringify!($first) $(, ".", stringify!($rest))*),
            default: fields!(@default $first $(.$rest)*: $parser),
            help: &[$($help.trim_ascii_start()),+],
            read: fields!(@read $first $(.$rest)*: $parser $(($read))?),
        }),+]
    };
    (@default $($path:ident).+: custom) => { None };
    (@default $($path:ident).+: $parser:ident) => { Some(|config| config.$($path).+.print()) };
    (@read $($path:ident).+: custom($read:expr)) => { $read };
    (@read $($path:ident).+: $parser:ident) => {
        |config, value| $parser(value).map(|parsed| config.$($path).+ = parsed).map_err(|error| vec![error])
    };
}

/// Every setting, in the order of the file.
pub(super) static FIELDS: &[Field] = fields! {
    /// The node's name, unique in the ring. If `cluster.members` is set, it must include this name.
    name: text,
    /// IP address and port for clients and other nodes. A non-loopback address requires TLS, or
    /// `insecure = true` on a trusted network.
    listen: address,
    /// The data directory, which must be on a local disk. A relative path starts at the configuration file's
    /// directory. Only one process can use it at a time.
    data: path,
    /// Allow a data directory on a file system that may corrupt or lose it, such as a container's overlay or
    /// a network file system. Use this only for disposable data, as `quorate testkit` and `quorate dev`
    /// without --dir do.
    any_filesystem: boolean,
    /// Number of threads that serve connections. 0 means one per CPU core.
    workers: number,
    /// Number of store shards: a power of two up to 16, fixed when the data directory is created. 0 chooses
    /// it from the number of CPU cores. With more shards, more writes run in parallel but fewer share a disk
    /// flush.
    shards: number,
    /// Maximum disk space for the store. 0 means no limit other than the disk. At the limit, writes are
    /// refused, but reads and deletes still work. Hints for nodes that are down may use an additional 10% of
    /// this value (or of the whole disk if it is 0).
    max_bytes: bytes,
    /// Size of the cache for recently read or written records. 0 means 1/16 of the machine's memory, or of
    /// the container's memory limit. `quorate status --counters` shows cache hits and misses.
    cache_bytes: bytes,
    /// Size of the buffer of recent changes from which an interrupted watch can resume. The default holds
    /// about 100,000 small changes. 0 disables watches.
    watch_bytes: bytes,
    /// Let workers and store writers busy-poll instead of sleeping while requests arrive less than 0.3 ms
    /// apart. This lowers latency, but each thread can use up to one otherwise idle CPU core. Disable it
    /// where CPU time is limited by a quota or billed.
    busy_poll: boolean,
    /// Throttle background writes, such as those of `kv load`, while the node serves other clients. Disable
    /// it if bulk load throughput matters more than write latency.
    pace_bulk_writes: boolean,
    /// Maximum size of a value, up to 16777216 bytes (16 MiB). Must be the same on all nodes. Keep larger
    /// data in a blob store.
    value_bytes_max: bytes,
    /// Trust the network: allow plain TCP on an address that other hosts can reach, and give them full access
    /// while the cluster has no users.
    insecure: boolean,
    /// PEM file with the CA certificates that sign all node and client certificates. Setting it enables TLS
    /// 1.3 for all connections; empty disables TLS. `quorate certs` creates a CA and certificates. Changed
    /// TLS files are reloaded without a restart.
    tls.ca: path,
    /// PEM file with this node's certificate, issued for the host in the node's address.
    tls.certificate: path,
    /// PEM file with the certificate's private key.
    tls.key: path,
    /// A name shared by the certificates of all nodes. Leave it empty if each certificate is issued for its
    /// own node's host.
    tls.server_name: text,
    /// Also accept connections without TLS. To enable TLS on a running cluster, set this together with the
    /// TLS files on every node, then remove it from every node.
    tls.optional: boolean,
    /// IP address and port for the HTTP API, /metrics, health checks and the web console. Empty disables
    /// HTTP. It uses the same certificates and users as `listen`.
    http.listen: optional_address,
    /// Public host names under which clients and load balancers reach the HTTP API. While requests need no
    /// token, the node refuses all others, to prevent DNS rebinding. IP addresses, names without a dot, and
    /// names that end in .localhost, .local, .internal or .svc are always accepted.
    /// #hosts = ["quorate.example.com"]
    http.hosts: custom(|config, value| {
        config.http.hosts = host_names(value).map_err(|error| vec![error])?;
        Ok(())
    }),
    /// How long a node keeps serving during shutdown after /health/ready starts to fail, so that load
    /// balancers can move traffic to other nodes. The node skips this wait if its readiness was not checked
    /// in the last minute.
    http.leave_ms: milliseconds,
    /// URL of an OpenTelemetry collector that accepts traces over HTTP, such as `http://127.0.0.1:4318`.
    /// Empty disables tracing. Spans contain bucket names; to encrypt them, use an `https://` URL and a
    /// collector certificate that this machine trusts.
    traces.endpoint: text,
    /// Start a trace for one in this many requests that are not already part of an application's trace. 0
    /// starts none. 1 traces every request, which is slow and meant for testing.
    traces.one_in: number,
    /// The cluster's name. Must be the same on all nodes: nodes with different cluster names reject each
    /// other.
    cluster.name: text,
    /// Shared secret that authenticates nodes to each other and encrypts contexts. Must be the same on all
    /// nodes and at least 16 characters long; generate one with `openssl rand -hex 32`. If it is unset, a
    /// publicly known secret is used, which requires a loopback address or `insecure`.
    /// #secret = "..."
    cluster.secret: custom(|config, value| {
        config.cluster.secret = Secret::new(text(value).map_err(|error| vec![error])?);
        Ok(())
    }),
    /// File that contains the secret, as an alternative to `cluster.secret`. Whitespace around the secret is
    /// ignored. The file is reloaded when it changes.
    /// #secret_file = "/etc/quorate/secret"
    cluster.secret_file: custom(|_, value| text(value).map(|_| ()).map_err(|error| vec![error])),
    /// File with additional secrets to accept while the cluster rotates to a new secret, one per line. The
    /// file is reloaded when it changes.
    /// #accepted_secrets_file = "/etc/quorate/accepted-secrets"
    cluster.accepted_secrets_file: custom(|_, value| text(value).map(|_| ()).map_err(|error| vec![error])),
    /// The replication factor N, from 1 to 7. At consistency level quorum, N=3 tolerates one failed node and
    /// N=5 tolerates two. A cluster with fewer than N nodes keeps fewer replicas. Used only to found the
    /// ring; change it later with `quorate ring stage`.
    cluster.replicas: number,
    /// The cluster version that a new ring starts with; the latest if unset. Until you finalize, nodes can roll
    /// back to release 0.2.0 with version 3, and to 0.1.0 (c68df649) with version 2. Remove this setting before
    /// rolling back to 0.1.0, because that release does not recognize it.
    /// #version = 3
    cluster.version: custom(|config, value| {
        config.cluster.version = ClusterVersion(number(value).map_err(|error| vec![error])?);
        Ok(())
    }),
    /// The nodes that found the ring together. Must be the same on all of them. On a non-loopback
    /// address, they serve once all of them have started. `zone` (failure domain, such as a rack) and `weight`
    /// (relative share of the data) are optional. Ignored once the data directory exists: from then on, add and
    /// remove nodes with `quorate serve --join` and `quorate ring`.
    /// #members = [
    /// #  { name = "n1", address = "10.0.0.1:7601", zone = "a", weight = 100 },
    /// #  { name = "n2", address = "10.0.0.2:7601", zone = "b", weight = 100 },
    /// #]
    cluster.members: custom(members),
    /// Addresses of other nodes in the ring. A node without data ignores `cluster.members`, waits until one
    /// of these responds and stages its join; `quorate ring plan` and `quorate ring commit` then add it. A
    /// node with data uses the list to find peers whose addresses have changed. Always set this, so that a
    /// node with a new disk can rejoin its ring.
    /// #through = ["10.0.0.1:7601", "10.0.0.2:7601"]
    join.through: custom(|config, value| {
        config.join.through = addresses(value).map_err(|error| vec![error])?;
        Ok(())
    }),
    /// Found a new ring if this node has no data and no node in `join.through` has a ring. On a
    /// non-loopback address, only `quorate serve --found` can set this, because a file or variable would outlive
    /// a lost disk. `quorate init` founds a ring without it.
    join.found: boolean,
    /// Name of a permanently lost member that this node replaces. Leave it empty for a normal join.
    join.replaces: text,
    /// The node's failure domain, such as a rack. If empty, the zone of the replaced node is used, or
    /// "default".
    join.zone: text,
    /// The node's share of the data, relative to other nodes. If 0, the weight of the replaced node is used,
    /// or 100.
    join.weight: number,
    /// The address advertised to other nodes and clients, as host:port. If empty, `listen` is used, or one of
    /// this machine's addresses if `listen` is `0.0.0.0` or `[::]`.
    join.address: host_and_port,
    /// Timeout for requests that do not set their own.
    deadlines.default_ms: milliseconds,
    /// Maximum timeout of a request; longer timeouts are capped at this value. Must be at least
    /// `deadlines.default_ms`.
    deadlines.maximum_ms: milliseconds,
    /// How long a graceful shutdown waits for requests in flight. Give your supervisor a longer kill timeout.
    deadlines.drain_ms: milliseconds,
    /// Maximum number of open connections from clients and peers combined. Each uses a file descriptor.
    admission.connections_max: number,
    /// Maximum number of operations in flight on the node. To size it, multiply operations per second by the
    /// highest acceptable latency in seconds.
    admission.operations_max: number,
    /// Maximum number of operations in flight per connection. Must be at least 1024 (one batch) and at most
    /// `admission.operations_max`.
    admission.operations_per_connection_max: number,
    /// Maximum total size of the requests in flight on the node.
    admission.bytes_max: bytes,
    /// Maximum total size of the requests in flight per connection. Must fit the largest possible batch and
    /// be at most `admission.bytes_max`.
    admission.bytes_per_connection_max: bytes,
    /// Take part in gossip-based failure detection, which uses UDP on the `listen` port. If disabled, the
    /// node detects failures and recoveries only through its own calls to other nodes.
    gossip.enabled: boolean,
    /// Interval between probes of other nodes. Must be the same on all nodes; the other gossip timings depend
    /// on it. Halving it detects failures faster and doubles the cost.
    gossip.probe_every_ms: milliseconds,
    /// How long to wait for a probe's reply before asking other nodes to probe indirectly. Set it above the
    /// worst normal round-trip time, and to at most half of `gossip.probe_every_ms`.
    gossip.probe_timeout_ms: milliseconds,
    /// How long a suspected node has to refute the suspicion before it is declared down. 0 means four probe
    /// intervals, or more in clusters of over ten nodes. Any other value must be at least
    /// `gossip.probe_every_ms`.
    gossip.suspicion_ms: milliseconds,
    /// Target p99 latency of client requests. While latency is above it, background maintenance is throttled,
    /// even if that latency is usual for the node. Choose about ten times the latency of an idle node.
    background.target_ms: milliseconds,
    /// Anti-entropy interval: how often each partition is synced with another owner. A sync is very cheap
    /// when the replicas match. 0 syncs only when a node comes back or an operator requests it.
    background.exchange_every_ms: milliseconds,
    /// How long the background scrub takes to verify all records once. The default is one week. 0 scrubs only
    /// when an operator requests it.
    background.scrub_every_hours: hours,
    /// Log format: "text" or "json". The log is always written to standard error.
    log.format: log_format,
    /// Log level ("error", "warn", "info", "debug" or "trace"), or a filter such as
    /// "info,server::gossip=debug".
    log.level: filter,
    /// Log client operations that take longer than this, with the disk and network latency of the nodes they
    /// waited for. 0 disables the slow log.
    log.slow_ms: milliseconds,
    /// The properties that buckets get when the ring is founded. Afterward, use `quorate bucket set`: a node
    /// refuses to start with an edit here that differs from the ring. `level` is the default consistency level:
    /// one, available (the default; fallbacks accept writes for owners that are down), quorum (a read sees
    /// every previously completed write) or all. `r` and `w` are the numbers of replicas that reads and
    /// writes wait for; 0 uses those of the level. A request can override these three. `conflict_rule` is
    /// siblings (a read returns all concurrent values), lww (a read returns the value with the latest
    /// timestamp) or strong (a majority decides every change, so each key has one value).
    /// #carts = { level = "quorum", r = 0, w = 0, conflict_rule = "siblings" }
    buckets: custom(buckets),
};

/// A configuration file with every key, its default and its meaning.
pub fn default_file() -> String {
    let config = Config::default();
    let mut file = String::from(
        "# Quorate node configuration, with the default for every setting.\n\
         # Sizes and durations accept units: max_bytes = \"20GB\", default_ms = \"5s\".\n\
         # Flags override QUORATE_* environment variables, which override this file.\n\
         # For example, the variable for deadlines.default_ms is QUORATE_DEADLINES_DEFAULT_MS.\n",
    );
    let mut section = "";
    for field in FIELDS {
        let (of, name) = match field.key.rsplit_once('.') {
            Some(split) => split,
            None if field.key == "buckets" => ("buckets", ""),
            None => ("", field.key),
        };
        if of != section {
            section = of;
            let _ = write!(file, "\n[{section}]\n");
        }
        file.push('\n');
        for line in field.help {
            let _ = if let Some(example) = line.strip_prefix('#') {
                writeln!(file, "#{example}")
            } else {
                writeln!(file, "# {line}")
            };
        }
        if let Some(default) = field.default {
            let _ = writeln!(file, "{name} = {}", default(&config));
        }
    }
    file
}

/// Parses a size with an optional unit.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    bytes(&Value::String(text.to_owned()))
}

/// Formats a default as TOML.
trait Print {
    fn print(&self) -> String;
}

macro_rules! print_as_is {
    ($($type:ty),+) => { $(impl Print for $type { fn print(&self) -> String { self.to_string() } })+ };
}
print_as_is!(bool, u8, u32, u64, usize);

impl Print for String {
    fn print(&self) -> String {
        format!("\"{self}\"")
    }
}

impl Print for SocketAddr {
    fn print(&self) -> String {
        format!("\"{self}\"")
    }
}

impl Print for Option<SocketAddr> {
    fn print(&self) -> String {
        self.map_or_else(|| "\"\"".to_owned(), |address| address.print())
    }
}

impl Print for std::path::PathBuf {
    fn print(&self) -> String {
        format!("\"{}\"", self.display())
    }
}

impl Print for LogFormat {
    fn print(&self) -> String {
        match self {
            Self::Text => "\"text\"".into(),
            Self::Json => "\"json\"".into(),
        }
    }
}
