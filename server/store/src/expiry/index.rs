//! The state of a shard's expiry index, and the changes that writes make to it.
//!
//! Every commit of records stores an index header with the shard's *position*, the sequence number of its last change.
//! Release 0.3.0 advances the position but ignores the header, so an index that it has left stale is detected and
//! rebuilt. Salvaging a damaged shard discards the header together with the entries. The header is encoded as a
//! metadata entry:
//!
//! ```text
//! key    EXPIRY
//! value  position u64 | merged_before u32 | the last covered store key, omitted if all are covered
//! ```

use std::{iter, sync::atomic::AtomicU32};

use dynamo::ident::StoreKey;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::entry::{Entry, Location};
use crate::{
    format::changeset::Changeset,
    lmdb::{
        metadata::{encode_metadata, metadata_content},
        schema::{EXPIRY, TREES},
        tables::Tables,
    },
    wal::{
        read_view::{ReadError, View},
        shared_tables::SharedTables,
    },
};

/// Sentinel keys that sort below and above the keys of all records.
pub(crate) const NO_KEYS: StoreKey = StoreKey([0; 32]);
pub(crate) const ALL_KEYS: StoreKey = StoreKey([u8::MAX; 32]);

/// Maximum number of queued corrections to index entries (about 2 MiB). Further ones are dropped, and a later scrub or
/// sweep (a search for due records) finds them again.
pub(crate) const CORRECTIONS_MAX: usize = 16_384;

const METADATA_NAME: &str = "expiry";

/// The state that a shard's writer shares with the sweeps that read the index.
#[derive(Default)]
pub(crate) struct ExpiryIndex {
    /// The index header; `None` while the index is missing or outdated, in which case writes do not maintain it.
    header: Mutex<Option<Header>>,
    pub(crate) corrections: Mutex<Vec<Correction>>,
    /// Asks the writer to merge the time slots before this one into the overdue slot.
    pub(crate) merge_before: AtomicU32,
    /// Numbers of index entries and of records that sweeps have read.
    #[cfg(test)]
    pub(crate) reads: Mutex<(usize, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Records up to this key are indexed. Sweeps scan the remaining records directly.
    pub(crate) covered: StoreKey,
    /// Entries of slots before this one may have been moved to the overdue slot.
    pub(crate) merged_before: u32,
}

/// Replaces an entry, unless its record has changed since the entry was checked.
pub(crate) struct Correction {
    obsolete: Location,
    entry: Option<Entry>,
    record_hash: u64,
}

/// Changes of the index that are committed together.
pub(crate) struct ExpiryEdit {
    pub(crate) header: Header,
    pub(crate) changes: Changeset,
    /// False on a full disk, where a delete must not take more space than before.
    pub(crate) may_grow: bool,
}

impl ExpiryIndex {
    pub(crate) fn open(tables: &SharedTables<Tables>, position: u64) -> Self {
        let header = tables.view().ok().and_then(|view| Header::decode(&view.get(TREES, &EXPIRY).ok()??, position));
        Self { header: Mutex::new(header), ..Self::default() }
    }

    /// Call it before taking the view in which entries are read.
    pub(crate) fn header(&self) -> Option<Header> {
        *self.header.lock()
    }

    /// For the writer, after the commit and before its acknowledgment.
    pub(crate) fn publish(&self, header: Header) {
        *self.header.lock() = Some(header);
    }

    pub(crate) fn edit(&self) -> Option<ExpiryEdit> {
        self.header().map(|header| ExpiryEdit { header, changes: Changeset::default(), may_grow: true })
    }

    /// Queues a correction for the writer. `record` is empty if there is none.
    pub(crate) fn correct(&self, obsolete: Location, entry: Option<Entry>, record: &[u8]) {
        let correction = Correction { obsolete, entry, record_hash: xxh3_64(record) };
        let mut corrections = self.corrections.lock();
        if corrections.len() < CORRECTIONS_MAX {
            corrections.push(correction);
        }
    }
}

impl Header {
    pub(crate) const EMPTY: Self = Self { covered: NO_KEYS, merged_before: 0 };

    /// Where the entry of a record may be.
    pub(crate) fn locations(self, Entry { location, .. }: Entry) -> impl Iterator<Item = Location> {
        iter::once(location).chain((location.slot < self.merged_before).then(|| location.overdue()))
    }

    pub(crate) fn is_stored(self, view: &View<'_, Tables>, entry: Entry) -> Result<bool, ReadError> {
        for location in self.locations(entry) {
            if view.get(TREES, &location.encode())?.is_some_and(|value| *value == *entry.encode()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn encode(self, position: u64) -> Vec<u8> {
        let covered = if self.covered == ALL_KEYS { &[][..] } else { &self.covered.0 };
        encode_metadata(
            METADATA_NAME,
            &[&position.to_le_bytes()[..], &self.merged_before.to_le_bytes(), covered].concat(),
        )
    }

    /// `None` if it is damaged or outdated.
    fn decode(metadata_entry: &[u8], position: u64) -> Option<Self> {
        let (stored_position, rest) = metadata_content(METADATA_NAME, metadata_entry)?.split_first_chunk()?;
        let (merged_before, covered) = rest.split_first_chunk()?;
        let covered = if covered.is_empty() { ALL_KEYS } else { StoreKey(covered.try_into().ok()?) };
        let is_current = *stored_position == position.to_le_bytes();
        is_current.then_some(Self { covered, merged_before: u32::from_le_bytes(*merged_before) })
    }
}

impl Correction {
    pub(crate) fn store_key(&self) -> StoreKey {
        self.obsolete.store_key
    }
}

impl ExpiryEdit {
    /// Follows any change of a record, be it a client's write, a merge, a move or a removal.
    pub(crate) fn replace(&mut self, store_key: StoreKey, before: Option<&[u8]>, after: Option<&[u8]>) {
        let [before, after] = [before, after].map(|record| Entry::of(store_key, record?));
        if let Some(before) = before {
            self.header.locations(before).for_each(|location| self.delete(location));
        }
        match after {
            Some(after) if self.may_grow || before.is_some() => self.put(after),
            Some(_) => self.header.covered = NO_KEYS,
            None => {}
        }
    }

    pub(crate) fn correct(&mut self, correction: &Correction, record: &[u8]) {
        if correction.record_hash == xxh3_64(record) {
            self.delete(correction.obsolete);
            let Some(mut entry) = correction.entry else { return };
            // A sweep may have judged it by the header from before a merge, which must not be undone.
            if self.header.locations(entry).any(|location| location == correction.obsolete) {
                self.delete(entry.location);
                entry.location = correction.obsolete;
            }
            self.put(entry);
        }
    }

    pub(crate) fn put(&mut self, entry: Entry) {
        self.changes.put(TREES, entry.location.encode(), Some(entry.encode()));
    }

    pub(crate) fn delete(&mut self, location: Location) {
        self.changes.put(TREES, location.encode(), None);
    }

    /// Adds the header. `position` is the shard's after the commit.
    pub(crate) fn finish(mut self, position: u64) -> Changeset {
        self.changes.put(TREES, EXPIRY[..].into(), Some(self.header.encode(position).into()));
        self.changes
    }
}
