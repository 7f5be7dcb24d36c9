//! Adds, removes and promotes regions (like Cassandra datacenters), and reports the replication between them. The nodes
//! execute a change by themselves, so waiting for it only polls.

use std::time::{Duration, Instant};

pub use reports::regions::{RegionAction, RegionChange, RegionLink, RegionStatus, RegionsReport};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, JsonMethod, RingRequestError, sleep},
};

/// Initial interval between polls. Each poll reaches every node of every region, so the interval grows as a change goes
/// on.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The request timeout. A request may wait 5 s for an unresponsive region at each of several steps.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The age at which a replication queue counts as stalled rather than a burst: by then, several attempts to send it
/// have timed out or failed.
const STALLED_AFTER_MS: u64 = 30_000;

const STATUS_COMMAND: &str = "quorate region status";

pub async fn status(connection: &ClusterConnection) -> Result<RegionsReport, AdminError> {
    let report =
        connection.ask_in_turn(async |node| node.call_serialized(JsonMethod::Regions, &RegionAction::Status).await);
    report.await.map_err(|failed| match AdminError::from(failed) {
        error if error.kind == ErrorKind::MaybeApplied => {
            AdminError { kind: ErrorKind::Unavailable, ..error }.next("quorate status")
        }
        error => error,
    })
}

/// Starts a change through any node, and returns the state just after.
pub async fn begin(connection: &ClusterConnection, action: &RegionAction) -> Result<RegionsReport, AdminError> {
    let request =
        async |node: quorate::Node| node.timeout(REQUEST_TIMEOUT).call_serialized(JsonMethod::Regions, action).await;
    let failed = match connection.ask_in_turn(request).await {
        Ok(report) => return Ok(report),
        Err(failed) => failed,
    };
    // If the reply to a removal was lost, the next node no longer knows the region.
    if failed.maybe_applied
        && matches!(action, RegionAction::Remove { .. } | RegionAction::ForceRemove { .. })
        && let Ok(report) = status(connection).await
        && has_taken_effect(action, &report)
    {
        return Ok(report);
    }
    Err(with_next_step(failed))
}

/// Waits for the change that [`begin`] returned `report` for. `progress` is called after each poll.
pub async fn wait(
    connection: &ClusterConnection,
    action: &RegionAction,
    mut report: RegionsReport,
    limit: Duration,
    mut progress: impl FnMut(&RegionChange),
) -> Result<RegionsReport, AdminError> {
    let started = Instant::now();
    while let Some(change) = pending(action, &report) {
        progress(change);
        if started.elapsed() >= limit {
            let message = format!("timed out, but the change continues: {}", describe(change));
            return Err(AdminError::new(ErrorKind::Unavailable, message).next(STATUS_COMMAND));
        }
        sleep((started.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        match status(connection).await {
            // This node has not received the change yet.
            Ok(stale) if stale.term < report.term => {}
            Ok(current) => report = current,
            Err(error) if error.kind == ErrorKind::Unavailable => {
                report.change = Some(RegionChange { waiting_for: Some(error.message), ..change.clone() });
            }
            Err(error) => return Err(error),
        }
    }
    if !has_taken_effect(action, &report) {
        return Err(AdminError::new(ErrorKind::Refused, "another command canceled the change").next(STATUS_COMMAND));
    }
    // The change may have ended during the last poll. One more poll makes every node of the new region accept clients.
    if matches!(action, RegionAction::Add { .. }) {
        return Ok(status(connection).await.ok().filter(|current| current.term == report.term).unwrap_or(report));
    }
    Ok(report)
}

/// The change in progress, if this action started it.
pub fn pending<'r>(action: &RegionAction, report: &'r RegionsReport) -> Option<&'r RegionChange> {
    report.change.as_ref().filter(|change| match (action, change.phase.as_str()) {
        (RegionAction::Add { name, .. }, "joining")
        | (RegionAction::Remove { name }, "draining" | "leaving")
        | (RegionAction::Promote { name }, "preparing" | "promoting" | "recovering") => {
            name.eq_ignore_ascii_case(&change.region)
        }
        (RegionAction::ForceRemove { .. }, phase) => phase == "recovering",
        _ => false,
    })
}

/// Looks a region up by its name, in any case.
pub fn find<'r>(report: &'r RegionsReport, name: &str) -> Option<&'r RegionStatus> {
    report.regions.iter().find(|region| region.name.eq_ignore_ascii_case(name))
}

/// "us is joining (40 %)", and what it waits for.
pub fn describe(RegionChange { region, phase, percent, waiting_for }: &RegionChange) -> String {
    let doing = match phase.as_str() {
        "preparing" => "preparing to become the primary",
        "promoting" => "becoming the primary",
        "recovering" => "taking over from the lost primary",
        phase => phase,
    };
    let reason = waiting_for.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    format!("{region} is {doing} ({percent} %){reason}")
}

/// Whether every region has reported, and reaches all others.
pub fn is_connected(report: &RegionsReport) -> bool {
    report.regions.iter().all(|region| region.error.is_none() && region.links.iter().all(|link| link.up))
}

/// Why writes do not reach every region, if they don't.
pub fn interruption(report: &RegionsReport) -> Option<String> {
    if !is_connected(report) {
        let has_nodes_down = report.regions.iter().any(|region| !region.nodes_down.is_empty());
        let alternative = if has_nodes_down { ", or have too many nodes down" } else { "" };
        return Some(format!("some regions can't reach each other{alternative}"));
    }
    let is_stalled =
        |link: &&RegionLink| link.queue_age_ms >= STALLED_AFTER_MS || link.dirty_partitions > 0 && link.error.is_some();
    report.regions.iter().find_map(|from| {
        Some(format!("replication from {} to {} is stalled", from.name, from.links.iter().find(is_stalled)?.region))
    })
}

fn has_taken_effect(action: &RegionAction, report: &RegionsReport) -> bool {
    match action {
        RegionAction::Status => true,
        RegionAction::Add { name, .. } => find(report, name).is_some(),
        RegionAction::Remove { name } => find(report, name).is_none(),
        RegionAction::ForceRemove { names } => names.iter().all(|name| find(report, name).is_none()),
        RegionAction::Promote { name } => report.primary.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(name)),
    }
}

fn with_next_step(failed: RingRequestError) -> AdminError {
    match AdminError::from(failed) {
        error if error.kind == ErrorKind::MaybeApplied => error.next("run the command again"),
        error if matches!(error.code, "invalid_request" | "conflict" | "unavailable") => error.next(STATUS_COMMAND),
        error => error,
    }
}
