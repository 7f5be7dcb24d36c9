//! A queue of call results for a language binding's event loop. It wakes the loop once for all results that accumulate
//! until the next drain.

use std::{
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use dynamo::operation::Reply;

use super::{Answer, Ended, Sink};
use crate::{Completer, Error};

/// Collects the answers to any number of calls for an event loop.
///
/// `wake` is called for the first answer after each [`Outbox::drain`]. It runs on an I/O thread with no lock held, and
/// should only write to a file descriptor or set a flag. The owner then calls [`Outbox::drain`].
pub struct Outbox {
    contents: Mutex<Contents>,
    /// Whether `wake` was called since the last drain.
    woken: AtomicBool,
    /// Whether the event loop is polling, and so needs no wakeup.
    attended: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct Contents {
    ended: Vec<Ended>,
    abandoned: bool,
}

impl Outbox {
    /// Creates an empty outbox.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            contents: Mutex::default(),
            woken: AtomicBool::new(false),
            attended: AtomicBool::new(false),
            wake: Box::new(wake),
        })
    }

    /// Appends all answers to `into`, in completion order. For best performance, reuse the same vector and empty it
    /// between calls.
    pub fn drain(&self, into: &mut Vec<Ended>) {
        // Clear the flag first, so that answers that arrive from here on wake the event loop again.
        self.woken.store(false, Ordering::SeqCst);
        let ended = &mut self.lock().ended;
        if into.is_empty() {
            mem::swap(ended, into);
        } else {
            into.append(ended);
        }
    }

    /// Signals that the owner is polling. `wake` is not called until [`Outbox::rest`].
    pub fn attend(&self) {
        self.attended.store(true, Ordering::SeqCst);
    }

    /// Signals that the owner has stopped polling. `wake` is called immediately if any answers have not been signaled
    /// yet.
    pub fn rest(&self) {
        self.attended.store(false, Ordering::SeqCst);
        self.flush();
    }

    /// Signals that the owner will never drain again. Current and future answers are dropped, and unsent operations are
    /// not sent. After this returns, no new call to `wake` starts.
    pub fn abandon(&self) {
        let mut contents = self.lock();
        contents.abandoned = true;
        let dropped = mem::take(&mut contents.ended);
        drop(contents);
        drop(dropped);
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Completer for Outbox {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        self.deliver(token, result.and_then(Answer::from_reply));
    }

    fn flush(&self) {
        let contents = self.lock();
        let has_answers = !contents.abandoned && !contents.ended.is_empty();
        drop(contents);
        if has_answers && !self.attended.load(Ordering::SeqCst) && !self.woken.swap(true, Ordering::SeqCst) {
            (self.wake)();
        }
    }

    fn is_wanted(&self, _token: u64) -> bool {
        !self.lock().abandoned
    }
}

impl Sink for Outbox {
    fn deliver(&self, token: u64, result: Result<Answer, Error>) {
        let mut contents = self.lock();
        if !contents.abandoned {
            contents.ended.push(Ended { token, result });
        }
    }
}
