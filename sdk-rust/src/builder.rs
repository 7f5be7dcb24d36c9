//! The `Builder` that configures a client, and the default settings.

use std::{env, path::PathBuf, sync::OnceLock, time::Duration};

use dynamo::{ident::BUCKET_DEFAULT, layout::Level, operation::Consistency};
use wire::{Resolver, TlsFiles};

use crate::{
    Error,
    credentials::{Credentials, TokenSource},
    deadline,
    driver::{Config, endpoints, regions::Failover},
    url::Url,
};

/// The default timeout of an operation, including retries: about the longest delay that still feels responsive.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of one attempt: long enough for a commit on a busy disk, short enough for several of them.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout to connect and complete the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an idle connection stays open. After this long, the cost of reopening it is negligible in comparison.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The default limit on operations in flight. Excess operations wait in the client rather than at the nodes.
const IN_FLIGHT: usize = 1024;

/// The default limit on pending operations, including queued ones, which bounds the client's memory. Further operations
/// are rejected.
const WAITING: usize = 65_536;

/// Maximum number of I/O threads. One is enough for half a million small operations a second.
const IO_THREADS_MAX: usize = 64;

/// The polling interval for a newer layout. A client that sends requests learns of one sooner, from the replies.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Configures a client. Unset options have the same defaults as [`Client::connect`](crate::Client::connect).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect` or `lazy`"]
pub struct Builder {
    /// The defaults, and the settings that can't be given in a URL.
    config: Config,
    /// The settings that a URL can hold. This and the next two fields are their sources, in descending order of
    /// precedence.
    explicit: Url,
    url: Url,
    environment: Url,
    /// The error for the first malformed URL or address.
    error: Option<Error>,
}

impl Default for Builder {
    fn default() -> Self {
        let config = Config {
            endpoints: Vec::new(),
            name: concat!("quorate-rust/", env!("CARGO_PKG_VERSION")).to_owned(),
            bucket: BUCKET_DEFAULT.to_owned(),
            level: Consistency::default(),
            zone: None,
            timeout: TIMEOUT,
            attempt_timeout: ATTEMPT_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
            idle_timeout: IDLE_TIMEOUT,
            nodes_max: None,
            failover: Failover::default(),
            attempts_max: None,
            fail_fast: false,
            is_background: false,
            in_flight_max: IN_FLIGHT,
            waiting_max: WAITING,
            io_threads: 1,
            refresh_interval: REFRESH_INTERVAL,
            random_node: false,
            credentials: Credentials::default(),
            #[cfg(feature = "traces")]
            traces_endpoint: None,
            tracer: OnceLock::new(),
            clock: Default::default(),
            resolver: Resolver::default(),
        };
        Self { config, explicit: Url::default(), url: Url::default(), environment: Url::default(), error: None }
    }
}

impl Builder {
    /// Returns a builder that is configured by the environment, like the `quorate` command.
    ///
    /// It uses `QUORATE_URL`, or else `QUORATE_ENDPOINTS`, or else `127.0.0.1:7601`. Credentials that the URL lacks come
    /// from `QUORATE_TOKEN_FILE` or `QUORATE_TOKEN`, `QUORATE_TLS_CA`, `QUORATE_TLS_CERTIFICATE`, `QUORATE_TLS_KEY` and
    /// `QUORATE_TLS_SERVER_NAME`. The builder's methods override all of them.
    pub fn from_env() -> Self {
        Self::from_variables(|name| env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }

    /// Like [`Builder::from_env`], for a language whose runtime keeps its own copy of the environment.
    #[doc(hidden)]
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Self {
        match Url::from_variables(lookup) {
            Ok((url, environment)) => Self { url, environment, ..Self::default() },
            Err(error) => Self { error: Some(error), ..Self::default() },
        }
    }

    /// Takes the settings from a URL: `quorate://[TOKEN@]HOST:PORT,HOST:PORT[/BUCKET][?NAME=VALUE&…]`, or `quorates://`
    /// to require TLS. It replaces an earlier URL.
    ///
    /// The parameters are named like the methods for the level, timeouts, routing and credentials, such as `timeout` and
    /// `tls_ca`. The builder's other methods override the URL, whether they are called before or after this one.
    /// If the URL is malformed, [`Builder::connect`] and [`Builder::lazy`] fail.
    pub fn url(mut self, url: &str) -> Self {
        self.url = self.parse(url);
        self
    }

    /// Like [`Builder::url`], for the `quorate` command.
    #[doc(hidden)]
    pub fn parsed_url(self, url: Url) -> Self {
        Self { url, ..self }
    }

    /// Adds seed addresses as a comma-separated list of `host:port`. The default port is 7601. A [URL](Builder::url) is
    /// also accepted, with its settings.
    ///
    /// One address is enough, but listing several lets the client connect while a node is down.
    pub fn endpoints(mut self, endpoints: &str) -> Self {
        let mut url = self.parse(endpoints);
        self.explicit.endpoints.append(&mut url.endpoints);
        self.explicit.requires_tls |= url.requires_tls;
        self.url = url.or(self.url);
        self
    }

    /// Sets the bucket that the client's own methods use. The default is `default`.
    pub fn bucket(mut self, name: impl Into<String>) -> Self {
        self.explicit.bucket = Some(name.into());
        self
    }

    /// Enables TLS, trusting the CA certificates in this PEM file.
    ///
    /// Required if an address starts with `quorates://`. If the file changes, new connections use the new contents.
    pub fn tls_ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.explicit.tls_ca = Some(path.into());
        self
    }

    /// Sets the client certificate (a PEM file). The client authenticates as the user in the certificate's common name.
    /// Requires [`Builder::tls_key`].
    pub fn tls_certificate(mut self, path: impl Into<PathBuf>) -> Self {
        self.explicit.tls_certificate = Some(path.into());
        self
    }

    /// Sets the private key for the client certificate (an unencrypted PEM file).
    pub fn tls_key(mut self, path: impl Into<PathBuf>) -> Self {
        self.explicit.tls_key = Some(path.into());
        self
    }

    /// Sets the name to verify in every node's certificate, in place of the host in the node's address.
    pub fn tls_server_name(mut self, name: impl Into<String>) -> Self {
        self.explicit.tls_server_name = Some(name.into());
        self
    }

    /// Authenticates with a user's token, as printed by `quorate auth token`. Off loopback, it is sent only over TLS.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.explicit.token = Some(TokenSource::Text(token.into()));
        self
    }

    /// Reads the token from a file. When the file changes, the client reconnects with the new token without failing any
    /// operation.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.explicit.token = Some(TokenSource::File(path.into()));
        self
    }

    /// Lets the client send its token without TLS to nodes that are not on loopback. Anyone on the network can then read
    /// it. By default, such connections fail with [`Error::Unauthenticated`].
    pub fn insecure(mut self, insecure: bool) -> Self {
        self.explicit.insecure = Some(insecure);
        self
    }

    /// Sets the name that identifies this client in the nodes' logs.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = name.into();
        self
    }

    /// Sets the zone this client runs in. Reads prefer nodes in the same zone, and so do writes if the zones are far apart.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.explicit.zone = Some(zone.into());
        self
    }

    /// Exports client spans to an [OpenTelemetry](https://opentelemetry.io) collector over HTTP, for example
    /// `http://127.0.0.1:4318`.
    ///
    /// Each operation that belongs to an application trace ([`Bucket::traceparent`](crate::Bucket::traceparent)) gets a
    /// span that records how long it was queued in the client, which nodes it was sent to and how it failed. Closing
    /// the client flushes the remaining spans.
    #[cfg(feature = "traces")]
    pub fn traces_endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.config.traces_endpoint = Some(endpoint.into());
        self
    }

    /// Sets the consistency level for buckets that have none configured in the cluster. A level set on a request or on
    /// a [`Bucket`](crate::Bucket) overrides both.
    pub fn level(mut self, level: Level) -> Self {
        self.explicit.level = Some(Consistency { level: Some(level), ..Consistency::default() });
        self
    }

    /// Like [`Builder::level`], for the `atomic` level. See [`Get::atomic`](crate::Get::atomic).
    pub fn atomic(mut self) -> Self {
        self.explicit.level = Some(Consistency::ATOMIC);
        self
    }

    /// Like [`Builder::level`], for the `each_quorum` level. See [`Put::each_quorum`](crate::Put::each_quorum).
    pub fn each_quorum(mut self) -> Self {
        self.explicit.level = Some(Consistency::EACH_QUORUM);
        self
    }

    /// Sets the timeout for an operation, including retries. The default is 2 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.explicit.timeout = Some(timeout);
        self
    }

    /// Sets the timeout for a single attempt. The default is 500 ms. Large values get extra time according to their
    /// size.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.explicit.attempt_timeout = Some(timeout);
        self
    }

    /// Sets the timeout for connecting to a node, not counting the DNS lookup. The default is 1 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.explicit.connect_timeout = Some(timeout);
        self
    }

    /// Closes connections that were unused for this long, and reopens them on demand. One stays open, so that the client
    /// learns of ring changes. The default is 60 s.
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.explicit.idle_timeout = Some(timeout);
        self
    }

    /// Sends operations to at most this many nodes, which forward them to the owners. This saves connections in a large
    /// cluster, at the cost of a hop.
    ///
    /// The nodes are chosen at random, in the client's zone first, and replaced when they fail. Scans, listings and
    /// watches still connect to the owners.
    pub fn max_nodes(mut self, nodes: usize) -> Self {
        self.explicit.max_nodes = Some(nodes.max(1));
        self
    }

    /// Adds a region to use while the client's own is unreachable or being removed, as a comma-separated list of
    /// `host:port`. Call it once for each region, in order of preference. See also [`Builder::failover_quorum`].
    pub fn failover(mut self, endpoints: &str) -> Self {
        if let Err(why) = self.explicit.add_failover(endpoints) {
            self.error.get_or_insert(Error::invalid(why));
        }
        self
    }

    /// Lets operations at `quorum` or above run in another region, where they may read older values. By default they
    /// fail with [`Error::Unavailable`] until the client is back in its own region.
    pub fn failover_quorum(mut self, allowed: bool) -> Self {
        self.explicit.failover_quorum = Some(allowed);
        self
    }

    /// Sets how long a region may be unresponsive before the client fails over. The default is 5 s.
    pub fn failover_after(mut self, silence: Duration) -> Self {
        self.explicit.failover_after = Some(silence);
        self
    }

    /// Sets how long the client's own region must be healthy before the client fails back. The default is 60 s.
    pub fn failback_after(mut self, health: Duration) -> Self {
        self.explicit.failback_after = Some(health);
        self
    }

    /// Limits the number of attempts per operation (at least one). By default, retryable failures are retried until the
    /// timeout.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.config.attempts_max = Some(attempts.max(1));
        self
    }

    /// Fails an operation as soon as no owner of its key can serve it, instead of retrying until the timeout. Each
    /// owner is still tried once.
    pub fn fail_fast(mut self, fail_fast: bool) -> Self {
        self.config.fail_fast = fail_fast;
        self
    }

    /// Lets nodes delay this client's writes while they serve other clients. Use it for imports and batch jobs.
    pub fn background(mut self, background: bool) -> Self {
        self.config.is_background = background;
        self
    }

    /// Sets the maximum number of operations in flight. Additional operations are queued. The default is 1,024. A
    /// sixteenth of the limit is reserved for reads.
    pub fn in_flight(mut self, operations: usize) -> Self {
        self.config.in_flight_max = operations.max(1);
        self
    }

    /// Sets the maximum number of operations in flight or queued. Additional operations fail with
    /// [`Error::Overloaded`]. The default is 65,536.
    pub fn waiting(mut self, operations: usize) -> Self {
        self.config.waiting_max = operations.max(1);
        self
    }

    /// Sets the number of I/O threads, each with its own connections. The default is 1.
    pub fn io_threads(mut self, threads: usize) -> Self {
        self.config.io_threads = threads.clamp(1, IO_THREADS_MAX);
        self
    }

    /// Sets how often the client polls for a newer layout. The default is 30 s. Replies from nodes usually announce a
    /// change sooner.
    pub fn refresh_interval(mut self, interval: Duration) -> Self {
        self.config.refresh_interval = interval.max(Duration::from_millis(1));
        self
    }

    /// Sends operations to random nodes instead of the key's owners, as a load balancer would. Benchmarks use this to
    /// measure the benefit of ring-aware routing. It is hidden because it only slows applications down.
    #[doc(hidden)]
    pub fn random_node(mut self, random_node: bool) -> Self {
        self.config.random_node = random_node;
        self
    }

    /// Returns the longest time that [`Builder::connect`] can take, regardless of the number of endpoints in a region.
    /// Most of it is an allowance for slow DNS lookups.
    pub fn connect_within(&self) -> Duration {
        let config = self.merged().0;
        let lookups = Resolver::TIMEOUT + Resolver::PREFETCH_TIMEOUT;
        endpoints::connect_within(&config)
            .saturating_add(lookups)
            .saturating_mul(1 + config.failover.regions.len() as u32)
    }

    /// Checks the settings, without any I/O.
    pub(crate) fn into_config(self) -> Result<Config, Error> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let (config, requires_tls) = self.merged();
        if config.endpoints.is_empty() {
            return Err(Error::invalid("endpoints: none given; specify at least one node as host:port"));
        }
        config.credentials.check(requires_tls)?;
        Ok(config)
    }

    /// Merges the settings from all sources. Also returns whether any of them requires TLS.
    fn merged(&self) -> (Config, bool) {
        let (set, config) =
            (self.explicit.clone().or(self.url.clone()).or(self.environment.clone()), self.config.clone());
        // Cap the timeouts, because the client adds them to the current time.
        let bounded = |time: Duration| time.min(deadline::TIMEOUT_MAX);
        let files = TlsFiles {
            ca: set.tls_ca.unwrap_or_default(),
            certificate: set.tls_certificate,
            key: set.tls_key,
            server_name: set.tls_server_name,
        };
        let config = Config {
            endpoints: set.endpoints,
            bucket: set.bucket.unwrap_or(config.bucket),
            level: set.level.unwrap_or(config.level),
            zone: set.zone,
            timeout: bounded(set.timeout.unwrap_or(config.timeout)),
            attempt_timeout: bounded(set.attempt_timeout.unwrap_or(config.attempt_timeout)),
            connect_timeout: bounded(set.connect_timeout.unwrap_or(config.connect_timeout)),
            idle_timeout: bounded(set.idle_timeout.unwrap_or(config.idle_timeout)),
            nodes_max: set.max_nodes,
            failover: Failover {
                regions: set.failover,
                allows_quorum: set.failover_quorum.unwrap_or(config.failover.allows_quorum),
                after: bounded(set.failover_after.unwrap_or(config.failover.after)),
                back_after: bounded(set.failback_after.unwrap_or(config.failover.back_after)),
            },
            refresh_interval: bounded(config.refresh_interval),
            credentials: Credentials {
                files,
                token: set.token,
                is_insecure: set.insecure.unwrap_or_default(),
                tls: OnceLock::new(),
            },
            // Clones of a builder share nothing: they may connect to other clusters, or in a forked process.
            clock: Default::default(),
            resolver: Resolver::default(),
            ..config
        };
        (config, set.requires_tls)
    }

    /// Parses a URL. Malformed input may contain a token, so only its error is kept.
    fn parse(&mut self, text: &str) -> Url {
        Url::parse(text).unwrap_or_else(|error| {
            self.error.get_or_insert(error);
            Url::default()
        })
    }
}
