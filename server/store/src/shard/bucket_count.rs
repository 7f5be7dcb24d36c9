//! Recomputes the size of each bucket from the records, in short steps, in a shard whose stored sizes are missing or
//! outdated ([`super::bucket_sizes`]).

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::ident::StoreKey;

use super::{
    bucket_sizes::{
        BucketSizes, CountProgress, LAST_KEY, StoredSize, Sums, bucket_metadata_name, entries_metadata_name,
    },
    rows::ShardRows,
    state::Shard,
    writer::{Writer, commit},
};
use crate::{
    format::key::Key,
    index::{entries::Scope, jobs::Job},
    lmdb::{schema::RECORDS, space::SpaceNeeded},
    wal::abort_reason::AbortReason,
};

/// The limits of one step, unless a single record is larger. Writes wait for about a millisecond.
const RECORDS_AT_ONCE: usize = 1_024;
const BYTES_AT_ONCE: usize = 1 << 20;
const TURN_MAX: Duration = Duration::from_millis(1);

/// Number of bucket sizes stored per transaction.
const SUMS_AT_ONCE: usize = 2_048;

impl Writer {
    /// Checks whether the stored bucket sizes are up to date. Must be called before the first write.
    pub(super) fn find_bucket_sizes(&mut self) {
        let has_records = self.shard.views.read().values().any(|row| row.records > 0);
        let Ok((buckets, newest)) = self.shard.counted_buckets() else { return };
        let is_current = if buckets.is_empty() { !has_records } else { newest == self.shard.position() };
        // Quotas stay in force if only the sizes excluding tombstones need a recount.
        self.shard.has_bucket_sizes.store(is_current, Ordering::Release);
        if is_current && self.shard.has_current_entry_sums(&buckets) {
            self.bucket_sizes_are_stored();
        } else if self.shard.indexes.exists.load(Ordering::Relaxed) {
            // The older release that left the sizes outdated did not maintain the cache buckets' indexes either.
            for bucket in &buckets {
                self.shard.request(Job::restore(Scope::Cache(Bytes::copy_from_slice(bucket))));
            }
        }
    }

    fn bucket_sizes_are_stored(&mut self) {
        self.counted = CountProgress::All;
        self.shard.has_bucket_sizes.store(true, Ordering::Release);
        self.shard.has_entry_sizes.store(true, Ordering::Release);
    }

    /// Counts the next records of a shard that lacks valid sizes. Returns whether more can be counted now.
    pub(super) fn count_buckets(&mut self) -> bool {
        let CountProgress::UpTo(last, sizes) = &mut self.counted else { return false };
        if *last != Some(LAST_KEY) {
            match count(&self.shard, *last, sizes) {
                Ok(reached) => *last = Some(reached),
                Err(what) => drop(self.shard.damaged(what)),
            }
            return true;
        }
        match self.store_bucket_sizes() {
            Ok(()) => self.bucket_sizes_are_stored(),
            // It is tried again.
            Err(AbortReason::Full) => {}
            Err(aborted) => drop(self.outcome_of(aborted)),
        }
        false
    }

    fn store_bucket_sizes(&mut self) -> Result<(), AbortReason> {
        let CountProgress::UpTo(_, sizes) = &self.counted else { return Ok(()) };
        let (stale, _) = self.shard.counted_buckets()?;
        let mut sums: BTreeMap<Key, Sums> = stale.into_iter().map(|bucket| (bucket, Sums::default())).collect();
        sums.extend(sizes.0.iter().map(|(bucket, sums)| (bucket.clone(), *sums)));
        let sums: Vec<(Key, Sums)> = sums.into_iter().collect();
        let shard = Arc::clone(&self.shard);
        for (at, some) in sums.chunks(SUMS_AT_ONCE).enumerate() {
            // After a crash in between, none of them has the shard's position.
            let is_last = (at + 1) * SUMS_AT_ONCE >= sums.len();
            let position = if is_last { shard.position() } else { 0 };
            let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
            let need = SpaceNeeded { writes: 2 * some.len() as u64, bytes: 0, is_delete: false, only_frees: false };
            self.log.prepare(&mut self.space, &usage, &need)?;
            let mut rows = ShardRows::begin(&shard).map_err(AbortReason::by_engine)?;
            for (bucket, sums) in some {
                for (name, bytes) in
                    [(bucket_metadata_name(bucket), sums.bytes), (entries_metadata_name(bucket), sums.entry_bytes)]
                {
                    let bytes = u64::try_from(bytes).unwrap_or(0);
                    rows.put_metadata(&name, StoredSize { bytes, position }.encode(&name));
                }
            }
            commit(rows, &shard, &mut self.log, &self.space)?;
        }
        Ok(())
    }
}

/// Adds the next records after a key to the sums, and returns the last of them, or [`LAST_KEY`] at the end.
fn count(shard: &Shard, after: Option<StoreKey>, sizes: &mut BucketSizes) -> Result<StoreKey, String> {
    let pages = shard.tables.pages().map_err(|error| error.to_string())?;
    let (from, mut reached, began) = (after.unwrap_or(StoreKey([0; 32])), None, Instant::now());
    let (mut records, mut bytes) = (0, 0);
    let walked = pages.walk(RECORDS, Some(&from.0), &mut |key, record| {
        let Ok(key) = <[u8; 32]>::try_from(key).map(StoreKey) else { return ControlFlow::Break(()) };
        if after == Some(key) {
            return ControlFlow::Continue(());
        }
        let is_late = records % 16 == 15 && began.elapsed() > TURN_MAX;
        if records == RECORDS_AT_ONCE || bytes > BYTES_AT_ONCE || is_late {
            return ControlFlow::Break(());
        }
        (records, bytes) = (records + 1, bytes + record.len());
        sizes.replace(None, Some(record));
        reached = Some(key);
        ControlFlow::Continue(())
    });
    match (walked, reached) {
        (Ok(true), _) => Ok(LAST_KEY),
        (Ok(false), Some(reached)) => Ok(reached),
        (Ok(false), None) => Err("a key has an invalid length".to_owned()),
        (Err(error), _) => Err(error.to_string()),
    }
}
