//! Collects the lists of a group's owners. As many as the level needs are asked concurrently, and another one for each
//! that fails, is slow or has unreadable records.
//!
//! During a rebalance, owners that are still receiving the partition refuse, and so do nodes with other owners in their
//! layout. If too few remain, all start again after a pause, with the newest layout.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use dynamo::{
    group::{Merge, Merged, Query},
    layout::Member,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use crate::{
    Error,
    driver::{
        Driver,
        jobs::{ScanPageError, ScanPageErrorReason},
    },
    scan::reading::Reading,
};

/// After so long without a reply, one more owner is asked. Owners list a group of 10,000 items in a fraction of this.
const HEDGE_AFTER: Duration = Duration::from_millis(50);

/// The first and the longest pause between two rounds.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Merges the lists of enough owners, or fails by the deadline.
pub(super) async fn merge(
    driver: &Rc<Driver>,
    reading: &mut Reading,
    query: &Query,
    deadline: Instant,
) -> Result<Merged, Error> {
    let config = &reading.bucket.handle().shared.config;
    let mut attempts_left = if config.fail_fast { 1 } else { config.attempts_max.unwrap_or(u32::MAX) };
    let mut pause = PAUSE_FIRST;
    loop {
        reading.follow_layout()?;
        let failures = match round(driver, reading, query, deadline).await {
            Ok(merged) => return Ok(merged),
            Err(failures) => failures,
        };
        attempts_left = attempts_left.saturating_sub(1);
        let may_pass = |ScanPageError { reason, error }: &ScanPageError| {
            let is_transient = matches!(error, Error::Connection(_) | Error::Timeout(_) | Error::Unavailable(_));
            *reason != ScanPageErrorReason::Other || attempts_left > 0 && is_transient
        };
        // An error that every attempt would meet explains more than an owner that is down.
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

/// Asks each owner at most once.
async fn round(
    driver: &Rc<Driver>,
    reading: &Reading,
    query: &Query,
    deadline: Instant,
) -> Result<Merged, Vec<ScanPageError>> {
    let layout = &reading.layout;
    let owners = layout.owners(layout.partition(&query.any_address().store_key.id()));
    let mut owners: Vec<&Member> = owners.filter_map(|owner| layout.member(owner)).collect();
    owners.sort_by_key(|owner| !driver.is_usable(owner.id));
    let (count, needed) = (owners.len(), reading.owners_needed(owners.len()));
    // Where fewer lists may do, the wait for the others must leave time to read the items.
    let left = deadline.saturating_duration_since(Instant::now());
    let until = if reading.accepts_fewer_owners() { deadline - left / 2 } else { deadline };
    let ask = async |owner: &Member| {
        let budget = until.saturating_duration_since(Instant::now());
        (owner.name.clone(), driver.list(owner.id, layout.epoch, query, budget).await)
    };
    let mut spare = owners.into_iter();
    let mut asked: FuturesUnordered<_> = spare.by_ref().take(needed).map(&ask).collect();
    let (mut merge, mut failures) = (Merge::new(query), Vec::<ScanPageError>::new());
    while merge.lists() < needed {
        let reply = if spare.len() > 0 { timeout(HEDGE_AFTER, asked.next()).await } else { Ok(asked.next().await) };
        match reply {
            Ok(Some((name, Ok(list)))) => {
                if merge.add(list) {
                    continue;
                }
                failures.push(damaged(&name).into());
            }
            Ok(Some((_, Err(failure)))) => failures.push(failure),
            Ok(None) => break,
            Err(_) => {}
        }
        asked.extend(spare.next().map(&ask));
    }
    // With two owners, a majority is both, so each has every write that a majority has acknowledged.
    let is_other_arriving =
        count == 2 && failures.iter().all(|failure| failure.reason == ScanPageErrorReason::StillReceiving);
    let are_others_away = failures.iter().all(|failure| failure.error.retryable());
    let fewer_suffice = is_other_arriving || reading.accepts_fewer_owners() && are_others_away;
    if merge.lists() >= needed || merge.lists() > 0 && fewer_suffice { Ok(merge.finish()) } else { Err(failures) }
}

fn damaged(owner: &str) -> Error {
    Error::corrupt(format!(
        "the group cannot be listed completely: {owner} has damaged records in it. The list failed instead of skipping \
         items; run `quorate repair run --scrub --wait`, then list again"
    ))
}
