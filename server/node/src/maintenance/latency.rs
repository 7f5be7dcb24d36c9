//! Records the latency of clients' calls on one worker. Recording a call is one addition, so it can be done for every
//! call.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use dynamo::maintenance::Latencies;

/// The powers of two that are exported as metrics: from 64 microseconds to 17 seconds.
const SHOWN: std::ops::RangeInclusive<usize> = 6..=24;

/// The latency histogram of one worker since startup. Aligned so that two workers' histograms share no cache line.
#[derive(Debug)]
#[repr(align(128))]
pub struct LatencyHistogram {
    buckets: [AtomicU64; Latencies::BUCKETS],
    /// The sum of all durations, in microseconds.
    sum: AtomicU64,
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; Latencies::BUCKETS], sum: AtomicU64::new(0) }
    }
}

impl LatencyHistogram {
    /// Records the duration of a client's call.
    pub fn note(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.buckets[Latencies::bucket(micros)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(micros, Ordering::Relaxed);
    }

    /// Merges several workers' histograms into cumulative counts and a sum of durations.
    pub fn add_up<'p>(all: impl Iterator<Item = &'p Self> + Clone) -> Distribution {
        let counted = Self::counts(all.clone());
        let below = |micros| (Duration::from_micros(micros), counted.calls() - counted.calls_from(micros));
        Distribution {
            counts: SHOWN.map(|doublings| below(1 << doublings)).collect(),
            count: counted.calls(),
            sum: Duration::from_micros(all.map(|one| one.sum.load(Ordering::Relaxed)).sum()),
        }
    }

    /// Adds up the calls of several workers.
    pub(super) fn counts<'p>(all: impl Iterator<Item = &'p Self>) -> Latencies {
        let mut counted = [0; Latencies::BUCKETS];
        for one in all {
            for (sum, bucket) in counted.iter_mut().zip(&one.buckets) {
                *sum += bucket.load(Ordering::Relaxed);
            }
        }
        Latencies(counted)
    }
}

/// A latency distribution in the form that metrics export.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// Upper bounds, each with the cumulative number of calls below it.
    pub counts: Vec<(Duration, u64)>,
    pub count: u64,
    pub sum: Duration,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::LatencyHistogram;

    #[test]
    fn metrics_count_what_was_shorter_than_each_duration() {
        let workers = [LatencyHistogram::default(), LatencyHistogram::default()];
        for (worker, micros) in [(0, 63), (1, 64), (0, 1_023), (1, 1_024), (0, 60_000_000)] {
            workers[worker].note(Duration::from_micros(micros));
        }
        let shown = LatencyHistogram::add_up(workers.iter());
        let up_to = |micros| shown.counts.iter().find(|(bound, _)| *bound == Duration::from_micros(micros)).unwrap().1;
        assert_eq!([up_to(64), up_to(128), up_to(1_024), up_to(2_048), up_to(1 << 24)], [1, 2, 3, 4, 4]);
        assert_eq!((shown.count, shown.sum), (5, Duration::from_micros(60_002_174)));
    }

    #[test]
    fn the_slowest_hundredth_of_a_window_is_found_over_all_workers() {
        let pulses = [LatencyHistogram::default(), LatencyHistogram::default()];
        pulses[0].note(Duration::from_secs(1));
        let before = LatencyHistogram::counts(pulses.iter());
        for call in 0..1_000 {
            let duration = if call < 985 { Duration::from_millis(2) } else { Duration::from_millis(90) };
            pulses[call % 2].note(duration);
        }
        let after = LatencyHistogram::counts(pulses.iter());
        let p99 = Duration::from_micros(after.since(&before).p99_us());
        assert!((Duration::from_millis(90)..Duration::from_millis(120)).contains(&p99), "{p99:?}");
        assert_eq!(after.since(&before).calls(), 1_000);
    }
}
