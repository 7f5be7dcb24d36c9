//! Tests that apply every kind of corruption to every kind of LMDB page, with the store closed and with it open. No key
//! may read as absent, no record may be wrong, the process must not crash, and a restart must repair the shard unless
//! records were destroyed.

use std::{fs, path::Path};

use dynamo::{random::Random, replica::ReplicaReply};
use store::{Health, OpenError, Store, StoreConfig};

use crate::{
    damage::copy_directory,
    pages::{Harm, Kind, damage},
    support::{Worker, config, is_stored, open, open_compressed, put, read_of, values},
};

/// Enough keys that the table of packed records needs a branch page.
const KEYS: usize = 1_000;

/// Keys that are written after the damage.
const LATER_KEYS: usize = 40;

fn name(number: usize) -> String {
    format!("key {number}")
}

/// Returns a test value. Most are packed into blocks, some are inline in leaf pages, and some need overflow pages even
/// when compressed.
fn content(number: usize) -> Vec<u8> {
    let length = match number % 40 {
        0 => 5_000,
        1 | 2 => 900,
        _ => 350,
    };
    let mut random = Random::new(number as u64);
    (0..length).map(|at| if at < length * 3 / 4 { random.next_u64() as u8 } else { 0 }).collect()
}

fn uncached(directory: &Path) -> StoreConfig {
    StoreConfig { max_bytes: Some(16 << 20), shards: Some(1), cache_bytes: 0, ..config(directory) }
}

/// Writes the keys with these numbers, and returns the numbers that were acknowledged.
fn write(store: &Store, numbers: std::ops::Range<usize>) -> Vec<usize> {
    let outcomes = Worker::new(store).run(numbers.clone().map(|number| put(&name(number), content(number))).collect());
    numbers.zip(outcomes).filter(|(_, outcome)| is_stored(outcome)).map(|(number, _)| number).collect()
}

fn prepared(open: fn(&StoreConfig) -> Store) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&uncached(directory.path()));
    for first in (0..KEYS).step_by(100) {
        assert_eq!(write(&store, first..first + 100).len(), 100);
    }
    directory
}

/// Creates a store as a crash leaves it: the tables have outdated values for a fifth of the keys, and the journal has
/// the current ones.
fn crashed() -> tempfile::TempDir {
    let (directory, image) = (prepared(open), tempfile::tempdir().unwrap());
    let store = open(&StoreConfig { max_bytes: None, ..uncached(directory.path()) });
    let outdated = (0..KEYS / 5).map(|number| put(&name(number), content(KEYS + number)));
    assert!(Worker::new(&store).run(outdated.collect()).iter().all(is_stored));
    drop(store);
    // Read while the store is closed, because a timed checkpoint may change the file before or during the copy.
    let file = "data/shard-0/data.mdb";
    let tables = fs::read(directory.path().join(file)).unwrap();
    let store = open(&StoreConfig { max_bytes: None, ..uncached(directory.path()) });
    assert_eq!(write(&store, 0..KEYS / 5).len(), KEYS / 5);
    copy_directory(directory.path(), image.path());
    fs::write(image.path().join(file), tables).unwrap();
    image
}

/// How many keys can't be read. All others must be right.
fn unreadable(store: &Store, numbers: &[usize], case: &str) -> usize {
    let is_unreadable = |number: &&usize| match values(store, &name(**number)) {
        Ok(found) => {
            assert!(found == [content(**number)], "{case}: key {number} has {} values, or a wrong one", found.len());
            false
        }
        Err(reply) => {
            assert_eq!(*reply, ReplicaReply::Corrupt, "{case}: key {number}");
            true
        }
    };
    numbers.iter().filter(is_unreadable).count()
}

fn check(original: &Path, kind: Kind, harm: Harm, is_open: bool) {
    let case = format!("{harm:?} in {kind:?}, {}", if is_open { "open" } else { "closed" });
    let directory = tempfile::tempdir().unwrap();
    copy_directory(original, directory.path());
    let (config, file) = (uncached(directory.path()), directory.path().join("data/shard-0/data.mdb"));
    let start = || match Store::open(&config) {
        Ok(store) => Some(store),
        // A wrong page number may name a vital page.
        Err(OpenError::Damaged { .. }) if kind.is_vital() || harm == Harm::Pointer => None,
        Err(error) => panic!("{case}: {error}"),
    };
    if !is_open {
        damage(&file, kind, harm);
    }
    let Some(store) = start() else { return };
    if is_open {
        assert!(store.verify().is_sound());
        damage(&file, kind, harm);
    }
    let numbers: Vec<usize> = (0..KEYS).chain(write(&store, KEYS..KEYS + LATER_KEYS)).collect();
    let is_noticed = unreadable(&store, &numbers, &case) > 0;
    assert!(!store.verify().is_sound() || !is_noticed, "{case}: the scrub has missed it");
    drop(store);
    let Some(store) = start() else { return };
    let left = unreadable(&store, &numbers, &case);
    // Records in a page that the free list names can't be distinguished from old copies.
    if kind.is_redundant() && (kind, harm) != (Kind::FreeList, Harm::Pointer) {
        assert_eq!((left, &store.status().shards[0].health), (0, &Health::Sound), "{case}: not repaired");
        assert!(is_stored(&Worker::new(&store).one(put("afterwards", vec![1]))), "{case}");
    }
}

/// Checks one in every `step` cases. The step must share no factor with the number of kinds of corruption.
fn check_every(step: usize, create: fn(&StoreConfig) -> Store) {
    let original = prepared(create);
    let cases = Kind::OF_SHARD.into_iter().flat_map(|kind| Harm::ALL.map(|harm| (kind, harm)));
    // An open store notices a page number that leads to an old copy only with its next checkpoint or scrub.
    let open = cases.clone().filter(|(_, harm)| *harm != Harm::Pointer).map(|case| (case, true));
    for ((kind, harm), is_open) in cases.map(|case| (case, false)).chain(open).step_by(step) {
        check(original.path(), kind, harm, is_open);
    }
}

#[test]
fn damage_in_any_kind_of_page_is_never_taken_for_absence() {
    check_every(5, open);
}

#[test]
#[ignore = "long"]
fn no_kind_of_damage_in_any_kind_of_page_is_taken_for_absence() {
    check_every(1, open);
    check_every(1, open_compressed);
}

fn check_after_crash(step: usize) {
    let original = crashed();
    for (kind, harm) in Kind::OF_SHARD.into_iter().flat_map(|kind| Harm::ALL.map(|harm| (kind, harm))).step_by(step) {
        check(original.path(), kind, harm, false);
    }
}

#[test]
fn damage_below_a_replayed_journal_gives_no_absent_or_outdated_value() {
    check_after_crash(7);
}

#[test]
#[ignore = "long"]
fn no_kind_of_damage_below_a_replayed_journal_gives_an_absent_or_outdated_value() {
    check_after_crash(1);
}

#[test]
fn a_destroyed_page_of_a_dictionary_loses_nothing_and_does_not_prevent_salvage() {
    let directory = prepared(open_compressed);
    damage(&directory.path().join("data/shard-0/data.mdb"), Kind::Overflow("stamps"), Harm::Zeros);
    check(directory.path(), Kind::Leaf("blocks"), Harm::Count, true);
}

#[test]
fn a_leaf_of_blocks_that_has_lost_entries_is_repaired_with_what_only_the_journal_has() {
    let original = prepared(open);
    for is_open in [false, true] {
        check(original.path(), Kind::Leaf("blocks"), Harm::Count, is_open);
    }
    // No read meets this damage, so the writes are acknowledged, and then the checkpoint is refused.
    check(original.path(), Kind::FreeList, Harm::Zeros, true);
}

#[test]
fn a_shard_that_has_lost_records_stays_damaged_after_a_restart() {
    let directory = prepared(open);
    damage(&directory.path().join("data/shard-0/data.mdb"), Kind::Overflow("blocks"), Harm::Zeros);
    let (config, numbers) = (uncached(directory.path()), (0..KEYS).collect::<Vec<_>>());
    let lost = unreadable(&open(&config), &numbers, "before");
    assert!((1..20).contains(&lost), "{lost}");
    let store = open(&config);
    assert!(matches!(store.status().shards[0].health, Health::Damaged(_)));
    assert_eq!(store.snapshot().read(&read_of("never written")), ReplicaReply::Corrupt);
    assert_eq!(Worker::new(&store).one(put("new", vec![1])), ReplicaReply::Corrupt);
    assert_eq!(unreadable(&store, &numbers, "after"), lost);
}
