//! `Kv.changes`: the latest writes of this node that match a request. A reader that has seen all of them waits here for
//! the next one.

use std::time::Duration;

use dynamo::{
    layout::View,
    operation::{ErrorCode, Failure},
    replica::Refusal,
    watch::{
        self,
        log::{Excerpt, ReadFrom},
    },
};
use schema::convert::{CHANGES_BYTES_MAX, ChangesPage, ChangesRequest, StoredChange};
use store::RecentWrite;
use tokio::{
    task::yield_now,
    time::{Instant, timeout_at},
};

use crate::{clock::wall_ms, worker::NodeParts};

/// The next changes for a reader, at least one unless it has waited for as long as it wants.
pub(super) async fn next_page(node: &NodeParts, asked: &ChangesRequest) -> Result<ChangesPage, Failure> {
    let (recent, bucket) = (node.store.recent_writes(), asked.bucket.as_deref().map(str::as_bytes));
    let (mut newest, until) = (recent.newest(), Instant::now() + Duration::from_millis(asked.wait_ms.into()));
    let mut from = ReadFrom::of_request(recent.id(), asked.log, asked.after, asked.since_ms);
    let is_fenced = is_fenced(node);
    // Where the reply begins, and up to where the log was read.
    let (mut begin, mut reached) = (None, 0);
    loop {
        newest.borrow_and_update();
        // Before the log is read, so that the log has what the writes that have ended stored here.
        let (writes_begun, writes_ended) = node.writes_in_flight.counts(bucket);
        let Excerpt { log, from: start, next, last, since_ms, writes } = recent.read(bucket, from);
        // What the log has evicted meanwhile is a gap, and the reader must learn of it.
        let from_here = begin.filter(|_| start == reached).unwrap_or(start);
        begin = Some(from_here);
        let mut page = ChangesPage {
            log,
            from: from_here,
            next,
            last,
            since_ms,
            now_ms: wall_ms(),
            writes_begun,
            writes_ended,
            is_fenced,
            ..ChangesPage::default()
        };
        fill(&mut page, &writes, asked);
        let is_wanted = !page.changes.is_empty() || asked.log != log || page.from > asked.after;
        (from, reached) = (ReadFrom::After(page.next), page.next);
        if is_wanted || (page.next >= last && !is_appended(&mut newest, until).await) {
            return Ok(page);
        }
        // A reader who is far behind does not hold up the others.
        yield_now().await;
    }
}

/// Waits for another write until the deadline. Writes to other buckets must not keep a reader beyond it.
async fn is_appended(newest: &mut tokio::sync::watch::Receiver<u64>, until: Instant) -> bool {
    Instant::now() < until && matches!(timeout_at(until, newest.changed()).await, Ok(Ok(())))
}

fn is_fenced(node: &NodeParts) -> bool {
    let known = node.membership.ring_snapshot();
    let fence = |view: &View| match node.store.check(view, &view.first_key()) {
        Ok(()) => Some(*view),
        Err(Refusal::Stale(own) | Refusal::Behind(own)) => Some(own),
        Err(Refusal::Failed(_)) => None,
    };
    known.me.is_some_and(|me| watch::is_fenced(known.layout(), me, fence))
}

/// Nobody can watch without a log.
pub(super) fn check(watch_bytes: u64) -> Result<(), Failure> {
    if watch_bytes > 0 {
        return Ok(());
    }
    let message = "this node keeps no changes for watchers: its watch_bytes is 0";
    Err(Failure::new(ErrorCode::Unsupported, message))
}

/// Adds the writes that match, and ends the page early if they exceed the size of a reply.
fn fill(page: &mut ChangesPage, writes: &[(u64, RecentWrite)], asked: &ChangesRequest) {
    let matches = |change: &&StoredChange| {
        asked.bucket.as_ref().is_none_or(|bucket| *bucket.as_bytes() == *change.bucket)
            && change.key.starts_with(&asked.prefix)
    };
    let mut bytes = 0;
    for (position, write) in writes {
        let Some(change) = write.change().filter(matches) else { continue };
        bytes += change.bytes();
        if bytes > CHANGES_BYTES_MAX && !page.changes.is_empty() {
            page.next = position - 1;
            return;
        }
        page.changes.push(StoredChange { position: *position, ..change.clone() });
    }
}
