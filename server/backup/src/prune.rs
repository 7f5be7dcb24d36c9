//! `backup prune`: deletes old manifests, and then the segments that no remaining one names. In this order an
//! interruption leaves only garbage, which the next run collects.

use std::time::Duration;

use admin::client::wall_ms;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use crate::{
    Observer, Repository, Result,
    bug::Bug,
    damaged,
    lock::{LEASE, Lock},
    manifest::{self, CHECKPOINT, Manifest},
    repository::is_random_name,
};

/// Deletes carry no data, so many can be in flight.
const DELETES_IN_FLIGHT: usize = 32;

/// A backup stays if either rule keeps it. The latest always stays.
#[derive(Debug, Default)]
pub struct Retention {
    pub count: usize,
    pub within: Option<Duration>,
    pub is_dry_run: bool,
}

#[derive(Debug, Serialize)]
pub struct Pruned {
    pub removed: Vec<String>,
    pub kept: Vec<String>,
    pub bytes_freed: u64,
    pub dry_run: bool,
}

pub async fn prune(repository: &Repository, retention: &Retention, observer: &dyn Observer) -> Result<Pruned> {
    if retention.is_dry_run || Bug::PruneDuringCreate.is_on() {
        return sweep(repository, retention, None).await;
    }
    repository.locked(LEASE, observer, async |lock| sweep(repository, retention, Some(lock)).await).await
}

async fn sweep(repository: &Repository, retention: &Retention, lock: Option<&Lock>) -> Result<Pruned> {
    let mut removed = manifest::ids(repository).await?;
    let since = retention.within.map(|within| manifest::id_at(wall_ms().saturating_sub(within.as_millis() as u64)));
    let old = removed.partition_point(|id| since.as_ref().is_none_or(|since| id < since));
    let kept = removed.split_off(old.min(removed.len().saturating_sub(retention.count.max(1))));
    let stored = repository.sizes().await?;
    let mut garbage = stored.clone();
    garbage.retain(|name, _| is_random_name(name) && !kept.is_empty());
    // Intact backups must not make way for damaged ones.
    for id in &kept {
        let name = manifest::name_of(id);
        let advise = |error: admin::AdminError| match error.code {
            crate::DAMAGED => error.next(format!("nothing was pruned; delete {name} to give up that backup")),
            _ => error,
        };
        for segment in Manifest::read(repository, &name).await.map_err(advise)?.segments() {
            if stored.get(&segment.name) != Some(&segment.bytes) {
                return Err(advise(damaged(&segment.name, "is missing or truncated")));
            }
            garbage.remove(&segment.name);
        }
    }
    for segment in Manifest::read_intact(repository, CHECKPOINT).await?.iter().flat_map(Manifest::segments) {
        garbage.remove(&segment.name);
    }
    if !retention.is_dry_run {
        let delete = async |name: String| {
            lock.map_or(Ok(()), Lock::check)?;
            repository.delete(&name).await
        };
        let manifests: Vec<String> = removed.iter().map(|id| manifest::name_of(id)).collect();
        for names in [manifests, garbage.keys().cloned().collect()] {
            stream::iter(names).map(&delete).buffer_unordered(DELETES_IN_FLIGHT).try_collect::<()>().await?;
        }
    }
    let bytes_freed = garbage.values().sum();
    Ok(Pruned { removed, kept, bytes_freed, dry_run: retention.is_dry_run })
}
