//! The policy for hedged reads (speculative retry): when clients and coordinators send an extra request because a node
//! is slow, and how often (`docs/design/requests.md`, "Silent nodes"). A node is *silent* while its response is
//! overdue.
//!
//! When all nodes are slow because all are overloaded, hedges would make them slower still. So hedges have a budget,
//! which grows by one for every twenty reads.

use crate::tick::Tick;

/// The minimum wait before a node counts as silent. Schedulers can delay healthy processes this long.
const SILENCE_MS_MIN: u64 = 5;

/// The wait is also at least the timeout divided by this, so a caller with a long timeout hedges later.
const TIMEOUT_DIVISOR: u64 = 100;

/// Writes avoid a node only after it has been silent this long, so that the node itself can notice the stall.
pub const WRITE_SILENCE_MS: u64 = 50;

/// The number of reads that earn one hedge, so extra requests are at most 5 % in the long run.
const READS_PER_HEDGE: u32 = 20;

/// The maximum number of hedges that can be saved up: enough for two full batches when a node stops and its circuit
/// breaker has not opened yet.
const SAVED_MAX: u32 = 512;

/// The hedges that reads have earned and not spent.
#[derive(Clone, Copy, Debug)]
pub struct HedgeBudget {
    /// The balance, in reads. A hedge costs [`READS_PER_HEDGE`].
    saved: u32,
}

/// A running estimate of a node's p99 response time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResponseTimes {
    /// 0 before the first sample.
    p99_us: u64,
    raised: Tick,
}

impl ResponseTimes {
    /// Adds a sample. One step up equals a hundred steps down, and all calls delayed by the same stall count as one
    /// step.
    pub fn observe(&mut self, now: Tick, took_ms: u64) {
        let took_us = took_ms.saturating_mul(1_000);
        if took_us > self.p99_us {
            if self.p99_us > 0 && now.since(self.raised) < took_ms {
                return;
            }
            self.raised = now;
        }
        let next = match self.p99_us {
            0 => took_us,
            p99_us => took_us.clamp(p99_us - p99_us / 250, p99_us.saturating_add(p99_us / 2)),
        };
        self.p99_us = next.max(SILENCE_MS_MIN * 1_000 / 2);
    }

    /// How long the node may go without responding before it counts as silent.
    pub fn silence_ms(self, timeout_ms: u64) -> u64 {
        (2 * (self.p99_us / 1_000)).max(SILENCE_MS_MIN).max(timeout_ms / TIMEOUT_DIVISOR)
    }
}

impl Default for HedgeBudget {
    fn default() -> Self {
        Self { saved: SAVED_MAX * READS_PER_HEDGE }
    }
}

impl HedgeBudget {
    pub fn earn(&mut self) {
        self.saved = (self.saved + 1).min(SAVED_MAX * READS_PER_HEDGE);
    }

    /// Takes one hedge from the budget; `false` if there is none.
    pub fn spend(&mut self) -> bool {
        let left = self.saved.checked_sub(READS_PER_HEDGE);
        self.saved = left.unwrap_or(self.saved);
        left.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::{HedgeBudget, READS_PER_HEDGE, ResponseTimes, SAVED_MAX, Tick};

    #[test]
    fn silence_follows_the_p99_but_not_one_stall() {
        let mut times = ResponseTimes::default();
        [0, 1, 5_000, 4_000, 3_000].into_iter().for_each(|ms| times.observe(Tick(5_000), ms));
        assert_eq!((times.silence_ms(500), times.silence_ms(2_000)), (6, 20));
        (1..=1_000).for_each(|at| times.observe(Tick(5_000 + 10 * at), if at % 20 == 0 { 40 } else { 1 }));
        assert_eq!(times.silence_ms(500), 80);
        (0..1_000).for_each(|_| times.observe(Tick(20_000), 1));
        assert_eq!(times.silence_ms(500), 5);
    }

    #[test]
    fn hedges_are_five_percent_of_the_reads_and_what_was_saved_up() {
        let mut budget = HedgeBudget::default();
        let mut hedges = 0;
        for _ in 0..100_000 {
            budget.earn();
            hedges += u32::from(budget.spend());
        }
        let earned = 100_000 / READS_PER_HEDGE;
        assert!((earned..=earned + SAVED_MAX).contains(&hedges), "{hedges}");
    }
}
