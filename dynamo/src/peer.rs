//! The requests and responses that nodes exchange about whole partitions, for anti-entropy and rebalancing. They mirror
//! the `Peer` interface of the RPC schema. Requests about single keys are [`crate::replica::ReplicaRequest`].

use alloc::vec::Vec;

use bytes::Bytes;

use crate::{
    ident::StoreKey,
    layout::{NodeIndex, View},
    operation::Failure,
    ring::{OwnerSet, Ring},
};

/// The size of a listed key with its digest in a message.
pub const KEY_BYTES: u64 = 64;

/// A query to a replica's Merkle tree of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeRequest {
    pub view: View,
    pub path: TreePath,
    pub ask: TreeQuery,
}

/// A range of keys: those whose identifiers begin with the same bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TreePath {
    /// The common prefix, in the most significant bits. All other bits are zero.
    pub prefix: u64,
    /// The length of the prefix in bits; at least that of the partition's prefix.
    pub bits: u8,
}

/// The kind of query about a range of a Merkle tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeQuery {
    /// The number of keys and the sum of their hashes.
    Sum,
    /// The count and sum of each of its 256 child ranges, whose prefixes are 8 bits longer.
    Children,
    /// The keys with the digests of their records, at most this many.
    Keys(u32),
}

/// A summary of a range's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeSum {
    pub count: u64,
    /// The hashes of key and digest, added up modulo 2^64.
    pub sum: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TreeAnswer {
    Sum(TreeSum),
    /// 256 sums, in order.
    Children(Vec<TreeSum>),
    Keys {
        /// Store keys with the digests of their records, in order.
        keys: Vec<(StoreKey, u128)>,
        /// The range has more keys than were requested; query smaller ranges.
        more: bool,
    },
    /// Replaces `Keys` if the query came with a [`Sketch`](crate::merkle::Sketch).
    Abridged(AbridgedKeys),
    /// The sender's view is stale. Contains the replica's view.
    Stale(View),
    Failed(Failure),
}

impl TreeAnswer {
    /// The keys that it contains.
    pub fn keys(&self) -> &[(StoreKey, u128)] {
        match self {
            Self::Keys { keys, .. } | Self::Abridged(AbridgedKeys { keys, .. }) => keys,
            Self::Sum(_) | Self::Children(_) | Self::Stale(_) | Self::Failed(_) => &[],
        }
    }
}

/// The listing of a range, without the keys that its recipient seems to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbridgedKeys {
    /// For each cell of the sketch, whether it has the same fingerprint here.
    pub matched: Vec<bool>,
    /// The keys of the other cells with their digests, in order.
    pub keys: Vec<(StoreKey, u128)>,
    /// The sum of the whole listing.
    pub whole: TreeSum,
}

/// The state of a partition at one replica, from its metadata row, as reported to other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionStatus {
    pub view: View,
    /// The epoch for which the replica is complete (FULL): it has merged a majority of every older active
    /// configuration, each read after its view fence. 0 for none.
    pub full_epoch: u64,
    /// Whether it has handed the partition over and deleted it.
    pub is_moved: bool,
    pub records: u64,
    /// The progress of the first copy: the first 64 bits of the identifiers below which everything has been copied; all
    /// bits set when it has ended. Informative only: nothing relies on it.
    pub copied: u64,
    /// The clock of its [`Floor`](crate::version::register::Floor). The floor's ballot need not be transferred, because
    /// the ballots of a later view exceed all earlier ones.
    pub floor_clock: u64,
}

impl PartitionStatus {
    /// The state of a replica without records.
    pub fn new(view: View) -> Self {
        Self { view, full_epoch: 0, is_moved: false, records: 0, copied: 0, floor_clock: 0 }
    }

    /// Whether an owner in this state may list the partition's keys: any majority of such owners has every write that a
    /// majority has acknowledged. It has received everything, or it is in every active configuration. The latter is not
    /// enough while N shrinks, because a majority of the new owners may be a minority of the old ones.
    pub fn is_complete(&self, me: NodeIndex, ring: &Ring) -> bool {
        let is_kept = |sets: Vec<OwnerSet>| {
            let newest = sets.last().map_or(0, |set| set.owners.len());
            sets.iter().all(|set| set.owners.contains(&me) && set.owners.len() <= newest)
        };
        let (id, layout) = (self.view.first_key().id(), ring.newest());
        // Clients count the newest owners, even before a view fence has added them to this view.
        let view = View { hi: self.view.hi.max(layout.settled_view(layout.partition(&id)).hi), ..self.view };
        !self.is_moved && (self.full_epoch >= view.hi || ring.configurations(&id, &view).is_some_and(is_kept))
    }
}

/// A request about a partition that moves (`docs/design/membership.md`, "Rebalancing").
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveRequest {
    pub view: View,
    pub ask: MoveQuery,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveQuery {
    /// Return the state of the partition: `Status`, or `Unknown` if the replica never held it.
    Status,
    /// Store at least the view of the request, raising `hi` (the view fence) and `lo` (which retires older
    /// configurations) independently. Answered by `Status` after the commit. A replica that lacks the layouts of that
    /// view fetches them first.
    Adopt,
    /// Return records in the order of their store keys, for a first copy or a stream. No quorum relies on it, so any
    /// view is accepted. Answered by `Range`.
    Range {
        /// Return only records after this key.
        after: Option<StoreKey>,
        /// Return at most this many bytes of records, unless the first alone is longer.
        bytes_max: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveAnswer {
    Status(PartitionStatus),
    /// The replica has never held the partition.
    Unknown,
    Range {
        /// In the order of their keys. Corrupt records are left out; the sync after the view fence finds them.
        records: Vec<(StoreKey, Bytes)>,
        more: bool,
    },
    /// The request failed, and nothing was done.
    Failed(Failure),
}
