//! The calls that [`Ask`] has no variant for. Released programs match on [`Ask`] and [`Answer`], so those can't grow.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryFutureExt, future::BoxFuture};

use super::{Answer, Ask, LockHandle};
use crate::Error;

/// A call to make with [`Bucket::call`](crate::Bucket::call).
#[derive(Clone)]
#[non_exhaustive]
pub enum Request {
    /// A call of [`Bucket::ask`](crate::Bucket::ask).
    Ask(Ask),
    /// A call on a lock that was begun with `LockRequest::begin`. Withdrawing it only ends the wait for its answer.
    Lock(LockHandle, LockCall),
    /// Add to the number that a key of a strong bucket has: [`Answer::Values`], the result as text.
    Increment {
        /// The key.
        key: Bytes,
        /// What to add.
        by: i64,
        /// The time to live if this call creates the key.
        ttl_if_new: Option<Duration>,
        /// Replaces the bucket's time to live, which every increment without `ttl_if_new` sets again.
        bucket_ttl: Option<Duration>,
        /// A result of a larger magnitude is refused, and nothing is written.
        magnitude_max: Option<u64>,
    },
}

/// A call on a lock; see [`Lock`](crate::Lock).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockCall {
    /// Wait until it is granted: [`Answer::Stored`], whose clock is the fencing token. A caller that stops waiting calls
    /// [`LockHandle::abandon`].
    Acquire,
    /// Renew it: [`Answer::Values`], empty.
    Renew,
    /// Release it: [`Answer::Values`], empty.
    Release,
    /// Wait until it is no longer held: [`Answer::Exists`], true if it was lost and false if it was released.
    WaitLost,
}

impl From<Ask> for Request {
    fn from(ask: Ask) -> Self {
        Self::Ask(ask)
    }
}

impl LockCall {
    /// Queues the call at once, so that withdrawing it can't keep a release from happening.
    pub(super) fn start(self, lock: LockHandle) -> BoxFuture<'static, Result<Answer, Error>> {
        let done = |()| Answer::Values(Vec::new());
        match self {
            Self::Acquire => Box::pin(async move { lock.acquired().await.map(Answer::Stored) }),
            Self::Renew => Box::pin(lock.renew().map_ok(done)),
            Self::Release => Box::pin(lock.release().map_ok(done)),
            Self::WaitLost => Box::pin(async move { lock.wait_lost().await.map(Answer::Exists) }),
        }
    }
}
