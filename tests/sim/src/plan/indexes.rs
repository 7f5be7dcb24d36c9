//! The secondary indexes of a simulation run. The reads of queries repair keys, which could hide other bugs, so two
//! thirds of the runs have no index.

use super::Plan;
use crate::{documents::OVERHEAD_BYTES_MAX, random::Random};

const STREAM: u64 = 0x1d8e;

#[derive(Clone, Copy, Debug)]
pub struct IndexPlan {
    /// The mean time until an index is added or dropped; `None` if all exist from the start.
    pub change_every_ms: Option<u64>,
    pub query_every_ms: u64,
    /// The mean time between two steps of a build.
    pub step_ms: u64,
    /// The mean time by which an owner's strong reads for its indexes begin late, and their results arrive late.
    pub lag_ms: u64,
}

impl Plan {
    /// Adds indexes to a third of the plans with a single ring.
    #[must_use]
    pub fn with_indexes(self) -> Self {
        let has_indexes = self.regions.is_none() && Random::new(!self.seed ^ STREAM).chance(333);
        if has_indexes { self.indexed() } else { self }
    }

    /// Makes the values JSON documents, and indexes and queries them.
    #[must_use]
    pub fn indexed(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ STREAM);
        self.limits.value_bytes_max += OVERHEAD_BYTES_MAX;
        let indexes = IndexPlan {
            change_every_ms: *random.pick(&[None, Some(2_000), Some(8_000)]),
            query_every_ms: *random.pick(&[400, 1_500]),
            step_ms: *random.pick(&[5, 200]),
            lag_ms: *random.pick(&[100, 400, 3_000]),
        };
        Self { indexes: Some(indexes), ..self }
    }
}
