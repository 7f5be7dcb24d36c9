//! Estimates how long a write currently waits for a shard's disk. It uses the average duration of recent commits, or
//! the elapsed time of the running commit, so that a hung disk is detected before that commit returns. The shard's
//! writer updates the estimate, and any thread may read it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// The inverse weight of a new commit in the moving average: three or four slow commits indicate a slow disk, and a
/// single one is soon forgotten.
const WEIGHT: u64 = 4;

/// How long the average stays valid after the last commit, so that one slow commit does not make an idle disk look slow
/// for hours.
const MEMORY: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct CommitLatency {
    since: Instant,
    /// Moving average of the commit duration.
    usual_us: AtomicU64,
    /// Start of the running commit, relative to `since`; 0 if none is running.
    began_us: AtomicU64,
    /// End of the last commit, relative to `since`.
    ended_us: AtomicU64,
}

pub(crate) struct CommitTimer<'p>(&'p CommitLatency);

impl Default for CommitLatency {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            usual_us: AtomicU64::new(0),
            began_us: AtomicU64::new(0),
            ended_us: AtomicU64::new(0),
        }
    }
}

impl CommitLatency {
    pub(crate) fn begin(&self) -> CommitTimer<'_> {
        self.began_us.store(self.now_us(), Ordering::Relaxed);
        CommitTimer(self)
    }

    /// The expected duration of a commit.
    pub(crate) fn expected_wait(&self) -> Duration {
        self.wait_at(self.now_us())
    }

    fn wait_at(&self, now_us: u64) -> Duration {
        let running_us = match self.began_us.load(Ordering::Relaxed) {
            0 => 0,
            began_us => now_us.saturating_sub(began_us),
        };
        let quiet = Duration::from_micros(now_us.saturating_sub(self.ended_us.load(Ordering::Relaxed)));
        let usual_us = if quiet < MEMORY { self.usual_us.load(Ordering::Relaxed) } else { 0 };
        Duration::from_micros(running_us.max(usual_us))
    }

    fn ended_after(&self, took_us: u64) {
        self.ended_us.store(self.now_us(), Ordering::Relaxed);
        let usual_us = self.usual_us.load(Ordering::Relaxed);
        self.usual_us.store(usual_us - usual_us / WEIGHT + took_us / WEIGHT, Ordering::Relaxed);
    }

    /// The time since `since`, never 0.
    fn now_us(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX).max(1)
    }
}

impl Drop for CommitTimer<'_> {
    fn drop(&mut self) {
        let began_us = self.0.began_us.swap(0, Ordering::Relaxed);
        self.0.ended_after(self.0.now_us().saturating_sub(began_us));
    }
}

#[cfg(test)]
mod tests {
    use std::{thread::sleep, time::Duration};

    use super::{CommitLatency, MEMORY};

    #[test]
    fn a_commit_that_hangs_shows_at_once_and_one_hiccup_is_soon_forgotten() {
        let pace = CommitLatency::default();
        assert_eq!(pace.expected_wait(), Duration::ZERO);
        let running = pace.begin();
        sleep(Duration::from_millis(60));
        assert!(pace.expected_wait() >= Duration::from_millis(60), "{:?}", pace.expected_wait());
        drop(running);
        assert!(pace.expected_wait() >= Duration::from_millis(14), "{:?}", pace.expected_wait());
        let pace = CommitLatency::default();
        pace.ended_after(60_000);
        assert!((14..50).contains(&pace.expected_wait().as_millis()), "{:?}", pace.expected_wait());
        (0..12).for_each(|_| pace.ended_after(1_000));
        assert!(pace.expected_wait() < Duration::from_millis(3), "{:?}", pace.expected_wait());
        (0..4).for_each(|_| pace.ended_after(400_000));
        assert!(pace.expected_wait() > Duration::from_millis(200), "{:?}", pace.expected_wait());
        let later_us = pace.now_us() + u64::try_from(MEMORY.as_micros()).unwrap();
        assert_eq!(pace.wait_at(later_us), Duration::ZERO, "nobody writes, so nobody waits");
    }
}
