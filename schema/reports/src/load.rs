//! A node's load over the last hour, for the console's charts.
//!
//! Each node samples only its own counters, in memory, and sends nothing until it is asked. Times are ages on the
//! monotonic clock, so the histories of several nodes line up even if their wall clocks differ or jump.

use std::{
    array,
    collections::VecDeque,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use dynamo::operation::{ErrorCode, Failure};
use serde::{Deserialize, Serialize};

/// How far back a report can reach: long enough to see how an incident began.
pub const WINDOW_MAX: Duration = Duration::from_secs(3_600);

/// Number of intervals per report: enough for a chart, in about 10 kB of JSON.
pub const STEPS: u64 = 60;

/// The time between samples. It is shorter than the intervals of the console's most detailed chart.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// How long samples are kept: the longest window plus one interval, because a window may end up to one interval ago.
const RETAINED_MS: u64 = WINDOW_MAX.as_millis() as u64 / STEPS * (STEPS + 1);

/// Maximum number of samples kept (about 700 kB).
const SAMPLES_MAX: usize = (RETAINED_MS / SAMPLE_INTERVAL.as_millis() as u64) as usize + 1;

/// The upper bound of the first latency bucket, as in the metrics.
const FIRST_BOUND: Duration = Duration::from_micros(64);

/// Asks for [`STEPS`] consecutive intervals.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LoadRequest {
    pub step_ms: u32,
    /// How long ago the last interval ended.
    pub end_age_ms: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeLoad {
    /// The node's uptime. There are no samples from before it started.
    pub uptime_ms: u64,
    /// Oldest first.
    pub steps: Vec<LoadCounts>,
}

/// Client operations, each counted on the node that received it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadCounts {
    pub gets: u64,
    pub puts: u64,
    pub deletes: u64,
    /// Number of pages read by listings and scans.
    pub lists: u64,
    pub failed: u64,
    /// Number of operations rejected without being executed.
    pub refused: u64,
    pub reads: Latencies,
    pub writes: Latencies,
}

/// A histogram whose bounds double from 64 microseconds. The last bucket has no upper bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latencies(pub [u64; 20]);

/// The totals since the node started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    pub uptime_ms: u64,
    pub totals: LoadCounts,
}

#[derive(Debug, Default)]
pub struct LoadHistory(Mutex<VecDeque<Sample>>);

impl LoadRequest {
    /// The age of an interval's start. [`STEPS`] gives the end of the last interval.
    pub fn age_ms(self, step: u64) -> u64 {
        u64::from(self.end_age_ms) + (STEPS - step) * u64::from(self.step_ms)
    }
}

impl LoadCounts {
    /// Combines each count with the corresponding one of `other`.
    #[must_use]
    pub fn zip_with(&self, other: &Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        let each = |one: &Latencies, other: &Latencies| Latencies(array::from_fn(|at| combine(one.0[at], other.0[at])));
        Self {
            gets: combine(self.gets, other.gets),
            puts: combine(self.puts, other.puts),
            deletes: combine(self.deletes, other.deletes),
            lists: combine(self.lists, other.lists),
            failed: combine(self.failed, other.failed),
            refused: combine(self.refused, other.refused),
            reads: each(&self.reads, &other.reads),
            writes: each(&self.writes, &other.writes),
        }
    }
}

impl Latencies {
    /// Estimates a quantile in seconds, by interpolating within its bucket. `None` without operations.
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let mut rank = quantile * self.0.iter().sum::<u64>() as f64;
        for (at, count) in self.0.iter().map(|count| *count as f64).enumerate() {
            if count > 0.0 && rank <= count {
                let high = (FIRST_BOUND * (1 << at)).as_secs_f64();
                let low = if at == 0 { 0.0 } else { high / 2.0 };
                return Some(if at == self.0.len() - 1 { low } else { low + (high - low) * rank / count });
            }
            rank -= count;
        }
        None
    }
}

impl LoadHistory {
    /// Adds a sample. They must be at least [`SAMPLE_INTERVAL`] apart.
    pub fn record(&self, sample: Sample) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// The operations in each interval. Those between two samples are spread evenly over that time.
    pub fn report(&self, request: LoadRequest, now: &Sample) -> Result<NodeLoad, Failure> {
        if request.age_ms(0) > RETAINED_MS {
            return Err(Failure::new(ErrorCode::InvalidRequest, "a node keeps only one hour of load history"));
        }
        let (samples, start) = (self.0.lock().unwrap_or_else(PoisonError::into_inner), Sample::default());
        let totals_before = |step| {
            let at = now.uptime_ms.saturating_sub(request.age_ms(step));
            let next = samples.partition_point(|sample| sample.uptime_ms <= at);
            let from = next.checked_sub(1).map_or(&start, |index| &samples[index]);
            let to = samples.get(next).unwrap_or(now);
            let part = (at - from.uptime_ms) as f64 / (to.uptime_ms - from.uptime_ms).max(1) as f64;
            from.totals.zip_with(&to.totals, |from, to| from + (to.saturating_sub(from) as f64 * part).round() as u64)
        };
        let totals: Vec<LoadCounts> = (0..=STEPS).map(totals_before).collect();
        let steps = totals.windows(2).map(|pair| pair[1].zip_with(&pair[0], u64::saturating_sub)).collect();
        Ok(NodeLoad { uptime_ms: now.uptime_ms, steps })
    }
}

#[cfg(test)]
mod tests {
    use super::{Latencies, LoadCounts, LoadHistory, LoadRequest, SAMPLES_MAX, Sample};

    fn sample(seconds: u64, gets: u64) -> Sample {
        Sample { uptime_ms: seconds * 1_000, totals: LoadCounts { gets, ..LoadCounts::default() } }
    }

    fn gets(history: &LoadHistory, request: LoadRequest, now: &Sample) -> Vec<u64> {
        history.report(request, now).unwrap().steps.iter().map(|step| step.gets).collect()
    }

    #[test]
    fn every_operation_is_in_one_interval_even_if_samples_are_late() {
        let history = LoadHistory::default();
        history.record(sample(2, 7));
        history.record(sample(12, 107));
        let found = gets(&history, LoadRequest { step_ms: 5_000, end_age_ms: 0 }, &sample(13, 110));
        assert_eq!(found[56..], [0, 17, 50, 43]);
    }

    #[test]
    fn the_history_is_bounded_and_covers_the_longest_window() {
        let history = LoadHistory::default();
        // The first sample has a burst, which must not leak into the window when older samples are dropped.
        let at = |seconds| sample(seconds, 1_000_000_000 + seconds * 10);
        (1..=5_000).for_each(|number| history.record(at(number * 2)));
        assert_eq!(history.0.lock().unwrap().len(), SAMPLES_MAX);
        let longest = LoadRequest { step_ms: 60_000, end_age_ms: 60_000 };
        assert_eq!(gets(&history, longest, &at(10_000)), [600; 60]);
        assert!(history.report(LoadRequest { end_age_ms: 60_001, ..longest }, &at(10_000)).is_err());
    }

    #[test]
    fn quantiles_are_interpolated_within_their_bucket() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantile(0.5), None);
        (latencies.0[1], latencies.0[19]) = (80, 20);
        let micros = |quantile| (latencies.quantile(quantile).unwrap() * 1e6).round() as u64;
        assert_eq!([micros(0.4), micros(0.99)], [96, 1 << 24]);
    }
}
