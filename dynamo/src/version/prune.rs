//! Shrinks an object that has reached its size limits, by dropping versions that do not affect reads. Under
//! last-writer-wins these are the losing versions. Otherwise they are tombstones, expired values and extra copies of
//! the same value.
//!
//! Only the replica that creates a new version prunes; merges never do. The object's version vector still covers the
//! pruned versions, so every other replica, of any release, drops them as if they had been overwritten. A version is
//! pruned only in favor of one that is higher in a total order, so replicas that prune concurrently never drop each
//! other's survivors. For the same reason, pruned writes are not recorded as overwritten: that would also drop the
//! duplicates that their retries created, which may be the survivors elsewhere. One entry only marks the list
//! of overwritten operations as incomplete. Before a replica drops a sibling with a TTL, it reads from the other owners,
//! since it may have missed an extension of that TTL.

use alloc::vec::Vec;

use super::{Content, Dot, Object, OverwrittenOperation, SPENT_MAX, Version};
use crate::{
    bug::{self, Bug},
    layout::ConflictRule,
};

/// How many of the newest shadowed versions are kept if the limits allow. This gives their writes the same retry
/// deduplication window as overwritten ones.
pub const HIDDEN_KEPT: usize = SPENT_MAX;

/// Stands for all pruned writes among the overwritten operations. Every release merges and evicts it like the
/// fingerprint of a write.
const PRUNED_MARK: u64 = u64::MAX;

/// A version that is about to be minted, and has no dot yet.
#[derive(Clone, Copy, Debug)]
pub struct NewVersion<'c> {
    pub clock: u64,
    /// The clock at which it expires; 0 for never.
    pub expires: u64,
    pub content: &'c Content,
}

impl Object {
    /// Drops the versions that would not affect a read at the clock `now` once `new` is added, oldest first. The newest
    /// [`HIDDEN_KEPT`] of them are dropped only as far as needed to satisfy `has_room`.
    pub fn prune(&mut self, rule: ConflictRule, now: u64, new: NewVersion<'_>, has_room: impl Fn(&Self) -> bool) {
        let hidden = self.versions.iter().filter(|version| !self.is_needed(version, rule, now, new));
        let mut hidden: Vec<(u64, Dot)> = hidden.map(rank).collect();
        hidden.sort_unstable();
        let surplus = hidden.len().saturating_sub(HIDDEN_KEPT);
        for (dropped, (_, dot)) in hidden.into_iter().enumerate() {
            if dropped >= surplus && has_room(self) {
                return;
            }
            self.discard(|version| version.dot == dot);
        }
    }

    /// Drops versions that no write has replaced. Returns whether there were any.
    pub fn discard(&mut self, is_dropped: impl Fn(&Version) -> bool) -> bool {
        let dropped = self.versions.extract_if(.., |version| is_dropped(version));
        let Some(clock) = dropped.map(|version| version.clock).max() else { return false };
        if !bug::is_on(Bug::PruningLeavesNoMark) {
            let clock = self.spent.first().map_or(clock, |latest| latest.clock.max(clock));
            self.remember(OverwrittenOperation { clock, hash: PRUNED_MARK });
            self.forget_spent();
        }
        true
    }

    /// Whether a version was pruned during the time that the list of overwritten operations covers.
    pub(crate) fn has_pruned(&self) -> bool {
        self.is_spent(PRUNED_MARK)
    }

    /// Drops the bytes of the values that have expired at `clock`. Their versions remain as tombstones with an expiry,
    /// which cover and hide the same versions as before, and replace the unstripped copies in a merge. A counter, set
    /// or map is not stripped, because even an expired one takes part in the join with a concurrent version.
    pub fn strip(&mut self, clock: u64) {
        for version in self.versions.iter_mut().filter(|version| version.is_expired(clock) && version.may_be_stripped())
        {
            version.content = Content::Tombstone;
        }
    }

    /// The latest version is always needed, because it may hide others. For equal values, clients report the latest
    /// clock and the latest expiry.
    fn is_needed(&self, version: &Version, rule: ConflictRule, now: u64, new: NewVersion<'_>) -> bool {
        let is_before_new = version.clock < new.clock;
        if !is_before_new && self.last_write().is_none_or(|last| rank(last) <= rank(version)) {
            return true;
        }
        let is_hidden =
            rule == ConflictRule::LastWriterWins || version.content.bytes().is_none() || version.is_expired(now);
        if is_hidden && !version.is_state() {
            return false;
        }
        let is_equal = |content: &Content| content.digest() == version.content.digest() && *content == version.content;
        let has_later = (is_before_new && is_equal(new.content))
            || self.versions.iter().any(|other| rank(other) > rank(version) && is_equal(&other.content));
        let lifetime = |version: &Version| (end_of_life(version.expires), rank(version));
        let is_outlived_by_new = (end_of_life(new.expires), new.clock) > (end_of_life(version.expires), version.clock);
        let is_outlived = (is_outlived_by_new && is_equal(new.content))
            || self.versions.iter().any(|other| lifetime(other) > lifetime(version) && is_equal(&other.content));
        !(has_later && is_outlived)
    }
}

impl Version {
    pub(crate) fn may_be_stripped(&self) -> bool {
        !self.is_emptied() && !self.is_state()
    }
}

/// The order in which the last writer wins.
fn rank(version: &Version) -> (u64, Dot) {
    (version.clock, version.dot)
}

fn end_of_life(expires: u64) -> u64 {
    if expires == 0 { u64::MAX } else { expires }
}
