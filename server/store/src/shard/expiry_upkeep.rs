//! Background maintenance of the expiry index (records by the time at which they are due for purging): discarding an
//! outdated index, building it, merging a backlog of overdue entries, and correcting entries. The shard's writer does
//! this in short steps between group commits, so no write can come between a step's reads and its commit.

use std::{
    cell::Cell,
    ops::ControlFlow,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use dynamo::{ident::StoreKey, peer::TreePath, replica::SOFT_PERCENT};

use super::{state::Shard, writer::Writer};
use crate::{
    expiry::{
        entry::{Entry, Kind, Location},
        index::{ALL_KEYS, ExpiryEdit, Header, NO_KEYS},
    },
    format::changeset::Changeset,
    index::jobs::{STEP_TIME, walk_briefly},
    lmdb::{
        schema::{EXPIRY, RECORDS, TREES},
        space::{DELETES_AT_ONCE, SpaceNeeded},
    },
    wal::{abort_reason::AbortReason, read_view::ReadError},
};

/// Maximum number of index entries per step, which bounds the size of a commit.
const STEP_ENTRIES_MAX: usize = 4_096;

/// While writes arrive, a step is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u32 = 4;

/// Disk usage percentage at which an index build stops adding entries, so that it never makes a store refuse writes.
const BUILD_PERCENT_MAX: u64 = SOFT_PERCENT - 2;

/// A build that finds nothing to index stores its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ExpiryUpkeep {
    /// Where the deletion of an outdated index continues.
    discard_from: Vec<u8>,
    /// Where the running merge continues. `merge_before` is the time slot before which the running or latest merge
    /// ends.
    merge_from: Option<Location>,
    merge_before: u32,
    /// The shard's change sequence number at the last step. The busy pause applies if it has advanced, and the idle
    /// pause otherwise.
    position: u64,
    busy_pause_end: Instant,
    idle_pause_end: Instant,
    stored_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Build,
    /// Discards, corrects or merges entries.
    Cleanup,
}

impl ExpiryUpkeep {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            discard_from: EXPIRY.to_vec(),
            merge_from: None,
            merge_before: 0,
            position: 0,
            busy_pause_end: now,
            idle_pause_end: now,
            stored_at: now,
        }
    }

    /// Makes a step, if one is due. Returns the time until the next, or `None` if there is no work.
    pub(super) fn step(&mut self, writer: &mut Writer) -> Option<Duration> {
        if !writer.shard.health.is_sound() || !writer.shard.indexes.is_enabled.load(Ordering::Acquire) {
            return None;
        }
        let (began, position) = (Instant::now(), writer.shard.position());
        let paused_until = if position == self.position { self.idle_pause_end } else { self.busy_pause_end };
        if began < paused_until {
            return Some(paused_until - began);
        }
        let step = self.try_step(writer).map_err(|aborted| writer.outcome_of(aborted)).unwrap_or(None);
        let took = began.elapsed();
        // A build competes for the disk with reads, which the writer does not see.
        let idle_pause = if step == Some(Step::Build) { took } else { Duration::ZERO };
        self.position = position;
        self.idle_pause_end = began + took + idle_pause;
        self.busy_pause_end = began + took + took * PAUSE_FACTOR;
        step.map(|_| idle_pause)
    }

    fn try_step(&mut self, writer: &mut Writer) -> Result<Option<Step>, AbortReason> {
        let shard = &*writer.shard;
        let usage = shard.gauges.space.lock().usage;
        let entries_max = (usage.writes_max() / 2).clamp(DELETES_AT_ONCE, STEP_ENTRIES_MAX);
        let Some(mut edit) = shard.expiry.edit() else {
            return self.discard(writer, entries_max).map(|()| Some(Step::Cleanup));
        };

        let requested = shard.expiry.merge_before.load(Ordering::Relaxed);
        if self.merge_from.is_none() && requested != self.merge_before {
            (self.merge_from, self.merge_before) = (Some(first_of(Kind::ALL[0])), requested);
        }
        let (mut step, mut stores_progress) = (Step::Cleanup, false);
        if !shard.expiry.corrections.lock().is_empty() {
            shard.apply_corrections(&mut edit, entries_max)?;
        } else if let Some(from) = self.merge_from {
            self.merge_from = shard.merge_slots(&mut edit, from, self.merge_before, entries_max)?;
        } else if edit.header.covered < ALL_KEYS {
            edit.may_grow = usage.used_percent() < BUILD_PERCENT_MAX;
            if !shard.build_expiry_index(&mut edit, entries_max)? {
                return Ok(None);
            }
            step = Step::Build;
            let is_due = edit.header.covered == ALL_KEYS || self.stored_at.elapsed() >= PROGRESS_INTERVAL;
            // A full store might refuse the commit. Its next write or delete stores the progress instead.
            stores_progress = is_due && edit.may_grow && shard.position() > 0;
        } else {
            return Ok(None);
        }

        let header = edit.header;
        if stores_progress || !edit.changes.is_empty() {
            let changes = edit.finish(shard.position());
            commit(writer, changes, false)?;
            self.stored_at = Instant::now();
        }
        writer.shard.expiry.publish(header);
        if step == Step::Build && header.covered == ALL_KEYS && writer.shard.position() > 0 {
            tracing::info!(shard = writer.shard.number, "built the expiry index");
        }
        Ok(Some(step))
    }

    /// Deletes a part of an outdated index. Nothing else would delete the entries of records that are gone.
    fn discard(&mut self, writer: &mut Writer, entries_max: usize) -> Result<(), AbortReason> {
        let view = writer.shard.tables.view().map_err(AbortReason::by_engine)?;
        let (mut changes, is_own) = (Changeset::default(), |key: &[u8]| key.starts_with(&EXPIRY));
        let walked = walk_briefly(&view, TREES, &self.discard_from, is_own, entries_max, |key, _| {
            changes.put(TREES, key.into(), None);
            Ok(())
        });
        let next = walked?;
        drop(view);
        if !changes.is_empty() {
            commit(writer, changes, true)?;
        }
        match next {
            Some(next) => self.discard_from = next,
            None => writer.shard.expiry.publish(Header::EMPTY),
        }
        Ok(())
    }
}

impl Shard {
    /// Has the writer restore the missing and wrong entries of records that a scrub has just read.
    pub(crate) fn scrub_expiry_index(&self, range: &TreePath) -> Result<(), ReadError> {
        let Some(header) = self.expiry.header() else {
            return Ok(());
        };
        let (view, last, mut result) = (self.tables.view()?, range.last_key().min(header.covered), Ok(()));
        view.walk(RECORDS, &range.first_key().0, &mut |key, record| {
            if key > &last.0[..] {
                return ControlFlow::Break(());
            }
            let Some(entry) = entry_of(key, record) else { return ControlFlow::Continue(()) };
            match header.is_stored(&view, entry) {
                Ok(true) => {}
                Ok(false) => self.correct_expiry(entry.location.overdue(), Some(entry), record),
                Err(error) => result = Err(error),
            }
            ControlFlow::Continue(())
        })?;
        result
    }

    pub(crate) fn correct_expiry(&self, obsolete: Location, entry: Option<Entry>, record: &[u8]) {
        self.expiry.correct(obsolete, entry, record);
        self.queue.wake();
    }

    fn apply_corrections(&self, edit: &mut ExpiryEdit, entries_max: usize) -> Result<(), ReadError> {
        let (view, began) = (self.tables.view()?, Instant::now());
        while edit.changes.len() < entries_max && began.elapsed() < STEP_TIME {
            let Some(correction) = self.expiry.corrections.lock().pop() else { break };
            let record = view.get(RECORDS, &correction.store_key().0)?;
            edit.correct(&correction, record.as_deref().unwrap_or_default());
        }
        Ok(())
    }

    /// Moves some entries to the overdue slot, and returns where to continue.
    fn merge_slots(
        &self,
        edit: &mut ExpiryEdit,
        from: Location,
        before: u32,
        entries_max: usize,
    ) -> Result<Option<Location>, ReadError> {
        let end = Location { slot: before, ..first_of(from.kind) }.encode();
        let is_old = |key: &[u8]| key < &end[..];
        let next = walk_briefly(&self.tables.view()?, TREES, &from.encode(), is_old, entries_max, |key, value| {
            edit.changes.put(TREES, key.into(), None);
            if let Some(location) = Location::decode(key) {
                edit.put(Entry::decode(location.overdue(), value));
                edit.header.merged_before = edit.header.merged_before.max(before);
            }
            Ok(())
        })?;
        let next_kind = Kind::ALL.into_iter().find(|kind| *kind > from.kind);
        Ok(next.and_then(|key| Location::decode(&key)).or(next_kind.map(first_of)))
    }

    /// Covers some more records. If the index may not grow, it stops before the first whose entry is missing. Returns
    /// whether it has advanced.
    fn build_expiry_index(&self, edit: &mut ExpiryEdit, entries_max: usize) -> Result<bool, ReadError> {
        let (view, before, is_blocked) = (self.tables.view()?, edit.header.covered, Cell::new(false));
        let index = |key: &[u8], record: &[u8]| {
            if let Some(entry) = entry_of(key, record)
                && !edit.header.is_stored(&view, entry)?
            {
                if !edit.may_grow {
                    is_blocked.set(true);
                    return Ok(());
                }
                edit.put(entry);
            }
            edit.header.covered = edit.header.covered.max(StoreKey(key.try_into().unwrap_or_default()));
            Ok(())
        };
        let next = walk_briefly(&view, RECORDS, &before.successor().0, |_| !is_blocked.get(), entries_max, index)?;
        if next.is_none() && !is_blocked.get() {
            edit.header.covered = ALL_KEYS;
        }
        Ok(edit.header.covered > before)
    }
}

fn commit(writer: &mut Writer, changes: Changeset, only_frees: bool) -> Result<(), AbortReason> {
    let usage = writer.log.measure(&writer.space).map_err(AbortReason::by_engine)?;
    writer.gauge(&usage);
    let (writes, bytes) = (changes.len() as u64, changes.bytes() as u64);
    writer.log.prepare(&mut writer.space, &usage, &SpaceNeeded { writes, bytes, is_delete: only_frees, only_frees })?;
    writer.log.commit(changes).map_err(|error| writer.log.aborted(error, &writer.space))
}

fn entry_of(key: &[u8], record: &[u8]) -> Option<Entry> {
    Entry::of(StoreKey(key.try_into().ok()?), record)
}

fn first_of(kind: Kind) -> Location {
    Location { kind, slot: 0, store_key: NO_KEYS }
}
