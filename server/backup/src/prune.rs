//! `backup prune`: deletes old manifests, and then the segments that no remaining one names. In this order an
//! interruption leaves only garbage, which the next run collects.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use crate::{
    DAMAGED, MANIFESTS_IN_FLIGHT, Observer, Repository, Result,
    bug::Bug,
    damaged,
    lock::{LEASE, Lock, relocking},
    manifest::{self, CHECKPOINT, Manifest},
    repository::{RETAINED, is_random_name},
};

/// Deletes carry no data, so many can be in flight.
const DELETES_IN_FLIGHT: usize = 32;

/// A backup stays if any rule keeps it. The latest always stays.
#[derive(Debug, Default)]
pub struct Retention {
    pub count: usize,
    /// Keep all backups from this time on.
    pub since_ms: Option<u64>,
    /// Keep the last backup of this many of the latest hours and days that have one, in UTC.
    pub hourly: usize,
    pub daily: usize,
    pub is_dry_run: bool,
}

#[derive(Debug, Serialize)]
pub struct Pruned {
    pub removed: Vec<String>,
    pub kept: Vec<String>,
    pub cutoff_ms: Option<u64>,
    pub bytes_freed: u64,
    pub dry_run: bool,
}

pub async fn prune(repository: &Repository, retention: &Retention, observer: &dyn Observer) -> Result<Pruned> {
    if retention.is_dry_run || Bug::PruneDuringCreate.is_on() {
        return sweep(repository, retention, None, observer).await;
    }
    let work = async |lock: &Lock| sweep(repository, retention, Some(lock), observer).await;
    relocking(observer, async || repository.locked(LEASE, observer, &work).await).await
}

pub(crate) async fn sweep(
    repository: &Repository,
    retention: &Retention,
    lock: Option<&Lock>,
    observer: &dyn Observer,
) -> Result<Pruned> {
    let (ids, stored) = (manifest::ids(repository).await?, repository.sizes().await?);
    let mut garbage = stored.clone();
    garbage.retain(|name, _| is_random_name(name) && !ids.is_empty());
    let mut marks = Marks { repository, stored, garbage, kept: BTreeSet::new() };
    // Intact backups must not make way for damaged ones, so those do not count.
    let mut candidates = ids.clone();
    loop {
        let broken = marks.keep(retention.select(&candidates)).await?;
        if let Some(latest) = ids.last().filter(|latest| broken.contains(latest)) {
            let error = damaged(&manifest::name_of(latest), "is altered, or has a missing or truncated segment");
            return Err(error.next("nothing was pruned; run `quorate backup create` first"));
        }
        if broken.is_empty() {
            break;
        }
        candidates.retain(|id| !broken.contains(id));
    }
    if candidates.len() < ids.len() {
        observer.note(&format!("{} of the kept backups are damaged", ids.len() - candidates.len()));
    }
    // Returns the objects that the storage retains.
    let delete = async |names: Vec<String>| -> Result<BTreeSet<String>> {
        let deletes = stream::iter(names.into_iter().filter(|_| !retention.is_dry_run)).map(async |name| {
            lock.map_or(Ok(()), Lock::check)?;
            match repository.delete(&name).await {
                Err(error) if error.code == RETAINED => Ok(Some(name)),
                deleted => deleted.map(|()| None),
            }
        });
        Ok(deletes.buffer_unordered(DELETES_IN_FLIGHT).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    };
    if let Some(checkpoint) = Manifest::read_intact(repository, CHECKPOINT).await? {
        // An unfinished full backup may be what fills the storage.
        let is_wanted =
            ids.last().is_none_or(|latest| checkpoint.summary.incremental && checkpoint.summary.id > *latest);
        if is_wanted || !delete(vec![CHECKPOINT.to_owned()]).await?.is_empty() {
            marks.mark(&checkpoint);
        }
    }
    let mut removed: Vec<String> = ids.into_iter().filter(|id| !marks.kept.contains(id)).collect();
    let mut retained = delete(removed.iter().map(|id| manifest::name_of(id)).collect()).await?;
    marks.keep(removed.extract_if(.., |id| retained.contains(&manifest::name_of(id))).collect()).await?;
    retained.extend(delete(marks.garbage.keys().cloned().collect()).await?);
    if !retained.is_empty() {
        observer
            .note(&format!("the storage's retention protects {} files; a later prune deletes them", retained.len()));
    }
    let bytes_freed = marks.garbage.iter().filter(|(name, _)| !retained.contains(*name)).map(|(_, bytes)| bytes).sum();
    let kept = marks.kept.into_iter().collect();
    Ok(Pruned { removed, kept, cutoff_ms: retention.since_ms, bytes_freed, dry_run: retention.is_dry_run })
}

impl Retention {
    /// Which of these ids, which ascend, to keep.
    pub(crate) fn select(&self, ids: &[String]) -> BTreeSet<String> {
        let since = self.since_ms.map(manifest::id_at);
        let mut kept: BTreeSet<_> =
            ids.iter().filter(|id| since.as_ref().is_some_and(|it| *id >= it)).cloned().collect();
        for (period, count) in
            [("YYYYMMDDThhmmss", self.count.max(1)), ("YYYYMMDDThh", self.hourly), ("YYYYMMDD", self.daily)]
        {
            let periods = ids.chunk_by(|one, other| one[..period.len()] == other[..period.len()]);
            kept.extend(periods.rev().take(count).filter_map(|ids| ids.last().cloned()));
        }
        kept
    }
}

/// The backups that stay so far, and the sizes of the segments that none of them names.
struct Marks<'a> {
    repository: &'a Repository,
    stored: BTreeMap<String, u64>,
    garbage: BTreeMap<String, u64>,
    kept: BTreeSet<String>,
}

impl Marks<'_> {
    /// Returns the newly kept backups that are damaged.
    async fn keep(&mut self, mut ids: BTreeSet<String>) -> Result<Vec<String>> {
        ids.retain(|id| self.kept.insert(id.clone()));
        let (repository, mut broken) = (self.repository, Vec::new());
        let read = |id: String| async move { (Manifest::read(repository, &manifest::name_of(&id)).await, id) };
        let mut reads = stream::iter(ids).map(read).buffer_unordered(MANIFESTS_IN_FLIGHT);
        while let Some((manifest, id)) = reads.next().await {
            match manifest.map(|manifest| self.mark(&manifest)) {
                Ok(true) => {}
                Err(error) if error.code != DAMAGED => return Err(error),
                Ok(false) | Err(_) => broken.push(id),
            }
        }
        Ok(broken)
    }

    /// Returns whether all its segments are stored.
    fn mark(&mut self, manifest: &Manifest) -> bool {
        for segment in manifest.segments() {
            self.garbage.remove(&segment.name);
        }
        manifest.segments().all(|segment| self.stored.get(&segment.name) == Some(&segment.bytes))
    }
}
