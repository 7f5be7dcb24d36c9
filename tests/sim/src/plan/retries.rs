//! Generates simulation plans in which attempts of plain writes execute late, and in which coordinators have missed
//! writes. The parameters come from a separate random stream, so they don't affect the rest of the plan.

use dynamo::version::guard::PINS_MAX;

use super::{Extended, Fault, Faults, Levels, Limits, Mix, Plan, Reaping};
use crate::random::Random;

const STREAM: u64 = 0x1a7e;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    Mixed,
    /// Hundreds of clients write one or two keys, mostly at `quorum`.
    Hot,
    /// One client makes sequential puts without contexts at `available`, while one node at a time is down.
    Sequential,
}

impl Plan {
    /// Varies the workload, the client versions and the deduplication limits. Plans with a strong bucket or the
    /// autopilot are left unchanged.
    #[must_use]
    pub fn with_retries(mut self) -> Self {
        if self.is_strong || self.autopilot.is_some() {
            return self;
        }
        let random = &mut Random::new(self.seed ^ STREAM);
        match random.below(100) {
            _ if self.regions.is_some() => {}
            0..15 => self = self.hot(random.between(100, 300) as usize),
            15..23 if !self.changes_ring() && self.extended.is_none() => return self.sequential(),
            _ => {}
        }
        for fault in [Fault::FreezeInWrite, Fault::CrashAfterMint] {
            if random.chance(if self.workload == Workload::Hot { 800 } else { 300 }) {
                self.faults.set(fault, fault.draw(random));
            }
        }
        if (self.workload == Workload::Hot || self.regions.is_some()) && random.chance(300) {
            self.faults.set(Fault::Stall, Fault::Stall.draw(random));
        }
        let Limits { memory, siblings_max, .. } = &mut self.limits;
        for (bound, share) in [(&mut memory.spent_max, 500), (&mut memory.pins_max, 300), (siblings_max, 150)] {
            if random.chance(share) {
                *bound = random.between(1, 4) as usize;
            }
        }
        // A retry's duplicate version reappears only once the record has dropped both of its deduplication entries: its
        // pin (as a retried write) and its entry as an overwritten write. So limit both.
        if memory.pins_max < PINS_MAX && random.chance(700) {
            memory.spent_max = memory.pins_max;
            self.faults.set(Fault::CrashAfterMint, Fault::CrashAfterMint.draw(random));
        }
        if self.extended.is_some() {
            // The reference model for counters, sets and maps supports neither sibling pruning nor old clients.
            self.limits.siblings_max = Limits::WIDE.siblings_max;
        } else if random.chance(200) {
            self.strong.old_clients = 1 + random.index(self.clients);
        }
        self
    }

    #[must_use]
    pub fn hot(self, clients: usize) -> Self {
        Self {
            workload: Workload::Hot,
            clients,
            keys: if self.extended.is_some() { 2 } else { 1 + self.keys % 2 },
            extended: self.extended.map(|extended| Extended { typed_keys: 1, items: 0, ..extended }),
            // About 30 operations a second, so that a key is overwritten dozens of times during a freeze.
            think_ms: 30 * clients as u64,
            timeout_ms: self.timeout_ms.max(1_500),
            mix: Mix { put: self.mix.put + 30, ..self.mix },
            levels: Levels { quorum: 200, ..self.levels },
            limits: Limits { operations_max: Limits::WIDE.operations_max, ..self.limits },
            ..self
        }
    }

    #[must_use]
    pub fn sequential(self) -> Self {
        let mut faults = Faults::NONE;
        faults.set(Fault::Outage, 1_000);
        Self {
            workload: Workload::Sequential,
            clients: 1,
            replicas: 3,
            think_ms: self.think_ms / 10,
            timeout_ms: 3_000,
            expiring: 0,
            mix: Mix { get: 1, put: 2, beside: 0, over: 0, stale: 0, foreign: 0, delete: 0, delete_over: 0 },
            levels: Levels { one: 0, available: 1, quorum: 0, all: 0, explicit: 0 },
            limits: Limits { hedge_after_ms: self.limits.hedge_after_ms, ..Limits::WIDE },
            reaping: Reaping::OFF,
            faults,
            ..self
        }
    }
}
