//! The storage options of buckets on this node. Eviction and compression themselves happen elsewhere.

use std::collections::BTreeSet;

use dynamo::{
    access::{AccessTable, StorageChange},
    operation::{Action, ErrorCode, Failure},
};
use reports::autopilot::refused;

use super::Access;
use crate::process::clock::wall_ms;

impl Access {
    /// Sets options of a bucket. Blocks until that is durable.
    pub fn set_storage(&self, bucket: &str, change: StorageChange) -> Result<(), Failure> {
        self.change(|table| table.set_storage(bucket, change, wall_ms(), self.me).map_err(refused))
    }

    /// Fails as [`Self::set_storage`] would, but changes nothing.
    pub fn check_storage(&self, bucket: &str, change: StorageChange) -> Result<(), Failure> {
        AccessTable::clone(&self.snapshot().table).set_storage(bucket, change, wall_ms(), self.me).map_err(refused)
    }
}

pub(super) fn compressed_buckets(table: &AccessTable) -> BTreeSet<String> {
    table.bucket_storages().filter(|(_, storage)| storage.compresses).map(|(name, _)| name.to_owned()).collect()
}

/// Refuses to grant a lock that an eviction could take from its holder.
pub(super) fn lock_refusal(table: &AccessTable, bucket: &str, action: &Action) -> Option<Failure> {
    (matches!(action, Action::PutIfAbsent { waiter: Some(_), .. }) && table.bucket_storage(bucket).evicts).then(|| {
        let message = format!(
            "bucket {bucket} evicts entries when it is full, so it can't hold locks; nothing was locked. Use a strong \
             bucket that does not evict"
        );
        Failure::with_message(ErrorCode::InvalidRequest, message)
    })
}
