//! A latency optimization for asyncio: polls for the result of a single call in each iteration of the event loop,
//! instead of sleeping until an I/O thread wakes the loop.
//!
//! The wakeup costs more than a whole call that is answered immediately, and the loop does all its other work between
//! polls. If the poller holds a `Lease` (the temporary right to use the client's connections), it polls the socket
//! directly.

use std::{
    sync::{Arc, LazyLock, Mutex, MutexGuard},
    thread,
    time::{Duration, Instant},
};

use pyo3::{Bound, PyAny, PyResult, intern, pyclass, pymethods, types::PyAnyMethods};
use quorate::bridge::Lease;

use super::{Mailbox, running};
use crate::{error, fork::ProcessBound, log};

/// How long a loop polls: a few times the latency of a nearby node.
const POLL_DURATION: Duration = Duration::from_micros(200);

/// Maximum number of pending calls for polling. With more, answers arrive in batches, and one wakeup serves many.
const CALLS_MAX: usize = 4;

/// The cap on a latency sample, so that the moving average recovers within a few calls.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The latest sample has a weight of `1 / PART` in the moving average.
const PART: u32 = 4;

/// Whether polling can help. With a single CPU, the I/O thread can't run while the loop polls.
static PAYS: LazyLock<bool> = LazyLock::new(|| thread::available_parallelism().is_ok_and(|count| count.get() > 1));

/// The average duration of recent single calls.
pub(super) struct CallLatency {
    asked: Option<Instant>,
    usual: Duration,
    pub(super) looking: bool,
}

impl Default for CallLatency {
    fn default() -> Self {
        Self { asked: None, usual: WAIT_MAX, looking: false }
    }
}

impl CallLatency {
    /// Records that a call was made while no other was pending.
    pub(super) fn asked(&mut self) {
        self.asked = Some(Instant::now());
    }

    /// Records that answers have arrived.
    pub(super) fn answered(&mut self) {
        if let Some(asked) = self.asked.take() {
            self.usual = (self.usual * (PART - 1) + asked.elapsed().min(WAIT_MAX)) / PART;
        }
    }

    pub(super) fn looking_pays(&self) -> bool {
        *PAYS && !self.looking && self.usual < POLL_DURATION
    }
}

/// The callback that the loop runs in each iteration while it polls.
#[pyclass(frozen, module = "quorate._native")]
pub(super) struct Poller {
    mailbox: Arc<Mailbox>,
    began: Instant,
    lease: ProcessBound<Mutex<Option<Lease>>>,
}

impl Poller {
    /// Starts polling with the loop's next iteration.
    pub(super) fn begin(event_loop: &Bound<'_, PyAny>, mailbox: Arc<Mailbox>, lease: Option<Lease>) -> PyResult<()> {
        let Some(outbox) = mailbox.outbox.get().cloned() else { return Ok(()) };
        mailbox.calls().habit.looking = true;
        outbox.attend();
        let lease = ProcessBound::new(Mutex::new(lease));
        let poller = Bound::new(event_loop.py(), Self { mailbox, began: Instant::now(), lease })?;
        schedule_poll(event_loop, &poller)
    }

    fn lease(&self) -> Option<MutexGuard<'_, Option<Lease>>> {
        self.lease.get()?.try_lock().ok()
    }

    /// Returns whether the loop still has a lease.
    fn poll(&self) -> bool {
        self.lease().is_some_and(|mut lease| lease.as_mut().is_some_and(Lease::poll))
    }

    fn rest(&self) {
        drop(self.lease().and_then(|mut lease| lease.take()));
        self.mailbox.calls().habit.looking = false;
        if let Some(outbox) = self.mailbox.outbox.get() {
            outbox.rest();
        }
    }
}

#[pymethods]
impl Poller {
    fn __call__(this: &Bound<'_, Self>) -> PyResult<()> {
        let (py, poller) = (this.py(), this.get());
        let (has_lease, seen) = error::guarded(py, || Ok((poller.poll(), poller.mailbox.drain(py))))?;
        let calls = poller.mailbox.calls().count();
        if seen || calls == 0 || calls > CALLS_MAX || poller.began.elapsed() > POLL_DURATION {
            poller.rest();
            log::pass_on(py);
            return Ok(());
        }
        if !has_lease {
            // The I/O thread may be scheduled on this CPU.
            thread::yield_now();
        }
        schedule_poll(&running(py)?.0, this)
    }
}

fn schedule_poll(event_loop: &Bound<'_, PyAny>, poller: &Bound<'_, Poller>) -> PyResult<()> {
    event_loop.call_method1(intern!(event_loop.py(), "call_soon"), (poller,)).map(drop)
}

impl Drop for Poller {
    fn drop(&mut self) {
        // The loop may be closed before it polls again.
        self.rest();
    }
}
