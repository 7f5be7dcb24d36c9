//! Generates the clock parameters of a simulation run: which clocks fail, and whether nodes correct theirs by cluster
//! time (the median of the nodes' clocks). They come from a separate random stream, so they don't affect the rest of
//! the plan.

use dynamo::cluster_time::TOLERANCE_MS;

use super::{Fault, Plan, Workload};
use crate::random::Random;

const STREAM: u64 = 0xc10c;

impl Plan {
    /// Enables cluster time. In a third of the seeds, replaces the clock faults with faults of a single node's clock.
    /// Some other seeds with wrong clocks run without correction, to test what must hold even then.
    #[must_use]
    pub fn with_cluster_time(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ STREAM);
        if self.workload != Workload::Sequential && random.chance(333) {
            self.faults.set(Fault::ClockJump, 0);
            self.faults.set(Fault::ClockDrift, 0);
            self.reaping.wrong_clock = None;
            self.regions.iter_mut().flat_map(|regions| &mut regions.rings).for_each(|ring| ring.skew_ms = 0);
            self.faults.set(Fault::WrongClock, Fault::WrongClock.draw(random));
            self.faults.set(Fault::Suspend, if random.chance(500) { Fault::Suspend.draw(random) } else { 0 });
            self.expiring = self.expiring.max(200);
        }
        let stays_uncorrected = self.reaping.wrong_clock.is_some() || self.has_wrong_clocks() && random.chance(300);
        Self { has_cluster_time: !stays_uncorrected, ..self }
    }

    /// Returns the only node with a faulty clock. The simulator's checkers allow no exceptions for that fault.
    pub fn faulty_clock(&self) -> Option<usize> {
        let is_on = self.faults.rate(Fault::WrongClock) > 0 || self.faults.rate(Fault::Suspend) > 0;
        is_on.then_some(self.seed as usize % self.founders)
    }

    /// Returns the faulty node's allowed clock error, which is the same as the guarantees allow for a healthy clock.
    pub fn clock_tolerance_ms(&self) -> u64 {
        self.faulty_clock().map_or(0, |_| TOLERANCE_MS)
    }

    /// Whether clocks fail beyond the guarantees: several at once, or one that nothing corrects.
    pub fn has_wrong_clocks(&self) -> bool {
        self.faults.on().any(|fault| matches!(fault, Fault::ClockJump | Fault::ClockDrift))
            || self.reaping.wrong_clock.is_some()
            || self.regions.iter().flat_map(|regions| &regions.rings).any(|ring| ring.skew_ms > 0)
    }
}
