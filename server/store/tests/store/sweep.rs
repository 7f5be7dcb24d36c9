//! Tests for the store's part in reaping (purging tombstones and expired values): sweeps must find every such record,
//! in pages of bounded size, and the key of every hint must be recorded for the check that precedes a purge.

use std::ops::Range;

use dynamo::{
    hlc::clock_of,
    ident::StoreKey,
    layout::View,
    reap::{Filter, Horizon, Notes, PAGE_RECORDS_MAX, Purpose, Scope},
    replica::WriteOperation,
};
use store::{Store, Submission};

use crate::{
    hints::{self, A, B},
    support::{Worker, address, config, delete, is_stored, open, put, values},
};

const EVERYTHING: View = View { prefix: 0, bits: 0, lo: 1, hi: 1 };

/// A time after all of the tests' writes.
const NOW_MS: u64 = 10_000;

fn dead_at(wall_ms: u64) -> Filter {
    let horizon = Horizon { expired: clock_of(wall_ms), written: clock_of(wall_ms) };
    Filter::new(Scope::All, horizon, Purpose::Remove)
}

fn key(number: usize) -> StoreKey {
    address(&number.to_string()).store_key
}

fn keys(numbers: Range<usize>) -> Vec<StoreKey> {
    let mut keys: Vec<StoreKey> = numbers.map(key).collect();
    keys.sort();
    keys
}

fn delete_all(store: &Store, numbers: Range<usize>) {
    let outcomes = Worker::new(store).run(numbers.map(|number| delete(&number.to_string())).collect());
    assert!(outcomes.iter().all(is_stored));
}

/// Returns the keys that a sweep finds after `after`, across all pages.
fn sweep(store: &Store, view: &View, mut after: Option<StoreKey>, filter: &Filter) -> Vec<StoreKey> {
    let mut found = Vec::new();
    loop {
        let page = store.sweep(view, after, filter).unwrap();
        assert!(page.candidates.len() <= PAGE_RECORDS_MAX, "a page of {}", page.candidates.len());
        found.extend(page.candidates.iter().map(|candidate| candidate.store_key));
        if page.next.is_none() {
            return found;
        }
        assert!(page.next > after, "the sweep does not advance");
        after = page.next;
    }
}

#[test]
fn pages_are_bounded_and_list_each_record_once_however_few_ranges_are_due() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    let mut stored = 0;
    for count in [0, PAGE_RECORDS_MAX, PAGE_RECORDS_MAX + 1, 3 * PAGE_RECORDS_MAX] {
        delete_all(&store, stored..count);
        stored = count;
        for _ in 0..2 {
            assert_eq!(sweep(&store, &EVERYTHING, None, &dead_at(NOW_MS)), keys(0..count));
        }
    }
}

#[test]
fn a_sweep_lists_its_own_keys_and_leaves_the_others_of_their_range_to_be_found() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    delete_all(&store, 0..2_000);
    let all = keys(0..2_000);
    let pair = all.windows(2).find(|pair| pair[0].0[..2] == pair[1].0[..2] && pair[0].0[2] >> 4 != pair[1].0[2] >> 4);
    let neighbors = pair.expect("two partitions of 20 bits in one range of the index");
    for bits in [20, 16, 6] {
        for neighbor in neighbors {
            let view = View { prefix: neighbor.id().prefix(bits), bits, lo: 1, hi: 1 };
            let own: Vec<StoreKey> = all.iter().copied().filter(|key| key.id().prefix(bits) == view.prefix).collect();
            assert_eq!(sweep(&store, &view, None, &dead_at(NOW_MS)), own, "{bits} bits");
        }
    }
    let one = Filter { scope: Scope::Key(neighbors[1]), ..dead_at(NOW_MS) };
    assert_eq!(sweep(&store, &EVERYTHING, None, &one), [neighbors[1]]);
    let other = Filter { scope: Scope::Bucket("other".to_owned()), ..dead_at(NOW_MS) };
    assert!(sweep(&store, &EVERYTHING, None, &other).is_empty());
    let rest: Vec<StoreKey> = all.iter().copied().filter(|key| *key > neighbors[0]).collect();
    assert_eq!(sweep(&store, &EVERYTHING, Some(neighbors[0]), &dead_at(NOW_MS)), rest, "from the middle of a range");
    assert_eq!(sweep(&store, &EVERYTHING, None, &dead_at(NOW_MS)), all);
}

#[test]
fn records_that_are_written_during_sweeps_are_found() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..20).for_each(|round| delete_all(&store, 50 * round..50 * (round + 1))));
        while !writer.is_finished() {
            sweep(&store, &EVERYTHING, None, &dead_at(NOW_MS));
        }
    });
    assert_eq!(sweep(&store, &EVERYTHING, None, &dead_at(NOW_MS)), keys(0..1_000));
}

#[test]
fn a_value_is_found_once_it_has_expired_also_after_earlier_sweeps_and_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(directory.path());
    let check = |store: &Store| {
        for (wall_ms, count) in [(NOW_MS, 0), (20_499, 0), (20_500, 1), (NOW_MS, 0), (u64::MAX, 1)] {
            assert_eq!(sweep(store, &EVERYTHING, None, &dead_at(wall_ms)), keys(0..count), "at {wall_ms}");
        }
    };
    let store = open(&config);
    assert!(sweep(&store, &EVERYTHING, None, &dead_at(NOW_MS)).is_empty());
    let mut expiring = put("0", "session");
    if let WriteOperation::Mint { write, .. } = &mut expiring {
        write.expires = clock_of(20_500);
    }
    assert!(Worker::new(&store).run(vec![expiring, put("1", "kept")]).iter().all(is_stored));
    check(&store);
    drop(store);
    check(&open(&config));
}

#[test]
fn submitted_writes_are_readable_after_the_barrier() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    let worker = Worker::new(&store);
    let batch = (0..200).map(|number| Submission { token: None, operation: put("0", number.to_string()) });
    store.submit(store.shard_of(&key(0)), &worker.queue, batch.collect()).expect("the queue is empty");
    store.wait_for_submitted().unwrap();
    assert_eq!(values(&store, "0").unwrap(), ["199"]);
}

#[test]
fn hints_are_noted_past_the_first_page() {
    const HINTS: usize = 16_384 + 100;
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    let (mut worker, object) = (Worker::new(&store), hints::object(1, "v"));
    let keep = |number: usize| hints::keep([A, B][number % 2], &number.to_string(), &object);
    for first in (0..HINTS).step_by(2_048) {
        let batch = (first..HINTS.min(first + 2_048)).map(keep).collect();
        assert!(hints::run(&mut worker, batch).iter().all(is_stored));
    }
    let notes = store.hints().start_key_tracking(Notes::new(1)).unwrap();
    assert!((0..HINTS).all(|number| notes.covers(0, &key(number))));
}

#[test]
fn a_hint_that_comes_and_goes_during_an_audit_is_noted() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&config(directory.path()));
    let (mut worker, object) = (Worker::new(&store), hints::object(1, "v"));
    let covered = |notes: Notes| [0, 1, 2].map(|number| notes.covers(0, &key(number)));
    hints::one(&mut worker, hints::keep(A, "0", &object));
    assert_eq!(covered(store.hints().start_key_tracking(Notes::new(1)).unwrap()), [true, false, false]);
    hints::one(&mut worker, hints::mint(A, "1", "v"));
    for (name, hint) in hints::list(store.hints(), A, 10, 1 << 20) {
        assert!(is_stored(&hints::one(&mut worker, hints::delivered(&name, &hint))));
    }
    assert_eq!(covered(store.hints().stop_noting()), [true, true, false]);
    assert_eq!(covered(store.hints().start_key_tracking(Notes::new(2)).unwrap()), [false; 3]);
}
