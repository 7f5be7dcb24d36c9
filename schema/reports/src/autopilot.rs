//! The JSON requests and reports of the `Admin.autopilot` RPC. The autopilot is an optional service in the nodes that
//! commits routine ring changes; its decision logic is in [`dynamo::autopilot`].

use dynamo::{
    autopilot::Wait,
    layout::NODES_MAX,
    operation::{ErrorCode, Failure},
};
use serde::{Deserialize, Serialize};

use crate::units::DURATION_MS_MAX;

/// A request to the autopilot. The reply is always an [`AutopilotReport`]. Nodes are given by name or by address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum AutopilotAction {
    Status,
    /// Turns the autopilot on, or changes its policy. A field that is `None` keeps its current value.
    Set {
        min_nodes: Option<u32>,
        /// How long a node may be dead before it is removed; 0 for `off`.
        remove_dead_after_ms: Option<u64>,
        join_delay_ms: Option<u64>,
    },
    Pause,
    Resume,
    /// Asks these nodes to leave the ring or, with `all_except`, all other nodes.
    Leave {
        nodes: Vec<String>,
        #[serde(default)]
        all_except: bool,
    },
    /// Asks these nodes to stay in the ring, or to rejoin if they have left.
    Join {
        nodes: Vec<String>,
    },
    Maintenance {
        nodes: Vec<String>,
        #[serde(default)]
        undo: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AutopilotReport {
    #[serde(flatten)]
    pub activity: Activity,
    pub leader: Option<String>,
    pub min_nodes: Option<u32>,
    pub remove_dead_after_ms: Option<u64>,
    pub join_delay_ms: u64,
    /// The nodes whose leave is requested and not committed yet.
    pub leaving: Vec<String>,
    pub maintenance: Vec<String>,
    /// The nodes that have not confirmed a change. They get it from their peers when they return.
    pub unconfirmed: Vec<String>,
    /// The ids of the members that a request to leave applies to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub selected: Vec<String>,
    /// The names in a join request that appear in no recent ring layout.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<String>,
    /// The nodes in a join request whose old data is permanently rejected, so they need an empty data directory. The
    /// request stays in effect, because a successor may start later.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub locked_out: Vec<String>,
}

/// What the autopilot is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    pub state: State,
    /// Why it waits or is blocked, as a stable code.
    pub reason: Option<String>,
    pub message: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    #[default]
    Off,
    Paused,
    Idle,
    /// Waiting for a transient condition to end.
    Waiting,
    /// Blocked by a safety check; this may need an operator.
    Blocked,
}

/// A node's report to its peers' autopilots, which request it with `null`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub release: String,
    pub address: String,
    pub unreachable: Vec<u128>,
    /// `None` unless it leads and has finished a round.
    pub activity: Option<Activity>,
}

impl AutopilotAction {
    /// Validates the parts that do not depend on cluster state.
    pub fn check(&self) -> Result<(), Failure> {
        match self {
            Self::Set { min_nodes: Some(count), .. } if !(1..=NODES_MAX).contains(&(*count as usize)) => {
                Err(refused(format!("min-nodes must be between 1 and {NODES_MAX}")))
            }
            Self::Set { remove_dead_after_ms, join_delay_ms, .. }
                if *remove_dead_after_ms.max(join_delay_ms) > Some(DURATION_MS_MAX) =>
            {
                Err(refused("a duration must not exceed 1 year"))
            }
            Self::Leave { nodes, .. } | Self::Join { nodes } | Self::Maintenance { nodes, .. }
                if nodes.is_empty() || nodes.iter().any(String::is_empty) =>
            {
                Err(refused("a node name is missing"))
            }
            _ => Ok(()),
        }
    }
}

impl Activity {
    pub fn new(state: State, reason: &str, message: impl Into<String>) -> Self {
        let reason = matches!(state, State::Waiting | State::Blocked).then(|| reason.to_owned());
        Self { state, reason, message: message.into() }
    }
}

impl From<Wait> for Activity {
    fn from(wait: Wait) -> Self {
        let state = match wait {
            Wait::Off => State::Off,
            Wait::Paused => State::Paused,
            Wait::NotLeader(_)
            | Wait::Behind
            | Wait::Rebalancing { .. }
            | Wait::JoinDelay { .. }
            | Wait::Unconfirmed(_)
            | Wait::Maintenance(_)
            | Wait::RemovalDelay { .. } => State::Waiting,
            _ => State::Blocked,
        };
        Self::new(state, wait.code(), wait.to_string())
    }
}

impl State {
    pub fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Paused => "paused",
            Self::Idle => "idle",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
        }
    }
}

pub fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("{why}; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use super::{AutopilotAction, DURATION_MS_MAX};

    #[test]
    fn values_outside_the_bounds_are_refused() {
        let accepts = |count, remove_dead_after_ms, join_delay_ms| {
            AutopilotAction::Set { min_nodes: Some(count), remove_dead_after_ms, join_delay_ms }.check().is_ok()
        };
        assert!(accepts(1, Some(0), Some(0)) && accepts(65_535, Some(DURATION_MS_MAX), Some(DURATION_MS_MAX)));
        assert!(!accepts(0, None, None) && !accepts(65_536, None, None));
        assert!(!accepts(3, Some(DURATION_MS_MAX + 1), None) && !accepts(3, None, Some(DURATION_MS_MAX + 1)));
        assert!(AutopilotAction::Leave { nodes: Vec::new(), all_except: true }.check().is_err());
    }
}
