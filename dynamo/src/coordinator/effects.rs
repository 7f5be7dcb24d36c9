//! What a coordinator and its driver exchange: the inputs of a step, and the effects that the driver then executes.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use bytes::Bytes;

use super::call::CallId;
use crate::{
    command::Command,
    hint::HintOperation,
    ident::{OpId, StoreKey},
    layout::{NodeIndex, View},
    operation::{Address, Operation, Reply, Transaction},
    replica::{Minted, ReplicaReply, ReplicaRequest, WriteOperation},
    tick::Tick,
    transaction::{AttemptId, RecordKey},
};

/// Chosen by the driver for a client operation and returned with its reply. The coordinator does not interpret it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

#[derive(Clone, Debug)]
pub enum Input {
    /// A request of a client, or of a node that forwards one.
    Client {
        request: RequestId,
        operation: Command,
        hops: u8,
        deadline: Tick,
        /// The current time in milliseconds since 1970.
        now_wall_ms: u64,
    },
    /// A request of a client that chose this node without knowing the ring. A write goes on to the owner that a client
    /// with the ring would have chosen, so that writes of one key have one coordinator.
    Unrouted { request: RequestId, operation: Command, deadline: Tick, now_wall_ms: u64 },
    /// A [`LocalGet`](super::LocalGet) that the other owner has not confirmed.
    Disputed { request: RequestId, operation: Command, hops: u8, deadline: Tick, now_wall_ms: u64 },
    /// The answer to [`Effect::LocalRead`].
    LocalRead { call: CallId, result: ReplicaReply },
    /// A version was minted here and is not committed yet: it may be sent to the other replicas, but not be
    /// acknowledged.
    Minted {
        /// That of the [`Effect::LocalWrite`] or [`Effect::LocalHint`].
        call: CallId,
        minted: Minted,
    },
    /// The answer to [`Effect::LocalWrite`] or [`Effect::LocalHint`], after the commit.
    LocalWrite { call: CallId, outcome: ReplicaReply },
    /// The result of an [`Effect::Peer`].
    Peer { call: CallId, result: PeerCallResult },
    /// The result of an [`Effect::Forward`].
    Forwarded {
        call: CallId,
        /// The other node's reply, or why there is none.
        result: Result<Reply, ForwardFailed>,
    },
    /// The driver's circuit breaker for a peer opened or closed. A peer is regarded as reachable until its breaker
    /// opens.
    PeerState { node: NodeIndex, reachable: bool },
    /// About how long a write waits for a node's disk: measured for this node, reported by the others. A disk is
    /// regarded as fast until this input reports otherwise.
    Disk { node: NodeIndex, wait_ms: u32 },
    /// The network's round-trip time to a peer; 0 if it is too short to matter.
    Distance { node: NodeIndex, round_trip_ms: u32 },
    /// The view of one of this node's partitions, as durably stored in its metadata row.
    View { view: View },
    /// [`next_deadline`](super::Coordinator::next_deadline) has been reached.
    Deadline,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerCallResult {
    Answered(ReplicaReply),
    /// It was not sent, so the peer did nothing.
    NotSent,
    /// It was sent and no answer will come, so it is unknown whether the peer carried it out.
    Unanswered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardFailed {
    /// Whether it was sent, so that the other node may have carried it out.
    pub sent: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Read from a snapshot of the local store; answered by [`Input::LocalRead`]. A cold record may take longer than a
    /// peer's answer.
    LocalRead {
        call: CallId,
        /// A `Read` or `Digest` of the record, or a `ReadHint` of this node's hints for the key.
        operation: ReplicaRequest,
    },
    /// Pass to the store's writer; answered by [`Input::Minted`] (for a mint, as soon as the version exists) and
    /// [`Input::LocalWrite`] (after the commit).
    LocalWrite {
        /// `None` for a repair, which needs no answer.
        call: Option<CallId>,
        operation: WriteOperation,
    },
    /// Pass to the writer of this node's hints; answered like [`Effect::LocalWrite`].
    LocalHint {
        /// `None` for a hint that needs no answer.
        call: Option<CallId>,
        operation: HintOperation,
    },
    /// Send to a peer; answered by [`Input::Peer`]. The driver batches the operations of one step by peer.
    Peer {
        to: NodeIndex,
        /// `None` for a repair, which needs no answer and is the first to be dropped under load.
        call: Option<CallId>,
        operation: ReplicaRequest,
    },
    /// Forward a client's operation to another node's `Kv` with one hop more, because this node should not coordinate
    /// it. Answered by [`Input::Forwarded`].
    Forward { call: CallId, to: NodeIndex, operation: Box<Command>, deadline: Tick },
    /// Fetch the layout of this epoch from a node that has it: an operation needs it, or a peer reported it. The driver
    /// passes the result to [`set_ring`](super::Coordinator::set_ring).
    FetchLayout { epoch: u64 },
    /// Reply to the client. Every [`Input::Client`] has exactly one reply, at its deadline at the latest.
    Reply { request: RequestId, reply: Reply },
    /// Pass to the replicator. Work with a request takes the place of that request's [`Effect::Reply`].
    Regions(RegionWork),
    /// Pass to `control::transactions`. Work with a request takes the place of that request's [`Effect::Reply`].
    Transactions(TransactionWork),
}

/// Work that takes several steps of a transaction. The driver sends the replies that result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionWork {
    Commit {
        request: RequestId,
        transaction: Arc<Transaction>,
        record: RecordKey,
        op_id: OpId,
        is_each_quorum: bool,
        deadline: Tick,
    },
    /// A get of a key with intents.
    Read { request: RequestId, address: Address, without_values: bool, deadline: Tick },
    /// Abort an attempt unless it is decided, and resolve its intent on a key.
    Push { address: Address, attempt: AttemptId },
}

/// Work for the node's region replicator. The driver sends the replies that result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionWork {
    Stream { store_key: StoreKey, record: Bytes },
    Replicate { request: RequestId, write: Box<LocalWrite>, deadline: Tick },
    Forward { request: RequestId, operation: Box<Operation>, deadline: Tick },
}

/// A write that is durable in this region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalWrite {
    pub store_key: StoreKey,
    pub record: Bytes,
    pub reply: Reply,
}

/// The actions that the driver must take after a heartbeat.
#[derive(Debug)]
pub struct Heartbeat {
    /// Peers that may have writes this node lacks, from before the given times. The driver passes them to
    /// [`catch_up`](crate::maintenance::MaintenanceScheduler::catch_up), and the result to
    /// [`note_synced`](super::Coordinator::note_synced).
    pub behind: Vec<(NodeIndex, Tick)>,
    /// Peers that are reachable again and must be asked to call
    /// [`note_missed`](super::Coordinator::note_missed).
    pub bypassed: Vec<NodeIndex>,
    /// A key that has exceeded its limit of pins (remembered retries), so that a warning can be logged.
    pub overflowed: Option<Address>,
}
