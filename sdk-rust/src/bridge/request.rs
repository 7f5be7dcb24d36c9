//! Defines [`Request`], the calls that a language binding can make.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::{TryFutureExt, future::BoxFuture};

use super::{
    AdapterCall, Answer, BucketCall, DeleteEntry, GroupCall, IndexCall, ListOptions, LockHandle, PutEntry, ScanPages,
    TransactionAction, Update,
};
use crate::{
    Error, Merged,
    types::{Edit, Kind},
};

/// A call to make with [`Bucket::call`](crate::Bucket::call).
#[derive(Clone)]
#[non_exhaustive]
pub enum Request {
    /// Read a key: [`Answer::Read`].
    Get {
        /// The key.
        key: Bytes,
        /// Omits the values and returns only their lengths, their clocks and the context.
        without_values: bool,
    },
    /// Check whether a key has a value: [`Answer::Exists`].
    Exists {
        /// The key.
        key: Bytes,
    },
    /// Write a value: [`Answer::Stored`].
    Put(PutEntry),
    /// Write a value to a strong bucket if the current value equals the given bytes: [`Answer::Stored`].
    CompareAndSet(PutEntry, Bytes),
    /// Delete a key: [`Answer::Stored`].
    Delete(DeleteEntry),
    /// Read many keys: [`Answer::Reads`].
    GetMany {
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// Write many values: [`Answer::Writes`].
    PutMany {
        /// The entries to write.
        entries: Vec<PutEntry>,
    },
    /// Delete many keys: [`Answer::Writes`].
    DeleteMany {
        /// The entries to delete.
        entries: Vec<DeleteEntry>,
    },
    /// Start a round of an update: [`Answer::Values`], which the caller merges.
    UpdateRead(Arc<Update>),
    /// Finish the round by writing the merged value: [`Answer::Updated`]. `None` means that another round is needed.
    UpdateWrite(Arc<Update>, Merged),
    /// Read the next page of a scan or a watch: [`Answer::Page`]. Request only one page at a time.
    ScanPage(Arc<ScanPages>),
    /// Look up a key's partition and owners: [`Answer::Explanation`].
    Explain {
        /// The key.
        key: Bytes,
    },
    /// Get the client's statistics: [`Answer::Stats`].
    Stats,
    /// Measure the round-trip time to each node: [`Answer::Pings`].
    Ping,
    /// Stop accepting calls, wait for those in flight, and close the connections: [`Answer::Closed`], which is
    /// delivered after all other answers.
    Close,
    /// A call on a lock created with `LockRequest::begin`. Canceling it only stops waiting for the answer.
    Lock(LockHandle, LockCall),
    /// List a page of the handle's group (sorted keys, like a Cassandra partition): [`Answer::List`].
    List(ListOptions),
    /// Wait until a lazy client is connected, so that [`Client::ring`](crate::Client::ring) does not block: an empty
    /// [`Answer::Values`]. Other requests connect by themselves.
    Ready,
    /// Create, list, empty or drop buckets.
    Bucket(BucketCall),
    /// A call of a cache or session adapter.
    Adapter(AdapterCall),
    /// Increment a counter in a strong bucket: [`Answer::Values`], with the result as decimal text.
    Increment {
        /// The key.
        key: Bytes,
        /// The amount to add.
        by: i64,
        /// The minimum and the maximum of the result.
        bounds: (Option<i64>, Option<i64>),
        /// The TTL to set if this call creates the key.
        ttl_if_new: Option<Duration>,
        /// Overrides the bucket's TTL, which every increment without `ttl_if_new` resets.
        bucket_ttl: Option<Duration>,
        /// The maximum absolute value of the result. If it is exceeded, the call fails and writes nothing.
        magnitude_max: Option<u64>,
    },
    /// Set or remove a key's TTL: [`Answer::Exists`]. See [`Bucket::expire`](crate::Bucket::expire).
    Expire(Bytes, Option<Duration>),
    /// Write a value that expires at this time, whatever TTL the entry has: [`Answer::Stored`].
    PutUntil(PutEntry, SystemTime),
    /// Extend a key's TTL to at least this: [`Answer::Exists`]. See [`Bucket::touch`](crate::Bucket::touch).
    Touch(Bytes, Duration),
    /// Read a key with a sliding expiry: [`Answer::Read`]. See [`Get::renew`](crate::Get::renew).
    GetAndRenew(Bytes, Duration),
    /// Change a counter, set or map: [`Answer::Stored`].
    Edit {
        /// The key.
        key: Bytes,
        /// Its type.
        kind: Kind,
        /// The changes, applied in order and atomically.
        edits: Vec<Edit>,
        /// Overrides the bucket's TTL. Without either, the key keeps its expiry.
        ttl: Option<Duration>,
    },
    /// Read a counter, set or map: [`Answer::Values`], with UTF-8 strings. They are a counter's decimal total, a set's
    /// members, or a map's alternating names and JSON values.
    View(Bytes, Kind),
    /// Read this many of the highest integer fields of a map: [`Answer::Values`], with alternating names and decimal
    /// numbers.
    Top(Bytes, usize),
    /// Count, trim or clear the group that the handle belongs to, or read it as a ranking.
    Group(GroupCall),
    /// Query, list or drop secondary indexes.
    Index(IndexCall),
    /// [`Ranking::set`](crate::Ranking::set) of a member, with a TTL that overrides the handle's: [`Answer::Stored`].
    SetScore(String, i64, Option<Duration>),
    /// Like `SetScore`, for [`Ranking::set_best`](crate::Ranking::set_best): [`Answer::Values`], with the result as
    /// decimal text.
    SetBestScore(String, i64, Option<Duration>),
    /// [`Ranking::remove`](crate::Ranking::remove) of a member: [`Answer::Stored`].
    RemoveMember(String),
    /// An increment or edit with an idempotency key. See [`Request::once`].
    Idempotent(Bytes, Box<Self>),
    /// Commit a transaction, optionally with an idempotency key: an [`Answer::Stored`] that says nothing more.
    Commit(Vec<TransactionAction>, Option<Bytes>),
}

/// A call on a lock; see [`Lock`](crate::Lock).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockCall {
    /// Wait until the lock is granted: [`Answer::Stored`], whose clock is the fencing token. A caller that stops
    /// waiting must call [`LockHandle::abandon`].
    Acquire,
    /// Renew the lock: an empty [`Answer::Values`].
    Renew,
    /// Release the lock: an empty [`Answer::Values`].
    Release,
    /// Wait until the lock is no longer held: [`Answer::Exists`], true if it was lost and false if it was released.
    WaitLost,
}

impl Request {
    /// Gives an increment or edit an [idempotency key](crate::types::Update::idempotency_key), if there is one.
    #[must_use]
    pub fn once(self, idempotency_key: Option<Bytes>) -> Self {
        match idempotency_key {
            Some(key) => Self::Idempotent(key, Box::new(self)),
            None => self,
        }
    }
}

impl LockCall {
    /// Queues the call immediately, so that canceling it can't prevent a release.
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
