//! `quorate status`: whether data or operations are at risk, and the state of every node.

mod table;

use admin::{
    indexes::Build,
    ring::names::Names,
    status::{
        self, ClusterReport, Health, Progress, are_all_serving, is_serving, membership,
        warnings::{self, Finding},
    },
};
use clap::Args;
use reports::{names::list, upgrade::Stage};

use super::{
    arguments::Cluster,
    client::{self, NodeStatus},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Maximum number of joining nodes listed. A large scale-up stages hundreds of joins, and a line for each would bury
/// the rest of the output.
const JOINERS_LISTED_MAX: usize = 5;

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
        self.cluster.output.show(&health.as_json(), || output::print_line(&health))?;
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
                warnings::findings(&nodes).iter().try_for_each(output::print_line)?;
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
        if let Some(retention) = found.change_log_ms.map(|ms| output::duration(ms / 1_000)) {
            output::say!(
                "change log: all buckets, kept for {retention}; backups read it, and quorate disk shows its size"
            )?;
        }
        output::print_line("")?;
        table::nodes(&found.nodes).print()?;
        table::hints(&found.layout, &found.nodes).print_below()?;
        found.deviations.iter().map(warnings::of_clock).try_for_each(output::print_line)?;
        warnings::findings(&found.nodes).iter().try_for_each(output::print_line)?;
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
    for Build { bucket, name, progress } in &report.building_indexes {
        output::say!("building index: {name} of {bucket}, {}", crate::index::percent(*progress))?;
    }
    Ok(())
}

/// Staged changes, moves, and nodes that died during one; each line with the next step.
fn moves(found: &ClusterReport) -> Vec<String> {
    let mut lines: Vec<String> = membership::findings(found).iter().map(Finding::without_code).collect();
    let Some(staging) = &found.staging else { return lines };
    let has_dead_joiner = !membership::dead_staged_joiners(found).is_empty();
    if !staging.staged.is_empty() {
        let names = Names::new(&found.layout, &staging.staged);
        let changes: Vec<String> = staging.staged.iter().map(|change| names.describe(change)).collect();
        let next = if found.autopilot.is_some() || has_dead_joiner { "" } else { "; next: quorate ring plan" };
        lines.push(format!("staged: {}{next}", changes.join("; ")));
    }
    // A node that hangs still accepts connections, and changes that conflict have no plan that would probe it.
    for member in membership::staged_joiners(found).filter(|_| !has_dead_joiner).take(JOINERS_LISTED_MAX) {
        let command = membership::undo_command(found, member);
        lines.push(format!("joining: if {} is gone, cancel its join with {command}", member.name));
    }
    if staging.moving > 0 {
        lines.push(format!(
            "moving: {} partitions on one node are changing owners; see quorate ring transfers --watch",
            output::grouped(staging.moving)
        ));
    }
    lines
}
