//! Announcements: placeholders in a node's watch log for writes that may be logged by only a minority of the owners.
//! They let a watch detect that it may have missed such a write. An announcement has no value, and never becomes an
//! event.
//!
//! There are two cases. An old write from another region can reach one owner directly and the others by repair, which
//! is not logged for old writes. The node that receives it therefore announces it to a majority first. A write is also
//! announced to a *witness* (an owner that forwards a write and confirms the second copy itself) that has stored only a
//! later version.
//!
//! A watch fails when a majority of a key's owners have *gaps*, parts of their logs that it could not read. Until an
//! owner logs the announced write, its announcement counts toward that majority.

use alloc::{collections::BTreeMap, vec::Vec};

use bytes::Bytes;

use super::log::{LATE_MS, LoggedWrite};
use crate::{
    hlc,
    ident::{StoreKey, WriteId},
    record,
    version::Dot,
};

/// How long after its announcement an import may still be stored: twice the timeout of a call between regions. A sweep
/// alone does not cover that, because the watch of a segment may not read the gateway.
pub(super) const IMPORT_MS: u64 = 30_000;

/// The maximum number of announcements that a log tracks separately: a few batches of imports, in about 3 MB.
const PENDING_MAX: usize = 16_384;

/// An announcement in one node's log. The default value means that there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// Its position in the node's log.
    pub position: u64,
    /// Its time, by the node's wall clock.
    pub at_ms: u64,
}

/// The write that an announcement is about. Imports sort first, then witnessed writes by clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Import(Dot),
    Witnessed(WriteId),
}

/// The announcements of writes that a node has not logged.
#[derive(Debug, Default)]
pub(super) struct Pending {
    positions: BTreeMap<StoreKey, BTreeMap<Subject, u64>>,
    /// Announcement times by log position. An entry that is missing from `positions` represents all earlier
    /// announcements.
    times_ms: BTreeMap<u64, u64>,
}

/// The writes to announce before a record is imported. `None` if the record is a register, or is recent enough that a
/// repair of it would be logged anyway.
pub fn late_writes(store_key: &StoreKey, bytes: &Bytes, now_ms: u64) -> Option<Vec<Dot>> {
    record::newest_clock(bytes).filter(|clock| now_ms > hlc::wall_ms_of(*clock) + LATE_MS)?;
    let object = record::decode(store_key, bytes).ok()?.object;
    object.register.is_none().then(|| object.versions.iter().map(|version| object.change_dot(version)).collect())
}

impl Pending {
    /// A placeholder that represents all announcements up to this one.
    pub(super) fn up_to(Announcement { position, at_ms }: Announcement) -> Self {
        Self { positions: BTreeMap::new(), times_ms: [(position, at_ms)].into() }
    }

    pub(super) fn add(
        &mut self,
        store_key: StoreKey,
        subject: Subject,
        Announcement { position, at_ms }: Announcement,
    ) {
        if self.times_ms.len() >= PENDING_MAX {
            *self = Self::up_to(self.newest());
        }
        if let Some(earlier) = self.positions.entry(store_key).or_default().insert(subject, position) {
            self.times_ms.remove(&earlier);
        }
        self.times_ms.insert(position, at_ms);
    }

    /// Removes the announcements of a write.
    pub(super) fn remove(&mut self, write: &LoggedWrite) {
        let Some(announced) = self.positions.get_mut(&write.store_key).filter(|it| may_include(it, write)) else {
            return;
        };
        for position in write.subjects().iter().filter_map(|subject| announced.remove(subject)) {
            self.times_ms.remove(&position);
        }
        if announced.is_empty() {
            self.positions.remove(&write.store_key);
        }
    }

    pub(super) fn contains(&self, write: &LoggedWrite) -> bool {
        let announced = self.positions.get(&write.store_key).filter(|it| may_include(it, write));
        announced.is_some_and(|announced| write.subjects().iter().any(|subject| announced.contains_key(subject)))
    }

    pub(super) fn newest(&self) -> Announcement {
        self.times_ms.last_key_value().map(|(&position, &at_ms)| Announcement { position, at_ms }).unwrap_or_default()
    }
}

/// Spares a hot key the decoding of each write: the announcement of a write that never arrives stays pending.
fn may_include(announced: &BTreeMap<Subject, u64>, write: &LoggedWrite) -> bool {
    let (lowest, highest) = write.possible_clocks().into_inner();
    let witnessed = |clock, hash| Subject::Witnessed(WriteId { clock, hash });
    matches!(announced.keys().next(), Some(Subject::Import(_)))
        || announced.range(witnessed(lowest, 0)..=witnessed(highest, u64::MAX)).next().is_some()
}
