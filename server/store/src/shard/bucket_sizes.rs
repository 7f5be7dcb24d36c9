//! How many bytes each bucket takes in a shard: the sum of its records, tombstones included. A commit stores the new sums
//! together with the records.
//!
//! A sum is a stamp, `bytes u64 | position u64`; the second is the number of the last change of a record that it knows. The
//! highest of them is that of the shard, unless an earlier version, which has no sums, has written to the directory since.
//! Then all records are counted anew, a little at a time.

use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use dynamo::{
    ident::{StoreKey, is_bucket_name},
    record,
};

use super::{
    Store,
    abort_reason::AbortReason,
    changeset::Key,
    rows::ShardRows,
    shard::Shard,
    space::SpaceNeeded,
    tables::{RECORDS, STAMPS, encode_stamp, stamp_content},
    view::ReadError,
    writer::{Writer, commit},
};

/// The stamp of a bucket is named by this and the bucket.
const PREFIX: &str = "bucket/";

/// What is counted in one turn at most, unless a record alone is longer: writes wait for about a millisecond.
const RECORDS_AT_ONCE: usize = 1_024;
const BYTES_AT_ONCE: usize = 1 << 20;
const TURN_MAX: Duration = Duration::from_millis(1);

/// Sums that are stored in one transaction.
const SUMS_AT_ONCE: usize = 4_096;

/// The position of a sum that was damaged: the next start counts anew.
const UNKNOWN: u64 = u64::MAX;

const LAST_KEY: StoreKey = StoreKey([0xff; 32]);

/// What buckets take, or by how much that changes.
#[derive(Debug, Default)]
pub(super) struct BucketSizes(BTreeMap<Key, i64>);

/// Which records are in the sums.
#[derive(Debug)]
pub(super) enum Counted {
    /// All, and the sums are stored.
    All,
    /// Those up to a key. Their sums are only here.
    UpTo(Option<StoreKey>, BucketSizes),
}

/// The stored sum of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredSize {
    pub(super) bytes: u64,
    position: u64,
}

impl BucketSizes {
    /// Adds the difference between two records of one key.
    pub(super) fn replace(&mut self, before: Option<&[u8]>, after: Option<&[u8]>) {
        let bytes = |record: Option<&[u8]>| record.map_or(0, |record| record.len() as i64);
        // A damaged record may name anything, and is in no sum then.
        let bucket = after.or(before).and_then(record::bucket);
        if let Some(bucket) = bucket.filter(|bucket| is_bucket_name(bucket)) {
            self.add(bucket, bytes(after) - bytes(before));
        }
    }

    fn add(&mut self, bucket: &[u8], bytes: i64) {
        match self.0.get_mut(bucket) {
            Some(sum) => *sum += bytes,
            None => drop(self.0.insert(bucket.into(), bytes)),
        }
    }
}

impl Counted {
    /// The last key that is in the sums; `None` if no record is.
    pub(super) fn last(&self) -> Option<StoreKey> {
        match self {
            Self::All => Some(LAST_KEY),
            Self::UpTo(last, _) => *last,
        }
    }
}

impl StoredSize {
    fn encode(self, name: &str) -> Vec<u8> {
        encode_stamp(name, &[self.bytes.to_le_bytes(), self.position.to_le_bytes()].concat())
    }

    fn known_bytes(name: &str, stamp: &[u8]) -> Option<u64> {
        Self::decode(name, stamp).filter(|size| size.position != UNKNOWN).map(|size| size.bytes)
    }

    /// `None` if it is damaged.
    fn decode(name: &str, stamp: &[u8]) -> Option<Self> {
        let (bytes, position) = stamp_content(name, stamp)?.split_first_chunk()?;
        Some(Self { bytes: u64::from_le_bytes(*bytes), position: u64::from_le_bytes(position.try_into().ok()?) })
    }
}

fn name_of(bucket: &[u8]) -> String {
    format!("{PREFIX}{}", String::from_utf8_lossy(bucket))
}

impl Store {
    /// How many bytes the records of a bucket take here. `None` while they are being counted, which happens once after an
    /// upgrade, and if that can't be read.
    pub fn bucket_bytes(&self, bucket: &str) -> Option<u64> {
        let name = name_of(bucket.as_bytes());
        self.shards().map(|shard| shard.bucket_bytes(&name)).sum()
    }

    /// The same for all buckets whose names begin alike.
    pub fn bucket_bytes_from(&self, beginning: &str) -> Option<u64> {
        let name = name_of(beginning.as_bytes());
        self.shards().map(|shard| shard.bucket_bytes_from(&name)).sum()
    }
}

impl Shard {
    fn bucket_bytes(&self, name: &str) -> Option<u64> {
        if !self.has_bucket_sizes.load(Ordering::Acquire) {
            return None;
        }
        let view = self.tables.view().ok()?;
        let Some(stamp) = view.get(STAMPS, name.as_bytes()).ok()? else { return Some(0) };
        StoredSize::known_bytes(name, &stamp)
    }

    fn bucket_bytes_from(&self, beginning: &str) -> Option<u64> {
        let mut sum = self.has_bucket_sizes.load(Ordering::Acquire).then_some(0);
        let mut add = |name: &[u8], stamp: &[u8]| {
            if sum.is_none() || !name.starts_with(beginning.as_bytes()) {
                return ControlFlow::Break(());
            }
            let bytes = StoredSize::known_bytes(&String::from_utf8_lossy(name), stamp);
            sum = sum.zip(bytes).map(|(sum, bytes)| sum + bytes);
            ControlFlow::Continue(())
        };
        self.tables.view().ok()?.walk(STAMPS, beginning.as_bytes(), &mut add).ok()?;
        sum
    }

    /// The buckets that have a stored sum, and the highest of their positions.
    fn counted_buckets(&self) -> Result<(Vec<Key>, u64), ReadError> {
        let (mut buckets, mut newest) = (Vec::new(), 0);
        self.tables.view()?.walk(STAMPS, PREFIX.as_bytes(), &mut |name, stamp| {
            let Some(bucket) = name.strip_prefix(PREFIX.as_bytes()) else { return ControlFlow::Break(()) };
            let size = StoredSize::decode(&name_of(bucket), stamp);
            newest = size.map_or(UNKNOWN, |size| size.position.max(newest));
            buckets.push(bucket.into());
            ControlFlow::Continue(())
        })?;
        Ok((buckets, newest))
    }
}

impl ShardRows<'_> {
    /// Stores what buckets take after a change, as of a position.
    pub(super) fn put_bucket_sizes(&mut self, changes: &BucketSizes, position: u64) -> Result<(), ReadError> {
        for (bucket, change) in &changes.0 {
            let name = name_of(bucket);
            let unknown = StoredSize { bytes: 0, position: UNKNOWN };
            let before = self.stamp(&name)?.map(|stamp| StoredSize::decode(&name, &stamp).unwrap_or(unknown));
            let bytes = before.map_or(0, |before| before.bytes).saturating_add_signed(*change);
            let is_unknown = before.is_some_and(|before| before.position == UNKNOWN);
            let position = if is_unknown { UNKNOWN } else { position };
            self.put_stamp(&name, StoredSize { bytes, position }.encode(&name));
        }
        Ok(())
    }
}

impl Writer {
    /// To be called before the first write: finds out whether the stored sums are those of the records.
    pub(super) fn find_bucket_sizes(&mut self) {
        let has_records = self.shard.views().values().any(|row| row.records > 0);
        let is_current = match self.shard.counted_buckets() {
            Ok((buckets, _)) if buckets.is_empty() => !has_records,
            Ok((_, newest)) => newest == self.shard.position(),
            Err(_) => false,
        };
        if is_current {
            self.bucket_sizes_are_stored();
        }
    }

    fn bucket_sizes_are_stored(&mut self) {
        self.counted = Counted::All;
        self.shard.has_bucket_sizes.store(true, Ordering::Release);
    }

    /// Counts the next records of a shard without sums. Returns whether more are to be counted now.
    pub(super) fn count_buckets(&mut self) -> bool {
        let Counted::UpTo(last, sizes) = &mut self.counted else { return false };
        if *last != Some(LAST_KEY) {
            match count(&self.shard, *last, sizes) {
                Ok(reached) => *last = Some(reached),
                Err(what) => drop(self.shard.damaged(what)),
            }
            return true;
        }
        match self.store_bucket_sizes() {
            Ok(()) => self.bucket_sizes_are_stored(),
            // It is tried again.
            Err(AbortReason::Full) => {}
            Err(aborted) => drop(self.outcome_of(aborted)),
        }
        false
    }

    fn store_bucket_sizes(&mut self) -> Result<(), AbortReason> {
        let Counted::UpTo(_, sizes) = &self.counted else { return Ok(()) };
        let (stale, _) = self.shard.counted_buckets().map_err(|error| AbortReason::by(error.kind(), &error))?;
        let mut sums: BTreeMap<Key, i64> = stale.into_iter().map(|bucket| (bucket, 0)).collect();
        sums.extend(sizes.0.iter().map(|(bucket, bytes)| (bucket.clone(), *bytes)));
        let sums: Vec<(Key, i64)> = sums.into_iter().collect();
        let shard = Arc::clone(&self.shard);
        for (at, some) in sums.chunks(SUMS_AT_ONCE).enumerate() {
            // After a crash in between, none of them has the shard's position.
            let is_last = (at + 1) * SUMS_AT_ONCE >= sums.len();
            let position = if is_last { shard.position() } else { 0 };
            let survey = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
            let need = SpaceNeeded { writes: some.len() as u64, bytes: 0, is_delete: false, only_frees: false };
            self.log.prepare(&mut self.space, &survey, &need)?;
            let mut rows = ShardRows::begin(&shard.tables).map_err(AbortReason::by_engine)?;
            for (bucket, bytes) in some {
                let (name, bytes) = (name_of(bucket), u64::try_from(*bytes).unwrap_or(0));
                rows.put_stamp(&name, StoredSize { bytes, position }.encode(&name));
            }
            commit(rows, &shard, &mut self.log, &self.space)?;
        }
        Ok(())
    }

    /// Takes note of what a commit has changed, if the sums are not stored yet.
    pub(super) fn bucket_sizes_changed(&mut self, changes: BucketSizes) {
        if let Counted::UpTo(_, sizes) = &mut self.counted {
            changes.0.iter().for_each(|(bucket, bytes)| sizes.add(bucket, *bytes));
        }
    }
}

/// Adds the next records after a key to the sums, and returns the last of them, or [`LAST_KEY`] at the end.
fn count(shard: &Shard, after: Option<StoreKey>, sizes: &mut BucketSizes) -> Result<StoreKey, String> {
    let pages = shard.tables.pages().map_err(|error| error.to_string())?;
    let (from, mut reached, began) = (after.unwrap_or(StoreKey([0; 32])), None, Instant::now());
    let (mut records, mut bytes) = (0, 0);
    let walked = pages.walk(RECORDS, Some(&from.0), &mut |key, record| {
        let Ok(key) = <[u8; 32]>::try_from(key).map(StoreKey) else { return ControlFlow::Break(()) };
        if after == Some(key) {
            return ControlFlow::Continue(());
        }
        let is_late = records % 16 == 15 && began.elapsed() > TURN_MAX;
        if records == RECORDS_AT_ONCE || bytes > BYTES_AT_ONCE || is_late {
            return ControlFlow::Break(());
        }
        (records, bytes) = (records + 1, bytes + record.len());
        sizes.replace(None, Some(record));
        reached = Some(key);
        ControlFlow::Continue(())
    });
    match (walked, reached) {
        (Ok(true), _) => Ok(LAST_KEY),
        (Ok(false), Some(reached)) => Ok(reached),
        (Ok(false), None) => Err("a key has a wrong length".to_owned()),
        (Err(error), _) => Err(error.to_string()),
    }
}
