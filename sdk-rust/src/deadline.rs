//! Converts timeouts into deadlines. Very long timeouts are capped, so that no value can overflow an `Instant`.

use std::time::{Duration, Instant};

/// The maximum timeout, one year. Longer ones could overflow an `Instant`.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the deadline for a timeout that starts now.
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
