//! The client's engine for simulators: routing, batching, circuit breakers, retries and deadlines exactly as in the
//! real client, with the time as an argument. It is not part of the public interface and may change at any time.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    command::Command,
    ident::NodeId,
    layout::Layout,
    operation::{Failure, Operation, Reply},
};
use schema::convert::{NodeLimits, ReplyHeader};

use crate::{
    Error,
    engine::{Effect, Engine, Settings, link::LinkId, region::RegionRules},
    random::Random,
    submission::{NoCompleter, Order, Submission},
};

/// The settings of a machine, as in [`crate::Builder`].
#[derive(Clone, Debug)]
pub struct MachineSettings {
    /// Timeout of one attempt.
    pub attempt_timeout: Duration,
    /// Maximum number of attempts per operation; `None` to retry until the deadline.
    pub attempts_max: Option<u32>,
    /// Maximum number of operations in flight.
    pub in_flight_max: usize,
    /// The client's own zone.
    pub zone: Option<String>,
    /// The client's initial time since the Unix epoch. `None` simulates a custom client, whose writes carry none of the
    /// timestamps by which nodes recognize retries and reject late attempts.
    pub wall: Option<Duration>,
}

/// An action for the simulator to perform. Nodes are identified by ID, because a ring change can reassign node indexes.
#[derive(Debug)]
pub enum MachineEffect {
    /// Open a connection, then call [`Machine::connected`] or [`Machine::unreachable`].
    Connect(NodeId),
    /// Close the connection.
    Disconnect(NodeId),
    /// Ping the node, and call [`Machine::ponged`] if it answers.
    Ping(NodeId),
    /// Make this call, then call [`Machine::answered`], or [`Machine::disconnected`] if the connection breaks.
    Send {
        /// Identifies the call.
        call: u64,
        /// The node to call.
        node: NodeId,
        /// The operations, in the order in which results are expected.
        operations: Vec<Command>,
        /// The time that the node may take.
        budget: Duration,
    },
    /// The operation that was submitted with `token` has completed.
    Complete {
        /// The token of the operation.
        token: u64,
        /// Its result.
        result: Result<Reply, Error>,
    },
    /// This node has a newer layout. After a short delay, fetch it from the node once, then call
    /// [`Machine::set_layout`]. Until then, every reply with the newer epoch causes this effect again.
    Refresh(NodeId),
}

/// The state machine of one client. Times are relative to an instant that the driver chooses.
pub struct Machine {
    engine: Engine,
    start: Instant,
    submitted: u64,
}

impl Machine {
    /// A machine without connections; `seed` determines all its random choices.
    pub fn new(settings: MachineSettings, layout: Arc<Layout>, seed: u64) -> Self {
        let MachineSettings { attempt_timeout, attempts_max, in_flight_max, zone, wall } = settings;
        let settings = Settings {
            attempt_timeout,
            attempts_max,
            fail_fast: false,
            is_background: false,
            in_flight_max,
            zone,
            random_node: false,
            wall,
        };
        // Only differences between instants matter, so the system clock does not affect determinism.
        let start = Instant::now();
        Self { engine: Engine::new(settings, layout, Random::new(seed), start), start, submitted: 0 }
    }

    /// Submits an operation that may overtake others on its key. Its result comes out as [`MachineEffect::Complete`].
    pub fn submit(&mut self, now: Duration, operation: Operation, deadline: Duration, token: u64) {
        self.submit_with(Order::Unordered, now, operation, deadline, token);
    }

    /// Like `submit`, but the operation keeps its order among those on its key, as an application's call does.
    pub fn submit_ordered(&mut self, now: Duration, operation: Operation, deadline: Duration, token: u64) {
        self.submit_with(Order::Ordered, now, operation, deadline, token);
    }

    fn submit_with(&mut self, order: Order, now: Duration, operation: Operation, deadline: Duration, token: u64) {
        self.submitted += 1;
        let submission = Submission {
            operation,
            sequence: self.submitted,
            started: self.start + now,
            deadline: self.start + deadline,
            trace: None,
            token,
            completer: Arc::new(NoCompleter(order)),
        };
        self.engine.submit(self.start + now, submission);
    }

    /// Switches to another layout if it is newer than the current one. Returns whether it was.
    pub fn set_layout(&mut self, now: Duration, layout: Arc<Layout>) -> bool {
        let here = self.engine.layout();
        let is_newer = (layout.generation, layout.epoch) > (here.generation, here.epoch);
        if is_newer {
            self.engine.set_layout(layout, self.start + now);
        }
        is_newer
    }

    /// Switches to a layout of any linked region. With `refuses_quorum`, operations at `quorum` or above must not be
    /// sent there.
    pub fn set_region(&mut self, now: Duration, layout: Arc<Layout>, refuses_quorum: bool) {
        self.engine.set_region(layout, RegionRules { refuses_quorum, is_linked: true }, self.start + now);
    }

    /// The current layout.
    pub fn layout(&self) -> &Arc<Layout> {
        self.engine.layout()
    }

    /// A connection was opened and its handshake completed.
    pub fn connected(&mut self, now: Duration, node: NodeId, limits: &NodeLimits, wall_ms: u64) {
        self.with_link(node, |engine, link, start| engine.connected(start + now, link, limits, wall_ms));
    }

    /// A connection could not be opened.
    pub fn unreachable(&mut self, now: Duration, node: NodeId) {
        self.with_link(node, |engine, link, start| engine.unreachable(start + now, link));
    }

    /// A node has answered a ping.
    pub fn ponged(&mut self, node: NodeId) {
        self.with_link(node, |engine, link, _| engine.ponged(link));
    }

    /// A connection was lost.
    pub fn disconnected(&mut self, now: Duration, node: NodeId) {
        self.with_link(node, |engine, link, start| engine.disconnected(start + now, link));
    }

    /// A call was answered, with one reply for each of its operations.
    pub fn answered(&mut self, now: Duration, call: u64, header: &ReplyHeader, replies: Vec<Reply>) {
        self.engine.answered(self.start + now, call, header, replies);
    }

    /// A call was answered with one error for all of its operations.
    pub fn refused(&mut self, now: Duration, call: u64, header: &ReplyHeader, failure: &Failure) {
        self.engine.refused(self.start + now, call, header, failure);
    }

    /// Handles everything that is due, sends what can be sent, and returns the effects to perform. To be called after
    /// every other input, and at [`Machine::next_event`].
    pub fn advance(&mut self, now: Duration) -> Vec<MachineEffect> {
        self.engine.sweep(self.start + now);
        self.engine.pump(self.start + now);
        let effects = std::mem::take(&mut self.engine.effects);
        effects.into_iter().filter_map(|effect| self.translate(effect)).collect()
    }

    /// When [`Machine::advance`] has to be called next.
    pub fn next_event(&self) -> Option<Duration> {
        self.engine.next_event().map(|at| at.saturating_duration_since(self.start))
    }

    /// The number of retries.
    pub fn retries(&self) -> u64 {
        self.engine.counts.retries
    }

    /// How many reads were hedged.
    pub fn hedges(&self) -> u64 {
        self.engine.counts.hedges
    }

    fn translate(&self, effect: Effect) -> Option<MachineEffect> {
        Some(match effect {
            Effect::Connect(link) => MachineEffect::Connect(self.node(link)),
            Effect::Disconnect(link) => MachineEffect::Disconnect(self.node(link)),
            Effect::Ping(link) => MachineEffect::Ping(self.node(link)),
            Effect::Send { call, link, budget } => {
                let operations = self
                    .engine
                    .operations(call)
                    .map(|(operation, attempt)| Command { operation: operation.clone(), attempt })
                    .collect();
                MachineEffect::Send { call, node: self.node(link), operations, budget }
            }
            Effect::Complete { completer: _, token, result } => MachineEffect::Complete { token, result },
            Effect::Refresh { link, epoch: _ } => MachineEffect::Refresh(self.node(link)),
            // Simulations have no subscribers for the nodes' health.
            Effect::Health { .. } => return None,
        })
    }

    fn node(&self, link: LinkId) -> NodeId {
        self.engine.link(link).node
    }

    /// Also finds a node that has left the ring, because replies may still arrive on its connection.
    fn with_link(&mut self, node: NodeId, change: impl FnOnce(&mut Engine, LinkId, Instant)) {
        if let Some(link) = self.engine.link_of(node) {
            change(&mut self.engine, link, self.start);
        }
    }
}
