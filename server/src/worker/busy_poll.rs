//! Keeps a worker awake while its next event usually comes within moments: the next request of a client that makes one after another,
//! or the end of a flush. Waking a processor that has fallen asleep takes longer than answering a read, most of all a virtual one.
//!
//! It costs processor time that nothing else wants: the worker yields between two looks, and stops for a while once another thread has
//! taken the offer for long. Only one worker of a node polls at a time, and none on an idle node.

use std::{
    cell::Cell,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use tokio::{sync::Notify, task::yield_now, time::sleep};

/// For how long after an event a worker polls: a round trip to a client nearby, or the flush of a fast disk.
const WINDOW: Duration = Duration::from_micros(300);

/// Weight of a new gap between two events in their average: one in so many.
const WEIGHT: u32 = 8;

/// A yield that takes longer shows that the processor has other work, after which a sleeping worker would have been woken sooner.
const YIELD_MAX: Duration = Duration::from_micros(500);

/// The worker does not poll for so many times as long then, so that such yields take a small part of the time.
const REST_TIMES: u32 = 20;

pub(super) struct BusyPoll {
    /// Zero if the worker never polls.
    window: Duration,
    event_at: Cell<Instant>,
    usual_gap: Cell<Duration>,
    is_wanted: Cell<bool>,
    wanted: Notify,
}

impl BusyPoll {
    pub(super) fn new(is_on: bool) -> Self {
        Self::with_window(if is_on { WINDOW } else { Duration::ZERO })
    }

    fn with_window(window: Duration) -> Self {
        let (event_at, usual_gap) = (Cell::new(Instant::now()), Cell::new(2 * window));
        Self { window, event_at, usual_gap, is_wanted: Cell::new(false), wanted: Notify::new() }
    }

    /// The worker has something to do.
    pub(super) fn note_event(&self, now: Instant) {
        // A longer gap counts no more, so that the average recovers within a few events.
        let gap = now.saturating_duration_since(self.event_at.replace(now)).min(8 * self.window);
        self.usual_gap.set((self.usual_gap.get() * (WEIGHT - 1) + gap) / WEIGHT);
        if self.usual_gap.get() < self.window && !self.is_wanted.replace(true) {
            self.wanted.notify_one();
        }
    }

    /// Polls whenever it is wanted, for ever. `is_taken` says whether any worker of the node does.
    pub(super) async fn run(&self, is_taken: &AtomicBool) {
        loop {
            self.wanted.notified().await;
            if !is_taken.swap(true, Ordering::Relaxed) {
                let yielded = self.poll().await;
                is_taken.store(false, Ordering::Relaxed);
                if let Some(yielded) = yielded {
                    sleep(yielded.min(20 * YIELD_MAX) * REST_TIMES).await;
                }
            }
            self.is_wanted.set(false);
        }
    }

    /// Polls until nothing has happened for the length of the window, or until a yield takes too long; then it returns how long.
    async fn poll(&self) -> Option<Duration> {
        loop {
            let event_at = self.event_at.get();
            // The runtime looks at its sockets at each. Answers leave a turn after they were made.
            yield_now().await;
            yield_now().await;
            if self.event_at.get() != event_at {
                continue;
            }
            let now = Instant::now();
            if now >= event_at + self.window {
                return None;
            }
            thread::yield_now();
            if now.elapsed() > YIELD_MAX {
                return Some(now.elapsed());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::BusyPoll;

    #[test]
    fn a_worker_polls_only_where_events_follow_each_other_closely() {
        let is_wanted = |window_us, gaps_us: &[u64]| {
            let (polling, mut now) = (BusyPoll::with_window(Duration::from_micros(window_us)), Instant::now());
            for gap in gaps_us.iter().cycle().take(100) {
                now += Duration::from_micros(*gap);
                polling.note_event(now);
            }
            polling.is_wanted.get()
        };
        assert!(is_wanted(300, &[100, 250]));
        assert!(!is_wanted(300, &[400]));
        assert!(!is_wanted(300, &[10_000, 20, 150, 20]), "a hundred writes a second");
        assert!(!is_wanted(0, &[0]), "it is switched off");
    }
}
