//! Snapshots, which read committed data from the shards on the calling thread, without waiting for other threads.
//!
//! A snapshot serves one batch of reads. It includes everything that was committed before its first read in a shard,
//! and may include later writes. While it is open, LMDB can't reuse the pages that it sees. So it must be short-lived,
//! and never held across an `.await`.

use std::{ops::Range, sync::atomic::Ordering};

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    operation::{ErrorCode, Failure},
    record,
    replica::{ReplicaAction, ReplicaReply, ReplicaRequest, check_read},
};

use super::{cold_reads::disk_is_busy, store::Store};
use crate::{
    error::StorageErrorKind,
    format::partitioning::{row_of, shard_of},
    lmdb::{schema::RECORDS, tables::Tables},
    recent_reads::ReadRecorder,
    shard::state::Shard,
    wal::read_view::{ReadError, View},
};

/// Committed data, as of the first read in each shard or later.
pub struct Snapshot<'s> {
    pub(super) store: &'s Store,
    open: Vec<Option<View<'s, Tables>>>,
    /// Numbers of record cache hits and misses.
    cached: (u64, u64),
    /// Whether lookups may block on the disk.
    may_wait: bool,
    noter: Option<ReadRecorder>,
}

/// The result of looking up a key.
enum Lookup {
    Absent,
    Record(Bytes),
    /// A verified record, copied to this range of the batch's buffer.
    Copied(Range<usize>),
    Digest(u128),
    Corrupt,
    Failed(Failure),
    /// A reply from the hint store. Hints are not this node's own records, so partition ownership is not checked for
    /// them.
    Hints(ReplicaReply),
}

impl Store {
    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot::new(self)
    }
}

impl<'s> Snapshot<'s> {
    pub(super) fn new(store: &'s Store) -> Self {
        Self { store, open: Vec::new(), cached: (0, 0), may_wait: true, noter: None }
    }

    /// Makes reads of [cold](Store::is_cold) records return a [deferred](crate::is_deferred) reply at once. Hints and
    /// scans are not affected.
    #[must_use]
    pub fn without_waiting(mut self) -> Self {
        self.may_wait = false;
        self
    }

    /// Counts its reads in [`Store::recent_reads`]. Scans are not affected.
    #[must_use]
    pub fn noting_reads(mut self) -> Self {
        self.noter = self.store.recent_reads().noter();
        self
    }

    /// Answers one read. For several, [`Snapshot::read_all`] costs less.
    pub fn read(&mut self, operation: &ReplicaRequest) -> ReplicaReply {
        let mut results = Vec::with_capacity(1);
        self.read_all(std::slice::from_ref(operation), &mut results);
        results.pop().unwrap_or(ReplicaReply::Corrupt)
    }

    /// Answers reads in order, at the end of `results`. It reads the data first and compares views afterwards, so that
    /// no answer is given under a view that was outdated when the data was read. Without a cache, records share one
    /// buffer. Hints are read as of now, not from this snapshot. A merge is not a read and gets an error.
    pub fn read_all(&mut self, operations: &[ReplicaRequest], results: &mut Vec<ReplicaReply>) {
        let mut buffer = Vec::new();
        let found = self.find_all(operations, &mut buffer);
        let buffer = Bytes::from(buffer);
        let mut views = None;
        for (operation, found) in operations.iter().zip(found) {
            let number = shard_of(&operation.store_key, self.store.identity().shards);
            let (_, rows) = match views.take() {
                Some((of, rows)) if of == number => views.insert((of, rows)),
                _ => views.insert((number, self.store.shard(number).views.read())),
            };
            let row = row_of(rows, &operation.store_key, operation.view.bits);
            results.push(match (check_read(row, &operation.store_key, &operation.view), found) {
                (_, Lookup::Hints(result)) => result,
                (Err(refusal), _) => refusal.into(),
                (Ok(()), Lookup::Absent) => ReplicaReply::Absent,
                (Ok(()), Lookup::Record(record)) => ReplicaReply::Record(record),
                (Ok(()), Lookup::Copied(range)) => ReplicaReply::Record(buffer.slice(range)),
                (Ok(()), Lookup::Digest(digest)) => ReplicaReply::Digest(digest),
                (Ok(()), Lookup::Corrupt) => ReplicaReply::Corrupt,
                (Ok(()), Lookup::Failed(failure)) => ReplicaReply::Failed(failure),
            });
            if let (ReplicaAction::Witness(id), Some(ReplicaReply::Record(record))) =
                (&operation.action, results.last())
            {
                self.store.recent_writes().witness(operation.store_key, record, *id);
            }
        }
    }

    /// Reads a record under no view. The caller must check that the node has its partition.
    pub fn record(&mut self, store_key: StoreKey) -> ReplicaReply {
        let view = dynamo::layout::View { prefix: 0, bits: 0, lo: 0, hi: 0 };
        let (read, mut buffer) = (ReplicaRequest { view, store_key, action: ReplicaAction::Read }, Vec::new());
        match self.find_cached(&read).unwrap_or_else(|| self.find_observed(&read, &mut buffer).0) {
            Lookup::Absent => ReplicaReply::Absent,
            Lookup::Record(record) => ReplicaReply::Record(record),
            Lookup::Copied(_) => ReplicaReply::Record(buffer.into()),
            Lookup::Failed(failure) => ReplicaReply::Failed(failure),
            Lookup::Corrupt | Lookup::Digest(_) | Lookup::Hints(_) => ReplicaReply::Corrupt,
        }
    }

    /// The length of a record; 0 if it is absent or unreadable. The record is neither verified nor cached.
    pub fn record_bytes(&mut self, store_key: &StoreKey) -> usize {
        let (number, waits) = (self.store.shard_of(store_key), &self.store.prefetcher().waits);
        let cached = self.store.shard(number).tables.overlays.cached(store_key).map(|record| record.len());
        let look_up = || Some(self.open(number).ok()?.get(RECORDS, &store_key.0).ok()??.len());
        cached.or_else(|| waits.observe(look_up).0).unwrap_or(0)
    }

    /// Checks the cache first, and then the tables in the order of the keys: neighbours share the pages above them.
    fn find_all(&mut self, operations: &[ReplicaRequest], buffer: &mut Vec<u8>) -> Vec<Lookup> {
        let (store, mut searched) = (self.store, Vec::new());
        let from_cache = |(at, operation)| {
            self.find_cached(operation).unwrap_or_else(|| {
                searched.push((at, operation));
                Lookup::Absent
            })
        };
        let mut found: Vec<Lookup> = operations.iter().enumerate().map(from_cache).collect();
        searched.sort_unstable_by_key(|(_, operation)| operation.store_key.first_bits());
        let (mut before, mut is_prefetching) = (None, false);
        for (number, (at, operation)) in searched.iter().enumerate() {
            // Reads of one key share the copy of its record that the first has cached.
            let is_repeated = before.replace(operation.store_key) == Some(operation.store_key);
            let cached = is_repeated.then(|| self.find_cached(operation)).flatten();
            let has_waited;
            (found[*at], has_waited) = cached.map_or_else(|| self.find_observed(operation, buffer), |it| (it, false));
            if has_waited && self.may_wait && !is_prefetching {
                is_prefetching = true;
                let later = searched[number + 1..].iter().map(|(_, operation)| store.target(operation.store_key));
                store.prefetcher().fetch_ahead(later);
            }
        }
        found
    }

    /// Searches the tables, unless the read is deferred. Also returns whether it waited for the disk.
    fn find_observed(&mut self, operation: &ReplicaRequest, buffer: &mut Vec<u8>) -> (Lookup, bool) {
        let waits = &self.store.prefetcher().waits;
        if !self.may_wait && waits.is_cold() {
            return (Lookup::Failed(disk_is_busy()), false);
        }
        waits.observe(|| self.find(operation, buffer))
    }

    /// Checks the cache, or reads hints.
    fn find_cached(&mut self, operation: &ReplicaRequest) -> Option<Lookup> {
        if operation.action == ReplicaAction::ReadHint {
            return Some(Lookup::Hints(self.store.hints().read(&operation.view, &operation.store_key)));
        }
        let number = shard_of(&operation.store_key, self.store.identity().shards);
        let record = self.store.shard(number).tables.overlays.cached(&operation.store_key)?;
        self.cached.0 += 1;
        self.noter.iter().for_each(|noter| noter.note(&operation.store_key, &record));
        Some(answer(operation, record::digest(&record), || Lookup::Record(record)))
    }

    fn find(&mut self, operation: &ReplicaRequest, buffer: &mut Vec<u8>) -> Lookup {
        self.cached.1 += 1;
        let number = shard_of(&operation.store_key, self.store.identity().shards);
        let shard = self.store.shard(number);
        match self.look_up(number, operation, buffer) {
            // Once the shard has lost records, a missing one may be among them.
            Ok(Lookup::Absent) if shard.health.is_damaged() => Lookup::Corrupt,
            Ok(found) => found,
            Err(error) => match shard.record_error(&error) {
                StorageErrorKind::Damage => Lookup::Corrupt,
                StorageErrorKind::Full | StorageErrorKind::Other => Lookup::Failed(read_failure(&error)),
            },
        }
    }

    fn look_up(&mut self, number: usize, operation: &ReplicaRequest, buffer: &mut Vec<u8>) -> heed::Result<Lookup> {
        let shard = self.store.shard(number);
        self.open(number)?;
        let view = self.open[number].as_ref().expect("it was just opened");
        let record = match view.get(RECORDS, &operation.store_key.0) {
            Ok(Some(record)) => record,
            Ok(None) => return Ok(Lookup::Absent),
            Err(ReadError::Engine(error)) => return Err(error),
            Err(ReadError::Page(error)) => {
                shard.damaged(error.to_string());
                return Ok(Lookup::Corrupt);
            }
        };
        let Ok(digest) = record::verify(&operation.store_key, &record) else {
            return Ok(Lookup::Corrupt);
        };
        self.noter.iter().for_each(|noter| noter.note(&operation.store_key, &record));
        if shard.tables.overlays.has_cache() {
            let record = record.into_bytes();
            shard.tables.overlays.cache(&operation.store_key, &record, || view.is_current());
            return Ok(answer(operation, digest, || Lookup::Record(record)));
        }
        Ok(answer(operation, digest, || {
            let start = buffer.len();
            buffer.extend_from_slice(&record);
            Lookup::Copied(start..buffer.len())
        }))
    }

    /// The snapshot of a shard, taken at its first use.
    fn open(&mut self, number: usize) -> heed::Result<&View<'s, Tables>> {
        let shard: &'s Shard = self.store.shard(number);
        self.open.resize_with(self.store.shards.len(), || None);
        let slot = &mut self.open[number];
        if slot.is_none() {
            *slot = Some(shard.tables.view()?);
        }
        Ok(slot.as_ref().expect("it was just opened"))
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        let (hits, misses) = self.cached;
        if hits + misses == 0 {
            return;
        }
        self.store.cache_counts.hits.fetch_add(hits, Ordering::Relaxed);
        self.store.cache_counts.misses.fetch_add(misses, Ordering::Relaxed);
    }
}

/// What a read asks for, of a verified record.
fn answer(operation: &ReplicaRequest, digest: u128, record: impl FnOnce() -> Lookup) -> Lookup {
    match operation.action {
        ReplicaAction::Read | ReplicaAction::Witness(_) => record(),
        ReplicaAction::Digest => Lookup::Digest(digest),
        ReplicaAction::Merge { .. } | ReplicaAction::Vote(_) | ReplicaAction::ReadHint | ReplicaAction::Hint { .. } => {
            let message = "a write or hint was sent as a record read; nothing was done";
            Lookup::Failed(Failure::new(ErrorCode::Internal, message))
        }
    }
}

fn read_failure(error: &heed::Error) -> Failure {
    Failure::new(
        ErrorCode::Unavailable,
        format!("this node's store could not be read ({error}); other replicas may serve the key"),
    )
}
