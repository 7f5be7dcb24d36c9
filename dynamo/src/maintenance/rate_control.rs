//! Adapts the rate limit of repair to a node's spare capacity (paper, section 6.5), so that the p99 latency of
//! foreground requests stays within twice its usual value. That value is measured while no repair runs.
//!
//! Under light load, the p99 of one interval is little more than its slowest call. So the controller keeps an error
//! budget across intervals instead: one call in a hundred may be *slow*, that is, near twice the usual p99 or above.
//! The limit rises while calls keep within the budget, and is halved when they have overdrawn it.

use alloc::collections::VecDeque;

use super::Latencies;

/// The lowest limit, so that repair finishes even on an overloaded node: about 7,000 small records or 16 MB per second.
pub const WORK_PER_SECOND_MIN: u64 = 16_000_000;

/// No node is this fast, so a higher limit is treated as unlimited.
const WORK_PER_SECOND_MAX: u64 = 256 * WORK_PER_SECOND_MIN;

/// Less work than this does not affect latency.
const WORK_PER_SECOND_QUIET: u64 = WORK_PER_SECOND_MIN / 32;

/// The usual p99 is that of this many intervals together: enough to cover regular bursts, and few enough to follow the
/// workload.
const BASELINE_INTERVALS: usize = 32;

/// A new node stays at the lowest limit until it has seen this many calls. Few of the next ones will be twice as slow
/// as the slowest of these.
const BASELINE_CALLS_MIN: u64 = 50;

/// Until the baseline has this many calls, its p99 is imprecise, and intervals at the lowest limit count toward it.
const BASELINE_CALLS_ENOUGH: u64 = 1_000;

/// A call is slow from this percentage of the usual p99. It is below 200, because that p99 is rounded up.
const SLOW_PERCENT: u64 = 175;

/// A smaller increase in latency is scheduling noise.
const NOISE_US: u64 = 250;

/// Each call adds 1 to the budget, and a slow one takes this from it.
const SLOW_CALL_COST: i64 = 100;

/// The budget saves or owes at most the calls of this many intervals, so the past is soon forgotten.
const BUDGET_INTERVALS: i64 = 8;

/// However few calls there are, the budget can save for ten slow ones: a single stall delays several.
const SAVINGS_MIN: i64 = 10 * SLOW_CALL_COST;

/// At the lowest limit, a slow interval adds this to a score and a good one subtracts 1. The score thus rises if more
/// than a fifth are slow, which is also when the limit cannot recover.
const SLOW_WEIGHT: u32 = 4;

/// Above this score, the workload is assumed to have changed.
const SLOW_SCORE_MAX: u32 = 40 * SLOW_WEIGHT;

/// It has also changed after this many consecutive intervals below half the usual p99.
const FAST_INTERVALS_MAX: u32 = 20;

#[derive(Debug)]
pub struct RateController {
    target_us: u64,
    limit: u64,
    baseline: VecDeque<Latencies>,
    budget: i64,
    /// The highest recent rate of work. It decays, so that a task's short wait does not reset the limit.
    recent_work: u64,
    slow_score: u32,
    fast_intervals: u32,
}

impl RateController {
    /// A call that takes `target_us` is slow regardless of the usual latency.
    pub fn new(target_us: u64) -> Self {
        Self {
            target_us,
            limit: WORK_PER_SECOND_MAX,
            baseline: VecDeque::new(),
            budget: SAVINGS_MIN,
            recent_work: 0,
            slow_score: 0,
            fast_intervals: 0,
        }
    }

    /// Takes the calls of an interval, or `None` if there were no clients, and the rate of work in it. Returns the new
    /// limit.
    pub fn adjust(&mut self, calls: Option<&Latencies>, work_per_second: u64) -> Option<u64> {
        self.recent_work = work_per_second.max(self.recent_work - self.recent_work / 4);
        let limit = match calls {
            // The limit is not removed at once, because stalled clients complete no requests either.
            None => self.limit * 8,
            Some(calls) => self.with_clients(calls, work_per_second),
        };
        self.limit = limit.clamp(WORK_PER_SECOND_MIN, WORK_PER_SECOND_MAX);
        (self.limit < WORK_PER_SECOND_MAX).then_some(self.limit)
    }

    fn with_clients(&mut self, calls: &Latencies, work_per_second: u64) -> u64 {
        let is_quiet = work_per_second < WORK_PER_SECOND_QUIET;
        // Good intervals say nothing about rates far above the actual one, so repair starts slowly beside clients.
        let proven = self.recent_work.saturating_mul(2);
        let usual_us = self.usual_us();
        let is_sparse = self.baseline.iter().map(Latencies::calls).sum::<u64>() < BASELINE_CALLS_ENOUGH;
        if is_quiet || (is_sparse && self.limit == WORK_PER_SECOND_MIN) {
            self.add_to_baseline(calls);
        }
        let Some(usual_us) = usual_us else { return WORK_PER_SECOND_MIN };
        let slow_us = (usual_us * SLOW_PERCENT / 100).max(usual_us + NOISE_US).min(self.target_us);
        let (count, slow) = (calls.calls() as i64, calls.calls_from(slow_us) as i64);
        let (earned, savings_max) = (count - SLOW_CALL_COST * slow, (BUDGET_INTERVALS * count).max(SAVINGS_MIN));
        self.budget = (self.budget + earned).clamp(-BUDGET_INTERVALS * count, savings_max);
        if is_quiet {
            return self.limit.min(proven);
        }
        self.follow_workload(calls, usual_us, earned < 0);
        let limit = match (earned < 0, self.budget < 0) {
            (true, true) => self.limit.min(work_per_second) / 2,
            (true, false) | (false, true) => self.limit,
            (false, false) if self.budget > savings_max / 2 => self.limit + self.limit / 2,
            (false, false) => self.limit + self.limit / 5,
        };
        limit.min(proven)
    }

    /// Measures the usual latency anew if it has changed for good during a long repair.
    fn follow_workload(&mut self, calls: &Latencies, usual_us: u64, is_slow: bool) {
        let is_lowest = self.limit == WORK_PER_SECOND_MIN;
        if is_lowest && is_slow {
            self.slow_score += SLOW_WEIGHT;
        } else if is_lowest || self.limit > 4 * WORK_PER_SECOND_MIN {
            self.slow_score = self.slow_score.saturating_sub(1);
        }
        self.fast_intervals = if calls.p99_us() < usual_us / 2 { self.fast_intervals + 1 } else { 0 };
        if self.slow_score > SLOW_SCORE_MAX || self.fast_intervals > FAST_INTERVALS_MAX {
            self.baseline.clear();
            (self.slow_score, self.fast_intervals) = (0, 0);
        }
    }

    /// The usual p99; `None` until there are enough calls. It ignores the slowest interval if there are enough others,
    /// so that one stall does not raise it.
    fn usual_us(&self) -> Option<u64> {
        let all: Latencies = self.baseline.iter().sum();
        let others = all.since(self.baseline.iter().max_by_key(|calls| calls.p99_us())?);
        [others, all].iter().find(|calls| calls.calls() >= BASELINE_CALLS_MIN).map(Latencies::p99_us)
    }

    fn add_to_baseline(&mut self, calls: &Latencies) {
        if calls.p99_us() > self.target_us {
            return;
        }
        if self.baseline.len() == BASELINE_INTERVALS {
            self.baseline.pop_front();
        }
        self.baseline.push_back(calls.clone());
    }
}

#[cfg(test)]
mod tests;
