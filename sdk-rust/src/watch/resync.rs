//! Resynchronizes the consumer of a watch (a stream of writes) after a gap, a point at which writes may have been
//! missed. A new watch is started, and a scan then delivers all current values.
//!
//! The scan may return a value that is newer than changes still waiting in the nodes' logs. So, of the changes logged
//! before the scan ended, only the last one for each key is delivered.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynamo::{
    layout::Level,
    segment::Segment,
    watch::{Merger, StoredChange},
};
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use super::Change;
use crate::{Bucket, Error, List, Scanned};

/// Keys in one batch of the listing: as many as a scan reads together.
const BATCH_KEYS: usize = 256;

/// The changes that were logged during the scan.
pub(super) struct Backlog {
    /// The polling round in which the scan ended.
    scanned: u64,
    /// The polling round by which all nodes' logs had been read after the scan ended.
    read: Option<u64>,
    last: BTreeMap<(Bytes, Bytes), StoredChange>,
}

/// Lists the current values of the keys with a prefix, as change events.
pub(super) fn listing(
    bucket: &Bucket,
    all_buckets: bool,
    prefix: Bytes,
    segment: Segment,
) -> BoxStream<'static, Result<Vec<Change>, Error>> {
    let batches = if bucket.group_name().is_some() && !all_buckets {
        pages(List::new(bucket).prefix(prefix).values().level(Level::Quorum).limit(BATCH_KEYS))
    } else {
        let scan = bucket.scan().prefix(prefix).segment(segment).values().level(Level::Quorum);
        let scan = if all_buckets { scan.all_buckets() } else { scan };
        scan.ready_chunks(BATCH_KEYS).map(|keys| keys.into_iter().collect()).boxed()
    };
    batches.map_ok(|keys| keys.iter().flat_map(changes_of).collect()).boxed()
}

/// Streams all pages of a group (keys stored together in sorted order, like a Cassandra partition).
fn pages(first: List) -> BoxStream<'static, Result<Vec<Scanned>, Error>> {
    let pages = stream::try_unfold(Some(first), |list| async move {
        let Some(list) = list else { return Ok(None) };
        let page = list.clone().stored().await?;
        Ok(Some((page.items, page.next.map(|next| list.after(&next)))))
    });
    pages.boxed()
}

/// Converts a scanned key into one change for each sibling, in timestamp order.
fn changes_of(scanned: &Scanned) -> Vec<Change> {
    let siblings = scanned.found.iter().flat_map(|found| found.siblings());
    let name = scanned.name();
    let changes = siblings.map(|sibling| Change {
        bucket: name.bucket.to_owned(),
        group: name.group.map(|group| scanned.key.slice_ref(group)),
        key: scanned.key.slice_ref(name.key),
        value: Some(sibling.value.clone()),
        clock: sibling.clock,
        expires: sibling.expires,
        marker: None,
    });
    let mut changes: Vec<Change> = changes.collect();
    changes.sort_by_key(|change| change.clock);
    changes
}

impl Backlog {
    /// To be called when the scan has ended.
    pub(super) fn new(merger: &mut Merger) -> Self {
        Self { scanned: merger.read_again(), read: None, last: BTreeMap::new() }
    }

    /// Adds changes that are ready. Once the backlog is complete, returns the last change of each key.
    pub(super) fn add(&mut self, ready: Vec<StoredChange>, merger: &Merger) -> Option<Vec<StoredChange>> {
        self.last.extend(ready.into_iter().map(|change| ((change.bucket.clone(), change.key.clone()), change)));
        self.read = self.read.or_else(|| merger.read_since(self.scanned));
        let is_complete = self.read.is_some_and(|turn| merger.has_decided(turn));
        is_complete.then(|| std::mem::take(&mut self.last).into_values().collect())
    }
}
