//! The rules that decide when an HTTP write is too late to apply, because its client has probably given up
//! (`docs/reference/http.md`, "Late writes"). They read no clock or socket.

use std::time::Duration;

use super::bug::Bug;
use admin::client::HTTP_TIMEOUT;

/// The timing of a write request at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Timing {
    /// The `timeout` parameter.
    pub(super) timeout: Option<Duration>,
    /// The time left until the `Quorate-Deadline` header's deadline; zero once it has passed.
    pub(super) until_deadline: Option<Duration>,
    /// The longest time that the request waited during a stall of this node.
    pub(super) stalled: Duration,
    /// True if the client has closed its side of the connection. Only a deadline shows that it is still waiting.
    pub(super) is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Late {
    Stalled,
    PastDeadline,
    Abandoned,
}

impl Timing {
    /// How long the write's next step may take.
    pub(super) fn budget(&self) -> Result<Duration, Late> {
        let is_hang_up = self.is_closed && (self.until_deadline.is_none() || Bug::HalfCloseIsHangUp.is_on());
        if is_hang_up && !(Bug::HangUpNeedsStall.is_on() && self.stalled.is_zero()) {
            return Err(Late::Abandoned);
        }
        let stalled = if Bug::TimeoutIgnoresStall.is_on() { Duration::ZERO } else { self.stalled };
        let left = self.timeout.unwrap_or(HTTP_TIMEOUT).saturating_sub(stalled);
        match self.until_deadline.filter(|_| !Bug::DeadlineIgnored.is_on()) {
            _ if left.is_zero() => Err(Late::Stalled),
            Some(Duration::ZERO) => Err(Late::PastDeadline),
            Some(until_deadline) if !Bug::DeadlineOnlyOnArrival.is_on() => Ok(left.min(until_deadline)),
            Some(_) | None => Ok(left),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Bug, Late, Timing};
    use crate::bug::CURRENT;

    /// Each case has its correct result, and the bug that it must detect.
    fn cases() -> Vec<(Timing, Result<Duration, Late>, Option<Bug>)> {
        let ms = Duration::from_millis;
        let open = Timing { timeout: Some(ms(500)), ..Timing::default() };
        let closed = Timing { is_closed: true, ..open };
        vec![
            (Timing { stalled: ms(500), ..open }, Err(Late::Stalled), Some(Bug::TimeoutIgnoresStall)),
            (Timing { stalled: ms(2_000), timeout: None, ..open }, Err(Late::Stalled), None),
            (Timing { stalled: ms(499), ..open }, Ok(ms(1)), None),
            (Timing { until_deadline: Some(ms(0)), ..open }, Err(Late::PastDeadline), Some(Bug::DeadlineIgnored)),
            (Timing { until_deadline: Some(ms(1)), ..open }, Ok(ms(1)), Some(Bug::DeadlineOnlyOnArrival)),
            (Timing { until_deadline: Some(ms(900)), ..open }, Ok(ms(500)), None),
            (closed, Err(Late::Abandoned), Some(Bug::HangUpNeedsStall)),
            (Timing { until_deadline: Some(ms(900)), ..closed }, Ok(ms(500)), Some(Bug::HalfCloseIsHangUp)),
            (Timing { until_deadline: Some(ms(0)), ..closed }, Err(Late::PastDeadline), None),
        ]
    }

    #[test]
    fn only_late_writes_are_refused() {
        for (timing, expected, _) in cases() {
            assert_eq!(timing.budget(), expected, "{timing:?}");
        }
    }

    #[test]
    fn every_bug_in_the_bank_is_detected() {
        for (timing, expected, bug) in cases().into_iter().filter(|(_, _, bug)| bug.is_some()) {
            CURRENT.set(bug);
            assert_ne!(timing.budget(), expected, "{bug:?}");
        }
    }
}
