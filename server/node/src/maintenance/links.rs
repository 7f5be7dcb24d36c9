//! The maintenance (background repair) thread's own connections to the other nodes, so that bulk data never delays
//! clients' requests. Requests for one node are batched into a few large calls: the Merkle tree queries of all tasks
//! together, and the operations of one scheduler round together. Nothing is queued for an unreachable node.
//!
//! In a large ring, connections are opened on demand and closed when idle. While one is closed, the workers' connection
//! determines whether the node is reachable.

use std::{
    collections::VecDeque,
    mem,
    rc::{Rc, Weak},
    time::Duration,
};

use dynamo::{
    coordinator::CallId,
    layout::NodeIndex,
    maintenance::{Backpressure, Input, round_of},
    merkle::Sketch,
    operation::Failure,
    peer::{MoveAnswer, MoveQuery, MoveRequest, TreeAnswer, TreeQuery, TreeRequest},
    replica::{ReplicaReply, ReplicaRequest},
    round::RoundAnswer,
    upgrade::{ClusterVersion, Feature},
};
use futures_util::FutureExt;
use schema::convert::{
    BATCH_BYTES_MAX, RequestHeader, Role, TREE_KEYS_MAX, decode_move_answers, decode_peer_results, decode_positions,
    decode_tree_answers, encode_move_questions, encode_peer_operations, encode_tree_questions, peer_operation_bytes,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::{Driver, local::Answered};
use crate::{
    peer::{
        Capabilities,
        connecting::{self, PeerConnection},
    },
    process::clock::jitter,
};

/// Maximum number of tree queries or operations per call: few enough that the peer's worker does not delay its clients.
const CALL_ITEMS_MAX: usize = 128;

/// Maximum number of keys that one call lists. The peer may have to read all their records from disk before the call
/// times out.
const CALL_KEYS_MAX: usize = TREE_KEYS_MAX / 8;

/// Maximum number of calls in flight to one node: enough to pipeline them, and few enough to leave gaps for that node's
/// clients.
const CALLS_IN_FLIGHT_MAX: usize = 4;

/// The timeout of a call. It is generous, because no client is waiting and the peer may be busy.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// How often a connection is checked with a ping, and how long the answer may take.
const PING_EVERY: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The call and ping timeouts double whenever one of them aborts calls, up to this factor and for `SLOWDOWN_LIFETIME`.
/// Otherwise the same calls would be retried forever on a slow link.
const SLOWDOWN_MAX: u32 = 8;
const SLOWDOWN_LIFETIME: Duration = Duration::from_secs(300);

/// In a large ring, a connection is closed after this many pings without a call: longer than the pauses within one task.
const IDLE_PINGS_MAX: u32 = 3;

/// The initial and maximum backoff between attempts to connect.
const WAIT_MIN_MS: u64 = 100;
const WAIT_MAX_MS: u64 = 1_600;

type TreeCall = (CallId, (TreeRequest, Sketch));

/// The links to all nodes, by node index.
#[derive(Default)]
pub(super) struct Links {
    links: Vec<Link>,
    unsent: Vec<CallId>,
}

#[derive(Default)]
pub(super) struct Link {
    /// The node's capabilities, while there is a connection.
    capabilities: Option<Capabilities>,
    connection: Weak<PeerConnection>,
    /// Whether calls are accepted. Without a connection, they wait for an attempt to open one.
    is_reachable: bool,
    idle_pings: u32,
    questions: VecDeque<TreeCall>,
    pub(super) operations: VecDeque<(CallId, ReplicaRequest)>,
    pub(super) movements: VecDeque<(CallId, MoveRequest)>,
    in_flight: usize,
    /// The factor for timeouts, and when it was set.
    slowdown: Option<(u32, Instant)>,
    /// Wakes the task that waits to connect: the node is alive, or a call is queued.
    alive: Rc<Notify>,
    /// Makes the task that keeps the connection close it.
    broken: Rc<Notify>,
}

/// A call that is about to be sent.
pub(super) enum Outgoing {
    /// Questions about the node's Merkle trees.
    Questions(NodeIndex, Capabilities, Vec<TreeCall>),
    /// Operations for its replica.
    Operations(NodeIndex, Capabilities, Vec<(CallId, ReplicaRequest)>),
    /// Questions about moving partitions.
    Movements(NodeIndex, Capabilities, Vec<(CallId, MoveRequest)>),
}

impl Link {
    /// Queues a tree question, with its sketch if the cluster's version has those.
    pub(super) fn ask(&mut self, call: CallId, question: TreeRequest, sketch: Sketch, version: ClusterVersion) {
        let sketch = if version >= Feature::Sketches.since() { sketch } else { Sketch::default() };
        self.questions.push_back((call, (question, sketch)));
    }
}

impl Links {
    /// Adds links up to this number of node indexes; those of removed nodes stay, without a connection.
    pub(super) fn grow(&mut self, count: usize) {
        let count = count.max(self.links.len());
        self.links.resize_with(count, Link::default);
    }

    /// Takes the calls that can be sent.
    pub(super) fn depart(&mut self, departures: &mut Vec<Outgoing>) {
        for (to, link) in (0..).map(NodeIndex).zip(&mut self.links) {
            let Some(capabilities) = &link.capabilities else { continue };
            while link.in_flight < CALLS_IN_FLIGHT_MAX {
                let departure = if !link.questions.is_empty() {
                    let count = questions_of_a_call(&link.questions);
                    Outgoing::Questions(to, capabilities.clone(), link.questions.drain(..count).collect())
                } else if !link.operations.is_empty() {
                    let count = operations_of_a_call(&link.operations);
                    Outgoing::Operations(to, capabilities.clone(), link.operations.drain(..count).collect())
                } else if !link.movements.is_empty() {
                    let count = movements_of_a_call(&link.movements);
                    Outgoing::Movements(to, capabilities.clone(), link.movements.drain(..count).collect())
                } else {
                    break;
                };
                link.in_flight += 1;
                departures.push(departure);
            }
        }
    }

    /// Whether an operation of this round or an earlier one is still queued.
    pub(super) fn has_operation_up_to(&self, round: u64) -> bool {
        self.links.iter().filter_map(|link| link.operations.front()).any(|(call, _)| round_of(*call) <= round)
    }

    /// Takes the calls that were removed from the queues without being sent.
    pub(super) fn take_unsent(&mut self) -> Vec<CallId> {
        mem::take(&mut self.unsent)
    }

    /// A node is alive: if it is not connected, connects to it now.
    pub(super) fn reconnect(&mut self, node: NodeIndex) {
        if let Some(link) = self.link(node).filter(|link| link.capabilities.is_none()) {
            link.alive.notify_one();
        }
    }

    pub(super) fn connection(&self, node: NodeIndex) -> Option<Rc<PeerConnection>> {
        self.links.get(usize::from(node.0))?.connection.upgrade()
    }

    /// The link for a call, unless the node is unreachable. Has its connection opened if necessary.
    pub(super) fn use_link(&mut self, node: NodeIndex) -> Option<&mut Link> {
        let link = self.link(node).filter(|link| link.is_reachable)?;
        link.idle_pings = 0;
        if link.capabilities.is_none() {
            link.alive.notify_one();
        }
        Some(link)
    }

    fn up(&mut self, node: NodeIndex, connection: &Rc<PeerConnection>) {
        if let Some(link) = self.link(node) {
            (link.capabilities, link.connection) = (Some(connection.capabilities.clone()), Rc::downgrade(connection));
            (link.is_reachable, link.in_flight, link.idle_pings) = (true, 0, 0);
        }
    }

    /// Accepts calls without a connection. Returns whether any are queued.
    fn stand_by(&mut self, node: NodeIndex) -> bool {
        let Some(link) = self.link(node) else { return false };
        (link.capabilities, link.is_reachable) = (None, true);
        !(link.questions.is_empty() && link.operations.is_empty() && link.movements.is_empty())
    }

    /// Counts a ping, and gives up the connection if it is idle; the caller closes it.
    fn release_if_idle(&mut self, node: NodeIndex) -> bool {
        let Some(link) = self.link(node) else { return false };
        link.idle_pings += 1;
        link.capabilities.take_if(|_| link.idle_pings > IDLE_PINGS_MAX && link.in_flight == 0).is_some()
    }

    pub(super) fn down(&mut self, node: NodeIndex) {
        let Some(link) = self.link(node) else { return };
        (link.capabilities, link.is_reachable) = (None, false);
        let questions = mem::take(&mut link.questions).into_iter().map(|(call, _)| call);
        let operations = mem::take(&mut link.operations).into_iter().map(|(call, _)| call);
        let movements = mem::take(&mut link.movements).into_iter().map(|(call, _)| call);
        let unsent: Vec<CallId> = questions.chain(operations).chain(movements).collect();
        self.unsent.extend(unsent);
    }

    /// A call has ended; `is_timeout` means that no answer came.
    fn arrived(&mut self, node: NodeIndex, is_timeout: bool) {
        if let Some(link) = self.link(node) {
            link.in_flight = link.in_flight.saturating_sub(1);
            if is_timeout {
                link.broken.notify_one();
            }
        }
    }

    fn slowdown(&mut self, node: NodeIndex) -> u32 {
        let slowdown = self.link(node).and_then(|link| link.slowdown);
        slowdown.filter(|(_, since)| since.elapsed() < SLOWDOWN_LIFETIME).map_or(1, |(factor, _)| factor)
    }

    fn extend_timeouts(&mut self, node: NodeIndex) {
        let factor = (self.slowdown(node) * 2).min(SLOWDOWN_MAX);
        if let Some(link) = self.link(node) {
            link.slowdown = Some((factor, Instant::now()));
        }
    }

    fn link(&mut self, node: NodeIndex) -> Option<&mut Link> {
        self.links.get_mut(usize::from(node.0))
    }
}

/// How many of the queued tree questions the next call takes: the keys of one answer are limited.
fn questions_of_a_call(waiting: &VecDeque<TreeCall>) -> usize {
    let mut keys = 0;
    let fits = |(_, (question, _)): &&TreeCall| {
        keys += if let TreeQuery::Keys(most) = question.ask { most as usize } else { 0 };
        keys <= CALL_KEYS_MAX
    };
    waiting.iter().take(CALL_ITEMS_MAX).take_while(fits).count().max(1)
}

/// How many of the queued operations the next call takes: those of one round, because the bytes that one call may read are limited.
fn operations_of_a_call(waiting: &VecDeque<(CallId, ReplicaRequest)>) -> usize {
    let Some((first, _)) = waiting.front() else { return 0 };
    let mut bytes = 0;
    let fits = |(at, (call, operation)): &(usize, &(CallId, ReplicaRequest))| {
        bytes += peer_operation_bytes(operation);
        *at == 0 || (bytes <= BATCH_BYTES_MAX && round_of(*call) == round_of(*first))
    };
    waiting.iter().enumerate().take(CALL_ITEMS_MAX).take_while(fits).count()
}

/// How many of the queued questions the next call takes: at most one of them asks for records, because the bytes of one answer are limited.
fn movements_of_a_call(waiting: &VecDeque<(CallId, MoveRequest)>) -> usize {
    let mut has_range = false;
    let fits = |(_, question): &&(CallId, MoveRequest)| {
        let is_range = matches!(question.ask, MoveQuery::Range { .. });
        let fits = !(is_range && has_range);
        has_range |= is_range;
        fits
    };
    waiting.iter().take(CALL_ITEMS_MAX).take_while(fits).count()
}

impl Outgoing {
    /// Sends the call and passes on its result. `mark` is the node's mark when the call left its queue.
    pub(super) async fn travel(self, driver: Rc<Driver>, mark: u64) {
        match self {
            Self::Questions(to, capabilities, items) => ask(driver, to, &capabilities, items).await,
            Self::Operations(to, capabilities, items) => operate(driver, to, &capabilities, items, mark).await,
            Self::Movements(to, capabilities, items) => ask_to_move(driver, to, &capabilities, items).await,
        }
    }
}

async fn ask(driver: Rc<Driver>, to: NodeIndex, capabilities: &Capabilities, items: Vec<TreeCall>) {
    let mut request = capabilities.peer.tree_request();
    let mut wire = request.get().init_request();
    header(&driver).encode(wire.reborrow().init_header());
    encode_tree_questions(wire.init_questions(items.len() as u32), items.iter().map(|(_, question)| question));
    let asked = bytes(request.get().reborrow_as_reader().total_size());
    let (reply, count) = (request.send().promise, items.len());
    let calls: Vec<CallId> = items.into_iter().map(|(call, _)| call).collect();
    let read = async {
        let response = reply.await?;
        let reply = response.get()?.get_reply()?;
        driver.count(|traffic| {
            traffic.tree_calls += 1;
            traffic.tree_bytes += asked + bytes(reply.total_size());
        });
        driver.backpressure(&calls, Backpressure::decode(reply.get_header()?.get_paced_ms()));
        note_reported_positions(&driver, to, capabilities, reply.get_positions());
        Ok(decode_tree_answers(reply.get_answers()?, count))
    };
    let answer = |answer: Result<TreeAnswer, Failure>| RoundAnswer::Tree(answer.unwrap_or_else(TreeAnswer::Failed));
    conclude(&driver, to, &calls, read, answer).await;
}

async fn operate(
    driver: Rc<Driver>,
    to: NodeIndex,
    capabilities: &Capabilities,
    items: Vec<(CallId, ReplicaRequest)>,
    mark: u64,
) {
    let mut request = capabilities.peer.execute_request();
    let mut wire = request.get().init_request();
    header(&driver).encode(wire.reborrow().init_header());
    wire.set_mark(mark);
    encode_peer_operations(wire.init_operations(items.len() as u32), items.iter().map(|(_, operation)| operation));
    let asked = bytes(request.get().reborrow_as_reader().total_size());
    let (reply, count, record_bytes_max) =
        (request.send().promise, items.len(), driver.node.membership.record_bytes_max());
    let calls: Vec<CallId> = items.into_iter().map(|(call, _)| call).collect();
    let read = async {
        let response = reply.await?;
        let reply = response.get()?.get_reply()?;
        driver.count(|traffic| {
            traffic.object_calls += 1;
            traffic.object_bytes += asked + bytes(reply.total_size());
        });
        driver.backpressure(&calls, Backpressure::decode(reply.get_header()?.get_paced_ms()));
        note_reported_positions(&driver, to, capabilities, reply.get_positions());
        Ok(decode_peer_results(reply.get_results()?, count, record_bytes_max))
    };
    let answer = |result: Result<ReplicaReply, Failure>| RoundAnswer::Peer(result.unwrap_or_else(ReplicaReply::Failed));
    conclude(&driver, to, &calls, read, answer).await;
}

async fn ask_to_move(
    driver: Rc<Driver>,
    to: NodeIndex,
    capabilities: &Capabilities,
    items: Vec<(CallId, MoveRequest)>,
) {
    let mut request = capabilities.peer.move_request();
    let mut wire = request.get().init_request();
    header(&driver).encode(wire.reborrow().init_header());
    encode_move_questions(wire.init_questions(items.len() as u32), items.iter().map(|(_, question)| question));
    let asked = bytes(request.get().reborrow_as_reader().total_size());
    let (reply, count, record_bytes_max) =
        (request.send().promise, items.len(), driver.node.membership.record_bytes_max());
    let calls: Vec<CallId> = items.into_iter().map(|(call, _)| call).collect();
    let read = async {
        let response = reply.await?;
        let reply = response.get()?.get_reply()?;
        driver.count(|traffic| {
            traffic.object_calls += 1;
            traffic.object_bytes += asked + bytes(reply.total_size());
        });
        driver.backpressure(&calls, Backpressure::decode(reply.get_header()?.get_paced_ms()));
        note_reported_positions(&driver, to, capabilities, reply.get_positions());
        // A new owner must not complete without the list of regions that the old owners already obey.
        if driver.node.membership.regions.note_term(to, reply.get_header()?.get_region_term()) {
            let message = "this node does not have the latest list of regions yet";
            return Ok(Err(Failure::new(dynamo::operation::ErrorCode::Unavailable, message)));
        }
        Ok(decode_move_answers(reply.get_answers()?, count, record_bytes_max))
    };
    let answer = |answer: Result<MoveAnswer, Failure>| RoundAnswer::Move(answer.unwrap_or_else(MoveAnswer::Failed));
    conclude(&driver, to, &calls, read, answer).await;
}

/// Remembers how many changes the other node's store has made durable. If the positions can't be decoded, they are ignored, and the answers
/// still count.
fn note_reported_positions(
    driver: &Driver,
    to: NodeIndex,
    capabilities: &Capabilities,
    positions: capnp::Result<capnp::primitive_list::Reader<'_, u64>>,
) {
    driver.node.membership.note_store_positions(
        &driver.node.membership.ring_snapshot(),
        to,
        capabilities.process,
        &decode_positions(positions).unwrap_or_default(),
    );
}

fn bytes(size: capnp::Result<capnp::MessageSize>) -> u64 {
    size.map_or(0, |size| 8 * size.word_count)
}

fn header(driver: &Driver) -> RequestHeader {
    let budget_ms = u32::try_from(CALL_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    RequestHeader { epoch: driver.node.membership.ring().epoch(), budget_ms, traceparent: None, hops: 0 }
}

/// Waits for a reply and passes the answers to the scheduler.
async fn conclude<T>(
    driver: &Rc<Driver>,
    to: NodeIndex,
    calls: &[CallId],
    read: impl Future<Output = Result<Result<Vec<T>, Failure>, capnp::Error>>,
    answer: impl Fn(Result<T, Failure>) -> RoundAnswer,
) {
    let limit = CALL_TIMEOUT * driver.change_links(|links| links.slowdown(to));
    let result = timeout(limit, read).await;
    driver.change_links(|links| links.arrived(to, result.is_err()));
    let answers: Vec<Answered> = match result {
        Ok(Ok(Ok(results))) => {
            calls.iter().copied().zip(results.into_iter().map(|result| answer(Ok(result)))).collect()
        }
        Ok(Ok(Err(failure))) => calls.iter().copied().map(|call| (call, answer(Err(failure.clone())))).collect(),
        Ok(Err(_)) | Err(_) => calls.iter().copied().map(|call| (call, RoundAnswer::Unanswered)).collect(),
    };
    driver.answered(answers);
}

/// Keeps the link to a node connected as needed, forever. `is_reached` follows the workers' link to it.
pub(super) async fn keep(driver: Rc<Driver>, to: NodeIndex, mut is_reached: watch::Receiver<bool>) {
    let (alive, broken) = driver.change_links(|links| {
        let link = &links.links[usize::from(to.0)];
        (Rc::clone(&link.alive), Rc::clone(&link.broken))
    });
    let mut failures = 0;
    loop {
        if driver.node.membership.ring_snapshot().shares_links && (failures == 0 || !*is_reached.borrow()) {
            until_needed(&driver, to, &mut is_reached, &alive).await;
        }
        match connecting::open(&driver.node.connector, to, Role::PeerBulk, failures > 0).await {
            Ok(connection) => {
                failures = 0;
                // A timeout on the previous connection must not close this one.
                let _ = broken.notified().now_or_never();
                let connection = Rc::new(connection);
                driver.change_links(|links| links.up(to, &connection));
                driver.tell([Input::PeerState { node: to, reachable: true }]);
                if monitor(&driver, to, &connection, &broken).await == End::Idle {
                    continue;
                }
                // The layout fetcher may still hold it.
                connection.connection.0.close();
            }
            Err(error) => {
                tracing::debug!(peer = to.0, why = error.explain().1, "no maintenance connection to a peer")
            }
        }
        mark_down(&driver, to);
        let wait_ms = (WAIT_MIN_MS << failures.min(8)).min(WAIT_MAX_MS);
        failures += 1;
        tokio::select! {
            () = sleep(Duration::from_millis(wait_ms / 2 + jitter() % (wait_ms / 2 + 1))) => {}
            () = alive.notified() => {}
        }
    }
}

/// Waits until a call is queued for a node. Meanwhile it reports each outage to the scheduler, which syncs with the node afterward.
async fn until_needed(driver: &Rc<Driver>, to: NodeIndex, is_reached: &mut watch::Receiver<bool>, wake: &Notify) {
    loop {
        if is_reached.has_changed().unwrap_or(true) || !*is_reached.borrow() {
            mark_down(driver, to);
        }
        if is_reached.wait_for(|is_reached| *is_reached).await.is_err() || is_reached.has_changed().is_err() {
            // The node has left the ring, and this task is about to be cancelled.
            return std::future::pending().await;
        }
        if driver.change_links(|links| links.stand_by(to)) {
            return;
        }
        driver.tell([Input::PeerState { node: to, reachable: true }]);
        tokio::select! {
            () = wake.notified() => {}
            _ = is_reached.changed() => is_reached.mark_changed(),
        }
    }
}

fn mark_down(driver: &Rc<Driver>, to: NodeIndex) {
    driver.change_links(|links| links.down(to));
    driver.tell([Input::PeerState { node: to, reachable: false }]);
}

#[derive(PartialEq, Eq)]
enum End {
    Idle,
    Failed,
}

/// Waits until a connection has ended, no longer answers, or is no longer needed.
async fn monitor(driver: &Rc<Driver>, to: NodeIndex, connection: &PeerConnection, broken: &Notify) -> End {
    loop {
        tokio::select! {
            _ = connection.connection.0.closed() => return End::Failed,
            () = broken.notified() => {
                driver.change_links(|links| links.extend_timeouts(to));
                return End::Failed;
            }
            () = sleep(PING_EVERY) => {}
        }
        if driver.node.membership.ring_snapshot().shares_links && driver.change_links(|links| links.release_if_idle(to))
        {
            return End::Idle;
        }
        // On a slow link, the answer waits behind those of bulk calls.
        let is_busy = driver.change_links(|links| links.link(to).is_some_and(|link| link.in_flight > 0));
        let slowdown = if is_busy { driver.change_links(|links| links.slowdown(to)) } else { 1 };
        let limit = (PING_TIMEOUT * slowdown).max(2 * connection.round_trip);
        if timeout(limit, connection.node.ping_request().send().promise).await.is_err()
            && connection.connection.0.last_received_at().elapsed() >= limit
        {
            if is_busy {
                driver.change_links(|links| links.extend_timeouts(to));
            }
            return End::Failed;
        }
    }
}

#[cfg(test)]
mod tests {
    use dynamo::{layout::View, peer::TreePath};

    use super::{
        CallId, ClusterVersion, Instant, Link, Links, NodeIndex, SLOWDOWN_LIFETIME, Sketch, TreeQuery, TreeRequest,
    };

    #[test]
    fn sketches_are_sent_only_from_cluster_version_5() {
        let (view, path) = (View { prefix: 0, bits: 0, lo: 1, hi: 1 }, TreePath { prefix: 0, bits: 0 });
        let (question, mut link) = (TreeRequest { view, path, ask: TreeQuery::Keys(9) }, Link::default());
        for version in [4, 5] {
            link.ask(CallId(1), question, Sketch(vec![7; 3]), ClusterVersion(version));
        }
        let cells: Vec<usize> = link.questions.iter().map(|(_, (_, sketch))| sketch.0.len()).collect();
        assert_eq!(cells, [0, 3]);
    }

    #[test]
    fn the_timeouts_of_one_link_double_up_to_a_limit_and_recover() {
        let (mut links, slow) = (Links::default(), NodeIndex(1));
        links.grow(2);
        for factor in [2, 4, 8, 8] {
            links.extend_timeouts(slow);
            assert_eq!((links.slowdown(NodeIndex(0)), links.slowdown(slow)), (1, factor));
        }
        links.links[1].slowdown = Some((8, Instant::now() - SLOWDOWN_LIFETIME));
        assert_eq!(links.slowdown(slow), 1);
    }
}
