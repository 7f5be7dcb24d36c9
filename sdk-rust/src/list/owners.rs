//! Fetches and merges the owners' listings for one page of a group. It queries as many owners concurrently as the
//! consistency level requires, and one more for each that fails, is slow or has unreadable records.
//!
//! In a strong bucket, the lists of a majority can all lack a live item ([`Query::with_dead`]). So all owners are asked,
//! and if one does not answer promptly, a majority lists its deleted items too.
//!
//! During a rebalance, owners that are still receiving the partition reject the request, as do nodes whose layout names
//! different owners. If too few remain, the listing restarts after a pause, with the newest layout.

use std::{
    cell::Cell,
    iter,
    rc::Rc,
    time::{Duration, Instant},
};

use dynamo::{
    group::{Detail, Merge, Merged, OwnerList, Query, ranking::Standing},
    layout::{Member, MemberState},
    operation::Receipt,
    range_read::{Cause, RangeRead, Required},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use crate::{
    Error,
    driver::{
        Driver,
        jobs::{ScanPageError, ScanPageErrorReason},
    },
    scan::reading::{ListingReader, is_usable},
};

/// After this long without a reply, one more owner is queried. The largest page takes a fraction of this.
const HEDGE_AFTER: Duration = Duration::from_millis(50);

/// The initial and the maximum backoff before the listing restarts.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The merged lists of the owners that answered.
pub(super) struct Listed {
    pub(super) merged: Merged,
    /// For a ranking (a group ordered by score): the counts of the most preferred of those owners.
    pub(super) standing: Standing,
    /// See [`RangeRead::needs_fallbacks`].
    pub(super) needs_fallbacks: bool,
}

/// Merges the listings of enough owners, or fails by the deadline.
pub(super) async fn merge(
    driver: &Rc<Driver>,
    reading: &mut ListingReader,
    query: &Query,
    deadline: Instant,
) -> Result<Listed, Error> {
    let config = &reading.bucket.handle().shared.config;
    let mut attempts_left = if config.fail_fast { 1 } else { config.attempts_max.unwrap_or(u32::MAX) };
    let mut pause = PAUSE_FIRST;
    loop {
        reading.follow_layout()?;
        let with_dead = reading.layout.is_strong(&query.bucket) && !query.by_score;
        if with_dead && let Ok(listed) = round(driver, reading, query, Required::All, deadline).await {
            return Ok(listed);
        }
        let query = Query { with_dead, ..query.clone() };
        let failures = match round(driver, reading, &query, reading.required(), deadline).await {
            Ok(listed) => return Ok(listed),
            Err(failures) => failures,
        };
        attempts_left = attempts_left.saturating_sub(1);
        let may_pass = |ScanPageError { reason, error }: &ScanPageError| {
            let is_transient = matches!(error, Error::Connection(_) | Error::Timeout(_) | Error::Unavailable(_));
            *reason != ScanPageErrorReason::Other || attempts_left > 0 && is_transient
        };
        // Prefer to report a permanent error, which explains more than an owner that is down.
        let telling = failures.iter().min_by_key(|failure| (failure.error.retryable(), may_pass(failure)));
        let Some(ScanPageError { error, .. }) = telling else {
            return Err(Error::internal("a partition without owners was listed; please report this"));
        };
        if !error.retryable() || !failures.iter().any(may_pass) || Instant::now() + pause >= deadline {
            return Err(error.clone());
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Asks each owner at most once. If more are `required` than the level needs, it gives up as soon as one is missing.
async fn round<'r>(
    driver: &Rc<Driver>,
    reading: &'r ListingReader,
    query: &Query,
    required: Required,
    deadline: Instant,
) -> Result<Listed, Vec<ScanPageError>> {
    let layout = &reading.layout;
    let owners = layout.owners(layout.partition(&query.any_address().store_key.id()));
    let owners = owners.filter_map(|owner| layout.member(owner));
    let mut read = RangeRead::new(owners, required, |owner| !driver.is_usable(owner.id))
        .without(|owner| owner.state == MemberState::Lost);
    let (is_optional, began) = (required != reading.required(), Instant::now());
    let preferred: Vec<&Member> = read.spares().collect();
    if is_optional && preferred.iter().any(|owner| !driver.is_usable(owner.id)) {
        return Err(Vec::new());
    }
    // At a level that accepts fewer listings, the wait for the others must leave time to read the items.
    let left = deadline.saturating_duration_since(began);
    let until = if required == Required::Available { deadline - left / 2 } else { deadline };
    let detail = Cell::new(query.detail);
    let ask = async |owner: &'r Member| {
        // Only the first owner is asked for the items' results.
        let query = Query { detail: detail.take(), ..query.clone() };
        let budget = until.saturating_duration_since(Instant::now());
        (owner, driver.list(owner.id, layout.epoch, &query, budget).await.map(|list| checked(&query, list)))
    };
    let mut asked: FuturesUnordered<_> = iter::from_fn(|| read.next_needed()).map(&ask).collect();
    let (mut merge, mut failures) = (Merge::new(query), Vec::new());
    let (mut answered, mut standings) = (Vec::new(), Vec::new());
    while !read.has_quorum() {
        let patience = match is_optional {
            true => (!answered.is_empty()).then(|| HEDGE_AFTER + began.elapsed()),
            false => read.spares().next().map(|_| HEDGE_AFTER),
        };
        let reply = match patience {
            Some(patience) => timeout(patience, asked.next()).await,
            None => Ok(asked.next().await),
        };
        if let Ok(reply) = reply {
            let Some((owner, list)) = reply else { break };
            let place = preferred.iter().position(|other| other.id == owner.id);
            standings.extend(list.as_ref().ok().and_then(|list| Some((place, list.standing?))));
            let added = list.and_then(|list| if merge.add(list) { Ok(()) } else { Err(damaged(&owner.name).into()) });
            let Err(failure) = added else {
                read.on_answer(owner);
                answered.extend(layout.index_of(owner.id));
                continue;
            };
            read.on_failure(owner, cause(&failure));
            failures.push(failure);
        }
        if is_optional {
            return Err(failures);
        }
        asked.extend(read.next_spare(|_| true).map(&ask));
    }
    if !read.can_complete() {
        return Err(failures);
    }
    let (mut merged, need) = (merge.finish(), read.needed() as u8);
    let receipt = Receipt { answered, epoch: layout.epoch, need, replicas: layout.replicas, ..Receipt::default() };
    merged.skipped.take_if(|_| !read.has_quorum());
    for item in &mut merged.items {
        // Without a quorum, gets also read the hints.
        item.result.take_if(|_| !read.has_quorum());
        item.result.iter_mut().for_each(|result| result.receipt = receipt.clone());
    }
    let standing = standings.into_iter().min_by_key(|(place, _)| *place).unwrap_or_default().1;
    Ok(Listed { merged, standing, needs_fallbacks: read.needs_fallbacks() })
}

/// Drops the results that can't be used.
fn checked(query: &Query, mut list: OwnerList) -> OwnerList {
    for item in &mut list.items {
        item.result.take_if(|result| !is_usable(&result.outcome, query.detail == Detail::Values));
    }
    list
}

fn cause(failure: &ScanPageError) -> Cause {
    match failure.reason {
        ScanPageErrorReason::StillReceiving => Cause::Receiving,
        _ if failure.error.retryable() => Cause::Unavailable,
        _ => Cause::Other,
    }
}

fn damaged(owner: &str) -> Error {
    Error::corrupt(format!(
        "the group cannot be listed completely: {owner} has damaged records in it. The list failed instead of skipping \
         items; run `quorate repair run --scrub --wait`, then list again"
    ))
}
