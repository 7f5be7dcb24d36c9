//! The future of a batch call, such as `get_many`. It executes many operations with a single waker, keeps a bounded
//! number of them in flight, and fails if any of them does.

pub(crate) mod running;

use std::{
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::{Mutex, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use dynamo::{
    layout::Level,
    operation::{Consistency, Operation, Reply},
};
use tokio::sync::oneshot;

use crate::{Error, Found, deadline::Until, error::Origin};
use running::{BatchOptions, Receiver, Replies, RunningBatch};

/// A batch of operations. Resolves to one value per operation, in input order, or to a [`BatchError`] if any fails.
/// Each operation succeeds or fails independently. Those on the same key take effect in input order.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Batch<T> {
    /// The batch's options. They and the operations are moved out when the future is first polled.
    terms: Option<BatchOptions>,
    operations: Vec<Result<Operation, Error>>,
    /// The receiver of the results, and the number of operations.
    replies: Option<(oneshot::Receiver<Replies>, usize)>,
    read: fn(Reply) -> Result<T, Error>,
    writes: bool,
    /// The key of each operation (or an empty list), and the function that attaches a key to a result.
    origins: Vec<Option<Origin>>,
    with_origin: fn(T, Option<Origin>) -> T,
}

/// The error of a batch in which at least one operation failed. The `?` operator converts it into its [`Error`].
#[derive(Clone)]
#[non_exhaustive]
pub struct BatchError<T> {
    /// The error of the batch as a whole. It has the kind and code of the first failure that is not retryable, or else
    /// of the first failure. It is `maybe_applied` if any write succeeded or may have.
    pub error: Error,
    /// The result of each operation, in input order.
    pub results: Vec<Result<T, Error>>,
}

struct Sender(Mutex<Option<oneshot::Sender<Replies>>>);

impl<T> Batch<T> {
    pub(crate) fn new(
        terms: BatchOptions,
        operations: Vec<Result<Operation, Error>>,
        read: fn(Reply) -> Result<T, Error>,
    ) -> Self {
        Self {
            terms: Some(terms),
            writes: operations.iter().flatten().any(|operation| operation.action.is_write()),
            operations,
            replies: None,
            read,
            origins: Vec::new(),
            with_origin: |result, _| result,
        }
    }

    /// Sets the consistency level for each operation.
    pub fn level(self, level: Level) -> Self {
        self.with(|consistency| consistency.set_level(level))
    }

    /// Makes the reads atomic. See [`Get::atomic`](crate::Get::atomic).
    pub fn atomic(self) -> Self {
        self.with(Consistency::set_atomic)
    }

    /// Sets how many replicas must answer each read, overriding the consistency level's count.
    pub fn r(self, replicas: u8) -> Self {
        self.with(|consistency| consistency.set_r(replicas))
    }

    /// Sets how many replicas must have each write on disk, overriding the consistency level's count.
    pub fn w(self, replicas: u8) -> Self {
        self.with(|consistency| consistency.set_w(replicas))
    }

    /// Sets the consistency level to `each_quorum`. See [`Put::each_quorum`](crate::Put::each_quorum).
    pub fn each_quorum(self) -> Self {
        self.with(Consistency::set_each_quorum)
    }

    /// Uses only the first `replicas` owners of each key.
    pub fn n(self, replicas: u8) -> Self {
        self.with(|consistency| consistency.n = replicas)
    }

    /// Sets the timeout for each operation, measured from its submission and including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.terms.iter_mut().for_each(|terms| terms.until = Until::After(timeout));
        self
    }

    /// Resolves to the result of each operation, even if some fail. The caller must check every one.
    pub fn return_errors(mut self) -> impl Future<Output = Vec<Result<T, Error>>> + Unpin {
        poll_fn(move |context| self.poll_results(context))
    }

    fn with(mut self, change: impl Fn(&mut Consistency)) -> Self {
        let operations = self.operations.iter_mut().flatten();
        operations.for_each(|operation| change(&mut operation.consistency));
        self
    }
}

impl Batch<Option<Found>> {
    /// Keeps the keys, so that the results can name them.
    pub(crate) fn with_keys(mut self) -> Self {
        let operations = self.operations.iter();
        self.origins = operations.map(|operation| Some(Origin::of(&operation.as_ref().ok()?.address))).collect();
        self.with_origin = |found, origin| found.map(|found| found.with_origin(origin));
        self
    }
}

impl<T> Future for Batch<T> {
    type Output = Result<Vec<T>, BatchError<T>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let results = ready!(self.poll_results(context));
        Poll::Ready(match Error::of_batch(&results, self.writes) {
            Some(error) => Err(BatchError { error, results }),
            None => Ok(results.into_iter().flatten().collect()),
        })
    }
}

impl<T> Batch<T> {
    fn poll_results(&mut self, context: &mut Context<'_>) -> Poll<Vec<Result<T, Error>>> {
        if let Some(terms) = self.terms.take() {
            let (sender, receiver) = oneshot::channel();
            self.replies = Some((receiver, self.operations.len()));
            RunningBatch::new(terms, std::mem::take(&mut self.operations), Sender(Mutex::new(Some(sender)))).advance();
        }
        let Some((receiver, count)) = &mut self.replies else { return Poll::Ready(Vec::new()) };
        let lost = |_| vec![Err(Error::internal("an operation ended without a result").with_doubt(true)); *count];
        let replies = ready!(Pin::new(receiver).poll(context)).unwrap_or_else(lost);
        self.replies = None;
        let mut origins = std::mem::take(&mut self.origins).into_iter();
        let finish = |reply: Result<Reply, Error>| {
            let origin = origins.next().flatten();
            reply.and_then(self.read).map(|result| (self.with_origin)(result, origin))
        };
        Poll::Ready(replies.into_iter().map(finish).collect())
    }
}

impl<T> From<BatchError<T>> for Error {
    fn from(batch: BatchError<T>) -> Self {
        batch.error
    }
}

/// Omits the results, which may be many and contain values.
impl<T> fmt::Debug for BatchError<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("BatchError").field("error", &self.error).finish_non_exhaustive()
    }
}

impl<T> fmt::Display for BatchError<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(formatter)
    }
}

impl<T> std::error::Error for BatchError<T> {}

impl Receiver for Sender {
    fn is_wanted(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref().is_some_and(|sender| !sender.is_closed())
    }

    fn deliver(&self, replies: Replies) {
        let sender = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        // Sending fails if the future was dropped meanwhile.
        _ = sender.map(|sender| sender.send(replies));
    }
}
