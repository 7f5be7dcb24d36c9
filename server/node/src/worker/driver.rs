//! The event loop of one worker. It passes events to the coordinator, a state machine that makes all protocol
//! decisions, and executes the effects that the coordinator returns. Only this driver accesses the clock, the store and
//! the network.
//!
//! Operations that arrive together are executed together: a batch's cached reads share one snapshot, its writes reach
//! each shard as one submission, and its operations for a peer are sent in one call. Nothing is done per operation that
//! can be done per batch, and no borrow of the state is held across an await.

mod caches;
mod clocks;
mod counting;
mod disks;
mod draining;
mod features;
mod heartbeat;
mod local_gets;
mod parts;
mod peers;
mod proposers;
mod reads;
mod regions;
mod shared;
mod slow;
mod traced;
mod transactions;

use std::{
    cell::{Cell, Ref, RefCell},
    mem,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    command::Command,
    coordinator::{CallId, Coordinator, CoordinatorConfig, Effect, Input, RegionWork, RequestId, TransactionWork},
    layout::{NodeIndex, View},
    operation::{Address, ErrorCode, Failure, Outcome, Reply},
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest},
    tick::Tick,
    upgrade::ClusterVersion,
};
use schema::convert::{TraceContext, refusal};
use store::{Completion, CompletionQueue, Flow, HintSubmission, Progress, Rejected, Submission};

pub(crate) use self::clocks::sets_ttl;
pub use self::{counting::RangeRead, transactions::TransactionHost};
use self::{
    local_gets::LocalGets,
    slow::{LateAnswer, SlowLog},
    traced::TracedWrites,
};
use super::{
    NodeParts,
    admission::Admitted,
    busy_poll::BusyPoll,
    operation_metrics::Asked,
    pacing::Running,
    pending_calls::{PendingCallId, PendingCalls, Results, Ticket},
    record_memory::Reservation,
    replica_requests::ReplicaRequests,
    request::{Request, Target},
    sharing::Sharing,
    writes_in_flight::WriteCall,
};
use crate::{
    access::Identity,
    membership::RingSnapshot,
    peer::{LinkOwner, Links, OutgoingCall, Urgency},
    process::{
        clock::{Alarm, wall_ms},
        counters::Counters,
        traces::TraceSpan,
    },
};

/// Maximum number of completed operations that still wait for late replies from replicas. Those replies serve only read
/// repair, and each such operation keeps its record in memory.
const LINGERING_MAX: usize = 16_384;

/// How long a read repair may wait to be sent; a later read finds the difference again.
const REPAIR_MS: u64 = 2_000;

/// The state of a client's batch until its last operation has finished.
#[derive(Debug)]
struct Client {
    /// The batch's operations, with `None` for those that were refused. Empty if another worker counts them.
    asked: Vec<Option<(Asked, Address)>>,
    /// The number of operations, and the number of those in `asked` that have no reply yet.
    operations: usize,
    unanswered: usize,
    /// The client's identity; `None` if the caller is another node.
    identity: Option<Arc<Identity>>,
    began: Instant,
    /// When its latest part started.
    started: Option<Tick>,
    late_answers: Vec<LateAnswer>,
    /// The numbers of the operations that other nodes were asked to coordinate.
    forwards: Vec<(usize, NodeIndex)>,
    /// True if another node forwarded the batch, and counts it in its own metrics.
    is_forwarded: bool,
    /// Its span, if it is traced.
    span: Option<TraceSpan>,
    traced_writes: TracedWrites,
    /// Counts the batch in admission until this is dropped. `None` for reads that another worker has admitted.
    admitted: Option<Admitted>,
    /// Counts the batch for watches until this is dropped.
    write_call: Option<WriteCall>,
    background: Option<Running>,
    /// Memory reservations by operation index, each held until that operation's reply.
    reserved: Vec<(usize, Reservation)>,
}

/// The parameters of a request other than its operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallOptions {
    /// How many nodes have forwarded the request.
    pub(crate) hops: u8,
    pub(crate) deadline: Tick,
    /// The trace that the request belongs to.
    pub trace: Option<TraceContext>,
    /// The caller chose this node without knowing the ring, so writes go on to their usual coordinator.
    pub(crate) is_unrouted: bool,
    /// Its writes may be delayed for other clients.
    pub(crate) is_background: bool,
}

pub struct Driver {
    pub node: Arc<NodeParts>,
    pub counters: Arc<Counters>,
    /// The number of this worker.
    pub number: usize,
    pub(crate) replica_requests: ReplicaRequests,
    writes: Arc<CompletionQueue>,
    /// The ring by which this worker's coordinator routes.
    ring_snapshot: RefCell<Arc<RingSnapshot>>,
    state: RefCell<State>,
    /// How many of the damaged records that the coordinator has counted are in `counters`.
    corrupt_published: Cell<u64>,
    /// A version that the cluster is known to have reached.
    version: Cell<ClusterVersion>,
    slow_log: SlowLog,
    /// The wait for this node's disk that was last passed to the coordinator.
    disk_told_ms: Cell<u32>,
    alarm: Alarm,
    busy_poll: BusyPoll,
    sharing: Sharing,
    transactions: control::transactions::Shared,
}

/// The state that changes while effects are executed.
struct State {
    coordinator: Coordinator,
    /// The term of the role that the coordinator was last given.
    role_version: u64,
    region_work: Vec<RegionWork>,
    transaction_work: Vec<TransactionWork>,
    steps: Vec<transactions::QueuedStep>,
    clients: PendingCalls<Reply, Client>,
    links: Links,
    /// Local reads of this round: their calls, and their operations.
    reads: (Vec<CallId>, Vec<ReplicaRequest>),
    /// Reads of hints in this round.
    hint_reads: Vec<(CallId, ReplicaRequest)>,
    /// Kept for its capacity.
    results: Vec<ReplicaReply>,
    /// Writes of this round, by shard.
    submissions: Vec<Vec<Submission>>,
    hints: Vec<HintSubmission>,
    /// The connection whose operations begin in this step.
    flow: Flow,
    /// When the operations ended that end in this step.
    ended_at: Option<Instant>,
    /// Kept for their capacity.
    effects: Vec<Effect>,
    following: Vec<Effect>,
}

impl Client {
    fn new(operations: usize, began: Instant, is_forwarded: bool, span: Option<TraceSpan>) -> Self {
        Self {
            asked: Vec::new(),
            operations,
            unanswered: 0,
            identity: None,
            began,
            started: None,
            late_answers: Vec::new(),
            forwards: Vec::new(),
            is_forwarded,
            span,
            traced_writes: TracedWrites::default(),
            admitted: None,
            write_call: None,
            background: None,
            reserved: Vec::new(),
        }
    }
}

impl State {
    fn admitted(&mut self, ticket: Ticket) -> Option<&Admitted> {
        self.clients.companion(ticket)?.admitted.as_ref()
    }
}

impl Driver {
    pub fn new(node: Arc<NodeParts>, number: usize) -> Rc<Self> {
        let known = node.membership.ring_snapshot();
        let (token_key, accepted) = node.membership.secrets.known().token_keys();
        let mut config = CoordinatorConfig::new(known.me, Arc::clone(&known.ring), token_key);
        config.accepted_token_keys = accepted;
        config.proposer = getrandom::u64().expect("the store has drawn random numbers when it was opened");
        config.value_bytes_max = u64::from(node.config.value_bytes_max);
        // Clients and peers have separate limits in admission; the coordinator's limit must not be lower than both together.
        config.operations_max = 2 * node.config.admission.operations_max;
        config.late_replies_max = LINGERING_MAX;
        config.late_replies_bytes_max = node.config.memory.scale(config.late_replies_bytes_max);
        config.timeout_max_ms = u64::from(node.config.deadlines.maximum_ms);
        let state = State {
            coordinator: Coordinator::new(config),
            role_version: 0,
            region_work: Vec::new(),
            transaction_work: Vec::new(),
            steps: Vec::new(),
            clients: PendingCalls::new(),
            links: Links::new(&node.connector, number, &known),
            reads: (Vec::new(), Vec::new()),
            hint_reads: Vec::new(),
            results: Vec::new(),
            submissions: (0..node.store.identity().shards).map(|_| Vec::new()).collect(),
            hints: Vec::new(),
            flow: Flow::default(),
            ended_at: None,
            effects: Vec::new(),
            following: Vec::new(),
        };
        let driver = Rc::new(Self {
            counters: Arc::clone(&node.counters[number]),
            replica_requests: ReplicaRequests::new(Arc::clone(&node), number),
            busy_poll: BusyPoll::new(node.config.polls()),
            sharing: Sharing::new(number, Instant::now()),
            node,
            number,
            writes: CompletionQueue::new(),
            ring_snapshot: RefCell::new(Arc::clone(&known)),
            state: RefCell::new(state),
            corrupt_published: Cell::new(0),
            version: Cell::new(ClusterVersion::OLDEST),
            slow_log: SlowLog::new(),
            disk_told_ms: Cell::new(0),
            alarm: Alarm::default(),
            transactions: Default::default(),
        });
        driver.change_links(|_, links| links.follow(&known));
        driver.expect_versions(&known);
        driver
    }

    /// Follows the cluster's secrets, with which contexts are sealed, forever.
    pub(super) async fn follow_secrets(self: Rc<Self>) {
        /// A node that has not noticed yet refuses no context: both secrets are accepted for longer than that.
        const POLL_INTERVAL: Duration = Duration::from_secs(1);
        let secrets = &self.node.membership.secrets;
        let mut seen = secrets.version();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if mem::replace(&mut seen, secrets.version()) != seen {
                let (token_key, accepted) = secrets.known().token_keys();
                self.state.borrow_mut().coordinator.set_token_keys(token_key, accepted);
            }
        }
    }

    /// Makes the store report new versions before they are durable, if there are other replicas to send them to.
    fn expect_versions(&self, known: &RingSnapshot) {
        self.writes.wait_for_commits(known.layout().owners(0).count() == 1);
    }

    /// The ring by which this worker routes. Must not be held across an await.
    pub fn ring_snapshot(&self) -> Ref<'_, Arc<RingSnapshot>> {
        self.ring_snapshot.borrow()
    }

    pub(super) fn follow(self: &Rc<Self>, known: &Arc<RingSnapshot>) {
        if Arc::ptr_eq(&self.ring_snapshot(), known) {
            return;
        }
        self.ring_snapshot.replace(Arc::clone(known));
        self.change_links(|_, links| links.follow(known));
        self.expect_versions(known);
        self.advance(|now, state, effects| {
            state.coordinator.set_ring(now, known.me, Arc::clone(&known.ring), effects);
        });
    }

    /// Follows a layout that the node has confirmed and this worker has not been woken for yet.
    fn catch_up(self: &Rc<Self>) {
        if self.node.membership.epoch() > self.ring_snapshot().ring.epoch() {
            self.follow(&self.node.membership.ring_snapshot());
        }
    }

    /// The node's monotonic clock.
    pub fn now(&self) -> Tick {
        self.node.clock.now()
    }

    /// The deadline of a request that arrives now and may take this many milliseconds; 0 for the node's usual time.
    pub fn deadline(&self, budget_ms: u32) -> Tick {
        let deadlines = &self.node.config.deadlines;
        let budget_ms = match budget_ms {
            0 => deadlines.default_ms,
            budget_ms => budget_ms.min(deadlines.maximum_ms),
        };
        self.now().after(u64::from(budget_ms))
    }

    /// The number of operations in flight on a partition, including those that only wait for late replies.
    pub(super) fn in_flight_on(&self, prefix: u32) -> usize {
        self.state.borrow().coordinator.in_flight_on(prefix)
    }

    /// Starts the operations of a call that arrived at `began`, with this worker's coordinator.
    fn execute_here(
        self: &Rc<Self>,
        mut operations: Vec<Result<Command, Failure>>,
        terms: CallOptions,
        began: Instant,
        mut admitted: Option<Admitted>,
        identity: Option<Arc<Identity>>,
    ) -> Results<Reply> {
        self.busy_poll.note_call();
        self.catch_up();
        self.counters.batches.one();
        self.counters.batch_operations.add(operations.len() as u64);
        if terms.hops == 0 {
            self.count_arrivals(operations.iter().flatten().flat_map(|operation| Request::for_each_key(operation)));
        }
        self.node.access.refuse_for_full_buckets(&mut operations, &self.ring_snapshot(), &self.node.reaping);
        admitted.iter_mut().for_each(|admitted| admitted.note_writes(parts::weigh_writes(&operations)));
        if terms.hops == 0 && !terms.is_background {
            self.node.pacing.note_foreground(self.node.clock.tick_of(began));
        }
        let mut client = Client {
            identity,
            admitted,
            write_call: self.node.writes_in_flight.begin(&operations),
            ..Client::new(operations.len(), began, terms.hops > 0, self.span(&operations, terms))
        };
        let knows_time = self.knows_time(&operations, terms.deadline.since(self.node.clock.tick_of(began)));
        let mut local = knows_time.then(|| self.read_locally(&operations, terms, &client)).flatten();
        if let Some(LocalGets { replies, .. }) = local.take_if(|gets| gets.peer.is_none()) {
            self.count_local(&operations, &replies, &mut client);
            return Results::Now(replies);
        }
        let asked = |operation: &Command| (Asked::of(operation), operation.shown_address().clone());
        client.asked = operations.iter().map(|operation| operation.as_ref().ok().map(asked)).collect();
        client.unanswered = client.asked.iter().flatten().count();
        let call = self.state.borrow_mut().clients.begin(operations.len(), client);
        match local.and_then(|gets| Some((gets.peer?, gets))) {
            Some(gets) => self.confirm(call, operations, gets, terms),
            None if knows_time => self.start_in_parts(call, operations, terms),
            None => self.start_when_settled(call, operations, terms),
        }
        self.state.borrow_mut().clients.results(call)
    }

    /// Starts operations of a call: those from number `first` on.
    fn start(
        self: &Rc<Self>,
        call: PendingCallId,
        first: usize,
        operations: impl IntoIterator<Item = Result<Command, Failure>>,
        terms: CallOptions,
    ) {
        let mut for_others = proposers::ForOthers::new();
        self.advance(|now, state, effects| {
            for_others = self.step_operations(now, state, effects, (call, first), operations, terms);
        });
        self.send_to_proposers(for_others, terms);
    }

    /// Passes operations to the coordinator, and returns those that other workers must execute.
    fn step_operations(
        &self,
        now: Tick,
        state: &mut State,
        effects: &mut Vec<Effect>,
        (call, first): (PendingCallId, usize),
        operations: impl IntoIterator<Item = Result<Command, Failure>>,
        CallOptions { hops, deadline, is_unrouted, .. }: CallOptions,
    ) -> proposers::ForOthers {
        let (now_wall_ms, known) = (wall_ms(), Arc::clone(&self.ring_snapshot()));
        let mut for_others = proposers::ForOthers::new();
        state.coordinator.set_custody(self.node.membership.custody());
        self.report_disk_wait(state);
        if let Some(client) = state.clients.companion(call.ticket(first)) {
            client.started = Some(now);
            if client.write_call.is_some() {
                state.coordinator.note_short_stall(self.node.stalls.note_write(now));
            }
        }
        state.flow = state.admitted(call.ticket(first)).map(Admitted::flow).unwrap_or_default();
        state.coordinator.set_pipelined(state.flow.in_flight > 1);
        for (at, operation) in (first..).zip(operations) {
            let ticket = call.ticket(at);
            let operation = operation.and_then(|operation| self.enabled(operation));
            let proposer = operation.as_ref().ok().and_then(|operation| self.other_proposer(operation, known.layout()));
            match (operation, proposer) {
                (Ok(operation), Some(worker)) => {
                    let (tickets, operations) = for_others.entry(worker).or_default();
                    tickets.push(ticket);
                    operations.push(operation);
                }
                (Ok(operation), None) => {
                    let request = RequestId(ticket.0);
                    let input = match is_unrouted {
                        true => Input::Unrouted { request, operation, deadline, now_wall_ms },
                        false => Input::Client { request, operation, hops, deadline, now_wall_ms },
                    };
                    state.coordinator.step(now, input, effects);
                }
                (Err(failure), _) => self.reply(state, ticket, refusal(failure)),
            }
        }
        for_others
    }

    /// Receives the results of local writes, forever.
    pub(crate) async fn complete_writes(self: Rc<Self>) {
        let mut completions = Vec::new();
        loop {
            self.writes.arrived().await;
            self.writes.drain(&mut completions);
            self.advance(|now, state, effects| {
                state.coordinator.prefetch(completions.iter().map(|completion| CallId(completion.token)));
                completions.iter().for_each(|completion| completion.progress.prefetch());
                for Completion { token, progress } in completions.drain(..) {
                    let call = CallId(token);
                    if matches!(progress, Progress::Finished(_)) {
                        self.note_answer(state, call, None);
                        self.end_traced_write(state, call);
                    }
                    if matches!(progress, Progress::Finished(ReplicaReply::Corrupt))
                        && let Some(store_key) = state.coordinator.own_record(call)
                    {
                        self.node.maintenance.corrupt(store_key);
                    }
                    let input = match progress {
                        Progress::Minted(minted) => Input::Minted { call, minted },
                        Progress::Finished(outcome) => Input::LocalWrite { call, outcome },
                    };
                    state.coordinator.step(now, input, effects);
                }
            });
        }
    }

    /// Wakes the coordinator at its deadlines, forever.
    pub(crate) async fn watch_deadlines(self: Rc<Self>) {
        let wake = || {
            self.advance(|now, state, effects| {
                state.coordinator.step(now, Input::Deadline, effects);
                state.coordinator.skip_ended_deadlines();
            });
        };
        self.alarm.run(self.node.clock, || self.state.borrow().coordinator.next_deadline(), wake).await;
    }

    /// Keeps the worker awake while events follow each other closely, forever.
    pub(super) async fn poll_while_busy(self: Rc<Self>) {
        self.busy_poll.run(&self.node.is_polling).await;
    }

    pub fn ping_peer(&self, node: NodeIndex) {
        self.links(|links| links.probe(node).notify_one());
    }

    /// Passes an event to the coordinator and executes all effects that follow.
    fn advance(self: &Rc<Self>, happen: impl FnOnce(Tick, &mut State, &mut Vec<Effect>)) {
        let instant = Instant::now();
        self.busy_poll.note_event(instant);
        let now = self.node.clock.tick_of(instant);
        let mut departures = Vec::new();
        {
            let state = &mut *self.state.borrow_mut();
            (state.flow, state.ended_at) = (Flow::default(), None);
            let (mut effects, mut following) = (mem::take(&mut state.effects), mem::take(&mut state.following));
            self.follow_regions(state);
            happen(now, state, &mut effects);
            loop {
                self.execute_effects(now, state, &mut effects);
                self.read(now, state, &mut following);
                self.submit(now, state, &mut following);
                state.links.depart(now, &mut departures);
                self.report_unsent(now, state, &mut following);
                if following.is_empty() {
                    break;
                }
                mem::swap(&mut effects, &mut following);
            }
            (state.effects, state.following) = (effects, following);
            if !state.region_work.is_empty() {
                self.pass_to_regions(&mut state.region_work);
            }
            self.spawn_transactions(&mut state.transaction_work);
            self.publish(&state.coordinator);
            self.alarm.update(state.coordinator.next_deadline());
        }
        for departure in departures {
            self.send(departure);
        }
    }

    /// Executes effects, or collects them for the end of this round.
    fn execute_effects(&self, now: Tick, state: &mut State, effects: &mut Vec<Effect>) {
        let writes = effects.iter().filter(|effect| matches!(effect, Effect::LocalWrite { .. })).count();
        let share = writes.div_ceil(state.submissions.len());
        for effect in effects.drain(..) {
            match effect {
                Effect::LocalRead { call, operation } if operation.action == ReplicaAction::ReadHint => {
                    state.hint_reads.push((call, operation));
                }
                Effect::LocalRead { call, operation } => {
                    state.reads.0.push(call);
                    state.reads.1.push(operation);
                }
                Effect::LocalWrite { call: Some(call), operation } => {
                    let shard = self.node.store.shard_of(&operation.store_key());
                    self.trace_write(state, call);
                    let submissions = &mut state.submissions[shard];
                    if submissions.is_empty() {
                        submissions.reserve_exact(share);
                    }
                    submissions.push(Submission { token: Some(call.0), operation });
                }
                Effect::LocalWrite { call: None, operation } => self.replica_requests.repair(operation),
                Effect::LocalHint { call, operation } => {
                    state.hints.push(Submission { token: call.map(|call| call.0), operation });
                }
                Effect::Peer { to, call, operation } => {
                    if matches!(operation.action, ReplicaAction::Merge { .. } | ReplicaAction::Vote(_)) {
                        self.busy_poll.note_replication();
                    }
                    let deadline = call.and_then(|call| state.coordinator.deadline(call));
                    let trace = call.and_then(|call| self.trace(state, call));
                    let urgency = call.map_or(Urgency::Repair, |call| urgency(state, call));
                    state.links.ask(to, call, operation, (deadline.unwrap_or(now.after(REPAIR_MS)), trace), urgency);
                }
                Effect::Forward { call, to, operation, deadline } => {
                    // The other node does the work, and may be frozen.
                    if let Some(ticket) = state.coordinator.request(call).map(|request| Ticket(request.0))
                        && let Some(client) = state.clients.companion(ticket)
                    {
                        client.reserved.retain(|(at, _)| *at != ticket.index());
                        client.forwards.push((ticket.index(), to));
                    }
                    let trace = self.trace(state, call);
                    state.links.forward(to, call, *operation, (deadline, trace));
                }
                Effect::Regions(work) => state.region_work.push(work),
                Effect::Transactions(work) => state.transaction_work.push(work),
                Effect::FetchLayout { epoch } => self.node.membership.fetch_layout(epoch, None),
                Effect::Reply { request, reply } => self.reply(state, Ticket(request.0), reply),
            }
        }
    }

    /// Passes new views of this node's partitions to the coordinator.
    pub(super) fn learn_views(self: &Rc<Self>, views: impl Iterator<Item = View>) {
        self.advance(|now, state, effects| {
            for view in views {
                state.coordinator.step(now, Input::View { view }, effects);
            }
        });
    }

    /// Submits the writes of this round to the store, and reports those that it refuses.
    fn submit(&self, now: Tick, state: &mut State, following: &mut Vec<Effect>) {
        self.replica_requests.submit_repairs();
        if !state.hints.is_empty()
            && let Err(refused) = self.node.store.hints().submit(&self.writes, mem::take(&mut state.hints))
        {
            report_refused(now, state, refused, following);
        }
        for shard in 0..state.submissions.len() {
            if state.submissions[shard].is_empty() {
                continue;
            }
            let submissions = mem::take(&mut state.submissions[shard]);
            if let Err(refused) = self.node.store.submit_for(shard, &self.writes, submissions, state.flow) {
                report_refused(now, state, refused, following);
            }
        }
    }

    /// Reports operations that could not be sent to the coordinator.
    fn report_unsent(&self, now: Tick, state: &mut State, following: &mut Vec<Effect>) {
        let State { coordinator, links, .. } = state;
        for input in links.unsent() {
            self.counters.peer_operations_unsent.one();
            coordinator.step(now, input, following);
        }
        self.counters.repairs_dropped.add(links.take_dropped_repairs());
        self.counters.expired.add(links.take_expired());
    }

    fn reply(&self, state: &mut State, ticket: Ticket, mut reply: Reply) {
        if let Some(client) = state.clients.companion(ticket) {
            if let Outcome::Failed(failure @ Failure { code: ErrorCode::StorageFull, .. }) = &mut reply.outcome
                && !client.is_forwarded
            {
                failure.message = format!("{}. {}", failure.message, self.node.reaping.outlook()).into();
            }
            let took = state.ended_at.get_or_insert_with(Instant::now).saturating_duration_since(client.began);
            if let Some(asked) = client.asked.get(ticket.index()) {
                self.count(asked.as_ref().map(|(asked, _)| *asked), &reply.outcome, took, client.is_forwarded);
            }
            if let Some(reserved) = client.reserved.iter().position(|(at, _)| *at == ticket.index()) {
                self.node.record_memory[usize::from(client.is_forwarded)].observe(&reply.outcome, took);
                drop(client.reserved.swap_remove(reserved));
            }
            if let Some(Some((asked, address))) = client.asked.get(ticket.index()) {
                client.unanswered -= 1;
                if client.unanswered == 0 && !client.is_forwarded && self.is_slow(took) {
                    let request = Request { asked: *asked, target: Target::Key(address) };
                    self.note_slow(client, (ticket.index(), request), &reply, took);
                }
            }
            if let (Some(span), Outcome::Failed(failure)) = (&mut client.span, &reply.outcome) {
                span.fail(&failure.message);
            }
        }
        state.clients.put(ticket, reply);
    }

    fn send(self: &Rc<Self>, departure: OutgoingCall) {
        tokio::task::spawn_local(departure.travel(Rc::clone(self), self.node.reaping.mark()));
    }
}

/// How urgent an operation for another replica is on which a client's operation depends.
fn urgency(state: &mut State, call: CallId) -> Urgency {
    let request = state.coordinator.request(call);
    match request.and_then(|request| state.clients.companion(Ticket(request.0))) {
        Some(client) if !client.admitted.as_ref().is_some_and(Admitted::is_bulk) => Urgency::Single,
        Some(_) | None => Urgency::Awaited,
    }
}

/// Reports refused writes to the coordinator.
fn report_refused<O>(now: Tick, state: &mut State, refused: Rejected<O>, following: &mut Vec<Effect>) {
    for token in refused.submissions.into_iter().filter_map(|submission| submission.token) {
        let (call, outcome) = (CallId(token), ReplicaReply::Failed(refused.failure.clone()));
        state.coordinator.step(now, Input::LocalWrite { call, outcome }, following);
    }
}
