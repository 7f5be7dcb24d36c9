//! A simulated node. It consists of a disk and clocks, which survive restarts, and a process that drives the real
//! coordinator and replica.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    rc::Rc,
    sync::{Arc, Weak},
    time::Duration,
};

use dynamo::{
    acceptor::Acceptor,
    bug::{self, Bug},
    coordinator::{Coordinator, CoordinatorConfig, Effect, ForwardFailed, Input, PeerCallResult, RequestId},
    crdt::retention::Bounds,
    hint::{HintBounds, HintKey, HintOperation, HintTable},
    ident::StoreKey,
    layout::{Layout, View},
    maintenance::{self, MaintenanceScheduler},
    operation::Reply,
    replica::{Limits, Nonce, Replica, ReplicaReply, ReplicaRequest, WriteOperation},
    ring::Ring,
    tick::Tick,
    token::TokenKey,
};

use super::{
    World,
    background::is_read,
    clocks::ClusterClock,
    disk::Disk,
    evicting::Evictions,
    hint_store::HintStore,
    hints::HintCommit,
    host::{Control, Tables},
    indexes::{IndexMemory, StoredIndexes},
    local_gets::Unconfirmed,
    moving::Waiting,
    peers::Peer,
    queue::{Body, Caller, Event},
    reaping::Audits,
    regions::Notice,
    serving::{Batch, Pending},
    store::{Committing, Origin},
};
use crate::{
    invariant::Invariant,
    oracle::KeyNumber,
    plan::{Fault, Plan},
    random::Random,
};

#[derive(Debug)]
pub(super) struct Node {
    pub(super) disk: Disk,
    pub(super) hint_store: HintStore,
    pub(super) indexes: StoredIndexes,
    pub(super) process: Option<Process>,
    pub(super) paused_until_us: u64,
    /// When the node last resumed after a pause. Events that were due before then may be late.
    pub(super) resumed_us: u64,
    /// The time span of the node's last [`Fault::Absence`].
    pub(super) absent_us: Range<u64>,
    /// The speed of its clocks, in millionths of the true speed.
    pub(super) rate: u64,
    pub(super) wall_offset_ms: i64,
    /// An additional clock offset, if this node is the [`Plan::faulty_clock`].
    pub(super) clock_error_ms: i64,
    pub(super) is_full: bool,
    pub(super) slow_ms: u64,
    /// True if the data directory was wiped or rolled back. Peers then reject the node permanently.
    pub(super) is_out: bool,
    /// Its directory was wiped, or replaced with an old copy.
    pub(super) has_lost_directory: bool,
    /// That happened before any layout had it as a member.
    pub(super) was_lost_before_joining: bool,
    /// It has not been added to the ring yet.
    pub(super) is_waiting: bool,
    pub(super) ring: Arc<Ring>,
    /// The views of its rows that coordinator and maintenance have received.
    pub(super) views: BTreeMap<(u8, u32), View>,
    pub(super) tables: Tables,
    pub(super) promises: Option<Vec<u8>>,
    /// An older copy of its directory.
    pub(super) copy: Option<Disk>,
    /// Keys whose records it can't read any more.
    pub(super) unreadable: BTreeSet<KeyNumber>,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) incarnation: u64,
    pub(super) coordinator: Coordinator,
    /// `None` without [`Plan::has_cluster_time`].
    pub(super) clock: Option<ClusterClock>,
    pub(super) replica: Replica,
    pub(super) queue: VecDeque<(Origin, WriteOperation)>,
    pub(super) writes_submitted: u64,
    pub(super) is_write_due: bool,
    pub(super) committing: Option<Committing>,
    pub(super) hint_table: HintTable,
    pub(super) hint_queue: VecDeque<(Origin, HintOperation)>,
    pub(super) hints_submitted: u64,
    pub(super) is_hint_write_due: bool,
    pub(super) keeping: Option<HintCommit>,
    pub(super) scheduler: MaintenanceScheduler,
    /// The scheduler's next deadline, which is too costly to compute after every event.
    pub(super) maintenance_due: Option<Tick>,
    pub(super) control: Rc<Control>,
    pub(super) audits: Audits,
    pub(super) evictions: Evictions,
    pub(super) indexes: IndexMemory,
    /// Unreadable records that were not reported to maintenance yet.
    pub(super) corrupt: Vec<StoreKey>,
    /// A commit failed: no more commits until the next start.
    pub(super) has_failed: bool,
    /// When the coordinator will be woken.
    pub(super) armed_us: Option<u64>,
    /// Calls that are out, with the peer they went to.
    pub(super) calls: BTreeMap<Caller, usize>,
    pub(super) peers: Vec<Peer>,
    pub(super) requests: BTreeMap<RequestId, Pending>,
    pub(super) unconfirmed: BTreeMap<RequestId, Unconfirmed>,
    /// The reply to a forwarded operation that is being passed on.
    pub(super) relayed: Option<Reply>,
    pub(super) next_request: u64,
    /// The imports of which it is the gateway, numbered like requests. Each is in flight while its guard lives.
    pub(super) imports: Vec<(u64, Weak<()>)>,
    pub(super) batches: BTreeMap<u64, Batch>,
    pub(super) next_batch: u64,
    pub(super) acceptor: Acceptor,
    /// The rows are not up to date with the ring yet.
    pub(super) is_follow_due: bool,
}

impl Node {
    pub(super) fn is_hint_damaged(&self, name: &HintKey) -> bool {
        self.hint_store.hints.get(name).is_some_and(|hint| dynamo::record::verify(&name.store_key, hint).is_err())
    }

    pub(super) fn new(at: usize, plan: &Plan, layout: &Arc<Layout>, random: &mut Random) -> Self {
        let mut disk = Disk::default();
        let mut transaction = disk.begin();
        for partition in 0..layout.partitions() {
            if layout.owners(partition).any(|owner| usize::from(owner.0) == at) {
                let Ok(()) = Replica::adopt(&mut transaction, layout.view(partition));
            }
        }
        let changes = transaction.finish();
        disk.apply(&changes);
        let drift = u64::from(plan.faults.rate(Fault::ClockDrift)) * 1_000;
        Self {
            disk,
            hint_store: HintStore::default(),
            indexes: StoredIndexes::default(),
            process: None,
            paused_until_us: 0,
            resumed_us: 0,
            absent_us: 0..0,
            rate: 1_000_000 - drift + random.between(0, 2 * drift),
            wall_offset_ms: plan.reaping.wrong_clock.filter(|(node, _)| *node == at).map_or(0, |(_, ms)| ms),
            clock_error_ms: 0,
            is_full: false,
            slow_ms: 0,
            is_out: false,
            has_lost_directory: false,
            was_lost_before_joining: false,
            is_waiting: at >= plan.founders,
            ring: Arc::new(Ring::new(Arc::clone(layout))),
            views: BTreeMap::new(),
            tables: Tables::default(),
            promises: None,
            copy: None,
            unreadable: BTreeSet::new(),
        }
    }

    pub(super) fn tick(&self, now_us: u64) -> Tick {
        Tick((u128::from(now_us) * u128::from(self.rate) / 1_000_000_000) as u64)
    }

    pub(super) fn uptime(&self, now_us: u64) -> Duration {
        Duration::from_micros(now_us * self.rate / 1_000_000)
    }

    /// Whether it is not available, now or ever.
    pub(super) fn is_away(&self) -> bool {
        self.is_out || self.is_waiting
    }

    /// When its monotonic clock will show this time.
    pub(super) fn when_us(&self, tick: Tick) -> u64 {
        (u128::from(tick.0) * 1_000_000_000).div_ceil(u128::from(self.rate)) as u64
    }
}

impl World {
    pub(super) fn is_process(&self, node: usize, incarnation: u64) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|process| process.incarnation == incarnation)
    }

    pub(super) fn running(&mut self, node: usize) -> &mut Process {
        self.nodes[node].process.as_mut().expect("the node runs")
    }

    /// Starts a node's process, unless it runs or must not.
    pub fn start(&mut self, node: usize) {
        if self.nodes[node].process.is_some() || self.nodes[node].is_away() {
            return;
        }
        self.incarnations += 1;
        self.watches.started(node, self.incarnations);
        self.trace.line(self.now_us, || format!("n{node} starts as process {}", self.incarnations));
        let limits = self.plan.limits;
        let (me, ring) = (self.position(node, node), Arc::clone(&self.nodes[node].ring));
        let config = CoordinatorConfig {
            value_bytes_max: limits.value_bytes_max,
            operations_max: limits.operations_max,
            late_replies_max: limits.lingering_max,
            hedge_after_ms: limits.hedge_after_ms,
            avoids_silence: limits.hedge_after_ms > 0,
            repair_burst: limits.repair_burst,
            proposer: self.incarnations,
            lanes_max: self.plan.strong.lanes_max,
            update_bounds: self.plan.extended.map_or(Bounds::DEFAULT, |extended| extended.bounds),
            ..CoordinatorConfig::new(me, ring, TokenKey([1; 32]))
        };
        let acceptor = Acceptor::restore(self.nodes[node].ring.epoch(), self.nodes[node].promises.as_deref());
        let values =
            Limits { siblings_max: limits.siblings_max, memory: limits.memory, ..Limits::new(limits.value_bytes_max) };
        let replica = Replica::new(self.nonce(), values);
        let total_bytes_max = 3 * limits.hint_bytes_max;
        let bounds = HintBounds { target_bytes_max: limits.hint_bytes_max, total_bytes_max };
        let hint_table = HintTable::new(self.nonce(), values, bounds);
        let is_unclean = self.now_us > 0;
        let scheduler =
            MaintenanceScheduler::new(self.maintenance_config(node, is_unclean), self.nodes[node].tick(self.now_us));
        self.nodes[node].process = Some(Process {
            incarnation: self.incarnations,
            coordinator: Coordinator::new(config),
            clock: None,
            replica,
            queue: VecDeque::new(),
            writes_submitted: 0,
            is_write_due: false,
            committing: None,
            hint_table,
            hint_queue: VecDeque::new(),
            hints_submitted: 0,
            is_hint_write_due: false,
            keeping: None,
            maintenance_due: scheduler.next_deadline(),
            scheduler,
            control: Rc::new(Control::load(self, node)),
            audits: Audits::default(),
            evictions: Evictions::default(),
            indexes: IndexMemory::default(),
            corrupt: Vec::new(),
            has_failed: false,
            armed_us: None,
            calls: BTreeMap::new(),
            peers: vec![Peer::default(); self.plan.nodes],
            requests: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            relayed: None,
            next_request: 0,
            imports: Vec::new(),
            batches: BTreeMap::new(),
            next_batch: 0,
            acceptor,
            is_follow_due: false,
        });
        let incarnation = self.incarnations;
        self.start_clock(node);
        self.apply_role(node);
        self.notify(node, Notice::Started);
        self.start_control(node);
        self.start_index_tasks(node);
        self.start_transaction_tasks(node);
        let at_us = self.now_us + self.random.around(self.plan.repair.scrub_every_ms * 1_000);
        self.queue.push(at_us, Event::Scrub { node, incarnation });
        if self.plan.changes_ring() {
            self.follow(node);
            self.gossip(node);
        } else if bug::is_on(Bug::WipedKeepsIdentity) {
            // A founder starts with an empty directory: it owns what the layout says, and has no data.
            self.follow(node);
        }
        self.heartbeat(node);
    }

    fn nonce(&mut self) -> Nonce {
        let mut nonce = [0; 32];
        nonce.chunks_mut(8).for_each(|chunk| chunk.copy_from_slice(&self.random.draw().to_le_bytes()));
        Nonce(nonce)
    }

    /// Ends a node's process: everything that is not on its disk is lost, and its connections are closed.
    pub fn stop(&mut self, node: usize) {
        self.count_process(node);
        let Some(process) = self.nodes[node].process.take() else { return };
        self.trace.line(self.now_us, || format!("n{node} dies"));
        self.tasks.cancel(|owner| owner == Some(node));
        self.notify(node, Notice::Stopped);
        self.watches.stopped(node, process.committing.is_some() || process.keeping.is_some() || process.has_failed);
        if let Some(committing) = process.committing {
            self.figures.sometimes.crash_in_commit += 1;
            // The commit was in progress: it may have reached the disk before the process died.
            if self.random.chance(500) {
                self.apply(node, &committing.changes);
                self.log_for_feeds(node, committing.entries);
            } else {
                self.figures.sometimes.lost_in_crash += 1;
            }
        }
        self.crash_hints(node, process.keeping);
        for client in 0..self.plan.clients {
            self.send(node, self.plan.nodes + client, 0, Body::Closed);
        }
    }

    /// Stops a node for good.
    pub fn switch_off(&mut self, node: usize) {
        self.stop(node);
        self.nodes[node].is_out = true;
    }

    /// Adds the counters of a process to the figures of the run.
    pub(super) fn count_process(&mut self, node: usize) {
        if let Some(process) = &self.nodes[node].process {
            self.figures.sometimes.count(&process.coordinator.counters());
            self.figures.sometimes.count_maintenance(&process.scheduler.status());
        }
    }

    pub(super) fn wake_node(&mut self, node: usize) {
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.armed_us = None;
            let tick = self.nodes[node].tick(self.now_us);
            let Some(process) = self.nodes[node].process.as_ref() else { return };
            let (coordinator, scheduler) = (process.coordinator.next_deadline(), process.maintenance_due);
            if coordinator.is_some_and(|due| due <= tick) {
                self.drive(node, Input::Deadline);
            }
            if scheduler.is_some_and(|due| due <= tick) {
                self.step_maintenance(node, maintenance::Input::Deadline);
            }
            self.arm(node);
        }
    }

    /// Performs effects that do not answer an input.
    pub(super) fn execute_all(&mut self, node: usize, effects: Vec<Effect>) {
        let mut inputs = VecDeque::new();
        effects.into_iter().for_each(|effect| self.execute(node, effect, &mut inputs));
        inputs.into_iter().for_each(|input| self.drive(node, input));
        self.arm(node);
    }

    /// Passes an input to a node's coordinator and performs its effects.
    pub(super) fn drive(&mut self, node: usize, input: Input) {
        let mut inputs = VecDeque::from([input]);
        let mut effects = Vec::new();
        while let Some(input) = inputs.pop_front() {
            let tick = self.nodes[node].tick(self.now_us);
            let Some(process) = self.nodes[node].process.as_mut() else { return };
            process.coordinator.step(tick, input, &mut effects);
            for effect in effects.drain(..) {
                self.execute(node, effect, &mut inputs);
            }
        }
        self.arm(node);
    }

    pub(super) fn arm(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_ref() else { return };
        let deadlines = [process.coordinator.next_deadline(), process.maintenance_due].into_iter();
        let Some(at_us) = deadlines.flatten().min().map(|next| self.nodes[node].when_us(next).max(self.now_us)) else {
            return;
        };
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if process.armed_us.is_none_or(|armed| at_us < armed) {
            process.armed_us = Some(at_us);
            let incarnation = process.incarnation;
            self.queue.push(at_us, Event::WakeNode { node, incarnation });
        }
    }

    fn execute(&mut self, node: usize, effect: Effect, inputs: &mut VecDeque<Input>) {
        match effect {
            Effect::LocalRead { call, operation }
                if is_read(&operation.action) && self.is_behind(node, &operation.view) =>
            {
                let view = operation.view;
                self.catch_up(node, view, Waiting::Read { call, operation });
            }
            Effect::LocalRead { call, operation }
                if is_read(&operation.action)
                    && self.plan.cold_reads > 0
                    && self.random.chance(self.plan.cold_reads) =>
            {
                let Some(incarnation) = self.nodes[node].process.as_ref().map(|it| it.incarnation) else { return };
                let took_us = self.random.around(2_000) + 1_000 * self.nodes[node].slow_ms;
                let event = Event::ColdRead { node, incarnation, call, operation: Box::new(operation) };
                self.queue.push(self.now_us + took_us, event);
            }
            Effect::LocalRead { call, operation } => {
                let result = match is_read(&operation.action) {
                    true => self.read(node, &operation),
                    false => self.read_hints(node, &operation),
                };
                inputs.push_back(Input::LocalRead { call, result });
            }
            Effect::LocalWrite { call, operation } => self.submit(node, Origin::Here(call), operation),
            Effect::LocalHint { call, operation } => self.submit_hint(node, Origin::Here(call), operation),
            Effect::Peer { to, call, operation } => match self.number_at(node, to) {
                Some(to) if to == node => {
                    self.oracle.broken(Invariant::I8, || format!("n{node} sends itself {operation:?}, as to a peer"));
                }
                Some(to) => self.ask(node, to, call, operation, inputs),
                None => inputs.extend(call.map(|call| Input::Peer { call, result: PeerCallResult::NotSent })),
            },
            Effect::Forward { call, to, operation, deadline } => match self.number_at(node, to) {
                Some(to) => self.forward(node, to, call, operation, deadline),
                None => inputs.push_back(Input::Forwarded { call, result: Err(ForwardFailed { sent: false }) }),
            },
            Effect::Regions(work) => self.notify(node, Notice::Work(work)),
            Effect::Transactions(work) => self.spawn_transaction_work(node, work),
            Effect::FetchLayout { epoch } => self.schedule_fetch(node, epoch),
            Effect::Reply { request, reply } => self.reply(node, request, reply),
        }
    }

    /// Reads from the durable state; an unreadable record must be reported as such.
    pub(super) fn read(&mut self, node: usize, operation: &ReplicaRequest) -> ReplicaReply {
        let result = self.nodes[node].disk.read(operation);
        self.witness(node, operation, &result);
        // A gateway may check a view with a key that no client uses.
        let is_read = |key: &usize| self.oracle.address(*key).store_key == operation.store_key;
        let is_served = matches!(&result, ReplicaReply::Record(_) | ReplicaReply::Digest(_) | ReplicaReply::Absent);
        if let Some(key) = self.nodes[node].unreadable.iter().copied().find(is_read) {
            self.figures.sometimes.unreadable += 1;
            if is_served {
                self.oracle
                    .broken(Invariant::I10, || format!("n{node} can't read its record of key {key}: {result:?}"));
            }
        }
        if result == ReplicaReply::Corrupt {
            self.found_corrupt(node, operation.store_key);
        }
        result
    }
}
