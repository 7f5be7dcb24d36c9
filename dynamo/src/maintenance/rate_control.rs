//! Finds a node's spare capacity (paper, section 6.5). The work limit rises while the p99 latency of foreground requests
//! stays near its baseline, which is measured while no repair runs, and is halved when it does not.

use alloc::{collections::VecDeque, vec::Vec};

/// The lowest limit, so that repair finishes even on an overloaded node: about 7,000 small records or 16 MB per second.
pub const WORK_PER_SECOND_MIN: u64 = 16_000_000;

/// No node is this fast, so a higher limit is lifted.
const WORK_PER_SECOND_MAX: u64 = 256 * WORK_PER_SECOND_MIN;

/// Less work than this does not affect latency.
const WORK_PER_SECOND_QUIET: u64 = WORK_PER_SECOND_MIN / 32;

/// The baseline is the median of this many samples, so that a checkpoint or a burst does not move it.
const BASELINE_SAMPLES: usize = 21;

/// After this many slow samples in a row at the lowest limit, the workload is assumed to have changed, and further ones
/// count toward the baseline.
const SLOW_SAMPLES_MAX: u32 = 40;

/// A smaller increase in latency is scheduling noise.
const NOISE_US: u64 = 250;

#[derive(Debug)]
pub struct RateController {
    target_us: u64,
    limit: u64,
    baseline_us: VecDeque<u64>,
    slow_samples: u32,
}

impl RateController {
    /// A p99 above `target_us` is too slow regardless of the baseline.
    pub fn new(target_us: u64) -> Self {
        Self { target_us, limit: WORK_PER_SECOND_MAX, baseline_us: VecDeque::new(), slow_samples: 0 }
    }

    /// Takes the p99 of an interval, or `None` if there were no clients, and the rate of work in it. Returns the new limit.
    pub fn adjust(&mut self, p99_us: Option<u64>, work_per_second: u64) -> Option<u64> {
        let limit = match p99_us {
            // Not lifted at once, because stalled clients complete no requests either.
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
        self.slow_samples = if is_slow && is_lowest { self.slow_samples.saturating_add(1) } else { 0 };
        // Repair does not speed requests up, so a much faster sample also means that the baseline is outdated.
        if self.slow_samples > SLOW_SAMPLES_MAX || p99_us < baseline_us / 2 {
            self.sample(p99_us);
        }
        if is_slow { self.limit.min(work_per_second) / 2 } else { self.limit + self.limit / 5 }
    }

    /// `None` until there are enough samples to outvote an outlier.
    fn baseline_us(&self) -> Option<u64> {
        let mut sorted: Vec<u64> = self.baseline_us.iter().copied().collect();
        sorted.sort_unstable();
        (sorted.len() >= 3).then(|| sorted[sorted.len() / 2])
    }

    fn sample(&mut self, p99_us: u64) {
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
}
