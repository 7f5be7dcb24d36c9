//! Fetches and merges the nodes' entries for one page of an index query. It asks every owner of the query's partitions at
//! once, and continues when enough of them cover each partition.

use std::{
    collections::BTreeSet,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use dynamo::{
    index::query::{Answer, Candidates, Coverage, Query},
    layout::{Layout, NodeIndex},
    operation::Receipt,
    range_read::{RangeRead, Required},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use crate::{
    Error, deadline,
    driver::{
        Driver,
        jobs::{ScanPageError, ScanPageErrorReason},
    },
    scan::reading::{ListingReader, is_usable},
};

/// The initial and the maximum backoff before the nodes are asked again.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// After a node has refused, each other one is awaited for at most this long, and twice as long in the next round. One that
/// hangs would otherwise keep the query from being repeated, for example with a newer layout.
const PATIENCE_FIRST: Duration = Duration::from_millis(500);

/// Merges the lists of enough nodes, or fails by the deadline.
pub(super) async fn merge(
    driver: &Rc<Driver>,
    reader: &mut ListingReader,
    query: &Query,
    deadline: Instant,
) -> Result<Candidates, Error> {
    let config = &reader.bucket.handle().shared.config;
    let mut attempts_left = if config.fail_fast { 1 } else { config.attempts_max.unwrap_or(u32::MAX) };
    let (mut pause, mut patience) = (PAUSE_FIRST, PATIENCE_FIRST);
    loop {
        reader.follow_layout()?;
        let ScanPageError { reason, error } = match round(driver, reader, query, patience, deadline).await {
            Ok(candidates) => return Ok(candidates),
            Err(failure) => failure,
        };
        attempts_left = attempts_left.saturating_sub(u32::from(reason == ScanPageErrorReason::Other));
        if !error.retryable() || attempts_left == 0 || Instant::now() + pause + PAUSE_FIRST >= deadline {
            return Err(error);
        }
        sleep(pause).await;
        (pause, patience) = ((pause * 2).min(PAUSE_MAX), (patience * 2).min(deadline::TIMEOUT_MAX));
    }
}

async fn round(
    driver: &Rc<Driver>,
    reader: &ListingReader,
    query: &Query,
    patience: Duration,
    deadline: Instant,
) -> Result<Candidates, ScanPageError> {
    let (layout, began) = (&*reader.layout, Instant::now());
    let required = reader.required();
    let owners: BTreeSet<NodeIndex> = distinct(query.partitions(layout).flat_map(|it| layout.owners(it)));
    // They add the values, which would otherwise take another round trip.
    let mut first_owners = distinct(query.partitions(layout).filter_map(|it| layout.owners(it).next()));
    first_owners.retain(|owner| layout.member(*owner).is_some_and(|member| driver.is_usable(member.id)));
    let budget = deadline.saturating_duration_since(began);
    let members = owners.into_iter().filter_map(|owner| Some((owner, layout.member(owner)?.id)));
    let ask = async |(owner, id)| (owner, driver.query(id, layout.epoch, query, budget).await);
    let mut asked: FuturesUnordered<_> = members.map(&ask).collect();
    let (mut coverage, mut answered, mut failures) = (None::<Coverage<'_>>, Vec::new(), Vec::new());
    loop {
        let is_complete = coverage.as_ref().is_some_and(Coverage::is_complete);
        let has_refusal = failures.iter().any(|it: &ScanPageError| !is_outage(&it.error));
        let reply = match (is_complete, has_refusal) {
            (true, _) if first_owners.is_empty() => break,
            (true, _) => timeout(began.elapsed().min(PAUSE_FIRST), asked.next()).await,
            (false, true) => timeout(patience, asked.next()).await,
            (false, false) => Ok(asked.next().await),
        };
        let Ok(Some((owner, answer))) = reply else { break };
        first_owners.remove(&owner);
        let added = answer.and_then(|answer| {
            let new = || Coverage::new(layout, Arc::clone(&answer.definition), query, required);
            Ok(add(coverage.get_or_insert_with(new), answer)?)
        });
        match added {
            Ok(()) => answered.push(owner),
            Err(failure) => failures.push(failure),
        }
    }
    match coverage {
        Some(coverage) if coverage.is_complete() => Ok(with_receipts(coverage.finish(), layout, &answered, required)),
        coverage => Err(explain(failures, coverage.is_some(), query, required)),
    }
}

/// Inserts one at a time, because collecting would sort thousands of duplicates first.
fn distinct(nodes: impl Iterator<Item = NodeIndex>) -> BTreeSet<NodeIndex> {
    let mut set = BTreeSet::new();
    set.extend(nodes);
    set
}

fn add(coverage: &mut Coverage<'_>, Answer { definition, listing }: Answer) -> Result<(), Error> {
    let name = &definition.name;
    let Some(mut listing) = listing.filter(|_| definition == *coverage.definition()) else {
        return Err(Error::index_building(format!(
            "index {name} is still being built; retry later. A build waits while a node is short of space, or the bucket is \
             far over a quota; `quorate status` shows its progress"
        )));
    };
    for item in &mut listing.list.items {
        item.result.take_if(|result| !is_usable(&result.outcome, true));
    }
    if coverage.add(listing) {
        return Ok(());
    }
    Err(Error::corrupt(format!(
        "a node has damaged records in the range of index {name}. The query failed instead of skipping them; run \
         `quorate repair run --scrub --wait`, then query again"
    )))
}

fn with_receipts(
    mut candidates: Candidates,
    layout: &Layout,
    answered: &[NodeIndex],
    required: Required,
) -> Candidates {
    let need = RangeRead::new(layout.owners(0), required, |_| ()).needed() as u8;
    for (item, address) in &mut candidates.entries {
        let Some(result) = &mut item.result else { continue };
        let owners = layout.owners(layout.partition(&address.store_key.id()));
        let answered = owners.filter(|owner| answered.contains(owner)).collect();
        result.receipt =
            Receipt { answered, epoch: layout.epoch, need, replicas: layout.replicas, ..Receipt::default() };
    }
    candidates
}

/// Chooses the error of a round. If the index `is_known` to some node, the others will learn of it.
fn explain(mut failures: Vec<ScanPageError>, is_known: bool, query: &Query, required: Required) -> ScanPageError {
    failures.retain(|failure| !is_known || failure.error.code() != "invalid_request");
    let cause = match failures.into_iter().min_by_key(|it| (it.error.retryable(), is_outage(&it.error))) {
        Some(failure) if !is_outage(&failure.error) || !failure.error.retryable() => return failure,
        Some(failure) => failure.error.message().to_owned(),
        None => "some are still receiving or reading their partitions, or lack the index's definition".to_owned(),
    };
    let (index, owners) = (&query.index, if required == Required::All { "all" } else { "enough" });
    Error::unavailable(format!("index {index} can't be queried without {owners} owners of every partition: {cause}"))
        .into()
}

fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Connection(_) | Error::Timeout(_))
}
