//! The [`Host`] trait, through which the control plane uses its node: clocks, randomness, storage and calls to peers.

#![expect(async_fn_in_trait, reason = "the futures stay on one thread")]

use std::{ops::Deref, pin::pin, time::Duration};

use bytes::Bytes;
use dynamo::{
    acceptor::AcceptorReply,
    autopilot::Commit,
    hint::{HintKey, HintOperation},
    ident::{NodeId, StoreKey},
    layout::{Layout, Level, Member, View},
    operation::{Action, Address, Consistency, Failure, Operation, Outcome},
    reap::{self, Answer, AuditPlan, Blocked, CLAIM_KEY, CacheSize, Claim, Filter, Notes, Reads, RegionAsk, Tally},
    replica::{ReplicaReply, ReplicaRequest, WriteOperation},
    staging::Change,
    tick::Tick,
};
use futures_util::future::{Either, select};
use reports::autopilot::NodeReport;
use schema::convert::{BallotRequest, SettingsReply, SettingsRequest, StageReply};

use crate::state::{ClusterState, reaping::ReapState};

/// One task's handle to its node.
pub trait Host: Deref<Target: ClusterState> + Peers + Replica + Sized + 'static {
    /// The monotonic clock.
    fn uptime(&self) -> Duration;
    fn random(&self) -> u64;
    /// A zero duration yields to other tasks.
    async fn sleep(&self, duration: Duration);
    /// Runs slow or disk-bound work off this thread. It completes even if the caller is cancelled. A panic is an error.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure>;
    /// Another handle to this node. Its connections close when it is dropped.
    fn fork(&self) -> Self;
    fn address(&self) -> String;
    /// Whether all connections to a node have failed, or it is not a member.
    fn is_down(&self, node: NodeId) -> bool;
    /// Whether broadcasts skip a member: the ring is large, and gossip confirms that it is down.
    fn is_skipped(&self, node: NodeId) -> bool;
    /// Whether the round trip to some member is long enough to matter.
    fn has_distant_peers(&self) -> bool;
    /// Starts to fetch the layouts up to an epoch.
    fn request_layout(&self, epoch: u64);
    /// Stores and adopts a decided layout. Blocks.
    fn apply_layout(&self, layout: Layout) -> Result<(), Failure>;
    async fn wait_for_layout(&self, holds: impl Fn(&Layout) -> bool);
    /// Rejects a ring change that the other regions rule out.
    fn check_change(&self, change: &Change) -> Result<(), Failure>;

    fn tuning(&self) -> Tuning {
        let reaper_poll = Duration::from_millis(250);
        Tuning {
            settle_ms: 100,
            listed_max: usize::MAX,
            slow_audit_ms: 60_000,
            reaper_poll,
            space_poll_ms: 250,
            splits_partitions: true,
        }
    }

    fn observe(&self, _: Event<'_>) {}

    fn now(&self) -> Tick {
        Tick(u64::try_from(self.uptime().as_millis()).unwrap_or(u64::MAX))
    }

    fn elapsed(&self, since: Duration) -> Duration {
        self.uptime().saturating_sub(since)
    }

    /// Cancels the future and returns `None` after `limit`.
    async fn timeout<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        match select(pin!(future), pin!(self.sleep(limit))).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    /// Like [`Self::blocking`], but a panic propagates.
    async fn offload<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        self.blocking(|host| Ok(work(host))).await.expect("offloaded work does not panic")
    }
}

/// Parameters that the simulator overrides, because its runs are short and its rings small.
pub struct Tuning {
    /// An audit's pause before it sets the audit fence. A write that takes longer from one node to another is refused
    /// once, like a lost one.
    pub settle_ms: u64,
    /// Lowers the number of records that a node lists in one audit.
    pub listed_max: usize,
    /// While all nodes respond, an audit may take this long before values are stripped. With a short `reap.after`,
    /// stripping would otherwise change the records that a running audit is about to remove.
    pub slow_audit_ms: u64,
    /// How often the reaper reads the settings and the peers' health.
    pub reaper_poll: Duration,
    /// How often it checks for space pressure. A small store can fill up within a second.
    pub space_poll_ms: u64,
    pub splits_partitions: bool,
}

/// The decisions that the simulator checks.
pub enum Event<'e> {
    AuditStarted(&'e AuditPlan),
    AuditRequest(&'e reap::Request),
    /// The nodes that the audit which is about to end has continued without.
    AuditMissed(&'e [dynamo::layout::NodeIndex]),
    AuditEnded(&'e Result<Tally, Blocked>),
    LockedOut(NodeId),
    AutopilotCommit(&'e Commit),
}

/// A host's calls to other nodes. Each has a timeout.
pub trait Peers {
    /// Fetches the successor of a layout.
    async fn next_layout(&self, from: &Member, parent: &Layout) -> Result<Layout, Failure>;
    async fn reap(&self, to: &Member, request: &reap::Request) -> Result<reap::Reply, Failure>;
    /// Exchanges staged changes and departures with another node; the reply has the merged ones, or no changes if it
    /// adds none.
    async fn stage(&self, to: &Member, changes: &[u8], departures: &[u8]) -> Result<StageReply, Failure>;
    /// Exchanges cluster settings with another node; the reply has the merged ones.
    async fn send_settings(&self, to: &Member, request: &SettingsRequest) -> Result<SettingsReply, Failure>;
    /// Asks a node for what the autopilot needs beyond [`Self::stage`].
    async fn autopilot(&self, to: &Member) -> Result<NodeReport, Failure>;
    /// Asks an acceptor, which may be this node, for a promise, or to accept a layout.
    async fn vote(&self, to: &Member, request: &BallotRequest) -> Result<AcceptorReply, Failure>;
    /// Whether a node accepts connections at one of its addresses.
    async fn accepts_connections(&self, member: &Member) -> bool;
    /// Closes the connections that the requests have left open.
    fn disconnect(&self);
}

/// A bucket that evicts, with its size and quota on this node.
pub struct Cache {
    pub name: String,
    pub size: CacheSize,
    pub bytes_max: u64,
}

/// A host's records, hints and replication, for the reaper.
pub trait Replica {
    fn reaping(&self) -> &ReapState;
    /// Reads from one snapshot.
    fn reader(&self) -> impl FnMut(&ReplicaRequest) -> ReplicaReply;
    /// Returns an [`Answer::Page`].
    fn scan(&self, view: &View, after: Option<StoreKey>, filter: &Filter) -> Result<Answer, Failure>;
    async fn write_all(&self, operations: Vec<WriteOperation>) -> Vec<Result<ReplicaReply, Failure>>;
    /// Visits the next entries of a cache in a partition, and perhaps other records. Returns where to continue, if
    /// anywhere.
    fn scan_cache(
        &self,
        bucket: &str,
        view: &View,
        after: Option<StoreKey>,
        visit: impl FnMut(&StoreKey, &Bytes),
    ) -> Option<StoreKey>;
    /// What this node remembers of the reads of a cache's record.
    fn recent_reads(&self, store_key: &StoreKey, record: &[u8]) -> Option<Reads>;
    /// Waits, as operations do, while cluster time is in doubt.
    async fn wait_for_cluster_time(&self);
    /// Executes operations as a client would, with ids and retries. Returns their outcomes in order.
    async fn execute(&self, operations: Vec<Operation>) -> Vec<Outcome>;
    /// The buckets whose quota is nearly reached, except caches. `*` ends a prefix, and stands alone if the store, the
    /// disk or the hints are nearly full.
    fn full_buckets(&self) -> Vec<String>;
    /// Whether the store is nearly full, and smaller caches would help.
    fn is_store_crowded(&self) -> bool;
    /// By how many bytes the tombstones of all caches may still grow, if they now take `tombstone_bytes`.
    fn tombstone_budget(&self, tombstone_bytes: u64) -> u64;
    /// In the order of their names.
    fn caches(&self) -> Vec<Cache>;
    /// One of them, without measuring the others.
    fn cache(&self, name: &str) -> Option<Cache>;
    /// Reads the claim on a bucket, if it has one.
    async fn claim(&self, bucket: &str, layout: &Layout) -> Result<Option<Claim>, Failure> {
        let address = Address::named(bucket, None, Bytes::from_static(CLAIM_KEY));
        let quorum = Consistency { level: Some(Level::Quorum), ..Consistency::default() };
        let consistency = quorum.in_bucket(bucket.as_bytes(), layout);
        let read = Operation { address, consistency, action: Action::Get { without_values: false } };
        match self.execute(vec![read]).await.pop() {
            Some(Outcome::Found { siblings, .. }) => Ok(Some(Claim::decode(siblings.iter().map(|it| &it.value[..])))),
            Some(Outcome::Failed(failure)) => Err(failure),
            Some(Outcome::NotFound { .. } | Outcome::Stored { .. }) | None => Ok(None),
        }
    }
    /// Schedules anti-entropy.
    fn sync_partitions(&self, partitions: &[u32]);
    /// Fails while the node shuts down.
    fn check_serving(&self) -> Result<(), Failure>;
    /// Adds the keys of all stored hints to `notes`, and tracks new hints until [`Self::flush`].
    async fn note_hints(&self, notes: Notes) -> Result<Notes, Failure>;
    /// Waits for the operations, repairs and region transfers in flight.
    async fn drain(&self) -> Result<(), Failure>;
    /// Waits until all admitted writes are durable. Returns the keys of the tracked hints.
    async fn flush(&self) -> Result<Notes, Failure>;
    fn hint_targets(&self) -> Vec<NodeId>;
    /// The next page of hints; empty at the end.
    fn scan_hints(&self, target: NodeId, after: Option<HintKey>) -> Result<Vec<(HintKey, Bytes)>, Failure>;
    /// Waits until all have completed. Fails only if they could not be submitted.
    async fn write_hints(&self, operations: Vec<HintOperation>) -> Result<(), Failure>;
    async fn ask_regions(&self, ask: RegionAsk) -> Result<reap::Reply, Failure>;
    /// Schedules a sync with the other regions for the partitions of these keys.
    fn sync_with_regions(&self, keys: Vec<StoreKey>);
    fn unreachable_regions(&self) -> Vec<String>;
}
