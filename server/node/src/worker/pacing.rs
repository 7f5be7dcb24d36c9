//! Throttles background writes (those of bulk jobs) to a share of the node's time while it has other clients
//! (`docs/design/requests.md`).
//!
//! They run in rounds, and pause after each in proportion to its length. The pause does not depend on other clients'
//! latency.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use dynamo::tick::Tick;
use parking_lot::Mutex;

/// The length of a pause, as a multiple of the round's. Rounds cannot overlap their flushes, so they need more than a
/// quarter of the time to keep a quarter of the throughput.
const PAUSE_RATIO: f64 = 1.5;

/// The longest pause, so that a round that was prolonged by a stall does not cause another stall.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The timer resolution. Calls can join a round for this long after it starts, and shorter pauses are skipped.
const SLACK: Duration = Duration::from_millis(2);

/// How long throttling stays active after a foreground call.
const PRESENT_MS: u64 = 250;

/// The throttling state, shared by the workers of a node.
#[derive(Debug)]
pub(super) struct Pacing {
    foreground_until: AtomicU64,
    round: Mutex<Round>,
}

#[derive(Debug)]
struct Round {
    calls: usize,
    /// When the round began or, if no calls are running, when the next round may begin.
    start: Instant,
}

/// Counts a background call as running until it is dropped.
#[derive(Debug)]
pub(super) struct Running(Arc<Pacing>);

impl Pacing {
    pub(super) fn new(now: Instant) -> Arc<Self> {
        Arc::new(Self { foreground_until: AtomicU64::new(0), round: Mutex::new(Round { calls: 0, start: now }) })
    }

    pub(super) fn note_foreground(&self, now: Tick) {
        // Most calls only load, which keeps the cache line shared.
        if self.foreground_until.load(Relaxed) < now.0 + PRESENT_MS {
            self.foreground_until.store(now.0 + PRESENT_MS, Relaxed);
        }
    }

    /// Returns when a background call should check again; `None` if it may run now.
    pub(super) fn paused_until(&self, now: Instant, tick: Tick) -> Option<Instant> {
        (tick.0 < self.foreground_until.load(Relaxed)).then(|| self.round.lock().paused_until(now))?
    }

    pub(super) fn run(self: &Arc<Self>, now: Instant) -> Running {
        self.round.lock().join(now);
        Running(Arc::clone(self))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.round.lock().leave(Instant::now());
    }
}

impl Round {
    fn paused_until(&self, now: Instant) -> Option<Instant> {
        match self.calls {
            0 => (self.start > now + SLACK).then_some(self.start),
            _ => (now > self.start + SLACK).then(|| self.next_start(now)),
        }
    }

    fn join(&mut self, now: Instant) {
        if self.calls == 0 || now > self.start + SLACK {
            self.start = now;
        }
        self.calls += 1;
    }

    fn leave(&mut self, now: Instant) {
        self.calls -= 1;
        if self.calls == 0 {
            self.start = self.next_start(now);
        }
    }

    fn next_start(&self, end: Instant) -> Instant {
        end + end.saturating_duration_since(self.start).mul_f64(PAUSE_RATIO).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, Pacing, Tick};

    #[test]
    fn a_pause_depends_only_on_the_last_round_and_on_foreground_calls() {
        let origin = Instant::now();
        let (pacing, at) = (Pacing::new(origin), |ms| origin + Duration::from_millis(ms));
        pacing.note_foreground(Tick(0));
        for (start, end, next) in [(0, 10, 25), (25, 9_000, 9_500), (9_500, 9_510, 9_525)] {
            assert_eq!(pacing.paused_until(at(start), Tick(0)), None);
            pacing.round.lock().join(at(start));
            assert_eq!(pacing.paused_until(at(start + 1), Tick(0)), None, "others join the round");
            assert_eq!(pacing.paused_until(at(end), Tick(0)), Some(at(next)));
            pacing.round.lock().leave(at(end));
            assert_eq!([249, 250].map(|tick| pacing.paused_until(at(end), Tick(tick))), [Some(at(next)), None]);
        }
    }
}
