//! A simulated application that uses a session, scans buckets and empties them, through the real client library on top
//! of the first simulated client's engine. When a bucket is emptied, a simulated owner only selects the deletes and
//! leaves them to that engine, whereas a real owner executes them itself.

use std::{cell::RefMut, pin::pin, rc::Rc, time::Duration};

use bytes::Bytes;
use control::{
    ClusterState,
    listing::{self, Deletion},
};
use dynamo::{
    hlc,
    ident::{NodeId, StoreKey},
    layout::{Level, NodeIndex, bucket_of},
    operation::{Action, ErrorCode, Failure, Operation, Reply},
    peer::TreePath,
    record,
};
use futures_util::{
    TryStreamExt,
    future::{Either, pending, select},
};
use quorate::{
    Error, Session,
    frontend::{Backend, Frontend},
};
use schema::{
    bucket_report::Cursor,
    convert::{Scan, ScanPage},
};

use super::{BUCKET_LWW, Lent, World, executor::Promise, host::Handler, queue::Event, ring::number};
use crate::{
    invariant::Invariant,
    oracle::{KeyNumber, sessions::SessionHistory},
};

/// The records per page of a scan: few, so that partitions have several pages.
const CHUNK_RECORDS: usize = 3;

/// The keys that the session uses: few, so that it reads a key again before its replicas agree.
const SESSION_KEYS: usize = 3;

struct Application {
    world: Lent,
    frontend: Frontend,
}

impl World {
    pub(super) fn start_application(&mut self) {
        if self.plan.has_application {
            let frontend = Frontend::new(self.newest()).expect("its settings are valid");
            let it = Application { world: Rc::clone(&self.lent), frontend };
            self.tasks.spawn(None, Box::pin(async move { it.frontend.run(&it, it.run()).await }));
        }
    }

    /// Whether a node has received all of a partition of its newest layout.
    pub(super) fn has_received(&self, node: usize, partition: u32) -> bool {
        let (state, view) = (&self.nodes[node], self.nodes[node].ring.newest().view(partition));
        let row = state.disk.row_of(&view.first_key(), view.bits).filter(|row| row.view.bits == view.bits);
        // A real node publishes a layout only after it has updated its partition metadata to match.
        state.process.as_ref().is_some_and(|process| !process.is_follow_due)
            && self.position(node, node).zip(row).is_some_and(|(me, row)| row.status().is_complete(me, &state.ring))
    }

    fn records_in(&self, node: usize, partition: u32) -> impl Iterator<Item = (StoreKey, Bytes)> {
        let path = TreePath::of_partition(partition, self.nodes[node].ring.newest().partition_bits);
        self.nodes[node].disk.records.range(path.first_key()..=path.last_key()).map(|(key, it)| (*key, it.clone()))
    }

    fn serve_scan(&self, node: usize, epoch: u64, scan: &Scan) -> Result<ScanPage, Failure> {
        let after = listing::check_scan(&self.control(node).members(), epoch, scan, |it| self.has_received(node, it))?;
        let rest = self.records_in(node, scan.partition).filter(|(key, _)| Some(*key) > after);
        let mut chunk: Vec<_> = rest.take(CHUNK_RECORDS).collect();
        let next = chunk.get(CHUNK_RECORDS - 1).map(|(key, _)| *key);
        let unreadable: Vec<_> =
            chunk.extract_if(.., |(key, it)| record::verify(key, it).is_err()).map(|it| it.0).collect();
        let now = hlc::clock_of(self.nodes[node].wall_ms(self.now_us));
        listing::scan_page(scan, &chunk, &unreadable, next, now, |_, _, _| {})
    }

    fn select_deletes(
        &self,
        node: usize,
        deletion: Deletion,
        bucket: &str,
        cursor: &Cursor,
    ) -> Result<Vec<Operation>, Failure> {
        listing::check_cursor(&self.control(node).members(), "", cursor, |it| self.has_received(node, it))?;
        let (now, mut deletes) = (hlc::clock_of(self.nodes[node].wall_ms(self.now_us)), Vec::new());
        for (key, stored) in cursor.partitions.iter().flat_map(|partition| self.records_in(node, *partition)) {
            let record =
                record::decode(&key, &stored).map_err(|_| Failure::new(ErrorCode::Corrupt, "a damaged record"))?;
            deletes.extend(deletion.select(bucket, &record, now));
        }
        Ok(deletes)
    }

    /// The plain keys of a bucket that have had a value since then.
    fn live_since(&self, bucket: &str, since_us: u64) -> Vec<KeyNumber> {
        let keys = (0..self.plan.keys).filter(|key| bucket_of(&self.oracle.address(*key).bucket) == bucket.as_bytes());
        keys.filter(|key| self.oracle.kind(*key).is_none() && self.oracle.must_be_listed(*key, since_us)).collect()
    }
}

impl Application {
    fn world(&self) -> RefMut<'_, World> {
        RefMut::map(self.world.borrow_mut(), |world| world.as_deref_mut().expect("a task is being polled"))
    }

    fn below(&self, end: u64) -> u64 {
        self.world().random.below(end)
    }

    async fn run(&self) {
        let plan = self.world().plan.clone();
        let keys = (plan.extended.map_or(0, |it| it.typed_keys)..plan.keys).rev().take(SESSION_KEYS);
        let mut histories: Vec<_> = keys.map(|key| (key, SessionHistory::default())).collect();
        let mut token = String::new();
        loop {
            self.sleep(Duration::from_millis(self.below(plan.think_ms))).await;
            let bucket = if self.below(4) == 0 { BUCKET_LWW } else { "default" };
            match self.below(50) {
                0 => self.empty(bucket).await,
                1..4 => self.scan_bucket(bucket).await,
                choice => {
                    let (session, at) =
                        (Session::from_token(&token).expect("it was issued"), choice as usize % histories.len());
                    self.use_session(&session, &mut histories[at]).await;
                    token = session.token();
                }
            }
        }
    }

    async fn use_session(&self, session: &Session, (key, history): &mut (KeyNumber, SessionHistory)) {
        let (action, is_forged) = self.world().draw_action(0, *key);
        let action = if is_forged || self.below(3) == 0 { Action::Get { without_values: false } } else { action };
        let consistency = self.world().draw_consistency();
        let operation = Operation { address: self.world().oracle.address(*key).clone(), consistency, action };
        let result = self.frontend.execute(session, operation.clone()).await;
        let mut world = self.world();
        world.trace.line(world.now_us, || format!("the session on key {key} gets {result:?}"));
        world.figures.sometimes.session_reads += u64::from(!operation.action.is_write());
        match result.map(|reply| history.judge(&operation, &reply.outcome, &world.oracle.session_facts(*key))) {
            Ok(Ok(())) => {}
            Ok(Err(what)) => world.oracle.broken(Invariant::I35, || format!("key {key}: {what}")),
            Err(error) => world.figures.sometimes.sessions_behind += u64::from(error.code() == "session_behind"),
        }
    }

    async fn scan_bucket(&self, bucket: &str) {
        let (began_us, scan) = (self.world().now_us, self.frontend.0.bucket(bucket).scan());
        let keys = scan.with_groups().level(Level::Quorum).map_ok(|it| StoreKey::of(it.bucket.as_bytes(), &it.key));
        let Ok(keys) = keys.try_collect::<Vec<_>>().await else { return };
        let mut world = self.world();
        world.figures.sometimes.scans += 1;
        let mut missing = world.live_since(bucket, began_us);
        missing.retain(|key| !keys.contains(&world.oracle.address(*key).store_key));
        if !missing.is_empty() || !keys.is_sorted_by(|one, next| one < next) {
            world.oracle.broken(Invariant::I17, || format!("a scan since {began_us} misses {missing:?} in {keys:?}"));
        }
    }

    async fn empty(&self, bucket: &'static str) {
        let began_us = self.world().now_us;
        let execute = async |operations: Vec<Operation>| {
            let mut outcomes = Vec::new();
            for operation in operations {
                outcomes.push((operation.clone(), self.execute(operation).await?.outcome));
            }
            Ok::<_, Error>(outcomes)
        };
        let visit = async |owner: NodeIndex, cursor: Cursor| {
            let layout = self.frontend.0.cached_ring();
            let deletion = Deletion::new(&layout, bucket, false, false);
            let owner = layout.member(owner).ok_or_else(|| Error::from_failure(unanswered()))?.id;
            let deletes = self.call(owner, move |world, node| world.select_deletes(node, deletion, bucket, &cursor));
            deletion.run(deletes.await.map_err(Error::from_failure)?, &execute).await.map(drop)
        };
        if self.frontend.partition_scan(visit).await.is_ok() {
            let mut world = self.world();
            world.figures.sometimes.buckets_emptied += 1;
            if let Some(key) = world.live_since(bucket, began_us).pop() {
                world.oracle.broken(Invariant::I36, || format!("key {key} has survived a deletion since {began_us}"));
            }
        }
    }

    async fn call<T: 'static>(
        &self,
        to: NodeId,
        serve: impl FnOnce(&World, usize) -> Result<T, Failure> + 'static,
    ) -> Result<T, Failure> {
        let (me, node, result) = (self.world().plan.nodes, number(to), Promise::new());
        let (awaited, timeout) = (result.clone(), Duration::from_millis(self.world().plan.limits.call_timeout_ms));
        let request = Handler::message(false, move |world, _| {
            let is_serving = world.nodes[node].process.is_some() && world.knows_time(node);
            let reply = if is_serving { serve(world, node) } else { Err(unanswered()) };
            if reply.as_ref().is_err_and(|failure| failure.code == ErrorCode::StaleView) {
                world.serve_client_layout(node, me);
            }
            world.send(node, me, 0, Handler::message(false, move |_, _| result.set(reply)));
        });
        self.world().send(me, node, 0, request);
        match select(awaited, pin!(self.sleep(timeout))).await {
            Either::Left((reply, _)) => reply,
            Either::Right(_) => Err(unanswered()),
        }
    }

    /// Takes the engine's layout, and stops for good once the clients have begun their last operation.
    async fn follow_client(&self) {
        self.frontend.set_layout(self.world().clients[0].machine.layout());
        let is_over = |world: RefMut<'_, World>| !world.has_active_faults || world.begun >= world.plan.operations;
        if is_over(self.world()) {
            pending::<()>().await;
        }
    }
}

impl Backend for Application {
    fn now(&self) -> Duration {
        self.world().now()
    }

    async fn sleep(&self, duration: Duration) {
        let (at, expired) = (self.now() + duration, Promise::new());
        let timer = Event::Timer { node: self.world().plan.nodes, expired: expired.clone() };
        self.world().queue.push(at.as_micros() as u64, timer);
        expired.await;
        self.follow_client().await;
    }

    async fn execute(&self, mut operation: Operation) -> Result<Reply, Error> {
        self.follow_client().await;
        let result = Promise::new();
        {
            let world = &mut *self.world();
            operation.action.set_op_id(world.op_id(0));
            let token = world.submit_operation(0, operation, false, world.plan.timeout_ms);
            world.clients[0].awaited.insert(token, result.clone());
            world.advance_client(0);
        }
        result.await
    }

    async fn scan(&self, node: NodeId, epoch: u64, scan: Scan) -> Result<ScanPage, Failure> {
        self.call(node, move |world, node| world.serve_scan(node, epoch, &scan)).await
    }
}

fn unanswered() -> Failure {
    Failure::new(ErrorCode::Unavailable, "the node did not answer")
}
