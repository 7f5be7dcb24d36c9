//! Encodes and decodes the plan of a ring change: the staged changes, statistics on their effects (such as data moved
//! and balance), and the nodes that did not reply.

use dynamo::{operation::Failure, staging::Change};

use super::{
    super::{
        ReplyHeader, check_limit, decode_fixed, decode_optional_failure, encode_failure, lenient_text, list_length,
        malformed,
    },
    change::{decode_changes, encode_changes},
    lenient_texts, set_texts,
};
use crate::admin_capnp as wire;

/// Maximum number of nodes accepted in a plan, which is the limit of a ring layout.
const PLAN_NODES_MAX: u32 = dynamo::layout::NODES_MAX as u32;

/// Maximum number of strings accepted in one list of warnings, unreachable nodes or layout changes.
pub(super) const SENTENCES_MAX: usize = 4096;

/// The cluster's staged changes and their effects. As in the schema, the fields keep their released names, because Rust
/// has no field aliases.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StagedPlan {
    /// The epoch (version number) of the current layout.
    pub epoch: u64,
    /// The staged changes of all nodes that replied.
    pub staged: Vec<Change>,
    /// The effects of the changes; `None` if nothing is staged.
    pub plan: Option<PlanReport>,
    /// Partitions that are still moving because of an earlier change.
    pub moving: u32,
    /// The names of nodes that did not reply.
    pub away: Vec<String>,
    /// The approximate size of the records of all nodes that replied.
    pub bytes: u64,
    /// Why there is no plan although changes are staged; empty if there is one.
    pub problem: String,
}

/// The effects of a plan, in numbers; [`dynamo::planner::Summary`] explains them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlanReport {
    /// The epoch of the planned layout.
    pub epoch: u64,
    /// The hash of the planned layout, which a commit must name.
    pub hash: [u8; 16],
    /// The plan has 2^`partition_bits` partitions.
    pub partition_bits: u8,
    /// The number of replicas, N.
    pub replicas: u8,
    /// The replica slots (one per partition and replica) that have an owner.
    pub slots: u64,
    /// Slots whose data moves.
    pub moved: u64,
    /// A lower bound on the number of slots that any plan with this balance must move.
    pub moved_bound: u64,
    /// The approximate number of bytes that move.
    pub moved_bytes: u64,
    /// The largest and smallest load, as multiples of the ideal.
    pub balance: LoadRange,
    /// The load range without the planned moves.
    pub balance_before: LoadRange,
    /// The load range relative to shares by weight alone, ignoring zones.
    pub balance_by_weight: LoadRange,
    /// Partitions that lose the majority of their owners at once.
    pub below_quorum: u32,
    /// Partitions that lose all owners.
    pub orphaned: u32,
    /// Partitions where operations at `quorum` fail now, because owners do not reply.
    pub unavailable_now: u32,
    /// Partitions where operations at `quorum` will fail at some time during the change or after it, if the same owners
    /// stay unreachable.
    pub unavailable_on_the_way: u32,
    pub nodes: Vec<PlanNode>,
    /// What an operator should know before the commit.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LoadRange {
    pub max: f64,
    pub min: f64,
}

/// What a plan changes for one node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PlanNode {
    pub name: String,
    pub zone: String,
    pub weight: u32,
    /// "active", "leaving", "lost" or "gone".
    pub state: String,
    /// Partitions that it owns now.
    pub before: u32,
    /// Partitions that it will own.
    pub after: u32,
    /// Partitions that it will receive.
    pub gained: u32,
    /// Its exact share, in partitions.
    pub ideal: f64,
    /// The approximate number of bytes that it will receive.
    pub incoming_bytes: u64,
    /// Bytes that its store uses.
    pub used_bytes: u64,
    /// Bytes that its store may use; 0 if the node gave no number.
    pub capacity_bytes: u64,
}

impl StagedPlan {
    pub fn encode(&self, header: &ReplyHeader, mut wire: wire::plan_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        wire.set_epoch(self.epoch);
        wire.set_moving(self.moving);
        wire.set_bytes(self.bytes);
        wire.set_problem(&self.problem);
        encode_changes(wire.reborrow().init_staged(list_length(self.staged.len())), &self.staged);
        set_texts(wire.reborrow().init_away(list_length(self.away.len())), &self.away);
        if let Some(plan) = &self.plan {
            plan.encode(wire.init_plan());
        }
    }

    pub fn encode_failure(header: &ReplyHeader, failure: &Failure, mut wire: wire::plan_reply::Builder<'_>) {
        header.encode(wire.reborrow().init_header());
        encode_failure(wire.init_error(), failure);
    }

    pub fn decode(wire: wire::plan_reply::Reader<'_>) -> Result<Self, Failure> {
        decode_optional_failure(wire.has_error(), wire.get_error())?;
        let plan = match wire.has_plan() {
            true => Some(PlanReport::decode(wire.get_plan().map_err(|error| malformed("plan", error))?)?),
            false => None,
        };
        Ok(Self {
            epoch: wire.get_epoch(),
            staged: decode_changes(wire.get_staged().map_err(|error| malformed("staged", error))?)?,
            plan,
            moving: wire.get_moving(),
            away: lenient_texts("away", wire.get_away())?,
            bytes: wire.get_bytes(),
            problem: lenient_text(wire.get_problem()),
        })
    }
}

impl PlanReport {
    fn encode(&self, mut wire: wire::plan::Builder<'_>) {
        wire.set_epoch(self.epoch);
        wire.set_hash(&self.hash);
        wire.set_partition_bits(self.partition_bits);
        wire.set_replicas(self.replicas);
        wire.set_slots(self.slots);
        wire.set_moved(self.moved);
        wire.set_moved_bound(self.moved_bound);
        wire.set_moved_bytes(self.moved_bytes);
        wire.set_balance_max(self.balance.max);
        wire.set_balance_min(self.balance.min);
        wire.set_balance_max_before(self.balance_before.max);
        wire.set_balance_min_before(self.balance_before.min);
        wire.set_balance_max_by_weight(self.balance_by_weight.max);
        wire.set_balance_min_by_weight(self.balance_by_weight.min);
        wire.set_below_quorum(self.below_quorum);
        wire.set_orphaned(self.orphaned);
        wire.set_unavailable_now(self.unavailable_now);
        wire.set_unavailable_on_the_way(self.unavailable_on_the_way);
        let mut nodes = wire.reborrow().init_nodes(list_length(self.nodes.len()));
        for (at, node) in (0..).zip(&self.nodes) {
            node.encode(nodes.reborrow().get(at));
        }
        set_texts(wire.init_warnings(list_length(self.warnings.len())), &self.warnings);
    }

    fn decode(wire: wire::plan::Reader<'_>) -> Result<Self, Failure> {
        let nodes = wire.get_nodes().map_err(|error| malformed("plan.nodes", error))?;
        check_limit("plan.nodes", PLAN_NODES_MAX as usize, nodes.len() as usize, "nodes")?;
        Ok(Self {
            epoch: wire.get_epoch(),
            hash: decode_fixed("plan.hash", wire.get_hash())?,
            partition_bits: wire.get_partition_bits(),
            replicas: wire.get_replicas(),
            slots: wire.get_slots(),
            moved: wire.get_moved(),
            moved_bound: wire.get_moved_bound(),
            moved_bytes: wire.get_moved_bytes(),
            balance: LoadRange::new(wire.get_balance_max(), wire.get_balance_min()),
            balance_before: LoadRange::new(wire.get_balance_max_before(), wire.get_balance_min_before()),
            balance_by_weight: LoadRange::new(wire.get_balance_max_by_weight(), wire.get_balance_min_by_weight()),
            below_quorum: wire.get_below_quorum(),
            orphaned: wire.get_orphaned(),
            unavailable_now: wire.get_unavailable_now(),
            unavailable_on_the_way: wire.get_unavailable_on_the_way(),
            nodes: nodes.iter().map(PlanNode::decode).collect(),
            warnings: lenient_texts("plan.warnings", wire.get_warnings())?,
        })
    }
}

impl PlanNode {
    fn encode(&self, mut wire: wire::plan_node::Builder<'_>) {
        wire.set_name(&self.name);
        wire.set_zone(&self.zone);
        wire.set_weight(self.weight);
        wire.set_state(&self.state);
        wire.set_before(self.before);
        wire.set_after(self.after);
        wire.set_gained(self.gained);
        wire.set_ideal(self.ideal);
        wire.set_incoming_bytes(self.incoming_bytes);
        wire.set_used_bytes(self.used_bytes);
        wire.set_capacity_bytes(self.capacity_bytes);
    }

    fn decode(wire: wire::plan_node::Reader<'_>) -> Self {
        Self {
            name: lenient_text(wire.get_name()),
            zone: lenient_text(wire.get_zone()),
            weight: wire.get_weight(),
            state: lenient_text(wire.get_state()),
            before: wire.get_before(),
            after: wire.get_after(),
            gained: wire.get_gained(),
            ideal: finite(wire.get_ideal()),
            incoming_bytes: wire.get_incoming_bytes(),
            used_bytes: wire.get_used_bytes(),
            capacity_bytes: wire.get_capacity_bytes(),
        }
    }
}

impl LoadRange {
    fn new(max: f64, min: f64) -> Self {
        Self { max: finite(max), min: finite(min) }
    }
}

/// Replaces infinity and NaN, which a malformed message may contain, with 0.
fn finite(number: f64) -> f64 {
    if number.is_finite() { number } else { 0.0 }
}
