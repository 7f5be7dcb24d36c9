//! Lists the keys in a range of a shard with the verified digests of their records, using a series of short-lived
//! snapshots. It serves the Merkle trees and the scrub, which do not need the records' contents.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use dynamo::{ident::StoreKey, peer::TreePath, record};

use crate::{
    limits::{SCAN_RECORDS_MAX, SCAN_TIME_MAX},
    lmdb::{packing::records_up_to, schema::RECORDS, tables::Tables},
    wal::shared_tables::SharedTables,
};

/// Number of keys that a listing reads between checks of its time limit.
const KEYS_PER_CLOCK_CHECK: usize = 32;

/// The keys of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    /// The keys in order. A key whose record can't be read has no digest.
    pub(crate) keys: Vec<(StoreKey, Option<u128>)>,
    /// The next key, if the listing reached its limit.
    pub(crate) next: Option<StoreKey>,
    /// True if a record is stored under the wrong key: the key in the page was corrupted, so a read of the real key
    /// finds nothing.
    pub(crate) is_misplaced: bool,
    /// The number of records without a live version, if they were to be counted.
    pub(crate) deleted: u64,
    /// The size of the records that were read.
    pub(crate) bytes: u64,
}

/// How much of a range is listed at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListingLimits {
    pub(crate) keys: usize,
    pub(crate) time: Duration,
    /// Whether to count records without a live version, for which they must be decoded.
    pub(crate) is_deleted_counted: bool,
}

impl ListingLimits {
    /// Limits a listing to `keys` keys and to the maximum lifetime of a snapshot.
    pub(crate) fn keys(keys: usize) -> Self {
        Self { keys, time: SCAN_TIME_MAX, is_deleted_counted: false }
    }
}

/// Lists the keys from `first` to `last`.
pub(crate) fn list(
    tables: &SharedTables<Tables>,
    first: StoreKey,
    last: StoreKey,
    measure: ListingLimits,
) -> Result<Listing, String> {
    let pages = tables.pages().map_err(|error| error.to_string())?;
    let (began, mut listing) = (Instant::now(), Listing::default());
    let visit = |key, record: &[u8]| {
        let count = listing.keys.len();
        let is_late = count % KEYS_PER_CLOCK_CHECK == KEYS_PER_CLOCK_CHECK - 1 && began.elapsed() > measure.time;
        if count >= measure.keys || is_late {
            listing.next = Some(key);
            return ControlFlow::Break(());
        }
        listing.add(key, record, measure.is_deleted_counted);
        ControlFlow::Continue(())
    };
    records_up_to(last, |visit| pages.walk(RECORDS, Some(&first.0), visit), visit)
        .map_err(|error| error.to_string())?;
    Ok(listing)
}

/// Lists a whole range, in as many snapshots as it takes, until it has `keys_max` keys. Changes in between may
/// or may not be included, except when the shard's writer calls this: then there are none.
pub(crate) fn list_all(tables: &SharedTables<Tables>, range: &TreePath, keys_max: usize) -> Result<Listing, String> {
    let mut all = Listing { next: Some(range.first_key()), ..Listing::default() };
    while let Some(first) = all.next.filter(|_| all.keys.len() < keys_max) {
        let room = (keys_max - all.keys.len()).min(SCAN_RECORDS_MAX);
        let listing = list(tables, first, range.last_key(), ListingLimits::keys(room))?;
        all.keys.extend(listing.keys);
        all.next = listing.next;
        all.bytes += listing.bytes;
        all.is_misplaced |= listing.is_misplaced;
    }
    Ok(all)
}

/// Whether a record belongs to another key. Then the key in the page was damaged, and a read of the true key finds
/// nothing: the record is lost. Its checksum does not reveal this, because it is seeded with only a part of the key.
pub(crate) fn is_misplaced(key: &StoreKey, record: &[u8]) -> bool {
    record::claimed_key(record).is_some_and(|claimed| claimed != *key && record::verify(&claimed, record).is_ok())
}

impl Listing {
    /// The keys of records that can't be read.
    pub(crate) fn unreadable(&self) -> impl Iterator<Item = StoreKey> {
        self.keys.iter().filter(|(_, digest)| digest.is_none()).map(|(key, _)| *key)
    }

    fn add(&mut self, key: StoreKey, record: &[u8], is_deleted_counted: bool) {
        let digest = if is_deleted_counted {
            record::summary(&key, record).map(|summary| {
                self.deleted += u64::from(summary.live == 0);
                summary.digest
            })
        } else {
            record::verify(&key, record)
        };
        let is_misplaced = is_misplaced(&key, record);
        self.is_misplaced |= is_misplaced;
        self.bytes += record.len() as u64;
        self.keys.push((key, digest.ok().filter(|_| !is_misplaced)));
    }
}
