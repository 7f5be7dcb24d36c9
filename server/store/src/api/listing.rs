//! Lists the items of a group (keys stored together, like a Cassandra partition) and scans buckets. It uses an index if
//! there is a complete and undamaged one, and otherwise scans the records.

use std::{ops::ControlFlow, sync::atomic::Ordering};

use bytes::Bytes;
use dynamo::{
    group::{OwnerList, Query, Selection},
    hlc,
    ident::{GROUP_BITS, StoreKey},
    layout::bucket_of,
    record,
};

use super::{
    scan::{ScanChunk, ScanError},
    snapshot::Snapshot,
};
use crate::{
    format::partitioning::{first_key, last_key},
    index::{
        entries::{CUT_BYTES, Entry, INDEXED_RECORDS_MIN, Marker, Scope, is_sound},
        jobs::Job,
    },
    limits::{SCAN_BYTES_MAX, SCAN_RECORDS_MAX},
    lmdb::{
        schema::{RECORDS, TREES},
        tables::Tables,
    },
    shard::state::Shard,
    wal::read_view::{ReadError, View},
};

/// Number of index entries read per chunk: about a millisecond of work.
const CHUNK_ENTRIES: usize = 2_048;

/// Number of dead entries, or records of other buckets, that a listing may skip before it requests index maintenance.
/// Skipping this many costs about as much as one call.
const SKIPPED_MAX: usize = 16;

/// Tombstones per live entry above which a cache bucket needs an index: scanning for its entries would cost more than
/// evicting them.
const TOMBSTONES_PER_ENTRY_MAX: usize = 8;

/// Entries are pruned this long after they expire, so that a reader with a slightly older clock can still use the index.
const PRUNE_AFTER_MS: u64 = 1_000;

/// A listing of a group's sort keys that is in progress.
#[derive(Debug)]
pub struct GroupWalk {
    selection: Selection,
    source: Source,
    /// Number of index entries and records read so far.
    pub visited: usize,
    /// The keys of the damaged records that were found.
    pub unreadable: Vec<StoreKey>,
}

#[derive(Debug)]
enum Source {
    Index(IndexWalk),
    Records { after: Option<StoreKey> },
}

#[derive(Debug, Default)]
pub(super) struct IndexWalk {
    /// The key at which the next chunk begins; empty at first.
    from: Vec<u8>,
    /// The last sort key that the index had truncated. Entries with the same truncated key are unordered, so all of
    /// them must be read.
    tie: Vec<u8>,
    /// The first and the last entry that can be pruned, and their number.
    expired: ([Vec<u8>; 2], usize),
    deleted: usize,
}

/// The entries that an [`IndexWalk`] reads.
pub(super) struct Entries<'e> {
    pub(super) shard: &'e Shard,
    pub(super) scope: &'e Scope,
    /// What precedes the sort keys.
    pub(super) prefix: &'e [u8],
    pub(super) is_wanted: &'e dyn Fn(&StoreKey) -> bool,
}

impl GroupWalk {
    pub fn new(query: Query, now: u64) -> Self {
        // An index has only live items.
        let source =
            if query.with_dead { Source::Records { after: None } } else { Source::Index(IndexWalk::default()) };
        Self { selection: Selection::new(query, now), source, visited: 0, unreadable: Vec::new() }
    }

    /// Reads a chunk. Returns whether the list is complete.
    pub fn step(&mut self, snapshot: &Snapshot<'_>, now: u64) -> Result<bool, ScanError> {
        let bits = self.selection.query().prefix();
        let shard = snapshot.store.shard(snapshot.store.shard_of(&first_key(bits, GROUP_BITS)));
        let after = match &mut self.source {
            Source::Records { after } => *after,
            Source::Index(walk) => {
                let (scope, query) = (Scope::Group(bits), self.selection.query());
                let prefix = scope.group_prefix(&query.any_address().bucket, &query.group);
                let range = Entries { shard, scope: &scope, prefix: &prefix, is_wanted: &|_| true };
                let read = |view: &View<'_, _>| walk.step(&range, view, &mut self.selection, &mut self.visited, now);
                if let Some(is_done) = shard.read_index(&scope, now, read) {
                    return Ok(is_done);
                }
                None
            }
        };
        let chunk = snapshot.scan_summaries(bits, GROUP_BITS, after, |store_key, summary| {
            self.visited += 1;
            self.selection.offer_summary(store_key, summary);
        })?;
        chunk.unreadable.iter().for_each(|_| self.selection.note_unreadable());
        self.unreadable.extend(chunk.unreadable);
        if self.visited >= INDEXED_RECORDS_MIN && self.unreadable.is_empty() && !self.selection.query().with_dead {
            shard.request(Job::review(Scope::Group(bits)));
        }
        self.source = Source::Records { after: chunk.next };
        Ok(chunk.next.is_none())
    }

    pub fn finish(self) -> OwnerList {
        self.selection.finish()
    }
}

impl IndexWalk {
    /// Returns whether the list is complete; `None` if an entry is damaged.
    pub(super) fn step(
        &mut self,
        &Entries { shard, scope, prefix, is_wanted }: &Entries<'_>,
        view: &View<'_, Tables>,
        selection: &mut Selection,
        visited: &mut usize,
        now: u64,
    ) -> Result<Option<bool>, ReadError> {
        let query = selection.query();
        let is_forward = !query.reverse;
        let bound = |key: &[u8]| [prefix, key.get(..CUT_BYTES).unwrap_or(key)].concat();
        let (low, mut high) = (bound(&query.start), bound(&query.end));
        if !(1..CUT_BYTES).contains(&query.end.len()) {
            high.resize(prefix.len() + CUT_BYTES + size_of::<StoreKey>() + 1, u8::MAX);
        }
        let resumed = std::mem::take(&mut self.from);
        let from = Some(&resumed).filter(|it| !it.is_empty()).unwrap_or(if is_forward { &low } else { &high });
        let (until, pause_at) = (now.saturating_sub(hlc::clock_of(PRUNE_AFTER_MS)), *visited + CHUNK_ENTRIES);
        let is_intact = view.walk_verified(TREES, from, is_forward, is_sound, |key, value| {
            let is_tied = !self.tie.is_empty() && key.starts_with(&self.tie);
            if key < &low[..] || key >= &high[..] || selection.is_cut() && !is_tied {
                return ControlFlow::Break(());
            }
            if value.is_none()
                && let Some(gap) = shard.indexes.gaps.around(key)
            {
                self.from = if is_forward { gap.end } else { gap.start };
                return ControlFlow::Break(());
            }
            match value.and_then(Entry::decode) {
                None => self.deleted += 1,
                Some(entry) if entry.is_expired(until) => {
                    key.clone_into(&mut self.expired.0[self.expired.1.min(1)]);
                    self.expired.1 += 1;
                }
                Some(entry) if entry.is_expired(now) || !is_wanted(&entry.store_key) => {}
                Some(entry) if entry.sort_key.is_empty() => {
                    selection.offer_key(&entry.store_key, &key[prefix.len()..], entry.is_plain);
                }
                Some(entry) => {
                    key[..prefix.len() + CUT_BYTES].clone_into(&mut self.tie);
                    selection.offer_key(&entry.store_key, entry.sort_key, entry.is_plain);
                }
            }
            *visited += 1;
            if *visited < pause_at {
                return ControlFlow::Continue(());
            }
            self.from = [key, if is_forward { &[0] } else { &[] }].concat();
            ControlFlow::Break(())
        })?;
        // In every chunk, because the list may time out.
        if self.expired.1 > SKIPPED_MAX {
            let mut range = self.expired.0.clone();
            range.sort();
            if !self.from.is_empty() {
                range[usize::from(is_forward)] = if is_forward { high } else { low };
            }
            shard.request(Job::prune(scope.clone(), range, until));
        }
        if self.deleted > SKIPPED_MAX {
            shard.note_skipped(std::mem::take(&mut self.deleted));
        }
        Ok(is_intact.then_some(self.from.is_empty()))
    }
}

impl Snapshot<'_> {
    /// Like [`Self::scan`], but may leave out the records of other buckets than this one and its groups.
    pub fn scan_bucket(
        &self,
        bucket: Option<&str>,
        (prefix, bits): (u32, u8),
        after: Option<StoreKey>,
    ) -> Result<ScanChunk, ScanError> {
        let (first, last) = (first_key(prefix, bits), last_key(prefix, bits));
        let (number, name) = (self.store.shard_of(&first), bucket.map(|name| bucket_of(name.as_bytes())));
        let Some(name) = name.filter(|_| number == self.store.shard_of(&last)) else {
            return self.scan(prefix, bits, after);
        };
        let (shard, scope) = (self.store.shard(number), Scope::Bucket(Bytes::copy_from_slice(name)));
        let from = start_after(first, after);
        let indexed = shard.read_index(&scope, u64::MAX, |view| scan_index(shard, view, &scope, &from, last));
        if let Some(chunk) = indexed.or_else(|| shard.never_had(name).then(ScanChunk::default)) {
            return Ok(chunk);
        }
        let chunk = self.scan(prefix, bits, after)?;
        let others = chunk.records.iter().filter(|(_, it)| record::bucket(it).map(bucket_of) != Some(name)).count();
        if (others > SKIPPED_MAX || chunk.next.is_some()) && 2 * others > chunk.records.len() {
            shard.request(Job::review(scope));
        }
        Ok(chunk)
    }

    /// Like [`Self::scan_bucket`], for eviction: it may leave out tombstones and damaged records.
    pub fn scan_entries(
        &self,
        bucket: &str,
        partition: (u32, u8),
        after: Option<StoreKey>,
    ) -> Result<ScanChunk, ScanError> {
        let (first, last) = (first_key(partition.0, partition.1), last_key(partition.0, partition.1));
        let (number, scope) = (self.store.shard_of(&first), Scope::Cache(Bytes::copy_from_slice(bucket.as_bytes())));
        if number != self.store.shard_of(&last) {
            return self.scan_bucket(Some(bucket), partition, after);
        }
        let (shard, from) = (self.store.shard(number), start_after(first, after));
        if let Some(chunk) = shard.read_index(&scope, u64::MAX, |view| scan_index(shard, view, &scope, &from, last)) {
            return Ok(chunk);
        }
        let chunk = self.scan_bucket(Some(bucket), partition, after)?;
        let tombstones = chunk.records.iter().filter(|(_, record)| record::is_tombstone(record)).count();
        if tombstones > TOMBSTONES_PER_ENTRY_MAX * (chunk.records.len() - tombstones + 1) {
            shard.request(Job::review(scope));
        }
        Ok(chunk)
    }
}

/// Where the keys of an index begin that follow `after` and are not below `first`.
fn start_after(first: StoreKey, after: Option<StoreKey>) -> Vec<u8> {
    after.filter(|after| *after >= first).map_or(first.0.to_vec(), |after| [&after.0[..], &[0]].concat())
}

/// `None` if an entry is damaged.
fn scan_index(
    shard: &Shard,
    view: &View<'_, Tables>,
    scope: &Scope,
    from: &[u8],
    last: StoreKey,
) -> Result<Option<ScanChunk>, ReadError> {
    let (prefix, mut keys, mut deleted) = (scope.prefix(), Vec::new(), 0);
    let is_intact = view.walk_verified(TREES, &[&prefix, from].concat(), true, is_sound, |key, value| {
        let key = key.strip_prefix(&prefix[..]).and_then(|key| key.try_into().ok()).map(StoreKey);
        let Some(key) = key.filter(|key| *key <= last && keys.len() < SCAN_RECORDS_MAX) else {
            return ControlFlow::Break(());
        };
        match value {
            Some(_) => keys.push(key),
            None => deleted += 1,
        }
        ControlFlow::Continue(())
    })?;
    shard.note_skipped(deleted);
    let (mut chunk, mut bytes) = (ScanChunk { next: keys.get(SCAN_RECORDS_MAX - 1).copied(), ..Default::default() }, 0);
    for key in keys {
        let Some(record) = view.get(RECORDS, &key.0)? else { continue };
        bytes += record.len();
        match record::verify(&key, &record) {
            Ok(_) => chunk.records.push((key, record.into_bytes())),
            Err(_) => chunk.unreadable.push(key),
        }
        if bytes >= SCAN_BYTES_MAX {
            chunk.next = Some(key);
            break;
        }
    }
    Ok(is_intact.then_some(chunk))
}

impl Shard {
    /// Deleted entries stay in the overlay until a checkpoint, which the writer starts early if readers skip many.
    fn note_skipped(&self, deleted: usize) {
        if deleted > SKIPPED_MAX {
            self.indexes.skipped.fetch_add(deleted as u64, Ordering::Relaxed);
            self.queue.wake();
        }
    }

    /// `None` unless the index is complete before and after `read`, which returns `None` if it meets damage.
    pub(super) fn read_index<T>(
        &self,
        scope: &Scope,
        now: u64,
        read: impl FnOnce(&View<'_, Tables>) -> Result<Option<T>, ReadError>,
    ) -> Option<T> {
        if self.health.is_damaged() || !self.indexes.exists.load(Ordering::Relaxed) {
            return None;
        }
        let (view, key) = (self.tables.view().ok()?, scope.marker_key());
        let check = || {
            let marker = Marker::decode(&key, &view.get(TREES, &key).ok()??)?;
            if now < marker.pruned_until {
                self.request(Job::restore(scope.clone()));
            }
            (marker.is_complete && now >= marker.pruned_until).then_some(())
        };
        check()?;
        match read(&view) {
            Ok(Some(found)) => return check().map(|()| found),
            Ok(None) => self.report_damaged_index(),
            Err(error) => drop(self.damaged(error.to_string())),
        }
        None
    }
}
