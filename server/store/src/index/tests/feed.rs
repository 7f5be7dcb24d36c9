//! Tests for the change feed's logs, which share a table with the indexes. A reader must either receive every change or
//! be notified of a gap.

use bytes::Bytes;
use dynamo::{
    feed::log::{ALL_BUCKETS, Position, Request},
    operation::ErrorCode,
    replica::WriteOperation,
    segment::Segment,
};

use super::{Fixture, item, keys, name, wait_until};
use crate::{
    api::store::Store,
    config::StoreConfig,
    lmdb::schema::FEEDS,
    tests::{BITS, config, view},
};

const DAY_MS: u64 = 86_400_000;

fn request(bucket: &str) -> Request {
    Request { bucket: bucket.to_owned(), limit: 7, ..Request::default() }
}

impl Fixture {
    fn logging(self, buckets: &[&str], retention_ms: u64) -> Self {
        self.store.set_feeds(buckets.iter().map(|name| ((*name).to_owned(), retention_ms)).collect());
        self.checkpoint();
        self
    }

    fn end(&self) -> Vec<Position> {
        self.store.read_feed(&request("default")).unwrap().end
    }

    /// Returns the logged keys, sorted, or `None` if the log reports a gap.
    fn read_log(&self, mut request: Request) -> Option<Vec<Bytes>> {
        let mut keys = Vec::new();
        loop {
            let page = Some(self.store.read_feed(&request).unwrap()).filter(|page| page.gap.is_none())?;
            assert!(page.entries.len() <= request.limit as usize);
            keys.extend(page.entries.into_iter().map(|entry| entry.key));
            if page.next == page.end {
                keys.sort();
                return Some(keys);
            }
            request.after = page.next;
        }
    }

    fn logged_after(&self, after: &[Position]) -> Option<Vec<Bytes>> {
        self.read_log(Request { after: after.to_vec(), ..request("default") })
    }
}

#[test]
fn a_write_wakes_only_the_readers_of_the_logs_that_have_it() {
    let node = Fixture::new().logging(&["default", "quiet", ALL_BUCKETS], DAY_MS);
    let readers = ["default", "quiet", "without-own-log"].map(|bucket| node.store.feed_changes(bucket));
    node.put(keys("default", 0..10), 0);
    assert_eq!(readers.each_ref().map(|reader| reader.has_changed().unwrap()), [true, false, true]);
    let _node = node.logging(&["without-own-log"], DAY_MS);
    assert!(readers.iter().all(|reader| reader.has_changed().is_err()), "each has to choose its log again");
}

#[test]
fn the_log_survives_a_crash_and_an_old_copy_rejects_later_positions() {
    let node = Fixture::new().logging(&["default"], DAY_MS);
    node.put(keys("default", 0..200), 0);
    let (copy, common) = (node.crashed(), node.end());
    node.put(keys("default", 200..205), 0);
    // Existing logs stay enabled after a restart, even before the node configures them.
    copy.put(keys("default", 300..310), 0);
    let copy = copy.logging(&["default"], DAY_MS);
    assert_eq!(copy.logged_after(&[]), Some((0..200).chain(300..310).map(name).collect()));
    assert_eq!(copy.logged_after(&common), Some((300..310).map(name).collect()));
    assert_eq!((copy.logged_after(&node.end()), node.logged_after(&copy.end())), (None, None));
}

#[test]
fn the_log_has_items_deletes_and_expiries_but_not_the_reaping_of_tombstones() {
    let mut node = Fixture::new().logging(&["default"], DAY_MS);
    node.put([item(0)], 1_000);
    node.delete(keys("default", 1..2).chain(keys("other", 2..3)));
    assert_eq!(node.logged_after(&[]), Some(vec![name(1), item(0).key]));
    let written = node.end();
    node.now_ms += 10_000;
    node.write(node.scan(None, (0, 0)).iter().map(|record| {
        let store_key = dynamo::ident::StoreKey::of(&record.bucket, &record.key);
        WriteOperation::Reap {
            view: view(store_key.id().prefix(BITS)),
            store_key,
            digest: record.digest,
            clock: node.now(),
        }
    }));
    assert_eq!(node.logged_after(&written), Some(vec![item(0).key]));
    assert_eq!(node.store.read_feed(&request("other")).unwrap_err().code, ErrorCode::InvalidRequest);
}

#[test]
fn the_log_of_all_buckets_serves_each_bucket_and_segment_across_shards() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(&StoreConfig { shards: Some(4), ..config(directory.path()) }).unwrap();
    store.create_partitions((0..1 << BITS).map(view)).unwrap();
    let node = Fixture { store, directory, now_ms: 1 }.prepare().logging(&[ALL_BUCKETS], DAY_MS);
    node.put(keys("default", 0..100).chain(keys("other", 100..200)), 0);
    assert_eq!(node.read_log(request(ALL_BUCKETS)), Some((0..200).map(name).collect()));
    for segment in (0..3).map(|index| Segment::new(index, 3).unwrap()) {
        let expected = (100..200).map(name).filter(|key| segment.contains_key(b"other", key));
        assert_eq!(node.read_log(Request { segment, ..request("other") }), Some(expected.collect()));
    }
}

#[test]
fn a_reader_changes_over_from_the_log_of_all_buckets_without_a_gap() {
    let node = Fixture::new().logging(&[ALL_BUCKETS], DAY_MS);
    node.put(keys("default", 0..1), 0);
    let behind = node.end();
    node.put(keys("default", 1..20).chain(keys("other", 100..120)), 0);
    let (level, node) = (node.end(), node.logging(&[ALL_BUCKETS, "default"], DAY_MS));
    assert_eq!(node.logged_after(&level), Some(Vec::new()));
    node.put(keys("default", 20..30), 0);
    assert_eq!(node.logged_after(&behind), Some((1..30).map(name).collect()));
    assert_eq!(node.logging(&["default"], DAY_MS).logged_after(&behind), None);
}

#[test]
fn a_log_that_was_off_for_a_write_has_a_gap() {
    let node = Fixture::new().logging(&["default"], DAY_MS);
    node.put(keys("default", 0..1), 0);
    let (before, node) = (node.end(), node.logging(&[], 0));
    node.put(keys("default", 1..2), 0);
    let node = node.logging(&["default"], DAY_MS);
    let start = node.end();
    node.put(keys("default", 2..3), 0);
    assert_eq!((node.logged_after(&[]), node.logged_after(&before)), (None, None));
    assert_eq!(node.logged_after(&start), Some(vec![name(2)]));
}

#[test]
fn a_damaged_or_missing_block_is_a_gap_in_the_log() {
    let node = Fixture::new().logging(&["default"], DAY_MS);
    let ends = [0, 1, 2, 3, 4].map(|number| {
        node.put(keys("default", number..number + 1), 0);
        node.end()
    });
    node.harm(&[FEEDS], 1, |key, _| key.clear());
    assert_eq!(node.logged_after(&ends[0]), None);
    node.harm(&[FEEDS], 2, |_, block| block[52] ^= 1);
    assert_eq!(node.logged_after(&ends[1]), None);
    assert_eq!(node.logged_after(&ends[3]), Some(vec![name(4)]));
}

#[test]
fn the_removal_of_a_damaged_record_is_a_gap_in_every_log() {
    let node = Fixture::new().logging(&["default", "other"], DAY_MS);
    node.put(keys("default", 0..2), 0);
    let (before, store_key) = (node.end(), dynamo::ident::StoreKey::of(b"default", &name(0)));
    node.harm_record(store_key);
    // The cache still has the intact record.
    let node = node.crashed().logging(&["default", "other"], DAY_MS);
    let view = view(store_key.id().prefix(BITS));
    node.write([WriteOperation::Rebuild { view, store_key, record: None, ballot_base: 0 }]);
    let (start, node) = (node.end(), node.crashed().logging(&["default", "other"], DAY_MS));
    node.put(keys("default", 2..3), 0);
    assert_eq!((node.logged_after(&before), node.read_log(request("other"))), (None, None));
    assert_eq!(node.logged_after(&start), Some(vec![name(2)]));
    let has_lost_key = |after| node.store.read_feed(&Request { after, ..request("default") }).unwrap().has_lost_key;
    assert_eq!([before, start, Vec::new()].map(has_lost_key), [true, false, false]);
}

#[test]
fn an_expired_or_disabled_log_frees_its_blocks_and_its_end_stays_valid() {
    let node = Fixture::new().logging(&["default", "other"], DAY_MS);
    node.put(keys("default", 0..200).chain(keys("other", 0..200)), 0);
    let (end, node) = (node.end(), node.logging(&["default"], 1));
    wait_until("the logs are empty", || {
        node.store.shard(0).queue.wake();
        node.store.feed_bytes() == 0
    });
    assert!(node.entries(&[FEEDS]).is_empty());
    let node = node.logging(&["default"], DAY_MS);
    node.put(keys("default", 0..1), 0);
    assert_eq!((node.logged_after(&[]), node.logged_after(&end)), (None, Some(vec![name(0)])));
}
