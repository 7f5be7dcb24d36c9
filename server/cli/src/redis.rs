//! `quorate redis`: runs the Redis protocol proxy. This module handles arguments and signals, and the `redis_proxy`
//! crate does the work.

use std::{collections::BTreeMap, io, net::SocketAddr, path::PathBuf, time::Duration};

use clap::Args;
use daemon::{log, signals::TerminationSignals};
use redis_proxy::{Config, Database, Proxy};
use server::config::{Log, LogFormat};
use wire::TlsFiles;

use crate::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
};

pub(crate) const PORT_DEFAULT: u16 = 6379;
const CONNECTIONS_DEFAULT: u32 = 20_000;

/// File descriptors reserved for the proxy's connections to the nodes, across all users.
const OTHER_FILES: u64 = 8_192;

/// Serve strong buckets over the Redis protocol, for session, cache, lock and rate-limit libraries.
#[derive(Debug, Args)]
#[command(after_help = "The proxy stores nothing. Run it beside each application, or run several behind a TCP load \
        balancer. It serves strings, hashes, TTLs, scans, transactions and Lua scripts. Callers send a Quorate \
        token as their password; the proxy's own credentials are only for its checks. SIGTERM drains it.

Examples:
  quorate bucket create sessions --conflict-rule strong
  quorate redis --database 0=sessions
  quorate redis --database 0=locks --database 1=cache,independent-keys --http-listen 127.0.0.1:9121")]
pub struct Redis {
    /// Serve a strong bucket as this database. Can be repeated. With independent-keys, commands such as MSET, DEL and
    /// MULTI are faster and can have more than 100 keys, but are atomic only for each. Pipelines are faster too, but
    /// ordered only for each key.
    #[arg(long = "database", value_name = "NUMBER=BUCKET[,independent-keys]", required = true, value_parser = database)]
    databases: Vec<(u16, Database)>,

    /// The address to listen on. Any but a loopback address requires --listen-certificate or --insecure.
    #[arg(long, value_name = "IP:PORT", default_value_t = loopback(PORT_DEFAULT))]
    listen: SocketAddr,

    /// Require TLS from callers, with this certificate. The files are read again when they change.
    #[arg(long, value_name = "FILE", requires = "listen_key")]
    listen_certificate: Option<PathBuf>,

    /// Private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "listen_certificate")]
    listen_key: Option<PathBuf>,

    /// Trust the network: allow unencrypted callers on a non-loopback address, and serve them even if the cluster has
    /// no users.
    #[arg(long)]
    insecure: bool,

    /// Serve /metrics, /health/live and /health/ready on this address, without authentication.
    #[arg(long, value_name = "IP:PORT")]
    http_listen: Option<SocketAddr>,

    /// After SIGTERM, fail /health/ready but keep serving for this long, so that load balancers can move callers away.
    /// A second signal ends the wait.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = delay)]
    shutdown_delay: Duration,

    /// Refuse further connections.
    #[arg(long, value_name = "COUNT", default_value_t = CONNECTIONS_DEFAULT, value_parser = clap::value_parser!(u32).range(1..))]
    max_connections: u32,

    /// Refuse Lua scripts.
    #[arg(long)]
    no_scripts: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Redis {
    pub fn run(self) -> Result<Exit, CommandError> {
        let databases = BTreeMap::from_iter(self.databases.iter().cloned());
        if databases.len() < self.databases.len() {
            return Err(CommandError::usage("--database: each number can have only one bucket"));
        }
        if !self.listen.ip().is_loopback() && self.listen_certificate.is_none() && !self.insecure {
            let message = format!("--listen: {} is reachable from other hosts, but TLS is off", self.listen);
            return Err(CommandError::usage(message).next(
                "pass --listen-certificate and --listen-key, listen on 127.0.0.1, or pass --insecure if the network is trusted",
            ));
        }
        // Callers need no certificates, so any file will do for their CA.
        let tls = self.listen_certificate.map(|certificate| TlsFiles {
            ca: certificate.clone(),
            certificate: Some(certificate),
            key: self.listen_key,
            server_name: None,
        });
        let config = Config {
            http_listen: self.http_listen,
            tls,
            connections_max: self.max_connections as usize,
            has_scripts: !self.no_scripts,
            is_insecure: self.insecure,
            ..config(&self.cluster, self.listen, databases)
        };
        let _logging = start_log();
        if config.tls.is_none() && !config.listen.ip().is_loopback() {
            tracing::warn!("tokens and values cross the network unencrypted; consider --listen-certificate");
        }
        client::allow_open_files(u64::from(self.max_connections) + OTHER_FILES);
        client::block_on(async {
            let mut signals = TerminationSignals::listen()?;
            let Some(started) = signals.unless(Proxy::start(config)).await else { return Ok(Exit::Done) };
            let proxy = started.map_err(not_started)?;
            tracing::info!(address = %proxy.address()?, "serving the Redis protocol");
            let unready = proxy.unready();
            let stop = async {
                let signal = signals.next().await;
                tracing::info!(signal, "draining");
                unready();
                // The other signals come from a terminal.
                if signal == "SIGTERM" {
                    signals.linger(self.shutdown_delay).await;
                }
            };
            proxy.serve(stop).await;
            Ok(Exit::Done)
        })
    }
}

/// With the defaults of the other options.
pub(crate) fn config(cluster: &Cluster, listen: SocketAddr, databases: BTreeMap<u16, Database>) -> Config {
    let (mut url, identity) = (cluster.url(), &cluster.identity);
    let own_client = client::builder(url.clone(), identity);
    url.tls_ca = identity.tls_ca.clone().or(url.tls_ca);
    url.tls_server_name = identity.tls_server_name.clone().or(url.tls_server_name);
    Config {
        listen,
        http_listen: None,
        databases,
        url,
        own_client,
        tls: None,
        connections_max: CONNECTIONS_DEFAULT as usize,
        has_scripts: true,
        is_insecure: false,
        timeout: cluster.timeout,
    }
}

pub(crate) fn start_log() -> log::Logging {
    log::start(&Log { format: LogFormat::Text, level: "info".to_owned(), slow_ms: 0 })
}

pub(crate) fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

pub(crate) fn not_started(error: io::Error) -> CommandError {
    let exit = match error.kind() {
        io::ErrorKind::InvalidInput => Exit::Usage,
        io::ErrorKind::Other => Exit::Unavailable,
        _ => Exit::Failed,
    };
    CommandError::new(exit, error.to_string())
}

fn delay(text: &str) -> Result<Duration, String> {
    if matches!(text.trim(), "0" | "0s" | "0ms") { Ok(Duration::ZERO) } else { arguments::duration(text) }
}

fn database(text: &str) -> Result<(u16, Database), String> {
    let wrong = || "expected NUMBER=BUCKET or NUMBER=BUCKET,independent-keys, such as 0=sessions".to_owned();
    let (number, rest) = text.split_once('=').ok_or_else(wrong)?;
    let (bucket, option) = rest.split_once(',').map_or((rest, None), |(bucket, option)| (bucket, Some(option.trim())));
    if option.is_some_and(|option| !option.replace('_', "-").eq_ignore_ascii_case("independent-keys")) {
        return Err(wrong());
    }
    let database = Database { bucket: arguments::bucket(bucket.trim())?, has_independent_keys: option.is_some() };
    Ok((number.trim().parse().map_err(|_| wrong())?, database))
}
