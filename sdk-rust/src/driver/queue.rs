//! The submission queue of an I/O thread. Submitting takes its lock briefly, and wakes the thread unless a wakeup is
//! already pending. A thread that does its own I/O under a [lease](super::lease) defers its submissions instead, which
//! causes no wakeup. Nor does a [quiet](crate::Get::quiet) read, whose caller wakes the thread once for many.

use std::{
    cell::Cell,
    mem,
    rc::Rc,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use dynamo::ident::StoreKey;
use futures_util::task::AtomicWaker;

use super::Driver;
use crate::submission::Submission;

static THREADS: AtomicU64 = AtomicU64::new(1);

thread_local! {
    static THREAD: Cell<u64> = Cell::new(THREADS.fetch_add(1, Ordering::Relaxed));
}

/// Identifies the current thread; 0 for an I/O thread, which never holds a lease.
pub(super) fn this_thread() -> u64 {
    THREAD.get()
}

pub(super) fn mark_io_thread() {
    THREAD.set(0);
}

/// An occasional task for an I/O thread, such as a scan, a status request or collecting statistics.
pub(crate) type Job = Box<dyn FnOnce(Rc<Driver>) + Send>;

#[derive(Default)]
pub(crate) struct Queue {
    contents: Mutex<Contents>,
    /// Whether the thread was woken and has not checked the queue yet.
    woken: AtomicBool,
    /// Whether something was added since the thread emptied the queue, apart from deferred submissions.
    filled: AtomicBool,
    /// The thread that holds the lease, or 0. It is cleared only while `contents` is locked.
    holder: AtomicU64,
    waker: AtomicWaker,
}

/// The contents of a queue.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) submissions: Vec<Submission>,
    pub(crate) cancelled: Vec<u64>,
    /// Keys that a multi-step call has released, so that later calls on them may start.
    pub(crate) released: Vec<StoreKey>,
    pub(crate) jobs: Vec<Job>,
    closed: bool,
}

impl Queue {
    /// Returns false if the queue is closed, in which case the submission will never be executed.
    pub(crate) fn push(&self, submission: Submission) -> bool {
        let wakes = !submission.completer.is_quiet();
        self.add_or_defer(wakes, |contents| contents.submissions.push(submission))
    }

    pub(crate) fn release_key(&self, key: StoreKey) {
        self.add_or_defer(true, |contents| contents.released.push(key));
    }

    pub(crate) fn cancel(&self, sequence: u64) {
        self.add(true, |contents| contents.cancelled.push(sequence));
    }

    /// Returns false if the queue is closed: then nothing will run the job.
    pub(crate) fn push_job(&self, job: Job) -> bool {
        self.add(true, |contents| contents.jobs.push(job))
    }

    /// Wakes the thread without adding anything.
    pub(crate) fn wake(&self) {
        self.filled.store(true, Ordering::SeqCst);
        self.wake_if_asleep();
    }

    /// Wakes the thread, unless it has already taken everything.
    pub(crate) fn wake_if_filled(&self) {
        if !self.looks_empty() {
            self.wake_if_asleep();
        }
    }

    /// Unlike [`Queue::wake`], this does not end a lease.
    pub(super) fn wake_if_asleep(&self) {
        if !self.woken.swap(true, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// The I/O thread is about to check the queue, so anything added from now on wakes it again.
    pub(crate) fn listen(&self, waker: &std::task::Waker) {
        self.waker.register(waker);
        self.woken.store(false, Ordering::Release);
    }

    /// Suppresses wakeups while the thread polls the queue, until [`Queue::may_sleep`].
    pub(crate) fn stay_awake(&self) {
        self.woken.store(true, Ordering::Release);
    }

    /// Called when the thread stops polling. Returns false if something was added without waking it.
    pub(crate) fn may_sleep(&self) -> bool {
        // A swap, not a store: it synchronizes with a producer that found `woken` set and skipped the wakeup, so that
        // producer's item is visible below.
        self.woken.swap(false, Ordering::SeqCst);
        self.looks_empty()
    }

    /// Whether the queue appears empty, checked without the lock.
    pub(crate) fn looks_empty(&self) -> bool {
        !self.filled.load(Ordering::SeqCst)
    }

    /// Swaps the contents with `contents`, which must be empty and keeps its capacity. Returns whether there was work
    /// for the I/O thread, which ends a lease.
    pub(crate) fn take(&self, contents: &mut Contents) -> bool {
        let mut own = self.lock();
        let was_filled = self.filled.swap(false, Ordering::SeqCst);
        if was_filled {
            self.holder.store(0, Ordering::Relaxed);
        }
        mem::swap(&mut own.submissions, &mut contents.submissions);
        mem::swap(&mut own.cancelled, &mut contents.cancelled);
        mem::swap(&mut own.released, &mut contents.released);
        mem::swap(&mut own.jobs, &mut contents.jobs);
        was_filled
    }

    /// Moves the deferred submissions into the empty `deferred`. Returns false instead if there is work for the I/O
    /// thread.
    pub(super) fn take_deferred(&self, deferred: &mut Contents) -> bool {
        let mut own = self.lock();
        let is_undisturbed = self.looks_empty() && self.is_held();
        if is_undisturbed {
            mem::swap(&mut own.submissions, &mut deferred.submissions);
            mem::swap(&mut own.released, &mut deferred.released);
        }
        is_undisturbed
    }

    /// Defers the submissions of a thread. Returns false if another holds the queue.
    pub(super) fn hold(&self, thread: u64) -> bool {
        self.holder.compare_exchange(0, thread, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Stops deferring, and leaves any submissions to the I/O thread.
    pub(super) fn release(&self) {
        let own = self.lock();
        self.holder.store(0, Ordering::Relaxed);
        let has_submissions = !own.submissions.is_empty();
        drop(own);
        if has_submissions {
            self.wake();
        }
    }

    pub(super) fn is_held(&self) -> bool {
        !self.is_held_by(0)
    }

    pub(super) fn is_held_by(&self, thread: u64) -> bool {
        self.holder.load(Ordering::Relaxed) == thread
    }

    /// Closes the queue and returns what is left in it.
    pub(crate) fn close(&self) -> Contents {
        // The waker would keep the descriptors of the thread's event loop open for as long as the application keeps the
        // closed client.
        drop(self.waker.take());
        let mut own = self.lock();
        mem::replace(&mut own, Contents { closed: true, ..Contents::default() })
    }

    /// The number of queued operations.
    pub(crate) fn submissions(&self) -> usize {
        self.lock().submissions.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        let own = self.lock();
        own.submissions.is_empty() && own.jobs.is_empty()
    }

    fn add_or_defer(&self, wakes: bool, add: impl FnOnce(&mut Contents)) -> bool {
        if self.is_held() {
            let mut own = self.lock();
            if !own.closed && self.is_held() && self.is_held_by(this_thread()) {
                add(&mut own);
                return true;
            }
        }
        self.add(wakes, add)
    }

    fn add(&self, wakes: bool, add: impl FnOnce(&mut Contents)) -> bool {
        let mut own = self.lock();
        if own.closed {
            return false;
        }
        add(&mut own);
        self.filled.store(true, Ordering::SeqCst);
        drop(own);
        if wakes {
            self.wake_if_asleep();
        }
        true
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        // No code that holds the lock can panic halfway through a change.
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
