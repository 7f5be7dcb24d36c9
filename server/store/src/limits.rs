//! Limits that several layers share: the sizes of a memory map, of a group commit, and of one chunk of a scan.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// Memory map size for a shard without a size limit: much more than any disk, so that it never has to be resized, which
/// LMDB allows only while no transaction runs.
pub(crate) const MAP_BYTES: u64 = 1 << 40;

/// Returns the address space available to all shards without a size limit. It leaves space for the second file per
/// shard that compaction and salvage map, and allows for fragmentation by the rest of the process.
pub(crate) fn mappable_bytes() -> u64 {
    // Linux puts stacks near the top of the address space, which has only 39 bits on some ARM64 kernels.
    let on_stack = 0_u8;
    let top = ((&raw const on_stack).addr() as u64).next_power_of_two().max(1 << 39);
    let space = if cfg!(target_os = "linux") { top } else { u64::MAX };
    space.min(getrlimit(Resource::As).current.unwrap_or(u64::MAX)) / 4
}

/// Maximum number of writes in one group commit. With a few thousand, the flush is a small part of the cost.
pub const GROUP_WRITES_MAX: usize = 4_096;

/// Maximum bytes in one group commit. They stay in memory until it ends.
pub const GROUP_BYTES_MAX: usize = 16 << 20;

/// Maximum number of records in one chunk of a scan, which keeps its snapshot short-lived.
pub const SCAN_RECORDS_MAX: usize = 1_000;

/// Maximum bytes in one chunk of a scan, unless its first record alone is longer. They fit into one network frame.
pub const SCAN_BYTES_MAX: usize = 4 << 20;

/// Time limit for one chunk of a scan, during which LMDB can't reuse overwritten pages.
pub const SCAN_TIME_MAX: Duration = Duration::from_millis(10);
