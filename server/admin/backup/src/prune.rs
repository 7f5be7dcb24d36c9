//! Implements `backup prune`: deletes old manifests, and then the segments that no remaining manifest references. In
//! this order, an interruption leaves only unreferenced files, which the next run deletes.

use std::collections::{BTreeMap, BTreeSet};

use admin::client::cluster_ms;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use crate::{
    DAMAGED, FULL, MANIFESTS_IN_FLIGHT, Observer, Repository, Result,
    bug::Bug,
    damaged,
    lock::{LEASE, Lock, relocking},
    manifest::{self, CHECKPOINT, Manifest},
    repository::{RETAINED, is_random_name},
    scrub::latest_intact,
    timeline::{Dated, Timeline, utc},
};

const HOUR_MS: u64 = 3_600_000;

/// Number of concurrent delete requests. They have no payload, so it can be high.
const DELETES_IN_FLIGHT: usize = 32;

/// Retention rules. A backup is kept if any rule selects it, and the latest backup is always kept.
#[derive(Clone, Debug, Default)]
pub struct Retention {
    pub count: usize,
    /// Keep all backups that are younger than this.
    pub within_ms: Option<u64>,
    /// Whether to trust the clock even if it makes all backups appear far older than `within_ms`.
    pub trusts_clock: bool,
    /// Keep the last backup of each of the latest `hourly` hours and `daily` days (in UTC) that have a backup.
    pub hourly: usize,
    pub daily: usize,
    /// A backup that is known to be restorable. It is kept, so the latest need not be intact.
    pub verified: Option<String>,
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

/// How pruning is protected against concurrent backups.
#[derive(Clone, Copy)]
pub(crate) enum Access<'a> {
    Locked(&'a Lock),
    /// No lock is held, and no backup is assumed to be running.
    Unlocked,
    /// A backup may be running, so segments that no manifest references yet must be kept.
    Shared,
}

pub async fn prune(repository: &Repository, retention: &Retention, observer: &dyn Observer) -> Result<Pruned> {
    if retention.is_dry_run || Bug::PruneDuringCreate.is_on() {
        return sweep(repository, retention, Access::Unlocked, observer).await;
    }
    let work = async |lock: &Lock| sweep(repository, retention, Access::Locked(lock), observer).await;
    match relocking(observer, async || repository.locked(LEASE, observer, &work).await).await {
        // There is no disk space even for the lock.
        Err(error) if error.code == FULL => sweep(repository, retention, Access::Shared, observer).await,
        pruned => pruned,
    }
}

/// Prunes before a backup instead of after it, so it first makes sure of one that can be restored.
pub(crate) async fn prune_ahead(
    repository: &Repository,
    retention: &Retention,
    observer: &dyn Observer,
) -> Result<Pruned> {
    let none = || damaged("every backup", "has a missing or altered file").next("nothing was pruned; add space");
    let verified = Some(latest_intact(repository).await?.ok_or_else(none)?);
    prune(repository, &Retention { verified, ..retention.clone() }, observer).await
}

pub(crate) async fn sweep(
    repository: &Repository,
    retention: &Retention,
    access: Access<'_>,
    observer: &dyn Observer,
) -> Result<Pruned> {
    let Timeline(mut candidates) = Timeline::read(repository, cluster_ms()).await?;
    let cutoff_ms = retention.cutoff_ms(&candidates, observer);
    let ids: Vec<String> = candidates.iter().map(|backup| backup.id.clone()).collect();
    let stored = repository.sizes().await?;
    let mut garbage = stored.clone();
    garbage.retain(|name, _| is_random_name(name) && !ids.is_empty());
    let mut marks = Marks { repository, stored, garbage, kept: BTreeSet::new() };
    // Intact backups must not make way for damaged ones, so those do not count.
    loop {
        let broken = marks.keep(retention.select(&candidates, cutoff_ms)).await?;
        if let Some(latest) = ids.last().filter(|latest| broken.contains(latest) && retention.verified.is_none()) {
            let error = damaged(&manifest::name_of(latest), "is altered, or has a missing or truncated segment");
            return Err(error.next("nothing was pruned; run `quorate backup create` first"));
        }
        if broken.is_empty() {
            break;
        }
        candidates.retain(|backup| !broken.contains(&backup.id));
    }
    if candidates.len() < ids.len() {
        observer.note(&format!("{} of the kept backups are damaged", ids.len() - candidates.len()));
    }
    // Returns the objects that the storage retains.
    let delete = async |names: Vec<String>| -> Result<BTreeSet<String>> {
        let deletes = stream::iter(names.into_iter().filter(|_| !retention.is_dry_run)).map(async |name| {
            if let Access::Locked(lock) = access {
                lock.check()?;
            }
            match repository.delete(&name).await {
                Err(error) if error.code == RETAINED => Ok(Some(name)),
                deleted => deleted.map(|()| None),
            }
        });
        Ok(deletes.buffer_unordered(DELETES_IN_FLIGHT).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    };
    let is_shared = matches!(access, Access::Shared);
    if let Some(checkpoint) = Manifest::read_intact(repository, CHECKPOINT).await? {
        // An unfinished full backup may be what fills the storage.
        let is_wanted =
            ids.last().is_none_or(|latest| checkpoint.summary.incremental && checkpoint.summary.id > *latest);
        if is_wanted || is_shared || !delete(vec![CHECKPOINT.to_owned()]).await?.is_empty() {
            marks.mark(&checkpoint);
        }
    }
    let mut removed: Vec<String> = ids.into_iter().filter(|id| !marks.kept.contains(id)).collect();
    if is_shared {
        marks.spare_all_but(&removed).await?;
    }
    let mut retained = delete(removed.iter().map(|id| manifest::name_of(id)).collect()).await?;
    marks.keep(removed.extract_if(.., |id| retained.contains(&manifest::name_of(id))).collect()).await?;
    retained.extend(delete(marks.garbage.keys().cloned().collect()).await?);
    if !retained.is_empty() {
        observer
            .note(&format!("the storage's retention protects {} files; a later prune deletes them", retained.len()));
    }
    let bytes_freed = marks.garbage.iter().filter(|(name, _)| !retained.contains(*name)).map(|(_, bytes)| bytes).sum();
    let kept = marks.kept.into_iter().collect();
    Ok(Pruned { removed, kept, cutoff_ms, bytes_freed, dry_run: retention.is_dry_run })
}

impl Retention {
    /// The time from which all backups stay.
    fn cutoff_ms(&self, backups: &[Dated], observer: &dyn Observer) -> Option<u64> {
        let within_ms = self.within_ms?;
        let cutoff_ms = cluster_ms().saturating_sub(within_ms);
        let latest_ms = backups.iter().rfind(|it| !it.is_damaged).map_or(cutoff_ms, |latest| latest.started_ms);
        if self.trusts_clock || cutoff_ms <= latest_ms + HOUR_MS {
            return Some(cutoff_ms);
        }
        observer.note(&format!(
            "warning: the latest backup is from {}, so backups have stopped or this machine's clock is wrong; \
             --keep-within counts back from that time, unless you pass --yes",
            utc(latest_ms)
        ));
        Some(latest_ms.saturating_sub(within_ms))
    }

    /// The ids of the backups to keep. One whose date is in doubt uses up no hour or day.
    pub(crate) fn select(&self, backups: &[Dated], cutoff_ms: Option<u64>) -> BTreeSet<String> {
        let mut kept: Vec<&Dated> = backups.iter().rev().take(self.count.max(1)).collect();
        kept.extend(
            backups.iter().filter(|backup| cutoff_ms.is_some_and(|cutoff_ms| backup.started_by_ms >= cutoff_ms)),
        );
        for (period_ms, count) in [(HOUR_MS, self.hourly), (24 * HOUR_MS, self.daily)] {
            let (period_of, mut counted) = (|backup: &Dated| backup.started_ms / period_ms, BTreeSet::new());
            for period in backups.chunk_by(|one, other| period_of(one) == period_of(other)).rev() {
                if counted.len() >= count {
                    break;
                }
                kept.extend(period.last());
                counted.extend(period.iter().find(|it| !it.is_inverted && !it.is_in_future).map(period_of));
            }
        }
        // Without the backup that shows a date to be too early, the next prune would believe it.
        let ids = kept.into_iter().flat_map(|backup| [Some(&backup.id), backup.behind.as_ref()]);
        ids.chain([self.verified.as_ref()]).flatten().cloned().collect()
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

    /// Leaves as garbage only the segments of these backups. A running backup inherits from the latest, which stays.
    async fn spare_all_but(&mut self, removed: &[String]) -> Result<()> {
        let mut unnamed = std::mem::take(&mut self.garbage);
        for id in removed {
            let manifest = Manifest::read_intact(self.repository, &manifest::name_of(id)).await?;
            let segments = manifest.iter().flat_map(Manifest::segments);
            self.garbage.extend(segments.filter_map(|segment| unnamed.remove_entry(&segment.name)));
        }
        Ok(())
    }

    /// Returns whether all its segments are stored.
    fn mark(&mut self, manifest: &Manifest) -> bool {
        for segment in manifest.segments() {
            self.garbage.remove(&segment.name);
        }
        manifest.segments().all(|segment| self.stored.get(&segment.name) == Some(&segment.bytes))
    }
}
