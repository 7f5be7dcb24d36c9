//! The event loop of a client I/O thread. It owns the connections, and performs the I/O requested by the engine
//! ([`crate::engine`]), the state machine that makes all routing and retry decisions.
//!
//! Each iteration (a *pass*) drains the submission queue, lets the engine route and send the operations, and delivers
//! results. The same happens when a reply arrives. An application thread that holds a [`Lease`] temporarily takes over
//! the sending and receiving.

pub(crate) mod bootstrap;
mod busy_poll;
mod connecting;
mod dispatcher;
pub(crate) mod endpoints;
mod feed;
mod guards;
pub(crate) mod jobs;
mod lease;
mod queue;
mod refresh;
pub(crate) mod regions;
mod shared;
pub(crate) mod simulated;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    task::{Poll, Waker},
    time::{Duration, Instant},
};

use dynamo::operation::{Outcome, Reply};
use tokio::task::spawn_local;
use wire::{ConnectionHandle, DirectAnswers};

use crate::{
    Completer, Error,
    engine::{Effect, Engine, Settings, link::LinkId},
    random::Random,
    submission::for_application,
    transport::{self, Caller, Connection, Expected},
};
use busy_poll::BusyPoll;
use dispatcher::Dispatcher;
pub(crate) use guards::{KeyGuard, PendingWrite, TaskGuard};
pub use lease::Lease;
pub(crate) use queue::Contents;
pub(crate) use shared::{Config, Shared};

/// How often the access token file is reread.
const TOKEN_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum interval between two checks for idle connections.
const IDLE_CHECK_MIN: Duration = Duration::from_millis(50);

/// The timer's duration when nothing is due.
const IDLE: Duration = Duration::from_secs(3600);

pub(crate) struct Driver {
    shared: Arc<Shared>,
    /// This thread's index among the client's I/O threads.
    thread: usize,
    dispatcher: Arc<Mutex<Dispatcher>>,
    connections: RefCell<HashMap<LinkId, Connection>>,
    /// For each link (the connection to one node): the number of connection timeouts since it last connected.
    connect_timeouts: RefCell<HashMap<LinkId, u32>>,
    /// Wakes the main loop, which owns the timer.
    waker: RefCell<Waker>,
    timer_at: Cell<Option<Instant>>,
    busy_poll: BusyPoll,
    /// Emptied and refilled in every pass, so that they keep their capacity.
    contents: RefCell<Contents>,
    effects: RefCell<Vec<Effect>>,
}

impl Driver {
    pub(crate) fn new(shared: Arc<Shared>, thread: usize) -> Rc<Self> {
        let config = &shared.config;
        let settings = Settings {
            attempt_timeout: config.attempt_timeout,
            attempts_max: config.attempts_max,
            fail_fast: config.fail_fast,
            is_background: config.is_background,
            in_flight_max: (config.in_flight_max / config.io_threads).max(1),
            zone: config.zone.clone(),
            random_node: config.random_node,
            wall: Some(std::time::UNIX_EPOCH.elapsed().unwrap_or_default()),
        };
        let mut engine = Engine::new(settings, shared.layout(), Random::from_system(), Instant::now());
        engine.seen_clocks = Arc::clone(&shared.seen_clocks);
        if let Some(size) = config.nodes_max {
            engine.use_subset(size, *shared.client);
        }
        let dispatcher = Arc::new(Mutex::new(Dispatcher::new(engine)));
        if config.io_threads == 1 {
            shared.leases.dispatcher.get_or_init(|| Arc::downgrade(&dispatcher));
        }
        queue::mark_io_thread();
        Rc::new(Self {
            shared,
            thread,
            dispatcher,
            connections: RefCell::default(),
            connect_timeouts: RefCell::default(),
            waker: RefCell::new(Waker::noop().clone()),
            timer_at: Cell::new(None),
            busy_poll: BusyPoll::default(),
            contents: RefCell::default(),
            effects: RefCell::default(),
        })
    }

    /// Runs until the client is closed and every accepted operation has completed.
    pub(crate) async fn run(self: Rc<Self>) {
        if self.thread == 0 {
            spawn_local(Rc::clone(&self).connect_on_demand());
            spawn_local(Rc::clone(&self).refresh_periodically());
        }
        spawn_local(Rc::clone(&self).close_idle_connections());
        if self.shared.config.credentials.may_change() {
            spawn_local(Rc::clone(&self).follow_token());
        }
        let mut timer = pin!(tokio::time::sleep(IDLE));
        let queue = &self.shared.queues[self.thread];
        poll_fn(|context| {
            queue.listen(context.waker());
            if !self.waker.borrow().will_wake(context.waker()) {
                self.waker.replace(context.waker().clone());
            }
            loop {
                self.pass();
                let has_tasks = || self.thread == 0 && self.shared.guarded_tasks.load(Ordering::SeqCst) > 0;
                if self.shared.is_closed() && !has_tasks() && queue.is_empty() && self.engine().is_idle() {
                    return Poll::Ready(());
                }
                let at = self.engine().due();
                if let Some(at) = at
                    && self.timer_at.get() != Some(at)
                {
                    timer.as_mut().reset(at.into());
                    self.timer_at.set(Some(at));
                }
                if at.is_none() || timer.as_mut().poll(context).is_pending() {
                    return Poll::Pending;
                }
                self.timer_at.set(None);
            }
        })
        .await;
    }

    /// Fails all remaining operations, because the thread is exiting.
    pub(crate) fn stop(self: &Rc<Self>, error: &Error) {
        let left = self.shared.queues[self.thread].close();
        self.engine().fail_all(error);
        self.perform();
        self.shared.release(left.submissions.len());
        for submission in left.submissions {
            complete(&*submission.completer, submission.token, Err(error.clone()));
            flush(Some(submission.completer));
        }
    }

    /// Locks the engine. The lock is not reentrant.
    fn engine(&self) -> MutexGuard<'_, Dispatcher> {
        self.dispatcher.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Feeds the queue's contents and all due timers to the engine, and performs its effects.
    fn pass(self: &Rc<Self>) {
        self.gather();
        let mut contents = self.contents.take();
        let (mut engine, queue) = (self.engine(), &self.shared.queues[self.thread]);
        let now = Instant::now();
        if engine.leased_until.is_some_and(|until| now >= until) {
            queue.wake();
        }
        if queue.take(&mut contents) && engine.leased_until.take().is_some() {
            engine.channels.values().for_each(|channel| channel.calls.give_back());
        }
        if !contents.submissions.is_empty() {
            self.busy_poll.note_arrival(now);
        }
        engine.follow_layouts(&self.shared, now);
        contents.submissions.drain(..).for_each(|submission| engine.submit(now, submission));
        engine.cancel(now, &mut contents.cancelled);
        contents.cancelled.clear();
        engine.release_keys(now, &mut contents.released);
        engine.sweep(now);
        self.dispatch(engine, now);
        let jobs = std::mem::take(&mut contents.jobs);
        self.contents.replace(contents);
        jobs.into_iter().for_each(|job| job(Rc::clone(self)));
        self.perform();
    }

    fn dispatch(self: &Rc<Self>, mut engine: MutexGuard<'_, Dispatcher>, now: Instant) {
        if engine.dispatch(now) && engine.leased_until.is_none() {
            self.poll_sockets();
        }
    }

    /// Passes an input to the engine, and performs its effects.
    fn input(self: &Rc<Self>, input: impl FnOnce(&mut Dispatcher, Instant)) {
        let (mut engine, now) = (self.engine(), Instant::now());
        input(&mut engine, now);
        if engine.awaits_refill() {
            drop(engine);
            self.perform();
            self.await_submissions();
            self.pass();
            return self.waker.borrow().wake_by_ref();
        }
        let is_idle = engine.is_idle() && engine.leased_until.is_none();
        self.dispatch(engine, now);
        self.perform();
        if is_idle {
            self.poll_queue();
        }
        let due = self.engine().due();
        let must_wake = match (due, self.timer_at.get()) {
            (Some(at), Some(timer)) => at < timer,
            (Some(_), None) => true,
            (None, _) => self.shared.is_closed(),
        };
        if must_wake || self.shared.is_closed() {
            self.waker.borrow().wake_by_ref();
        }
    }

    fn perform(self: &Rc<Self>) {
        let mut effects = self.effects.take();
        let released = {
            let mut engine = self.engine();
            std::mem::swap(&mut engine.effects, &mut effects);
            engine.take_released()
        };
        if released > 0 {
            self.shared.release(released);
        }
        if let Some(stored) = deliver(&self.shared, &mut effects, |effect| self.perform_one(effect)) {
            self.busy_poll.note_ended(stored);
        }
        self.effects.replace(effects);
    }

    fn perform_one(self: &Rc<Self>, effect: Effect) {
        match effect {
            Effect::Send { .. } | Effect::Complete { .. } => unreachable!("calls and results are taken out before"),
            Effect::Health { link, up } => self.notify_health(link, up),
            Effect::Connect(link) => drop(spawn_local(Rc::clone(self).connect(link))),
            Effect::Ping(link) => drop(spawn_local(Rc::clone(self).probe(link))),
            Effect::Disconnect(link) => {
                self.engine().channels.remove(&link);
                self.connections.borrow_mut().remove(&link);
            }
            Effect::Refresh { link, epoch } => self.refresh_from(link, epoch),
        }
    }

    async fn probe(self: Rc<Self>, link: LinkId) {
        let sent = self.connections.borrow().get(&link).map(|connection| connection.node.ping_request().send().promise);
        if let Some(sent) = sent
            && sent.await.is_ok()
        {
            self.engine().ponged(link);
        }
    }

    /// Notifies subscribers that this thread has connected to a node or lost the connection.
    fn notify_health(&self, link: LinkId, up: bool) {
        let (name, node) = {
            let engine = self.engine();
            let link = engine.link(link);
            (link.name.clone(), link.node)
        };
        self.shared.subscribers.notify_health(name, node, up);
    }

    /// Replaces all connections when the token changes, before the nodes stop accepting the old one.
    async fn follow_token(self: Rc<Self>) {
        let credentials = &self.shared.config.credentials;
        let mut shown = credentials.token().unwrap_or_default();
        loop {
            tokio::time::sleep(TOKEN_POLL_INTERVAL).await;
            // If the file is missing, the existing connections stay open.
            if let Ok(token) = credentials.token()
                && !token.is_empty()
                && token != shown
            {
                shown = token;
                self.input(|engine, now| engine.renew_connections(now));
            }
        }
    }

    async fn close_idle_connections(self: Rc<Self>) {
        let timeout = self.shared.config.idle_timeout;
        loop {
            tokio::time::sleep((timeout / 4).max(IDLE_CHECK_MIN)).await;
            self.input(|engine, now| {
                let connections = self.connections.borrow();
                // The first thread keeps a connection on which to refresh the layout.
                let kept =
                    connections.keys().max_by_key(|link| engine.link(**link).used_at).filter(|_| self.thread == 0);
                for (link, connection) in connections.iter() {
                    if Some(link) != kept && connection.handle().own_calls_in_flight() == 0 {
                        engine.close_if_idle(now, *link, timeout.max(IDLE_CHECK_MIN));
                    }
                }
            });
        }
    }

    async fn connect(self: Rc<Self>, link: LinkId) {
        let (mut addresses, node, cluster) = {
            let engine = self.engine();
            let target = engine.link(link);
            (target.addresses.clone(), target.node, engine.layout().cluster)
        };
        // Also try the address at which the node last responded. The layout lacks it if ports are mapped, or until an
        // address change is committed.
        addresses.extend(self.shared.observed_address(node).filter(|address| !addresses.contains(address)));
        let config = &self.shared.config;
        let expected = Some(Expected { cluster, node });
        let budget = &self.shared.replies;
        let (began, timeouts) = (Instant::now(), self.connect_timeouts.borrow_mut().remove(&link).unwrap_or(0));
        match transport::connect(Caller { timeouts, ..config.caller() }, &addresses, expected, budget).await {
            Ok((connection, channel, answers)) => {
                let (limits, handle) = (connection.hello.limits, connection.handle());
                let wall_ms = connection.hello.header.wall_ms;
                self.shared.saw_value_limit(limits.value_bytes_max);
                self.input(|engine, now| engine.note_distance(now, link, connection.hello.header.distance_ms));
                self.connections.borrow_mut().insert(link, connection);
                self.input(|engine, now| {
                    engine.channels.insert(link, channel);
                    engine.adopt_time(now, config.clock.now());
                    engine.connected(now, link, &limits, wall_ms);
                });
                self.receive(link, &handle, answers).await;
            }
            Err(error) => {
                tracing::debug!(%error, "connection failed");
                let timeouts = timeouts.saturating_add((began.elapsed() >= config.connect_timeout).into());
                self.connect_timeouts.borrow_mut().insert(link, timeouts);
                self.input(|engine, now| {
                    engine.note_problem(link, error.message());
                    engine.unreachable(now, link);
                });
            }
        }
    }

    /// Passes the replies that this thread reads to the engine, until the connection closes.
    async fn receive(self: &Rc<Self>, link: LinkId, handle: &ConnectionHandle, mut answers: DirectAnswers) {
        // After `Disconnect` the link has another connection, or none.
        let is_current = || self.connections.borrow().get(&link).is_some_and(|current| current.handle() == *handle);
        let mut closed = pin!(handle.closed());
        let reason = loop {
            let answer = tokio::select! {
                biased;
                Some(answer) = answers.recv() => answer,
                reason = &mut closed => break reason,
            };
            if is_current() {
                self.input(|engine, now| {
                    engine.receive(&self.shared, now, link, &answer);
                    self.shared.leases.note_reply(now, answers.is_empty());
                });
            }
        };
        tracing::debug!(%reason, "connection closed");
        if is_current() {
            self.connections.borrow_mut().remove(&link);
            self.input(|engine, now| {
                engine.channels.remove(&link);
                engine.disconnected(now, link);
            });
        }
    }
}

/// Delivers the results among `effects`, and passes the others to `perform`. If any result has a version, returns the
/// number of writes.
fn deliver(shared: &Shared, effects: &mut Vec<Effect>, mut perform: impl FnMut(Effect)) -> Option<usize> {
    let (mut has_found, mut stored) = (false, 0);
    let mut unflushed: Option<Arc<dyn Completer>> = None;
    let count = effects.len();
    for (number, effect) in (1..).zip(effects.drain(..)) {
        if number == 1 || number == count {
            shared.leases.is_delivering.store(number < count, Ordering::Relaxed);
        }
        let Effect::Complete { completer, token, result } = effect else {
            flush(unflushed.take());
            perform(effect);
            continue;
        };
        if let Ok(reply) = &result {
            has_found |= matches!(reply.outcome, Outcome::Found { .. });
            stored += usize::from(matches!(reply.outcome, Outcome::Stored { .. }));
        }
        if unflushed.as_ref().is_some_and(|last| !Arc::ptr_eq(last, &completer)) {
            flush(unflushed.take());
        }
        complete(&*completer, token, result);
        unflushed = Some(completer);
    }
    flush(unflushed);
    (has_found || stored > 0).then_some(stored)
}

/// Delivers a result. A completer is application code. If it panics, the other operations still complete.
fn complete(completer: &dyn Completer, token: u64, result: Result<Reply, Error>) {
    let result = if completer.is_session() { result } else { for_application(result) };
    if catch_unwind(AssertUnwindSafe(|| completer.complete(token, result))).is_err() {
        tracing::error!(token, "a completer panicked");
    }
}

/// Called after consecutive results for one completer.
fn flush(completer: Option<Arc<dyn Completer>>) {
    let Some(completer) = completer else { return };
    if catch_unwind(AssertUnwindSafe(|| completer.flush())).is_err() {
        tracing::error!("a completer panicked");
    }
}
