//! Simulated clients for multi-region runs. They send each attempt to any node of any region, so causal contexts and
//! retries cross regions. Only the [`FailoverClient`] uses the real client engine.

use std::rc::Rc;

use bytes::Bytes;
use dynamo::{
    command::{Attempt, Attempts, Command, MARGIN_MS},
    crdt::{
        Kind,
        update::{Change, Update},
    },
    group::{Detail, Merge, Query},
    hlc,
    ident::OpId,
    layout::Level,
    operation::{Action, Basis, Consistency, Increment, Operation, Outcome, Reply},
    region_role::RegionRole,
};

use super::{MultiRegionWorld, Place, Promise, failover::FailoverClient, links::unavailable};
use crate::{
    invariant::Invariant,
    oracle::{
        KeyNumber,
        history::{Call, History},
        strong::{EPOCH, Intent, encode},
    },
    plan::{Fault, KeyKind, Regions},
    world::{WALL_MS, serving::Asker, transactions::told_by_node},
};

/// Maximum latency of a local operation in a healthy ring: a few commits, and less than most cross-region round trips.
const LOCAL_US_MAX: u64 = 75_000;

/// Maximum attempts of a plain write: enough for a timeout, a rejection as a late attempt, and a failover.
const ATTEMPTS_MAX: usize = 4;

/// Maximum time for which an attempt is stalled in transit.
const STALL_MS_MAX: u64 = 10_000;

const TTL_MS_MAX: u64 = 6_000;

/// TTL of strong values. It is short, so that some expire and are freed before they are overwritten.
const STRONG_TTL_MS: u64 = 500;

pub(super) const GET: Action = Action::Get { without_values: false };

struct Client {
    globe: Rc<MultiRegionWorld>,
    id: u64,
    sequence: u64,
    /// The timestamp that identifies this client's last strong write.
    stamp: u64,
    /// By key, the last context that it received.
    contexts: Vec<Option<Bytes>>,
    /// Attempts that have timed out, and may still run.
    abandoned: Vec<Promise<Option<Outcome>>>,
    failover: Option<FailoverClient>,
}

impl MultiRegionWorld {
    pub(super) async fn run_clients(self: &Rc<Self>) {
        (0..self.plan.keys)
            .for_each(|key| *self.oracle().client_history(key) = History::new(&self.plan, self.regions.is_lww));
        let contexts = vec![None; self.plan.keys];
        let client = |globe, id| {
            let failover =
                (self.plan.has_application && id == self.plan.clients as u64).then(|| FailoverClient::new(self));
            Client { globe, id, sequence: 0, stamp: 0, contexts: contexts.clone(), abandoned: Vec::new(), failover }
        };
        Promise::all((1..=self.plan.clients as u64).map(|id| self.spawn(|globe| client(globe, id).run()))).await;
    }

    pub(super) async fn judge_eviction(&self, ring: usize, key: KeyNumber, action: Action, outcome: Promise<Outcome>) {
        let (began_us, is_strong) = (self.now_us(), self.regions.kind(key) == KeyKind::Strong);
        self.oracle().client_history(key).begin(&action, began_us, false);
        let number =
            (is_strong && action.is_write()).then(|| self.oracle().strong(key).begin(Intent::Delete, began_us));
        let outcome = outcome.await;
        let call = Call { began_us, ended_us: self.now_us(), ring, is_quorum: true, has_majority: true };
        let mut oracle = self.oracle();
        oracle.client_history(key).end(&action, call, &outcome).expect("only reads of values can fail");
        oracle.seen.region_evicted += u64::from(matches!(outcome, Outcome::Stored { .. }));
        if let Some(number) = number.filter(|_| oracle.listed().contains(&ring)) {
            oracle.strong_ended(key, (number, began_us), &outcome);
        }
    }

    /// Sends one attempt to a node of a ring.
    pub(super) async fn attempt(
        &self,
        ring: usize,
        key: KeyNumber,
        consistency: Consistency,
        action: Action,
    ) -> Outcome {
        self.run_command(self.any_member(ring), key, self.operation(key, consistency, action).into()).await
    }

    pub(super) fn operation(&self, key: KeyNumber, consistency: Consistency, action: Action) -> Operation {
        Operation { address: self.regions.address(key), consistency, action }
    }

    pub(super) async fn run_command(&self, place: Place, key: KeyNumber, command: Command) -> Outcome {
        if self.replicator(place).is_none() {
            return Outcome::Failed(unavailable("the connection was refused"));
        }
        let died = Outcome::Failed(unavailable("the node has died").after_another());
        self.reply_to(place, key, command).await.map_or(died, |reply| reply.outcome)
    }

    pub(super) async fn reply_to(&self, place: Place, key: KeyNumber, command: Command) -> Option<Reply> {
        let (began_us, budget_ms) = (self.now_us(), self.plan.timeout_ms);
        let is_remote = command.consistency.is_each_quorum() || command.reads_all_regions();
        let reply = self.run_on(place, async move |it| {
            let reply = Promise::new();
            it.host().world().request(place.node, Asker::Task(reply.clone()), command, 0, budget_ms);
            reply.await
        });
        let reply = reply.await?;
        let failure = if let Outcome::Failed(failure) = &reply.outcome { Some(failure) } else { None };
        let is_local = self.regions.kind(key) != KeyKind::Strong && !is_remote;
        if is_local && self.regions.rings[place.ring].is_healthy {
            let closed = RegionRole { is_open: false, ..RegionRole::STANDALONE }.check_open().err();
            let has_failed = failure
                .zip(closed)
                .is_some_and(|(it, closed)| it.retryable && it.stale_stamp.is_none() && it.message != closed.message);
            let took_us = self.now_us() - began_us;
            if has_failed || took_us > LOCAL_US_MAX {
                self.oracle().broken(Invariant::I21, format!("{place} took {took_us} us for key {key}: {failure:?}"));
            }
        }
        let mut figures = self.figures.borrow_mut();
        figures.operations += 1;
        figures.succeeded += u64::from(failure.is_none());
        figures.unclear += u64::from(failure.is_some_and(|failure| failure.maybe_applied));
        figures.acknowledged += u64::from(matches!(reply.outcome, Outcome::Stored { .. }));
        Some(reply)
    }

    pub(super) fn wall_ms(&self, place: Place) -> u64 {
        self.ring(place.ring).excused_time_ms(place.node)
    }

    /// Merges the lists of a majority. An item that they agree on, or leave out, is judged as a read at `quorum`.
    fn list_group(&self, ring: usize) {
        let (bucket, group) = (self.regions.plain_bucket().to_owned(), Regions::GROUP.into());
        let query = Query { bucket, group, limit: 100, detail: Detail::Values, ..Query::default() };
        let items = || (0..self.plan.keys).filter(|key| self.regions.kind(*key) == KeyKind::Plain);
        let (world, mut merge) = (self.ring(ring), Merge::new(&query));
        let owners = items().next().map_or(&[][..], |key| world.oracle.owners(key));
        let serving = owners.iter().filter(|owner| world.knows_time(**owner));
        let lists = serving.filter_map(|owner| world.list_at(*owner, world.newest().epoch, &query));
        if lists.map(|list| merge.add(list)).filter(|counts| *counts).nth(owners.len() / 2).is_none() {
            return;
        }
        let merged = merge.finish();
        self.seen().region_lists += 1;
        for key in items() {
            let item = merged.items.iter().find(|item| query.addresses()(item) == self.regions.address(key));
            match item.map(|item| item.result.as_ref().map(|reply| &reply.outcome)) {
                Some(Some(Outcome::Found { siblings, .. })) => self.oracle().read(ring, key, self.now_us(), siblings),
                Some(None) => {}
                _ => self.oracle().read(ring, key, self.now_us(), &[]),
            }
        }
    }
}

impl Client {
    async fn run(mut self) {
        let globe = Rc::clone(&self.globe);
        for _ in 0..globe.plan.operations as usize / globe.plan.clients {
            globe.sleep(globe.below(2 * globe.plan.think_ms)).await;
            self.sequence += 1;
            let key = globe.below(globe.plan.keys as u64) as usize;
            match globe.regions.kind(key) {
                KeyKind::Plain => self.use_plain(key).await,
                KeyKind::Strong if globe.plan.transactions.is_some() => self.use_transactions(key).await,
                KeyKind::Strong => self.use_strong(key).await,
                KeyKind::Counter => self.update(key, Kind::Counter).await,
                KeyKind::Set => self.update(key, Kind::Set).await,
                KeyKind::Map => self.update(key, Kind::Map).await,
            }
            if globe.regions.has_group && globe.chance(300) {
                globe.list_group(self.any_ring(key));
            }
        }
        Promise::all(self.abandoned).await;
    }

    async fn use_plain(&mut self, key: KeyNumber) {
        let (globe, op_id) = (Rc::clone(&self.globe), OpId { client: self.id, sequence: self.sequence });
        let basis = self.contexts[key].clone().filter(|_| globe.chance(400)).map_or(Basis::Local, Basis::Context);
        let ttl_ms = 1 + globe.below(TTL_MS_MAX);
        let action = if globe.chance(globe.regions.touches) {
            Action::Touch { op_id, seen_clock: 0, ttl_ms: 4 * ttl_ms }
        } else if globe.chance(globe.regions.deletes) {
            Action::Delete { basis, op_id, seen_clock: 0 }
        } else if globe.chance(300) {
            GET
        } else {
            let mut value = format!("c{}-{}", self.id, self.sequence).into_bytes();
            value.resize(value.len().max(globe.regions.value_bytes), b'.');
            put(value.into(), basis, op_id, if globe.chance(globe.plan.expiring) { ttl_ms } else { 0 })
        };
        let (ring, consistency, began_us) = (self.any_ring(key), self.any_level(), globe.now_us());
        let (ring, has_failed_over, outcome) = match &mut self.failover {
            Some(client) => {
                globe.oracle().client_history(key).begin(&action, began_us, false);
                client
                    .run(key, Operation { address: globe.regions.address(key), consistency, action: action.clone() })
                    .await
            }
            None if Attempt::applies_to(&action) => self.write(ring, key, consistency, &action).await,
            None => (ring, false, globe.attempt(ring, key, consistency, action.clone()).await),
        };
        let has_majority = consistency.level == Some(Level::Quorum);
        // After a failover, its version may be based on a read in another region.
        let is_quorum = has_majority && !has_failed_over;
        let call = Call { began_us, ended_us: globe.now_us(), ring, is_quorum, has_majority };
        let verdict = globe.oracle().client_history(key).end(&action, call, &outcome);
        if let Err((invariant, what)) = verdict {
            globe.oracle().broken(invariant, format!("key {key} in r{ring}: {what}"));
        }
        let (siblings, context) = match outcome {
            Outcome::Found { siblings, context } => (siblings, context),
            Outcome::NotFound { context } => (Vec::new(), context),
            Outcome::Stored { context, .. } => {
                self.contexts[key] = context.filter(dynamo::token::is_sealed);
                return globe.oracle().acknowledged(ring, (key, op_id), consistency, &globe.majorities());
            }
            Outcome::Failed(_) => return,
        };
        match action {
            _ if consistency.level != Some(Level::Quorum) => {}
            Action::Get { .. } => globe.oracle().read(ring, key, began_us, &siblings),
            _ => globe.oracle().touched(ring, key, &siblings),
        }
        self.contexts[key] = Some(context).filter(|context| !context.is_empty());
    }

    /// Retries a put or delete that is in doubt, in any region. Returns the last ring, and whether it tried another.
    async fn write(
        &mut self,
        mut ring: usize,
        key: KeyNumber,
        consistency: Consistency,
        action: &Action,
    ) -> (usize, bool, Outcome) {
        let (globe, mut attempts, mut has_failed_over) = (Rc::clone(&self.globe), Attempts::default(), false);
        let is_released = self.id <= globe.plan.strong.old_clients as u64;
        globe.oracle().client_history(key).begin(action, globe.now_us(), is_released);
        for _ in 0..ATTEMPTS_MAX {
            let place = globe.any_member(ring);
            let wall_ms = globe.wall_ms(place);
            let attempt = if is_released { Attempt::default() } else { attempts.next(wall_ms, MARGIN_MS) };
            let operation = Operation { address: globe.regions.address(key), consistency, action: action.clone() };
            let sent = globe.spawn(async move |globe| {
                if globe.chance(globe.plan.faults.rate(Fault::Stall)) {
                    globe.sleep(globe.below(STALL_MS_MAX)).await;
                }
                globe.run_command(place, key, Command { operation, attempt }).await
            });
            match globe.executor.timeout(1_000 * globe.plan.timeout_ms, sent.clone()).await.flatten() {
                None => self.abandoned.push(sent),
                Some(Outcome::Failed(failure)) if failure.maybe_applied => {}
                Some(Outcome::Failed(failure)) if attempts.note_refusal(&failure) => continue,
                Some(outcome) => return (ring, has_failed_over, outcome),
            }
            attempts.note_doubt();
            let next = self.any_ring(key);
            has_failed_over |= next != ring;
            ring = next;
        }
        (ring, has_failed_over, Outcome::Failed(unavailable("no attempt has succeeded").after_another()))
    }

    async fn use_strong(&mut self, key: KeyNumber) {
        let globe = Rc::clone(&self.globe);
        let (op_id, epoch) = (self.stamped_id(), globe.oracle().strong(key).next_epoch());
        let ttl_ms = if globe.plan.expiring > 0 && epoch % 2 == 0 { STRONG_TTL_MS } else { 0 };
        let intent = match globe.below(10) {
            _ if globe.chance(globe.regions.deletes / 2) => Intent::Delete,
            0..3 => Intent::Put { epoch, if_absent: false, ttl_ms },
            3..6 => Intent::Increment { ttl_ms: 0 },
            _ => Intent::Read,
        };
        let (call, began_us) = (globe.oracle().strong(key).begin(intent, globe.now_us()), globe.now_us());
        let operation = globe.operation(key, Consistency::default(), strong_action(intent, op_id));
        let (_, outcome) = self.with_retry(key, |_| operation.clone()).await;
        self.correct_stamp(&outcome);
        globe.oracle().strong_ended(key, (call, began_us), &outcome);
    }

    /// All rings share the history of transactions, so any of them can keep it.
    async fn use_transactions(&mut self, key: KeyNumber) {
        let mut operation = self.globe.ring(0).draw_transactional();
        operation.action.set_op_id(self.stamped_id());
        let call = self.globe.ring(0).begin_transactional(&operation);
        let (_, outcome) = self.with_retry(key, |_| operation.clone()).await;
        self.correct_stamp(&outcome);
        self.globe.ring(0).end_transactional(call, &operation, told_by_node(&outcome));
    }

    fn stamped_id(&mut self) -> OpId {
        self.stamp = hlc::clock_of(WALL_MS + self.globe.now_us() / 1_000).max(self.stamp + 1);
        OpId::stamped(self.id, self.stamp)
    }

    fn correct_stamp(&mut self, outcome: &Outcome) {
        if let Outcome::Failed(failure) = outcome {
            self.stamp = self.stamp.max(failure.stale_stamp.as_ref().map_or(0, |stale| stale.least.max(stale.now)));
        }
    }

    /// Each update has a bit of its own: as its amount, or as the member that it adds.
    async fn update(&mut self, key: KeyNumber, kind: Kind) {
        let Some(bit) = self.globe.oracle().begin_update(key) else { return };
        let change = match kind {
            Kind::Set => Change::Add(bit.to_string().into()),
            Kind::Map => Change::Increment(format!("f{}", bit % 3).into(), 1 << bit),
            Kind::Counter => Change::Increment(Bytes::new(), 1 << bit),
        };
        let (update, op_id) = (Update { kind, changes: vec![change] }, OpId { client: 1 + bit as u64, sequence: 1 });
        let action = |is_retry| Action::Update {
            changes: update.encode(),
            is_retry,
            idempotency_key: None,
            op_id,
            seen_clock: 0,
            ttl_ms: 0,
        };
        let consistency = self.any_level();
        let (ring, outcome) = if let Some(client) = &mut self.failover {
            let operation = Operation { address: self.globe.regions.address(key), consistency, action: action(false) };
            let (ring, _, outcome) = client.run(key, operation).await;
            (ring, outcome)
        } else {
            self.with_retry(key, |is_retry| self.globe.operation(key, consistency, action(is_retry))).await
        };
        self.globe.oracle().update_ended(ring, (key, bit), consistency, &outcome);
    }

    /// Repeats an operation that is in doubt, or whose reply is lost. Returns the ring of the last attempt.
    async fn with_retry(&self, key: KeyNumber, operation: impl Fn(bool) -> Operation) -> (usize, Outcome) {
        let attempt =
            |ring, is_retry| self.globe.run_command(self.globe.any_member(ring), key, operation(is_retry).into());
        let ring = self.any_ring(key);
        let outcome = attempt(ring, false).await;
        let is_in_doubt = matches!(&outcome, Outcome::Failed(failure) if failure.maybe_applied);
        if !self.globe.chance(if is_in_doubt { 500 } else { 50 }) {
            return (ring, outcome);
        }
        let ring = self.any_ring(key);
        match attempt(ring, true).await {
            Outcome::Failed(failure) => (ring, Outcome::Failed(failure.after_another())),
            outcome => (ring, outcome),
        }
    }

    /// A ring that is or was active. A lost primary that returns gives no guarantee for strong keys.
    fn any_ring(&self, key: KeyNumber) -> usize {
        let oracle = self.globe.oracle();
        let is_careless = self.globe.regions.kind(key) != KeyKind::Strong && self.globe.chance(300);
        let mut rings = if is_careless { (0..oracle.rings.len()).collect() } else { oracle.listed() };
        rings.retain(|ring| oracle.rings[*ring].opened_version.is_some());
        self.globe.pick(&rings)
    }

    fn any_level(&self) -> Consistency {
        if self.globe.chance(self.globe.regions.each_quorum) {
            return Consistency::EACH_QUORUM;
        }
        let level = self.globe.pick(&[Level::One, Level::Available, Level::Quorum, Level::Quorum]);
        Consistency { level: Some(level), ..Consistency::default() }
    }
}

pub(super) fn strong_action(intent: Intent, op_id: OpId) -> Action {
    let increment = Increment { by: 1, ..Increment::default() };
    match intent {
        Intent::Read => GET,
        Intent::Put { epoch, ttl_ms, .. } => put(encode(epoch * EPOCH, ttl_ms), Basis::Local, op_id, ttl_ms),
        Intent::Delete => Action::Delete { basis: Basis::Local, op_id, seen_clock: 0 },
        Intent::Increment { ttl_ms } => Action::Increment { increment, op_id, seen_clock: 0, ttl_ms },
        Intent::Touch | Intent::Swap { .. } => unreachable!("only the clients of a single ring draw these"),
    }
}

pub(super) fn put(value: Bytes, basis: Basis, op_id: OpId, ttl_ms: u64) -> Action {
    Action::Put { value, hash: None, basis, op_id, seen_clock: 0, ttl_ms }
}
