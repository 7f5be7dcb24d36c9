//! Generates the parameters of simulation runs with the autopilot (automatic ring changes): its policy, and the
//! requests and outages that it reacts to. They come from a separate random stream, so they don't affect other runs.

use dynamo::autopilot::Policy;

use super::{Fault, Plan};
use crate::random::Random;

const STREAM: u64 = 0xa070;

/// Nodes outside the first ring: enough for a scale-up and a few replacements.
const SPARES: usize = 6;

impl Plan {
    /// Enables the autopilot in this plan. If the plan has ring faults, operators also commit changes of their own.
    #[must_use]
    pub fn with_autopilot(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ STREAM);
        let policy = Policy {
            min_nodes: random.between(3, 4) as u32,
            join_delay_ms: random.between(0, 3_000),
            remove_dead_after_ms: random.chance(700).then(|| random.between(1_500, 8_000)),
        };
        // An operator's cleanup would hide anything that the autopilot leaves among the staged changes.
        let is_unattended = random.chance(600);
        for fault in Fault::AUTOPILOT.into_iter().chain([Fault::Wipe]) {
            if random.chance(450) {
                self.faults.set(fault, fault.draw(random));
            }
        }
        if is_unattended {
            Fault::RING.into_iter().chain([Fault::Stage]).for_each(|fault| self.faults.set(fault, 0));
        }
        Self { autopilot: Some(policy), nodes: self.founders + SPARES, ..self }
    }
}
