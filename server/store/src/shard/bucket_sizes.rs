//! Tracks the size of each bucket in a shard: the sum of the bytes of its records, including tombstones and the items
//! of groups. A commit stores the new sums together with the records.
//!
//! Each sum is a metadata entry, `bytes u64 | position u64`, where the position is the sequence number of the last
//! record change that it includes. The highest of these positions equals the shard's, unless an earlier release that
//! keeps no sums has written to the directory since. In that case all records are recounted, in short steps.
//!
//! A second metadata entry has the sum of only the bucket's *entries*, the records that are not tombstones. Release
//! 0.3.0 ignores it, so it is up to date only if both sums have the same position.

use std::{collections::BTreeMap, ops::ControlFlow, sync::atomic::Ordering};

use dynamo::{
    ident::{RECORDS_BUCKET, StoreKey, is_bucket_name},
    layout::bucket_of,
    record,
};

use super::state::Shard;
use crate::{
    format::key::Key,
    lmdb::{
        metadata::{encode_metadata, metadata_content},
        schema::METADATA,
    },
    wal::read_view::{ReadError, View},
};

/// Name prefix of a bucket's metadata entry. The bucket's name follows it.
const PREFIX: &str = "bucket/";
const ENTRIES_PREFIX: &str = "entries/";

/// Sentinel position for a sum that was damaged. It makes the next start recount.
pub(super) const UNKNOWN: u64 = u64::MAX;

pub(super) const LAST_KEY: StoreKey = StoreKey([0xff; 32]);

/// The sizes of buckets, or changes to them.
#[derive(Debug, Default)]
pub(super) struct BucketSizes(pub(super) BTreeMap<Key, Sums>);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sums {
    pub(super) bytes: i64,
    pub(super) entry_bytes: i64,
}

/// The progress of a recount.
#[derive(Debug)]
pub(super) enum CountProgress {
    /// All records are counted, and both sums are stored.
    All,
    /// The records up to a key are counted. Their sums are only in memory.
    UpTo(Option<StoreKey>, BucketSizes),
}

/// The stored sum of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredSize {
    pub(super) bytes: u64,
    pub(super) position: u64,
}

impl BucketSizes {
    /// Adds the difference between two records of one key.
    pub(super) fn replace(&mut self, before: Option<&[u8]>, after: Option<&[u8]>) {
        let bytes = |record: Option<&[u8]>| record.map_or(0, |record| record.len() as i64);
        let entry_bytes = |record: Option<&[u8]>| bytes(record.filter(|record| !record::is_tombstone(record)));
        // A damaged record's bucket name may be garbage, in which case no sum includes the record.
        let bucket = after.or(before).and_then(record::bucket).map(bucket_of);
        if let Some(bucket) = bucket.filter(|bucket| is_bucket_name(bucket) || *bucket == RECORDS_BUCKET.as_bytes()) {
            self.add(
                bucket,
                Sums { bytes: bytes(after) - bytes(before), entry_bytes: entry_bytes(after) - entry_bytes(before) },
            );
        }
    }

    pub(super) fn add(&mut self, bucket: &[u8], added: Sums) {
        match self.0.get_mut(bucket) {
            Some(sums) => {
                sums.bytes += added.bytes;
                sums.entry_bytes += added.entry_bytes;
            }
            None => drop(self.0.insert(bucket.into(), added)),
        }
    }
}

impl CountProgress {
    /// The last key that a running recount has reached.
    pub(super) fn last(&self) -> Option<StoreKey> {
        match self {
            Self::All => None,
            Self::UpTo(last, _) => *last,
        }
    }
}

impl StoredSize {
    pub(super) fn encode(self, name: &str) -> Vec<u8> {
        encode_metadata(name, [self.bytes, self.position].map(u64::to_le_bytes).as_flattened())
    }

    fn known_bytes(name: &str, metadata_entry: &[u8]) -> Option<u64> {
        Self::decode(name, metadata_entry).filter(|size| size.position != UNKNOWN).map(|size| size.bytes)
    }

    /// `None` if it is damaged.
    pub(super) fn decode(name: &str, metadata_entry: &[u8]) -> Option<Self> {
        let (bytes, position) = metadata_content(name, metadata_entry)?.split_first_chunk()?;
        Some(Self { bytes: u64::from_le_bytes(*bytes), position: u64::from_le_bytes(position.try_into().ok()?) })
    }
}

pub(crate) fn bucket_metadata_name(bucket: &[u8]) -> String {
    [PREFIX, &String::from_utf8_lossy(bucket)].concat()
}

pub(super) fn entries_metadata_name(bucket: &[u8]) -> String {
    [ENTRIES_PREFIX, &String::from_utf8_lossy(bucket)].concat()
}

impl Shard {
    pub(crate) fn bucket_bytes(&self, name: &str) -> Option<u64> {
        self.has_bucket_sizes.load(Ordering::Acquire).then(|| self.stored_sum(name)).flatten()
    }

    pub(crate) fn entry_bytes(&self, bucket: &[u8]) -> Option<u64> {
        self.has_entry_sizes.load(Ordering::Acquire).then(|| self.stored_sum(&entries_metadata_name(bucket))).flatten()
    }

    fn stored_sum(&self, name: &str) -> Option<u64> {
        let view = self.tables.view().ok()?;
        let Some(metadata_entry) = view.get(METADATA, name.as_bytes()).ok()? else { return Some(0) };
        StoredSize::known_bytes(name, &metadata_entry)
    }

    /// The sum of the sizes whose entries' names have this beginning. Stops adding once it exceeds `enough`.
    pub(crate) fn bucket_bytes_from(&self, beginning: &str, enough: u64) -> Option<u64> {
        let mut sum = self.has_bucket_sizes.load(Ordering::Acquire).then_some(0);
        let mut add = |name: &[u8], metadata_entry: &[u8]| {
            if sum.is_none_or(|sum| sum > enough) || !name.starts_with(beginning.as_bytes()) {
                return ControlFlow::Break(());
            }
            let bytes = StoredSize::known_bytes(&String::from_utf8_lossy(name), metadata_entry);
            sum = sum.zip(bytes).map(|(sum, bytes)| sum + bytes);
            ControlFlow::Continue(())
        };
        self.tables.view().ok()?.walk(METADATA, beginning.as_bytes(), &mut add).ok()?;
        sum
    }

    /// Whether the sizes of buckets prove that this one has never had a record here.
    pub(crate) fn never_had(&self, bucket: &[u8]) -> bool {
        let (name, mut is_absent) = (bucket_metadata_name(bucket), true);
        let is_metadata = |name: &[u8], metadata_entry: &[u8]| {
            metadata_content(&String::from_utf8_lossy(name), metadata_entry).is_some()
        };
        let first = |key: &[u8], _: Option<&[u8]>| {
            is_absent = key != name.as_bytes();
            ControlFlow::Break(())
        };
        let is_known = self.has_bucket_sizes.load(Ordering::Acquire) && !self.health.is_damaged();
        let walk = |view: View<'_, _>| view.walk_verified(METADATA, name.as_bytes(), true, is_metadata, first);
        is_known && matches!(self.tables.view().map(walk), Ok(Ok(true))) && is_absent
    }

    /// Whether the stored sums of these buckets' entries are as current as those of all their records.
    pub(super) fn has_current_entry_sums(&self, buckets: &[Key]) -> bool {
        let Ok(view) = self.tables.view() else { return false };
        let position =
            |name: String| Some(StoredSize::decode(&name, &view.get(METADATA, name.as_bytes()).ok()??)?.position);
        buckets.iter().all(|bucket| position(entries_metadata_name(bucket)) == position(bucket_metadata_name(bucket)))
    }

    /// The buckets that have a stored sum, and the highest of their positions.
    pub(crate) fn counted_buckets(&self) -> Result<(Vec<Key>, u64), ReadError> {
        let (mut buckets, mut newest) = (Vec::new(), 0);
        self.tables.view()?.walk(METADATA, PREFIX.as_bytes(), &mut |name, metadata_entry| {
            let Some(bucket) = name.strip_prefix(PREFIX.as_bytes()) else { return ControlFlow::Break(()) };
            let size = StoredSize::decode(&bucket_metadata_name(bucket), metadata_entry);
            newest = size.map_or(UNKNOWN, |size| size.position.max(newest));
            buckets.push(bucket.into());
            ControlFlow::Continue(())
        })?;
        Ok((buckets, newest))
    }
}
