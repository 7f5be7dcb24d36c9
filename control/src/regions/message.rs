//! The request and reply types of cross-region replication. Nodes exchange them both between regions and within one
//! ring.

use bytes::Bytes;
use dynamo::{
    ident::{NodeId, StoreKey},
    layout::{BucketProperties, View},
    operation::{self, Failure, Operation},
    peer::{TreePath, TreeSum},
    reap::Notes,
    version::Dot,
};

use super::{
    Command, Generation, ImportTag, RegionId, RegionList, Report, RingInfo, Sender, Series,
    codec::{structure, variants},
};

/// A message is full at this many bytes of records or keys. One record alone may be longer.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;

/// A Paxos round, and a random number that identifies its proposer.
pub(super) type Ballot = (u64, u64);

/// A request, and the caller's list of regions. The callee stores that list before it does anything else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub from: RegionId,
    pub to: RegionId,
    pub lineage: u64,
    pub version: u64,
    /// Sent only after [`Reply::NeedsList`].
    pub list: Option<RegionList>,
    /// The callee's token, from an earlier response.
    pub token: u64,
    pub request: Request,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The callee's membership, if its list is newer.
    pub newer: Option<super::Membership>,
    pub token: u64,
    pub reply: Result<Reply, Failure>,
}

/// A request between nodes. Each variant's comment names its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// [`Reply::Done`].
    Ping,
    /// To a gateway: ask a majority of the owners, or all. [`Reply::Answers`].
    Records { queries: Vec<Query>, needs_all: bool },
    /// From a gateway to an owner: [`Reply::Answers`].
    Replica { sender: Sender, queries: Vec<(View, Query)> },
    /// Like `Replica`, from a gateway that has an import fence.
    Tagged { tag: ImportTag, sender: Sender, queries: Vec<(View, Query)> },
    /// To a gateway: imports that must not be repeated with another token. [`Reply::Answers`].
    Pinned { token: u64, queries: Vec<Query> },
    /// Operations on strong keys, before cluster version 5: [`Reply::Executed`].
    Execute { operations: Vec<Operation>, budget_ms: u64 },
    /// Operations on strong keys that also end at `deadline_ms`, in the callee's cluster time: [`Reply::ExecutedBy`].
    ExecuteBy { operations: Vec<Operation>, budget_ms: u64, deadline_ms: u64 },
    /// This node's state: [`Reply::Report`].
    Report,
    /// The state of the callee's whole ring: [`Reply::Report`].
    Survey,
    /// Fetches the shared state, given the hashes of the caller's copies: [`Reply::Shared`].
    Shared { tables: u128, buckets: u128 },
    /// To the primary: [`Reply::Changed`].
    SetBucket { name: String, before: BucketProperties, after: BucketProperties },
    /// From the primary, before it makes the bucket strong itself: [`Reply::Changed`].
    MakeStrong { name: String, properties: BucketProperties },
    /// Starts or polls the barrier audit with this random id: [`Reply::Barrier`].
    Barrier { id: u64, salt: u64, bits: u8 },
    /// To the primary: [`Reply::Done`]. See [`dynamo::reap::Request::Hurry`].
    Hurry { full: Vec<String> },
    /// To an acceptor: whether audits still wait for this node. [`Reply::Done`].
    Vouch(NodeId),
    /// To the primary: [`Reply::Done`].
    Command(Command),
    /// To the first remaining region: decide a list without the primary. [`Reply::Done`].
    TakeOver(RegionList),
    /// Paxos for one version of the list: prepare without a value, accept with one. [`Reply::Voted`].
    Vote { version: u64, ballot: Ballot, value: Option<RegionList> },
    /// To a gateway: merge a generation on a majority of the acceptors. [`Reply::Generation`].
    Witness(Series, Generation),
    /// Merge a generation on this node, unless the caller's epoch is sealed: [`Reply::Generation`].
    Generation(Series, Generation, u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Nothing was done; repeat the call with the list.
    NeedsList,
    /// Nothing was done; repeat the call with the token of this response.
    NeedsToken,
    /// Nothing was done, because the import's tag is too old. Contains the owner's import fence.
    Fenced(u64),
    /// The acceptor vouches, but may have missed audits.
    NeedsMajority,
    Done,
    /// With the highest epoch and floor clock of the owners that answered.
    Answers {
        answers: Vec<Answer>,
        epoch: u64,
        floor_clock: u64,
    },
    Executed(Vec<operation::Reply>),
    /// No replies if the request came too late. `wall_ms` is the callee's cluster time.
    ExecutedBy {
        replies: Vec<operation::Reply>,
        wall_ms: u64,
    },
    Report(Report),
    /// Tables and buckets are sent only if the caller's differ.
    Shared {
        ring: RingInfo,
        tables: Option<Vec<Bytes>>,
        buckets: Option<Vec<(String, BucketProperties)>>,
    },
    Changed(bool),
    /// `None` while it runs.
    Barrier(Option<Notes>),
    Voted {
        promised: Ballot,
        accepted: Option<(Ballot, RegionList)>,
    },
    Generation(Generation),
}

/// A request about one key or range. Each variant names its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// [`Answer::Sum`].
    Sum(TreePath),
    /// [`Answer::Keys`].
    Keys(TreePath),
    /// [`Answer::Record`].
    Fetch(StoreKey),
    /// Merge a record: [`Answer::Flag`].
    Import(StoreKey, Bytes),
    /// Whether the record has this digest and may be reaped: [`Answer::Flag`].
    Confirm(StoreKey, u128),
    /// Reap the record if it has this digest and is dead at the clock: [`Answer::Flag`].
    Remove(StoreKey, u128, u64),
    /// Whether the key has no value at the clock: [`Answer::Flag`].
    Expired(StoreKey, u64),
    /// Note an [announcement](dynamo::watch::Announcement) of each write that the record lacks: [`Answer::Flag`].
    Announce(StoreKey, Vec<Dot>),
}

/// The answer of one owner, or the merged answers of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// If the owners disagree, the sum with the highest count.
    Sum {
        sum: TreeSum,
        is_agreed: bool,
    },
    /// A key on which the owners disagree has the digest [`dynamo::merkle::UNREADABLE`].
    Keys(Vec<(StoreKey, u128)>),
    Record(Option<Bytes>),
    /// Whether it holds on every owner that answered.
    Flag(bool),
    /// The range spans partitions, or has too many keys to list.
    Split,
    /// The reply is full; ask again.
    Deferred,
    /// An owner is down, which blocks reaping only in its partitions.
    OwnerAbsent,
    Stale(View),
    Failed(Failure),
}

structure!(Sender { id, epoch, mark });
structure!(Call { from, to, lineage, version, list, token, request });
structure!(Response { newer, token, reply });
variants!(Request {
    0 Ping, 1 Records { queries, needs_all }, 2 Replica { sender, queries }, 3 Execute { operations, budget_ms },
    4 Report, 5 Survey, 6 Shared { tables, buckets }, 7 SetBucket { name, before, after },
    8 MakeStrong { name, properties }, 9 Barrier { id, salt, bits }, 10 Command(command), 11 TakeOver(list),
    12 Vote { version, ballot, value }, 13 Vouch(node), 14 Witness(series, generation),
    15 Generation(series, generation, epoch), 16 Hurry { full }, 17 Tagged { tag, sender, queries },
    18 Pinned { token, queries }, 19 ExecuteBy { operations, budget_ms, deadline_ms },
});
variants!(Reply {
    0 NeedsList, 1 NeedsToken, 2 Done, 3 Answers { answers, epoch, floor_clock }, 4 Executed(replies), 5 Report(report),
    6 Shared { ring, tables, buckets }, 7 Changed(is_changed), 8 Barrier(notes), 9 Voted { promised, accepted },
    10 Generation(generation), 11 Fenced(fence), 12 NeedsMajority, 13 ExecutedBy { replies, wall_ms },
});
variants!(Query {
    0 Sum(range), 1 Keys(range), 2 Fetch(key), 3 Import(key, record), 4 Confirm(key, digest),
    5 Remove(key, digest, clock), 6 Expired(key, clock), 7 Announce(key, dots),
});
variants!(Answer {
    0 Sum { sum, is_agreed }, 1 Keys(keys), 2 Record(record), 3 Flag(flag), 4 Split, 5 Deferred, 6 Stale(view),
    7 Failed(failure), 8 OwnerAbsent,
});

impl Request {
    /// Whether it could corrupt a region's data if the other side ran on old copies of its directories.
    pub(super) fn needs_verification(&self) -> bool {
        !matches!(self, Self::Ping | Self::Survey | Self::Witness(..))
    }

    pub(super) fn moves_records(&self) -> bool {
        let moves = |query: &Query| matches!(query, Query::Import(..) | Query::Fetch(_));
        matches!(self, Self::Records { queries, .. } | Self::Pinned { queries, .. } if queries.iter().any(moves))
    }

    /// Each timeout allows for the calls that the callee makes.
    pub(super) fn timeout_ms(&self) -> u64 {
        match self {
            Self::Report | Self::Vouch(_) | Self::Vote { .. } | Self::Generation(..) => 2_000,
            Self::Ping
            | Self::Replica { .. }
            | Self::Tagged { .. }
            | Self::Barrier { .. }
            | Self::Hurry { .. }
            | Self::Shared { .. }
            | Self::Survey
            | Self::Witness(..) => 5_000,
            Self::Execute { budget_ms, .. } | Self::ExecuteBy { budget_ms, .. } => budget_ms.saturating_add(5_000),
            Self::Records { .. } | Self::Pinned { .. } | Self::MakeStrong { .. } => 15_000,
            Self::SetBucket { .. } | Self::Command(_) | Self::TakeOver(_) => 30_000,
        }
    }
}

impl Query {
    /// The key, or the first key of the range.
    pub(super) fn key(&self) -> StoreKey {
        match self {
            Self::Sum(range) | Self::Keys(range) => range.first_key(),
            Self::Fetch(key) | Self::Import(key, _) | Self::Confirm(key, _) => *key,
            Self::Remove(key, ..) | Self::Expired(key, _) | Self::Announce(key, _) => *key,
        }
    }

    pub(super) fn is_import(&self) -> bool {
        matches!(self, Self::Import(..))
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Import(_, record) = self { record.len() } else { 0 }
    }
}

impl Answer {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Keys(keys) => size_of_val(&keys[..]),
            Self::Record(Some(record)) => record.len(),
            _ => 0,
        }
    }

    /// The error of an answer that is not the expected one.
    pub(super) fn into_failure(self) -> Failure {
        if let Self::Failed(failure) = self { failure } else { super::unexpected() }
    }
}

/// Limits the size of a message.
#[derive(Default)]
pub(super) struct Budget(usize);

impl Budget {
    /// Whether an item fits. The first always does, and none after one that did not.
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        let is_first = self.0 == 0;
        self.0 += bytes;
        is_first || bytes == 0 || !self.is_spent()
    }

    pub(super) fn is_spent(&self) -> bool {
        self.0 > BATCH_BYTES_MAX
    }
}
