//! `quorate dev --add`, `--kill` and similar options, which change a cluster that another `quorate dev` process runs.
//! They change and display the ring with the same commands that an administrator would use.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use admin::ring::{names::Names, staged_plan::commit_line};
use clap::Args;
use daemon::config::Source;
use dynamo::layout::{Member, MemberState};

use super::{
    arguments_for,
    control::{self, Reply, Request},
    this_command,
};
use crate::{
    arguments::{ENDPOINT_DEFAULT, Identity},
    client::{self, Change, ClusterConnection, CommitRequest, StagedPlan, sleep},
    exit::{CommandError, Exit},
    output::{self, Output},
    ring, url,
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
    pub(super) fn request(&self) -> Option<Request> {
        match (self.add, &self.kill, &self.start) {
            (true, ..) => Some(Request::Add { replaces: self.replace.clone(), region: self.region.clone() }),
            (false, Some(node), _) => Some(Request::Kill { node: node.clone() }),
            (false, None, Some(node)) => Some(Request::Start { node: node.clone() }),
            (false, None, None) if self.heal => Some(Request::Heal),
            (false, None, None) => self.cut_off.clone().map(|region| Request::CutOff { region }),
        }
    }

    pub(super) async fn send(&self, wish: Request, directory: Option<&Path>) -> Result<Exit, CommandError> {
        let (endpoints, url) = match (directory, url::joined(&self.endpoints)) {
            (Some(directory), _) => (vec![first_address(directory)?], client::Url::default()),
            (None, url) => (url.endpoints.clone(), url),
        };
        if matches!(wish, Request::Add { .. }) {
            check_access(url::with_endpoints(url.clone(), endpoints.clone()), &self.identity).await?;
        }
        let done = control::ask(&endpoints, &wish).await?;
        match wish {
            Request::Add { replaces, .. } => {
                added(&done, replaces.as_deref(), url, &self.identity).await.map_err(|error| after_start(&done, error))
            }
            Request::Kill { .. } => killed(&done),
            Request::CutOff { region } => {
                let quorate = this_command();
                output::say!("{region} is cut off from the other regions; clients still reach it at {}", done.address)?;
                output::say!("\n# next\n{quorate} region status\n{quorate} dev --heal")?;
                Ok(Exit::Done)
            }
            Request::Heal => {
                output::print_line("no region is cut off")?;
                Ok(Exit::Done)
            }
            Request::Start { .. } => {
                output::say!("{} is serving again on {} with its existing data", done.node, done.address)?;
                Ok(Exit::Done)
            }
        }
    }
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
fn after_start(done: &Reply, error: CommandError) -> CommandError {
    if error.exit == Exit::Done {
        return error;
    }
    let cause = error.message.replace("; nothing was done", "");
    let message = format!("{} was started and keeps running, but its join is unfinished: {cause}", done.node);
    CommandError { message, next: error.next.or_else(|| Some("quorate ring plan".into())), ..error }
}

/// Shows the plan for a new node, commits it, and waits for the rebalance.
async fn added(
    done: &Reply,
    replaces: Option<&str>,
    url: client::Url,
    identity: &Identity,
) -> Result<Exit, CommandError> {
    let Reply { node, address, .. } = done;
    output::say!("{node} is running on {address} and has asked to join the ring (serve --join)")?;
    let cluster = arguments_for(url::with_endpoints(url, done.endpoints.clone()), identity.clone());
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
    let missing: Vec<&str> = done.ended.iter().map(String::as_str).filter(is_needed).collect();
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
fn killed(done: &Reply) -> Result<Exit, CommandError> {
    let Reply { node, process, endpoints, .. } = done;
    output::say!("{node} was killed (SIGKILL to process {process}); its data is still on disk\n\n# next")?;
    if let Some(endpoint) = endpoints.first() {
        output::say!("export QUORATE_ENDPOINTS={endpoint}   # a running node")?;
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
    Ok(Exit::Done)
}
