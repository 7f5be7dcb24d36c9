//! Lets a map's put that a fallback has applied replace the owners' increments, which it could not read.
//!
//! Increments add to an integer that was put, so setting a count of 3 to 5 would otherwise give 8. The fallback marks its
//! state. When the versions are joined, the put removes the increments of each version that was written before it. A version
//! that was written later is concurrent in time too, and its increments count.

use alloc::{collections::BTreeSet, vec::Vec};

use bytes::Bytes;

use super::{
    Entry, Item, Kind, State,
    attempts::Note,
    integer,
    retention::FALLBACK_PUT_LANE,
    update::{Attempt, Change, Update},
};

impl State {
    /// To be called after an attempt. The lane's mark has the clock of the first such put as its tick. An owner's update
    /// has made the removals, and drops the mark.
    pub(super) fn record_fallback_put(&mut self, update: &Update, attempt: &Attempt) {
        if !attempt.is_by_fallback {
            return self.clear_lane(FALLBACK_PUT_LANE);
        }
        let puts_integer = |change: &Change| matches!(change, Change::Put(_, json) if integer(json).is_some());
        if self.first_fallback_put().is_none()
            && update.changes.iter().any(puts_integer)
            && let Some(dot) = self.dot_of(attempt)
        {
            self.replace_lane(FALLBACK_PUT_LANE, dot, 0, attempt.clock);
        }
    }

    /// The counted fields of `other`, a version with this clock, that fallbacks have since put into this state.
    pub(super) fn fields_put_over(&self, other: &Self, other_clock: u64) -> Vec<Bytes> {
        let Some(first) = self.first_fallback_put() else { return Vec::new() };
        let is_later_put = |entry: &&Entry| {
            matches!(entry.item, Item::Register { clock, .. } if clock >= first && clock > other_clock)
                && !other.has_seen(entry.dot)
        };
        let is_counted = |put: &&Entry| {
            let rest = &other.entries[other.entries.partition_point(|entry| entry.field < put.field)..];
            let mut field = rest.iter().take_while(|entry| entry.field == put.field);
            field.any(|entry| entry.is_increment() && !self.has_seen(entry.dot))
        };
        self.entries.iter().filter(is_later_put).filter(is_counted).map(|put| put.field.name.clone()).collect()
    }

    /// Removes the increments of these fields, as a put does. Other puts stay, and lose by their clocks.
    pub(super) fn remove_increments(&mut self, names: &BTreeSet<Bytes>, attempt: &Attempt) {
        let (dot, mut entries) = (self.begin(attempt), Vec::with_capacity(self.entries.len()));
        for field in self.by_field() {
            if names.contains(&field[0].field.name) && field[0].field.kind == Kind::Map {
                entries.extend(field.iter().filter(|entry| matches!(entry.item, Item::Register { .. })).cloned());
                entries.extend(self.remains(field, dot, true));
            } else {
                entries.extend_from_slice(field);
            }
        }
        entries.sort();
        entries.dedup();
        self.entries = entries;
    }

    fn first_fallback_put(&self) -> Option<u64> {
        self.lane(FALLBACK_PUT_LANE).map(|mark| mark.tick).min()
    }
}

impl Entry {
    fn is_increment(&self) -> bool {
        matches!(self.item, Item::Share { .. } | Item::Pending { .. } | Item::Note(Note { amount: Some(_), .. }))
    }
}
