//! `quorate upgrade`: shows the state of a rolling upgrade, and finalizes it by raising the cluster version.

use admin::upgrade;
use clap::{Args, Subcommand};
use reports::upgrade::{Program, UpgradeState};
use serde_json::json;

use crate::{
    arguments::Cluster,
    client,
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

#[derive(Debug, Subcommand)]
pub enum Upgrade {
    /// Show the cluster version, each node's release, and the next step.
    #[command(after_help = "The exit code is 0 if every node responded, and 6 otherwise.")]
    Status(Target),
    /// Raise the cluster version. After this, nodes can't roll back to the previous release.
    #[command(
        after_help = "Every node must be reachable and running the new release. The command is safe to repeat, and \
            completes an interrupted finalization."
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
                let state = client::with_connection(&cluster, async |connection| Ok(upgrade::query(connection).await))?;
                print_status(&state, cluster.output)?;
                Ok(if state.0.iter().all(|(_, program)| program.is_some()) { Exit::Done } else { Exit::Unavailable })
            }
            Self::Finalize(Target { cluster }) => {
                let (before, version) =
                    client::with_connection(&cluster, async |connection| Ok(upgrade::finalize(connection).await?))?;
                let is_raised = version > before;
                match cluster.output {
                    Output::Json => output::print_json(&json!({"cluster_version": version.0, "changed": is_raised}))?,
                    Output::Table if is_raised => output::say!("finalized: the cluster version is {version}")?,
                    Output::Table => {
                        output::say!("the cluster version is already {version}; there is nothing to finalize")?
                    }
                }
                Ok(Exit::Done)
            }
        }
    }
}

fn print_status(state: &UpgradeState, format: Output) -> Result<(), CommandError> {
    if format == Output::Json {
        return Ok(output::print_json(&upgrade::as_json(state))?);
    }
    output::print_line(state.describe())?;
    let mut rows = Rows::new("NODE | RELEASE | >SUPPORTS | >PREPARED FOR | CAN ROLL BACK TO");
    for (name, program) in &state.0 {
        let [release, supported, prepared, back] = match program {
            None => ["not responding", "-", "-", "-"].map(str::to_owned),
            Some(program @ Program { versions, .. }) => {
                let back = program.rollback_release().unwrap_or("-");
                [
                    program.release.clone(),
                    versions.supported.to_string(),
                    versions.prepared.to_string(),
                    back.to_owned(),
                ]
            }
        };
        rows.push([name.clone(), release, supported, prepared, back]);
    }
    Ok(rows.print_below()?)
}
