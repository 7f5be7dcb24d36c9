//! The event loop of the maintenance thread. It passes events to the scheduler, a state machine that decides on repair
//! work, and executes the effects that the scheduler returns. Only this driver accesses the clock, the store and the
//! network. No borrow of the state is held across an await.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    mem,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use control::ClusterState;
use dynamo::{
    coordinator::CallId,
    layout::NodeIndex,
    maintenance::{Backpressure, Effect, Input, MaintenanceConfig, MaintenanceScheduler},
    peer::MoveAnswer,
    round::{Cost, RoundAnswer, RoundRequest},
};
use store::{Completion, CompletionQueue, Progress, Submission};
use tokio::{
    sync::{Notify, oneshot},
    time::sleep,
};

use super::{
    NodeParts,
    handle::Traffic,
    links::{self, Links, Outgoing},
    local::{self, Answered, Local},
};
use crate::{
    membership::RingSnapshot,
    peer::{PeerConnections, connecting::FindConnection},
    process::clock::Alarm,
};

/// How often a drain checks for the end of the tasks that it waits for.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) struct Driver {
    pub(super) node: Arc<NodeParts>,
    /// The ring with which the scheduler was created.
    began_with: Arc<RingSnapshot>,
    /// The speed of the scrub, in thousandths of full speed.
    pub(super) share: Cell<u32>,
    /// Notified when an operator requests a scrub.
    pub(super) scrub_wanted: Notify,
    writes: Arc<CompletionQueue>,
    state: RefCell<State>,
    alarm: Alarm,
}

struct State {
    scheduler: MaintenanceScheduler,
    links: Links,
    local: Local,
}

impl Driver {
    pub(super) fn new(node: Arc<NodeParts>) -> Rc<Self> {
        let mut seed = [0; 8];
        // Without a random seed, two nodes may sync partitions in the same order, which only spreads the load less
        // evenly.
        let _ = getrandom::fill(&mut seed);
        let known = node.membership.ring_snapshot();
        let (me, ring) = (known.me, Arc::clone(&known.ring));
        let mut config =
            MaintenanceConfig::new(me, ring, node.membership.partition_statuses(), u64::from_le_bytes(seed));
        config.limiter = Arc::clone(&node.maintenance.limiter);
        config.is_unclean = node.store.was_unclean();
        config.exchange_every_ms = u64::from(node.config.background.exchange_every_ms);
        let mut scheduler = MaintenanceScheduler::new(config, node.clock.now());
        // No peer is connected yet; each one that connects is synced with, because one of the two nodes was down.
        let mut none = Vec::new();
        for (peer, _) in known.others() {
            scheduler.step(node.clock.now(), Input::PeerState { node: peer, reachable: false }, &mut none);
        }
        let shards = usize::from(node.store.identity().shards);
        let mut links = Links::default();
        links.grow(known.layout().members.len());
        let driver = Rc::new(Self {
            began_with: known,
            share: Cell::new(1_000),
            scrub_wanted: Notify::new(),
            writes: CompletionQueue::new(),
            state: RefCell::new(State { scheduler, links, local: Local::new(shards) }),
            alarm: Alarm::default(),
            node,
        });
        driver.advance(Vec::new(), none);
        driver
    }

    /// Follows changes of the ring, forever, and keeps a connection to each member.
    pub(super) async fn follow_ring(self: Rc<Self>) {
        let mut changes = self.node.membership.changes();
        let mut connections = PeerConnections::default();
        let mut before = Arc::clone(&self.began_with);
        loop {
            let known = Arc::clone(&changes.borrow_and_update());
            self.change_links(|links| links.grow(known.layout().members.len()));
            if !Arc::ptr_eq(&before, &known) {
                let (me, ring) = (known.me, Arc::clone(&known.ring));
                self.tell([Input::Ring { me, ring, rows: self.node.membership.partition_statuses() }]);
                // New members are not connected yet, and removed ones are no longer.
                let changed: Vec<NodeIndex> = others(&before).symmetric_difference(&others(&known)).copied().collect();
                self.change_links(|links| changed.iter().for_each(|node| links.down(*node)));
                self.tell(changed.into_iter().map(|node| Input::PeerState { node, reachable: false }));
                before = Arc::clone(&known);
            }
            connections
                .follow(&known, |to| Some(links::keep(Rc::clone(&self), to, known.gauges(to).next()?.watch_reached())));
            tokio::select! {
                changed = changes.changed() => changed.expect("the node lives as long as its maintenance"),
                () = connections.panicked() => panic!("a task that keeps a connection ended"),
            }
        }
    }

    pub(super) fn open_connections(self: &Rc<Self>) -> FindConnection {
        let driver = Rc::clone(self);
        Box::new(move |node| {
            driver.state.borrow().links.connection(driver.node.membership.ring_snapshot().index_of(node)?)
        })
    }

    /// Passes the views of this node's partitions to the scheduler, forever.
    pub(super) async fn follow_views(self: Rc<Self>) {
        let (feed, mut views) = (self.node.store.view_feed(), Vec::new());
        loop {
            feed.arrived().await;
            feed.drain(&mut views);
            self.tell(views.drain(..).map(|view| Input::View { view }));
        }
    }

    /// Passes events to the scheduler.
    pub(super) fn tell(self: &Rc<Self>, inputs: impl IntoIterator<Item = Input>) {
        self.advance(inputs.into_iter().collect(), Vec::new());
    }

    /// Passes the results of effects to the scheduler.
    pub(super) fn answered(self: &Rc<Self>, answers: impl IntoIterator<Item = Answered>) {
        self.tell(answers.into_iter().map(|(call, answer)| Input::Answer { call, answer }));
    }

    pub(super) fn backpressure(&self, calls: &[CallId], backpressure: Backpressure) {
        let (now, scheduler) = (self.node.clock.now(), &mut self.state.borrow_mut().scheduler);
        calls.iter().for_each(|call| scheduler.backpressure(now, *call, backpressure));
    }

    pub(super) fn publish_progress(&self) {
        let progress = self.state.borrow().scheduler.progress(self.node.clock.now());
        self.node.maintenance.show(|seen| seen.progress = progress);
    }

    /// Changes the links; calls that this removes from their queues are reported as not sent.
    pub(super) fn change_links<R>(self: &Rc<Self>, change: impl FnOnce(&mut Links) -> R) -> R {
        let (result, unsent) = {
            let links = &mut self.state.borrow_mut().links;
            (change(links), links.take_unsent())
        };
        self.answered(unsent.into_iter().map(|call| (call, RoundAnswer::NotSent)));
        result
    }

    /// Counts the traffic of a call.
    pub(super) fn count(&self, count: impl FnOnce(&mut Traffic)) {
        self.node.maintenance.show(|seen| count(&mut seen.traffic));
    }

    /// Receives the results of local writes and of changes to hints, forever.
    pub(super) async fn complete_writes(self: Rc<Self>) {
        let mut completions = Vec::new();
        loop {
            self.writes.arrived().await;
            self.writes.drain(&mut completions);
            self.answered(completions.drain(..).filter_map(answer));
        }
    }

    /// Receives the requests of the node's other threads, forever.
    pub(super) async fn listen(self: Rc<Self>) {
        loop {
            self.node.maintenance.notified().await;
            let inbox = self.node.maintenance.take();
            if inbox.run.scrub {
                self.scrub_wanted.notify_one();
            }
            let mut inputs: Vec<Input> =
                inbox.corrupt.into_iter().map(|store_key| Input::Corrupt { store_key }).collect();
            if inbox.run.exchange || inbox.run.hints {
                inputs.push(Input::Run { exchange: inbox.run.exchange, hints: inbox.run.hints });
            }
            if inbox.accepts_loss {
                tracing::warn!("an operator accepted the loss of data held only in this node's damaged records");
                inputs.push(Input::AcceptLoss);
            }
            inputs.extend(inbox.partitions.into_iter().map(|partition| Input::Missing { partition }));
            for (behind, reply) in inbox.behind {
                let _ = reply.send(self.state.borrow_mut().scheduler.catch_up(self.node.clock.now(), behind));
                inputs.push(Input::Deadline);
            }
            self.tell(inputs);
            if let Some(done) = inbox.drained {
                tokio::task::spawn_local(Rc::clone(&self).drain(done));
            }
        }
    }

    /// Reports when the tasks that are running have ended, and the calls that are queued by then have left.
    async fn drain(self: Rc<Self>, done: oneshot::Sender<()>) {
        let latest = self.state.borrow().scheduler.latest_task();
        while self.state.borrow().scheduler.runs_task_up_to(latest) {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
        let latest = self.state.borrow().scheduler.latest_task();
        while self.state.borrow().links.has_operation_up_to(latest) {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
        let _ = done.send(());
    }

    /// Connects at once to peers that are alive again, forever.
    pub(super) async fn reconnect_to_alive_peers(self: Rc<Self>) {
        loop {
            let alive = self.node.membership.alive_peers.next().await;
            self.change_links(|links| alive.iter().for_each(|node| links.reconnect(*node)));
        }
    }

    /// Wakes the scheduler at its deadlines, forever.
    pub(super) async fn watch_deadlines(self: Rc<Self>) {
        let wake = || self.tell([Input::Deadline]);
        self.alarm.run(self.node.clock, || self.state.borrow().scheduler.next_deadline(), wake).await;
    }

    /// Passes events to the scheduler and executes all effects that follow.
    fn advance(self: &Rc<Self>, inputs: Vec<Input>, mut effects: Vec<Effect>) {
        let now = self.node.clock.now();
        let mut departures = Vec::new();
        {
            let state = &mut *self.state.borrow_mut();
            for input in inputs {
                state.scheduler.step(now, input, &mut effects);
            }
            let mut answers = Vec::new();
            while !effects.is_empty() {
                for Effect { call, ask } in mem::take(&mut effects) {
                    self.execute(state, call, ask, &mut answers);
                }
                state.local.execute((&self.node.store, &self.node.maintenance), &self.writes, &mut answers);
                for (call, answer) in answers.drain(..) {
                    state.scheduler.step(now, Input::Answer { call, answer }, &mut effects);
                }
            }
            state.links.depart(&mut departures);
            let status = state.scheduler.status();
            self.node.maintenance.show(|seen| seen.status = status);
            self.node.maintenance.set_at_work(state.scheduler.partitions_at_work());
            let totals = state.scheduler.transfer_totals();
            self.node.membership.set_moving_partitions(totals.unstable);
            self.node.maintenance.set_transfers(totals, state.scheduler.transfers());
            self.alarm.update(state.scheduler.next_deadline());
        }
        for departure in departures {
            tokio::task::spawn_local(Outgoing::travel(departure, Rc::clone(self), self.node.reaping.mark()));
        }
    }

    fn execute(&self, state: &mut State, call: CallId, ask: RoundRequest, answers: &mut Vec<Answered>) {
        let (node, local) = (&*self.node, &mut state.local);
        match ask {
            RoundRequest::Tree { to, question, sketch } => match state.links.use_link(to) {
                Some(link) => link.ask(call, question, sketch, node.membership.own_versions().cluster),
                None => answers.push((call, RoundAnswer::NotSent)),
            },
            RoundRequest::Peer { to, operation } => {
                if let Some(answer) = control::lock_out::skip_handoff(&*node.membership, &operation) {
                    answers.push((call, answer));
                } else if let Some(link) = state.links.use_link(to) {
                    link.operations.push_back((call, operation));
                } else {
                    answers.push((call, RoundAnswer::NotSent));
                }
            }
            RoundRequest::Move { to, question } => match state.links.use_link(to) {
                Some(link) => link.movements.push_back((call, question)),
                None => answers.push((call, RoundAnswer::NotSent)),
            },
            RoundRequest::LocalPartitionStatus { bits, prefix } => {
                let status = node.store.partition_status(bits, prefix);
                answers.push((call, RoundAnswer::Move(status.map_or(MoveAnswer::Unknown, MoveAnswer::Status))));
            }
            RoundRequest::FetchLayout { epoch } => {
                let membership = Arc::clone(&node.membership);
                // Adopting notifies this thread, which asks again for a layout that is still missing: that would be a loop.
                match membership.ring().layout(epoch) {
                    None => membership.fetch_layout(epoch, None),
                    // This waits for the disk.
                    Some(_) => drop(tokio::task::spawn_blocking(move || membership.adopt_again())),
                }
                answers.push((call, RoundAnswer::NotSent));
            }
            RoundRequest::LocalTree { question } => {
                let mut bytes_read = 0;
                answers.push((call, RoundAnswer::Tree(node.store.answer_tree_metered(&question, &mut bytes_read))));
                let now = node.clock.now();
                let pause_ms = node.maintenance.limiter.charge_own(now, Cost::of_bytes(bytes_read));
                state.scheduler.backpressure(now, call, Backpressure(pause_ms));
            }
            RoundRequest::LocalRange { view, after, bytes_max } => {
                answers.push((call, RoundAnswer::Move(node.store.read_range(&view, after, bytes_max))));
            }
            RoundRequest::LocalRead { operation } => local.reads.push((call, operation)),
            RoundRequest::LocalWrite { operation } => {
                let shard = node.store.shard_of(&operation.store_key());
                let operation = operation.in_region(node.membership.regions.role());
                local.writes[shard].push(Submission { token: Some(call.0), operation });
            }
            RoundRequest::HintTargets => answers.push((call, local::targets(&node.store))),
            RoundRequest::HintScan { target, after, records_max, bytes_max } => {
                answers.push((call, local::scan(&node.store, target, after, records_max, bytes_max)));
            }
            RoundRequest::LocalHint { operation } => local.hints.push(Submission { token: Some(call.0), operation }),
        }
    }
}

/// The indexes of all other members.
fn others(known: &RingSnapshot) -> BTreeSet<NodeIndex> {
    known.others().map(|(other, _)| other).collect()
}

fn answer(Completion { token, progress }: Completion) -> Option<Answered> {
    match progress {
        Progress::Minted(_) => None,
        Progress::Finished(outcome) => Some((CallId(token), RoundAnswer::Written(outcome))),
    }
}
