//! The minimal server of a node that has no data and has found no ring to join yet. It rejects clients and peers, and
//! answers the requests of `quorate init` ([`crate::init`]).

use std::{
    cell::{Cell, RefCell},
    io,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    ident::NodeId,
    layout::Layout,
    operation::{ErrorCode, Failure},
};
use reports::autopilot::AutopilotAction;
use schema::{
    convert::{HelloReply, HelloRequest, ReplyHeader, decode_json_request},
    node_capnp::node,
};
use serde::{Deserialize, Serialize};
use server::{
    config::{ClusterMember, Config},
    membership::founding::{layout_of_founders, peer_proof},
};
use store::Store;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::JoinSet,
    time::sleep,
};
use wire::{Budget, Limits, Socket, Tls};

use super::ServeError;
use crate::{
    identity::naming::is_called,
    init::{
        MESSAGE_BYTES_MAX,
        messages::{Candidate, ClusterOptions, Founder, Reply, Request, malformed},
    },
    rpc::accepting::{ACCEPT_BACKOFF, handshake},
};

/// How long evidence of an existing ring keeps this node from creating a new one. Members reconnect more often than
/// that.
const RING_SIGN_LIFETIME: Duration = Duration::from_secs(10);

/// Maximum number of open connections. Each closes within seconds, because no `hello` handshake succeeds.
const CONNECTIONS_MAX: usize = 256;

/// The id reservation that an initial member (founder) persists until its store is set up, so that a crash does not
/// change its id.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Reservation {
    pub(super) id: u128,
    pub(super) autopilot: Option<AutopilotAction>,
}

pub(super) struct WaitingNode {
    config: Config,
    tls: Option<Arc<Tls>>,
    id: NodeId,
    /// The first layout, once this node has been asked to create the ring.
    founded: RefCell<Option<Layout>>,
    /// The last sign that a ring exists: when, and from which address.
    ring_sign: RefCell<Option<(Instant, String)>>,
    /// Notified when the id is reserved: layouts that were requested before must be ignored.
    pub(super) reserved: Notify,
    /// Notified when the first round of asking for a layout has failed.
    pub(super) found_no_ring: Notify,
}

/// The `Node` interface of one connection.
struct Service {
    node: Rc<WaitingNode>,
    is_encrypted: bool,
    has_founded: Cell<bool>,
}

impl Reservation {
    pub(super) fn read(config: &Config) -> Result<Option<Self>, ServeError> {
        let parsed = Store::reservation(&config.data)?.map(|text| serde_json::from_str(&text)).transpose();
        parsed
            .map_err(|error| ServeError::Layout { path: config.data.clone(), detail: format!("RESERVATION: {error}") })
    }
}

impl WaitingNode {
    pub(super) fn new(config: &Config, tls: Option<Arc<Tls>>, id: NodeId) -> Rc<Self> {
        Rc::new(Self {
            config: config.clone(),
            tls,
            id,
            founded: RefCell::default(),
            ring_sign: RefCell::default(),
            reserved: Notify::new(),
            found_no_ring: Notify::new(),
        })
    }

    pub(super) fn note_ring_at(&self, address: &str) {
        self.ring_sign.replace(Some((Instant::now(), address.to_owned())));
    }

    /// Listens until this node has been asked to found a ring, and the caller has disconnected.
    pub(super) async fn serve(self: &Rc<Self>) -> io::Result<Layout> {
        self.found_no_ring.notified().await;
        let listener = TcpListener::bind(self.config.listen).await?;
        let (mut connections, budget) = (JoinSet::new(), Budget::new(MESSAGE_BYTES_MAX));
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => drop(connections.spawn_local(Rc::clone(self).serve_connection(stream, budget.clone()))),
                    Err(_) => sleep(ACCEPT_BACKOFF).await,
                },
                Some(ended) = connections.join_next() => if let Ok(Some(layout)) = ended { return Ok(layout) },
            }
        }
    }

    async fn serve_connection(self: Rc<Self>, stream: TcpStream, budget: Budget) -> Option<Layout> {
        let (stream, _) = handshake(self.tls.as_deref(), stream).await.ok()?;
        let is_encrypted = matches!(stream, Socket::Encrypted(_));
        let service = Rc::new(Service { node: Rc::clone(&self), is_encrypted, has_founded: Cell::new(false) });
        let client: node::Client = wire::new_client_from_rc(Rc::clone(&service));
        let limits = Limits { frame_bytes_before_hello: MESSAGE_BYTES_MAX, ..Limits::server(MESSAGE_BYTES_MAX) };
        wire::serve(stream, limits, budget, client.client).closed().await;
        self.founded.borrow().clone().filter(|_| service.has_founded.get())
    }

    fn check_no_ring(&self) -> Result<(), Failure> {
        let message = match &*self.ring_sign.borrow() {
            // Not durable yet, so a concurrent caller must not report success.
            _ if self.founded.borrow().is_some() => "it is founding a ring".to_owned(),
            Some((at, address)) if at.elapsed() < RING_SIGN_LIFETIME => {
                format!("it has heard from a ring at {address}")
            }
            Some(_) | None => return Ok(()),
        };
        Err(Failure::new(ErrorCode::Unavailable, message))
    }

    /// Blocks, so that no other request comes between the checks and the write.
    fn reserve(&self, reservation: &Reservation) -> Result<(), Failure> {
        if reservation.id != self.id.0 {
            return Err(Failure::new(ErrorCode::Unavailable, "it has restarted"));
        }
        let text = serde_json::to_string(reservation).map_err(malformed)?;
        Store::reserve(&self.config.data, &text, self.config.any_filesystem)
            .map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))?;
        self.reserved.notify_one();
        Ok(())
    }

    fn found(&self, founders: Vec<Founder>, reservation: &Reservation) -> Result<(), Failure> {
        let invalid = |why: String| Failure::new(ErrorCode::InvalidRequest, why);
        if let Some(action) = &reservation.autopilot {
            action.check()?;
        }
        let layout = layout_of_founders(
            &self.config,
            founders.into_iter().map(Into::into).collect(),
            self.config.cluster.founding_version(),
        );
        let layout = layout.map_err(|error| invalid(error.to_string()))?;
        self.reserve(reservation)?;
        self.founded.replace(Some(layout));
        tracing::info!(target: "audit", "audit: init");
        Ok(())
    }

    fn candidate(&self) -> Candidate {
        let (ClusterMember { name, zone, weight, .. }, cluster) = (self.config.newcomer(), &self.config.cluster);
        Candidate {
            founder: Founder { id: self.id.0, name, address: self.config.own_address(), zone, weight },
            through: self.config.join.through.clone(),
            needs_users: self.config.needs_users(),
            cluster: ClusterOptions {
                name: cluster.name.clone(),
                replicas: cluster.replicas,
                version: cluster.founding_version().0,
            },
        }
    }
}

impl Service {
    fn answer(&self, json: &[u8]) -> Result<Reply, Failure> {
        let node = &self.node;
        if node.tls.is_some() && !node.config.tls.optional && !self.is_encrypted {
            let message = "this node accepts only encrypted connections; pass --tls-ca";
            return Err(Failure::new(ErrorCode::Unauthenticated, message));
        }
        let request = Request::verify(json, &node.config.cluster.secret)?;
        node.check_no_ring()?;
        match request {
            Request::Probe => {}
            Request::Reserve { id } => node.reserve(&Reservation { id, autopilot: None })?,
            Request::Found { id, founders, autopilot } => {
                node.found(founders, &Reservation { id, autopilot })?;
                self.has_founded.set(true);
            }
        }
        Ok(Reply::Waiting(node.candidate()))
    }
}

impl node::Server for Service {
    async fn hello(self: Rc<Self>, params: node::HelloParams, mut wire: node::HelloResults) -> capnp::Result<()> {
        let config = &self.node.config;
        // A member that looks for this node shows that its ring lives on, even if every node in `--join` lost its disk.
        if let Ok(HelloRequest { peer: Some(peer), credentials, .. }) =
            HelloRequest::decode(params.get()?.get_request()?)
            && is_called(config, &peer.expected)
            && peer_proof(&config.cluster.secret, peer.cluster, peer.node, peer.directory) == *credentials
        {
            self.node.note_ring_at(&peer.address);
        }
        let message = "this node has no data and is waiting for its ring, or for `quorate init`";
        let failure = Failure::new(ErrorCode::Unavailable, message);
        HelloReply::encode_refusal(&ReplyHeader::default(), &failure, wire.get().init_reply());
        Ok(())
    }

    async fn init(self: Rc<Self>, params: node::InitParams, mut wire: node::InitResults) -> capnp::Result<()> {
        let json = decode_json_request(params.get()?.get_request()?);
        Reply::encode(json.and_then(|json| self.answer(&json)), wire.get().init_reply());
        Ok(())
    }
}
