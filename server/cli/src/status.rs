//! `quorate status`: whether data or operations are at risk, and the state of every node.

mod table;

use admin::{
    ring::names::Names,
    status::{self, ClusterReport, Health, Progress, are_all_serving, is_serving, warnings},
};
use clap::Args;
use dynamo::{layout::MemberState, staging::Change};
use reports::{names::list, upgrade::Stage};

use super::{
    arguments::Cluster,
    client::{self, NodeStatus},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Show the cluster's health and the state of every node.
#[derive(Debug, Args)]
#[command(
    after_help = "The first line reports whether anything is at risk, how many partitions are affected, and what \
        to do. The command queries every node that the ring depends on. PEERS is a node's view of the others based \
        on its own traffic, and GOSSIP is the view that members report to each other.

The exit code is 0 if every node that owns data is serving, 6 if one is not but operations still succeed, and 12 if \
        operations fail because some partitions have too few reachable owners. With --output json, both cases exit \
        with 6 unless you add --summary.

For health checks, use --node: the exit code is 0 if the given nodes accept operations, regardless of the others, \
        and 6 otherwise.

Examples:
  quorate status
  quorate status --node node-1
  quorate status --summary --output json
  quorate status --counters"
)]
pub struct Status {
    /// Show only this node, without the cluster's health. Can be repeated.
    #[arg(long, value_name = "NAME")]
    node: Vec<String>,

    /// Show only the health summary, any unfinished upgrade, staged changes and transfers.
    #[arg(long, conflicts_with_all = ["node", "counters"])]
    summary: bool,

    /// Also show every node's counters.
    #[arg(long)]
    counters: bool,

    /// Like --node, with the name that QUORATE_NAME or the file in QUORATE_CONFIG gives the local node.
    #[arg(long, conflicts_with_all = ["node", "summary"])]
    local: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Status {
    pub fn run(mut self) -> Result<Exit, CommandError> {
        if self.local {
            self.node.push(super::serve::configured_name()?);
        }
        if !self.node.is_empty() {
            return self.run_for_nodes();
        }
        let found = match client::with_connection(&self.cluster, async |connection| Ok(status::query(connection).await))
        {
            Err(error) if self.summary && error.exit == Exit::Unavailable => return self.report_unreachable(&error),
            found => found?,
        };
        let exit = match (found.health.is_outage(), are_all_serving(&found)) {
            (true, _) if self.summary || self.cluster.output == Output::Table => Exit::Outage,
            (false, true) => Exit::Done,
            (true, _) | (false, false) => Exit::Unavailable,
        };
        match self.cluster.output {
            Output::Json if self.summary => output::print_json(&status::summary(&found))?,
            Output::Json => output::print_json(&status::nodes_as_json(&found.nodes))?,
            Output::Table => self.print(&found)?,
        }
        Ok(exit)
    }

    /// No node answers, which is all that a monitor needs to know.
    fn report_unreachable(&self, why: &CommandError) -> Result<Exit, CommandError> {
        let health = Health::unreachable(&why.message);
        match self.cluster.output {
            Output::Json => output::print_json(&health.as_json())?,
            Output::Table => output::print_line(&health)?,
        }
        Ok(Exit::Outage)
    }

    /// The status of single nodes, which must not depend on any other node.
    fn run_for_nodes(&self) -> Result<Exit, CommandError> {
        let nodes = client::with_connection(&self.cluster, async |connection| {
            Ok(status::query_nodes(connection, &self.node).await?)
        })?;
        match self.cluster.output {
            Output::Json => output::print_json(&status::nodes_as_json(&nodes))?,
            Output::Table => {
                table::nodes(&nodes).print()?;
                warnings::of(&nodes).iter().try_for_each(output::print_line)?;
                if self.counters {
                    table::counters(&nodes).print_below()?;
                }
            }
        }
        // A node with a full disk serves reads and forwards writes, and a restart would free no space.
        let is_well = |node: &NodeStatus| {
            is_serving(node) || node.answer.as_ref().is_ok_and(|answer| answer.state == "read-only")
        };
        Ok(if nodes.iter().all(is_well) { Exit::Done } else { Exit::Unavailable })
    }

    fn print(&self, found: &ClusterReport) -> Result<(), CommandError> {
        output::print_line(&found.health)?;
        if found.upgrade.stage() != Stage::Complete {
            output::say!("upgrade: {}", found.upgrade.describe())?;
        }
        if let Some(report) = &found.autopilot {
            output::print_line(crate::autopilot::headline(report))?;
        }
        moves(found).iter().try_for_each(output::print_line)?;
        print_progress(found)?;
        if self.summary {
            // The full output has this among its warnings.
            let awaited = status::reaping_waits_for(&found.nodes);
            if !awaited.is_empty() {
                output::say!("reaping: waiting for {}", list(&awaited))?;
            }
            return Ok(());
        }
        output::print_line("")?;
        table::nodes(&found.nodes).print()?;
        table::hints(&found.layout, &found.nodes).print_below()?;
        found.deviations.iter().try_for_each(|deviation| output::say!("warning: {deviation}"))?;
        warnings::of(&found.nodes).iter().try_for_each(output::print_line)?;
        if self.counters {
            table::counters(&found.nodes).print_below()?;
        }
        Ok(())
    }
}

fn print_progress(report: &ClusterReport) -> Result<(), CommandError> {
    let Progress { sync, hints, moves } = Progress::of(report);
    for (what, estimate) in [("copying partitions", moves), ("catching up", sync), ("delivering hints", hints)] {
        if let Some(estimate) = estimate {
            output::say!("{what}: {estimate}")?;
        }
    }
    Ok(())
}

/// Staged changes, moves, and nodes that stopped before they had left; each line with the next step.
fn moves(found: &ClusterReport) -> Vec<String> {
    let is_leaving = |node: &&NodeStatus| {
        let member = found.layout.member(node.index).filter(|member| member.state == MemberState::Leaving);
        member.is_some_and(|member| !found.departed.contains(&member.id))
    };
    let unfinished = found.nodes.iter().filter(|node| node.answer.is_err()).filter(is_leaving);
    let mut lines: Vec<String> = unfinished
        .map(|NodeStatus { name, .. }| {
            format!(
                "leaving: {name} is not responding and has not confirmed its handover. Start it and let it finish \
                 or, if it is permanently lost, run quorate ring stage force-remove {name}"
            )
        })
        .collect();
    // A single one is locked out automatically, unless reaping is off or waits for another node too.
    if !found.replaced.is_empty()
        && (found.replaced.len() > 1 || status::reaping_waits_for(&found.nodes) != found.replaced)
    {
        lines.push(format!(
            "replaced: {} will stay in the ring until locked out. If their data is permanently lost, run quorate reap \
             --yes --only-lock-out once all other nodes respond",
            list(&found.replaced)
        ));
    }
    let Some(staging) = &found.staging else { return lines };
    if !staging.staged.is_empty() {
        let names = Names::new(&found.layout, &staging.staged);
        let changes: Vec<String> = staging.staged.iter().map(|change| names.describe(change)).collect();
        let next = if found.autopilot.is_some() { "" } else { "; next: quorate ring plan" };
        lines.push(format!("staged: {}{next}", changes.join("; ")));
    }
    if staging.staged.iter().any(|change| matches!(change, Change::Join(_))) {
        lines.push("joining: if a new node is gone, cancel its join with quorate ring stage undo NAME".to_owned());
    }
    if staging.moving > 0 {
        lines.push(format!(
            "moving: {} partitions on one node are changing owners; see quorate ring transfers --watch",
            output::grouped(staging.moving)
        ));
    }
    lines
}
