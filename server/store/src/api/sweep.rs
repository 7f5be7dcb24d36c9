//! The store's part in reaping ([`dynamo::reap`]): finding dead records, and waiting for queued writes.

use std::{
    ops::{ControlFlow, RangeInclusive},
    time::{Duration, Instant},
};

use dynamo::{
    ident::StoreKey,
    layout::View,
    operation::Failure,
    reap::{Candidate, Filter, PAGE_RECORDS_MAX, Scope},
    record,
};

use super::store::Store;
use crate::{
    error,
    format::partitioning::{first_key, last_key, shard_of},
    limits::SCAN_TIME_MAX,
    lmdb::schema::RECORDS,
    shard::{dead_index::DeadIndex, state::Shard},
};

/// A scan prefers to stop between two ranges of the index, because a range that it leaves early must be read again by
/// the next sweep. This bounds its snapshot if one range is very large.
const RANGE_TIME_MAX: Duration = Duration::from_millis(250);

/// A part of a partition's dead records.
#[derive(Debug, Default)]
pub struct SweepPage {
    /// In key order.
    pub candidates: Vec<Candidate>,
    /// The key after which the next page begins; `None` at the end of the partition.
    pub next: Option<StoreKey>,
}

struct Scan<'f> {
    filter: &'f Filter,
    /// The keys that may be selected.
    keys: RangeInclusive<StoreKey>,
    after: Option<StoreKey>,
    began: Instant,
    page: SweepPage,
}

impl Store {
    /// The next records of a partition that `filter` selects. Reads only key ranges that may have one. Only one thread
    /// may sweep at a time.
    pub fn sweep(&self, view: &View, after: Option<StoreKey>, filter: &Filter) -> Result<SweepPage, Failure> {
        let keys = match filter.scope {
            Scope::Key(only) => only..=only,
            Scope::All | Scope::Bucket(_) => first_key(view.prefix, view.bits)..=last_key(view.prefix, view.bits),
        };
        let first = DeadIndex::range_of(after.as_ref().unwrap_or(keys.start()));
        let last = DeadIndex::range_of(keys.end());
        let mut scan = Scan { filter, keys, after, began: Instant::now(), page: SweepPage::default() };
        let shard = |range: u16| self.shard(shard_of(&first_key(range.into(), 16), self.identity().shards));
        let mut due =
            (first..=last).filter(|range| shard(*range).dead.is_due(*range, filter.horizon.latest())).peekable();
        let mut has_read = false;
        while scan.page.next.is_none()
            && let Some(start) = due.next()
        {
            if has_read && (scan.page.candidates.len() >= PAGE_RECORDS_MAX || scan.began.elapsed() > SCAN_TIME_MAX) {
                scan.page.next = Some(first_key(start.into(), 16));
                break;
            }
            has_read = true;
            // Ranges with the same first byte are in one shard.
            let mut end = start;
            while let Some(range) = due.next_if(|range| *range - 1 == end && range % 256 != 0) {
                end = range;
            }
            scan.read(shard(start), start..=end).map_err(|what| error::unreadable(&what))?;
        }
        Ok(scan.page)
    }

    /// Waits until every write that was submitted to a shard before this call has its result. Blocks.
    pub fn wait_for_submitted(&self) -> Result<(), Failure> {
        self.shards().try_for_each(|shard| shard.queue.wait_for_submitted())
    }
}

impl Scan<'_> {
    /// Reads consecutive ranges, and renews their entries in the index.
    fn read(&mut self, shard: &Shard, ranges: RangeInclusive<u16>) -> Result<(), String> {
        let (start, end) = ranges.clone().into_inner();
        let resumed = self.after.filter(|after| DeadIndex::range_of(after) == start);
        shard.dead.clear(ranges);
        if resumed.is_some_and(|after| after != first_key(start.into(), 16)) {
            shard.dead.note(start, 0);
        }
        let from = resumed.unwrap_or(first_key(start.into(), 16));
        let walked = self.walk(shard, from, end);
        // What was not read is unknown again.
        let unread = if walked.is_ok() { self.page.next.as_ref().map(DeadIndex::range_of) } else { Some(start) };
        unread.into_iter().flat_map(|unread| unread..=end).for_each(|range| shard.dead.note(range, 0));
        walked
    }

    fn walk(&mut self, shard: &Shard, from: StoreKey, end: u16) -> Result<(), String> {
        let pages = shard.tables.pages().map_err(|error| error.to_string())?;
        let (mut previous, mut is_malformed): (Option<StoreKey>, _) = (None, false);
        let walked = pages.walk(RECORDS, Some(&from.0), &mut |key, bytes| {
            let Ok(key) = <[u8; 32]>::try_from(key).map(StoreKey) else {
                is_malformed = true;
                return ControlFlow::Break(());
            };
            let range = DeadIndex::range_of(&key);
            if range > end {
                return ControlFlow::Break(());
            }
            if let Some(previous) = previous.filter(|previous| Some(*previous) != self.after) {
                let is_new_range = DeadIndex::range_of(&previous) != range;
                let time_max = if is_new_range { SCAN_TIME_MAX } else { RANGE_TIME_MAX };
                // The last byte of a key is a hash, so the time is checked once in 64 records.
                let is_late = (is_new_range || key.0[31] % 64 == 0) && self.began.elapsed() > time_max;
                if is_late || self.page.candidates.len() >= PAGE_RECORDS_MAX {
                    // No key has only zeros after its first two bytes.
                    self.page.next = Some(if is_new_range { first_key(range.into(), 16) } else { previous });
                    return ControlFlow::Break(());
                }
            }
            previous = Some(key);
            if let Some(clock) = record::due_since(bytes) {
                shard.dead.note(range, clock);
                if self.keys.contains(&key) && self.after != Some(key) {
                    self.page.candidates.extend(self.filter.select(&key, bytes));
                }
            }
            ControlFlow::Continue(())
        });
        match walked {
            Ok(_) if !is_malformed => Ok(()),
            Ok(_) => Err(shard.damaged("a key has an invalid length")),
            Err(error) => Err(shard.damaged(error.to_string())),
        }
    }
}
