//! The accept loop. Each connection is a separate task, so bad input or a panic closes only that connection.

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

/// The outgoing backlog at which a connection applies backpressure: enough to keep the socket busy, and small enough
/// for thousands of stalled connections.
const PAUSE_BYTES: usize = 128 << 10;

/// The timeout of the TLS handshake; the same as for the `hello` call that follows.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The backoff after a failed accept, which usually means that file descriptors have run out.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Spawns a worker's accept loop. The first worker also monitors the node's certificate.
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
    driver.node.lifecycle.started().await;
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                driver.counters.connections_accepted.one();
                match ConnectionSlot::take(&driver) {
                    Some(slot) => drop(tokio::task::spawn_local(run_connection(slot, stream, address))),
                    // Close the connection at once, which is cheaper for both sides than sending an error.
                    None => driver.counters.connections_refused.one(),
                }
            }
            Err(error) => {
                tracing::warn!(target: LOG, %error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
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

async fn run_connection(slot: ConnectionSlot, stream: TcpStream, address: SocketAddr) {
    let driver = &slot.0;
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

/// Accepts TLS if the caller starts it. Plaintext callers are rejected later, in `hello`, with an explanation.
pub(crate) async fn handshake(tls: Option<&Tls>, stream: TcpStream) -> io::Result<(Socket, Option<Certificate>)> {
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
    let (stream, certificate) = handshake(node.connector.tls.as_deref(), stream).await?;
    let origin = Origin { address, is_encrypted: matches!(stream, Socket::Encrypted(_)), certificate };
    let limits = fit_records(Limits::server(node.config.value_bytes_max as usize), node.membership.record_bytes_max());
    let limits = Limits { outgoing_pause_bytes: PAUSE_BYTES, ..limits };
    let service = HelloService::new(Rc::clone(driver), origin);
    let client: schema::node_capnp::node::Client = wire::new_client_from_rc(Rc::clone(&service));
    let connection = server::rpc::serve(stream, limits, node.connector.budgets.unidentified.clone(), client.client);
    service.set_connection(connection.clone());
    drop(service);
    Ok(connection.closed().await)
}
