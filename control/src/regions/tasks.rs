//! Concurrency primitives for futures on one thread. Futures are polled in a fixed order, so that a simulation can be
//! replayed.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    future::poll_fn,
    pin::{Pin, pin},
    rc::Rc,
    task::{Poll, Waker},
};

/// A condition variable.
#[derive(Default)]
pub(super) struct Signal {
    count: Cell<u64>,
    wakers: RefCell<Vec<Waker>>,
}

/// Futures that run concurrently.
pub(super) struct Pending<F>(Vec<Pin<Box<F>>>);

/// Tracks work in flight, so that a drain can wait for the work that began before it.
#[derive(Default)]
pub(super) struct InFlight(Rc<Running>);

/// Counts as in flight until it is dropped.
pub(super) struct Guard(Rc<Running>, u64);

#[derive(Default)]
struct Running {
    next: Cell<u64>,
    numbers: RefCell<BTreeSet<u64>>,
    ended: Signal,
}

impl Signal {
    pub(super) fn notify(&self) {
        self.count.set(self.count.get() + 1);
        self.wakers.take().into_iter().for_each(Waker::wake);
    }

    /// Waits for the next notification.
    pub(super) async fn next(&self) {
        let count = self.count.get();
        self.until(|| self.count.get() != count).await;
    }

    /// The task stays registered until the next notification, so short-lived tasks must not wait for a rare signal.
    pub(super) async fn until(&self, holds: impl Fn() -> bool) {
        poll_fn(|context| {
            if holds() {
                return Poll::Ready(());
            }
            let mut wakers = self.wakers.borrow_mut();
            // Vtables are not compared: those of a waker and its clone may differ.
            if !wakers.iter().any(|waker| waker.data() == context.waker().data()) {
                wakers.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

impl<F: Future> Pending<F> {
    pub(super) fn new(futures: impl IntoIterator<Item = F>) -> Self {
        Self(futures.into_iter().map(Box::pin).collect())
    }

    /// The result of the next future to complete; `None` if there are no more.
    pub(super) async fn next(&mut self) -> Option<F::Output> {
        poll_fn(|context| {
            for at in 0..self.0.len() {
                if let Poll::Ready(output) = self.0[at].as_mut().poll(context) {
                    self.0.remove(at);
                    return Poll::Ready(Some(output));
                }
            }
            if self.0.is_empty() { Poll::Ready(None) } else { Poll::Pending }
        })
        .await
    }
}

impl InFlight {
    pub(super) fn begin(&self) -> Rc<Guard> {
        let number = self.0.next.replace(self.0.next.get() + 1);
        self.0.numbers.borrow_mut().insert(number);
        Rc::new(Guard(Rc::clone(&self.0), number))
    }

    pub(super) async fn drain(&self) {
        let next = self.0.next.get();
        self.0.ended.until(|| self.0.numbers.borrow().first().is_none_or(|oldest| *oldest >= next)).await;
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.numbers.borrow_mut().remove(&self.1);
        self.0.ended.notify();
    }
}

/// The result of whichever ends first.
pub(super) fn race<T>(one: impl Future<Output = T>, other: impl Future<Output = T>) -> impl Future<Output = T> {
    Box::pin(async {
        let (mut one, mut other) = (pin!(one), pin!(other));
        poll_fn(|context| match one.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(output),
            Poll::Pending => other.as_mut().poll(context),
        })
        .await
    })
}

/// Runs futures, at most `concurrency` at a time. Returns their results in order.
pub(super) async fn join<F: Future>(concurrency: usize, futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut waiting = futures.into_iter().enumerate().map(|(at, future)| async move { (at, future.await) });
    let (mut pending, mut results) = (Pending::new(waiting.by_ref().take(concurrency)), Vec::new());
    while let Some(result) = pending.next().await {
        results.push(result);
        pending.0.extend(waiting.next().map(Box::pin));
    }
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, output)| output).collect()
}

pub(super) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    join(usize::MAX, futures).await
}
