//! The Redis proxy's metrics, its log of unsupported commands and other refusals, and its HTTP routes for Prometheus
//! and health checks.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{Router, http::StatusCode, routing::get};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use prometheus_client::{
    encoding::text::encode,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};
use quorate::{Client, NodeIndex};

use crate::reply::Reply;

/// Maximum number of distinct command labels. Callers control the names of unknown commands, so further names share the
/// label `other`.
const NAMES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 24;

/// A command's refusals are logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The errors that come from the cluster, and not from a command's arguments.
const FAILURES: [&str; 6] = ["INDOUBT", "TRYAGAIN", "OOM", "NOPERM", "NOAUTH", "WRONGPASS"];

/// The refusals that are not those of one command.
const LIMITS: [&str; 4] = ["buffers", "connect", "other", "protocol"];

/// How many nodes a readiness probe pings at once: more than fail together in a cluster that still works.
const PINGS_IN_FLIGHT: usize = 8;

const CONTENT_TYPE: (&str, &str) = ("content-type", "application/openmetrics-text; version=1.0.0; charset=utf-8");

type Labeled = Family<[(&'static str, String); 1], Counter>;

#[derive(Default)]
pub(crate) struct Metrics {
    pub(crate) connections: Gauge,
    /// Bytes buffered for requests, transactions and unread replies.
    pub(crate) buffered_bytes: Gauge,
    pub(crate) is_draining: Gauge,
    pub(crate) commands: Counter,
    refusals: Labeled,
    /// The sum of `refusals`. Prometheus sees no increase in a series that first appears with the value 1, and the names
    /// of unknown commands can't be exported in advance.
    refused: Counter,
    failures: Labeled,
    /// When the last refusal was logged, for each command label.
    logged: Mutex<HashMap<String, Instant>>,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let metrics = Self::default();
        LIMITS.iter().for_each(|limit| drop(metrics.refusals.get_or_create(&[("command", (*limit).to_owned())])));
        FAILURES.iter().for_each(|code| drop(metrics.failures.get_or_create(&[("code", code.to_ascii_lowercase())])));
        metrics
    }

    pub(crate) fn count(&self, command: &[u8], reply: &Reply) {
        self.commands.inc();
        self.count_errors(command, reply);
    }

    /// Counts and logs a refusal. `what` is a command, or the kind of limit that a connection has reached.
    pub(crate) fn refuse(&self, what: &[u8], reason: &str) {
        let mut logged = self.logged.lock();
        let is_name = what.len() <= NAME_BYTES_MAX && what.iter().all(u8::is_ascii_alphanumeric);
        let name = is_name.then(|| String::from_utf8_lossy(what).to_ascii_lowercase());
        let name = name.filter(|name| logged.len() < NAMES_MAX || logged.contains_key(name));
        let command = name.unwrap_or_else(|| "other".to_owned());
        self.refusals.get_or_create(&[("command", command.clone())]).inc();
        self.refused.inc();
        if logged.get(&command).is_none_or(|last| last.elapsed() >= LOG_INTERVAL) {
            tracing::warn!(command, reason, "refused a command, which the caller's library may hide");
            logged.insert(command, Instant::now());
        }
    }

    fn count_errors(&self, command: &[u8], reply: &Reply) {
        match reply {
            Reply::Refusal(reason) => self.refuse(command, reason),
            Reply::Error(text) => {
                if let Some(code) = FAILURES.iter().find(|code| text.starts_with(**code)) {
                    self.failures.get_or_create(&[("code", code.to_ascii_lowercase())]).inc();
                }
            }
            // Those of a transaction.
            Reply::Array(items) => items.iter().for_each(|item| self.count_errors(command, item)),
            _ => {}
        }
    }

    pub(crate) fn routes(self: &Arc<Self>, client: Client) -> Router {
        let mut registry = Registry::with_prefix("quorate_redis");
        registry.register("connections", "Open connections", self.connections.clone());
        registry.register("buffered_bytes", "Memory for requests and unread replies", self.buffered_bytes.clone());
        registry.register("draining", "Whether the proxy is shutting down", self.is_draining.clone());
        registry.register("commands", "Commands that were answered", self.commands.clone());
        registry.register("refusals", "Commands that are unsupported or past a limit", self.refusals.clone());
        registry.register("refused", "Refusals of all commands together", self.refused.clone());
        registry.register("failures", "Commands that failed in the cluster, by error code", self.failures.clone());
        let (registry, metrics) = (Arc::new(registry), Arc::clone(self));
        let scrape = async move || {
            let mut text = String::new();
            encode(&mut text, &registry).map(|()| ([CONTENT_TYPE], text)).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)
        };
        let ready = async move || match metrics.is_draining.get() == 0 && is_reachable(&client).await {
            true => (StatusCode::OK, "ready\n"),
            false => (StatusCode::SERVICE_UNAVAILABLE, "the proxy is draining, or reaches no node\n"),
        };
        let router = Router::new().route("/metrics", get(scrape)).route("/health/ready", get(ready));
        router.route("/health/live", get(async || "live\n"))
    }
}

/// The proxy needs no token of its own, and a node that demands one has responded.
async fn is_reachable(client: &Client) -> bool {
    if let Err(error) = client.ready().await {
        return error.code() == "unauthenticated";
    }
    let nodes = (0..).take(client.cached_ring().members.len());
    let pings = stream::iter(nodes).map(|node| client.ping_node(NodeIndex(node))).buffer_unordered(PINGS_IN_FLIGHT);
    pings.any(|ping| std::future::ready(ping.is_ok())).await
}
