//! Copies a cluster's records into segments, reusing those of the previous backup.
//!
//! An interrupted backup leaves a checkpoint, which the next one uses as its base. It compares every range again, so a
//! resumed backup is as fresh as any other.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use admin::backup::BackupSummary;
use dynamo::{hlc, ident::StoreKey, record};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::{
    DAMAGED, Observer, RANGES_IN_FLIGHT, Repository, Result,
    bug::Bug,
    cluster::Cluster,
    lock::Lock,
    majority::MajorityReader,
    manifest::{self, CHECKPOINT, Manifest, Range, Span},
    segment::Draft,
};

/// A range ends once its records have this size: large enough for S3, small enough to hold several in memory.
pub(crate) const RANGE_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 4 << 20 };

/// Most segments of a range. Each costs every later backup and restore a request.
pub(crate) const CHAIN_MAX: usize = 32;

/// A checkpoint is written when the time since the last one is this many times what that took.
const CHECKPOINT_SPACING: u32 = 20;

/// S3 services limit how often one object may be overwritten.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(1);

pub(crate) struct Export<'a, C> {
    repository: &'a Repository,
    lock: &'a Lock,
    reader: MajorityReader<'a, C>,
    observer: &'a dyn Observer,
    summary: BackupSummary,
    base: Manifest,
    /// The segments of the latest complete backup.
    inherited: BTreeSet<String>,
    /// The finished ranges, and the base's for the rest.
    ranges: RefCell<BTreeMap<[u8; 32], Range>>,
    /// `None` while a checkpoint is being written.
    checkpoint_due: Cell<Option<Instant>>,
    /// The cluster that the latest complete backup is of.
    pub(crate) previous_cluster: Option<String>,
    pub(crate) is_resumed: bool,
}

impl<'a, C: Cluster> Export<'a, C> {
    /// Chooses the id and the base. The caller has set the summary's cluster and start.
    pub(crate) async fn begin(
        repository: &'a Repository,
        lock: &'a Lock,
        reader: MajorityReader<'a, C>,
        mut summary: BackupSummary,
        is_full: bool,
        observer: &'a dyn Observer,
    ) -> Result<Self> {
        let (ids, mut previous) = (manifest::ids(repository).await?, None);
        // Also for a full backup, which must have the location's key.
        for id in ids.iter().rev() {
            previous = Manifest::read_intact(repository, &manifest::name_of(id)).await?;
            if previous.is_some() {
                break;
            }
            observer.note(&format!("backup {id} is damaged, so this one does not build on it"));
        }
        // Ids order backups, also within one second or after the clock was set back.
        let earliest = ids.last().and_then(|id| manifest::time_of(id)).map_or(0, |wall_ms| wall_ms + 1000);
        summary.id = manifest::id_at(summary.started_ms.max(earliest));
        let checkpoint = Manifest::read_intact(repository, CHECKPOINT)
            .await?
            .filter(|Manifest { summary, .. }| Some(&summary.id) > ids.last() && !(is_full && summary.incremental));
        let previous_cluster = previous.as_ref().map(|previous| previous.summary.cluster.clone());
        let previous = previous.filter(|_| !is_full);
        summary.incremental = checkpoint.as_ref().map_or(previous.is_some(), |base| base.summary.incremental);
        (summary.location, summary.encrypted) = (repository.location.name.clone(), repository.key.is_some());
        let inherited = previous.iter().flat_map(Manifest::segments).map(|segment| segment.name.clone()).collect();
        let is_resumed = checkpoint.is_some();
        let mut base = checkpoint.or(previous).unwrap_or_else(empty_base);
        let stored = repository.sizes().await?;
        for range in &mut base.ranges {
            if range.segments.iter().any(|segment| stored.get(&segment.name) != Some(&segment.bytes)) {
                observer.note("a segment of an earlier backup is missing or truncated; copying its range again");
                range.segments.clear();
            }
        }
        reader.strong_clock.set(base.strong_clock);
        let ranges = RefCell::new(base.ranges.iter().map(|range| (range.last, range.clone())).collect());
        let checkpoint_due = Cell::new(Some(Instant::now()));
        Ok(Self {
            repository,
            lock,
            reader,
            observer,
            summary,
            base,
            inherited,
            ranges,
            checkpoint_due,
            previous_cluster,
            is_resumed,
        })
    }

    /// Copies all ranges, has `complete` add what is not a record, and publishes the manifest.
    pub(crate) async fn run(&self, complete: impl AsyncFnOnce(&mut Manifest) -> Result<()>) -> Result<BackupSummary> {
        let (lock, name) = (self.lock, manifest::name_of(&self.summary.id));
        if Bug::ManifestBeforeSegments.is_on() {
            self.manifest().write(self.repository, &name).await?;
        }
        self.observer.phase("backing up");
        let copies =
            stream::iter(self.base.spans()).map(async |(span, range)| match self.extend(span, range).await? {
                Some(range) => self.finish_range(span, range).await,
                None => self.rewrite(span).await,
            });
        let copied = copies.buffer_unordered(RANGES_IN_FLIGHT).try_collect::<()>().await;
        let mut manifest = self.manifest();
        let completed = if copied.is_ok() { complete(&mut manifest).await } else { copied };
        lock.check()?;
        if let Err(error) = completed {
            // If the storage is what failed, the last checkpoint will do.
            drop(manifest.write(self.repository, CHECKPOINT).await);
            return Err(error);
        }
        manifest.write(self.repository, &name).await?;
        if let Err(error) = lock.check() {
            // A prune may have taken over before the manifest arrived.
            return self.repository.delete(&name).await.and(Err(error));
        }
        // A checkpoint that is not newer than the latest backup is ignored.
        drop(self.repository.delete(CHECKPOINT).await);
        Ok(manifest.summary)
    }

    /// The range with a segment of its changes; `None` if it should be written anew.
    async fn extend(&self, mut rest: Span, base: &Range) -> Result<Option<Range>> {
        let Some((first, increments)) = base.segments.split_first() else { return Ok(None) };
        let known = match base.ids(self.repository).await {
            Err(error) if error.code == DAMAGED => {
                self.observer.note(&format!("an earlier backup can't be extended ({error}); copying the range again"));
                return Ok(None);
            }
            known => known?,
        };
        // Increments may add up to half of the first segment, which bounds the memory and the work of a restore.
        let room = (first.record_bytes / 2).saturating_sub(increments.iter().map(|segment| segment.record_bytes).sum());
        let (mut draft, mut is_kept) = (Draft::default(), vec![false; known.len()]);
        let is_old = |bytes: &[u8]| record::newest_clock(bytes) < Some(hlc::clock_of(self.base.summary.started_ms));
        while rest.after < rest.last {
            let (records, last) = self.reader.page(rest, &known).await?;
            for entry in &records {
                match (known.binary_search(&entry.id), &entry.bytes) {
                    (Ok(at), _) => is_kept[at] = true,
                    (Err(_), Some(bytes)) if Bug::IncrementByClock.is_on() && is_old(bytes) => {}
                    (Err(_), Some(bytes)) if draft.record_bytes + bytes.len() as u64 <= room => {
                        draft.add(entry.id, bytes)
                    }
                    (Err(_), _) => return Ok(None),
                }
            }
            rest.after = last;
        }
        let index = &mut draft.index;
        index.removed = known.iter().zip(is_kept).filter(|(_, is_kept)| !is_kept).map(|(id, _)| *id).collect();
        if Bug::IncrementKeepsRemovedKey.is_on() {
            index.removed.retain(|old| index.added.iter().any(|new| new.position() == old.position()));
        }
        let (added, removed) = (index.added.len(), index.removed.len());
        if added + removed > 0 && base.segments.len() >= CHAIN_MAX || removed > known.len() / 2 {
            return Ok(None);
        }
        let segments = base.segments.iter().cloned().chain(draft.write(self.repository).await?).collect();
        Ok(Some(Range { last: base.last, records: (known.len() + added - removed) as u64, segments }))
    }

    /// Copies all records of a span into as many ranges as they need.
    async fn rewrite(&self, mut rest: Span) -> Result<()> {
        let (mut draft, mut after) = (Draft::default(), rest.after);
        while rest.after < rest.last {
            let (records, last) = self.reader.page(rest, &[]).await?;
            for entry in records {
                let withheld = || admin::AdminError::failed("a node withheld a record; please report this bug");
                draft.add(entry.id, &entry.bytes.ok_or_else(withheld)?);
            }
            rest.after = last;
            if draft.record_bytes >= RANGE_BYTES || last == rest.last {
                let records = draft.index.added.len() as u64;
                let segments = std::mem::take(&mut draft).write(self.repository).await?.into_iter().collect();
                // The base's segments don't fit what is left of their span.
                self.ranges.borrow_mut().insert(rest.last.0, Range::empty(rest.last));
                self.finish_range(Span { after, last }, Range { last: last.0, records, segments }).await?;
                after = last;
            }
        }
        Ok(())
    }

    async fn finish_range(&self, span: Span, range: Range) -> Result<()> {
        self.lock.check()?;
        self.observer.advance(span.share(), range.records);
        self.ranges.borrow_mut().insert(range.last, range);
        let now = Instant::now();
        if self.checkpoint_due.get().is_some_and(|due| due <= now) {
            self.checkpoint_due.set(None);
            self.manifest().write(self.repository, CHECKPOINT).await?;
            self.checkpoint_due.set(Some(now + CHECKPOINT_INTERVAL_MIN.max(now.elapsed() * CHECKPOINT_SPACING)));
        }
        Ok(())
    }

    fn manifest(&self) -> Manifest {
        let ranges = self.ranges.borrow().values().cloned().collect();
        let mut manifest = Manifest { ranges, strong_clock: self.reader.strong_clock.get(), ..Manifest::default() };
        let new = manifest.segments().filter(|segment| !self.inherited.contains(&segment.name));
        manifest.summary = BackupSummary {
            records: manifest.ranges.iter().map(|range| range.records).sum(),
            bytes_written: new.map(|segment| segment.bytes).sum(),
            bytes_total: manifest.segments().map(|segment| segment.bytes).sum(),
            ..self.summary.clone()
        };
        manifest
    }
}

/// One empty range for each that can be in flight.
fn empty_base() -> Manifest {
    let bits = RANGES_IN_FLIGHT.ilog2() as u8;
    let ranges = (0..1 << bits).map(|number: u64| Range::empty(StoreKey::last_with(number << (64 - bits), bits)));
    Manifest { ranges: ranges.collect(), ..Manifest::default() }
}
