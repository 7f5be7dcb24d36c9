//! A node's HTTP interface: the key-value API for programs in any language, metrics, health checks, and the web
//! console.
//!
//! The node's worker threads serve the connections, and pass reads, writes and batches directly to their coordinators,
//! with the caller's identity. Lists, watches, transactions, session tokens, operators' requests and failover to other
//! nodes go through an embedded cluster client. Requests that may take long run on separate threads.

mod accepting;
mod arrival;
mod batch;
mod call;
mod changes;
mod conditions;
mod console;
mod deadline;
mod execution;
mod groups;
mod health;
mod indexes;
mod keys;
mod lateness;
mod listing;
mod memory;
mod metrics;
mod operators;
mod parameters;
mod problem;
mod received;
mod resources;
mod router;
mod sessions;
mod slots;
mod socket;
mod streaming;
mod transactions;
mod types;

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use daemon::{NodeView, ServeError};
use tokio::{
    runtime::{Handle, Runtime},
    sync::watch,
    task::JoinHandle,
};

use self::{memory::Memory, sessions::Sessions};

/// The grace period for requests in flight after the node has stopped. Most have finished by then, because the node
/// drains first.
const SHUTDOWN: Duration = Duration::from_secs(5);

/// The state that all requests share.
struct Gateway {
    node: NodeView,
    sessions: Sessions,
    memory: Arc<Memory>,
    slots: slots::Slots,
    /// The number of writes that were refused as late.
    late_writes: AtomicU64,
    /// The runtime for long-running requests, which would otherwise delay a worker's other connections.
    runtime: Handle,
    /// Becomes true at shutdown, so that open watches (change streams) end instead of delaying it.
    stopped: watch::Receiver<bool>,
}

/// The running HTTP server. Dropping it shuts it down, once the requests in flight have finished.
pub struct HttpServer {
    runtime: Option<Runtime>,
    accepting: Option<JoinHandle<()>>,
    stop: watch::Sender<bool>,
    address: SocketAddr,
}

impl HttpServer {
    /// Starts it if the node's configuration has an address for it.
    pub fn start(node: NodeView) -> Result<Option<Self>, ServeError> {
        let Some(address) = node.config().http.listen else { return Ok(None) };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(node.config().worker_count())
            .thread_name("http")
            .enable_all()
            .build()
            .map_err(ServeError::System)?;
        let named = |error: io::Error| ServeError::Listen(io::Error::new(error.kind(), format!("{address}: {error}")));
        let listener = runtime.block_on(tokio::net::TcpListener::bind(address)).map_err(named)?;
        let address = listener.local_addr().map_err(named)?;
        let (stop, stopped) = watch::channel(false);
        let admission = &node.config().admission;
        let memory = Arc::new(Memory::new(admission.bytes_max, admission.bytes_per_connection_max));
        let gateway = Arc::new(Gateway {
            sessions: Sessions::new(&node),
            memory,
            late_writes: AtomicU64::new(0),
            slots: slots::Slots::new(admission.operations_max, admission.connections_max),
            node,
            runtime: runtime.handle().clone(),
            stopped: stopped.clone(),
        });
        let scheme = if gateway.node.tls().is_some() { "https" } else { "http" };
        tracing::info!(target: "cli::http", "serving {scheme}://{address}");
        let accepting = runtime.spawn(accepting::accept(gateway, listener, stopped));
        Ok(Some(Self { runtime: Some(runtime), accepting: Some(accepting), stop, address }))
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        let _ = self.stop.send(true);
        let (Some(runtime), Some(accepting)) = (self.runtime.take(), self.accepting.take()) else { return };
        let _ = runtime.block_on(async { tokio::time::timeout(SHUTDOWN, accepting).await });
        runtime.shutdown_background();
    }
}
