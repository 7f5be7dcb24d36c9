//! The table of settings: the meaning of each key, its default, and how its value is parsed. The commented file of `quorate config default`
//! and the checks of `quorate config check` both use it, so neither can lack a key.

mod level;
mod readers;
mod units;

use std::{fmt::Write, net::SocketAddr};

use dynamo::upgrade::ClusterVersion;
use toml::Value;

use super::{Config, LogFormat, Secret};
use level::filter;
pub(super) use level::notes as level_notes;
use readers::{
    address, addresses, boolean, buckets, count, host_and_port, log_format, members, number, optional_address, path,
    text,
};
use units::{bytes, hours, milliseconds};

pub(super) struct Field {
    /// The full name, with sections separated by dots.
    pub(super) key: &'static str,
    /// The default as TOML; `None` if the help has example lines instead.
    default: Option<fn(&Config) -> String>,
    /// The meaning, the unit, how to choose a value; one line of the file each.
    help: &'static [&'static str],
    /// Parses a value; the error says what is expected instead.
    pub(super) read: fn(&mut Config, &Value) -> Result<(), Vec<String>>,
}

/// The key with the path of the secret's file. The source reads that file, because this table does no I/O.
pub(super) const SECRET_FILE: &str = "cluster.secret_file";

macro_rules! field {
    ($key:literal, $place:ident $(. $rest:ident)*, $reader:path, [$($help:literal),+ $(,)?]) => {
        Field {
            key: $key,
            default: Some(|config| Print::print(&config.$place $(. $rest)*)),
            help: &[$($help),+],
            read: |config, value| { config.$place $(. $rest)* = $reader(value).map_err(|error| vec![error])?; Ok(()) },
        }
    };
}

/// Every setting, in the order of the file.
pub(super) static FIELDS: &[Field] = &[
    field!("name", name, text, ["The node's name, unique in the ring; one of [[cluster.members]] if there are any."]),
    field!(
        "listen",
        listen,
        address,
        [
            "Address and port to listen on. Other hosts can reach only a non-loopback address, and that needs [tls], or",
            "`insecure = true` where the network is trusted.",
        ]
    ),
    field!(
        "data",
        data,
        path,
        ["The data directory, on a local disk; relative to the folder of this file. One process uses it at a time.",]
    ),
    field!(
        "any_filesystem",
        any_filesystem,
        boolean,
        [
            "Allow a data directory on a file system that may damage or lose it: a container's own layers, a network's. For data",
            "that may be lost; `quorate testkit` and `quorate dev` without --dir do so.",
        ]
    ),
    field!("workers", workers, count, ["Threads that serve connections; 0: one per core."]),
    field!(
        "shards",
        shards,
        number,
        [
            "Store shards, a power of two up to 16, fixed when the data directory is created; 0: chosen by the number of cores.",
            "More shards write in parallel, but fewer writes share a disk flush.",
        ]
    ),
    field!(
        "max_bytes",
        max_bytes,
        bytes,
        [
            "Most bytes of disk the store may take; 0: only the disk limits it. Reads and deletes go on when it is reached.",
            "Hints, which are kept for nodes that are down, may take another tenth of it (of the whole disk if it is 0).",
        ]
    ),
    field!(
        "cache_bytes",
        cache_bytes,
        bytes,
        [
            "Memory for records that were read or written lately; 0: a sixteenth of the machine's, or of what its container may use.",
            "`status --counters` shows how often it helps.",
        ]
    ),
    field!(
        "watch_bytes",
        watch_bytes,
        bytes,
        [
            "Memory for the latest changes, to which `watch` can go back after an interruption: about 100,000 small ones for the default;",
            "0: nobody can watch.",
        ]
    ),
    field!(
        "busy_poll",
        busy_poll,
        boolean,
        [
            "While requests follow each other within 0.3 ms, a worker and the store's writers stay awake between them: answers come",
            "sooner, and each takes up to a processor that nothing else wants. Switch it off where processor time has a quota or a price.",
        ]
    ),
    field!(
        "pace_bulk_writes",
        pace_bulk_writes,
        boolean,
        [
            "Slow clients with many writes in flight for as long as single writes of others are late. Switch it off where the speed",
            "of bulk loads matters more.",
        ]
    ),
    field!(
        "value_bytes_max",
        value_bytes_max,
        bytes,
        ["Longest value in bytes, up to 16777216 (16 MiB); the same on all nodes. Keep larger data in a blob store.",]
    ),
    field!(
        "insecure",
        insecure,
        boolean,
        ["Allow plain TCP without authentication of clients on an address that other hosts can reach.",]
    ),
    field!(
        "tls.ca",
        tls.ca,
        path,
        [
            "Encrypts all connections (TLS 1.3): the certificates, as PEM, of the authority that those of all nodes and clients come",
            "from. `quorate certs` makes one, and certificates. Changed files are used without a restart. Empty: no TLS.",
        ]
    ),
    field!("tls.certificate", tls.certificate, path, ["This node's certificate, for the host of its address."]),
    field!("tls.key", tls.key, path, ["The private key of that certificate."]),
    field!(
        "tls.server_name",
        tls.server_name,
        text,
        ["The name that the certificates of all nodes have; empty if each is for the host of its node's address."]
    ),
    field!(
        "tls.optional",
        tls.optional,
        boolean,
        [
            "Take connections without TLS as well. For a cluster that changes over while it serves: set it on all nodes together",
            "with the files, then remove it from all.",
        ]
    ),
    field!(
        "http.listen",
        http.listen,
        optional_address,
        [
            "Address and port for HTTP: keys for any language, /metrics, health checks, and a console for browsers; empty: none. It has",
            "the certificates and users of `listen`.",
        ]
    ),
    field!(
        "http.leave_ms",
        http.leave_ms,
        milliseconds,
        [
            "Milliseconds that a stopping node still serves while /health/ready fails already, so that load balancers turn to other",
            "nodes first. A node whose readiness was not asked for in the last minute does not wait.",
        ]
    ),
    field!(
        "traces.endpoint",
        traces.endpoint,
        text,
        [
            "Address of a collector for OpenTelemetry that takes traces over HTTP, \"http://127.0.0.1:4318\"; empty: none. Traces have names",
            "of buckets: with https:// they are encrypted, for a collector whose certificate this machine trusts.",
        ]
    ),
    field!(
        "traces.one_in",
        traces.one_in,
        number,
        [
            "Requests that belong to an application's trace are part of it. Of the others, one in so many begins a trace; 0: none, 1: all",
            "(for tests: it costs time).",
        ]
    ),
    field!(
        "cluster.name",
        cluster.name,
        text,
        ["The cluster's name, the same on all nodes. Nodes of clusters with different names refuse each other.",]
    ),
    Field {
        key: "cluster.secret",
        default: None,
        help: &[
            "Authenticates nodes to each other and encrypts contexts; the same on all nodes: 16 characters or more, e.g.",
            "from `openssl rand -hex 32`. Without one, a well-known secret is used and `quorate status` warns.",
            "#secret = \"...\"",
        ],
        read: |config, value| {
            config.cluster.secret = Secret::new(text(value).map_err(|error| vec![error])?);
            Ok(())
        },
    },
    Field {
        key: SECRET_FILE,
        default: None,
        help: &[
            "Or a file that has it, relative to the folder of this file (white space around the secret is ignored).",
            "#secret_file = \"/etc/quorate/secret\"",
        ],
        read: |_, value| text(value).map(|_| ()).map_err(|error| vec![error]),
    },
    Field {
        key: "cluster.accepted_secrets_file",
        default: None,
        help: &[
            "A file with further secrets that are accepted, one on each line, while a cluster changes over to a new one. Both files are",
            "read again when they change.",
            "#accepted_secrets_file = \"/etc/quorate/accepted-secrets\"",
        ],
        read: |_, value| text(value).map(|_| ()).map_err(|error| vec![error]),
    },
    field!(
        "cluster.replicas",
        cluster.replicas,
        number,
        [
            "N, 1 to 7: the number of replicas of each key. With consistency quorum, 3 tolerate the failure of one node, 5 of two.",
            "Clusters with fewer nodes than N have fewer replicas. Used to found the ring; `quorate ring stage` changes it later.",
        ]
    ),
    Field {
        key: "cluster.version",
        default: None,
        help: &[
            "The cluster version that a new ring starts with; without it, the newest. With 2, its nodes can go back to release 0.1.0",
            "(c68df649) until `quorate upgrade finalize`. Remove the line before they do: that release does not know the key.",
            "#version = 2",
        ],
        read: |config, value| {
            config.cluster.version = ClusterVersion(number(value).map_err(|error| vec![error])?);
            Ok(())
        },
    },
    Field {
        key: "cluster.members",
        default: None,
        help: &[
            "The nodes that found the ring together, the same on all of them; without any, this node founds one alone. `zone` (a",
            "rack, a room) and `weight` (share of the data) may be left out. Once there is a data directory, the members are in the",
            "ring, and this list is ignored: `serve --join` and `quorate ring` add and remove nodes.",
            "#members = [",
            "#  { name = \"n1\", address = \"10.0.0.1:7601\", zone = \"a\", weight = 100 },",
            "#  { name = \"n2\", address = \"10.0.0.2:7601\", zone = \"b\", weight = 100 },",
            "#]",
        ],
        read: members,
    },
    Field {
        key: "join.through",
        default: None,
        help: &[
            "The other nodes of the ring. A node without data waits until one of them answers, and stages its join; `quorate ring plan`",
            "and `quorate ring commit` add it. `cluster.members` is ignored then. A node with data finds the others there if they",
            "have moved. Always set them: without them, a node whose disk is new founds a ring of its own.",
            "#through = [\"10.0.0.1:7601\", \"10.0.0.2:7601\"]",
        ],
        read: |config, value| {
            config.join.through = addresses(value).map_err(|error| vec![error])?;
            Ok(())
        },
    },
    field!(
        "join.found",
        join.found,
        boolean,
        [
            "Found a ring if there is no data and none of the nodes above has a ring: only for the first start of the first node, not",
            "for its normal configuration.",
        ]
    ),
    field!(
        "join.replaces",
        join.replaces,
        text,
        ["The name of a member that does not come back, and that this node replaces; empty: none."]
    ),
    field!(
        "join.zone",
        join.zone,
        text,
        ["The node's failure domain (a rack, a room); empty: that of the node it replaces, or \"default\"."]
    ),
    field!(
        "join.weight",
        join.weight,
        number,
        ["Its share of the data relative to the others; 0: that of the node it replaces, or 100."]
    ),
    field!(
        "join.address",
        join.address,
        host_and_port,
        [
            "The address for other nodes and clients, host:port; empty: `listen`, or one of this machine if that is 0.0.0.0 or [::].",
        ]
    ),
    field!(
        "deadlines.default_ms",
        deadlines.default_ms,
        milliseconds,
        ["The timeout of a request that sets none, in milliseconds."]
    ),
    field!(
        "deadlines.maximum_ms",
        deadlines.maximum_ms,
        milliseconds,
        [
            "The longest timeout of a request, in milliseconds; longer ones are reduced to it. At least deadlines.default_ms.",
        ]
    ),
    field!(
        "deadlines.drain_ms",
        deadlines.drain_ms,
        milliseconds,
        [
            "Milliseconds that a stopping node waits for requests in flight. A supervisor's kill timeout should be longer.",
        ]
    ),
    field!(
        "admission.connections_max",
        admission.connections_max,
        count,
        ["Most open connections of clients and peers together; each takes a file descriptor.",]
    ),
    field!(
        "admission.operations_max",
        admission.operations_max,
        count,
        ["Most operations in flight on the node: operations per second times the slowest acceptable seconds.",]
    ),
    field!(
        "admission.operations_per_connection_max",
        admission.operations_per_connection_max,
        count,
        ["Most operations in flight of one connection; at least 1024 (one batch), at most admission.operations_max.",]
    ),
    field!("admission.bytes_max", admission.bytes_max, bytes, ["Most bytes of requests in flight on the node."]),
    field!(
        "admission.bytes_per_connection_max",
        admission.bytes_per_connection_max,
        bytes,
        [
            "Most bytes of requests in flight of one connection; at least one largest batch, at most admission.bytes_max.",
        ]
    ),
    field!(
        "gossip.enabled",
        gossip.enabled,
        boolean,
        [
            "Whether this node takes part in failure detection by gossip, over UDP on the port number of `listen`.",
            "Without it, the node detects failures and returns of nodes only by its own calls.",
        ]
    ),
    field!(
        "gossip.probe_every_ms",
        gossip.probe_every_ms,
        milliseconds,
        [
            "Milliseconds between probes of other nodes, the same on all nodes; the other times depend on it. Half of it detects",
            "failures faster and costs twice as much.",
        ]
    ),
    field!(
        "gossip.probe_timeout_ms",
        gossip.probe_timeout_ms,
        milliseconds,
        [
            "Milliseconds that an answer may take before other nodes probe as well: above the usual worst round trip, at most",
            "half of gossip.probe_every_ms.",
        ]
    ),
    field!(
        "gossip.suspicion_ms",
        gossip.suspicion_ms,
        milliseconds,
        [
            "Milliseconds that a suspect node has to refute the suspicion before it counts as down; 0: four probes, more in",
            "clusters of more than ten nodes. At least gossip.probe_every_ms.",
        ]
    ),
    field!(
        "background.target_ms",
        background.target_ms,
        milliseconds,
        [
            "The 99th percentile that clients' calls should stay below, in milliseconds. While they take longer, maintenance slows",
            "down, to a fifth of its speed at the least. About ten times what calls take on an idle node.",
        ]
    ),
    field!(
        "background.exchange_every_ms",
        background.exchange_every_ms,
        milliseconds,
        [
            "The interval at which each partition is synced with another owner. Costs next to nothing if nothing differs; 0: only",
            "when a node returns or an operator asks.",
        ]
    ),
    field!(
        "background.scrub_every_hours",
        background.scrub_every_hours,
        hours,
        [
            "The time in which a scrub verifies all records, in hours; 0: only when an operator asks. The default is a week."
        ]
    ),
    field!(
        "log.format",
        log.format,
        log_format,
        ["\"text\" for people or \"json\" for programs; always to standard error."]
    ),
    field!(
        "log.level",
        log.level,
        filter,
        ["\"error\", \"warn\", \"info\", \"debug\" or \"trace\", or a filter such as \"info,server::gossip=debug\".",]
    ),
    field!(
        "log.slow_ms",
        log.slow_ms,
        milliseconds,
        [
            "Operations of clients that take longer than so many milliseconds are logged, with the disks and connections of the nodes",
            "that they wait for; 0: none.",
        ]
    ),
    Field {
        key: "buckets",
        default: None,
        help: &[
            "Defaults of a bucket's operations, which a request can override; the same on all nodes. level: one, available",
            "(the default: accepts writes while any majority can be reached), quorum (a read sees every write completed before) or",
            "all; r, w: the replicas that a read and a write wait for, 0 for those of the level; conflict_rule: siblings (a read returns",
            "all concurrent values), lww (it returns the one with the highest clock) or strong (a majority decides every change: one value).",
            "#carts = { level = \"quorum\", r = 0, w = 0, conflict_rule = \"siblings\" }",
        ],
        read: buckets,
    },
];

/// A configuration file with every key, its default and its meaning.
pub fn default_file() -> String {
    let config = Config::default();
    let mut file = String::from(
        "# Configuration of a Quorate node: every key with its default.\n\
         # Sizes and times may have a unit: max_bytes = \"20GB\", default_ms = \"5s\".\n\
         # Precedence, lowest first: this file, QUORATE_* variables (deadlines.default_ms is QUORATE_DEADLINES_DEFAULT_MS), flags.\n",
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

/// A number of bytes as it may be written in the file, also with a unit.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    bytes(&Value::String(text.to_owned()))
}

/// How a default is written in the file.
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
