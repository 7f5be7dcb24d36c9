//! A histogram of the latencies of clients' calls. Each bucket is up to a quarter wider than the one before.

use core::{array, iter::Sum};

/// Number of buckets per power of two.
const STEPS: usize = 4;

/// The number of calls in each bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Latencies(pub [u64; Self::BUCKETS]);

impl Latencies {
    /// They cover up to 2^32 microseconds, which is more than an hour.
    pub const BUCKETS: usize = 32 * STEPS;

    /// The bucket of a duration.
    pub fn bucket(micros: u64) -> usize {
        let micros = micros.clamp(1 << 2, u64::from(u32::MAX));
        let doublings = micros.ilog2() as usize;
        // The two bits behind the highest.
        let step = (micros >> (doublings - 2)) as usize & (STEPS - 1);
        doublings * STEPS + step
    }

    /// The calls that an earlier state of the same histogram lacks.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self(array::from_fn(|at| self.0[at].wrapping_sub(earlier.0[at])))
    }

    pub fn calls(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The calls that took at least this long, and the others in that duration's bucket.
    pub fn calls_from(&self, micros: u64) -> u64 {
        self.0[Self::bucket(micros)..].iter().sum()
    }

    /// The upper bound of the 99th percentile's bucket; 0 without calls.
    pub fn p99_us(&self) -> u64 {
        let total = self.calls();
        let mut above = total;
        let at = self.0.iter().position(|count| {
            above -= count;
            above * 100 <= total
        });
        at.filter(|_| total > 0).map_or(0, upper_bound)
    }
}

impl<'l> Sum<&'l Self> for Latencies {
    fn sum<I: Iterator<Item = &'l Self>>(all: I) -> Self {
        all.fold(Self([0; Self::BUCKETS]), |sum, one| Self(array::from_fn(|at| sum.0[at] + one.0[at])))
    }
}

/// The upper bound of a bucket, in microseconds.
fn upper_bound(bucket: usize) -> u64 {
    let (doublings, step) = (bucket / STEPS, bucket % STEPS);
    ((STEPS + step + 1) as u64) << doublings >> 2
}

#[cfg(test)]
mod tests {
    use super::{Latencies, upper_bound};

    #[test]
    fn every_duration_has_a_bucket_whose_bound_is_at_most_a_quarter_above() {
        let bucket = Latencies::bucket;
        for micros in (4..100_000_u64).chain([1 << 20, 123_456_789, u64::from(u32::MAX) - 1]) {
            let bound = upper_bound(bucket(micros));
            assert!(bound > micros && bound <= micros + micros / 4 + 1, "{micros} in a bucket up to {bound}");
        }
        assert_eq!(bucket(0), bucket(4));
        assert_eq!(bucket(u64::MAX), bucket(u64::from(u32::MAX)));
    }
}
