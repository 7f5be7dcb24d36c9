//! Demotion, the first step of purging a deleted or expired key in a last-writer-wins bucket. It lowers the clocks of
//! the key's dead versions below those of all other writes.
//!
//! Owners do not purge a record at the same moment. A write on an owner that has already purged it cannot causally
//! replace the other owners' copies, so it must beat them by its clock. An owner that has only demoted the record still
//! has its version IDs, so a write that has read them replaces every copy.
//!
//! Merging with the original record undoes a demotion, just as it undoes a removal. This preserves a concurrent TTL
//! extension (a touch), and keeps values that lost to the dead write hidden.

use super::{Object, Version};

/// The clock assigned to the latest write. The other writes get 0, so that it remains the latest.
pub(crate) const DEMOTED_CLOCK: u64 = 1;

impl Version {
    pub fn is_demoted(&self) -> bool {
        self.clock <= DEMOTED_CLOCK && (self.content.bytes().is_none() || self.expires != 0)
    }
}

impl Object {
    /// Whether the object could hide a concurrent write under last-writer-wins.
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
