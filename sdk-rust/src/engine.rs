//! The client's core state machine, which routes, batches, retries and times out operations. It performs no I/O.
//!
//! An operation is routed to a node's *link* (its connection and send queues), waits there while an RPC (a *call*) is
//! in flight, and is then sent in a batch with others. The inputs are operations, replies, lost connections and the
//! current time. The outputs are [`Effect`]s: calls to make, connections to open and results to deliver. The driver
//! ([`crate::driver`]) performs them on an I/O thread, and tests perform them directly.
//!
//! There is no timer per operation. Deadlines are stored in the table of operations, and the whole table is swept when
//! the earliest one is due. That usually happens once per timeout period.

mod attempts;
mod backlog;
mod backoff;
mod completion;
mod conflicts;
mod edits;
mod increments;
mod large;
pub(crate) mod link;
mod locality;
mod order;
mod overload;
mod paced;
mod pipeline;
mod refill;
pub(crate) mod region;
mod send_queue;
mod silence;
mod stamps;
mod subset;
mod sweep;
pub(crate) mod table;
mod updates;

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    bug::{self, Bug},
    command::{Attempt, SeenClocks},
    hedging::HedgeBudget,
    ident::NodeId,
    layout::{Layout, Level, NodeIndex},
    operation::{Operation, Outcome, Reply},
};
use schema::convert::{BATCH_BYTES_MAX, BATCH_OPERATIONS_MAX, TraceContext, operation_bytes};

use crate::{
    Completer, Error,
    random::Random,
    retry::{AttemptError, Budget},
    routing::{self, Health, Kind, Route},
    submission::{NoCompleter, Order, Submission},
    trace::Trace,
};
use backlog::Backlog;
use large::{has_room, large_bytes, transfer_time};
use link::{Link, LinkId};
use locality::{Locality, may_forward};
use order::KeyQueues;
use region::RegionRules;
use send_queue::Traffic;
use stamps::Stamps;
use subset::Subset;
use table::{Entry, OperationTicket, Stage, Table};
use updates::Updates;

/// Without a free call ([`send_queue`]), another batch is sent when it has this many operations: enough to amortize
/// the call's overhead, but few enough that the node always has the next batch while it works on one.
const BATCH_WANTED: usize = 128;

/// Like `BATCH_WANTED`, as a threshold in bytes.
const BATCH_BYTES_WANTED: usize = 64 * 1024;

/// Maximum number of operations per call. With more, node and client would alternate instead of working in parallel,
/// and the call's overhead is already amortized. Only the rest of a [`pipeline`] may exceed it.
const CALL_OPERATIONS_MAX: usize = if BATCH_OPERATIONS_MAX < 256 { BATCH_OPERATIONS_MAX } else { 256 };

/// How many nodes may fail an operation before all nodes are considered again.
const TRIED_MAX: usize = 8;

/// The settings of an engine.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// Timeout of one attempt.
    pub(crate) attempt_timeout: Duration,
    /// Maximum number of attempts per operation. With `None`, retryable errors are retried until the deadline.
    pub(crate) attempts_max: Option<u32>,
    /// Whether an operation fails as soon as no other node can help, instead of waiting for a node to recover.
    pub(crate) fail_fast: bool,
    /// Whether nodes may throttle this client's writes, so that a slow reply is no sign of failure.
    pub(crate) is_background: bool,
    /// Maximum number of operations in flight. The excess is queued.
    pub(crate) in_flight_max: usize,
    /// The client's own zone.
    pub(crate) zone: Option<String>,
    /// Whether operations go to random nodes instead of owners of their keys.
    pub(crate) random_node: bool,
    /// The time since the Unix epoch when the engine is created. With `None`, writes have no stamps or limits, like
    /// those of a custom client.
    pub(crate) wall: Option<Duration>,
}

impl Settings {
    /// Returns the routing policy.
    fn choice(&self) -> fn(&Layout, &[Health], Route<'_>, &mut Random) -> Option<NodeIndex> {
        if self.random_node { routing::random_node } else { routing::coordinator }
    }
}

/// An output of the engine, which the driver performs.
pub(crate) enum Effect {
    /// Open a connection, then call [`Engine::connected`] or [`Engine::unreachable`].
    Connect(LinkId),
    /// Close the connection; the engine has already dealt with the operations on it.
    Disconnect(LinkId),
    /// Make the call, then call [`Engine::answered`], [`Engine::refused`] or [`Engine::lost`].
    Send { call: u64, link: LinkId, budget: Duration },
    /// Ping the node, and call [`Engine::ponged`] if it answers.
    Ping(LinkId),
    /// Deliver a result.
    Complete { completer: Arc<dyn Completer>, token: u64, result: Result<Reply, Error> },
    /// A node has reported a layout of this epoch or newer.
    Refresh { link: LinkId, epoch: u64 },
    /// A node became reachable or unreachable.
    Health { link: LinkId, up: bool },
}

/// Statistics, as monotonic counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) succeeded: u64,
    pub(crate) failed: u64,
    pub(crate) cancelled: u64,
    pub(crate) retries: u64,
    pub(crate) hedges: u64,
    pub(crate) calls: u64,
    pub(crate) operations_sent: u64,
    pub(crate) disconnects: u64,
}

/// A call in flight.
struct Call {
    link: LinkId,
    traffic: Traffic,
    tickets: Vec<OperationTicket>,
    /// Its share of [`large::IN_FLIGHT_MAX`].
    large_bytes: usize,
    sent_at: Instant,
    /// Whether an operation in it has timed out. The call is then counted as lost by the breaker, once.
    late: bool,
}

pub(crate) struct Engine {
    pub(crate) settings: Settings,
    layout: Arc<Layout>,
    /// Indexed by [`LinkId`]; never shrinks, so an id stays valid.
    links: Vec<Link>,
    /// The link of each node that was ever a member, by its ring and id.
    by_node: HashMap<(u128, NodeId), LinkId>,
    /// The link of each member of the layout.
    of_member: Vec<LinkId>,
    /// Each member's health, for routing.
    health: Vec<Health>,
    table: Table,
    region: RegionRules,
    subset: Option<Subset>,
    stamps: Stamps,
    pub(crate) seen_clocks: Arc<SeenClocks>,
    queues: KeyQueues,
    updates: Updates,
    locality: Locality,
    bypassed: HashMap<LinkId, attempts::Bypass>,
    backlog: Backlog,
    calls: HashMap<u64, Call>,
    calls_made: u64,
    /// Links that may have something to send.
    dirty: Vec<LinkId>,
    budget: Budget,
    random: Random,
    hedges: HedgeBudget,
    next_event: Option<Instant>,
    /// The earliest time for the next sweep.
    sweep_after: Instant,
    /// When an operation last missed its deadline or was shed.
    missed_deadline: Option<Instant>,
    /// Separate from `next_event`, because it is due too often to sweep all operations each time.
    next_silence_check: Option<Instant>,
    /// When the latencies of nodes without traffic were last halved.
    latency_halved: Instant,
    released: usize,
    pub(crate) counts: Counts,
    /// Effects for the driver, which empties the list.
    pub(crate) effects: Vec<Effect>,
}

impl Engine {
    /// Creates an engine that routes by `layout`.
    pub(crate) fn new(settings: Settings, layout: Arc<Layout>, random: Random, now: Instant) -> Self {
        let budget = Budget::full(settings.in_flight_max, now);
        let mut engine = Self {
            stamps: Stamps::new(now, settings.wall.unwrap_or_default()),
            seen_clocks: Arc::default(),
            region: RegionRules::default(),
            subset: None,
            queues: KeyQueues::default(),
            updates: Updates::default(),
            locality: Locality::default(),
            bypassed: HashMap::new(),
            settings,
            layout: Arc::clone(&layout),
            links: Vec::new(),
            by_node: HashMap::new(),
            of_member: Vec::new(),
            health: Vec::new(),
            table: Table::default(),
            backlog: Backlog::default(),
            calls: HashMap::new(),
            calls_made: 0,
            dirty: Vec::new(),
            budget,
            random,
            hedges: HedgeBudget::default(),
            next_event: None,
            sweep_after: now,
            missed_deadline: None,
            next_silence_check: None,
            latency_halved: now,
            released: 0,
            counts: Counts::default(),
            effects: Vec::new(),
        };
        engine.set_layout(layout, now);
        engine
    }

    pub(crate) fn submit(&mut self, now: Instant, mut submission: Submission) {
        self.seen_clocks.apply_to(&mut submission.operation, &self.layout);
        let kind = if submission.operation.action.is_write() { Kind::Write } else { Kind::Read };
        self.note(submission.deadline);
        self.hedges.earn();
        let ticket = self.table.insert(Entry::new(submission, kind));
        if !self.enqueue(ticket) || !self.take_turn(ticket) {
            return;
        }
        if self.backlog.has_place(kind, self.settings.in_flight_max) {
            self.start(now, ticket);
        } else {
            self.backlog.push(kind, ticket);
        }
    }

    /// Cancels operations without completing them, in one pass over the table: they may be many.
    pub(crate) fn cancel(&mut self, now: Instant, sequences: &mut [u64]) {
        if sequences.is_empty() {
            return;
        }
        sequences.sort_unstable();
        // All are removed before any other starts, or one of them might be sent in another's place.
        for ticket in self.table.find(sequences) {
            match self.table.get_mut(ticket).filter(|entry| entry.answers_gets) {
                Some(put) => put.submission.completer = Arc::new(NoCompleter(Order::Ordered)),
                None => self.counts.cancelled += u64::from(self.remove(ticket, false).is_some()),
            }
        }
        self.start_waiting(now);
    }

    /// Sends the operations queued on links, where possible. Call it after every other input.
    pub(crate) fn pump(&mut self, now: Instant) {
        self.shed(now);
        for link in std::mem::take(&mut self.dirty) {
            self.links[link.0].dirty = false;
            self.links[link.0].expire_pacing(now);
            for traffic in Traffic::ALL {
                if !self.links[link.0].queues[traffic].gathered.is_empty() {
                    self.pump_queue(now, link, traffic);
                }
            }
        }
    }

    /// Whether several writes have just completed while others wait for a call. Their callers are about to submit more,
    /// which can share that call if they get their results first.
    pub(crate) fn awaits_refill(&self) -> bool {
        let is_stored = |effect: &&Effect| {
            matches!(effect, Effect::Complete { result: Ok(Reply { outcome: Outcome::Stored { .. }, .. }), .. })
        };
        let has_small_batch =
            |link: &LinkId| (1..BATCH_WANTED).contains(&self.links[link.0].queues[Traffic::Writes].gathered.len());
        self.dirty.iter().any(has_small_batch) && self.effects.iter().filter(is_stored).nth(1).is_some()
    }

    /// The operations of a call to make, in the order in which their results are expected.
    pub(crate) fn operations(&self, call: u64) -> impl Iterator<Item = (&Operation, Attempt)> {
        self.entries(call).map(|entry| (&entry.submission.operation, entry.limits))
    }

    /// Records in each span of a call's operations that they are being sent. Returns the trace context for the call:
    /// that of its first traced operation.
    pub(crate) fn record_send_in_spans(&self, call: u64, link: LinkId) -> Option<TraceContext> {
        let mut contexts = Vec::new();
        for trace in self.submissions(call).filter_map(|submission| submission.trace.as_ref()) {
            // The operations of a batch are consecutive.
            if contexts.last() != Some(&trace.context()) {
                trace.sent(&self.links[link.0].name);
                contexts.push(trace.context());
            }
        }
        contexts.first().copied()
    }

    /// The completer and token of an operation in the latest call that is in flight.
    pub(crate) fn latest_sent(&self) -> Option<(Arc<dyn Completer>, u64)> {
        let submission = self.submissions(*self.calls.keys().max()?).next()?;
        Some((Arc::clone(&submission.completer), submission.token))
    }

    fn submissions(&self, call: u64) -> impl Iterator<Item = &Submission> {
        self.entries(call).map(|entry| &entry.submission)
    }

    fn entries(&self, call: u64) -> impl Iterator<Item = &Entry> {
        let tickets = self.calls.get(&call).map_or(&[][..], |call| &call.tickets);
        tickets.iter().filter_map(|ticket| self.table.get(*ticket))
    }

    /// Fails all operations, because the driver stops.
    pub(crate) fn fail_all(&mut self, error: &Error) {
        for (completer, token, is_doubtful) in self.table.drain() {
            self.released += 1;
            let error = error.clone().with_doubt(is_doubtful);
            self.effects.push(Effect::Complete { completer, token, result: Err(error) });
        }
    }

    /// When [`Engine::sweep`] has to be called next.
    pub(crate) fn next_event(&self) -> Option<Instant> {
        self.next_event.into_iter().chain(self.next_silence_check).min()
    }

    /// Returns the number of operations completed since the last call.
    pub(crate) fn take_released(&mut self) -> usize {
        std::mem::take(&mut self.released)
    }

    /// Whether no operation is left.
    pub(crate) fn is_idle(&self) -> bool {
        self.table.is_empty()
    }

    /// The current layout.
    pub(crate) fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// The links of the layout's members, with their health as routing sees it.
    pub(crate) fn members(&self) -> impl Iterator<Item = (LinkId, &Link, &Health)> {
        self.of_member.iter().zip(&self.health).map(|(id, health)| (*id, &self.links[id.0], health))
    }

    pub(crate) fn link(&self, link: LinkId) -> &Link {
        &self.links[link.0]
    }

    /// The link of a member.
    pub(crate) fn find(&self, node: NodeId) -> Option<LinkId> {
        self.link_of(node).filter(|link| self.links[link.0].member.is_some())
    }

    /// Whether a member has not failed recently.
    pub(crate) fn is_usable(&self, node: NodeId) -> bool {
        let member = self.link_of(node).and_then(|link| self.links[link.0].member);
        member.and_then(|member| self.health.get(usize::from(member.0))).is_some_and(|health| health.usable)
    }

    /// The link of a node that is or was a member.
    pub(crate) fn link_of(&self, node: NodeId) -> Option<LinkId> {
        self.by_node.get(&(self.layout.cluster, node)).copied()
    }

    /// Records that a connection is needed. Returns whether the caller must open one.
    pub(crate) fn want_connection(&mut self, now: Instant, link: LinkId) -> bool {
        let target = &mut self.links[link.0];
        target.used_at = now;
        let needed = target.needs_connection();
        if needed {
            target.connecting(now);
        }
        needed
    }

    /// The node that an operation would be sent to now.
    pub(crate) fn would_go_to(&mut self, route: Route<'_>) -> Option<NodeIndex> {
        self.in_subset(route).or_else(|| self.settings.choice()(&self.layout, &self.health, route, &mut self.random))
    }

    /// The remaining retry budget.
    pub(crate) fn budget_tokens(&self) -> u32 {
        self.budget.tokens()
    }

    /// The numbers of in-flight and of queued operations.
    pub(crate) fn load(&self) -> (usize, usize) {
        let waiting = self.backlog.waiting(Kind::Read) + self.backlog.waiting(Kind::Write);
        (self.backlog.in_flight(), waiting + self.queues.queued)
    }

    /// The number of reads in flight, unless a write is too.
    pub(crate) fn only_reads_in_flight(&self) -> Option<usize> {
        (self.backlog.places(Kind::Write) == 0).then(|| self.backlog.places(Kind::Read))
    }

    /// Starts an operation that was waiting or has just been submitted.
    fn start(&mut self, now: Instant, ticket: OperationTicket) {
        let Some(entry) = self.table.get_mut(ticket) else { return };
        entry.stage = Stage::Paused;
        self.backlog.take_place(entry.kind);
        self.route(now, ticket);
    }

    /// Chooses a node for an operation that is not on any link, and queues it on that node's link.
    fn route(&mut self, now: Instant, ticket: OperationTicket) {
        let Some(entry) = self.table.get(ticket) else { return };
        // Before the first attempt the caller has just submitted it; sending checks again.
        if entry.attempt > 0 && !entry.is_wanted() {
            return self.forget(now, ticket);
        }
        if let Some(error) = self.region_refusal(entry) {
            // Leave the waiting operations to the next sweep. Starting them here would recurse for each one that is
            // rejected.
            self.note(now);
            return self.deliver(ticket, Err(error));
        }
        let operation = &entry.submission.operation;
        let id = operation.address.store_key.id();
        let owners_used = operation.consistency.n;
        let level = operation.consistency.level.unwrap_or_else(|| level_of(&self.layout, &operation.address.bucket));
        let fallbacks = level == Level::Available;
        // An update reads from the node that will judge its write, so that it sees every version there.
        let kind = if operation.consistency.is_for_update { Kind::Write } else { entry.kind };
        let route = Route { id: &id, kind, owners_used, fallbacks, tried: &entry.tried };
        let in_subset = self.in_subset(route).filter(|_| may_forward(entry, entry.sent + 1));
        let named = in_subset.or_else(|| self.named_owner(entry)).or_else(|| self.shortcut(entry));
        let choose = self.settings.choice();
        let chosen = match entry.tried.len() < TRIED_MAX {
            true => named.or_else(|| choose(&self.layout, &self.health, route, &mut self.random)),
            false => None,
        };
        if entry.kind == Kind::Read {
            self.locality.last_read = chosen;
        }
        // After an overload error only a usable node is tried, so that a node's request to back off is honored.
        let paced = entry.last_error.as_ref().is_some_and(AttemptError::is_overload);
        match chosen {
            Some(node) if !paced || self.health[usize::from(node.0)].usable => {
                self.gather(now, ticket, self.of_member[usize::from(node.0)]);
            }
            None if self.settings.fail_fast && entry.last_error.is_some() && !paced => self.fail(now, ticket, false),
            _ => self.pause(now, ticket, None),
        }
    }

    /// An owner that the last node named in its error: that node has a newer layout. A node keeps its index from one
    /// layout to the next.
    fn named_owner(&self, entry: &Entry) -> Option<NodeIndex> {
        let named = entry.last_error.as_ref().map_or(&[][..], AttemptError::owners).iter().copied();
        named
            .filter(|node| !entry.tried.contains(node))
            .find(|node| self.health.get(usize::from(node.0)).is_some_and(|health| health.usable))
    }

    /// Queues an operation on a link.
    fn gather(&mut self, now: Instant, ticket: OperationTicket, link: LinkId) {
        let link = self.detour(ticket, link).unwrap_or(link);
        let Some(link) = self.follow_pipeline(now, ticket, link) else { return };
        if self.waits_for_fence(now, ticket, link) {
            return;
        }
        let due = now + self.attempt_timeout();
        let Some(traffic) = self.table.get(ticket).map(|entry| self.traffic(entry)) else { return };
        let Some(entry) = self.table.get_mut(ticket) else { return };
        entry.attempt += 1;
        entry.stage = Stage::Gathered { link };
        entry.due = due;
        entry.last = Some(link);
        entry.prefer = None;
        let (ticket, bytes) = (ticket.of_attempt(entry.attempt), operation_bytes(&entry.submission.operation));
        let queue = &mut self.links[link.0].queues[traffic];
        queue.gathered.push_back(ticket);
        queue.gathered_bytes += bytes;
        if self.want_connection(now, link) {
            self.effects.push(Effect::Connect(link));
        }
        if !self.links[link.0].is_up() {
            self.await_handshake(now, link);
        }
        if let Some(health) = self.health_of(link) {
            health.in_flight += 1;
        }
        self.note(due);
        self.mark_dirty(link);
    }

    fn pump_queue(&mut self, now: Instant, link: LinkId, traffic: Traffic) {
        // Throttled writes with different timeouts need several calls, each of which would otherwise wait for a fuller
        // batch again.
        let has_waited = !self.links[link.0].paced_for(traffic).is_zero() && self.may_send(link, traffic, now, false);
        while self.may_send(link, traffic, now, has_waited) {
            self.send(link, traffic, now);
        }
        let queue = &self.links[link.0].queues[traffic];
        if self.links[link.0].is_up() && !queue.gathered.is_empty() {
            let ends = queue.refill.ends().into_iter().chain([queue.last_sent + traffic.gather_max()]);
            let at = ends.filter(|end| *end > now).min();
            self.mark_dirty(link);
            // After the last of those times, only a completed call can make the queue send.
            if let Some(at) = at {
                self.note(at);
            }
        }
    }

    fn may_send(&self, link: LinkId, traffic: Traffic, now: Instant, has_waited: bool) -> bool {
        let (link, is_distant) = (&self.links[link.0], !self.locality.distance.is_zero());
        let queue = &link.queues[traffic];
        let Some(next) = queue.gathered.front().map(|ticket| self.table.get(*ticket)) else { return false };
        let has_room = next.is_none_or(|entry| has_room(queue.large_bytes, large_bytes(entry, link.answer_bytes)));
        let waited_enough = || has_waited || now >= queue.last_sent + traffic.gather_max();
        // A traced operation may be alone in its call, so nothing is gained by waiting for others.
        let is_traced = next.is_some_and(|entry| entry.submission.trace.is_some());
        let worth_a_call =
            is_traced || queue.gathered.len() >= BATCH_WANTED || queue.gathered_bytes >= BATCH_BYTES_WANTED;
        let reads = &link.queues[Traffic::Reads];
        let is_free = match traffic == Traffic::Writes && !is_distant {
            true => queue.has_free_write_call(now, reads.window.used + reads.gathered.len()),
            false => queue.has_free_call(),
        };
        link.is_up()
            && !link.is_outdated
            && has_room
            // The circuit breaker needs calls to notice a frozen node.
            && (!queue.window.is_full() || now >= queue.last_sent.max(queue.last_answered) + self.attempt_timeout() / 2)
            && queue.calls < traffic.calls_max(link.calls_max)
            && (is_free || worth_a_call || waited_enough())
    }

    /// Sends one call with the operations that wait in a queue.
    fn send(&mut self, link: LinkId, traffic: Traffic, now: Instant) {
        let (call, target) = (self.calls_made, &self.links[link.0]);
        let (paced, answer_bytes) = (target.paced_for(traffic), target.answer_bytes);
        let (queue, carried) = (&target.queues[traffic], target.queues.large_bytes());
        let operations_max = CALL_OPERATIONS_MAX.min(queue.window.limit / 2);
        let mut tickets = Vec::with_capacity(queue.gathered.len().min(CALL_OPERATIONS_MAX));
        let (mut bytes, mut large, mut budget, mut trace) = (0, 0, Duration::ZERO, None);
        let (mut unwanted, mut first) = (Vec::new(), None);
        let usual_timeout = self.attempt_timeout();
        let rounds = 1.0 + self.backlog.waiting(Kind::Write) as f64 / self.settings.in_flight_max.max(1) as f64;
        while let Some(ticket) = self.links[link.0].queues[traffic].gathered.front().copied() {
            let follows_in_call = self.previous_put(ticket).map(|it| it.stage == Stage::Sent { link, call });
            let queue = &mut self.links[link.0].queues[traffic];
            let here = |entry: &&mut Entry| entry.attempt == ticket.attempt && entry.stage == Stage::Gathered { link };
            let Some(entry) = self.table.get_mut(ticket).filter(here) else {
                queue.gathered.pop_front();
                continue;
            };
            let more = operation_bytes(&entry.submission.operation);
            let more_large = large_bytes(entry, answer_bytes);
            let waits_its_turn = !has_room(queue.large_bytes + large, more_large);
            let until_deadline = entry.submission.deadline.saturating_duration_since(now);
            let usual_timeout = usual_timeout + entry.extra_time();
            let timeout = paced::attempt_timeout(usual_timeout, paced, rounds, entry, now).max(entry.timeout_min);
            let this = timeout.min(until_deadline);
            let full = tickets.len() >= operations_max && follows_in_call.is_none()
                || !paced.is_zero() && first.is_some_and(|first| !paced::may_share(this, first))
                || bytes + more > BATCH_BYTES_MAX
                || entry.alone
                || waits_its_turn
                // A call belongs to one trace, unless that would split a pipeline.
                || entry.submission.trace.as_ref().map(Trace::application) != trace && follows_in_call.is_none();
            if full && !tickets.is_empty() {
                break;
            }
            queue.gathered.pop_front();
            queue.gathered_bytes = queue.gathered_bytes.saturating_sub(more);
            if !entry.is_wanted() {
                unwanted.push(ticket);
                continue;
            }
            if now >= entry.submission.deadline {
                // Its deadline has passed; the next sweep fails it.
                continue;
            }
            if follows_in_call == Some(false) {
                self.await_previous_put(now, ticket);
                continue;
            }
            // Until an attempt may have been applied, each gets a fresh stamp: an old one might be refused.
            let is_restamped = !entry.maybe_applied || bug::is_on(Bug::RestampInDoubt);
            if is_restamped
                && self.settings.wall.is_some()
                && (entry.lane.is_some() || entry.is_strong_write(&self.layout))
            {
                entry.stamp(&mut self.stamps, now, &mut self.random);
            }
            if entry.maybe_applied {
                entry.flag_retry();
            }
            entry.stage = Stage::Sent { link, call };
            entry.sent += 1;
            trace = entry.submission.trace.as_ref().map(Trace::application);
            (bytes, large) = (bytes + more, large + more_large);
            first.get_or_insert(this);
            let left = (timeout + transfer_time(carried + large)).min(until_deadline);
            entry.due = now + left;
            budget = budget.max(left);
            tickets.push(ticket);
            if entry.alone {
                break;
            }
        }
        for ticket in unwanted {
            self.forget(now, ticket);
            // Its successor may now be queued on a link that has already had its turn to send.
            self.note(now);
        }
        let queue = &mut self.links[link.0].queues[traffic];
        if queue.gathered.is_empty() {
            queue.gathered_bytes = 0;
        }
        if tickets.is_empty() {
            return;
        }
        self.set_limits(now, link, &tickets, transfer_time(carried + large), budget);
        self.note(now + self.settings.attempt_timeout);
        self.calls_made += 1;
        self.counts.calls += 1;
        self.counts.operations_sent += tickets.len() as u64;
        let queue = &mut self.links[link.0].queues[traffic];
        queue.calls += 1;
        queue.large_bytes += large;
        (queue.last_sent, queue.has_newest_ended) = (now, false);
        if traffic.is_remote() {
            // The node must give up on the other region before the client gives up on the node.
            budget -= budget / 10;
        } else {
            queue.window.used += tickets.len();
            self.await_response(now, link, large);
        }
        self.calls.insert(call, Call { link, traffic, tickets, large_bytes: large, sent_at: now, late: false });
        self.effects.push(Effect::Send { call, link, budget });
    }

    /// Schedules a sweep for `at`.
    fn note(&mut self, at: Instant) {
        let at = at.max(self.sweep_after);
        self.next_event = Some(self.next_event.map_or(at, |earlier| earlier.min(at)));
    }

    fn mark_dirty(&mut self, link: LinkId) {
        if !std::mem::replace(&mut self.links[link.0].dirty, true) {
            self.dirty.push(link);
        }
    }

    fn health_of(&mut self, link: LinkId) -> Option<&mut Health> {
        let node = self.links[link.0].member?;
        self.health.get_mut(usize::from(node.0))
    }
}

/// The consistency level of a bucket, for operations that specify none.
fn level_of(layout: &Layout, bucket: &[u8]) -> Level {
    std::str::from_utf8(bucket).map(|name| layout.bucket(name).level).unwrap_or_default()
}

#[cfg(test)]
mod tests;
