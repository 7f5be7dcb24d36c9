//! What makes a run behave like a large ring: low thresholds, few fallbacks and long absences, or really many nodes. The
//! numbers are from a stream of their own, so the rest of a plan does not depend on them.

use dynamo::custody::Custody;

use super::{Fault, Plan, Workload};
use crate::random::Random;

const STREAM: u64 = 0x5ca1e;

/// The oracle has 128 bits for the founders and the spare nodes.
pub const FOUNDERS_MAX: usize = 120;

impl Plan {
    #[must_use]
    pub fn with_low_thresholds(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ STREAM);
        if random.chance(500) {
            // Some rings cross it as they grow or shrink.
            self.large_from = *random.pick(&[2, 2, self.founders, self.founders + 1]);
        }
        if self.workload == Workload::Sequential || !random.chance(400) {
            return self;
        }
        let fallbacks = *random.pick(&[1, 1, 2]);
        self.custody = Custody { fallbacks: Some(fallbacks) };
        self.faults.set(Fault::Absence, Fault::Absence.draw(random));
        if random.chance(200) {
            self.faults.set(Fault::SetFallbacks, Fault::SetFallbacks.draw(random));
        }
        self.mix.delete += 20;
        // Every partition leaves out at least two nodes.
        let needed = |replicas: u8| usize::from(replicas + fallbacks) + 2;
        if let Some(regions) = &mut self.regions {
            let ring = &mut regions.rings[random.index(regions.linked)];
            ring.replicas = ring.replicas.min(2);
            (ring.founders, ring.is_healthy) = (needed(ring.replicas), false);
            return self;
        }
        let founders = self.founders.max(needed(self.replicas));
        self.resized(founders)
    }

    /// This plan with a first ring of so many nodes, the product's thresholds, and nearly always a node away.
    #[must_use]
    pub fn with_founders(mut self, founders: usize) -> Self {
        if self.workload != Workload::Sequential {
            self.faults.set(Fault::Absence, 5_000);
        }
        if self.workload == Workload::Mixed && !self.is_strong {
            self.keys += founders / 2;
        }
        Self { partition_bits: founders.ilog2() as u8 + 1, custody: Custody::DEFAULT, ..self.resized(founders) }
    }

    fn resized(self, founders: usize) -> Self {
        Self { nodes: self.nodes - self.founders + founders, founders, ..self }
    }
}
