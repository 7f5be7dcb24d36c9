//! Gives the reaper (the task that purges tombstones) access to the records, hints and replication of a simulated
//! process.

use bytes::Bytes;
use control::{Cache, ClusterState, Host, Replica, state::reaping::ReapState};
use dynamo::{
    command::{Attempt, Attempts, Command, MARGIN_MS},
    hint::{HintKey, HintOperation},
    ident::{NodeId, StoreKey},
    layout::{Layout, View},
    maintenance::Input,
    operation::{Failure, Operation, Outcome},
    peer::TreePath,
    reap::{Answer, Claim, Filter, Notes, Reads, RegionAsk, Reply},
    replica::{ReplicaReply, ReplicaRequest, WriteOperation},
};
use futures_util::future::join_all;

use super::NodeHost;
use crate::world::{World, executor::Promise, node::Process, regions::Notice, serving::Asker, store::Origin};

/// The maximum number of records in a page: few, so that partitions have several.
const PAGE_RECORDS: usize = 2;

/// The first and the longest pause between two checks of a condition.
const POLL_US: (u64, u64) = (1_000, 100_000);

/// Maximum attempts of a reaper's operation: enough for one timeout and one rejection as a late attempt.
const ATTEMPTS_MAX: usize = 3;

impl NodeHost {
    /// Executes an operation as the server does: through the node's own coordinator, retrying with the same id if the
    /// outcome is unknown.
    async fn execute_one(self, operation: Operation) -> Outcome {
        self.wait_for_cluster_time().await;
        let (node, issued) = (self.node, self.world().issue(self.node, operation));
        let (operation, mut attempts, mut left) = (&issued.operation, Attempts::default(), ATTEMPTS_MAX);
        let (has_limit, mut is_in_doubt) = (operation.action.op_id().is_some_and(|id| !id.is_stamped()), false);
        let mut reply = loop {
            let reply = self.start(|world, reply| {
                let wall_ms = world.nodes[node].wall_ms(world.now_us);
                let attempt = if has_limit { attempts.next(wall_ms, MARGIN_MS) } else { Attempt::default() };
                let command = Command { operation: operation.clone(), attempt };
                world.request(node, Asker::Task(reply), command, 0, world.plan.timeout_ms);
            });
            let reply = reply.await;
            let Outcome::Failed(failure) = &reply.outcome else { break reply };
            (left, is_in_doubt) = (left - 1, is_in_doubt || failure.maybe_applied);
            if failure.maybe_applied {
                attempts.note_doubt();
            }
            if left == 0 || !(attempts.note_refusal(failure) || failure.maybe_applied) {
                break reply;
            }
            self.timer(1_000 * attempts.wait_ms(operation, &self.layout(), self.wall_ms())).await;
        };
        if let Outcome::Failed(failure) = &mut reply.outcome {
            failure.maybe_applied = is_in_doubt;
        }
        self.world().issued_ended(node, issued, &reply);
        reply.outcome
    }

    fn with_process<T>(&self, access: impl FnOnce(&mut Process) -> T) -> T {
        access(self.world().running(self.node))
    }

    async fn until(&self, holds: impl Fn(&mut Process) -> bool) {
        let mut wait_us = POLL_US.0;
        while !self.with_process(&holds) {
            self.timer(wait_us).await;
            wait_us = (2 * wait_us).min(POLL_US.1);
        }
    }

    /// Starts something in the world that sets the promise later.
    fn start<T>(&self, start: impl FnOnce(&mut World, Promise<T>)) -> Promise<T> {
        let result = Promise::new();
        start(&mut self.world(), result.clone());
        result
    }
}

impl Replica for NodeHost {
    fn reaping(&self) -> &ReapState {
        &self.reaping
    }

    fn reader(&self) -> impl FnMut(&ReplicaRequest) -> ReplicaReply {
        |request| self.world().nodes[self.node].disk.read(request)
    }

    fn scan(&self, view: &View, after: Option<StoreKey>, filter: &Filter) -> Result<Answer, Failure> {
        let (world, path) = (self.world(), TreePath::of_partition(view.prefix, view.bits));
        let records = world.nodes[self.node].disk.records.range(path.first_key()..=path.last_key());
        let selected =
            records.filter(|(key, _)| Some(**key) > after).filter_map(|(key, bytes)| filter.select(key, bytes));
        let candidates: Vec<_> = selected.take(PAGE_RECORDS).collect();
        let next = candidates.get(PAGE_RECORDS - 1).map(|last| last.store_key);
        Ok(Answer::Page { candidates, next })
    }

    async fn write_all(&self, operations: Vec<WriteOperation>) -> Vec<Result<ReplicaReply, Failure>> {
        let submit = |operation| self.start(|world, reply| world.submit(self.node, Origin::Task(reply), operation));
        Promise::all(operations.into_iter().map(submit)).await.into_iter().map(Ok).collect()
    }

    /// Like a store without a bucket index, it visits the records of all buckets.
    fn scan_cache(
        &self,
        bucket: &str,
        view: &View,
        after: Option<StoreKey>,
        mut visit: impl FnMut(&StoreKey, &Bytes),
    ) -> Option<StoreKey> {
        let (mut world, path) = (self.world(), TreePath::of_partition(view.prefix, view.bits));
        let mut records = world.nodes[self.node].disk.records.range(path.first_key()..=path.last_key());
        let (store_key, stored) = records.find(|(key, _)| Some(**key) > after).map(|(key, it)| (*key, it.clone()))?;
        world.sampled(self.node, bucket, &store_key, &stored);
        visit(&store_key, &stored);
        Some(store_key)
    }

    /// Reads only change the order of evictions, so a third of the keys count as just read.
    fn recent_reads(&self, store_key: &StoreKey, _: &[u8]) -> Option<Reads> {
        store_key.0[31].is_multiple_of(3).then_some(Reads { idle_ms: 0, count: 1 })
    }

    async fn wait_for_cluster_time(&self) {
        while !self.world().knows_time(self.node) {
            self.timer(POLL_US.1).await;
        }
    }

    async fn execute(&self, operations: Vec<Operation>) -> Vec<Outcome> {
        join_all(operations.into_iter().map(|operation| self.fork().execute_one(operation))).await
    }

    /// Only framework adapters make claims, and the simulated applications use none.
    async fn claim(&self, _: &str, _: &Layout) -> Result<Option<Claim>, Failure> {
        Ok(None)
    }

    fn is_store_crowded(&self) -> bool {
        let world = self.world();
        world.nodes[self.node].is_full || world.plan.reaping.nearly_full == Some(self.node)
    }

    fn tombstone_budget(&self, _: u64) -> u64 {
        if self.is_store_crowded() { 0 } else { u64::MAX }
    }

    fn caches(&self) -> Vec<Cache> {
        self.world().caches(self.node)
    }

    fn cache(&self, name: &str) -> Option<Cache> {
        self.caches().into_iter().find(|cache| cache.name == name)
    }

    fn full_buckets(&self) -> Vec<String> {
        Vec::from_iter(self.is_store_crowded().then(|| "*".to_owned()))
    }

    fn sync_partitions(&self, partitions: &[u32]) {
        partitions.iter().for_each(|&partition| self.world().step_maintenance(self.node, Input::Missing { partition }));
    }

    /// Simulated processes end only by crashing.
    fn check_serving(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn note_hints(&self, mut notes: Notes) -> Result<Notes, Failure> {
        self.with_process(|process| process.audits.noted = Some(notes.clone()));
        let submitted = self.with_process(|process| process.hints_submitted);
        self.until(|process| process.hints_ended() >= submitted).await;
        self.world().nodes[self.node].hint_store.hints.keys().for_each(|name| notes.add_key(&name.store_key));
        Ok(notes)
    }

    /// Calls leave at once here, so only held copies are queued.
    async fn drain(&self) -> Result<(), Failure> {
        let (since, task) = (self.now(), self.with_process(|process| process.scheduler.latest_task()));
        self.until(|process| {
            process.coordinator.oldest_begun().is_none_or(|begun| begun > since)
                && !process.scheduler.runs_task_up_to(task)
        })
        .await;
        let mut copies = Vec::new();
        self.with_process(|process| process.coordinator.release_spare_copies(&mut copies));
        self.world().execute_all(self.node, copies);
        if self.world().is_region() {
            self.start(|world, drained| world.notify(self.node, Notice::Drain(drained))).await?;
        }
        self.world().drained(self.node);
        Ok(())
    }

    async fn flush(&self) -> Result<Notes, Failure> {
        let submitted = self.with_process(|process| process.writes_submitted);
        self.until(|process| process.writes_ended() >= submitted).await;
        Ok(self.with_process(|process| process.audits.noted.take().unwrap_or_default()))
    }

    fn hint_targets(&self) -> Vec<NodeId> {
        self.world().nodes[self.node].hint_store.targets().iter().map(|backlog| backlog.target).collect()
    }

    fn scan_hints(&self, target: NodeId, after: Option<HintKey>) -> Result<Vec<(HintKey, Bytes)>, Failure> {
        let page = self.world().nodes[self.node].hint_store.scan(target, after, PAGE_RECORDS);
        Ok(page.hints.into_iter().map(|hint| (hint.key, hint.record)).collect())
    }

    async fn write_hints(&self, operations: Vec<HintOperation>) -> Result<(), Failure> {
        let submit = |operation| {
            self.world().judge_stripped_hint(self.node, &operation);
            self.start(|world, reply| world.submit_hint(self.node, Origin::Task(reply), operation))
        };
        Promise::all(operations.into_iter().map(submit)).await;
        Ok(())
    }

    async fn ask_regions(&self, ask: RegionAsk) -> Result<Reply, Failure> {
        self.start(|world, reply| world.notify(self.node, Notice::Ask(ask, reply))).await
    }

    fn sync_with_regions(&self, keys: Vec<StoreKey>) {
        self.world().notify(self.node, Notice::Sync(keys));
    }

    /// They would only shorten the wait before values are stripped, which is short here anyway.
    fn unreachable_regions(&self) -> Vec<String> {
        Vec::new()
    }
}
