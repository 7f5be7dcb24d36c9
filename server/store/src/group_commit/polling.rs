//! Busy-polling, which keeps a thread awake when its next work usually arrives within moments: a writer's next group of
//! writes, or a worker's next request. Waking a sleeping CPU, especially a virtual one, takes about half as long as an
//! `fsync` on a fast disk.
//!
//! It uses only CPU time that nothing else wants: the thread yields between polls, and backs off once another thread
//! has kept the CPU for long.

use std::{
    thread,
    time::{Duration, Instant},
};

/// How long a thread polls after its last work: about a round trip to a nearby client, or the flush of a fast disk.
pub const POLL_WINDOW: Duration = Duration::from_micros(300);

/// The inverse weight of a new idle gap in the moving average.
const WEIGHT: u32 = 8;

/// A yield that takes longer than this means that the CPU is contended. A sleeping thread would then be scheduled
/// sooner than a polling one.
const YIELD_MAX: Duration = Duration::from_micros(500);

/// After a slow yield, polling pauses for this multiple of the yield's duration, so that slow yields take only a small
/// share of the time.
const BACKOFF_FACTOR: u32 = 20;

/// Moving average of how long a thread waits for its next work; `None` for a thread that never polls.
#[derive(Clone, Copy, Debug)]
pub struct AverageGap(Option<Duration>);

impl AverageGap {
    pub fn new(may_poll: bool) -> Self {
        Self(may_poll.then_some(2 * POLL_WINDOW))
    }

    /// Returns the average updated with another gap. Long gaps are capped, so that the average recovers within a few
    /// samples.
    pub fn after(self, gap: Duration) -> Self {
        Self(self.0.map(|usual| (usual * (WEIGHT - 1) + gap.min(8 * POLL_WINDOW)) / WEIGHT))
    }

    pub fn is_worth_polling(self) -> bool {
        self.0.is_some_and(|usual| usual < POLL_WINDOW)
    }
}

/// Yields the CPU. Returns how long to back off from polling, if another thread kept the CPU for long.
pub fn yield_cpu() -> Option<Duration> {
    let began = Instant::now();
    thread::yield_now();
    let yielded = began.elapsed();
    (yielded > YIELD_MAX).then(|| yielded.min(20 * YIELD_MAX) * BACKOFF_FACTOR)
}

/// The polling state of a writer thread.
pub(crate) struct Polling {
    usual_gap: AverageGap,
    rests_until: Instant,
}

impl Polling {
    pub(crate) fn new(is_on: bool) -> Self {
        Self { usual_gap: AverageGap::new(is_on), rests_until: Instant::now() }
    }

    /// Waits for work with `take`, after polling for it briefly if that has paid off recently.
    pub(crate) fn wait<T>(&mut self, is_idle: impl Fn() -> bool, take: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        while self.usual_gap.is_worth_polling()
            && began >= self.rests_until
            && began.elapsed() < POLL_WINDOW
            && is_idle()
        {
            if let Some(rest) = yield_cpu() {
                self.rests_until = Instant::now() + rest;
            }
        }
        let work = take();
        self.usual_gap = self.usual_gap.after(began.elapsed());
        work
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, thread};

    use super::{POLL_WINDOW, Polling};

    fn polls(polling: &mut Polling, take: impl FnOnce()) -> bool {
        let has_looked = Cell::new(false);
        polling.wait(|| has_looked.replace(true), take);
        has_looked.get()
    }

    #[test]
    fn a_writer_polls_only_while_groups_follow_each_other_closely_and_never_for_long() {
        let mut polling = Polling::new(true);
        assert!(!polls(&mut polling, || ()));
        assert!((0..1_000).any(|_| polls(&mut polling, || ())));
        polling.wait(|| true, || ());
        (0..2).for_each(|_| polling.wait(|| false, || thread::sleep(8 * POLL_WINDOW)));
        assert!(!polls(&mut polling, || ()));
        let mut off = Polling::new(false);
        assert!((0..1_000).all(|_| !polls(&mut off, || ())));
    }
}
