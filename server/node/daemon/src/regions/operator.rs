//! Handles the `Admin.regions` RPC, with which operators add, remove and promote regions and query their status.

use control::regions::{Command, Host, LinkReport, Membership, Phase, Region, RegionList, Report};
use dynamo::operation::{ErrorCode, Failure};
use reports::regions::{RegionAction, RegionChange, RegionLink, RegionStatus, RegionsReport};

use super::Shared;

pub(super) async fn answer(replicator: &Shared, action: RegionAction) -> Result<RegionsReport, Failure> {
    let command = match action {
        RegionAction::Status => return Ok(status(replicator).await),
        RegionAction::Add { name, endpoints, this_region, this_endpoints } => Command::Add {
            name,
            endpoints: parse(&endpoints)?,
            own_name: this_region,
            own_endpoints: parse(&this_endpoints)?,
        },
        RegionAction::Remove { name } => Command::Remove { name },
        RegionAction::ForceRemove { names } => Command::ForceRemove { names },
        RegionAction::Promote { name } => Command::Promote { name },
    };
    let node = &replicator.host().node;
    node.membership.check_not_restoring()?;
    // A joining region may not have received the user table yet, and would treat every caller as an operator.
    if node.membership.regions.get().is_some_and(|known| known.list.phase(known.me) == Some(Phase::Joining)) {
        let message = "this region is still joining; nothing was changed. Send the command to an active region";
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    replicator.command(command).await.map_err(|failure| match failure.code {
        // This error is about the other region's endpoints, not the caller's connection.
        ErrorCode::WrongCluster => Failure { code: ErrorCode::InvalidRequest, ..failure },
        _ => failure,
    })?;
    Ok(status(replicator).await)
}

fn parse(endpoints: &[String]) -> Result<Vec<String>, Failure> {
    let parsed: Result<_, String> = endpoints.iter().map(|endpoint| wire::endpoint(endpoint)).collect();
    parsed.map_err(|why| Failure::new(ErrorCode::InvalidRequest, format!("{why}; nothing was changed")))
}

async fn status(replicator: &Shared) -> RegionsReport {
    let Some(asked) = replicator.host().membership() else { return RegionsReport::default() };
    let reports = replicator.survey(&asked.list.regions.iter().map(|region| region.id).collect::<Vec<_>>()).await;
    // Querying the regions may have returned a newer list of regions.
    let known = replicator.host().membership().unwrap_or(asked);
    let Membership { me, list } = &*known;
    let progress = replicator.progress(list, &reports);
    let report_of = |region: &Region| match reports.iter().find(|(id, _)| *id == region.id) {
        Some((_, report)) => report.clone().map_err(|failure| failure.message.into_owned()),
        None => Err("it was added a moment ago".to_owned()),
    };
    RegionsReport {
        this_region: list.region(*me).map(|region| region.name.clone()),
        primary: Some(list.name(list.primary).to_owned()),
        term: list.term,
        change: list.change.map(|change| RegionChange {
            region: list.name(change.region).to_owned(),
            phase: change.phase.word().to_owned(),
            percent: progress.permille / 10,
            waiting_for: progress.obstacle,
        }),
        regions: list.regions.iter().map(|region| region_status(list, region, report_of(region))).collect(),
    }
}

fn region_status(list: &RegionList, region: &Region, report: Result<Report, String>) -> RegionStatus {
    let error = report.as_ref().err().cloned();
    let report = report.unwrap_or_default();
    let nodes_down = report.down().map(str::to_owned).collect();
    let nodes_replaced = report.replaced().map(str::to_owned).collect();
    let Report { nodes, records, links, .. } = report;
    let link = |link: LinkReport| {
        Some(RegionLink {
            region: list.region(link.region)?.name.clone(),
            up: link.is_up,
            error: link.error,
            round_trip_ms: link.round_trip_ms,
            queued_records: link.queued_records,
            queued_bytes: link.queued_bytes,
            queue_age_ms: link.queue_age_ms,
            dirty_partitions: link.dirty_partitions,
            sync_age_ms: link.sync_age_ms,
            sent_records: link.sent_records,
            synced_records: link.synced_records,
        })
    };
    RegionStatus {
        name: region.name.clone(),
        state: list.phase(region.id).map_or("active", Phase::word).to_owned(),
        endpoints: if region.endpoints.is_empty() { &region.ring.addresses } else { &region.endpoints }.clone(),
        error,
        nodes_up: nodes,
        nodes_down,
        nodes_replaced,
        records,
        links: links.into_iter().filter_map(link).collect(),
    }
}
