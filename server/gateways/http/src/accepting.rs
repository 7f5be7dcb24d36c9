//! Accepts HTTP connections and distributes them to the node's worker threads. A worker serves its connection, with TLS
//! if the node has it, until the connection closes or the node stops.

use std::{convert::Infallible, io, net::SocketAddr, rc::Rc, sync::Arc, time::Duration};

use axum::{Router, http::Request};
use hyper::{body::Incoming, rt::Executor, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::{
        conn::auto::Builder,
        graceful::{GracefulShutdown, Watcher},
    },
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    task::spawn_local,
    time::{sleep, timeout},
};

use super::{
    Gateway,
    memory::ConnectionMemory,
    router::{self, Connection},
    sessions::Origin,
    socket::LingeringSocket,
};
use server::WorkerHandle;
use wire::{Arrivals, Certificate, Socket, Tls};

/// How long a caller may take to begin TLS.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The idle timeout between requests. It exceeds the minute for which proxies keep idle connections, because a proxy
/// that does not close first may send a request on a closed connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long to pause after `accept` fails, most likely because no file descriptors are left.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(50);

/// Size of the read and write buffers of an HTTP/1.1 connection, which limits the request head. It exceeds the URL
/// length limit, so that an overlong URL gets a 414.
const BUFFER_BYTES: usize = 80 << 10;

/// The software name under which HTTP callers appear in the list of clients.
const SOFTWARE: &str = "HTTP";

/// Serves until the node stops, and then until the requests in flight have ended.
pub(super) async fn accept(gateway: Arc<Gateway>, listener: TcpListener, mut stopped: watch::Receiver<bool>) {
    let (router, graceful) = (router::router(Arc::clone(&gateway)), GracefulShutdown::new());
    let slots = Arc::new(Semaphore::new(gateway.node.config().admission.connections_max));
    loop {
        let accepted = tokio::select! {
            accepted = async { gateway.node.started().await; listener.accept().await } => accepted,
            _ = stopped.wait_for(|stopped| *stopped) => break,
        };
        match accepted {
            Ok((stream, address)) => {
                // Close excess connections at once, which is cheaper for both sides than sending a response.
                let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
                    drop(stream);
                    gateway
                        .node
                        .serve_on_worker(|worker: WorkerHandle| async move { worker.count_refused_connection() })
                        .await;
                    continue;
                };
                let (served, router, watcher) = (Arc::clone(&gateway), router.clone(), graceful.watcher());
                let serve = async move |worker: WorkerHandle| {
                    let _slot = slot;
                    if let Err(error) = serve(served, router, watcher, (stream, address), &worker).await {
                        tracing::debug!(%address, error, "an HTTP connection ended");
                    }
                };
                gateway.node.serve_on_worker(serve).await;
            }
            Err(error) => {
                tracing::warn!(%error, "an HTTP connection could not be accepted");
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
    }
    drop(listener);
    graceful.shutdown().await;
}

async fn serve(
    gateway: Arc<Gateway>,
    router: Router,
    watcher: Watcher,
    (stream, address): (TcpStream, SocketAddr),
    worker: &WorkerHandle,
) -> Result<(), String> {
    // From the runtime that has accepted it to that of the worker.
    let stream = stream.into_std().and_then(TcpStream::from_std).map_err(|error| error.to_string())?;
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    let mut arrivals = Arrivals::new(worker.stalls(), &stream);
    let begun =
        timeout(BEGIN_TIMEOUT, begin(&gateway, stream)).await.map_err(|_| "TLS handshake timed out".to_owned())?;
    let (socket, certificate) = begun.map_err(|error| error.to_string())?;
    let is_encrypted = matches!(socket, Socket::Encrypted(_));
    if is_encrypted {
        arrivals.note_handshake();
    }
    let lacks_tls = gateway.node.tls().is_some() && !is_encrypted && !gateway.node.config().tls.optional;
    let user = certificate.as_ref().map(|certificate| certificate.name.clone());
    let origin = Arc::new(Origin::new(address, user, lacks_tls));
    let caller = worker.caller(SOFTWARE, address, is_encrypted, certificate);
    let ((socket, state), memory) = (LingeringSocket::new(socket, arrivals), ConnectionMemory::new(&gateway.memory));
    let connection =
        Rc::new(Connection { gateway, router, origin, caller, memory, socket: state, worker: worker.clone() });
    let served = Rc::clone(&connection);
    let service = service_fn(move |mut request: Request<Incoming>| {
        if !request.method().is_safe() {
            request.extensions_mut().insert(served.socket.arrivals.borrow().of_request());
        }
        let served = Rc::clone(&served);
        async move {
            let response = router::serve(&served, request).await;
            served.socket.arrivals.borrow_mut().note_response();
            Ok::<_, Infallible>(response)
        }
    });
    let mut builder = Builder::new(LocalExecutor);
    // No `pipeline_flush`: it removes back pressure, and withholds a response while any input is buffered. With `half_close` a caller that
    // shuts down its sending side still gets a response, which for a write without a deadline is a refusal.
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        .half_close(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(connection.gateway.slots.streams_max)
        .keep_alive_interval(BEGIN_TIMEOUT);
    let serving = builder.serve_connection(TokioIo::new(socket), service).into_owned();
    tokio::select! {
        served = watcher.watch(serving) => served.map_err(|error| error.to_string()),
        () = connection.caller.ended() => Err("closed by an operator".to_owned()),
        () = connection.memory.stalled() => Err("the client is not reading its responses, and memory is low".to_owned()),
    }
}

/// Runs the streams of HTTP/2 on the worker that serves their connection.
#[derive(Clone, Copy, Debug)]
struct LocalExecutor;

impl<F: Future<Output: 'static> + 'static> Executor<F> for LocalExecutor {
    fn execute(&self, stream: F) {
        spawn_local(stream);
    }
}

/// Begins TLS if the node has it and the caller does.
async fn begin(gateway: &Gateway, stream: TcpStream) -> io::Result<(Socket, Option<Certificate>)> {
    match gateway.node.tls() {
        Some(tls) if Tls::is_asked_for(&stream).await? => tls.accept(stream).await,
        _ => Ok((Socket::Plain(stream), None)),
    }
}
