//! Tests for corruption of index entries and records that leaves the keys in order. The page checks detect any other
//! kind.

use std::{ops::ControlFlow, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use dynamo::{group::Query, ident::StoreKey, replica::WriteOperation};

use super::{Fixture, SMALL, group, item, keys, name, page, wait_until};
use crate::{
    index::{entries::is_sound, jobs::Job, ranking::Ranked},
    lmdb::schema::{RECORDS, TREES},
    tests::{BITS, replace_stored, view},
};

type Harm = fn(&mut Vec<u8>, &mut Vec<u8>);

const FLIP_KEY: Harm = |key, _| *key.last_mut().unwrap() ^= 1;
const FLIP_VALUE: Harm = |_, value| value[0] ^= 1;

impl Fixture {
    pub(super) fn indexed() -> Self {
        let node = Self::new();
        node.put((0..300).map(item).chain(keys("small", 0..5)), 0);
        node.wait_for_cheap(&page());
        wait_until("the bucket has an index", || node.check_scan("small", (0, 0)) == 0);
        node
    }

    /// Damages a record on disk, and returns the original.
    pub(super) fn harm_record(&self, store_key: StoreKey) -> Bytes {
        self.checkpoint();
        let sound =
            self.store.shard(0).tables.view().unwrap().get(RECORDS, &store_key.0).unwrap().unwrap().into_bytes();
        let mut damaged = sound.to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        replace_stored(&self.store, &store_key, Some(&damaged[..]));
        sound
    }

    /// Applies `harm` to an index entry on disk. If `harm` empties the key, the entry is deleted.
    pub(super) fn harm(&self, prefix: &[u8], at: usize, harm: Harm) {
        self.settle();
        self.checkpoint();
        let (mut key, mut value) = self.entries(prefix).remove(at);
        let tables = self.store.shard(0).tables.current();
        let mut transaction = tables.env.write_txn().unwrap();
        assert!(tables.trees.delete(&mut transaction, &key).unwrap());
        harm(&mut key, &mut value);
        if !key.is_empty() {
            tables.trees.put(&mut transaction, &key, &value).unwrap();
        }
        transaction.commit().unwrap();
    }
}

#[test]
fn a_damaged_entry_hides_nothing_and_is_rebuilt() {
    let (node, prefix) = (Fixture::indexed(), group().prefix());
    let sound = node.entries(&prefix);
    // The last three make an item look expired, or move it out of its group.
    let harms: [(usize, Harm); 4] =
        [(150, FLIP_KEY), (150, |_, value| value[33] ^= 1), (0, |key, _| key[5] -= 1), (299, |key, _| key[5] += 1)];
    for (at, harm) in harms {
        for reverse in [false, true] {
            node.harm(&prefix, at, harm);
            let query = Query { reverse, limit: 1_000, ..page() };
            wait_until("the entry is rebuilt", || node.check_list(&query) > 0 && node.entries(&prefix) == sound);
            node.wait_for_cheap(&page());
        }
    }
    assert!(node.store.status().is_sound());
    for harm in [FLIP_KEY, FLIP_VALUE] {
        let node = Fixture::indexed();
        node.harm(&SMALL.prefix(), 2, harm);
        assert!(node.check_scan("small", (0, 0)) > 0);
        wait_until("the index is back", || node.check_scan("small", (0, 0)) == 0);
    }
}

#[test]
fn a_walk_does_not_visit_a_damaged_entry_that_is_removed_meanwhile() {
    let (node, prefix) = (Fixture::indexed(), group().prefix());
    node.harm(&prefix, 150, FLIP_KEY);
    let shard = node.store.shard(0);
    let (view, mut is_first) = (shard.tables.view().unwrap(), true);
    let walked = view.walk_verified(TREES, &prefix, true, is_sound, |key, value| {
        if std::mem::take(&mut is_first) {
            shard.report_damaged_index();
            wait_until("the index is removed", || !shard.indexes.is_damaged.load(Ordering::Relaxed) && node.is_idle());
        }
        assert!(value.is_none_or(|value| is_sound(key, value)));
        ControlFlow::Continue(())
    });
    walked.unwrap();
}

#[test]
fn new_entries_do_not_conceal_a_damaged_neighbor() {
    let node = Fixture::indexed();
    node.harm(&group().prefix(), 299, |key, _| key[5] += 1);
    node.put((300..330).map(item), 0);
    node.checkpoint();
    node.wait_for_cheap(&Query { start: name(295), ..page() });
}

#[test]
fn writes_under_a_damaged_marker_are_not_missed() {
    for harm in [FLIP_KEY, FLIP_VALUE] {
        let node = Fixture::indexed();
        node.harm(&group().marker_key(), 0, harm);
        node.put([item(300)], 0);
        node.delete([item(295)]);
        node.check_list(&Query { reverse: true, ..page() });
        node.settle();
        node.checkpoint();
        node.wait_for_cheap(&Query { reverse: true, ..page() });
    }
}

#[test]
fn a_scrub_restores_removed_entries() {
    let node = Fixture::indexed();
    let sound = node.entries(&[]);
    for scope in [group(), SMALL] {
        node.harm(&scope.prefix(), 2, |key, _| key.clear());
    }
    node.store.scrub_indexes();
    node.settle();
    assert_eq!(node.entries(&[]), sound);
}

#[test]
fn an_unreadable_record_blocks_its_group_until_it_is_rebuilt() {
    let (node, store_key) = (Fixture::unprepared(), item(3).store_key);
    node.write((0..300).map(|number| node.add(item(number), 1, 0)));
    node.put(keys("small", 0..5), 0);
    let sound = node.harm_record(store_key);
    let node = node.prepare().reopen(usize::MAX);
    for scope in [group(), SMALL] {
        node.store.shard(0).request(Job::review(scope.clone()));
        node.settle();
        assert_eq!(node.is_complete(&scope), Some(scope == SMALL));
    }
    assert_eq!(node.walk(&page()).unreadable, [store_key]);
    assert!(matches!(node.rank(&page()), Ok(Ranked::Unreadable(key)) if key == store_key));
    node.write([node.add(item(300), 1, 0)]);
    assert!(node.entries(&group().prefix()).pop().unwrap().0.ends_with(&name(300)), "a partial index is kept current");
    let view = view(store_key.id().prefix(BITS));
    node.write([WriteOperation::Rebuild { view, store_key, record: Some(sound), ballot_base: 0 }]);
    node.wait_for_cheap(&page());
    assert_eq!(node.check_ranking(&page()).len(), 301);
}

#[test]
fn an_unreadable_record_that_is_given_up_is_no_longer_counted() {
    let (node, store_key) = (Fixture::new(), item(3).store_key);
    node.store.prepare(dynamo::upgrade::ClusterVersion::CONDITIONS).unwrap();
    node.put((0..300).map(item), 0);
    node.wait_for_cheap(&page());
    node.harm_record(store_key);
    let node = node.reopen(usize::MAX);
    let view = view(store_key.id().prefix(BITS));
    node.write([WriteOperation::Rebuild { view, store_key, record: None, ballot_base: 0 }]);
    assert!(node.walk(&page()).finish().items.iter().all(|it| it.is_plain && it.store_key != Some(store_key)));
    node.wait_for_cheap(&page());
}

#[test]
fn a_new_bucket_index_reports_unreadable_records_and_hides_none() {
    let node = Fixture::unprepared();
    node.put(keys("default", 0..300).chain(keys("small", 0..5)), 0);
    let mut damaged: Vec<StoreKey> = keys("default", 0..1).chain(keys("small", 0..1)).map(|it| it.store_key).collect();
    damaged.sort();
    let sound: Vec<Bytes> = damaged.iter().map(|key| node.harm_record(*key)).collect();
    let node = node.prepare().reopen(usize::MAX);
    wait_until("the bucket has an index", || node.check_scan("small", (0, 0)) == 0);
    node.settle();
    node.store.scrub_indexes();
    node.settle();
    let chunk = node.store.snapshot().scan_bucket(Some("small"), (0, 0), None).unwrap();
    assert_eq!((chunk.records.len(), &chunk.unreadable), (4, &damaged));
    for (store_key, record) in damaged.into_iter().zip(sound) {
        let view = view(store_key.id().prefix(BITS));
        node.write([WriteOperation::Rebuild { view, store_key, record: Some(record), ballot_base: 0 }]);
    }
    assert_eq!(node.check_scan("small", (0, 0)), 1);
    node.store.scrub_indexes();
    node.settle();
    // Scans follow a removed entry until the next checkpoint.
    assert!(node.check_scan("small", (0, 0)) <= 1);
    assert_eq!(node.entries(&SMALL.prefix()).len(), 5);
}

#[test]
fn a_scrub_runs_only_within_its_budget_and_reports_its_end() {
    let node = Fixture::indexed();
    let sound = node.entries(&[]);
    node.harm(&group().prefix(), 2, |key, _| key.clear());
    node.store.scrub_indexes();
    node.store.shard(0).request(Job::review(SMALL));
    wait_until("another job overtakes the scrub", || node.store.shard(0).indexes.jobs.lock().len() == 1);
    let mut budgets = 0;
    wait_until("the scrub ends", || {
        budgets += 1;
        !node.store.continue_index_scrub(Duration::from_micros(1))
    });
    assert!(budgets > 6, "{budgets} budgets of one step each were enough");
    assert_eq!(node.entries(&[]), sound);
    node.store.scrub_indexes();
    node.store.shard(0).damaged("a test says so");
    assert!(!node.store.continue_index_scrub(Duration::ZERO), "a damaged shard would never finish");
}
