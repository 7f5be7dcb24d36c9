//! Revisions, which record that an `expire` call has set or shortened the TTL of a plain value outside strong buckets.
//!
//! As when a TTL is extended (a touch), the version keeps its ID, clock and operation ID, and no version is added or
//! removed. Every write therefore replaces or hides exactly what it would have without the call. Revisions only decide
//! which expiry a merge keeps.

use alloc::vec::Vec;

use super::{Dot, Object, Version, guard::Guard};
use crate::hlc;

/// One change of a version's TTL. Of two revisions of the same version, a merge keeps the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision {
    /// Higher than the clocks of the revisions that the call has seen, and of its own earlier attempts.
    pub clock: u64,
    /// A unique ID that belongs to no version. Watches and sessions recognize the change by it.
    pub dot: Dot,
}

impl Object {
    pub(super) fn revision(&self, version: Dot) -> Option<Revision> {
        self.guard.as_ref()?.revisions.get(&version).copied()
    }

    /// The dot of a version's revision, or else its own.
    pub(crate) fn change_dot(&self, version: &Version) -> Dot {
        self.revision(version.dot).map_or(version.dot, |revision| revision.dot)
    }

    /// The clock that a new revision must exceed. Revisions are a millisecond apart, the precision of initial ballots.
    pub(crate) fn revised_at(&self) -> u64 {
        let revisions = self.guard.iter().flat_map(|guard| guard.revisions.values());
        revisions.map(|it| it.clock.saturating_add(hlc::clock_of(1))).max().unwrap_or(0)
    }

    /// Sets a new expiry on the selected versions, except those that already have this revision or a later one.
    pub(crate) fn revise(&mut self, revision: Revision, expires: u64, is_selected: impl Fn(&Version) -> bool) {
        self.context.add(revision.dot);
        let revisions = &mut self.guard.get_or_insert_default().revisions;
        for version in self.versions.iter_mut().filter(|version| is_selected(version)) {
            if revisions.get(&version.dot) < Some(&revision) {
                revisions.insert(version.dot, revision);
                version.expires = expires;
            }
        }
    }

    /// Applies each revision to the duplicates of its version, which would otherwise restore the old TTL.
    pub(super) fn revise_duplicates(&mut self) {
        let named = self.versions.iter().filter(|version| !version.op_id.is_none());
        let revised: Vec<_> = named.filter_map(|it| Some((self.revision(it.dot)?, it.clone()))).collect();
        for (revision, version) in revised {
            self.revise(revision, version.expires, |duplicate| {
                duplicate.op_id == version.op_id
                    && duplicate.content.bytes().is_some()
                    && (version.is_stripped() || duplicate.content.digest() == version.content.digest())
            });
        }
    }

    /// Drops the revisions whose versions are gone.
    pub(crate) fn forget_revisions(&mut self) {
        let Some(guard) = self.guard.as_mut().filter(|guard| !guard.revisions.is_empty()) else { return };
        guard.revisions.retain(|dot, _| self.versions.iter().any(|version| version.dot == *dot));
        if **guard == Guard::default() {
            self.guard = None;
        }
    }
}
