//! The client's estimate of the cluster's time, for the few TTL expiry decisions that a client makes itself. It is not
//! part of the public interface.
//!
//! A node reads its clock between a request and its response, so each response bounds the cluster's time from both
//! sides. The monotonic clock carries the bounds forward until the next one. The system clock only picks a time within
//! them, so a step of it changes nothing, and a slew lasts only until the next response.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant, SystemTime},
};

/// Nodes round their time down to this.
const RESOLUTION: Duration = Duration::from_millis(1);

/// The client's estimate of the cluster's time. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock(Arc<Mutex<Option<Bounds>>>);

/// The cluster's time at a local instant. `earliest` is never after `latest`.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    at: Instant,
    earliest: Duration,
    latest: Duration,
}

impl ClusterClock {
    /// Returns the estimated cluster time, since the Unix epoch.
    pub fn now(&self) -> Duration {
        self.bounds().map_or_else(system_time, |bounds| system_time().clamp(bounds.earliest, bounds.latest))
    }

    /// Like `now`, for decisions that may be early, but not late.
    pub(crate) fn latest(&self) -> Duration {
        self.bounds().map_or_else(system_time, |bounds| bounds.latest)
    }

    /// Records the time in the response to a request that was sent at `sent`; 0 if the response has none.
    pub(crate) fn note(&self, sent: Instant, wall_ms: u64) {
        if wall_ms > 0 {
            let mut bounds = self.lock();
            let new = Bounds::of_response(sent, Instant::now(), wall_ms);
            *bounds = Some(bounds.map_or(new, |old| new.narrowed_by(old)));
        }
    }

    fn bounds(&self) -> Option<Bounds> {
        self.lock().map(|bounds| bounds.advanced_to(Instant::now()))
    }

    fn lock(&self) -> MutexGuard<'_, Option<Bounds>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Bounds {
    fn of_response(sent: Instant, received: Instant, wall_ms: u64) -> Self {
        let earliest = Duration::from_millis(wall_ms);
        Self { at: received, earliest, latest: earliest + RESOLUTION + received.saturating_duration_since(sent) }
    }

    /// A slow response keeps the precision of earlier ones. If it contradicts them, a clock has changed, and it wins.
    fn narrowed_by(self, old: Self) -> Self {
        let old = old.advanced_to(self.at);
        let (earliest, latest) = (self.earliest.max(old.earliest), self.latest.min(old.latest));
        if earliest <= latest { Self { earliest, latest, ..self } } else { self }
    }

    fn advanced_to(self, at: Instant) -> Self {
        let elapsed = at.saturating_duration_since(self.at);
        Self { at, earliest: self.earliest + elapsed, latest: self.latest + elapsed }
    }
}

fn system_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{Bounds, ClusterClock, Duration, Instant, system_time};

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn the_latest_response_decides_whatever_the_system_clock_says() {
        let clock = ClusterClock::default();
        for time in [system_time(), system_time() + 2 * HOUR, system_time() - 2 * HOUR] {
            clock.note(Instant::now(), time.as_millis() as u64);
            clock.note(Instant::now(), 0);
            assert!(clock.now().abs_diff(time) < HOUR && clock.latest().abs_diff(time) < HOUR);
        }
    }

    #[test]
    fn a_slow_response_changes_the_time_only_if_it_contradicts_a_fast_one() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let fast = Bounds::of_response(start, start + ms(2), 50_000);
        let slow = |wall_ms| {
            let bounds = Bounds::of_response(start + ms(2), start + ms(10_002), wall_ms).narrowed_by(fast);
            (bounds.earliest, bounds.latest)
        };
        // The process was paused for ten seconds before it read the response.
        assert_eq!(slow(50_003), (ms(60_000), ms(60_003)));
        assert_eq!(slow(63_000), (ms(63_000), ms(73_001)));
    }
}
