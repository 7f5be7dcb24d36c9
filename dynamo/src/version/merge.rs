//! Merges two replicas' versions of one key.
//!
//! There are two steps, with different algebraic properties. [`Object::join`] is a lattice join: commutative,
//! associative and idempotent, unless the key exceeds its limit of pins (remembered retries). [`Object::settle`] then
//! drops *duplicates*: extra versions, created by retries, of a write that is known to have been overwritten. An object
//! remembers only a bounded number of such writes, so whether a duplicate is dropped can depend on the merge order.
//!
//! [`Object::merge`] does both, and is therefore associative only as long as no overwritten write was forgotten and no
//! duplicate had to be kept. Otherwise two merge orders may differ, but only in a duplicate or its pin. Merging their
//! results makes them equal again, because a version stays dropped once either side has seen and dropped it. The
//! same holds for a [lifted](super::EXPIRES_LIFTED) expiry.

use alloc::vec::Vec;
use core::{cmp::Ordering, mem};

use super::{
    Object, OverwrittenOperation, SPENT_MAX, SPENT_RECENT_MAX, SPENT_RECENT_MS, Version, guard::Memory, put::RAISED,
};
use crate::{
    bug::{self, Bug},
    hlc,
};

impl Object {
    /// Merges `other` into this object, and drops versions whose operation either side remembers as overwritten.
    pub fn merge(&mut self, other: &Self) {
        if self.register.is_some() || other.register.is_some() {
            return self.merge_register(other);
        }
        self.unite(other);
        self.settle();
        // If `other` has all versions, they have been merged before.
        if self.versions.len() > 1 && self.versions.iter().any(|version| !other.context.covers(version.dot)) {
            self.lift_ended_ttls();
        }
        self.forget(Memory::DEFAULT);
        self.forget_spent();
    }

    /// The least upper bound: the versions that both have, and those of either side that the other has not seen.
    pub fn join(&mut self, other: &Self) {
        self.unite(other);
        self.forget(Memory::DEFAULT);
        self.forget_spent();
    }

    /// The join, without truncating the list of overwritten operations to its limit.
    fn unite(&mut self, other: &Self) {
        let mut ours = mem::take(&mut self.versions).into_iter().peekable();
        let mut theirs = other.versions.iter().peekable();
        let mut joined = Vec::with_capacity(ours.len().max(theirs.len()));
        loop {
            let order = match (ours.peek(), theirs.peek()) {
                (Some(our), Some(their)) => our.dot.cmp(&their.dot),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => break,
            };
            match order {
                Ordering::Less => joined.extend(ours.next().filter(|version| !other.context.covers(version.dot))),
                Ordering::Greater => {
                    joined.extend(theirs.next().filter(|version| !self.context.covers(version.dot)).cloned());
                }
                Ordering::Equal => {
                    joined.extend(ours.next().zip(theirs.next()).map(|(our, their)| {
                        match self.revision(our.dot).cmp(&other.revision(our.dot)) {
                            Ordering::Less if bug::is_on(Bug::MergeUndoesExpire) => our,
                            Ordering::Less => their.clone(),
                            Ordering::Equal => same_dot(our, their),
                            Ordering::Greater => our,
                        }
                    }));
                }
            }
        }
        self.versions = joined;
        self.context.join(&other.context);
        self.recall(&other.spent);
        self.join_guard(other);
    }

    /// Drops the versions whose operation was overwritten. Their dots remain covered, so other replicas drop them too.
    ///
    /// Two retried writes can overwrite each other at different replicas, so if all are duplicates, the newest stays.
    pub fn settle(&mut self) {
        if self.guard.is_some() {
            self.revise_duplicates();
            self.spend_pins();
        }
        if self.versions.len() < 2 {
            return;
        }
        let duplicates = self.versions.iter().filter(|version| self.is_spent_duplicate(version));
        let mut duplicates: Vec<_> = duplicates.map(|version| (version.clock, version.dot)).collect();
        if duplicates.len() == self.versions.len() {
            duplicates.sort_unstable();
            duplicates.pop();
        }
        if !duplicates.is_empty() {
            self.versions.retain(|version| !duplicates.contains(&(version.clock, version.dot)));
            self.spend_pins();
        }
    }

    /// A duplicate of a write with a write fence gives way only to later clocks. Every write that began after its
    /// acknowledgement has one, and no set of such duplicates can remove each other. Once the key's clocks have fallen,
    /// only its pin can prove a later clock.
    fn is_spent_duplicate(&self, version: &Version) -> bool {
        let pin = self.pin_of(version);
        let is_fenced = pin.is_some_and(|pin| pin.is_fenced);
        let mut trusted = self.spent.iter().take_while(|known| !is_fenced || known.clock & RAISED == 0);
        let entry = version.fingerprint().and_then(|hash| trusted.find(|known| known.hash == hash));
        let clocks = [entry.map(|entry| entry.clock), pin.map(|pin| pin.spent_clock()).filter(|clock| *clock > 0)];
        let Some(overwritten) = clocks.into_iter().flatten().max() else { return false };
        let is_later = |other: &Version| other.clock > version.clock && other.op_id != version.op_id;
        !is_fenced || overwritten > version.clock && self.versions.iter().any(is_later)
    }

    /// Whether different actors have minted its values, so that a put without a context should be minted again.
    pub(crate) fn reveals_missed_write(&self) -> bool {
        let mut actors = self.versions.iter().filter(|it| it.content.bytes().is_some()).map(|it| it.dot.actor);
        actors.next().is_some_and(|first| actors.any(|actor| actor != first))
    }

    /// Whether the operation with this fingerprint is remembered as overwritten.
    pub fn is_spent(&self, fingerprint: u64) -> bool {
        self.spent.iter().any(|known| known.hash == fingerprint)
    }

    /// Adds overwritten operations, with the latest clock for each, in order. The caller cuts them to their limit.
    pub(super) fn recall(&mut self, spent: &[OverwrittenOperation]) {
        // Two replicas remember nearly the same, in the same order: what both have is passed over in one walk.
        let mut at = 0;
        for entry in spent {
            while self.spent.get(at).is_some_and(|known| known > entry) {
                at += 1;
            }
            if self.spent.get(at) == Some(entry) {
                at += 1;
            } else {
                self.remember(*entry);
            }
        }
    }

    /// Adds one overwritten operation, unless it is remembered with a later clock.
    pub(super) fn remember(&mut self, entry: OverwrittenOperation) {
        if let Some(at) = self.spent.iter().position(|known| known.hash == entry.hash) {
            if self.spent[at] >= entry {
                return;
            }
            self.spent.remove(at);
        }
        let at = self.spent.partition_point(|known| *known > entry);
        self.spent.insert(at, entry);
    }

    /// Cuts the overwritten operations to their limit: the latest [`SPENT_MAX`], and those within [`SPENT_RECENT_MS`]
    /// of the latest, up to [`SPENT_RECENT_MAX`]. Keeping the greatest of a union by a total order is itself a join,
    /// and so is keeping what is near its greatest; so the order of merges does not matter.
    pub(super) fn forget_spent(&mut self) {
        let Some(latest) = self.spent.first() else { return };
        let since = hlc::wall_ms_of(latest.clock).saturating_sub(SPENT_RECENT_MS);
        let recent = self.spent.partition_point(|spent| hlc::wall_ms_of(spent.clock) >= since);
        self.spent.truncate(recent.clamp(SPENT_MAX, SPENT_RECENT_MAX));
    }
}

/// Two versions with one dot are the same write, though one may be touched or stripped. The later expiry comes first,
/// because nodes strip copies that have missed a touch. If an actor ever reused a dot, the choice must at least be the
/// same at every replica.
fn same_dot(ours: Version, theirs: &Version) -> Version {
    let rank = |version: &Version| {
        (version.clock, version.op_id, version.expires, version.is_stripped(), version.content.digest())
    };
    if rank(&ours) >= rank(theirs) { ours } else { theirs.clone() }
}
