//! `quorate region status`: the regions, and the replication lag in each direction.

use std::io;

use admin::regions::{self, RegionStatus, RegionsReport};
use reports::names::subject;

use crate::{
    arguments::Cluster,
    client,
    exit::{CommandError, Exit},
    output::{self, Rows},
};

pub(super) fn run(cluster: &Cluster) -> Result<Exit, CommandError> {
    let report = query(cluster)?;
    cluster.output.show(&report, || print(&report))?;
    Ok(if regions::interruption(&report).is_none() { Exit::Done } else { Exit::Unavailable })
}

pub(super) fn query(cluster: &Cluster) -> Result<RegionsReport, CommandError> {
    client::with_connection(cluster, async |connection| Ok(regions::status(connection).await?))
}

pub(crate) fn print(report: &RegionsReport) -> io::Result<()> {
    let Some(here) = &report.this_region else {
        return output::print_line(match report.term {
            0 => "this cluster has no regions\nnext: quorate region add NAME ENDPOINT --this-region NAME",
            _ => "this region was removed and refuses clients; you can stop its nodes",
        });
    };
    let is_degraded = |it: &RegionStatus| !it.nodes_down.is_empty() || it.links.iter().any(|link| link.error.is_some());
    match (regions::interruption(report), report.regions.len()) {
        (Some(problem), _) => output::say!("AT RISK: {problem}; this is {here}")?,
        (None, _) if report.regions.iter().any(is_degraded) => {
            output::say!("AT RISK: the regions are connected, but see the warnings; this is {here}")?;
        }
        (None, 1) => output::say!("OK: {here} is the only region")?,
        (None, count) => output::say!("OK: {count} regions are connected; this is {here}")?,
    }
    if let Some(change) = &report.change {
        output::print_line(regions::describe(change))?;
    }
    region_rows(report).print_below()?;
    link_rows(report).print_below()?;
    let warnings: Vec<String> = report.regions.iter().flat_map(warnings).collect();
    if warnings.is_empty() { Ok(()) } else { output::say!("\nwarning: {}", warnings.join("\nwarning: ")) }
}

fn region_rows(report: &RegionsReport) -> Rows {
    let mut rows = Rows::new("REGION | ROLE | STATE | >NODES UP | >RECORDS | ENDPOINTS");
    for RegionStatus { name, state, endpoints, error, nodes_up, nodes_down, records, .. } in &report.regions {
        let role = if report.primary.as_ref() == Some(name) { "primary" } else { "secondary" };
        let total = *nodes_up as usize + nodes_down.len();
        let [state, nodes, records] = match error {
            Some(_) => ["unreachable", "-", "-"].map(str::to_owned),
            None => [state.clone(), format!("{nodes_up} of {total}"), output::grouped(*records)],
        };
        rows.push([name.clone(), role.to_owned(), state, nodes, records, endpoints.join(",")]);
    }
    rows
}

fn link_rows(report: &RegionsReport) -> Rows {
    let mut rows = Rows::new("FROM | TO | LINK | >ROUND TRIP | >LAG | >QUEUED | >DIRTY | >LAST SYNC");
    let link = |from: &RegionStatus, to: &RegionStatus| from.links.iter().find(|it| it.region == to.name).cloned();
    for from in &report.regions {
        for to in report.regions.iter().filter(|to| to.name != from.name) {
            // The sender knows its queue, and the receiver its last sync. Either may be unreachable.
            let [state, round_trip, lag, queued, dirty] = match link(from, to) {
                None => ["unknown", "-", "-", "-", "-"].map(str::to_owned),
                Some(link) => [
                    if link.up { "up" } else { "down" }.to_owned(),
                    if link.up { time(link.round_trip_ms) } else { "-".to_owned() },
                    time(link.queue_age_ms),
                    output::bytes(link.queued_bytes),
                    output::grouped(link.dirty_partitions),
                ],
            };
            let synced = link(to, from).filter(|link| link.sync_age_ms > 0 && to.state != "joining");
            let synced = synced.map_or_else(|| "-".to_owned(), |link| format!("{} ago", time(link.sync_age_ms)));
            rows.push([from.name.clone(), to.name.clone(), state, round_trip, lag, queued, dirty, synced]);
        }
    }
    rows
}

fn warnings(region: &RegionStatus) -> impl Iterator<Item = String> {
    let RegionStatus { name, error, nodes_down, nodes_replaced, links, .. } = region;
    let replaced = nodes_replaced.iter().map(move |node| {
        format!(
            "reaping waits for {node} in {name}, which was replaced. If its data is lost, run quorate reap --yes \
             --only-lock-out in {name}"
        )
    });
    let down = (!nodes_down.is_empty()).then(|| format!("in {name}, {} down", subject(nodes_down, "is", "are")));
    let links = links.iter().filter_map(move |it| Some(format!("{name} to {}: {}", it.region, it.error.as_ref()?)));
    error.clone().into_iter().chain(down).chain(replaced).chain(links)
}

fn time(duration_ms: u64) -> String {
    if duration_ms < 1_000 { format!("{duration_ms} ms") } else { output::duration(duration_ms / 1_000) }
}
