//! The rules that decide when an HTTP write is too late to apply, because its client has probably given up
//! (`docs/reference/http.md`, "Late writes"). They read no clock or socket.

use std::time::Duration;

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
        let is_hang_up = self.is_closed && self.until_deadline.is_none();
        if is_hang_up {
            return Err(Late::Abandoned);
        }
        let left = self.timeout.unwrap_or(HTTP_TIMEOUT).saturating_sub(self.stalled);
        match self.until_deadline {
            _ if left.is_zero() => Err(Late::Stalled),
            Some(Duration::ZERO) => Err(Late::PastDeadline),
            Some(until_deadline) => Ok(left.min(until_deadline)),
            None => Ok(left),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Late, Timing};

    #[test]
    fn only_late_writes_are_refused() {
        let ms = Duration::from_millis;
        let open = Timing { timeout: Some(ms(500)), ..Timing::default() };
        let closed = Timing { is_closed: true, ..open };
        let cases = [
            (Timing { stalled: ms(500), ..open }, Err(Late::Stalled)),
            (Timing { stalled: ms(2_000), timeout: None, ..open }, Err(Late::Stalled)),
            (Timing { stalled: ms(499), ..open }, Ok(ms(1))),
            (Timing { until_deadline: Some(ms(0)), ..open }, Err(Late::PastDeadline)),
            (Timing { until_deadline: Some(ms(1)), ..open }, Ok(ms(1))),
            (Timing { until_deadline: Some(ms(900)), ..open }, Ok(ms(500))),
            (closed, Err(Late::Abandoned)),
            (Timing { until_deadline: Some(ms(900)), ..closed }, Ok(ms(500))),
            (Timing { until_deadline: Some(ms(0)), ..closed }, Err(Late::PastDeadline)),
        ];
        for (timing, expected) in cases {
            assert_eq!(timing.budget(), expected, "{timing:?}");
        }
    }
}
