//! This node's own health: the local health multiplier of Lifeguard (arXiv 1707.00788). A slow node misses acknowledgements that did
//! arrive, and would suspect the nodes that sent them. So each sign of its own slowness extends its timeouts, and each successful probe
//! shortens them again.

use std::time::Duration;

/// The worst score. Timeouts are then nine times as long as usual, as in the paper.
const SCORE_MAX: u32 = 8;

/// A wake-up that is later than this counts as a sign of slowness. Schedulers on healthy machines are faster.
pub(super) const LAG_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LocalHealth {
    score: u32,
}

impl LocalHealth {
    /// The factor for timeouts; 1 when the node is healthy.
    pub(super) fn multiplier(self) -> u32 {
        1 + self.score
    }

    /// Records that the thread woke up `lag` late. `period` is the probe interval.
    pub(super) fn lagged(&mut self, lag: Duration, period: Duration) {
        let periods = lag.as_millis() / period.as_millis().max(1);
        self.worse(1 + u32::try_from(periods).unwrap_or(SCORE_MAX));
    }

    /// Records an unanswered probe during which no other packet arrived either, so that this node may be at fault.
    pub(super) fn deaf(&mut self) {
        self.worse(1);
    }

    /// Records that a member reported this node as suspect or down, which means that its replies were late.
    pub(super) fn accused(&mut self) {
        self.worse(1);
    }

    pub(super) fn well(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    fn worse(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(SCORE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::LocalHealth;

    #[test]
    fn what_speaks_against_itself_makes_it_patient_and_answers_make_it_quick_again() {
        let mut health = LocalHealth::default();
        let period = Duration::from_millis(500);
        assert_eq!(health.multiplier(), 1);
        health.deaf();
        health.accused();
        health.lagged(Duration::from_millis(200), period);
        assert_eq!(health.multiplier(), 4);
        health.lagged(Duration::from_secs(3_600), period);
        assert_eq!(health.multiplier(), 9, "bounded");
        (0..20).for_each(|_| health.well());
        assert_eq!(health.multiplier(), 1);
    }
}
