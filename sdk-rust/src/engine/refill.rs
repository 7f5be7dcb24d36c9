//! Decides how long writes wait after a call of writes has completed, for the callers of reads that may write next.
//! Without that, those callers would wait for two flushes, or each cost the nodes one. A client that writes one value
//! at a time never waits.

use std::time::{Duration, Instant};

/// With this many reads in flight, the client and the node have work while writes wait.
const BUSY_READS_MIN: usize = 8;

/// Fewer writes than this in a call and behind it suggest callers that only write.
const BUSY_WRITES_MIN: usize = 3;

/// Writes wait for a quarter of the time that the last batch took, and at most this long.
const BRIEF_MAX: Duration = Duration::from_millis(1);

/// Beside many reads, they wait for twice that batch's time, and at most this long.
const BUSY_MAX: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Refill {
    brief_until: Instant,
    busy_until: Instant,
}

impl Refill {
    pub(super) fn none(now: Instant) -> Self {
        Self { brief_until: now, busy_until: now }
    }

    /// A call with this many `writes` has completed, and others are `waiting`. If none are, all callers that write
    /// were in that call, and a long wait would gather no further ones.
    pub(super) fn note_call(&mut self, now: Instant, latency: Duration, writes: usize, waiting: usize) {
        if writes > 1 {
            self.brief_until = now + (latency / 4).min(BRIEF_MAX);
        }
        if waiting > 0 && writes + waiting >= BUSY_WRITES_MIN {
            self.busy_until = now + (2 * latency).min(BUSY_MAX);
        }
    }

    /// Whether this many `writes` keep waiting beside this many `reads`.
    pub(super) fn awaits_more(&self, now: Instant, writes: usize, reads: usize) -> bool {
        let is_balanced = (writes.div_ceil(4)..=4 * writes).contains(&reads);
        let is_busy = reads >= BUSY_READS_MIN.max(2 * writes);
        is_balanced && now < self.brief_until || is_busy && now < self.busy_until
    }

    /// When the waits end.
    pub(super) fn ends(&self) -> [Instant; 2] {
        [self.brief_until, self.busy_until]
    }
}
