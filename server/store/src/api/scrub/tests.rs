//! Tests that one pass of the incremental scrub verifies every record once, however it is interrupted.

use std::{fs, ops::Range, sync::Arc};

use dynamo::{
    layout::{Layout, NodeIndex},
    ring::Ring,
};
use tempfile::TempDir;

use crate::{
    api::store::Store,
    tests::{BITS, config, open, put},
};

const RECORDS: u64 = 3_000;
const PARTITIONS: u32 = 1 << BITS;

fn loaded() -> (TempDir, Store) {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    put(&store, 0..RECORDS, 500);
    (directory, store)
}

fn reopen(directory: &TempDir, store: Store) -> Store {
    store.close();
    Store::open(&config(directory.path())).unwrap()
}

/// Continues the scrub through `partitions`, and returns the number of records verified.
fn scrub(store: &Store, partitions: Range<u32>, bits: u8) -> u64 {
    let mut verified = 0;
    for prefix in partitions {
        loop {
            let step = store.continue_scrub(prefix, bits).unwrap();
            assert!(!step.is_missing);
            verified += step.verified;
            if step.next.is_none() {
                break;
            }
        }
    }
    verified
}

fn split(store: &Store) {
    let before = Layout::round_robin(1, BITS, 1);
    let after = Layout { epoch: 2, parent_hash: before.hash(), ..Layout::round_robin(1, BITS + 1, 1) };
    let mut ring = Ring::new(Arc::new(before));
    ring.push(Arc::new(after)).unwrap();
    assert_eq!(store.adopt(&ring, NodeIndex(0)).unwrap().len(), 2 << BITS);
}

#[test]
fn a_pass_verifies_each_record_once_across_a_split_and_a_restart() {
    let (directory, store) = loaded();
    let mut verified = scrub(&store, 0..20, BITS);
    split(&store);
    assert_eq!(store.shard(0).contradicts_row((BITS, 19)), Ok(false), "a step that a split overtakes finds no damage");
    verified += scrub(&store, 20..40, BITS);
    assert!(verified > RECORDS / 2, "split partitions were skipped");
    let store = reopen(&directory, store);
    verified += scrub(&store, 0..2 * PARTITIONS, BITS + 1);
    assert_eq!(verified, RECORDS);

    store.scrub_progress().complete();
    let store = reopen(&directory, store);
    assert!(store.scrub_progress().has_completed());
    assert_eq!(scrub(&store, 0..2 * PARTITIONS, BITS + 1), RECORDS);
}

#[test]
fn a_requested_pass_starts_over_and_resumes_within_a_partition() {
    let (directory, store) = loaded();
    scrub(&store, 0..20, BITS);
    store.scrub_progress().request();
    let first = store.continue_scrub(0, 0).unwrap();
    assert!(first.next.is_some());
    let store = reopen(&directory, store);
    assert!(store.scrub_progress().is_requested());
    assert_eq!(first.verified + scrub(&store, 0..1, 0), RECORDS);
}

#[test]
fn a_damaged_cursor_skips_no_record() {
    let (directory, mut store) = loaded();
    let path = directory.path().join("data/scrub");
    scrub(&store, 0..20, BITS);
    let sound = fs::read(&path).unwrap();
    let mut flipped = sound.clone();
    flipped[17] ^= 0x80;
    for damaged in [flipped, Vec::new(), sound[..30].to_vec(), vec![0xff; 5_000]] {
        fs::write(&path, damaged).unwrap();
        store = reopen(&directory, store);
        let verified = scrub(&store, 0..20, BITS);
        store = reopen(&directory, store);
        assert_eq!(verified + scrub(&store, 0..PARTITIONS, BITS), RECORDS);
    }
}

#[test]
fn a_pass_continues_if_its_cursor_cannot_be_saved() {
    let (directory, store) = loaded();
    fs::create_dir(directory.path().join("data/scrub")).unwrap();
    let store = reopen(&directory, store);
    assert_eq!(scrub(&store, 0..20, BITS) + scrub(&store, 0..PARTITIONS, BITS), RECORDS);
}
