//! Tests for incremental backups from the change log, and for the scrubbing of old backup files.

use std::cell::Cell;

use super::{
    Silent, back_up,
    limits::{assert_restores, filled, item},
    model::Model,
    repositories,
};
use crate::{
    Repository, Retention,
    export::LAYER_KEYS_MIN,
    layer::{LayerReader, TIER_LAYERS},
    manifest::Manifest,
    prune,
    scrub::{PERIOD_MS, is_due},
    segment::Records,
    verify,
};

/// Returns a cluster with change logs enabled, and a repository with its first backup.
async fn logged(keys: usize) -> (Model, Repository) {
    let (mut cluster, [repository, _]) = (filled(keys, 5), repositories());
    cluster.has_logs = true;
    back_up(&cluster, &repository).await.unwrap();
    (cluster, repository)
}

async fn latest(repository: &Repository) -> Manifest {
    Manifest::find(repository, None).await.unwrap()
}

async fn flip_last_bit(repository: &Repository, name: &str) {
    let mut bytes = repository.get(name, None).await.unwrap().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    repository.put(name, bytes).await.unwrap();
}

#[tokio::test]
async fn increments_read_only_the_changed_keys_and_leave_few_layers() {
    let (cluster, repository) = logged(400).await;
    for number in 0..TIER_LAYERS.pow(3) {
        cluster.put(&item(number), "second");
        cluster.reap(&item(200 + number));
        cluster.read.set(0);
        let summary = back_up(&cluster, &repository).await.unwrap();
        assert_eq!((summary.from_log, cluster.read.get(), summary.records), (true, 3, 399 - number as u64));
    }
    let layers = latest(&repository).await.layers;
    assert!(layers.len() == 1 && layers[0].files.len() > 1);
    prune(&repository, &Retention::default(), &Silent).await.unwrap();
    assert_restores(&repository, &cluster).await;
}

#[tokio::test]
async fn a_walk_replaces_the_layers_when_they_are_too_large_or_too_old() {
    let (cluster, repository) = logged(10).await;
    for (keys, days, from_log) in [(1, 0, true), (2 * LAYER_KEYS_MIN as usize, 0, false), (1, 6, true), (1, 2, false)] {
        (0..keys).for_each(|number| cluster.put(&item(number), "second"));
        cluster.wall_ms.update(|ms| ms + days * 86_400_000);
        assert_eq!(back_up(&cluster, &repository).await.unwrap().from_log, from_log);
        assert_eq!(latest(&repository).await.layers.is_empty(), !from_log);
        assert_restores(&repository, &cluster).await;
    }
}

#[tokio::test]
async fn a_write_whose_majority_was_completed_by_a_node_that_is_down_is_included() {
    let (cluster, repository) = logged(1).await;
    let write = cluster.mint(&item(1), Some(("slow".into(), 0)), false);
    cluster.store(&item(1), &write, [2]);
    back_up(&cluster, &repository).await.unwrap();
    cluster.store(&item(1), &write, [0]);
    cluster.down.set(Some(0));
    assert!(back_up(&cluster, &repository).await.unwrap().from_log);
    assert_eq!(verify(&repository, None, &Silent).await.unwrap().buckets["plain"], 2);
    for (down, from_log) in [(None, true), (Some(1), false), (Some(1), true)] {
        cluster.down.set(down);
        assert_eq!(back_up(&cluster, &repository).await.unwrap().from_log, from_log);
    }
}

#[tokio::test]
async fn a_week_of_backups_finds_and_replaces_a_flipped_bit() {
    let (cluster, repository) = logged(400).await;
    let (manifest, day_ms) = (latest(&repository).await, PERIOD_MS / 7);
    let first_days = manifest.summary.started_ms..manifest.summary.started_ms + 2 * day_ms;
    let last_checked = manifest.segments().find(|it| !is_due(&it.name, first_days.clone())).unwrap().name.clone();
    flip_last_bit(&repository, &last_checked).await;
    let mut found = Vec::new();
    for _ in 0..7 {
        cluster.wall_ms.update(|ms| ms + day_ms);
        found.push(back_up(&cluster, &repository).await.unwrap().damage_found_ms > 0);
    }
    assert!(!found[0] && found[6], "{found:?}");
    assert_restores(&repository, &cluster).await;
}

#[tokio::test]
async fn a_damaged_layer_revives_nothing_and_blocks_neither_backups_nor_pruning() {
    let (cluster, repository) = logged(5).await;
    cluster.reap(&item(0));
    back_up(&cluster, &repository).await.unwrap();
    let manifest = latest(&repository).await;
    let name = &manifest.layers[0].files[0].segment.name;
    flip_last_bit(&repository, name).await;
    let (reader, count) = (LayerReader::new(&repository, &manifest.layers).skipping(true), Cell::new(0));
    for (span, range) in manifest.spans() {
        let visit = async |records: Records| {
            count.update(|count| count + records.len());
            Ok(())
        };
        reader.visit(span, range, visit).await.unwrap();
    }
    assert_eq!((count.get(), reader.damage().len()), (4, 1));
    back_up(&cluster, &repository).await.unwrap();
    repository.delete(name).await.unwrap();
    let pruned = prune(&repository, &Retention { count: 2, ..Retention::default() }, &Silent).await.unwrap();
    assert_eq!(pruned.kept.len(), 3);
    assert_restores(&repository, &cluster).await;
}

#[test]
fn a_week_of_minutely_backups_reads_each_file_once() {
    for name in (0..20).map(|number| format!("segments/{number:032x}")) {
        let minutes = (1_700_000_000_000..).step_by(60_000).take(7 * 1440);
        assert_eq!(minutes.filter(|start| is_due(&name, *start..start + 60_000)).count(), 1);
        assert!(is_due(&name, 5..5 + PERIOD_MS) && !is_due(&name, 5..5));
    }
}
