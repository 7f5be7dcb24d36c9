//! `quorate upgrade`: the state of a rolling upgrade, and its last step.

use clap::{Args, Subcommand};
use dynamo::upgrade::{ClusterVersion, NodeVersions};
use serde_json::{Value, json};
use server::{
    release,
    upgrade_state::{COUNTER_CLUSTER, COUNTER_PREPARED, COUNTER_SUPPORTED, Program, UpgradeState},
};

use crate::{
    arguments::Cluster,
    client::{self, NodeStatus, Session, StatusAnswer},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// Of the two releases that report no versions, only c68df649 has this counter.
const COUNTER_SINCE_USERS: &str = "cache_hits";

#[derive(Debug, Subcommand)]
pub enum Upgrade {
    /// Show the cluster version, what each node runs, and the next step.
    #[command(after_help = "Exit code 0: every node answered. 6: one did not.")]
    Status(Target),
    /// Raise the cluster version. After that, no node can go back to the release before.
    #[command(
        alias = "finalise",
        after_help = "Every node must run the new release and answer. The command may be repeated, and completes a finalization that was interrupted."
    )]
    Finalize(Target),
}

#[derive(Debug, Args)]
pub struct Target {
    #[command(flatten)]
    cluster: Cluster,
}

impl Upgrade {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Status(Target { cluster }) => {
                let ask = async |session: &Session| Ok(state(session, &ask_nodes(session).await));
                let state = client::with_session(&cluster, ask)?;
                print_status(&state, cluster.output)?;
                Ok(if state.0.iter().all(|(_, program)| program.is_some()) { Exit::Done } else { Exit::Unavailable })
            }
            Self::Finalize(Target { cluster }) => {
                let (version, is_raised) = client::with_session(&cluster, finalize)?;
                match cluster.output {
                    Output::Json => output::print_json(&json!({"cluster_version": version.0, "changed": is_raised}))?,
                    Output::Table if is_raised => output::say!("finalized: the cluster version is {version}")?,
                    Output::Table => {
                        output::say!("the cluster version is {version} already; there is nothing to finalize")?
                    }
                }
                Ok(Exit::Done)
            }
        }
    }
}

/// The state of the upgrade by the status of the nodes. Those that have left or were replaced don't count.
pub(crate) fn state(session: &Session, nodes: &[NodeStatus]) -> UpgradeState {
    let members = nodes.iter().filter(|node| !session.has_departed(node.index));
    UpgradeState(members.map(|node| (node.name.clone(), node.answer.as_ref().ok().map(program))).collect())
}

/// The state of the upgrade without its nodes, for programs.
pub(crate) fn summary(state: &UpgradeState) -> Value {
    json!({
        "state": state.stage().word(),
        "says": state.describe(),
        "cluster_version": state.version().0,
        "newest_version": state.target().0,
    })
}

async fn ask_nodes(session: &Session) -> Vec<NodeStatus> {
    session.refresh_overview().await;
    session.status(&session.present()).await
}

/// Returns the cluster version, and whether this has raised it.
async fn finalize(session: &Session) -> Result<(ClusterVersion, bool), CommandError> {
    let nodes = ask_nodes(session).await;
    let before = state(session, &nodes);
    let supported = |node: &NodeStatus| node.answer.as_ref().ok().map(|answer| program(answer).versions.supported);
    let able = nodes.iter().filter(|node| supported(node) >= Some(ClusterVersion::SETTINGS));
    let Some(coordinator) = able.rev().max_by_key(|node| supported(node)) else {
        let message = format!(
            "finalizing needs the new release on every member, but {}; nothing was changed",
            before.who_runs_what(|_| true)
        );
        return match nodes.into_iter().map(|node| node.answer).reduce(Result::or) {
            Some(Err(error)) => Err(error.into()),
            Some(Ok(_)) | None => Err(CommandError::new(Exit::Refused, message).next("upgrade every node first")),
        };
    };
    match session.patient_node(coordinator.index).finalize_upgrade().await {
        Ok(version) => Ok((version, version > before.version())),
        Err(error) if matches!(error.code(), "timeout" | "connection_lost") => {
            let message = format!(
                "finalization was interrupted (node {}: {error}). No data is lost, but some nodes may not be able to go back to the release \
                 before; finalize again when every node runs",
                coordinator.name
            );
            Err(CommandError { code: error.code(), ..CommandError::new(Exit::MaybeApplied, message) }
                .next("quorate upgrade status"))
        }
        Err(error) => Err(CommandError::from(error).next("quorate upgrade status")),
    }
}

fn program(status: &StatusAnswer) -> Program {
    let counter = |name| status.counters.iter().find(|counter| counter.name == name).map(|counter| counter.value);
    let version = |name| counter(name).and_then(|value| value.try_into().ok()).map(ClusterVersion);
    let versions = match [COUNTER_SUPPORTED, COUNTER_PREPARED, COUNTER_CLUSTER].map(version) {
        [Some(supported), Some(prepared), Some(cluster)] => NodeVersions { supported, prepared, cluster },
        _ if counter(COUNTER_SINCE_USERS).is_some() => NodeVersions::unreported(ClusterVersion::USERS),
        _ => NodeVersions::unreported(ClusterVersion::FIRST),
    };
    Program { release: status.version.clone(), versions }
}

fn print_status(state: &UpgradeState, format: Output) -> Result<(), CommandError> {
    if format == Output::Json {
        let node = |(name, program): &(String, Option<Program>)| match program {
            None => json!({"name": name, "answers": false}),
            Some(program @ Program { release, versions }) => {
                let (version, commit) = release::split(release);
                json!({
                    "name": name, "answers": true, "version": version, "commit": commit,
                    "supported": versions.supported.0, "prepared": versions.prepared.0, "can_go_back": program.way_back().is_some(),
                })
            }
        };
        let mut object = summary(state);
        object["nodes"] = state.0.iter().map(node).collect();
        return Ok(output::print_json(&object)?);
    }
    output::print_line(state.describe())?;
    let mut rows = Rows::new("NODE | RELEASE | >SUPPORTS | >PREPARED FOR | CAN GO BACK TO");
    for (name, program) in &state.0 {
        let [release, supported, prepared, back] = match program {
            None => ["does not answer", "-", "-", "-"].map(str::to_owned),
            Some(program @ Program { versions, .. }) => {
                let back = program.way_back().unwrap_or("-");
                [program.name(), versions.supported.to_string(), versions.prepared.to_string(), back.to_owned()]
            }
        };
        rows.push([name.clone(), release, supported, prepared, back]);
    }
    Ok(rows.print_below()?)
}
