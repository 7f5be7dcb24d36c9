//! Adaptive busy polling for an I/O thread, which lowers the latency of a caller that makes one call after another.
//! Such a caller's next operation arrives within microseconds of the previous reply, which is less than it takes either
//! thread to sleep and wake up. So the I/O thread spins between operations, and while it awaits a single reply.
//!
//! It spins only if that has paid off recently, judging by the measured delays of operations and replies. With an idle
//! client, or one whose calls are far apart, it does not spin at all.

use std::{
    cell::Cell,
    rc::Rc,
    sync::LazyLock,
    thread,
    time::{Duration, Instant},
};

use tokio::task::{spawn_local, yield_now};

use super::Driver;

/// The maximum time that the thread spins on its queue: several times the cost of two sleeps and wakeups, and more than
/// an interpreter needs between two calls.
const LINGER_MAX: Duration = Duration::from_micros(50);

/// How long the thread polls its sockets for a reply before it sleeps: a few times the latency of a nearby node.
const WATCH_MAX: Duration = Duration::from_micros(150);

/// Maximum number of operations in flight for socket polling. With more, replies arrive in batches, and one wakeup
/// serves many.
const WATCHED_MAX: usize = 16;

/// Maximum number of writes that the thread waits to collect into one batch. With more, it is better for a node to
/// flush one batch while the next is in transit.
const GATHERED_MAX: usize = 128;

/// The cap on a measured pause, so that the moving average recovers within a few operations.
const PAUSE_MAX: Duration = Duration::from_micros(400);

/// Weight of a new measurement in the average.
const WEIGHT: f32 = 0.25;

/// Whether polling can help. With a single CPU, the caller can't run while the thread polls.
pub(super) static PAYS: LazyLock<bool> =
    LazyLock::new(|| thread::available_parallelism().is_ok_and(|count| count.get() > 1));

/// Recent timings of the callers of one thread.
pub(super) struct BusyPoll {
    /// When the last operation completed, if none has arrived since.
    idle_since: Cell<Option<Instant>>,
    /// The average idle time before the next operation arrives.
    pause_micros: Cell<f32>,
    /// When the current burst of operations began; `None` while idle.
    busy_since: Cell<Option<Instant>>,
    /// The average time until all operations of a burst have completed.
    answer_micros: Cell<f32>,
    /// Whether the sockets are being polled.
    watching: Cell<bool>,
    /// The completion time and count of the last writes, if no operation has arrived since.
    ended: Cell<Option<(Instant, usize)>>,
}

impl Default for BusyPoll {
    fn default() -> Self {
        let long = PAUSE_MAX.as_micros() as f32;
        Self {
            idle_since: Cell::new(None),
            pause_micros: Cell::new(long),
            busy_since: Cell::new(None),
            answer_micros: Cell::new(long),
            watching: Cell::new(false),
            ended: Cell::new(None),
        }
    }
}

impl BusyPoll {
    /// Records that operations have arrived.
    pub(super) fn note_arrival(&self, now: Instant) {
        if let Some(since) = self.idle_since.take() {
            fold(&self.pause_micros, now.saturating_duration_since(since));
            self.busy_since.set(Some(now));
        }
    }

    /// Records that `count` writes have completed together.
    pub(super) fn note_ended(&self, count: usize) {
        self.ended.set((count > 1).then(|| (Instant::now(), count.min(GATHERED_MAX))));
    }

    /// Records that all operations have completed.
    fn note_idle(&self, now: Instant) {
        self.idle_since.set(Some(now));
        if let Some(since) = self.busy_since.take() {
            fold(&self.answer_micros, now.saturating_duration_since(since));
        }
    }

    /// Whether to poll the sockets, which pays off if both the replies and the next operations arrive quickly.
    fn watching_pays(&self) -> bool {
        let most = WATCH_MAX.as_micros() as f32;
        *PAYS && self.answer_micros.get() < most && self.pause_micros.get() < most
    }

    fn pays(&self) -> bool {
        *PAYS && self.pause_micros.get() < LINGER_MAX.as_micros() as f32
    }
}

fn fold(average_micros: &Cell<f32>, measured: Duration) {
    let measured = measured.min(PAUSE_MAX).as_secs_f32() * 1e6;
    let before = average_micros.get();
    average_micros.set(before + (measured - before) * WEIGHT);
}

impl Driver {
    /// Writes that completed together are usually followed by as many new ones, in quick succession. After the first
    /// arrives, this waits briefly for the others, so that they share a call and a flush.
    pub(super) fn gather(&self) {
        if !self.shared.queues[self.thread].looks_empty() {
            self.await_submissions();
        }
    }

    /// Waits briefly for as many operations as there were writes that have just completed together, while more keep
    /// arriving.
    pub(super) fn await_submissions(&self) {
        let queue = &self.shared.queues[self.thread];
        let Some((ended_at, count)) = self.busy_poll.ended.take() else { return };
        let (mut arrived, mut now) = (queue.submissions(), Instant::now());
        let mut until = now + 2 * LINGER_MAX;
        queue.stay_awake();
        while arrived < count && now < until.min(ended_at + PAUSE_MAX) {
            thread::yield_now();
            now = Instant::now();
            if std::mem::replace(&mut arrived, queue.submissions()) < arrived {
                until = now + 2 * LINGER_MAX;
            }
        }
        // The next pass drains whatever has arrived.
        queue.may_sleep();
    }

    /// While operations are in flight, keeps the thread awake briefly so that it polls its sockets.
    pub(super) fn poll_sockets(self: &Rc<Self>) {
        if !self.busy_poll.watching_pays()
            || self.shared.admitted() > WATCHED_MAX
            || self.busy_poll.watching.replace(true)
        {
            return;
        }
        let driver = Rc::clone(self);
        spawn_local(async move {
            let began = Instant::now();
            while !driver.shared.queues[driver.thread].is_held()
                && !driver.engine().is_idle()
                && driver.shared.admitted() <= WATCHED_MAX
                && began.elapsed() < WATCH_MAX
            {
                // The node may run on this machine and be scheduled on this CPU.
                thread::yield_now();
                yield_now().await;
            }
            driver.busy_poll.watching.set(false);
        });
    }

    /// While no operation is in flight, polls the queue briefly if another is likely to arrive.
    pub(super) fn poll_queue(self: &Rc<Self>) {
        let now = Instant::now();
        self.busy_poll.note_idle(now);
        if !self.busy_poll.pays() {
            return;
        }
        let queue = &self.shared.queues[self.thread];
        queue.stay_awake();
        while queue.looks_empty() && !queue.is_held() && now.elapsed() < LINGER_MAX {
            // The caller may be scheduled on this CPU.
            thread::yield_now();
        }
        if !queue.looks_empty() {
            self.pass();
        }
        if !queue.may_sleep() {
            self.waker.borrow().wake_by_ref();
        }
    }
}
