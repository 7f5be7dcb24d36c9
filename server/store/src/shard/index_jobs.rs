//! Builds, checks, prunes and drops a shard's indexes. The writer does this in short steps between group commits, so no
//! write can come between a step's reads and its commit. A job that can't continue is dropped, and the next reader
//! requests it again.

use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use dynamo::{
    ident::StoreKey,
    index::{
        Definition,
        upkeep::{Leftover, keeps_leftovers},
    },
    record,
    replica::SOFT_PERCENT,
};

use super::{bucket_sizes::bucket_metadata_name, state::Shard};
use crate::{
    format::changeset::Changeset,
    index::{
        entries::{Entry, INDEXED_RECORDS_MIN, MARKER, Marker, Scope, VALUES, is_sound},
        jobs::{Job, Phase, Purpose, STEP_ENTRIES, walk_briefly},
    },
    lmdb::{
        schema::{INDEXES, RECORDS, TREES},
        space::Pressure,
        tables::Tables,
    },
    wal::read_view::{ReadError, View},
};

/// A secondary index is built only below this disk usage, so that it can't make the shard refuse clients' writes.
const BUILD_PERCENT_MAX: u64 = SOFT_PERCENT - 5;

/// Maximum number of entries or records per step for a secondary index while clients write, because they wait for a step and its commit.
const BUSY_STEP_ENTRIES: usize = 384;

/// Maximum number of queued jobs. Further requests are ignored, since readers repeat them. A scrub is exempt, because
/// it would not be repeated.
const JOBS_MAX: usize = 256;

/// A bucket gets an index if its size is below the shard's size divided by this, and loses the index at twice that
/// size.
const BUCKET_SHARE: u64 = 16;

/// A cache bucket gets an index when its tombstones take this many bytes, and half as many as its live entries. It
/// loses the index at half of either threshold. Regular tombstone purging keeps a healthy cache below that.
const CACHE_TOMBSTONE_BYTES_MIN: u64 = if cfg!(test) { 16 << 10 } else { 4 << 20 };

struct Step<'s> {
    shard: &'s Shard,
    view: View<'s, Tables>,
    changes: Changeset,
}

impl Shard {
    pub(crate) fn request(&self, job: Job) {
        let mut jobs = self.indexes.jobs.lock();
        let is_enabled = self.indexes.is_enabled.load(Ordering::Acquire);
        let has_room = jobs.len() < JOBS_MAX || job.purpose == Purpose::Scrub;
        if is_enabled && has_room && !jobs.iter().any(|other| other.excludes(&job)) {
            jobs.push_back(job);
            self.queue.wake();
        }
    }

    /// See `Store::continue_index_scrub`.
    pub(crate) fn continue_index_scrub(&self, budget: Duration) -> bool {
        let jobs = self.indexes.jobs.lock();
        let has_work = self.indexes.is_damaged.load(Ordering::Relaxed)
            || jobs.iter().any(|job| matches!(job.purpose, Purpose::Scrub | Purpose::Reset));
        // The writer of a damaged or failed shard runs no jobs.
        let is_running = has_work && self.health.is_sound();
        let budget_us = if is_running { budget.as_micros() as u64 } else { 0 };
        self.indexes.scrub_budget_us.store(budget_us, Ordering::Relaxed);
        if is_running {
            self.queue.wake();
        }
        is_running
    }

    pub(crate) fn report_damaged_index(&self) {
        self.indexes.is_damaged.store(true, Ordering::Relaxed);
        self.queue.wake();
    }

    /// To be called before the first write.
    pub(crate) fn find_indexes(&self) {
        let is_empty = self.tables.view().is_ok_and(|view| matches!(view.first_from(TREES, &[INDEXES]), Ok(None)));
        self.indexes.exists.store(!is_empty, Ordering::Relaxed);
        let found = self.tables.view().map_err(ReadError::from).and_then(|view| {
            view.walk(TREES, &[MARKER, VALUES], &mut |key, value| {
                if let Some(Scope::Values(definition)) = Scope::of_marker(key, value) {
                    self.maintain(&definition, true);
                }
                if key.starts_with(&[MARKER, VALUES]) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
        });
        // Writes would leave an index behind that was not found.
        if let Err(error) = found {
            self.damaged(error.to_string());
        }
    }

    /// Requests that were ignored while a job ran are not repeated by any reader, if they concern a dropped index or one
    /// that nobody queries.
    fn review_secondary_after(&self, scope: &Scope, purpose: Purpose) {
        let Some(wanted) = self.indexes.wanted.lock().clone() else { return };
        let is_due = |definition: &Definition| match wanted.contains(definition) {
            true => !self.indexes.maintained.lock().contains(definition) && self.gauges.pressure() == Pressure::Free,
            false => self.indexes.maintained.lock().contains(definition),
        };
        match scope {
            _ if purpose == Purpose::Reset => {
                wanted.iter().for_each(|it| self.request(Job::review(Scope::Values(Arc::clone(it)))));
            }
            Scope::Values(definition) if is_due(definition) => {
                self.request(Job::review(scope.clone()));
            }
            Scope::Values(_) | Scope::Group(_) | Scope::Bucket(_) | Scope::Cache(_) => {}
        }
    }

    fn step_entries(&self, job: &Job) -> usize {
        let is_busy = job.is_paced() && self.indexes.pacing.lock().is_busy(Instant::now());
        job.step_entries.min(if is_busy { BUSY_STEP_ENTRIES } else { STEP_ENTRIES })
    }

    /// Whether a job builds a secondary index, and has to wait for space or for a higher quota. It keeps its progress.
    fn lacks_room(&self, job: &Job) -> bool {
        let (Scope::Values(definition), Phase::AddMissing) = (&job.scope, &job.phase) else { return false };
        let is_wanted = self.indexes.wanted.lock().as_ref().is_none_or(|wanted| wanted.contains(definition));
        let is_full = self.gauges.space.lock().usage.used_percent() >= BUILD_PERCENT_MAX;
        is_wanted && (is_full || self.indexes.over_quota.lock().contains(&definition.bucket))
    }

    /// Sets whether commits look for the marker of a secondary index.
    fn maintain(&self, definition: &Arc<Definition>, is_maintained: bool) {
        let mut maintained = self.indexes.maintained.lock();
        if maintained.contains(definition) != is_maintained {
            let others = maintained.iter().filter(|other| *other != definition);
            *maintained = Arc::new(others.chain(is_maintained.then_some(definition)).cloned().collect());
        }
    }

    /// Makes a step of the next job, and returns whether there was one. `commit` returns whether it succeeded.
    pub(crate) fn step_indexes(&self, commit: impl FnOnce(Result<Changeset, ReadError>) -> bool) -> bool {
        #[cfg(test)]
        let mut steps_left = self.indexes.steps_left.lock();
        #[cfg(test)]
        if *steps_left == Some(0) {
            return false;
        }
        let mut jobs = self.indexes.jobs.lock();
        if self.indexes.is_damaged.swap(false, Ordering::Relaxed)
            && jobs.front().is_none_or(|job| job.purpose != Purpose::Reset)
        {
            tracing::warn!(
                shard = self.number,
                "an index entry is damaged; the indexes will be rebuilt from the records"
            );
            *jobs =
                [Job { purpose: Purpose::Reset, phase: Phase::RemoveAll, from: vec![INDEXES], ..Job::scrub() }].into();
        }
        let budget_us = &self.indexes.scrub_budget_us;
        let may_run = |job: &Job| match job.purpose {
            Purpose::Scrub => budget_us.load(Ordering::Relaxed) > 0,
            _ if self.lacks_room(job) => false,
            _ => !job.is_paced() || self.indexes.pacing.lock().rest(Instant::now()).is_none(),
        };
        let Some(next) = jobs.iter().position(may_run) else { return false };
        jobs.rotate_left(next);
        let (mut job, began) = (jobs[0].clone(), Instant::now());
        drop(jobs);
        let changes = self.tables.view().map_err(ReadError::from).and_then(|view| {
            let mut step = Step { shard: self, view, changes: Changeset::default() };
            step.run(&mut job).map(|()| step.changes)
        });
        let is_committed = commit(changes);
        let mut jobs = self.indexes.jobs.lock();
        // Space is reserved for the worst case, so a smaller step may fit.
        let is_repeated =
            !is_committed && (jobs[0].is_paced() || job.purpose == Purpose::Reset) && job.step_entries > 1;
        if is_repeated {
            job = Job { step_entries: job.step_entries / 2, ..jobs[0].clone() };
        } else if is_committed {
            job.step_entries = (job.step_entries + job.step_entries.div_ceil(16)).min(STEP_ENTRIES);
        }
        let goes_on = is_repeated || is_committed && (job.phase != Phase::Done || job.purpose == Purpose::Scrub);
        if job.purpose == Purpose::Scrub {
            let took_us = began.elapsed().as_micros() as u64 + 1;
            budget_us.store(budget_us.load(Ordering::Relaxed).saturating_sub(took_us), Ordering::Relaxed);
        }
        if job.is_paced() {
            self.indexes.pacing.lock().note_step(began..Instant::now(), self.gauges.writes.load(Ordering::Relaxed));
        }
        jobs.pop_front();
        let has_ended = is_committed && job.phase == Phase::Done;
        let (scope, purpose) = (job.scope.clone(), job.purpose);
        jobs.extend(goes_on.then_some(job));
        drop(jobs);
        if has_ended {
            self.review_secondary_after(&scope, purpose);
        }
        #[cfg(test)]
        if let Some(steps) = &mut *steps_left {
            *steps -= 1;
        }
        true
    }
}

impl Step<'_> {
    fn run(&mut self, job: &mut Job) -> Result<(), ReadError> {
        if job.purpose == Purpose::Scrub && matches!(job.phase, Phase::Start | Phase::Done) {
            self.choose_next_scope(job)?;
        }
        let key = job.scope.marker_key();
        let before = self.view.get(TREES, &key)?.and_then(|value| Marker::decode(&key, &value));
        // A secondary index may be dropped while it is being built.
        if matches!((&job.scope, &job.phase), (Scope::Values(_), Phase::RemoveStale | Phase::AddMissing))
            && !self.is_worthwhile(&job.scope, true)?
        {
            job.phase = Phase::Start;
        }
        let after = match (job.phase.clone(), before) {
            (Phase::Start, _) => self.start(job, before)?,
            (Phase::RemoveAll, _) => {
                self.remove(job, Phase::Done, |_, _, _| Ok(true))?;
                let after = before.filter(|_| job.phase != Phase::Done);
                if after != before {
                    // While there was a marker, writes added entries behind this pass.
                    (job.phase, job.from) = (Phase::RemoveAll, job.scope.prefix());
                }
                after
            }
            (Phase::Done, _) | (_, None) => {
                job.phase = Phase::Done;
                before
            }
            (Phase::RemoveExpired { until, .. }, Some(marker)) => {
                self.remove(job, Phase::Done, |_, _, entry| Ok(entry.is_expired(until)))?;
                Some(Marker { pruned_until: marker.pruned_until.max(until), ..marker })
            }
            (Phase::RemoveStale, Some(marker)) => {
                let (scope, mut bytes) = (job.scope.clone(), job.bytes);
                let shard = self.shard;
                self.remove(job, Phase::AddMissing, |view, key, Entry { store_key, sort_key, .. }| {
                    let Some(record) = view.get(RECORDS, &store_key.0)? else { return Ok(true) };
                    let Ok(summary) = record::summary(store_key, &record) else { return Ok(false) };
                    let is_needed = scope.entries(store_key, (&record, &summary), marker).iter().any(|it| it.0 == key);
                    bytes += if is_needed { record.len() as u64 } else { 0 };
                    if let (Scope::Values(definition), false, true) = (&scope, is_needed, keeps_leftovers(&record)) {
                        let entry = if sort_key.is_empty() { &key[scope.prefix().len()..] } else { sort_key };
                        let leftover = Leftover { definition: Arc::clone(definition), entry: entry.to_vec() };
                        shard.indexes.leftovers.lock().recall(leftover);
                        return Ok(false);
                    }
                    Ok(!is_needed)
                })?;
                job.bytes = bytes;
                // If the entries account for all of a bucket's bytes, the shard need not be searched for more.
                if let (Scope::Bucket(name), Phase::AddMissing, true) = (&scope, &job.phase, marker.is_complete)
                    && self.shard.bucket_bytes(&bucket_metadata_name(name)) == Some(bytes)
                {
                    job.phase = Phase::Done;
                }
                before
            }
            (Phase::AddMissing, Some(marker)) => Some(self.add_missing(job, marker)?),
        };
        if let Scope::Values(definition) = &job.scope {
            self.shard.maintain(definition, before.or(after).is_some());
            if after.is_some_and(|marker| !marker.is_complete) && before.is_none_or(|marker| marker.is_complete) {
                self.shard.indexes.builds.fetch_add(1, Ordering::AcqRel);
            }
        }
        if after != before {
            self.shard.indexes.exists.store(true, Ordering::Relaxed);
            self.changes.put(TREES, key[..].into(), after.map(|marker| marker.encode(&job.scope)));
        }
        Ok(())
    }

    fn choose_next_scope(&self, job: &mut Job) -> Result<(), ReadError> {
        if job.phase == Phase::Done {
            job.from = [job.scope.marker_key(), vec![0]].concat();
        }
        let next = self.view.first_from(TREES, &job.from)?;
        if next.as_ref().is_some_and(|(key, value)| !is_sound(key, value)) {
            self.shard.report_damaged_index();
        }
        let Some(scope) = next.and_then(|(key, value)| Scope::of_marker(&key, &value)) else {
            (job.purpose, job.phase) = (Purpose::Review, Phase::Done);
            return Ok(());
        };
        let mut jobs = self.shard.indexes.jobs.lock();
        let is_busy = jobs.iter().skip(1).any(|other| other.scope == scope);
        (job.scope, job.phase) = (scope, if is_busy { Phase::Done } else { Phase::Start });
        jobs[0] = job.clone();
        Ok(())
    }

    fn start(&self, job: &mut Job, marker: Option<Marker>) -> Result<Option<Marker>, ReadError> {
        let marks_plain =
            matches!(job.scope, Scope::Group(_)) && self.shard.indexes.may_mark_plain.load(Ordering::Acquire);
        let after;
        (job.phase, after) = match (self.is_worthwhile(&job.scope, marker.is_some())?, marker, job.purpose) {
            (false, None, _) | (true, Some(Marker { is_complete: true, .. }), Purpose::Review) => (Phase::Done, marker),
            (false, Some(_), _) => (Phase::RemoveAll, Some(Marker::default())),
            (true, Some(marker), Purpose::Scrub) => {
                (Phase::RemoveStale, Some(Marker { marks_plain: marks_plain || marker.marks_plain, ..marker }))
            }
            (true, _, _) if self.shard.gauges.pressure() != Pressure::Free => (Phase::Done, marker),
            (true, _, _) => (Phase::RemoveStale, Some(Marker { marks_plain, ..Marker::default() })),
        };
        (job.from, job.bytes) = (job.scope.prefix(), 0);
        Ok(after)
    }

    fn is_worthwhile(&self, scope: &Scope, exists: bool) -> Result<bool, ReadError> {
        match scope {
            Scope::Group(bits) => {
                let mut lacking = if exists { 1 } else { INDEXED_RECORDS_MIN };
                self.view.walk(RECORDS, &bits.to_be_bytes(), &mut |key, _| {
                    let is_own = key.starts_with(&bits.to_be_bytes());
                    lacking -= usize::from(is_own);
                    if is_own && lacking > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })?;
                Ok(lacking == 0)
            }
            Scope::Bucket(name) => {
                let own = self.shard.bucket_bytes(&bucket_metadata_name(name));
                let is_small = own.and_then(|own| {
                    let enough = own * (BUCKET_SHARE >> u8::from(exists));
                    Some(self.shard.bucket_bytes_from(&bucket_metadata_name(b""), enough)? > enough)
                });
                Ok(is_small.unwrap_or(exists))
            }
            Scope::Values(definition) => {
                Ok(self.shard.indexes.wanted.lock().as_ref().map_or(exists, |wanted| wanted.contains(definition)))
            }
            Scope::Cache(name) => {
                let sizes = self.shard.entry_bytes(name).zip(self.shard.bucket_bytes(&bucket_metadata_name(name)));
                Ok(sizes.map_or(exists, |(entries, all)| {
                    all.saturating_sub(entries) << u8::from(exists) >= CACHE_TOMBSTONE_BYTES_MIN.max(entries / 2)
                }))
            }
        }
    }

    /// Removes some of the next entries, and goes on to another phase after the last.
    fn remove(
        &mut self,
        job: &mut Job,
        then: Phase,
        mut is_obsolete: impl FnMut(&View<'_, Tables>, &[u8], &Entry<'_>) -> Result<bool, ReadError>,
    ) -> Result<(), ReadError> {
        let (Self { shard, view, changes }, is_reset) = (self, job.purpose == Purpose::Reset);
        let prefix = if is_reset { Vec::new() } else { job.scope.prefix() };
        let is_beyond = |key: &[u8]| matches!(&job.phase, Phase::RemoveExpired { last, .. } if key > &last[..]);
        let is_own = |key: &[u8]| key.starts_with(&prefix) && !is_beyond(key);
        let next = walk_briefly(view, TREES, &job.from, is_own, shard.step_entries(job), |key, value| {
            match Entry::decode(value).filter(|_| is_sound(key, value)) {
                None if !is_reset => shard.report_damaged_index(),
                Some(entry) if !is_obsolete(view, key, &entry)? => {}
                Some(_) | None => changes.put(TREES, key.into(), None),
            }
            Ok(())
        })?;
        match next {
            Some(next) => job.from = next,
            None => (job.phase, job.from) = (then, Vec::new()),
        }
        Ok(())
    }

    fn add_missing(&mut self, job: &mut Job, marker: Marker) -> Result<Marker, ReadError> {
        let (Self { shard, view, changes }, mut is_blocked) = (self, false);
        let (has_space, mut marked, mut bytes) = (shard.gauges.pressure() == Pressure::Free, 0, marker.bytes);
        let prefix = if let Scope::Group(bits) = job.scope { bits.to_be_bytes().to_vec() } else { Vec::new() };
        let from = job.from.clone().max([&prefix[..], &[0]].concat());
        let is_own = |key: &[u8]| key.starts_with(&prefix);
        let next = walk_briefly(view, RECORDS, &from, is_own, shard.step_entries(job), |key, record| {
            let store_key = StoreKey(key.try_into().unwrap_or_default());
            let entries = match record::summary(&store_key, record) {
                Ok(summary) => job.scope.entries(&store_key, (record, &summary), marker),
                Err(_) if marker.is_complete => Vec::new(),
                // It can't be evicted before it is rebuilt, and then the scrub adds its entry.
                Err(_) if matches!(job.scope, Scope::Cache(_)) => Vec::new(),
                // It may belong to this bucket. With an entry, scans report it, and find it once it is rebuilt.
                Err(_) if matches!(job.scope, Scope::Bucket(_)) && view.get(RECORDS, &store_key.0)?.is_some() => {
                    let (key, value) = job.scope.bucket_entry(&store_key);
                    value.map(|value| (key, value)).into_iter().collect()
                }
                // Its place in the index is unknown, so the build must wait until the record is rebuilt.
                Err(_) => {
                    is_blocked = true;
                    *shard.indexes.blocker.lock() = Some(store_key);
                    Vec::new()
                }
            };
            if matches!(job.scope, Scope::Values(_)) && store_key.first_bits() >= marker.counted_until {
                bytes += entries.iter().map(|(key, value)| Entry::counted_bytes(key, value)).sum::<u64>();
            }
            let keeps_later = matches!(job.scope, Scope::Values(_)) && !entries.is_empty() && keeps_leftovers(record);
            // The build has just removed what it does not need, and has verified the rest.
            if matches!(job.scope, Scope::Values(_)) && !marker.is_complete && !keeps_later {
                entries.into_iter().for_each(|(key, value)| changes.put(TREES, key[..].into(), Some(value)));
                return Ok(());
            }
            for (key, value) in entries {
                match view.get(TREES, &key)? {
                    Some(old) if *old == *value => {}
                    Some(old) if !is_sound(&key, &old) => shard.report_damaged_index(),
                    Some(old) if keeps_later && Entry::outlasts(&old, &value) => {}
                    Some(old) if Entry::adds_mark(&old, &value) => {
                        if has_space {
                            marked += 1;
                            changes.put(TREES, key[..].into(), Some(value));
                        }
                    }
                    Some(_) | None => changes.put(TREES, key[..].into(), Some(value)),
                }
            }
            Ok(())
        })?;
        if marker.is_complete && changes.len() > marked {
            tracing::warn!(shard = shard.number, entries = changes.len(), "an index lacks entries; rebuilding it");
            // First of all, because there may be no space for them.
            *changes = Changeset::default();
            return Ok(Marker { is_complete: false, confirmed_epoch: 0, ..marker });
        }
        match next.filter(|_| !is_blocked) {
            Some(next) => job.from = next,
            None => job.phase = Phase::Done,
        }
        let reached =
            job.from.first_chunk().filter(|_| job.phase != Phase::Done).copied().map_or(u64::MAX, u64::from_be_bytes);
        let marker = match job.scope {
            Scope::Values(_) => Marker { bytes, counted_until: marker.counted_until.max(reached), ..marker },
            Scope::Group(_) | Scope::Bucket(_) | Scope::Cache(_) => marker,
        };
        Ok(Marker { is_complete: marker.is_complete || job.phase == Phase::Done && !is_blocked, ..marker })
    }
}
