//! One worker's *links* to the other nodes, each of which has send queues and a circuit breaker. An operation that
//! never left its queue is reported as definitely not sent.
//!
//! [`super::connecting`] maintains the connections, and [`super::calls`] sends the calls. In a large ring, a worker has
//! links to only its share of the peers, and reaches the rest through other workers ([`super::relay`]).

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    rc::{Rc, Weak},
    sync::Arc,
    time::Duration,
};

use dynamo::{
    command::Command,
    coordinator::{CallId, ForwardFailed, Input, PeerCallResult},
    ident::NodeId,
    layout::{MemberState, NodeIndex},
    operation::{Action, Step},
    peer_health::{Breaker, BreakerState, DisconnectReason, Settings},
    replica::{ReplicaAction, ReplicaRequest},
    tick::Tick,
    transaction::AttemptId,
};
use schema::{
    convert::{TraceContext, operation_bytes, peer_operation_bytes},
    peer_capnp::peer,
};
use tokio::sync::Notify;
use wire::DirectMethod;

use super::{
    Connector,
    connecting::PeerConnection,
    outbox::{Outbox, OutgoingBatch, Urgency, Waiting},
    relay::{Caller, Mail, Notice, Relay, Request},
    timeouts::{DistanceEstimator, RttEstimator},
};
use crate::membership::{ProcessId, RingSnapshot};

pub(super) use super::relay::{Ask, Forward};

/// The RPC interfaces (Cap'n Proto capabilities) of a peer, on this worker's connection to it.
#[derive(Clone)]
pub struct Capabilities {
    /// Identifies the peer's current process.
    pub process: ProcessId,
    pub(super) kv_execute: Rc<DirectMethod>,
    pub(super) peer_execute: Rc<DirectMethod>,
    /// The interface to the peer's replica and Merkle trees.
    pub peer: peer::Client,
}

/// The links of one worker, by node index. The link of an unused index is closed.
pub struct Links {
    /// The byte limit of each send queue, derived from the memory limit.
    outbox_bytes: usize,
    /// The link to each peer; `None` if this worker has only ever reached it through another worker.
    links: Vec<Option<Box<Link>>>,
    known: Arc<RingSnapshot>,
    relay: Relay,
    /// Peers that are unreachable according to the workers that connect to them.
    reported_down: BTreeSet<NodeIndex>,
    /// Peers that became reachable or unreachable, to be reported to the coordinator.
    changes: VecDeque<(NodeIndex, bool)>,
    /// Changed round-trip times, to be reported to the coordinator.
    distances: Vec<(NodeIndex, u32)>,
    /// Operations that could not be sent, to be reported to the coordinator.
    unsent: Vec<Input>,
    dropped_repairs: u64,
    expired: u64,
    /// Peers for which a call may be ready to be sent.
    ready: Vec<NodeIndex>,
}

struct Link {
    /// The node; `None` when it has left.
    node: Option<NodeId>,
    /// Reads have a queue of their own, because a batch is answered when all of it is done, and a read must not wait for a slow disk.
    reads: Outbox<Ask>,
    writes: Outbox<Ask>,
    /// Writes of clients that wait for each of them, which must not wait for those of others.
    single_writes: Outbox<Ask>,
    /// Operations for the node's coordinator, by [`ForwardKind`].
    forwards: [Outbox<Forward>; ForwardKind::ALL.len()],
    state: PeerLinkState,
    connection: Weak<PeerConnection>,
    calls_in_flight: usize,
    /// Whether an operation was queued since the last check for idleness.
    is_used: bool,
    /// Notified when a closed connection may be needed.
    demand: Rc<Notify>,
    breaker: Breaker,
    /// Of calls and of pings. They are kept when the connection ends: they are the best guess for the next one.
    round_trips: RttEstimator,
    pings: RttEstimator,
    distance: DistanceEstimator,
    distance_ms: Option<u32>,
    /// What was last reported to the coordinator.
    is_reachable: bool,
    /// Notified when the peer should be pinged.
    probe: Rc<Notify>,
    /// Notified when the peer answers neither calls nor pings.
    silence: Rc<Notify>,
}

/// The state of the connection to a node.
enum PeerLinkState {
    /// Not connected yet, or closed as idle. The peer counts as reachable: operations wait for an attempt to connect.
    Opening,
    Up(Capabilities),
    /// Not connected: operations are not sent.
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    /// Reads of a replica.
    Read,
    /// Writes to a replica, which answers as fast as its disk.
    Write,
    /// Like `Write`, for clients that wait for each write before they send the next.
    SingleWrite,
    /// Operations for a coordinator.
    Forwarded(ForwardKind),
}

/// Each kind has a queue of its own, because a call is answered when all of its operations have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForwardKind {
    Read,
    Write,
    /// The steps of transactions that never wait for intents. All other kinds may be waiting for these.
    Step,
    /// Prepares, which may also be waiting for those of other attempts.
    Prepare,
}

impl ForwardKind {
    const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Step, Self::Prepare];

    fn of(action: &Action) -> Self {
        match action {
            Action::Step { step, .. } => match **step {
                Step::Prepare { .. } => Self::Prepare,
                Step::Read { .. } => Self::Write,
                Step::Record(_) | Step::Resolve { .. } | Step::Release(_) | Step::Backups(_) => Self::Step,
            },
            _ if action.is_write() => Self::Write,
            _ => Self::Read,
        }
    }

    fn outbox(self, bytes_max: usize) -> Outbox<Forward> {
        fn attempt((_, command): &Forward) -> Option<AttemptId> {
            let Action::Step { step, .. } = &command.action else { return None };
            if let Step::Prepare { attempt, .. } = **step { Some(attempt) } else { None }
        }
        match self {
            Self::Prepare => Outbox::separating(bytes_max, |one, other| attempt(one) == attempt(other)),
            Self::Read | Self::Write | Self::Step => Outbox::new(bytes_max),
        }
    }
}

/// A call that is about to be sent.
pub(crate) enum OutgoingCall {
    Asks(ReplicaCall),
    /// Operations for the node's coordinator, all of one kind.
    Forwards(CallKind, NodeIndex, Rc<DirectMethod>, OutgoingBatch<Forward>),
}

/// Operations for a node's replica, either reads or writes.
pub(crate) struct ReplicaCall {
    pub(super) kind: CallKind,
    pub(super) to: NodeIndex,
    pub(super) process: ProcessId,
    pub(super) execute: Rc<DirectMethod>,
    pub(super) batch: OutgoingBatch<Ask>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallProgress {
    /// It should have been answered by now.
    Overdue {
        /// Whether it waits for the node's disk.
        is_write: bool,
    },
    Answered {
        /// The duration of the call.
        round_trip: Duration,
        /// Whether it was overdue.
        is_late: bool,
        /// Whether it waited for the node's disk.
        is_write: bool,
    },
    /// It was answered, but its duration indicates nothing about the peer.
    MessageReceived,
}

impl Links {
    /// The links of a worker. It has none until [`Self::follow`].
    pub fn new(connector: &Connector, worker: usize, known: &Arc<RingSnapshot>) -> Self {
        let outbox_bytes = connector.config.memory.queue_bytes();
        let (known, relay) = (Arc::clone(known), Relay::new(worker, Arc::clone(&connector.mailboxes), outbox_bytes));
        let (links, reported_down, changes, unsent, ready) = Default::default();
        Self {
            outbox_bytes,
            links,
            known,
            relay,
            reported_down,
            changes,
            unsent,
            distances: Vec::new(),
            dropped_repairs: 0,
            expired: 0,
            ready,
        }
    }

    /// Follows a change of the ring: adds links to new members, and closes those to removed ones. When the ring becomes large, the
    /// links that other workers take over finish their calls first.
    pub fn follow(&mut self, known: &Arc<RingSnapshot>) {
        self.known = Arc::clone(known);
        let members = &known.layout().members;
        self.links.resize_with(members.len().max(self.links.len()), || None);
        for (at, member) in (0..).map(NodeIndex).zip(members) {
            let node = (member.state != MemberState::Gone).then_some(member.id);
            let is_relayed = self.is_relayed(at);
            match self.get(at) {
                None if is_relayed => continue,
                None => self.links[usize::from(at.0)] = Some(Box::new(Link::new(node, self.outbox_bytes))),
                Some(link) if link.node != node => {
                    self.down(at);
                    let is_reachable = self.link(at).is_reachable;
                    *self.link(at) =
                        Link { is_reachable, ..Link::new(node.filter(|_| !is_relayed), self.outbox_bytes) };
                    self.settle(at);
                }
                // The peer may have become a partner.
                Some(link) => link.demand.notify_one(),
            }
            if is_relayed {
                self.changes.push_back((at, !self.reported_down.contains(&at)));
            }
        }
    }

    /// Whether this worker has a link to a member, and so needs a task to connect it.
    pub(crate) fn has(&self, node: NodeIndex) -> bool {
        self.get(node).is_some_and(|link| link.node.is_some())
    }

    /// Whether new operations for a peer go through another worker.
    pub(super) fn is_relayed(&self, node: NodeIndex) -> bool {
        self.known.shares_links && self.known.link_worker(node) != self.relay.worker
    }

    /// The connection to a peer, if it is open and the peer responds.
    pub fn connection(&self, node: NodeId) -> Option<Rc<PeerConnection>> {
        self.get(self.known.index_of(node)?).filter(|link| link.takes())?.connection.upgrade()
    }

    /// Queues an operation for a replica.
    pub fn ask(
        &mut self,
        to: NodeIndex,
        call: Option<CallId>,
        operation: ReplicaRequest,
        (deadline, trace): (Tick, Option<TraceContext>),
        urgency: Urgency,
    ) {
        let bytes = peer_operation_bytes(&operation);
        let caller = call.map(|call| Caller { worker: self.relay.worker, call });
        let waiting = Waiting { item: (caller, operation), bytes, deadline, trace };
        if self.is_relayed(to) {
            self.relay.request(self.known.link_worker(to), Request::Ask(to, waiting, urgency), bytes);
        } else {
            self.queue_ask(to, waiting, urgency);
        }
    }

    /// Whether this worker can send reads to a peer without queueing them.
    pub(crate) fn can_read_at_once(&self, to: NodeIndex) -> bool {
        let is_open = |link: &Link| matches!(link.state, PeerLinkState::Up(_)) && link.takes() && link.reads.is_open();
        !self.is_relayed(to) && self.get(to).is_some_and(is_open)
    }

    /// The call for reads whose results the caller handles itself. Only after [`Self::can_read_at_once`].
    pub(crate) fn read_at_once(
        &mut self,
        to: NodeIndex,
        reads: impl Iterator<Item = ReplicaRequest>,
        deadline: Tick,
    ) -> ReplicaCall {
        let link = self.link(to);
        let PeerLinkState::Up(up) = &link.state else { unreachable!("the connection was open a moment ago") };
        let batch = OutgoingBatch { items: reads.map(|read| (None, read)).collect(), deadline, trace: None };
        (link.is_used, link.calls_in_flight) = (true, link.calls_in_flight + 1);
        link.reads.note_call();
        ReplicaCall { kind: CallKind::Read, to, process: up.process, execute: Rc::clone(&up.peer_execute), batch }
    }

    /// Queues an operation for a coordinator.
    pub fn forward(
        &mut self,
        to: NodeIndex,
        call: CallId,
        operation: Command,
        (deadline, trace): (Tick, Option<TraceContext>),
    ) {
        let bytes = operation_bytes(&operation);
        let waiting = Waiting { item: (Caller { worker: self.relay.worker, call }, operation), bytes, deadline, trace };
        if self.is_relayed(to) {
            self.relay.request(self.known.link_worker(to), Request::Forward(to, Box::new(waiting)), bytes);
        } else {
            self.queue_forward(to, waiting);
        }
    }

    /// Queues the operations of other workers, and returns the notices that concern this worker's coordinator.
    pub fn receive(&mut self, Mail { requests, mut notices, .. }: Mail) -> Vec<Notice> {
        for request in requests {
            match request {
                Request::Ask(to, waiting, urgency) => self.queue_ask(to, waiting, urgency),
                Request::Forward(to, waiting) => self.queue_forward(to, *waiting),
            }
        }
        notices.retain(|notice| {
            let Notice::Reachable(node, is_reachable) = *notice else { return true };
            match is_reachable {
                true => self.reported_down.remove(&node),
                false => self.reported_down.insert(node),
            };
            self.is_relayed(node)
        });
        notices
    }

    /// Returns a result to the worker that relayed its operation.
    pub(crate) fn notify(&mut self, worker: usize, notice: Notice) {
        self.relay.notify(worker, notice);
    }

    fn queue_ask(&mut self, to: NodeIndex, waiting: Waiting<Ask>, urgency: Urgency) {
        let Some(link) = self.use_link(to) else { return self.ask_unsent(waiting.item) };
        if let Err(item) = link.asks(CallKind::of(&waiting.item.1.action, urgency)).push(waiting, urgency) {
            self.ask_unsent(item);
        }
    }

    fn queue_forward(&mut self, to: NodeIndex, waiting: Waiting<Forward>) {
        let Some(link) = self.use_link(to) else { return self.forward_unsent(&waiting.item) };
        let outbox = &mut link.forwards[ForwardKind::of(&waiting.item.1.action) as usize];
        if let Err(item) = outbox.push(waiting, Urgency::Awaited) {
            self.forward_unsent(&item);
        }
    }

    /// The link for an operation, unless the peer is unreachable. Has its connection opened if necessary.
    fn use_link(&mut self, to: NodeIndex) -> Option<&mut Link> {
        let link = self.links.get_mut(usize::from(to.0))?.as_deref_mut().filter(|link| link.takes())?;
        if !mem::replace(&mut link.is_used, true) {
            link.demand.notify_one();
        }
        self.ready.push(to);
        Some(link)
    }

    /// Takes the calls that can be sent, and delivers what is relayed.
    pub(crate) fn depart(&mut self, now: Tick, departures: &mut Vec<OutgoingCall>) {
        let (mut late_asks, mut late_forwards) = (Vec::new(), Vec::new());
        self.ready.dedup();
        for to in self.ready.drain(..) {
            let Some(link) = self.links[usize::from(to.0)].as_deref_mut() else { continue };
            let PeerLinkState::Up(Capabilities { process, kv_execute, peer_execute, .. }) = &link.state else {
                continue;
            };
            let asks = [
                (CallKind::Read, &mut link.reads),
                (CallKind::SingleWrite, &mut link.single_writes),
                (CallKind::Write, &mut link.writes),
            ];
            for (kind, outbox) in asks {
                while let Some(batch) = outbox.next_call(now, &mut late_asks) {
                    link.calls_in_flight += 1;
                    let (process, execute) = (*process, Rc::clone(peer_execute));
                    departures.push(OutgoingCall::Asks(ReplicaCall { kind, to, process, execute, batch }));
                }
            }
            for (kind, outbox) in ForwardKind::ALL.map(CallKind::Forwarded).into_iter().zip(&mut link.forwards) {
                while let Some(departure) = outbox.next_call(now, &mut late_forwards) {
                    link.calls_in_flight += 1;
                    departures.push(OutgoingCall::Forwards(kind, to, Rc::clone(kv_execute), departure));
                }
            }
        }
        self.expired += (late_asks.len() + late_forwards.len()) as u64;
        late_asks.into_iter().for_each(|item| self.ask_unsent(item));
        late_forwards.iter().for_each(|item| self.forward_unsent(item));
        for refused in self.relay.flush() {
            match refused {
                Request::Ask(_, waiting, _) => self.ask_unsent(waiting.item),
                Request::Forward(_, waiting) => self.forward_unsent(&waiting.item),
            }
        }
    }

    /// Flags the writes that are queued now, for [`Links::has_flagged`].
    pub(crate) fn flag_queued(&mut self) {
        for link in self.links.iter_mut().flatten() {
            link.writes.flag_queued();
            link.single_writes.flag_queued();
        }
    }

    /// Whether a flagged write is still queued.
    pub(crate) fn has_flagged(&self) -> bool {
        self.links.iter().flatten().any(|link| link.writes.has_flagged() || link.single_writes.has_flagged())
    }

    /// A connection to a node was opened.
    pub(super) fn up(&mut self, now: Tick, node: NodeIndex, connection: &Rc<PeerConnection>) {
        let link = self.link(node);
        link.breaker.connected(now);
        link.state = PeerLinkState::Up(connection.capabilities.clone());
        link.connection = Rc::downgrade(connection);
        self.settle(node);
    }

    /// Gives up a connection that is not needed and was not used since the last check; the caller closes it. `is_monitored`: gossip
    /// would report the peer's failure.
    pub(super) fn release_if_idle(&mut self, now: Tick, node: NodeIndex, is_monitored: bool) -> bool {
        let is_optional = self.is_relayed(node) || is_monitored && !self.known.is_partner(node);
        let link = self.link(node);
        // Operations wait in the queues of an open connection only behind calls in flight.
        let is_idle = !mem::take(&mut link.is_used) && link.calls_in_flight == 0 && !link.breaker.is_suspect(now);
        if is_optional && is_idle {
            link.state = PeerLinkState::Opening;
        }
        is_optional && is_idle
    }

    /// `None` if a connection to the peer is needed now; otherwise what is notified when that may have changed.
    pub(super) fn awaited_demand(&self, node: NodeIndex) -> Option<Rc<Notify>> {
        let link = self.own(node);
        (!link.is_used && !self.known.is_partner(node)).then(|| Rc::clone(&link.demand))
    }

    /// The connection to a node has ended, or could not be made. Queued operations are reported as not sent.
    pub(super) fn down(&mut self, node: NodeIndex) {
        self.link(node).state = PeerLinkState::Down;
        self.settle(node);
    }

    /// The time to wait before the next attempt to connect.
    pub(super) fn wait(&mut self, node: NodeIndex, reason: DisconnectReason, jitter: u64) -> Duration {
        self.link(node).breaker.reconnect_pause(reason, jitter)
    }

    /// Records the progress of a call.
    pub(super) fn record_progress(&mut self, now: Tick, node: NodeIndex, progress: CallProgress) {
        let link = self.link(node);
        match progress {
            CallProgress::Overdue { is_write } => link.breaker.call_overdue(now, is_write),
            CallProgress::Answered { round_trip, is_late, is_write } => {
                link.breaker.call_answered(now, is_late, is_write);
                link.round_trips.observe(round_trip);
            }
            CallProgress::MessageReceived => link.breaker.message_received(now),
        }
        if matches!(link.breaker.state(), BreakerState::Slow { .. }) {
            // The task that keeps the connection starts the trial after the pause.
            link.probe.notify_one();
        }
        self.settle(node);
    }

    /// A call has ended, with or without an answer.
    pub(super) fn ended(&mut self, node: NodeIndex, kind: CallKind) {
        let link = self.link(node);
        link.calls_in_flight = link.calls_in_flight.saturating_sub(1);
        match kind {
            CallKind::Forwarded(kind) => link.forwards[kind as usize].arrived(),
            CallKind::Read | CallKind::Write | CallKind::SingleWrite => link.asks(kind).arrived(),
        }
        self.ready.push(node);
    }

    /// Records a round trip that needed no disk.
    pub(super) fn measure_distance(&mut self, node: NodeIndex, round_trip: Duration) {
        let distance_ms = self.link(node).distance.observe(round_trip);
        self.set_distance(node, distance_ms);
    }

    pub(super) fn set_distance(&mut self, node: NodeIndex, distance_ms: u32) {
        let link = self.link(node);
        if link.distance_ms.replace(distance_ms) != Some(distance_ms) {
            link.forwards.iter_mut().for_each(|outbox| outbox.is_distant = distance_ms > 0);
            for outbox in [&mut link.reads, &mut link.writes, &mut link.single_writes] {
                outbox.is_distant = distance_ms > 0;
            }
            self.distances.push((node, distance_ms));
            if self.known.shares_links && !self.is_relayed(node) {
                self.relay.announce(|| Notice::Distance(node, distance_ms));
            }
        }
    }

    /// The network's round-trip time to a node; 0 if it is close.
    pub(super) fn distance_ms(&self, node: NodeIndex) -> u32 {
        self.own(node).distance_ms.unwrap_or(0)
    }

    /// The distances that changed since the last call.
    pub(crate) fn new_distances(&mut self) -> std::vec::Drain<'_, (NodeIndex, u32)> {
        self.distances.drain(..)
    }

    /// A ping was answered.
    pub(super) fn ponged(&mut self, now: Tick, node: NodeIndex, round_trip: Duration) {
        let link = self.link(node);
        link.breaker.message_received(now);
        link.pings.observe(round_trip);
        self.measure_distance(node, round_trip);
        self.settle(node);
    }

    /// A ping that was sent at `began` was not answered in time. Opens the breaker and returns `true` if nothing else has arrived since
    /// either.
    pub(super) fn unanswered(&mut self, node: NodeIndex, began: Tick) -> bool {
        let link = self.link(node);
        let is_silent = link.breaker.is_quiet_since(began);
        if is_silent {
            link.breaker.went_silent();
            link.silence.notify_waiters();
            self.settle(node);
        }
        is_silent
    }

    /// Starts the trial of a slow peer if its pause is over; otherwise returns the rest of the pause, and `None` for a peer that is not
    /// slow.
    pub(super) fn rest(&mut self, now: Tick, node: NodeIndex) -> Option<Duration> {
        let breaker = &mut self.link(node).breaker;
        match breaker.state() {
            BreakerState::Slow { until } if until <= now => {
                breaker.start_trial(now);
                self.settle(node);
                None
            }
            BreakerState::Slow { until } => Some(Duration::from_millis(until.since(now))),
            BreakerState::Closed | BreakerState::Silent => None,
        }
    }

    /// The circuit breaker for a node.
    pub(super) fn breaker(&self, node: NodeIndex) -> &Breaker {
        &self.own(node).breaker
    }

    /// The time after which a call to a node counts as overdue.
    pub(super) fn call_timeout(&self, node: NodeIndex) -> Duration {
        self.own(node).round_trips.for_call()
    }

    /// The timeout of a ping to a node; also the time after which an unanswered call causes a ping.
    pub(super) fn ping_timeout(&self, node: NodeIndex) -> Duration {
        self.own(node).pings.for_ping(self.distance_ms(node))
    }

    /// A call that was sent at `began` has no answer yet. If nothing else has arrived since either, the peer is pinged.
    pub(super) fn request_ping(&self, node: NodeIndex, began: Tick) {
        let link = self.own(node);
        if link.breaker.is_quiet_since(began) {
            link.probe.notify_one();
        }
    }

    /// Notified when a node should be pinged.
    pub fn probe(&self, node: NodeIndex) -> Rc<Notify> {
        self.get(node).map(|link| Rc::clone(&link.probe)).unwrap_or_default()
    }

    /// Notified when a node answers neither calls nor pings.
    pub(super) fn silence(&self, node: NodeIndex) -> Rc<Notify> {
        Rc::clone(&self.own(node).silence)
    }

    /// The next peer that became reachable (`true`) or unreachable since the last call.
    pub(crate) fn next_change(&mut self) -> Option<(NodeIndex, bool)> {
        self.changes.pop_front()
    }

    /// The operations that were not sent, since the last call.
    pub(crate) fn unsent(&mut self) -> std::vec::Drain<'_, Input> {
        self.unsent.drain(..)
    }

    /// The number of read repairs that were not sent, since the last call.
    pub(crate) fn take_dropped_repairs(&mut self) -> u64 {
        mem::take(&mut self.dropped_repairs)
    }

    /// The number of operations that were not sent because their deadline had passed, since the last call.
    pub(crate) fn take_expired(&mut self) -> u64 {
        mem::take(&mut self.expired)
    }

    fn link(&mut self, node: NodeIndex) -> &mut Link {
        self.links[usize::from(node.0)].as_deref_mut().expect("calls and connections belong to a link")
    }

    fn own(&self, node: NodeIndex) -> &Link {
        self.get(node).expect("calls and connections belong to a link")
    }

    fn get(&self, node: NodeIndex) -> Option<&Link> {
        self.links.get(usize::from(node.0))?.as_deref()
    }

    /// Updates a link after a change: if the peer is unreachable, its queued operations are reported as not sent; if its reachability
    /// changed, that is reported to the coordinator.
    fn settle(&mut self, node: NodeIndex) {
        let link = self.link(node);
        let is_reachable = link.takes();
        if is_reachable {
            self.ready.push(node);
        } else {
            let writes = link.single_writes.give_up().chain(link.writes.give_up());
            let asks: Vec<_> = link.reads.give_up().chain(writes).collect();
            let forwards: Vec<_> = link.forwards.iter_mut().flat_map(Outbox::give_up).collect();
            asks.into_iter().for_each(|item| self.ask_unsent(item));
            forwards.iter().for_each(|item| self.forward_unsent(item));
        }
        let link = self.link(node);
        if link.is_reachable != is_reachable {
            link.is_reachable = is_reachable;
            if !self.is_relayed(node) {
                self.changes.push_back((node, is_reachable));
            }
            // Also in a small ring: the other workers rely on it as soon as the ring is large.
            if self.known.link_worker(node) == self.relay.worker {
                self.relay.announce(|| Notice::Reachable(node, is_reachable));
            }
        }
    }

    fn ask_unsent(&mut self, (caller, _): Ask) {
        match caller {
            Some(Caller { worker, call }) => {
                self.report_unsent(worker, Input::Peer { call, result: PeerCallResult::NotSent })
            }
            None => self.dropped_repairs += 1,
        }
    }

    fn forward_unsent(&mut self, &(Caller { worker, call }, _): &Forward) {
        self.report_unsent(worker, Input::Forwarded { call, result: Err(ForwardFailed { sent: false }) });
    }

    fn report_unsent(&mut self, worker: usize, input: Input) {
        match worker == self.relay.worker {
            true => self.unsent.push(input),
            false => self.relay.notify(worker, Notice::Unsent(Box::new(input))),
        }
    }
}

impl CallKind {
    fn of(action: &ReplicaAction, urgency: Urgency) -> Self {
        match action {
            ReplicaAction::Read | ReplicaAction::Witness(_) | ReplicaAction::Digest | ReplicaAction::ReadHint => {
                Self::Read
            }
            ReplicaAction::Merge { .. } | ReplicaAction::Vote(_) | ReplicaAction::Hint { .. } => match urgency {
                Urgency::Single => Self::SingleWrite,
                Urgency::Awaited | Urgency::Repair => Self::Write,
            },
        }
    }

    pub(super) fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::SingleWrite)
    }
}

impl Link {
    fn new(node: Option<NodeId>, outbox_bytes: usize) -> Self {
        Self {
            node,
            reads: Outbox::new(outbox_bytes),
            writes: Outbox::new(outbox_bytes),
            single_writes: Outbox::new(outbox_bytes),
            forwards: ForwardKind::ALL.map(|kind| kind.outbox(outbox_bytes)),
            state: if node.is_some() { PeerLinkState::Opening } else { PeerLinkState::Down },
            connection: Weak::new(),
            calls_in_flight: 0,
            is_used: false,
            demand: Rc::default(),
            breaker: Breaker::new(&Settings::NODE),
            round_trips: RttEstimator::default(),
            pings: RttEstimator::default(),
            distance: DistanceEstimator::default(),
            distance_ms: None,
            is_reachable: true,
            probe: Rc::new(Notify::new()),
            silence: Rc::new(Notify::new()),
        }
    }

    /// The queue of a kind of operations for the replica.
    fn asks(&mut self, kind: CallKind) -> &mut Outbox<Ask> {
        match kind {
            CallKind::SingleWrite => &mut self.single_writes,
            CallKind::Write => &mut self.writes,
            CallKind::Read | CallKind::Forwarded(_) => &mut self.reads,
        }
    }

    /// Whether operations for the node are accepted.
    fn takes(&self) -> bool {
        match self.state {
            PeerLinkState::Opening => true,
            PeerLinkState::Up(_) => !self.breaker.is_open(),
            PeerLinkState::Down => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{CallKind, ReplicaAction, Urgency};

    #[test]
    fn single_writes_leave_in_calls_of_their_own() {
        let write = ReplicaAction::Merge { record: Bytes::new(), kind: dynamo::replica::MergeKind::Repair };
        let kinds = [Urgency::Single, Urgency::Awaited, Urgency::Repair].map(|urgency| CallKind::of(&write, urgency));
        assert_eq!(kinds, [CallKind::SingleWrite, CallKind::Write, CallKind::Write]);
        assert_eq!(CallKind::of(&ReplicaAction::Read, Urgency::Single), CallKind::Read);
    }
}
