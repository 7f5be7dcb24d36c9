//! An in-process handle to a running node, which gives the HTTP server its state, metrics and users.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use dynamo::{
    access::ANONYMOUS,
    layout::{Layout, MemberState, NodeIndex},
    operation::Failure,
};
use schema::convert::TraceContext;
use server::{
    access::{delegated_token, forwarded_for, secret_token},
    config::Config,
    membership::{PeerGauge, PeerHealth, RingSnapshot},
    process::traces::TraceSpan,
    worker::{Driver, NodeParts, WorkerHandle},
};
use wire::{DefectKind, Tls};

use crate::{
    metrics::{self, Metric},
    rpc::status,
};

/// A readiness probe within this window shows that the node is behind a load balancer.
const PROBE_WINDOW: Duration = Duration::from_secs(60);

/// Maximum number of failover endpoints that a client gets. It needs only one that responds.
const OTHER_ENDPOINTS_MAX: usize = 3;

#[derive(Clone)]
pub struct NodeView {
    parts: Arc<NodeParts>,
    address: SocketAddr,
    /// The uptime at the last readiness probe, plus one; 0 if there was none.
    probed_ms: Arc<AtomicU64>,
    /// True while readiness probes fail ahead of a shutdown, although the node still serves.
    is_leaving: Arc<AtomicBool>,
    is_rejoining: Arc<AtomicBool>,
    /// The round-robin counter for assigning connections to workers.
    served: Arc<AtomicUsize>,
}

impl NodeView {
    pub(super) fn new(parts: Arc<NodeParts>, address: SocketAddr) -> Self {
        Self {
            parts,
            address,
            probed_ms: Arc::default(),
            is_leaving: Arc::default(),
            is_rejoining: Arc::default(),
            served: Arc::default(),
        }
    }

    /// Waits until connections may be accepted.
    pub async fn started(&self) {
        self.parts.lifecycle.started().await;
    }

    pub fn config(&self) -> &Config {
        &self.parts.config
    }

    /// How many times memory pressure halves the clients' admission limit now.
    pub fn admission_halvings(&self) -> u32 {
        self.parts.client_limit.halvings()
    }

    /// The endpoints for an in-process client: this node, and some peers while it drains or stops.
    pub fn endpoints(&self) -> Vec<String> {
        let ip = match self.address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        let (own, here) = (self.parts.config.own_address(), SocketAddr::new(ip, self.address.port()).to_string());
        // An ephemeral port is not in the configuration.
        let own = Some(own).filter(|own| *own != here && !own.ends_with(":0"));
        let known = self.parts.membership.ring_snapshot();
        let count = if self.parts.lifecycle.check_welcome().is_ok() { 0 } else { OTHER_ENDPOINTS_MAX };
        let others = known.others().filter(|(index, _)| is_reachable(&known, *index));
        let others = others.filter_map(|(_, member)| member.addresses.first().cloned()).take(count);
        own.into_iter().chain([here]).chain(others).collect()
    }

    pub fn layout(&self) -> Arc<Layout> {
        self.parts.membership.layout()
    }

    pub fn tls(&self) -> Option<Arc<Tls>> {
        self.parts.connector.tls.clone()
    }

    /// The readiness probe. It ignores peers, so that one failure can't make a load balancer remove every node.
    pub fn readiness(&self) -> Result<(), &'static str> {
        let now_ms = u64::try_from(self.parts.clock.uptime().as_millis()).unwrap_or(u64::MAX);
        self.probed_ms.store(now_ms.saturating_add(1), Ordering::Relaxed);
        if self.is_leaving.load(Ordering::Relaxed) {
            return Err("this node is stopping");
        }
        if self.parts.access.is_pending() {
            return Err("this node does not know yet whether its cluster has users");
        }
        let defects = self.tls().map(|tls| tls.defects()).unwrap_or_default();
        if defects.iter().any(|defect| defect.kind == DefectKind::OutsideValidity) {
            return Err("this node's certificate has expired, or is not valid yet");
        }
        if self.parts.membership.ring_snapshot().me.is_none() {
            return Err("this node is not a member of the ring");
        }
        // A joining or leaving region stays ready, because the other regions may reach it through a load balancer.
        if self.parts.membership.regions.is_removed() {
            return Err("this node's region was removed");
        }
        if self.parts.membership.is_restoring() {
            return Err("a backup is being restored");
        }
        if self.parts.membership.has_left() {
            return Err("this node has left the ring");
        }
        if self.parts.membership.awaits_address_change() {
            return Err("this node's new address is not committed yet");
        }
        if self.parts.membership.is_filling() {
            return Err("this node has joined the ring and is still receiving its data");
        }
        match status::state(&self.parts, &self.parts.store.status()) {
            "draining" => Err("this node is being drained"),
            "failed" => Err("this node's store has failed"),
            _ => Ok(()),
        }
    }

    /// Whether the ring has other active members, and this node reaches none of them.
    pub fn is_isolated(&self) -> bool {
        let known = self.parts.membership.ring_snapshot();
        known.others().any(|(_, member)| member.state == MemberState::Active)
            && !known.others().any(|(index, _)| is_reachable(&known, index))
    }

    /// Whether the node stops only to start again in the same process.
    pub fn is_rejoining(&self) -> bool {
        self.is_rejoining.load(Ordering::Relaxed)
    }

    pub(super) fn set_rejoining(&self) {
        self.is_rejoining.store(true, Ordering::Relaxed);
    }

    /// Fails readiness from now on, while the node keeps serving.
    pub(super) fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// How long to keep serving after readiness starts to fail.
    pub(super) fn time_to_leave(&self) -> Option<Duration> {
        let probed = self.probed_ms.load(Ordering::Relaxed).checked_sub(1).map(Duration::from_millis)?;
        let is_late = self.parts.clock.uptime().saturating_sub(probed) > PROBE_WINDOW;
        (!is_late).then(|| Duration::from_millis(u64::from(self.parts.config.http.leave_ms)))
    }

    /// Starts the span of an HTTP request from its `traceparent` header. Without one, the coordinator may start a
    /// trace.
    pub fn trace(&self, name: &str, traceparent: &str) -> Option<TraceSpan> {
        let traces = &self.parts.connector.traces;
        let parent = TraceContext::parse(traceparent).filter(|_| traces.is_on())?;
        traces.arrived(name.to_owned(), Some(parent))
    }

    /// Runs a non-RPC connection on a worker, chosen round-robin. If the node has stopped, `serve` is dropped.
    pub async fn serve_on_worker<S: Future<Output = ()> + 'static>(
        &self,
        serve: impl FnOnce(WorkerHandle) -> S + Send + 'static,
    ) {
        let turn = self.served.fetch_add(1, Ordering::Relaxed) % self.parts.counters.len();
        let begin = move |driver: &Rc<Driver>| drop(tokio::task::spawn_local(serve(WorkerHandle::new(driver))));
        self.parts.worker_tasks.give(turn, begin).await;
    }

    pub fn metrics(&self) -> Vec<Metric> {
        metrics::metrics(&self.parts)
    }

    /// Whether the cluster has no users, so that authentication is off.
    pub fn is_open(&self) -> bool {
        self.parts.access.is_open()
    }

    /// Whether the cluster has the user `anonymous`, whose rights need no credentials.
    pub fn has_anonymous_user(&self) -> bool {
        self.parts.access.snapshot().table.user(ANONYMOUS).is_some()
    }

    /// The token with which this node acts for a caller while there are no users. Fails if it does not serve that caller.
    pub fn token_without_users(&self, caller: IpAddr) -> Result<String, Failure> {
        self.parts.access.check_trusted(caller)?;
        // Without TLS, nodes are on loopback or insecure, and need no proof.
        let token = secret_token(&self.parts.membership.secrets.known().current);
        Ok(token.filter(|_| self.config().tls.is_on()).unwrap_or_default())
    }

    /// Rejects an unknown token.
    pub fn check_token(&self, token: &str) -> Result<(), Failure> {
        self.parts.access.check_token(token.as_bytes())
    }

    /// The suffix of a client's name by which this node vouches for the address of an HTTP caller.
    pub fn forwarded_for(&self, token: &str, caller: IpAddr) -> String {
        forwarded_for(&self.parts.membership.secrets.known().current, token, caller)
    }

    /// A delegation token for a user whose certificate this process has verified. `None` while the cluster secret is
    /// the public default, because anyone could forge one.
    pub fn token_for(&self, user: &str) -> Option<String> {
        let secrets = self.parts.membership.secrets.known();
        (!secrets.current.is_default()).then(|| delegated_token(&secrets.current, user))
    }
}

fn is_reachable(known: &RingSnapshot, peer: NodeIndex) -> bool {
    known.gauges(peer).map(PeerGauge::health).any(|health| matches!(health, PeerHealth::Up | PeerHealth::Suspect))
}
