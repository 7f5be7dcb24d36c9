//! A latency histogram, in the format that the benchmark workers of all languages report.
//! `bench/peers/comparison/histogram.py` merges these histograms.

use std::time::Duration;

use serde::{Serialize, Serializer};

/// The histogram's precision in bits: a bucket's width is at most 1/128 of its value.
const BUCKET_BITS: u32 = 7;

/// How many operations fell into each bucket.
#[derive(Debug, Default)]
pub(crate) struct Histogram(Vec<u64>);

impl Histogram {
    pub(crate) fn add(&mut self, latency: Duration, operations: u64) {
        let bucket = bucket(latency.as_nanos() as u64) as usize;
        if bucket >= self.0.len() {
            self.0.resize(bucket + 1, 0);
        }
        self.0[bucket] += operations;
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    #[cfg(test)]
    pub(crate) fn count_from(&self, latency: Duration) -> u64 {
        self.0.iter().skip(bucket(latency.as_nanos() as u64) as usize).sum()
    }
}

impl Serialize for Histogram {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().enumerate().filter(|(_, count)| **count > 0))
    }
}

fn bucket(nanoseconds: u64) -> u64 {
    let shift = (u64::BITS - nanoseconds.leading_zeros()).saturating_sub(BUCKET_BITS + 1);
    (u64::from(shift) << BUCKET_BITS) + (nanoseconds >> shift)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Histogram, bucket};

    #[test]
    fn buckets_are_those_of_the_other_workers() {
        assert_eq!([0, 1, 255, 256, 257, 258, 1_000_000].map(bucket), [0, 1, 255, 256, 256, 257, 1780]);
        let mut histogram = Histogram::default();
        for (nanoseconds, count) in [(256, 2), (257, 1), (3, 4)] {
            histogram.add(Duration::from_nanos(nanoseconds), count);
        }
        assert_eq!(serde_json::to_string(&histogram).unwrap(), "[[3,4],[256,3]]");
        assert_eq!(histogram.count(), 7);
    }
}
