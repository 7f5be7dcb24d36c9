//! Tunes the allocator for a node with little memory.

use std::ffi::{c_int, c_long};

use mimalloc as _;
use server::config::MemoryLimit;

/// The memory limit below which freed memory is released sooner. By default, it stays resident for a second. During a
/// bulk load that costs about 50 MiB, which larger nodes can spare.
const SMALL_LIMIT_BYTES: u64 = 512 << 20;
const SMALL_PURGE_DELAY_MS: c_long = 10;

/// `mi_option_purge_delay`, for which the Rust bindings have no name.
const PURGE_DELAY: c_int = 15;

// SAFETY: the signature is that of `mimalloc.h`, and the function checks the option's range.
#[allow(unsafe_code)]
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// Shortens the allocator's purge delay if the memory limit is small. Must run before other threads start.
pub(super) fn fit_memory_limit() {
    if MemoryLimit::of_process().bytes() < SMALL_LIMIT_BYTES {
        mi_option_set(PURGE_DELAY, SMALL_PURGE_DELAY_MS);
    }
}
