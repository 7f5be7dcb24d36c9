//! The format of a backup's segment files. A segment holds the records that one backup added to a key range, and the
//! ids of those that it removed. A changed key appears as both.
//!
//! The index and the data are two separately checksummed envelopes in one object, so that the next backup can read the
//! index alone. Integers are big-endian.
//!
//! ```text
//! index   added u32 | the ids of the added records | the ids of the removed records
//! data    for each added record: length u32 | the record, packed as in a store
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};
use dynamo::{ident::StoreKey, record};
use flate2::Compression;
use futures_util::future::try_join_all;
use object_store::PutPayload;
use schema::convert::RecordId;
use serde::{Deserialize, Serialize};

use crate::{
    Key, Repository, Result, compute, damaged, envelope,
    manifest::{Range, Span},
    repository::{SEGMENTS, random_name},
};

/// A segment's entry in a manifest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) index_bytes: u64,
    /// The size of its records before packing and compression.
    pub(crate) record_bytes: u64,
}

/// A segment that is being filled.
#[derive(Default)]
pub(crate) struct SegmentBuilder {
    pub(crate) index: Index,
    pub(crate) data: Data,
}

/// The records of a segment that is being filled.
#[derive(Default)]
pub(crate) struct Data {
    pub(crate) record_bytes: u64,
    packed: Vec<u8>,
    scratch: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) added: Vec<RecordId>,
    pub(crate) removed: Vec<RecordId>,
}

/// Verified records, in the order of their partitions.
pub(crate) type Records = Vec<(StoreKey, Bytes)>;

impl SegmentBuilder {
    pub(crate) fn add(&mut self, id: RecordId, record: &[u8]) {
        self.data.add(record);
        self.index.added.push(id);
    }

    /// Stores the segment, unless it is empty.
    pub(crate) async fn write(self, repository: &Repository) -> Result<Option<Segment>> {
        let Self { index: Index { added, removed }, data } = self;
        if added.is_empty() && removed.is_empty() {
            return Ok(None);
        }
        let count = (added.len() as u32).to_be_bytes().to_vec();
        let index = [count, RecordId::encode_all(&added), RecordId::encode_all(&removed)].concat();
        data.write(repository, index).await.map(Some)
    }
}

impl Data {
    pub(crate) fn add(&mut self, record: &[u8]) {
        let stored = if record.is_empty() { record } else { record::pack(record, &mut self.scratch).unwrap_or(record) };
        self.packed.extend((stored.len() as u32).to_be_bytes());
        self.packed.extend_from_slice(stored);
        self.record_bytes += record.len() as u64;
    }

    pub(crate) async fn write(self, repository: &Repository, index: Vec<u8>) -> Result<Segment> {
        let Self { record_bytes, packed: data, .. } = self;
        let (name, key) = (random_name(SEGMENTS)?, repository.key.clone());
        let (segment, parts) = compute(move || {
            let index = envelope::seal(key.as_ref(), &index_name(&name), &index, Compression::none())?;
            let data = envelope::seal(key.as_ref(), &name, &data, Compression::fast())?;
            let (index_bytes, bytes) = (index.len() as u64, (index.len() + data.len()) as u64);
            Ok((Segment { name, bytes, index_bytes, record_bytes }, [index, data].map(Bytes::from)))
        })
        .await?;
        repository.put(&segment.name, PutPayload::from_iter(parts)).await?;
        Ok(segment)
    }
}

impl Range {
    /// The ids of its records, ascending.
    pub(crate) async fn ids(&self, repository: &Repository) -> Result<Vec<RecordId>> {
        let reads = self.segments.iter().map(|segment| repository.get(&segment.name, Some(segment.index_bytes)));
        let mut ids = BTreeSet::new();
        for (segment, sealed) in self.segments.iter().zip(try_join_all(reads).await?) {
            let index = segment.decode_index(&segment.open_index(repository.key.as_ref(), &sealed)?)?;
            for id in &index.removed {
                ids.remove(id);
            }
            ids.extend(index.added);
        }
        Ok(ids.into_iter().collect())
    }

    /// Each key's newest record. Older ones must not be merged in: a key that was reaped and written again has lost the
    /// context that covered its old value.
    pub(crate) async fn read(&self, repository: &Repository, span: Span) -> Result<Records> {
        let objects = try_join_all(self.segments.iter().map(|segment| repository.get(&segment.name, None))).await?;
        let range = self.clone();
        let key = repository.key.clone();
        compute(move || {
            let mut records = BTreeMap::new();
            for (segment, object) in range.segments.iter().zip(objects) {
                let (Index { added, removed }, new) = segment.open(key.as_ref(), &object, span)?;
                for id in &removed {
                    records.remove(id);
                }
                records.extend(added.into_iter().zip(new));
            }
            if records.len() as u64 != range.records {
                return Err(damaged("a range", &format!("has {} records instead of {}", records.len(), range.records)));
            }
            Ok(records.into_values().collect())
        })
        .await
    }
}

impl Segment {
    /// Reads it and verifies its checksums.
    pub(crate) async fn check(&self, repository: &Repository) -> Result<()> {
        let object = repository.get(&self.name, None).await?;
        let (index, data) = self.split(&object)?;
        envelope::check(&index_name(&self.name), index).and(envelope::check(&self.name, data)).map(drop)
    }

    /// Opens the index at the start of the object.
    pub(crate) fn open_index(&self, key: Option<&Key>, object: &[u8]) -> Result<Vec<u8>> {
        envelope::open(key, &index_name(&self.name), object.get(..self.index_bytes as usize).unwrap_or_default())
    }

    /// The index and the data.
    pub(crate) fn unseal(&self, key: Option<&Key>, object: &[u8]) -> Result<[Vec<u8>; 2]> {
        let (index, data) = self.split(object)?;
        Ok([self.open_index(key, index)?, envelope::open(key, &self.name, data)?])
    }

    fn split<'a>(&self, object: &'a [u8]) -> Result<(&'a [u8], &'a [u8])> {
        let parts = object.split_at_checked(self.index_bytes as usize).filter(|_| object.len() as u64 == self.bytes);
        parts.ok_or_else(|| damaged(&self.name, &format!("has {} bytes instead of {}", object.len(), self.bytes)))
    }

    fn decode_index(&self, plain: &[u8]) -> Result<Index> {
        let index = plain.split_first_chunk().and_then(|(count, ids)| {
            let (added, removed) = ids.split_at_checked(u32::from_be_bytes(*count) as usize * size_of::<RecordId>())?;
            Some(Index { added: RecordId::decode_all(added)?, removed: RecordId::decode_all(removed)? })
        });
        index.ok_or_else(|| damaged(&self.name, "has a malformed index"))
    }

    fn open(&self, key: Option<&Key>, object: &[u8], span: Span) -> Result<(Index, Records)> {
        let [index, data] = self.unseal(key, object)?;
        let index = self.decode_index(&index)?;
        let (mut rest, mut scratch) = (&data[..], Vec::new());
        let next = |id: &RecordId| {
            let length = rest.try_get_u32().ok()? as usize;
            let record = record::unpacked(rest.split_off(..length)?, &mut scratch);
            let key = record::claimed_key(record).filter(|key| span.contains(key))?;
            let digest = record::verify(&key, record).ok()?;
            (RecordId::new(&key, digest as u64) == *id).then(|| (key, Bytes::copy_from_slice(record)))
        };
        let records: Option<Records> = index.added.iter().map(next).collect();
        Ok((index, records.ok_or_else(|| damaged(&self.name, "has an invalid record"))?))
    }
}

fn index_name(segment: &str) -> String {
    format!("{segment} (index)")
}
