//! The condition on the write of a read-modify-write (`update`): the coordinator's replica refuses it if it holds a
//! version that the client has not read. The client then reads again, so no update overwrites or hides another.
//!
//! This is not consensus. It orders the updates that one node coordinates, and those of two nodes become siblings.

use super::{MintBasis, Pinning, Write};
use crate::{
    bug::{self, Bug},
    hlc,
    operation::{ErrorCode, Failure, inherited_expiry},
    version::{CausalContext, Object, SPENT_MAX, Version, guard::Memory},
};

/// Checks the condition of a write that the replica does not recognize as a retry, if it has one.
pub(super) fn apply(object: &Object, write: &mut Write, memory: Memory, reaped_clock: u64) -> Result<(), Failure> {
    let (Some(condition), MintBasis::Context(seen)) = (write.fencing.condition, &write.basis) else { return Ok(()) };
    // The key may have been deleted and reaped since an earlier attempt, unless it still has just what was read.
    let may_be_reaped = condition.retried_since.is_some_and(|since| (1..=reaped_clock).contains(&since))
        && !bug::is_on(Bug::UpdateIgnoresReaping);
    if may_be_reaped && object.versions.is_empty() {
        let message = "the key may have been deleted since this update began; nothing was written";
        return Err(Failure::new(ErrorCode::Conflict, message).after_another());
    }
    let is_unseen = |version: &Version| !seen.context.covers(object.change_dot(version));
    if object.versions.iter().any(is_unseen) && !bug::is_on(Bug::UpdateIgnoresUnseenVersion) {
        let message = "another client has written the key since this update read it; nothing was written. Try again";
        let conflict = Failure::new(ErrorCode::Conflict, message);
        let is_certain = condition
            .retried_since
            .is_none_or(|since| remembers(object, since, memory) && lists_every_removal(object, &seen.context));
        return Err(if is_certain && !may_be_reaped { conflict } else { conflict.after_another() });
    }
    // A touch adds no version, so it may have moved the expiry that the write inherits.
    if is_inherited(write.expires) {
        let present = object.present(write.rule, hlc::clock_of(write.wall_ms));
        write.expires = inherited_expiry(present.map(|version| version.expires).fold(write.expires, u64::max));
    }
    Ok(())
}

impl Write {
    /// The write fence that the retry of an update stores even if it conflicts. Its client concludes that no attempt
    /// has an effect, but the version that it conflicts with may be reaped before an earlier attempt arrives.
    pub(super) fn fence_on_conflict(&self) -> Option<u64> {
        let Pinning::Fenced { after } = self.fencing.pinning else { return None };
        (self.fencing.condition.is_some() && !bug::is_on(Bug::ConflictStoresNoFence)).then_some(after)
    }

    /// Whether it could undo an acknowledged touch, and so end the key early.
    pub(crate) fn may_undo_touch(&self) -> bool {
        is_inherited(self.expires)
            && !self.fencing.is_caught_up
            && self.fencing.condition.is_some_and(|it| it.may_lack_touch)
    }
}

pub(super) fn unknown_expiry() -> Failure {
    Failure::new(
        ErrorCode::Unavailable,
        "an update keeps its key's TTL, which this node can't confirm without a majority of the owners; nothing was \
         written. Try again, or give the update a TTL",
    )
}

/// Extends the values that have inherited their expiry since a touch read `touched`. Returns whether there were any.
pub(super) fn extend_updates(object: &mut Object, touched: &Object, expires: u64) -> bool {
    let mut has_extended = false;
    for version in object.versions.iter_mut().filter(|version| !touched.context.covers(version.dot)) {
        let is_plain = version.content.bytes().is_some() && !version.is_state() && !version.is_emptied();
        if is_plain && is_inherited(version.expires) && version.expires < expires {
            version.expires = inherited_expiry(expires);
            has_extended = true;
        }
    }
    has_extended
}

fn is_inherited(expires: u64) -> bool {
    expires != 0 && expires == inherited_expiry(expires)
}

/// Whether the object still lists every operation that was overwritten after this clock. The oldest are dropped first.
fn remembers(object: &Object, since: u64, memory: Memory) -> bool {
    let is_complete = object.spent.len() < SPENT_MAX.min(memory.spent_max);
    since != 0 && (is_complete || object.spent.last().is_some_and(|oldest| oldest.clock < since))
}

/// Whether each version that was written since a read, and is gone, has entered the list of overwritten operations.
///
/// A pruned one has not. Nor has one that another replica removed without ever holding it, under a context that covered
/// it but no longer showed it. That takes a second actor, because the first holds every version that it mints.
fn lists_every_removal(object: &Object, seen: &CausalContext) -> bool {
    let writers = object.context.iter().filter(|(actor, seq)| *seq > seen.seen(*actor)).count();
    !object.has_pruned() && (writers <= 1 || bug::is_on(Bug::UpdateTrustsOtherCoordinator))
}
