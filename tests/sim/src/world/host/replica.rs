//! The records, hints and replication of a simulated process, for its reaper.

use bytes::Bytes;
use control::{Replica, state::reaping::ReapState};
use dynamo::{
    hint::{HintKey, HintOperation},
    ident::{NodeId, StoreKey},
    layout::View,
    maintenance::Input,
    operation::Failure,
    peer::TreePath,
    reap::{Answer, Filter, Notes, RegionAsk, Reply},
    replica::{ReplicaReply, ReplicaRequest, WriteOperation},
};

use super::NodeHost;
use crate::world::{World, executor::Promise, node::Process, regions::Notice, store::Origin};

/// Most records of a page: few, so that partitions have several.
const PAGE_RECORDS: usize = 2;

/// The first and the longest pause between two checks of a condition.
const POLL_US: (u64, u64) = (1_000, 100_000);

impl NodeHost {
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

    fn is_short_of_space(&self) -> bool {
        let world = self.world();
        world.nodes[self.node].is_full || world.plan.reaping.nearly_full == Some(self.node)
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

    /// Calls leave at once here, so there are no queues to wait for.
    async fn drain(&self) -> Result<(), Failure> {
        let (since, task) = (control::Host::now(self), self.with_process(|process| process.scheduler.latest_task()));
        self.until(|process| {
            process.coordinator.oldest_begun().is_none_or(|begun| begun > since)
                && !process.scheduler.runs_task_up_to(task)
        })
        .await;
        if self.world().is_region() {
            self.start(|world, drained| world.notify(self.node, Notice::Drain(drained))).await;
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
