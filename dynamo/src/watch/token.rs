//! The resume token of a watch: the state from which another watch can continue. The client encodes it as text.

use alloc::vec::Vec;

use crate::segment::Segment;

/// The progress of a watch. Nodes are identified by the lower half of their IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Token {
    /// The wall time up to which changes were delivered. Only a token without an epoch resumes from it.
    pub at_ms: u64,
    /// For every member that the watch follows: the node, the id of its log, and the position in it.
    pub nodes: Vec<[u64; 3]>,
    /// The nodes with an open gap: a part of their log that the watch could not read, and that other logs have yet to
    /// fill.
    pub gaps: Vec<u64>,
    /// The epoch of the layout; 0 in a stored token of the first format, which lacks the following fields too.
    pub epoch: u64,
    /// Undelivered writes were acknowledged by the owners as of this epoch or a later one.
    pub stable_epoch: u64,
    /// The smallest majority that may have acknowledged an undelivered write; 0 until the nodes have reported whether
    /// the layouts that the watch skipped had several replicas.
    pub majority: u64,
    /// No delivered change has a higher clock.
    pub horizon: u64,
    /// The ids of the changes that were delivered last, which a slow replica may still log; 0 where there is none.
    pub recent: [u64; 4],
    /// No write with a higher clock was dropped, or skipped in a log that still exists.
    pub skipped: u64,
    /// The keys that the watch covers.
    pub segment: Segment,
    /// While the segment moves, the nodes that owned none of it before. Their gaps count only for their own partitions.
    pub newcomers: Vec<u64>,
    /// The nodes whose logs may hold the only copy of a change whose key is still unverified. A token contains no keys,
    /// so the watch can't resume without those logs. 0 denotes a log that is already lost.
    pub needed: Vec<u64>,
    /// The nodes with an open [announcement](super::Announcement), each with a position before the first.
    pub announced: Vec<(u64, u64)>,
}

impl Token {
    /// [`Self::skipped`] of a stored token that lacks it, and of its successors until every log has been read.
    pub const UNKNOWN: u64 = u64::MAX;

    /// This token with a gap in every log, so that a watch can't resume from it.
    #[must_use]
    pub fn invalidated(self) -> Self {
        Self { gaps: self.nodes.iter().map(|[node, ..]| *node).collect(), ..self }
    }
}
