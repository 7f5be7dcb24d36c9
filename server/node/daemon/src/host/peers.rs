//! Implements the control plane's RPCs to other nodes. They are rare, so each `NodeHost` connects on demand, and
//! disconnects when it is dropped.

use std::{rc::Rc, time::Duration};

use control::{Peers, state::staging_digest};
use dynamo::{
    acceptor::AcceptorReply,
    departures::Departures,
    layout::{Layout, Member},
    operation::{ErrorCode, Failure},
    reap,
};
use futures_util::future::join_all;
use reports::autopilot::NodeReport;
use schema::convert::{
    BallotRequest, LayoutPiece, LayoutRequest, ReplyHeader, RequestHeader, Role, SettingsReply, SettingsRequest,
    StageReply, decode_ballot_answer, decode_optional_failure, encode_stage, read_reply, write_call,
};
use server::{
    membership::fetching::Source,
    peer::connecting::{ConnectError, PeerConnection, open_within},
};
use tokio::time::timeout;
use wire::Resolver;

use super::NodeHost;

/// The timeout for connecting and handshaking with a node that the workers can't reach. Other nodes may just be slow.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of a call: enough for several flushes of a busy disk, and a megabyte over a slow network.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to accept a connection before it counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Size limit for sending the staged ring changes and the list of departed nodes unconditionally. Above it, they are
/// sent only to nodes whose copies differ, which costs a second round trip.
const INLINE_BYTES_MAX: usize = 4 << 10;

impl NodeHost {
    /// Returns the connection to a node, and reconnects if it has closed.
    async fn connection(&self, to: &Member) -> Result<Rc<PeerConnection>, Failure> {
        let known = self.connections.borrow().get(&to.id).map(Rc::clone);
        if let Some(connection) = known.or_else(|| (self.find_open)(to.id)) {
            return Ok(connection);
        }
        let ring = self.node.membership.ring_snapshot();
        let is_reached = ring.index_of(to.id).is_some_and(|at| ring.gauges(at).any(|it| it.health().is_reached()));
        let limit = if is_reached { CALL_TIMEOUT } else { HANDSHAKE_TIMEOUT };
        let opened = open_within(&self.node.connector, to, Role::PeerBulk, limit).await;
        let connection = Rc::new(opened.map_err(|error| unreachable(to, &error))?);
        self.connections.borrow_mut().insert(to.id, Rc::clone(&connection));
        Ok(connection)
    }

    /// Waits for an answer. If none comes in time, the connection is closed.
    async fn reply<R>(&self, to: &Member, promise: capnp::capability::Promise<R, capnp::Error>) -> Result<R, Failure> {
        match timeout(CALL_TIMEOUT, promise).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(self.lost(to, &error)),
            Err(_) => {
                self.connections.borrow_mut().remove(&to.id);
                Err(unanswered(to, "it does not answer"))
            }
        }
    }

    fn lost(&self, to: &Member, error: &capnp::Error) -> Failure {
        self.connections.borrow_mut().remove(&to.id);
        unanswered(to, &error.to_string())
    }

    fn header(&self) -> RequestHeader {
        let budget_ms = u32::try_from(CALL_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
        RequestHeader { epoch: self.ring().epoch(), budget_ms, ..RequestHeader::default() }
    }

    pub(crate) async fn layout_piece(&self, to: &Member, question: LayoutRequest) -> Result<LayoutPiece, Failure> {
        let connection = self.connection(to).await?;
        let mut request = connection.capabilities.peer.layout_request();
        write_call(&self.header(), &question, request.get().init_request());
        let reply = self.reply(to, request.send().promise).await?;
        let reply = reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?;
        read_reply(reply)
    }

    pub(crate) fn layout_source<'a>(
        &'a self,
        member: &'a Member,
    ) -> Source<'a, impl AsyncFn(LayoutRequest) -> Result<LayoutPiece, Failure>> {
        let ask = async move |request| self.layout_piece(member, request).await;
        Source { name: &member.name, ask, fetches: &self.fetches }
    }

    /// Syncs the user table with a node. Returns that node's table (merged with `table` if that is sent), or nothing if
    /// the hashes match, and whether that node has yet to receive the cluster's users.
    pub(crate) async fn access(&self, to: &Member, hash: u128, table: &[u8]) -> Result<(Vec<u8>, bool), Failure> {
        let connection = self.connection(to).await?;
        let mut request = connection.capabilities.peer.access_request();
        let mut question = request.get().init_request();
        self.header().encode(question.reborrow().init_header());
        question.set_hash(&hash.to_be_bytes());
        question.set_table(table);
        let reply = self.reply(to, request.send().promise).await?;
        let reply = reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?;
        decode_optional_failure(reply.has_error(), reply.get_error())?;
        Ok((reply.get_table().map_err(|error| self.lost(to, &error))?.to_vec(), reply.get_pending()))
    }
}

impl Peers for NodeHost {
    async fn next_layout(&self, from: &Member, parent: &Layout) -> Result<Layout, Failure> {
        self.layout_source(from).next(parent).await
    }

    async fn reap(&self, to: &Member, question: &reap::Request) -> Result<reap::Reply, Failure> {
        let connection = self.connection(to).await?;
        let mut request = connection.capabilities.peer.audit_request();
        write_call(&self.header(), question, request.get().init_request());
        let reply = self.reply(to, request.send().promise).await?;
        read_reply(reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?)
    }

    async fn stage(&self, to: &Member, changes: &[u8], departures: &[u8]) -> Result<StageReply, Failure> {
        let connection = self.connection(to).await?;
        let digest = staging_digest(changes, departures);
        let exchange = async |changes: &[u8], departures: &[u8]| {
            let mut request = connection.capabilities.peer.stage_request();
            let mut question = request.get().init_request();
            question.set_digest(digest);
            encode_stage(&self.header(), changes, departures, question);
            let reply = self.reply(to, request.send().promise).await?;
            let reply = reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?;
            read_reply::<StageReply>(reply).map(|decoded| (decoded, reply.get_is_same()))
        };
        let probed = match changes.len() + departures.len() > INLINE_BYTES_MAX {
            true => Some(exchange(&[], &[]).await?),
            false => None,
        };
        let (mut reply, is_same) = match probed {
            Some(same @ (_, true)) => same,
            Some((_, false)) | None => exchange(changes, departures).await?,
        };
        if is_same {
            reply.departures = Departures::decode(departures);
        }
        Ok(reply)
    }

    async fn send_settings(&self, to: &Member, question: &SettingsRequest) -> Result<SettingsReply, Failure> {
        let connection = self.connection(to).await?;
        let mut request = connection.capabilities.peer.settings_request();
        write_call(&self.header(), question, request.get().init_request());
        let reply = self.reply(to, request.send().promise).await?;
        let reply = reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?;
        let (header, reply) = (ReplyHeader::decode(reply.get_header()), read_reply::<SettingsReply>(reply)?);
        self.note_program(to.id, &connection.software, reply.versions, header.epoch)?;
        Ok(reply)
    }

    async fn autopilot(&self, to: &Member) -> Result<NodeReport, Failure> {
        let connection = self.connection(to).await?;
        let mut request = connection.admin.autopilot_request();
        request.get().init_request().set_json(b"null");
        let reply = self.reply(to, request.send().promise).await?;
        let json: bytes::Bytes =
            read_reply(reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?)?;
        serde_json::from_slice(&json).map_err(|error| unanswered(to, &error.to_string()))
    }

    async fn vote(&self, to: &Member, question: &BallotRequest) -> Result<AcceptorReply, Failure> {
        if to.id == self.id {
            return self.node.membership.answer_proposer(question.clone()).await;
        }
        let connection = self.connection(to).await?;
        if question.layout.is_some() {
            let mut request = connection.capabilities.peer.accept_request();
            question.encode_accept(&self.header(), request.get().init_request());
            let reply = self.reply(to, request.send().promise).await?;
            let reply = reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?;
            return decode_ballot_answer(reply);
        }
        let mut request = connection.capabilities.peer.prepare_request();
        question.encode_prepare(&self.header(), request.get().init_request());
        let reply = self.reply(to, request.send().promise).await?;
        let reply = reply.get().and_then(|reply| reply.get_reply()).map_err(|error| self.lost(to, &error))?;
        decode_ballot_answer(reply)
    }

    async fn accepts_connections(&self, member: &Member) -> bool {
        Resolver::global().prefetch(&member.addresses).await;
        let addresses = member.addresses.iter().map(|address| timeout(PROBE_TIMEOUT, wire::open(address, None)));
        join_all(addresses).await.iter().any(|probe| matches!(probe, Ok(Ok(_))))
    }

    fn disconnect(&self) {
        self.connections.borrow_mut().clear();
    }
}

/// The error for a failed connection: the request was certainly not executed.
fn unreachable(to: &Member, error: &ConnectError) -> Failure {
    let why = match error {
        ConnectError::Refused(why) | ConnectError::Unresolved(why) => why,
        ConnectError::TimedOut => "timed out",
        ConnectError::RejectedByPeer(failure) | ConnectError::PeerRejected(failure) => &failure.message,
    };
    let message = format!("node {} can't be reached: {why}; the request was not sent", to.name);
    Failure::new(ErrorCode::Unavailable, message)
}

/// The error for an unanswered request: the node may have executed it.
fn unanswered(to: &Member, why: &str) -> Failure {
    let message =
        format!("node {} did not answer: {why}; the request may have been executed and is safe to retry", to.name);
    Failure { retryable: true, maybe_applied: true, ..Failure::new(ErrorCode::Unavailable, message) }
}
