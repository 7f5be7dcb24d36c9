//! Watches, which stream every write to a client. Each node keeps an in-memory log of its recent writes ([`log`]), and
//! the client merges the logs of all nodes into one ordered stream ([`Merger`]). `docs/design/watches.md`
//! explains the rules. The Dynamo paper has no counterpart.

mod announcement;
mod cursor;
mod delivered;
pub mod log;
mod merger;
mod token;

use alloc::vec::Vec;

use bytes::Bytes;

pub use announcement::{Announcement, late_writes};
pub use merger::{Merger, Probe, ProbeResult, Request};
pub use token::Token;

use crate::{
    ident::StoreKey,
    layout::{Layout, MemberState, NodeIndex, View},
    ring::Ring,
    version::{CausalContext, Dot},
};

/// A write that a node has stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredChange {
    pub bucket: Bytes,
    pub key: Bytes,
    /// `None` for a delete.
    pub value: Option<Bytes>,
    pub clock: u64,
    pub expires: u64,
    /// Identifies the change. It is the same on every node.
    pub id: u64,
    /// Nonzero in a strong bucket, where a majority must have the change with the same ballot.
    pub ballot: u64,
    /// Its position in the node's log.
    pub position: u64,
    /// `None` in a strong bucket.
    pub lineage: Option<Lineage>,
}

/// The causal relationship of a write to the other writes of its key, as far as one node knows. Unlike clock order, it
/// is never wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lineage {
    pub dot: Dot,
    /// The same for all attempts of a put or delete; otherwise 0.
    pub operation: u64,
    /// The versions that the write or its siblings have overwritten.
    pub replaced: CausalContext,
    /// Whether the write has siblings, or has replaced a version with a higher clock.
    pub is_conflict: bool,
    /// Whether the node already had a write that replaces it.
    pub is_overwritten: bool,
}

/// Reports that a node has stored a retry whose value is not the newest for its key. The original write may not be in
/// any remaining log, yet it counts as acknowledged once a majority has the notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice {
    pub store_key: StoreKey,
    /// See [`Lineage::operation`].
    pub operation: u64,
    /// The write's clock, if the node remembers that it is earlier in this log; otherwise 0.
    pub logged_clock: u64,
    /// Its position in the node's log.
    pub position: u64,
}

/// A node's reply to a [`Request`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The epoch of the node's newest layout.
    pub epoch: u64,
    pub log: u64,
    /// The page begins after this position: later than requested if changes were evicted.
    pub from: u64,
    /// The next page begins after this position.
    pub next: u64,
    /// The position of the newest write of any key.
    pub last: u64,
    /// The node's wall clock.
    pub now_ms: u64,
    /// The number of write calls that the node's process has started to coordinate.
    pub writes_begun: u64,
    /// All write calls up to this number had completed before the log was read.
    pub writes_ended: u64,
    /// See [`has_view_fence`].
    pub has_view_fence: bool,
    /// Leaving members that have handed off all their data or were replaced. They may be switched off.
    pub departed: Vec<NodeIndex>,
    /// See [`has_primary_moved`].
    pub has_primary_moved: bool,
    /// See [`replicated_since`].
    pub replicated_since: u64,
    /// The newest announcement of a write that the node has not logged.
    pub announcement: Announcement,
    pub changes: Vec<StoredChange>,
    pub notices: Vec<Notice>,
    /// The highest [`Notice::logged_clock`] that any write in the log so far can have.
    pub highest_clock: u64,
}

impl StoredChange {
    /// See [`Lineage::operation`].
    pub fn operation(&self) -> u64 {
        self.lineage.as_ref().map_or(0, |lineage| lineage.operation)
    }

    /// The size of its key, value and lineage.
    pub fn bytes(&self) -> usize {
        let dots = self.lineage.as_ref().map_or(0, |lineage| lineage.replaced.len());
        dots * size_of::<Dot>() + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Whether a node is leaving, and every write that it still accepts also needs a majority of the new owners. A watch that
/// has read its log up to here does not need the rest. `fence` returns the node's view of a partition, if it has one.
pub fn has_view_fence(layout: &Layout, node: NodeIndex, fence: impl Fn(&View) -> Option<View>) -> bool {
    let has_view_fence = |partition: u32| {
        let newest = layout.settled_view(partition);
        layout.spans.of(partition).is_stable() || fence(&newest).is_none_or(|view| view.hi >= newest.hi)
    };
    layout.member(node).is_some_and(|member| member.state == MemberState::Leaving)
        && (0..layout.partitions()).all(has_view_fence)
}

/// The id under which a node serves its log to the watch of a bucket, or of all. Only the primary region logs strong
/// keys, so for their watches each promotion, which raises the ballot base, begins a new log.
pub fn served_log(log: u64, layout: &Layout, bucket: Option<&str>, ballot_base: u64) -> u64 {
    let is_strong = |name: &str| layout.is_strong(name);
    let has_strong_keys = bucket.map_or_else(|| layout.buckets.keys().any(|name| is_strong(name)), is_strong);
    if has_strong_keys { log ^ (ballot_base << 32) } else { log }
}

/// Whether a node serves a change. A vote that reaches a former primary region late would remain its key's last event.
pub fn is_served(change: &StoredChange, is_primary: bool) -> bool {
    is_primary || change.ballot == 0
}

/// Whether two results of [`served_log`] differ by a promotion. No other log can fill that gap.
pub fn has_primary_moved(requested: u64, served: u64) -> bool {
    requested != served && requested as u32 == served as u32
}

/// The epoch from which all layouts are known to give a key several owners.
pub fn replicated_since(ring: &Ring) -> u64 {
    let replicated = ring.layouts().rev().take_while(|layout| layout.owners(0).count() > 1);
    replicated.last().map_or(ring.epoch() + 1, |layout| layout.epoch)
}
