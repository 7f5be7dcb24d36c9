//! The clocks of a node: a monotonic one for timers, and the wall clock, which follows the other nodes' clocks if the
//! system's is too far off. Also provides random jitter, so that nodes do not all act at the same instant.

use std::time::{Duration, Instant};

use dynamo::tick::Tick;
pub use store::wall_clock::{system_ms, wall_ms};

/// The node's monotonic clock. A tick is a millisecond, counted from the start of the node.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
}

impl Clock {
    pub fn start() -> Self {
        Self { started: Instant::now() }
    }

    pub fn now(self) -> Tick {
        self.tick_of(Instant::now())
    }

    pub(crate) fn tick_of(self, instant: Instant) -> Tick {
        Tick(u64::try_from(instant.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX))
    }

    pub fn uptime(self) -> Duration {
        self.started.elapsed()
    }

    /// Converts a tick to an `Instant`, for system timers.
    pub(crate) fn instant_of(self, tick: Tick) -> Instant {
        self.started + Duration::from_millis(tick.0)
    }
}

/// A random number, so that many nodes do not connect in the same instant.
pub fn jitter() -> u64 {
    let mut bytes = [0; 8];
    // If no randomness is available, there is simply no jitter.
    let _ = getrandom::fill(&mut bytes);
    u64::from_le_bytes(bytes)
}
