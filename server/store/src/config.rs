//! The store's configuration, and the identity of its data directory.

use std::{path::PathBuf, thread, time::Duration};

use dynamo::ident::NodeId;

use crate::{
    error::OpenError,
    limits::{MAP_BYTES, mappable_bytes},
};

/// Maximum number of shards. More would only make group commits smaller, and every shard does its own flushes.
pub(crate) const SHARDS_MAX: u8 = 16;

/// Maximum default number of shards for a new directory, on a machine with more than two cores. More writers would
/// compete for the disk's flushes instead of sharing one.
const SHARDS_DEFAULT_MAX: usize = 4;

/// The default size of the record cache.
const CACHE_BYTES: u64 = 16 << 20;

/// The default memory for the log of recent writes.
const RECENT_BYTES: u64 = 32 << 20;

/// Minimum configurable size limit. With less, LMDB's copy-on-write would have no space for new pages.
pub const BUDGET_BYTES_MIN: u64 = 2 << 20;

#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// The data directory. Nothing else may be in it.
    pub directory: PathBuf,
    /// The node's cluster; the directory of another cluster is refused.
    pub cluster: u128,
    /// The node's id; the directory of another node is refused.
    pub node: NodeId,
    /// The encoded ring layout for a new store. `None` forbids creating a store: if the data directory should hold data
    /// and does not, for example because its disk is not mounted, the node must not start empty.
    pub initial_layout: Option<Vec<u8>>,
    /// How many shards a new directory gets: a power of two up to 16, which never changes afterwards. `None` chooses by
    /// the number of cores, up to 4. With two cores or fewer it is 1, because one writer with larger group commits is
    /// faster than two that flush separately.
    pub shards: Option<u8>,
    /// Bytes that records may use on disk; hints may use a tenth as many in addition. `None`: no limit but the disk.
    pub max_bytes: Option<u64>,
    /// Memory for records that were recently read or written; 0 for none.
    pub cache_bytes: u64,
    /// Memory for the latest writes, from which clients' change streams (watches) are served; 0 for none.
    pub recent_bytes: u64,
    /// Memory limit for the active memtables (overlays) of all shards, which are flushed early to stay within it. Hints
    /// get half as much.
    pub overlay_bytes_max: u64,
    /// Lowers the limits of the shards' write queues, so that together they stay within this. Hints get half as much.
    pub queue_bytes_max: usize,
    /// Memory for the rankings (indexes by score) of all shards.
    pub ranking_bytes_max: usize,
    /// Whether a writer thread busy-polls between group commits that follow each other closely.
    pub busy_poll: bool,
    /// Maximum value size.
    pub value_bytes_max: u64,
    /// How long a data file must be mostly free before it is compacted automatically; `None` for never.
    pub compact_after: Option<Duration>,
    /// Accept a file system on which LMDB is not safe.
    pub is_filesystem_forced: bool,
}

/// Identifies a data directory and the node that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    pub cluster: u128,
    pub node: NodeId,
    /// A random ID, generated when the directory was created. It distinguishes it from any other data directory of the
    /// same node.
    pub directory: [u8; 16],
    pub shards: u8,
}

impl StoreConfig {
    /// A store without a size limit of its own, for values up to 1 MiB, that must exist already.
    pub fn new(directory: impl Into<PathBuf>, cluster: u128, node: NodeId) -> Self {
        Self {
            directory: directory.into(),
            cluster,
            node,
            initial_layout: None,
            shards: None,
            max_bytes: None,
            cache_bytes: CACHE_BYTES,
            recent_bytes: RECENT_BYTES,
            overlay_bytes_max: u64::MAX,
            queue_bytes_max: usize::MAX,
            ranking_bytes_max: usize::MAX,
            busy_poll: false,
            value_bytes_max: 1 << 20,
            compact_after: None,
            is_filesystem_forced: false,
        }
    }

    pub(crate) fn check(&self) -> Result<(), OpenError> {
        if let Some(shards) = self.shards
            && (!shards.is_power_of_two() || shards > SHARDS_MAX)
        {
            let message = format!("{shards} shards: use a power of two up to {SHARDS_MAX}, or leave it unset");
            return Err(OpenError::Configuration(message));
        }
        let shards = u64::from(self.shards.unwrap_or(1));
        if let Some(max_bytes) = self.max_bytes
            && max_bytes / shards < BUDGET_BYTES_MIN
        {
            let message =
                format!("a size limit of {max_bytes} bytes is too small; use at least {BUDGET_BYTES_MIN} per shard");
            return Err(OpenError::Configuration(message));
        }
        Ok(())
    }

    pub(crate) fn shards_or_default(&self) -> Result<u8, OpenError> {
        self.check()?;
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let by_cores = if cores <= 2 { 1 } else { cores.next_power_of_two().min(SHARDS_DEFAULT_MAX) };
        Ok(self.shards.unwrap_or(u8::try_from(by_cores).unwrap_or(1)))
    }

    /// A shard's part of the size limit, in whole pages of any size.
    pub(crate) fn budget_bytes(&self, shards: u8) -> Option<u64> {
        const PAGE_BYTES_MAX: u64 = 64 << 10;
        self.max_bytes.map(|bytes| (bytes / u64::from(shards)).next_multiple_of(PAGE_BYTES_MAX))
    }

    pub(crate) fn map_bytes(&self, shards: u8) -> u64 {
        self.budget_bytes(shards).unwrap_or_else(|| mappable_bytes() / u64::from(shards)).min(MAP_BYTES)
    }
}
