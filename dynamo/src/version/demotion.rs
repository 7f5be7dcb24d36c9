//! *Demotion* is the first step of reaping an `lww` key: its dead writes get clocks below those of all other writes.
//!
//! A write at an owner that has removed a record cannot replace the copies of other owners, so it must outrank them. An
//! owner that has only demoted the record still has its dots, so a write that has read them replaces every copy.
//! A merge with the original undoes a demotion, as it undoes a removal. That keeps a concurrent touch,
//! and keeps losers hidden.

use super::{Object, Version};

/// The clock of the last write. The others get 0, so that it stays the last.
pub(crate) const DEMOTED_CLOCK: u64 = 1;

impl Version {
    pub fn is_demoted(&self) -> bool {
        self.clock <= DEMOTED_CLOCK && (self.content.bytes().is_none() || self.expires != 0)
    }
}

impl Object {
    /// Whether it could hide a concurrent write where the last writer wins.
    pub(crate) fn needs_demotion(&self) -> bool {
        self.register.is_none() && self.last_write().is_some_and(|last| !last.is_demoted())
    }

    /// Demotes an object that is dead at `clock`, and frees its values.
    pub fn demote(&mut self, clock: u64) {
        let last = self.last_write().map(|last| last.dot);
        self.strip(clock);
        for version in self.versions.iter_mut().filter(|version| version.competes()) {
            version.clock = if Some(version.dot) == last { DEMOTED_CLOCK } else { 0 };
        }
    }
}
