//! Records when a thread that serves connections has not run, to estimate how long their input has waited.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// A tick that is this late is logged as a stall.
const OVERDUE: Duration = Duration::from_millis(100);

/// After this many further ticks, at this interval, a thread has polled every socket that became ready during a stall.
const BACKLOG_TICKS: u64 = 3;
const BACKLOG_TICK: Duration = Duration::from_millis(15);

/// The stalls of one thread, which must [`tick`](Self::tick) regularly. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct StallLog(Arc<Mutex<Log>>);

#[derive(Debug, Default)]
struct Log {
    ticks: u64,
    /// The last tick, and when the next one is due.
    interval: Option<(Instant, Instant)>,
    /// Recorded stalls, oldest first. A stall is dropped when a later one is at least as long, because only the longest
    /// since a given time matters.
    stalls: Vec<Stall>,
}

#[derive(Clone, Copy, Debug)]
struct Stall {
    start: Instant,
    end: Instant,
    /// The number of ticks before the stall.
    ticks: u64,
}

impl StallLog {
    /// Records that the thread runs. Returns the time until its next tick, which is at most `interval`.
    pub fn tick(&self, now: Instant, interval: Duration) -> Duration {
        let mut log = self.lock();
        if let Some(stall) = log.unlogged(now) {
            log.stalls.retain(|earlier| earlier.end - earlier.start > now - stall.start);
            log.stalls.push(stall);
        }
        log.ticks += 1;
        let interval = if log.backlog_start(now).is_some() { interval.min(BACKLOG_TICK) } else { interval };
        log.interval = Some((now, now + interval));
        interval
    }

    /// The longest stall, counting only the time after `since`.
    pub fn longest(&self, since: Instant, now: Instant) -> Duration {
        let lengths = |stall: Stall| stall.end.saturating_duration_since(stall.start.max(since));
        self.lock().all(now).map(lengths).max().unwrap_or_default()
    }

    /// Since when input may have been waiting: the start of a stall that has just ended, or else `now`.
    pub fn backlog_start(&self, now: Instant) -> Instant {
        self.lock().backlog_start(now).unwrap_or(now)
    }

    fn lock(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log {
    fn backlog_start(&self, now: Instant) -> Option<Instant> {
        self.all(now).find(|stall| self.ticks <= stall.ticks + BACKLOG_TICKS).map(|stall| stall.start)
    }

    fn all(&self, now: Instant) -> impl Iterator<Item = Stall> {
        self.stalls.iter().copied().chain(self.unlogged(now))
    }

    /// A thread that resumes may serve requests before it ticks.
    fn unlogged(&self, now: Instant) -> Option<Stall> {
        let (start, due) = self.interval?;
        (now >= due + OVERDUE).then_some(Stall { start, end: now, ticks: self.ticks })
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, StallLog};

    #[test]
    fn the_log_counts_the_part_of_a_stall_that_follows_an_arrival() {
        let (log, start, ms) = (StallLog::default(), Instant::now(), Duration::from_millis);
        let at = |time_ms| start + ms(time_ms);
        assert_eq!(log.tick(at(1_000), ms(200)), ms(200));
        assert_eq!([1_250, 4_000].map(|now| log.longest(start, at(now))), [ms(0), ms(3_000)]);
        for now in [4_000, 4_015, 4_030].map(at) {
            assert_eq!((log.tick(now, ms(200)), log.backlog_start(now)), (ms(15), at(1_000)));
        }
        assert_eq!((log.tick(at(4_045), ms(200)), log.backlog_start(at(4_045))), (ms(200), at(4_045)));
        for now in [4_500, 5_000] {
            log.tick(at(now), ms(200));
        }
        assert_eq!([3_000, 3_900, 5_001].map(|since| log.longest(at(since), at(5_010))), [1_000, 500, 0].map(ms));
        assert_eq!(log.lock().stalls.len(), 2);
    }
}
