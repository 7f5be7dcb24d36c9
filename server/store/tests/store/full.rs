//! Tests for a full store: it must reject writes with the right error, lose nothing, keep serving reads and deletes,
//! and accept writes again once there is space. They cover both a configured size limit and a real file system that is
//! full.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use dynamo::{operation::ErrorCode, replica::ReplicaReply};
use store::{Health, Pressure, Store, StoreConfig};

use crate::{
    damage::copy_directory,
    disk::{Disk, Hog, fill_file},
    harness::TEST_TIMEOUT,
    support::{Worker, config, delete, is_stored, open, open_compressed, put, values},
};

const VALUE_BYTES: usize = 1_500;

fn name(number: usize) -> String {
    format!("filler {number}")
}

fn content(number: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(VALUE_BYTES / 8)
}

/// Writes until the store repeatedly refuses even a single write. Returns the writes that were acknowledged.
pub(crate) fn fill(store: &Store, first: usize) -> Vec<usize> {
    let (mut worker, mut stored, mut next) = (Worker::new(store), Vec::new(), first);
    for size in [64, 8, 1] {
        let mut refusals = 0;
        while refusals < 200 {
            assert!(next < first + 200_000, "it never gets full");
            let numbers: Vec<usize> = (next..next + size).collect();
            next += size;
            let outcomes = worker.run(numbers.iter().map(|number| put(&name(*number), content(*number))).collect());
            for (number, outcome) in numbers.into_iter().zip(outcomes) {
                match outcome {
                    ReplicaReply::Minted(_) => stored.push(number),
                    ReplicaReply::Failed(failure) => {
                        assert_eq!(failure.code, ErrorCode::StorageFull, "{failure:?}");
                        assert!(failure.retryable && !failure.maybe_applied, "{failure:?}");
                        refusals += 1;
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
    }
    stored
}

fn check_held(store: &Store, held: &BTreeMap<usize, bool>) {
    for (number, is_there) in held {
        let expected = if *is_there { vec![content(*number).into()] } else { Vec::new() };
        assert_eq!(values(store, &name(*number)), Ok(expected), "{number}");
    }
}

/// Fills a store, and checks that it keeps its data and accepts deletes, that deleting frees space, and that everything
/// survives reopening.
fn fill_and_empty(config: &StoreConfig) {
    let mut store = open(config);
    let mut held: BTreeMap<usize, bool> = fill(&store, 0).into_iter().map(|number| (number, true)).collect();
    let filled = held.len();
    let status = &store.status().shards[0];
    assert_eq!(status.health, Health::Sound);
    check_held(&store, &held);
    drop(store);
    store = open(config);
    check_held(&store, &held);
    // Deletes are accepted by a full store, group after group.
    let deleted: Vec<usize> = held.keys().copied().take(filled * 3 / 4).collect();
    for group in deleted.chunks(50) {
        let outcomes = Worker::new(&store).run(group.iter().map(|number| delete(&name(*number))).collect());
        assert!(outcomes.iter().all(is_stored), "{:?}", outcomes.iter().find(|outcome| !is_stored(outcome)));
    }
    held.extend(deleted.iter().map(|number| (*number, false)));
    check_held(&store, &held);
    // There is space again.
    let again = fill(&store, 2_000_000);
    assert!(again.len() > filled / 4, "after {} deletes only {} writes found room", deleted.len(), again.len());
    held.extend(again.into_iter().map(|number| (number, true)));
    check_held(&store, &held);
    let report = store.verify();
    assert!(report.is_sound(), "{report:?}");
    drop(store);
    check_held(&open(config), &held);
    println!("{filled} writes filled it, {} were deleted", deleted.len());
}

#[test]
fn a_store_that_has_used_its_budget_refuses_keeps_and_deletes() {
    for max_bytes in [2 << 20, 12 << 20] {
        let directory = tempfile::tempdir().unwrap();
        let config = StoreConfig { max_bytes: Some(max_bytes), shards: Some(1), ..config(directory.path()) };
        fill_and_empty(&config);
        let file = directory.path().join("data/shard-0/data.mdb");
        let length = fs::metadata(&file).unwrap().len();
        assert!(length <= max_bytes + (256 << 10), "{length} bytes of a budget of {max_bytes}");
    }
}

#[test]
#[ignore = "long"]
fn a_compressed_bucket_holds_more_within_the_budget_and_is_deleted_from_when_full() {
    let directory = tempfile::tempdir().unwrap();
    let store = open_compressed(&StoreConfig { max_bytes: Some(2 << 20), shards: Some(1), ..config(directory.path()) });
    let stored = fill(&store, 0);
    assert!(stored.len() * VALUE_BYTES > 2 << 20, "{} values", stored.len());
    for group in stored[..200].chunks(50) {
        assert!(
            Worker::new(&store).run(group.iter().map(|number| delete(&name(*number))).collect()).iter().all(is_stored)
        );
    }
    assert!(store.verify().is_sound());
    check_held(&store, &stored.iter().enumerate().map(|(at, number)| (*number, at >= 200)).collect());
}

#[test]
fn under_pressure_peers_may_still_replicate_until_only_deletes_are_left() {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { max_bytes: Some(4 << 20), shards: Some(1), ..config(directory.path()) };
    let store = open(&config);
    let stored = fill(&store, 0);
    assert!(store.status().shards[0].pressure >= Pressure::Soft, "{:?}", store.status());
    // A merge from a peer is what keeps acknowledged writes replicated: the soft limit does not stop it.
    let other_directory = tempfile::tempdir().unwrap();
    let other = open(&crate::support::config(other_directory.path()));
    let ReplicaReply::Minted(minted) = Worker::new(&other).one(put("from a peer", vec![1; 100])) else {
        panic!("not minted")
    };
    let store_key = crate::support::address("from a peer").store_key;
    let view = crate::support::view_of(&store_key);
    let merge = dynamo::replica::WriteOperation::Merge {
        view,
        store_key,
        record: minted.record,
        kind: dynamo::replica::MergeKind::Repair,
    };
    let outcome = Worker::new(&store).one(merge);
    assert_eq!(outcome, ReplicaReply::Stored, "{} writes filled it", stored.len());
}

#[test]
fn a_full_file_system_refuses_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 48) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let root = disk.path().join("node");
    fill_and_empty(&StoreConfig { shards: Some(1), is_filesystem_forced: false, ..config(&root) });
}

#[test]
fn a_disk_filled_by_somebody_else_refuses_and_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 48) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let config = StoreConfig { shards: Some(1), ..config(&disk.path().join("node")) };
    let store = open(&config);
    let first: Vec<usize> = (0..500).collect();
    let outcomes = Worker::new(&store).run(first.iter().map(|number| put(&name(*number), content(*number))).collect());
    assert!(outcomes.iter().all(is_stored));
    let hog = disk.path().join("hog");
    fill_file(&hog);
    let more = fill(&store, 10_000);
    let mut held: BTreeMap<usize, bool> = first.iter().chain(&more).map(|number| (*number, true)).collect();
    check_held(&store, &held);
    // With the disk full to the last byte deletes still work, and a restart needs no space.
    fill_file(&disk.path().join("hog 2"));
    let outcomes = Worker::new(&store).run(first.iter().map(|number| delete(&name(*number))).collect());
    assert!(outcomes.iter().all(is_stored), "{:?}", outcomes.iter().find(|outcome| !is_stored(outcome)));
    held.extend(first.iter().map(|number| (*number, false)));
    drop(store);
    let store = open(&config);
    check_held(&store, &held);
    fs::remove_file(&hog).unwrap();
    assert!(is_stored(&Worker::new(&store).one(put("afterwards", vec![3; 100]))));
    let report = store.verify();
    assert!(report.is_sound(), "{report:?}");
}

#[test]
fn a_full_disk_without_neighbouring_free_pages_is_full_and_not_broken() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 96) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let config = StoreConfig { shards: Some(1), ..config(&disk.path().join("node")) };
    let store = open(&config);
    let mut worker = Worker::new(&store);
    let short = |number: usize| put(&name(number), vec![1; 900]);
    for first in (0..12_000).step_by(500) {
        assert!(worker.run((first..first + 500).map(short).collect()).iter().all(is_stored));
    }
    // Three of four values get short, so that free pages lie everywhere and hardly any beside another.
    let shortened = (0..12_000).filter(|number| number * 7_919 % 4 != 0).collect::<Vec<_>>();
    for some in shortened.chunks(500) {
        assert!(worker.run(some.iter().map(|number| put(&name(*number), "x")).collect()).iter().all(is_stored));
    }
    let hog = disk.path().join("hog");
    fill_file(&hog);
    let long = |number: usize| put(&format!("long {number}"), vec![number as u8; 1_000_000]);
    let mut stored = Vec::new();
    for number in 0..60 {
        match worker.one(long(number)) {
            ReplicaReply::Minted(_) => stored.push(number),
            ReplicaReply::Failed(failure) => assert_eq!(failure.code, ErrorCode::StorageFull, "{failure:?}"),
            other => panic!("{other:?}"),
        }
        assert_eq!(store.status().shards[0].health, Health::Sound, "after {number} long values");
    }
    assert!(stored.len() < 60, "it never got full");
    // Deletes and short values fit into single pages.
    assert!(is_stored(&worker.one(delete(&name(1)))));
    fs::remove_file(&hog).unwrap();
    let outcome = worker.one(long(100));
    assert!(is_stored(&outcome), "{outcome:?}, {:?}", store.status());
    for number in stored {
        assert_eq!(values(&store, &format!("long {number}")), Ok(vec![vec![number as u8; 1_000_000].into()]));
    }
    assert!(store.verify().is_sound());
}

#[test]
fn on_a_full_disk_a_node_starts_and_has_room_for_its_readers() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 96) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let root = disk.path().join("node");
    let config = StoreConfig { shards: Some(2), ..config(&root) };
    let store = open(&config);
    let outcomes = Worker::new(&store).run((0..100).map(|number| put(&name(number), content(number))).collect());
    assert!(outcomes.iter().all(is_stored));
    drop(store);
    // As older versions left them: without allocated disk space.
    for part in ["node", "hints", "shard-0", "shard-1"] {
        let region = File::options().write(true).open(root.join("data").join(part).join("lock.mdb")).unwrap();
        region.set_len(0).unwrap();
        region.set_len(131_200).unwrap();
    }
    fill_file(&disk.path().join("hog"));
    for start in 0..3_u8 {
        assert!(Store::read_identity(&root).unwrap().is_some());
        let store = open(&config);
        // What every start counts, and what a node that follows its ring may have to remember.
        store.put_known_peers(&[start; 20_000]).unwrap();
        fill_file(&disk.path().join(format!("hog {start}")));
        store.put_known_peers(&[start; 20_000]).unwrap();
        // Every open snapshot has a place in the table of readers, 64 to a page: a page without allocated disk space
        // would kill this process.
        let mut snapshots: Vec<_> = (0..500).map(|_| store.snapshot()).collect();
        for (number, snapshot) in snapshots.iter_mut().enumerate() {
            let read = snapshot.read(&crate::support::read_of(&name(number % 100)));
            assert!(matches!(read, ReplicaReply::Record(_)), "{read:?}");
        }
        drop(snapshots);
        let deleted = Worker::new(&store).one(delete(&name(usize::from(start))));
        assert!(is_stored(&deleted), "start {start}: {deleted:?}");
    }
}

#[test]
fn where_every_page_is_written_anew_a_full_disk_ends_no_reader() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount_made(directory.path(), 256, Command::new("mkfs.btrfs").args(["-q", "-f"])) else {
        crate::harness::skip("a loop-mounted btrfs needs root, btrfs-progs and a kernel that has it");
        return;
    };
    let config = StoreConfig { shards: Some(1), is_filesystem_forced: false, ..config(&disk.path().join("node")) };
    let store = open(&config);
    let mut worker = Worker::new(&store);
    assert!(worker.run((0..100).map(|number| put(&name(number), content(number))).collect()).iter().all(is_stored));
    for round in 0..3 {
        fill_file(&disk.path().join(format!("hog {round}")));
        // What is on the disk now must be written to another place when it changes.
        assert!(Command::new("sync").arg("-f").arg(disk.path()).status().unwrap().success());
        let mut snapshots: Vec<_> = (0..500).map(|_| store.snapshot()).collect();
        for (number, snapshot) in snapshots.iter_mut().enumerate() {
            let read = snapshot.read(&crate::support::read_of(&name(number % 100)));
            assert!(matches!(read, ReplicaReply::Record(_)), "{read:?}");
        }
    }
    let deleted = worker.one(delete(&name(0)));
    assert!(is_stored(&deleted), "a delete on a full disk whose files are exempted: {deleted:?}");
    drop(worker);
    drop(store);
    (0..3).for_each(|round| fs::remove_file(disk.path().join(format!("hog {round}"))).unwrap());
    let store = open(&config);
    assert!(is_stored(&Worker::new(&store).one(put(&name(0), content(0)))));
    (0..100).for_each(|number| assert_eq!(values(&store, &name(number)), Ok(vec![content(number).into()])));
}

const JOURNALED: usize = 60;

fn long_content(number: usize) -> Vec<u8> {
    content(number).repeat(40)
}

/// Copies a running store to `root`, as a crash would leave it: with more in its journal than its data file has space
/// for.
fn crashed_copy(root: &Path) -> StoreConfig {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&StoreConfig { shards: Some(1), ..config(directory.path()) });
    // A checkpoint that runs during the copy could tear the file, so that is taken from before the writes.
    assert!(store.verify().is_sound());
    let file = fs::read(directory.path().join("data/shard-0/data.mdb")).unwrap();
    let writes = (0..JOURNALED).map(|number| put(&name(number), long_content(number))).collect();
    assert!(Worker::new(&store).run(writes).iter().all(is_stored));
    fs::create_dir(root).unwrap();
    copy_directory(directory.path(), root);
    fs::write(root.join("data/shard-0/data.mdb"), &file[..file.len().min(1 << 20)]).unwrap();
    for part in ["node", "hints", "shard-0"] {
        fs::write(root.join("data").join(part).join("lock.mdb"), vec![0; 256 << 10]).unwrap();
    }
    config(root)
}

#[track_caller]
fn check_journaled(store: &Store) {
    for number in 0..JOURNALED {
        assert!(values(store, &name(number)) == Ok(vec![long_content(number).into()]), "{number}");
    }
}

/// Restarts twice on a disk without a free byte, and recovers without a restart once there is space.
fn restart_without_space(disk: &Disk, config: &StoreConfig) {
    let hog = Hog::fill(disk);
    drop(open(config));
    let store = open(config);
    check_journaled(&store);
    let refused = Worker::new(&store).one(put("refused", long_content(0)));
    assert!(matches!(&refused, ReplicaReply::Failed(it) if it.code == ErrorCode::StorageFull), "{refused:?}");
    assert!(store.status().is_sound(), "{:?}", store.status());

    drop(hog);
    let began = Instant::now();
    // XFS frees a deleted file in the background.
    while !is_stored(&Worker::new(&store).one(put("accepted", "again"))) {
        assert!(began.elapsed() < TEST_TIMEOUT, "{:?}", store.status());
        thread::sleep(Duration::from_millis(20));
    }
    // A checkpoint that failed just before there was space is repeated after a pause.
    while store.verify().partitions_unread > 0 {
        assert!(began.elapsed() < TEST_TIMEOUT, "no checkpoint finishes");
        thread::sleep(Duration::from_millis(100));
    }
    let report = store.verify();
    assert!(report.is_sound() && report.sound == JOURNALED as u64 + 1, "{report:?}");
    drop(store);
    check_journaled(&open(config));
}

#[test]
fn a_journal_that_fits_nowhere_is_served_from_memory_until_there_is_space() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 64) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let root = disk.path().join("node");
    // As it was written, beyond the memory limit, and beyond a lowered size limit.
    for (overlay_bytes_max, max_bytes) in [(u64::MAX, None), (16 << 10, None), (u64::MAX, Some(6 << 20))] {
        restart_without_space(&disk, &StoreConfig { overlay_bytes_max, max_bytes, ..crashed_copy(&root) });
        fs::remove_dir_all(&root).unwrap();
    }
}

#[test]
fn a_checkpoint_that_found_the_disk_full_does_not_fail_the_shard_once_there_is_space() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 64) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    // The journal exceeds the memory limit, so a checkpoint starts at once.
    let config = StoreConfig { overlay_bytes_max: 16 << 10, ..crashed_copy(&disk.path().join("node")) };
    let hog = Hog::fill(&disk);
    // LMDB reports a write that only partly fits as an I/O error.
    leave_free(&disk.path().join("hog"), 256 << 10);
    let store = open(&config);
    // The idle writer learns of the failure only after the next write, which reserves space.
    thread::sleep(Duration::from_secs(1));
    drop(hog);
    assert!(is_stored(&Worker::new(&store).one(put("accepted", "again"))));
    let report = store.verify();
    assert!(store.status().is_sound(), "{:?}", store.status());
    assert!(report.is_sound() && report.sound == JOURNALED as u64 + 1, "{report:?}");
}

/// Shortens the file that fills a disk.
fn leave_free(hog: &Path, bytes: u64) {
    let file = File::options().write(true).open(hog).unwrap();
    file.set_len(file.metadata().unwrap().len() - bytes).unwrap();
    file.sync_all().unwrap();
}

#[test]
fn a_shard_that_cannot_be_verified_on_a_full_disk_stays_damaged_and_readable() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount(directory.path(), 64) else {
        crate::harness::skip("a loop-mounted ext4 needs root, mkfs.ext4 and mount");
        return;
    };
    let config = crashed_copy(&disk.path().join("node"));
    fs::write(config.directory.join("data/shard-0/DAMAGED"), "earlier").unwrap();
    let hog = Hog::fill(&disk);
    let store = open(&config);
    assert!(matches!(&store.status().shards[0].health, Health::Damaged(what) if what.contains("disk is full")));
    check_journaled(&store);
    drop((store, hog));
    assert!(open(&config).status().is_sound());
}

#[test]
fn on_a_full_xfs_the_space_that_files_already_have_is_used() {
    let directory = tempfile::tempdir().unwrap();
    let Some(disk) = Disk::mount_made(directory.path(), 300, Command::new("mkfs.xfs").arg("-q")) else {
        crate::harness::skip("a loop-mounted XFS needs root, xfsprogs and a kernel that has it");
        return;
    };
    let config = StoreConfig { shards: Some(1), ..config(&disk.path().join("node")) };
    let store = open(&config);
    store.put_known_peers(b"before").unwrap();
    assert!(is_stored(&Worker::new(&store).one(put(&name(0), content(0)))));
    drop(store);
    fs::remove_file(config.directory.join("ballast")).unwrap();
    let _hog = Hog::fill(&disk);
    let store = open(&config);
    // Every start of a node stores this.
    store.put_known_peers(b"after").unwrap();
    check_held(&store, &[(0, true)].into());
    assert!(is_stored(&Worker::new(&store).one(delete(&name(0)))));
}
