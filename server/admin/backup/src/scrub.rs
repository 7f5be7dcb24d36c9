//! Checks the files that a new backup reuses from the previous one: the size of every file, and the checksums of a
//! rotating subset.

use std::{collections::BTreeSet, ops::Range};

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::{
    DAMAGED, RANGES_IN_FLIGHT, Repository, Result,
    export::RANGE_BYTES,
    ids,
    manifest::{Manifest, name_of},
    segment::Segment,
};

/// Scrub period. Each file is read once per period, however often backups run.
pub(crate) const PERIOD_MS: u64 = 7 * 86_400_000;

/// Backups up to this size are read in full every time, because that is cheap. For a local folder, the threshold is
/// `RANGE_BYTES` instead.
const SMALL_BYTES_MAX: u64 = if cfg!(test) { RANGE_BYTES } else { 64 << 10 };

/// Returns the names of the damaged segments.
pub(crate) async fn scrub(repository: &Repository, base: &Manifest, now_ms: u64) -> Result<BTreeSet<String>> {
    let stored = repository.sizes().await?;
    repository.verified.borrow_mut().retain(|name| stored.contains_key(name));
    let (present, missing): (Vec<&Segment>, Vec<&Segment>) =
        base.segments().partition(|segment| stored.get(&segment.name) == Some(&segment.bytes));
    let small_bytes_max = if repository.location.folder.is_some() { RANGE_BYTES } else { SMALL_BYTES_MAX };
    let is_small = present.iter().map(|segment| segment.bytes).sum::<u64>() <= small_bytes_max;
    let (due, rest): (Vec<_>, Vec<_>) =
        present.into_iter().partition(|segment| is_small || is_due(&segment.name, base.summary.started_ms..now_ms));
    let mut damaged = find_damaged(repository, &due).await?;
    damaged.extend(missing.iter().map(|segment| segment.name.clone()));
    // Whatever damaged one file has probably damaged others.
    if !damaged.is_empty() {
        damaged.extend(find_damaged(repository, &rest).await?);
    }
    Ok(damaged)
}

/// True if a file's turn to be checked falls within `elapsed_ms`. Its random name determines a fixed time of the week,
/// so no backup has to record what it has checked.
pub(crate) fn is_due(name: &str, elapsed_ms: Range<u64>) -> bool {
    let turn_ms = (dynamo::operation::value_hash(name.as_bytes()) as u64) % PERIOD_MS;
    let wait_ms = (turn_ms + PERIOD_MS - elapsed_ms.start % PERIOD_MS) % PERIOD_MS;
    wait_ms < elapsed_ms.end.saturating_sub(elapsed_ms.start)
}

/// Returns the latest backup whose files all have valid checksums. Reads the files that this process has not verified
/// yet.
pub(crate) async fn latest_intact(repository: &Repository) -> Result<Option<String>> {
    let (stored, mut damaged) = (repository.sizes().await?, BTreeSet::new());
    for id in ids(repository).await?.into_iter().rev() {
        let Some(manifest) = Manifest::read_intact(repository, &name_of(&id)).await? else { continue };
        if manifest.segments().any(|it| damaged.contains(&it.name) || stored.get(&it.name) != Some(&it.bytes)) {
            continue;
        }
        let unknown: Vec<_> =
            manifest.segments().filter(|it| !repository.verified.borrow().contains(&it.name)).collect();
        let found = find_damaged(repository, &unknown).await?;
        if found.is_empty() {
            return Ok(Some(id));
        }
        damaged.extend(found);
    }
    Ok(None)
}

async fn find_damaged(repository: &Repository, segments: &[&Segment]) -> Result<BTreeSet<String>> {
    let checks = stream::iter(segments).map(async |segment| match segment.check(repository).await {
        Ok(()) => {
            repository.verified.borrow_mut().insert(segment.name.clone());
            Ok(None)
        }
        Err(error) if error.code == DAMAGED => {
            repository.verified.borrow_mut().remove(&segment.name);
            Ok(Some(segment.name.clone()))
        }
        Err(error) => Err(error),
    });
    Ok(checks.buffer_unordered(RANGES_IN_FLIGHT).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}
