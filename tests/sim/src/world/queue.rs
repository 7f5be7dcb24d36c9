//! The simulator's event queue. Events are ordered by time, and those with the same time by insertion order.

use std::{cmp::Reverse, collections::BinaryHeap, sync::Arc};

use dynamo::{
    command::Command,
    coordinator::{CallId, ForwardFailed, PeerCallResult, RequestId},
    group::{OwnerList, Query},
    layout::Layout,
    merkle::Sketch,
    operation::Reply,
    peer::{MoveAnswer, MoveRequest, TreeAnswer, TreeRequest},
    reap::Mark,
    replica::ReplicaRequest,
};

use super::{FaultEnd, executor::Promise, host::Handler};
use crate::plan::Fault;

/// The index of a node or client. Nodes come first, then clients.
pub(super) type Party = usize;

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "the queue boxes every event")]
pub(super) enum Event {
    /// A message arrives.
    Arrive(Message),
    /// A client starts its next operation.
    Turn(usize),
    /// A client's engine is woken.
    WakeClient(usize),
    /// A client's attempt to connect ends.
    Dialled { client: usize, node: usize },
    /// A client's connection is closed.
    Broken { client: usize, node: usize },
    /// A node's coordinator or maintenance is woken.
    WakeNode { node: usize, incarnation: u64 },
    /// A node's storage writer processes its queue.
    Write { node: usize, incarnation: u64 },
    /// The commit of a node's transaction returns.
    Commit { node: usize, incarnation: u64 },
    /// A node's hint writer processes its queue.
    WriteHints { node: usize, incarnation: u64 },
    /// The commit of a node's hint transaction returns.
    CommitHints { node: usize, incarnation: u64 },
    /// A coordinator's read of its own store has waited for the disk.
    ColdRead { node: usize, incarnation: u64, call: CallId, operation: Box<ReplicaRequest> },
    /// Unreadable records are reported to a node's maintenance.
    Report { node: usize, incarnation: u64 },
    /// A node scrubs all its records.
    Scrub { node: usize, incarnation: u64 },
    /// A node's coordinator checks whether it has stalled or fallen behind.
    Heartbeat { node: usize, incarnation: u64 },
    /// A node samples a peer's clock if a sample is due, and stops waiting for overdue samples.
    ClockTimer { node: usize, incarnation: u64 },
    /// A node pings its peers, because a request suggests that its clock is wrong.
    ClockDoubt { node: usize, incarnation: u64 },
    /// A call to a peer has timed out.
    Overdue { node: usize, incarnation: u64, call: Caller },
    /// A node stops waiting for the digest that would confirm a get.
    Unconfirmed { node: usize, incarnation: u64, request: RequestId },
    /// A node probes a peer that it considers down.
    Probe { node: usize, incarnation: u64, peer: usize },
    /// A node sends the epoch of its layout to another.
    Gossip { node: usize, incarnation: u64 },
    /// A node needs a layout.
    WantLayout { node: usize, incarnation: u64, epoch: u64 },
    /// A message that had to wait is handled again.
    ServeAgain { node: usize, incarnation: u64, message: Box<Message> },
    /// A node's process starts.
    Start(usize),
    /// An operator requests an audit (the cluster-wide check that precedes a tombstone purge).
    RequestAudit,
    /// Every node runs a round of its autopilot.
    AutopilotRound,
    /// A timer of a node's control plane, or of the application, expires.
    Timer { node: usize, expired: Promise<()> },
    /// A node's process ends.
    Stop(usize),
    /// A fault strikes, and will strike again.
    Strike(Fault),
    /// A fault ends.
    Mend(FaultEnd),
    /// Nothing: it only advances the time.
    Rest,
}

/// The component of a process that made a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Coordinator(CallId),
    Maintenance(CallId),
    Confirmation(RequestId),
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) from: Party,
    pub(super) to: Party,
    /// The process that sent a request, or that an answer is for.
    pub(super) incarnation: u64,
    /// Whether a duplicate is in flight, so that a refusal of this copy says nothing about the other.
    pub(super) doubled: bool,
    pub(super) connection: Connection,
    pub(super) body: Body,
}

/// The two ends of a message between nodes, when it was sent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Connection {
    pub(super) mark: Mark,
    /// The epoch of the sender's newest layout.
    pub(super) epoch: u64,
    /// The receiver's process. A call never reaches a later one, because connections end with their process.
    pub(super) receiver: u64,
    /// The term of the sender's list of regions.
    pub(super) region_term: u64,
    /// When the number of fallbacks last changed, as far as the sender knows.
    pub(super) custody_clock: u64,
    /// The sender's time.
    pub(super) wall_ms: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Body {
    /// A client's call.
    Call { call: u64, operations: Vec<Command>, budget_ms: u64 },
    /// The answer to one.
    Replies { call: u64, replies: Vec<Reply>, epoch: u64, wall_ms: u64 },
    /// The sender has coordinated a write that did not reach the receiver.
    Bypassed,
    /// A client's request for an owner's list of a group, for the page that began then.
    AskList { began_us: u64, epoch: u64, query: Query },
    /// The list, and the owner's clock when it made it.
    AnswerList { began_us: u64, wall_ms: u64, list: OwnerList },
    /// A connection was closed by the other side.
    Closed,
    /// A request to another node's replica.
    Ask { call: Option<Caller>, operation: ReplicaRequest },
    /// Its result.
    Answer { call: Caller, result: PeerCallResult },
    /// A query to another node's hash trees.
    AskTree { call: CallId, question: TreeRequest, sketch: Sketch },
    /// Its answer.
    AnswerTree { call: CallId, answer: TreeAnswer },
    /// A request of a node's maintenance about a partition that moves.
    AskMove { call: CallId, question: MoveRequest },
    /// Its answer.
    AnswerMove { call: CallId, answer: MoveAnswer },
    /// A request of the control plane, or its reply.
    Control { handler: Handler, is_removal: bool },
    /// The epoch of a node's newest layout.
    Gossip { epoch: u64 },
    /// A request for a layout.
    AskLayout { epoch: u64 },
    /// A layout, and the newest epoch that its sender knows.
    Layout { layout: Arc<Layout>, newest: u64 },
    /// An operation forwarded by a node that does not own its key.
    Forward { call: CallId, operation: Box<Command>, budget_ms: u64 },
    /// Its result.
    Forwarded { call: CallId, result: Box<Result<Reply, ForwardFailed>> },
}

#[derive(Debug)]
struct Due {
    at_us: u64,
    number: u64,
    /// Boxed, because sorting moves these around.
    event: Box<Event>,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        (self.at_us, self.number) == (other.at_us, other.number)
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at_us, self.number).cmp(&(other.at_us, other.number))
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    due: BinaryHeap<Reverse<Due>>,
    pushed: u64,
}

impl Queue {
    pub(super) fn push(&mut self, at_us: u64, event: Event) {
        self.pushed += 1;
        self.due.push(Reverse(Due { at_us, number: self.pushed, event: Box::new(event) }));
    }

    pub(super) fn next_us(&self) -> Option<u64> {
        self.due.peek().map(|Reverse(due)| due.at_us)
    }

    /// Merges consecutive copies of a wake-up. Timers are never cancelled and each one sets the next, so copies would
    /// otherwise accumulate for the rest of the run.
    pub(super) fn pop(&mut self) -> Option<(u64, Event)> {
        let Reverse(Due { at_us, event, .. }) = self.due.pop()?;
        while self.due.peek().is_some_and(|Reverse(next)| next.at_us == at_us && next.event.is_same_wake_up(&event)) {
            self.due.pop();
        }
        Some((at_us, *event))
    }
}

impl Event {
    fn is_same_wake_up(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::WakeClient(client), Self::WakeClient(other)) => client == other,
            (Self::WakeNode { node, incarnation }, Self::WakeNode { node: other, incarnation: other_incarnation }) => {
                (node, incarnation) == (other, other_incarnation)
            }
            _ => false,
        }
    }

    /// A number for the kind of event in the trace, and the party that it concerns.
    pub(super) fn code(&self) -> (u64, u64) {
        match self {
            Self::Arrive(message) => (1 + message.body.code(), (message.from as u64) << 8 | message.to as u64),
            Self::Turn(client) => (20, *client as u64),
            Self::WakeClient(client) => (21, *client as u64),
            Self::Dialled { client, node } => (22, (*client as u64) << 8 | *node as u64),
            Self::Broken { client, node } => (36, (*client as u64) << 8 | *node as u64),
            Self::WakeNode { node, .. } => (23, *node as u64),
            Self::Write { node, .. } => (24, *node as u64),
            Self::Commit { node, .. } => (25, *node as u64),
            Self::WriteHints { node, .. } => (31, *node as u64),
            Self::CommitHints { node, .. } => (32, *node as u64),
            Self::ColdRead { node, .. } => (63, *node as u64),
            Self::Report { node, .. } => (33, *node as u64),
            Self::Scrub { node, .. } => (34, *node as u64),
            Self::Heartbeat { node, .. } => (61, *node as u64),
            Self::ClockTimer { node, .. } => (62, *node as u64),
            Self::ClockDoubt { node, .. } => (64, *node as u64),
            Self::Overdue { node, .. } => (26, *node as u64),
            Self::Unconfirmed { node, .. } => (90, *node as u64),
            Self::Gossip { node, .. } => (39, *node as u64),
            Self::WantLayout { node, epoch, .. } => (41, epoch << 8 | *node as u64),
            Self::ServeAgain { node, .. } => (40, *node as u64),
            Self::Probe { node, peer, .. } => (27, (*node as u64) << 8 | *peer as u64),
            Self::Start(node) => (28, *node as u64),
            Self::Strike(fault) => (29, *fault as u64),
            Self::Mend(_) => (30, 0),
            Self::Stop(node) => (43, *node as u64),
            Self::Rest => (35, 0),
            Self::RequestAudit => (37, 0),
            Self::AutopilotRound => (42, 0),
            Self::Timer { node, .. } => (38, *node as u64),
        }
    }

    /// The node whose process handles it: the event waits while that process is paused.
    pub(super) fn node(&self, nodes: usize) -> Option<usize> {
        match self {
            Self::Arrive(message) if message.to < nodes => Some(message.to),
            Self::WakeNode { node, .. }
            | Self::Write { node, .. }
            | Self::Commit { node, .. }
            | Self::WriteHints { node, .. }
            | Self::CommitHints { node, .. }
            | Self::ColdRead { node, .. }
            | Self::Report { node, .. }
            | Self::Scrub { node, .. }
            | Self::Heartbeat { node, .. }
            | Self::ClockTimer { node, .. }
            | Self::ClockDoubt { node, .. }
            | Self::Overdue { node, .. }
            | Self::Probe { node, .. }
            | Self::Timer { node, .. }
            | Self::Gossip { node, .. }
            | Self::WantLayout { node, .. }
            | Self::ServeAgain { node, .. } => Some(*node).filter(|node| *node < nodes),
            _ => None,
        }
    }
}

impl Body {
    fn code(&self) -> u64 {
        match self {
            Self::Call { .. } => 0,
            Self::Replies { .. } => 1,
            Self::Closed => 2,
            Self::Ask { .. } => 3,
            Self::Answer { .. } => 4,
            Self::Forward { .. } => 5,
            Self::Forwarded { .. } => 6,
            Self::AskTree { .. } => 7,
            Self::AnswerTree { .. } => 8,
            Self::AskMove { .. } => 9,
            Self::AnswerMove { .. } => 10,
            Self::Gossip { .. } => 11,
            Self::AskLayout { .. } => 12,
            Self::Layout { .. } => 13,
            Self::Control { .. } => 14,
            Self::AskList { .. } => 50,
            Self::AnswerList { .. } => 51,
            Self::Bypassed => 60,
        }
    }
}
