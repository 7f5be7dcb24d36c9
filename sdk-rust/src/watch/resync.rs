//! Brings a consumer up to date after a gap: a new watch has begun, and a scan lists what exists.
//!
//! The scan may show a value that is newer than changes which the logs still hold. So of the changes that were logged
//! before it ended, only the last of each key is delivered.

use std::collections::BTreeMap;

use bytes::Bytes;
use dynamo::{
    layout::Level,
    watch::{Merger, StoredChange},
};
use futures_util::{Stream, StreamExt};

use super::Change;
use crate::{Bucket, Error, Scanned};

/// Keys in one batch of the listing: as many as a scan reads together.
const BATCH_KEYS: usize = 256;

/// The changes that were logged during the scan.
pub(super) struct Backlog {
    /// The turn in which the scan ended.
    scanned: u64,
    /// The turn in which all logs had been read after that.
    read: Option<u64>,
    last: BTreeMap<(Bytes, Bytes), StoredChange>,
}

/// The values of the keys with a prefix, as changes.
pub(super) fn listing(
    bucket: &Bucket,
    all_buckets: bool,
    prefix: Bytes,
) -> impl Stream<Item = Result<Vec<Change>, Error>> + Unpin + use<> {
    let scan = bucket.scan().values().level(Level::Quorum);
    let scan = if all_buckets { scan.all_buckets() } else { scan };
    scan.ready_chunks(BATCH_KEYS).map(move |keys| -> Result<Vec<Change>, Error> {
        let keys = keys.into_iter().collect::<Result<Vec<Scanned>, Error>>()?;
        Ok(keys.iter().filter(|scanned| scanned.key.starts_with(&prefix)).flat_map(changes_of).collect())
    })
}

/// One change for each sibling, in the order of their clocks.
fn changes_of(scanned: &Scanned) -> Vec<Change> {
    let siblings = scanned.found.iter().flat_map(|found| found.siblings());
    let changes = siblings.map(|sibling| Change {
        bucket: scanned.bucket.clone(),
        key: scanned.key.clone(),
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

    /// Takes in changes that are ready. Once the backlog is complete, returns the last change of each key.
    pub(super) fn add(&mut self, ready: Vec<StoredChange>, merger: &Merger) -> Option<Vec<StoredChange>> {
        for change in ready {
            let key = (change.bucket.clone(), change.key.clone());
            if self.last.get(&key).is_none_or(|last| last.clock <= change.clock) {
                self.last.insert(key, change);
            }
        }
        self.read = self.read.or_else(|| merger.read_since(self.scanned));
        let is_complete = self.read.is_some_and(|turn| merger.has_decided(turn));
        is_complete.then(|| std::mem::take(&mut self.last).into_values().collect())
    }
}
