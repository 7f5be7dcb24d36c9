//! The reasons for which the autopilot waits instead of committing a ring change. Each has a stable code for metrics,
//! and a message for `quorate autopilot status`.

use alloc::{format, string::String, vec::Vec};
use core::fmt;

use super::guards::DISK_PERCENT_MAX;
use crate::planner::PlanError;

/// A reason to wait. Nodes are given by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    Off,
    Paused,
    NotLeader(String),
    NoMajority(Vec<String>),
    Behind,
    OperatorChanges(usize),
    MixedReleases(Vec<String>),
    Rebalancing { partitions: usize },
    JoinDelay { nodes: Vec<String>, remaining_ms: u64 },
    Unconfirmed(Vec<String>),
    StillReachable(String),
    NodesDown(Vec<String>),
    Outage(Vec<String>),
    Maintenance(String),
    RemovalDelay { node: String, remaining_ms: u64 },
    RemovalLimit { node: String, remaining_ms: u64 },
    MinNodes { remaining: usize, minimum: usize },
    LosesZone(Vec<String>),
    DiskSpace { node: String, percent: u32 },
    DataLoss { partitions: u32 },
    Unavailable { partitions: u32 },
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

impl fmt::Display for Wait {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&match self {
            Self::Off => "the autopilot is off; turn it on with `quorate autopilot set --min-nodes N`".into(),
            Self::Paused => "the autopilot is paused; continue with `quorate autopilot resume`".into(),
            Self::NotLeader(leader) => format!("the autopilot runs on {leader}"),
            Self::NoMajority(nodes) => {
                format!("ring changes need a majority of the acceptors; no answer from {}", nodes.join(", "))
            }
            Self::Behind => "another node has a newer layout, which this node has yet to fetch".into(),
            Self::OperatorChanges(count) => {
                format!("an operator has staged changes ({count}); see `quorate ring plan`, then commit or clear them")
            }
            Self::MixedReleases(releases) => {
                format!("nodes run different releases ({}); finish the upgrade", releases.join(", "))
            }
            Self::Rebalancing { partitions } => {
                format!("partitions are still moving ({partitions}); see `quorate ring transfers`")
            }
            Self::JoinDelay { nodes, remaining_ms } => {
                format!("{} can join in {}", nodes.join(", "), duration(*remaining_ms))
            }
            Self::Unconfirmed(nodes) => {
                format!("no answer at the staged address of {}; other changes are not held up", nodes.join(", "))
            }
            Self::StillReachable(node) => {
                format!("{node} is not replaced or removed until a majority of the acceptors reports it down")
            }
            Self::NodesDown(nodes) => {
                format!("no node leaves while others are down; no answer from {}", nodes.join(", "))
            }
            Self::Outage(nodes) => {
                format!("too many nodes are down to remove any ({}); check the network", nodes.join(", "))
            }
            Self::Maintenance(node) => format!(
                "{node} is down, but is marked for maintenance; if its data is lost, run `quorate node maintenance \
                 {node} --undo`"
            ),
            Self::RemovalDelay { node, remaining_ms } => {
                format!("{node} is down, and is due for removal in {}", duration(*remaining_ms))
            }
            Self::RemovalLimit { node, remaining_ms } => {
                format!("{node} is dead, but the daily limit allows no removal for {}", duration(*remaining_ms))
            }
            Self::MinNodes { remaining, minimum } => format!(
                "the ring would shrink to {remaining} of the {minimum} nodes that min-nodes and the replica count \
                 require; add nodes first"
            ),
            Self::LosesZone(zones) => {
                format!("replicas would span fewer zones; first add a node in {}", zones.join(", "))
            }
            Self::DiskSpace { node, percent } => {
                format!("{node} would be about {percent}% full (limit: {DISK_PERCENT_MAX}%); add space or nodes")
            }
            Self::DataLoss { partitions } => {
                format!("partitions would lose a majority of their copies ({partitions}); an operator must decide")
            }
            Self::Unavailable { partitions } => format!(
                "partitions would have no quorum during the change ({partitions}); bring back the nodes that are \
                 down, or see `quorate ring plan` if their data is lost"
            ),
            Self::NoPlan(error) => format!("the change can't be planned: {error}"),
        })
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
