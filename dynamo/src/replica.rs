//! The replica: the authoritative state of this node's partitions (Dynamo paper, sections 4.3 and 4.4). It rejects
//! writes whose view is outdated, merges incoming versions, and creates (*mints*) new ones. It runs in the writer
//! thread of one store shard, inside that thread's open transaction ([`Rows`]), so the check and the write are atomic.
//!
//! The replica neither commits nor responds: a [`WriteBatch`] withholds the results until the transaction is known to
//! have committed. A new version may be sent to peers before then, because its unique ID, the *dot*, is never reused. A
//! dot is an *actor* ID and a counter, and the replica switches to new actors at every process start, after an aborted
//! batch that used them, and at any sign that it has lost data.

use alloc::{boxed::Box, vec::Vec};

use bytes::Bytes;
use hashbrown::HashMap;
use rustc_hash::FxBuildHasher;

use crate::{
    crdt::retention::{Retained, Retention},
    ident::{NodeId, OpId, OpTag, StoreKey, WriteId},
    layout::{ConflictRule, View},
    operation::{Address, Basis, Failure},
    peer::PartitionStatus,
    record,
    region_role::RegionRole,
    version::{Content, Dot, Object, SIBLINGS_MAX, guard::Memory, put::ReadContext},
};

mod actors;
mod adoption;
mod apply;
mod batch;
mod condition;
mod merge;
mod mint;
mod partition;
mod read;
mod reap;
mod steps;
mod update;
mod vote;

pub use actors::Nonce;
pub use adoption::Adoption;
pub use batch::{StagedBatch, WriteBatch};
pub use merge::MergeReport;
pub use partition::{PartitionRow, RowError};
pub use read::{answer_read, check_read, find_row};
pub use steps::DELETIONS_MAX;
pub use update::STATE_BYTES_MAX;
pub(crate) use {
    actors::Actors,
    merge::{Received, StoredRecord, receive},
    mint::{MintOutcome, check_limit, mint, value_too_large},
    read::is_unknown_partition,
    update::{Minter, decode as decode_update},
};

/// The open write transaction of a shard. Reads in the transaction see its earlier writes. After an error, both the
/// transaction and the batch must be aborted.
pub trait Rows {
    type Error;
    fn record(&mut self, key: &StoreKey) -> Result<Option<Bytes>, Self::Error>;
    /// Whether the record that was read last has been verified since it left the disk.
    fn is_verified(&self) -> bool {
        false
    }
    fn put_record(&mut self, key: &StoreKey, record: Bytes) -> Result<(), Self::Error>;
    /// Removes the record of a key permanently.
    fn remove_record(&mut self, key: &StoreKey) -> Result<(), Self::Error>;
    /// Reports a changed record by its old and new digests. This updates the Merkle tree, which must be committed
    /// atomically with the record.
    fn changed(&mut self, key: &StoreKey, before: Option<u128>, after: Option<u128>) -> Result<(), Self::Error>;
    /// Like [`Self::changed`] for an old record that was unreadable. Its digest is unknown, so the sums of its range
    /// must be recomputed.
    fn replaced_unknown(&mut self, key: &StoreKey, after: Option<u128>) -> Result<(), Self::Error>;
    fn partition(&mut self, prefix: u32, bits: u8) -> Result<Option<PartitionRow>, Self::Error>;
    fn put_partition(&mut self, row: &PartitionRow) -> Result<(), Self::Error>;
    /// Up to `most` verified records between two keys, chosen arbitrarily. Returns fewer only if the range has no more.
    fn listed(&mut self, first: &StoreKey, last: &StoreKey, most: usize) -> Result<Vec<RecordOutline>, Self::Error>;
    /// Creates the Merkle tree of a partition that results from a split, and counts its records by their headers.
    fn create_tree(&mut self, prefix: u32, bits: u8) -> Result<SplitCounts, Self::Error>;
    /// Removes the row of a partition and its Merkle tree, but not its records.
    fn drop_partition(&mut self, prefix: u32, bits: u8) -> Result<(), Self::Error>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "boxing a mint would cost each put an allocation")]
pub enum WriteOperation {
    /// Merge a whole object from another replica. See [`ReplicaAction::Merge`].
    Merge { view: View, store_key: StoreKey, record: Bytes, kind: MergeKind },
    /// Merge a whole object from another region. The reply is the merged record if it has a new version, else `Stored`.
    Import { view: View, store_key: StoreKey, record: Bytes },
    /// Vote on a proposal for the register of a strong bucket, given as a record ([`crate::version::register`]).
    Vote { view: View, store_key: StoreKey, record: Bytes },
    /// Mint a new version. This node coordinates the operation.
    Mint {
        /// The coordinator's view.
        view: View,
        address: Address,
        write: Write,
    },
    /// Replace an unreadable record by the merge of what enough other owners hold. If the record here has become
    /// readable, it is merged instead.
    Rebuild {
        /// The view under which the other owners answered.
        view: View,
        store_key: StoreKey,
        /// The merge, as a record; `None` if none of them has a record.
        record: Option<Bytes>,
        /// Set by the driver: see [`Self::with_ballot_base`].
        ballot_base: u64,
    },
    /// Remove a record permanently, if it is exactly this one and has no live version. The caller has proven that no
    /// older copy can return ([`crate::reap`]). The inverted digest asks to collapse or demote it, if needed.
    Reap {
        /// The view under which all owners were compared.
        view: View,
        store_key: StoreKey,
        /// The digest of the record that every owner has. An [`Object::pins_digest`] only releases those pins.
        digest: u128,
        /// Versions that have expired at this clock do not count as live; 0 to let every value count.
        clock: u64,
    },
    /// Drop the bytes of the values that have expired at `clock` ([`crate::version::Object::strip`]).
    Strip { view: View, store_key: StoreKey, clock: u64 },
    /// A step of rebalancing a partition.
    Move(MoveOperation),
}

impl WriteOperation {
    /// The ballot base of a rebuild in a secondary region. No proposer relies on its promises, and the primary could
    /// not outbid one that is derived from its epochs, so the key could never be reaped.
    const NO_PROPOSERS: u64 = u64::MAX;

    /// Gives a rebuild the region's ballot base, so that the promise which replaces a lost one is high enough.
    #[must_use]
    pub fn with_ballot_base(mut self, base: u64) -> Self {
        if let Self::Rebuild { ballot_base, .. } = &mut self {
            *ballot_base = base;
        }
        self
    }

    /// [`Self::with_ballot_base`] for a ring with this role.
    #[must_use]
    pub fn in_region(self, role: RegionRole) -> Self {
        self.with_ballot_base(if role.is_primary { role.ballot_base } else { Self::NO_PROPOSERS })
    }

    /// The key that it writes; for a step of a whole partition, the partition's first key.
    pub fn store_key(&self) -> StoreKey {
        match self {
            Self::Merge { store_key, .. }
            | Self::Import { store_key, .. }
            | Self::Vote { store_key, .. }
            | Self::Rebuild { store_key, .. }
            | Self::Reap { store_key, .. }
            | Self::Strip { store_key, .. } => *store_key,
            Self::Mint { address, .. } => address.store_key,
            Self::Move(operation) => operation.view().first_key(),
        }
    }
}

/// A step of rebalancing a partition (`docs/design/membership.md`, "Rebalancing"). Each is durable before it is answered, and
/// stores only facts that remain true, so an interrupted move can continue from any step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveOperation {
    /// Store at least this view of a partition: its `hi` is the view fence, its `lo` retires older configurations. The
    /// caller guarantees that the layout of `hi` was decided and is known here, and that retiring what is before `lo`
    /// was proven safe.
    Adopt { view: View },
    /// Note that this replica is complete (FULL): it has merged a majority of every older active configuration, each
    /// read after its view fence. Done only if the row's view is still this one.
    Fill {
        /// The view under which the other owners were read.
        view: View,
        /// The epoch of the newest layout that this node used: nodes that were force-removed later were still counted.
        epoch: u64,
    },
    /// Note the progress of the first copy, for the next process start. Nothing relies on it.
    Copied {
        view: View,
        /// The first 64 bits of the identifiers below which everything has been copied; all bits set when the copy has
        /// ended.
        below: u64,
    },
    /// Raise the clock of the partition's floor to another owner's, so that it covers the registers that were reaped there.
    RaiseFloor { view: View, clock: u64 },
    /// Delete a partition that this node has handed over and owns under no active configuration, some records at a
    /// time. Done only if the row's view is still this one. The row remains, and records that the partition was moved.
    Drop {
        /// The view under which it was handed over.
        view: View,
        /// The maximum number of records to delete in this transaction; never more than [`DELETIONS_MAX`].
        records_max: u32,
    },
}

impl MoveOperation {
    /// The partition, and the view on which the step relies.
    pub fn view(&self) -> &View {
        match self {
            Self::Adopt { view }
            | Self::Fill { view, .. }
            | Self::Copied { view, .. }
            | Self::RaiseFloor { view, .. }
            | Self::Drop { view, .. } => view,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Its content. A value's hash has already been checked.
    pub content: Content,
    pub basis: MintBasis,
    /// The bucket's rule, which determines what may be pruned when the object is full.
    pub rule: ConflictRule,
    /// Identifies the operation across retries.
    pub op_id: OpId,
    /// The highest clock the client has seen; 0 for none.
    pub seen_clock: u64,
    /// The current time in milliseconds since 1970.
    pub wall_ms: u64,
    /// The clock at which the version expires; 0 for never.
    pub expires: u64,
    /// If it updates a counter, set or map. Then its content is the encoded update, and with `expires` 0 the key keeps its
    /// expiry.
    pub update: Option<Box<UpdateTerms>>,
    pub fencing: WriteFencing,
}

/// How a write deals with its other attempts, and with those of other writes ([`crate::version::guard`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteFencing {
    /// See [`Attempt`](crate::command::Attempt).
    pub limit: u64,
    pub pinning: Pinning,
    /// The object that the coordinator has read for the key, which the replica merges first.
    pub read: Option<Box<Object>>,
    /// Whether a replica replies [`ReplicaReply::NeedsQuorumRead`] and mints nothing if it lacks the guard of the write's context,
    /// or must catch up before it prunes.
    pub may_catch_up: bool,
    /// Whether the put would be minted again if it had missed a write. A key with many pins replies
    /// [`ReplicaReply::NeedsQuorumRead`] instead.
    pub may_catch_up_later: bool,
    /// Whether the replica has what a majority of the owners had, and so every acknowledged touch.
    pub is_caught_up: bool,
    /// Whether a put that the replica recognizes is minted again, to replace the versions that it had missed.
    pub may_mint_again: bool,
    /// The version that this attempt has already minted.
    pub minted: Option<Dot>,
    /// Set if watches must learn that the write was retried after its value was gone.
    pub tag: Option<OpTag>,
    /// The arguments of a [`crate::token::undelete`].
    pub undeletes: Option<(crate::token::Undelete, u64)>,
    /// Set if the write conflicts with any version that its context does not cover.
    pub condition: Option<Condition>,
}

/// The terms of the write of a read-modify-write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    /// For a retry: a clock from before its first attempt, or 0 if this replica's record can't show what became of it.
    pub retried_since: Option<u64>,
    /// Whether its read may have missed a touch, so that an inherited expiry needs [`WriteFencing::is_caught_up`].
    pub may_lack_touch: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pinning {
    /// A first attempt, or any write in a cluster without write fences.
    #[default]
    Never,
    /// A retry, which sets a write fence against the attempts with limits up to `after`.
    Fenced { after: u64 },
    /// A write without a limit. It is pinned if the replica recognizes it, or if it `may_be_retry`.
    Unfenced { may_be_retry: bool },
}

/// The parameters of an update of a counter, set or map, other than its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UpdateTerms {
    /// Whether it has no changes, and only moves the expiry to a later time.
    pub is_touch: bool,
    /// Whether an earlier attempt may have been applied.
    pub is_retry: bool,
    /// The object that the coordinator has read for the key, which the replica merges first.
    pub read: Option<Object>,
    pub retention: Retention,
}

/// The versions that a new version replaces, with the context token already decoded.
pub type MintBasis = Basis<ReadContext>;

/// A minted version, with what its coordinator needs to replicate it and to reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Minted {
    /// The whole object after the write, as a record for the other owners.
    pub record: Bytes,
    /// The version's dot; `None` if the operation was a retry whose version has been overwritten since.
    pub dot: Option<Dot>,
    /// Whether it was a retry: then nothing was minted, and `record` is the stored record.
    pub retried: bool,
    /// The version's clock; if it has been overwritten, the highest clock of the object.
    pub clock: u64,
    /// How many live versions a read would return.
    pub siblings: u16,
    /// Whether the version has no siblings, so that the reply may carry the record's context.
    pub is_sole: bool,
    /// Whether the record must not leave this node before its commit, because it has the state of a counter, set or map.
    pub is_held: bool,
    /// Only for an update of a busy counter, set or map.
    pub retained: Option<Box<Retained>>,
}

/// Why a record is merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeKind {
    Repair,
    /// It has a client's write.
    Write,
    /// It confirms a retry whose value is not its newest. The replica logs a [`crate::watch::Notice`].
    Retry(OpTag),
    /// A touch that extends to this expiry, at its coordinator only. If updates have replaced the value since the touch
    /// read it, the replica extends them too, and replies with its record.
    Touch(u64),
}

impl Minted {
    /// How the record is sent to the other owners. `tag` is [`WriteFencing::tag`].
    pub(crate) fn kind(&self, tag: Option<OpTag>) -> MergeKind {
        let newest = || record::origin(&self.record, None).and_then(|(op_id, _)| OpTag::of(op_id));
        tag.filter(|_| self.retried && newest() != tag).map_or(MergeKind::Write, MergeKind::Retry)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub value_bytes_max: u64,
    pub siblings_max: usize,
    pub memory: Memory,
}

impl Limits {
    pub const fn new(value_bytes_max: u64) -> Self {
        Self { value_bytes_max, siblings_max: SIBLINGS_MAX, memory: Memory::DEFAULT }
    }
}

/// Longest total of an object's live values in bytes, unless a single value may be longer. Reads return, and writes
/// replicate, the whole object.
pub const OBJECT_BYTES_MAX: u64 = 4 << 20;

/// A store that is this full rejects values from clients. Peers may still replicate the values that they accepted.
pub const SOFT_PERCENT: u64 = 85;

/// A store that is this full accepts only deletes.
pub const HARD_PERCENT: u64 = 95;

/// Why a replica refused an operation without executing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The operation's view is old; this is the replica's.
    Stale(View),
    /// The replica's view is older than the operation's; this is the replica's. Only reads are refused for this reason,
    /// because a read can't store anything: its driver submits [`MoveOperation::Adopt`] of the operation's view and
    /// reads again. If the replica's view has *fewer bits*, the number of partitions has doubled without this node's
    /// knowledge. Then its driver first fetches the newest layout and adapts the rows ([`WriteBatch::adopt`]), whatever
    /// the operation.
    Behind(View),
    Failed(Failure),
}

impl From<Refusal> for ReplicaReply {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Stale(view) => Self::Stale(view),
            Refusal::Behind(_) => Self::Failed(read::behind()),
            Refusal::Failed(failure) => Self::Failed(failure),
        }
    }
}

/// A partition: the number of its prefix bits, and the prefix.
pub(crate) type PartitionId = (u8, u32);

/// Every write looks its partition up several times. The hash function has no seed, so the simulator stays
/// deterministic.
type ByPartition<T> = HashMap<PartitionId, T, FxBuildHasher>;

/// The replica of one store shard. Its state is in [`Rows`]; only its current actors are in memory alone.
#[derive(Debug)]
pub struct Replica {
    actors: Actors,
    /// Rows as committed, or as the open batch has changed them. Only the writer thread writes rows, so they need not
    /// be read again for every batch.
    partitions: ByPartition<PartitionRow>,
    limits: Limits,
    /// The latest write to any record that it has reaped since it started. Earlier writes may have left no trace.
    reaped_clock: u64,
    /// Of the operation that is being applied.
    report: MergeReport,
}

impl Replica {
    /// A replica for one shard. `nonce` is randomness drawn for this process start and this shard alone; new actors are
    /// derived from it.
    pub fn new(nonce: Nonce, limits: Limits) -> Self {
        let (actors, partitions) = (Actors::new(nonce), ByPartition::default());
        Self { actors, partitions, limits, reaped_clock: 0, report: MergeReport::default() }
    }

    /// Starts a batch in a new write transaction.
    pub fn begin(&mut self) -> WriteBatch<'_> {
        WriteBatch::new(self)
    }

    /// Creates the row of a partition unless there is one, regardless of any layout. For stores without a ring; a
    /// node's rows follow its layouts by [`WriteBatch::adopt`]. Operations on partitions without a row are refused.
    pub fn adopt<R: Rows>(rows: &mut R, view: View) -> Result<(), R::Error> {
        if rows.partition(view.prefix, view.bits)?.is_none() {
            rows.put_partition(&PartitionRow { owned: view.hi, ..PartitionRow::new(view) })?;
        }
        Ok(())
    }
}

/// A request that a node may send to any replica. Operations restricted to its own replica are [`WriteOperation`]s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRequest {
    pub view: View,
    pub store_key: StoreKey,
    pub action: ReplicaAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaAction {
    /// Return the record.
    Read,
    /// Return the record, and announce this write to watches unless it was logged. Only for the local replica.
    Witness(WriteId),
    /// Return only the record's digest.
    Digest,
    /// Merge a whole object, given as a record, into the replica's.
    /// A write is confirmed by `Digest` instead of `Stored` if the merge reveals that it has missed another.
    Merge { record: Bytes, kind: MergeKind },
    /// Vote on a proposal for the register of a strong bucket. The reply is `Stored` if its value was accepted, else the
    /// replica's record with what it has promised.
    Vote(Bytes),
    /// Return the merge of all hints that this node has for the key.
    ReadHint,
    /// Store a whole object as a hint for an owner that does not answer ([`crate::hint`]).
    Hint { target: NodeId, record: Bytes },
}

/// The reply of a replica. After a write, only a committed batch gives it out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaReply {
    /// The record as stored, checksum verified.
    Record(Bytes),
    /// The record's digest.
    Digest(u128),
    /// The replica has no record of this key.
    Absent,
    /// The merge, or the hint, is durable.
    Stored,
    /// The version is durable. Only this node's own replica mints.
    Minted(Minted),
    /// No version was created: the coordinator must read the key from a quorum, and try again with the result.
    NeedsQuorumRead,
    /// The step of rebalancing is durable. Only this node's own replica takes one.
    Moved {
        status: PartitionStatus,
        /// After [`MoveOperation::Drop`]: whether there are more records to delete.
        more: bool,
    },
    /// The sender's view is old; this is the replica's. Nothing was done.
    Stale(View),
    /// The replica's record of the key is damaged. Nothing was done.
    Corrupt,
    /// The request failed; nothing was stored unless `maybe_applied` is set.
    Failed(Failure),
}

impl ReplicaReply {
    /// The version that it has minted, if that may be sent to peers before the commit.
    pub(crate) fn early(&self) -> Option<&Minted> {
        if let Self::Minted(minted) = self { Some(minted).filter(|minted| !minted.is_held) } else { None }
    }

    /// The length of the record that it returns; 0 without one.
    pub fn record_bytes(&self) -> usize {
        if let Self::Record(record) = self { record.len() } else { 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordOutline {
    pub store_key: StoreKey,
    /// Its digest, and whether it has no live version; `None` if it is unreadable.
    pub outline: Option<(u128, bool)>,
}

impl RecordOutline {
    /// Summarises a record by its header, without verifying it or reading its values. A damaged record may appear
    /// sound, so the caller must compare the sum of all digests with the expected one.
    pub fn outlined(store_key: StoreKey, bytes: &[u8]) -> Self {
        Self { store_key, outline: record::outline(bytes) }
    }

    /// Summarises a record after verifying it.
    pub fn verified(store_key: StoreKey, bytes: &[u8]) -> Self {
        let summary = record::summary(&store_key, bytes).ok();
        Self { store_key, outline: summary.map(|summary| (summary.digest, summary.live == 0)) }
    }
}

/// The counts of a partition, from reading all of its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionCounts {
    pub records: u64,
    /// How many records have no live version.
    pub deleted: u64,
    /// The digests of all records, added up modulo 2^128.
    pub sum: u128,
}

/// The counts of a partition that results from a split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SplitCounts {
    /// Unreadable records are only in the number of records.
    pub counted: PartitionCounts,
    pub unreadable: u64,
}

impl SplitCounts {
    pub fn add(&mut self, listed: &RecordOutline) {
        self.counted.records += 1;
        match listed.outline {
            Some((digest, is_deleted)) => {
                self.counted.sum = self.counted.sum.wrapping_add(digest);
                self.counted.deleted += u64::from(is_deleted);
            }
            None => self.unreadable += 1,
        }
    }
}
