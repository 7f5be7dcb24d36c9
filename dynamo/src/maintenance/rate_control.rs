//! Adapts the rate limit of repair to a node's spare capacity (paper, section 6.5). The limit rises while the p99
//! latency of foreground requests stays near its baseline, and is halved when it does not. The baseline is measured
//! while no repair runs.

use alloc::{collections::VecDeque, vec::Vec};

/// The lowest limit, so that repair finishes even on an overloaded node: about 7,000 small records or 16 MB per second.
pub const WORK_PER_SECOND_MIN: u64 = 16_000_000;

/// No node is this fast, so a higher limit is treated as unlimited.
const WORK_PER_SECOND_MAX: u64 = 256 * WORK_PER_SECOND_MIN;

/// Less work than this does not affect latency.
const WORK_PER_SECOND_QUIET: u64 = WORK_PER_SECOND_MIN / 32;

/// The baseline is the 80th percentile of this many samples: it ignores a rare burst, but covers regular ones.
const BASELINE_SAMPLES: usize = 21;

/// At the lowest limit, a slow sample adds this to a score and a good one subtracts 1. The score thus rises if more
/// than a fifth are slow, which is also when the limit cannot recover.
const SLOW_WEIGHT: u32 = 4;

/// Above this score, the workload is assumed to have changed, and samples at the lowest limit count toward the
/// baseline.
const SLOW_SCORE_MAX: u32 = 40 * SLOW_WEIGHT;

/// After this many consecutive samples below half the baseline, further ones count toward it.
const FAST_SAMPLES_MAX: u32 = 20;

/// A smaller increase in latency is scheduling noise.
const NOISE_US: u64 = 250;

#[derive(Debug)]
pub struct RateController {
    target_us: u64,
    limit: u64,
    baseline_us: VecDeque<u64>,
    slow_score: u32,
    fast_samples: u32,
}

impl RateController {
    /// A p99 above `target_us` is too slow regardless of the baseline.
    pub fn new(target_us: u64) -> Self {
        Self { target_us, limit: WORK_PER_SECOND_MAX, baseline_us: VecDeque::new(), slow_score: 0, fast_samples: 0 }
    }

    /// Takes the p99 of an interval, or `None` if there were no clients, and the rate of work in it. Returns the new
    /// limit.
    pub fn adjust(&mut self, p99_us: Option<u64>, work_per_second: u64) -> Option<u64> {
        let limit = match p99_us {
            // The limit is not removed at once, because stalled clients complete no requests either.
            None => self.limit * 8,
            Some(p99_us) => self.with_clients(p99_us, work_per_second),
        };
        self.limit = limit.clamp(WORK_PER_SECOND_MIN, WORK_PER_SECOND_MAX);
        (self.limit < WORK_PER_SECOND_MAX).then_some(self.limit)
    }

    fn with_clients(&mut self, p99_us: u64, work_per_second: u64) -> u64 {
        let (is_quiet, is_lowest) = (work_per_second < WORK_PER_SECOND_QUIET, self.limit == WORK_PER_SECOND_MIN);
        let Some(baseline_us) = self.baseline_us().filter(|_| !is_quiet) else {
            if is_quiet || is_lowest {
                self.sample(p99_us);
            }
            // Repair starts slowly on a node that has clients.
            return WORK_PER_SECOND_MIN;
        };
        let is_slow = p99_us > (baseline_us + (baseline_us / 2).max(NOISE_US)).min(self.target_us);
        if is_lowest && is_slow {
            self.slow_score = self.slow_score.min(SLOW_SCORE_MAX) + SLOW_WEIGHT;
        } else if is_lowest || self.limit > 4 * WORK_PER_SECOND_MIN {
            self.slow_score = self.slow_score.saturating_sub(1);
        }
        self.fast_samples = if p99_us < baseline_us / 2 { self.fast_samples.saturating_add(1) } else { 0 };
        if (is_lowest && self.slow_score > SLOW_SCORE_MAX) || self.fast_samples > FAST_SAMPLES_MAX {
            self.sample(p99_us);
        }
        if is_slow {
            self.limit.min(work_per_second) / 2
        } else {
            // A good sample says nothing about rates far above the actual one.
            (self.limit + self.limit / 5).min(work_per_second.saturating_mul(2))
        }
    }

    /// `None` until there are enough samples to outvote an outlier.
    fn baseline_us(&self) -> Option<u64> {
        let mut sorted: Vec<u64> = self.baseline_us.iter().copied().collect();
        sorted.sort_unstable();
        (sorted.len() >= 3).then(|| sorted[(sorted.len() - 1) * 4 / 5])
    }

    fn sample(&mut self, p99_us: u64) {
        if p99_us > self.target_us {
            return;
        }
        if self.baseline_us.len() == BASELINE_SAMPLES {
            self.baseline_us.pop_front();
        }
        self.baseline_us.push_back(p99_us);
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::{RateController, WORK_PER_SECOND_MIN as MIN};

    /// Repairs on a node whose latency triples at `20 * MIN`. Returns the work and the p99 of each interval.
    fn repair(controller: &mut RateController, usual_us: u64) -> Vec<(u64, u64)> {
        let interval = |_| {
            let work = controller.limit.min(40 * MIN);
            let p99_us = usual_us + usual_us * work / (10 * MIN);
            controller.adjust(Some(p99_us), work);
            (work, p99_us)
        };
        (0..200).map(interval).collect()
    }

    #[track_caller]
    fn assert_uses_spare_capacity(intervals: &[(u64, u64)], usual_us: u64) {
        assert!(intervals.iter().all(|(_, p99_us)| *p99_us < 2 * usual_us), "{intervals:?}");
        assert!(intervals.iter().rev().take(50).all(|(work, _)| *work > 2 * MIN), "{intervals:?}");
    }

    #[test]
    fn latency_stays_below_twice_the_baseline_and_follows_the_workload() {
        let mut controller = RateController::new(50_000);
        for p99_us in [2_000, 40_000, 2_000, 2_000] {
            assert_eq!(controller.adjust(Some(p99_us), 0), Some(MIN));
        }
        assert_uses_spare_capacity(&repair(&mut controller, 2_000), 2_000);
        assert_uses_spare_capacity(&repair(&mut controller, 10_000), 10_000);
    }

    #[test]
    fn clients_that_arrive_during_a_repair_get_a_baseline_at_the_lowest_limit() {
        let mut controller = RateController::new(50_000);
        assert_eq!(controller.adjust(None, 40 * MIN), None);
        assert_uses_spare_capacity(&repair(&mut controller, 2_000)[1..], 2_000);
    }

    #[test]
    fn above_the_target_the_limit_stays_lowest_until_the_clients_leave() {
        let mut controller = RateController::new(50_000);
        assert!(repair(&mut controller, 60_000)[1..].iter().all(|(work, _)| *work == MIN));
        assert_eq!([(); 3].map(|()| controller.adjust(None, MIN)), [Some(8 * MIN), Some(64 * MIN), None]);
    }

    #[test]
    fn regular_fast_or_slow_samples_do_not_pin_the_limit() {
        for pattern in [[4_000, 4_000, 1_000], [4_000, 4_000, 12_000]] {
            let mut controller = RateController::new(50_000);
            for (at, p99_us) in pattern.into_iter().cycle().take(600).enumerate() {
                controller.adjust(Some(p99_us), if at < 21 { 0 } else { controller.limit.min(10 * MIN) });
            }
            assert_eq!(controller.limit, 20 * MIN, "twice the rate in use, with {pattern:?}");
        }
    }

    #[test]
    fn good_samples_in_between_do_not_prevent_a_new_baseline() {
        let mut controller = RateController::new(50_000);
        for _ in 0..21 {
            controller.adjust(Some(2_000), 0);
        }
        for p99_us in [8_000, 8_000, 8_000, 2_000].into_iter().cycle().take(200) {
            controller.adjust(Some(p99_us), controller.limit);
        }
        assert_eq!(controller.baseline_us(), Some(8_000));
    }
}
