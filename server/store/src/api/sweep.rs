//! The store's part in reaping, the purging of records that hold only tombstones and expired values ([`dynamo::reap`]).
//! A *sweep* finds such dead records in a partition, one page at a time. Reaping can also wait here for queued writes
//! to finish.

use std::{ops::ControlFlow, sync::atomic::Ordering, time::Instant};

use dynamo::{
    ident::StoreKey,
    layout::View,
    operation::Failure,
    reap::{Candidate, Filter, PAGE_RECORDS_MAX, Scope},
};

use super::store::Store;
use crate::{
    error::{self, PageError},
    expiry::{
        entry::{Entry, Location, slot_of},
        index::Header,
        query::DuePage,
    },
    format::partitioning::{first_key, last_key, last_key_of},
    limits::SCAN_TIME_MAX,
    lmdb::schema::RECORDS,
    shard::state::Shard,
    wal::read_view::ReadError,
};

/// Number of records that a sweep reads between checks of its time limit.
const RECORDS_PER_CLOCK_CHECK: usize = 64;

/// Divisor for the deleted index entries that a sweep skips. Skipped entries trigger an early checkpoint (memtable
/// flush). No client waits for a sweep, so its skips count for less than those of listings.
const SKIP_DISCOUNT: u64 = 16;

/// One page of a partition's dead records.
#[derive(Debug, Default)]
pub struct SweepPage {
    /// The dead records, in key order.
    pub candidates: Vec<Candidate>,
    /// The key after which the next page begins; `None` at the end of the partition.
    pub next: Option<StoreKey>,
}

struct Scan<'s> {
    shard: &'s Shard,
    filter: &'s Filter,
    began: Instant,
    records: usize,
    candidates: Vec<Candidate>,
}

impl Store {
    /// Returns the next records of a partition that `filter` selects. Where the expiry index is built, it reads only
    /// the records that the index lists as due.
    pub fn sweep(&self, view: &View, after: Option<StoreKey>, filter: &Filter) -> Result<SweepPage, Failure> {
        // No key is all zeros.
        let before = view.prefix.checked_sub(1).map_or(first_key(0, 0), |prefix| last_key(prefix, view.bits));
        let (after, end) = (after.unwrap_or(before), last_key(view.prefix, view.bits));
        let (first, end) = match filter.scope {
            Scope::Key(only) if after < only => (only, only),
            Scope::All | Scope::Bucket(_) | Scope::Pressure { .. } if after < end => (after.successor(), end),
            Scope::Key(_) | Scope::All | Scope::Bucket(_) | Scope::Pressure { .. } => return Ok(SweepPage::default()),
        };
        let shard = self.shard(self.shard_of(&first));
        let last = end.min(last_key_of(shard.number, self.identity().shards));
        let mut scan = Scan { shard, filter, began: Instant::now(), records: 0, candidates: Vec::new() };
        let reached = match shard.expiry.header().filter(|header| first < last && first <= header.covered) {
            Some(header) => scan.look_up(header, first, last.min(header.covered)),
            None => scan.walk(first, last),
        };
        let reached = reached.map_err(|error| error::unreadable(&shard.note_read_error(&error)))?;
        #[cfg(test)]
        {
            shard.expiry.reads.lock().1 += scan.records;
        }
        Ok(SweepPage { candidates: scan.candidates, next: (reached < end).then_some(reached) })
    }

    /// Waits until every write that was submitted to a shard before this call has its result. Blocks.
    pub fn wait_for_submitted(&self) -> Result<(), Failure> {
        self.shards().try_for_each(|shard| shard.queue.wait_for_submitted())
    }
}

impl Scan<'_> {
    /// Judges the records that have due entries. Returns the key up to which it got.
    fn look_up(&mut self, header: Header, first: StoreKey, last: StoreKey) -> Result<StoreKey, ReadError> {
        let shard = self.shard;
        let view = shard.tables.view()?;
        let page = DuePage::read(&view, self.filter, first, last)?;
        self.request_upkeep(&page);
        // However long the index took, its entries should not have been read in vain.
        self.began = Instant::now();
        for (store_key, location) in page.entries {
            let stored = view.get(RECORDS, &store_key.0)?;
            let bytes: &[u8] = stored.as_deref().unwrap_or_default();
            let flow = self.visit(store_key, bytes);
            self.review(header, location, bytes);
            if flow.is_break() {
                return Ok(store_key);
            }
        }
        Ok(page.last)
    }

    /// Sweeps a key range by reading all of its records, without the expiry index.
    fn walk(&mut self, first: StoreKey, last: StoreKey) -> Result<StoreKey, ReadError> {
        let (shard, mut reached) = (self.shard, Ok(last));
        shard.tables.pages()?.walk(RECORDS, Some(&first.0), &mut |key, bytes| {
            reached = match <[u8; 32]>::try_from(key).map(StoreKey) {
                Ok(key) if key > last => Ok(last),
                Ok(key) if self.visit(key, bytes).is_continue() => return ControlFlow::Continue(()),
                Ok(key) => Ok(key.max(first)),
                Err(_) => Err(PageError::Content("a key has an invalid length")),
            };
            ControlFlow::Break(())
        })?;
        Ok(reached?)
    }

    /// Judges a record, which is empty if it was removed. Breaks at the end of the page.
    fn visit(&mut self, store_key: StoreKey, bytes: &[u8]) -> ControlFlow<()> {
        if !self.has_selected(store_key) {
            self.candidates.extend(self.filter.select(&store_key, bytes));
        }
        self.records += 1;
        let is_late = self.records.is_multiple_of(RECORDS_PER_CLOCK_CHECK) && self.began.elapsed() > SCAN_TIME_MAX;
        let is_full = self.candidates.len() >= PAGE_RECORDS_MAX;
        if is_late || is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Has an entry corrected if it does not belong to its record, or would have it read in vain again.
    fn review(&self, header: Header, location: Location, bytes: &[u8]) {
        let mut entry = Entry::of(location.store_key, bytes);
        if !self.has_selected(location.store_key) {
            entry = entry.and_then(|entry| entry.refined(self.filter, bytes));
        }
        let is_right = |entry: Entry| entry.is_due(self.filter) && header.locations(entry).any(|own| own == location);
        if !entry.is_some_and(is_right) {
            self.shard.correct_expiry(location, entry, bytes);
        }
    }

    fn request_upkeep(&self, page: &DuePage) {
        self.shard.indexes.skipped.fetch_add(page.deleted / SKIP_DISCOUNT, Ordering::Relaxed);
        // Under pressure, records are due that ordinary sweeps would have to skip in the merged slot.
        if page.has_backlog && !matches!(self.filter.scope, Scope::Pressure { .. }) {
            self.shard.expiry.merge_before.store(slot_of(self.filter.horizon.expired), Ordering::Relaxed);
            self.shard.queue.wake();
        }
        #[cfg(test)]
        {
            self.shard.expiry.reads.lock().0 += page.visited;
        }
    }

    fn has_selected(&self, store_key: StoreKey) -> bool {
        self.candidates.last().is_some_and(|candidate| candidate.store_key == store_key)
    }
}
