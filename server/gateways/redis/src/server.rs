//! Starts the proxy, accepts connections, and drains them.

use std::{
    cell::Cell,
    io::{self, Write},
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures_util::TryStreamExt;
use quorate::Client;
use tokio::{
    net::{TcpListener, TcpSocket},
    select,
    sync::watch,
    task::{LocalSet, spawn_local},
    time::{sleep, timeout},
};
use wire::{StallLog, Tls};

use crate::{
    Config, connection,
    flush::Flushes,
    metrics::Metrics,
    script::Scripts,
    users::{CLIENT_NAME, Users},
};

/// The timeout at shutdown, for callers to read their last replies and for flushes to finish.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause after a failure to accept, such as for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The timeout of the trial scan that checks a bucket. A refused scan fails at once, but scanning an empty bucket in a
/// large store may take long.
const SCAN_CHECK: Duration = Duration::from_secs(2);

/// The minimum timeout of the proxy's own client. Without a token, it needs over a second to get past a frozen node.
const CHECK_TIMEOUT_MIN: Duration = Duration::from_secs(2);

const BACKLOG: u32 = 4_096;

/// A proxy that listens, but does not serve yet.
pub struct Proxy {
    listener: TcpListener,
    http_listener: Option<TcpListener>,
    client: Client,
    shared: Rc<Shared>,
}

/// The state shared by all connections.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) users: Users,
    pub(crate) scripts: Option<Rc<Scripts>>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) flushes: Flushes,
    pub(crate) stalls: StallLog,
    pub(crate) last_id: Cell<u64>,
    pub(crate) tls: Option<Arc<Tls>>,
}

impl Proxy {
    /// Starts the proxy. Fails with [`io::ErrorKind::InvalidInput`] if trying again will not help.
    pub async fn start(config: Config) -> io::Result<Self> {
        let invalid = |error: String| io::Error::new(io::ErrorKind::InvalidInput, error);
        let tls = config.tls.clone().map(Tls::load_proxy).transpose().map_err(|error| invalid(error.to_string()))?;
        let builder = config.own_client.clone().name(CLIENT_NAME).timeout(config.timeout.max(CHECK_TIMEOUT_MIN));
        let client = builder.lazy().map_err(|error| invalid(error.to_string()))?;
        match client.ready().await {
            Ok(()) => check_buckets(&client, &config).await.map_err(invalid)?,
            Err(error) if error.code() == "unauthenticated" => {
                tracing::info!(%error, "the proxy has no valid token, so it checks the buckets only when they are used");
            }
            Err(error) => return Err(io::Error::other(error)),
        }
        let scripts = config.has_scripts.then(Scripts::new).transpose();
        let scripts = scripts.map_err(|error| io::Error::other(error.to_string()))?.map(Rc::new);
        let (listener, http_listener) = (listen(config.listen)?, config.http_listen.map(listen).transpose()?);
        let metrics = Arc::new(Metrics::new());
        let users = Users::new(Arc::clone(&metrics));
        let shared = Shared {
            config,
            users,
            scripts,
            metrics,
            flushes: Flushes::default(),
            stalls: StallLog::default(),
            last_id: Cell::new(0),
            tls,
        };
        // If that is refused, each caller needs a token.
        drop(shared.users.log_in(&shared.config, "").await);
        Ok(Self { listener, http_listener, client, shared: Rc::new(shared) })
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns a function that makes readiness probes fail from then on, while the proxy keeps serving.
    pub fn unready(&self) -> impl Fn() + use<> {
        let is_draining = self.shared.metrics.is_draining.clone();
        move || _ = is_draining.set(1)
    }

    /// Serves until `stop` completes. Then it answers the commands that it has received, and closes the connections.
    pub async fn serve(self, stop: impl Future<Output = ()>) {
        let Self { listener, http_listener, client, shared } = self;
        let (tasks, (draining, _)) = (LocalSet::new(), watch::channel(false));
        tasks.spawn_local(connection::log_stalls(shared.stalls.clone()));
        if let Some(listener) = http_listener {
            tasks.spawn_local(axum::serve(listener, shared.metrics.routes(client)).into_future());
        }
        let serve = async {
            select! {
                () = accept(listener, &shared, &draining) => {}
                () = stop => {}
            }
            shared.metrics.is_draining.set(1);
            draining.send_replace(true);
            let drained = async {
                draining.closed().await;
                shared.flushes.finished().await;
            };
            drop(timeout(DRAIN_TIMEOUT, drained).await);
            shared.flushes.warn_of_unfinished();
        };
        tasks.run_until(serve).await;
    }
}

async fn check_buckets(client: &Client, config: &Config) -> Result<(), String> {
    for name in config.databases.values().map(|database| &database.bucket) {
        if !client.cached_ring().is_strong(name) {
            return Err(format!(
                "{name} is not a strong bucket; run quorate bucket create {name} --conflict-rule strong"
            ));
        }
        let scanned = timeout(SCAN_CHECK, client.bucket(name).scan().limit(1).try_next()).await;
        if let Ok(Err(error)) = scanned
            && !error.retryable()
            && error.code() != "forbidden"
        {
            return Err(format!("can't scan {name}, so this may be a secondary region; use the primary one: {error}"));
        }
    }
    Ok(())
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    bind().map_err(|error| io::Error::new(error.kind(), format!("can't listen on {address}: {error}")))
}

async fn accept(listener: TcpListener, shared: &Rc<Shared>, draining: &watch::Sender<bool>) {
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                shared.metrics.refuse(b"connect", &error.to_string());
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if shared.metrics.connections.get() >= shared.config.connections_max as i64 {
            shared.metrics.refuse(b"connect", "there are too many connections; raise --max-connections");
            // A TLS client would report plain text as a protocol error.
            if shared.tls.is_none() {
                drop(stream.into_std().and_then(|mut stream| stream.write(b"-ERR max number of clients reached\r\n")));
            }
            continue;
        }
        // This fails only if the caller has already gone.
        drop(wire::tune(&stream));
        shared.metrics.connections.inc();
        let (shared, draining) = (Rc::clone(shared), draining.subscribe());
        spawn_local(async move {
            // A caller's disconnect is not worth logging.
            drop(connection::serve(stream, Rc::clone(&shared), draining).await);
            shared.metrics.connections.dec();
        });
    }
}
