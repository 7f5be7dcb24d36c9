//! The client's estimate of the cluster's time, for the few TTL expiry decisions that a client makes itself. It uses
//! the system clock, unless the time reported in the last handshake with a node showed that clock to be wrong. It is
//! not part of the public interface.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};

/// A system clock within this distance of the cluster's time is used unchanged, because NTP keeps it from drifting.
const TOLERANCE: Duration = Duration::from_secs(2);

/// The client's estimate of the cluster's time. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock(Arc<Mutex<Option<Sample>>>);

#[derive(Clone, Copy, Debug)]
struct Sample {
    received: Instant,
    time: Duration,
    is_system_clock_wrong: bool,
}

impl Sample {
    fn now(self) -> Duration {
        self.time + self.received.elapsed()
    }
}

impl ClusterClock {
    /// Returns the estimated cluster time, since the Unix epoch.
    pub fn now(&self) -> Duration {
        self.sample().filter(|sample| sample.is_system_clock_wrong).map_or_else(system_time, Sample::now)
    }

    /// Like `now`, but ignores a backward step of the system clock. Use it for decisions that may be early, but not
    /// late.
    pub(crate) fn latest(&self) -> Duration {
        self.now().max(self.sample().map_or(Duration::ZERO, Sample::now))
    }

    /// Records the time that a node reported in a handshake that began at `sent`.
    pub(crate) fn note(&self, sent: Instant, time: Duration) {
        let is_system_clock_wrong = system_time().abs_diff(time) > TOLERANCE + sent.elapsed();
        let sample = Sample { received: Instant::now(), time, is_system_clock_wrong };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sample);
    }

    fn sample(&self) -> Option<Sample> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn system_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
