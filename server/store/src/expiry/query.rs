//! Finds the due entries of a key range in the expiry index. The index is ordered by time slot and then by key, so this
//! seeks to the range in each slot that is due.

use std::{collections::BTreeSet, ops::ControlFlow};

use dynamo::{
    ident::StoreKey,
    reap::{Filter, PAGE_RECORDS_MAX},
};

use super::entry::{Entry, Kind, Location, OVERDUE, slot_of};
use crate::{
    lmdb::{
        schema::{EXPIRY, TREES},
        tables::Tables,
    },
    wal::read_view::{ReadError, View},
};

/// Maximum number of entries read from one slot per page of results, even if none is due.
const SLOT_ENTRIES_MAX: usize = 16 * PAGE_RECORDS_MAX;

/// Maximum number of due slots (over two hours' worth) before the backlog is merged into one slot. Each slot costs one
/// or two seeks per page of results.
pub(crate) const SLOTS_MAX: usize = 128;

pub(crate) struct DuePage {
    /// The due entries, in key order. A key appears twice only if it has an obsolete entry.
    pub(crate) entries: BTreeSet<(StoreKey, Location)>,
    /// The page has all due entries up to this key.
    pub(crate) last: StoreKey,
    pub(crate) has_backlog: bool,
    /// Number of entries visited. `deleted` counts those that are deleted only in the memtables so far.
    pub(crate) visited: usize,
    pub(crate) deleted: u64,
}

impl DuePage {
    pub(crate) fn read(
        view: &View<'_, Tables>,
        filter: &Filter,
        first: StoreKey,
        last: StoreKey,
    ) -> Result<Self, ReadError> {
        let mut page = Self { entries: BTreeSet::new(), last, has_backlog: false, visited: 0, deleted: 0 };
        for &kind in Kind::swept_for(filter.purpose) {
            let (last_slot, mut slot, mut seeks) = (slot_of(kind.due_until(filter.horizon)), 0, 0);
            while let Some(next) = page.read_slot(view, filter, Location { kind, slot, store_key: first })? {
                slot = if next > last_slot { OVERDUE } else { next };
                seeks += 1;
            }
            page.has_backlog |= seeks > SLOTS_MAX;
        }
        Ok(page)
    }

    /// Reads the due entries of one slot. Returns the next slot of the same kind that may have entries.
    fn read_slot(
        &mut self,
        view: &View<'_, Tables>,
        filter: &Filter,
        from: Location,
    ) -> Result<Option<u32>, ReadError> {
        let (visited_max, mut next) = (self.visited + SLOT_ENTRIES_MAX, None);
        let visit = |key: &[u8], value: Option<&[u8]>| {
            self.visited += 1;
            let Some(location) = Location::decode(key).filter(|location| *location >= from) else {
                // A damaged key must not hide the entries after it.
                return if key.starts_with(&EXPIRY) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) };
            };
            if location > (Location { store_key: self.last, ..from }) {
                let following = from.slot.checked_add(1).filter(|_| location.kind == from.kind);
                next = following.map(|slot| slot.max(location.slot));
                return ControlFlow::Break(());
            }
            self.deleted += u64::from(value.is_none());
            if value.is_some_and(|value| Entry::decode(location, value).is_due(filter)) {
                self.insert(location);
            }
            if self.visited >= visited_max {
                self.end_at(location.store_key);
            }
            ControlFlow::Continue(())
        };
        // Unlike a plain walk, this one visits deleted entries, and so can stop among them.
        view.walk_verified(TREES, &from.encode(), true, |_, _| true, visit)?;
        Ok(next)
    }

    fn insert(&mut self, location: Location) {
        self.entries.insert((location.store_key, location));
        let excess = self.entries.len().checked_sub(PAGE_RECORDS_MAX);
        if let Some(&(last, _)) = excess.and_then(|excess| self.entries.iter().nth_back(excess)) {
            self.end_at(last);
        }
    }

    fn end_at(&mut self, last: StoreKey) {
        self.last = self.last.min(last);
        while self.entries.last().is_some_and(|(store_key, _)| *store_key > self.last) {
            self.entries.pop_last();
        }
    }
}
