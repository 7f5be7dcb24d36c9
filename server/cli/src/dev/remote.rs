//! `quorate dev --add`, `--kill` and similar options, which change a cluster that another `quorate dev` process runs.
//! They change and display the ring with the same commands that an administrator would use.

use std::{
    io,
    path::Path,
    time::{Duration, Instant},
};

use admin::ring::{names::Names, staged_plan::commit_line};
use clap::Args;
use daemon::config::Source;
use dynamo::layout::{Member, MemberState};
use serde_json::{Value, json};

use super::{arguments_for, control, this_command};
use crate::{
    arguments::{ENDPOINT_DEFAULT, Identity},
    client::{self, Change, ClusterConnection, CommitRequest, StagedPlan, sleep},
    exit::{CommandError, Exit},
    output::{self, Output},
    ring,
    testkit::session::NodeView,
    url,
};

/// A running node on this machine answers far sooner.
const ACCESS_TIMEOUT: Duration = Duration::from_secs(2);

const STAGING_TIMEOUT: Duration = Duration::from_secs(30);

const STAGING_POLL_INTERVAL: Duration = Duration::from_millis(100);

const REBALANCE_TIMEOUT: Duration = Duration::from_secs(600);

/// What can be done to a cluster that another `quorate dev` runs.
#[derive(Debug, Args)]
#[group(id = "play")]
pub(super) struct RemoteArguments {
    /// Add a node to a cluster running in another terminal.
    #[arg(long, conflicts_with_all = ["nodes", "regions", "port", "exit_after_demo", "kill", "start"])]
    add: bool,

    /// With --add, replace this node with the new one.
    #[arg(long, value_name = "NODE", requires = "add")]
    replace: Option<String>,

    /// With --add, the region of the new node. Default: the first.
    #[arg(long, value_name = "REGION", requires = "add", conflicts_with = "replace")]
    region: Option<String>,

    /// Cut a region of a running cluster off from the other regions. Clients still reach it.
    #[arg(long, value_name = "REGION", conflicts_with_all = ["nodes", "regions", "port", "exit_after_demo", "add", "kill", "start"])]
    cut_off: Option<String>,

    /// Reconnect all regions of a running cluster.
    #[arg(long, conflicts_with_all = ["nodes", "regions", "port", "exit_after_demo", "add", "kill", "start", "cut_off"])]
    heal: bool,

    /// Kill a node of a running cluster with SIGKILL to simulate a crash.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["nodes", "regions", "port", "exit_after_demo", "start"])]
    kill: Option<String>,

    /// Restart a killed node of a running cluster.
    #[arg(long, value_name = "NODE", conflicts_with_all = ["nodes", "regions", "port", "exit_after_demo"])]
    start: Option<String>,

    /// Node addresses of the running cluster, or its URL.
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "QUORATE_ENDPOINTS",
        default_value = ENDPOINT_DEFAULT,
        hide_env_values = true,
        value_parser = url::UrlParser
    )]
    endpoints: Vec<client::Url>,

    #[command(flatten)]
    identity: Identity,
}

impl RemoteArguments {
    pub(super) fn is_request(&self) -> bool {
        self.add || self.heal || self.kill.is_some() || self.start.is_some() || self.cut_off.is_some()
    }

    pub(super) async fn send(&self, directory: Option<&Path>) -> Result<Exit, CommandError> {
        let (endpoints, url) = match (directory, url::joined(&self.endpoints)) {
            (Some(directory), _) => (vec![first_address(directory)?], client::Url::default()),
            (None, url) => (url.endpoints.clone(), url),
        };
        let ask = async |request: Value| control::ask(&endpoints, &request).await;
        let nodes = nodes_of(&ask(json!({"do": "status"})).await?)?;
        let refused = |message: String| CommandError::new(Exit::Refused, message);
        let find = |name: &str| {
            nodes
                .iter()
                .find(|node| node.name == name)
                .ok_or_else(|| refused(format!("this cluster has no node {name}")))
        };
        if self.add {
            check_access(url::with_endpoints(url.clone(), endpoints.clone()), &self.identity).await?;
            let joined = nodes_of(&ask(json!({"do": "join", "node": self.replace, "region": self.region})).await?)?;
            let node = joined.last().ok_or_else(|| CommandError::failed("no node was added"))?;
            let added = added(node, &joined, self.replace.as_deref(), url, &self.identity).await;
            return added.map_err(|error| after_start(&node.name, error));
        } else if let Some(name) = &self.kill {
            let Some(process) = find(name)?.process else {
                let next = format!("quorate dev --start {name}, or quorate dev --add --replace {name}");
                return Err(refused(format!("{name} is not running")).next(next));
            };
            ask(json!({"do": "kill", "node": name})).await?;
            let region = &find(name)?.region;
            let running = nodes.iter().find(|it| it.region == *region && it.process.is_some() && it.name != *name);
            killed(name, process, running)?;
        } else if let Some(name) = &self.start {
            let NodeView { process: None, address, .. } = find(name)? else {
                return Err(refused(format!("{name} is already running")));
            };
            ask(json!({"do": "restart", "node": name})).await?;
            output::say!("{name} is serving again on {address} with its existing data")?;
        } else if let Some(region) = &self.cut_off {
            ask(json!({"do": "cut_off", "region": region})).await?;
            let is_inside = |node: &&NodeView| node.region.as_ref().is_some_and(|it| it.eq_ignore_ascii_case(region));
            let address = nodes.iter().find(is_inside).map(|node| node.address.to_string()).unwrap_or_default();
            let quorate = this_command();
            output::say!("{region} is cut off from the other regions; clients still reach it at {address}")?;
            output::say!("\n# next\n{quorate} region status\n{quorate} dev --heal")?;
        } else {
            ask(json!({"do": "heal"})).await?;
            output::print_line("no region is cut off")?;
        }
        Ok(Exit::Done)
    }
}

fn nodes_of(reply: &Value) -> io::Result<Vec<NodeView>> {
    Ok(serde_json::from_value(reply["nodes"].clone())?)
}

fn first_address(directory: &Path) -> Result<String, CommandError> {
    let config = Source::defaults().file(directory.join("n1.toml")).load();
    let config =
        config.map_err(|error| CommandError::usage(format!("the directory does not contain a cluster: {error}")))?;
    // With regions, a node is known by the address of its proxy.
    let member = config.members().into_iter().find(|member| member.name == config.name);
    Ok(member.map_or_else(|| config.listen.to_string(), |member| member.address))
}

/// Fails if the cluster refuses this user, who could then start a node but not commit its join.
async fn check_access(url: client::Url, identity: &Identity) -> Result<(), CommandError> {
    let ask = async {
        let connection = client::connect(&arguments_for(url, identity.clone())).await?;
        let staging = connection.staging().await;
        connection.close().await;
        staging.map_err(CommandError::from)
    };
    match tokio::time::timeout(ACCESS_TIMEOUT, ask).await {
        Ok(Err(error)) if matches!(error.exit, Exit::Refused | Exit::Usage) => Err(error),
        // The node at this address may be the one to replace.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The cluster's "nothing was done" is true only of its last request.
fn after_start(node: &str, error: CommandError) -> CommandError {
    if error.exit == Exit::Done {
        return error;
    }
    let cause = error.message.replace("; nothing was done", "");
    let message = format!("{node} was started and keeps running, but its join is unfinished: {cause}");
    CommandError { message, next: error.next.or_else(|| Some("quorate ring plan".into())), ..error }
}

/// Shows the plan for a new node, commits it, and waits for the rebalance.
async fn added(
    new: &NodeView,
    nodes: &[NodeView],
    replaces: Option<&str>,
    url: client::Url,
    identity: &Identity,
) -> Result<Exit, CommandError> {
    let NodeView { name: node, address, region, .. } = new;
    let (running, ended): (Vec<_>, Vec<_>) =
        nodes.iter().filter(|it| it.region == *region).partition(|it| it.process.is_some());
    let endpoints = running.iter().map(|it| it.address.to_string()).collect();
    output::say!("{node} is running on {address} and has asked to join the ring (serve --join)")?;
    let cluster = arguments_for(url::with_endpoints(url, endpoints), identity.clone());
    let connection = client::connect(&cluster).await?;
    let staging = staged(&connection, node).await?;
    let layout = connection.layout_since(staging.epoch).await;
    connection.close().await;
    let names = Names::new(&layout, &staging.staged);
    let Some(plan) = &staging.plan else { return ring::print_proposal(Output::Table, &staging, &names) };
    output::print_line("\n# quorate ring plan")?;
    ring::print_proposal(Output::Table, &staging, &names)?;
    // Nodes that were replaced, now or earlier, are not needed.
    let is_needed = |name: &&str| {
        let is_active = |member: &Member| member.name == *name && member.state == MemberState::Active;
        Some(*name) != replaces && layout.members.iter().any(is_active)
    };
    let missing: Vec<&str> = ended.iter().map(|it| it.name.as_str()).filter(is_needed).collect();
    let timeout = missing.is_empty().then_some(REBALANCE_TIMEOUT);
    output::say!("\n# {}", commit_line(plan))?;
    // Loss of data is never accepted here: an operator has to type that.
    let commit = CommitRequest { epoch: plan.epoch, plan: plan.hash, accept_loss: false, without_acceptors: false };
    let exit = ring::commit_and_wait(&cluster, commit, timeout).await?;
    if exit != Exit::Done {
        return Ok(exit);
    }
    let connection = client::connect(&cluster).await?;
    // The node that answers may not have received the new layout yet.
    let until = Instant::now() + STAGING_TIMEOUT;
    while connection.layout().epoch < plan.epoch && Instant::now() < until {
        sleep(STAGING_POLL_INTERVAL).await;
    }
    output::print_line("\n# quorate ring show")?;
    let shown = ring::current_table(&connection).await.print();
    connection.close().await;
    shown?;
    if !missing.is_empty() {
        let names = missing.join(" and ");
        output::say!(
            "\n{names} can't be reached: transfers that need them wait until they are restarted (dev --start) or \
             replaced (dev --add --replace)"
        )?;
    }
    Ok(Exit::Done)
}

/// Waits until the join of a node is staged.
async fn staged(connection: &ClusterConnection, node: &str) -> Result<StagedPlan, CommandError> {
    let began = Instant::now();
    loop {
        let staging = connection.staging().await?;
        let is_known = |change: &Change| matches!(change, Change::Join(member) if member.name == node);
        if staging.staged.iter().any(is_known) {
            return Ok(staging);
        }
        if began.elapsed() > STAGING_TIMEOUT {
            let message = format!("{node} was not staged within {} s", STAGING_TIMEOUT.as_secs());
            return Err(CommandError::new(Exit::Unavailable, message).next("quorate status; quorate ring plan"));
        }
        sleep(STAGING_POLL_INTERVAL).await;
    }
}

/// Prints what to try after a node was killed.
fn killed(node: &str, process: u32, running: Option<&NodeView>) -> Result<(), CommandError> {
    output::say!("{node} was killed (SIGKILL to process {process}); its data is still on disk\n\n# next")?;
    if let Some(NodeView { address, .. }) = running {
        output::say!("export QUORATE_ENDPOINTS={address}   # a running node")?;
    }
    let quorate = this_command();
    let next = [
        ("kv get greeting".to_owned(), "reads and writes continue without it".to_owned()),
        ("status".to_owned(), "how the other nodes see it".to_owned()),
        (format!("dev --start {node}"), "restart it with its data".to_owned()),
        (format!("dev --add --replace {node}"), "or replace it with a new node".to_owned()),
    ];
    for (line, meaning) in next {
        output::say!("{:<40}  # {meaning}", format!("{quorate} {line}"))?;
    }
    Ok(())
}
