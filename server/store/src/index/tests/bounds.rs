//! Tests for indexes and rankings just past their limits.

use std::{sync::mpsc, time::Duration};

use dynamo::{group::Query, operation::ErrorCode, replica::ReplicaReply, upgrade::ClusterVersion};

use super::{Fixture, PAGE_COST, group, item, name, page, value, wait_until};
use crate::{
    api::store::Store,
    config::StoreConfig,
    index::{
        entries::Scope,
        jobs::Job,
        ranking::{Ranked, Rankings},
    },
    lmdb::space::Pressure,
    tests::{TEST_TIMEOUT, address, config},
    wal::shared_tables::Pause,
};

#[test]
fn the_257th_job_is_ignored_until_it_is_requested_again_unless_it_is_a_scrub() {
    let node = Fixture::unprepared();
    node.put((0..300).map(item), 0);
    node.checkpoint();
    let node = node.prepare();
    let shard = node.store.shard(0);
    let ((paused, has_paused), (resumer, resume)) = (mpsc::channel(), mpsc::channel());
    *shard.tables.pause.lock() = Some(Pause { paused, resume });
    shard.queue.wake();
    has_paused.recv_timeout(TEST_TIMEOUT).unwrap();
    (1..=256).for_each(|bits| shard.request(Job::review(Scope::Group(bits))));
    assert_eq!(node.check_list(&page()), 300);
    assert_eq!(shard.indexes.jobs.lock().len(), 256);
    node.store.scrub_indexes();
    assert_eq!(shard.indexes.jobs.lock().len(), 257);
    drop(resumer);
    node.settle();
    assert_eq!(node.is_complete(&group()), None);
    node.wait_for_cheap(&page());
}

#[test]
fn the_4097th_ranking_evicts_the_least_recently_read_small_one() {
    let (node, rankings) = (Fixture::new(), Rankings::new(usize::MAX));
    node.write((0..300).map(|number| node.add(item(number), 1, 0)));
    let small = |number: u64| Query { group: name(number), ..page() };
    let needs_build = |query: Query| {
        let ranked = rankings.read((0, query.any_address().store_key), &query, None, (node.now(), node.now()));
        while rankings.step(0, &node.store.shard(0).tables).unwrap() {}
        matches!(ranked, Ok(Ranked::Pending))
    };
    assert!(needs_build(page()) && (1..4_096).all(|number| needs_build(small(number))));
    assert!(!needs_build(small(1)));
    let bytes = rankings.bytes();
    assert!(needs_build(small(4_096)));
    assert_eq!(rankings.bytes(), bytes);
    assert_eq!([page(), small(1), small(3), small(2)].map(needs_build), [false, false, false, true]);
}

#[test]
fn an_oversized_ranking_is_tried_again_after_a_minute() {
    let node = Fixture::new();
    node.write((0..100).map(|number| node.add(item(number), 1, 0)));
    node.check_ranking(&page());
    let bytes = node.store.ranking_bytes();
    let node = node.reopen(bytes - 1);
    assert_eq!(node.rank(&page()).unwrap_err().code, ErrorCode::TooLarge);
    node.delete((10..100).map(item));
    node.store.shard(0).rankings.age_refusals(Duration::from_secs(30));
    assert_eq!(node.rank(&page()).unwrap_err().code, ErrorCode::TooLarge);
    node.store.shard(0).rankings.age_refusals(Duration::from_secs(31));
    assert_eq!(node.check_ranking(&page()).len(), 10);
}

#[test]
fn a_full_store_deletes_items_together_with_their_entries() {
    let Fixture { store, directory, now_ms } = Fixture::new();
    drop(store);
    let store = Store::open(&StoreConfig { max_bytes: Some(4 << 20), ..config(directory.path()) }).unwrap();
    let node = Fixture { store, directory, now_ms };
    (0..15).for_each(|batch| node.put((20 * batch..20 * (batch + 1)).map(item), 0));
    node.wait_for_cheap(&page());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let is_refused = |number: &u64| {
        let put = node.mint(item(*number), value(vec![0_u8; 20_000]), 0);
        let mut replies = runtime.block_on(node.store.write_all(vec![put]));
        !matches!(replies.pop(), Some(Ok(ReplicaReply::Minted(_))))
    };
    let count = (300..1_000).find(is_refused).expect("the store never gets full");
    // The short items first, which free no pages.
    for first in (0..count).step_by(50) {
        node.delete((first..count.min(first + 50)).map(item));
        node.check_list(&page());
    }
    assert_eq!((node.is_complete(&group()), node.entries(&group().prefix()).len()), (Some(true), 0));
    assert!(node.store.verify().is_sound() && node.store.status().is_sound());
}

#[test]
fn a_scrub_without_space_for_marks_keeps_the_index_and_a_later_one_adds_them() {
    let Fixture { store, directory, now_ms } = Fixture::new();
    drop(store);
    let store = Store::open(&StoreConfig { max_bytes: Some(32 << 20), ..config(directory.path()) }).unwrap();
    let node = Fixture { store, directory, now_ms };
    (0..15).for_each(|batch| node.put((20 * batch..20 * (batch + 1)).map(item), 0));
    node.wait_for_cheap(&page());
    node.store.prepare(ClusterVersion::CONDITIONS).unwrap();
    let (shard, mut fillers) = (node.store.shard(0), 0);
    while shard.gauges.pressure() == Pressure::Free {
        node.write([node.mint(address(fillers), value(vec![0_u8; 400_000]), 0)]);
        // The second one waits until the writer has measured the space after the first.
        node.checkpoint();
        node.checkpoint();
        fillers += 1;
    }
    let marks_after_scrub = || {
        shard.request(Job::scrub());
        node.settle();
        assert_eq!((node.is_complete(&group()), node.check_list(&page())), (Some(true), PAGE_COST));
        node.walk(&page()).finish().items.iter().filter(|item| item.is_plain).count()
    };
    assert_eq!(marks_after_scrub(), 0);
    node.delete([item(3)]);
    assert_eq!(node.entries(&group().prefix()).len(), 299);
    (0..fillers).for_each(|number| node.delete([address(number)]));
    node.checkpoint();
    wait_until("there is space", || shard.gauges.pressure() == Pressure::Free);
    assert_eq!(marks_after_scrub(), 10);
}
