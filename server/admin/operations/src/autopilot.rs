//! Configures the autopilot (the optional service that commits routine ring changes), sends it requests, and waits for
//! nodes to leave.

use std::time::{Duration, Instant};

pub use reports::autopilot::{Activity, AutopilotAction, AutopilotReport, State};
use reports::names::{list, subject};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, Departure, JsonMethod, NodeOverview, sleep},
};

/// The interval between status polls. Each poll makes a node call all others.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often a leave request is repeated. It is well below the default join delay, but not shorter, because each
/// request is written to the settings and the audit log.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Executes an action on any node, and returns the resulting state.
pub async fn apply(connection: &ClusterConnection, action: &AutopilotAction) -> Result<AutopilotReport, AdminError> {
    let report = connection.ask_in_turn(async |node| node.call_serialized(JsonMethod::Autopilot, action).await).await;
    report.map_err(|failed| match AdminError::from(failed) {
        error if error.kind == ErrorKind::MaybeApplied => error.next("run the command again"),
        error if error.code == "invalid_request" => error.next("quorate autopilot status; quorate ring show"),
        error => error,
    })
}

/// The state from the first node that reports it; `None` if the autopilot is off, or the caller may not see it.
pub async fn status_if_on(connection: &ClusterConnection) -> Option<AutopilotReport> {
    let report =
        connection.ask_hedged(async |node| node.call_serialized(JsonMethod::Autopilot, &AutopilotAction::Status).await);
    report.await.filter(|report: &AutopilotReport| report.activity.state != State::Off)
}

/// Requests a leave, and waits until its nodes may be stopped. `waiting` is called with each new reason to wait.
///
/// The request is repeated meanwhile and at the end, because a node that it applies to may start late or lose its disk.
pub async fn leave_and_wait(
    connection: &ClusterConnection,
    action: &AutopilotAction,
    limit: Option<Duration>,
    mut waiting: impl FnMut(&str),
) -> Result<AutopilotReport, AdminError> {
    let (started, mut last) = (Instant::now(), String::new());
    let (mut selected, mut requested) = (apply(connection, action).await?.selected, Instant::now());
    loop {
        let mut reason = obstacle(connection, &selected).await;
        if reason.is_none() || requested.elapsed() >= REPEAT_INTERVAL {
            match apply(connection, action).await {
                Ok(report) if reason.is_none() && report.selected.iter().all(|id| selected.contains(id)) => {
                    return Ok(AutopilotReport { selected, ..report });
                }
                Ok(report) => selected = report.selected,
                Err(error) if matches!(error.kind, ErrorKind::Unavailable | ErrorKind::MaybeApplied) => {
                    reason = Some(error.message)
                }
                Err(error) => return Err(error),
            }
            requested = Instant::now();
        }
        let reason = reason.unwrap_or_else(|| "another node has joined, and has to leave too".to_owned());
        if limit.is_some_and(|limit| started.elapsed() >= limit) {
            let error = AdminError::new(ErrorKind::Unavailable, format!("{reason}; the request remains in effect"));
            return Err(error.next("run the command again, or cancel it with quorate node join NAME"));
        }
        if reason != last {
            waiting(&reason);
            last = reason;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Why these nodes must not be stopped yet.
async fn obstacle(connection: &ClusterConnection, selected: &[String]) -> Option<String> {
    if selected.is_empty() {
        return None;
    }
    // An older layout may lack a node because it had not joined yet.
    let Some(overview) = connection.overview(&[]).await.filter(|seen| seen.epoch == connection.layout().epoch) else {
        return Some("no node has reported the current ring".to_owned());
    };
    let layout = connection.layout();
    let is_done = |node: &NodeOverview| !node.is_needed && (node.is_gone() || node.departure == Some(Departure::Left));
    let remaining = overview.nodes.iter().filter(|node| selected.contains(&node.id.to_string()) && !is_done(node));
    let name = |node: &NodeOverview| {
        let member = layout.index_of(node.id).and_then(|index| layout.member(index));
        member.map_or_else(|| node.id.to_string(), |member| member.name.clone())
    };
    let names: Vec<String> = remaining.clone().map(name).collect();
    if names.is_empty() {
        return None;
    }
    let silent: Vec<String> = remaining.filter(|node| !node.answered && !node.is_needed).map(name).collect();
    let detail = match status_if_on(connection).await {
        _ if !silent.is_empty() => format!(": no answer from {}; start or force-remove what is down", list(&silent)),
        Some(report) if report.activity.state != State::Idle => format!(": {}", report.activity.message),
        Some(_) | None => String::new(),
    };
    Some(format!("{} not left yet{detail}", subject(&names, "has", "have")))
}
