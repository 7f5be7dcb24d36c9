//! The layout: a versioned table of which nodes own which partition (paper, section 4.2 and strategy 3 of 6.2). Its
//! version number is the *epoch*, and each partition has N *slots*, one for each owner. A layout is planned once,
//! validated by every node and client that receives it, and never recomputed by clients.
//!
//! This file defines the data and its accessors. Submodules have the validation ([`check`]), the encoding ([`codec`]),
//! the pages in which it is transferred ([`pages`]), the difference from an earlier layout ([`delta`]) and the
//! fallbacks for an unreachable owner ([`fallbacks`]). [`crate::planner`] computes new layouts.

pub mod check;
pub mod codec;
pub mod delta;
pub mod fallbacks;
pub mod pages;
pub(crate) mod round_robin;
pub mod spans;
pub mod succession;
pub(crate) mod zones;

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use crate::ident::{Id, NodeId, RECORDS_BUCKET, StoreKey, without_mark};
use spans::Spans;

/// The maximum number of nodes in a layout. A slot is a `u16`, and the last value marks an empty slot.
pub const NODES_MAX: usize = 65_535;

/// The maximum replication factor. Beyond seven copies, other failures outweigh any gain in durability.
pub const REPLICAS_MAX: u8 = 7;

/// The maximum number of bits in a partition number. 2^20 partitions give each of 50,000 nodes about 60 slots at N = 3,
/// enough for an even load.
pub const PARTITION_BITS_MAX: u8 = 20;

/// The maximum number of buckets in a cluster. Their properties are sent to every client with the layout.
pub const BUCKETS_MAX: usize = 10_000;

/// A slot without an owner: there are fewer active nodes than replicas.
pub const SLOT_EMPTY: u16 = u16::MAX;

/// The position of a node in [`Layout::members`], by which slots and receipts refer to it. It identifies the same node
/// in every layout that may still be needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(pub u16);

/// A member's state in the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberState {
    /// It owns its share of the partitions.
    Active,
    /// It is being decommissioned: it owns nothing under this layout, and stays listed until its data has moved.
    Leaving,
    /// It was force-removed: like `Leaving`, but no quorum waits for its copies. An operator does this when too few
    /// replicas survive to proceed otherwise.
    Lost,
    /// It has left. Its entry remains so that every other node keeps its index; a node that joins later may get this
    /// index.
    Gone,
}

impl MemberState {
    /// The state's name, as the CLI prints it for people and programs.
    pub fn word(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Leaving => "leaving",
            Self::Lost => "lost",
            Self::Gone => "gone",
        }
    }
}

/// A node of the layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    /// Its name; unique in a layout.
    pub name: String,
    /// Its failure domain: a rack, a room, a data centre.
    pub zone: String,
    /// Its share of the data relative to the others; at least 1.
    pub weight: u32,
    /// Where it listens, `host:port`, most preferred first.
    pub addresses: Vec<String>,
    pub state: MemberState,
}

/// How a read returns concurrent versions of a key in a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConflictRule {
    /// A read returns every concurrent value.
    #[default]
    Siblings,
    /// A read returns the concurrent value with the highest clock; the others are hidden, not dropped.
    LastWriterWins,
    /// The key's owners decide every change by a majority, so there is one value and one order of changes: the bucket
    /// is strong ([`crate::version::register`]).
    Strong,
}

/// Consistency: how many replicas must answer an operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Level {
    /// The first replica's answer: durable on one node, may be stale.
    One,
    /// A majority, counted over owners and the fallbacks of those that fail (paper, section 4.6): a write is accepted
    /// while any W nodes can be reached, is durable on W distinct nodes, and reaches the owners by hinted handoff. That
    /// R + W > N promises nothing here: a read may meet other nodes than the write did, a fallback that has no hint for
    /// the key counts too, and so a read may miss a write that was acknowledged before, or find nothing at all.
    /// Dynamo's own consistency, and the usual one.
    #[default]
    Available,
    /// A majority of owners: a read that starts after a write completed sees it.
    Quorum,
    /// Every owner: no availability under failure.
    All,
}

/// What the operations on a bucket do when a request does not say otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketProperties {
    pub level: Level,
    /// Replicas a read waits for instead of what the consistency says; 0 leaves it to the consistency.
    pub r: u8,
    /// Replicas a write waits for instead of what the consistency says; 0 leaves it to the consistency.
    pub w: u8,
    pub conflict_rule: ConflictRule,
}

/// The sets of owners (configurations) of a partition that are active, as a sender assumes them or a replica knows
/// them: all from epoch `lo` to epoch `hi`. Every request is executed under a view. It includes the number of prefix
/// bits, so that after a split a partition's view can't be mistaken for that of one of its halves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct View {
    /// The partition: the first `bits` bits of the identifiers in it.
    pub prefix: u32,
    /// How many bits `prefix` has.
    pub bits: u8,
    /// The oldest active configuration's epoch.
    pub lo: u64,
    /// The newest active configuration's epoch.
    pub hi: u64,
}

impl View {
    /// The first key of the partition, whether or not there is such a record. It determines which shard has the
    /// partition's metadata row.
    pub fn first_key(&self) -> StoreKey {
        let mut key = StoreKey([0; 32]);
        let aligned = self.prefix.checked_shl(32 - u32::from(self.bits.min(32))).unwrap_or(0);
        key.0[..4].copy_from_slice(&aligned.to_be_bytes());
        key
    }

    /// The view that knows what either of the two knows.
    #[must_use]
    pub fn join(&self, other: &Self) -> Self {
        Self { lo: self.lo.max(other.lo), hi: self.hi.max(other.hi).max(self.lo).max(other.lo), ..*self }
    }

    /// Whether it knows everything that the other knows.
    pub fn covers(&self, other: &Self) -> bool {
        self.lo >= other.lo && self.hi >= other.hi
    }
}

/// The decided assignment of partitions to nodes, with all settings that change by epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The cluster's identity; nodes and clients reject a layout of another cluster.
    pub cluster: u128,
    /// Raised when a whole cluster is restored from a backup; orders layouts before the epoch does.
    pub generation: u64,
    /// Counts layouts; 1 is the first.
    pub epoch: u64,
    /// [`Layout::hash`] of the layout of the epoch before; zero for the first.
    pub parent_hash: [u8; 16],
    /// The acceptors: the nodes that decide the next layout.
    pub electors: Vec<NodeIndex>,
    /// The nodes; the position is the [`NodeIndex`].
    pub members: Vec<Member>,
    /// There are 2^`partition_bits` partitions.
    pub partition_bits: u8,
    /// N: how many slots a partition has.
    pub replicas: u8,
    /// Partition by partition, `replicas` node indexes each; [`SLOT_EMPTY`] where there is no owner. The first is the
    /// default coordinator.
    pub slots: Vec<u16>,
    /// Properties by bucket name; a bucket without an entry has the default ones.
    pub buckets: BTreeMap<String, BucketProperties>,
    /// Partition by partition, since which epoch it has its owners.
    pub spans: Spans,
}

impl Layout {
    pub fn partitions(&self) -> u32 {
        1 << self.partition_bits
    }

    pub fn partition(&self, id: &Id) -> u32 {
        id.prefix(self.partition_bits)
    }

    /// The owners of a partition in order of preference: N of them, or fewer while there are fewer nodes.
    pub fn owners(&self, partition: u32) -> impl DoubleEndedIterator<Item = NodeIndex> + Clone + '_ {
        let first = partition as usize * usize::from(self.replicas);
        self.slots[first..first + usize::from(self.replicas)]
            .iter()
            .filter(|&&slot| slot != SLOT_EMPTY)
            .map(|&slot| NodeIndex(slot))
    }

    /// The view of a partition for a sender that knows only this layout: the oldest configuration that may be active,
    /// alone. If that is too old, the first replica with a newer view corrects it; a view that is too new would not be
    /// corrected.
    pub fn view(&self, partition: u32) -> View {
        let oldest = self.spans.of(partition).oldest;
        View { prefix: partition, bits: self.partition_bits, lo: oldest, hi: oldest }
    }

    /// The view of a partition once it is stable: the newest configuration alone.
    pub fn settled_view(&self, partition: u32) -> View {
        let since = self.spans.of(partition).since;
        View { prefix: partition, bits: self.partition_bits, lo: since, hi: since }
    }

    pub fn member(&self, index: NodeIndex) -> Option<&Member> {
        self.members.get(usize::from(index.0))
    }

    #[doc(hidden)]
    pub fn is_active(&self, index: NodeIndex) -> bool {
        self.member(index).is_some_and(|member| member.state == MemberState::Active)
    }

    #[doc(hidden)]
    pub fn is_force_removed(&self, index: NodeIndex) -> bool {
        self.member(index).is_some_and(|member| member.state == MemberState::Lost)
    }

    pub fn index_of(&self, id: NodeId) -> Option<NodeIndex> {
        self.members.iter().position(|member| member.id == id).and_then(|at| u16::try_from(at).ok()).map(NodeIndex)
    }

    pub fn member_with_id(&self, id: NodeId) -> Option<&Member> {
        self.member(self.index_of(id)?)
    }

    pub fn acceptors(&self) -> impl Iterator<Item = &Member> + Clone {
        self.electors.iter().filter_map(|index| self.member(*index))
    }

    /// Whether this layout shows that a partition had its present owners at an epoch.
    pub fn has_same_owners_at(&self, partition: u32, epoch: u64) -> bool {
        (self.spans.of(partition).since..=self.epoch).contains(&epoch)
    }

    /// The properties of a bucket, which also apply to the items of its groups.
    pub fn bucket(&self, name: &str) -> BucketProperties {
        if name == RECORDS_BUCKET {
            return BucketProperties { conflict_rule: ConflictRule::Strong, ..BucketProperties::default() };
        }
        self.buckets.get(bucket_of_str(name)).cloned().unwrap_or_default()
    }

    /// Whether majorities decide on one value for each key of a bucket.
    pub fn is_strong(&self, name: &str) -> bool {
        self.buckets.get(bucket_of_str(name)).is_some_and(|bucket| bucket.conflict_rule == ConflictRule::Strong)
            || name == RECORDS_BUCKET
    }

    #[doc(hidden)]
    pub fn has_strong_bucket(&self) -> bool {
        self.buckets.values().any(|bucket| bucket.conflict_rule == ConflictRule::Strong)
    }
}

/// The bucket whose properties, rights and limits apply to a stored name.
pub fn bucket_of(name: &[u8]) -> &[u8] {
    without_mark(name)
}

/// The same for a name that is text.
pub fn bucket_of_str(name: &str) -> &str {
    &name[..bucket_of(name.as_bytes()).len()]
}
