//! The parameters of a simulation run, generated from its seed: the cluster size, the mix of operations, the faults and
//! their rates, and the limits. Each run has its own mix (swarm testing), because a fault that is always on hides what
//! happens without it.

use dynamo::{
    autopilot::Policy,
    custody::Custody,
    version::{SIBLINGS_MAX, guard::Memory},
};

use crate::random::Random;

mod autopilot;
mod clocks;
mod extended;
mod faults;
mod feeds;
mod indexes;
mod reaping;
mod regions;
mod retries;
mod scale;
mod strong;
mod transactions;

pub use extended::Extended;
pub use faults::{Fault, Faults};
pub use feeds::FeedPlan;
pub use indexes::IndexPlan;
pub use reaping::Reaping;
pub use regions::{KeyKind, RINGS_MAX, Regions, RingShape, Script};
pub use retries::Workload;
pub use scale::FOUNDERS_MAX;
pub use strong::Strong;
pub use transactions::TransactionPlan;

#[derive(Clone, Copy, Debug)]
pub struct Mix {
    pub get: u32,
    pub put: u32,
    pub beside: u32,
    /// Put with the context of the last read.
    pub over: u32,
    /// Put with the context of an earlier read.
    pub stale: u32,
    /// Put with the context of another key, or a damaged one: must be rejected.
    pub foreign: u32,
    pub delete: u32,
    pub delete_over: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct Levels {
    pub one: u32,
    pub available: u32,
    pub quorum: u32,
    pub all: u32,
    /// Explicit r, w and n.
    pub explicit: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub operations_max: usize,
    /// Maximum number of completed operations that still wait for late replica responses.
    pub lingering_max: usize,
    /// Delay before a read is hedged (speculative retry); 0 for never.
    pub hedge_after_ms: u64,
    /// Number of gets in a burst that query every owner, for read repair.
    pub repair_burst: u64,
    /// The round trip that nodes believe they have to other zones; 0 if all zones are close.
    pub distance_ms: u32,
    pub value_bytes_max: u64,
    pub siblings_max: usize,
    pub memory: Memory,
    pub call_timeout_ms: u64,
    pub group_writes_max: usize,
    pub hint_bytes_max: u64,
    /// Bytes of records that a node sends at once to a new owner.
    pub page_bytes_max: u32,
    /// Whether syncs stream even a single difference, under a rate limit that makes their rounds pause.
    pub stresses_repair: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Repair {
    /// How often a partition is synced with another owner.
    pub exchange_every_ms: u64,
    /// How often nodes check for hints to deliver.
    pub hints_every_ms: u64,
    pub scrub_every_ms: u64,
}

/// Everything that a seed determines before the first event.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// The number of nodes, including those that wait outside the ring.
    pub nodes: usize,
    /// The number of nodes in the first layout.
    pub founders: usize,
    /// N.
    pub replicas: u8,
    pub zones: usize,
    /// There are 2^bits partitions.
    pub partition_bits: u8,
    pub keys: usize,
    pub clients: usize,
    /// The number of operations of all clients together.
    pub operations: u32,
    /// A client's mean pause between two operations.
    pub think_ms: u64,
    pub timeout_ms: u64,
    /// How many of a thousand puts have a time to live.
    pub expiring: u32,
    /// How many of a thousand operations on plain values call `expire`, in an extended run.
    pub expires: u32,
    /// Out of a thousand reads of a coordinator's own store, the ones that wait for the disk.
    pub cold_reads: u32,
    /// Whether nodes correct their clocks. Otherwise each is on its own, as in a ring of two or in release 0.3.0.
    pub has_cluster_time: bool,
    pub workload: Workload,
    pub mix: Mix,
    pub levels: Levels,
    pub limits: Limits,
    pub repair: Repair,
    pub faults: Faults,
    /// Whether operators commit a plan that force-removes enough nodes that writes of a quorum may be lost.
    pub accepts_loss: bool,
    /// Whether all keys are in a strong bucket.
    pub is_strong: bool,
    pub strong: Strong,
    pub reaping: Reaping,
    /// `None` if clients only get, put and delete plain keys.
    pub extended: Option<Extended>,
    /// `None` if only operators change the ring.
    pub autopilot: Option<Policy>,
    /// `None` if no change feed is enabled.
    pub feed: Option<FeedPlan>,
    /// `None` if no bucket has a secondary index.
    pub indexes: Option<IndexPlan>,
    /// `None` if clients commit no transactions.
    pub transactions: Option<TransactionPlan>,
    /// `None` for a single ring.
    pub regions: Option<Regions>,
    /// A ring of this many nodes counts as large, whatever the product's threshold.
    pub large_from: usize,
    pub custody: Custody,
    /// Whether an application uses a session, and scans and empties buckets or fails over between regions.
    pub has_application: bool,
    /// Whether the first client also makes ordered calls without waiting for them.
    pub has_pipelines: bool,
    /// Whether some gets, and some writes with a context, are steps of an `update`.
    pub has_updates: bool,
}

/// Client operations of one run: enough for dozens of overwrites of each key, few enough that a failing run can be read.
pub const OPERATIONS: u32 = 560;

/// Maximum number of spare nodes outside the ring: enough for a join and one or two replacements in most runs.
const SPARES_MAX: u64 = 6;

/// What a new owner asks for at once: a run has less.
const PAGE_BYTES_MAX: u32 = 1 << 20;

/// Longer than any run.
const NEVER_MS: u64 = 1 << 40;

/// Separates the random numbers for force-removals from all others of a seed.
const LOSSES: u64 = 0x1057;

impl Plan {
    /// The plan of a seed whose ring does not change.
    pub fn new(seed: u64) -> Self {
        Self::draw(seed, false)
    }

    /// The plan of a seed whose ring changes while it serves.
    pub fn changing(seed: u64) -> Self {
        let (mut plan, mut random) = (Self::draw(seed, true), Random::new(seed ^ LOSSES));
        plan.faults.draw_losses(&mut random);
        plan.accepts_loss = random.chance(500);
        plan
    }

    /// The plan of a cluster in which nothing happens by itself, for [`crate::world::Simulation::scripted`]. Its nodes
    /// check for hints, but sync and scrub only on request. The first `founders` nodes are its ring, which a test may
    /// change if there are more.
    pub fn quiet((nodes, founders): (usize, usize), partition_bits: u8, keys: usize) -> Self {
        let mut faults = Faults::NONE;
        if nodes > founders {
            // Only then do nodes exchange layouts. It never strikes.
            faults.set(Fault::Replace, u32::MAX);
        }
        Self {
            nodes,
            founders,
            replicas: 3,
            zones: 1,
            partition_bits,
            keys,
            clients: 1,
            operations: 0,
            limits: Limits::WIDE,
            repair: Repair { exchange_every_ms: 0, hints_every_ms: 1_000, scrub_every_ms: NEVER_MS },
            faults,
            reaping: Reaping::OFF,
            ..Self::new(1)
        }
    }

    /// Adds updates to some seeds, and an application to half of them. Its reads repair keys, and could hide other faults.
    #[must_use]
    pub fn with_application(self) -> Self {
        let is_possible = !self.is_strong && self.workload == Workload::Mixed;
        let has_pipelines = is_possible && self.strong.old_clients == 0 && self.seed % 6 == 1;
        let has_updates = !self.is_strong && self.strong.old_clients == 0 && self.seed % 5 < 2;
        Self { has_application: is_possible && self.seed.is_multiple_of(3), has_pipelines, has_updates, ..self }
    }

    /// Whether operators or the autopilot may change the ring.
    pub fn changes_ring(&self) -> bool {
        self.faults.change_ring() || self.autopilot.is_some() || self.regions.is_some()
    }

    /// Whether a ring that may change starts with the first owners that suit the distance between its nodes.
    pub fn has_fitting_order(&self) -> bool {
        self.seed % 2 == 1
    }

    fn draw(seed: u64, changes_ring: bool) -> Self {
        let mut random = Random::new(seed);
        let founders = random.between(3, 7) as usize;
        let replicas = match random.below(20) {
            0 => 1,
            1 | 2 => 2,
            3..6 if founders >= 5 => 5,
            _ => 3,
        };
        let is_tiny = random.chance(500);
        let mut plan = Self {
            seed,
            nodes: founders,
            founders,
            replicas,
            zones: random.between(1, 3) as usize,
            partition_bits: random.between(1, 4) as u8,
            keys: match random.below(1_000) {
                0..150 => 1,
                // Few writes of each key: then no replica forgets which operations were overwritten.
                150..300 => random.between(30, 80) as usize,
                _ => random.between(2, 9) as usize,
            },
            clients: random.between(2, 6) as usize,
            operations: OPERATIONS,
            think_ms: random.between(150, 900),
            timeout_ms: random.between(400, 3_000),
            expiring: if random.chance(400) { 200 } else { 0 },
            expires: 0,
            cold_reads: 0,
            has_cluster_time: false,
            workload: Workload::Mixed,
            mix: Mix::draw(&mut random),
            levels: Levels::draw(&mut random),
            limits: Limits::draw(&mut random, is_tiny),
            repair: Repair {
                exchange_every_ms: random.between(4_000, 40_000),
                hints_every_ms: random.between(200, 2_000),
                scrub_every_ms: random.between(3_000, 30_000),
            },
            faults: Faults::draw(&mut random, changes_ring),
            accepts_loss: false,
            is_strong: false,
            strong: Strong::PLAIN,
            reaping: Reaping::OFF,
            extended: None,
            autopilot: None,
            feed: None,
            indexes: None,
            transactions: None,
            regions: None,
            large_from: usize::MAX,
            custody: Custody::OFF,
            has_application: false,
            has_pipelines: false,
            has_updates: false,
        };
        plan.draw_reaping();
        if plan.faults.change_ring() {
            plan.nodes += random.between(2, SPARES_MAX) as usize;
        }
        plan
    }
}

impl Mix {
    fn draw(random: &mut Random) -> Self {
        let mut weight = |usual: u64| if random.chance(750) { random.between(1, 2 * usual) as u32 } else { 0 };
        Self {
            get: 20 + weight(20),
            put: 5 + weight(20),
            beside: weight(5),
            over: weight(20),
            stale: weight(6),
            foreign: weight(2),
            delete: weight(5),
            delete_over: weight(5),
        }
    }
}

impl Levels {
    fn draw(random: &mut Random) -> Self {
        let mut weight = |usual: u64| if random.chance(650) { random.between(1, 2 * usual) as u32 } else { 0 };
        Self { one: weight(4), available: weight(20), quorum: 2 + weight(20), all: weight(3), explicit: weight(6) }
    }
}

impl Limits {
    /// Limits that a run hardly reaches.
    pub const WIDE: Self = Self {
        operations_max: 1_000,
        lingering_max: 1_000,
        hedge_after_ms: 0,
        repair_burst: 1_024,
        distance_ms: 0,
        value_bytes_max: 1 << 20,
        siblings_max: SIBLINGS_MAX,
        memory: Memory::DEFAULT,
        call_timeout_ms: 300,
        group_writes_max: 4_096,
        hint_bytes_max: 1 << 30,
        page_bytes_max: PAGE_BYTES_MAX,
        stresses_repair: false,
    };

    fn draw(random: &mut Random, is_tiny: bool) -> Self {
        let call_timeout_ms = random.between(100, 600);
        let hedge_after_ms = if random.chance(300) { 0 } else { random.between(2, 60) };
        // Derived instead of drawn, so that the rest of a seed's plan does not depend on them.
        let repair_burst = [0, 1, 1_024, 1_024][call_timeout_ms as usize % 4];
        let distance_ms = if call_timeout_ms.is_multiple_of(3) { 10 } else { 0 };
        let stresses_repair = call_timeout_ms % 5 < 2;
        if is_tiny {
            Self {
                stresses_repair,
                operations_max: random.between(2, 6) as usize,
                lingering_max: random.below(3) as usize,
                hedge_after_ms,
                repair_burst,
                distance_ms,
                value_bytes_max: random.between(40, 120),
                call_timeout_ms,
                group_writes_max: random.between(1, 3) as usize,
                hint_bytes_max: random.between(200, 4_000),
                ..Self::WIDE
            }
        } else {
            Self { hedge_after_ms, repair_burst, distance_ms, call_timeout_ms, stresses_repair, ..Self::WIDE }
        }
    }
}
