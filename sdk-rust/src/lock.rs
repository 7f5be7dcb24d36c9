//! Distributed locks. A lock is a key with a TTL in a strong (linearizable) bucket, held by one client at a time.
//!
//! Each lock has a [`task`] on an I/O thread that performs all its writes sequentially. Callers only send it commands,
//! so cancelling a call never interrupts a write.

mod acquire;
mod task;

use std::{
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::spawn_local,
    time::timeout,
};

use self::task::{Command, Phase, State, Task};
use crate::{Bucket, Error, IntoBytes, PutEntry, Stored, deadline};

/// A lock acquired with [`Bucket::lock`]. It is held until it is released or its TTL expires.
///
/// A process can be paused until long after its lock has expired. Send [`Lock::token`] with every write that the lock
/// protects, and have the receiver reject tokens lower than the highest it has seen.
///
/// Calls on a lock are serialized, and a call that has started runs to completion even if its future is dropped.
/// Dropping the lock stops automatic renewal but does not release it.
#[derive(Debug)]
pub struct Lock {
    handle: LockHandle,
    key: Bytes,
    token: u64,
}

/// A request to acquire a lock, created by [`Bucket::lock`]. If the lock is granted after the future was dropped, the
/// client releases it.
#[derive(Clone, Debug)]
#[must_use = "a lock is not acquired unless its request is awaited"]
pub struct LockRequest {
    bucket: Bucket,
    entry: PutEntry,
    wait: Duration,
    auto_renew: bool,
}

/// A requested or granted lock, for language bindings. See [`Request::Lock`](crate::bridge::Request::Lock).
#[derive(Clone, Debug)]
pub struct LockHandle {
    bucket: Bucket,
    commands: mpsc::UnboundedSender<Command>,
    state: watch::Receiver<State>,
}

/// Abandons a lock when it is dropped, unless the handle was taken out.
struct AbandonOnDrop(Option<LockHandle>);

impl Bucket {
    /// Acquires an exclusive lock on a key, held until it is released or `ttl` expires. Requires a strong bucket
    /// that does not evict.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(strong: quorate::Bucket) -> Result<(), quorate::Error> {
    /// let lock = strong.lock("report", Duration::from_secs(30)).wait(Duration::from_secs(10)).await?;
    /// println!("{}", lock.token()); // the fencing token
    /// lock.release().await
    /// # }
    /// ```
    pub fn lock(&self, key: impl IntoBytes, ttl: Duration) -> LockRequest {
        let entry = PutEntry::new(key, format!("process {}", std::process::id())).ttl(ttl);
        LockRequest { bucket: self.clone(), entry, wait: Duration::ZERO, auto_renew: false }
    }

    /// Closes the client once its lock tasks have finished their writes, which takes at most one timeout. Closing
    /// immediately would leak a lock whose request had just been cancelled.
    pub(crate) fn close_client(&self) {
        let handle = self.handle();
        let (shared, closing) = (Arc::clone(&handle.shared), handle.closing.clone());
        closing.send_replace(true);
        let is_deferred = closing.receiver_count() > 0
            && handle.shared.queues[0].push_job(Box::new(move |_| {
                spawn_local(async move {
                    closing.closed().await;
                    shared.close();
                });
            }));
        if !is_deferred {
            handle.shared.close();
        }
    }
}

impl LockRequest {
    /// Sets how long to wait while the lock is held or its key is unavailable. By default, the request fails
    /// immediately if the lock is held.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Sets the value stored under the key while the lock is held. The default identifies the process.
    pub fn holder(mut self, holder: impl IntoBytes) -> Self {
        self.entry.value = holder.into_bytes();
        self
    }

    /// Renews the lock every third of its TTL until it is released, lost or dropped. Use [`Lock::wait_lost`] to detect
    /// a loss.
    pub fn auto_renew(self, auto_renew: bool) -> Self {
        Self { auto_renew, ..self }
    }

    /// Starts acquiring the lock. For language bindings.
    #[doc(hidden)]
    pub fn begin(self) -> LockHandle {
        let Self { bucket, entry, wait, auto_renew } = self;
        let (commands, received) = mpsc::unbounded_channel();
        let (published, state) = watch::channel(State::default());
        let task = Task {
            bucket: bucket.without_client_level().unordered(),
            entry,
            auto_renew,
            commands: received,
            state: published,
            closing: bucket.handle().closing.subscribe(),
        };
        // If the thread has exited, the task is dropped, and every call on the handle fails with `ClientClosed`.
        bucket.handle().shared.queues[0].push_job(Box::new(move |_| drop(spawn_local(task.run(wait)))));
        LockHandle { bucket, commands, state }
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<Lock, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let key = self.entry.key.clone();
        Box::pin(async move {
            let handle = self.begin();
            let mut guard = AbandonOnDrop(Some(handle.clone()));
            let token = handle.acquired().await?.clock;
            guard.0 = None;
            Ok(Lock { handle, key, token })
        })
    }
}

impl Lock {
    /// The lock's key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// The fencing token, which is greater than that of every previous holder.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Whether the lock is still held, as far as this client knows. Does not contact the cluster.
    ///
    /// It is no longer held once it has been released, a renewal has been rejected, or its TTL has elapsed on the local
    /// clock.
    pub fn is_held(&self) -> bool {
        self.handle.is_held()
    }

    /// Waits until the lock is no longer [held](Lock::is_held). Returns `true` if it was lost and `false` if it was
    /// released.
    pub async fn wait_lost(&self) -> Result<bool, Error> {
        self.handle.wait_lost().await
    }

    /// Resets the lock's TTL, retrying until the lock expires.
    ///
    /// Fails with [`Error::Conflict`] if the lock was released or deleted, or if it expired and another holder acquired
    /// it.
    pub async fn renew(&self) -> Result<(), Error> {
        self.handle.renew().await
    }

    /// Releases the lock. Releasing it again has no effect.
    ///
    /// Fails with [`Error::Conflict`] if the lock was deleted, or if it expired and another holder acquired it.
    pub async fn release(&self) -> Result<(), Error> {
        self.handle.release().await
    }
}

impl LockHandle {
    /// Abandons the request. If the lock has been granted, or is granted later, it is released.
    pub fn abandon(&self) {
        drop(self.send(Command::Release));
    }

    /// See [`Lock::is_held`].
    pub fn is_held(&self) -> bool {
        self.state.borrow().is_held_at(Instant::now())
    }

    /// Whether the lock has been released.
    pub fn is_released(&self) -> bool {
        self.state.borrow().phase == Phase::Released
    }

    /// Returns the result of the write that acquired the lock.
    pub(crate) async fn acquired(&self) -> Result<Stored, Error> {
        let mut state = self.state.clone();
        let acquired =
            state.wait_for(|state| state.acquired.is_some()).await.ok().and_then(|state| state.acquired.clone());
        acquired.unwrap_or_else(|| Err(Error::closed()))
    }

    pub(crate) async fn wait_lost(&self) -> Result<bool, Error> {
        let mut state = self.state.clone();
        let ended = state.wait_for(|state| matches!(state.phase, Phase::Lost | Phase::Released)).await;
        ended.map(|state| state.phase == Phase::Lost).map_err(|_| Error::closed())
    }

    /// Queues a renewal at once; the future only waits for it.
    pub(crate) fn renew(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (reply, handle) = (self.send(Command::Renew), self.clone());
        async move {
            match reply.await {
                Ok(result) => result,
                Err(_) if handle.is_released() => Err(Error::conflict("the lock was released; acquire it again")),
                Err(_) => Err(Error::closed()),
            }
        }
    }

    /// Queues the release at once; the future only waits for it.
    pub(crate) fn release(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let (reply, handle) = (self.send(Command::Release), self.clone());
        // Allow one timeout for a renewal queued ahead of the release, although that may be retried for much longer,
        // and one for the release itself.
        let limit = self.bucket.defaults().timeout.saturating_mul(2).min(deadline::TIMEOUT_MAX);
        async move {
            match handle.bucket.handle().shared.on_thread(0, move |_| timeout(limit, reply)).await {
                Ok(Ok(Ok(result))) => result,
                _ if handle.is_released() => Ok(()),
                Ok(Err(_)) => Err(acquire::unavailable("the lock will be released when they recover, or will expire")),
                Ok(Ok(Err(_))) | Err(_) => Err(Error::closed()),
            }
        }
    }

    /// The reply is dropped if the task has ended, or ends before the command's turn.
    fn send(&self, command: fn(task::Reply) -> Command) -> oneshot::Receiver<Result<(), Error>> {
        let (sender, reply) = oneshot::channel();
        _ = self.commands.send(command(sender));
        reply
    }
}

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(LockHandle::abandon);
    }
}
