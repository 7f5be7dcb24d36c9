//! The entry format of the expiry index, which lists records by the time at which they are due for purging. An entry is
//! computed from its record, so a write can delete the old entry without reading it.
//!
//! ```text
//! key    EXPIRY | kind u8 | slot u32, big-endian | store key
//! value  due clock u64 | purposes u8
//! ```
//!
//! A *slot* covers 65.5 seconds of due times. Writes with the same TTL share a slot's pages, and a *sweep* can seek to
//! a partition within it. Entries need no checksum, because sweeps and scrubs compare them with their records.

use bytes::Bytes;
use dynamo::{
    ident::StoreKey,
    reap::{Filter, Horizon, Purpose, Scope},
    record,
};

use crate::{format::key::Key, lmdb::schema::EXPIRY};

/// The slot into which a long backlog of overdue entries is merged. It sorts last, so a running sweep misses no entry
/// that is moved there.
pub(crate) const OVERDUE: u32 = u32::MAX;

/// The kind of an entry. Kinds are stored separately, so that a sweep for expired values never scans tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Tombstone,
    /// A value whose due time is later than its last write, as with a TTL.
    Expiring,
    /// A value that may be hidden or has pins (deduplication entries for retried writes), or a strongly consistent key
    /// with an open Paxos promise.
    Other,
    /// The record of a transaction that is not finished.
    Unfinished,
    /// A strong key with values that were saved for backups.
    Saved,
}

/// The decoded key of an entry. It sorts like the encoded key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub(crate) kind: Kind,
    pub(crate) slot: u32,
    pub(crate) store_key: StoreKey,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) location: Location,
    due: u64,
    /// A [`flag`] for each kind of sweep that may select the record.
    purposes: u8,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [Self::Tombstone, Self::Expiring, Self::Other, Self::Unfinished, Self::Saved];

    pub(crate) fn swept_for(purpose: Purpose) -> &'static [Self] {
        match purpose {
            Purpose::Remove => &[Self::Tombstone, Self::Expiring, Self::Other],
            Purpose::Finish => &[Self::Unfinished],
            Purpose::Release => &[Self::Saved],
            Purpose::Strip | Purpose::StripStrong => &[Self::Expiring, Self::Other],
            Purpose::Settle => &[Self::Other],
        }
    }

    /// Returns the latest due time that a sweep selects for this kind. Without a grace period, writes of any time are
    /// due, but future expiries are not.
    pub(crate) fn due_until(self, horizon: Horizon) -> u64 {
        if self == Self::Expiring { horizon.expired } else { horizon.latest() }
    }
}

impl Location {
    pub(crate) fn encode(self) -> Key {
        let key = [&EXPIRY[..], &[self.kind as u8], &self.slot.to_be_bytes(), &self.store_key.0].concat();
        key[..].into()
    }

    pub(crate) fn decode(key: &[u8]) -> Option<Self> {
        let (kind, rest) = key.strip_prefix(&EXPIRY)?.split_first()?;
        let (slot, store_key) = rest.split_first_chunk()?;
        Some(Self {
            kind: *Kind::ALL.get(usize::from(*kind))?,
            slot: u32::from_be_bytes(*slot),
            store_key: StoreKey(store_key.try_into().ok()?),
        })
    }

    pub(crate) fn overdue(self) -> Self {
        Self { slot: OVERDUE, ..self }
    }
}

impl Entry {
    /// `None` if no sweep will select the record, which is not verified.
    pub(crate) fn of(store_key: StoreKey, bytes: &[u8]) -> Option<Self> {
        // They are always due, because their clocks may be wrong.
        if let Some(purpose) = Purpose::of_transactions(bytes) {
            let location = Location { kind: Kind::swept_for(purpose)[0], slot: 0, store_key };
            return Some(Self { location, due: 0, purposes: flag(purpose) });
        }
        let due = record::due_since(bytes)?;
        let (has_value, is_settled) = (!record::outline(bytes)?.1, record::is_settled(bytes));
        let mut purposes = flag(Purpose::Remove);
        if has_value {
            purposes |= flag(if is_settled.is_some() { Purpose::StripStrong } else { Purpose::Strip });
        }
        let kind = if is_settled == Some(false) {
            purposes |= flag(Purpose::Settle);
            Kind::Other
        } else if !has_value {
            Kind::Tombstone
        } else if record::newest_clock(bytes) < Some(due) {
            Kind::Expiring
        } else {
            Kind::Other
        };
        Some(Self { location: Location { kind, slot: slot_of(due), store_key }, due, purposes })
    }

    /// The entry as a sweep sees it, which decodes the record and knows the conflict rules. A counter is never stripped,
    /// for example, and concurrent versions that show a value are not due until one expires.
    pub(crate) fn refined(mut self, filter: &Filter, bytes: &[u8]) -> Option<Self> {
        if matches!(self.location.kind, Kind::Unfinished | Kind::Saved) {
            return Some(self);
        }
        let store_key = self.location.store_key;
        for purpose in [Purpose::Strip, Purpose::StripStrong, Purpose::Settle] {
            let ever = Filter::new(Scope::All, Horizon { expired: u64::MAX, written: u64::MAX }, purpose);
            if self.purposes & flag(purpose) != 0 && ever.select(&store_key, bytes).is_none() {
                self.purposes &= !flag(purpose);
            }
        }
        Some(Self { due: filter.due_since(&store_key, bytes)?, ..self })
    }

    pub(crate) fn is_due(&self, filter: &Filter) -> bool {
        self.purposes & flag(filter.purpose) != 0 && self.due <= self.location.kind.due_until(filter.horizon)
    }

    pub(crate) fn encode(&self) -> Bytes {
        [&self.due.to_le_bytes()[..], &[self.purposes]].concat().into()
    }

    /// A malformed value is always due, which has it corrected.
    pub(crate) fn decode(location: Location, value: &[u8]) -> Self {
        match value.split_first_chunk() {
            Some((due, &[purposes])) => Self { location, due: u64::from_le_bytes(*due), purposes },
            _ => Self { location, due: 0, purposes: u8::MAX },
        }
    }
}

pub(crate) fn slot_of(clock: u64) -> u32 {
    ((clock >> 32) as u32).min(OVERDUE - 1)
}

fn flag(purpose: Purpose) -> u8 {
    match purpose {
        Purpose::Remove => 1,
        Purpose::Strip => 2,
        Purpose::StripStrong => 4,
        Purpose::Settle => 8,
        Purpose::Finish => 16,
        Purpose::Release => 32,
    }
}
