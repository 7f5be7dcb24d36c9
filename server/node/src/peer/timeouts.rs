//! Adaptive timeouts for a peer. They are computed from the smoothed round-trip time and its deviation, like TCP's
//! retransmission timeout (RFC 6298), and clamped to fixed limits. Waiting for a timeout does not count pauses of this
//! thread against the peer.

use std::{future::Future, pin::Pin, time::Duration};

use tokio::time::{Instant, timeout_at};

/// Lower and upper bounds of a call's timeout. A replica replies after a disk flush, which usually takes milliseconds
/// but can take most of a second under load. A client's default timeout is two seconds.
const CALL_MIN: Duration = Duration::from_millis(1_000);
const CALL_MAX: Duration = Duration::from_millis(2_000);

/// Lower and upper bounds of a ping's timeout. A ping needs no disk I/O, so they only have to exceed the scheduling
/// delays of a busy machine. The network round-trip time to the peer is added to both.
const PING_MIN: Duration = Duration::from_millis(150);
const PING_MAX: Duration = Duration::from_millis(1_000);

/// A timeout is the mean round-trip time plus this many deviations.
const DEVIATIONS: u32 = 4;

/// If this thread wakes up later than this, a missing reply is blamed on the thread rather than on the peer.
const LAG_MAX: Duration = Duration::from_millis(40);

/// Minimum round-trip time at which a peer counts as distant. For a closer peer, saving a round trip is not worth an
/// extra hop and flush.
const DISTANT_FROM: Duration = Duration::from_millis(10);

/// Number of recent pings whose minimum is a peer's *distance* (network round-trip time): enough that one avoids
/// queueing delays, and less than a minute's worth.
const DISTANCE_SAMPLES: usize = 8;

/// Estimates the distance to a peer as the minimum round-trip time of recent pings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DistanceEstimator([Option<Duration>; DISTANCE_SAMPLES]);

impl DistanceEstimator {
    /// Adds a round trip, and returns the distance in milliseconds; 0 for a close peer.
    pub(crate) fn observe(&mut self, round_trip: Duration) -> u32 {
        self.0.rotate_right(1);
        self.0[0] = Some(round_trip.min(PING_MAX));
        let shortest = self.0.iter().flatten().min().filter(|shortest| **shortest >= DISTANT_FROM);
        shortest.map_or(0, |shortest| shortest.as_millis() as u32)
    }
}

/// An estimate of the round trips of one kind to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RttEstimator {
    smoothed: Duration,
    deviation: Duration,
}

impl RttEstimator {
    /// Adds a round trip.
    pub(crate) fn observe(&mut self, round_trip: Duration) {
        if self.smoothed.is_zero() {
            (self.smoothed, self.deviation) = (round_trip, round_trip / 2);
            return;
        }
        let difference = self.smoothed.abs_diff(round_trip);
        self.deviation = self.deviation - self.deviation / 4 + difference / 4;
        self.smoothed = self.smoothed - self.smoothed / 8 + round_trip / 8;
    }

    /// The timeout of a call.
    pub(crate) fn for_call(&self) -> Duration {
        self.usual().clamp(CALL_MIN, CALL_MAX)
    }

    /// The timeout of a ping.
    pub(crate) fn for_ping(&self, distance_ms: u32) -> Duration {
        let distance = Duration::from_millis(distance_ms.into());
        self.usual().clamp(PING_MIN + distance, PING_MAX + distance)
    }

    fn usual(&self) -> Duration {
        self.smoothed + self.deviation * DEVIATIONS
    }
}

/// Waits for an answer. If this thread was delayed meanwhile, the answer may lie unread in its socket, so it waits once more before it
/// reports a timeout.
pub(crate) async fn answer_within<F: Future>(timeout: Duration, mut answer: Pin<&mut F>) -> Option<F::Output> {
    for _ in 0..2 {
        let due = Instant::now() + timeout;
        if let Ok(answer) = timeout_at(due, answer.as_mut()).await {
            return Some(answer);
        }
        if due.elapsed() < LAG_MAX {
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use tokio::time::sleep;

    use super::{DISTANCE_SAMPLES, DistanceEstimator, RttEstimator, answer_within};

    #[test]
    fn distance_ignores_queueing_but_follows_a_longer_path() {
        let mut distance = DistanceEstimator::default();
        let mut observe = |ms| distance.observe(Duration::from_millis(ms));
        assert_eq!([5_000, 10, 9].map(&mut observe), [1_000, 10, 0]);
        assert!((1..DISTANCE_SAMPLES).all(|_| observe(80) == 0));
        assert_eq!(observe(90), 80);
    }

    #[test]
    fn it_follows_the_round_trips_between_its_bounds() {
        let mut rtt = RttEstimator::default();
        assert_eq!((rtt.for_call().as_millis(), rtt.for_ping(0).as_millis()), (1_000, 150));
        (0..100).for_each(|_| rtt.observe(Duration::from_millis(1)));
        assert_eq!((rtt.for_call().as_millis(), rtt.for_ping(0).as_millis()), (1_000, 150));
        (0..100).for_each(|_| rtt.observe(Duration::from_millis(300)));
        let ping = rtt.for_ping(0).as_millis();
        assert!((300..400).contains(&ping), "an ocean is between them: {ping}");
        assert_eq!(rtt.for_ping(300).as_millis(), 450, "a steady link keeps the same margin as a close one");
        rtt.observe(Duration::from_millis(900));
        assert!(rtt.for_ping(0) > Duration::from_millis(800), "one surprise makes it careful");
        (0..100).for_each(|_| rtt.observe(Duration::from_secs(9)));
        assert_eq!((rtt.for_call().as_millis(), rtt.for_ping(0).as_millis()), (2_000, 1_000));
    }

    #[test]
    fn a_thread_that_was_held_up_waits_once_more() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let held_up = async {
                sleep(Duration::from_millis(10)).await;
                std::thread::sleep(Duration::from_millis(200));
                sleep(Duration::from_millis(10)).await;
            };
            let mut held_up = pin!(held_up);
            assert!(answer_within(Duration::from_millis(100), held_up.as_mut()).await.is_some());
            let mut never = pin!(std::future::pending::<()>());
            assert!(answer_within(Duration::from_millis(20), never.as_mut()).await.is_none());
        });
    }
}
