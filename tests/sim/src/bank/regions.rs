//! Simulation plans tailored to expose the bugs that failpoints inject into multi-region replication. They are short
//! runs with only the faults and operations that each bug needs.

use control::regions::Config;
use dynamo::bug::Bug;

use crate::plan::{Fault, Faults, KeyKind, Plan, Reaping, Regions, RingShape, Script};

const RING: RingShape = RingShape { founders: 3, replicas: 3, partition_bits: 1, skew_ms: 0, is_healthy: false };

const SINGLE_NODE: RingShape = RingShape { founders: 1, replicas: 1, is_healthy: true, ..RING };

/// Faults that delay the commit of Paxos votes until the anti-entropy scan of a region promotion has passed their keys.
const FLAPPING: &[(Fault, u32)] = &[(Fault::Promote, 150), (Fault::SlowDisk, 200)];

/// Adapts the base plan to a group of failpoints.
type Stage = fn(&mut Plan, &mut Regions);

/// Returns the plan that exposes `bug`, or `None` if the bug belongs to another feature.
pub(super) fn plan(bug: Bug, seed: u64) -> Option<Plan> {
    let (stage, rates): (Stage, &[(Fault, u32)]) = match bug {
        Bug::LocalWriteAwaitsStream => (tiny, &[(Fault::RegionCut, 1_000)]),
        Bug::SessionMissesFailback => (failing_over, &[]),
        Bug::SkipEqualContext => (touching, &[]),
        Bug::PassAsksOneOwner => (syncing, &[(Fault::Isolate, 1_500)]),
        Bug::EachQuorumSkipsJoining => (joining, &[]),
        Bug::PromoteBeforeFence => (strong, &[(Fault::Promote, 1_000), (Fault::ReplicatorCut, 4_000)]),
        Bug::ReadTrustsOldTerm => (scripted, &[]),
        Bug::ForwardOutlivesDeadline => (hurried, FLAPPING),
        Bug::ReapIgnoresQueue => (reaping, &[(Fault::UplinkCut, 3_000)]),
        Bug::OldRegionReplicates => (old_copies, &[]),
        Bug::RegionJoinNeverEnds => (joining, &[]),
        Bug::RegionListDecidedAlone => (strong, &[(Fault::Promote, 150)]),
        _ => return None,
    };
    let mut faults = Faults::NONE;
    rates.iter().for_each(|(fault, rate)| faults.set(*fault, *rate));
    let mut plan =
        Plan { faults, keys: 6, think_ms: 400, expiring: 0, reaping: Reaping::OFF, ..Plan::with_regions(seed) };
    let mut regions = Regions {
        rings: vec![RING, RingShape { partition_bits: 3, ..RING }],
        ring: 0,
        linked: 2,
        latency_ms: 5,
        config: Config { sync_interval_ms: 20_000, recheck_ms: 10, ..Config::DEFAULT },
        kinds: &[KeyKind::Plain],
        each_quorum: 0,
        touches: 0,
        deletes: 0,
        value_bytes: 64,
        script: None,
        has_group: false,
        is_lww: false,
    };
    stage(&mut plan, &mut regions);
    Some(Plan { regions: Some(regions), ..plan })
}

fn tiny(plan: &mut Plan, regions: &mut Regions) {
    (plan.keys, plan.operations, regions.latency_ms) = (3, 40, 160);
    (regions.rings, regions.config.queue_bytes_max) = (vec![SINGLE_NODE; 2], 1_500);
}

/// A session often reads a key while its last write is still on the way from the other region.
fn failing_over(plan: &mut Plan, regions: &mut Regions) {
    (plan.keys, plan.operations, plan.think_ms, plan.has_application) = (1, 400, 100, true);
    (plan.clients, regions.rings, regions.latency_ms) = (1, vec![SINGLE_NODE; 2], 160);
}

fn touching(plan: &mut Plan, regions: &mut Regions) {
    (plan.keys, plan.expiring, regions.touches, regions.rings) = (12, 1_000, 600, vec![SINGLE_NODE; 2]);
}

/// Without a queue, only sync carries writes.
fn syncing(plan: &mut Plan, regions: &mut Regions) {
    (plan.keys, regions.config.queue_bytes_max, regions.config.sync_interval_ms) = (20, 0, 1_000);
}

fn joining(plan: &mut Plan, regions: &mut Regions) {
    (plan.think_ms, regions.latency_ms, regions.each_quorum) = (50, 40, 800);
    (regions.rings, regions.linked) = (vec![SINGLE_NODE; 3], 3);
}

fn strong(_: &mut Plan, regions: &mut Regions) {
    regions.kinds = &[KeyKind::Strong];
}

fn flapping(plan: &mut Plan, regions: &mut Regions) {
    strong(plan, regions);
    (plan.keys, plan.think_ms, regions.latency_ms) = (3, 150, 1);
    // Neither a retry nor a background sync may deliver such a vote at once.
    (plan.timeout_ms, regions.config.recheck_ms) = (400, 3_000);
    regions.rings = vec![RingShape { is_healthy: false, ..SINGLE_NODE }; 2];
}

fn scripted(plan: &mut Plan, regions: &mut Regions) {
    flapping(plan, regions);
    regions.script = Some(Script::VoteAfterPromotions);
}

/// With long ticks, often only the audit starts a generation after the copy.
fn old_copies(plan: &mut Plan, regions: &mut Regions) {
    // Starts the reaper, for the audit that the script requests.
    plan.reaping.after_ms = Some(3_600_000);
    (plan.keys, regions.script, regions.config.tick_ms) = (1, Some(Script::OldCopies), 20_000);
    (regions.rings, regions.linked) = (vec![RING, RING, SINGLE_NODE], 3);
}

fn hurried(plan: &mut Plan, regions: &mut Regions) {
    flapping(plan, regions);
    plan.timeout_ms = 50;
}

fn reaping(plan: &mut Plan, regions: &mut Regions) {
    (plan.reaping.operator_every_ms, regions.deletes) = (Some(700), 600);
}
