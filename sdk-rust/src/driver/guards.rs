//! RAII guards for calls that take several steps. Between two steps, they keep later calls on the same key from
//! overtaking the call, and keep a closing client from stopping its I/O thread.

use std::sync::{Arc, atomic::Ordering};

use dynamo::ident::StoreKey;
use tokio::{sync::oneshot, task::spawn_local};

use super::Shared;
use crate::{
    Error,
    submission::{Hold, Order},
};

/// Blocks later calls on a key until the guard is dropped, even after the operation that was submitted with
/// [`KeyGuard::order`] has completed.
pub(crate) struct KeyGuard {
    shared: Arc<Shared>,
    key: StoreKey,
    is_exclusive: bool,
    _write: Option<PendingWrite>,
}

/// Makes reads of a key bypass the client's read cache, so that they queue behind a write in flight.
pub(crate) struct PendingWrite {
    shared: Arc<Shared>,
    pub(crate) key: StoreKey,
}

/// Keeps the first I/O thread of a closed client running until a task has reported what it wrote.
pub(crate) struct TaskGuard(Arc<Shared>);

impl KeyGuard {
    /// Creates a guard for a key. It blocks reads only if `is_exclusive` is set.
    pub(crate) fn new(shared: &Arc<Shared>, key: StoreKey, is_exclusive: bool) -> Arc<Self> {
        let _write = (is_exclusive && shared.has_recent_reads()).then(|| PendingWrite::new(shared, key));
        Arc::new(Self { shared: Arc::clone(shared), key, is_exclusive, _write })
    }

    pub(crate) fn order(self: &Arc<Self>) -> Order {
        Order::Holding(Hold { guard: Arc::<Self>::downgrade(self), is_exclusive: self.is_exclusive })
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        self.shared.queues[self.shared.thread_of_key(&self.key)].release_key(self.key);
    }
}

impl PendingWrite {
    pub(crate) fn new(shared: &Arc<Shared>, key: StoreKey) -> Self {
        shared.recent_reads().begin_write(key);
        Self { shared: Arc::clone(shared), key }
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.shared.recent_reads().end_write(self.key);
    }
}

impl TaskGuard {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        shared.guarded_tasks.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(shared))
    }
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        if self.0.guarded_tasks.fetch_sub(1, Ordering::SeqCst) == 1 && self.0.is_closed() {
            self.0.queues[0].wake();
        }
    }
}

impl Shared {
    /// Starts the rest of a call on an I/O thread, so that it releases its key even if its caller stops polling.
    /// Dropping the result cancels it.
    pub(crate) fn run_guarded<T, F>(
        self: &Arc<Self>,
        key: Option<Arc<KeyGuard>>,
        call: F,
    ) -> impl Future<Output = Result<T, Error>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let ((mut sender, receiver), guards) = (oneshot::channel(), (key, TaskGuard::new(self)));
        self.queues[0].push_job(Box::new(move |_| {
            spawn_local(async move {
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    result = call => drop(sender.send(result)),
                }
                drop(guards);
            });
        }));
        async { receiver.await.unwrap_or_else(|_| Err(Error::closed())) }
    }
}
