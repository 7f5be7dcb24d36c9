//! The [`Host`] trait, through which cross-region replication uses its node: clocks, storage and the network. The
//! server and the simulator implement it.

use std::{pin::Pin, sync::Arc};

use bytes::Bytes;
use dynamo::{
    departures::Departures,
    ident::{NodeId, StoreKey},
    layout::{BucketProperties, NodeIndex, View},
    operation::{self, Failure, Operation},
    peer::{TreeAnswer, TreeRequest},
    reap::{Mark, Notes},
    replica::{ReplicaReply, WriteOperation},
    ring::Ring,
    settings::Settings,
    tick::Tick,
    upgrade::NodeVersions,
    version::Dot,
};

use super::{Call, Membership, Region, RegionId, Response};

#[expect(async_fn_in_trait, reason = "the futures stay on one thread")]
pub trait Host: 'static {
    /// A guard that watches count as a write in flight, until it is dropped.
    type Write;

    fn now(&self) -> Tick;
    /// Milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    fn random(&self) -> u64;
    /// A zero duration yields to other tasks.
    async fn sleep(&self, duration_ms: u64);
    /// Starts a task later, never within this call. Tasks end with the process.
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>);

    /// Passes a call to [`super::Replicator::receive`] on another node, where it runs to completion even if the caller
    /// is gone. The error has `maybe_applied` unless nothing was sent.
    async fn call(&self, to: Target<'_>, call: &Call, timeout_ms: u64) -> Result<Response, Failure>;
    /// Calls to a region go to the same gateway until this is called, or a call fails.
    fn change_gateway(&self, region: RegionId);

    fn ring(&self) -> Arc<Ring>;
    fn me(&self) -> Option<NodeIndex>;
    /// Whether another member is believed to respond. Safety does not depend on it.
    fn is_up(&self, node: NodeIndex) -> bool;
    fn departures(&self) -> Departures;
    fn fetch_layout(&self, epoch: u64);
    fn state(&self) -> LocalState;

    fn membership(&self) -> Option<Arc<Membership>>;
    /// Stores the membership durably, unless a newer one is stored. From then on, the node's coordinators act on its
    /// role, and the node's replica reports its term with every reply.
    fn save_membership(&self, membership: &Membership) -> Result<(), Failure>;
    /// The bytes that [`Self::save_votes`] stored last; empty if there are none.
    fn votes(&self) -> Result<Bytes, Failure>;
    fn save_votes(&self, votes: &[u8]) -> Result<(), Failure>;

    fn versions(&self) -> NodeVersions;
    /// The durable settings of this node. The host spreads them within its ring.
    fn settings(&self) -> Settings;
    async fn merge_settings(&self, settings: Settings) -> Result<(), Failure>;
    /// Stops the node, as when a peer rejects its data directory.
    fn stop_as_old_copy(&self, reason: &Failure);

    /// If the view is newer than the replica's, fetches its layouts and adopts it.
    async fn catch_up(&self, view: View) -> Result<(), Failure>;
    fn read(&self, view: View, store_key: StoreKey) -> ReplicaReply;
    fn tree(&self, question: &TreeRequest) -> TreeAnswer;
    /// The clock of the partition's [`Floor`](dynamo::version::register::Floor).
    fn floor_clock(&self, view: &View) -> u64;
    /// This node's identity as a sender, with its current mark.
    fn sender(&self) -> Sender;
    /// Checks the sender like any peer that writes ([`dynamo::reap::Participant::admits`]), then commits the
    /// operations.
    async fn write(&self, sender: Sender, operations: Vec<WriteOperation>) -> Vec<ReplicaReply>;
    fn begin_write(&self) -> Self::Write;
    /// See [`dynamo::watch::log::WriteLog::announce`].
    fn announce(&self, store_key: StoreKey, dot: Dot);

    /// Executes operations on this node's coordinator, as [`dynamo::coordinator::Input::Unrouted`].
    async fn execute(&self, operations: Vec<Operation>, deadline: Tick) -> Vec<operation::Reply>;
    /// Waits until the operations that this node coordinates have ended.
    async fn drain_operations(&self);
    /// Requests an [audit under pressure](dynamo::reap::Scope::Pressure).
    fn hurry(&self, full: Vec<String>);
    /// Leads a [barrier audit](dynamo::reap::Audit::barrier), and returns its notes for `bits` partition bits.
    async fn barrier(&self, salt: u64, bits: u8) -> Result<Notes, Failure>;

    /// The tables that all regions share, such as the users. Equal tables have equal bytes.
    fn tables(&self) -> Vec<Bytes>;
    async fn merge_tables(&self, tables: Vec<Bytes>) -> Result<(), Failure>;
    /// Changes a bucket in this ring alone, if it has the properties `before`. Returns whether anything has changed.
    async fn set_bucket(&self, name: &str, before: BucketProperties, after: BucketProperties) -> Result<bool, Failure>;
}

#[derive(Clone, Copy, Debug)]
pub enum Target<'r> {
    /// Another member of this ring.
    Node(NodeIndex),
    /// Any node of another ring. The id is 0 for a ring that is not a region yet.
    Region(&'r Region),
}

/// Identifies a gateway to the owners, which check its writes against their audit fences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    pub id: NodeId,
    pub epoch: u64,
    pub mark: Mark,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalState {
    /// Including tombstones.
    pub records: u64,
    pub hints: u64,
    /// Whether any of the node's partitions is moving.
    pub is_moving: bool,
    /// Whether users, limits or shared settings were ever changed.
    pub has_users: bool,
}
