//! Generates the reaping (tombstone purging) parameters of a simulation run. They come from a separate random stream,
//! so they don't affect the rest of the plan.

use super::{Fault, KeyKind, Plan};
use crate::random::Random;

const STREAM: u64 = 0x4ea9;
const CACHE_STREAM: u64 = 0xcac4e;

/// Time before a replaced node is locked out (its data is rejected for good). It exceeds any temporary outage, because
/// a lock-out loses the writes that only that node has.
const LOCK_OUT_AFTER_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug)]
pub struct Reaping {
    /// The setting `reap.after`; `None` for `off`.
    pub after_ms: Option<u64>,
    /// The setting `reap.lock_out_after`.
    pub lock_out_after_ms: u64,
    /// Mean time between operator-requested audits (the cluster-wide checks before a purge). These have no grace
    /// period.
    pub operator_every_ms: Option<u64>,
    /// The pause between an audit's drain of operations in flight and its audit fence, which rejects older writes.
    pub settle_ms: u64,
    /// Maximum number of records that a node lists in one audit.
    pub listed_max: usize,
    /// Whether [`Fault::Delay`] also hits requests to remove records, which ends their audit.
    pub delays_removals: bool,
    /// A node whose clock is wrong, and its offset in milliseconds.
    pub wrong_clock: Option<(usize, i64)>,
    /// A node that is short of space, so that it frees values soon after they expire, and shrinks its caches.
    pub nearly_full: Option<usize>,
    /// The cache buckets, which evict entries to stay within a quota, sorted by name.
    pub caches: &'static [&'static str],
    /// The quota of a cache on each node, in bytes for each key of its bucket.
    pub quota_per_key: u64,
    /// Probability per thousand that a node restarts after an audit's drain, in runs with crashes.
    pub restarts: u32,
    /// Whether force-removed nodes keep working as members until the faults end, because they get no newer layout.
    pub hides_removals: bool,
    /// A node that receives no layouts for seconds at a time, but keeps serving requests.
    pub lagging: Option<usize>,
}

impl Reaping {
    pub const OFF: Self = Self {
        after_ms: None,
        lock_out_after_ms: LOCK_OUT_AFTER_MS,
        operator_every_ms: None,
        settle_ms: 0,
        listed_max: usize::MAX,
        delays_removals: false,
        wrong_clock: None,
        nearly_full: None,
        caches: &[],
        quota_per_key: 0,
        restarts: 0,
        hides_removals: false,
        lagging: None,
    };
}

impl Plan {
    /// True if audits run. They are off when old clients write strong keys, since a late retry could restore purged
    /// data.
    pub fn reaps(&self) -> bool {
        let is_on = self.reaping.after_ms.or(self.reaping.operator_every_ms).is_some();
        is_on && !(self.strong.has_numbers && self.strong.old_clients > 0)
    }

    /// Adds caches with tiny quotas and more space pressure to a share of the seeds.
    #[must_use]
    pub fn with_caches(mut self) -> Self {
        let random = &mut Random::new(self.seed ^ CACHE_STREAM);
        // The models of chained registers, and of counters and sets in regions, have no deletes.
        let choices: &[&[&str]] = match &self.regions {
            Some(regions) if regions.kinds.contains(&KeyKind::Counter) => &[&["strong"]],
            Some(_) => &[&["default"], &["default", "strong"]],
            None if self.strong.has_numbers => &[&["strong"]],
            None => &[&["default"], &["lww"], &["default", "lww"]],
        };
        if random.chance(250) {
            self.reaping.caches = choices[random.index(choices.len())];
            self.reaping.quota_per_key = random.between(20, 200);
            self.reaping.nearly_full = self.reaping.nearly_full.or(random.chance(200).then_some(0));
        }
        // A strong value is stripped only if nobody replaces it until its TTL and the grace period have passed.
        if self.strong.has_numbers && random.chance(150) {
            (self.keys, self.expiring) = (self.keys.max(20), 800);
            (self.reaping.after_ms, self.reaping.nearly_full) = (Some(random.between(500, 3_000)), Some(0));
        }
        self
    }

    pub(super) fn draw_reaping(&mut self) {
        let random = &mut Random::new(self.seed ^ STREAM);
        let offset_ms = *random.pick(&[-3_600_000, -8_000, 8_000, 3_600_000]);
        self.reaping = Reaping {
            after_ms: random.chance(600).then(|| random.between(3_000, 20_000)),
            operator_every_ms: random.chance(600).then(|| random.between(1_000, 8_000)),
            settle_ms: *random.pick(&[0, 0, 100, 100, 1_000]),
            listed_max: *random.pick(&[1, 2, usize::MAX]),
            delays_removals: random.chance(700),
            wrong_clock: random.chance(200).then(|| (random.index(self.founders), offset_ms)),
            nearly_full: random.chance(300).then(|| random.index(self.founders)),
            restarts: *random.pick(&[0, 0, 100]),
            hides_removals: random.chance(400),
            ..Reaping::OFF
        };
        if self.reaping.nearly_full.is_some() {
            self.expiring = 400;
        }
        if random.chance(250) {
            self.mix.delete += 30;
        }
        if random.chance(350) {
            self.faults.set(Fault::Delay, random.between(2, 60) as u32);
        }
        if random.chance(100) {
            self.faults.set(Fault::Stall, random.between(2, 30) as u32);
        }
    }
}
