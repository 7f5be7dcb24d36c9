//! The reasons for which the autopilot waits instead of committing a ring change. Each has a stable code for metrics,
//! and a message for `quorate autopilot status`.

use alloc::{format, string::String, vec::Vec};

use super::guards::DISK_PERCENT_MAX;
use crate::planner::PlanError;

/// A reason to wait. Nodes are given by name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error("the autopilot is off; turn it on with `quorate autopilot set --min-nodes N`")]
    Off,
    #[error("the autopilot is paused; continue with `quorate autopilot resume`")]
    Paused,
    #[error("the autopilot runs on {0}")]
    NotLeader(String),
    #[error("ring changes need a majority of the acceptors; no answer from {}", .0.join(", "))]
    NoMajority(Vec<String>),
    #[error("another node has a newer layout, which this node has yet to fetch")]
    Behind,
    #[error("an operator has staged changes ({0}); see `quorate ring plan`, then commit or clear them")]
    OperatorChanges(usize),
    #[error("nodes run different releases ({}); finish the upgrade", .0.join(", "))]
    MixedReleases(Vec<String>),
    #[error("partitions are still moving ({partitions}); see `quorate ring transfers`")]
    Rebalancing { partitions: usize },
    #[error("{} can join in {}", .nodes.join(", "), duration(*.remaining_ms))]
    JoinDelay { nodes: Vec<String>, remaining_ms: u64 },
    #[error("no answer at the staged address of {}; other changes are not held up", .0.join(", "))]
    Unconfirmed(Vec<String>),
    #[error("{0} is not replaced or removed until a majority of the acceptors reports it down")]
    StillReachable(String),
    #[error("no node leaves while others are down; no answer from {}", .0.join(", "))]
    NodesDown(Vec<String>),
    #[error("too many nodes are down to remove any ({}); check the network", .0.join(", "))]
    Outage(Vec<String>),
    #[error(
        "{0} is down, but is marked for maintenance; if its data is lost, run `quorate node maintenance \
         {0} --undo`"
    )]
    Maintenance(String),
    #[error("{node} is down, and is due for removal in {}", duration(*.remaining_ms))]
    RemovalDelay { node: String, remaining_ms: u64 },
    #[error("{node} is dead, but the daily limit allows no removal for {}", duration(*.remaining_ms))]
    RemovalLimit { node: String, remaining_ms: u64 },
    #[error(
        "the ring would shrink to {remaining} of the {minimum} nodes that min-nodes and the replica count \
         require; add nodes first"
    )]
    MinNodes { remaining: usize, minimum: usize },
    #[error("replicas would span fewer zones; first add a node in {}", .0.join(", "))]
    LosesZone(Vec<String>),
    #[error("{node} would be about {percent}% full (limit: {DISK_PERCENT_MAX}%); add space or nodes")]
    DiskSpace { node: String, percent: u32 },
    #[error("partitions would lose a majority of their copies ({partitions}); an operator must decide")]
    DataLoss { partitions: u32 },
    #[error(
        "partitions would have no quorum during the change ({partitions}); bring back the nodes that are \
         down, or see `quorate ring plan` if their data is lost"
    )]
    Unavailable { partitions: u32 },
    #[error("the change can't be planned: {0}")]
    NoPlan(PlanError),
}

impl Wait {
    /// A stable name for metrics and JSON.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Paused => "paused",
            Self::NotLeader(_) => "not_leader",
            Self::NoMajority(_) => "no_majority",
            Self::Behind => "behind",
            Self::OperatorChanges(_) => "operator_changes",
            Self::MixedReleases(_) => "mixed_releases",
            Self::Rebalancing { .. } => "rebalancing",
            Self::JoinDelay { .. } => "join_delay",
            Self::Unconfirmed(_) => "unconfirmed",
            Self::StillReachable(_) => "still_reachable",
            Self::NodesDown(_) => "nodes_down",
            Self::Outage(_) => "outage",
            Self::Maintenance(_) => "maintenance",
            Self::RemovalDelay { .. } => "removal_delay",
            Self::RemovalLimit { .. } => "removal_limit",
            Self::MinNodes { .. } => "min_nodes",
            Self::LosesZone(_) => "loses_zone",
            Self::DiskSpace { .. } => "disk_space",
            Self::DataLoss { .. } => "data_loss",
            Self::Unavailable { .. } => "unavailable",
            Self::NoPlan(_) => "no_plan",
        }
    }
}

/// Rounds up, so that a wait never reads as zero.
fn duration(ms: u64) -> String {
    match ms.div_ceil(1_000) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", seconds.div_ceil(3_600)),
    }
}
