//! Async synchronization primitives, a notification and a fair lock, that work across threads and on any executor.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

/// Wakes a single waiter. A notification is kept until it is consumed.
#[derive(Default)]
pub(crate) struct Notify(AtomicBool, AtomicWaker);

/// An async lock that is granted in FIFO order, so that no request starves. The front of the queue holds it.
#[derive(Default)]
pub(crate) struct FairLock(Mutex<VecDeque<Arc<Notify>>>);

pub(crate) struct FairGuard<'l>(&'l FairLock, Arc<Notify>);

impl Notify {
    pub(crate) fn notify_one(&self) {
        self.0.store(true, Ordering::Release);
        self.1.wake();
    }

    pub(crate) fn notified(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.1.register(context.waker());
            if self.0.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}

impl FairLock {
    pub(crate) async fn lock(&self) -> FairGuard<'_> {
        let guard = FairGuard(self, Arc::default());
        self.update(|queue| queue.push_back(Arc::clone(&guard.1)));
        guard.1.notified().await;
        guard
    }

    fn update(&self, change: impl FnOnce(&mut VecDeque<Arc<Notify>>)) {
        let mut queue = self.0.lock();
        change(&mut queue);
        queue.front().inspect(|holder| holder.notify_one());
    }
}

impl Drop for FairGuard<'_> {
    fn drop(&mut self) {
        self.0.update(|queue| queue.retain(|waiter| !Arc::ptr_eq(waiter, &self.1)));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    #[test]
    fn the_lock_is_granted_in_order_and_skips_cancelled_waiters() {
        let lock = super::FairLock::default();
        let holder = lock.lock().now_or_never().unwrap();
        let mut waiters = [(); 3].map(|()| Box::pin(lock.lock()));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        let [cancelled, second, mut third] = waiters;
        drop((holder, cancelled));
        assert!(third.as_mut().now_or_never().is_none());
        assert!(second.now_or_never().is_some() && third.now_or_never().is_some());
    }
}
