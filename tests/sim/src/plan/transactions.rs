//! The parameters of simulation runs whose clients commit transactions. All keys of such a run are strong, and few, so
//! that transactions contend.

use super::{Fault, KeyKind, Plan, Strong};
use crate::random::Random;

const STREAM: u64 = 0x7a45;

#[derive(Clone, Copy, Debug)]
pub struct TransactionPlan {
    /// Out of a thousand operations, the commits. Half of the others are gets.
    pub commits: u32,
    /// The weights of checks, puts, deletes and increments among the writes and the actions of commits.
    pub actions: [u32; 4],
    /// Out of a thousand commits, those with an idempotency key.
    pub idempotent: u32,
    pub ttl_ms_max: u64,
    /// Out of a thousand steps, those that stall, fail or are repeated, apart from what the network does to them.
    pub step_faults: u32,
    /// The longest stall of a coordinator, and the longest delay of a repeated step.
    pub stall_ms: u64,
    /// The longest delay of a duplicated commit. A record without an idempotency key expires after a minute.
    pub duplicate_ms: u64,
    /// The mean time between two backups; `None` for no backups.
    pub backup_every_ms: Option<u64>,
    /// The mean time between two reads of a backup.
    pub export_ms: u64,
}

impl Plan {
    /// Replaces the clients' operations in a plan with a strong bucket or with regions.
    #[must_use]
    pub fn transactional(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ STREAM);
        let transactions = TransactionPlan {
            commits: *random.pick(&[400, 600, 800]),
            actions: *random.pick(&[[2, 4, 1, 4], [3, 4, 3, 1], [0, 1, 1, 12], [1, 1, 0, 20]]),
            idempotent: *random.pick(&[0, 300, 800]),
            ttl_ms_max: *random.pick(&[300, 3_000]),
            step_faults: *random.pick(&[0, 20, 100]),
            stall_ms: *random.pick(&[50, 1_500, 1_500, 12_000]),
            duplicate_ms: *random.pick(&[2_000, 100_000]),
            backup_every_ms: *random.pick(&[None, Some(1_500), Some(5_000)]),
            export_ms: *random.pick(&[10, 500]),
        };
        (self.keys, self.clients) = (random.between(2, 5) as usize, random.between(3, 6) as usize);
        if let Some(regions) = &mut self.regions {
            regions.kinds = &[KeyKind::Strong];
            // That can roll back strong keys, and split transactions.
            self.faults.set(Fault::LoseRegion, 0);
        } else {
            (self.operations, self.think_ms) = (240, *random.pick(&[10, 100, 100, 400, 400, 2_000]));
        }
        self.expiring = *random.pick(&[0, self.expiring, 600]);
        if self.replicas < 3 {
            // These faults spare the majorities of the run's keys, but know nothing of the records of transactions.
            self.faults.set(Fault::Wipe, 0);
            self.faults.set(Fault::Restore, 0);
        }
        // A commit takes a place for each of its keys, and an audit finds many expired records.
        self.limits.operations_max += 8;
        (self.reaping.listed_max, self.reaping.caches) = (usize::MAX, &[]);
        let strong = Strong { has_numbers: true, old_clients: 0, overlaps: false, ..self.strong };
        Self { transactions: Some(transactions), strong, extended: None, has_application: false, ..self }
    }
}
