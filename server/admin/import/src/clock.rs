//! The time from which the remaining TTLs in an input are counted.

use std::{sync::OnceLock, time::UNIX_EPOCH};

static CLOCK: OnceLock<fn() -> u64> = OnceLock::new();

/// Replaces the system clock with the cluster's, in milliseconds since 1970. Otherwise keys would expire early if this
/// machine's clock is behind.
pub fn use_clock(now_unix_ms: fn() -> u64) {
    CLOCK.get_or_init(|| now_unix_ms);
}

pub(crate) fn now_unix_ms() -> u64 {
    CLOCK.get().map_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64, |now| now())
}
