//! Executes write operations on one node's table of hints, under these rules:
//!
//! * A hint is merged with an earlier one, never replaced, and only if bucket and key are the same.
//! * Limits are checked before anything is written, and a hint that exceeds one is rejected as a whole.
//! * A hint is deleted only if it is exactly the one that was delivered.
//! * An unreadable hint is quarantined ("set aside"), and is neither read nor overwritten.
//! * An *actor* (the ID under which this node creates versions) is valid only while the node still has every version
//!   created under it. It is therefore retired as soon as any hint of its partition is deleted.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::mem;

use bytes::Bytes;

use super::{
    HintBounds, HintKey, HintOperation, HintRows, HintUsage,
    read::{combine, misplaced},
    usage,
};
use crate::{
    bug::{self, Bug},
    ident::NodeId,
    operation::Address,
    record,
    replica::{
        Actors, Limits, MintOutcome, Minted, Minter, Nonce, PartitionId, Received, ReplicaReply, StoredRecord, Write,
        mint, receive,
    },
    version::{CausalContext, Object},
};

/// The hints of one node. Their state is in [`HintRows`]; only the current actors and the usage are in memory.
#[derive(Debug)]
pub struct HintTable {
    actors: Actors,
    /// The usage of each target that has hints, including the changes of the open batch. `None` until it has been
    /// loaded, and again after a batch is aborted.
    usages: Option<BTreeMap<NodeId, HintUsage>>,
    limits: Limits,
    bounds: HintBounds,
}

struct Work<'w, R> {
    table: &'w mut HintTable,
    rows: &'w mut R,
    changed: &'w mut Changed,
    key: HintKey,
}

/// The hint was unreadable and has been quarantined.
struct Unreadable;

/// The result of a lookup, or an error of the store.
type Found<T, E> = Result<Result<T, Unreadable>, E>;

impl HintTable {
    /// `nonce` must be fresh randomness for this process start. The actors under which this node mints as a fallback
    /// are derived from it.
    pub fn new(nonce: Nonce, limits: Limits, bounds: HintBounds) -> Self {
        Self { actors: Actors::new(nonce), usages: None, limits, bounds }
    }

    /// Starts a batch in a new write transaction.
    pub fn begin(&mut self) -> HintBatch<'_> {
        HintBatch::new(self)
    }

    /// The usage of each target that has hints; empty before the first batch has read it.
    pub fn usages(&self) -> impl Iterator<Item = (NodeId, HintUsage)> + '_ {
        self.usages.iter().flatten().map(|(target, usage)| (*target, *usage))
    }

    fn apply<R: HintRows>(
        &mut self,
        rows: &mut R,
        operation: HintOperation,
        changed: &mut Changed,
    ) -> Result<ReplicaReply, R::Error> {
        if self.usages.is_none() {
            self.usages = Some(rows.usages()?.into_iter().collect());
        }
        let (target, view) = match &operation {
            HintOperation::Keep { target, view, .. }
            | HintOperation::Mint { target, view, .. }
            | HintOperation::Drop { target, view, .. } => (*target, *view),
        };
        let Some(key) = HintKey::new(target, &view, *operation.store_key()) else {
            return Ok(ReplicaReply::Failed(misplaced()));
        };
        let work = Work { table: self, rows, changed, key };
        match operation {
            HintOperation::Keep { record, .. } => work.keep(&record),
            HintOperation::Mint { address, write, .. } => work.mint(&address, write),
            HintOperation::Drop { digest, .. } => work.drop_delivered(digest),
        }
    }

    fn usage_of(&self, target: NodeId) -> HintUsage {
        self.usages.as_ref().and_then(|usages| usages.get(&target)).copied().unwrap_or_default()
    }

    /// Discards the changes of a transaction that was not committed. Versions that it minted may exist at other nodes.
    fn forget(&mut self, changed: &Changed) {
        changed.partitions.iter().for_each(|partition| self.actors.retire(*partition));
        if !changed.targets.is_empty() {
            self.usages = None;
        }
    }

    fn total(&self) -> HintUsage {
        self.usages().fold(HintUsage::default(), |total, (_, usage)| total.plus(&usage))
    }

    fn set_usage(&mut self, target: NodeId, usage: HintUsage) {
        let usages = self.usages.get_or_insert_default();
        if usage.is_empty() {
            usages.remove(&target);
        } else {
            usages.insert(target, usage);
        }
    }
}

impl<R: HintRows> Work<'_, R> {
    fn keep(mut self, bytes: &Bytes) -> Result<ReplicaReply, R::Error> {
        let stored = match self.stored(self.key)? {
            Ok(stored) => stored,
            Err(Unreadable) => return Ok(ReplicaReply::Corrupt),
        };
        if stored.as_ref().is_some_and(|stored| stored.bytes == bytes) {
            return Ok(ReplicaReply::Stored);
        }
        let Received { address, object: incoming } = match receive(&self.key.store_key, stored.as_ref(), bytes) {
            Ok(received) => received,
            Err(failure) => return Ok(ReplicaReply::Failed(failure)),
        };
        self.detect_lost_state(stored.as_ref(), &incoming)?;
        let before = stored.as_ref().map(|stored| (stored.bytes.len(), stored.record.digest));
        let mut object = stored.map_or_else(Object::new, |stored| stored.record.object);
        object.merge(&incoming);
        let encoded = record::encode(&address, &object);
        if before.is_some_and(|(_, digest)| digest == record::digest(&encoded)) {
            return Ok(ReplicaReply::Stored);
        }
        self.store(before.map(|(length, _)| length), &encoded)
            .map(|stored| stored.err().unwrap_or(ReplicaReply::Stored))
    }

    fn mint(mut self, address: &Address, write: Write) -> Result<ReplicaReply, R::Error> {
        let mut hints = Vec::new();
        let mut before = None;
        for (name, stored) in match self.stored_for_all()? {
            Ok(all) => all,
            Err(Unreadable) => return Ok(ReplicaReply::Corrupt),
        } {
            if name == self.key {
                before = Some(stored.bytes.len());
            }
            hints.push(stored);
        }
        let stored = match combine(&self.key.store_key, hints) {
            Ok(stored) => stored,
            Err(failure) => return Ok(ReplicaReply::Failed(failure)),
        };
        let partition = self.partition();
        let minter = Minter { actors: &mut self.table.actors, partition, writer: None, floor: 0, reaped_clock: 0 };
        let minted = match mint(minter, &self.table.limits, stored, address, write) {
            MintOutcome::Ended(outcome) => return Ok(outcome),
            MintOutcome::New { minted, .. } => minted,
        };
        // Must come first: if anything fails from here on, this actor must not mint again.
        self.changed.partitions.insert(partition);
        match self.store(before, &minted.record)? {
            Ok(()) => Ok(ReplicaReply::Minted(minted)),
            Err(refused) => {
                self.table.actors.retire(partition);
                Ok(refused)
            }
        }
    }

    fn drop_delivered(mut self, digest: u128) -> Result<ReplicaReply, R::Error> {
        let stored = match self.stored(self.key)? {
            Ok(Some(stored)) => stored,
            Ok(None) => return Ok(ReplicaReply::Stored),
            Err(Unreadable) => return Ok(ReplicaReply::Corrupt),
        };
        if stored.record.digest != digest && !bug::is_on(Bug::DropChangedHint) {
            return Ok(ReplicaReply::Stored);
        }
        self.rows.delete_hint(&self.key)?;
        self.count_out(self.key, stored.bytes.len());
        // The deleted hint may have dots of the current actor. If the actor continued to count, its next dot of this
        // key would cover those too, without their versions, and delete them wherever they were delivered.
        self.table.actors.retire(self.partition());
        Ok(ReplicaReply::Stored)
    }

    /// The hint of a key. An unreadable one is set aside: new hints may take its place, and its content is lost here,
    /// possibly with dots of the current actor.
    fn stored(&mut self, key: HintKey) -> Found<Option<StoredRecord>, R::Error> {
        let Some(bytes) = self.rows.hint(&key)? else {
            return Ok(Ok(None));
        };
        let length = bytes.len();
        if let Ok(stored) = StoredRecord::read(&key.store_key, bytes) {
            return Ok(Ok(Some(stored)));
        }
        self.rows.set_aside(&key)?;
        self.count_out(key, length);
        self.table.actors.retire(self.partition());
        self.table.actors.retire((key.bits, key.prefix));
        Ok(Err(Unreadable))
    }

    /// The hints of the key for all targets, including those stored before its partition was split.
    fn stored_for_all(&mut self) -> Found<Vec<(HintKey, StoredRecord)>, R::Error> {
        let targets: Vec<NodeId> = self.table.usages().map(|(target, _)| target).collect();
        let mut all = Vec::new();
        let mut is_unreadable = false;
        let store_key = self.key.store_key;
        for name in targets.into_iter().flat_map(|target| HintKey::names(target, store_key)) {
            match self.stored(name)? {
                Ok(stored) => all.extend(stored.map(|stored| (name, stored))),
                Err(Unreadable) => is_unreadable = true,
            }
        }
        Ok(if is_unreadable { Err(Unreadable) } else { Ok(all) })
    }

    /// Retires the current actor if a record covers more of its dots than this node's hints, which shows that hints
    /// were lost.
    fn detect_lost_state(&mut self, stored: Option<&StoredRecord>, incoming: &Object) -> Result<(), R::Error> {
        let Some(last) = self.table.actors.last(self.partition()) else {
            return Ok(());
        };
        let known = stored.map_or(0, |stored| stored.record.object.context.seen(last.actor));
        if incoming.context.seen(last.actor) <= known {
            return Ok(());
        }
        // The hints for other targets may cover these dots: only together do they show what this node has.
        let mut ours = CausalContext::new();
        match self.stored_for_all()? {
            Ok(all) => all.iter().for_each(|(_, stored)| ours.join(&stored.record.object.context)),
            // The lookup has retired the actor.
            Err(Unreadable) => return Ok(()),
        }
        let partition = self.partition();
        self.table.actors.detect_lost_state(partition, &ours, &incoming.context);
        Ok(())
    }

    /// Stores a hint that replaces one of `before` bytes, if the limits allow it.
    fn store(&mut self, before: Option<usize>, encoded: &[u8]) -> Result<Result<(), ReplicaReply>, R::Error> {
        let old = self.table.usage_of(self.key.target);
        let mut new = old;
        if let Some(before) = before {
            new.remove(&self.key, before);
        }
        new.add(&self.key, encoded.len());
        if let Err(failure) = usage::check(&self.table.bounds, &old, &new, &self.table.total()) {
            return Ok(Err(ReplicaReply::Failed(failure)));
        }
        self.changed.targets.insert(self.key.target);
        self.table.set_usage(self.key.target, new);
        self.rows.put_hint(&self.key, encoded)?;
        Ok(Ok(()))
    }

    fn count_out(&mut self, key: HintKey, length: usize) {
        let mut usage = self.table.usage_of(key.target);
        usage.remove(&key, length);
        self.changed.targets.insert(key.target);
        self.table.set_usage(key.target, usage);
    }

    fn partition(&self) -> PartitionId {
        (self.key.bits, self.key.prefix)
    }
}

/// A batch of operations on hints, with the same rules as [`crate::replica::WriteBatch`], for the same reasons: its outcomes are
/// only available from [`StagedHintBatch::committed`], and if it ends in any other way, the actors it minted under are retired.
#[derive(Debug)]
#[must_use = "a batch that is dropped counts as aborted"]
pub struct HintBatch<'b> {
    guard: Guard<'b>,
    outcomes: Vec<ReplicaReply>,
}

/// A batch whose changes are all in the transaction, which is not committed yet.
#[derive(Debug)]
#[must_use = "a staged batch that is dropped counts as aborted"]
pub struct StagedHintBatch<'b> {
    guard: Guard<'b>,
    outcomes: Vec<ReplicaReply>,
}

#[derive(Debug, Default)]
struct Changed {
    targets: BTreeSet<NodeId>,
    /// The partitions in which it minted.
    partitions: BTreeSet<PartitionId>,
}

impl<'b> HintBatch<'b> {
    fn new(table: &'b mut HintTable) -> Self {
        Self { guard: Guard { table, changed: Changed::default() }, outcomes: Vec::new() }
    }

    /// Applies one operation. A minted version is returned so that it can be sent to peers during the local commit; it
    /// is not an acknowledgement. After an error the transaction must be aborted. Once its versions were sent, its
    /// operations must not be applied again.
    pub fn apply<R: HintRows>(&mut self, rows: &mut R, operation: HintOperation) -> Result<Option<&Minted>, R::Error> {
        let outcome = self.guard.table.apply(rows, operation, &mut self.guard.changed)?;
        self.outcomes.push(outcome);
        Ok(self.outcomes.last().and_then(ReplicaReply::early))
    }

    /// Writes the usage of the changed targets. The transaction is then ready to be committed.
    pub fn stage<R: HintRows>(mut self, rows: &mut R) -> Result<StagedHintBatch<'b>, R::Error> {
        for target in &self.guard.changed.targets {
            rows.put_usage(*target, &self.guard.table.usage_of(*target))?;
        }
        let outcomes = mem::take(&mut self.outcomes);
        Ok(StagedHintBatch { guard: self.guard, outcomes })
    }
}

impl StagedHintBatch<'_> {
    /// The outcomes, in the order of the operations. To be called only after the commit has succeeded and is durable.
    pub fn committed(mut self) -> Vec<ReplicaReply> {
        self.guard.changed = Changed::default();
        mem::take(&mut self.outcomes)
    }
}

/// Discards the changes in memory unless the transaction is committed.
#[derive(Debug)]
struct Guard<'b> {
    table: &'b mut HintTable,
    changed: Changed,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.table.forget(&self.changed);
    }
}
