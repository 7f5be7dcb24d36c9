//! Decides when a data file is compacted automatically. A busy file always has free pages, and would have them again
//! right after a compaction, so free space alone is not enough: the live data must also have shrunk.

use std::time::{Duration, Instant};

use crate::wal::compaction::FileSize;

/// Minimum free space in a file that justifies a compaction.
const FREED_BYTES_MIN: u64 = 4 << 20;

/// Maximum backoff between compactions. The backoff doubles with each attempt, so that a file that is repeatedly filled
/// and emptied keeps its size.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// The backoff is reset after this long without an attempt.
const FORGET_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug)]
pub(super) struct Schedule {
    first_wait: Duration,
    /// Peak size of the live data since the last compaction; `u64::MAX` if unknown.
    peak_bytes: u64,
    /// The time since which a compaction has been worthwhile.
    since: Option<Instant>,
    /// The end of the last attempt, and the backoff that followed it.
    backoff: Option<(Instant, Duration)>,
}

pub(super) fn is_mostly_free(size: FileSize) -> bool {
    size.free_bytes >= size.live_bytes.max(FREED_BYTES_MIN)
}

impl Schedule {
    pub(super) fn new(first_wait: Duration) -> Self {
        Self { first_wait, peak_bytes: u64::MAX, since: None, backoff: None }
    }

    /// Records the file's current size, and returns whether a compaction is due.
    pub(super) fn is_due(&mut self, size: FileSize, now: Instant) -> bool {
        self.peak_bytes = self.peak_bytes.max(size.live_bytes);
        let released = FileSize { free_bytes: size.free_bytes.min(self.peak_bytes - size.live_bytes), ..size };
        self.since = is_mostly_free(released).then_some(self.since.unwrap_or(now));
        self.since.is_some_and(|since| now.duration_since(since) >= self.wait(now))
    }

    /// To be called after an automatic compaction, whether or not it has succeeded.
    pub(super) fn back_off(&mut self, now: Instant) {
        (self.since, self.backoff) = (None, Some((now, self.wait(now).saturating_mul(2).min(WAIT_MAX))));
    }

    /// To be called after any compaction that has succeeded.
    pub(super) fn compacted(&mut self) {
        (self.since, self.peak_bytes) = (None, 0);
    }

    fn wait(&self, now: Instant) -> Duration {
        self.backoff.filter(|(at, _)| now.duration_since(*at) < FORGET_AFTER).map_or(self.first_wait, |(_, wait)| wait)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{FileSize, Schedule};

    /// Returns the minutes at which a file of 100 MiB is compacted, given its live MiB at each minute.
    fn compactions(minutes: u64, live: impl Fn(u64) -> u64) -> Vec<u64> {
        let (start, mut schedule) = (Instant::now(), Schedule::new(Duration::from_secs(60)));
        let is_compacted = |minute: &u64| {
            let (now, live) = (start + Duration::from_secs(60 * minute), live(*minute));
            let is_due = schedule.is_due(FileSize { live_bytes: live << 20, free_bytes: (100 - live) << 20 }, now);
            if is_due {
                schedule.back_off(now);
                schedule.compacted();
            }
            is_due
        };
        (0..minutes).filter(is_compacted).collect()
    }

    #[test]
    fn a_steady_workload_is_compacted_at_most_once() {
        assert!(compactions(1_000, |_| 51).is_empty());
        assert_eq!(compactions(1_000, |minute| 10 + minute % 5), [1]);
    }

    #[test]
    fn a_cyclic_workload_soon_keeps_its_file() {
        assert_eq!(compactions(1_000, |minute| if minute % 10 < 5 { 90 } else { 1 }), [6, 17, 29]);
    }

    #[test]
    fn the_wait_is_short_again_after_a_quiet_week() {
        let live = |minute| if minute == 20_000 { 90 } else { 1 };
        assert_eq!(compactions(20_010, live), [1, 20_002]);
    }
}
