//! The node's side of the change feed. It defines the messages, decides which changes are logged, detects that a reader
//! has missed entries, and reports a partition's former owners. Storage is left to the caller.
//!
//! Each shard of a node's store has one log per bucket with a feed, and one for [`ALL_BUCKETS`] if that is enabled.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use bytes::Bytes;

use crate::{
    bug::{self, Bug},
    ident::{NodeId, StoreKey},
    layout::{Layout, MemberState, NodeIndex},
    record,
    replica::WriteOperation,
    ring::Ring,
    segment::Segment,
    version::demotion::DEMOTED_CLOCK,
};

pub use crate::access::ALL_BUCKETS;

/// The maximum number of entries in a page: about 4 MiB with the longest keys.
pub const PAGE_ENTRIES_MAX: u32 = 4_096;

/// A position in one shard's log, just after an entry. The default is the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The entry's index, starting at 1.
    pub index: u64,
    /// The random ID of the process that wrote the entry. Like a term in Raft, it distinguishes the entry from another
    /// one with the same index, as in an old copy of the data directory.
    pub run: u64,
}

/// A key whose record has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The stored names, which have a special form for the items of groups.
    pub bucket: Bytes,
    pub key: Bytes,
    /// The same on all owners that reach the same record: see [`logged_digest`].
    pub digest: u64,
    pub shard: u8,
    pub position: Position,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// A bucket, which includes its groups, or [`ALL_BUCKETS`].
    pub bucket: String,
    pub segment: Segment,
    /// The position to read after, by shard; empty to read from the start.
    pub after: Vec<Position>,
    /// With 0, the node reads no entries and reports no gap.
    pub limit: u32,
    /// How long the node may wait for an entry. A new layout ends the wait.
    pub wait_ms: u32,
    /// The epoch for [`Page::history`]; 0 for none.
    pub since_epoch: u64,
    /// Lists the records after this key, including tombstones, instead of reading the log. An all-zero key starts at
    /// the beginning.
    pub scan: Option<StoreKey>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The epoch of the node's newest layout.
    pub epoch: u64,
    /// The partitions of the segment that the node owns under that layout, and was still receiving before it read the
    /// logs.
    pub incomplete: Vec<u32>,
    /// The key at which a scan continues; `None` when it is complete. A scan's entries have no positions, and `end` is
    /// captured before they are read.
    pub scan: Option<StoreKey>,
    pub history: History,
    /// For a strong bucket, the number of times that a primary region was force-removed, which can roll keys back
    /// without a log entry.
    pub takeovers: u64,
    /// Set if entries after the requested positions are lost. They were stored under configurations up to this epoch.
    /// The page has no entries then, and `next` skips the lost ones.
    pub gap: Option<u64>,
    /// Whether no other log can fill the gap: see [`skips_lost_key`].
    pub has_lost_key: bool,
    /// In log order within each shard.
    pub entries: Vec<Entry>,
    /// The start of the next page, by shard. It also advances past entries that the request did not select.
    pub next: Vec<Position>,
    /// By shard: the end of the log.
    pub end: Vec<Position>,
}

/// A node's information about a segment's former owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum History {
    /// It lacks the layouts, which another node may have.
    #[default]
    Unknown,
    /// A node was force-removed, so values may have vanished without an entry.
    DataLoss,
    /// The distinct configurations that later layouts have replaced.
    Earlier(Vec<Configuration>),
}

/// The owners that some partition had from an epoch on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Configuration {
    pub epoch: u64,
    pub owners: Vec<NodeId>,
}

/// The part of a log that is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The last entry that is gone.
    pub trimmed: Position,
    pub last: Position,
}

impl Bounds {
    /// Whether the log has all entries after a position. `run_at` returns the run of a stored entry.
    pub fn continues(&self, after: Position, run_at: impl FnOnce(u64) -> Option<u64>) -> bool {
        if after.index <= self.trimmed.index {
            return after == self.trimmed || bug::is_on(Bug::FeedTrimUnnoticed);
        }
        after == self.last || after.index < self.last.index && run_at(after.index) == Some(after.run)
    }
}

/// Whether the changes of an operation are logged. A former owner that deletes its copy changes no key.
pub fn is_logged(operation: &WriteOperation) -> bool {
    match operation {
        WriteOperation::Move(_) => false,
        WriteOperation::Merge { .. }
        | WriteOperation::Import { .. }
        | WriteOperation::Vote { .. }
        | WriteOperation::Mint { .. }
        | WriteOperation::Rebuild { .. }
        | WriteOperation::Reap { .. }
        | WriteOperation::Strip { .. } => true,
    }
}

/// Whether all versions of a record are demoted, and no transaction is writing it. Does not verify the record.
fn is_demoted(bytes: &[u8]) -> bool {
    record::newest_clock(bytes) == Some(DEMOTED_CLOCK)
        && record::dead_since(bytes).is_some()
        && !record::has_intents(bytes)
}

/// The digest to log when a record is written or removed; `None` if no read can observe the difference. An entry for a
/// mere promise, or for reaping a tombstone, would prompt a read that could cause the same change again. A demotion
/// counts as the removal.
pub fn logged_digest(before: Option<&[u8]>, after: Option<&[u8]>) -> Option<u64> {
    let before = before.and_then(record::outline);
    match after.filter(|after| !is_demoted(after)).and_then(record::outline) {
        Some((digest, _)) => before.is_none_or(|(old, _)| old != digest).then_some(digest as u64),
        None => before.and_then(|(old, is_deleted)| (!is_deleted).then_some(!old as u64)),
    }
}

/// Whether a damaged record is removed. Its key is unreadable, and no other owner may have logged its end, so all logs
/// of the shard need a gap.
pub fn loses_key(store_key: &StoreKey, before: Option<&[u8]>, after: Option<&[u8]>) -> bool {
    after.is_none() && before.is_some_and(|before| record::verify(store_key, before).is_err())
}

/// Whether a reader has yet to pass the index at which a log last [lost a key](loses_key). Owners remove their copies one
/// by one, so their gaps need never add up to a majority.
///
/// A reader that is new to the log gets an ordinary gap, or an old loss could reset it again and again. To close that gap
/// it takes positions in the logs of a majority, one of which will report the loss.
pub fn skips_lost_key(after: Position, lost_key_index: u64) -> bool {
    (1..lost_key_index).contains(&after.index)
}

/// The configurations of a segment that were the newest at `since_epoch` or later, and no longer are.
pub fn history(ring: &Ring, segment: Segment, since_epoch: u64) -> History {
    let newest = ring.newest();
    if !(1..=newest.epoch).contains(&since_epoch) {
        return History::Unknown;
    }
    let mut steps = ring.layouts().zip(ring.layouts().skip(1)).filter(|(_, next)| next.epoch > since_epoch);
    if steps.any(|(before, next)| !force_removed(next).is_subset(&force_removed(before))) {
        return History::DataLoss;
    }
    let mut earlier = BTreeSet::new();
    for partition in segment.partitions(newest.partition_bits) {
        let mut epoch = newest.spans.of(partition).since;
        while epoch > since_epoch {
            let Some(layout) = ring.layout(epoch - 1) else { return History::Unknown };
            let parent = partition >> (newest.partition_bits - layout.partition_bits);
            let id = |owner: NodeIndex| Some(layout.member(owner)?.id);
            let mut owners: Vec<NodeId> = layout.owners(parent).filter_map(id).collect();
            owners.sort_unstable();
            epoch = layout.spans.of(parent).since;
            earlier.insert(Configuration { epoch, owners });
        }
    }
    History::Earlier(earlier.into_iter().collect())
}

pub(super) fn force_removed(layout: &Layout) -> BTreeSet<NodeId> {
    layout.members.iter().filter(|member| member.state == MemberState::Lost).map(|member| member.id).collect()
}
