//! Monotonic time for the state machines, as a number that the caller (the *driver*) passes in. This crate reads no
//! clock, so a simulator can run an hour in a second and replay it exactly.

/// Milliseconds on the driver's monotonic clock, counted from an arbitrary instant. Only differences are meaningful.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tick(pub u64);

impl Tick {
    /// The tick `duration_ms` later, or the highest possible one.
    pub fn after(self, duration_ms: u64) -> Self {
        Self(self.0.saturating_add(duration_ms))
    }

    /// Milliseconds from `earlier` to this tick; zero when `earlier` is not earlier.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}
