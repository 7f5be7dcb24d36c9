//! The clocks of a node: a monotonic one for timers, and the wall clock, which follows the other nodes' clocks if the
//! system's is too far off. Also provides random jitter, so that nodes do not all act at the same instant.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use dynamo::tick::Tick;
pub use store::wall_clock::{system_ms, wall_ms};
use tokio::sync::Notify;

/// The node's monotonic clock. A tick is a millisecond, counted from the start of the node.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
}

impl Clock {
    pub fn start() -> Self {
        Self { started: Instant::now() }
    }

    pub fn now(self) -> Tick {
        self.tick_of(Instant::now())
    }

    pub(crate) fn tick_of(self, instant: Instant) -> Tick {
        Tick(u64::try_from(instant.saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX))
    }

    pub fn uptime(self) -> Duration {
        self.started.elapsed()
    }

    /// Converts a tick to an `Instant`, for system timers.
    pub(crate) fn instant_of(self, tick: Tick) -> Instant {
        self.started + Duration::from_millis(tick.0)
    }
}

/// Wakes a state machine at its deadlines.
#[derive(Default)]
pub(crate) struct Alarm {
    /// The deadline that [`Self::run`] waits for.
    armed: Cell<Option<Tick>>,
    earlier: Notify,
}

impl Alarm {
    /// Must follow every step of the machine, whose next deadline may then be earlier.
    #[inline]
    pub(crate) fn update(&self, next: Option<Tick>) {
        if next.is_some_and(|next| self.armed.get().is_none_or(|armed| next < armed)) {
            self.armed.set(next);
            self.earlier.notify_one();
        }
    }

    /// Calls `wake` at each deadline. Never returns.
    pub(crate) async fn run(&self, clock: Clock, next_deadline: impl Fn() -> Option<Tick>, wake: impl Fn()) {
        loop {
            self.armed.set(next_deadline());
            match self.armed.get() {
                None => self.earlier.notified().await,
                Some(next) => tokio::select! {
                    () = tokio::time::sleep_until(clock.instant_of(next).into()) => wake(),
                    () = self.earlier.notified() => {}
                },
            }
        }
    }
}

/// A random number, so that many nodes do not connect in the same instant.
pub fn jitter() -> u64 {
    let mut bytes = [0; 8];
    // If no randomness is available, there is simply no jitter.
    let _ = getrandom::fill(&mut bytes);
    u64::from_le_bytes(bytes)
}
