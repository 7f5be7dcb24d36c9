//! Generates the parameters that make a simulation run behave like a large cluster: either low size thresholds, few
//! fallback nodes and long outages, or actually many nodes. They come from a separate random stream, so they don't
//! affect the rest of the plan.

use dynamo::custody::Custody;

use super::{Fault, Plan, Workload};
use crate::random::Random;

const STREAM: u64 = 0x5ca1e;

/// Maximum number of initial members (founders). The checker's 128-bit node sets must also fit the spare nodes.
pub const FOUNDERS_MAX: usize = 120;

impl Plan {
    #[must_use]
    pub fn with_low_thresholds(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ STREAM);
        if random.chance(500) {
            // Some rings cross the large-cluster threshold as they grow or shrink.
            self.large_from = *random.pick(&[2, 2, self.founders, self.founders + 1]);
        }
        if self.workload == Workload::Sequential || !random.chance(400) {
            return self;
        }
        let fallbacks = *random.pick(&[1, 1, 2]);
        self.custody = Custody { fallbacks: Some(fallbacks) };
        self.faults.set(Fault::Absence, Fault::Absence.draw(random) / if self.regions.is_some() { 2 } else { 1 });
        if random.chance(200) {
            self.faults.set(Fault::SetFallbacks, Fault::SetFallbacks.draw(random));
        }
        self.mix.delete += 20;
        self.reaping.operator_every_ms.get_or_insert(2_000);
        self.keys += if self.workload == Workload::Mixed && self.extended.is_none() { 4 } else { 0 };
        self.lose_less(4);
        // For every partition, at least two nodes must be neither owners nor fallbacks.
        let needed = |replicas: u8| usize::from(replicas + fallbacks) + 2;
        if let Some(regions) = &mut self.regions {
            let ring = &mut regions.rings[random.index(regions.linked)];
            (ring.replicas, ring.partition_bits, regions.deletes) = (ring.replicas.min(2), 3, 300);
            (ring.founders, ring.is_healthy) = (needed(ring.replicas), false);
            // Most other faults would block the cross-region audit that precedes tombstone purging, as would a down
            // node in a smaller ring.
            let founders = ring.founders;
            if random.chance(500) {
                for other in &mut regions.rings {
                    (other.is_healthy, other.partition_bits) = (other.founders < founders, 3);
                }
                let kept = [Fault::Absence, Fault::Delay, Fault::Duplicate, Fault::SlowGateway, Fault::SetFallbacks];
                for fault in Fault::ALL.into_iter().filter(|fault| !kept.contains(fault) && !fault.is_ring()) {
                    self.faults.set(fault, 0);
                }
                (regions.latency_ms, regions.has_group) = (2, false);
                (self.reaping.operator_every_ms, self.think_ms, self.keys) = (Some(1_000), 2 * self.think_ms, 24);
            }
            return self;
        }
        let founders = self.founders.max(needed(self.replicas));
        self.resized(founders)
    }

    /// Sets the initial ring size, uses the production thresholds, and keeps some node down nearly all the time.
    #[must_use]
    pub fn with_founders(mut self, founders: usize) -> Self {
        if self.workload != Workload::Sequential {
            self.faults.set(Fault::Absence, 5_000);
        }
        if self.workload == Workload::Mixed && !self.is_strong {
            self.keys += founders / 2;
        }
        self.lose_less(founders as u32);
        Self { partition_bits: founders.ilog2() as u8 + 1, custody: Custody::DEFAULT, ..self.resized(founders) }
    }

    /// A single lost message makes a node absent from an audit.
    fn lose_less(&mut self, divisor: u32) {
        self.faults.set(Fault::Loss, self.faults.rate(Fault::Loss).div_ceil(divisor));
    }

    fn resized(self, founders: usize) -> Self {
        Self { nodes: self.nodes - self.founders + founders, founders, ..self }
    }
}
