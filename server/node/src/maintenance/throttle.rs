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

use super::{Driver, LatencyHistogram};

/// How often the rate limit is adjusted, if there are at least [`SAMPLE_CALLS_MIN`] calls.
const SAMPLE_MIN: Duration = Duration::from_millis(250);

/// The controller judges several samples together, so one needs far fewer calls than a p99.
const SAMPLE_CALLS_MIN: u64 = 20;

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

/// Minimum number of calls needed to compute a p99.
const P99_CALLS_MIN: u64 = 100;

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
    let target_us = u64::from(node.config.background.target_ms) * 1_000;
    let mut controller = RateController::new(target_us);
    let counts = || LatencyHistogram::counts(node.client_latencies.iter());
    let (mut began, mut counts_before, mut work_before) = (Instant::now(), counts(), 0);
    loop {
        limiter.set_ceiling(max_rate(&node.membership.state().settings.get()));
        driver.publish_progress();
        tokio::time::sleep(SAMPLE_MIN).await;
        let (elapsed, counts, work) = (began.elapsed(), counts(), limiter.work_total());
        let sample = counts.since(&counts_before);
        if sample.calls() >= SAMPLE_CALLS_MIN || elapsed >= SAMPLE_MAX {
            let has_clients = sample.calls() >= SPARSE_CALLS_MIN || sample.p99_us() > target_us;
            let work_per_second = ((work - work_before) as f64 / elapsed.as_secs_f64()) as u64;
            limiter.set_work_limit(controller.adjust(has_clients.then_some(&sample), work_per_second));
            (began, counts_before, work_before) = (Instant::now(), counts, work);
        }
    }
}

/// Adjusts the share, forever.
pub(super) async fn control_share(driver: Rc<Driver>) {
    let target = Duration::from_millis(u64::from(driver.node.config.background.target_ms));
    let mut throttle = Throttle::new(target);
    let mut window = VecDeque::from([LatencyHistogram::counts(driver.node.client_latencies.iter())]);
    loop {
        tokio::time::sleep(EVERY).await;
        let now = LatencyHistogram::counts(driver.node.client_latencies.iter());
        let recent = window.front().map(|earlier| now.since(earlier)).filter(|calls| calls.calls() >= P99_CALLS_MIN);
        let share = throttle.decide(recent.map(|calls| Duration::from_micros(calls.p99_us())));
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
