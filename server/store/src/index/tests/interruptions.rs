//! Tests for index builds, scrubs and listings that are interrupted halfway.

use std::{fs, sync::mpsc};

use dynamo::{group::Query, ident::GROUP_BITS, operation::Address};

use super::{Fixture, group, item, page, wait_until};
use crate::{
    api::{listing::GroupWalk, store::Store},
    index::{entries::INDEXED_RECORDS_MIN, jobs::Job},
    tests::copy,
    tests::{TEST_TIMEOUT, config},
    wal::shared_tables::Pause,
};

impl Fixture {
    /// Lets index jobs run `steps` more steps, and waits for those. `None` removes the limit.
    pub(super) fn allow_steps(&self, steps: Option<usize>) {
        let shard = self.store.shard(0);
        *shard.indexes.steps_left.lock() = steps;
        shard.queue.wake();
        wait_until("the steps are made", || shard.indexes.steps_left.lock().unwrap_or(0) == 0);
    }

    /// Opens a copy of the files as a crash between two commits would leave them.
    pub(super) fn crashed(&self) -> Self {
        let (shard, directory) = (self.store.shard(0), tempfile::tempdir().unwrap());
        let ((paused, has_paused), (_resumer, resume)) = (mpsc::channel(), mpsc::channel());
        *shard.tables.pause.lock() = Some(Pause { paused, resume });
        wait_until("the writer pauses", || {
            shard.queue.wake();
            has_paused.try_recv().is_ok()
        });
        fs::create_dir(directory.path().join("data")).unwrap();
        copy(&self.directory.path().join("data"), &directory.path().join("data"));
        Self { store: Store::open(&config(directory.path())).unwrap(), directory, now_ms: self.now_ms }
    }
}

#[test]
fn a_half_built_index_is_not_served_and_misses_no_write_with_or_without_a_crash() {
    let (node, all) = (Fixture::unprepared(), Query { limit: 5_000, ..page() });
    // More items than one build step indexes.
    node.put((0..4_200).map(item), 0);
    let node = node.prepare();
    node.allow_steps(Some(0));
    node.store.shard(0).request(Job::review(group()));
    node.allow_steps(Some(3));
    assert!((1..4_200).contains(&node.entries(&group().prefix()).len()));
    let behind_cursor = node.scan(None, (page().prefix(), GROUP_BITS)).remove(0);
    node.delete([Address::new(behind_cursor.bucket, behind_cursor.key)]);
    for node in [node.crashed(), node] {
        assert_eq!(node.is_complete(&group()), Some(false));
        node.check_list(&all);
        node.allow_steps(None);
        node.settle();
        assert_eq!(node.is_complete(&group()), Some(true));
        node.check_list(&all);
    }
}

#[test]
fn a_correction_that_a_crash_interrupts_is_finished_by_the_next_list_or_scrub() {
    let node = Fixture::indexed();
    node.settle();
    let sound = node.entries(&[]);
    node.harm(&group().prefix(), 2, |key, _| key.clear());
    node.allow_steps(Some(0));
    node.store.scrub_indexes();
    node.store.continue_index_scrub(TEST_TIMEOUT);
    while node.is_complete(&group()) == Some(true) {
        node.allow_steps(Some(1));
    }
    let (listed, scrubbed) = (node.crashed(), node.crashed());
    listed.wait_for_cheap(&page());
    scrubbed.store.scrub_indexes();
    scrubbed.settle();
    assert_eq!(listed.entries(&[]), sound);
    assert_eq!(scrubbed.entries(&[]), sound);
}

#[test]
fn retries_of_a_list_that_times_out_get_further_until_one_succeeds() {
    let mut node = Fixture::unprepared();
    node.put((0..2_200).map(item), 1_000);
    node.put((2_200..2_220).map(item), 0);
    node.now_ms += 10_000;
    let node = node.prepare();
    // Success takes a build, then pruning, then a checkpoint, and only abandoned lists request them.
    let attempt = || {
        let (mut walk, mut is_done) = (GroupWalk::new(page(), node.now()), false);
        while !is_done && walk.visited < INDEXED_RECORDS_MIN {
            is_done = walk.step(&node.store.snapshot(), node.now()).unwrap();
        }
        node.settle();
        is_done
    };
    assert!(!attempt() && node.is_complete(&group()) == Some(true));
    assert!(!attempt() && node.entries(&group().prefix()).len() == 20);
    wait_until("a retry succeeds", attempt);
    node.check_list(&page());
}
