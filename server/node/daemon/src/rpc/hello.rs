//! Implements `Node`, the Cap'n Proto interface that every connection starts with. Its `hello` handshake authenticates
//! the caller, and returns the interfaces (capabilities) that the caller may use.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use capnp::Error;
use control::{ClusterState, reaper};
use dynamo::{
    departures::Departure,
    ident::NodeId,
    operation::{ErrorCode, Failure},
    upgrade::ClusterVersion,
};
use reports::release;
use schema::{
    convert::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, HelloReply, HelloRequest, NodeLimits, PeerIntroduction, Role},
    node_capnp::{PROTOCOL_VERSION, node},
};
use server::{
    access::{self, Origin},
    membership::{
        DirectoryState, PeerRejection, ProcessId, RingSnapshot,
        founding::{is_of_name, peer_proof},
    },
    peer::LinkOwner,
    process::clock::system_ms,
    rpc::{Arrival, kv, peer, rules},
    worker::{AdmissionLimit, ConnectionQuota, Driver, Intake, NodeParts},
};
use wire::{ConnectionHandle, Limits, new_client, new_gated_client};

use super::{
    admin::Admin,
    other_rings,
    regions::{Regions, RemoteNode},
    status,
};
use crate::{host::NodeHost, init::messages::Reply};

const PROTOCOL_OLDEST: u16 = 1;

/// The retry delay suggested to a client when all connection slots are taken. Connections last for seconds at least.
const FULL_RETRY_AFTER_MS: u32 = 1_000;

/// The role of the caller of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// `hello` has not been called yet.
    Unidentified,
    /// An application.
    Client,
    /// Another node. If it is not a member, it may want to join, or may have left the ring.
    Peer(NodeId),
    /// A node of another ring with the same cluster name and secret. Each call identifies its region.
    Region(RemoteNode),
}

/// The `Node` interface of one connection.
pub(crate) struct HelloService {
    driver: Rc<Driver>,
    origin: Origin,
    connection: RefCell<Option<ConnectionHandle>>,
    caller: Cell<Caller>,
    process: Cell<ProcessId>,
    is_bulk: Cell<bool>,
    /// Held during `hello`, so that two calls can't both be admitted.
    turn: tokio::sync::Mutex<()>,
}

impl HelloService {
    /// For a connection that has just been accepted; it counts as unidentified until `hello`.
    pub(crate) fn new(driver: Rc<Driver>, origin: Origin) -> Rc<Self> {
        driver.counters.strangers.one();
        Rc::new(Self {
            driver,
            origin,
            connection: RefCell::new(None),
            caller: Cell::new(Caller::Unidentified),
            process: Cell::default(),
            is_bulk: Cell::default(),
            turn: tokio::sync::Mutex::default(),
        })
    }

    /// Sets the connection, which is made after this interface.
    pub(crate) fn set_connection(&self, connection: ConnectionHandle) {
        *self.connection.borrow_mut() = Some(connection);
    }

    /// Identifies and admits the caller, or refuses it.
    fn admit_peer(&self, request: &HelloRequest) -> Result<(u16, Caller), Failure> {
        let node = &self.driver.node;
        let protocol = negotiate(request)?;
        if self.caller.get() != Caller::Unidentified {
            return Err(Failure::new(
                ErrorCode::InvalidRequest,
                "hello was already called on this connection; nothing was done",
            ));
        }
        self.check_encryption(request.role)?;
        let audit = |failure: &Failure| {
            if failure.code == ErrorCode::Unauthenticated {
                // Without the port, so that the log deduplicates a node's attempts.
                let from = self.origin.address.ip();
                tracing::warn!(target: "audit", %from, "audit: refused: {}", failure.message);
            }
        };
        let caller = match request.role {
            Role::Client if node.is_full_of_clients() => return Err(full()),
            Role::Client => Caller::Client,
            Role::Region => check_region(node, request).inspect_err(audit).map(Caller::Region)?,
            Role::Peer | Role::PeerBulk => {
                let peer = self.recognise(request).inspect_err(audit)?;
                let known = self.driver.ring_snapshot();
                if let Some(index) = known.index_of(peer) {
                    node.membership.note_peer_alive(&known, index);
                }
                Caller::Peer(peer)
            }
        };
        Ok((protocol, caller))
    }

    /// Rejects plaintext callers here, because a TLS error would not tell them why.
    fn check_encryption(&self, role: Role) -> Result<(), Failure> {
        let node = &self.driver.node;
        if node.connector.tls.is_none() || node.config.tls.optional {
            return Ok(());
        }
        let refused = |message: &'static str| Err(Failure::new(ErrorCode::Unauthenticated, message));
        if !self.origin.is_encrypted {
            return refused(
                "this node accepts only encrypted connections; connect with TLS, using quorates://HOST:PORT and the \
                 cluster's CA certificate",
            );
        }
        if role != Role::Client && self.origin.certificate.is_none() {
            return refused(
                "a node must present a certificate; set tls.certificate and tls.key on the connecting node",
            );
        }
        Ok(())
    }

    fn recognise(&self, request: &HelloRequest) -> Result<NodeId, Failure> {
        let node = &self.driver.node;
        let peer = authenticate(node, request)?;
        let known = Arc::clone(&self.driver.ring_snapshot());
        check_peer(node, &known, peer)?;
        if node.membership.departure_of(peer.node) == Some(Departure::Rejected) {
            return Err(locked_out(known.name_of(peer.node)));
        }
        self.driver.note_reported_epoch(peer.epoch, Some(peer.node));
        let versions = release::peer_versions(&request.client, peer.versions);
        let own = node.membership.own_versions();
        let name =
            known.index_of(peer.node).map_or_else(|| peer.node.to_string(), |_| known.name_of(peer.node).to_owned());
        node.membership.check_supported(peer.node, &name, versions.supported).map_err(|failure| {
            // A node without a directory takes only this code as final.
            let is_joining = peer.directory == 0 && failure.code == ErrorCode::Corrupt;
            if is_joining { Failure::new(ErrorCode::Unsupported, too_old_to_join(node)) } else { failure }
        })?;
        let process = ProcessId(peer.process);
        if known.index_of(peer.node).is_some() {
            node.membership
                .meet(peer.node, &DirectoryState { directory: peer.directory, process, positions: &peer.positions })?;
        }
        node.membership.note_program(peer.node, &request.client, versions, peer.epoch)?;
        if versions.supported.min(own.prepared) < ClusterVersion::NEWEST {
            self.close_when(Arc::clone(&node.membership).outgrown(peer.node, versions.supported, own));
        }
        self.process.set(process);
        self.is_bulk.set(request.role == Role::PeerBulk);
        Ok(peer.node)
    }

    fn authenticate_client(&self, request: &HelloRequest) -> Result<Option<Rc<access::Caller>>, Failure> {
        if self.connection.borrow().is_none() {
            return Ok(None);
        }
        let access = &self.driver.node.access;
        let caller = access::Caller::recognise(access, &self.origin, &request.credentials, &request.client)?;
        self.close_when(caller.ended());
        Ok(Some(caller))
    }

    fn close_when(&self, ended: impl Future<Output = ()> + 'static) {
        let Some(connection) = self.connection.borrow().clone() else { return };
        tokio::task::spawn_local(async move {
            tokio::select! {
                () = ended => connection.close(),
                _ = connection.closed() => {}
            }
        });
    }

    /// Closes the connection if a newer process of the same node has connected. The older one is usually dead;
    /// otherwise it reconnects, is rejected, and learns of the duplicate.
    fn check_latest(&self, peer: NodeId) {
        let is_latest = self.driver.node.membership.known_peers.is_latest(peer, self.process.get());
        if let (false, Some(connection)) = (is_latest, self.connection.borrow().as_ref()) {
            connection.close();
        }
    }

    /// Grants the capabilities of the caller's role.
    fn admit(
        &self,
        caller: Caller,
        client: Option<Rc<access::Caller>>,
        wire: schema::node_capnp::hello_reply::Builder<'_>,
    ) {
        let (driver, mut wire) = (&self.driver, wire);
        let node = &driver.node;
        driver.counters.strangers.subtract(1);
        self.caller.set(caller);
        let admission = &node.config.admission;
        let (budget, share) = match caller {
            Caller::Unidentified | Caller::Client => {
                driver.counters.clients.one();
                let most = (admission.operations_per_connection_max, admission.bytes_per_connection_max);
                (&node.connector.budgets.clients, self.share(&node.client_limit, most))
            }
            Caller::Peer(_) | Caller::Region(_) => {
                driver.counters.peers.one();
                (&node.connector.budgets.peers, self.share(&node.peer_limit, (usize::MAX, usize::MAX)))
            }
        };
        let Some(connection) = self.connection.borrow().clone() else { return };
        connection.admit(budget.clone());
        let regions = |remote| new_client(Regions { driver: Rc::clone(driver), share: Rc::clone(&share), remote });
        match caller {
            Caller::Region(remote) => {
                node.regions.connections.fetch_add(1, Ordering::Relaxed);
                return wire.set_regions(regions(Some(remote)));
            }
            Caller::Peer(_) => wire.set_regions(regions(None)),
            Caller::Unidentified | Caller::Client => {}
        }
        let admin = Admin::new(Rc::clone(driver), connection.clone(), client.clone());
        let intake = Intake {
            driver: Rc::clone(driver),
            quota: Rc::clone(&share),
            caller: client.clone(),
            is_for_clients: true,
        };
        wire.set_admin(match &client {
            Some(client) => new_gated_client(admin, rules::gate(driver, client, rules::ADMIN)),
            None => new_client(admin),
        });
        wire.set_kv(kv::capability(intake, connection, status::encode));
        if let Caller::Peer(id) = caller {
            let (process, is_bulk) = (self.process.get(), self.is_bulk.get());
            wire.set_peer(peer::capability(Rc::clone(driver), share, id, process, is_bulk, |node, request| {
                Box::pin(async move { reaper::answer(&NodeHost::new(node), request).await })
            }));
        }
    }

    fn share(&self, admission: &Arc<AdmissionLimit>, (operations, bytes): (usize, usize)) -> Rc<ConnectionQuota> {
        ConnectionQuota::new(Arc::clone(admission), Arc::clone(&self.driver.counters), operations, bytes)
    }
}

impl Drop for HelloService {
    fn drop(&mut self) {
        let counters = &self.driver.counters;
        match self.caller.get() {
            Caller::Unidentified => counters.strangers.subtract(1),
            Caller::Client => counters.clients.subtract(1),
            Caller::Region(_) => {
                counters.peers.subtract(1);
                self.driver.node.regions.connections.fetch_sub(1, Ordering::Relaxed);
            }
            Caller::Peer(peer) => {
                counters.peers.subtract(1);
                // The peer, the network or this node was down. An immediate ping finds out which, and tells the peer
                // that this node is back.
                let index = self.driver.ring_snapshot().index_of(peer);
                if let Some(index) = index {
                    self.driver.ping_peer(index);
                }
            }
        }
    }
}

impl node::Server for HelloService {
    async fn hello(self: Rc<Self>, params: node::HelloParams, mut wire: node::HelloResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        let node = &self.driver.node;
        let request = HelloRequest::decode(params.get()?.get_request()?);
        if request.as_ref().is_ok_and(|request| request.role == Role::Client) {
            // Founders that start together need only a moment. Half a timeout leaves the client time to receive the
            // refusal.
            node.access.wait_while_pending(Duration::from_millis((node.config.deadlines.default_ms / 2).into())).await;
            // The client derives the limits of its writes from the time in the reply.
            node.membership.clock.settled().await;
        }
        let _turn = self.turn.lock().await;
        let mut admitted = request.and_then(|request| {
            let admitted = arrival.lifecycle().check_serving().and_then(|()| self.admit_peer(&request)).and_then(
                |(protocol, caller)| {
                    let client = (caller == Caller::Client).then(|| self.authenticate_client(&request)).transpose()?;
                    Ok((protocol, caller, client.flatten()))
                },
            );
            if let Err(failure) = &admitted {
                let (role, client) = (request.role, &request.client);
                tracing::warn!(target: "server::rpc::hello", ?role, client, code = ?failure.code, "hello refused: {}", failure.message);
            }
            admitted
        });
        if let Ok((_, Caller::Peer(peer), _)) = admitted {
            admitted = node.membership.remember(peer).await.and(admitted);
        }
        let header = arrival.reply_header(&node.client_limit);
        let mut reply = wire.get().init_reply();
        match admitted {
            Ok((protocol, caller, client)) => {
                introduction(node, header, protocol).encode(reply.reborrow());
                reply.set_system_ms(system_ms());
                self.admit(caller, client, reply);
            }
            Err(failure) => {
                self.driver.counters.hellos_refused.one();
                HelloReply::encode_refusal(&header, &failure, reply);
            }
        }
        Ok(())
    }

    async fn init(self: Rc<Self>, _: node::InitParams, mut wire: node::InitResults) -> Result<(), Error> {
        let is_ready = !self.driver.node.access.is_pending();
        Reply::encode(Ok(Reply::InRing { is_ready }), wire.get().init_reply());
        Ok(())
    }

    async fn ping(self: Rc<Self>, _: node::PingParams, mut wire: node::PingResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.driver);
        if let Caller::Peer(peer) = self.caller.get() {
            let known = Arc::clone(&self.driver.ring_snapshot());
            // The remembered processes of a node that was removed from the ring are out of date.
            if let Some(index) = known.index_of(peer) {
                self.driver.node.membership.note_peer_alive(&known, index);
                self.check_latest(peer);
            }
        }
        let mut reply = wire.get().init_reply();
        reply.set_system_ms(system_ms());
        arrival.reply_header(&self.driver.node.client_limit).encode(reply.init_header());
        Ok(())
    }
}

/// What this node reports about itself.
fn introduction(node: &NodeParts, header: schema::convert::ReplyHeader, protocol: u16) -> HelloReply {
    HelloReply {
        header,
        protocol,
        server: release::software(),
        cluster: node.membership.layout().cluster,
        node: node.membership.id,
        name: node.config.name.clone(),
        directory: node.membership.directory,
        positions: node.membership.positions_at_start.clone(),
        process: node.membership.known_peers.me().0,
        versions: Some(node.membership.own_versions()),
        limits: NodeLimits {
            key_bytes_max: dynamo::ident::KEY_BYTES_MAX as u32,
            value_bytes_max: node.config.value_bytes_max,
            batch_operations_max: BATCH_OPERATIONS_MAX as u32,
            batch_bytes_max: BATCH_BYTES_MAX as u32,
            calls_in_flight_max: Limits::server(node.config.value_bytes_max as usize).calls_in_flight as u32,
        },
    }
}

fn too_old_to_join(node: &NodeParts) -> String {
    let version = node.membership.own_versions().cluster;
    format!(
        "this release is too old for the cluster, which has version {version}; join with release {}",
        release::NUMBER
    )
}

fn full() -> Failure {
    Failure {
        retry_after_ms: FULL_RETRY_AFTER_MS,
        ..Failure::new(
            ErrorCode::Overloaded,
            "this node has reached admission.connections_max for client connections; use another node",
        )
    }
}

/// The highest protocol version that both support.
fn negotiate(request: &HelloRequest) -> Result<u16, Failure> {
    let (lowest, highest) = (request.protocol_min.max(PROTOCOL_OLDEST), request.protocol_max.min(PROTOCOL_VERSION));
    if lowest <= highest {
        return Ok(highest);
    }
    Err(Failure::new(
        ErrorCode::Unsupported,
        format!(
            "this node supports protocol versions {PROTOCOL_OLDEST} to {PROTOCOL_VERSION}, and the caller supports \
             {} to {}; upgrade the older of the two",
            request.protocol_min, request.protocol_max
        ),
    ))
}

fn wrong<T>(message: &'static str) -> Result<T, Failure> {
    Err(Failure::new(ErrorCode::WrongCluster, message))
}

/// Verifies a peer's cluster name and its proof of the secret.
fn authenticate<'r>(node: &NodeParts, request: &'r HelloRequest) -> Result<&'r PeerIntroduction, Failure> {
    let missing = || Failure::new(ErrorCode::InvalidRequest, "peer: this field is required when a node connects");
    let (peer, credentials) = (request.peer.as_ref().ok_or_else(missing)?, &*request.credentials);
    if !is_of_name(peer.cluster, &node.config.cluster.name) {
        return wrong("this node belongs to a cluster with a different name; compare cluster.name on both nodes");
    }
    // Compared in constant time, so that a proof can't be guessed byte by byte.
    let secrets = node.membership.secrets.known();
    let is_proven = <[u8; 32]>::try_from(credentials).is_ok_and(|shown| {
        let shown = blake3::Hash::from_bytes(shown);
        secrets.all().any(|secret| shown == peer_proof(secret, peer.cluster, peer.node, peer.directory))
    });
    if !is_proven {
        let message = "the proof of membership is invalid; compare cluster.secret on both nodes";
        return Err(Failure::new(ErrorCode::Unauthenticated, message));
    }
    Ok(peer)
}

/// Each region must be able to read the records of the other.
fn check_region(node: &NodeParts, request: &HelloRequest) -> Result<RemoteNode, Failure> {
    let peer = authenticate(node, request)?;
    let theirs = release::peer_versions(&request.client, peer.versions);
    let own = node.membership.own_versions();
    if !own.cluster.admits(theirs.supported) || !theirs.cluster.admits(own.supported) {
        let message = "one of the two regions does not support the cluster version of the other; upgrade it";
        return Err(Failure::new(ErrorCode::Unsupported, message));
    }
    // A large region must not crowd out this ring's clients and peers.
    if node.regions.connections.load(Ordering::Relaxed) >= node.config.admission.connections_max.div_ceil(4) {
        let message = "other regions use a quarter of this node's admission.connections_max; add endpoints";
        return Err(Failure::new(ErrorCode::Overloaded, message));
    }
    if node.is_full_of_clients() {
        return Err(full());
    }
    node.membership.check_not_restoring()?;
    Ok(RemoteNode { ring: peer.cluster, versions: theirs })
}

/// Checks that a peer belongs to this node's ring.
fn check_peer(node: &NodeParts, known: &RingSnapshot, peer: &PeerIntroduction) -> Result<(), Failure> {
    if peer.node == node.membership.id {
        return wrong(
            "the calling node has the identity of this node; give every node its own name and data directory",
        );
    }
    // The peer has lost its data and founded a ring again from its member list.
    let former = node.membership.known_peers.former_directory(peer.node, peer.directory);
    if let Some(former) = former.filter(|_| known.index_of(peer.node).is_some()) {
        return Err(node.membership.rejected(peer.node, &PeerRejection::OtherDirectory { known: former }));
    }
    other_rings::check(node, known, peer)?;
    // A new node stores nothing before it has a layout that lists it, so this one was removed and added again.
    let was_out = || known.ring.layouts().any(|it| it.epoch >= peer.epoch && it.index_of(peer.node).is_none());
    if peer.positions.iter().any(|position| *position > 0) && known.index_of(peer.node).is_some() && was_out() {
        return Err(node.membership.rejected(peer.node, &PeerRejection::REMOVED));
    }
    Ok(())
}

/// The error for a replaced node that is locked out. The node stops when it receives it.
fn locked_out(name: &str) -> Failure {
    Failure::new(
        ErrorCode::Corrupt,
        format!(
            "node {name} is rejected: it was replaced and locked out, because it may hold deleted values whose \
             tombstones have been reaped. Keep its directory if it may have writes that no other node has. To rejoin, \
             start it on an empty directory: quorate serve --join HOST:PORT"
        ),
    )
}
