//! The JSON requests and reports of the `Admin.reaping` RPC. *Reaping* purges dead records (tombstones and expired
//! values) after an *audit*, a cluster-wide check that no older copy of them is left.

use dynamo::reap::Tally;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum ReapRequest {
    /// Answered by [`ReapStatus`].
    Status,
    /// Starts an audit without a grace period, at the node that leads audits. Answered by [`ReapRun`] at once.
    Run {
        /// The bucket to reap; `None` for all buckets.
        bucket: Option<String>,
        /// One key of the bucket.
        key: Option<Vec<u8>>,
        /// Count the dead records, and remove nothing.
        dry_run: bool,
    },
    /// Returns the [`ReapRun`] with this id. Fails if the node has restarted since.
    Poll { id: u64 },
}

/// Automatic reaping, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReapStatus {
    /// The grace period; `None` if automatic reaping is off, or the upgrade is not finalized.
    pub after_ms: Option<u64>,
    pub interval_ms: Option<u64>,
    /// The time since this node last completed an audit, or since it started.
    pub since_audit_ms: u64,
    /// Several audits in a row have not completed, so this node *strips* expired values: it frees their bytes, and
    /// keeps a tombstone.
    pub is_stalled: bool,
    /// The names of the nodes that audits are waiting for.
    pub waiting_for: Vec<String>,
    /// On the leader: why the last audit failed.
    pub error: Option<String>,
    /// On the leader: the nodes that the last audit has completed without.
    pub absent: Vec<AbsentNode>,
    pub totals: ReapTotals,
}

/// A node that has missed an audit. The partitions that it may hold were not reaped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AbsentNode {
    pub name: String,
    pub is_replaced: bool,
    pub blocked_partitions: u32,
    /// Total number of partitions in the ring.
    pub partitions: u32,
}

/// One node's counters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReapTotals {
    /// Audits that the node has completed as a participant.
    pub audits: u64,
    /// The size of the leaders' requests to this node, and of its replies.
    pub audit_bytes: u64,
    /// Keys that all owners removed at this node's request. Each key counts on one node, its first owner.
    pub removed: u64,
    /// Total size of the removed records, counting one replica of each.
    pub removed_bytes: u64,
    /// Number of local records whose expired values the node has stripped.
    pub stripped: u64,
    pub stripped_bytes: u64,
    /// Writes of peers that it refused because they were delayed past an audit, or came from a removed node.
    pub refused_writes: u64,
}

/// An operator's audit, with the audits that follow it if one can't list all dead records. Each key counts once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReapRun {
    pub id: u64,
    pub dry_run: bool,
    pub is_done: bool,
    /// Keys that were removed, or that all owners agree on in a dry run.
    pub removed: u64,
    /// The size of one copy of each. In a dry run, that includes the keys that are kept.
    pub removed_bytes: u64,
    /// Keys that were kept because their owners have different records. A sync was started.
    pub differing: u64,
    /// Keys that were kept because a hint or a former owner may have an older copy.
    pub hinted: u64,
    /// Partitions that were skipped because they are moving.
    pub moving_partitions: u64,
    /// There are more dead records than were counted.
    pub has_more: bool,
    /// Why it has ended early.
    pub error: Option<String>,
    /// The names of the nodes that made it fail.
    pub waiting_for: Vec<String>,
    /// The nodes that it has completed without.
    pub absent: Vec<AbsentNode>,
}

impl AbsentNode {
    /// Such as "17.2% of the partitions".
    pub fn share(&self) -> String {
        let permille = (u64::from(self.blocked_partitions) * 1_000).div_ceil(self.partitions.max(1).into());
        format!("{}.{}% of the partitions", permille / 10, permille % 10)
    }
}

impl ReapRun {
    /// Adds an audit. It finds again what earlier ones have kept, so only removals add up.
    pub fn count(&mut self, tally: &Tally) {
        let (keys, bytes) = match self.dry_run {
            true => (tally.due.saturating_sub(tally.differing), tally.due_bytes),
            false => (tally.removed, tally.removed_bytes),
        };
        self.removed += keys;
        self.removed_bytes += bytes;
        (self.differing, self.hinted) = (tally.differing, tally.noted);
        (self.moving_partitions, self.has_more) = (tally.moving, tally.has_more);
    }
}
