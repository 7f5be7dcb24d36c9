//! The future of a batch call, such as `get_many`. It executes many operations with a single waker, keeps a bounded
//! number of them in flight, and resolves to one result for each.

pub(crate) mod running;

use std::{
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

use crate::{Error, Found, deadline::Until, found::Origin};
use running::{BatchOptions, Receiver, Replies, RunningBatch};

/// A batch of operations. Resolves to one result per operation, in input order. Each operation succeeds or fails
/// independently. Those on the same key take effect in input order.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Batch<T> {
    /// The batch's options. They and the operations are moved out when the future is first polled.
    terms: Option<BatchOptions>,
    operations: Vec<Result<Operation, Error>>,
    /// The receiver of the results, and the number of operations.
    replies: Option<(oneshot::Receiver<Replies>, usize)>,
    read: fn(Reply) -> Result<T, Error>,
    /// The key of each operation (or an empty list), and the function that attaches a key to a result.
    origins: Vec<Option<Origin>>,
    with_origin: fn(T, Option<Origin>) -> T,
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
    type Output = Vec<Result<T, Error>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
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
