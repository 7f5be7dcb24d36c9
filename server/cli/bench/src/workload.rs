//! The parameters of a run, as plain data.

use std::time::Duration;

use serde::Serialize;

/// A run's parameters.
#[derive(Clone, Debug, Serialize)]
pub struct Workload {
    /// How many different keys there are.
    pub keys: u64,
    /// The distribution of the requests over the keys.
    pub distribution: Distribution,
    /// The size of every value, in bytes.
    pub value_bytes: usize,
    /// The share of reads among the operations, in percent.
    pub reads_percent: u8,
    /// Maximum number of operations in flight.
    pub in_flight: usize,
    /// Operations per second that arrive whether or not earlier ones have ended (open loop); `None` starts the next when
    /// one ends (closed loop).
    pub rate: Option<f64>,
    /// The duration of the measurement.
    #[serde(serialize_with = "seconds")]
    pub duration: Duration,
    /// How long the load runs before the measurement starts, to open connections and warm caches.
    #[serde(serialize_with = "seconds")]
    pub warm_up: Duration,
    /// The seed of the random choices; the same seed requests the same keys.
    pub seed: u64,
}

/// The distribution of requests over the keys.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// The k-th most popular key has a frequency of 1/k^exponent. Popular keys are spread over the ring.
    Zipf {
        /// The skew, which must be below 1. 0 is uniform, and 0.99 is usual in database benchmarks.
        exponent: f64,
    },
}

fn seconds<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(duration.as_secs_f64())
}
