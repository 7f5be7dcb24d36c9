//! Tests and shared fixtures for indexes and rankings, which compare their results with a full scan of the records.
//! Costs are measured by counting reads, never by timing.

mod bounds;
mod damage;
mod expiry;
mod feed;
mod intents;
mod interruptions;
mod model;
mod rankings;
mod secondary;

use std::{
    ops::{ControlFlow, Range},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    group::Query,
    hlc::clock_of,
    ident::{GROUP_BITS, OpId, StoreKey, user_key},
    layout::bucket_of,
    operation::{Address, value_hash},
    record::{self, Record},
    replica::{MintBasis, ReplicaReply, Write, WriteOperation},
    upgrade::ClusterVersion,
    version::Content,
};
use tempfile::TempDir;

use super::{
    entries::{Marker, Scope},
    jobs::Job,
};
use crate::{
    api::{listing::GroupWalk, store::Store},
    config::StoreConfig,
    lmdb::schema::{EXPIRY, FEEDS, TREES},
    tests::{BITS, TEST_TIMEOUT, config, open, view},
};

const SMALL: Scope = Scope::Bucket(Bytes::from_static(b"small"));

/// Expected reads for a page of ten items: one extra entry is read to find out whether more follow.
const PAGE_COST: usize = 11;

/// Allowance for deleted entries that missed the last checkpoint (memtable flush). Listings skip up to this many
/// without requesting another checkpoint.
const LEFT_BEHIND: usize = 16;

/// A store with one shard, and its clock.
struct Fixture {
    store: Store,
    directory: TempDir,
    now_ms: u64,
}

impl Fixture {
    fn new() -> Self {
        Self::unprepared().prepare()
    }

    fn unprepared() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { store: open(directory.path()), directory, now_ms: 100_000 }
    }

    fn prepare(self) -> Self {
        self.store.prepare(ClusterVersion::OLDEST).unwrap();
        self
    }

    fn reopen(self, ranking_bytes_max: usize) -> Self {
        let Self { store, directory, now_ms } = self;
        drop(store);
        let store = Store::open(&StoreConfig { ranking_bytes_max, ..config(directory.path()) }).unwrap();
        Self { store, directory, now_ms }
    }

    fn now(&self) -> u64 {
        clock_of(self.now_ms)
    }

    fn expiry(&self, ttl_ms: u64) -> u64 {
        if ttl_ms == 0 { 0 } else { clock_of(self.now_ms + ttl_ms) }
    }

    fn mint(&self, address: Address, content: Content, ttl_ms: u64) -> WriteOperation {
        let write = Write {
            content,
            basis: MintBasis::Local,
            op_id: OpId::NONE,
            seen_clock: 0,
            wall_ms: self.now_ms,
            expires: self.expiry(ttl_ms),
            rule: Default::default(),
            update: None,
            fencing: Default::default(),
        };
        WriteOperation::Mint { view: view(address.store_key.id().prefix(BITS)), address, write }
    }

    fn write(&self, operations: impl IntoIterator<Item = WriteOperation>) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        for reply in runtime.block_on(self.store.write_all(operations.into_iter().collect())) {
            let is_done =
                matches!(reply, Ok(ReplicaReply::Stored | ReplicaReply::Minted(_) | ReplicaReply::Moved { .. }));
            assert!(is_done, "{reply:?}");
        }
    }

    fn put(&self, addresses: impl IntoIterator<Item = Address>, ttl_ms: u64) {
        self.write(addresses.into_iter().map(|address| self.mint(address, value("v"), ttl_ms)));
    }

    fn delete(&self, addresses: impl IntoIterator<Item = Address>) {
        self.write(addresses.into_iter().map(|address| self.mint(address, Content::Tombstone, 0)));
    }

    fn checkpoint(&self) {
        self.store.shard(0).queue.wait_for_checkpoint();
    }

    fn is_idle(&self) -> bool {
        self.store.shard(0).indexes.jobs.lock().is_empty()
    }

    fn settle(&self) {
        wait_until("the jobs end", || !self.store.continue_index_scrub(TEST_TIMEOUT) && self.is_idle());
    }

    fn scan(&self, bucket: Option<&str>, range: (u32, u8)) -> Vec<Record> {
        let (mut records, mut after) = (Vec::new(), None);
        loop {
            let chunk = self.store.snapshot().scan_bucket(bucket, range, after).unwrap();
            records.extend(chunk.records.iter().map(|(key, bytes)| record::decode(key, bytes).unwrap()));
            after = chunk.next;
            if after.is_none() {
                return records;
            }
        }
    }

    /// Returns how many records of other buckets the scan had.
    fn check_scan(&self, bucket: &str, range: (u32, u8)) -> usize {
        let own = |records: &[Record]| -> Vec<(StoreKey, u128)> {
            let own = records.iter().filter(|it| bucket_of(&it.bucket) == bucket.as_bytes());
            own.map(|it| (StoreKey::of(&it.bucket, &it.key), it.digest)).collect()
        };
        let (found, expected) = (self.scan(Some(bucket), range), own(&self.scan(None, range)));
        assert_eq!(own(&found), expected, "{bucket} in {range:?}");
        found.len() - expected.len()
    }

    fn walk(&self, query: &Query) -> GroupWalk {
        let mut walk = GroupWalk::new(query.clone(), self.now());
        while !walk.step(&self.store.snapshot(), self.now()).unwrap() {}
        walk
    }

    /// Returns how many entries and records the list read.
    fn check_list(&self, query: &Query) -> usize {
        let (walk, records) = (self.walk(query), self.scan(None, (query.prefix(), GROUP_BITS)));
        let live = records.iter().filter(|it| it.object.live().any(|version| !version.is_expired(self.now())));
        let mut keys: Vec<_> = live.map(|it| user_key(&it.bucket, &it.key)).filter(|key| query.contains(key)).collect();
        keys.sort_by(|left, right| if query.reverse { right.cmp(left) } else { left.cmp(right) });
        let (visited, list) = (walk.visited, walk.finish());
        assert_eq!(list.is_cut, keys.len() > query.limit, "{query:?}");
        keys.truncate(query.limit);
        assert_eq!(list.items.iter().map(|it| &it.sort_key[..]).collect::<Vec<_>>(), keys, "{query:?}");
        assert!(list.items.iter().all(|it| it.store_key == Some(query.address(it.sort_key.clone()).store_key)));
        let is_plain = |key| match self.store.snapshot().record(key) {
            ReplicaReply::Record(record) => record::summary_of_verified(&record).unwrap().is_plain,
            other => panic!("{other:?}"),
        };
        assert!(list.items.iter().all(|it| !it.is_plain || is_plain(it.store_key.unwrap())), "{query:?}");
        visited
    }

    #[track_caller]
    fn wait_for_cheap(&self, query: &Query) {
        self.wait_for_cost(query, PAGE_COST);
    }

    #[track_caller]
    fn wait_for_cost(&self, query: &Query, cost: usize) {
        wait_until("a page is cheap", || self.check_list(query) <= cost);
        self.settle();
    }

    /// Those of the expiry index are included only if the prefix asks for them.
    fn entries(&self, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (view, mut entries) = (self.store.shard(0).tables.view().unwrap(), Vec::new());
        let walked = view.walk(TREES, &[FEEDS], &mut |key, value| {
            let is_wanted = key.starts_with(prefix) && key.starts_with(&EXPIRY) == prefix.starts_with(&EXPIRY);
            entries.extend(is_wanted.then(|| (key.to_vec(), value.to_vec())));
            ControlFlow::Continue(())
        });
        walked.unwrap();
        entries
    }

    fn is_complete(&self, scope: &Scope) -> Option<bool> {
        let (key, value) = self.entries(&scope.marker_key()).pop()?;
        Marker::decode(&key, &value).map(|marker| marker.is_complete)
    }
}

#[track_caller]
fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < TEST_TIMEOUT, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

fn value(bytes: impl Into<Bytes>) -> Content {
    let bytes: Bytes = bytes.into();
    Content::Value { hash: value_hash(&bytes), bytes }
}

fn page() -> Query {
    Query { bucket: "default".into(), group: "group".into(), limit: 10, ..Query::default() }
}

fn group() -> Scope {
    Scope::Group(page().prefix())
}

/// Its last byte can change without changing the order.
fn name(number: u64) -> Bytes {
    format!("{number:05}.").into()
}

fn item(number: u64) -> Address {
    page().address(name(number))
}

fn keys(bucket: &'static str, numbers: Range<u64>) -> impl Iterator<Item = Address> {
    numbers.map(move |number| Address::named(bucket, None, name(number)))
}

#[test]
fn a_page_is_cheap_behind_deleted_and_expired_items_and_survives_a_clock_that_goes_back() {
    for reverse in [false, true] {
        let (mut node, query) = (Fixture::new(), Query { reverse, ..page() });
        let nth = |number: u64| item(if reverse { 6_000 - number } else { number });
        node.put((0..6_000).map(nth), 0);
        node.wait_for_cheap(&query);
        assert!(node.check_list(&Query { start: name(3_000), end: name(3_005), ..query.clone() }) <= PAGE_COST);
        node.delete((0..2_500).map(nth));
        node.wait_for_cost(&query, PAGE_COST + LEFT_BEHIND);
        node.put((2_500..5_000).map(nth), 1_000);
        node.now_ms += 10_000;
        node.wait_for_cost(&query, PAGE_COST + LEFT_BEHIND);
        node = node.reopen(usize::MAX);
        assert!(node.check_list(&query) <= PAGE_COST);
        assert_eq!(node.entries(&group().prefix()).len(), 1_000);
        node.now_ms -= 10_000;
        node.wait_for_cheap(&query);
        assert_eq!(node.entries(&group().prefix()).len(), 3_500);
    }
}

#[test]
fn a_bucket_has_an_index_only_while_it_is_small() {
    let node = Fixture::new();
    node.write(keys("default", 0..3_000).map(|address| node.mint(address, value(vec![0_u8; 2_000]), 0)));
    node.put(keys("small", 0..10).chain([Address::named("items", Some(&b"group"[..]), name(0))]), 0);
    assert_eq!(node.check_scan("unwritten", (0, 0)), 0);
    for bucket in ["small", "items"] {
        assert!(node.check_scan(bucket, (0, 0)) > 0);
        node.settle();
        assert_eq!(node.check_scan(bucket, (0, 0)), 0);
    }
    node.put(keys("small", 10..1_100), 0);
    assert_eq!(node.check_scan("small", (0, 0)), 0, "more than one chunk");
    node.write(keys("small", 1_100..4_000).map(|address| node.mint(address, value(vec![0_u8; 1_000]), 0)));
    node.settle();
    assert_eq!((node.is_complete(&SMALL), node.entries(&SMALL.prefix()).len()), (None, 0));
    node.check_scan("small", (0, 0));
}

#[test]
fn eviction_finds_the_entries_of_a_cache_without_reading_its_tombstones() {
    let (node, scope) = (Fixture::new(), Scope::Cache("cache".into()));
    let scan = || {
        let partitions = (0..1 << BITS).map(|prefix| node.store.snapshot().scan_entries("cache", (prefix, BITS), None));
        let records: Vec<_> = partitions.flat_map(|chunk| chunk.unwrap().records).collect();
        (records.len(), records.iter().filter(|(_, it)| record::is_tombstone(it)).count())
    };
    node.put(keys("cache", 0..1_000), 0);
    node.delete(keys("cache", 20..1_000));
    assert!(scan().1 > 0);
    node.settle();
    assert_eq!(scan(), (20, 0));
    node.delete(keys("cache", 0..5));
    node.put(keys("cache", 990..1_010).chain(keys("other", 0..10)), 60_000);
    assert_eq!(scan(), (35, 0));
    node.put(keys("cache", 0..4_000), 0);
    node.settle();
    assert_eq!((node.is_complete(&scope), node.entries(&scope.prefix()).len()), (None, 0));
}

#[test]
fn no_index_is_built_before_the_directory_is_prepared() {
    let node = Fixture::unprepared();
    node.put((0..1_000).map(item).chain(keys("small", 0..10)), 0);
    assert_eq!((node.check_list(&page()), node.check_scan("small", (0, 0))), (1_000, 1_000));
    node.settle();
    assert!(node.entries(&[]).is_empty());
    node.prepare().reopen(usize::MAX).wait_for_cheap(&page());
}

#[test]
fn plain_values_are_marked_only_after_finalization_and_while_they_have_no_sibling() {
    let node = Fixture::new();
    node.put((0..1_000).map(item), 0);
    node.wait_for_cheap(&page());
    let plain = || node.walk(&page()).finish().items.iter().filter(|item| item.is_plain).count();
    let scrub = || {
        node.store.shard(0).request(Job::scrub());
        node.settle();
    };
    scrub();
    assert_eq!(plain(), 0);
    node.store.prepare(ClusterVersion::CONDITIONS).unwrap();
    scrub();
    assert_eq!((plain(), node.check_list(&page())), (10, PAGE_COST));
    node.write([node.merge(&item(3), 7, 1, 0)]);
    assert_eq!((plain(), node.check_list(&page())), (9, PAGE_COST));
    node.delete([item(4)]);
    node.put([item(4)], 0);
    assert_eq!((plain(), node.check_list(&page())), (9, PAGE_COST));
}

#[test]
fn a_list_follows_merges_and_changes_of_expiry() {
    let mut node = Fixture::indexed();
    node.write([node.merge(&item(300), 7, 1, 0)]);
    node.put([item(301)], 1_000);
    node.put([item(301)], 60_000);
    node.now_ms += 1_000;
    assert!(node.check_list(&Query { reverse: true, ..page() }) <= PAGE_COST);
}

#[test]
fn the_first_list_of_a_queue_is_cheap_and_finds_items_that_return_among_the_deleted_ones() {
    let node = Fixture::new();
    node.put((0..3_000).map(item), 0);
    node.wait_for_cheap(&page());
    // The first item to be deleted is in the tables, and the last one only in an overlay.
    let node = node.reopen(usize::MAX);
    node.put((3_000..3_500).map(item), 0);
    for returning in [None, Some(1_700), Some(3), Some(3_496)] {
        node.delete((3..3_497).map(item));
        node.put(returning.map(item), 0);
        let shard = node.store.shard(node.store.shard_of(&item(0).store_key));
        wait_until("the gaps are found", || !shard.indexes.gaps.has_work());
        for reverse in [false, true] {
            assert!(node.check_list(&Query { reverse, ..page() }) <= PAGE_COST + 64, "{returning:?}");
        }
    }
}
