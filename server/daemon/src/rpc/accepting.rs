//! Accepts connections and serves each until it ends. A connection is a task of its own: whatever its caller sends, and whatever bug that
//! triggers, ends only this connection.

use std::{io, net::SocketAddr, rc::Rc, time::Duration};

use server::{access::Origin, peer::fit_records, worker::Driver};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::timeout,
};
use wire::{Certificate, CloseReason, Limits, Socket, Tls};

use super::hello::HelloService;
use crate::certificates;

const LOG: &str = "server::rpc::accepting";

/// Bytes waiting to be sent at which a connection's next call has to wait: enough for several sends, so that the socket never runs dry, and
/// little enough to be held for thousands of connections that do not read.
const PAUSE_BYTES: usize = 128 << 10;

/// How long a caller may take to begin TLS: as long as for `hello`.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to pause after an error of the system, most likely because no file descriptors are left; trying at once would only take time.
pub(crate) const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(50);

/// Starts the task that accepts a worker's connections, for ever. That of the first worker also monitors the node's certificate.
pub(crate) fn start(driver: Rc<Driver>, listener: TcpListener) -> JoinHandle<()> {
    tokio::task::spawn_local(async move {
        tokio::join!(monitor_certificate(&driver), accept(Rc::clone(&driver), listener));
    })
}

async fn monitor_certificate(driver: &Driver) {
    let node = &driver.node;
    if let Some(tls) = node.connector.tls.as_ref().filter(|_| driver.number == 0) {
        let has_peers = || node.membership.ring_snapshot().others().next().is_some();
        certificates::monitor(tls, || has_peers().then(|| node.config.own_address())).await;
    }
}

async fn accept(driver: Rc<Driver>, listener: TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                driver.counters.connections_accepted.one();
                match ConnectionSlot::take(&driver) {
                    Some(place) => drop(tokio::task::spawn_local(keep(place, stream, address))),
                    // Closed at once: cheaper for both sides than a refusal that has to be encoded and read.
                    None => driver.counters.connections_refused.one(),
                }
            }
            Err(error) => {
                tracing::warn!(target: LOG, %error, "a connection could not be accepted");
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
}

/// One of the connection slots, released when this is dropped.
struct ConnectionSlot(Rc<Driver>);

impl ConnectionSlot {
    fn take(driver: &Rc<Driver>) -> Option<Self> {
        driver.node.acquire_connection_slot().then(|| Self(Rc::clone(driver)))
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.0.node.release_connection_slot();
    }
}

async fn keep(place: ConnectionSlot, stream: TcpStream, address: SocketAddr) {
    let driver = &place.0;
    match serve(driver, stream, address).await {
        Ok(CloseReason::Closed | CloseReason::PeerClosed) => tracing::trace!(target: LOG, %address, "connection ended"),
        Ok(CloseReason::Panicked { detail }) => {
            driver.counters.panics.one();
            tracing::error!(target: LOG, %address, detail, "a connection was closed because of a bug; please report this with the log");
        }
        Ok(reason) => {
            driver.counters.connections_failed.one();
            tracing::debug!(target: LOG, %address, %reason, "connection ended");
        }
        Err(error) => {
            driver.counters.connections_failed.one();
            tracing::debug!(target: LOG, %address, %error, "connection ended");
        }
    }
}

/// Begins TLS if the caller does. One that does not is told in `hello` what it lacks.
pub(crate) async fn shake_hands(tls: Option<&Tls>, stream: TcpStream) -> io::Result<(Socket, Option<Certificate>)> {
    wire::tune(&stream)?;
    let handshake = async {
        match tls {
            Some(tls) if Tls::is_asked_for(&stream).await? => tls.accept(stream).await,
            Some(_) | None => Ok((Socket::Plain(stream), None)),
        }
    };
    timeout(HANDSHAKE_TIMEOUT, handshake).await?
}

async fn serve(driver: &Rc<Driver>, stream: TcpStream, address: SocketAddr) -> io::Result<CloseReason> {
    let node = &driver.node;
    let (stream, certificate) = shake_hands(node.connector.tls.as_deref(), stream).await?;
    let origin = Origin { address, is_encrypted: matches!(stream, Socket::Encrypted(_)), certificate };
    let limits = fit_records(Limits::server(node.config.value_bytes_max as usize), node.membership.record_bytes_max());
    let limits = Limits { outgoing_pause_bytes: PAUSE_BYTES, ..limits };
    let introduction = HelloService::new(Rc::clone(driver), origin);
    let client: schema::node_capnp::node::Client = wire::new_client_from_rc(Rc::clone(&introduction));
    let connection = server::rpc::serve(stream, limits, node.connector.budgets.unidentified.clone(), client.client);
    introduction.belongs_to(connection.clone());
    drop(introduction);
    Ok(connection.closed().await)
}
