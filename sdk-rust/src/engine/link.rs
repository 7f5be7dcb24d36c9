//! The client's state for one node, called a *link*: the connection's state, the operations queued for the node, and
//! its circuit breaker.
//!
//! The breaker is tied to the connection. A link that fails is marked down, so routing avoids it, and it reconnects in
//! the background with exponential backoff. Only a completed handshake makes it usable again, so no application
//! operation is used as a probe.

use std::time::{Duration, Instant};

use dynamo::{
    ident::NodeId,
    layout::NodeIndex,
    peer_health::{Breaker, DisconnectReason, Settings},
    tick::Tick,
};

use crate::{
    engine::{
        Call,
        send_queue::{SendQueues, Traffic},
        silence::Silence,
    },
    random::Random,
    routing::Kind,
};

/// The weight of a new measurement in the moving average of latency.
const LATENCY_WEIGHT: f32 = 0.2;

/// Identifies a link for the life of the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LinkId(pub(crate) usize);

/// The state of a link's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// No connection was needed yet, or recently.
    Idle,
    /// The connection is being opened. `down` is true if the link was down before, so that routing still avoids it.
    Connecting { down: bool },
    /// Connected.
    Up,
    /// The connection has failed. It is reopened at `until`, or when an operation needs it.
    Down { until: Instant },
}

pub(crate) struct Link {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) addresses: Vec<String>,
    pub(crate) state: LinkState,
    /// Why the last attempt to connect failed.
    pub(crate) problem: String,
    /// The node's index in the layout; `None` once the node has left.
    pub(super) member: Option<NodeIndex>,
    pub(super) queues: SendQueues,
    pub(super) calls_max: u32,
    /// The node's round-trip time to its farthest peer; `None` until it has reported a distant one.
    pub(super) distance_ms: Option<u32>,
    /// The average size of its replies to reads.
    pub(super) answer_bytes: f32,
    /// The average latency of calls with writes. It is tracked separately, because fast reads dominate the overall
    /// average.
    pub(super) write_latency_micros: f32,
    /// When its connection was last needed or opened.
    pub(crate) used_at: Instant,
    /// How long the node delayed the latest writes in favor of other clients, and when that report expires.
    pub(super) paced: Duration,
    pub(super) paced_until: Instant,
    /// The end of a backoff that the node has requested.
    pub(super) avoid_until: Option<Instant>,
    /// When the node last reported its time, and that time in milliseconds since 1970; 0 until it has.
    pub(super) clock: (Instant, u64),
    pub(super) silence: Silence,
    pub(super) dirty: bool,
    /// The connection uses an address that the node no longer has. It is replaced as soon as no call is in flight on
    /// it.
    pub(super) is_outdated: bool,
    breaker: Breaker,
    /// The origin of the circuit breaker's ticks.
    created: Instant,
}

impl Link {
    pub(super) fn new(node: NodeId, now: Instant) -> Self {
        Self {
            node,
            name: String::new(),
            addresses: Vec::new(),
            state: LinkState::Idle,
            problem: String::new(),
            member: None,
            queues: SendQueues::new(now),
            calls_max: u32::MAX,
            distance_ms: None,
            answer_bytes: 0.0,
            write_latency_micros: 0.0,
            used_at: now,
            paced: Duration::ZERO,
            paced_until: now,
            avoid_until: None,
            clock: (now, 0),
            silence: Silence::default(),
            dirty: false,
            is_outdated: false,
            breaker: Breaker::new(&Settings::CLIENT),
            created: now,
        }
    }

    pub(crate) fn is_member(&self) -> bool {
        self.member.is_some()
    }

    pub(crate) fn is_up(&self) -> bool {
        self.state == LinkState::Up
    }

    /// Whether the last attempt to reach the node failed.
    pub(crate) fn is_down(&self) -> bool {
        matches!(self.state, LinkState::Down { .. })
    }

    /// Whether the link has not been marked down.
    pub(super) fn is_sound(&self) -> bool {
        match self.state {
            LinkState::Idle | LinkState::Up | LinkState::Connecting { down: false } => true,
            LinkState::Connecting { down: true } | LinkState::Down { .. } => false,
        }
    }

    /// Whether routing may use it.
    pub(super) fn is_usable(&self, now: Instant) -> bool {
        self.is_sound() && !self.is_outdated && self.avoid_until.is_none_or(|until| now >= until)
    }

    /// Whether a newly queued operation needs a connection to be opened.
    pub(super) fn needs_connection(&self) -> bool {
        match self.state {
            LinkState::Idle | LinkState::Down { .. } => true,
            LinkState::Connecting { .. } | LinkState::Up => false,
        }
    }

    /// Sets the node's addresses. If they have changed, a link that is down is tried again at once.
    pub(super) fn moved(&mut self, addresses: &[String], now: Instant) {
        let before = std::mem::replace(&mut self.addresses, addresses.to_vec());
        if before.is_empty() || before == addresses {
            return;
        }
        self.breaker.moved();
        match &mut self.state {
            LinkState::Idle => {}
            LinkState::Down { until } => *until = now,
            // A connection that is being opened may use the old address. If it succeeds, it still leads to this node.
            LinkState::Connecting { .. } | LinkState::Up => self.is_outdated = true,
        }
    }

    /// Whether its connection can be closed: the node has left or moved, and no call is in flight.
    pub(super) fn is_to_be_closed(&self) -> bool {
        self.is_up() && !self.queues.has_calls() && (self.is_outdated || self.member.is_none())
    }

    pub(super) fn connecting(&mut self, now: Instant) {
        self.is_outdated = false;
        let down = !self.is_usable(now);
        self.state = LinkState::Connecting { down };
    }

    pub(super) fn connected(&mut self, now: Instant, calls_max: u32) {
        (self.state, self.used_at) = (LinkState::Up, now);
        self.queues.reset(now);
        self.calls_max = calls_max.max(1);
        (self.avoid_until, self.paced) = (None, Duration::ZERO);
        self.breaker.connected(self.tick(now));
    }

    /// Records that the connection was lost, could not be opened, or was abandoned. Returns when to reconnect.
    pub(super) fn disconnected(&mut self, now: Instant, reason: DisconnectReason, random: &mut Random) -> Instant {
        let until = now + self.breaker.reconnect_pause(reason, random.next());
        self.queues.reset(now);
        self.state = LinkState::Down { until };
        until
    }

    /// Records that a call has finished, with or without a reply.
    pub(super) fn call_ended(&mut self, call: &Call) {
        let queue = &mut self.queues[call.traffic];
        queue.calls = queue.calls.saturating_sub(1);
        queue.has_newest_ended |= call.sent_at == queue.last_sent;
        queue.large_bytes = queue.large_bytes.saturating_sub(call.large_bytes);
        queue.window.used -= if call.traffic.is_remote() { 0 } else { call.tickets.len() };
    }

    pub(super) fn call_answered(&mut self, now: Instant, traffic: Traffic) {
        self.queues[traffic].last_answered = now;
        // A late reply counts like a timely one, because the client's calls may wait for several nodes.
        self.breaker.call_answered(self.tick(now), false, traffic.kind() == Kind::Write);
    }

    /// Records that a call is overdue, and returns whether that opens the circuit breaker. Only a reply to a write
    /// offsets an overdue write, unless that write was waiting for another region.
    pub(super) fn call_overdue(&mut self, now: Instant, traffic: Traffic) -> bool {
        self.breaker.call_overdue(self.tick(now), traffic == Traffic::Writes);
        self.breaker.is_open()
    }

    pub(super) fn tick(&self, now: Instant) -> Tick {
        Tick(now.saturating_duration_since(self.created).as_millis() as u64)
    }
}

/// Folds a measurement into a moving average.
pub(super) fn average(average_micros: f32, latency: Duration) -> f32 {
    let latency_micros = latency.as_secs_f32() * 1e6;
    if average_micros == 0.0 {
        return latency_micros;
    }
    average_micros + (latency_micros - average_micros) * LATENCY_WEIGHT
}
