//! Many operations at once, with a result for each: one future, one waker, a bounded number of operations under way.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
    time::Duration,
};

use dynamo::{
    layout::Level,
    operation::{Consistency, Operation, Reply},
};
use schema::convert::TraceContext;

use crate::{Completer, Error, Found, deadline, found::Origin, handle::Handle, trace::Trace};

/// Most operations that one future has under way. More would only wait inside the client.
pub(crate) const WINDOW: usize = 4096;

/// How many operations may still be under way when the future is woken to submit more.
pub(crate) const REFILL: usize = WINDOW / 2;

/// A batch of operations. Resolves to one result per operation, in input order. Each operation succeeds or fails
/// independently.
#[must_use = "a request does nothing unless it is awaited"]
pub struct Batch<T> {
    handle: Arc<Handle>,
    timeout: Duration,
    trace: Option<Trace>,
    operations: std::vec::IntoIter<Result<Operation, Error>>,
    submitted: usize,
    results: Arc<Results>,
    read: fn(Reply) -> Result<T, Error>,
    /// The key of each operation, or none at all; and how a result takes it.
    origins: Vec<Option<Origin>>,
    with_origin: fn(T, Option<Origin>) -> T,
}

struct Results(Mutex<State>);

struct State {
    results: Vec<Option<Result<Reply, Error>>>,
    open: usize,
    /// The future is to be woken when no more than so many are under way.
    wake_at: usize,
    waker: Option<Waker>,
    left: bool,
}

impl<T> Batch<T> {
    pub(crate) fn new(
        handle: Arc<Handle>,
        (timeout, trace): (Duration, Option<TraceContext>),
        operations: Vec<Result<Operation, Error>>,
        read: fn(Reply) -> Result<T, Error>,
    ) -> Self {
        let results = (0..operations.len()).map(|_| None).collect();
        let state = State { results, open: 0, wake_at: 0, waker: None, left: false };
        let results = Arc::new(Results(Mutex::new(state)));
        Self {
            handle,
            timeout,
            trace: trace.map(Trace::from),
            operations: operations.into_iter(),
            submitted: 0,
            results,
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
        self.timeout = timeout;
        self
    }

    fn with(mut self, change: impl Fn(&mut Consistency)) -> Self {
        let operations = self.operations.as_mut_slice().iter_mut().flatten();
        operations.for_each(|operation| change(&mut operation.consistency));
        self
    }

    fn submit(&mut self) {
        let deadline = deadline::after(self.timeout);
        if self.submitted == 0 {
            self.trace = self.handle.shared.with_batch_part(self.trace.take(), self.operations.as_slice());
        }
        loop {
            let mut state = self.results.lock();
            if state.open >= WINDOW {
                return;
            }
            let Some(operation) = self.operations.next() else { return };
            state.open += 1;
            drop(state);
            let completer = Arc::clone(&self.results) as Arc<dyn Completer>;
            let token = self.submitted as u64;
            self.submitted += 1;
            let submit = |operation| self.handle.submit(operation, deadline, self.trace.clone(), token, completer);
            if let Err(error) = operation.and_then(submit) {
                self.results.complete(token, Err(error));
            }
        }
    }
}

impl Batch<Option<Found>> {
    /// Keeps the keys, so that the results can name them.
    pub(crate) fn with_keys(mut self) -> Self {
        let operations = self.operations.as_slice().iter();
        self.origins = operations.map(|operation| Some(Origin::of(&operation.as_ref().ok()?.address))).collect();
        self.with_origin = |found, origin| found.map(|found| found.with_origin(origin));
        self
    }
}

impl<T> Future for Batch<T> {
    type Output = Vec<Result<T, Error>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.submit();
        let more = self.operations.len() > 0;
        let mut state = self.results.lock();
        if state.open == 0 && !more {
            let results = std::mem::take(&mut state.results);
            drop(state);
            self.trace = None;
            let missing = || Err(Error::internal("an operation ended without a result"));
            let (read, with_origin, mut origins) =
                (self.read, self.with_origin, std::mem::take(&mut self.origins).into_iter());
            let finish = |result: Option<Result<Reply, Error>>| {
                let origin = origins.next().flatten();
                result.unwrap_or_else(missing).and_then(read).map(|result| with_origin(result, origin))
            };
            return Poll::Ready(results.into_iter().map(finish).collect());
        }
        state.wake_at = if more { REFILL } else { 0 };
        if state.open <= state.wake_at {
            // Operations have ended since they were submitted.
            context.waker().wake_by_ref();
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> Drop for Batch<T> {
    fn drop(&mut self) {
        self.results.lock().left = true;
    }
}

impl Results {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Completer for Results {
    fn complete(&self, token: u64, result: Result<Reply, Error>) {
        let mut state = self.lock();
        if let Some(place) = usize::try_from(token).ok().and_then(|at| state.results.get_mut(at)) {
            *place = Some(result);
        }
        state.open -= 1;
        if state.open <= state.wake_at
            && let Some(waker) = state.waker.take()
        {
            drop(state);
            waker.wake();
        }
    }

    fn is_wanted(&self, _token: u64) -> bool {
        !self.lock().left
    }
}
