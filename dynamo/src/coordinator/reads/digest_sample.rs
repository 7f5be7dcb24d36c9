//! Rate-limits the digest requests that a get sends to the owners beyond its read quorum R, which only serve read
//! repair. A lightly loaded node sends them for every get, and a busy node for a sample. Hinted handoff and
//! anti-entropy repair the rest.

use crate::tick::Tick;

/// Samples are granted in batches, so that they share their calls to peers. 160 samples per second cost a busy worker
/// less than 1% of its time, and still cover its hot keys.
const REFILL: u64 = 16;
const REFILL_INTERVAL_MS: u64 = 100;

/// A token bucket.
#[derive(Debug)]
pub(in crate::coordinator) struct RepairSamples {
    tokens: u64,
    burst: u64,
    refilled: Tick,
}

impl RepairSamples {
    pub(in crate::coordinator) fn new(burst: u64) -> Self {
        Self { tokens: burst, burst, refilled: Tick(0) }
    }

    /// Whether the next get is sampled.
    pub(in crate::coordinator) fn is_due(&mut self, now: Tick) -> bool {
        let intervals = now.since(self.refilled) / REFILL_INTERVAL_MS;
        if intervals > 0 {
            (self.tokens, self.refilled) = ((self.tokens + intervals * REFILL).min(self.burst), now);
        }
        self.tokens > 0
    }

    pub(in crate::coordinator) fn take(&mut self, now: Tick) -> bool {
        let is_due = self.is_due(now);
        self.tokens -= u64::from(is_due);
        is_due
    }
}
