//! The rate limiter for a node's repair and rebalancing. It covers the node's own tasks, and the requests that it
//! serves for its peers' tasks. It uses virtual scheduling (GCRA): work is charged after it is done, and its task then
//! pauses until everything charged so far has been paid for. Tasks therefore take turns, and no round of requests is
//! too large to start.

use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::{round::Cost, settings::Settings, tick::Tick};

/// The cluster setting with the ceiling, in bytes per second and node.
pub const SETTING_MAX_RATE: &str = "repair.max_rate";

/// The burst allowance: debt up to this amount causes no pause. It absorbs the imprecision of timers.
const BURST_MS: u64 = 10;

/// The longest wait for the work of other tasks. A peer that does not pause must not starve those that do.
const DEBT_MAX_MS: u64 = 5_000;

/// A node's own tasks get at least the limit divided by this, however much its peers use.
const OWN_SHARE_DIVISOR: u64 = 4;

/// Shared by the threads of a node. It has no limit by default.
#[derive(Debug, Default)]
pub struct RateLimiter {
    /// 0 for no limit.
    work_per_second: AtomicU64,
    /// 0 for no limit.
    bytes_per_second: AtomicU64,
    paid_at_us: AtomicU64,
    /// When the work of this node's own tasks is paid for. Only the scheduler's thread uses it.
    own_paid_at_us: AtomicU64,
    work_total: AtomicU64,
}

/// The value of [`SETTING_MAX_RATE`]; `None` if it is off.
pub fn max_rate(settings: &Settings) -> Option<u64> {
    core::str::from_utf8(settings.get(SETTING_MAX_RATE)?).ok()?.parse().ok()
}

impl RateLimiter {
    /// Sets the limit that protects clients, in [`Cost::work`] per second.
    pub fn set_work_limit(&self, per_second: Option<u64>) {
        self.work_per_second.store(per_second.unwrap_or(0), Relaxed);
    }

    /// Sets the operator's ceiling, in [`Cost::bytes`] per second.
    pub fn set_ceiling(&self, per_second: Option<u64>) {
        self.bytes_per_second.store(per_second.unwrap_or(0), Relaxed);
    }

    /// All work that has been charged.
    pub fn work_total(&self) -> u64 {
        self.work_total.load(Relaxed)
    }

    /// Charges finished work, and returns how many milliseconds its task must pause.
    pub fn charge(&self, now: Tick, cost: Cost) -> u64 {
        pause_ms(self.add_debt(now, cost))
    }

    /// Like [`Self::charge`] for this node's own tasks, which keep their share even if a peer never pauses.
    pub fn charge_own(&self, now: Tick, cost: Cost) -> u64 {
        let now_us = now.0 * 1_000;
        let own_us = self.own_paid_at_us.load(Relaxed).saturating_sub(now_us) + self.cost_us(cost) * OWN_SHARE_DIVISOR;
        let debt_us = self.add_debt(now, cost);
        if debt_us == 0 {
            return 0;
        }
        let debt_us = debt_us.min(own_us);
        self.own_paid_at_us.store(now_us + debt_us, Relaxed);
        pause_ms(debt_us)
    }

    fn cost_us(&self, cost: Cost) -> u64 {
        let time_us = |amount: u64, rate: &AtomicU64| (amount * 1_000_000).checked_div(rate.load(Relaxed)).unwrap_or(0);
        time_us(cost.work, &self.work_per_second).max(time_us(cost.bytes, &self.bytes_per_second))
    }

    /// Returns the microseconds until this work is paid for.
    fn add_debt(&self, now: Tick, cost: Cost) -> u64 {
        self.work_total.fetch_add(cost.work, Relaxed);
        let cost_us = self.cost_us(cost);
        if cost_us == 0 {
            return 0;
        }
        let now_us = now.0 * 1_000;
        let add = |paid_at_us: u64| paid_at_us.clamp(now_us, now_us + DEBT_MAX_MS * 1_000) + cost_us;
        let before = self.paid_at_us.update(Relaxed, Relaxed, add);
        add(before) - now_us
    }
}

fn pause_ms(debt_us: u64) -> u64 {
    (debt_us / 1_000).saturating_sub(BURST_MS)
}

#[cfg(test)]
mod tests {
    use super::{BURST_MS, Cost, DEBT_MAX_MS, RateLimiter, Tick};

    const ROUND: Cost = Cost { work: 2_000, bytes: 1_000 };

    fn limiter(work: Option<u64>, bytes: Option<u64>) -> RateLimiter {
        let limiter = RateLimiter::default();
        limiter.set_work_limit(work);
        limiter.set_ceiling(bytes);
        limiter
    }

    /// The rounds that each task completes in ten seconds, at up to one per millisecond.
    fn rounds<const TASKS: usize>(limiter: &RateLimiter) -> [u64; TASKS] {
        let mut tasks = [(0, 0); TASKS];
        for now in 50_000..60_000 {
            for (resume_at, rounds) in tasks.iter_mut().filter(|(resume_at, _)| *resume_at <= now) {
                *resume_at = now + limiter.charge(Tick(now), ROUND);
                *rounds += 1;
            }
        }
        tasks.map(|(_, rounds)| rounds)
    }

    #[test]
    fn the_lower_of_the_two_limits_applies() {
        assert_eq!(rounds(&limiter(None, None)), [10_000]);
        assert_eq!(rounds(&limiter(Some(20_000), Some(50_000))), [101]);
        assert_eq!(rounds(&limiter(Some(20_000), Some(5_000))), [51]);
    }

    #[test]
    fn many_receivers_share_one_limit_equally() {
        let rounds = rounds::<50>(&limiter(Some(100_000), None));
        assert!(rounds.iter().all(|rounds| (10..=12).contains(rounds)), "{rounds:?}");
    }

    #[test]
    fn a_peer_that_never_pauses_delays_others_by_a_bounded_time() {
        let limiter = limiter(Some(20_000), None);
        let longest = (0..1_000).map(|_| limiter.charge(Tick(0), ROUND)).max();
        assert_eq!(longest, Some(DEBT_MAX_MS + 100 - BURST_MS));
        assert_eq!(limiter.charge(Tick(0), Cost::default()), 0, "control messages never wait");
    }

    #[test]
    fn own_tasks_keep_a_quarter_of_the_limit_beside_a_peer_that_never_pauses() {
        let limiter = limiter(Some(200_000), None);
        let (mut resume_at, mut rounds) = (0, 0);
        for now in 0..10_000 {
            limiter.charge(Tick(now), ROUND);
            if resume_at <= now {
                resume_at = now + limiter.charge_own(Tick(now), ROUND);
                rounds += 1;
            }
        }
        assert!((245..255).contains(&rounds), "{rounds}");
    }
}
