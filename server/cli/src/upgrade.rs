//! `quorate upgrade`: shows the state of a rolling upgrade, and finalizes it by raising the cluster version.

use admin::upgrade;
use clap::Subcommand;
use reports::upgrade::{Program, UpgradeState};

use crate::{
    arguments::Cluster,
    client,
    exit::{CommandError, Exit},
    output::{self, Rows},
};

#[derive(Debug, Subcommand)]
pub enum Upgrade {
    /// Show the cluster version, each node's release, and the next step.
    #[command(after_help = "The exit code is 0 if every node responded, and 6 otherwise.")]
    Status(Cluster),
    /// Raise the cluster version. After this, nodes can't roll back to the previous release.
    #[command(
        after_help = "Every node must be reachable and running the new release. The command is safe to repeat, and \
            completes an interrupted finalization."
    )]
    Finalize(Cluster),
}

impl Upgrade {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Status(cluster) => {
                let state = client::with_connection(&cluster, async |connection| Ok(upgrade::query(connection).await))?;
                cluster.output.show(&upgrade::as_json(&state), || print_status(&state))?;
                Ok(if state.0.iter().all(|(_, program)| program.is_some()) { Exit::Done } else { Exit::Unavailable })
            }
            Self::Finalize(cluster) => {
                let finalized =
                    client::with_connection(&cluster, async |connection| Ok(upgrade::finalize(connection).await?))?;
                let version = finalized.cluster_version;
                let text = match finalized.changed {
                    true => format!("finalized: the cluster version is {version}"),
                    false => format!("the cluster version is already {version}; there is nothing to finalize"),
                };
                cluster.output.print(&finalized, &text)
            }
        }
    }
}

fn print_status(state: &UpgradeState) -> Result<(), CommandError> {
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
