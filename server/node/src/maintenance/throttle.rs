//! Throttles background work according to the latency of client requests (Dynamo paper, section 6.5).
//!
//! Repair and rebalancing follow a [`RateController`] and the operator's rate limit. The scrub, which nothing waits
//! for, gets a share of the time instead. That share is halved while latency exceeds the target, and raised step by
//! step otherwise.

use std::{
    collections::VecDeque,
    rc::Rc,
    time::{Duration, Instant},
};

use control::ClusterState;
use dynamo::maintenance::{RateController, max_rate};

use super::{
    Driver,
    latency::{BucketCounts, CALLS_MIN},
};

/// How often the rate limit is adjusted, if there are enough calls for a p99.
const SAMPLE_MIN: Duration = Duration::from_millis(250);

/// A sample ends after this long even with few calls. With fewer than [`SPARSE_CALLS_MIN`], the node counts as idle,
/// unless one of them exceeded the target: clients may be sending little because they are waiting.
const SAMPLE_MAX: Duration = Duration::from_secs(1);
const SPARSE_CALLS_MIN: u64 = 5;

/// Lower bound of the reported speed, in thousandths of full speed. Operators' alerts rely on it.
const REPORTED_PERMILLE_MIN: u32 = 200;

/// How often the scrub's share of the time is adjusted.
const EVERY: Duration = Duration::from_millis(500);

/// Number of adjustment intervals over which latency is measured: long enough to smooth out a single spike, and short
/// enough to notice a burst.
const WINDOW: usize = 4;

/// The scrub's minimum speed, in thousandths of full speed, so that it eventually finishes.
pub(super) const FLOOR_PERMILLE: u32 = 20;

/// The increase per adjustment, in thousandths: from the minimum to full speed in ten seconds.
const STEP_PERMILLE: u32 = 50;

/// While latency is between this percentage of the target and the target itself, the speed is not changed.
const CALM_PERCENT: u32 = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Throttle {
    target: Duration,
    share_permille: u32,
}

impl Throttle {
    /// Starts at full speed; `target` is the 99th percentile that clients' calls should stay below.
    pub(super) fn new(target: Duration) -> Self {
        Self { target, share_permille: 1_000 }
    }

    /// Adjusts the speed, in thousandths, to the recent 99th percentile; `None` if there were hardly any calls.
    pub(super) fn decide(&mut self, p99: Option<Duration>) -> u32 {
        let share = self.share_permille;
        self.share_permille = match p99 {
            Some(p99) if p99 > self.target => (share / 2).max(FLOOR_PERMILLE),
            Some(p99) if p99 > self.target * CALM_PERCENT / 100 => share,
            Some(_) | None => (share + STEP_PERMILLE).min(1_000),
        };
        self.share_permille
    }
}

/// Adjusts the rate limit of repair and moves, and publishes their progress, forever.
pub(super) async fn control_rate(driver: Rc<Driver>) {
    let (node, limiter) = (&driver.node, &driver.node.maintenance.limiter);
    let target = Duration::from_millis(u64::from(node.config.background.target_ms));
    let mut controller = RateController::new(target.as_micros() as u64);
    let (mut began, mut calls_before, mut work_before) =
        (Instant::now(), BucketCounts::of(node.client_latencies.iter()), 0);
    loop {
        limiter.set_ceiling(max_rate(&node.membership.state().settings.get()));
        driver.publish_progress();
        tokio::time::sleep(SAMPLE_MIN).await;
        let (elapsed, calls, work) =
            (began.elapsed(), BucketCounts::of(node.client_latencies.iter()), limiter.work_total());
        let p99_of = |calls_min| calls.p99_since(&calls_before, calls_min);
        let p99 = if elapsed < SAMPLE_MAX {
            p99_of(CALLS_MIN)
        } else {
            p99_of(SPARSE_CALLS_MIN).or_else(|| p99_of(1).filter(|slowest| *slowest > target))
        };
        if p99.is_some() || elapsed >= SAMPLE_MAX {
            let work_per_second = ((work - work_before) as f64 / elapsed.as_secs_f64()) as u64;
            limiter.set_work_limit(controller.adjust(p99.map(|p99| p99.as_micros() as u64), work_per_second));
            (began, calls_before, work_before) = (Instant::now(), calls, work);
        }
    }
}

/// Adjusts the share, forever.
pub(super) async fn control_share(driver: Rc<Driver>) {
    let target = Duration::from_millis(u64::from(driver.node.config.background.target_ms));
    let mut throttle = Throttle::new(target);
    let mut window = VecDeque::from([BucketCounts::of(driver.node.client_latencies.iter())]);
    loop {
        tokio::time::sleep(EVERY).await;
        let now = BucketCounts::of(driver.node.client_latencies.iter());
        let share = throttle.decide(window.front().and_then(|earlier| now.p99_since(earlier, CALLS_MIN)));
        window.push_back(now);
        if window.len() > WINDOW {
            window.pop_front();
        }
        driver.share.set(share);
        driver.node.maintenance.show(|seen| seen.slowdown_permille = 1_000 - share.max(REPORTED_PERMILLE_MIN));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{FLOOR_PERMILLE, Throttle};

    const TARGET: Duration = Duration::from_millis(50);
    const SLOW: Option<Duration> = Some(Duration::from_millis(51));
    const NEAR: Option<Duration> = Some(Duration::from_millis(45));
    const FAST: Option<Duration> = Some(Duration::from_millis(5));

    #[test]
    fn slow_clients_halve_it_down_to_the_floor_and_not_below() {
        let mut throttle = Throttle::new(TARGET);
        let shares: Vec<u32> = (0..8).map(|_| throttle.decide(SLOW)).collect();
        assert_eq!(shares[..3], [500, 250, 125]);
        assert_eq!(shares[7], FLOOR_PERMILLE);
    }

    #[test]
    fn it_comes_back_step_by_step_when_clients_are_fast_or_gone_and_rests_near_the_target() {
        let mut throttle = Throttle::new(TARGET);
        assert_eq!((0..8).map(|_| throttle.decide(SLOW)).last(), Some(FLOOR_PERMILLE));
        assert_eq!(throttle.decide(NEAR), FLOOR_PERMILLE);
        assert_eq!(throttle.decide(FAST), FLOOR_PERMILLE + 50);
        assert_eq!((0..20).map(|_| throttle.decide(None)).last(), Some(1_000));
    }
}
