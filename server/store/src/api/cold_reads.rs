//! Lets a request-serving thread read records that are not in memory without blocking on the disk. The thread reads
//! from a [non-blocking snapshot](super::snapshot::Snapshot::without_waiting), which defers such reads. It then has the
//! deferred records prefetched in the background, and reads them again from a new snapshot.

use dynamo::{
    ident::StoreKey,
    operation::{ErrorCode, Failure},
    replica::ReplicaReply,
};
use tokio::sync::oneshot;

use super::store::Store;
use crate::wal::prefetch::{Prefetcher, Target};

/// Retry delay for a rejected read. Even a slow disk reads a few hundred keys in this time.
const RETRY_AFTER_MS: u32 = 100;

impl Store {
    /// Whether reading a record may block: it is not cached, and recent lookups have waited for the disk.
    pub fn is_cold(&self, store_key: &StoreKey) -> bool {
        self.prefetcher().waits.is_cold()
            && self.shard(self.shard_of(store_key)).tables.overlays.cached(store_key).is_none()
    }

    /// Starts to bring the cold records among `keys` into memory, in order and until they exceed `bytes_max`. The
    /// future is ready when they are there, and fails with `overloaded` if too many keys are waiting for the disk. In a
    /// warm store, `keys` is not evaluated. Dropping the future cancels what is still queued.
    pub fn prefetch<K: Iterator<Item = StoreKey>>(
        &self,
        keys: K,
        bytes_max: usize,
    ) -> impl Future<Output = Result<(), Failure>> + use<K> {
        let mut fetched = Ok(None);
        if self.prefetcher().waits.is_cold() {
            let (done, receiver) = oneshot::channel::<()>();
            let targets = keys.filter(|key| self.is_cold(key)).map(|key| self.target(key)).collect();
            let is_queued = self.prefetcher().fetch(targets, bytes_max, done);
            fetched = if is_queued { Ok(Some(receiver)) } else { Err(disk_is_busy()) };
        }
        async move {
            if let Some(receiver) = fetched? {
                // The sender is dropped without a message.
                let _ = receiver.await;
            }
            Ok(())
        }
    }

    pub(super) fn prefetcher(&self) -> &Prefetcher {
        &self.shard(0).prefetcher
    }

    pub(super) fn target(&self, key: StoreKey) -> Target {
        (self.shard(self.shard_of(&key)).tables.clone(), key)
    }
}

/// True if a non-blocking snapshot has deferred this read. The reply is also safe to pass on to the requester.
pub fn is_deferred(reply: &ReplicaReply) -> bool {
    matches!(reply, ReplicaReply::Failed(failure) if failure.code == ErrorCode::Overloaded)
}

/// The failure of a read that cannot wait for the disk.
pub fn disk_is_busy() -> Failure {
    let message =
        "too many reads are waiting for this node's disk; nothing was done. Try again after the suggested delay";
    Failure { retry_after_ms: RETRY_AFTER_MS, ..Failure::new(ErrorCode::Overloaded, message) }
}

#[cfg(test)]
mod tests;
