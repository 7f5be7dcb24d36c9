//! Tests for what can happen to a store while a prefetch is pending. A stalled read pool simulates a slow disk.

use std::{
    iter,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use dynamo::{
    layout::View,
    operation::ErrorCode,
    replica::{MoveOperation, ReplicaAction, ReplicaReply, ReplicaRequest, WriteOperation},
};
use tempfile::TempDir;

use super::is_deferred;
use crate::{
    api::{compactor::CompactionScope, store::Store},
    tests::{BITS, TEST_TIMEOUT, address, open, put, view},
    wal::prefetch::{QUEUED_KEYS_MAX, WARM_AFTER_LOOKUPS},
};

/// Opens a store that has an empty record cache and predicts that its reads will block on the disk.
fn cold() -> (Store, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    put(&open(directory.path()), 0..100, 100);
    let store = open(directory.path());
    store.prefetcher().waits.note_wait();
    (store, directory)
}

fn read(number: u64) -> ReplicaRequest {
    let store_key = address(number).store_key;
    ReplicaRequest { view: view(store_key.id().prefix(BITS)), store_key, action: ReplicaAction::Read }
}

fn poll<T>(future: impl Future<Output = T>) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

#[test]
fn a_cached_record_is_read_while_cold_ones_wait() {
    let (store, _directory) = cold();
    let cached = store.snapshot().read(&read(0));
    let (stall, mut results) = (store.prefetcher().pool.stall(), Vec::new());
    store.snapshot().without_waiting().read_all(&[read(0), read(1), read(1_000)], &mut results);
    assert!(matches!(cached, ReplicaReply::Record(_)) && results[0] == cached);
    assert!(results[1..].iter().all(is_deferred), "{results:?}");
    let mut fetched = pin!(store.prefetch(iter::once(read(1).store_key), usize::MAX));
    assert!(poll(&mut fetched).is_pending());
    assert_eq!(poll(store.prefetch(iter::once(read(0).store_key), usize::MAX)), Poll::Ready(Ok(())));
    drop(stall);
    assert_eq!(block_on(fetched), Ok(()));
}

#[test]
fn a_late_prefetch_does_not_cache_the_record_that_a_write_has_replaced() {
    let (store, _directory) = cold();
    let stall = store.prefetcher().pool.stall();
    let fetched = store.prefetch((0..2).map(|number| read(number).store_key), usize::MAX);
    put(&store, 0..1, 1);
    let written = store.snapshot().read(&read(0));
    drop(stall);
    block_on(fetched).unwrap();
    assert_eq!(store.snapshot().read(&read(0)), written);
    assert!(store.is_cold(&read(1).store_key), "a prefetch caches nothing");
}

#[test]
fn a_fence_that_is_raised_during_a_prefetch_refuses_the_read() {
    let (store, _directory) = cold();
    let (stall, request) = (store.prefetcher().pool.stall(), read(0));
    assert!(is_deferred(&store.snapshot().without_waiting().read(&request)));
    let fetched = store.prefetch(iter::once(request.store_key), usize::MAX);
    let view = View { hi: 2, ..request.view };
    block_on(store.write(WriteOperation::Move(MoveOperation::Adopt { view }))).unwrap();
    assert_eq!(store.snapshot().without_waiting().read(&request), ReplicaReply::Stale(view), "it needs no disk");
    drop(stall);
    block_on(fetched).unwrap();
    assert_eq!(store.snapshot().read(&request), ReplicaReply::Stale(view));
}

#[test]
fn a_full_queue_refuses_cold_reads_but_neither_cached_ones_nor_writes() {
    let (store, _directory) = cold();
    let prefetch = |number, times| store.prefetch(iter::repeat_n(read(number).store_key, times), usize::MAX);
    let stall = store.prefetcher().pool.stall();
    let queued = prefetch(0, QUEUED_KEYS_MAX);
    assert!(matches!(poll(prefetch(1, 1)), Poll::Ready(Err(failure)) if failure.code == ErrorCode::Overloaded));
    put(&store, 1..2, 1);
    assert_eq!(poll(prefetch(1, 1)), Poll::Ready(Ok(())));
    drop(stall);
    block_on(queued).unwrap();
    store.prefetcher().waits.note_wait();
    assert_eq!(block_on(prefetch(2, 1)), Ok(()));
}

#[test]
fn an_abandoned_prefetch_reads_nothing() {
    let (store, _directory) = cold();
    let (stall, key) = (store.prefetcher().pool.stall(), read(0).store_key);
    drop(store.prefetch(iter::repeat_n(key, 4 * WARM_AFTER_LOOKUPS as usize), usize::MAX));
    // Batches take turns, so this one ends last. It looks up one key per thread at most.
    let longer = store.prefetch(iter::repeat_n(key, 5 * WARM_AFTER_LOOKUPS as usize), 1);
    drop(stall);
    block_on(longer).unwrap();
    assert!(store.is_cold(&key), "so many lookups in memory would have made the store warm");
}

#[test]
fn a_queued_prefetch_does_not_keep_the_file_that_a_compaction_replaces() {
    let (store, _directory) = cold();
    let (stall, old) = (store.prefetcher().pool.stall(), Arc::downgrade(&store.shard(0).tables.current()));
    let fetched = store.prefetch(iter::once(read(0).store_key), usize::MAX);
    store.compactor().request(CompactionScope::All);
    let status = store.compactor().wait(TEST_TIMEOUT);
    assert!(old.upgrade().is_none(), "{status:?}");
    drop(stall);
    block_on(fetched).unwrap();
    assert!(matches!(store.snapshot().read(&read(0)), ReplicaReply::Record(_)));
}

#[test]
fn a_store_closes_with_prefetches_in_flight_and_can_be_opened_again() {
    let (store, directory) = cold();
    let fetched = store.prefetch(iter::repeat_n(read(0).store_key, QUEUED_KEYS_MAX), usize::MAX);
    drop(store);
    assert_eq!(poll(fetched), Poll::Ready(Ok(())));
    assert!(!open(directory.path()).was_unclean());
}

#[test]
fn a_store_becomes_warm_by_lookups_that_do_not_wait_and_a_prefetch_stops_at_its_byte_limit() {
    let (store, _directory) = cold();
    let key = read(0).store_key;
    let prefetch = |bytes_max| block_on(store.prefetch(iter::repeat_n(key, WARM_AFTER_LOOKUPS as usize), bytes_max));
    prefetch(1).unwrap();
    assert!(store.is_cold(&key), "most keys were skipped");
    // The first attempts may wait for pages of this program.
    assert!((0..10).any(|_| prefetch(usize::MAX).is_ok() && !store.is_cold(&key)));
    let _stall = store.prefetcher().pool.stall();
    assert_eq!(poll(store.prefetch(iter::once(key), usize::MAX)), Poll::Ready(Ok(())));
    assert!(matches!(store.snapshot().without_waiting().read(&read(0)), ReplicaReply::Record(_)));
}

#[test]
fn writes_are_prefetched_when_they_are_queued_in_a_cold_store() {
    let (store, _directory) = cold();
    assert_eq!(store.prefetcher().pool.threads(), 0);
    put(&store, 0..1, 1);
    assert!(store.prefetcher().pool.threads() > 0);
}

#[test]
#[cfg(target_os = "linux")]
fn lookups_that_start_together_leave_next_to_nothing_to_read_from_the_disk() {
    use std::fs;

    use dynamo::{operation::value_hash, version::Content};

    use crate::{lmdb::traits::Journalled, tests::put_content, wal::prefetch::start_reading};

    let read_bytes = || -> u64 {
        let counts = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
        counts.lines().find_map(|line| line.strip_prefix("read_bytes: ")).map_or(0, |count| count.parse().unwrap())
    };
    // Records in blocks, in leaves, and in pages of their own.
    for value_bytes in [300, 1_000, 6_000] {
        let directory = tempfile::tempdir().unwrap();
        let value = vec![1; value_bytes];
        let content = Content::Value { hash: value_hash(&value), bytes: value.into() };
        put_content(&open(directory.path()), 0..500, 500, &content);
        let store = open(directory.path());
        for shard in store.shards() {
            let file = fs::File::open(&shard.tables.current().mapping().path).unwrap();
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        let before = read_bytes();
        start_reading(&Vec::from_iter((0..16).map(|number| store.target(read(number).store_key))));
        let started = read_bytes();
        assert!((0..16).all(|number| matches!(store.snapshot().read(&read(number)), ReplicaReply::Record(_))));
        let (together, later) = (started - before, read_bytes() - started);
        assert!(4 * later <= together, "values of {value_bytes} bytes: {together} bytes at first, {later} later");
    }
}
