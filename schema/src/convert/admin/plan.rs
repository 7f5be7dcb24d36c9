//! The plan of a ring change: the staged changes, statistics on their effects (such as data moved and balance), and the
//! nodes that did not reply.

use capnp::dynamic_struct;
use dynamo::{
    layout::NODES_MAX,
    operation::Failure,
    staging::{Change, STAGED_CHANGES_MAX},
};
use serde::Serialize;

use super::SENTENCES_MAX;
use crate::convert::mapping::{AtMost, Nullable, Place, Source, hexadecimal, map_fields};

/// The cluster's staged changes and their effects.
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
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PlanReport {
    /// The epoch of the planned layout.
    pub epoch: u64,
    /// The hash of the planned layout, which a commit must name.
    #[serde(serialize_with = "hexadecimal")]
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
    #[serde(rename = "moved_lower_bound")]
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
    #[serde(rename = "partitions_below_quorum")]
    pub below_quorum: u32,
    /// Partitions that lose all owners.
    #[serde(rename = "partitions_orphaned")]
    pub orphaned: u32,
    /// Partitions where operations at `quorum` fail now, because owners do not reply.
    #[serde(rename = "partitions_unavailable_now")]
    pub unavailable_now: u32,
    /// Partitions where operations at `quorum` will fail at some time during the change or after it, if the same owners
    /// stay unreachable.
    #[serde(rename = "partitions_unavailable_on_the_way")]
    pub unavailable_on_the_way: u32,
    pub nodes: Vec<PlanNode>,
    /// What an operator should know before the commit.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct LoadRange {
    pub max: f64,
    pub min: f64,
}

/// What a plan changes for one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PlanNode {
    pub name: String,
    pub zone: String,
    pub weight: u32,
    /// "active", "leaving", "lost" or "gone".
    pub state: String,
    /// Partitions that it owns now.
    #[serde(rename = "partitions_before")]
    pub before: u32,
    /// Partitions that it will own.
    #[serde(rename = "partitions")]
    pub after: u32,
    /// Partitions that it will receive.
    #[serde(rename = "received")]
    pub gained: u32,
    /// Its exact share, in partitions.
    pub ideal: f64,
    /// The approximate number of bytes that it will receive.
    #[serde(rename = "received_bytes")]
    pub incoming_bytes: u64,
    /// Bytes that its store uses.
    #[serde(skip)]
    pub used_bytes: u64,
    /// Bytes that its store may use; 0 if the node gave no number.
    #[serde(skip)]
    pub capacity_bytes: u64,
}

map_fields! {
    StagedPlan: epoch, moving, bytes, problem,
    staged = AtMost("staged", STAGED_CHANGES_MAX),
    plan = Nullable("plan"),
    away = AtMost("away", SENTENCES_MAX),
}
map_fields! {
    PlanReport: epoch, hash, partition_bits, replicas, slots, moved, moved_bound, moved_bytes, below_quorum, orphaned,
    unavailable_now, unavailable_on_the_way,
    balance = ["balanceMax", "balanceMin"],
    balance_before = ["balanceMaxBefore", "balanceMinBefore"],
    balance_by_weight = ["balanceMaxByWeight", "balanceMinByWeight"],
    nodes = AtMost("nodes", NODES_MAX),
    warnings = AtMost("warnings", SENTENCES_MAX),
}
map_fields! {
    PlanNode: name, zone, weight, state, before, after, gained, ideal, incoming_bytes, used_bytes, capacity_bytes
}

/// The fields of the maximum and the minimum.
impl Place<LoadRange> for [&'static str; 2] {
    fn take(&self, fields: Source<'_>) -> Result<LoadRange, Failure> {
        Ok(LoadRange { max: self[0].take(fields)?, min: self[1].take(fields)? })
    }

    fn put(&self, range: &LoadRange, fields: &mut dynamic_struct::Builder<'_>) {
        self[0].put(&range.max, fields);
        self[1].put(&range.min, fields);
    }
}
