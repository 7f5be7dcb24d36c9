//! A simulated node's storage writer. It applies the queued writes with the real replica code in one transaction, and
//! responds when the commit has returned. Transactions take time, may fail with or without taking effect, and are lost
//! in a crash.

use bytes::Bytes;
use dynamo::{
    coordinator::{CallId, Input, PeerCallResult},
    operation::{ErrorCode, Failure},
    record,
    replica::{MergeReport, Minted, ReplicaReply, Rows, WriteOperation},
    watch::log::LoggedWrite,
};

use super::{
    World,
    disk::Changes,
    executor::Promise,
    feeds::PendingEntry,
    moving::Waiting,
    node::Process,
    queue::{Caller, Event, Party},
    regions::Notice,
};
use crate::{invariant::Invariant, oracle::Minter, plan::Fault};

#[derive(Clone, Debug)]
pub(super) enum Origin {
    /// The write came from this node's coordinator, which may not need a reply.
    Here(Option<CallId>),
    /// A waiting request, for which this node must first update its record of the partition's owners.
    Waiting(Box<Waiting>),
    /// This node's maintenance.
    Maintenance(CallId),
    /// This node's tombstone purging or cross-region replication task.
    Task(Promise<ReplicaReply>),
    /// A peer.
    Peer { node: Party, incarnation: u64, call: Option<Caller>, doubled: bool },
}

/// A transaction whose commit has not returned.
#[derive(Debug)]
pub(super) struct Committing {
    pub(super) changes: Changes,
    pub(super) entries: Vec<PendingEntry>,
    logged: Vec<LoggedWrite>,
    outcomes: Vec<(Origin, ReplicaReply)>,
}

/// The result of applying a batch of writes.
struct Applied {
    changes: Changes,
    outcomes: Vec<(Origin, ReplicaReply)>,
    /// Newly created versions that are reported to the coordinator before the commit.
    shown: Vec<(CallId, Minted)>,
    /// The applied operations, for the simulator's checker to verify.
    notes: Vec<Note>,
}

/// An operation with the records before and after it.
struct Note {
    operation: WriteOperation,
    outcome: ReplicaReply,
    before: Option<Bytes>,
    after: Option<Bytes>,
    report: MergeReport,
}

impl Process {
    /// Returns the number of submitted writes that have completed.
    pub(super) fn writes_ended(&self) -> u64 {
        let committing = self.committing.as_ref().map_or(0, |committing| committing.outcomes.len());
        self.writes_submitted - (self.queue.len() + committing) as u64
    }
}

impl Note {
    /// A demotion must meet every condition of a removal.
    fn is_demotion(&self) -> bool {
        let WriteOperation::Reap { store_key, .. } = &self.operation else { return false };
        let demoted = |bytes: &Option<Bytes>| {
            let object = record::decode(store_key, bytes.as_ref()?).ok()?.object;
            Some(object.versions.iter().filter(|version| version.is_demoted()).count())
        };
        demoted(&self.after) > demoted(&self.before)
    }
}

impl World {
    pub(super) fn submit(&mut self, node: usize, origin: Origin, operation: WriteOperation) {
        if matches!(operation, WriteOperation::Mint { .. }) {
            self.freeze_in_write(node);
        }
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        process.writes_submitted += 1;
        process.queue.push_back((origin, operation));
        self.arm_writer(node);
    }

    fn arm_writer(&mut self, node: usize) {
        let wait_us = self.random.around(60);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if process.is_write_due || process.committing.is_some() || process.queue.is_empty() {
            return;
        }
        process.is_write_due = true;
        let incarnation = process.incarnation;
        self.queue.push(self.now_us + wait_us, Event::Write { node, incarnation });
    }

    /// The writer starts a transaction with the writes in its queue.
    pub(super) fn write(&mut self, node: usize) {
        let fails = self.draw_fault(Fault::CommitFailure);
        let shows = self.random.chance(850);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        process.is_write_due = false;
        if process.committing.is_some() {
            return;
        }
        let count = process.queue.len().min(self.plan.limits.group_writes_max);
        let group: Vec<(Origin, WriteOperation)> = process.queue.drain(..count).collect();
        if group.is_empty() || process.has_failed {
            return self.refuse_all(node, group.into_iter().map(|(origin, _)| origin), stopped(false));
        }
        let frees_space = |operation: &WriteOperation| {
            matches!(operation, WriteOperation::Reap { .. } | WriteOperation::Strip { .. })
        };
        let is_full = self.nodes[node].is_full && !group.iter().all(|(_, operation)| frees_space(operation));
        let mints = group.iter().any(|(_, operation)| matches!(operation, WriteOperation::Mint { .. }));
        let crashes = mints && self.draw_fault(Fault::CrashAfterMint);
        let applied = self.apply_group(node, group, fails || is_full, shows && !crashes);
        let (mut logged, mut entries) = (Vec::new(), Vec::new());
        for note in &applied.notes {
            self.judge(node, note);
            LoggedWrite::of_record(&note.operation, &note.outcome, &note.report, &mut logged);
            self.watches.applied(&note.operation, note.before.as_ref(), note.after.as_ref());
            entries.extend(self.feed_entry(&note.operation, note.before.as_ref(), note.after.as_ref()));
        }
        let has_shown = !applied.shown.is_empty();
        for (call, minted) in applied.shown {
            self.drive(node, Input::Minted { call, minted });
        }
        let incarnation = self.nodes[node].process.as_ref().map_or(0, |process| process.incarnation);
        if is_full {
            self.figures.sometimes.full += 1;
            let failure = Failure { maybe_applied: has_shown, ..Failure::new(ErrorCode::StorageFull, "no space") };
            self.refuse_all(node, applied.outcomes.into_iter().map(|(origin, _)| origin), failure);
        } else if fails {
            self.fail_commit(node, applied.changes, entries, applied.outcomes);
        } else {
            let took_us = 300 + self.random.around(1_500) + 1_000 * self.nodes[node].slow_ms;
            let committing = Committing { changes: applied.changes, entries, logged, outcomes: applied.outcomes };
            if let Some(process) = self.nodes[node].process.as_mut() {
                process.committing = Some(committing);
            }
            self.queue.push(self.now_us + took_us, Event::Commit { node, incarnation });
        }
        if crashes && self.crash(node) {
            self.count_strike(Fault::CrashAfterMint, node);
        }
        self.arm_writer(node);
    }

    /// Applies a group in one transaction, which is aborted if `aborts`.
    fn apply_group(&mut self, node: usize, group: Vec<(Origin, WriteOperation)>, aborts: bool, shows: bool) -> Applied {
        let node = &mut self.nodes[node];
        let process = node.process.as_mut().expect("only a running process writes");
        let mut transaction = node.disk.begin();
        let mut batch = process.replica.begin();
        let (mut shown, mut notes, mut origins) = (Vec::new(), Vec::new(), Vec::new());
        for (origin, operation) in group {
            let key = operation.store_key();
            let Ok(before) = transaction.record(&key);
            let Ok(minted) = batch.apply(&mut transaction, operation.clone());
            let minted = minted.cloned();
            if let (Some(minted), Origin::Here(Some(call)), true) = (&minted, &origin, shows) {
                shown.push((*call, minted.clone()));
            }
            let Ok(after) = transaction.record(&key);
            let outcome = minted.map_or(ReplicaReply::Stored, ReplicaReply::Minted);
            notes.push(Note { operation, outcome, before, after, report: MergeReport::default() });
            origins.push(origin);
        }
        if aborts {
            // Rows and records are in the same transaction: it may have reached the disk all the same.
            let Ok(staged) = batch.stage(&mut transaction);
            drop(staged);
            let outcomes = origins.into_iter().map(|origin| (origin, ReplicaReply::Stored)).collect();
            return Applied { changes: transaction.finish(), outcomes, shown, notes };
        }
        let Ok(staged) = batch.stage(&mut transaction);
        notes.iter_mut().zip(staged.committed_with_reports()).for_each(|(note, it)| (note.outcome, note.report) = it);
        let outcomes = origins.into_iter().zip(notes.iter().map(|note| note.outcome.clone())).collect();
        Applied { changes: transaction.finish(), outcomes, shown, notes }
    }

    /// Checks the changes of the replica.
    fn judge(&mut self, node: usize, note: &Note) {
        let Note { operation, outcome, before, after, .. } = note;
        if matches!(operation, WriteOperation::Move(_)) {
            // It concerns no single key; its changes to rows and records are checked when they are durable.
            return self.oracle.may_take_writer(node);
        }
        let Some(key) = self.oracle.find(&operation.store_key()) else { return self.note_reserved(node, note) };
        let is_reaped = after.is_none() || note.is_demotion();
        if let (WriteOperation::Reap { clock, .. }, Some(before), true) = (operation, before, is_reaped) {
            self.judge_grace(key, before, *clock);
        }
        if self.is_region() {
            return self.report_to_regions(node, key, note);
        }
        // An earlier operation of the group may have rebuilt it.
        let is_unreadable =
            before.as_ref().is_some_and(|before| record::verify(&operation.store_key(), before).is_err());
        // An aborted transaction reports no state that it has minted, and may reach the disk all the same.
        let withheld = match (operation, outcome, after) {
            (WriteOperation::Mint { .. }, ReplicaReply::Stored, Some(record)) if before != after => {
                self.oracle.withheld(key, record).map(ReplicaReply::Minted)
            }
            _ => None,
        };
        match (operation, withheld.as_ref().unwrap_or(outcome)) {
            (WriteOperation::Mint { write, .. }, ReplicaReply::Minted(minted)) => {
                if is_unreadable {
                    self.oracle.broken(Invariant::I10, || format!("n{node} mints on a record it can't read"));
                }
                self.trace.line(self.now_us, || format!("n{node} mints {:?} of key {key}", minted.dot));
                let before: Vec<Bytes> = before.iter().cloned().collect();
                self.oracle.minted(key, Minter { node, is_fallback: false }, write, &before, minted);
            }
            (WriteOperation::Merge { record, .. }, ReplicaReply::Stored | ReplicaReply::Digest(_))
                if before != after =>
            {
                if is_unreadable {
                    self.oracle.broken(Invariant::I10, || format!("n{node} merges into a record it can't read"));
                }
                self.oracle.merged(key, before.as_ref(), record, after.as_ref());
            }
            (WriteOperation::Rebuild { record, .. }, ReplicaReply::Stored) if before != after => {
                self.figures.sometimes.rebuilt += 1;
                self.oracle.may_take_writer(node);
                self.trace.line(self.now_us, || format!("n{node} rebuilds key {key}"));
                if let Some(record) = record {
                    let before = before.as_ref().filter(|_| !is_unreadable);
                    self.oracle.merged(key, before, record, after.as_ref());
                }
            }
            (WriteOperation::Reap { clock, .. }, _) if before != after && is_reaped => {
                let verb = if after.is_some() { "demotes" } else { "reaps" };
                self.trace.line(self.now_us, || format!("n{node} {verb} key {key}"));
                let grace_ms = self.graces_ms.get(clock).copied().unwrap_or(0);
                before.iter().for_each(|before| self.oracle.reaped(key, before, grace_ms));
                before.iter().zip(after).for_each(|(before, after)| self.oracle.demoted(key, before, after));
                self.check_copies(key);
            }
            (WriteOperation::Reap { clock, .. }, _) if before != after => {
                self.trace.line(self.now_us, || format!("n{node} collapses key {key}, or releases its pins"));
                let grace_ms = self.graces_ms.get(clock).copied().unwrap_or(0);
                for (before, after) in before.iter().zip(after) {
                    self.oracle.rewritten(key, before, after, *clock, grace_ms);
                }
            }
            (WriteOperation::Strip { .. }, _) if before != after => {
                self.trace.line(self.now_us, || format!("n{node} strips key {key}"));
                before.iter().zip(after).for_each(|(before, after)| self.oracle.stripped(key, before, after));
            }
            (_, ReplicaReply::Corrupt) => self.found_corrupt(node, operation.store_key()),
            _ => {}
        }
    }

    /// No oracle follows the records in the reserved bucket of transactions.
    fn note_reserved(&mut self, node: usize, Note { operation, outcome, before, after, .. }: &Note) {
        if *outcome == ReplicaReply::Corrupt {
            self.found_corrupt(node, operation.store_key());
        }
        let is_reaped = matches!(operation, WriteOperation::Reap { .. }) && before.is_some() && after.is_none();
        self.figures.sometimes.transaction_records_reaped += u64::from(is_reaped);
    }

    fn report_to_regions(&mut self, node: usize, key: usize, note: &Note) {
        let Note { operation, outcome, before, after, .. } = note;
        match (operation, before.clone(), after.clone().filter(|_| !note.is_demotion())) {
            _ if *outcome == ReplicaReply::Corrupt => self.found_corrupt(node, operation.store_key()),
            _ if before == after => {}
            (WriteOperation::Rebuild { .. }, ..) => {
                self.figures.sometimes.region_rebuilt += 1;
                self.trace.line(self.now_us, || format!("n{node} rebuilds key {key}"));
            }
            (_, Some(before), _) if record::verify(&operation.store_key(), &before).is_err() => {
                self.oracle.broken(Invariant::I10, || format!("n{node} overwrites its corrupt record of key {key}"));
            }
            (WriteOperation::Mint { .. }, _, Some(record)) => self.notify(node, Notice::Minted(key, record)),
            (WriteOperation::Reap { .. }, Some(before), Some(after)) => {
                self.notify(node, Notice::Collapsed { key, before, after });
            }
            (WriteOperation::Reap { .. } | WriteOperation::Strip { .. }, Some(before), after) => {
                let verb = if after.is_some() { "strips" } else { "reaps" };
                self.trace.line(self.now_us, || format!("n{node} {verb} key {key}"));
                self.notify(node, Notice::Removed { key, before, after });
            }
            _ => {}
        }
    }

    /// The commit failed with an unknown result, and the node accepts no more writes until it is restarted.
    fn fail_commit(
        &mut self,
        node: usize,
        changes: Changes,
        entries: Vec<PendingEntry>,
        outcomes: Vec<(Origin, ReplicaReply)>,
    ) {
        self.figures.faults += 1;
        self.figures.sometimes.failed_commits += 1;
        self.trace.line(self.now_us, || format!("n{node}'s commit fails"));
        if self.random.chance(500) {
            self.apply(node, &changes);
            self.log_for_feeds(node, entries);
        }
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.has_failed = true;
        }
        self.refuse_all(node, outcomes.into_iter().map(|(origin, _)| origin), stopped(true));
        let at_us = self.now_us + self.random.between(200_000, 3_000_000);
        self.queue.push(at_us, Event::Mend(super::FaultEnd::Restart(node)));
    }

    pub(super) fn commit(&mut self, node: usize) {
        let Some(Committing { changes, entries, logged, outcomes }) =
            self.nodes[node].process.as_mut().and_then(|process| process.committing.take())
        else {
            return;
        };
        self.apply(node, &changes);
        self.log_for_feeds(node, entries);
        self.log_writes(node, logged);
        for (origin, outcome) in outcomes {
            self.ended(node, origin, outcome);
        }
        if self.nodes[node].process.as_ref().is_some_and(|process| process.is_follow_due) {
            self.follow(node);
        }
        self.arm_writer(node);
    }

    pub(super) fn apply(&mut self, node: usize, changes: &Changes) {
        self.update_indexes(node, changes);
        self.nodes[node].disk.apply(changes);
        for (store_key, record) in &changes.records {
            let Some(key) = self.oracle.find(store_key) else { continue };
            self.nodes[node].unreadable.remove(&key);
            if self.is_region() {
                record.iter().for_each(|record| self.notify(node, Notice::Committed(key, record.clone())));
                continue;
            }
            self.oracle.committed(node, key, record.as_ref());
            match record {
                Some(record) if self.is_trusted(node) => self.oracle.check_buried(node, key, record),
                Some(_) => {}
                None => self.part(key, self.nodes[node].ring.epoch()),
            }
        }
        let rows = changes.rows();
        self.rows_changed(node, &rows);
        let (known, mut views) = (&mut self.nodes[node].views, Vec::new());
        for row in rows {
            match row.map(|row| row.view) {
                Ok(view) if known.insert((view.bits, view.prefix), view) != Some(view) => views.push(view),
                Ok(_) => {}
                Err(removed) => _ = known.remove(&removed),
            }
        }
        self.tell_views(node, views);
    }

    pub(super) fn note_rows(&mut self, node: usize) {
        self.nodes[node].views = self.nodes[node].disk.views();
        let rows: Vec<_> = self.nodes[node].disk.decoded_rows().into_iter().map(Ok).collect();
        self.rows_changed(node, &rows);
    }

    fn refuse_all(&mut self, node: usize, origins: impl Iterator<Item = Origin>, failure: Failure) {
        let origins: Vec<Origin> = origins.collect();
        for origin in origins {
            self.ended(node, origin, ReplicaReply::Failed(failure.clone()));
        }
    }

    /// Passes the result of a write to its receiver.
    pub(super) fn ended(&mut self, node: usize, origin: Origin, outcome: ReplicaReply) {
        match origin {
            Origin::Here(Some(call)) => self.drive(node, Input::LocalWrite { call, outcome }),
            Origin::Here(None) | Origin::Peer { call: None, .. } => {}
            Origin::Task(promise) => promise.set(outcome),
            Origin::Waiting(waiting) => self.caught_up(node, *waiting, outcome),
            Origin::Maintenance(call) => self.maintenance_wrote(node, call, outcome),
            Origin::Peer { node: to, incarnation, call: Some(call), doubled } => {
                // The refusal of one copy says nothing about the other.
                let is_unclear = doubled && !matches!(outcome, ReplicaReply::Stored | ReplicaReply::Digest(_));
                let result = if is_unclear { PeerCallResult::Unanswered } else { PeerCallResult::Answered(outcome) };
                self.answer(node, (to, incarnation, call), result);
            }
        }
    }
}

fn stopped(maybe_applied: bool) -> Failure {
    Failure { maybe_applied, ..Failure::new(ErrorCode::Unavailable, "the store has stopped") }
}
