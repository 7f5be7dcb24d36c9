//! A running node as others in its process see it: what serves it over HTTP needs its state, its metrics and its users.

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
    layout::{Layout, MemberState, NodeIndex},
    operation::Failure,
};
use schema::convert::TraceContext;
use server::{
    access::delegated_token,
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

/// A node whose readiness was asked for within this time is behind a load balancer.
const ASKED_LATELY: Duration = Duration::from_secs(60);

/// Other nodes that a client is told of: any one that answers is enough.
const OTHER_ENDPOINTS_MAX: usize = 3;

#[derive(Clone)]
pub struct NodeView {
    parts: Arc<NodeParts>,
    address: SocketAddr,
    /// When its readiness was last asked for, in milliseconds after its start, plus one.
    asked_ms: Arc<AtomicU64>,
    /// The node stops soon, and serves until then.
    is_leaving: Arc<AtomicBool>,
    is_rejoining: Arc<AtomicBool>,
    /// How many connections of other interfaces its workers were given.
    served: Arc<AtomicUsize>,
}

impl NodeView {
    pub(super) fn new(parts: Arc<NodeParts>, address: SocketAddr) -> Self {
        Self {
            parts,
            address,
            asked_ms: Arc::default(),
            is_leaving: Arc::default(),
            is_rejoining: Arc::default(),
            served: Arc::default(),
        }
    }

    pub fn config(&self) -> &Config {
        &self.parts.config
    }

    /// The addresses at which a client in this process reaches the cluster: this node's, and some of others while it drains or stops.
    pub fn endpoints(&self) -> Vec<String> {
        let ip = match self.address.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
            IpAddr::V6(ip) if ip.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
            ip => ip,
        };
        let (own, here) = (self.parts.config.own_address(), SocketAddr::new(ip, self.address.port()).to_string());
        // A port that the system chose is in no configuration.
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

    /// Why clients should use other nodes; `Ok` if they need not. Other nodes do not matter: a load balancer must not take out all nodes
    /// because one is down.
    pub fn readiness(&self) -> Result<(), &'static str> {
        let now_ms = u64::try_from(self.parts.clock.uptime().as_millis()).unwrap_or(u64::MAX);
        self.asked_ms.store(now_ms.saturating_add(1), Ordering::Relaxed);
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

    /// From now on load balancers should use other nodes. This one serves on.
    pub(super) fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    /// How long a node that is to stop should serve on while its readiness check fails.
    pub(super) fn time_to_leave(&self) -> Option<Duration> {
        let asked = self.asked_ms.load(Ordering::Relaxed).checked_sub(1).map(Duration::from_millis)?;
        let is_late = self.parts.clock.uptime().saturating_sub(asked) > ASKED_LATELY;
        (!is_late).then(|| Duration::from_millis(u64::from(self.parts.config.http.leave_ms)))
    }

    /// The part of a trace that a request over HTTP is. `traceparent` is its header of that name; without it the node that coordinates
    /// the request may begin a trace.
    pub fn trace(&self, name: &str, traceparent: &str) -> Option<TraceSpan> {
        let traces = &self.parts.connector.traces;
        let parent = TraceContext::parse(traceparent).filter(|_| traces.is_on())?;
        traces.arrived(name.to_owned(), Some(parent))
    }

    /// Has the workers serve connections of another interface than RPC, by turns. If the node has stopped, `serve` is dropped.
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

    /// Whether the cluster has no users, so that everybody may do everything.
    pub fn is_open(&self) -> bool {
        self.parts.access.is_open()
    }

    /// Refuses a token that is nobody's.
    pub fn check_token(&self, token: &str) -> Result<(), Failure> {
        self.parts.access.check_token(token.as_bytes())
    }

    /// The token with which a client in this process acts for the user of a certificate that was verified here. `None` while the cluster's
    /// secret is the public default, because then anyone could make one.
    pub fn token_for(&self, user: &str) -> Option<String> {
        let secrets = self.parts.membership.secrets.known();
        (!secrets.current.is_default()).then(|| delegated_token(&secrets.current, user))
    }
}

fn is_reachable(known: &RingSnapshot, peer: NodeIndex) -> bool {
    known.gauges(peer).map(PeerGauge::health).any(|health| matches!(health, PeerHealth::Up | PeerHealth::Suspect))
}
