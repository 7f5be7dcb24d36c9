//! A latency optimization that lends the client's connections to an application thread. While it holds this *lease*,
//! the thread sends its operations and reads the replies itself, instead of handing both to the I/O thread.
//!
//! The I/O thread keeps all timers, and takes the sockets back as soon as it has other work or the caller stops
//! polling. So a lease changes only which thread does the work. It is granted only while polling pays off: replies are
//! fast and closely spaced, and no other thread uses the client (`docs/design/clients.md`).

use std::{
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
    thread,
    time::{Duration, Instant},
};

use super::{Shared, busy_poll::PAYS, deliver, dispatcher::Dispatcher, queue::this_thread};
use crate::engine::Effect;

/// How long after the lease holder's last poll the I/O thread takes the sockets back. The I/O thread also wakes at this
/// interval during a lease.
const TERM: Duration = Duration::from_millis(2);

/// How long a caller polls without a reply: a few times the latency of a nearby node.
const WAIT_MAX: Duration = Duration::from_micros(250);

/// How much longer it polls for each read in flight, unless writes are too. Larger batches take longer.
const WAIT_PER_READ: Duration = Duration::from_micros(20);

/// A lease is granted only this soon after a reply, so that a client with occasional calls never polls.
const PAUSE_MAX: Duration = Duration::from_micros(400);

/// Maximum number of operations under a lease. With more, one handoff serves many, and the I/O thread should work in
/// parallel.
const OPERATIONS_MAX: usize = 128;

/// The base delay before another lease is granted after one has failed. It doubles with each penalty point.
const BACKOFF: Duration = Duration::from_micros(25);

/// The penalty points for a failed lease. Each reply removes one point, so leases stop unless most of them succeed.
const PENALTY: u32 = 3;

/// The maximum penalty, which caps the backoff at 100 ms. Wasted polling then takes 0.25% of the time.
const PENALTY_MAX: u32 = 12;

/// The right to drive a client's connections from the current thread.
///
/// While it lasts, operations that this thread submits wait for [`Lease::poll`] or [`Lease::send`], which also run the
/// completion callbacks. If the holder stops calling these methods, the I/O thread takes over within a few
/// milliseconds.
pub struct Lease {
    shared: Arc<Shared>,
    thread: u64,
    /// When something was last sent or received; `None` once the lease has ended.
    active_at: Option<Instant>,
    /// How long it polls without a reply.
    patience: Duration,
}

/// Decides whether a client grants a lease. Races between threads only make that decision less exact.
pub(super) struct Leases {
    /// The I/O thread's dispatcher, which a lease borrows. It is set only if the client has a single I/O thread.
    pub(super) dispatcher: OnceLock<Weak<Mutex<Dispatcher>>>,
    origin: Instant,
    /// Leases are granted between these times, in microseconds since `origin`.
    from_micros: AtomicU64,
    until_micros: AtomicU64,
    penalty: AtomicU32,
    /// True while more results are queued behind the one being delivered. The caller that is woken may preempt the I/O
    /// thread, and with a lease it would keep the CPU for a whole time slice.
    pub(super) is_delivering: AtomicBool,
    /// True if the last lease holder left operations in flight, and has woken one of their futures to take over.
    is_offered: AtomicBool,
}

impl Lease {
    /// Sends the submitted operations and reads the replies that have arrived, without blocking. Returns whether to poll
    /// again. If not, drop the lease; any remaining results come from the I/O thread.
    pub fn poll(&mut self) -> bool {
        self.step(true)
    }

    /// Like [`Lease::poll`], but only sends.
    pub fn send(&mut self) -> bool {
        self.step(false)
    }

    /// Polls `result` for a future that may hold a lease, and keeps its task awake while it does.
    pub(crate) fn drive<T>(
        lease: &mut Option<Self>,
        acquire: impl FnOnce() -> Option<Self>,
        context: &mut Context<'_>,
        mut result: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        lease.take_if(|lease| !lease.poll());
        let polled = result(context);
        *lease = if polled.is_ready() { None } else { lease.take().or_else(acquire) };
        if lease.is_some() {
            context.waker().wake_by_ref();
        }
        polled
    }

    fn step(&mut self, reads: bool) -> bool {
        let Some(active_at) = self.active_at.take() else { return false };
        let (shared, now) = (&*self.shared, Instant::now());
        let queue = &shared.queues[0];
        if !queue.is_held_by(self.thread) {
            shared.leases.penalize(now);
            return false;
        }
        let stepped = shared.with_dispatcher(|dispatcher| {
            dispatcher.leased_until = dispatcher.leased_until.and(Some(now + TERM));
            dispatcher.leased_until?;
            let has_sent = shared.send_deferred(dispatcher, now)?;
            // The reply to a call that was just sent can't have arrived yet.
            let has_received = reads && !has_sent && shared.receive(dispatcher, now)?;
            shared.complete(dispatcher)?;
            self.patience = WAIT_MAX + WAIT_PER_READ * dispatcher.only_reads_in_flight().unwrap_or(0) as u32;
            Some((has_sent || has_received, dispatcher.is_idle()))
        });
        // While the I/O thread has the lock, there is nothing to do but try again.
        match stepped.unwrap_or(Some((false, false))) {
            Some((_, true)) => queue.release(),
            Some((true, _)) if self.thread == this_thread() && shared.admitted() <= OPERATIONS_MAX => {
                self.active_at = Some(Instant::now());
            }
            Some((false, _)) if now < active_at + self.patience => {
                self.active_at = Some(active_at);
                // The node may run on this machine and be scheduled on this CPU.
                thread::yield_now();
            }
            Some(_) | None => shared.revoke_lease(now),
        }
        self.active_at.is_some()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let shared = &self.shared;
        if self.active_at.is_none() || !shared.queues[0].is_held_by(self.thread) {
            return;
        }
        shared.queues[0].release();
        shared.leases.is_offered.store(true, Relaxed);
        let successor = shared.with_dispatcher(|dispatcher| dispatcher.latest_sent()).flatten();
        if !successor.is_some_and(|(completer, token)| completer.wake(token)) {
            shared.revoke_lease(Instant::now());
        }
    }
}

impl Shared {
    /// Grants a lease if that is likely to pay off.
    pub(crate) fn lease(self: &Arc<Self>) -> Option<Lease> {
        let (queue, leases) = (&self.queues[0], &self.leases);
        if queue.is_held() {
            return None;
        }
        let was_offered = leases.is_offered.load(Relaxed) && leases.is_offered.swap(false, Relaxed);
        let lease = self.grant_lease();
        if was_offered && lease.is_none() {
            queue.wake();
        }
        lease
    }

    /// Takes over the lease that its last holder offered to another future.
    pub(crate) fn offered_lease(self: &Arc<Self>) -> Option<Lease> {
        self.leases.is_offered.load(Relaxed).then(|| self.lease())?
    }

    fn grant_lease(self: &Arc<Self>) -> Option<Lease> {
        let (queue, leases, thread) = (&self.queues[0], &self.leases, this_thread());
        if thread == 0 || self.admitted() >= OPERATIONS_MAX || !queue.looks_empty() || self.is_closed() {
            return None;
        }
        let now = Instant::now();
        if leases.is_delivering.load(Relaxed)
            || !(leases.from_micros.load(Relaxed)..leases.until_micros.load(Relaxed)).contains(&leases.micros(now))
        {
            return None;
        }
        let is_first = self.with_dispatcher(|dispatcher| {
            queue.hold(thread).then(|| dispatcher.leased_until.replace(now + TERM).is_none())
        })??;
        if is_first {
            // The I/O thread must set its timer.
            queue.wake_if_asleep();
        }
        Some(Lease { shared: Arc::clone(self), thread, active_at: Some(now), patience: WAIT_MAX })
    }

    fn revoke_lease(&self, now: Instant) {
        self.leases.penalize(now);
        self.queues[0].wake();
    }

    /// Never waits for the lock: the caller may hold one that a completer needs, or be a completer itself.
    fn with_dispatcher<T>(&self, work: impl FnOnce(&mut Dispatcher) -> T) -> Option<T> {
        let dispatcher = self.leases.dispatcher.get()?.upgrade()?;
        let mut dispatcher = dispatcher.try_lock().ok()?;
        Some(work(&mut dispatcher))
    }

    /// Returns whether a call was sent. Here and below, `None` means that the I/O thread has to take over.
    fn send_deferred(&self, dispatcher: &mut Dispatcher, now: Instant) -> Option<bool> {
        let mut deferred = std::mem::take(&mut dispatcher.deferred);
        self.queues[0].take_deferred(&mut deferred).then_some(())?;
        dispatcher.follow_layouts(self, now);
        dispatcher.release_keys(now, &mut deferred.released);
        deferred.submissions.drain(..).for_each(|submission| dispatcher.submit(now, submission));
        dispatcher.deferred = deferred;
        Some(dispatcher.dispatch(now))
    }

    /// Returns whether a reply has arrived.
    fn receive(&self, dispatcher: &mut Dispatcher, now: Instant) -> Option<bool> {
        let mut answers = Vec::new();
        let mut awaited = dispatcher.channels.iter().filter(|(_, channel)| !channel.calls.is_idle());
        let found = awaited.find(|(_, channel)| !channel.calls.poll(&mut answers) || !answers.is_empty());
        let Some((&link, _)) = found else { return Some(false) };
        answers.first()?;
        answers.iter().for_each(|answer| dispatcher.receive(self, now, link, answer));
        dispatcher.dispatch(now);
        let leases = &self.leases;
        leases.note_reply(now, true);
        leases.penalty.store(leases.penalty.load(Relaxed).saturating_sub(1), Relaxed);
        Some(true)
    }

    /// Delivers results under the lock, so that the client can't report that it has closed before they are delivered.
    fn complete(&self, dispatcher: &mut Dispatcher) -> Option<()> {
        dispatcher.effects.iter().all(|effect| matches!(effect, Effect::Complete { .. })).then_some(())?;
        self.release(dispatcher.take_released());
        deliver(self, &mut dispatcher.effects, drop);
        Some(())
    }
}

impl Leases {
    pub(super) fn new() -> Self {
        Self {
            dispatcher: OnceLock::new(),
            origin: Instant::now(),
            from_micros: AtomicU64::new(0),
            until_micros: AtomicU64::new(0),
            penalty: AtomicU32::new(0),
            is_delivering: AtomicBool::new(false),
            is_offered: AtomicBool::new(false),
        }
    }

    /// Allows leases briefly, unless the I/O thread has more replies to handle.
    pub(super) fn note_reply(&self, now: Instant, is_last: bool) {
        self.until_micros.store(if *PAYS && is_last { self.micros(now + PAUSE_MAX) } else { 0 }, Relaxed);
    }

    fn penalize(&self, now: Instant) {
        let penalty = (self.penalty.load(Relaxed) + PENALTY).min(PENALTY_MAX);
        self.penalty.store(penalty, Relaxed);
        self.from_micros.store(self.micros(now + BACKOFF * (1 << penalty)), Relaxed);
    }

    fn micros(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.origin).as_micros() as u64
    }
}
