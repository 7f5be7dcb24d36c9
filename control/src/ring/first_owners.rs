//! Reorders the owners of a ring whose first owners do not suit it ([`FirstOwners`]): one that an earlier release has
//! planned, or whose zones have turned out to be far apart. The change moves no data.

use std::{sync::Arc, time::Duration};

use dynamo::{
    autopilot::leader, operation::Failure, planner::FirstOwners, rebalance_progress::RebalanceProgress,
    upgrade::Feature,
};

use super::commit::{announce, decide};
use crate::{
    ClusterState, Host,
    survey::{catch_up, collect_reports},
};

const LOG: &str = "server::ring::first_owners";

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// For how many polls the distance between the nodes must stay the same. The first round trips of a connection, and
/// those of a starved machine, can be long.
const STEADY_POLLS: u32 = 10;

/// On the ring's leading node, commits the order that suits the distance between the nodes. Never returns.
pub async fn run(host: &impl Host) {
    let (mut measured, mut polls, mut suited) = (None, 0, None);
    loop {
        host.sleep(POLL_INTERVAL).await;
        let layout = host.layout();
        let leads =
            leader(&layout, |node| node == host.id() || !host.is_down(node)).is_some_and(|it| it.id == host.id());
        let wanted = if host.has_distant_peers() { FirstOwners::Spread } else { FirstOwners::Shared };
        let seen = (leads && host.check_enabled(Feature::SharedFirstOwners).is_ok()).then_some((layout.epoch, wanted));
        polls = if std::mem::replace(&mut measured, seen) == seen { polls + 1 } else { 0 };
        if polls < STEADY_POLLS || seen.is_none() || seen == suited {
            continue;
        }
        polls = 0;
        match reorder(&host.fork(), wanted).await {
            Ok(is_as_wanted) => suited = seen.filter(|_| is_as_wanted),
            Err(failure) => tracing::debug!(target: LOG, why = %failure.message, "the owners were not reordered"),
        }
    }
}

/// Proposes the wanted order, and returns whether the ring had it already. It waits while a partition moves or a node
/// is away, and while changes are staged, because it would outdate their plan.
pub async fn reorder(host: &impl Host, wanted: FirstOwners) -> Result<bool, Failure> {
    let layout = host.layout();
    let current = Arc::clone(&layout);
    if host.offload(move |_| current.reordered(wanted, &RebalanceProgress::Unknown).is_none()).await {
        return Ok(true);
    }
    let survey = collect_reports(host).await?;
    catch_up(host, survey.epoch()).await;
    let (progress, current) = (survey.rebalance_progress(&layout), Arc::clone(&layout));
    let is_quiet = survey.away.is_empty() && survey.staged.pending(&layout).is_empty() && progress.are_stable(&layout);
    if is_quiet
        && host.ring().epoch() == layout.epoch
        && let Some(next) = host.offload(move |_| current.reordered(wanted, &progress)).await
    {
        let decided = decide(host, layout, &next).await?;
        if !decided.is_conflict {
            tracing::info!(target: LOG, epoch = decided.epoch, "{}", decided.changes.join("; "));
        }
        announce(host).await;
    }
    Ok(false)
}
