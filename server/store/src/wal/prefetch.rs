//! Prefetches the pages of records before they are read or changed. An LMDB lookup blocks its thread on every page
//! fault, so other threads make the same lookups first, many in parallel.
//!
//! Those threads discard what they find, including errors; their only effect is to warm the kernel's page cache. The
//! real lookup verifies the record, caches it, and checks the partition's ownership. Returning records from here would
//! let a late result overtake a write.

use std::{
    hint::black_box,
    iter,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};

use dynamo::ident::StoreKey;
use tokio::sync::oneshot;

use super::shared_tables::SharedTables;
use crate::{
    disk::{
        read_pool::ReadPool,
        waits::{DiskWaits, detect_wait},
    },
    lmdb::{
        packing,
        pages::{Access, Pages},
        prefetch,
        tables::Tables,
        traits::Journalled,
    },
};

/// A store counts as warm after this many consecutive lookups without a disk wait, so at most one in this many blocks a
/// worker.
pub(crate) const WARM_AFTER_LOOKUPS: u32 = 1_024;

/// Maximum number of queued keys. A volume of 3,000 IOPS needs about five seconds for them, so further reads would time
/// out.
pub(crate) const QUEUED_KEYS_MAX: usize = 16_384;

/// Queue limit for prefetches that no request waits for. It leaves half of the queue to those that a request does wait
/// for.
const OPTIONAL_KEYS_MAX: usize = QUEUED_KEYS_MAX / 2;

/// The smallest page size of supported systems.
const PAGE_BYTES_MIN: usize = 4 << 10;

/// One in this many keys of a write transaction is probed to estimate whether their pages are in memory.
const SAMPLE_INTERVAL: usize = 64;

/// Number of keys per prefetch thread of a transaction. Reading them takes longer than starting the thread.
const KEYS_PER_THREAD: usize = 16;

/// Maximum number of prefetch threads per transaction: half as many as the read pool has, so that gets keep the larger
/// share of the disk.
const TRANSACTION_THREADS_MAX: usize = 16;

/// A key and its shard. The shard's file is chosen only when the key's turn comes, as a compaction may replace it.
pub(crate) type Target = (Arc<SharedTables<Tables>>, StoreKey);

/// Prefetches for all shards of a store, which share the disk and the page cache.
pub(crate) struct Prefetcher {
    pub(crate) waits: Arc<DiskWaits>,
    pub(crate) pool: ReadPool,
}

impl Prefetcher {
    pub(crate) fn new() -> Self {
        Self { waits: Arc::new(DiskWaits::new(WARM_AFTER_LOOKUPS)), pool: ReadPool::default() }
    }

    /// Prefetches records in order until they exceed `bytes_max` or nobody waits for them, and then drops `done`. Returns
    /// false if the queue is full.
    pub(crate) fn fetch(&self, targets: Vec<Target>, bytes_max: usize, done: oneshot::Sender<()>) -> bool {
        self.submit(targets, QUEUED_KEYS_MAX, bytes_max, Some(done))
    }

    /// Prefetches records that the caller reads in this order without waiting, unless the pool is busy. The pool starts
    /// with the last, so that the two do not wait for the same pages.
    pub(crate) fn fetch_ahead(&self, targets: impl DoubleEndedIterator<Item = Target>) {
        self.submit(targets.rev().collect(), OPTIONAL_KEYS_MAX, usize::MAX, None);
    }

    fn submit(
        &self,
        targets: Vec<Target>,
        keys_max: usize,
        bytes_max: usize,
        done: Option<oneshot::Sender<()>>,
    ) -> bool {
        let (waits, bytes) = (Arc::clone(&self.waits), AtomicUsize::new(0));
        self.pool.submit(targets.len(), keys_max, move |steps| {
            let is_wanted =
                || bytes.load(Relaxed) < bytes_max && !done.as_ref().is_some_and(oneshot::Sender::is_closed);
            let targets = &targets[steps];
            if targets.len() > 1 && is_wanted() {
                waits.observe(|| start_reading(targets));
            }
            for (tables, key) in targets.iter().take_while(|_| is_wanted()) {
                bytes.fetch_add(waits.probe(|| touch(&*tables.for_reading(), key)), Relaxed);
            }
        })
    }
}

/// Has the disk read the pages of these records in parallel, so that one thread can wait for all of them.
pub(crate) fn start_reading(targets: &[Target]) {
    let mut shards: Vec<(&Arc<SharedTables<Tables>>, Pages<'_>)> = Vec::new();
    for (tables, _) in targets {
        if !shards.iter().any(|(shard, _)| Arc::ptr_eq(shard, tables))
            && let Ok(pages) = Pages::shared(tables.for_reading(), Access::Mapped)
        {
            shards.push((tables, pages));
        }
    }
    let lookups = targets.iter().filter_map(|(tables, key)| {
        let (_, pages) = shards.iter().find(|(shard, _)| Arc::ptr_eq(shard, tables))?;
        Some((pages, &key.0[..]))
    });
    prefetch::records(lookups.collect());
}

/// Prefetches the records that a transaction is about to change, if a sample has to wait for the disk. It starts its
/// own threads, because replay, salvage and compaction write to files that no open store owns.
pub(crate) fn before_transaction<T: Journalled>(tables: &T, keys: &[StoreKey]) {
    if !keys.iter().step_by(SAMPLE_INTERVAL).any(|key| detect_wait(|| touch(tables, key)).1) {
        return;
    }
    let next = AtomicUsize::new(0);
    let work = || {
        for key in iter::from_fn(|| keys.get(next.fetch_add(1, Relaxed))) {
            touch(tables, key);
        }
    };
    thread::scope(|scope| {
        for _ in 1..(keys.len() / KEYS_PER_THREAD).min(TRANSACTION_THREADS_MAX) {
            let _ = thread::Builder::new().name("prefetch".to_owned()).spawn_scoped(scope, work);
        }
        work();
    });
}

/// Reads a byte of each page of a record, and returns the record's stored length.
fn touch<T: Journalled>(tables: &T, key: &StoreKey) -> usize {
    let Ok(pages) = Pages::mapped(tables) else { return 0 };
    let Ok(Some(record)) = packing::find(&pages, &key.0) else { return 0 };
    black_box(record.iter().step_by(PAGE_BYTES_MIN).chain(record.last()).fold(0, |all, byte| all ^ byte));
    record.len()
}
