//! The index of dead records: what sweeps find, and how many records they read.

use std::ops::Range;

use dynamo::{
    ident::StoreKey,
    layout::{Layout, View},
    reap::{Filter, Horizon, PAGE_RECORDS_MAX, Purpose, Scope},
};

use super::{Fixture, item, keys, value};
use crate::{shard::dead_index::DueChange, tests::view};

const DAY_MS: u64 = 86_400_000;

impl Fixture {
    /// With room for this many entries, and past its first sweep.
    fn swept(entries_max: usize) -> Self {
        let node = Self::new();
        node.store.shard(0).dead.limit(entries_max);
        node.sweep(Purpose::Remove);
        node
    }

    /// Sweeps without a grace period. Returns the keys that it found, and how many records it read.
    fn sweep(&self, purpose: Purpose) -> (Vec<StoreKey>, usize) {
        let filter = Filter::new(Scope::All, Horizon::agreed(vec![self.now_ms], 0), purpose);
        let filter = Filter { rules: Some(Layout::round_robin(3, 2, 3).into()), ..filter };
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = self.store.sweep(&View { bits: 0, ..view(0) }, after, &filter).unwrap();
            found.extend(page.candidates.iter().map(|candidate| candidate.store_key));
            after = page.next;
            if after.is_none() {
                return (found, self.store.shard(0).dead.take_reads());
            }
        }
    }
}

fn items(numbers: Range<u64>) -> Vec<StoreKey> {
    let mut keys: Vec<StoreKey> = numbers.map(|number| item(number).store_key).collect();
    keys.sort();
    keys
}

#[test]
fn a_sweep_reads_only_dead_records_however_many_others_will_expire() {
    for live in [200, 2_000] {
        let mut node = Fixture::swept(128);
        node.put(keys("default", 0..live), 0);
        node.put((0..live).map(item), DAY_MS);
        node.delete((0..50).map(item));
        node.put((50..120).map(item), 1_000);
        node.put((100..120).map(item), 2 * DAY_MS);
        node.now_ms += 1_000;
        assert_eq!(node.sweep(Purpose::Remove), (items(0..100), 100));
        node = node.reopen(usize::MAX);
        node.store.shard(0).dead.limit(128);
        assert_eq!(node.sweep(Purpose::Remove), (items(0..100), 2 * live as usize));
        assert_eq!(node.sweep(Purpose::Remove), (items(0..100), 100));
    }
}

#[test]
fn sweeps_for_values_reread_neither_tombstones_nor_values_that_they_cannot_free() {
    let mut node = Fixture::swept(32);
    node.delete((100..200).map(item));
    assert_eq!(node.sweep(Purpose::Strip), (vec![], 100));
    node.delete((200..300).map(item));
    node.write((0..10).map(|number| node.mint(item(number), value(vec![0_u8; 100]), 1_000)));
    node.write((10..20).map(|number| node.add(item(number), 1, 1_000)));
    node.now_ms += 1_000;
    assert_eq!(node.sweep(Purpose::Strip), (items(0..10), 20));
    assert_eq!(node.sweep(Purpose::Strip), (items(0..10), 10));
    assert_eq!(node.sweep(Purpose::Remove).0.len(), 220);
}

#[test]
pub(super) fn every_sweep_finds_all_dead_records_also_past_the_limit_of_entries() {
    let mut node = Fixture::swept(16);
    let counts = [0, 16, 17, 100, PAGE_RECORDS_MAX as u64 + 100];
    for (seconds, pair) in (1..).zip(counts.windows(2)) {
        node.put((pair[0]..pair[1]).map(item), 1_000 * seconds);
    }
    for count in counts {
        for _ in 0..2 {
            assert_eq!(node.sweep(Purpose::Remove).0, items(0..count));
        }
        node.now_ms += 1_000;
    }
    // With room for all entries, no eviction marks the rest of a walk as due.
    assert_eq!(Fixture { now_ms: DAY_MS, ..node.reopen(usize::MAX) }.sweep(Purpose::Remove).0, items(0..counts[4]));
}

#[test]
pub(super) fn a_stale_entry_is_read_once_and_does_not_select_its_renewed_key() {
    let mut node = Fixture::swept(16);
    node.put([item(0)], 1_000);
    node.delete([item(1)]);
    node.put([item(0), item(1)], 0);
    node.now_ms += 1_000;
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 2));
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 0));
}

#[test]
pub(super) fn a_record_whose_entry_was_lost_is_found_after_a_scrub() {
    let node = Fixture::swept(16);
    node.put([item(0)], 1_000);
    let loss = DueChange { key: item(0).store_key, before: Some(node.expiry(1_000)), after: None };
    node.store.shard(0).dead.update(&[loss]);
    let node = Fixture { now_ms: DAY_MS, ..node };
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 0));
    node.store.scrub_indexes();
    assert_eq!(node.sweep(Purpose::Remove), (items(0..1), 1));
}

#[test]
fn a_counter_with_concurrent_versions_is_read_again_only_when_it_changes_or_expires() {
    let mut node = Fixture::swept(16);
    for actor in [1, 2] {
        node.write([node.merge(&item(0), actor, 1, 0), node.merge(&item(1), actor, 1, 1_000)]);
    }
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 2));
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 0));
    node.write([node.merge(&item(0), 3, 1, 0)]);
    assert_eq!(node.sweep(Purpose::Remove), (vec![], 1));
    node.now_ms += 1_000;
    assert_eq!(node.sweep(Purpose::Remove), (items(1..2), 1));
}
