//! Outgoing connections to other nodes: address lookup and handshakes, each worker's queues and calls, timeouts and
//! circuit breakers, and the infrequent requests about the ring.
//!
//! This is only the transport. The coordinator and the maintenance scheduler in `dynamo`, and [`crate::membership`],
//! decide what to send and interpret the replies.

mod budgets;
mod calls;
pub mod connecting;
mod link_owner;
mod links;
mod outbox;
mod peer_connections;
mod relay;
mod timeouts;

use std::{
    io::{self, ErrorKind},
    sync::Arc,
    time::Duration,
};

use wire::{Socket, Tls};

use crate::{
    config::Config,
    membership::Membership,
    process::{lifecycle::Lifecycle, traces::Traces},
};

pub use self::{budgets::fit_records, link_owner::LinkOwner, relay::Caller};
pub(crate) use self::{
    budgets::{Budgets, PEER_BYTES_MAX},
    links::{Capabilities, Links, OutgoingCall},
    outbox::Urgency,
    peer_connections::PeerConnections,
    relay::{Mailbox, Notice},
};

/// Everything that is needed to connect to other nodes on behalf of this one.
pub struct Connector {
    pub config: Arc<Config>,
    pub membership: Arc<Membership>,
    /// Stops this node if a peer rejects it for a permanent reason.
    lifecycle: Arc<Lifecycle>,
    /// The TLS configuration, if TLS is enabled.
    pub tls: Option<Arc<Tls>>,
    /// Memory for received messages, by the role of the sender.
    pub budgets: Budgets,
    pub traces: Traces,
    /// Each worker's mailbox, for operations that workers relay through each other.
    pub(crate) mailboxes: Arc<[Mailbox]>,
}

impl Connector {
    pub fn new(
        config: Arc<Config>,
        tls: Option<Arc<Tls>>,
        membership: Arc<Membership>,
        lifecycle: Arc<Lifecycle>,
    ) -> Self {
        let (budgets, traces) = (Budgets::new(&config), Traces::new(&config));
        let mailboxes = (0..config.worker_count()).map(|_| Mailbox::default()).collect();
        Self { config, membership, lifecycle, tls, budgets, traces, mailboxes }
    }

    pub async fn dial(&self, address: &str, tcp_timeout: Duration) -> io::Result<Socket> {
        dial(address, self.tls.as_deref(), self.config.tls.optional, tcp_timeout).await
    }
}

/// Connects to another node, with TLS if this one has it. If that is optional, a node without TLS is reached as well.
pub async fn dial(address: &str, tls: Option<&Tls>, is_optional: bool, tcp_timeout: Duration) -> io::Result<Socket> {
    match wire::open_within(address, tls, tcp_timeout).await {
        // What a node without TLS does: it ends the connection.
        Err(error) if is_optional && matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
            wire::open(address, None).await
        }
        opened => opened,
    }
}
