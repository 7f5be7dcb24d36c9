//! A shard's writer, the only thread that decides its changes. It takes all queued writes, applies them together,
//! commits once, and then sends all results (group commit). Most of a write's cost is the commit's disk flush, so
//! sharing it makes writes cheap. [`crate::wal::commit_log`] makes a commit durable.
//!
//! The writer reports a write as stored only after the commit has returned. After a failed commit it never commits
//! again, because the state of the disk is unknown. Every write that it has dequeued gets exactly one result.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use dynamo::{
    cpu_cache,
    crdt::update::Update,
    feed::log::is_logged,
    hlc,
    ident::RECORDS_BUCKET,
    merkle::NODE_BYTES,
    record::{self, Record},
    replica::{DELETIONS_MAX, MoveOperation, PartitionRow, Replica, ReplicaReply, SOFT_PERCENT, Write, WriteOperation},
    version::{
        Content, Version,
        pending::{Effect, Intent},
    },
};

use super::{
    bucket_sizes::{BucketSizes, CountProgress},
    rows::{CHECKPOINT_CHANGES, CHECKPOINT_NODES, RowsError, ShardRows},
    state::{CommitEffects, Shard, shard_name},
};
use crate::{
    disk::ballast::Ballast,
    error,
    expiry::index::ExpiryEdit,
    feed::{FeedSignals, Heads},
    format::{changeset::Changeset, partitioning::partition_id},
    group_commit::{polling::Polling, queue::Payload, replies::GroupReplies},
    lmdb::{
        space::{DELETES_AT_ONCE, GROUP_BYTES_MIN, Pressure, Space, SpaceNeeded, SpaceUsage},
        tables::Tables,
    },
    merkle::recount::Recount,
    wal::{
        abort_reason::{self, AbortReason},
        commit_log::CommitLog,
    },
};

/// Disk usage percentage from which deletes add no entries to the expiry index. They also add none once a group commit
/// has not fitted into a full store.
const EXPIRY_PERCENT_MAX: u64 = 98;

pub(super) struct Writer {
    pub(super) shard: Arc<Shard>,
    pub(super) replica: Replica,
    pub(super) log: CommitLog<Tables>,
    pub(super) space: Space,
    pub(super) ballast: Arc<Ballast>,
    /// Partitions whose stored digest sums are inexact, each with the number of corrupt records replaced since its last
    /// exact count.
    pub(super) inexact: BTreeMap<(u8, u32), u64>,
    /// Partitions whose recount hit an unreadable record, each with its number in `inexact` at that time.
    pub(super) blocked: BTreeMap<(u8, u32), u64>,
    /// The running recount of a partition.
    pub(super) recount: Option<Recount>,
    pub(super) counted: CountProgress,
    /// Number of writes that fitted into the remaining space before the last group commit.
    pub(super) fitting: usize,
    /// The size of the last group: its payload, or its changes once they are known.
    pub(super) group_bytes: u64,
    pub(super) polling: Polling,
    pub(super) feed: FeedState,
}

/// The writer's state for the change feed logs, other than their heads.
pub(super) struct FeedState {
    /// Random for each start of the writer.
    pub(super) run: u64,
    pub(super) signals: Arc<FeedSignals>,
    pub(super) trimmed_at: Instant,
    /// Since then.
    pub(super) appended_bytes: u64,
}

/// An operation with its number in the group.
type NumberedOperation = (usize, WriteOperation);

impl FeedState {
    pub(super) fn publish(&self, shard: &Shard, heads: Heads) {
        if !heads.is_empty() {
            shard.feed_logs.publish(&heads);
            self.signals.notify(&heads);
        }
    }
}

impl Writer {
    /// Handles a group that does not fit into the space that is left: operations that free space are committed, a few
    /// at a time and with the ballast released if necessary; the others are refused.
    pub(super) fn commit_deletes(&mut self, replies: &mut GroupReplies, operations: Vec<NumberedOperation>) {
        replies.forget_minted();
        let (mut deletes, others): (Vec<_>, Vec<_>) =
            operations.into_iter().partition(|(_, operation)| is_admitted(Pressure::Hard, operation));
        let refused = if replies.has_shown() { error::full_after_sending() } else { error::full() };
        if !others.is_empty() {
            let is_oversized = self.group_bytes > GROUP_BYTES_MIN && self.log.fits_small_write(&mut self.space);
            let mut gauge = self.shard.gauges.space.lock();
            gauge.refused(Instant::now());
            if is_oversized {
                gauge.stored();
            }
        }
        for (number, _) in others {
            replies.end(number, ReplicaReply::Failed(refused.clone()));
        }
        deletes.sort_by_cached_key(|(_, operation)| operation.store_key().first_bits());
        for some in deletes.chunks(DELETES_AT_ONCE) {
            let mut ended = self.commit(replies, some, Pressure::Hard);
            if matches!(ended, Err(AbortReason::Full)) && self.ballast.release() {
                replies.forget_minted();
                ended = self.commit(replies, some, Pressure::Hard);
            }
            if let Err(aborted) = ended {
                replies.forget_minted();
                let outcome = match aborted {
                    AbortReason::Full if replies.has_shown() => ReplicaReply::Failed(error::full_after_sending()),
                    aborted => self.outcome_of(aborted),
                };
                some.iter().for_each(|(number, _)| replies.end(*number, outcome.clone()));
            }
            if let Some(outcome) = self.refusal() {
                return replies.end_rest(&outcome);
            }
        }
    }

    /// The outcome of every write while the shard accepts none.
    pub(super) fn refusal(&self) -> Option<ReplicaReply> {
        abort_reason::write_refusal(&self.shard.health)
    }

    pub(super) fn outcome_of(&self, aborted: AbortReason) -> ReplicaReply {
        aborted.outcome(shard_name(self.shard.number), &self.shard.health)
    }

    /// Applies and commits the operations of a group that are allowed at the current pressure, which counts as at least
    /// `least`. Whether this succeeds or fails, the others have been refused.
    pub(super) fn commit(
        &mut self,
        replies: &mut GroupReplies,
        operations: &[NumberedOperation],
        least: Pressure,
    ) -> Result<(), AbortReason> {
        let shard = Arc::clone(&self.shard);
        let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
        self.gauge(&usage);
        self.fitting = usage.writes_max().div_ceil(self.entries_per_write());
        let pressure = usage.pressure().max(least);
        let (mut admitted, refused): (Vec<_>, Vec<_>) =
            operations.iter().partition(|(_, operation)| is_admitted(pressure, operation));
        for (number, _) in refused {
            replies.end(*number, ReplicaReply::Failed(error::full()));
        }
        if admitted.is_empty() {
            return Ok(());
        }
        // Neighboring keys share pages. The sort is stable, so writes of one key stay in the order of their arrival.
        admitted.sort_by_cached_key(|(_, operation)| operation.store_key().first_bits());
        let is_delete = admitted.iter().all(|(_, operation)| is_admitted(Pressure::Hard, operation));
        let records: u64 = admitted.iter().map(|(_, operation)| writes_of(operation)).sum();
        self.group_bytes = admitted.iter().map(|(_, operation)| operation.payload_bytes() as u64).sum();
        // A record can be in two logs. Each grows in one place, and has a head.
        let logs = (shard.feed_logs.heads.read().len() as u64).min(records + 1);
        let mut need = SpaceNeeded {
            writes: records * self.entries_per_write() as u64 + 2 * logs,
            bytes: self.group_bytes + checkpoint_bytes(admitted.len(), pressure),
            is_delete,
            only_frees: is_delete && !admitted.iter().any(|(_, operation)| restores(operation)),
        };
        // The reserve for deletes is sized for their records, so they are tried whenever those fit.
        let writes_min = if is_delete { records } else { need.writes };
        self.log.prepare_at_least(&mut self.space, &usage, &need, writes_min)?;

        let mut rows = ShardRows::begin(&shard).map_err(AbortReason::by_engine)?;
        rows.count_up_to(self.counted.last());
        let percent_max = if least == Pressure::Free { EXPIRY_PERCENT_MAX } else { SOFT_PERCENT };
        let may_grow = usage.used_percent() < percent_max;
        rows.expiry = shard.expiry.edit().map(|edit| ExpiryEdit { may_grow, ..edit });
        self.replica.set_writer_salt(shard.writer_salt.load(Ordering::Acquire));
        let mut batch = self.replica.begin();
        batch.reserve(admitted.len());
        admitted.iter().for_each(|(_, operation)| prefetch_payload(operation));
        rows.prefetch(&admitted.iter().map(|(_, operation)| operation.store_key()).collect::<Vec<_>>());
        for (number, operation) in &admitted {
            rows.log_changes(is_logged(operation));
            if let Some(minted) = batch.apply(&mut rows, operation.clone()).map_err(aborted_by_rows)? {
                replies.mint(*number, minted);
            }
        }
        let staged = batch.stage(&mut rows).map_err(aborted_by_rows)?;
        rows.update_indexes().map_err(aborted_by_rows)?;
        rows.append_changes(&shard.forest.read(), nodes_max(pressure))?;
        let (recounted, position) = (rows.take_recounted(), rows.position_after(&shard.forest.read()));
        rows.put_bucket_sizes(position)?;
        let logged = rows.take_logged(self.feed.run);
        let expiry = rows.expiry.take();
        let (mut changes, committed) = rows.finish();
        let expiry_header = expiry.as_ref().map(|edit| edit.header);
        if let Some(edit) = expiry.filter(|_| !changes.is_empty()) {
            // Only the old and new records show how many entries change.
            if !edit.changes.is_empty() {
                need.writes += edit.changes.len() as u64;
                let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
                self.log.prepare_at_least(&mut self.space, &usage, &need, writes_min)?;
            }
            changes.extend(edit.finish(position));
        }
        // A value can have hundreds of entries in secondary indexes.
        if changes.len() as u64 > need.writes && !shard.indexes.maintained.lock().is_empty() {
            need.writes = changes.len() as u64;
            let usage = self.log.measure(&self.space).map_err(AbortReason::by_engine)?;
            self.log.prepare_at_least(&mut self.space, &usage, &need, if is_delete { records } else { need.writes })?;
        }
        self.feed.appended_bytes += logged.changes.bytes() as u64;
        changes.extend(logged.changes);
        self.group_bytes = changes.bytes() as u64;
        self.log.prepare_excess(&mut self.space, &need, &changes)?;
        let committing = shard.committing();
        replies.show_minted();
        commit_changes(changes, &shard, &mut self.log, &self.space)?;
        // Other threads have used the CPU's cache during the flush.
        admitted.iter().for_each(|(_, operation)| prefetch_payload(operation));
        self.feed.publish(&shard, logged.heads);
        if let Some(header) = expiry_header {
            shard.expiry.publish(header);
        }
        shard.publish(&committed);
        drop(committing);
        if !is_delete {
            shard.gauges.space.lock().stored();
        }
        shard.gauges.writes.fetch_add(admitted.len() as u64, Ordering::Relaxed);
        let mut written = Vec::with_capacity(admitted.len());
        for ((number, operation), (outcome, report)) in admitted.into_iter().zip(staged.committed_with_reports()) {
            shard.recent.written(operation, &outcome, &report, &mut written);
            replies.end(*number, outcome);
        }
        shard.recent.append(written);
        self.bucket_sizes_changed(recounted);
        self.written(&committed);
        Ok(())
    }

    pub(super) fn gauge(&self, usage: &SpaceUsage) {
        self.shard.gauges.space.lock().usage = *usage;
    }

    /// Takes note of what a commit has changed, if the sums are not stored yet.
    pub(super) fn bucket_sizes_changed(&mut self, changes: BucketSizes) {
        if let CountProgress::UpTo(_, sizes) = &mut self.counted {
            changes.0.iter().for_each(|(bucket, sums)| sizes.add(bucket, *sums));
        }
    }

    /// Records which rows have inexact sums.
    pub(super) fn note_inexact<'r>(&mut self, rows: impl IntoIterator<Item = &'r PartitionRow>) {
        for row in rows.into_iter().filter(|row| row.inexact > 0) {
            // While a record can't be read, the partition can't be counted. When the record is rebuilt, the row's
            // number changes.
            if self.blocked.get(&partition_id(&row.view)) != Some(&row.inexact) {
                self.inexact.insert(partition_id(&row.view), row.inexact);
            }
        }
    }

    /// To be called after each commit of writes.
    pub(super) fn written(&mut self, committed: &CommitEffects) {
        self.note_inexact(&committed.rows);
        if let Some(recount) = &mut self.recount {
            recount.changed(&committed.changes);
        }
    }
}

/// Commits what `log` was prepared for.
pub(super) fn commit(
    rows: ShardRows<'_>,
    shard: &Shard,
    log: &mut CommitLog<Tables>,
    space: &Space,
) -> Result<CommitEffects, AbortReason> {
    let (changes, committed) = rows.finish();
    commit_changes(changes, shard, log, space).map(|()| committed)
}

fn commit_changes(
    changes: Changeset,
    shard: &Shard,
    log: &mut CommitLog<Tables>,
    space: &Space,
) -> Result<(), AbortReason> {
    if changes.is_empty() {
        return Ok(());
    }
    let (began, running) = (Instant::now(), shard.gauges.commit_latency.begin());
    log.commit(changes).map_err(|error| log.aborted(error, space))?;
    drop(running);
    let took = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    shard.gauges.commit_us.fetch_add(took, Ordering::Relaxed);
    shard.gauges.commits.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Tree nodes that a commit stores when a checkpoint is due. When the disk is nearly full, only as many as keep the log
/// short.
fn nodes_max(pressure: Pressure) -> usize {
    match pressure {
        Pressure::Free | Pressure::Soft => CHECKPOINT_NODES,
        Pressure::Hard => 1,
    }
}

/// Bytes of the tree nodes that a group of `writes` writes may have to store.
fn checkpoint_bytes(writes: usize, pressure: Pressure) -> u64 {
    let times = writes as u64 / CHECKPOINT_CHANGES + 1;
    match pressure {
        Pressure::Free | Pressure::Soft => times * CHECKPOINT_NODES as u64 * NODE_BYTES as u64,
        // There is always space for one.
        Pressure::Hard => 0,
    }
}

/// How many records an operation may write.
fn writes_of(operation: &WriteOperation) -> u64 {
    match operation {
        WriteOperation::Move(MoveOperation::Drop { records_max, .. }) => u64::from((*records_max).min(DELETIONS_MAX)),
        WriteOperation::Move(_)
        | WriteOperation::Merge { .. }
        | WriteOperation::Import { .. }
        | WriteOperation::Vote { .. }
        | WriteOperation::Mint { .. }
        | WriteOperation::Rebuild { .. }
        | WriteOperation::Reap { .. }
        | WriteOperation::Strip { .. } => 1,
    }
}

/// A promise or a delete has no value. An old value must be accepted again before it can be read or freed, if no
/// majority has voted for it. A transaction is refused when it prepares a value, and must be able to end after that.
fn is_vote_admitted(pressure: Pressure, Record { bucket, object, .. }: &Record) -> bool {
    let (ballot, now) = (object.ballot(), hlc::clock_of(crate::wall_clock::wall_ms()));
    let changes_only_intents = object.register.as_ref().is_some_and(|register| register.is_accepted);
    let is_new_value =
        |it: &Intent| it.token == ballot.token() && matches!(it.effect, Effect::Put { .. } | Effect::Add { .. });
    let is_admitted = |version: &Version| match (bucket == RECORDS_BUCKET, version.dot == ballot.dot()) {
        // Only the step that begins an attempt has an operation ID.
        (true, is_new) => pressure == Pressure::Soft || !is_new || version.op_id.is_none(),
        (false, true) => version.op_id.is_of_transaction(),
        (false, false) => pressure == Pressure::Soft || version.is_expired(now) || changes_only_intents,
    };
    !object.pending().is_some_and(|pending| pending.intents.iter().any(is_new_value)) && object.live().all(is_admitted)
}

/// Whether an operation is allowed at a pressure. Deletes always are, because they free space, and so are
/// updates that only remove.
fn is_admitted(pressure: Pressure, operation: &WriteOperation) -> bool {
    match (pressure, operation) {
        (Pressure::Free, _) => true,
        // Reaping frees space, and a rebuild restores what was acknowledged once. The steps of a move write one row
        // each, and at the end they free space, too.
        (
            _,
            WriteOperation::Reap { .. }
            | WriteOperation::Strip { .. }
            | WriteOperation::Rebuild { .. }
            | WriteOperation::Move(_),
        ) => true,
        (_, WriteOperation::Mint { write, .. }) => match &write.content {
            Content::Tombstone => true,
            Content::Value { bytes, .. } => {
                write.update.is_some() && Update::decode(bytes).is_some_and(|update| update.only_removes())
            }
        },
        (Pressure::Soft, WriteOperation::Merge { .. } | WriteOperation::Import { .. }) => true,
        (_, WriteOperation::Vote { store_key, record, .. }) => {
            record::decode(store_key, record).is_ok_and(|record| is_vote_admitted(pressure, &record))
        }
        // A delete, also of a counter, set or map. The copy of a partial removal can't be distinguished from that of an
        // addition.
        (
            Pressure::Hard,
            WriteOperation::Merge { store_key, record, .. } | WriteOperation::Import { store_key, record, .. },
        ) => record::decode(store_key, record)
            .is_ok_and(|Record { object, .. }| object.live().all(|version| version.is_emptied())),
    }
}

/// Prefetches the record or value of a usual write, which a worker's CPU has in its cache.
fn prefetch_payload(operation: &WriteOperation) {
    match operation {
        WriteOperation::Merge { record, .. } | WriteOperation::Vote { record, .. } => cpu_cache::prefetch(&record[..]),
        WriteOperation::Mint { write: Write { content: Content::Value { bytes, .. }, .. }, .. } => {
            cpu_cache::prefetch(&bytes[..]);
        }
        WriteOperation::Mint { .. }
        | WriteOperation::Import { .. }
        | WriteOperation::Rebuild { .. }
        | WriteOperation::Reap { .. }
        | WriteOperation::Strip { .. }
        | WriteOperation::Move(_) => {}
    }
}

/// Whether a write brings back a record that was lost.
fn restores(operation: &WriteOperation) -> bool {
    matches!(operation, WriteOperation::Rebuild { record: Some(_), .. })
}

pub(super) fn aborted_by_rows(error: RowsError) -> AbortReason {
    AbortReason::by(error.kind(), &error)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dynamo::{
        crdt::{
            Kind,
            update::{Change, Update},
        },
        ident::OpId,
        layout::View,
        operation::Address,
        record,
        replica::UpdateTerms,
        replica::{MergeKind, MintBasis, Write, WriteOperation},
        version::{
            Actor, Content, Dot, Object, Version,
            put::ReadContext,
            register::{Ballot, Register},
        },
    };

    use super::{Pressure, is_admitted};

    #[test]
    fn the_fuller_the_store_the_less_is_admitted_and_deletes_always_are() {
        let address = Address::new(Bytes::from_static(b"default"), Bytes::from_static(b"k"));
        let view = View { prefix: 0, bits: 0, lo: 1, hi: 1 };
        let value = Content::Value { bytes: Bytes::from_static(b"v"), hash: 1 };
        let mint = |content: &Content| {
            let (content, basis) = (content.clone(), MintBasis::Local);
            let write = Write {
                content,
                basis,
                op_id: OpId::NONE,
                seen_clock: 0,
                wall_ms: 0,
                expires: 0,
                rule: Default::default(),
                update: None,
                fencing: Default::default(),
            };
            WriteOperation::Mint { view, address: address.clone(), write }
        };
        let merge = |content: &Content| {
            let (mut object, dot) = (Object::new(), Dot { actor: Actor(1), seq: 1 });
            let version = Version { dot, op_id: OpId::NONE, clock: 0, expires: 0, content: content.clone() };
            object.put(&ReadContext::default(), version);
            let record = Bytes::from(record::encode(&address, &object));
            WriteOperation::Merge { view, store_key: address.store_key, record, kind: MergeKind::Repair }
        };
        let admitted = |operation: &WriteOperation| {
            [Pressure::Free, Pressure::Soft, Pressure::Hard].map(|pressure| is_admitted(pressure, operation))
        };
        assert_eq!(admitted(&mint(&value)), [true, false, false]);
        assert_eq!(admitted(&merge(&value)), [true, true, false]);
        assert_eq!(admitted(&mint(&Content::Tombstone)), [true, true, true]);
        assert_eq!(admitted(&merge(&Content::Tombstone)), [true, true, true]);

        let update = |change: Change| {
            let bytes = Update { kind: Kind::Set, changes: vec![change] }.encode();
            let mut operation = mint(&Content::Value { bytes, hash: 0 });
            if let WriteOperation::Mint { write, .. } = &mut operation {
                write.update = Some(Box::<UpdateTerms>::default());
            }
            admitted(&operation)
        };
        assert_eq!(update(Change::Add("tea".into())), [true, false, false]);
        assert_eq!(update(Change::Remove("tea".into())), [true, true, true]);

        let vote = |content: &Content, ballot: Ballot, accepted_at: Ballot, expires| {
            let (dot, content) = (accepted_at.dot(), content.clone());
            let version = Version { dot, op_id: OpId::NONE, clock: 0, expires, content };
            let mut object = Object::register_of(Some(version), Register::default());
            object.context.add(ballot.dot());
            let record = Bytes::from(record::encode(&address, &object));
            WriteOperation::Vote { view, store_key: address.store_key, record }
        };
        let (first, second) = (Ballot::default().next(1), Ballot::default().next(1).next(2));
        assert_eq!(admitted(&vote(&value, second, second, 0)), [true, false, false]);
        assert_eq!(admitted(&vote(&value, second, first, 0)), [true, true, false], "an old value");
        assert_eq!(admitted(&vote(&value, second, first, 1 << 60)), [true, true, false]);
        assert_eq!(admitted(&vote(&value, second, first, 1 << 20)), [true, true, true], "an expired value");
        assert_eq!(admitted(&vote(&Content::Tombstone, second, second, 0)), [true, true, true]);
    }
}
