//! Bootstraps a joining node: fetches the newest ring layout from the seeds before the data directory is created. If no
//! seed responds, the node waits, because a separate new ring would accept writes that the existing ring never sees.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    ident::NodeId,
    layout::{Layout, MemberState},
    operation::{ErrorCode, Failure},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use schema::{
    convert::{HelloReply, LayoutPiece, LayoutRequest, RequestHeader, read_reply, write_call},
    peer_capnp::peer,
};
use server::{
    config::Config,
    membership::founding::random_id,
    peer::{
        connecting::{CloseOnDrop, Handshake, hello_as_outsider},
        dial,
    },
};
use tokio::{
    runtime,
    time::{sleep, timeout},
};
use wire::{Resolver, Tls};

use super::{ServeError, StartCancellation, migrate, waiting::WaitingNode};
use crate::identity::naming;

/// How often to log that the node is waiting.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The backoff between rounds.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// How long one node may take to send its layout. Each attempt starts over, so this and the backoff double after a
/// round that timed out.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const SLOWDOWN_MAX: u32 = 4;

/// How long to wait for the other seeds after the first layout. Detecting two different rings is worth a second.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The largest accepted layout; see `membership/fetching.rs`.
const LAYOUT_BYTES_MAX: u64 = 64 << 20;

enum JoinError {
    /// Another attempt may succeed.
    Transient(String),
    /// The seeds belong to two different rings; the operator must list the nodes of only one.
    Ambiguous(String),
    /// Every attempt would fail.
    Permanent(String),
}

/// Fetches the newest layout from the seeds. If none responds, returns `None` with `join.found`, and otherwise waits
/// indefinitely for a seed or for `quorate init`.
pub(super) fn newest_layout(
    config: &Config,
    tls: Option<&Arc<Tls>>,
    me: NodeId,
    stop: &StartCancellation,
) -> Result<Option<Layout>, ServeError> {
    // A ring that `init` founded has `me` as a member, and would remember that it came without a data directory.
    let temporary_id = random_id().map_err(ServeError::System)?;
    let waiting = WaitingNode::new(config, tls.cloned(), me);
    let layout = block_on(async {
        tokio::select! {
            layout = poll_seeds(config, tls.map(|tls| &**tls), temporary_id, &waiting) => layout.map_err(ServeError::Join),
            layout = waiting.serve() => layout.map(Some).map_err(ServeError::Listen),
            () = stop.requested() => Err(ServeError::Stopped),
        }
    })??;
    if let Some(layout) = &layout {
        naming::check_fit(config, layout).map_err(ServeError::Join)?;
    }
    Ok(layout)
}

/// Refuses to start a single-node ring whose seeds belong to another ring: only an operator can tell whether the data
/// or the configuration is right. If no seed responds, the node starts, as the first node of a new ring must.
pub(super) fn check_ring(config: &Config, tls: Option<&Tls>, layout: &Layout, me: NodeId) -> Result<(), ServeError> {
    let is_alone = layout.members.iter().all(|member| member.id == me || member.state == MemberState::Gone);
    if !is_alone || seeds(config).next().is_none() {
        return Ok(());
    }
    // Under its own identity, the other ring might know this node and check its data directory.
    let temporary_id = random_id().map_err(ServeError::System)?;
    let found = block_on(async {
        let mut asked: FuturesUnordered<_> =
            seeds(config)
                .map(|address| async move {
                    (address, timeout(GRACE_PERIOD, ask(config, tls, temporary_id, address)).await)
                })
                .collect();
        while let Some((address, answer)) = asked.next().await {
            if let Ok(Ok(other)) = answer
                && other.index_of(me).is_none()
            {
                return Some(address.to_owned());
            }
        }
        None
    })?;
    match found {
        None => Ok(()),
        Some(address) => Err(ServeError::OtherRing(format!(
            "{} holds a ring whose only member is this node, but --join points to {address}, which is in another \
             ring. Nothing was changed. To keep this node's own ring, start without --join. {}",
            config.data.display(),
            naming::import_instructions(&config.data, &address)
        ))),
    }
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, ServeError> {
    let runtime = runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(runtime::LocalOptions::default())
        .map_err(ServeError::System)?;
    Ok(runtime.block_on(future))
}

/// The seeds without this node, so that all nodes can share one list.
pub(super) fn seeds(config: &Config) -> impl Iterator<Item = &str> {
    let (own, listen) = (config.own_address(), config.listen.to_string());
    config.join.through.iter().map(String::as_str).filter(move |address| *address != own && *address != listen)
}

async fn poll_seeds(
    config: &Config,
    tls: Option<&Tls>,
    me: NodeId,
    waiting: &WaitingNode,
) -> Result<Option<Layout>, String> {
    let mut logged_at: Option<Instant> = None;
    let mut slowdown: u32 = 1;
    loop {
        let (began, limit) = (Instant::now(), ATTEMPT_TIMEOUT * slowdown);
        let answer = tokio::select! {
            biased;
            () = waiting.reserved.notified() => continue,
            answer = ask_all(config, tls, me, waiting, limit) => answer,
        };
        let why = match answer {
            Ok(layout) => return Ok(Some(layout)),
            Err(JoinError::Permanent(why)) => return Err(why),
            Err(JoinError::Transient(_)) if config.join.found => return Ok(None),
            Err(JoinError::Transient(why) | JoinError::Ambiguous(why)) => why,
        };
        waiting.found_no_ring.notify_one();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            tracing::warn!(
                target: "server::node::joining",
                "this node has no data and is WAITING FOR ITS RING: {why}. Until then it will not serve requests or \
                 found a ring. If there is no ring yet, run `quorate init`, or start one of the nodes once with --found"
            );
        }
        slowdown = if began.elapsed() >= limit { (slowdown * 2).min(SLOWDOWN_MAX) } else { 1 };
        sleep(RETRY_INTERVAL * slowdown).await;
    }
}

/// Asks all nodes at once and returns the newest layout among their answers.
async fn ask_all(
    config: &Config,
    tls: Option<&Tls>,
    me: NodeId,
    waiting: &WaitingNode,
    limit: Duration,
) -> Result<Layout, JoinError> {
    // A slow lookup must not count as a seed without a ring.
    Resolver::global().prefetch(seeds(config)).await;
    let mut asked: FuturesUnordered<_> = seeds(config)
        .map(|address| async move { (address, timeout(limit, ask(config, tls, me, address)).await) })
        .collect();
    let (mut transient, mut permanent) = (Vec::new(), Vec::new());
    let mut newest: Option<(&str, Layout)> = None;
    loop {
        let limit = if newest.is_some() { GRACE_PERIOD } else { limit * 2 };
        let Ok(Some((address, answer))) = timeout(limit, asked.next()).await else { break };
        if matches!(answer, Ok(Ok(_))) {
            waiting.note_ring_at(address);
        }
        let timed_out = || Resolver::global().problem([address]).unwrap_or_else(|| "timed out".to_owned());
        match answer.unwrap_or_else(|_| Err(JoinError::Transient(timed_out()))) {
            Ok(layout) => match &newest {
                Some((other, before)) if before.cluster != layout.cluster => {
                    return Err(JoinError::Ambiguous(format!(
                        "{other} and {address} are in two different rings; list only nodes of the ring that this \
                         node should join"
                    )));
                }
                Some((_, before)) if before.epoch >= layout.epoch => {}
                Some(_) | None => newest = Some((address, layout)),
            },
            Err(JoinError::Permanent(why)) => permanent.push(format!("{address}: {why}")),
            Err(JoinError::Transient(why) | JoinError::Ambiguous(why)) => transient.push(format!("{address}: {why}")),
        }
    }
    match newest {
        Some((_, layout)) => Ok(layout),
        None if !permanent.is_empty() => Err(JoinError::Permanent(permanent.join("; "))),
        None if transient.is_empty() => Err(JoinError::Transient("join.through lists only this node".to_owned())),
        None => Err(JoinError::Transient(format!("no node sent a layout ({})", transient.join("; ")))),
    }
}

/// Introduces this node as one without a data directory, which changes nothing in the other. A certificate that
/// can't be verified gives `Unauthenticated`.
pub(super) async fn greet(
    config: &Config,
    tls: Option<&Tls>,
    may_be_plain: bool,
    me: NodeId,
    address: &str,
) -> Result<(HelloReply, peer::Client, CloseOnDrop), Failure> {
    let stream = dial(address, tls, may_be_plain, ATTEMPT_TIMEOUT).await.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => {
            Failure { retryable: true, ..Failure::new(ErrorCode::Unauthenticated, error.to_string()) }
        }
        _ => unavailable(error),
    })?;
    let Handshake { hello, connection, response, .. } =
        hello_as_outsider(config, stream, &config.cluster.secret, me).await?;
    Ok((hello, response.get().and_then(|it| it.get_reply()?.get_peer()).map_err(unavailable)?, connection))
}

fn unavailable(error: impl ToString) -> Failure {
    Failure::new(ErrorCode::Unavailable, error.to_string())
}

/// Asks the node at an address for its newest layout.
async fn ask(config: &Config, tls: Option<&Tls>, me: NodeId, address: &str) -> Result<Layout, JoinError> {
    let (hello, peer, _connection) = greet(config, tls, config.tls.optional, me, address).await.map_err(|failure| {
        // Certificates are reloaded, so the seed's may yet become valid.
        if failure.retryable { transient(failure.message) } else { refused(failure) }
    })?;
    migrate::versions_of(&hello).map_err(JoinError::Permanent)?;
    let mut bytes: Vec<u8> = Vec::new();
    let mut epoch = 0;
    loop {
        let piece = piece(&peer, LayoutRequest { epoch, offset: bytes.len() as u64, parent_hash: None }).await?;
        if piece.total > LAYOUT_BYTES_MAX || (epoch != 0 && piece.epoch != epoch) {
            return Err(JoinError::Permanent("it sent an invalid layout".to_owned()));
        }
        epoch = piece.epoch;
        bytes.extend_from_slice(&piece.bytes);
        if bytes.len() as u64 >= piece.total {
            break;
        }
        if piece.bytes.is_empty() {
            return Err(JoinError::Transient("it sent an incomplete layout".to_owned()));
        }
    }
    Layout::decode(&bytes).map_err(|error| JoinError::Permanent(error.to_string()))
}

async fn piece(peer: &peer::Client, question: LayoutRequest) -> Result<LayoutPiece, JoinError> {
    let mut request = peer.layout_request();
    write_call(&RequestHeader::default(), &question, request.get().init_request());
    let response = request.send().promise.await.map_err(transient)?;
    let reply = response.get().and_then(|response| response.get_reply()).map_err(transient)?;
    read_reply(reply).map_err(refused)
}

fn transient(error: impl ToString) -> JoinError {
    JoinError::Transient(error.to_string())
}

/// A wrong cluster name, secret or version is permanent. Other errors are transient.
fn refused(failure: Failure) -> JoinError {
    let why = failure.message.into_owned();
    match failure.code {
        ErrorCode::WrongCluster | ErrorCode::Unauthenticated | ErrorCode::Forbidden | ErrorCode::Unsupported => {
            JoinError::Permanent(why)
        }
        ErrorCode::Internal
        | ErrorCode::InvalidRequest
        | ErrorCode::TooLarge
        | ErrorCode::TooManySiblings
        | ErrorCode::Unavailable
        | ErrorCode::QuorumTimeout
        | ErrorCode::Overloaded
        | ErrorCode::Corrupt
        | ErrorCode::StaleView
        | ErrorCode::StorageFull
        | ErrorCode::ShuttingDown
        | ErrorCode::Conflict => JoinError::Transient(why),
    }
}
