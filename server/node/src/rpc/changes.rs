//! Handles `Kv.changes`, the long poll behind watches (clients' streams of writes). It returns this node's recent
//! writes that match the request. If the client has seen all of them, it waits for the next one.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use control::ClusterState;
use dynamo::{
    ident::is_items_name,
    layout::{Member, MemberState, NodeIndex, View},
    operation::{ErrorCode, Failure},
    replica::Refusal,
    segment::Segment,
    watch::{
        self, Page,
        log::{Excerpt, ReadFrom},
    },
};
use schema::convert::{CHANGES_BYTES_MAX, ChangesPage, ChangesRequest, StoredChange};
use store::{RecentWrite, Subscription, WatchedKeys};
use tokio::{
    sync::watch::Receiver,
    task::yield_now,
    time::{Instant, sleep_until},
};

use super::listing::needs_groups;
use crate::{membership::RingSnapshot, process::clock::wall_ms, worker::NodeParts};

/// Maximum long-poll time on a node that is leaving the ring. Before it exits, its readers must learn that it has
/// stopped accepting writes as an owner (its view fence), or they have to assume that they missed writes.
const LEAVING_WAIT_MS: u32 = 50;

/// Returns a reader's next changes. The page is empty only if the wait has timed out or the ring has changed.
pub(super) async fn next_page(node: &NodeParts, asked: &ChangesRequest) -> Result<ChangesPage, Failure> {
    let (recent, bucket) = (node.store.recent_writes(), asked.bucket.as_deref().map(str::as_bytes));
    let keys = WatchedKeys {
        bucket: bucket.map(Bytes::copy_from_slice),
        prefix: asked.prefix.clone(),
        segment: asked.segment,
    };
    let mut rings = node.membership.changes();
    let known = Arc::clone(&rings.borrow_and_update());
    let me = known.me.and_then(|me| known.layout().member(me));
    let is_leaving = me.is_some_and(|member| member.state == MemberState::Leaving);
    let wait_ms = if is_leaving { asked.wait_ms.min(LEAVING_WAIT_MS) } else { asked.wait_ms };
    let until = Instant::now() + Duration::from_millis(wait_ms.into());
    let role = node.membership.regions.role();
    let log = watch::served_log(recent.id(), known.layout(), asked.bucket.as_deref(), role.ballot_base);
    let mut from = ReadFrom::of_request(log, asked.log, asked.after, asked.since_ms);
    let has_view_fence = has_view_fence(node, &known);
    let is_rebalanced = !asked.segment.is_whole() && is_rebalanced(node, &known, asked.segment);
    // Where the reply begins, and up to where the log was read.
    let (mut begin, mut reached) = (None, 0);
    let mut may_wait = wait_ms > 0;
    loop {
        let subscription = may_wait.then(|| recent.subscribe(keys.clone()));
        // Take the counts before reading the log, so that the log contains every local write that is counted as
        // finished.
        let (writes_begun, writes_ended) = node.writes_in_flight.counts(bucket);
        let Excerpt { from: start, next, last, since_ms, announcement, highest_clock, writes, .. } =
            recent.read(bucket, from);
        // Entries that the log has evicted meanwhile are a gap, which must be reported to the reader.
        let from_here = begin.filter(|_| start == reached).unwrap_or(start);
        begin = Some(from_here);
        let mut page = Page {
            log,
            from: from_here,
            next,
            last,
            now_ms: wall_ms(),
            writes_begun,
            writes_ended,
            has_view_fence,
            departed: departed(node, &known),
            has_primary_moved: watch::has_primary_moved(asked.log, log),
            replicated_since: watch::replicated_since(&known.ring),
            announcement,
            highest_clock,
            ..Page::default()
        };
        fill(&mut page, &writes, &keys, asked.with_groups)?;
        page.changes.retain(|change| watch::is_served(change, role.is_primary));
        let is_wanted =
            !page.changes.is_empty() || !page.notices.is_empty() || asked.log != log || page.from > asked.after;
        if is_wanted || (page.next >= last && !may_wait) {
            let rebalanced_epoch = if is_rebalanced { known.layout().epoch } else { 0 };
            return Ok(ChangesPage { page, since_ms, rebalanced_epoch });
        }
        reached = page.next;
        match subscription.filter(|_| reached >= last) {
            // The log is read once more even after a timeout, so that the reader's position keeps up with eviction.
            Some(subscription) => {
                may_wait = is_written(&subscription, &mut rings, until).await;
                reached = reached.max(subscription.quiet_until());
            }
            // A reader who is far behind does not hold up the others.
            None => yield_now().await,
        }
        from = ReadFrom::After(reached);
    }
}

/// Waits for a write of the watched keys, until the deadline or a change of the ring, of which the reader has to learn.
async fn is_written(subscription: &Subscription<'_>, rings: &mut Receiver<Arc<RingSnapshot>>, until: Instant) -> bool {
    if Instant::now() >= until {
        return false;
    }
    tokio::select! {
        biased;
        () = sleep_until(until) => false,
        _ = rings.changed() => false,
        () = subscription.written() => true,
    }
}

fn departed(node: &NodeParts, known: &RingSnapshot) -> Vec<NodeIndex> {
    let has_departed =
        |member: &Member| member.state == MemberState::Leaving && node.membership.departure_of(member.id).is_some();
    (0..).zip(&known.layout().members).filter(|(_, member)| has_departed(member)).map(|(at, _)| NodeIndex(at)).collect()
}

fn has_view_fence(node: &NodeParts, known: &RingSnapshot) -> bool {
    let fence = |view: &View| match node.store.check(view, &view.first_key()) {
        Ok(()) => Some(*view),
        Err(Refusal::Stale(own) | Refusal::Behind(own)) => Some(own),
        Err(Refusal::Failed(_)) => None,
    };
    known.me.is_some_and(|me| watch::has_view_fence(known.layout(), me, fence))
}

/// Whether the former owners of this node's partitions in a segment can no longer acknowledge writes.
fn is_rebalanced(node: &NodeParts, known: &RingSnapshot, segment: Segment) -> bool {
    let layout = known.layout();
    segment.partitions(layout.partition_bits).all(|partition| {
        let span = layout.spans.of(partition);
        span.is_stable()
            || !layout.owners(partition).any(|owner| Some(owner) == known.me)
            || node
                .store
                .partition_status(layout.partition_bits, partition)
                .is_some_and(|row| !row.is_moved && row.view.lo >= span.since)
    })
}

/// Nobody can watch without a log.
pub(crate) fn check(watch_bytes: u64) -> Result<(), Failure> {
    if watch_bytes > 0 {
        return Ok(());
    }
    let message = "watches are disabled on this node: its watch_bytes is 0";
    Err(Failure::new(ErrorCode::Unsupported, message))
}

/// Adds the writes that match, and ends the page early if they exceed the size of a reply.
fn fill(page: &mut Page, writes: &[(u64, RecentWrite)], keys: &WatchedKeys, with_groups: bool) -> Result<(), Failure> {
    let mut bytes = 0;
    for (position, write) in writes.iter().filter(|(_, write)| keys.contains(write.as_ref())) {
        page.notices.extend(write.as_ref().notice(*position));
        let Some(change) = write.change() else { continue };
        if keys.bucket.is_none() && !with_groups && is_items_name(&change.bucket) {
            return Err(needs_groups("watch"));
        }
        bytes += change.bytes();
        if bytes > CHANGES_BYTES_MAX && !page.changes.is_empty() {
            page.next = position - 1;
            break;
        }
        // The watches of older clients would overflow their dates.
        let expires = if change.expires < dynamo::hlc::NEVER_FROM { change.expires } else { 0 };
        page.changes.push(StoredChange { position: *position, expires, ..change.clone() });
    }
    Ok(())
}
