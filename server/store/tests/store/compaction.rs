//! Tests that compaction shrinks data files while the store serves requests, and loses nothing, whatever happens
//! concurrently.

use std::{
    fs,
    ops::Range,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{random::Random, replica::ReplicaReply};
use store::{CompactionScope, CompactionStatus, Store, StoreConfig};

use crate::{
    damage::copy_directory,
    disk::{Disk, fill_file},
    harness::TEST_TIMEOUT,
    hints,
    support::{Worker, config, delete, is_stored, open, open_compressed, put, read_of, trees_agree, values},
};

const KEPT: usize = 300;

fn one_shard(directory: &Path) -> StoreConfig {
    StoreConfig { shards: Some(1), ..config(directory) }
}

fn data_file(config: &StoreConfig) -> PathBuf {
    config.directory.join("data/shard-0/data.mdb")
}

fn name(number: usize) -> String {
    format!("kept {number}")
}

/// Returns a test value. Most are small enough to be packed together, and some need overflow pages.
fn content(number: usize, version: usize) -> Bytes {
    format!("<{number}, version {version}>").repeat(if number.is_multiple_of(10) { 1_000 } else { 3 }).into()
}

fn write(store: &Store, numbers: Range<usize>, version: usize) {
    let operations = numbers.map(|number| put(&name(number), content(number, version))).collect();
    assert!(Worker::new(store).run(operations).iter().all(is_stored));
}

#[track_caller]
fn check(store: &Store, numbers: Range<usize>, version: usize) {
    for number in numbers {
        assert!(values(store, &name(number)) == Ok(vec![content(number, version)]), "{number}");
    }
}

/// A store with [`KEPT`] values in version 0, and 8 MiB of free pages.
fn mostly_free(config: &StoreConfig) -> Store {
    let store = open(config);
    write(&store, 0..KEPT, 0);
    let (mut worker, bulk) = (Worker::new(&store), || (0..32).map(|number| format!("bulk {number}")));
    assert!(worker.run(bulk().map(|key| put(&key, vec![7; 256 << 10])).collect()).iter().all(is_stored));
    // Verifying waits for a checkpoint (a memtable flush).
    assert!(store.verify().is_sound());
    assert!(worker.run(bulk().map(|key| delete(&key)).collect()).iter().all(is_stored));
    assert!(store.verify().is_sound());
    drop(worker);
    store
}

fn compact(store: &Store, scope: CompactionScope) -> CompactionStatus {
    store.compactor().request(scope);
    let status = store.compactor().wait(TEST_TIMEOUT);
    assert!(!status.is_running, "{status:?}");
    status
}

#[track_caller]
fn compact_all(store: &Store) -> u64 {
    let status = compact(store, CompactionScope::All);
    assert!(status.errors.is_empty(), "{status:?}");
    status.freed_bytes
}

/// The compaction fails for this reason, and leaves the file as it is.
#[track_caller]
fn assert_refused(store: &Store, config: &StoreConfig, reason: &str) {
    let inode = || fs::metadata(data_file(config)).unwrap().ino();
    let (before, status) = (inode(), compact(store, CompactionScope::All));
    assert!(status.errors.iter().any(|error| error.starts_with("shard 0") && error.contains(reason)), "{status:?}");
    assert_eq!(inode(), before);
    assert!(!data_file(config).with_file_name("compacting").exists());
}

#[test]
fn a_mostly_free_file_shrinks_and_keeps_its_records_trees_and_positions() {
    let directory = tempfile::tempdir().unwrap();
    let config = one_shard(directory.path());
    drop(mostly_free(&config));
    let store = open(&config);
    let positions = store.positions();
    assert!(compact(&store, CompactionScope::Quick).freed_bytes > 6 << 20);
    assert!(fs::metadata(data_file(&config)).unwrap().len() < 3 << 20);
    assert_eq!(compact(&store, CompactionScope::Quick).total_bytes, 0, "nothing is left to gain");
    assert_eq!(store.positions(), positions);
    check(&store, 0..KEPT, 0);
    write(&store, 0..100, 1);
    drop(store);
    let store = open(&config);
    check(&store, 0..100, 1);
    check(&store, 100..KEPT, 0);
    assert!(store.verify().is_sound() && store.status().is_sound());
    trees_agree(&store, "after a compaction");
}

#[test]
fn an_open_snapshot_stays_valid_and_puts_nothing_outdated_into_the_cache() {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { cache_bytes: 1 << 20, ..one_shard(directory.path()) };
    drop(mostly_free(&config));
    let store = open(&config);
    let mut snapshot = store.snapshot();
    let mut is_found = |number| matches!(snapshot.read(&read_of(&name(number))), ReplicaReply::Record(_));
    assert!(is_found(0));
    compact_all(&store);
    // A checkpoint retires the overlay that the snapshot sees.
    write(&store, 0..1, 1);
    assert!(store.verify().is_sound());
    write(&store, 0..KEPT, 1);
    // The new versions leave the cache and the overlays.
    write(&store, KEPT..10 * KEPT, 1);
    assert!(store.verify().is_sound());
    for number in 0..KEPT {
        assert!(is_found(number));
        check(&store, number..number + 1, 1);
    }
}

#[test]
fn records_and_hints_are_packed_into_full_pages() {
    const COUNT: usize = 1_000;
    let directory = tempfile::tempdir().unwrap();
    let config = one_shard(directory.path());
    let store = open(&config);
    let (mut worker, names) = (Worker::new(&store), || (0..COUNT).map(name));
    assert!(worker.run(names().map(|key| put(&key, vec![7; 1_400])).collect()).iter().all(is_stored));
    let minted = names().map(|key| hints::mint(hints::A, &key, vec![7; 1_400])).collect();
    assert!(hints::run(&mut worker, minted).iter().all(is_stored));
    compact_all(&store);
    for file in [data_file(&config), config.directory.join("data/hints/data.mdb")] {
        let bytes = fs::metadata(&file).unwrap().len() / COUNT as u64;
        assert!(bytes <= 2_500, "{bytes} bytes for each value in {file:?}");
    }
}

#[test]
fn a_copy_that_is_larger_than_its_file_is_discarded() {
    let directory = tempfile::tempdir().unwrap();
    let config = one_shard(directory.path());
    let (store, mut random) = (open(&config), Random::new(1));
    store.prepare(dynamo::upgrade::ClusterVersion::OLDEST).unwrap();
    let noise = |number| put(&name(number), (0..1_400).map(|_| random.next_u64() as u8).collect::<Vec<_>>());
    assert!(Worker::new(&store).run((0..KEPT).map(noise).collect()).iter().all(is_stored));
    compact_all(&store);
    // This adds a dictionary to the copy, and saves next to nothing.
    store.set_compressed_buckets(["default".to_owned()].into());
    let length = || fs::metadata(data_file(&config)).unwrap().len();
    let (before, freed_bytes) = (length(), compact_all(&store));
    assert!(length() + freed_bytes <= before, "{before} bytes, then {}, with {freed_bytes} freed", length());
}

#[test]
fn writes_and_checkpoints_during_compactions_reach_the_new_file() {
    write_during_compactions(open);
}

#[test]
#[ignore = "long"]
fn writes_during_compactions_of_a_compressed_bucket_reach_the_new_file() {
    write_during_compactions(open_compressed);
}

fn write_during_compactions(open: fn(&StoreConfig) -> Store) {
    let directory = tempfile::tempdir().unwrap();
    // A size limit makes checkpoints frequent. Without a cache, every read sees the tables.
    let config = StoreConfig { max_bytes: Some(96 << 20), cache_bytes: 0, ..one_shard(directory.path()) };
    let (store, is_done) = (open(&config), AtomicBool::new(false));
    // More than one batch of the copy.
    (1..6).for_each(|part| write(&store, part * KEPT..(part + 1) * KEPT, 0));
    let last = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut version = 0;
            while version == 0 || !is_done.load(Ordering::Relaxed) {
                version += 1;
                write(&store, 0..KEPT, version);
                check(&store, 0..KEPT, version);
            }
            version
        });
        let statuses: Vec<_> = (0..4).map(|_| compact(&store, CompactionScope::All)).collect();
        is_done.store(true, Ordering::Relaxed);
        assert!(statuses.iter().all(|status| status.errors.is_empty()), "{statuses:?}");
        writer.join().unwrap()
    });
    drop(store);
    let store = open(&config);
    check(&store, 0..KEPT, last);
    check(&store, KEPT..6 * KEPT, 0);
    assert!(store.verify().is_sound());
    trees_agree(&store, "after compactions under load");
}

#[test]
fn a_crash_may_leave_either_file_beside_the_journal_and_an_unfinished_copy() {
    let directory = tempfile::tempdir().unwrap();
    let config = one_shard(&directory.path().join("node"));
    let store = mostly_free(&config);
    let old = directory.path().join("old.mdb");
    fs::hard_link(data_file(&config), &old).unwrap();
    // Only the journal has these.
    write(&store, 0..100, 1);
    assert!(compact(&store, CompactionScope::Quick).freed_bytes > 0);
    let crashed = ["before", "after"].map(|name| one_shard(&directory.path().join(name)));
    for copy in &crashed {
        fs::create_dir(&copy.directory).unwrap();
        copy_directory(&config.directory, &copy.directory);
    }
    fs::copy(&old, data_file(&crashed[0])).unwrap();
    for copy in &crashed {
        let unfinished = data_file(copy).with_file_name("compacting");
        fs::create_dir_all(unfinished.join("0")).unwrap();
        fs::write(unfinished.join("0/data.mdb"), b"half a header").unwrap();
        let store = open(copy);
        assert!(!unfinished.exists());
        check(&store, 0..100, 1);
        check(&store, 100..KEPT, 0);
        assert!(store.verify().is_sound());
    }
}

#[test]
fn closing_the_store_cancels_a_compaction() {
    let directory = tempfile::tempdir().unwrap();
    let config = one_shard(directory.path());
    let store = mostly_free(&config);
    store.compactor().request(CompactionScope::All);
    drop(store);
    assert!(!data_file(&config).with_file_name("compacting").exists());
    check(&open(&config), 0..KEPT, 0);
}

#[test]
fn a_damaged_record_is_not_copied() {
    let directory = tempfile::tempdir().unwrap();
    let config = one_shard(directory.path());
    let store = open(&config);
    write(&store, 0..KEPT, 0);
    drop(store);
    let (mut bytes, needle) = (fs::read(data_file(&config)).unwrap(), b"<10, version 0>");
    let at = bytes.windows(needle.len()).position(|window| window == needle).unwrap();
    bytes[at] ^= 1;
    fs::write(data_file(&config), bytes).unwrap();
    let store = open(&config);
    assert_refused(&store, &config, "damaged");
    check(&store, 11..KEPT, 0);
}

#[test]
fn without_space_for_the_copy_nothing_changes_and_with_it_the_new_file_gets_its_own_reserve() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 96) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let config = one_shard(&disk.path().join("node"));
    let store = mostly_free(&config);
    let hog = disk.path().join("hog");
    fill_file(&hog);
    assert_refused(&store, &config, "not enough disk space");
    fs::remove_file(&hog).unwrap();
    assert!(compact_all(&store) > 6 << 20);
    let compacted = store.status().shards[0].disk_bytes;
    write(&store, 0..KEPT, 1);
    assert!(store.status().shards[0].disk_bytes > compacted, "space is reserved before the checkpoint");
    fill_file(&hog);
    assert!(store.verify().is_sound() && store.status().is_sound());
    check(&store, 0..KEPT, 1);
}

#[test]
fn a_mostly_free_file_shrinks_with_little_more_space_than_its_copy_takes() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 96) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let store = mostly_free(&one_shard(&disk.path().join("node")));
    // Root may fill more of a disk than the store counts as available.
    let (hog, left_bytes) = (disk.path().join("hog"), 3 << 20);
    fs::write(&hog, vec![1; (store.status().disk_free_bytes - left_bytes) as usize]).unwrap();
    assert!(compact_all(&store) > 6 << 20);
    check(&store, 0..KEPT, 0);
}

#[test]
fn a_file_that_stays_mostly_free_shrinks_by_itself() {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { compact_after: Some(Duration::from_millis(1)), ..one_shard(directory.path()) };
    let (store, began) = (mostly_free(&config), Instant::now());
    while store.compactor().freed_bytes() == 0 {
        assert!(began.elapsed() < TEST_TIMEOUT, "it was never compacted");
        thread::sleep(Duration::from_millis(20));
    }
    check(&store, 0..KEPT, 0);
}

#[test]
fn delivered_hints_give_their_space_back() {
    let directory = tempfile::tempdir().unwrap();
    let config = one_shard(directory.path());
    let store = open(&config);
    let mut worker = Worker::new(&store);
    let minted = (0..32).map(|number| hints::mint(hints::A, &name(number), vec![7; 256 << 10]));
    let minted = minted.chain([hints::mint(hints::B, "kept", "value")]).collect();
    assert!(hints::run(&mut worker, minted).iter().all(is_stored));
    assert!(store.hints().verify().is_sound());
    while let Some((key, hint)) = store.hints().scan(hints::A, None, 1, usize::MAX).unwrap().pop() {
        hints::run(&mut worker, vec![hints::delivered(&key, &hint)]);
    }
    assert!(compact_all(&store) > 6 << 20);
    assert!(hints::run(&mut worker, vec![hints::mint(hints::B, "later", "value")]).iter().all(is_stored));
    drop(worker);
    drop(store);
    let report = open(&config).hints().verify();
    assert!(report.is_sound() && report.sound == 2, "{report:?}");
}
