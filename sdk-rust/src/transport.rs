//! Opens a connection to one node, completes the handshake, and holds the RPC interfaces that the node offers.

use std::{
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

use dynamo::{ident::NodeId, upgrade::ClusterVersion};
use futures_util::{StreamExt, stream::FuturesUnordered};
use schema::{
    admin_capnp::admin,
    convert::{HelloReply, HelloRequest, Role},
    kv_capnp::kv,
    node_capnp::{PROTOCOL_VERSION, node},
};
use tokio::time::{sleep, timeout};
use wire::{Budget, ConnectionHandle, DirectAnswers, DirectCalls, Limits, Method, Resolver};

use crate::{Error, cluster_clock::ClusterClock, credentials::Credentials};

/// The highest value size limit that a node can be configured with. Replies with such a value must be accepted before
/// the node has announced its limit.
pub(crate) const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The maximum frame size. A reply can hold siblings from the owners in all regions, up to the 512 MiB that nodes can
/// send as one record.
const FRAME_BYTES_MAX: usize = 512 << 20;

/// The part of a connection that any thread can use: it carries batches of operations.
pub(crate) struct Channel {
    pub(crate) execute: Method,
    /// The RPCs in flight, each tagged with its call number, its number of operations, and when it was sent.
    pub(crate) calls: DirectCalls<(u64, usize, Instant)>,
}

/// A new connection, its channel, and the channel's answers that the I/O thread reads.
pub(crate) type Opened = (Connection, Channel, DirectAnswers);

/// A connection with a completed handshake. Dropping it closes it.
pub(crate) struct Connection {
    pub(crate) node: node::Client,
    pub(crate) kv: kv::Client,
    pub(crate) admin: admin::Client,
    pub(crate) hello: HelloReply,
    handle: CloseOnDrop,
}

/// Closes the connection when it is dropped.
struct CloseOnDrop(ConnectionHandle);

/// The identity and timeouts of the connecting client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'c> {
    pub(crate) name: &'c str,
    pub(crate) credentials: &'c Credentials,
    pub(crate) clock: &'c ClusterClock,
    pub(crate) resolver: &'c Resolver,
    pub(crate) connect_timeout: Duration,
    /// The number of earlier attempts that timed out. Each doubles the handshake timeout, so that a busy node can
    /// finish.
    pub(crate) timeouts: u32,
}

/// The identity that the responding node must have; `None` for a client that has no layout yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) cluster: u128,
    pub(crate) node: NodeId,
}

/// How long an address is tried alone before the next address of the same node is tried, too: a few round trips.
const HEAD_START: Duration = Duration::from_millis(100);

/// With the default timeout, a handshake then gets about as long as a node allows.
const DOUBLINGS_MAX: u32 = 3;

/// Opens a connection to one of `addresses` and completes the handshake. They are tried in order, and soon in parallel.
/// `budget` limits the bytes of replies that are being read.
pub(crate) async fn connect(
    caller: Caller<'_>,
    addresses: &[String],
    expected: Option<Expected>,
    budget: &Budget,
) -> Result<Opened, Error> {
    let connect_timeout = caller.connect_timeout.saturating_mul(1 << caller.timeouts.min(DOUBLINGS_MAX));
    let attempts = (0..).zip(addresses).map(|(place, address)| async move {
        sleep(HEAD_START * place).await;
        // A slow lookup continues, and the next attempt uses its answer.
        let resolved = caller.resolver.resolve(address, caller.connect_timeout).await;
        let resolved = resolved.map_err(|error| unresolved(address, &error))?;
        let silent = |_| no_answer(address, caller.connect_timeout);
        let opened = timeout(connect_timeout, open(caller, address, &resolved, budget)).await.map_err(silent)??;
        // This address may now belong to another node, while the expected node is at one of the others.
        check(&opened.0.hello, expected, address).map(|()| opened)
    });
    let (mut attempts, mut problems) = (attempts.collect::<FuturesUnordered<_>>(), Vec::new());
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(opened) => return Ok(opened),
            Err(error) => problems.push(error),
        }
    }
    match &*problems {
        [] => Err(Error::connection("the node has no address")),
        [_] => Err(problems.remove(0)),
        several => Err(Error::connection(several.iter().map(Error::message).collect::<Vec<_>>().join("; "))),
    }
}

async fn open(caller: Caller<'_>, address: &str, resolved: &[SocketAddr], budget: &Budget) -> Result<Opened, Error> {
    let refused = |error: io::Error| match error.kind() {
        io::ErrorKind::TimedOut => no_answer(address, caller.connect_timeout),
        _ => Error::connection(format!("{address}: {error}")),
    };
    let tls = caller.credentials.tls.get().map(|tls| &**tls);
    let stream = wire::open_resolved(address, resolved, tls, caller.connect_timeout).await.map_err(refused)?;
    let credentials = caller.credentials.token_for(address, &stream)?;
    let limits = Limits {
        frame_bytes: FRAME_BYTES_MAX,
        frame_bytes_before_hello: FRAME_BYTES_MAX,
        ..Limits::client(VALUE_BYTES_MAX)
    };
    let (node, handle, calls, answers) = wire::connect_direct::<node::Client, _>(stream, limits, budget.clone());
    let handle = CloseOnDrop(handle);
    let unusable = |error: capnp::Error| {
        let reason = handle.0.reason().map_or_else(|| error.to_string(), |reason| reason.to_string());
        Error::connection(format!("{address}: {reason}"))
    };
    let mut request = node.hello_request();
    let hello = HelloRequest {
        protocol_min: PROTOCOL_VERSION,
        protocol_max: PROTOCOL_VERSION,
        client: caller.name.to_owned(),
        role: Role::Client,
        credentials,
        ..HelloRequest::default()
    };
    hello.encode(request.get().init_request());
    let sent = Instant::now();
    let response = request.send().promise.await.map_err(unusable)?;
    let reply = response.get().and_then(|results| results.get_reply()).map_err(unusable)?;
    let hello = HelloReply::decode(reply).map_err(Error::from_failure)?;
    check_release(&hello, reply.get_system_ms(), address)?;
    caller.clock.note(sent, hello.header.wall_ms);
    let kv = reply.get_kv().map_err(unusable)?;
    let admin = reply.get_admin().map_err(unusable)?;
    let import = handle
        .0
        .import_id(&kv.client, |results| results.get_as::<node::hello_results::Reader<'_>>()?.get_reply()?.get_kv())
        .ok_or_else(|| Error::connection(format!("{address}: the node does not host the key-value interface")))?;
    let (interface, ordinal) = schema::KV_EXECUTE;
    let execute = Method { import, interface, ordinal };
    Ok((Connection { node, kv, admin, hello, handle }, Channel { execute, calls }, answers))
}

pub(crate) fn unresolved(address: &str, error: &io::Error) -> Error {
    Error::connection(format!("{address}: {error}"))
}

/// The only error of this kind: callers may retry it.
fn no_answer(address: &str, limit: Duration) -> Error {
    Error::timeout(format!("{address}: no answer within {limit:?}"))
}

/// Refuses a node that would ignore parts of the client's requests. Only releases from 0.4.0 on report `system_ms`.
///
/// The test is on the prepared version, because the cluster version of a new ring takes a moment to reach it.
fn check_release(hello: &HelloReply, system_ms: u64, address: &str) -> Result<(), Error> {
    let remedy = match hello.versions {
        Some(versions) if system_ms > 0 && versions.prepared >= ClusterVersion::OLDEST => return Ok(()),
        Some(_) if system_ms > 0 => "Run `quorate upgrade finalize` with the command of release 0.4.0",
        _ => "Upgrade the cluster",
    };
    Err(Error::unsupported(format!(
        "{address}: this client needs nodes of release 0.4.0 or later, at cluster version 4 or later; nothing was sent. \
         {remedy}, or use an older client"
    )))
}

fn check(hello: &HelloReply, expected: Option<Expected>, address: &str) -> Result<(), Error> {
    let Some(expected) = expected else { return Ok(()) };
    if hello.cluster != expected.cluster {
        return Err(Error::wrong_cluster(format!("{address} belongs to another cluster")));
    }
    if hello.node != expected.node {
        let message = format!("{address} is node {}, but the layout expects {}", hello.node, expected.node);
        return Err(Error::wrong_cluster(message));
    }
    Ok(())
}

impl Connection {
    /// Returns a handle for waiting until the connection closes.
    pub(crate) fn handle(&self) -> ConnectionHandle {
        self.handle.0.clone()
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}
