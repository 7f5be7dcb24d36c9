//! Tests for the expiry index: which records a sweep (a search for tombstones and expired values) finds, and how much
//! it reads.

use std::{mem, ops::Range, sync::atomic::Ordering};

use dynamo::{
    ident::StoreKey,
    layout::{Layout, View},
    reap::{Filter, Horizon, PAGE_RECORDS_MAX, Purpose, Scope},
    replica::{MoveOperation, WriteOperation},
    version::Content,
};

use super::{Fixture, item, keys, value, wait_until};
use crate::{
    api::store::Store,
    config::StoreConfig,
    expiry::{
        entry::{Entry, Location, OVERDUE},
        index::{ALL_KEYS, CORRECTIONS_MAX, Header},
        query::SLOTS_MAX,
    },
    lmdb::schema::{EXPIRY, RECORDS},
    tests::{BITS, config, view},
};

const DAY_MS: u64 = 86_400_000;

impl Fixture {
    /// Waits until the index is complete and has been corrected.
    fn built(self) -> Self {
        let shard = self.store.shard(0);
        wait_until("the index is built", || {
            shard.queue.wake();
            shard.expiry.header().is_some_and(|it| it.covered == ALL_KEYS) && shard.expiry.corrections.lock().is_empty()
        });
        self.checkpoint();
        self
    }

    /// Returns the keys that a sweep finds, and how many entries and records it reads.
    fn sweep_until(&self, horizon: Horizon, purpose: Purpose) -> (Vec<StoreKey>, (usize, usize)) {
        let filter = Filter::new(Scope::All, horizon, purpose);
        let filter = Filter { rules: Some(Layout::round_robin(3, 2, 3).into()), ..filter };
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = self.store.sweep(&View { bits: 0, ..view(0) }, after, &filter).unwrap();
            found.extend(page.candidates.iter().map(|candidate| candidate.store_key));
            after = page.next;
            if after.is_none() {
                return (found, mem::take(&mut *self.store.shard(0).expiry.reads.lock()));
            }
        }
    }

    /// Like `sweep_until` at the current time, but reports only the number of records read.
    fn sweep(&self, purpose: Purpose) -> (Vec<StoreKey>, usize) {
        let now = self.now();
        let (found, (_, records)) = self.sweep_until(Horizon { expired: now, written: now }, purpose);
        (found, records)
    }

    fn locations(&self) -> Vec<Location> {
        self.entries(&EXPIRY).iter().filter_map(|(key, _)| Location::decode(key)).collect()
    }

    fn record(&self, number: u64) -> Vec<u8> {
        let view = self.store.shard(0).tables.view().unwrap();
        view.get(RECORDS, &item(number).store_key.0).unwrap().unwrap().to_vec()
    }

    /// Adds 16 MiB without TTLs, and restarts with a size limit of which `percent` and a half are used.
    fn filled_to(self, percent: u64) -> Self {
        let usage = |store: &Store| {
            // The writer measures after it has answered the first.
            (0..2).for_each(|_| store.shard(0).queue.wait_for_checkpoint());
            store.shard(0).gauges.space.lock().usage
        };
        for first in (0..32).step_by(8) {
            self.write(keys("default", first..first + 8).map(|key| self.mint(key, value(vec![0_u8; 512 << 10]), 0)));
        }
        let Self { store, directory, now_ms } = self.reopen(usize::MAX);
        let max_bytes = Some(usage(&store).live_bytes * 200 / (2 * percent + 1));
        drop(store);
        let store = Store::open(&StoreConfig { max_bytes, ..config(directory.path()) }).unwrap();
        assert_eq!(usage(&store).used_percent(), percent);
        Self { store, directory, now_ms }
    }

    fn covered(&self) -> Option<StoreKey> {
        self.store.shard(0).expiry.header().map(|header| header.covered)
    }

    /// Writes as a release without the index does.
    fn bypass_index(&self, write: impl FnOnce()) {
        let before = self.entries(&EXPIRY);
        write();
        self.checkpoint();
        let (after, tables) = (self.entries(&EXPIRY), self.store.shard(0).tables.current());
        let mut transaction = tables.env.write_txn().unwrap();
        after.iter().for_each(|(key, _)| assert!(tables.trees.delete(&mut transaction, key).unwrap()));
        before.iter().for_each(|(key, value)| tables.trees.put(&mut transaction, key, value).unwrap());
        transaction.commit().unwrap();
    }
}

fn items(numbers: Range<u64>) -> Vec<StoreKey> {
    let mut keys: Vec<StoreKey> = numbers.map(|number| item(number).store_key).collect();
    keys.sort();
    keys
}

fn partition() -> View {
    view(item(0).store_key.id().prefix(BITS))
}

#[test]
fn a_sweep_reads_only_what_is_due_also_after_a_restart_or_a_crash() {
    for live in [100, 3_000] {
        let mut node = Fixture::new().built();
        node.put(keys("default", 0..live), 0);
        node.put(keys("sessions", 0..live).chain((0..200).map(item)), DAY_MS);
        node.delete((0..50).map(item));
        node.put((50..120).map(item), 1_000);
        node.put((100..120).map(item), 2 * DAY_MS);
        node.now_ms += 1_000;
        for node in [node.crashed(), node.reopen(usize::MAX)] {
            let (found, (entries, records)) = node.sweep_until(Horizon::agreed(vec![node.now_ms], 0), Purpose::Remove);
            assert_eq!((found, records), (items(0..100), 100));
            assert!(entries < 200, "{entries} entries beside {live} keys");
        }
    }
}

#[test]
fn a_record_has_one_entry_whatever_wrote_it_and_none_once_it_has_moved_away() {
    let mut node = Fixture::new().built();
    for days in [3, 1, 365] {
        node.put((0..50).map(item), days * DAY_MS);
    }
    node.put((40..50).map(item), 0);
    node.write((50..60).map(|number| node.merge(&item(number), 1, 1, 1_000)));
    node.now_ms += 1_000;
    assert_eq!((node.sweep(Purpose::Remove), node.locations().len()), ((items(50..60), 10), 50));
    let view = View { lo: 2, hi: 2, ..partition() };
    node.write([WriteOperation::Move(MoveOperation::Adopt { view })]);
    node.write([WriteOperation::Move(MoveOperation::Drop { view, records_max: 100 })]);
    assert_eq!(node.locations(), []);
}

#[test]
fn without_a_grace_period_future_deletes_are_due_and_future_expiries_are_not() {
    let node = Fixture { now_ms: DAY_MS, ..Fixture::new().built() };
    node.delete([item(0)]);
    node.put([item(1)], 1_000);
    let (found, (_, records)) = node.sweep_until(Horizon::agreed(vec![1_000], 0), Purpose::Remove);
    assert_eq!((found, records), (items(0..1), 1));
}

#[test]
fn sweeps_for_values_reread_neither_tombstones_nor_values_that_they_cannot_free() {
    let mut node = Fixture::new().built();
    node.delete((100..300).map(item));
    node.write((0..10).map(|number| node.mint(item(number), value(vec![0_u8; 100]), 1_000)));
    node.write((10..20).map(|number| node.add(item(number), 1, 1_000)));
    node.now_ms += 1_000;
    assert_eq!(node.sweep(Purpose::Strip), (items(0..10), 20));
    let node = node.built();
    assert_eq!(node.sweep(Purpose::Strip), (items(0..10), 10));
    assert_eq!(node.sweep(Purpose::Remove).0.len(), 220);
}

#[test]
fn a_backlog_of_many_slots_and_pages_is_found_whole_and_merged() {
    let (mut node, count) = (Fixture::new().built(), 2 * PAGE_RECORDS_MAX as u64 + 1);
    let ttl_ms = |number| (1 + number % (SLOTS_MAX as u64 + 1)) << 16;
    node.write((0..count).map(|number| node.mint(item(number), value("v"), ttl_ms(number))));
    node.now_ms += DAY_MS;
    wait_until("the slots are merged", || {
        node.checkpoint();
        let is_merged = node.locations().iter().all(|location| location.slot == OVERDUE);
        assert_eq!(node.sweep(Purpose::Remove).0, items(0..count));
        is_merged
    });
    // As a sweep does that has taken the header before the merge, and its view after it.
    let entry = Entry::of(item(0).store_key, &node.record(0)).unwrap();
    node.store.shard(0).correct_expiry(entry.location.overdue(), Some(entry), &node.record(0));
    let node = node.built();
    assert!(node.locations().iter().all(|location| location.slot == OVERDUE));
    let node = Fixture { now_ms: 100_000, ..node.crashed() };
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 0), "entries keep their times");
    node.put((0..count).map(item), 0);
    assert_eq!(node.locations(), []);
}

#[test]
fn due_entries_are_found_among_more_of_their_slot_than_a_page_visits() {
    let mut node = Fixture::new().built();
    for first in (100..18_100).step_by(6_000) {
        node.put(keys("default", first..first + 6_000), 2_000);
    }
    node.put((0..100).map(item), 1_000);
    let late: Vec<_> = keys("late", 0..500).filter(|address| address.store_key.0[0] > 0xf0).collect();
    node.put(late.clone(), 1_000);
    node.checkpoint();
    node.now_ms += 1_000;
    let (found, records) = node.sweep(Purpose::Remove);
    assert_eq!((found.len(), records), (100 + late.len(), 100 + late.len()));
}

#[test]
fn an_existing_store_is_swept_whole_before_during_and_after_its_build() {
    let mut node = Fixture::unprepared();
    node.put((0..5_000).map(item), DAY_MS);
    node.delete((0..100).map(item));
    node.now_ms += 1_000;
    assert_eq!((node.sweep(Purpose::Remove), node.entries(&EXPIRY)), ((items(0..100), 5_000), vec![]));
    let node = node.prepare();
    node.delete((100..200).map(item));
    let node = Fixture { now_ms: node.now_ms + 1_000, ..node };
    for node in [node.crashed(), node] {
        assert_eq!(node.sweep(Purpose::Remove).0, items(0..200));
        let node = node.built();
        assert_eq!((node.sweep(Purpose::Remove), node.locations().len()), ((items(0..200), 200), 5_000));
        node.store.shard(0).expiry.publish(Header { covered: items(0..200)[100], ..Header::EMPTY });
        assert_eq!(node.sweep(Purpose::Remove).0, items(0..200), "half built");
    }
}

#[test]
fn an_index_is_rebuilt_after_a_release_without_it_has_written() {
    let node = Fixture::new().built();
    node.put((0..20).map(item), 365 * DAY_MS);
    node.bypass_index(|| {
        node.put((0..10).map(item), 1_000);
        node.put((10..20).map(item), 0);
    });
    let node = Fixture { now_ms: DAY_MS, ..node.reopen(usize::MAX) };
    assert_eq!(node.sweep(Purpose::Remove).0, items(0..10));
    assert_eq!(node.built().locations().len(), 10);
}

#[test]
fn a_stale_entry_is_read_once_and_does_not_select_its_renewed_key() {
    let mut node = Fixture::new().built();
    node.put([item(0)], 1_000);
    node.delete([item(1)]);
    node.bypass_index(|| node.put([item(0), item(1)], 0));
    node.now_ms += 1_000;
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 2));
    assert_eq!(node.built().sweep(Purpose::Remove), (vec![], 0));
}

#[test]
fn a_correction_does_not_undo_a_later_write() {
    let mut node = Fixture::new().built();
    node.put([item(0)], 1_000);
    let judged = node.record(0);
    node.put([item(0)], 1_000);
    node.store.shard(0).correct_expiry(node.locations()[0], None, &judged);
    node.now_ms += 1_000;
    assert_eq!(node.built().sweep(Purpose::Remove), (items(0..1), 1));
}

#[test]
fn a_scrub_restores_lost_and_damaged_entries() {
    let node = Fixture::new().built();
    node.put((0..5).map(item), 1_000);
    node.harm(&EXPIRY, 5, |key, _| key.clear());
    node.harm(&EXPIRY, 4, |key, _| key[38] ^= 1);
    node.harm(&EXPIRY, 3, |_, value| value[7] ^= 1);
    node.harm(&EXPIRY, 1, |key, _| key.push(0));
    let node = Fixture { now_ms: DAY_MS, ..node };
    assert_eq!(node.sweep(Purpose::Remove).0, items(0..5)[1..2]);
    assert_eq!(node.store.scrub_partition(partition().prefix, BITS, None).unwrap().next, None);
    assert_eq!(node.built().sweep(Purpose::Remove), (items(0..5), 5));
}

#[test]
fn on_a_full_disk_a_delete_adds_no_entry_and_has_sweeps_walk_instead() {
    let node = Fixture::new().built();
    node.write([node.mint(item(0), Content::Tombstone, 0)]);
    let (store_key, tombstone) = (item(0).store_key, node.record(0));
    assert!(Entry::of(store_key, &tombstone).is_some());
    let mut edit = node.store.shard(0).expiry.edit().unwrap();
    edit.may_grow = false;
    edit.replace(store_key, None, Some(&tombstone));
    assert!(edit.changes.is_empty() && edit.header.covered < store_key);
}

#[test]
fn from_83_percent_a_build_stops_only_at_a_missing_entry() {
    let last = (0..10).map(item).max_by_key(|address| address.store_key).unwrap();
    let upgraded = |percent| {
        let node = Fixture::unprepared();
        node.put((0..10).map(item), 0);
        node.put([last.clone()], 1_000);
        Fixture { now_ms: DAY_MS, ..node.filled_to(percent).prepare() }
    };
    assert_eq!(upgraded(82).built().locations().len(), 1);

    let (node, previous) = (upgraded(83), Some(items(0..10)[8]));
    node.store.shard(0).queue.wake();
    wait_until("the build reaches the expired record", || node.covered() >= previous);
    assert_eq!(node.sweep(Purpose::Remove).0, [last.store_key]);
    assert_eq!((node.covered(), node.locations()), (previous, vec![]));
    node.put([last], 0);
    assert_eq!(node.built().sweep(Purpose::Remove), (vec![], 0));
}

#[test]
fn from_98_percent_a_tombstone_has_no_entry_and_is_still_found() {
    for (percent, entries) in [(97, 1), (98, 0)] {
        let node = Fixture::new().built();
        node.put([item(0)], 0);
        let mut node = node.filled_to(percent);
        node.delete([item(0)]);
        node.now_ms += 1_000;
        assert_eq!((node.sweep(Purpose::Remove).0, node.locations().len()), (items(0..1), entries), "{percent}%");
    }
}

#[test]
fn a_counter_with_concurrent_versions_is_read_again_only_when_it_changes_or_expires() {
    let mut node = Fixture::new().built();
    for actor in [1, 2] {
        node.write([node.merge(&item(0), actor, 1, 0), node.merge(&item(1), actor, 1, 1_000)]);
    }
    node.now_ms += 1;
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 2));
    node = node.built();
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 0));
    node.write([node.merge(&item(0), 3, 1, 0)]);
    node.now_ms += 1;
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 1));
    node.now_ms += 1_000;
    assert_eq!(node.built().sweep(Purpose::Remove), (items(1..2), 1));
}

#[test]
fn a_later_sweep_repeats_the_corrections_that_a_full_queue_has_dropped() {
    let mut node = Fixture::new().built();
    node.put([item(0)], 1_000);
    node.bypass_index(|| node.put([item(0)], 0));
    node.now_ms += 1_000;
    let (index, location) = (&node.store.shard(0).expiry, node.locations()[0]);
    node.store.shard(0).indexes.is_enabled.store(false, Ordering::Release);
    node.checkpoint();
    (0..CORRECTIONS_MAX).for_each(|_| index.correct(location, None, b"an earlier record"));
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 1));
    assert_eq!(index.corrections.lock().len(), CORRECTIONS_MAX);
    node.store.shard(0).indexes.is_enabled.store(true, Ordering::Release);
    let node = node.built();
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 1));
    assert_eq!(node.built().locations(), []);
}
