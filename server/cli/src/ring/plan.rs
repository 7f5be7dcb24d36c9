//! `quorate ring plan`: previews the effect of the staged ring changes. It can also compute the partition assignment
//! for a hypothetical list of nodes or changes, with or without a running cluster. It changes nothing.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use admin::{
    AdminError,
    ring::{
        members::{self, Changes, NodeList, NodeSpec, new_weight},
        percent,
        plan::{as_json, simulate},
        staged_plan::{StagingReport, query},
    },
};
use clap::Args;
use daemon::config::Source;
use dynamo::{
    layout::{Layout, PARTITION_BITS_MAX, REPLICAS_MAX},
    planner::{Balance, Plan},
};
use reports::tolerance;

use super::{
    CLUSTER_IMAGINED,
    show::{active, name},
    staged_plan::{self, balance, zone_cost},
};
use crate::{
    arguments::Cluster,
    client::{self, LoadRange},
    exit::{CommandError, Exit},
    output::{self, Rows},
};

const REPLICAS_DEFAULT: u8 = 3;

/// The maximum number of nodes that a table lists; with more, only the summary is printed.
const ROWS_MAX: usize = 100;

/// Preview the staged changes and print the command that commits them.
#[derive(Debug, Args)]
#[command(
    after_help = "With --node, --config or --live, the command plans a hypothetical layout for a list of nodes and \
        ignores the staged changes.

Examples:
  quorate ring plan
  quorate ring plan --node n1,zone=a --node n2,zone=b --node n3,zone=c,weight=200
  quorate ring plan --node count=34,zone=a --node count=33,zone=b --node count=33,zone=c --replicas 3
  quorate ring plan --config node.toml --add n4,zone=d
  quorate ring plan --live --leave n2 --reweight n1=300"
)]
pub struct PlanCommand {
    /// A node, such as name=n1,zone=a,weight=200, or several, such as count=10,zone=a. By default, each node has weight
    /// 100 and its own zone.
    #[arg(long = "node", value_name = "NODE")]
    nodes: Vec<NodeSpec>,

    /// Take the nodes from the [cluster] table of a node's configuration file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "live"])]
    config: Option<PathBuf>,

    /// Take the nodes and their current layout from the running cluster.
    #[arg(long, conflicts_with = "nodes")]
    live: bool,

    #[command(flatten)]
    changes: ChangeArguments,

    /// Number of owners per key. Default: the value in the file or the cluster, or 3.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICAS_MAX)))]
    replicas: Option<u8>,

    /// Plan for 2^BITS partitions. Default: chosen from the number of nodes.
    #[arg(long, value_name = "BITS", value_parser = clap::value_parser!(u8).range(0..=i64::from(PARTITION_BITS_MAX)))]
    partition_bits: Option<u8>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Changes to a list of nodes.
#[derive(Debug, Default, Args)]
struct ChangeArguments {
    /// Add a node, in the same format as --node.
    #[arg(long, value_name = "NODE")]
    add: Vec<NodeSpec>,

    /// Remove a node after it hands over its data.
    #[arg(long, value_name = "NAME")]
    leave: Vec<String>,

    /// Remove a lost node, which can't hand over its data.
    #[arg(long, value_name = "NAME")]
    remove: Vec<String>,

    /// Change a node's weight.
    #[arg(long, value_name = "NAME=WEIGHT", value_parser = new_weight)]
    reweight: Vec<(String, u32)>,
}

impl ChangeArguments {
    fn to_changes(&self) -> Changes {
        Changes {
            add: self.add.clone(),
            leave: self.leave.clone(),
            remove: self.remove.clone(),
            reweight: self.reweight.clone(),
        }
    }
}

impl PlanCommand {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        if !self.live && self.config.is_none() && self.nodes.is_empty() {
            return self.staged();
        }
        let (base, layout) = self.base()?;
        let (plan, old) = simulate(base, layout, &self.changes.to_changes(), self.replicas, self.partition_bits)?;
        self.cluster.output.show(&as_json(&plan, old.as_ref()), || print(&plan, old.as_ref()))?;
        Ok(Exit::Done)
    }

    fn staged(self) -> Result<Exit, CommandError> {
        if !self.changes.to_changes().is_empty() || self.replicas.is_some() || self.partition_bits.is_some() {
            return Err(CommandError::usage("these options need a list of nodes to change; --live uses the cluster's")
                .next("add --live, or use quorate ring stage to prepare changes that can be committed"));
        }
        client::with_connection(&self.cluster, async |connection| {
            let StagingReport { staging, names } = query(connection).await?;
            staged_plan::print(self.cluster.output, &staging, &names)
        })
    }

    /// The nodes from which a plan starts, with their layout if they have one.
    fn base(&self) -> Result<(NodeList, Option<Layout>), CommandError> {
        let cluster = CLUSTER_IMAGINED.to_owned();
        if self.live {
            let layout = client::layout(&self.cluster)?;
            let layout = Layout::clone(&layout);
            let members = layout.members.clone();
            return Ok((NodeList { cluster, replicas: layout.replicas, members }, Some(layout)));
        }
        if let Some(path) = &self.config {
            return Ok((read_nodes(path)?, None));
        }
        let mut nodes = Vec::new();
        members::append(CLUSTER_IMAGINED, &mut nodes, &self.nodes)?;
        Ok((NodeList { cluster, replicas: REPLICAS_DEFAULT, members: nodes }, None))
    }
}

fn print(plan: &Plan, old: Option<&Layout>) -> Result<(), CommandError> {
    let (layout, summary) = (&plan.layout, &plan.summary);
    if layout.members.len() <= ROWS_MAX {
        rows(plan).print()?;
    }
    let zones = layout.members.iter().map(|member| member.zone.as_str()).collect::<BTreeSet<_>>().len();
    output::say!(
        "\n{} nodes in {zones} zones, {} partitions with {} owners each{}",
        output::grouped(layout.members.len() as u64),
        output::grouped(layout.partitions()),
        u64::from(layout.replicas).min(summary.slots / u64::from(layout.partitions()).max(1)),
        if layout.replicas > active(layout) { " (fewer nodes than replicas)" } else { "" },
    )?;
    output::say!("balance   {}", balance(loads(summary.balance)))?;
    if let Some(before) = summary.balance_before {
        output::say!("  before  {}", balance(loads(before)))?;
    }
    let zones = zone_cost(zones, loads(summary.balance), loads(summary.balance_by_weight));
    output::say!("zones     {zones}")?;
    if old.is_some() {
        output::say!("moves     {}", moves(plan))?;
        if summary.orphaned > 0 {
            output::say!(
                "DANGER    {} partitions lose every owner: their data would be lost",
                output::grouped(summary.orphaned)
            )?;
        }
        if summary.below_quorum > 0 {
            output::say!(
                "warning   {} partitions lose a majority of their owners: quorum operations on them fail until the \
                 data is copied",
                output::grouped(summary.below_quorum)
            )?;
        }
    }
    for warning in tolerance::warnings(old, layout) {
        output::say!("warning   {warning}")?;
    }
    Ok(())
}

fn rows(plan: &Plan) -> Rows {
    let mut rows =
        Rows::new("NODE | ZONE | >WEIGHT | >BEFORE | >PARTITIONS | >COORDINATES | >RECEIVES | >SHARE | >OF IDEAL");
    for (member, node) in plan.layout.members.iter().zip(&plan.summary.nodes) {
        rows.push([
            name(member, &[]),
            member.zone.clone(),
            member.weight.to_string(),
            output::grouped(node.before),
            output::grouped(node.partitions),
            output::grouped(node.coordinated),
            output::grouped(node.gained),
            format!("{:.1} %", percent(u64::from(node.partitions), plan.summary.slots)),
            if node.ideal > 0.0 { format!("{:.3}", f64::from(node.partitions) / node.ideal) } else { "-".to_owned() },
        ]);
    }
    rows
}

/// As a node of the cluster reports them.
fn loads(balance: Balance) -> LoadRange {
    LoadRange { max: balance.max, min: balance.min }
}

fn moves(plan: &Plan) -> String {
    let summary = &plan.summary;
    format!(
        "{} of {} slots ({:.1} %); no plan could move fewer than {}",
        output::grouped(summary.moved),
        output::grouped(summary.slots),
        percent(summary.moved, summary.slots),
        output::grouped(summary.moved_lower_bound),
    )
}

/// Reads the members from a configuration file.
fn read_nodes(path: &Path) -> Result<NodeList, AdminError> {
    let config = Source::defaults().file(path).load().map_err(|error| {
        AdminError::invalid(error.to_string()).next(format!("quorate config check {}", path.display()))
    })?;
    let members = config
        .members()
        .into_iter()
        .map(|node| members::member(&config.cluster.name, node.name, node.zone, node.weight, vec![node.address]))
        .collect();
    Ok(NodeList { cluster: config.cluster.name, replicas: config.cluster.replicas, members })
}

#[cfg(test)]
mod tests {
    use super::read_nodes;

    #[test]
    fn the_nodes_of_a_configuration_file_are_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = r#"
            name = "n1"
            [cluster]
            name = "shop"
            replicas = 2
            secret = "long enough for a test"
            members = [
                { name = "n1", address = "127.0.0.1:7601", zone = "a", weight = 4 },
                { name = "n2", address = "127.0.0.1:7602", zone = "b" },
            ]
        "#;
        std::fs::write(file.path(), text).unwrap();
        let configured = read_nodes(file.path()).unwrap();
        assert_eq!((configured.cluster.as_str(), configured.replicas), ("shop", 2));
        let nodes: Vec<_> = configured.members.iter().map(|node| (node.name.as_str(), node.zone.as_str())).collect();
        assert_eq!(nodes, [("n1", "a"), ("n2", "b")]);
        assert_eq!(configured.members[0].weight, 4);
        std::fs::write(file.path(), "nonsense = 1").unwrap();
        let error = read_nodes(file.path()).unwrap_err();
        assert!(error.message.contains("nonsense") && error.next.is_some(), "{error}");
    }
}
