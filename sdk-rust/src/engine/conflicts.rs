//! Decides what a conflict means for the write of an `update` outside strong buckets. The update calls its function
//! again only if the write is certainly stored nowhere, because the function must never receive its own result.

use dynamo::layout::{ConflictRule, Layout};

use super::{link::LinkId, table::Entry};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterConflict {
    /// The write fails, with `maybe_applied` if an earlier attempt may be stored.
    Fail,
    /// The write is sent again without its condition. Replicas recognize it if an earlier attempt is stored.
    WriteAsSibling,
}

impl Entry {
    /// Handles the conflict of the latest attempt. `may_have_forgotten` is whether the node can't rule out an earlier one.
    pub(super) fn note_conflict(
        &mut self,
        may_have_forgotten: bool,
        first_owner: Option<LinkId>,
        layout: &Layout,
    ) -> AfterConflict {
        if !self.maybe_applied {
            self.maybe_applied = may_have_forgotten;
            return AfterConflict::Fail;
        }
        // Any other node may have forwarded an attempt.
        let has_one_coordinator = self.asked.iter().chain(&self.last).all(|link| Some(*link) == first_owner);
        if has_one_coordinator && !self.has_failed_in_doubt && !self.has_moved {
            // The node has stored a write fence against the attempts that are still on their way to it.
            self.maybe_applied = may_have_forgotten;
            return AfterConflict::Fail;
        }
        let operation = &mut self.submission.operation;
        let bucket = layout.bucket(str::from_utf8(&operation.address.bucket).unwrap_or_default());
        // Under `lww`, the write would hide the version that it conflicts with.
        if bucket.conflict_rule != ConflictRule::Siblings {
            return AfterConflict::Fail;
        }
        operation.consistency.is_for_update = false;
        AfterConflict::WriteAsSibling
    }
}
