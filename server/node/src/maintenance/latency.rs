//! A histogram of the latency of clients' calls on one worker. Each bucket is a quarter wider than the one before; recording a call is one
//! addition, so it can be done for every call.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Number of histogram buckets per power of two.
const STEPS: usize = 4;

/// Number of buckets. They cover up to 2^32 microseconds, which is more than an hour.
const BUCKETS: usize = 32 * STEPS;

/// The powers of two that are exported as metrics: from 64 microseconds to 17 seconds.
const SHOWN: std::ops::RangeInclusive<usize> = 6..=24;

/// Minimum number of calls needed to compute a p99.
pub(super) const CALLS_MIN: u64 = 100;

/// The latency histogram of one worker since startup. Aligned so that two workers' histograms share no cache line.
#[derive(Debug)]
#[repr(align(128))]
pub struct LatencyHistogram {
    buckets: [AtomicU64; BUCKETS],
    /// The sum of all durations, in microseconds.
    sum: AtomicU64,
}

/// The counts of all workers at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BucketCounts([u64; BUCKETS]);

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], sum: AtomicU64::new(0) }
    }
}

impl LatencyHistogram {
    /// Records the duration of a client's call.
    pub fn note(&self, duration: Duration) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.buckets[bucket(micros)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(micros, Ordering::Relaxed);
    }

    /// Merges several workers' histograms into cumulative counts and a sum of durations.
    pub fn add_up<'p>(all: impl Iterator<Item = &'p Self> + Clone) -> Distribution {
        let counted = BucketCounts::of(all.clone());
        let up_to = |doublings: usize| counted.0[..doublings * STEPS].iter().sum();
        Distribution {
            counts: SHOWN.map(|doublings| (Duration::from_micros(1 << doublings), up_to(doublings))).collect(),
            count: counted.0.iter().sum(),
            sum: Duration::from_micros(all.map(|one| one.sum.load(Ordering::Relaxed)).sum()),
        }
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

impl BucketCounts {
    /// Adds up the calls of all workers.
    pub(super) fn of<'p>(pulses: impl Iterator<Item = &'p LatencyHistogram>) -> Self {
        let mut counted = [0; BUCKETS];
        for pulse in pulses {
            for (sum, bucket) in counted.iter_mut().zip(&pulse.buckets) {
                *sum += bucket.load(Ordering::Relaxed);
            }
        }
        Self(counted)
    }

    /// The 99th percentile of the calls since `earlier`; `None` if there were fewer than `calls_min`.
    pub(super) fn p99_since(&self, earlier: &Self, calls_min: u64) -> Option<Duration> {
        let since = self.0.iter().zip(&earlier.0).map(|(now, then)| now.wrapping_sub(*then));
        let total: u64 = since.clone().sum();
        if total < calls_min {
            return None;
        }
        let mut above = total;
        let at = since.into_iter().position(|count| {
            above -= count;
            above * 100 <= total
        });
        at.map(|at| Duration::from_micros(upper_bound(at)))
    }
}

/// The bucket of a duration.
fn bucket(micros: u64) -> usize {
    let micros = micros.clamp(1 << 2, u64::from(u32::MAX));
    let doublings = micros.ilog2() as usize;
    // The two bits behind the highest.
    let step = (micros >> (doublings - 2)) as usize & (STEPS - 1);
    doublings * STEPS + step
}

/// The upper bound of a bucket, in microseconds.
fn upper_bound(bucket: usize) -> u64 {
    let (doublings, step) = (bucket / STEPS, bucket % STEPS);
    ((STEPS + step + 1) as u64) << doublings >> 2
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{BucketCounts, LatencyHistogram, bucket, upper_bound};

    #[test]
    fn every_duration_has_a_bucket_whose_bound_is_at_most_a_quarter_above() {
        for micros in (4..100_000_u64).chain([1 << 20, 123_456_789, u64::from(u32::MAX) - 1]) {
            let bound = upper_bound(bucket(micros));
            assert!(bound > micros && bound <= micros + micros / 4 + 1, "{micros} in a bucket up to {bound}");
        }
        assert_eq!(bucket(0), bucket(4));
        assert_eq!(bucket(u64::MAX), bucket(u64::from(u32::MAX)));
    }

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
        let before = BucketCounts::of(pulses.iter());
        for call in 0..1_000 {
            let duration = if call < 985 { Duration::from_millis(2) } else { Duration::from_millis(90) };
            pulses[call % 2].note(duration);
        }
        let after = BucketCounts::of(pulses.iter());
        let p99 = after.p99_since(&before, 1).unwrap();
        assert!((Duration::from_millis(90)..Duration::from_millis(120)).contains(&p99), "{p99:?}");
        assert_eq!(after.p99_since(&after, 1), None, "no calls say nothing");
    }
}
