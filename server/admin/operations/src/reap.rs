//! Purges (*reaps*) tombstones and expired values on an operator's request. It asks the node that leads audits to run
//! one at once, without the usual grace period.

pub mod keys;

use std::time::Duration;

use dynamo::{
    custody::Custody,
    layout::{Member, NodeIndex},
};
pub use reports::reap::ReapRun;
use reports::{names::list, reap::ReapRequest};

use crate::{
    AdminError, ErrorKind,
    client::{ClusterConnection, Error, JsonMethod, sleep},
    format::grouped,
    regions,
    settings::{self, SettingsAction},
};

/// How often the leader is polled for the end of the audit.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of other members that are asked to lead if the first does not respond. Each may cost a timeout.
const BACKUP_LEADERS_MAX: usize = 8;

/// Removes the dead records of one key, one bucket or all buckets, or only counts them, and reports its progress.
pub async fn audit(
    connection: &ClusterConnection,
    bucket: Option<&str>,
    key: Option<&[u8]>,
    dry_run: bool,
    mut progress: impl FnMut(&ReapRun),
) -> Result<ReapRun, AdminError> {
    let layout = connection.layout();
    let mut members = (0..).map(NodeIndex).zip(&layout.members).filter(|(index, _)| layout.is_active(*index));
    let Some(first) = members.next() else {
        return Err(AdminError::failed("the ring has no active node; nothing was removed").next("quorate ring show"));
    };
    let request = ReapRequest::Run { bucket: bucket.map(str::to_owned), key: key.map(<[u8]>::to_vec), dry_run };
    let run = audit_at(connection, first, request.clone(), dry_run, &mut progress).await?;
    let is_unreached = |run: &ReapRun| run.id == 0 && !run.waiting_for.is_empty();
    if run.id == 0 {
        for deputy in members.take(BACKUP_LEADERS_MAX) {
            match audit_at(connection, deputy, request.clone(), dry_run, &mut progress).await {
                Ok(run) if run.id != 0 => return Ok(run),
                Ok(run) if is_unreached(&run) => {}
                // A backup leader refuses to lead if audits need every node.
                Ok(_) | Err(_) => break,
            }
        }
    }
    Ok(run)
}

/// Runs an audit led by one node. The returned run has id 0 if the node did not accept the request.
async fn audit_at(
    connection: &ClusterConnection,
    (index, member): (NodeIndex, &Member),
    mut request: ReapRequest,
    dry_run: bool,
    progress: &mut impl FnMut(&ReapRun),
) -> Result<ReapRun, AdminError> {
    let node = connection.node(index);
    let mut run = ReapRun { dry_run, ..ReapRun::default() };
    loop {
        run = match node.call_serialized(JsonMethod::Reaping, &request).await {
            Ok(run) => run,
            Err(error @ (Error::Connection(_) | Error::Timeout(_))) => {
                ReapRun { is_done: true, error: Some(error.to_string()), waiting_for: vec![member.name.clone()], ..run }
            }
            Err(error) if error.retryable() || matches!(error, Error::Unavailable(_)) => {
                ReapRun { is_done: true, error: Some(format!("{}: {error}", member.name)), ..run }
            }
            Err(error) => return Err(error.into()),
        };
        if run.is_done {
            return Ok(run);
        }
        progress(&run);
        request = ReapRequest::Poll { id: run.id };
        sleep(POLL_INTERVAL).await;
    }
}

/// Why an audit has left dead records behind; empty if it has not.
pub fn obstacles(run: &ReapRun) -> Vec<String> {
    let failure = run.error.iter().map(|error| match &run.waiting_for[..] {
        [] => format!("the audit did not complete: {error}"),
        names => format!("reaping is waiting for {}: {error}", list(names)),
    });
    let counts = [
        (run.differing, "key(s) were kept because their owners disagree or are down; a sync was started"),
        (run.hinted, "key(s) were kept because a hint, a previous owner or an absent node may have an older copy"),
        (run.moving_partitions, "partition(s) were skipped because they are moving"),
    ];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let absent = run.absent.iter().map(|node| {
        let state = if node.is_replaced { "was replaced" } else { "is not responding" };
        format!("{} {state}, and blocks {}", node.name, node.share())
    });
    failure.chain(absent).chain(counts.map(|(count, what)| format!("{} {what}", grouped(count)))).collect()
}

/// Whether an audit should run without first locking out the replaced nodes, which is permanent and needs every other
/// node. Only a ring with custodians (a bounded set of nodes that may hold each partition) can reap anything then.
/// Fails if the regions rule out an audit here.
pub async fn defers_lock_outs(connection: &ClusterConnection) -> Result<bool, AdminError> {
    let has_custodians = has_custodians(connection).await;
    match check_regions(connection).await {
        Ok(()) => Ok(has_custodians && unresponsive_node(connection).await.is_some()),
        Err(error) if has_custodians && error.kind == ErrorKind::Unavailable => Ok(true),
        Err(error) => Err(error),
    }
}

/// Whether audits are known to go on without absent nodes.
pub async fn has_custodians(connection: &ClusterConnection) -> bool {
    let fallbacks = settings::apply(connection, &SettingsAction::List).await.ok().and_then(|it| it.fallbacks?.count);
    Custody { fallbacks }.limits(&connection.layout())
}

async fn unresponsive_node(connection: &ClusterConnection) -> Option<String> {
    let replies = connection.ask(&connection.present(), async |node| node.status().await).await;
    replies.into_iter().find(|reply| reply.answer.is_err()).map(|reply| reply.name)
}

async fn check_regions(connection: &ClusterConnection) -> Result<(), AdminError> {
    let report = regions::status(connection).await?;
    let is_whole = regions::is_connected(&report) && report.regions.iter().all(|it| it.nodes_down.is_empty());
    let (kind, problem) = match &report.primary {
        Some(primary) if report.this_region != report.primary => {
            (ErrorKind::Refused, format!("only {primary}, the primary, reaps for all regions"))
        }
        _ if is_whole && report.change.is_none() => return Ok(()),
        _ => (ErrorKind::Unavailable, "reaping needs every node of every region, and no change of regions".to_owned()),
    };
    Err(AdminError::new(kind, format!("{problem}; nothing was done"))
        .next("quorate region status; to lock out this region's replaced nodes, quorate reap --yes --only-lock-out"))
}

/// The names of the replaced nodes that are not responding and may still hold deleted values. With `locks_out`, all other
/// nodes refuse their data from now on.
pub async fn replaced_nodes(connection: &ClusterConnection, locks_out: bool) -> Result<Vec<String>, AdminError> {
    connection.refresh_overview().await;
    let (layout, mut names) = (connection.layout(), Vec::new());
    if locks_out && !connection.replaced().is_empty() {
        // One node's record of a lock-out spreads to all, so none may be asked unless all respond.
        if let Some(name) = unresponsive_node(connection).await {
            let message = format!("{name} is not responding, so no replaced node was locked out; nothing was removed");
            return Err(AdminError::new(ErrorKind::Unavailable, message).next("quorate status, then try again"));
        }
    }
    for node in connection.replaced() {
        let name = layout.index_of(node).and_then(|at| layout.member(at)).map_or("?", |member| &member.name);
        names.push(name.to_owned());
        if locks_out && let Some(other) = connection.lock_out(node).await.first() {
            let reason = other.answer.as_ref().err().map(ToString::to_string).unwrap_or_default();
            let is_refused = other.answer.as_ref().is_err_and(|error| error.code() == "invalid_request");
            let next = if is_refused { "quorate ring plan" } else { "quorate status, then try again" };
            let message = format!(
                "{} may be locked out now, but {} did not confirm it ({reason}); no key was removed",
                list(&names),
                other.name
            );
            return Err(AdminError::new(ErrorKind::Unavailable, message).next(next));
        }
    }
    Ok(names)
}
