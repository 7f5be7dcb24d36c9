//! The hint store's writer thread, the only one that changes hints. It follows the same rules as a shard's writer
//! ([`crate`]): it acknowledges a hint only after its commit has returned, never commits again after a failed commit,
//! and gives every dequeued operation exactly one result.

use std::{
    panic::{self, AssertUnwindSafe},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use dynamo::{
    hint::{HintOperation, HintTable},
    operation::{ErrorCode, Failure},
    replica::ReplicaReply,
};

use super::{
    environment::{HintTables, NAME},
    rows::{Changes, StoredHints},
    shared::SharedHints,
};
use crate::{
    disk::ballast::Ballast,
    error,
    group_commit::{
        queue::{Group, GroupLimits, Payload},
        replies::GroupReplies,
    },
    limits::GROUP_BYTES_MAX,
    lmdb::space::{DELETES_AT_ONCE, Pressure, Space, SpaceNeeded},
    wal::{
        abort_reason::{self, AbortReason},
        commit_log::CommitLog,
    },
};

/// Maximum number of operations in one group commit. At this size the flushes cost less than writing the pages, and the
/// first operation does not wait long for the last. A shard takes larger groups, but hints arrive only for the few
/// nodes that are down.
const GROUP_OPERATIONS_MAX: usize = 1_024;

const LIMITS: GroupLimits =
    GroupLimits { writes: GROUP_OPERATIONS_MAX, bytes: GROUP_BYTES_MAX, shared_writes: GROUP_OPERATIONS_MAX / 8 };

/// How often an idle writer tries to restore the ballast (a file of reserved disk space).
const IDLE: Duration = Duration::from_secs(5);

/// The retry delay when the hint store is full. Its share of the disk does not grow, but hinted handoff to returning
/// nodes empties it within seconds.
const FULL_RETRY_MS: u32 = 1_000;

pub(super) struct HintWriter {
    pub(super) shared: Arc<SharedHints>,
    pub(super) hint_table: HintTable,
    pub(super) log: CommitLog<HintTables>,
    pub(super) space: Space,
    pub(super) ballast: Arc<Ballast>,
}

/// An operation with its number in the group.
type NumberedOperation = (usize, HintOperation);

impl HintWriter {
    /// Runs until the queue is closed and empty. A panic marks the hint store as failed: dequeued operations are
    /// reported as having an unknown outcome, and queued and later ones as refused.
    pub(super) fn run_guarded(self) {
        let shared = Arc::clone(&self.shared);
        if panic::catch_unwind(AssertUnwindSafe(|| self.run())).is_err() {
            shared.health.failed(NAME, "the hint writer panicked");
            while let Some(group) = shared.queue.take(LIMITS, IDLE) {
                let (mut replies, _) = GroupReplies::new(group.batches);
                replies.end_rest(&ReplicaReply::Failed(error::stopped("its writer panicked")));
            }
        }
    }

    fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        while let Some(group) = shared.queue.take(LIMITS, IDLE) {
            self.serve(group);
            if shared.health.is_sound()
                && let Err(aborted) = self.log.turn(&self.space)
            {
                let _ = aborted.outcome(NAME, &shared.health);
            }
            self.log.pause_if_requested(&mut self.space);
        }
        self.store_all();
        if shared.health.is_sound() {
            self.log.mark_end();
        }
    }

    /// Brings everything into the tables. If that fails, the journal keeps it.
    fn store_all(&mut self) {
        if self.shared.health.is_sound() {
            match self.log.store_all(&self.space) {
                Ok(()) => {}
                Err(AbortReason::Full) => {
                    tracing::warn!("not enough disk space to checkpoint the hints; they remain in their journal")
                }
                Err(aborted) => drop(aborted.outcome(NAME, &self.shared.health)),
            }
        }
    }

    fn serve(&mut self, group: Group<HintOperation>) {
        self.log.check_files(&self.shared.health);
        for done in group.checkpoints {
            self.store_all();
            let _ = done.send(());
        }
        let (mut replies, mut operations) = GroupReplies::new(group.batches);
        if let Some(outcome) = abort_reason::write_refusal(&self.shared.health) {
            replies.end_rest(&outcome);
            return;
        }
        if operations.is_empty() {
            self.ballast.restore();
            if let Ok(usage) = self.log.measure(&self.space) {
                self.shared.gauges.used_percent.store(usage.used_percent(), Ordering::Relaxed);
            }
            return;
        }
        // Neighbouring names share pages. The sort is stable, so operations on one name stay in the order of their
        // arrival.
        operations.sort_by_key(|(_, operation)| (target(operation), *operation.store_key()));
        match self.commit(&mut replies, &operations) {
            Ok(()) => {}
            Err(AbortReason::Full) => self.commit_in_parts(&mut replies, &operations),
            Err(aborted) => replies.end_rest(&aborted.outcome(NAME, &self.shared.health)),
        }
    }

    /// Commits a group that is too large for the space that is left: first the deletes, a few at a time and with the
    /// ballast released if necessary, then the others, as far as there is space.
    fn commit_in_parts(&mut self, replies: &mut GroupReplies, operations: &[NumberedOperation]) {
        replies.forget_minted();
        let has_shown = replies.has_shown();
        let (drops, others): (Vec<_>, Vec<_>) =
            operations.iter().cloned().partition(|(_, operation)| is_drop(operation));
        for part in drops.chunks(DELETES_AT_ONCE) {
            let mut ended = self.commit(replies, part);
            if matches!(ended, Err(AbortReason::Full)) && self.ballast.release() {
                ended = self.commit(replies, part);
            }
            self.end_part(replies, part, ended);
        }
        if has_shown {
            // Versions that peers may have received must not be created again: it is unknown whether they were stored.
            let refused = ReplicaReply::Failed(error::full_after_sending());
            self.note_refused(&others);
            return others.iter().for_each(|(number, _)| replies.end(*number, refused.clone()));
        }
        for part in others.chunks(DELETES_AT_ONCE) {
            let ended = self.commit(replies, part);
            self.end_part(replies, part, ended);
        }
    }

    fn end_part(&self, replies: &mut GroupReplies, part: &[NumberedOperation], ended: Result<(), AbortReason>) {
        let outcome = match (ended, abort_reason::write_refusal(&self.shared.health)) {
            (Ok(()), _) => return,
            (Err(_), Some(refusal)) => refusal,
            (Err(AbortReason::Full), None) => {
                self.note_refused(part);
                ReplicaReply::Failed(if replies.has_shown() { error::full_after_sending() } else { full() })
            }
            (Err(aborted), None) => aborted.outcome(NAME, &self.shared.health),
        };
        replies.forget_minted();
        part.iter().for_each(|(number, _)| replies.end(*number, outcome.clone()));
    }

    /// Applies and commits operations. If it fails, none of them has a result yet.
    fn commit(&mut self, replies: &mut GroupReplies, operations: &[NumberedOperation]) -> Result<(), AbortReason> {
        let shared = Arc::clone(&self.shared);
        let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
        shared.gauges.used_percent.store(usage.used_percent(), Ordering::Relaxed);
        let is_delete = operations.iter().all(|(_, operation)| is_drop(operation));
        let need = SpaceNeeded {
            writes: operations.len() as u64,
            bytes: operations.iter().map(|(_, operation)| operation.payload_bytes() as u64).sum(),
            is_delete,
            only_frees: is_delete,
        };
        if !need.is_delete && usage.pressure() == Pressure::Hard {
            return Err(AbortReason::Full);
        }
        self.log.prepare(&mut self.space, &usage, &need)?;

        let mut rows = StoredHints::begin(&shared).map_err(AbortReason::by_engine)?;
        let mut batch = self.hint_table.begin();
        for (number, operation) in operations {
            if let Some(minted) = batch.apply(&mut rows, operation.clone())? {
                replies.mint(*number, minted);
            }
        }
        let staged = batch.stage(&mut rows)?;
        replies.show_minted();
        shared.publish_set_aside(rows.aside());
        let (began, (changeset, changes)) = (Instant::now(), rows.finish());
        self.log.commit(changeset).map_err(|error| self.log.aborted(error, &self.space))?;
        let outcomes = staged.committed();
        shared.publish(self.hint_table.usages().collect(), &changes.aside);
        self.count(&changes, began.elapsed());
        let mut written = Vec::new();
        for ((number, operation), outcome) in operations.iter().zip(outcomes) {
            written.extend(shared.recent.kept(operation, &outcome));
            self.count_outcome(operation, &outcome);
            replies.end(*number, outcome);
        }
        shared.recent.append(written);
        Ok(())
    }

    fn count(&self, changes: &Changes, took: Duration) {
        let gauges = &self.shared.gauges;
        gauges.delivered.fetch_add(changes.delivered, Ordering::Relaxed);
        if changes.is_any {
            gauges.commits.fetch_add(1, Ordering::Relaxed);
            gauges.commit_us.fetch_add(u64::try_from(took.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    fn count_outcome(&self, operation: &HintOperation, outcome: &ReplicaReply) {
        if is_drop(operation) {
            return;
        }
        match outcome {
            ReplicaReply::Stored | ReplicaReply::Minted(_) => {
                self.shared.gauges.kept.fetch_add(1, Ordering::Relaxed);
            }
            _ => self.shared.note_refused(target(operation)),
        }
    }

    fn note_refused(&self, operations: &[NumberedOperation]) {
        for (_, operation) in operations.iter().filter(|(_, operation)| !is_drop(operation)) {
            self.shared.note_refused(target(operation));
        }
    }
}

fn target(operation: &HintOperation) -> dynamo::ident::NodeId {
    match operation {
        HintOperation::Keep { target, .. }
        | HintOperation::Mint { target, .. }
        | HintOperation::Drop { target, .. } => *target,
    }
}

/// Whether an operation frees space.
fn is_drop(operation: &HintOperation) -> bool {
    match operation {
        HintOperation::Drop { .. } => true,
        HintOperation::Keep { .. } | HintOperation::Mint { .. } => false,
    }
}

/// The hints' share of the disk is used up; nothing was applied.
fn full() -> Failure {
    let message = "this node has no space for more hints (the hint quota or the disk is full); nothing was done. Another node \
         may accept the write as a fallback";
    Failure { retry_after_ms: FULL_RETRY_MS, ..Failure::new(ErrorCode::StorageFull, message) }
}
