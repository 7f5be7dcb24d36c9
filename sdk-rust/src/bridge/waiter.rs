//! Blocks a language binding's thread until the result of its call arrives. The thread spins briefly before it sleeps,
//! because waking a sleeping thread costs more than a whole call that is answered immediately.

use std::{
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, Thread},
    time::{Duration, Instant},
};

use dynamo::operation::Reply;

use super::{Answer, Lease, Parts, Sink};
use crate::{Completer, Error};

/// How long a thread spins for its answer before it sleeps: about the cost of a wakeup, or of a call to a nearby node.
const SPIN: Duration = Duration::from_micros(150);

/// The grace period after a call's deadline in which its answer may still arrive. The I/O thread's timers are accurate
/// to a millisecond; the rest is a margin for a busy machine.
const GRACE: Duration = Duration::from_millis(250);

/// The number of waiting threads. A thread spins only if it is alone, because several would take CPU time from each
/// other and from the I/O thread.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// The average wait of recent calls, in nanoseconds. Spinning pays off while it is below [`SPIN`].
static USUAL_NANOS: AtomicU64 = AtomicU64::new(0);

/// The cap on a measured wait, so that the average recovers within a few calls.
const NANOS_MAX: u64 = 1_000_000;

/// Whether spinning can help. With a single CPU, the I/O thread can't run while the caller spins.
static SPINNING_PAYS: LazyLock<bool> =
    LazyLock::new(|| thread::available_parallelism().is_ok_and(|count| count.get() > 1));

/// Blocks one thread until one answer arrives.
///
/// A waiter can be reused for consecutive calls, preferably with a new token for each. Once a call has been abandoned
/// or has timed out in the waiter, its answer may still arrive, so the next call needs a new waiter.
pub struct Waiter {
    state: Mutex<State>,
    /// Whether the answer has arrived.
    full: AtomicBool,
}

#[derive(Default)]
struct State {
    answer: Option<Result<Answer, Error>>,
    /// The thread that is parked on this waiter, if any.
    asleep: Option<Thread>,
    /// The token of the expected answer.
    token: Option<u64>,
    deadline: Option<Instant>,
    writes: bool,
    /// The pending call, if it is a batch with a separate result for each entry.
    parts: Option<Weak<dyn Parts>>,
    left: bool,
}

impl Waiter {
    /// Creates an idle waiter.
    pub fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), full: AtomicBool::new(false) })
    }

    /// Waits for the answer, at most until `until`.
    ///
    /// Returns `None` if there is no answer yet; you can then check for signals, for example, and call `wait` again. If
    /// no answer arrives, it returns an error shortly after the call's own deadline.
    pub fn wait(&self, until: Instant) -> Option<Result<Answer, Error>> {
        let began = Instant::now();
        WAITING.fetch_add(1, Ordering::Relaxed);
        if *SPINNING_PAYS && USUAL_NANOS.load(Ordering::Relaxed) < SPIN.as_nanos() as u64 {
            self.spin(began);
        }
        let answer = self.sleep(until);
        WAITING.fetch_sub(1, Ordering::Relaxed);
        note_wait(began.elapsed());
        answer
    }

    /// Polls until the answer has arrived or the lease has ended. Call [`Waiter::wait`] afterward.
    pub fn drive(&self, mut lease: Lease) {
        while lease.poll() && !self.full.load(Ordering::Acquire) {}
    }

    /// Stops waiting. The answer will be dropped, and the operation is not sent if it has not been sent yet.
    pub fn leave(&self) {
        let mut state = self.lock();
        state.left = true;
        let dropped = state.answer.take();
        drop(state);
        drop(dropped);
    }

    /// Returns whether the waiter was abandoned or timed out, in which case the next call needs a new one.
    pub fn is_left(&self) -> bool {
        self.lock().left
    }

    fn spin(&self, began: Instant) {
        while !self.full.load(Ordering::Acquire) && WAITING.load(Ordering::Relaxed) == 1 && began.elapsed() < SPIN {
            // The I/O thread may be scheduled on this CPU.
            thread::yield_now();
        }
    }

    fn sleep(&self, until: Instant) -> Option<Result<Answer, Error>> {
        loop {
            let mut state = self.lock();
            state.asleep = None;
            if let Some(answer) = state.answer.take() {
                self.full.store(false, Ordering::Relaxed);
                return Some(answer);
            }
            let now = Instant::now();
            let given_up = state.deadline.map(|deadline| deadline + GRACE);
            if given_up.is_some_and(|at| now >= at) {
                let parts = state.parts.take();
                drop(state);
                // One part that timed out must not hide the results of the others.
                let parts = parts.and_then(|parts| parts.upgrade()?.give_up());
                let mut state = self.lock();
                state.left = true;
                if let Some(answer) = state.answer.take().or(parts.map(Ok)) {
                    return Some(answer);
                }
                return Some(Err(
                    Error::timeout("the client's I/O thread did not respond in time").with_doubt(state.writes)
                ));
            }
            if now >= until {
                return None;
            }
            state.asleep = Some(thread::current());
            drop(state);
            let wake_at = given_up.map_or(until, |at| at.min(until));
            thread::park_timeout(wake_at.saturating_duration_since(now));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Resets the count in a forked child, where the parent's waiting threads do not exist.
pub(super) fn forked_child() {
    WAITING.store(0, Ordering::Relaxed);
}

/// Adds a sample to [`USUAL_NANOS`] with a weight of 1/8. If two threads race, one sample is lost.
fn note_wait(took: Duration) {
    let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX).min(NANOS_MAX);
    let usual = USUAL_NANOS.load(Ordering::Relaxed);
    USUAL_NANOS.store(usual - usual / 8 + nanos / 8, Ordering::Relaxed);
}

impl Completer for Waiter {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        self.deliver(token, result.and_then(Answer::from_reply));
    }

    fn flush(&self) {
        let asleep = self.lock().asleep.take();
        asleep.iter().for_each(Thread::unpark);
    }

    fn is_wanted(&self, _token: u64) -> bool {
        !self.lock().left
    }
}

impl Sink for Waiter {
    fn deliver(&self, token: u64, result: Result<Answer, Error>) {
        let mut state = self.lock();
        // The answer to an earlier call that was canceled during delivery must not be mistaken for this call's.
        if !state.left && state.token.is_none_or(|expected| expected == token) {
            state.answer = Some(result);
            self.full.store(true, Ordering::Release);
        }
    }

    fn expect(&self, token: u64, deadline: Instant, writes: bool) {
        let mut state = self.lock();
        let dropped = state.answer.take();
        self.full.store(false, Ordering::Relaxed);
        (state.token, state.deadline, state.writes) = (Some(token), Some(deadline), writes);
        state.parts = None;
        drop(state);
        drop(dropped);
    }

    fn expect_parts(&self, parts: Weak<dyn Parts>) {
        self.lock().parts = Some(parts);
    }
}

#[cfg(test)]
mod tests {
    use super::{Ordering, WAITING, forked_child};

    #[test]
    fn threads_that_waited_in_the_parent_do_not_count_in_the_child() {
        WAITING.fetch_add(3, Ordering::Relaxed);
        forked_child();
        assert_eq!(WAITING.load(Ordering::Relaxed), 0);
    }
}
