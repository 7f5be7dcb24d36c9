//! Implements [`Host`] for a running node. Through this trait, the control plane (ring changes, upgrades and tombstone
//! purging) accesses the node's clock, store and network.

mod peers;

use std::{cell::RefCell, collections::BTreeMap, ops::Deref, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use control::{Cache, Host, Replica, state::reaping::ReapState};
use dynamo::{
    hint::{HintKey, HintOperation},
    ident::{NodeId, StoreKey},
    layout::{Layout, View},
    operation::{ErrorCode, Failure, Operation, Outcome},
    reap::{self, Answer, Filter, Notes, Reads, RegionAsk},
    replica::{ReplicaReply, ReplicaRequest, SOFT_PERCENT, WriteOperation},
    staging::Change,
};
use futures_util::future::try_join_all;
use server::{
    access::Stored,
    membership::{Membership, PeerHealth, unblocked},
    peer::connecting::{FindConnection, PeerConnection},
    process::clock::jitter,
    worker::{Driver, NodeParts, OwnOperations, region_handle::Message},
};
use store::{CompletionQueue, HintSubmission, SCAN_BYTES_MAX, SCAN_RECORDS_MAX, SpaceLevel, SweepPage};
use tokio::sync::oneshot;

/// Eviction stops when cache buckets are down to this percentage of a nearly full store, because emptying them would
/// gain little.
const CACHES_KEPT_PERCENT: u64 = 2;

/// Maximum percentage of a store that the tombstones of all cache buckets may take, while the store's usage is below
/// `TOMBSTONES_USED_PERCENT_MAX`. Above that usage, change logs are truncated, and then the store is low on space.
const TOMBSTONES_PERCENT_MAX: u64 = 25;
const TOMBSTONES_USED_PERCENT_MAX: u64 = 70;

/// Approximate ratio of a tombstone's disk usage, including its expiry index entry and page overhead, to its size.
const TOMBSTONE_OVERHEAD: u64 = 2;

pub(crate) struct NodeHost {
    pub(crate) node: Arc<NodeParts>,
    connections: RefCell<BTreeMap<NodeId, Rc<PeerConnection>>>,
    find_open: FindConnection,
}

impl NodeHost {
    pub(crate) fn new(node: &Arc<NodeParts>) -> Self {
        Self::reusing(node, Box::new(|_| None))
    }

    /// Creates a host that reuses the thread's open connections. That saves a handshake, but does not refresh the
    /// peer's reported versions.
    pub(crate) fn reusing(node: &Arc<NodeParts>, find_open: FindConnection) -> Self {
        Self { node: Arc::clone(node), connections: RefCell::default(), find_open }
    }
}

impl Deref for NodeHost {
    type Target = Membership;

    fn deref(&self) -> &Membership {
        &self.node.membership
    }
}

impl Host for NodeHost {
    fn uptime(&self) -> Duration {
        self.node.clock.uptime()
    }

    fn random(&self) -> u64 {
        jitter()
    }

    async fn sleep(&self, duration: Duration) {
        if duration.is_zero() { tokio::task::yield_now().await } else { tokio::time::sleep(duration).await }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let node = Arc::clone(&self.node);
        unblocked(move || work(&Self::new(&node))).await
    }

    fn fork(&self) -> Self {
        Self::new(&self.node)
    }

    fn address(&self) -> String {
        self.node.config.own_address()
    }

    fn is_down(&self, node: NodeId) -> bool {
        let known = self.ring_snapshot();
        known.index_of(node).is_none_or(|index| known.gauges(index).all(|gauge| gauge.health() == PeerHealth::Down))
    }

    fn is_skipped(&self, node: NodeId) -> bool {
        self.ring_snapshot().is_skipped(node)
    }

    fn has_distant_peers(&self) -> bool {
        let known = self.ring_snapshot();
        known.others().any(|(index, _)| known.gauges(index).any(|gauge| gauge.is_distant()))
    }

    fn request_layout(&self, epoch: u64) {
        self.fetch_layout(epoch, None);
    }

    fn apply_layout(&self, layout: Layout) -> Result<(), Failure> {
        self.node.membership.apply_layout(layout)
    }

    async fn wait_for_layout(&self, holds: impl Fn(&Layout) -> bool) {
        // This host keeps the sender alive, so the wait cannot fail.
        drop(self.changes().wait_for(|known| holds(known.layout())).await);
    }

    fn check_change(&self, change: &Change) -> Result<(), Failure> {
        self.regions.check_change(change)
    }
}

impl Replica for NodeHost {
    fn reaping(&self) -> &ReapState {
        &self.node.reaping
    }

    fn reader(&self) -> impl FnMut(&ReplicaRequest) -> ReplicaReply {
        let mut snapshot = self.node.store.snapshot();
        move |request| snapshot.read(request)
    }

    fn scan(&self, view: &View, after: Option<StoreKey>, filter: &Filter) -> Result<Answer, Failure> {
        self.node
            .store
            .sweep(view, after, filter)
            .map(|SweepPage { candidates, next }| Answer::Page { candidates, next })
    }

    async fn write_all(&self, operations: Vec<WriteOperation>) -> Vec<Result<ReplicaReply, Failure>> {
        self.node.store.write_all(operations).await
    }

    fn scan_cache(
        &self,
        bucket: &str,
        view: &View,
        after: Option<StoreKey>,
        mut visit: impl FnMut(&StoreKey, &Bytes),
    ) -> Option<StoreKey> {
        // The store reports a corrupt page itself.
        let chunk = self.node.store.snapshot().scan_entries(bucket, (view.prefix, view.bits), after).ok()?;
        chunk.records.iter().for_each(|(store_key, record)| visit(store_key, record));
        chunk.next
    }

    fn recent_reads(&self, store_key: &StoreKey, record: &[u8]) -> Option<Reads> {
        self.node.store.recent_reads().of(store_key, record)
    }

    async fn wait_for_cluster_time(&self) {
        self.node.membership.clock.settled().await;
    }

    async fn execute(&self, operations: Vec<Operation>) -> Vec<Outcome> {
        let ((answer, answered), count) = (oneshot::channel(), operations.len());
        let start = move |driver: &Rc<Driver>| {
            let own = OwnOperations::new(driver);
            tokio::task::spawn_local(async move { drop(answer.send(own.execute_each(operations, true).await)) });
        };
        self.node.worker_tasks.give(jitter() as usize % self.node.counters.len(), start).await;
        match answered.await {
            Ok(results) => results.into_iter().map(|(_, outcome)| outcome).collect(),
            Err(_) => vec![Outcome::Failed(stopping()); count],
        }
    }

    fn is_store_crowded(&self) -> bool {
        let shards = self.node.store.status().shards;
        let kept_bytes = shards.iter().map(|shard| shard.capacity_bytes).sum::<u64>() / 100 * CACHES_KEPT_PERCENT;
        shards.iter().any(|shard| shard.space_level >= SpaceLevel::Low)
            && self.caches().iter().map(|cache| cache.size.entry_bytes).sum::<u64>() > kept_bytes
    }

    fn tombstone_budget(&self, tombstone_bytes: u64) -> u64 {
        let status = self.node.store.status();
        let fullest = status.shards.iter().map(|shard| shard.used_percent).max().unwrap_or(0);
        if status.space_level() >= SpaceLevel::Low {
            return 0;
        }
        let percent = status.shards.iter().map(|shard| shard.capacity_bytes).sum::<u64>() / 100 / TOMBSTONE_OVERHEAD;
        let free = percent * TOMBSTONES_USED_PERCENT_MAX.saturating_sub(fullest);
        free.min((percent * TOMBSTONES_PERCENT_MAX).saturating_sub(tombstone_bytes))
    }

    fn full_buckets(&self) -> Vec<String> {
        if self.node.store.is_short_of_space() {
            return vec!["*".to_owned()];
        }
        let access = &self.node.access;
        let is_full = |stored: &Stored| !stored.evicts && stored.bytes >= Some(stored.bytes_max / 100 * SOFT_PERCENT);
        let names = |all: Vec<Stored>| Vec::from_iter(all.into_iter().filter(is_full).map(|stored| stored.name));
        let (mut buckets, users) = (names(access.stored_by_buckets()), names(access.stored_by_users()));
        let snapshot = access.snapshot();
        for user in users.iter().filter_map(|name| snapshot.table.user(name)) {
            buckets.extend(user.owned_once().map(str::to_owned));
        }
        buckets
    }

    fn caches(&self) -> Vec<Cache> {
        self.node.access.snapshot().caches().filter_map(|name| self.cache(name)).collect()
    }

    fn cache(&self, name: &str) -> Option<Cache> {
        let table = &self.node.access.snapshot().table;
        table.bucket_storage(name).evicts.then(|| Cache {
            name: name.to_owned(),
            size: self.node.store.cache_size(name),
            bytes_max: table.bucket_limits(name).stored_bytes,
        })
    }

    fn sync_partitions(&self, partitions: &[u32]) {
        self.node.maintenance.sync_partitions(partitions);
    }

    fn check_serving(&self) -> Result<(), Failure> {
        self.node.lifecycle.check_serving()
    }

    async fn note_hints(&self, notes: Notes) -> Result<Notes, Failure> {
        self.blocking(move |host| host.node.store.hints().start_key_tracking(notes)).await
    }

    async fn drain(&self) -> Result<(), Failure> {
        let node = &self.node;
        drop(node.pruning.write().await);
        let maintenance = async { node.maintenance.drain().await.map_err(|_| stopping()) };
        let drain_workers = || {
            on_workers(node, |driver, done| {
                let driver = Rc::clone(driver);
                tokio::task::spawn_local(async move {
                    driver.drain().await;
                    let _ = done.send(());
                });
            })
        };
        let workers = async {
            drain_workers().await?;
            // A worker may have relayed a write to one that had finished draining. That write must be drained too.
            if node.membership.ring_snapshot().shares_links { drain_workers().await } else { Ok(()) }
        };
        tokio::try_join!(maintenance, workers)?;
        node.regions.ask(Message::Drain).await
    }

    async fn flush(&self) -> Result<Notes, Failure> {
        let node = &self.node;
        // A worker checks the audit fence and submits the write in one turn, so after its next turn both are done.
        on_workers(node, |_, done| {
            let _ = done.send(());
        })
        .await?;
        node.regions.ask(Message::Turn).await?;
        self.blocking(|host| host.node.store.wait_for_submitted().map(|()| host.node.store.hints().stop_noting())).await
    }

    fn hint_targets(&self) -> Vec<NodeId> {
        self.node.store.hints().backlog().into_iter().map(|(target, _)| target).collect()
    }

    fn scan_hints(&self, target: NodeId, after: Option<HintKey>) -> Result<Vec<(HintKey, Bytes)>, Failure> {
        self.node.store.hints().scan(target, after, SCAN_RECORDS_MAX, SCAN_BYTES_MAX)
    }

    async fn write_hints(&self, operations: Vec<HintOperation>) -> Result<(), Failure> {
        let (completions, mut arrived, count) = (CompletionQueue::new(), Vec::new(), operations.len());
        let batch =
            Vec::from_iter(operations.into_iter().map(|operation| HintSubmission { token: Some(0), operation }));
        self.node.store.hints().submit(&completions, batch).map_err(|rejected| rejected.failure)?;
        while arrived.len() < count {
            completions.arrived().await;
            completions.drain(&mut arrived);
        }
        Ok(())
    }

    async fn ask_regions(&self, ask: RegionAsk) -> Result<reap::Reply, Failure> {
        self.node.regions.ask(|answer| Message::Audit(ask, answer)).await
    }

    fn sync_with_regions(&self, keys: Vec<StoreKey>) {
        self.node.regions.stream(keys.into_iter().map(|key| (key, None)).collect());
    }

    fn unreachable_regions(&self) -> Vec<String> {
        self.node.regions.links.borrow().iter().filter(|(_, link)| !link.is_up).map(|(name, _)| name.clone()).collect()
    }
}

/// Gives every worker a task, and waits until each has reported its end.
async fn on_workers(node: &NodeParts, task: fn(&Rc<Driver>, oneshot::Sender<()>)) -> Result<(), Failure> {
    let on_worker = async |worker| {
        let (done, ended) = oneshot::channel();
        node.worker_tasks.give(worker, move |driver| task(driver, done)).await;
        ended.await.map_err(|_| stopping())
    };
    try_join_all((0..node.counters.len()).map(on_worker)).await.map(drop)
}

fn stopping() -> Failure {
    Failure::new(ErrorCode::ShuttingDown, "the node is shutting down")
}
