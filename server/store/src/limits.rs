//! Limits that several layers share: the sizes of a memory map, of a group commit, and of one chunk of a scan.

use std::time::Duration;

use rustix::process::{Resource, getrlimit};

/// Address space for a shard without a size limit: much more than any disk, so that it never has to be resized, which
/// LMDB allows only while no transaction runs.
pub(crate) const MAP_BYTES: u64 = 1 << 40;

/// Address space for all shards without a size limit. Compaction and salvage map a second file beside each, and the
/// rest of the process splits what is free.
pub(crate) fn mappable_bytes() -> u64 {
    // Linux puts stacks near the top of the address space, which has only 39 bits on some ARM64 kernels.
    let on_stack = 0_u8;
    let top = ((&raw const on_stack).addr() as u64).next_power_of_two().max(1 << 39);
    let space = if cfg!(target_os = "linux") { top } else { u64::MAX };
    space.min(getrlimit(Resource::As).current.unwrap_or(u64::MAX)) / 4
}

/// The most writes in one group commit. With a few thousand, the flush is a small part of the cost.
pub const GROUP_WRITES_MAX: usize = 4_096;

/// The most bytes in one group commit. They stay in memory until it ends.
pub const GROUP_BYTES_MAX: usize = 16 << 20;

/// The most records in one chunk of a scan, which keeps its snapshot short-lived.
pub const SCAN_RECORDS_MAX: usize = 1_000;

/// The most bytes in one chunk, unless its first record alone is longer. They fit into one frame.
pub const SCAN_BYTES_MAX: usize = 4 << 20;

/// The longest time for one chunk: overwritten pages can't be reused meanwhile.
pub const SCAN_TIME_MAX: Duration = Duration::from_millis(10);
