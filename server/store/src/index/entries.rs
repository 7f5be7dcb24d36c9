//! The on-disk format of a shard's local indexes. An index covers one *scope*: a large group, a small bucket
//! (`docs/design/groups.md`), a cache bucket that is mostly tombstones (`docs/design/caches.md`), or the values of a
//! secondary index (`docs/design/indexes.md`). Indexes are derived from the records, so they are stored in the `trees`
//! table, which is discarded when a damaged shard is salvaged. Their keys sort after the Merkle tree nodes:
//!
//! | kind | key | value, followed by a checksum of both |
//! |---|---|---|
//! | marker | `0x80`, scope | is complete + 2 × marks plain values u8, pruned until u64; for a secondary index, confirmed epoch u64, bytes u64, counted until u64 and the definition |
//! | item with a value | scope (`0x81`, 32 bits of the id), hash of the names u64, sort key | store key, expiry u64, the whole sort key if it was cut, or else `0x01` if the value is marked as plain |
//! | record of a bucket | scope (`0x82`, name, `0x00`), store key | store key, 0 u64 |
//! | entry of a cache | scope (`0x83`, name, `0x00`), store key | store key, 0 u64 |
//! | entry of a secondary index | scope (`0x84`, hash of the definition u64), [entry](dynamo::index::entry) | store key, expiry u64, the whole entry if it was cut |
//!
//! The *marker* records that a scope has an index. While it exists, the writer keeps the scope's entries up to date.
//! Readers use them only if the marker is flagged as complete.

use std::sync::Arc;

use bytes::Bytes;
use dynamo::{
    codec::Codec,
    ident::{StoreKey, is_items_name, split_item},
    index::{Catalog, Definition, upkeep},
    layout::bucket_of,
    record::{self, Summary},
    version::EXPIRES_EMPTIED,
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use crate::lmdb::schema::INDEXES;

pub(crate) const MARKER: u8 = 0x80;
const GROUP: u8 = 0x81;
const BUCKET: u8 = 0x82;
const CACHE: u8 = 0x83;
pub(crate) const VALUES: u8 = 0x84;

/// The size of a secondary index's marker, without its definition and checksum.
const MARKER_BYTES: usize = 33;

/// The size of a secondary index's stored key and value, besides the entry itself.
const ENTRY_OVERHEAD_BYTES: i64 = 57;

/// Ends the entry of an item with a [plain](Summary::is_plain) value, which is counted without reading its record.
const PLAIN: &[u8] = &[1];

/// LMDB limits keys to 511 bytes. A sort key of this length or more is truncated ("cut"), and followed by its store
/// key. An entry of a secondary index is followed by its hash instead, because a record can have several.
pub(crate) const CUT_BYTES: usize = 440;

/// Minimum number of records for a group (keys stored together, like a Cassandra partition) to get an index. Smaller
/// groups are scanned, because an index costs a write for each new item.
pub(crate) const INDEXED_RECORDS_MIN: usize = 256;

/// The records that one marker covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The items whose key hashes begin with these 32 bits, which nearly always belong to one group.
    Group(u32),
    Bucket(Bytes),
    /// The records of a bucket that are not tombstones. Release 0.3.0 does not keep it current, and it omits damaged
    /// records, so only eviction may read it.
    Cache(Bytes),
    /// A secondary index. Its marker has the definition, so that every program that writes to the shard maintains it.
    Values(Arc<Definition>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marker {
    pub(crate) is_complete: bool,
    /// Whether entries are marked as [`PLAIN`], which needs data format 8. A missing mark only costs time.
    pub(crate) marks_plain: bool,
    /// Items that expire at or before this time may have had their entries pruned.
    pub(crate) pruned_until: u64,
    /// For a secondary index of a strong bucket: the last epoch in which the node had confirmed all its partitions.
    pub(crate) confirmed_epoch: u64,
    /// For a secondary index: the size of the entries that the records yield, which counts toward their bucket's quota.
    pub(crate) bytes: u64,
    /// `bytes` includes the records whose store keys begin with a lower number. The build advances it.
    pub(crate) counted_until: u64,
}

/// The value of an entry.
#[derive(PartialEq, Eq)]
pub(crate) struct Entry<'e> {
    pub(crate) store_key: StoreKey,
    pub(crate) expires: u64,
    /// The full sort key if it was truncated in the entry's key; otherwise empty.
    pub(crate) sort_key: &'e [u8],
    pub(crate) is_plain: bool,
}

/// A record that was written or removed. `before` may be damaged.
#[derive(Debug)]
pub(crate) struct RecordChange {
    pub(crate) key: StoreKey,
    pub(crate) before: Option<Bytes>,
    pub(crate) after: Option<Bytes>,
}

impl RecordChange {
    /// The stored name of its bucket, unverified.
    pub(crate) fn bucket(&self) -> Option<Bytes> {
        let record = self.after.as_ref().or(self.before.as_ref())?;
        Some(record.slice_ref(record::bucket(record)?))
    }

    pub(crate) fn removes_unreadable(&self) -> bool {
        self.after.is_none() && self.before.as_ref().is_some_and(|record| record::verify(&self.key, record).is_err())
    }

    /// Whether an index or a ranking may depend on it. Overwrites of plain keys concern neither, unless they
    /// delete the key or bring it back, reserve or release it for transactions, or its bucket has a secondary index.
    pub(crate) fn matters(before: Option<&Bytes>, after: Option<&Bytes>, secondary: &Catalog) -> bool {
        before.zip(after).is_none_or(|(before, after)| {
            record::bucket(after).is_some_and(|name| is_items_name(name) || !secondary.of_bucket(name).is_empty())
                || record::is_tombstone(before) != record::is_tombstone(after)
                || record::has_intents(before) != record::has_intents(after)
        })
    }
}

impl Scope {
    /// The beginning of its entries' keys.
    pub(crate) fn prefix(&self) -> Vec<u8> {
        match self {
            Self::Group(bits) => [&[GROUP][..], &bits.to_be_bytes()].concat(),
            Self::Bucket(name) => [&[BUCKET][..], name, &[0]].concat(),
            Self::Cache(name) => [&[CACHE][..], name, &[0]].concat(),
            Self::Values(definition) => key_of_entry(definition, &[]),
        }
    }

    pub(crate) fn marker_key(&self) -> Vec<u8> {
        [vec![MARKER], self.prefix()].concat()
    }

    pub(crate) fn of_marker(key: &[u8], value: &[u8]) -> Option<Self> {
        match key {
            [MARKER, VALUES, ..] if is_sound(key, value) => {
                let definition = value.split_last_chunk::<8>()?.0.get(MARKER_BYTES..)?;
                Some(Self::Values(Arc::new(Definition::decode(definition).ok()?)))
            }
            [MARKER, GROUP, bits @ ..] => Some(Self::Group(u32::from_be_bytes(bits.try_into().ok()?))),
            [MARKER, BUCKET, name @ .., 0] => Some(Self::Bucket(Bytes::copy_from_slice(name))),
            [MARKER, CACHE, name @ .., 0] => Some(Self::Cache(Bytes::copy_from_slice(name))),
            _ => None,
        }
    }

    /// The beginning of the keys of one group's entries.
    pub(crate) fn group_prefix(&self, bucket: &[u8], group: &[u8]) -> Vec<u8> {
        [&self.prefix()[..], &xxh3_64_with_seed(group, xxh3_64(bucket)).to_be_bytes()].concat()
    }

    /// The keys and values of the entries that a verified record needs, if any.
    pub(crate) fn entries(
        &self,
        store_key: &StoreKey,
        (record, summary): (&[u8], &Summary<'_>),
        marker: Marker,
    ) -> Vec<(Vec<u8>, Bytes)> {
        let Self::Values(definition) = self else {
            return self
                .entry(store_key, summary, marker)
                .and_then(|(key, value)| Some((key, value?)))
                .into_iter()
                .collect();
        };
        let live = definition.entries_of_record(record).into_iter().filter(|(_, expires)| !marker.has_pruned(*expires));
        let store = |(entry, expires): (Vec<u8>, u64)| {
            let key = key_of_entry(definition, &entry);
            let value = Entry::encode_secondary(&key, store_key, expires, &entry);
            (key, value)
        };
        live.map(store).collect()
    }

    /// The key of a record's only entry, and its value if it needs one. `None` for a record of another scope. Not for a
    /// secondary index.
    pub(crate) fn entry(
        &self,
        store_key: &StoreKey,
        record: &Summary<'_>,
        marker: Marker,
    ) -> Option<(Vec<u8>, Option<Bytes>)> {
        if let Self::Bucket(name) = self {
            let bucket = bucket_of(record.bucket);
            return (bucket == name).then(|| self.bucket_entry(store_key));
        }
        if let Self::Cache(name) = self {
            let (key, value) = (bucket_of(record.bucket) == name).then(|| self.bucket_entry(store_key))?;
            return Some((key, value.filter(|_| record.live_at(EXPIRES_EMPTIED) > 0)));
        }
        let (group, sort_key) = split_item(record.bucket, record.key)?;
        let prefix = self.group_prefix(record.bucket, group);
        let (key, end) = match sort_key.get(..CUT_BYTES) {
            Some(cut) => ([&prefix, cut, &store_key.0].concat(), sort_key),
            None => ([&prefix, sort_key].concat(), if marker.marks_plain && record.is_plain { PLAIN } else { &[] }),
        };
        let is_live = record.live_at(marker.pruned_until.max(EXPIRES_EMPTIED)) > 0;
        // An intent may outlive the value that it replaces.
        let expires = if record.has_intents { 0 } else { record.expires };
        let value = is_live.then(|| seal(&key, &[&store_key.0, &expires.to_le_bytes(), end]));
        Some((key, value))
    }

    /// An entry of a bucket's index, which does not depend on the record's content.
    pub(crate) fn bucket_entry(&self, store_key: &StoreKey) -> (Vec<u8>, Option<Bytes>) {
        let key = [&self.prefix()[..], &store_key.0].concat();
        let value = seal(&key, &[&store_key.0, &[0; 8]]);
        (key, Some(value))
    }
}

impl Marker {
    pub(crate) fn encode(self, scope: &Scope) -> Bytes {
        let flags = u8::from(self.is_complete) | u8::from(self.marks_plain) << 1;
        let secondary = match scope {
            Scope::Values(definition) => {
                let numbers = [self.confirmed_epoch, self.bytes, self.counted_until].map(u64::to_le_bytes);
                [numbers.as_flattened(), &definition.encode()].concat()
            }
            Scope::Group(_) | Scope::Bucket(_) | Scope::Cache(_) => Vec::new(),
        };
        seal(&scope.marker_key(), &[&[flags], &self.pruned_until.to_le_bytes(), &secondary])
    }

    /// Whether an entry with this expiry may have been pruned, and is no longer stored.
    pub(crate) fn has_pruned(self, expires: u64) -> bool {
        (1..=self.pruned_until).contains(&expires)
    }

    /// A damaged marker is as good as none.
    pub(crate) fn decode(key: &[u8], value: &[u8]) -> Option<Self> {
        let (flags, rest) = value.split_first().filter(|_| is_sound(key, value))?;
        let (numbers, _) = rest.split_last_chunk::<8>()?.0.as_chunks();
        let [pruned_until, confirmed_epoch, bytes, counted_until] =
            std::array::from_fn(|at| numbers.get(at).copied().map_or(0, u64::from_le_bytes));
        let (is_complete, marks_plain) = (flags & 1 != 0, flags & 2 != 0);
        Some(Self { is_complete, marks_plain, pruned_until, confirmed_epoch, bytes, counted_until })
    }
}

impl<'e> Entry<'e> {
    pub(crate) fn decode(value: &'e [u8]) -> Option<Self> {
        let (store_key, rest) = value.split_last_chunk::<8>()?.0.split_first_chunk()?;
        let (expires, end) = rest.split_first_chunk()?;
        let (sort_key, is_plain) = if end == PLAIN { (&[][..], true) } else { (end, false) };
        Some(Self { store_key: StoreKey(*store_key), expires: u64::from_le_bytes(*expires), sort_key, is_plain })
    }

    /// The value of an entry of a secondary index.
    pub(crate) fn encode_secondary(key: &[u8], store_key: &StoreKey, expires: u64, entry: &[u8]) -> Bytes {
        seal(key, &[&store_key.0, &expires.to_le_bytes(), if entry.len() >= CUT_BYTES { entry } else { &[] }])
    }

    /// What a stored entry of a secondary index adds to [`Marker::bytes`]. The part that a cut entry repeats does not count.
    pub(crate) fn counted_bytes(key: &[u8], value: &'e [u8]) -> u64 {
        match Self::decode(value).map_or(0, |entry| entry.sort_key.len()) {
            0 => (key.len() + value.len()) as u64,
            whole => stored_bytes((1, whole as i64)).unsigned_abs(),
        }
    }

    /// Whether the first of two entries lives at least as long as the second.
    pub(crate) fn outlasts(old: &'e [u8], new: &'e [u8]) -> bool {
        Self::decode(old).zip(Self::decode(new)).is_some_and(|(old, new)| upkeep::outlasts(old.expires, new.expires))
    }

    /// Whether the second of two entries only adds the mark of a plain value to the first.
    pub(crate) fn adds_mark(old: &'e [u8], new: &'e [u8]) -> bool {
        Self::decode(old).zip(Self::decode(new)).is_some_and(|(old, new)| Self { is_plain: true, ..old } == new)
    }

    pub(crate) fn is_expired(&self, now: u64) -> bool {
        (1..=now).contains(&self.expires)
    }
}

/// The stored size of this many entries of a secondary index, with this many bytes in all.
pub(crate) fn stored_bytes((count, bytes): (i64, i64)) -> i64 {
    count * ENTRY_OVERHEAD_BYTES + bytes
}

/// The key under which an entry of a secondary index is stored.
pub(crate) fn key_of_entry(definition: &Definition, entry: &[u8]) -> Vec<u8> {
    let hash = definition.hash().to_be_bytes();
    match entry.get(..CUT_BYTES) {
        Some(cut) => [&[VALUES][..], &hash, cut, &xxh3_128(entry).to_be_bytes()].concat(),
        None => [&[VALUES][..], &hash, entry].concat(),
    }
}

/// Tree nodes have their own checks.
pub(crate) fn is_sound(key: &[u8], value: &[u8]) -> bool {
    key < &[INDEXES][..] || value.split_last_chunk().is_some_and(|(content, sum)| *sum == checksum(key, content))
}

fn seal(key: &[u8], parts: &[&[u8]]) -> Bytes {
    let mut sealed = Vec::with_capacity(parts.iter().map(|part| part.len()).sum::<usize>() + size_of::<u64>());
    parts.iter().for_each(|part| sealed.extend_from_slice(part));
    sealed.extend(checksum(key, &sealed));
    sealed.into()
}

fn checksum(key: &[u8], content: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(content, xxh3_64(key)).to_le_bytes()
}
