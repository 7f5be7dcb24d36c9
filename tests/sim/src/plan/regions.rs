//! Generates the parameters of multi-region simulation runs. Each region is a ring with its own plan, which is derived
//! from the plan of the whole run.

use control::regions::Config;
use dynamo::operation::Address;

use super::{Fault, Faults, Limits, NEVER_MS, Plan, Reaping, Repair};
use crate::random::Random;

const STREAM: u64 = 0x4e61;

/// A separate random stream, which keeps the rest of a plan independent of [`Fault::Rejoin`].
const REJOIN_STREAM: u64 = 0x4e62;
const FEATURES_STREAM: u64 = 0x4e63;
const LWW_STREAM: u64 = 0x4e64;

/// The maximum number of rings in a run.
pub const RINGS_MAX: usize = 4;

/// The faults that multi-region runs omit. Checking the loss of a whole node needs the single-ring oracle, and all
/// replicators share one monotonic clock.
const EXCLUDED: [Fault; 4] = [Fault::Wipe, Fault::Restore, Fault::ForceRemove, Fault::ClockDrift];

/// The mean time between scrubs in a ring whose disks corrupt records.
const SCRUB_MS: u64 = 15_000;

#[derive(Clone, Debug)]
pub struct Regions {
    pub rings: Vec<RingShape>,
    /// In the plan of one ring, its position in `rings`.
    pub ring: usize,
    /// The number of rings that are linked at the start. [`Fault::AddRegion`] adds the others.
    pub linked: usize,
    /// The one-way delay between regions.
    pub latency_ms: u64,
    pub config: Config,
    /// The kinds of keys, assigned in rotation.
    pub kinds: &'static [KeyKind],
    /// True if plain keys are stored in the group [`Regions::GROUP`] (a sorted set of keys, like a Cassandra
    /// partition).
    pub has_group: bool,
    /// Whether plain keys are in an `lww` bucket.
    pub is_lww: bool,
    /// Rate of operations at `each_quorum`, per thousand.
    pub each_quorum: u32,
    pub touches: u32,
    pub deletes: u32,
    /// Plain values are padded to this length.
    pub value_bytes: usize,
    pub script: Option<Script>,
}

/// A fixed schedule that replaces the clients.
#[derive(Clone, Copy, Debug)]
pub enum Script {
    VoteAfterPromotions,
    OldCopies,
    LosePrimaryDuringRemoval,
    TouchWhileCutOff,
    MissTouch,
    CallDepartedGateway,
    /// Pauses a gateway (a node that receives records from other regions) in the given ring.
    PauseGateway(usize),
    LoseReplacedAcceptor,
    AbsentAcceptor,
    AbandonSeal,
    HandOverVote,
    LoseGenerations,
    OnlyAcceptorLeaves,
    DamagedSoleSource,
}

#[derive(Clone, Copy, Debug)]
pub struct RingShape {
    pub founders: usize,
    pub replicas: u8,
    pub partition_bits: u8,
    /// How far its wall clocks are ahead.
    pub skew_ms: u64,
    /// Whether it has no faults of its own, so that every local operation must succeed.
    pub is_healthy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKind {
    Plain,
    Strong,
    Counter,
    Set,
    Map,
}

impl Regions {
    pub const GROUP: &str = "cart";

    pub fn kind(&self, key: usize) -> KeyKind {
        self.kinds[key % self.kinds.len()]
    }

    pub fn plain_bucket(&self) -> &'static str {
        if self.is_lww { "lww" } else { "default" }
    }

    pub fn address(&self, key: usize) -> Address {
        let bucket = match self.kind(key) {
            KeyKind::Plain => self.plain_bucket(),
            KeyKind::Strong => "strong",
            KeyKind::Counter | KeyKind::Set | KeyKind::Map => "default",
        };
        let is_item = self.has_group && self.kind(key) == KeyKind::Plain;
        Address::named(bucket, is_item.then_some(Self::GROUP.as_bytes()), format!("key {key}").into())
    }

    fn draw(random: &mut Random) -> Self {
        use KeyKind::{Counter, Plain, Set, Strong};
        const KINDS: [&[KeyKind]; 4] =
            [&[Plain], &[Strong], &[Plain, Strong], &[Counter, Plain, Strong, Set, Plain, Plain]];
        let skew_ms = *random.pick(&[0, 0, 50, 2_000]);
        let count = *random.pick(&[2, 3, 3, RINGS_MAX]);
        let shape = |_| {
            let (founders, replicas) = *random.pick(&[(1, 1), (2, 1), (2, 2), (3, 2), (3, 3), (3, 3), (4, 3)]);
            let (partition_bits, skew_ms) = (random.between(1, 3) as u8, random.below(skew_ms));
            RingShape { founders, replicas, partition_bits, skew_ms, is_healthy: random.chance(300) }
        };
        Self {
            rings: (0..count).map(shape).collect(),
            ring: 0,
            linked: random.between(2, count as u64) as usize,
            latency_ms: *random.pick(&[2, 40, 40, 160]),
            config: Config {
                queue_bytes_max: *random.pick(&[0, 1_000, 1 << 20, 1 << 20]),
                sync_interval_ms: random.between(4_000, 20_000),
                recheck_ms: *random.pick(&[10, 1_000]),
                leaf_keys_max: *random.pick(&[1, 2, 128, 128]),
                ..Config::DEFAULT
            },
            kinds: KINDS[random.index(KINDS.len())],
            each_quorum: *random.pick(&[0, 100, 400]),
            touches: *random.pick(&[0, 200]),
            deletes: *random.pick(&[50, 300]),
            // Shorter values are not stripped.
            value_bytes: 64,
            script: None,
            has_group: false,
            is_lww: false,
        }
    }
}

impl Plan {
    pub fn with_regions(seed: u64) -> Self {
        let random = &mut Random::new(seed ^ STREAM);
        let mut plan = Self::draw(seed, random.chance(400));
        EXCLUDED.into_iter().for_each(|fault| plan.faults.set(fault, 0));
        for fault in Fault::REGIONS {
            let random = if fault == Fault::Rejoin { &mut Random::new(seed ^ REJOIN_STREAM) } else { &mut *random };
            let share = if matches!(fault, Fault::AddRegion | Fault::Promote) { 700 } else { 300 };
            plan.faults.set(fault, if random.chance(share) { fault.draw(random) } else { 0 });
        }
        Self {
            keys: random.between(2, 12) as usize,
            clients: 4,
            operations: 160,
            think_ms: random.between(200, 700),
            timeout_ms: random.between(1_000, 2_500),
            zones: 1,
            limits: Limits { operations_max: 1_000, value_bytes_max: 4 << 20, ..plan.limits },
            repair: Repair { exchange_every_ms: 15_000, hints_every_ms: 2_000, ..plan.repair },
            // Node 0 is the only one that every ring has.
            reaping: Reaping { wrong_clock: None, nearly_full: plan.reaping.nearly_full.and(Some(0)), ..plan.reaping },
            regions: Some(Regions::draw(random)),
            ..plan
        }
    }

    /// Adds maps, a group and the autopilot, each to a share of the plans with regions.
    #[must_use]
    pub fn with_region_features(mut self) -> Self {
        use KeyKind::{Counter, Map, Plain, Set, Strong};
        let (random, Some(regions)) = (&mut Random::new(self.seed ^ FEATURES_STREAM), &mut self.regions) else {
            return self;
        };
        regions.has_group = random.chance(300);
        if regions.kinds.contains(&Counter) && random.chance(500) {
            regions.kinds = &[Map, Plain, Strong, Set, Plain, Counter];
        }
        if random.chance(200) {
            self = self.with_autopilot();
            self.faults.set(Fault::Wipe, 0);
        }
        self
    }

    /// Moves the plain keys to an `lww` bucket in a share of the plans with regions.
    #[must_use]
    pub fn with_lww_regions(mut self) -> Self {
        if let Some(regions) = self.regions.as_mut().filter(|_| Random::new(self.seed ^ LWW_STREAM).chance(300)) {
            regions.is_lww = true;
            if self.reaping.caches.contains(&"default") {
                self.reaping.caches = &["lww", "strong"];
            }
        }
        self
    }

    /// The plan of one ring. It has no clients, because those of the run use all regions.
    pub(crate) fn of_ring(&self, regions: &Regions, ring: usize) -> Self {
        let RingShape { founders, replicas, partition_bits, is_healthy, .. } = regions.rings[ring];
        let mut faults = if is_healthy { Faults::NONE } else { self.faults.clone() };
        Fault::REGIONS.into_iter().for_each(|fault| faults.set(fault, 0));
        // The rates are meant for one ring, and a change of the regions needs several.
        for fault in Fault::ALL.into_iter().filter(|fault| fault.is_episode()) {
            faults.set(fault, 2 * faults.rate(fault));
        }
        let corrupts = faults.on().any(|fault| matches!(fault, Fault::BitRot | Fault::Forget));
        Self {
            repair: Repair { scrub_every_ms: if corrupts { SCRUB_MS } else { NEVER_MS }, ..self.repair },
            seed: self.seed.wrapping_mul(RINGS_MAX as u64) + ring as u64,
            nodes: founders + if faults.change_ring() || self.autopilot.is_some() { 2 } else { 0 },
            founders,
            replicas,
            partition_bits,
            clients: 0,
            has_application: false,
            has_pipelines: false,
            faults,
            regions: Some(Regions { ring, ..regions.clone() }),
            ..self.clone()
        }
    }
}
