//! Sets the storage options of buckets (eviction, compression and change feeds), and applies them to this node's store.
//! Eviction and compression themselves are implemented elsewhere.

use dynamo::{
    access::{AccessTable, StorageChange},
    operation::{Action, ErrorCode, Failure},
};
use reports::autopilot::refused;
use store::Store;

use super::Access;
use crate::process::clock::wall_ms;

impl Access {
    /// Sets options of a bucket. Blocks until that is durable.
    pub fn set_storage(&self, bucket: &str, change: StorageChange) -> Result<(), Failure> {
        self.change(|table| self.apply_storage(table, bucket, change))
    }

    /// Fails as [`Self::set_storage`] would, but changes nothing.
    pub fn check_storage(&self, bucket: &str, change: StorageChange) -> Result<(), Failure> {
        self.apply_storage(&mut AccessTable::clone(&self.snapshot().table), bucket, change)
    }

    fn apply_storage(&self, table: &mut AccessTable, bucket: &str, change: StorageChange) -> Result<(), Failure> {
        let before = table.bucket_storage(bucket);
        if change.evicts.unwrap_or(before.evicts) && change.is_protected.unwrap_or(before.is_protected) {
            let remedy = if change.evicts.is_some() { "--deletion-protection off" } else { "--when-full reject" };
            let message = format!(
                "bucket {bucket} can't have both deletion protection and eviction; nothing was changed. Use another \
                 bucket for the cache, or add {remedy} to `quorate bucket set {bucket}`"
            );
            return Err(Failure::new(ErrorCode::Forbidden, message));
        }
        table.set_storage(bucket, change, wall_ms(), self.me).map_err(refused)
    }
}

/// Configures the store's per-bucket compression, change feeds, and read tracking for eviction.
pub(super) fn configure(store: &Store, table: &AccessTable) {
    let compressed = table.bucket_storages().filter(|(_, storage)| storage.compresses);
    store.set_compressed_buckets(compressed.map(|(name, _)| name.to_owned()).collect());
    let feeds = table.bucket_storages().filter(|(_, storage)| storage.feed_ms > 0);
    store.set_feeds(feeds.map(|(name, storage)| (name.to_owned(), storage.feed_ms)).collect());
    let caches = table.bucket_storages().filter(|(_, storage)| storage.evicts);
    store
        .recent_reads()
        .track(caches.map(|(name, _)| (name.to_owned(), table.bucket_limits(name).stored_bytes)).collect());
}

/// Returns an error for a lock request in a cache bucket, where eviction could delete the lock while it is held.
pub(super) fn lock_refusal(table: &AccessTable, bucket: &str, action: &Action) -> Option<Failure> {
    (matches!(action, Action::PutIfAbsent { waiter: Some(_), .. }) && table.bucket_storage(bucket).evicts).then(|| {
        let message = format!(
            "bucket {bucket} evicts entries when it is full, so it can't hold locks; nothing was locked. Use a strong \
             bucket that does not evict"
        );
        Failure::new(ErrorCode::InvalidRequest, message)
    })
}
