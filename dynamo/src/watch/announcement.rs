//! Announcements of old writes from other regions.
//!
//! Such a write can reach one owner by import and the others by repairs, which are not logged. So a gateway first
//! announces it to a majority. Until an owner logs the write, watches count its announcement toward a majority of gaps.
//! An announcement has no value, and never becomes an event.

use alloc::{collections::BTreeMap, vec::Vec};

use bytes::Bytes;

use super::log::LATE_MS;
use crate::{hlc, ident::StoreKey, record, version::Dot};

/// How long after its announcement an import may still be stored: twice the timeout of a call between regions. A sweep
/// alone does not cover that, because the watch of a segment may not read the gateway.
pub(super) const IMPORT_MS: u64 = 30_000;

/// Most announcements that a log tracks separately: a few batches of imports, in about 3 MB.
const PENDING_MAX: usize = 16_384;

/// The default stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// Its position in the node's log.
    pub position: u64,
    /// By the node's wall clock.
    pub at_ms: u64,
}

/// The announcements of writes that a node has not logged.
#[derive(Debug, Default)]
pub(super) struct Pending {
    positions: BTreeMap<StoreKey, Vec<(Dot, u64)>>,
    /// By position. One that `positions` lacks stands for all earlier ones.
    times_ms: BTreeMap<u64, u64>,
}

/// The writes to announce before a record is imported: none if a repair would be logged too, or if it is a register.
pub fn late_writes(store_key: &StoreKey, bytes: &Bytes, now_ms: u64) -> Option<Vec<Dot>> {
    record::newest_clock(bytes).filter(|clock| now_ms > hlc::wall_ms_of(*clock) + LATE_MS)?;
    let object = record::decode(store_key, bytes).ok()?.object;
    object.register.is_none().then(|| object.versions.iter().map(|version| object.change_dot(version)).collect())
}

impl Pending {
    /// Stands for any announcements up to this one.
    pub(super) fn up_to(Announcement { position, at_ms }: Announcement) -> Self {
        Self { positions: BTreeMap::new(), times_ms: [(position, at_ms)].into() }
    }

    pub(super) fn add(&mut self, store_key: StoreKey, dot: Dot, Announcement { position, at_ms }: Announcement) {
        if self.times_ms.len() >= PENDING_MAX {
            *self = Self::up_to(self.newest());
        }
        self.positions.entry(store_key).or_default().push((dot, position));
        self.times_ms.insert(position, at_ms);
    }

    /// Calls `dot`, which decodes a record, only for a key with announcements.
    pub(super) fn remove(&mut self, store_key: &StoreKey, dot: impl FnOnce() -> Option<Dot>) {
        let Some(writes) = self.positions.get_mut(store_key) else { return };
        let dot = dot();
        for (_, position) in writes.extract_if(.., |(announced, _)| Some(*announced) == dot) {
            self.times_ms.remove(&position);
        }
        if writes.is_empty() {
            self.positions.remove(store_key);
        }
    }

    pub(super) fn newest(&self) -> Announcement {
        self.times_ms.last_key_value().map(|(&position, &at_ms)| Announcement { position, at_ms }).unwrap_or_default()
    }
}
