//! Checks the files that a backup inherits: the size of each, and the checksums of a share that rotates through all.

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::{DAMAGED, RANGES_IN_FLIGHT, Repository, Result, export::RANGE_BYTES, manifest::Manifest, segment::Segment};

/// All files are read in this time, however often backups run.
pub(crate) const PERIOD_MS: u64 = 7 * 86_400_000;

/// Returns the names of the damaged segments, and advances the manifest's `scrubbed`.
pub(crate) async fn scrub(repository: &Repository, base: &mut Manifest, elapsed_ms: u64) -> Result<BTreeSet<String>> {
    let stored = repository.sizes().await?;
    let (mut present, missing): (Vec<&Segment>, Vec<&Segment>) =
        base.segments().partition(|segment| stored.get(&segment.name) == Some(&segment.bytes));
    present.sort_by_key(|&segment| (segment.name <= base.scrubbed, &segment.name));
    let total: u64 = present.iter().map(|segment| segment.bytes).sum();
    let mut budget = RANGE_BYTES.max((total as f64 * elapsed_ms as f64 / PERIOD_MS as f64) as u64);
    let last = present.iter().position(|segment| {
        budget = budget.saturating_sub(segment.bytes);
        budget == 0
    });
    let (share, rest) = present.split_at(last.map_or(present.len(), |last| last + 1));
    let mut damaged = find_damaged(repository, share).await?;
    damaged.extend(missing.iter().map(|segment| segment.name.clone()));
    // Whatever damaged one file has probably damaged others.
    if !damaged.is_empty() {
        damaged.extend(find_damaged(repository, rest).await?);
    }
    base.scrubbed = share.last().map(|segment| segment.name.clone()).unwrap_or_default();
    Ok(damaged)
}

async fn find_damaged(repository: &Repository, segments: &[&Segment]) -> Result<BTreeSet<String>> {
    let checks = stream::iter(segments).map(async |segment| match segment.check(repository).await {
        Err(error) if error.code == DAMAGED => Ok(Some(segment.name.clone())),
        checked => checked.map(|()| None),
    });
    Ok(checks.buffer_unordered(RANGES_IN_FLIGHT).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}
