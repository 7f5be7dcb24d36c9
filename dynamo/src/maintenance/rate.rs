//! A counter with its rate over a sliding window.

use crate::tick::Tick;

/// The window: long enough to be steady, short enough to show that something has stopped.
const SECONDS: usize = 8;

#[derive(Clone, Debug, Default)]
pub(super) struct Rate {
    total: u64,
    /// A ring buffer of seconds and their amounts.
    seconds: [(u64, u64); SECONDS],
}

impl Rate {
    pub(super) fn add(&mut self, now: Tick, amount: u64) {
        let second = now.0 / 1_000;
        self.total += amount;
        let slot = &mut self.seconds[(second % SECONDS as u64) as usize];
        if slot.0 != second {
            *slot = (second, 0);
        }
        slot.1 += amount;
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn per_second(&self, now: Tick) -> u64 {
        let (amount, seconds) = self.recent(now);
        amount / seconds.max(1)
    }

    /// The amount in the window, and the seconds since it began to arrive. The current second is left out.
    pub(super) fn recent(&self, now: Tick) -> (u64, u64) {
        let second = now.0 / 1_000;
        let first = second.saturating_sub(SECONDS as u64 - 1);
        let recent = self.seconds.iter().filter(|(at, amount)| (first..second).contains(at) && *amount > 0);
        recent.fold((0, 0), |(sum, seconds), (at, amount)| (sum + amount, seconds.max(second - at)))
    }
}

#[cfg(test)]
mod tests {
    use super::{Rate, Tick};

    #[test]
    fn the_rate_covers_only_recent_seconds() {
        let mut rate = Rate::default();
        for now in (0..3_000).step_by(100) {
            rate.add(Tick(now), 50);
        }
        assert_eq!(rate.per_second(Tick(3_000)), 500);
        assert_eq!(rate.per_second(Tick(60_000)), 0);
        assert_eq!(rate.total(), 1_500);
    }
}
