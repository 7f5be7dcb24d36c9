//! Keeps a writer awake while its next writes usually come within moments: those of a client that makes one after another. Waking a
//! processor that has fallen asleep takes about half as long as the flush of a fast disk.
//!
//! It costs processor time that nothing else wants: the writer yields between two looks, and stops for a while once another thread has
//! taken the offer for long.

use std::{
    thread,
    time::{Duration, Instant},
};

/// For how long after a group the writer polls: the round trip to a client nearby.
const WINDOW: Duration = Duration::from_micros(300);

/// Weight of a new gap between two groups in their average: one in so many.
const WEIGHT: u32 = 8;

/// A yield that takes longer shows that the processor has other work, after which a sleeping writer would have been woken sooner.
const YIELD_MAX: Duration = Duration::from_micros(500);

/// The writer does not poll for so many times as long then, so that such yields take a small part of the time.
const REST_TIMES: u32 = 20;

pub(super) struct Polling {
    /// Zero if the writer never polls.
    window: Duration,
    usual_gap: Duration,
    rests_until: Instant,
}

impl Polling {
    pub(super) fn new(is_on: bool) -> Self {
        let window = if is_on { WINDOW } else { Duration::ZERO };
        Self { window, usual_gap: 2 * window, rests_until: Instant::now() }
    }

    /// Waits for work with `take`, after looking for it for a moment if that has paid lately.
    pub(super) fn wait<T>(&mut self, is_idle: impl Fn() -> bool, take: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let mut now = began;
        while self.usual_gap < self.window && now < began + self.window && now >= self.rests_until && is_idle() {
            thread::yield_now();
            let yielded = now.elapsed();
            now += yielded;
            if yielded > YIELD_MAX {
                self.rests_until = now + yielded.min(20 * YIELD_MAX) * REST_TIMES;
            }
        }
        let work = take();
        // A longer gap counts no more, so that the average recovers within a few groups.
        self.usual_gap = (self.usual_gap * (WEIGHT - 1) + began.elapsed().min(8 * self.window)) / WEIGHT;
        work
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, thread};

    use super::{Polling, WINDOW};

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
        (0..2).for_each(|_| polling.wait(|| false, || thread::sleep(8 * WINDOW)));
        assert!(!polls(&mut polling, || ()));
        let mut off = Polling::new(false);
        assert!((0..1_000).all(|_| !polls(&mut off, || ())));
    }
}
