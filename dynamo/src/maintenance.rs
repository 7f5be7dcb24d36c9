//! The scheduler of a node's background maintenance (paper, sections 4.6 and 4.7). It decides when to sync a partition
//! with which peer ([`crate::exchange`]), when to deliver hints ([`crate::handoff`]), when to rebuild a corrupt record
//! ([`crate::rebuild`]), and when to take the next step in moving a partition ([`crate::rebalance`]).
//!
//! It is a state machine like the coordinator: [`MaintenanceScheduler::step`] takes one input and appends effects, and
//! [`MaintenanceScheduler::next_deadline`] returns when it must be called again. It has no clock or entropy of its own.
//! The number of concurrent tasks is limited, and they pause between rounds of requests as the [`RateLimiter`] of this
//! node or of a peer requires. Background work thus yields to clients, but never stops.
//!
//! All of this work is safe to interrupt and to repeat: the records that it moves are merged, and the scheduler itself
//! deletes only hints that their owners have acknowledged.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    string::String,
    sync::Arc,
    vec::Vec,
};
use core::mem;

use crate::{
    coordinator::CallId,
    exchange::Exchange,
    handoff::Handoff,
    ident::StoreKey,
    layout::{NodeIndex, View},
    local_partitions::LocalPartitions,
    peer::PartitionStatus,
    rebuild::{REBUILD_DELAY_MS, Rebuild},
    ring::Ring,
    round::{ROUND_ASKS_MAX, RoundAnswer, RoundRequest, TaskResult, TaskStep},
    tick::Tick,
};

mod backlog;
mod latencies;
mod move_task;
mod moves;
mod pacing;
mod progress;
mod rate;
mod rate_control;
mod rate_limit;
mod ring_updates;
mod schedule;
mod sync_peers;
mod task;

pub use backlog::UNREADABLE_MAX;
pub use latencies::Latencies;
pub use pacing::Backpressure;
pub use progress::{RepairProgress, Throughput};
pub use rate_control::{RateController, WORK_PER_SECOND_MIN};
pub use rate_limit::{RateLimiter, SETTING_MAX_RATE, max_rate};

use backlog::Backlog;
use moves::Moves;
use pacing::Pacer;
use progress::{Meters, Position};
use schedule::Schedule;
use sync_peers::SyncPeers;
use task::{RunningTask, Task};

/// The number of bits in a call's id that identify the request within its round.
const ASK_BITS: u32 = ROUND_ASKS_MAX.ilog2();

/// The settings and the initial state of a [`MaintenanceScheduler`].
#[derive(Clone, Debug)]
pub struct MaintenanceConfig {
    /// This node's index in the ring; `None` while it has none.
    pub me: Option<NodeIndex>,
    pub ring: Arc<Ring>,
    pub rows: Vec<PartitionStatus>,
    /// A random seed for the choice of the next peer to sync with, and of the time of the first sync.
    pub seed: u64,
    /// Whether the previous process failed to shut down gracefully. Every partition is then synced at once.
    pub is_unclean: bool,
    /// How often every partition is synced with one other owner, in milliseconds; 0 for only on request.
    pub exchange_every_ms: u64,
    /// How long a write may take to reach all owners without counting as a difference.
    pub confirm_after_ms: u64,
    /// Like `confirm_after_ms`, while a partition moves. This wait delays the move, and a write that is still in flight
    /// is at worst merged twice.
    pub confirm_move_after_ms: u64,
    pub hints_every_ms: u64,
    /// The delay between a peer's return and the sync of all partitions shared with it, which lets hinted handoff go
    /// first. The sync runs whether or not hints for the peer were stored or refused.
    pub return_after_ms: u64,
    /// The timeout of a round: missing answers then count as lost.
    pub round_timeout_ms: u64,
    /// The initial and the maximum backoff before a failed task is retried.
    pub retry_min_ms: u64,
    pub retry_max_ms: u64,
    pub exchanges_max: usize,
    pub rebuilds_max: usize,
    pub copies_max: usize,
    /// See [`Exchange::streaming`].
    pub stream_threshold: u64,
    pub limiter: Arc<RateLimiter>,
}

impl MaintenanceConfig {
    /// The settings of a server, to be adapted field by field.
    pub fn new(me: Option<NodeIndex>, ring: Arc<Ring>, rows: Vec<PartitionStatus>, seed: u64) -> Self {
        Self {
            me,
            ring,
            rows,
            seed,
            is_unclean: false,
            exchange_every_ms: 600_000,
            // Many times what a write needs from the first owner to the last, and short enough not to hold up a sync.
            confirm_after_ms: 250,
            confirm_move_after_ms: 20,
            hints_every_ms: 1_000,
            return_after_ms: 2_000,
            round_timeout_ms: 10_000,
            retry_min_ms: 500,
            retry_max_ms: 30_000,
            // Most of them wait for a difference to be confirmed or for a peer to answer.
            exchanges_max: 16,
            rebuilds_max: 64,
            // Each holds two pages in memory and keeps one source reading; four hide the latency between them and keep
            // a handful of sources busy, and partitions that are copied first can be completed while the others are
            // still being copied.
            copies_max: 4,
            // Fewer differences would not fill a page.
            stream_threshold: 64,
            limiter: Arc::default(),
        }
    }
}

/// What one kind of work does at the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TaskState {
    #[default]
    Idle,
    Running,
    /// There is work that can't be done yet: a node is unreachable, or an attempt failed and is repeated later.
    Waiting,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskProgress {
    pub state: TaskState,
    /// Finished in the present run, or in the last one: partitions synced with one owner each, or objects.
    pub done: u64,
    /// What the run has to do, as far as known.
    pub total: u64,
    /// Objects repaired since the start, here or on peers.
    pub repaired: u64,
    /// Attempts that failed in the present run, or in the last one.
    pub failed: u64,
    pub ended_at: Option<Tick>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaintenanceStatus {
    pub exchange: TaskProgress,
    /// Hinted handoff. Its total is not known here: the store of the hints has their number.
    pub hints: TaskProgress,
    pub rebuild: TaskProgress,
    /// Known records that can't be verified and are not rebuilt yet.
    pub unreadable: u64,
    /// Records that were found unreadable when the list was full: another scrub finds them again.
    pub unreadable_forgotten: u64,
}

impl TaskProgress {
    /// Adds work; after the end of a run it begins another.
    fn begin(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        if self.done >= self.total {
            (self.done, self.total, self.failed) = (0, 0, 0);
        }
        self.total += count as u64;
    }

    fn finish(&mut self, now: Tick, count: u64) {
        self.done += count;
        if self.done >= self.total {
            self.ended_at = Some(now);
        }
    }

    fn advance(&mut self, now: Tick, objects: u64) {
        self.repaired += objects;
        self.finish(now, objects);
    }

    fn seen(&self, state: TaskState) -> Self {
        Self { state, ..*self }
    }
}

pub const TRANSFERS_LISTED_MAX: usize = 256;

/// What is being done about a partition that moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferState {
    /// Nothing at the moment: it waits for its turn, for another node, or for another attempt.
    Waiting,
    Copying,
    /// The owners of the older configurations store the view with the newer one.
    ViewFencing,
    /// The records of older owners are merged here.
    Merging,
    /// The copy here is complete; the move waits for other owners.
    Full,
    /// The owners are notified that the older configurations are retired.
    Retiring,
    /// Records that only this node may have are sent to the new owners.
    HandingOver,
    Deleting,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The partition, with the view of this node's row.
    pub view: View,
    pub state: TransferState,
    pub peer: Option<NodeIndex>,
    /// Records moved by the present attempt, with those that earlier ones had copied, as far as is known.
    pub records: u64,
    /// About how many there are; 0 while that is unknown.
    pub records_total: u64,
    /// Bytes of records received by the present attempt.
    pub bytes: u64,
    /// Why it does not continue, if an operator needs to know.
    pub reason: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferTotals {
    /// The epoch of the layout that these totals are about. The node may have a newer one already.
    pub epoch: u64,
    /// Partitions that this node has yet to copy or complete.
    pub coming: u32,
    /// Partitions it has yet to hand over and delete; the hints of a node that owns nothing any more count as one.
    pub going: u32,
    /// Partitions here of which more than one configuration may be active, or that are to be handed over.
    pub unstable: u32,
    /// Bytes of records received for moves since the start.
    pub bytes_in: u64,
    /// The recent rate of received bytes per second.
    pub bytes_per_second: u64,
    /// This node's store is full, and copies wait for space.
    pub waits_for_space: bool,
}

impl TransferState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Copying => "copying",
            Self::ViewFencing => "fencing",
            Self::Merging => "levelling",
            Self::Full => "full",
            Self::Retiring => "retiring",
            Self::HandingOver => "handing over",
            Self::Deleting => "deleting",
        }
    }
}

#[derive(Clone, Debug)]
pub enum Input {
    /// The result of an [`Effect`]. Every effect should be answered; one that is not counts as lost after a timeout.
    Answer { call: CallId, answer: RoundAnswer },
    /// A peer became reachable or unreachable. Peers count as reachable until the first such input.
    PeerState { node: NodeIndex, reachable: bool },
    /// The ring has changed, and the store has followed: it has a row for every partition that this node owns.
    Ring { me: Option<NodeIndex>, ring: Arc<Ring>, rows: Vec<PartitionStatus> },
    /// A row of this node has this view.
    View { view: View },
    /// A record of this node can't be verified.
    Corrupt { store_key: StoreKey },
    /// Records of a partition here are missing.
    Missing { partition: u32 },
    /// An operator starts work at once.
    Run {
        /// Sync every partition with every other owner.
        exchange: bool,
        /// Deliver all hints whose targets can be reached.
        hints: bool,
    },
    /// An operator accepts the loss of what only the unreadable records here have: each is replaced by what the other
    /// owners have of it.
    AcceptLoss,
    /// The time of [`MaintenanceScheduler::next_deadline`] has been reached.
    Deadline,
}

/// A request to execute; the answer comes back with its id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// Comes back with the answer.
    pub call: CallId,
    pub ask: RoundRequest,
}

/// The round that a call belongs to. The requests of one round are best executed together, and apart from others.
pub fn round_of(call: CallId) -> u64 {
    call.0 >> ASK_BITS
}

#[derive(Debug)]
pub struct MaintenanceScheduler {
    config: MaintenanceConfig,
    holdings: LocalPartitions,
    sync_peers: SyncPeers,
    schedule: Schedule,
    backlog: Backlog,
    moves: Moves,
    pacer: Pacer,
    meters: Meters,
    /// Layouts are not asked for again before this.
    wants_again_at: Tick,
    now: Tick,
    /// The running tasks, by a number that is never reused.
    work: BTreeMap<u64, RunningTask>,
    /// Tasks that can continue.
    ready: VecDeque<u64>,
    /// By the round's number: the task that waits for its answers.
    rounds: BTreeMap<u64, u64>,
    next_number: u64,
    exchange: TaskProgress,
    hints: TaskProgress,
    rebuild: TaskProgress,
}

impl MaintenanceScheduler {
    pub fn new(mut config: MaintenanceConfig, now: Tick) -> Self {
        let holdings = LocalPartitions::new(config.me, Arc::clone(&config.ring), mem::take(&mut config.rows));
        let mut exchange = TaskProgress::default();
        let mut sync_peers = SyncPeers::new(&config, &holdings, now);
        if config.is_unclean {
            exchange.begin(sync_peers.request_all());
        }
        Self {
            schedule: Schedule::new(&config, &holdings, now),
            backlog: Backlog::new(&config, now),
            moves: Moves::new(&config, &holdings, now),
            pacer: Pacer::new(Arc::clone(&config.limiter)),
            meters: Meters::default(),
            wants_again_at: now,
            now,
            sync_peers,
            holdings,
            work: BTreeMap::new(),
            ready: VecDeque::new(),
            rounds: BTreeMap::new(),
            next_number: 0,
            exchange,
            hints: TaskProgress::default(),
            rebuild: TaskProgress::default(),
            config,
        }
    }

    /// Handles one input and appends what is to be done.
    pub fn step(&mut self, now: Tick, input: Input, effects: &mut Vec<Effect>) {
        self.now = self.now.max(now);
        match input {
            Input::Answer { call, answer } => {
                if !self.answered(call, answer) {
                    return;
                }
            }
            Input::PeerState { node, reachable } => {
                if self.sync_peers.set_reachable(now, node, reachable) {
                    self.backlog.retry_now(now);
                    self.moves.hurry(now);
                }
            }
            Input::Ring { me, ring, rows } => self.follow(now, me, ring, rows),
            Input::View { view } => self.note_view(now, view),
            Input::Corrupt { store_key } => {
                if self.owns(&store_key) {
                    self.schedule_rebuild(now, store_key);
                }
            }
            Input::Missing { partition } => self.exchange.begin(self.sync_peers.request_partition(partition)),
            Input::Run { exchange, hints } => {
                if exchange {
                    // The retries of an unfinished run become part of this one.
                    self.exchange.failed = 0;
                    self.exchange.begin(self.sync_peers.request_all());
                }
                if exchange || hints {
                    self.hints.failed = 0;
                    if self.backlog.unreadable() == 0 {
                        self.rebuild.failed = 0;
                    }
                    self.sync_peers.forgive();
                    self.backlog.forgive();
                    self.backlog.look_now(now);
                    self.moves.hurry(now);
                }
            }
            Input::AcceptLoss => self.backlog.accept_loss(now),
            Input::Deadline => {}
        }
        self.go_on(now, effects);
    }

    /// Requests syncs with each peer that begin after its time, and returns the peers with which all have finished. To
    /// be called repeatedly, and followed by [`Input::Deadline`].
    pub fn catch_up(&mut self, now: Tick, mut behind: Vec<(NodeIndex, Tick)>) -> Vec<(NodeIndex, Tick)> {
        behind.retain(|&(node, since)| {
            let requested = self.sync_peers.catch_up(now, node, since);
            self.exchange.begin(requested.unwrap_or(0));
            requested.is_none()
        });
        behind
    }

    /// Records the backpressure that a peer reported with its answer to a call. It must precede that [`Input::Answer`].
    pub fn backpressure(&mut self, now: Tick, call: CallId, backpressure: Backpressure) {
        if let Some(work) = self.rounds.get(&round_of(call)).and_then(|number| self.work.get_mut(number)) {
            work.pace.apply(now, backpressure);
        }
    }

    pub fn limiter(&self) -> &RateLimiter {
        &self.config.limiter
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        let work = self.work.values().filter_map(RunningTask::deadline).min();
        let begin_exchange = if self.has_room_for_exchange() { self.schedule.next_due(&self.sync_peers) } else { None };
        let begin_rebuild = if self.has_room_for_rebuild() { self.backlog.next_rebuild() } else { None };
        let (look, returns, moves) = (self.backlog.next_look(), self.sync_peers.next_return(), self.moves.next_due());
        let times = [work, begin_exchange, begin_rebuild, look, returns, moves];
        times.into_iter().flatten().min()
    }

    /// The partitions of which records may be in memory that were read and are not written yet: those being synced or
    /// moved, and those of records being rebuilt. Hinted handoff holds only records that are kept as hints until they
    /// are written.
    pub fn partitions_at_work(&self) -> BTreeSet<u32> {
        let partition = |task: &Task| match task {
            Task::Exchange(exchange) => Some(exchange.view().prefix),
            Task::Rebuild(rebuild) => Some(self.holdings.layout().partition(&rebuild.store_key().id())),
            Task::Move(step) => Some(step.view().prefix),
            Task::Survey | Task::Handoff(_) | Task::Learn { .. } | Task::FetchLayout { .. } => None,
        };
        self.work.values().filter_map(|work| partition(&work.task)).collect()
    }

    /// The number of the latest task or round ([`round_of`]). Later ones have higher numbers.
    pub fn latest_task(&self) -> u64 {
        self.next_number
    }

    /// Whether a task with this number or a lower one is still running.
    pub fn runs_task_up_to(&self, number: u64) -> bool {
        self.work.first_key_value().is_some_and(|(first, _)| *first <= number)
    }

    pub fn status(&self) -> MaintenanceStatus {
        let runs = |is_it: fn(&Task) -> bool| self.work.values().any(|work| is_it(&work.task));
        let state = |runs: bool, waits: bool| match (runs, waits) {
            (true, _) => TaskState::Running,
            (false, true) => TaskState::Waiting,
            (false, false) => TaskState::Idle,
        };
        let is_exchange = |task: &Task| matches!(task, Task::Exchange(_));
        let is_handoff = |task: &Task| matches!(task, Task::Handoff(_));
        // The delay counts as running, so that `repair run --wait` waits for the first attempt.
        let rebuilds = runs(|task| matches!(task, Task::Rebuild(_))) || self.backlog.has_delayed_rebuild(self.now);
        MaintenanceStatus {
            exchange: self.exchange.seen(state(runs(is_exchange), self.sync_peers.has_requests())),
            hints: self.hints.seen(state(runs(is_handoff), self.backlog.has_hints())),
            rebuild: self.rebuild.seen(state(rebuilds, self.backlog.unreadable() > 0)),
            unreadable: self.backlog.unreadable() as u64,
            unreadable_forgotten: self.backlog.forgotten(),
        }
    }

    /// Records an answer; `true` if it was the last of its round.
    fn answered(&mut self, call: CallId, answer: RoundAnswer) -> bool {
        let (round, at) = (round_of(call), call.0 as usize & (ROUND_ASKS_MAX - 1));
        let Some(&number) = self.rounds.get(&round) else { return false };
        let Some(work) = self.work.get_mut(&number) else { return false };
        if !work.put(at, answer) {
            return false;
        }
        self.rounds.remove(&round);
        self.ready.push_back(number);
        true
    }

    /// Starts and continues all tasks that can run.
    fn go_on(&mut self, now: Tick, effects: &mut Vec<Effect>) {
        self.give_up_late(now);
        for node in self.sync_peers.returned(now) {
            self.exchange.begin(self.sync_peers.request_with(node));
        }
        self.begin_work(now);
        while let Some(number) = self.ready.pop_front() {
            self.advance(now, number, effects);
            self.begin_work(now);
        }
    }

    /// Ends rounds that have timed out, with the missing answers counted as lost, and wakes tasks whose wait is over.
    fn give_up_late(&mut self, now: Tick) {
        for (&number, work) in &mut self.work {
            if work.deadline().is_some_and(|deadline| deadline <= now) {
                if let Some(round) = work.give_up() {
                    self.rounds.remove(&round);
                }
                self.ready.push_back(number);
            }
        }
    }

    /// Starts the tasks that are due, up to the limits.
    fn begin_work(&mut self, now: Tick) {
        if self.backlog.take_hint_check(now) {
            self.begin(Task::Survey);
        }
        let hands_over = !self.holdings.is_force_removed();
        let can_take = |target| hands_over && self.sync_peers.can_take_hints(now, &self.holdings, target);
        for target in self.backlog.take_targets(now, can_take) {
            // Handoffs that overlap are one run.
            if !self.work.values().any(|work| matches!(work.task, Task::Handoff(_))) {
                self.hints.failed = 0;
            }
            self.begin(Task::Handoff(Handoff::new(target)));
        }
        while let Some(next) = self.moves.take(now, &self.holdings, &self.sync_peers) {
            self.begin(Task::Move(next));
        }
        while self.has_room_for_rebuild()
            && let Some((store_key, accepts_loss)) = self.backlog.take_rebuild(now)
        {
            let rebuild = Rebuild::new(&self.holdings, store_key);
            self.begin(Task::Rebuild(if accepts_loss { rebuild.accepting_loss() } else { rebuild }));
        }
        while self.has_room_for_exchange()
            && let Some((partition, peer, is_new)) = self.schedule.take(now, &mut self.sync_peers)
        {
            self.exchange.begin(usize::from(is_new));
            let view = self.holdings.view(partition);
            let mut exchange =
                Exchange::new(view, peer, self.config.confirm_after_ms).streaming(self.config.stream_threshold);
            if self.holdings.layout().has_strong_bucket() {
                exchange = exchange.with_floor(self.holdings.row(partition).map_or(0, |row| row.floor_clock));
            }
            self.begin(Task::Exchange(exchange));
        }
    }

    fn begin(&mut self, task: Task) {
        let number = self.number();
        let pace = self.pacer.start_task(self.now, task.is_urgent());
        self.work.insert(number, RunningTask::new(task, pace));
        self.ready.push_back(number);
    }

    fn advance(&mut self, now: Tick, number: u64, effects: &mut Vec<Effect>) {
        let Some(work) = self.work.get_mut(&number) else { return };
        let answers = work.take_answers();
        let (cost, resume_at) = self.pacer.end_round(now, &mut work.pace, &answers);
        self.meters.transferred(now, &work.task, cost.bytes);
        if resume_at > now {
            return work.wait_until(resume_at, answers);
        }
        if let Task::Move(step) = &work.task {
            self.moves.received(now, step.received(&answers));
        }
        self.learn(now, &answers);
        let Some(work) = self.work.get_mut(&number) else { return };
        let before = Position::of(&work.task);
        let next = work.next(now, answers, &self.holdings, &mut self.backlog);
        self.meters.advanced(now, &work.task, before);
        match next {
            TaskStep::Ask(asks) => {
                debug_assert!((1..=ROUND_ASKS_MAX).contains(&asks.len()));
                work.pace.start_round(&asks);
                let round = self.number();
                self.rounds.insert(round, number);
                if let Some(work) = self.work.get_mut(&number) {
                    work.wait_for(round, asks.len(), now.after(self.config.round_timeout_ms));
                }
                let name = |at: usize| CallId(round << ASK_BITS | at as u64);
                effects.extend(asks.into_iter().enumerate().map(|(at, ask)| Effect { call: name(at), ask }));
            }
            TaskStep::Wait(until) => work.wait_until(until, Vec::new()),
            TaskStep::End(end) => {
                if let Some(work) = self.work.remove(&number) {
                    self.ended(now, work.task, end);
                }
            }
        }
    }

    fn ended(&mut self, now: Tick, task: Task, end: TaskResult) {
        match task {
            Task::Survey | Task::Learn { .. } | Task::FetchLayout { .. } => {}
            Task::Move(step) => {
                step.corrupt().iter().for_each(|store_key| self.schedule_rebuild(now, *store_key));
                self.moves.ended(now, &self.holdings, &step, end);
            }
            Task::Exchange(exchange) => self.exchange_ended(now, &exchange, end),
            Task::Handoff(handoff) => {
                if let Some(successor) = handoff.successor() {
                    return self.begin(Task::Handoff(successor));
                }
                let report = handoff.report();
                self.hints.advance(now, report.delivered);
                self.hints.failed += report.refused + report.failed;
                self.sync_peers.handoff_ended(now, &self.holdings, handoff.target(), end);
                self.backlog.handoff_ended(now, handoff.target(), end, report, &self.config);
            }
            Task::Rebuild(rebuild) => match end {
                TaskResult::Complete => {
                    self.backlog.rebuilt(rebuild.store_key());
                    self.rebuild.advance(now, 1);
                }
                // A record that this node no longer stores needs no rebuild.
                TaskResult::Failed | TaskResult::NeedsOperator if !self.owns(rebuild.store_key()) => {
                    self.backlog.rebuilt(rebuild.store_key());
                    self.rebuild.finish(now, 1);
                }
                TaskResult::Failed | TaskResult::NeedsOperator => {
                    self.rebuild.failed += 1;
                    self.backlog.rebuild_failed(now, *rebuild.store_key(), &self.config);
                }
            },
        }
    }

    fn exchange_ended(&mut self, now: Tick, exchange: &Exchange, end: TaskResult) {
        let (report, partition, peer) = (exchange.report(), exchange.view().prefix, exchange.peer());
        report.corrupt.iter().for_each(|store_key| self.schedule_rebuild(now, *store_key));
        self.exchange.repaired += report.pulled + report.pushed;
        self.exchange.failed += report.refused;
        self.sync_peers.exchange_ended(now, partition, peer, end);
        match end {
            TaskResult::Complete => self.exchange.finish(now, 1),
            // It comes again with the schedule, and is counted as failed.
            TaskResult::NeedsOperator => {
                self.exchange.failed += 1;
                self.exchange.finish(now, 1);
            }
            // It is tried again, and counts when it has succeeded.
            TaskResult::Failed => {
                self.exchange.failed += 1;
                if !self.sync_peers.request(partition, peer) {
                    // The same sync was requested again meanwhile: one attempt counts for both.
                    self.exchange.finish(now, 1);
                }
            }
        }
    }

    fn schedule_rebuild(&mut self, now: Tick, store_key: StoreKey) {
        let view = self.holdings.view(self.holdings.layout().partition(&store_key.id()));
        // A sole owner's record is replaced only if an operator accepts the loss.
        let is_sole_owner = self.holdings.me().is_some_and(|me| self.holdings.oldest_owners(&view) == [me]);
        let due = if is_sole_owner { now } else { now.after(REBUILD_DELAY_MS) };
        if self.backlog.add_unreadable(due, store_key) {
            self.rebuild.begin(1);
        }
    }

    fn has_room_for_exchange(&self) -> bool {
        self.count(|task| matches!(task, Task::Exchange(_))) < self.config.exchanges_max
    }

    fn has_room_for_rebuild(&self) -> bool {
        self.count(|task| matches!(task, Task::Rebuild(_))) < self.config.rebuilds_max
    }

    fn count(&self, is_it: fn(&Task) -> bool) -> usize {
        self.work.values().filter(|work| is_it(&work.task)).count()
    }

    fn owns(&self, store_key: &StoreKey) -> bool {
        self.holdings.holds(self.holdings.layout().partition(&store_key.id()))
    }

    fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }
}

#[cfg(test)]
mod tests;
