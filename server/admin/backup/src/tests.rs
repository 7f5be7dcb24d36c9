//! Tests of the real export, storage and import code against a simulated cluster and an in-memory object store.
//! `tests/e2e` covers the same with real processes.

mod increments;
mod limits;
mod model;
mod retention;
mod simulation;
mod transactions;

use std::{sync::Arc, time::Duration};

use admin::backup::BackupSummary;
use dynamo::{
    access::AccessTable,
    layout::{BucketProperties, ConflictRule},
};
use object_store::memory::InMemory;

use self::model::{Model, STRONG};
use crate::{
    Announcement, Observer, Repository, Result, Selection,
    cluster::Cluster,
    export::{Export, Previous},
    import::Source,
    location::Location,
    lock::LEASE,
    majority::MajorityReader,
    manifest::{Manifest, Properties, encode_users},
};

struct Silent;

impl Observer for Silent {
    fn phase(&self, _: &'static str) {}
    fn advance(&self, _: f64, _: u64) {}
    fn note(&self, _: &str) {}
}

/// Returns two handles to one backup location, which stand for two processes.
fn repositories() -> [Repository; 2] {
    let store = Arc::new(InMemory::new());
    let location = || Location { store: store.clone(), checksummed: None, name: "memory".to_owned(), folder: None };
    [(); 2].map(|()| Repository::new(location(), None).unwrap())
}

async fn back_up(cluster: &Model, repository: &Repository) -> Result<BackupSummary> {
    back_up_with(cluster, repository, LEASE, async || ()).await
}

/// Makes a backup, and runs `meanwhile` between writing the last segment file and the manifest.
async fn back_up_with(
    cluster: &Model,
    to: &Repository,
    lease: Duration,
    meanwhile: impl AsyncFnOnce(),
) -> Result<BackupSummary> {
    export(cluster, cluster.tick(), None, to, lease, meanwhile).await
}

async fn export(
    cluster: &impl Cluster,
    started_ms: u64,
    announcement: Option<&Announcement>,
    to: &Repository,
    lease: Duration,
    meanwhile: impl AsyncFnOnce(),
) -> Result<BackupSummary> {
    let complete = async |manifest: &mut Manifest| {
        meanwhile().await;
        let strong = BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
        manifest.buckets.insert(STRONG.to_owned(), Properties(strong));
        manifest.users = encode_users(&AccessTable::default());
        Ok(())
    };
    let summary = BackupSummary { started_ms, incremental: true, ..BackupSummary::default() };
    let reader = MajorityReader::new(cluster, Duration::ZERO);
    to.locked(lease, &Silent, async |lock| {
        let export = Export::begin(to, lock, reader, summary, Previous::find(to, &Silent).await?, &Silent).await?;
        export.run(announcement, complete).await
    })
    .await
}

async fn restore(repository: &Repository, id: &str, selection: &Selection, cluster: &Model) -> Result<()> {
    let manifest = &Manifest::find(repository, Some(id)).await?;
    let source = Source::new(repository, manifest, selection, &Silent, dynamo::hlc::clock_of(cluster.tick()));
    match selection.is_everything() {
        true => source.import(cluster, Duration::ZERO, 0, async |_| ()).await,
        false => source.overwrite(cluster, Duration::ZERO).await.map(drop),
    }
}
