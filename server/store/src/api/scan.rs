//! Scans the records of a partition in store key (hash) order, one chunk at a time. Only the last key is kept between
//! chunks, so a slow reader blocks nothing. Concurrent changes may or may not be included.

use std::{ops::ControlFlow, time::Instant};

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    record::{self, RecordError, Summary},
};

use super::snapshot::Snapshot;
use crate::{
    format::partitioning::{first_key, last_key, shard_of},
    limits::{SCAN_BYTES_MAX, SCAN_RECORDS_MAX, SCAN_TIME_MAX},
    lmdb::{packing::records_up_to, pages::Access, schema::RECORDS},
    shard::state::Shard,
};

/// Number of records that a scan reads between checks of its time limit.
const RECORDS_PER_CLOCK_CHECK: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanChunk {
    /// Records that could be verified, in ascending order.
    pub records: Vec<(StoreKey, Bytes)>,
    /// Keys of records that could not be verified.
    pub unreadable: Vec<StoreKey>,
    /// The last key that was read, where the next chunk begins. `None` at the end of the partition.
    pub next: Option<StoreKey>,
}

/// A [`ScanChunk`] whose records were visited instead of copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisitedChunk {
    pub unreadable: Vec<StoreKey>,
    pub next: Option<StoreKey>,
}

/// The scan hit a damaged page, so the records after `after` can't be listed. The shard is marked as damaged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot read the store after {after:?} ({what}); the scan cannot continue here, but other replicas hold the \
     records"
)]
pub struct ScanError {
    pub after: Option<StoreKey>,
    pub what: String,
}

impl Snapshot<'_> {
    /// Returns the next chunk of the partition with this hash prefix, after `after` or from its beginning. If `bits` is
    /// 0, it scans the whole store. Includes everything that was committed before the call.
    pub fn scan(&self, prefix: u32, bits: u8, after: Option<StoreKey>) -> Result<ScanChunk, ScanError> {
        self.scan_bytes(prefix, bits, after, SCAN_BYTES_MAX)
    }

    /// Like [`Self::scan`], but returns at most `bytes_max` bytes, unless the first record alone is longer.
    pub(super) fn scan_bytes(
        &self,
        prefix: u32,
        bits: u8,
        after: Option<StoreKey>,
        bytes_max: usize,
    ) -> Result<ScanChunk, ScanError> {
        let mut records = Vec::new();
        let copy = |key: &StoreKey, bytes: &[u8]| -> Result<(), RecordError> {
            record::verify(key, bytes)?;
            records.push((*key, Bytes::copy_from_slice(bytes)));
            Ok(())
        };
        let VisitedChunk { unreadable, next } = self.visit(prefix, bits, after, bytes_max, Access::Copied, copy)?;
        Ok(ScanChunk { records, unreadable, next })
    }

    /// Like [`Self::scan`], but passes each record's summary to `visit` instead of copying the record. It reads through
    /// the memory map, so it suits small ranges that are read often, such as groups.
    pub fn scan_summaries(
        &self,
        prefix: u32,
        bits: u8,
        after: Option<StoreKey>,
        mut visit: impl FnMut(&StoreKey, Summary<'_>),
    ) -> Result<VisitedChunk, ScanError> {
        self.visit(prefix, bits, after, SCAN_BYTES_MAX, Access::Mapped, |key, bytes| {
            visit(key, record::summary(key, bytes)?);
            Ok(())
        })
    }

    /// Passes the records of one chunk to `visit`, which must verify them.
    fn visit(
        &self,
        prefix: u32,
        bits: u8,
        after: Option<StoreKey>,
        bytes_max: usize,
        access: Access,
        visit: impl FnMut(&StoreKey, &[u8]) -> Result<(), RecordError>,
    ) -> Result<VisitedChunk, ScanError> {
        let last = last_key(prefix, bits);
        let first = first_key(prefix, bits);
        let shards = self.store.identity().shards;
        let mut scan = Scan {
            first: after.map_or(first, |after| after.max(first)),
            after,
            last,
            reached: after,
            unreadable: Vec::new(),
            count: 0,
            bytes: 0,
            bytes_max: bytes_max.min(SCAN_BYTES_MAX),
            visit,
        };
        for number in shard_of(&scan.first, shards)..=shard_of(&last, shards) {
            match scan.read(self.store.shard(number), access) {
                Ok(true) => {}
                Ok(false) => return Ok(VisitedChunk { unreadable: scan.unreadable, next: scan.reached }),
                Err(what) => return Err(ScanError { after: scan.reached, what }),
            }
        }
        Ok(VisitedChunk { unreadable: scan.unreadable, next: None })
    }
}

/// A chunk that is being read.
struct Scan<V> {
    first: StoreKey,
    after: Option<StoreKey>,
    last: StoreKey,
    /// The last key that was read.
    reached: Option<StoreKey>,
    unreadable: Vec<StoreKey>,
    /// The number of records that were read, including unreadable ones.
    count: usize,
    bytes: usize,
    bytes_max: usize,
    visit: V,
}

impl<V: FnMut(&StoreKey, &[u8]) -> Result<(), RecordError>> Scan<V> {
    /// Reads a shard's part of the range. Returns whether it reached the end.
    fn read(&mut self, shard: &Shard, access: Access) -> Result<bool, String> {
        let pages = shard.tables.pages_with(access).map_err(|error| error.to_string())?;
        let (began, mut is_end) = (Instant::now(), true);
        let (first, last) = (self.first.0, self.last);
        let visit = |key, record: &[u8]| {
            if self.is_full(began, record) {
                is_end = false;
                return ControlFlow::Break(());
            }
            if self.after != Some(key) {
                self.add(key, record);
            }
            ControlFlow::Continue(())
        };
        let walked = records_up_to(last, |visit| pages.walk(RECORDS, Some(&first), visit), visit);
        walked.map(|()| is_end).map_err(|error| shard.damaged(error.to_string()))
    }

    fn is_full(&self, began: Instant, next: &[u8]) -> bool {
        let count = self.count;
        let is_late = count % RECORDS_PER_CLOCK_CHECK == RECORDS_PER_CLOCK_CHECK - 1 && began.elapsed() > SCAN_TIME_MAX;
        let is_over = self.bytes > 0 && self.bytes + next.len() > self.bytes_max;
        count > 0 && (count >= SCAN_RECORDS_MAX || is_over || is_late)
    }

    fn add(&mut self, key: StoreKey, record: &[u8]) {
        self.reached = self.reached.max(Some(key));
        self.count += 1;
        match (self.visit)(&key, record) {
            Ok(()) => self.bytes += record.len(),
            Err(_) => self.unreadable.push(key),
        }
    }
}
