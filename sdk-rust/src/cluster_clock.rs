//! The cluster's time, for the few decisions about expiry that a client makes itself. It is the system clock, unless the
//! last handshake has shown that to be wrong. It is not part of the public interface.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant, SystemTime},
};

/// A clock that is this close is used as it is, because NTP keeps it from drifting.
const TOLERANCE: Duration = Duration::from_secs(2);

/// Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock(Arc<Mutex<Option<(Instant, Duration)>>>);

impl ClusterClock {
    /// The time since 1970.
    pub fn now(&self) -> Duration {
        let reported = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reported.map_or_else(system_time, |(received, time)| time + received.elapsed())
    }

    /// A node has reported this time in a handshake that began at `sent`.
    pub(crate) fn note(&self, sent: Instant, time: Duration) {
        let is_wrong = system_time().abs_diff(time) > TOLERANCE + sent.elapsed();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = is_wrong.then(|| (Instant::now(), time));
    }
}

fn system_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
