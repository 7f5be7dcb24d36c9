//! `quorate status`: whether data or operations are at risk, and the state of every node.

mod clocks;
mod health;
mod isolation;
mod table;
mod warnings;

use std::sync::Arc;

use clap::Args;
use dynamo::{
    ident::NodeId,
    layout::{Layout, MemberState},
};
use futures_util::future::join;
use serde_json::{Value, json};
use server::upgrade_state::{Stage, UpgradeState};

use super::{
    arguments::Cluster,
    client::{self, Change, NodeStatus, Session, StagedPlan, sleep},
    exit::{CommandError, Exit},
    output::{self, Output},
    repair::unknown_node,
    ring::Names,
    upgrade,
};
use clocks::ClockOffset;
use health::{Health, OwnerCoverage};
use isolation::Isolation;

/// Show whether data or operations are at risk, and the state of every node.
#[derive(Debug, Args)]
#[command(
    after_help = "The first line says whether anything is at risk, for how many partitions, and what to do. Every node that the ring needs is asked.
PEERS is the state of the other nodes by its own traffic, GOSSIP the one that the members report to each other.

Exit code 0: every node that owns data serves. 6: one does not, and operations succeed. 12: operations fail, because too few owners of
some partitions answer. With --output json it is 6 in both cases, for the list of nodes does not say more; --summary does. With --node:
0 while these nodes accept operations, whatever the state of the others; 6 otherwise. For health checks.

Examples:
  quorate status
  quorate status --node node-1
  quorate status --summary --output json
  quorate status --counters"
)]
pub struct Status {
    /// Only this node, without the state of the cluster; may be given several times.
    #[arg(long, value_name = "NAME")]
    node: Vec<String>,

    /// Only whether anything is at risk, an unfinished upgrade, the staged changes, and what moves.
    #[arg(long, conflicts_with_all = ["node", "counters"])]
    summary: bool,

    /// Also show every counter of every node.
    #[arg(long)]
    counters: bool,

    #[command(flatten)]
    cluster: Cluster,
}

struct ClusterReport {
    layout: Arc<Layout>,
    nodes: Vec<NodeStatus>,
    losses: OwnerCoverage,
    apart: Option<Isolation>,
    staging: Option<StagedPlan>,
    deviations: Vec<ClockOffset>,
    /// The nodes that have left or were replaced.
    departed: Vec<NodeId>,
    upgrade: UpgradeState,
}

impl Status {
    pub fn run(self) -> Result<Exit, CommandError> {
        if !self.node.is_empty() {
            return self.run_for_nodes();
        }
        let found = match client::with_session(&self.cluster, async |session| Ok(query_cluster(session).await)) {
            Err(error) if self.summary && error.exit == Exit::Unavailable => return self.report_unreachable(&error),
            found => found?,
        };
        let staged = found.staging.as_ref().map_or(&[][..], |staging| &staging.staged);
        let judgement = Health::new(&found.layout, &found.nodes, &found.losses, found.apart.as_ref(), staged);
        let exit = match (judgement.is_outage(), are_all_serving(&found)) {
            (true, _) if self.summary || self.cluster.output == Output::Table => Exit::Outage,
            (false, true) => Exit::Done,
            (true, _) | (false, false) => Exit::Unavailable,
        };
        match self.cluster.output {
            Output::Json if self.summary => output::print_json(&summary(&found, &judgement))?,
            Output::Json => output::print_json(&found.nodes.iter().map(table::as_json).collect::<Vec<_>>())?,
            Output::Table => self.print(&found, &judgement)?,
        }
        Ok(exit)
    }

    /// No node answers, which is all that a monitor needs to know.
    fn report_unreachable(&self, why: &CommandError) -> Result<Exit, CommandError> {
        let judgement = Health::of_silence(&why.message);
        match self.cluster.output {
            Output::Json => output::print_json(&judgement.as_json())?,
            Output::Table => output::print_line(&judgement)?,
        }
        Ok(Exit::Outage)
    }

    /// The status of single nodes, which must not depend on any other node.
    fn run_for_nodes(&self) -> Result<Exit, CommandError> {
        let nodes = client::with_session(&self.cluster, async |session| match session.nodes(&self.node) {
            Ok(indexes) => Ok(session.status(&indexes).await),
            Err(name) => Err(not_in_the_ring(session, &name).await),
        })?;
        match self.cluster.output {
            Output::Json => output::print_json(&nodes.iter().map(table::as_json).collect::<Vec<_>>())?,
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

    fn print(&self, found: &ClusterReport, judgement: &Health) -> Result<(), CommandError> {
        output::print_line(judgement)?;
        if found.upgrade.stage() != Stage::Complete {
            output::say!("upgrade: {}", found.upgrade.describe())?;
        }
        moves(found).iter().try_for_each(output::print_line)?;
        if self.summary {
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

/// Why the status of this node can't be requested: it waits to join, or the ring has no such node.
async fn not_in_the_ring(session: &Session, name: &str) -> CommandError {
    let staged = session.staging_soon().await.map(|staging| staging.staged).unwrap_or_default();
    match staged.iter().any(|change| matches!(change, Change::Join(member) if member.name == name)) {
        true => CommandError::new(Exit::Unavailable, format!("{name} waits to join the ring, and owns nothing yet"))
            .next("quorate ring plan"),
        false => unknown_node(name),
    }
}

/// Asks all nodes, and then what fails without those that are missing.
async fn query_cluster(session: &Session) -> ClusterReport {
    let overview = async { Some((session.overview(&[]).await?, client::wall_ms())) };
    let (overview, staging) = join(overview, session.staging_soon()).await;
    let mut nodes = session.status(&session.present()).await;
    let layout = session.layout();
    let mut apart = Isolation::of(&layout, &nodes);
    if apart.is_some() {
        sleep(isolation::CONFIRM_AFTER).await;
        nodes = session.status(&session.present()).await;
        apart = Isolation::of(&layout, &nodes);
    }
    let losses = OwnerCoverage::look(session, &layout, &nodes).await;
    let departed = overview.iter().flat_map(|(overview, _)| &overview.nodes).filter(|node| node.departure.is_some());
    let departed = departed.map(|node| node.id).collect();
    let deviations = overview.map(|(overview, here_ms)| clocks::deviations(&layout, &overview, here_ms));
    let upgrade = upgrade::state(session, &nodes);
    ClusterReport {
        layout,
        nodes,
        losses,
        apart,
        staging,
        deviations: deviations.unwrap_or_default(),
        departed,
        upgrade,
    }
}

/// Whether every node that owns data serves and reaches the others. A leaving node may have been stopped when it was
/// done.
fn are_all_serving(found: &ClusterReport) -> bool {
    let is_needed =
        |node: &&NodeStatus| found.layout.member(node.index).is_none_or(|member| member.state == MemberState::Active);
    found.apart.is_none() && found.nodes.iter().filter(is_needed).all(is_serving)
}

fn is_serving(node: &NodeStatus) -> bool {
    node.answer.as_ref().is_ok_and(|answer| answer.state == "serving")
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
                "leaving: {name} does not answer, and has not reported that it handed over everything. Start it until it has; if it is gone for \
                 good: quorate ring stage force-remove {name}"
            )
        })
        .collect();
    let Some(staging) = &found.staging else { return lines };
    if !staging.staged.is_empty() {
        let names = Names::new(&found.layout, &staging.staged);
        let changes: Vec<String> = staging.staged.iter().map(|change| names.describe(change)).collect();
        lines.push(format!("staged: {}; next: quorate ring plan", changes.join("; ")));
    }
    if staging.moving > 0 {
        lines.push(format!(
            "moving: {} partitions at one node change their owners; quorate ring transfers --watch",
            output::grouped(staging.moving)
        ));
    }
    lines
}

/// The state of the cluster and of every node, for programs.
pub(crate) async fn report(session: &Session) -> Value {
    let found = query_cluster(session).await;
    let staged = found.staging.as_ref().map_or(&[][..], |staging| &staging.staged);
    let judgement = Health::new(&found.layout, &found.nodes, &found.losses, found.apart.as_ref(), staged);
    json!({
        "summary": summary(&found, &judgement),
        "nodes": found.nodes.iter().map(table::as_json).collect::<Vec<_>>(),
    })
}

fn summary(found: &ClusterReport, judgement: &Health) -> Value {
    let staging = found.staging.as_ref();
    let staged = staging.map_or(&[][..], |staging| &staging.staged);
    let names = Names::new(&found.layout, staged);
    let waiting = staged.iter().filter_map(|change| match change {
        Change::Join(member) if found.layout.index_of(member.id).is_none() => Some(member.name.as_str()),
        _ => None,
    });
    let mut object = judgement.as_json();
    object["epoch"] = found.layout.epoch.into();
    object["staged"] = staged.iter().map(|change| names.describe(change)).collect();
    object["waiting"] = waiting.collect();
    object["moving"] = staging.map(|staging| staging.moving).into();
    let deviations = found.deviations.iter().map(|one| json!({"node": one.name, "ahead_ms": one.ahead_ms}));
    object["clocks_off"] = deviations.collect();
    object["upgrade"] = upgrade::summary(&found.upgrade);
    object
}
