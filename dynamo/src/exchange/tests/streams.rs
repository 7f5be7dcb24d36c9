//! Tests for streaming during anti-entropy: which records it transfers, how many requests it takes, and which
//! differences it leaves to the Merkle tree comparison.

use std::vec::Vec;

use super::{Exchange, Owners, PEER, RoundSize, TaskStep, Tick, VIEW, address, record_by};
use crate::exchange::WHOLE_PARTITION;

const KEYS: usize = 4_000;

fn in_sync() -> Owners {
    Owners { streams: true, ..Owners::in_sync(KEYS) }
}

#[test]
fn an_empty_replica_is_filled_in_bounded_pages_without_a_request_per_key() {
    let mut owners = in_sync();
    owners.here.clear();
    assert_eq!(owners.sync(|_| {}).pulled, KEYS as u64);
    assert_eq!(owners.here, owners.there);
    assert_eq!((owners.pages.iter().sum(), owners.keys_listed, owners.operations), (KEYS, 0, 0));
    assert!(owners.pages.len() < 20 && owners.pages.iter().all(|records| *records <= 256), "{:?}", owners.pages);
}

#[test]
fn each_record_goes_only_to_the_side_that_lacks_it_and_siblings_survive() {
    let mut owners = in_sync();
    for number in 0..KEYS {
        let address = address(number);
        match number % 5 {
            0 => owners.here.remove(&address.store_key),
            1 => owners.there.remove(&address.store_key),
            2 => owners.here.insert(address.store_key, record_by(&address, &[1, 2])),
            3 => owners.there.insert(address.store_key, record_by(&address, &[1, 2])),
            _ => owners.here.insert(address.store_key, record_by(&address, &[2])),
        };
    }
    let report = owners.sync(|_| {});
    assert_eq!(owners.here, owners.there);
    assert_eq!(owners.here[&address(4).store_key], record_by(&address(4), &[1, 2]));
    assert_eq!((report.pulled, report.pushed, owners.operations, owners.keys_listed), (2_400, 2_400, 2_400, 0));
}

#[test]
fn sparse_differences_in_all_leaves_cost_three_samples() {
    let mut owners = in_sync();
    for part in 0..=u8::MAX {
        let last = *owners.here.keys().rfind(|key| key.0[0] == part).unwrap();
        owners.here.remove(&last);
    }
    assert_eq!(owners.sync(|_| {}).pulled, 256);
    assert!((1..=3).contains(&owners.pages.len()), "{:?}", owners.pages);
}

#[test]
fn a_stream_resumes_after_a_partly_repaired_child() {
    let mut owners = Owners { streams: true, ..Owners::in_sync(3 * KEYS) };
    let last_of_child = *owners.here.keys().rfind(|key| key.0[0] == 0).unwrap();
    owners.here.retain(|key, _| *key < last_of_child);
    owners.sync(|_| {});
    assert_eq!(owners.here, owners.there);
    assert_eq!(owners.operations, 2, "only the skipped record is repaired by key");
}

#[test]
fn an_abandoned_stream_does_not_count_as_progress() {
    let mut owners = Owners { refuses_ranges: true, ..in_sync() };
    owners.here.clear();
    let (mut exchange, mut answers) = (Exchange::new(VIEW, PEER, 0).streaming(64), Vec::new());
    while owners.keys_listed == 0 {
        answers = match exchange.next(Tick(0), answers, RoundSize::MIN) {
            TaskStep::Ask(asks) => asks.into_iter().map(|ask| owners.answer(ask)).collect(),
            TaskStep::Wait(_) => Vec::new(),
            TaskStep::End(end) => panic!("{end:?}"),
        };
        assert!(exchange.uncovered() > WHOLE_PARTITION / 2);
    }
}

#[test]
fn the_comparison_finds_what_a_stream_missed() {
    for refuses_ranges in [false, true] {
        let mut owners = Owners { skipped: Some(address(7).store_key), refuses_ranges, ..in_sync() };
        owners.here.clear();
        owners.sync(|_| {});
        assert_eq!(owners.here, owners.there);
        assert_eq!(owners.operations, if refuses_ranges { 2 * KEYS } else { 2 });
    }
}

#[test]
fn records_that_are_being_reaped_are_not_streamed_back() {
    let mut owners = in_sync();
    owners.here.clear();
    assert_eq!(owners.sync(|owners| owners.there.clear()).pulled, 0);
}
