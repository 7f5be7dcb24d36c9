//! The wall clock of this process. It follows the system clock until the node corrects it from its peers' clocks
//! ([`dynamo::cluster_time`]). It is defined in this crate because the store is the lowest layer that needs timestamps.

use std::{
    sync::{
        LazyLock,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst},
    },
    time::{Instant, UNIX_EPOCH},
};

use dynamo::{
    cluster_time::{Reading, TimeBase},
    tick::Tick,
};

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
static ORIGIN: AtomicI64 = AtomicI64::new(TimeBase::SYSTEM.origin);
static TOLERANCE_MS: AtomicU64 = AtomicU64::new(TimeBase::SYSTEM.tolerance_ms);
static IS_TRUSTED: AtomicBool = AtomicBool::new(true);

/// Returns cluster time (the corrected clock) in milliseconds since 1970.
pub fn wall_ms() -> u64 {
    // Load in the reverse order of the stores in `set_base`, so that the first tolerance is never seen without its
    // origin.
    let tolerance_ms = TOLERANCE_MS.load(SeqCst);
    TimeBase { origin: ORIGIN.load(SeqCst), tolerance_ms }.wall_ms(read())
}

/// The uncorrected system clock, which is only for comparing clocks.
pub fn system_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

pub fn tick() -> Tick {
    Tick(STARTED.elapsed().as_millis() as u64)
}

pub fn read() -> Reading {
    Reading { system_ms: system_ms(), tick: tick() }
}

pub fn set_base(base: TimeBase) {
    ORIGIN.store(base.origin, SeqCst);
    TOLERANCE_MS.store(base.tolerance_ms, SeqCst);
}

/// Sets whether the clock is trusted. While it is not, the store deletes nothing based on age.
pub fn set_trusted(is_trusted: bool) {
    IS_TRUSTED.store(is_trusted, SeqCst);
}

pub(crate) fn trusted_ms() -> Option<u64> {
    IS_TRUSTED.load(SeqCst).then(wall_ms)
}
