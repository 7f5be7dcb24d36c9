//! Fetches the ring layouts that this node lacks, in order, and preferably from the nodes that reported them. It
//! fetches newer layouts, as deltas if possible ([`server::membership::fetching`]), and the older ones from which a new
//! member learns the previous owners of partitions. Layouts form a hash chain, so one valid layout authenticates the
//! rest.

use std::{collections::BTreeSet, time::Duration};

use control::{Host, Peers};
use dynamo::{
    ident::NodeId,
    layout::{Layout, Member},
    operation::{ErrorCode, Failure},
    ring::Ring,
};
use schema::convert::LayoutRequest;
use server::process::clock::jitter;
use tokio::time::{sleep, timeout};

use crate::host::NodeHost;

const LOG: &str = "server::membership::layout_fetcher";

/// How many nodes to try per attempt, in addition to those that reported the layout.
const ASKED_MAX: usize = 5;

/// The backoff between attempts to fetch a layout.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How often to poll a random node for its epoch. An idle ring without gossip has no other way to learn it.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The poll interval of a joining node, which gets no traffic while it waits for the commit that adds it.
const POLL_INTERVAL_OUTSIDE: Duration = Duration::from_millis(500);

/// The layout to fetch next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Missing {
    /// The successor of the newest local layout.
    Newer(u64),
    /// The predecessor of the oldest local layout.
    Older(u64),
}

/// No node returned the layout.
struct FetchError {
    /// The error from the last node that was asked.
    last: Failure,
    /// A node that has newer layouts, but has pruned this one.
    pruned_by: Option<Box<Member>>,
}

/// Runs the fetch loop. Never returns.
pub(crate) async fn fetch_missing_layouts(host: &NodeHost) {
    let (mut newest, mut sources) = (0, BTreeSet::new());
    loop {
        let wanted = host.layout_fetch_queue.take();
        if wanted.epoch > newest {
            sources.clear();
        }
        newest = newest.max(wanted.epoch);
        sources.extend(wanted.sources);
        let Some(missing) = missing(&host.ring(), newest) else {
            sources.clear();
            idle(host).await;
            continue;
        };
        if let Err(failure) = fetch(host, &sources, missing).await {
            tracing::debug!(target: LOG, ?missing, why = %failure.message, "a layout could not be fetched yet");
            let _ = timeout(RETRY_INTERVAL, host.layout_fetch_queue.notified()).await;
            sleep(RETRY_INTERVAL.mul_f64((jitter() % 100) as f64 / 1_000.0)).await;
        }
    }
}

/// Waits until a layout is requested, or until it is time to ask for the newest epoch.
async fn idle(host: &NodeHost) {
    let pause = match host.me() {
        Some(_) => {
            // The next request may come much later.
            host.disconnect();
            POLL_INTERVAL
        }
        None => POLL_INTERVAL_OUTSIDE,
    };
    if timeout(pause, host.layout_fetch_queue.notified()).await.is_ok() {
        return;
    }
    let known = host.ring_snapshot();
    let others: Vec<&Member> = known.others().map(|(_, member)| member).collect();
    if let Some(member) = others.get(jitter() as usize % others.len().max(1)) {
        let request = LayoutRequest { epoch: known.ring.epoch(), offset: u64::MAX, parent_hash: None };
        match host.layout_piece(member, request).await {
            Ok(piece) if piece.newest > known.ring.epoch() => host.fetch_layout(piece.newest, Some(member.id)),
            Ok(_) => {}
            Err(failure) => {
                tracing::debug!(target: LOG, peer = member.name, why = %failure.message, "a node did not return its latest epoch")
            }
        }
    }
    host.encoded_layouts.forget_idle();
    if let Err(failure) = host.blocking(move |host| host.forget_old_layouts()).await {
        tracing::warn!(target: LOG, why = %failure.message, "old layouts could not be deleted");
    }
}

/// The next missing layout between the oldest one that is needed and the newest one that a node reported.
fn missing(ring: &Ring, newest: u64) -> Option<Missing> {
    let oldest = ring.layouts().next().map_or(1, |layout| layout.epoch);
    if newest > ring.epoch() {
        Some(Missing::Newer(ring.epoch() + 1))
    } else if oldest > ring.oldest_wanted() {
        Some(Missing::Older(oldest - 1))
    } else {
        None
    }
}

/// Fetches one layout and applies it.
async fn fetch(host: &NodeHost, sources: &BTreeSet<NodeId>, missing: Missing) -> Result<(), Failure> {
    let layout = match fetch_from_any(host, sources, missing).await {
        Ok(layout) => layout,
        Err(failed) => match (missing, failed.pruned_by) {
            (Missing::Newer(_), Some(member)) => return skip_to_newest(host, &member).await,
            (Missing::Newer(_), None) | (Missing::Older(_), _) => return Err(failed.last),
        },
    };
    // This waits for the disk, and the thread has other tasks.
    let applied = host.blocking(move |host| match missing {
        Missing::Newer(_) => host.apply_layout(layout),
        Missing::Older(_) => host.backfill_layout(layout),
    });
    applied.await
}

/// Skips to a node's newest layout, because all nodes have pruned the next one.
async fn skip_to_newest(host: &NodeHost, from: &Member) -> Result<(), Failure> {
    let newest = newest_epoch(host, from).await?;
    let layout = host.layout_source(from).whole(newest).await?;
    host.blocking(move |host| host.skip_to_layout(layout)).await
}

/// The epoch of the newest layout that a node has.
async fn newest_epoch(host: &NodeHost, of: &Member) -> Result<u64, Failure> {
    let request = LayoutRequest { epoch: 0, offset: u64::MAX, parent_hash: None };
    Ok(host.layout_piece(of, request).await?.newest)
}

/// Fetches the missing layout from the first node that returns it.
async fn fetch_from_any(host: &NodeHost, sources: &BTreeSet<NodeId>, missing: Missing) -> Result<Layout, FetchError> {
    let known = host.ring_snapshot();
    let (epoch, before) = match missing {
        Missing::Newer(epoch) => (epoch, epoch.checked_sub(1).and_then(|before| known.ring.layout(before))),
        Missing::Older(epoch) => (epoch, None),
    };
    let (reporters, others): (Vec<&Member>, Vec<&Member>) =
        known.others().map(|(_, member)| member).partition(|member| sources.contains(&member.id));
    let first = jitter() as usize % others.len().max(1);
    let others = others.iter().cycle().skip(first).take(others.len().min(ASKED_MAX)).copied();
    let last = Failure::new(ErrorCode::Unavailable, "there is no other node to ask");
    let mut failed = FetchError { last, pruned_by: None };
    for member in reporters.into_iter().chain(others) {
        let source = host.layout_source(member);
        let layout = match before {
            Some(before) => source.next(before).await,
            None => source.whole(epoch).await,
        };
        match layout {
            Ok(layout) => return Ok(layout),
            Err(failure) => failed.last = failure,
        }
        let is_missing = failed.last.code == ErrorCode::StaleView;
        if is_missing && newest_epoch(host, member).await.is_ok_and(|newest| newest > epoch) {
            failed.pruned_by = Some(Box::new(member.clone()));
        }
    }
    Err(failed)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dynamo::{
        layout::{
            Layout,
            spans::{Span, Spans},
        },
        ring::Ring,
    };

    use super::{Missing, missing};

    fn layout(epoch: u64, spans: Spans) -> Arc<Layout> {
        Arc::new(Layout {
            cluster: 1,
            generation: 0,
            epoch,
            parent_hash: [0; 16],
            electors: Vec::new(),
            members: Vec::new(),
            partition_bits: 0,
            replicas: 1,
            slots: vec![0],
            buckets: Default::default(),
            spans,
        })
    }

    #[test]
    fn newer_layouts_are_fetched_before_older_ones_and_only_what_is_wanted() {
        let ring = Ring::new(layout(5, Spans::uniform(Span { since: 5, oldest: 3 })));
        assert_eq!(missing(&ring, 7), Some(Missing::Newer(6)));
        assert_eq!(missing(&ring, 5), Some(Missing::Older(4)));
        let settled = Ring::new(layout(5, Spans::stable(5)));
        assert_eq!(missing(&settled, 0), None);
    }
}
