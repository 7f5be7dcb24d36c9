//! Generates the parameters of simulation runs with a strong (linearizable) bucket. They come from a separate random
//! stream, so they don't affect other runs.

use dynamo::version::applied::LANES_MAX;

use super::{Fault, Plan};
use crate::random::Random;

const STREAM: u64 = 0x57a3;

#[derive(Clone, Copy, Debug)]
pub struct Strong {
    /// Whether keys hold numbers that clients put, increment and delete ([`crate::oracle::strong`]). Otherwise clients replace
    /// what they have read ([`crate::oracle::registers`]).
    pub has_numbers: bool,
    /// Maximum number of lanes (sequences of one client's writes) that a strong key remembers, to deduplicate retries.
    /// With a low limit, it forgets them constantly.
    pub lanes_max: usize,
    /// Number of clients, starting with the first, that act like an older release and send no deduplication timestamps.
    /// If there are any and keys hold numbers, tombstones are never purged, because a late retry could restore deleted
    /// data.
    pub old_clients: usize,
    /// Whether a client starts operations while others of its own are in flight.
    pub overlaps: bool,
    /// How far the clock of a client may be off, in milliseconds.
    pub skew_ms: u64,
}

impl Strong {
    pub const PLAIN: Self =
        Self { has_numbers: false, lanes_max: LANES_MAX, old_clients: 0, overlaps: false, skew_ms: 0 };
}

impl Plan {
    /// Generates a plan whose keys are in a strong bucket. Operators force-remove nodes only if a majority remains,
    /// since the lost data could otherwise include committed writes.
    pub fn strong(seed: u64, changes_ring: bool) -> Self {
        let (mut plan, mut random) =
            (Self { is_strong: true, ..Self::draw(seed, changes_ring) }, Random::new(seed ^ STREAM));
        plan.limits.value_bytes_max = plan.limits.value_bytes_max.max(80);
        plan.strong = Strong {
            has_numbers: random.chance(700),
            lanes_max: if random.chance(600) { random.between(2, 4) as usize } else { LANES_MAX },
            old_clients: if random.chance(200) { random.index(plan.clients) + 1 } else { 0 },
            overlaps: random.chance(400),
            skew_ms: *random.pick(&[0, 0, 20, 2_000, 600_000]),
        };
        if random.chance(100) {
            (plan.clients, plan.keys, plan.strong.old_clients) = (random.between(100, 300) as usize, 1, 0);
        }
        // Use few keys, so that clients contend. Runs with numbers and ring changes keep more, so that a key can stay
        // deleted while all its owners are replaced.
        if !(changes_ring && plan.strong.has_numbers) {
            plan.keys = plan.keys.min(6);
        }
        if random.chance(500) {
            plan.faults.set(Fault::Stall, random.between(5, 100) as u32);
        }
        if changes_ring {
            plan.faults.draw_losses(&mut random);
        }
        plan
    }
}
