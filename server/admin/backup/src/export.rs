//! Copies a cluster's records into a backup's segment files, reusing those of the previous backup. If the nodes' change
//! logs list all changed keys, the records of those keys become a layer on top of the previous backup. Otherwise a
//! *walk* (a scan of all records) compares them with the backup's key ranges, which makes the layers obsolete.
//!
//! An interrupted walk leaves a *checkpoint*, a partial manifest that the next backup uses as its base. That backup
//! compares every range again, so a resumed backup is as fresh as any other, and has only whole transactions.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use admin::{AdminError, backup::BackupSummary};
use dynamo::ident::StoreKey;
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};

use crate::{
    Announcement, DAMAGED, Observer, RANGES_IN_FLIGHT, Repository, Result, Retention,
    bug::Bug,
    changes::Changes,
    cluster::Cluster,
    layer::{self, Layer, LayerWriter},
    lock::Lock,
    majority::{KNOWN_MAX, MajorityReader, withheld},
    manifest::{self, CHECKPOINT, Manifest, Range, Span},
    prune::{Access, sweep},
    scrub::scrub,
    segment::SegmentBuilder,
};

/// Target size of the records in one key range: large enough for S3, small enough to hold several ranges in memory.
pub(crate) const RANGE_BYTES: u64 = if cfg!(test) { 2 << 10 } else { 4 << 20 };

/// Maximum number of segments per range. Each segment adds a request to every later backup and restore.
pub(crate) const CHAIN_MAX: usize = 32;

/// Write a checkpoint when the time since the last one is this many times the time that it took to write.
const CHECKPOINT_SPACING: u32 = 20;

/// Minimum time between checkpoints, because S3 services limit how often one object may be overwritten.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Layers may hold half as many keys as the ranges, or this many in a small cluster. Beyond that, a walk costs about as
/// much as the changes did.
pub(crate) const LAYER_KEYS_MIN: u64 = if cfg!(test) { 100 } else { 10_000 };

/// Maximum time between walks, because only a walk drops deleted values from the ranges.
const WALK_INTERVAL_MAX_MS: u64 = 7 * 86_400_000;

/// Number of partitions whose changed keys are read concurrently. Each read holds a page in memory.
const LOOKUPS_IN_FLIGHT: usize = 16;

/// The existing backups in a location.
pub(crate) struct Previous {
    last_id: Option<String>,
    /// The manifest of the latest intact backup.
    pub(crate) manifest: Option<Manifest>,
}

pub(crate) struct Export<'a, C> {
    repository: &'a Repository,
    lock: &'a Lock,
    reader: MajorityReader<'a, C>,
    observer: &'a dyn Observer,
    summary: BackupSummary,
    base: Manifest,
    /// The segments of the latest complete backup.
    inherited: BTreeSet<String>,
    /// The ranges that this backup has finished, and the base backup's ranges for the rest of the key space.
    ranges: RefCell<BTreeMap<[u8; 32], Range>>,
    /// `None` while a checkpoint is being written.
    checkpoint_due: Cell<Option<Instant>>,
    has_found_damage: Cell<bool>,
    pub(crate) is_resumed: bool,
}

impl Previous {
    pub(crate) async fn find(repository: &Repository, observer: &dyn Observer) -> Result<Self> {
        let (mut ids, mut manifest) = (manifest::ids(repository).await?, None);
        // Also for a full backup, which must have the location's key.
        for id in ids.iter().rev() {
            manifest = Manifest::read_intact(repository, &manifest::name_of(id)).await?;
            if manifest.is_some() {
                break;
            }
            observer.note(&format!("backup {id} is damaged, so this one does not build on it"));
        }
        Ok(Self { last_id: ids.pop(), manifest })
    }
}

impl<'a, C: Cluster> Export<'a, C> {
    /// Chooses the id and the base. The caller has set the summary's cluster and start, and whether it may be incremental.
    pub(crate) async fn begin(
        repository: &'a Repository,
        lock: &'a Lock,
        reader: MajorityReader<'a, C>,
        mut summary: BackupSummary,
        Previous { last_id, manifest: previous }: Previous,
        observer: &'a dyn Observer,
    ) -> Result<Self> {
        // Ids order backups, also within one second or after one with a wrong date. Only the summary has the time.
        let earliest = last_id.as_deref().and_then(manifest::time_of).map_or(0, |wall_ms| wall_ms + 1000);
        summary.id = manifest::id_at(summary.started_ms.max(earliest));
        let is_latest_intact = previous.as_ref().map(|previous| &previous.summary.id) == last_id.as_ref();
        let previous = previous.filter(|_| summary.incremental);
        summary.incremental = previous.is_some();
        (summary.location, summary.encrypted) = (repository.location.name.clone(), repository.key.is_some());
        let checkpoint = Manifest::read_intact(repository, CHECKPOINT).await?;
        let mut checkpoint = checkpoint.filter(|checkpoint| Some(&checkpoint.summary.id) > last_id.as_ref());
        if checkpoint.take_if(|it| it.summary.incremental != summary.incremental).is_some() && summary.incremental {
            // It may have failed because it filled the storage.
            observer.note("discarding an unfinished full backup");
            let everything = Retention { count: usize::MAX, ..Retention::default() };
            if let Err(error) = sweep(repository, &everything, Access::Locked(lock), observer).await {
                observer.note(&format!("its files remain: {error}"));
            }
        }
        let inherited = previous.iter().flat_map(Manifest::segments).map(|segment| segment.name.clone()).collect();
        let is_resumed = checkpoint.is_some();
        let mut base = checkpoint.or(previous).unwrap_or_else(empty_base);
        let damaged = scrub(repository, &base, summary.started_ms).await?;
        for name in &damaged {
            observer.note(&format!("{name} of earlier backups is damaged or missing; copying its keys again"));
        }
        for range in &mut base.ranges {
            if range.segments.iter().any(|segment| damaged.contains(&segment.name)) {
                range.segments.clear();
            }
        }
        summary.damage_found_ms = base.summary.damage_found_ms;
        reader.strong_clock.set(base.strong_clock);
        Ok(Self {
            repository,
            lock,
            reader,
            observer,
            summary,
            inherited,
            ranges: RefCell::new(base.ranges.iter().map(|range| (range.last, range.clone())).collect()),
            base,
            checkpoint_due: Cell::new(Some(Instant::now())),
            has_found_damage: Cell::new(!damaged.is_empty() || !is_latest_intact),
            is_resumed,
        })
    }

    /// Copies the records, has `complete` add everything else, and publishes the manifest. Only with an announcement
    /// does it keep transactions whole.
    pub(crate) async fn run(
        &self,
        announcement: Option<&Announcement>,
        complete: impl AsyncFnOnce(&mut Manifest) -> Result<()>,
    ) -> Result<BackupSummary> {
        let (lock, name) = (self.lock, manifest::name_of(&self.summary.id));
        if Bug::ManifestBeforeSegments.is_on() {
            self.manifest(Vec::new()).write(self.repository, &name).await?;
        }
        self.observer.phase("backing up");
        let mut manifest = self.copy(announcement).await?;
        complete(&mut manifest).await?;
        lock.check()?;
        manifest.write(self.repository, &name).await?;
        if let Err(error) = lock.check() {
            // A prune may have taken over before the manifest arrived.
            return self.repository.delete(&name).await.and(Err(error));
        }
        if !manifest.summary.from_log {
            // A checkpoint that is not newer than the latest backup is ignored.
            drop(self.repository.delete(CHECKPOINT).await);
        }
        Ok(manifest.summary)
    }

    async fn copy(&self, announcement: Option<&Announcement>) -> Result<Manifest> {
        // The positions must precede the announcement and all reads, also for a walk.
        let mut changes = Changes::read(self.reader.cluster, &self.base.positions, self.layer_capacity()).await;
        let Some(announcement) = announcement else { return Box::pin(self.copy_records(changes)).await };
        let copy = async |follows_transactions: bool| {
            if follows_transactions && !Bug::LogReadTooEarly.is_on() {
                changes.read_further(self.reader.cluster, self.layer_capacity()).await;
            }
            Box::pin(self.copy_records(changes)).await
        };
        let (manifest, has_transactions) = announcement.cover(&self.reader, copy).await?;
        Ok(Manifest { has_transactions, ..manifest })
    }

    async fn copy_records(&self, changes: Changes) -> Result<Manifest> {
        let Changes { keys, mut positions, logging, unreachable, records } = changes;
        self.reader.suspects.borrow_mut().extend(unreachable);
        if let Some(keys) = keys {
            self.reader.witnesses.replace(positions.witnesses);
            match self.add_layer(&keys).await {
                Err(error) if error.code == DAMAGED => self.note_damage(&error),
                layers => {
                    positions.witnesses = self.reader.witnesses.take();
                    let mut manifest = Manifest { positions, walked_ms: self.base.walked_ms, ..self.manifest(layers?) };
                    (manifest.summary.records, manifest.summary.from_log) = (records, true);
                    return Ok(manifest);
                }
            }
        }
        self.reader.witnesses.replace(logging);
        self.walk().await?;
        positions.witnesses = self.reader.witnesses.take();
        Ok(Manifest { positions, walked_ms: self.summary.started_ms, ..self.manifest(Vec::new()) })
    }

    /// How many more keys the layers may take; 0 if a walk is due.
    fn layer_capacity(&self) -> u64 {
        let Manifest { ranges, layers, walked_ms, .. } = &self.base;
        let files = || layers.iter().flat_map(|layer| &layer.files);
        let range_bytes: u64 = ranges.iter().flat_map(|range| &range.segments).map(|it| it.record_bytes).sum();
        let layer_bytes: u64 = files().map(|file| file.segment.record_bytes).sum();
        let is_old = self.summary.started_ms.abs_diff(*walked_ms) > WALK_INTERVAL_MAX_MS;
        if self.has_found_damage.get() || is_old || layer_bytes > RANGE_BYTES.max(range_bytes / 2) {
            return 0;
        }
        let records: u64 = ranges.iter().map(|range| range.records).sum();
        LAYER_KEYS_MIN.max(records / 2).saturating_sub(files().map(|file| file.keys).sum())
    }

    /// The base's layers, and one with the current records of these keys.
    async fn add_layer(&self, keys: &[StoreKey]) -> Result<Vec<Layer>> {
        let (mut batches, mut rest, mut writer) = (Vec::new(), keys, LayerWriter::default());
        while let Some(first) = rest.first() {
            let last = self.reader.cluster.placement(first).last;
            let count = rest.partition_point(|key| *key <= last).min(KNOWN_MAX);
            batches.extend(rest.split_off(..count));
        }
        for batches in batches.chunks(LOOKUPS_IN_FLIGHT) {
            self.lock.check()?;
            let pages = try_join_all(batches.iter().map(|batch| self.reader.lookup(batch))).await?;
            for (batch, (mut records, mut last)) in batches.iter().zip(pages) {
                for (at, key) in batch.iter().enumerate() {
                    if *key > last {
                        (records, last) = self.reader.lookup(&batch[at..]).await?;
                    }
                    let record = match records.binary_search_by_key(key, |record| record.key) {
                        Ok(found) => records[found].bytes.as_deref().ok_or_else(withheld)?,
                        Err(_) => &[],
                    };
                    writer.add(self.repository, *key, record).await?;
                }
                self.observer.advance(batch.len() as f64 / keys.len() as f64, batch.len() as u64);
            }
        }
        let mut layers = self.base.layers.clone();
        layer::push(self.repository, &mut layers, writer.finish(self.repository).await?).await?;
        Ok(layers)
    }

    async fn walk(&self) -> Result<()> {
        if !self.summary.incremental && !manifest::ids(self.repository).await?.is_empty() {
            // The next backup must learn of this one, even if its first segments fill the storage.
            self.checkpoint().await?;
        }
        let copies =
            stream::iter(self.base.spans()).map(async |(span, range)| match self.extend(span, range).await? {
                Some(range) => self.finish_range(span, range).await,
                None => self.rewrite(span).await,
            });
        let copied = copies.buffer_unordered(RANGES_IN_FLIGHT).try_collect::<()>().await;
        if copied.is_err() {
            // If the storage is what failed, the last checkpoint will do.
            drop(self.checkpoint().await);
        }
        copied
    }

    fn note_damage(&self, error: &AdminError) {
        self.has_found_damage.set(true);
        self.observer.note(&format!("an earlier backup can't be extended ({error}); copying its keys again"));
    }

    /// The range with a segment of its changes; `None` if it should be written anew.
    async fn extend(&self, mut rest: Span, base: &Range) -> Result<Option<Range>> {
        let Some((first, increments)) = base.segments.split_first() else { return Ok(None) };
        let known = match base.ids(self.repository).await {
            Err(error) if error.code == DAMAGED => {
                self.note_damage(&error);
                return Ok(None);
            }
            known => known?,
        };
        // Increments may add up to half of the first segment, which bounds the memory and the work of a restore.
        let room = (first.record_bytes / 2).saturating_sub(increments.iter().map(|segment| segment.record_bytes).sum());
        let (mut draft, mut is_kept) = (SegmentBuilder::default(), vec![false; known.len()]);
        while rest.after < rest.last {
            let (records, last) = self.reader.page(rest, &known).await?;
            for entry in &records {
                match (known.binary_search(&entry.id), &entry.bytes) {
                    (Ok(at), _) => is_kept[at] = true,
                    (Err(_), Some(bytes)) if draft.data.record_bytes + bytes.len() as u64 <= room => {
                        draft.add(entry.id, bytes)
                    }
                    (Err(_), _) => return Ok(None),
                }
            }
            rest.after = last;
        }
        let index = &mut draft.index;
        index.removed = known.iter().zip(is_kept).filter(|(_, is_kept)| !is_kept).map(|(id, _)| *id).collect();
        let (added, removed) = (index.added.len(), index.removed.len());
        if added + removed > 0 && base.segments.len() >= CHAIN_MAX || removed > known.len() / 2 {
            return Ok(None);
        }
        let segments = base.segments.iter().cloned().chain(draft.write(self.repository).await?).collect();
        Ok(Some(Range { last: base.last, records: (known.len() + added - removed) as u64, segments }))
    }

    /// Copies all records of a span into as many ranges as they need.
    async fn rewrite(&self, mut rest: Span) -> Result<()> {
        let (mut draft, mut after) = (SegmentBuilder::default(), rest.after);
        while rest.after < rest.last {
            let (records, last) = self.reader.page(rest, &[]).await?;
            for entry in records {
                draft.add(entry.id, &entry.bytes.ok_or_else(withheld)?);
            }
            rest.after = last;
            if draft.data.record_bytes >= RANGE_BYTES || last == rest.last {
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
            self.checkpoint().await?;
            self.checkpoint_due.set(Some(now + CHECKPOINT_INTERVAL_MIN.max(now.elapsed() * CHECKPOINT_SPACING)));
        }
        Ok(())
    }

    /// A checkpoint has no positions, so the backup that resumes it walks too.
    async fn checkpoint(&self) -> Result<()> {
        self.lock.check()?;
        self.manifest(Vec::new()).write(self.repository, CHECKPOINT).await
    }

    fn manifest(&self, layers: Vec<Layer>) -> Manifest {
        let ranges = self.ranges.borrow().values().cloned().collect();
        let mut manifest =
            Manifest { ranges, layers, strong_clock: self.reader.strong_clock.get(), ..Manifest::default() };
        let new = manifest.segments().filter(|segment| !self.inherited.contains(&segment.name));
        manifest.summary = BackupSummary {
            records: manifest.ranges.iter().map(|range| range.records).sum(),
            bytes_written: new.map(|segment| segment.bytes).sum(),
            bytes_total: manifest.segments().map(|segment| segment.bytes).sum(),
            ..self.summary.clone()
        };
        if self.has_found_damage.get() {
            manifest.summary.damage_found_ms = self.summary.started_ms;
        }
        manifest
    }
}

/// One empty range for each that can be in flight.
fn empty_base() -> Manifest {
    let bits = RANGES_IN_FLIGHT.ilog2() as u8;
    let ranges = (0..1 << bits).map(|number: u64| Range::empty(StoreKey::last_with(number << (64 - bits), bits)));
    Manifest { ranges: ranges.collect(), ..Manifest::default() }
}
