//! Defines a submitted operation as the client's engine receives it, and the [`Completer`] callback trait through which
//! its result is returned. Futures, batches and language bindings each implement that trait, so the lower layers need
//! not distinguish them.

use std::{
    pin::Pin,
    sync::{Arc, Weak},
    time::Instant,
};

use dynamo::{
    operation::{Operation, Outcome, Reply},
    token::is_sealed,
};

use crate::{Error, trace::Trace};

/// Receives the results of operations. Its methods block an I/O thread, or another caller's thread that drives the
/// client, so they must only store the result and wake the waiting thread.
pub trait Completer: Send + Sync {
    /// Delivers the result of the operation submitted with `token`. Called at most once per submission.
    fn complete(&self, token: u64, result: Result<Reply, Error>);

    /// Called after each batch of `complete` calls. Wake the waiting thread here if waking costs more than storing a
    /// result.
    fn flush(&self) {}

    /// Returns whether the result is still needed. If not, the operation is not sent or retried, and `complete` is not
    /// called.
    fn is_wanted(&self, token: u64) -> bool {
        let _ = token;
        true
    }

    /// Wakes the future that awaits a result, so that it can take over a [`Lease`](crate::bridge::Lease) (the right to
    /// do the client's I/O on its own thread). Returns whether there is such a future.
    #[doc(hidden)]
    fn wake(&self, _token: u64) -> bool {
        false
    }

    /// Whether results go to a session, which also needs [unsealed](dynamo::token::unseal) contexts.
    #[doc(hidden)]
    fn is_session(&self) -> bool {
        false
    }

    /// Whether its operations are queued without waking the I/O thread, because their caller will do that.
    #[doc(hidden)]
    fn is_quiet(&self) -> bool {
        false
    }

    /// Returns how this completer's operations are ordered among the others on their keys.
    #[doc(hidden)]
    fn order(&self) -> Order {
        Order::Ordered
    }
}

/// How an operation is ordered among the client's other operations on its key.
#[derive(Clone, Default)]
pub enum Order {
    /// The operation takes effect after those that were submitted before it.
    #[default]
    Ordered,
    /// The operation neither waits for others nor delays them.
    Unordered,
    /// The operation is the ordered first step of a multi-step call. Later operations also wait for the call's other
    /// steps, which are unordered.
    Holding(Hold),
}

/// A multi-step call's claim on its key, which makes later operations wait.
#[derive(Clone)]
pub struct Hold {
    pub(crate) guard: Weak<dyn Send + Sync>,
    /// Whether reads wait for it too.
    pub(crate) is_exclusive: bool,
}

impl Hold {
    pub(crate) fn has_ended(&self) -> bool {
        self.guard.strong_count() == 0
    }
}

/// A result as applications get it: a write that left siblings has no context.
pub(crate) fn for_application(mut result: Result<Reply, Error>) -> Result<Reply, Error> {
    if let Ok(Reply { outcome: Outcome::Stored { context, .. }, .. }) = &mut result {
        *context = context.take().filter(is_sealed);
    }
    result
}

/// The completer of an operation whose result is taken from the engine itself.
pub(crate) struct NoCompleter(pub(crate) Order);

impl Completer for NoCompleter {
    fn complete(&self, _token: u64, _result: Result<Reply, Error>) {}

    fn order(&self) -> Order {
        self.0.clone()
    }
}

/// An operation as it was submitted.
pub(crate) struct Submission {
    pub(crate) operation: Operation,
    /// Identifies it among all operations of the client.
    pub(crate) sequence: u64,
    pub(crate) started: Instant,
    pub(crate) deadline: Instant,
    /// The application's trace that it belongs to.
    pub(crate) trace: Option<Trace>,
    pub(crate) token: u64,
    pub(crate) completer: Arc<dyn Completer>,
}

impl Submission {
    pub(crate) fn is_wanted(&self) -> bool {
        self.completer.is_wanted(self.token)
    }
}

/// The future of a call that already has its position in its key's queue.
pub(crate) type Started<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + Sync>>;
