//! Maintains one worker's connection to another node: connects, performs the handshake, monitors the connection, and
//! reconnects. While there is no connection, operations for the node are not sent ([`super::links`]). A successful
//! handshake closes the circuit breaker.
//!
//! In a large ring, the connection to a peer that is not a *partner* (it shares no partition with this node) is closed
//! when idle, provided that gossip monitors the peer. It is reopened for the next operation, or when gossip reports the
//! peer as down. So only a failed connection ever marks a peer as down.

use std::{io, pin::pin, rc::Rc, time::Duration};

use capnp::capability::Response;
use control::ClusterState;
use dynamo::{
    ident::NodeId,
    layout::{Member, NodeIndex},
    operation::{ErrorCode, Failure},
    peer_health::DisconnectReason,
    ring::topology,
    upgrade::{ClusterVersion, NodeVersions},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use reports::release;
use schema::{
    KV_EXECUTE, PEER_EXECUTE,
    admin_capnp::admin,
    convert::{HelloReply, HelloRequest, PeerIntroduction, ReplyHeader, Role},
    node_capnp::{PROTOCOL_VERSION, hello_reply, node, regions},
};
use store::wall_clock;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::{Budget, ConnectionHandle, Limits, Resolver, Socket};

use super::{Connector, LinkOwner, fit_records, links::Capabilities, timeouts::answer_within};
use crate::{
    config::{Config, Secret},
    membership::{
        DirectoryState, PeerHealth, ProcessId,
        founding::{cluster_id, peer_proof},
    },
    process::clock::jitter,
};

/// The timeout for connecting and handshaking while operations are waiting: many round trips, even across an ocean.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// The handshake timeout once the peer is marked down, and no operations wait. It is the maximum that the accepting
/// side allows, because overloaded nodes would otherwise waste CPU on handshakes that never finish.
const RETRY_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The TCP connect timeout, which allows one SYN retransmission. Later ones are too far apart to detect quickly that
/// the network has recovered.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before a node's next address is tried in parallel: a few round trips, and a small part of the handshake
/// timeout.
const HEAD_START: Duration = Duration::from_millis(200);

/// A node handshakes with every member once, to check versions and data directories. Handshakes with non-partners are
/// spread over this interval times the number of nodes, so that thousands of them do not time out together.
const GREETING_SPACING: Duration = Duration::from_millis(5);

/// Number of pings that measure the round-trip time of a new connection. One of a few usually avoids queueing delays.
const EARLY_PINGS: u32 = 4;

/// How long the connection to an unresponsive peer is kept open: enough for several retransmissions on a lossy network.
/// After that, the network path may be broken, and a new connection can take another one.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The memory budget for the replies to a node outside the ring: the chunks of one layout.
const OUTSIDER_BUDGET_BYTES: usize = 16 << 20;

/// Looks up a thread's open connection to a node.
pub type FindConnection = Box<dyn Fn(NodeId) -> Option<Rc<PeerConnection>>>;

/// An open connection to a peer.
pub struct PeerConnection {
    pub connection: CloseOnDrop,
    /// The peer's first capability.
    pub node: node::Client,
    /// The capabilities that the peer gave to this node.
    pub capabilities: Capabilities,
    pub admin: admin::Client,
    pub regions: regions::Client,
    /// What the peer calls itself.
    pub software: String,
    /// How long the peer took to answer the introduction.
    pub(crate) round_trip: Duration,
}

/// A connection on which a node has accepted this one's introduction.
pub struct Handshake {
    pub hello: HelloReply,
    pub node: node::Client,
    pub connection: CloseOnDrop,
    /// The reply with its capabilities.
    pub response: Response<node::hello_results::Owned>,
}

/// Closes a connection when it is dropped. Otherwise the connection of an abandoned attempt would stay open, because the peer may have
/// accepted this node.
pub struct CloseOnDrop(pub ConnectionHandle);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

pub enum ConnectError {
    /// The connection was refused, or ended at once.
    Refused(String),
    TimedOut,
    /// The time ran out before the peer's name was resolved.
    Unresolved(String),
    /// The peer rejected this node.
    RejectedByPeer(Failure),
    /// This node rejected the peer.
    PeerRejected(Failure),
}

/// Keeps a worker's link to a node connected as needed. Returns when another worker has taken it over.
pub(crate) async fn keep_connected(driver: Rc<impl LinkOwner>, to: NodeIndex) {
    let gauge = driver.gauge(to);
    let name = driver.ring_snapshot().layout().member(to).map_or("?", |member| &member.name).to_owned();
    let id = driver.ring_snapshot().layout().member(to).map(|member| member.id);
    let has_departed = || id.is_some_and(|id| driver.connector().membership.departure_of(id).is_some());
    let nodes = || driver.ring_snapshot().nodes();
    let _ = timeout(random_part(GREETING_SPACING * nodes() as u32), until_needed(&*driver, to)).await;
    let (mut logged, mut is_retry) = (None, false);
    loop {
        let reason = match open(driver.connector(), to, Role::Peer, is_retry).await {
            Ok(connection) => {
                if !gauge.health().is_reached() {
                    tracing::info!(peer = name, "connected");
                }
                (logged, is_retry) = (None, false);
                gauge.set(PeerHealth::Up);
                let connection = Rc::new(connection);
                driver.change_links(|_, links| links.measure_distance(to, connection.round_trip));
                driver.change_links(|now, links| links.up(now, to, &connection));
                let Some((reason, why)) = watch(&driver, to, &connection).await else {
                    drop(connection);
                    if driver.links(|links| links.is_relayed(to)) {
                        return;
                    }
                    until_needed(&*driver, to).await;
                    continue;
                };
                // A request about the ring may still hold it.
                connection.connection.0.close();
                tracing::warn!(peer = name, why, "disconnected");
                reason
            }
            Err(error) => {
                if let ConnectError::RejectedByPeer(failure) = &error
                    && failure.code == ErrorCode::Corrupt
                {
                    driver.connector().lifecycle.stop_as_rejected(failure);
                }
                let (reason, why) = error.explain();
                // After a timeout, the peer may only be slow.
                if let Some(id) = id.filter(|_| reason == DisconnectReason::Refused) {
                    driver.connector().membership.clock.note_unreachable(id);
                }
                // Logged once for each reason, not for each attempt.
                if logged.as_ref() != Some(&why) {
                    // A node that has left or was replaced is switched off as a rule.
                    match has_departed() {
                        true => tracing::debug!(peer = name, why, "no connection"),
                        false => tracing::warn!(peer = name, why, "no connection"),
                    }
                    logged = Some(why);
                }
                reason
            }
        };
        gauge.set(PeerHealth::Down);
        is_retry = true;
        let mut wait = Duration::ZERO;
        driver.change_links(|_, links| {
            links.down(to);
            wait = links.wait(to, reason, jitter());
        });
        if driver.links(|links| links.is_relayed(to)) {
            return;
        }
        if !driver.ring_snapshot().is_partner(to) && !gauge.is_alive_in_gossip() {
            // Every node dials it, and gossip or its own greeting ends the pause.
            wait += topology::ping_interval(nodes());
        }
        tokio::select! {
            () = sleep(wait) => {}
            () = gauge.wait_for_call() => {}
        }
    }
}

/// Waits until an operation is queued for a peer, it becomes a partner, or gossip reports it as down.
async fn until_needed(driver: &impl LinkOwner, to: NodeIndex) {
    let gauge = driver.gauge(to);
    while let Some(demand) = driver.links(|links| links.awaited_demand(to)) {
        tokio::select! {
            () = demand.notified() => {}
            () = gauge.wait_for_ping_request() => return,
        }
    }
}

fn random_part(of: Duration) -> Duration {
    of.mul_f64(jitter() as f64 / u64::MAX as f64)
}

/// Connects to a node and introduces this one, for clients' requests or for maintenance.
pub async fn open(
    connector: &Connector,
    to: NodeIndex,
    role: Role,
    is_retry: bool,
) -> Result<PeerConnection, ConnectError> {
    let known = connector.membership.ring_snapshot();
    let Some(member) = known.layout().member(to) else { return Err(ConnectError::TimedOut) };
    let limit = if is_retry { RETRY_HANDSHAKE_TIMEOUT } else { HANDSHAKE_TIMEOUT };
    open_within(connector, member, role, limit).await
}

/// Like [`open_to`], with a timeout. A DNS lookup that outlasts it continues, and the next attempt uses its answer.
pub async fn open_within(
    connector: &Connector,
    member: &Member,
    role: Role,
    limit: Duration,
) -> Result<PeerConnection, ConnectError> {
    timeout(limit, open_to(connector, member, role)).await.unwrap_or_else(|_| {
        let problem = Resolver::global().problem(connector.membership.addresses_of(member));
        Err(problem.map_or(ConnectError::TimedOut, ConnectError::Unresolved))
    })
}

/// Connects to a member at any of its known addresses, and introduces this node.
pub async fn open_to(connector: &Connector, member: &Member, role: Role) -> Result<PeerConnection, ConnectError> {
    let addresses = connector.membership.addresses_of(member);
    let attempts = (0..).zip(&addresses).map(|(rank, address)| async move {
        sleep(HEAD_START * rank).await;
        open_at(connector, member, address, role).await
    });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut why = ConnectError::Refused("no address of the node is known".to_owned());
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(connection) => return Ok(connection),
            // An answer of a node explains more than a refused connection.
            Err(error) if matches!(why, ConnectError::Refused(_) | ConnectError::TimedOut) => why = error,
            Err(_) => {}
        }
    }
    Err(why)
}

async fn open_at(
    connector: &Connector,
    member: &Member,
    address: &str,
    role: Role,
) -> Result<PeerConnection, ConnectError> {
    let membership = &connector.membership;
    let known = membership.ring_snapshot();
    let refused = |error: io::Error| match error.kind() {
        io::ErrorKind::TimedOut => ConnectError::TimedOut,
        _ => ConnectError::Refused(error.to_string()),
    };
    let stream = connector.dial(address, TCP_TIMEOUT).await.map_err(refused)?;
    let reached = stream.peer_addr().map_err(refused)?;
    let (sent, sent_tick) = (Instant::now(), wall_clock::tick());
    let Handshake { hello, node, connection, response } =
        hello_as_member(connector, stream, role, &member.name).await?;
    let round_trip = sent.elapsed();
    let reply = response.get()?.get_reply()?;
    if hello.cluster != known.layout().cluster || hello.node != member.id {
        return Err(ConnectError::PeerRejected(Failure::new(
            ErrorCode::WrongCluster,
            match hello.cluster == known.layout().cluster {
                true => {
                    format!("node {:?} responded at {address}, but the ring lists a different node there", hello.name)
                }
                false => format!("node {:?} from another ring responded at {address}", hello.name),
            },
        )));
    }
    let versions = release::peer_versions(&hello.server, hello.versions);
    membership.check_supported(member.id, &member.name, versions.supported).map_err(ConnectError::PeerRejected)?;
    membership.clock.sample(member.id, sent_tick, reply.get_system_ms());
    membership.clock.offer_agreed(member.id, sent_tick, &hello.header);
    if hello.header.epoch > known.ring.epoch() {
        membership.fetch_layout(hello.header.epoch, Some(hello.node));
    }
    let process = ProcessId(hello.process);
    let claim = DirectoryState { directory: hello.directory, process, positions: &hello.positions };
    membership.meet(hello.node, &claim).map_err(ConnectError::PeerRejected)?;
    membership.remember(hello.node).await.map_err(ConnectError::PeerRejected)?;
    membership
        .note_program(hello.node, &hello.server, versions, hello.header.epoch)
        .map_err(ConnectError::PeerRejected)?;
    membership.peer_addresses.reached(hello.node, reached);
    let capabilities = capabilities(&connection.0, reply, process)?;
    Ok(PeerConnection {
        connection,
        node,
        capabilities,
        admin: reply.get_admin()?,
        regions: reply.get_regions()?,
        software: hello.server,
        round_trip,
    })
}

fn capabilities(
    connection: &ConnectionHandle,
    reply: hello_reply::Reader<'_>,
    process: ProcessId,
) -> capnp::Result<Capabilities> {
    fn reply_in(results: capnp::any_pointer::Reader<'_>) -> capnp::Result<hello_reply::Reader<'_>> {
        results.get_as::<node::hello_results::Reader<'_>>()?.get_reply()
    }
    let (kv, peer) = (reply.get_kv()?, reply.get_peer()?);
    let kv_execute = connection.direct_method(&kv.client, KV_EXECUTE, |results| reply_in(results)?.get_kv());
    let peer_execute = connection.direct_method(&peer.client, PEER_EXECUTE, |results| reply_in(results)?.get_peer());
    let (kv_execute, peer_execute) = kv_execute
        .zip(peer_execute)
        .ok_or_else(|| capnp::Error::failed("the node does not host its interfaces".to_owned()))?;
    Ok(Capabilities { process, kv_execute: Rc::new(kv_execute), peer_execute: Rc::new(peer_execute), peer })
}

async fn say_hello(
    stream: Socket,
    limits: Limits,
    budget: Budget,
    own: HelloRequest,
) -> Result<Handshake, ConnectError> {
    let (node, connection): (node::Client, _) = wire::connect(stream, limits, budget);
    let connection = CloseOnDrop(connection);
    let mut request = node.hello_request();
    own.encode(request.get().init_request());
    let response = request.send().promise.await?;
    let hello = HelloReply::decode(response.get()?.get_reply()?).map_err(ConnectError::RejectedByPeer)?;
    Ok(Handshake { hello, node, connection, response })
}

/// Introduces this node to the member that it expects at the other end.
pub async fn hello_as_member(
    connector: &Connector,
    stream: Socket,
    role: Role,
    expected: &str,
) -> Result<Handshake, ConnectError> {
    let Connector { config, membership, budgets, .. } = connector;
    let limits = fit_records(Limits::client(config.value_bytes_max as usize), membership.record_bytes_max());
    let limits = Limits { frame_bytes_before_hello: limits.frame_bytes, ..limits };
    let (known, me, directory) = (membership.ring_snapshot(), membership.id, membership.directory);
    let cluster = known.layout().cluster;
    let proof = peer_proof(&membership.secrets.known().current, cluster, me, directory);
    let own = HelloRequest {
        protocol_min: PROTOCOL_VERSION,
        protocol_max: PROTOCOL_VERSION,
        client: release::software(),
        role,
        credentials: bytes::Bytes::copy_from_slice(proof.as_bytes()),
        peer: Some(PeerIntroduction {
            cluster,
            node: me,
            directory,
            epoch: known.ring.epoch(),
            layout_hash: known.layout_hash,
            positions: membership.positions_at_start.clone(),
            process: membership.known_peers.me().0,
            expected: expected.to_owned(),
            address: config.own_address(),
            versions: Some(membership.own_versions()),
        }),
    };
    say_hello(stream, limits, budgets.replies.clone(), own).await
}

/// Introduces this node as one that has no data directory and no layout yet, which changes nothing in the other.
pub async fn hello_as_outsider(
    config: &Config,
    stream: Socket,
    secret: &Secret,
    me: NodeId,
) -> Result<Handshake, ConnectError> {
    let cluster = cluster_id(&config.cluster.name);
    let proof = peer_proof(secret, cluster, me, 0);
    let own = HelloRequest {
        protocol_min: PROTOCOL_VERSION,
        protocol_max: PROTOCOL_VERSION,
        client: release::software(),
        role: Role::PeerBulk,
        credentials: bytes::Bytes::copy_from_slice(proof.as_bytes()),
        peer: Some(PeerIntroduction {
            cluster,
            node: me,
            directory: 0,
            epoch: 0,
            layout_hash: [0; 16],
            positions: Vec::new(),
            process: 0,
            expected: String::new(),
            address: String::new(),
            versions: Some(NodeVersions { supported: ClusterVersion::NEWEST, ..NodeVersions::UNSET }),
        }),
    };
    say_hello(stream, Limits::client(config.value_bytes_max as usize), Budget::new(OUTSIDER_BUDGET_BYTES), own).await
}

/// Monitors a connection until it has ended or no longer answers. Pings the peer on request and when the connection is idle, and starts the
/// trial of a slow peer after its pause. Returns `None` if the connection is no longer needed.
async fn watch(
    driver: &Rc<impl LinkOwner>,
    to: NodeIndex,
    connection: &PeerConnection,
) -> Option<(DisconnectReason, String)> {
    let (probe, gauge) = (driver.links(|links| links.probe(to)), driver.gauge(to));
    let interval = || topology::ping_interval(driver.ring_snapshot().nodes());
    let mut next_idle_check = Instant::now() + interval();
    // A peer that seems distant may only have been busy starting, so the first pings don't wait.
    let mut early_pings = 0..EARLY_PINGS;
    let mut ping_due = || {
        let is_early = early_pings.next().is_some() && driver.links(|links| links.distance_ms(to)) > 0;
        Instant::now() + if is_early { Duration::ZERO } else { interval() }
    };
    let mut next_ping = ping_due();
    loop {
        let mut rest = None;
        driver.change_peer(to, |now, links| rest = links.rest(now, to));
        tokio::select! {
            reason = connection.connection.0.closed() => return Some((DisconnectReason::Refused, reason.to_string())),
            () = sleep(rest.unwrap_or_default()), if rest.is_some() => continue,
            // A call that becomes overdue may open the breaker; then this loop has to know until when.
            () = probe.notified() => {}
            () = gauge.wait_for_ping_request() => {}
            () = sleep_until(next_ping) => {}
        }
        if Instant::now() >= next_idle_check {
            next_idle_check = Instant::now() + interval();
            let mut is_released = false;
            driver
                .change_peer(to, |now, links| is_released = links.release_if_idle(now, to, gauge.is_alive_in_gossip()));
            if is_released {
                return None;
            }
        }
        if !ping(driver, to, connection).await {
            return Some((DisconnectReason::Silent, "the peer did not respond to calls or pings".to_owned()));
        }
        next_ping = ping_due();
    }
}

/// Pings the peer, and returns whether anything arrived from it. If nothing does within the timeout, the breaker opens; the first message
/// closes it again.
async fn ping(driver: &Rc<impl LinkOwner>, to: NodeIndex, connection: &PeerConnection) -> bool {
    let (began, began_tick, sent) = (Instant::now(), driver.now(), wall_clock::tick());
    let ping_timeout = driver.links(|links| links.ping_timeout(to));
    let mut answer = pin!(connection.node.ping_request().send().promise);
    let mut answered = answer_within(ping_timeout, answer.as_mut()).await;
    let mut is_silent = false;
    if answered.is_none() {
        driver.change_peer(to, |_, links| is_silent = links.unanswered(to, began_tick));
    }
    if is_silent {
        tracing::debug!(peer = to.0, "silent");
        let limit = SILENCE_MAX.max(2 * connection.round_trip);
        answered = answer_within(limit.saturating_sub(ping_timeout), answer).await;
    }
    match answered {
        Some(Ok(pong)) => {
            driver.change_peer(to, |now, links| links.ponged(now, to, began.elapsed()));
            if let Ok(reply) = pong.get().and_then(|pong| pong.get_reply()) {
                let from = driver.ring_snapshot().layout().member(to).map(|member| member.id);
                let header = ReplyHeader::decode(reply.get_header());
                driver.note_reported_epoch(header.epoch, from);
                if let Some(from) = from {
                    driver.connector().membership.clock.sample(from, sent, reply.get_system_ms());
                    driver.connector().membership.clock.offer_agreed(from, sent, &header);
                }
            }
            true
        }
        // Either the connection has ended, which the caller notices; or another message arrived meanwhile.
        Some(Err(_)) => true,
        None => !driver.links(|links| links.breaker(to).is_quiet_since(began_tick)),
    }
}

impl From<capnp::Error> for ConnectError {
    fn from(error: capnp::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::RejectedByPeer(failure) => failure,
            error => Self::new(ErrorCode::Unavailable, error.explain().1),
        }
    }
}

impl ConnectError {
    /// The reason for the breaker, and its description.
    pub fn explain(self) -> (DisconnectReason, String) {
        match self {
            Self::Refused(why) => (DisconnectReason::Refused, why),
            Self::TimedOut => (DisconnectReason::Silent, "timed out".to_owned()),
            Self::Unresolved(why) => (DisconnectReason::Silent, why),
            Self::RejectedByPeer(failure) | Self::PeerRejected(failure) => {
                (DisconnectReason::Silent, failure.message.into_owned())
            }
        }
    }
}
