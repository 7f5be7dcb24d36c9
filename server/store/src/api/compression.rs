//! Selects the buckets that are compressed ([`crate::lmdb::compression`]), and reports how well that works.

use std::{collections::BTreeSet, sync::Arc};

use super::store::Store;
use crate::{
    lmdb::{dictionaries, pages::Pages},
    shard::bucket_sizes::bucket_metadata_name,
};

impl Store {
    /// Sets the buckets whose records are compressed when checkpoints (memtable flushes) and compactions write them. It
    /// takes effect once the data directory has format 7. Until the first call, buckets that already have compressed
    /// records stay selected. Does not block.
    pub fn set_compressed_buckets(&self, names: BTreeSet<String>) {
        let names = Arc::new(names);
        for shard in self.shards() {
            shard.tables.current().mapping.state.compression.selection().requested = Some(Arc::clone(&names));
        }
    }

    /// Returns the uncompressed and the stored size of a bucket's records; `None` if none is compressed. Records that
    /// await their checkpoint count as uncompressed. Reads two metadata entries per shard.
    pub fn compression(&self, bucket: &str) -> Option<(u64, u64)> {
        let (mut plain_bytes, mut saved_bytes) = (0, 0);
        for shard in self.shards() {
            let usage = dictionaries::usage(&Pages::mapped(&*shard.tables.for_reading()).ok()?, bucket);
            plain_bytes +=
                shard.bucket_bytes(&bucket_metadata_name(bucket.as_bytes())).unwrap_or(0).max(usage.plain_bytes);
            saved_bytes += usage.plain_bytes.saturating_sub(usage.stored_bytes);
        }
        (saved_bytes > 0).then_some((plain_bytes, plain_bytes - saved_bytes))
    }
}
