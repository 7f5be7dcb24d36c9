//! The requests and replies of the `Admin.bucketUsage` and `Admin.dropBucket` RPCs, which count and delete a bucket's
//! keys. Both are paginated: each call reads one page from a few partitions that the node owns, and the node keeps no
//! state between calls.

use serde::{Deserialize, Serialize};

/// Maximum number of partitions per request: enough to cover an idle cluster of 256 partitions in a few calls, and few
/// enough to show progress.
pub const PARTITIONS_MAX: usize = 32;

/// The position at which a page begins.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Cursor {
    /// The epoch (version) of the ring layout from which the caller chose the owners.
    pub epoch: u64,
    /// Log2 of the partition count in the caller's layout. A node whose layout has another count refuses the request.
    pub bits: u8,
    /// The partitions that are left: at least one, and at most [`PARTITIONS_MAX`].
    pub partitions: Vec<u32>,
    /// The last store key that was read in the first of `partitions`.
    pub after: Option<[u8; 32]>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct UsageRequest {
    /// `None` for all buckets that the caller may read.
    pub bucket: Option<String>,
    pub cursor: Cursor,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct UsagePage {
    /// Usage by partition and bucket.
    pub buckets: Vec<((u32, String), Usage)>,
    /// Whether the caller asked for all buckets, but may not read all of them.
    pub is_restricted: bool,
    /// The cursor of the next page; `None` at the end of the last partition.
    pub next: Option<Cursor>,
}

/// The records of a bucket on one replica.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Usage {
    /// Number of live records, in which a read finds a value.
    pub keys: u64,
    /// Total size of the live values.
    pub value_bytes: u64,
    /// Total size of the live records, including keys and metadata.
    pub live_bytes: u64,
    /// Records whose values are all deleted or expired.
    pub dead_records: u64,
    pub dead_bytes: u64,
    /// The sum of the records' latest clocks. Every write raises it, so a replica that has missed one has a lower sum.
    pub clock_sum: u128,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DropKeys {
    pub bucket: String,
    /// Whether reads and deletes wait for all owners instead of a majority.
    pub needs_all: bool,
    /// Whether deletes wait for every region.
    pub is_each_quorum: bool,
    pub cursor: Cursor,
}

/// A request of `dropBucket`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged)]
pub enum DropRequest {
    /// Discards the values that lost to a later write in the `lww` bucket `prune`.
    Losers {
        prune: String,
        cursor: Cursor,
    },
    /// Merges the owners' records of the bucket `merge`. Every owner must finish this before any discards losers.
    Merge {
        merge: String,
        cursor: Cursor,
    },
    /// Waits until the other regions have sent their writes, before the bucket `flush` stops being `lww`.
    Flush {
        flush: String,
    },
    Keys(DropKeys),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct DropPage {
    pub deleted: u64,
    /// Always true. Without it, clients of 0.4.0 scan for the values that lost to a later write.
    pub covers_losers: bool,
    /// How long the caller must wait before the next page, because of a rate limit.
    pub pause_ms: u32,
    /// `None` at the end of the last partition.
    pub next: Option<Cursor>,
}

impl Usage {
    /// Adds the usage of other keys.
    pub fn merge(&mut self, other: &Self) {
        self.keys += other.keys;
        self.value_bytes += other.value_bytes;
        self.live_bytes += other.live_bytes;
        self.dead_records += other.dead_records;
        self.dead_bytes += other.dead_bytes;
        self.clock_sum += other.clock_sum;
    }
}
