//! The store's part in reaping ([`dynamo::reap`]): finding dead records, and waiting for queued writes.

use std::{ops::ControlFlow, time::Instant};

use dynamo::{
    ident::StoreKey,
    layout::View,
    operation::Failure,
    reap::{Candidate, Demotion, Filter, Horizon, PAGE_RECORDS_MAX, Purpose, Scope},
    record,
};

use super::store::Store;
use crate::{
    bug::{self, Bug},
    error,
    format::partitioning::{first_key, last_key, last_key_of},
    limits::SCAN_TIME_MAX,
    lmdb::schema::RECORDS,
    shard::{
        dead_index::{Due, DueChange, Plan},
        state::Shard,
    },
};

/// A walked page becomes a span of the index. Longer spans need fewer seeks, but are read whole for one due record.
const SPAN_RECORDS_MAX: usize = 4_096;

/// How often a sweep checks the time.
const RECORDS_PER_CLOCK_CHECK: usize = 64;

/// A part of a partition's dead records.
#[derive(Debug, Default)]
pub struct SweepPage {
    /// In key order.
    pub candidates: Vec<Candidate>,
    /// The key after which the next page begins; `None` at the end of the partition.
    pub next: Option<StoreKey>,
}

struct Scan<'s> {
    shard: &'s Shard,
    filter: &'s Filter,
    plan: &'s Plan,
    began: Instant,
    /// The plan has been read up to this key.
    reached: StoreKey,
    read: Vec<DueChange>,
    candidates: Vec<Candidate>,
}

impl Store {
    /// The next records of a partition that `filter` selects. Reads only those that the dead index nominates. Only one
    /// thread may sweep for a purpose at a time.
    pub fn sweep(&self, view: &View, after: Option<StoreKey>, filter: &Filter) -> Result<SweepPage, Failure> {
        // No key is all zeros.
        let before = view.prefix.checked_sub(1).map_or(first_key(0, 0), |prefix| last_key(prefix, view.bits));
        let (after, end) = (after.unwrap_or(before), last_key(view.prefix, view.bits));
        let (shard, plan, end) = match filter.scope {
            Scope::Key(only) if after < only => {
                (self.shard(self.shard_of(&only)), Plan { keys: Some(vec![only]), last: only, clock: 0 }, only)
            }
            Scope::All | Scope::Bucket(_) | Scope::Pressure { .. } if after < end => {
                let shard = self.shard(self.shard_of(&after.successor()));
                let last = end.min(last_key_of(shard.number, self.identity().shards));
                (shard, shard.dead.plan(filter, after, last), end)
            }
            Scope::Key(_) | Scope::All | Scope::Bucket(_) | Scope::Pressure { .. } => return Ok(SweepPage::default()),
        };
        let (began, read, candidates) = (Instant::now(), Vec::new(), Vec::new());
        let mut scan = Scan { shard, filter, plan: &plan, began, reached: after, read, candidates };
        let is_complete = match &plan.keys {
            Some(keys) if keys.is_empty() => Ok(true),
            Some(keys) => scan.look_up(keys),
            None => scan.walk(),
        };
        let reached = if is_complete == Ok(true) { plan.last } else { scan.reached };
        shard.dead.finish(filter.purpose, &plan, reached, &scan.read);
        is_complete.map_err(|what| error::unreadable(&what))?;
        Ok(SweepPage { candidates: scan.candidates, next: (reached < end).then_some(reached) })
    }

    /// Waits until every write that was submitted to a shard before this call has its result. Blocks.
    pub fn wait_for_submitted(&self) -> Result<(), Failure> {
        self.shards().try_for_each(|shard| shard.queue.wait_for_submitted())
    }
}

impl Scan<'_> {
    /// Returns whether it has read the whole plan.
    fn look_up(&mut self, keys: &[StoreKey]) -> Result<bool, String> {
        let shard = self.shard;
        let view = shard.tables.view().map_err(|error| error.to_string())?;
        for &store_key in keys {
            let stored = view.get(RECORDS, &store_key.0).map_err(|error| shard.damaged(error.to_string()))?;
            let bytes: &[u8] = stored.as_deref().unwrap_or_default();
            if bug::is_on(Bug::TrustDeadEntry)
                && let Ok(digest) = record::verify(&store_key, bytes)
            {
                self.candidates.push(Candidate {
                    store_key,
                    digest,
                    bytes: 0,
                    is_live: false,
                    demotion: Demotion::Unneeded,
                    needs_votes: false,
                });
            } else if self.visit(store_key, bytes).is_break() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The same for a plan without keys.
    fn walk(&mut self) -> Result<bool, String> {
        let (shard, first, mut result) = (self.shard, self.reached.successor(), Ok(true));
        let pages = shard.tables.pages().map_err(|error| error.to_string())?;
        let walked = pages.walk(RECORDS, Some(&first.0), &mut |key, bytes| {
            result = match <[u8; 32]>::try_from(key).map(StoreKey) {
                Ok(key) if key > self.plan.last => return ControlFlow::Break(()),
                Ok(key) => Ok(self.visit(key, bytes).is_continue()),
                Err(_) => Err(shard.damaged("a key has an invalid length")),
            };
            if result == Ok(true) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        walked.map_err(|error| shard.damaged(error.to_string()))?;
        result
    }

    /// Judges a record, which is empty if it was removed. Breaks at the end of the page.
    fn visit(&mut self, key: StoreKey, bytes: &[u8]) -> ControlFlow<()> {
        let purpose = self.filter.purpose;
        let mut after = Due::of(bytes).filter(|due| due.concerns(purpose));
        if let Some(candidate) = after.and_then(|_| self.filter.select(&key, bytes)) {
            self.candidates.push(candidate);
            after.take_if(|_| bug::is_on(Bug::ForgetSelected));
        } else if purpose != Purpose::Remove {
            // A value that this purpose never frees, such as a counter, is not read again until it changes.
            let ever = Filter::new(Scope::All, Horizon { expired: u64::MAX, written: u64::MAX }, purpose);
            after.take_if(|due| due.is_reached(self.plan.clock) && ever.select(&key, bytes).is_none());
        } else if after.is_some_and(|due| due.is_reached(self.plan.clock)) {
            after = self.filter.due_since(&key, bytes).and_then(|clock| Due::at(clock, bytes));
        }
        self.read.push(DueChange { key, before: None, after });
        self.reached = self.reached.max(key);
        let is_late = self.read.len().is_multiple_of(RECORDS_PER_CLOCK_CHECK) && self.began.elapsed() > SCAN_TIME_MAX;
        let is_full = self.candidates.len() >= PAGE_RECORDS_MAX || self.read.len() >= SPAN_RECORDS_MAX;
        if is_late || is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}
