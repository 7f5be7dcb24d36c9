//! Tests for the cost of incremental backups, and for the behavior just past each limit.

use std::time::Duration;

use dynamo::{operation::Address, replica::OBJECT_BYTES_MAX, version::SIBLINGS_MAX};

use super::{Silent, back_up, back_up_with, model::Model, repositories, restore};
use crate::{
    DAMAGED, Repository, Retention, Selection,
    export::{CHAIN_MAX, RANGE_BYTES},
    ids,
    lock::LEASE,
    majority::KNOWN_MAX,
    manifest::{Manifest, name_of},
    prune,
    repository::{LOCKS, SEGMENTS},
    verify,
};

/// Returns the address of an item in a group (keys stored together). All items of the group fall into one partition.
pub(super) fn item(number: usize) -> Address {
    Address::named("plain", Some(b"group"), number.to_string().into())
}

pub(super) fn filled(keys: usize, page_records: usize) -> Model {
    let mut cluster = Model::new(3, 2);
    cluster.page_records = page_records;
    (0..keys).for_each(|number| cluster.put(&item(number), "first"));
    cluster
}

pub(super) async fn assert_restores(repository: &Repository, cluster: &Model) {
    let empty = Model::new(1, 0);
    restore(repository, "latest", &Selection::default(), &empty).await.unwrap();
    assert!(empty.contents() == cluster.contents());
}

#[tokio::test]
async fn only_changed_records_are_sent_also_in_a_range_of_several_pages_and_batches() {
    let keys = 2 * KNOWN_MAX + 1;
    let (cluster, [repository, _]) = (filled(keys, keys), repositories());
    let full = back_up(&cluster, &repository).await.unwrap();
    assert_eq!(cluster.sent.take(), keys);
    (0..keys / 100).for_each(|number| cluster.put(&item(number), "second"));
    let increment = back_up(&cluster, &repository).await.unwrap();
    assert_eq!(cluster.sent.take(), keys / 100);
    assert!(increment.incremental && increment.bytes_written * 20 < full.bytes_written);
    assert_eq!(back_up(&cluster, &repository).await.unwrap().bytes_written, 0);
    assert_restores(&repository, &cluster).await;
}

#[tokio::test]
async fn a_chain_at_its_limit_is_rewritten() {
    let (cluster, [repository, _]) = (filled(100, 100), repositories());
    for number in 0..=CHAIN_MAX {
        cluster.put(&item(number), "second");
        back_up(&cluster, &repository).await.unwrap();
        assert_eq!(Manifest::find(&repository, None).await.unwrap().segments().count(), number % CHAIN_MAX + 1);
    }
    assert_restores(&repository, &cluster).await;
}

#[tokio::test]
async fn a_growing_group_is_split_into_bounded_ranges() {
    let (cluster, [repository, _]) = (filled(0, 3), repositories());
    for round in 0..10 {
        (0..30).for_each(|number| cluster.put(&item(30 * round + number), "value"));
        back_up(&cluster, &repository).await.unwrap();
    }
    for range in Manifest::find(&repository, None).await.unwrap().ranges {
        assert!(range.segments.iter().map(|segment| segment.record_bytes).sum::<u64>() < 2 * RANGE_BYTES);
    }
    assert_restores(&repository, &cluster).await;
}

#[tokio::test]
async fn a_resumed_backup_keeps_its_segments_through_a_prune_and_has_the_writes_in_between() {
    let (cluster, [repository, _]) = (filled(0, 3), repositories());
    back_up(&cluster, &repository).await.unwrap();
    (0..300).for_each(|number| cluster.put(&item(number), "first"));
    cluster.pages_left.set(120);
    assert!(back_up(&cluster, &repository).await.unwrap_err().message.contains("majority"));
    assert_eq!(prune(&repository, &Retention::default(), &Silent).await.unwrap().bytes_freed, 0);
    (0..10).for_each(|number| cluster.put(&item(number), "second"));
    cluster.pages_left.set(u64::MAX);
    cluster.sent.set(0);
    back_up(&cluster, &repository).await.unwrap();
    assert!(cluster.sent.get() < 200, "{:?}", cluster.sent);
    assert_restores(&repository, &cluster).await;
}

#[tokio::test]
async fn damage_is_reported_and_the_next_backup_does_not_inherit_it() {
    let (cluster, [repository, _]) = (filled(50, 3), repositories());
    for kind in ["missing", "truncated", "index", "manifest"] {
        let id = back_up(&cluster, &repository).await.unwrap().id;
        let name = Manifest::find(&repository, None).await.unwrap().segments().next().unwrap().name.clone();
        let bytes = repository.get(&name, None).await.unwrap();
        let harmed = match kind {
            "missing" => repository.delete(&name).await,
            "truncated" => repository.put(&name, bytes.slice(..bytes.len() - 1)).await,
            "index" => repository.put(&name, [b"?", &bytes[1..]].concat()).await,
            _ => repository.put(&name_of(&id), "").await,
        };
        harmed.unwrap();
        assert_eq!(verify(&repository, None, &Silent).await.unwrap_err().code, DAMAGED);
        assert!(kind == "index" || prune(&repository, &Retention::default(), &Silent).await.is_err());
        back_up(&cluster, &repository).await.unwrap();
        assert_restores(&repository, &cluster).await;
    }
    repository.put("segments/notes.txt", "not ours").await.unwrap();
    prune(&repository, &Retention::default(), &Silent).await.unwrap();
    let used = Manifest::find(&repository, None).await.unwrap().segments().count();
    assert_eq!(repository.list(SEGMENTS).await.unwrap().len(), used + 1);
}

#[tokio::test]
async fn a_backup_that_stalls_past_its_lease_is_not_published() {
    let (lease, [repository, _]) = (Duration::from_millis(400), repositories());
    let stalled = back_up_with(&filled(5, 3), &repository, lease, async || std::thread::sleep(lease)).await;
    assert!(stalled.unwrap_err().message.contains("has expired"));
    assert!(ids(&repository).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_live_holder_excludes_others_and_a_dead_one_is_waited_out() {
    let (folder, lease) = (tempfile::tempdir().unwrap(), LEASE / 10);
    let on_disk = [(); 2].map(|()| Repository::open(folder.path().to_str().unwrap(), None, false).unwrap());
    for [holder, rival] in [repositories(), on_disk] {
        let contend = async || rival.locked(lease, &Silent, async |_| Ok(())).await;
        let refused = holder.locked(lease, &Silent, async |_| contend().await).await;
        assert!(refused.unwrap_err().message.contains("another backup or prune"));
        contend().await.unwrap();
    }
    let [dead, next] = repositories();
    dead.put(&dead.holder, "lease").await.unwrap();
    next.locked(lease, &Silent, async |lock| lock.check()).await.unwrap();
    assert!(next.list(LOCKS).await.unwrap().is_empty());
}

#[tokio::test]
async fn siblings_that_puts_cannot_recreate_leave_the_live_key_alone() {
    let (cluster, [repository, _], half) = (filled(0, 3), repositories(), OBJECT_BYTES_MAX as usize / 2);
    let keys = [(SIBLINGS_MAX, 1), (2, half), (SIBLINGS_MAX + 1, 1), (2, half + 1)];
    for (address, (siblings, bytes)) in (0..).map(item).zip(keys) {
        for _ in 0..siblings {
            cluster.store(&address, &cluster.mint(&address, Some((vec![0; bytes].into(), 0)), true), cluster.all());
        }
    }
    back_up(&cluster, &repository).await.unwrap();
    assert_restores(&repository, &cluster).await;
    let (live, selection) = (filled(4, 3), Selection { buckets: ["plain".to_owned()].into(), ..Selection::default() });
    restore(&repository, "latest", &selection, &live).await.unwrap();
    assert_eq!([0, 1, 2, 3].map(|number| live.contents()[&item(number).store_key].len()), [SIBLINGS_MAX, 2, 1, 1]);
}
