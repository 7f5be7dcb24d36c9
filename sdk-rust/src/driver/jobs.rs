//! Implements the jobs that an I/O thread runs besides key operations: requesting node status, pinging, collecting
//! client statistics, and fetching pages of scans and of groups (sorted keys, like a Cassandra partition).

use std::{
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    group::{OwnerList, Query},
    ident::{Id, NodeId},
    index::query::{self, Answer},
    layout::{Layout, NodeIndex},
    operation::{ErrorCode, Failure},
};
use schema::{
    admin_capnp::admin,
    convert::{self, ChangesPage, ChangesRequest, ReplyHeader, RequestHeader, Scan, ScanPage, Status},
    kv_capnp::kv,
    node_capnp::node,
};
use tokio::{
    sync::oneshot,
    task::spawn_local,
    time::{sleep, timeout},
};

use super::{Driver, Shared, dispatcher::milliseconds};
use crate::{
    Error,
    engine::{Counts, Effect},
    routing::{Kind, Route},
    transport::VALUE_BYTES_MAX,
};

/// How often a job checks whether its connection is open.
const CONNECTION_POLL: Duration = Duration::from_millis(2);

/// The client's view of a node.
#[derive(Clone, Debug)]
pub struct NodeStats {
    /// The node's index in the layout.
    pub node: NodeIndex,
    /// The node's name.
    pub name: String,
    /// Whether the client is connected to the node.
    pub connected: bool,
    /// Whether the client routes operations to the node: true unless the node has failed recently.
    pub usable: bool,
    /// Operations queued for or in flight to the node.
    pub in_flight: u32,
    /// The moving average of the node's response time per batch.
    pub latency: Duration,
    /// The node's self-reported load, from 0 (idle) to 255 (about to reject requests).
    pub load: u8,
}

/// The statistics of one I/O thread.
#[derive(Clone, Debug)]
pub(crate) struct ThreadView {
    pub(crate) counts: Counts,
    pub(crate) in_flight: usize,
    pub(crate) waiting: usize,
    pub(crate) budget_tokens: u32,
    pub(crate) nodes: Vec<NodeStats>,
}

/// The interfaces that a node offers on one connection.
pub(super) struct Capabilities {
    pub(super) node: node::Client,
    pub(super) kv: kv::Client,
    pub(super) admin: admin::Client,
}

/// Why a node returned no page of a scan or of a group.
#[derive(Debug)]
pub(crate) struct ScanPageError {
    pub(crate) reason: ScanPageErrorReason,
    pub(crate) error: Error,
}

/// The category of the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanPageErrorReason {
    /// The node is still receiving the partition.
    StillReceiving,
    /// The node's layout differs from the client's, or the client is about to leave that ring.
    StaleLayout,
    /// Any other reason.
    Other,
}

impl ScanPageErrorReason {
    pub(super) fn of(failure: &Failure) -> Self {
        if failure.code == ErrorCode::StaleView {
            Self::StaleLayout
        } else if failure.code == ErrorCode::Unavailable && !failure.owners.is_empty() {
            Self::StillReceiving
        } else {
            Self::Other
        }
    }
}

impl From<Error> for ScanPageError {
    fn from(error: Error) -> Self {
        Self { reason: ScanPageErrorReason::Other, error }
    }
}

impl Shared {
    /// Runs `work` on an I/O thread.
    pub(crate) async fn on_thread<T, F>(
        &self,
        thread: usize,
        work: impl FnOnce(Rc<Driver>) -> F + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let accepted = self.queues[thread].push_job(Box::new(move |driver| {
            spawn_local(async move { drop(sender.send(work(driver).await)) });
        }));
        if !accepted {
            return Err(Error::closed());
        }
        receiver.await.map_err(|_| Error::closed())
    }
}

impl Driver {
    /// Fetches a page of a scan from one node. Partition numbers refer to the layout of `epoch`.
    pub(crate) async fn scan(
        self: Rc<Self>,
        node: NodeId,
        epoch: u64,
        scan: Scan,
        budget: Duration,
    ) -> Result<ScanPage, ScanPageError> {
        let piece = self.within(budget, async {
            let kv = self.capabilities(node).await?.kv;
            let mut request = kv.scan_request();
            let mut wire = request.get().init_request();
            RequestHeader { epoch, ..self.header(budget) }.encode(wire.reborrow().init_header());
            convert::encode_scan(wire, &scan);
            let response = request.send().promise.await.map_err(connection_lost)?;
            let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
            Ok((ReplyHeader::decode(reply.get_header()), convert::decode_scan_page(reply)))
        });
        self.page_of(node, piece.await)
    }

    /// Fetches one owner's listing of a group. Ownership refers to the layout of `epoch`.
    pub(crate) async fn list(
        self: &Rc<Self>,
        node: NodeId,
        epoch: u64,
        query: &Query,
        budget: Duration,
    ) -> Result<OwnerList, ScanPageError> {
        let list = self.within(budget, async {
            let kv = self.capabilities(node).await?.kv;
            let mut request = kv.list_request();
            let mut wire = request.get().init_request();
            RequestHeader { epoch, ..self.header(budget) }.encode(wire.reborrow().init_header());
            convert::encode_list_query(wire, query);
            let response = request.send().promise.await.map_err(connection_lost)?;
            let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
            Ok((ReplyHeader::decode(reply.get_header()), convert::decode_owner_list(reply)))
        });
        self.page_of(node, list.await)
    }

    /// Fetches one node's entries of a secondary index. Partition numbers refer to the layout of `epoch`.
    pub(crate) async fn query(
        self: &Rc<Self>,
        node: NodeId,
        epoch: u64,
        query: &query::Query,
        budget: Duration,
    ) -> Result<Answer, ScanPageError> {
        let answer = self.within(budget, async {
            let kv = self.capabilities(node).await?.kv;
            let mut request = kv.query_request();
            let mut wire = request.get().init_request();
            RequestHeader { epoch, ..self.header(budget) }.encode(wire.reborrow().init_header());
            convert::encode_index_query(wire, query);
            let response = request.send().promise.await.map_err(unanswered)?;
            let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
            Ok((ReplyHeader::decode(reply.get_header()), convert::decode_index_answer(reply)))
        });
        self.page_of(node, answer.await)
    }

    /// Applies the layout version and region state in a node's reply, and classifies its error.
    pub(super) fn page_of<T>(
        self: &Rc<Self>,
        node: NodeId,
        reply: Result<(ReplyHeader, Result<T, Failure>), Error>,
    ) -> Result<T, ScanPageError> {
        let link = self.engine().find(node);
        if let (Some(link), Ok((header, _))) = (link, &reply) {
            let ring = self.engine().layout().cluster;
            self.shared.regions.note_reply(ring, header);
            self.refresh_from(link, header.epoch);
        }
        match reply {
            Ok((_, Ok(page))) => Ok(page),
            Ok((header, Err(failure))) => {
                let will_leave = header.is_region_closed && !self.shared.config.failover.regions.is_empty();
                let reason =
                    if will_leave { ScanPageErrorReason::StaleLayout } else { ScanPageErrorReason::of(&failure) };
                Err(ScanPageError { reason, error: Error::from_failure(failure) })
            }
            Err(error) if link.is_none() => Err(ScanPageError { reason: ScanPageErrorReason::StaleLayout, error }),
            Err(error) => Err(ScanPageError { reason: ScanPageErrorReason::Other, error }),
        }
    }

    /// Fetches a node's latest changes, for a watch.
    /// The flag is set if its region is closed and the client has no other.
    pub(crate) async fn changes(
        self: Rc<Self>,
        node: NodeId,
        request: ChangesRequest,
        budget: Duration,
    ) -> (Result<ChangesPage, Error>, bool) {
        let page = self.within(budget, async {
            let kv = self.capabilities(node).await?.kv;
            let mut call = kv.changes_request();
            let mut wire = call.get().init_request();
            self.header(budget).encode(wire.reborrow().init_header());
            request.encode(wire);
            let response = call.send().promise.await.map_err(connection_lost)?;
            let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
            Ok((ReplyHeader::decode(reply.get_header()), convert::decode_changes_page(reply, VALUE_BYTES_MAX)))
        });
        let (page, stays) = (page.await, self.shared.config.failover.regions.is_empty());
        let is_closed = stays && page.as_ref().is_ok_and(|(header, _)| header.is_region_closed);
        (self.page_of(node, page).map_err(|failure| failure.error), is_closed)
    }

    /// Whether a node has not failed recently.
    pub(crate) fn is_usable(&self, node: NodeId) -> bool {
        self.engine().is_usable(node)
    }

    pub(crate) fn newest_layout(&self) -> Arc<Layout> {
        self.shared.layout()
    }

    /// A node's status.
    pub(crate) async fn status(self: Rc<Self>, node: NodeId, budget: Duration) -> Result<Status, Error> {
        self.within(budget, async {
            let kv = self.capabilities(node).await?.kv;
            let mut request = kv.status_request();
            self.header(budget).encode(request.get().init_request().init_header());
            let response = request.send().promise.await.map_err(connection_lost)?;
            let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
            convert::read_reply(reply).map_err(Error::from_failure)
        })
        .await
    }

    /// Measures a node's round-trip time, with a request that causes no work.
    pub(crate) async fn ping(self: Rc<Self>, node: NodeId, budget: Duration) -> Result<Duration, Error> {
        self.within(budget, async {
            let node = self.capabilities(node).await?.node;
            let started = Instant::now();
            let mut request = node.ping_request();
            request.get().init_request();
            request.send().promise.await.map_err(connection_lost)?;
            Ok(started.elapsed())
        })
        .await
    }

    /// The statistics of this thread and its view of the nodes.
    pub(crate) fn view(&self) -> ThreadView {
        let engine = self.engine();
        let (in_flight, waiting) = engine.load();
        let nodes = (0..)
            .zip(engine.members())
            .map(|(at, (_, link, health))| NodeStats {
                node: NodeIndex(at),
                name: link.name.clone(),
                connected: link.is_up(),
                usable: health.usable,
                in_flight: health.in_flight,
                latency: Duration::from_secs_f32(health.latency_micros.max(0.0) / 1e6),
                load: health.load,
            })
            .collect();
        ThreadView { counts: engine.counts, in_flight, waiting, budget_tokens: engine.budget_tokens(), nodes }
    }

    /// Returns the nodes that would currently coordinate a read and a write of this ring position.
    pub(crate) fn coordinators(&self, id: &Id) -> (Option<NodeIndex>, Option<NodeIndex>) {
        let mut engine = self.engine();
        let mut ask = |kind| engine.would_go_to(Route { id, kind, owners_used: 0, fallbacks: true, tried: &[] });
        (ask(Kind::Read), ask(Kind::Write))
    }

    /// Returns a node's RPC interfaces, and opens a connection if there is none.
    pub(super) async fn capabilities(self: &Rc<Self>, node: NodeId) -> Result<Capabilities, Error> {
        let gone = || Error::connection("the node is no longer in the layout; nothing was sent");
        let link = {
            let mut engine = self.engine();
            let link = engine.find(node).ok_or_else(gone)?;
            if engine.want_connection(Instant::now(), link) {
                engine.effects.push(Effect::Connect(link));
            }
            link
        };
        self.perform();
        loop {
            if let Some(connection) = self.connections.borrow().get(&link) {
                return Ok(Capabilities {
                    node: connection.node.clone(),
                    kv: connection.kv.clone(),
                    admin: connection.admin.clone(),
                });
            }
            if self.engine().link(link).is_down() {
                let engine = self.engine();
                let (name, problem) = (&engine.link(link).name, &engine.link(link).problem);
                let colon = if problem.is_empty() { "" } else { ": " };
                return Err(Error::connection(format!("{name} can't be reached{colon}{problem}")));
            }
            sleep(CONNECTION_POLL).await;
        }
    }

    /// The administrative interface of a node.
    pub(crate) async fn admin(self: &Rc<Self>, node: NodeId) -> Result<admin::Client, Error> {
        Ok(self.capabilities(node).await?.admin)
    }

    pub(crate) fn header(&self, budget: Duration) -> RequestHeader {
        let epoch = self.engine().layout().epoch;
        RequestHeader { epoch, budget_ms: milliseconds(budget), ..Default::default() }
    }

    pub(crate) async fn within<T>(
        &self,
        budget: Duration,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        match timeout(budget, work).await {
            Ok(result) => result,
            Err(_) => Err(Error::timeout(format!("no answer within {budget:?}"))),
        }
    }
}

pub(crate) fn connection_lost(error: capnp::Error) -> Error {
    Error::connection_lost(format!("the connection was lost before the response arrived: {error}"))
}

/// The error for a call without a reply. A node of the previous release responds to an unknown method with an exception.
pub(crate) fn unanswered(error: capnp::Error) -> Error {
    if error.kind != capnp::ErrorKind::Unimplemented {
        return connection_lost(error);
    }
    let message = "the node runs a release that does not support this feature; nothing was done. Upgrade the node";
    Error::from_failure(Failure { retryable: true, ..Failure::new(ErrorCode::Unsupported, message) })
}
