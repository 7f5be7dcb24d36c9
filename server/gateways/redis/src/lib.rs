//! `quorate redis`: a stateless proxy that serves strong (linearizable) buckets over the Redis protocol, so that
//! session, cache, lock and rate-limit libraries work unchanged (`docs/guides/redis-protocol.md`). It is an ordinary
//! client of the cluster, and not a general replacement for Redis.
//!
//! A command, transaction or script is a function from the states of its keys to their next states and a reply (`state`,
//! `commands`, `script`). A `queue` per key applies all waiting commands between one read and one conditional write.
//! `transaction` distributes commands to the queues of their keys, and `atomic` runs them on several keys at once.
//! `ordered_reads` overlaps the reads of a pipeline, and `keyspace` implements the commands that scan. A `session` is the
//! state of a `connection`, whose `link` buffers its `input` and `output`. Each request has a `deadline` from its
//! arrival, and counts against the `memory` limit until its reply is sent.
//!
//! Everything runs on one thread, except for the I/O thread of each user's client.

#![deny(clippy::print_stdout, clippy::print_stderr)]

mod addition;
mod atomic;
mod commands;
mod connection;
mod deadline;
mod flush;
mod glob;
mod input;
mod keyspace;
mod link;
mod memory;
mod metrics;
mod ordered_reads;
mod output;
mod queue;
mod reply;
mod request;
mod rounds;
mod script;
mod server;
mod session;
mod state;
mod transaction;
mod users;
mod work;

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

pub use server::Proxy;

/// The maximum size of one request, one transaction, one reply, and a connection's waiting requests or unread replies.
const BUFFER_BYTES_MAX: usize = 32 << 20;

const KEY_BYTES_MAX: usize = 1_024;

pub struct Config {
    pub listen: SocketAddr,
    /// The HTTP address for metrics and health checks.
    pub http_listen: Option<SocketAddr>,
    pub databases: BTreeMap<u16, Database>,
    /// The cluster's URL. Any credentials in it are ignored.
    pub url: quorate::Url,
    /// The proxy's own client, used for startup and health checks, and never on behalf of a caller.
    pub own_client: quorate::Builder,
    /// The TLS files. If they include a certificate, callers must use TLS.
    pub tls: Option<wire::TlsFiles>,
    /// Whether callers on other hosts are served even if the cluster has no users.
    pub is_insecure: bool,
    pub connections_max: usize,
    pub has_scripts: bool,
    /// How long a request may take from its arrival, including retries.
    pub timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct Database {
    pub bucket: String,
    /// Whether multi-key commands need only be atomic per key, and pipelines only ordered per key.
    pub has_independent_keys: bool,
}
