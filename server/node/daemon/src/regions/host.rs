//! Implements [`Host`] for a running node. Through this trait, the cross-region replicator accesses the node's state,
//! store and network.

use std::{panic::AssertUnwindSafe, pin::Pin, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use control::{
    ClusterState,
    regions::{Call, Host, LocalState, Membership, RegionId, Response, Sender, Target},
    ring::{buckets, rollout},
};
use dynamo::{
    access::AccessTable,
    departures::Departures,
    ident::StoreKey,
    layout::{BucketProperties, ConflictRule, NodeIndex, View},
    operation::{ErrorCode, Failure, Operation, Reply},
    peer::{TreeAnswer, TreeRequest},
    reap::{self, Notes},
    replica::{Refusal, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
    ring::Ring,
    settings::Settings,
    tick::Tick,
    upgrade::NodeVersions,
    version::Dot,
};
use futures_util::{FutureExt, future::join_all};
use reports::backup::shared_settings;
use schema::convert::{SetBucket, SettingsRequest};
use server::{
    maintenance::read_all,
    membership::{PeerHealth, catch_up, unblocked},
    process::clock::{jitter, wall_ms},
    worker::{self, Driver, NodeParts, OwnOperations, WriteCall},
};
use tokio::{
    sync::oneshot,
    task::{spawn_local, yield_now},
};

use super::client::RegionClient;
use crate::host::NodeHost;

pub(super) struct RegionHost {
    pub(super) node: Arc<NodeParts>,
    pub(super) client: RegionClient,
}

impl RegionHost {
    pub(super) fn new(node: &Arc<NodeParts>) -> Self {
        Self { node: Arc::clone(node), client: RegionClient::new(Arc::clone(&node.connector)) }
    }

    /// Runs `work` on a worker thread and returns its result. Never returns if the worker has exited, because this
    /// thread then exits too.
    async fn on_worker<T: Send + 'static>(
        &self,
        worker: usize,
        work: impl AsyncFnOnce(Rc<Driver>) -> T + Send + 'static,
    ) -> T {
        let (answer, answered) = oneshot::channel();
        let start = move |driver: &Rc<Driver>| drop(spawn_local(work(Rc::clone(driver)).map(|it| answer.send(it))));
        self.node.worker_tasks.give(worker, start).await;
        let Ok(result) = answered.await else { return std::future::pending().await };
        result
    }
}

impl Host for RegionHost {
    type Write = WriteCall;

    fn now(&self) -> Tick {
        self.node.clock.now()
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }

    fn random(&self) -> u64 {
        jitter()
    }

    async fn sleep(&self, duration_ms: u64) {
        if duration_ms == 0 { yield_now().await } else { tokio::time::sleep(Duration::from_millis(duration_ms)).await }
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()>>>) {
        let lifecycle = Arc::clone(&self.node.lifecycle);
        spawn_local(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                tracing::error!(target: "server::regions::host", "replication between regions panicked; shutting down. Please report this with the log");
                lifecycle.failed();
            }
        });
    }

    async fn call(&self, to: Target<'_>, call: &Call, timeout_ms: u64) -> Result<Response, Failure> {
        Box::pin(self.client.call(to, call, Duration::from_millis(timeout_ms))).await
    }

    fn change_gateway(&self, region: RegionId) {
        self.client.change_gateway(region);
    }

    fn ring(&self) -> Arc<Ring> {
        self.node.membership.ring()
    }

    fn me(&self) -> Option<NodeIndex> {
        self.node.membership.me()
    }

    fn is_up(&self, node: NodeIndex) -> bool {
        self.node.membership.ring_snapshot().gauges(node).any(|gauge| gauge.health() != PeerHealth::Down)
    }

    fn departures(&self) -> Departures {
        self.node.membership.departures()
    }

    fn fetch_layout(&self, epoch: u64) {
        self.node.membership.fetch_layout(epoch, None);
    }

    fn state(&self) -> LocalState {
        let (store, layout) = (&self.node.store, self.node.membership.layout());
        let is_settled = |view: &View| {
            view.bits == layout.partition_bits
                && *view == layout.settled_view(view.prefix)
                && layout.owners(view.prefix).any(|owner| Some(owner) == self.me())
        };
        LocalState {
            records: store.status().records(),
            hints: store.hints().status().backlog.iter().map(|(_, usage)| usage.records).sum(),
            is_moving: store.partition_statuses().iter().any(|row| !row.is_moved && !is_settled(&row.view)),
            // Removals count too: merged into the other regions, they would delete the users of the same names.
            has_users: self.node.access.snapshot().table.shared() != AccessTable::default()
                || self.node.membership.settings().shared() != Settings::default(),
        }
    }

    fn membership(&self) -> Option<Arc<Membership>> {
        self.node.membership.regions.get()
    }

    fn save_membership(&self, membership: &Membership) -> Result<(), Failure> {
        self.node.membership.save_regions(membership)
    }

    fn votes(&self) -> Result<Bytes, Failure> {
        self.node.store.region_votes().map(Bytes::from).map_err(internal)
    }

    fn save_votes(&self, votes: &[u8]) -> Result<(), Failure> {
        self.node.store.put_region_votes(votes).map_err(internal)
    }

    fn versions(&self) -> NodeVersions {
        self.node.membership.own_versions()
    }

    fn settings(&self) -> Settings {
        self.node.membership.settings()
    }

    async fn merge_settings(&self, settings: Settings) -> Result<(), Failure> {
        let membership = Arc::clone(&self.node.membership);
        unblocked(move || membership.join_settings(&SettingsRequest { settings, prepare: None }).map(drop)).await
    }

    fn stop_as_old_copy(&self, reason: &Failure) {
        self.node.lifecycle.stop_as_rejected(reason);
    }

    async fn catch_up(&self, view: View) -> Result<(), Failure> {
        let is_behind = matches!(self.node.store.check(&view, &view.first_key()), Err(Refusal::Behind(_)));
        if is_behind || catch_up::is_newer_view(&view, &self.ring()) {
            catch_up::adopt_view(&self.node.membership, view).await?;
        }
        Ok(())
    }

    fn read(&self, view: View, store_key: StoreKey) -> ReplicaReply {
        let (request, mut results) = (ReplicaRequest { view, store_key, action: ReplicaAction::Read }, Vec::new());
        read_all(&self.node.store, &self.node.maintenance, &[request], &mut results);
        results.remove(0)
    }

    fn tree(&self, question: &TreeRequest) -> TreeAnswer {
        self.node.store.handle_tree_request(question)
    }

    fn floor_clock(&self, view: &View) -> u64 {
        self.node.store.partition_status(view.bits, view.prefix).map_or(0, |status| status.floor_clock)
    }

    fn sender(&self) -> Sender {
        let membership = &self.node.membership;
        Sender { id: membership.id, epoch: membership.epoch(), mark: self.node.reaping.participant().mark() }
    }

    async fn write(&self, Sender { id, epoch, mark }: Sender, operations: Vec<WriteOperation>) -> Vec<ReplicaReply> {
        let known = self.node.membership.ring_snapshot();
        let (layout, index) = (known.layout(), known.index_of(id));
        let admits = |it: &WriteOperation| {
            control::lock_out::admits(&*self.node.membership, layout, (id, index), &it.store_key())
        };
        if !(worker::Sender { id, index, epoch, mark }).may_write(&self.node, layout) || !operations.iter().all(admits)
        {
            self.node.reaping.progress().totals.refused_writes += operations.len() as u64;
            return vec![ReplicaReply::Failed(reap::refusal()); operations.len()];
        }
        let keys: Vec<StoreKey> = operations.iter().map(WriteOperation::store_key).collect();
        let results = self.node.store.write_all(operations).await;
        for (key, _) in keys.iter().zip(&results).filter(|(_, result)| matches!(result, Ok(ReplicaReply::Corrupt))) {
            self.node.maintenance.corrupt(*key);
        }
        results.into_iter().map(|result| result.unwrap_or_else(ReplicaReply::Failed)).collect()
    }

    fn begin_write(&self) -> WriteCall {
        self.node.writes_in_flight.begin_in(None)
    }

    fn announce(&self, store_key: StoreKey, dot: Dot) {
        self.node.store.recent_writes().announce(store_key, dot);
    }

    async fn execute(&self, operations: Vec<Operation>, deadline: Tick) -> Vec<Reply> {
        if operations.is_empty() {
            return Vec::new();
        }
        let execute = async move |driver| OwnOperations::new(&driver).attempt(operations, deadline, true).await;
        self.on_worker(jitter() as usize % self.node.counters.len(), execute).await
    }

    async fn drain_operations(&self) {
        let drain = |worker| self.on_worker(worker, async |driver| driver.drain().await);
        join_all((0..self.node.counters.len()).map(drain)).await;
    }

    fn hurry(&self, full: Vec<String>) {
        self.node.reaping.hurry(full);
    }

    async fn barrier(&self, salt: u64, bits: u8) -> Result<Notes, Failure> {
        let (answer, answered) = oneshot::channel();
        self.node.reaping.request_barrier(salt, bits, |notes| drop(answer.send(notes)));
        answered.await.map_err(internal)?
    }

    fn tables(&self) -> Vec<Bytes> {
        let (users, settings) =
            (self.node.access.snapshot().table.shared(), shared_settings(&self.node.membership.settings()));
        vec![users.encode().into(), settings.encode().into()]
    }

    async fn merge_tables(&self, tables: Vec<Bytes>) -> Result<(), Failure> {
        let (node, before) = (Arc::clone(&self.node), self.tables());
        let merge = move || {
            let [users, settings, ..] = &tables[..] else { return Err(internal("a shared table is missing")) };
            let settings = shared_settings(&Settings::decode(settings).map_err(internal)?);
            node.access.merge(users)?;
            node.membership.join_settings(&SettingsRequest { settings, prepare: None })
        };
        unblocked(merge).await?;
        if self.tables() != before {
            self.node.access.changed.notify_one();
        }
        Ok(())
    }

    async fn set_bucket(&self, name: &str, before: BucketProperties, after: BucketProperties) -> Result<bool, Failure> {
        let strong = (after.conflict_rule == ConflictRule::Strong).then(|| name.to_owned());
        let change = SetBucket { bucket: name.to_owned(), properties: after, before };
        let set = async move |driver: Rc<Driver>| {
            let host = NodeHost::reusing(&driver.node, driver.open_connections());
            let decided = buckets::set_bucket(&host, change, "").await?;
            rollout::confirm(&host, decided.epoch, strong.as_deref()).await?;
            Ok(!decided.changes.is_empty())
        };
        self.on_worker(0, set).await
    }
}

fn internal(error: impl ToString) -> Failure {
    Failure::new(ErrorCode::Internal, error.to_string())
}
