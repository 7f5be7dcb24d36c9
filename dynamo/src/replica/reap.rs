//! Applies tombstone garbage collection (*reaping*) to one record. [`crate::reap`] decides when that is safe. This
//! module only ensures that the record is still the one that was checked.
//!
//! A record that has only tombstones and expired values is removed, or first *demoted* to the lowest clocks so that a
//! leftover copy cannot hide a later put. The other operations *strip* the bytes of expired values, *collapse* values
//! that no read can return into dead ones, and release *pins* (entries that remember retried writes).

use super::{
    ReplicaReply, Rows, StoredRecord,
    apply::{PreviousRecord, Work},
};
use crate::{
    bug::{self, Bug},
    layout::ConflictRule,
    operation::{ErrorCode, Failure},
    version::Object,
};

impl<R: Rows> Work<'_, R> {
    pub(super) fn reap(self, stored: Option<StoredRecord>, digest: u128, clock: u64) -> Result<ReplicaReply, R::Error> {
        let Some(stored) = stored else {
            // Already removed, or never stored here.
            return Ok(ReplicaReply::Stored);
        };
        if stored.record.object.has_pins(digest) {
            return self.rewrite(stored, |object| object.release_pins(digest));
        }
        let before = PreviousRecord::of(&stored);
        let is_unchanged = [digest, !digest].contains(&before.digest);
        if is_unchanged {
            let Object { versions, spent, .. } = &stored.record.object;
            let clocks = versions.iter().map(|version| version.clock).chain(spent.iter().map(|spent| spent.clock));
            self.replica.reaped_clock = clocks.fold(self.replica.reaped_clock, u64::max);
        }
        // Only the sweep knows the conflict rule. A record that is hidden under any rule is also hidden under the one
        // used here.
        let is_hidden = before.digest == !digest && stored.record.object.is_hidden(ConflictRule::LastWriterWins, clock);
        if is_hidden && !bug::is_on(Bug::ReapHiddenAtOnce) {
            return self.rewrite(stored, |object| object.collapse(clock));
        }
        if !is_unchanged && !bug::is_on(Bug::ReapChanged) {
            return Ok(refuse("the record has changed since it was checked; nothing was done, check it again"));
        }
        if !stored.record.object.is_settled() {
            return Ok(refuse(
                "another write to the key may be in flight; nothing was done, delete the key again first",
            ));
        }
        // New owners copy the floor when they set the partition's view fence, so the floor must not rise afterwards.
        let is_moving = self.replica.partitions.get(&self.partition).is_some_and(|row| row.view.lo != row.view.hi);
        if is_moving && (stored.record.object.register.is_some() || stored.record.object.write_fence() > 0) {
            return Ok(refuse("the key's partition is moving; nothing was done, reap again when the ring is stable"));
        }
        if !is_hidden && stored.record.object.live().any(|version| !version.is_expired(clock)) {
            return Ok(refuse("the record has a live version; nothing was done, delete it first"));
        }
        if before.digest == !digest && !is_hidden && stored.record.object.needs_demotion() {
            return self.rewrite(stored, |object| object.demote(clock));
        }
        // The actor is kept: its next dot on this key covers only versions that are dead. A new actor for each removal
        // would grow the context of every live key of the partition.
        self.changed.insert(self.partition);
        if let Some(row) = self.replica.partitions.get_mut(&self.partition) {
            row.records = row.records.saturating_sub(1);
            row.deleted = row.deleted.saturating_sub(u64::from(before.is_deleted));
            row.sum = row.sum.wrapping_sub(before.digest);
            row.floor.raise(&stored.record.object);
        }
        self.rows.remove_record(&self.store_key)?;
        self.rows.changed(&self.store_key, Some(before.digest), None)?;
        Ok(ReplicaReply::Stored)
    }

    pub(super) fn strip(self, stored: Option<StoredRecord>, clock: u64) -> Result<ReplicaReply, R::Error> {
        let Some(stored) = stored.filter(|stored| stored.record.object.register.is_none()) else {
            return Ok(ReplicaReply::Absent);
        };
        self.rewrite(stored, |object| object.strip(clock))
    }
}

fn refuse(message: &'static str) -> ReplicaReply {
    ReplicaReply::Failed(Failure::new(ErrorCode::InvalidRequest, message))
}
