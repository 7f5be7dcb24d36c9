//! Limits that several layers share: the size of a memory map, of a group of writes, and of a chunk of a scan.

use std::time::Duration;

/// Address space for a shard without a size limit: much more than any disk, so that it never has to be resized, which
/// LMDB allows only while no transaction runs.
pub(crate) const MAP_BYTES: u64 = 1 << 40;

/// Writes of one group: with some thousands the flush is a small part of the cost.
pub const GROUP_WRITES_MAX: usize = 4_096;

/// Bytes of one group: they are in memory until the commit.
pub const GROUP_BYTES_MAX: usize = 16 << 20;

/// Records of one chunk: it keeps the snapshot short.
pub const SCAN_RECORDS_MAX: usize = 1_000;

/// Bytes of one chunk, unless its first record alone is longer: they fit into one frame.
pub const SCAN_BYTES_MAX: usize = 4 << 20;

/// The longest time for one chunk: overwritten pages can't be reused meanwhile.
pub const SCAN_TIME_MAX: Duration = Duration::from_millis(10);
