//! Runs one RPC connection on a connected socket until it closes with a [`CloseReason`]. The connection's owner
//! monitors and controls it through a [`ConnectionHandle`].

use std::any::Any;
use std::fmt;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Instant;

use capnp::capability::{Client, FromClientHook};
use capnp_rpc::rpc_twoparty_capnp::Side;
use capnp_rpc::{Disconnector, RpcSystem};
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::sleep;

use crate::budget::Budget;
use crate::close_reason::CloseReason;
use crate::connection_state::ConnectionState;
use crate::direct::{DirectAnswers, DirectCalls, DirectRoute, Method, import_id};
use crate::direct_method::DirectMethod;
use crate::direct_server::MethodId;
use crate::limits::Limits;
use crate::network::Network;
use crate::shared_socket::SharedSocket;
use crate::tls::Socket;
use crate::writer;

/// A handle to one connection, for its owner. Clones refer to the same connection; dropping them all does not close it.
#[derive(Clone)]
pub struct ConnectionHandle {
    link: Rc<ConnectionState>,
}

impl ConnectionHandle {
    /// To be called when the peer has authenticated: from then on frames may be as large as [`Limits::frame_bytes`],
    /// they are charged to `budget`, and the connection no longer ends after [`Limits::hello_timeout`].
    pub fn admit(&self, budget: Budget) {
        self.link.admit(budget);
    }

    /// Ends the connection. Answers that are already queued are still sent if the peer reads them within a second.
    /// Running calls are dropped, and own calls without an answer fail as disconnected.
    pub fn close(&self) {
        self.link.end(CloseReason::Closed);
    }

    /// Waits until the connection can no longer be used, and returns why.
    pub async fn closed(&self) -> CloseReason {
        self.link.closed().await
    }

    /// Why the connection ended, or `None` while it can be used.
    pub fn reason(&self) -> Option<CloseReason> {
        self.link.reason().cloned()
    }

    /// The number of the peer's calls that are running.
    pub fn calls_in_flight(&self) -> usize {
        self.link.running_calls()
    }

    /// The number of this side's calls without an answer.
    pub fn own_calls_in_flight(&self) -> usize {
        self.link.own_calls()
    }

    /// Bytes received since the start.
    pub fn bytes_received(&self) -> u64 {
        self.link.traffic.received_bytes.get()
    }

    /// Bytes that the operating system has accepted for sending since the start.
    pub fn bytes_sent(&self) -> u64 {
        self.link.traffic.sent_bytes.get()
    }

    /// Bytes that wait to be sent.
    pub fn bytes_queued(&self) -> usize {
        self.link.outgoing.borrow().queued_bytes()
    }

    /// Waits until no more than [`Limits::outgoing_pause_bytes`] wait to be sent, or the connection has ended. A handler
    /// that is about to build a large answer should wait for it, or many such answers at once exceed
    /// [`Limits::outgoing_bytes`] and end the connection although its peer reads.
    pub async fn wait_for_outgoing_space(&self) {
        self.link.wait_for_outgoing_space().await;
    }

    /// The id by which direct calls name `capability`. It must have come with the latest answer that had capabilities,
    /// and `read` must read it from that answer's results.
    pub fn import_id<C>(
        &self,
        capability: &Client,
        read: impl Fn(capnp::any_pointer::Reader<'_>) -> capnp::Result<C>,
    ) -> Option<u32> {
        import_id(self.link.grant.borrow().as_ref()?, capability, read)
    }

    /// A method of `capability` that this thread can call directly; see [`ConnectionHandle::import_id`] for `read`. Not for
    /// a connection from [`connect_direct`], whose question ids it would share.
    pub fn direct_method<C>(
        &self,
        capability: &Client,
        (interface, ordinal): MethodId,
        read: impl Fn(capnp::any_pointer::Reader<'_>) -> capnp::Result<C>,
    ) -> Option<DirectMethod> {
        let method = Method { import: self.import_id(capability, read)?, interface, ordinal };
        Some(DirectMethod::new(Rc::clone(&self.link), method, Client::new(capability.hook.add_ref())))
    }

    /// Serves these methods of objects from [`crate::new_client`] without the RPC layer, for any caller. Their results must
    /// have no capabilities.
    pub fn serve_directly(&self, methods: &'static [MethodId]) {
        self.link.routes.methods.set(methods);
    }

    /// When the last byte arrived from the peer, or when the connection began.
    pub fn last_received_at(&self) -> Instant {
        self.link.traffic.last_received.get().into_std()
    }
}

impl PartialEq for ConnectionHandle {
    fn eq(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.link, &other.link)
    }
}

impl fmt::Debug for ConnectionHandle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ConnectionHandle").field("reason", &self.link.reason()).finish_non_exhaustive()
    }
}

/// Serves `bootstrap`, the object that the peer gets first, on an accepted socket that was set up with [`crate::tune`]. The
/// work is done by a task spawned with [`spawn_local`], until the connection ends.
///
/// Until [`ConnectionHandle::admit`], frames are small ([`Limits::frame_bytes_before_hello`]), charged to `budget`, and
/// the time until then is limited ([`Limits::hello_timeout`]).
///
/// A panic in a handler ends this connection with [`CloseReason::Panicked`] and nothing else.
pub fn serve(stream: impl Into<Socket>, limits: Limits, budget: Budget, bootstrap: Client) -> ConnectionHandle {
    match stream.into() {
        Socket::Plain(stream) => {
            let (reader, writer) = stream.into_split();
            serve_over(reader, writer, limits, budget, bootstrap)
        }
        encrypted @ Socket::Encrypted(_) => {
            let (reader, writer) = tokio::io::split(encrypted);
            serve_over(reader, writer, limits, budget, bootstrap)
        }
    }
}

/// Like [`serve`], over any pair of byte streams.
pub fn serve_over<R, W>(reader: R, writer: W, limits: Limits, budget: Budget, bootstrap: Client) -> ConnectionHandle
where
    R: AsyncRead + Unpin + 'static,
    W: AsyncWrite + Unpin + 'static,
{
    let handle = ConnectionHandle { link: ConnectionState::new(limits, budget) };
    let network = Network::new(Side::Server, reader, Rc::clone(&handle.link));
    let rpc = RpcSystem::new(Box::new(network), Some(bootstrap));
    spawn_local(run(rpc, writer, Rc::clone(&handle.link)));
    handle
}

/// The bootstrap object of the peer, over a socket that this side opened and set up with [`crate::tune`]. The work is
/// done by a task spawned with [`spawn_local`], until [`ConnectionHandle::close`] or the other end.
///
/// Received messages, which are answers in the main, are charged to `budget`.
pub fn connect<C: FromClientHook>(stream: impl Into<Socket>, limits: Limits, budget: Budget) -> (C, ConnectionHandle) {
    match stream.into() {
        Socket::Plain(stream) => {
            let (reader, writer) = stream.into_split();
            connect_over(reader, writer, limits, budget)
        }
        encrypted @ Socket::Encrypted(_) => {
            let (reader, writer) = tokio::io::split(encrypted);
            connect_over(reader, writer, limits, budget)
        }
    }
}

/// Like [`connect`], for a connection that also carries [`DirectCalls`]. [`Limits::outgoing_stall`] does not apply: the
/// caller must close a connection whose calls time out.
pub fn connect_direct<C: FromClientHook, T>(
    stream: impl Into<Socket>,
    limits: Limits,
    budget: Budget,
) -> (C, ConnectionHandle, DirectCalls<T>, DirectAnswers) {
    let (socket, writer) = SharedSocket::new(stream.into(), limits.outgoing_bytes);
    let calls = DirectCalls::new(socket.clone(), limits.clone());
    let (client, handle) = connect_over(socket.clone(), writer, limits, budget);
    // The answers in the channel are charged to the budget, which bounds it.
    let (answers, receiver) = unbounded_channel();
    handle.link.direct.get_or_init(|| DirectRoute { socket: socket.clone(), answers });
    spawn_local(poll_fn(move |context| socket.poll_backlog(context)));
    (client, handle, calls, receiver)
}

/// Like [`connect`], over any pair of byte streams.
pub fn connect_over<C, R, W>(reader: R, writer: W, limits: Limits, budget: Budget) -> (C, ConnectionHandle)
where
    C: FromClientHook,
    R: AsyncRead + Unpin + 'static,
    W: AsyncWrite + Unpin + 'static,
{
    let handle = ConnectionHandle { link: ConnectionState::new(limits, budget) };
    let network = Network::new(Side::Client, reader, Rc::clone(&handle.link));
    let mut rpc = RpcSystem::new(Box::new(network), None);
    let client = rpc.bootstrap(Side::Server);
    spawn_local(run(rpc, writer, Rc::clone(&handle.link)));
    (client, handle)
}

/// Runs both halves until the connection has ended and everything possible was sent.
async fn run<W: AsyncWrite + Unpin + 'static>(rpc: RpcSystem<Side>, writer: W, link: Rc<ConnectionState>) {
    // The writer is a task of its own, because it should run when the RPC layer has nothing more to do.
    let _writer = AbortOnDrop(spawn_local(writer::run(writer, Rc::clone(&link))).abort_handle());
    let disconnector = rpc.get_disconnector();
    let mut rpc = Box::pin(rpc);
    // Declared last, so that it comes first if the runtime ends and drops this.
    let disconnect = DisconnectOnDrop(Some(disconnector));
    let outcome = tokio::select! {
        outcome = AssertUnwindSafe(&mut rpc).catch_unwind() => outcome,
        () = expect_hello(&link) => unreachable!("it waits for ever after the hello"),
    };
    match outcome {
        Ok(Ok(())) => {}
        Ok(Err(error)) => link.end(CloseReason::Protocol { detail: error.to_string() }),
        Err(panic) => link.end(CloseReason::Panicked { detail: panic_text(panic.as_ref()) }),
    }
    drop(disconnect);
    // The panic has interrupted the RPC layer, so dropping it may panic, too.
    if catch_unwind(AssertUnwindSafe(|| drop(rpc))).is_err() {
        link.end(CloseReason::Panicked { detail: "while dropping the connection".to_owned() });
    }
    link.end(CloseReason::PeerClosed);
    link.shut_down();
    link.writer_stopped().await;
}

/// Ends the connection if the peer is not admitted in time. Never returns.
async fn expect_hello(link: &ConnectionState) {
    if let Some(limit) = link.limits.hello_timeout {
        sleep(limit).await;
        if !link.is_admitted() {
            link.end(CloseReason::HelloTimeout { limit });
        }
    }
    pending().await
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "without a message".to_owned())
}

/// Stops the writer's task when the connection is dropped.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Ends the calls that run, on either side: they keep each other and what they use alive, and would do so for ever if the
/// connection were only dropped.
struct DisconnectOnDrop(Option<Disconnector<Side>>);

impl Drop for DisconnectOnDrop {
    fn drop(&mut self) {
        // After a panic the RPC layer may be interrupted anywhere.
        let _ = catch_unwind(AssertUnwindSafe(|| self.0.take().and_then(FutureExt::now_or_never)));
    }
}
