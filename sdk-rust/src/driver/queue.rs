//! The queue of an I/O thread. A submission takes its lock for a moment, and wakes the thread only if it was not woken
//! yet.

use std::{
    mem,
    rc::Rc,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::task::AtomicWaker;

use super::Driver;
use crate::submission::Submission;

/// Rare work on an I/O thread: scans, status, statistics.
pub(crate) type Job = Box<dyn FnOnce(Rc<Driver>) + Send>;

#[derive(Default)]
pub(crate) struct Queue {
    contents: Mutex<Contents>,
    /// Whether the thread was woken and has not looked at the queue yet.
    woken: AtomicBool,
    /// Whether something was added since the thread emptied the queue.
    filled: AtomicBool,
    waker: AtomicWaker,
}

/// The contents of a queue.
#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) submissions: Vec<Submission>,
    pub(crate) cancelled: Vec<u64>,
    pub(crate) jobs: Vec<Job>,
    closed: bool,
}

impl Queue {
    /// Returns false if the queue is closed: then nothing will carry out the submission.
    pub(crate) fn push(&self, submission: Submission) -> bool {
        self.add(|contents| contents.submissions.push(submission))
    }

    pub(crate) fn cancel(&self, sequence: u64) {
        self.add(|contents| contents.cancelled.push(sequence));
    }

    /// Returns false if the queue is closed: then nothing will run the job.
    pub(crate) fn push_job(&self, job: Job) -> bool {
        self.add(|contents| contents.jobs.push(job))
    }

    /// Wakes the thread although nothing was added.
    pub(crate) fn wake(&self) {
        self.filled.store(true, Ordering::SeqCst);
        self.wake_if_asleep();
    }

    fn wake_if_asleep(&self) {
        if !self.woken.swap(true, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// The I/O thread is about to look at the queue: whatever is added from here on wakes it again.
    pub(crate) fn listen(&self, waker: &std::task::Waker) {
        self.waker.register(waker);
        self.woken.store(false, Ordering::Release);
    }

    /// The thread polls the queue and needs no wake until [`Queue::may_sleep`].
    pub(crate) fn stay_awake(&self) {
        self.woken.store(true, Ordering::Release);
    }

    /// The thread stops polling. Returns false if something was added without waking it.
    pub(crate) fn may_sleep(&self) -> bool {
        // A swap, not a store: it synchronises with a producer that found `woken` set and left out the wake, so its
        // addition is seen below.
        self.woken.swap(false, Ordering::SeqCst);
        self.looks_empty()
    }

    /// Whether nothing was added, as far as can be seen without the lock.
    pub(crate) fn looks_empty(&self) -> bool {
        !self.filled.load(Ordering::SeqCst)
    }

    /// Swaps the contents with `contents`, which must be empty and keeps its capacity.
    pub(crate) fn take(&self, contents: &mut Contents) {
        let mut own = self.lock();
        self.filled.store(false, Ordering::SeqCst);
        mem::swap(&mut own.submissions, &mut contents.submissions);
        mem::swap(&mut own.cancelled, &mut contents.cancelled);
        mem::swap(&mut own.jobs, &mut contents.jobs);
    }

    /// Closes the queue and returns what is left in it.
    pub(crate) fn close(&self) -> Contents {
        // The waker would keep the descriptors of the thread's event loop open for as long as the application keeps the
        // closed client.
        drop(self.waker.take());
        let mut own = self.lock();
        mem::replace(&mut own, Contents { closed: true, ..Contents::default() })
    }

    /// How many operations wait.
    pub(crate) fn submissions(&self) -> usize {
        self.lock().submissions.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        let own = self.lock();
        own.submissions.is_empty() && own.jobs.is_empty()
    }

    fn add(&self, add: impl FnOnce(&mut Contents)) -> bool {
        let mut own = self.lock();
        if own.closed {
            return false;
        }
        add(&mut own);
        self.filled.store(true, Ordering::SeqCst);
        drop(own);
        self.wake_if_asleep();
        true
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        // No code that holds the lock can panic halfway through a change.
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
