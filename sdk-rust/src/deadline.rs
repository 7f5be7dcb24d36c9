//! Converts timeouts into deadlines. Very long timeouts are capped, so that no value can overflow an `Instant`.

use std::time::{Duration, Instant};

/// The longest timeout, a year: longer ones may exceed what an `Instant` can hold.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The deadline of something that begins now.
pub(crate) fn after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(TIMEOUT_MAX)
}

/// The time limit of a request.
#[derive(Clone, Copy)]
pub(crate) enum Until {
    /// A timeout that begins when the operation is submitted.
    After(Duration),
    At(Instant),
}

impl Until {
    pub(crate) fn deadline(self) -> Instant {
        match self {
            Self::After(timeout) => after(timeout),
            Self::At(deadline) => deadline,
        }
    }
}
