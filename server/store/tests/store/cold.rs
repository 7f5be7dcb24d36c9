//! Tests of the disk reads that a store makes when its pages are not cached, as when it is larger than memory. They use
//! the kernel's counters of page faults and bytes read.

use std::{
    fs::{self, File},
    time::{Duration, Instant},
};

use dynamo::replica::ReplicaReply;
use rustix::fs::{Advice, fadvise};
use store::{Store, StoreConfig};
use tempfile::TempDir;

use crate::support::{Worker, config, is_stored, open, put, read_of, values};

const KEYS: usize = 40_000;
const LONG_BYTES: usize = 1_000_000;
const PAGE_BYTES: usize = 4_096;

fn name(number: usize) -> String {
    format!("key {number}")
}

/// Returns this thread's number of major page faults, and the number of bytes that it has read from disk.
fn counts() -> [usize; 2] {
    let [stat, io] =
        ["stat", "io"].map(|name| fs::read_to_string(format!("/proc/thread-self/{name}")).unwrap_or_default());
    let faults = stat.rsplit(") ").next().and_then(|fields| fields.split(' ').nth(9));
    let bytes = io.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    [faults, bytes].map(|count| count.map_or(0, |count| count.parse().unwrap()))
}

fn counted(work: impl FnOnce()) -> [usize; 2] {
    let before = counts();
    work();
    let after = counts();
    [after[0] - before[0], after[1] - before[1]]
}

/// Creates a store with many short records and a long one, and evicts its file from the page cache. Only pages that the
/// process has mapped since it reopened the store stay in memory.
fn cold() -> (Store, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let config = StoreConfig { shards: Some(1), ..config(directory.path()) };
    let store = open(&config);
    for first in (0..KEYS).step_by(4_000) {
        let puts = (first..first + 4_000).map(|number| put(&name(number), vec![number as u8; 300])).collect();
        assert!(Worker::new(&store).run(puts).iter().all(is_stored));
    }
    assert!(is_stored(&Worker::new(&store).one(put("long", vec![1; LONG_BYTES]))));
    drop(store);
    let store = open(&config);
    let file = File::open(directory.path().join("data/shard-0/data.mdb")).unwrap();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    (store, directory)
}

#[test]
fn a_read_fetches_the_pages_of_its_record_and_no_others_and_those_of_a_long_one_at_once() {
    let (store, _directory) = cold();
    let [_, bytes] = counted(|| (0..20).for_each(|number| assert_eq!(values(&store, &name(number)).unwrap().len(), 1)));
    if bytes == 0 {
        return crate::harness::skip("the kernel counts no reads of this file system");
    }
    assert!(bytes <= 20 * 4 * PAGE_BYTES, "{bytes} bytes");
    let [faults, _] = counted(|| assert_eq!(values(&store, "long").unwrap()[0].len(), LONG_BYTES));
    assert!(faults < LONG_BYTES / PAGE_BYTES / 2, "{faults} waits");
}

#[test]
fn other_threads_wait_for_most_pages_of_a_batch_and_every_record_is_found_and_replaced() {
    let (store, _directory) = cold();
    let (reads, mut found) = ((0..500).map(|number| read_of(&name(number))).collect::<Vec<_>>(), Vec::new());
    let took = |number| {
        let began = Instant::now();
        store.snapshot().read(&read_of(&name(number)));
        began.elapsed()
    };
    let slow = (KEYS - 20..KEYS).map(took).filter(|took| *took > Duration::from_micros(30)).count();
    let [faults, _] = counted(|| store.snapshot().read_all(&reads, &mut found));
    if slow < 18 {
        crate::harness::skip("threads that read ahead: this disk is too fast for them to pay");
    } else {
        assert!(faults < reads.len() * 9 / 10, "{faults} waits");
    }
    assert!(found.len() == 500 && found.iter().all(|reply| matches!(reply, ReplicaReply::Record(_))));
    let puts = (500..1_000).map(|number| put(&name(number), "new")).collect();
    assert!(Worker::new(&store).run(puts).iter().all(is_stored));
    assert!((500..1_000).all(|number| values(&store, &name(number)) == Ok(vec!["new".into()])));
    assert!(store.verify().is_sound() && store.status().records() == KEYS as u64 + 1);
}
