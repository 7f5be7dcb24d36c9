//! The settings of a client.

use std::{path::PathBuf, time::Duration};

use dynamo::{layout::Level, operation::Consistency};

use crate::{
    Error,
    credentials::{Credentials, TokenSource},
    deadline,
    driver::{Config, endpoints},
};

/// Timeout of an operation, retries included: what a person still takes for prompt.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of one attempt: long enough for a commit on a busy disk, short enough for several of them.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout to connect and complete the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Most operations under way at a time. More wait in the client; they would only wait at the nodes otherwise.
const IN_FLIGHT: usize = 1024;

/// Most operations that one client holds, waiting ones included: a limit on its memory. Further ones are rejected.
const WAITING: usize = 65_536;

/// Most I/O threads. One is enough for half a million small operations a second.
const IO_THREADS_MAX: usize = 64;

/// Interval of the checks for a newer layout. A client that sends requests learns of it sooner, from the replies.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The settings of a client. Those that are not set have the defaults of [`Client::connect`](crate::Client::connect).
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until `connect`"]
pub struct Builder(Config, Consistency);

impl Default for Builder {
    fn default() -> Self {
        let config = Config {
            endpoints: Vec::new(),
            name: concat!("quorate-rust/", env!("CARGO_PKG_VERSION")).to_owned(),
            zone: None,
            timeout: TIMEOUT,
            attempt_timeout: ATTEMPT_TIMEOUT,
            connect_timeout: CONNECT_TIMEOUT,
            attempts_max: None,
            fail_fast: false,
            in_flight_max: IN_FLIGHT,
            waiting_max: WAITING,
            io_threads: 1,
            refresh_interval: REFRESH_INTERVAL,
            random_node: false,
            credentials: Credentials::default(),
            #[cfg(feature = "traces")]
            traces_endpoint: None,
            tracer: None,
        };
        Self(config, Consistency::default())
    }
}

impl Builder {
    /// Adds addresses, `host:port` separated by commas; the port is 7601 unless given. One node is enough; more help while
    /// nodes are down.
    pub fn endpoints(mut self, endpoints: &str) -> Self {
        let endpoints = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
        self.0.endpoints.extend(endpoints.map(str::to_owned));
        self
    }

    /// Encrypts all connections with TLS: the path of a file with the certificates, as PEM, of the authorities that the
    /// nodes' certificates come from. Addresses may begin with `quorates://`, which makes this setting a must. Changed
    /// files are used for new connections.
    pub fn tls_ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.0.credentials.files.ca = path.into();
        self
    }

    /// The client's own certificate, as PEM: it connects as the user whose name is the certificate's common name. Needs
    /// [`Builder::tls_key`].
    pub fn tls_certificate(mut self, path: impl Into<PathBuf>) -> Self {
        self.0.credentials.files.certificate = Some(path.into());
        self
    }

    /// The private key of the certificate, as PEM without a passphrase.
    pub fn tls_key(mut self, path: impl Into<PathBuf>) -> Self {
        self.0.credentials.files.key = Some(path.into());
        self
    }

    /// The name that the certificates of all nodes have, if they are not for the hosts of their addresses.
    pub fn tls_server_name(mut self, name: impl Into<String>) -> Self {
        self.0.credentials.files.server_name = Some(name.into());
        self
    }

    /// The token of a user, as `quorate auth token` printed it.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.0.credentials.token = Some(TokenSource::Text(token.into()));
        self
    }

    /// A file with the token. When it changes, the client connects again with the new one, and no operation fails.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.0.credentials.token = Some(TokenSource::File(path.into()));
        self
    }

    /// The name by which the nodes log this client.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.0.name = name.into();
        self
    }

    /// The zone this client runs in: reads prefer nodes of the same zone.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.0.zone = Some(zone.into());
        self
    }

    /// The address of a collector for [OpenTelemetry](https://opentelemetry.io) that takes traces over HTTP, such as
    /// `http://127.0.0.1:4318`. Operations that belong to a trace of the application
    /// ([`Bucket::traceparent`](crate::Bucket::traceparent)) then have a part of their own in it: how long they waited in the
    /// client, which nodes they were sent to, and how they failed. What is left is sent when the client is closed.
    #[cfg(feature = "traces")]
    pub fn traces_endpoint(mut self, endpoint: impl Into<String>) -> Self {
        self.0.traces_endpoint = Some(endpoint.into());
        self
    }

    /// The consistency level for buckets that have none of their own in the cluster. A level on a request or on a
    /// [`Bucket`](crate::Bucket) takes precedence over both.
    pub fn level(mut self, level: Level) -> Self {
        self.1 = Consistency { level: Some(level), ..Consistency::default() };
        self
    }

    /// Like [`Builder::level`], with the level `atomic`; see [`Get::atomic`](crate::Get::atomic).
    pub fn atomic(mut self) -> Self {
        self.1 = Consistency::ATOMIC;
        self
    }

    /// The timeout of an operation, retries included; 2 s unless set.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = timeout;
        self
    }

    /// The timeout of one attempt; 500 ms unless set. Large values get more, by their size.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.0.attempt_timeout = timeout;
        self
    }

    /// The timeout to connect to a node; 1 s unless set.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.0.connect_timeout = timeout;
        self
    }

    /// The most times an operation is sent, at least one. Unless this is set, it is retried until its timeout as long
    /// as a retry may help.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.0.attempts_max = Some(attempts.max(1));
        self
    }

    /// Whether an operation fails at once when no owner of its key can serve it, instead of retrying until its timeout.
    /// It still tries each owner once.
    pub fn fail_fast(mut self, fail_fast: bool) -> Self {
        self.0.fail_fast = fail_fast;
        self
    }

    /// Most operations under way at a time; 1,024 unless set. Further ones wait.
    pub fn in_flight(mut self, operations: usize) -> Self {
        self.0.in_flight_max = operations.max(1);
        self
    }

    /// Most operations under way or waiting; 65,536 unless set. Further ones fail with [`Error::Overloaded`].
    pub fn waiting(mut self, operations: usize) -> Self {
        self.0.waiting_max = operations.max(1);
        self
    }

    /// The number of I/O threads; 1 unless set. Each has its own connections.
    pub fn io_threads(mut self, threads: usize) -> Self {
        self.0.io_threads = threads.clamp(1, IO_THREADS_MAX);
        self
    }

    /// The interval of the checks for a newer layout; 30 s unless set. Replies from nodes usually announce it sooner.
    pub fn refresh_interval(mut self, interval: Duration) -> Self {
        self.0.refresh_interval = interval.max(Duration::from_millis(1));
        self
    }

    /// Whether operations go to random nodes, as through a load balancer that does not know the ring, instead of owners of
    /// their keys. It shows in benchmarks what routing by the ring is worth, and is not documented because an application
    /// only loses by it.
    #[doc(hidden)]
    pub fn random_node(mut self, random_node: bool) -> Self {
        self.0.random_node = random_node;
        self
    }

    /// The longest that [`Builder::connect`] can take, however many endpoints there are.
    pub fn connect_within(&self) -> Duration {
        endpoints::connect_within(&self.0)
    }

    pub(crate) fn client_level(&self) -> Consistency {
        self.1
    }

    pub(crate) fn into_config(mut self) -> Result<Config, Error> {
        if self.0.endpoints.is_empty() {
            return Err(Error::invalid("endpoints: none given; name at least one node as host:port"));
        }
        self.0.credentials.load(&self.0.endpoints)?;
        for endpoint in &mut self.0.endpoints {
            *endpoint = wire::endpoint(endpoint).map_err(|error| Error::invalid(format!("endpoints: {error}")))?;
        }
        #[cfg(feature = "traces")]
        if let Some(endpoint) = &self.0.traces_endpoint {
            self.0.tracer = Some(std::sync::Arc::new(crate::trace::sending::Sender::new(endpoint, &self.0.name)?));
        }
        // The client adds these to the present time.
        let Config { timeout, attempt_timeout, connect_timeout, refresh_interval, .. } = &mut self.0;
        for time in [timeout, attempt_timeout, connect_timeout, refresh_interval] {
            *time = (*time).min(deadline::TIMEOUT_MAX);
        }
        Ok(self.0)
    }
}
