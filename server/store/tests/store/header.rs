//! Tests for a failed write of an LMDB header page, after which LMDB refuses all transactions, even reads. The store
//! must still serve what was committed before, and after a restart every acknowledged write must be present.

use std::{
    fs::{self, File},
    mem::ManuallyDrop,
    os::fd::{FromRawFd, OwnedFd, RawFd},
    path::Path,
};

use dynamo::{operation::ErrorCode, replica::ReplicaReply};
use store::{Health, Store, StoreConfig};

use crate::{
    hints::{A, keep, list, object, one},
    support::{Worker, config, is_stored, open, put, trees_agree, values},
};

/// The bit for `O_DSYNC` in the flags that the kernel reports for an open file.
const DSYNC: u32 = 0o10000;

/// Makes every write of a data file's header fail from now on. LMDB writes headers through a separate descriptor opened
/// with `O_DSYNC`, which this replaces with a device that is always full.
fn fail_headers(file: &Path) {
    let file = file.canonicalize().unwrap();
    let mut replaced = 0;
    for entry in fs::read_dir("/proc/self/fd").unwrap().map(Result::unwrap) {
        let number: RawFd = entry.file_name().to_str().unwrap().parse().unwrap();
        let information = fs::read_to_string(format!("/proc/self/fdinfo/{number}")).unwrap_or_default();
        let flags =
            information.lines().find_map(|line| u32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
        if fs::read_link(entry.path()).is_ok_and(|target| target == file)
            && flags.is_some_and(|flags| flags & DSYNC != 0)
        {
            let full = File::options().write(true).open("/dev/full").unwrap();
            // SAFETY: the descriptor is open, and stays so under its number; only what is behind it changes.
            #[allow(unsafe_code)]
            let mut place = ManuallyDrop::new(unsafe { OwnedFd::from_raw_fd(number) });
            rustix::io::dup2(full, &mut place).unwrap();
            replaced += 1;
        }
    }
    assert_eq!(replaced, 1, "LMDB writes headers otherwise than this test believes");
}

fn small(directory: &Path) -> StoreConfig {
    StoreConfig { shards: Some(1), ..config(directory) }
}

fn name(number: usize) -> String {
    format!("acknowledged {number}")
}

/// Returns a value long enough that the file grows with every commit, so that a new root lies beyond the old header's
/// last page.
fn content(number: usize) -> Vec<u8> {
    vec![number as u8; 9_000]
}

fn check_all(store: &Store, count: usize) {
    (0..count)
        .for_each(|number| assert_eq!(values(store, &name(number)), Ok(vec![content(number).into()]), "{number}"));
}

#[test]
fn a_shard_whose_header_fails_is_read_on_and_serves_all_after_a_start() {
    let directory = tempfile::tempdir().unwrap();
    let config = small(directory.path());
    let mut stored = 0;
    // Commits write the two header pages alternately, so these rounds cover both.
    for round in 0..4 {
        let store = open(&config);
        check_all(&store, stored);
        let mut worker = Worker::new(&store);
        let mut write = |stored: &mut usize| {
            let numbers = *stored..*stored + 5;
            let outcomes = worker.run(numbers.clone().map(|number| put(&name(number), content(number))).collect());
            assert!(outcomes.iter().all(is_stored), "{outcomes:?}");
            *stored = numbers.end;
        };
        for _ in 0..8 + round {
            write(&mut stored);
            // Brings them into the tables.
            assert!(store.verify().is_sound());
        }
        fail_headers(&directory.path().join("data/shard-0/data.mdb"));
        // The journal takes them, and the checkpoint fails.
        write(&mut stored);
        assert!(store.verify().is_sound());
        let refused = (0..50).map(|number| put(&format!("refused {number}"), content(number))).collect();
        for outcome in worker.run(refused) {
            let ReplicaReply::Failed(failure) = outcome else { panic!("acknowledged: {outcome:?}") };
            assert!(!failure.maybe_applied && failure.code == ErrorCode::Unavailable, "{failure:?}");
        }
        let status = &store.status().shards[0];
        assert!(matches!(status.health, Health::Failed(_)), "{status:?}");
        assert!(status.records >= stored as u64, "{status:?}");
        check_all(&store, stored);
        let report = store.verify();
        assert!(report.is_sound(), "{report:?}");
        assert!(matches!(store.status().shards[0].health, Health::Failed(_)), "reading made it worse");
    }
    let store = open(&config);
    check_all(&store, stored);
    assert_eq!(store.status().shards[0].health, Health::Sound);
    assert!(store.verify().is_sound());
    trees_agree(&store, "after failed headers");
}

#[test]
fn hints_and_facts_whose_header_fails_are_read_on() {
    let directory = tempfile::tempdir().unwrap();
    let config = small(directory.path());
    let store = open(&config);
    let mut worker = Worker::new(&store);
    assert_eq!(one(&mut worker, keep(A, "kept", &object(1, "a"))), ReplicaReply::Stored);
    store.put_acceptor(b"promised").unwrap();
    fail_headers(&directory.path().join("data/hints/data.mdb"));
    fail_headers(&directory.path().join("data/node/data.mdb"));
    // The checkpoint fails.
    assert!(store.hints().verify().is_sound());
    assert!(!is_stored(&one(&mut worker, keep(A, "not kept", &object(2, vec![1; 100_000])))));
    store.put_acceptor(&[7; 100_000]).unwrap_err();
    drop(worker);
    let check = |store: &Store| {
        assert_eq!(list(store.hints(), A, 100, 1 << 20).len(), 1);
        assert_eq!(store.acceptor().unwrap().as_deref(), Some(&b"promised"[..]));
        assert_eq!(store.layout().unwrap(), b"a layout");
    };
    check(&store);
    assert!(matches!(store.hints().status().health, Health::Failed(_)));
    drop(store);
    let store = open(&config);
    check(&store);
    store.put_acceptor(b"promised again").unwrap();
    assert_eq!(one(&mut Worker::new(&store), keep(A, "another", &object(3, "c"))), ReplicaReply::Stored);
}
