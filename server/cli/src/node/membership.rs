//! `quorate node leave`, `join` and `maintenance`: record requests about single nodes for the autopilot, the service
//! that commits routine ring changes.

use std::time::Duration;

use admin::autopilot::{self, AutopilotAction, State};
use clap::Args;
use reports::names::list;

use crate::{
    arguments::{self, Cluster},
    autopilot::{headline, request},
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Ask the autopilot to move nodes' data elsewhere and remove them from the ring.
#[derive(Debug, Args)]
#[command(
    after_help = "Keep the nodes running until they have left. The command is safe to repeat. The exit code is 8, \
and nothing is changed, if the autopilot is off or too few nodes would remain.

Examples:
  quorate node leave node-4 node-5 --wait
  quorate node leave --all-except node-1,node-2,node-3 --wait"
)]
pub struct Leave {
    /// Node names or addresses.
    #[arg(value_name = "NODE", value_delimiter = ',', value_parser = trimmed, required_unless_present = "all_except")]
    names: Vec<String>,

    /// Remove all nodes other than these. If any node would leave, all of these must be in the ring.
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', value_parser = trimmed, conflicts_with = "names")]
    all_except: Vec<String>,

    /// Wait until the nodes may be stopped.
    #[arg(long)]
    wait: bool,

    /// Like --wait, but exit with 6 after this time.
    #[arg(long, value_name = "TIME", value_parser = arguments::duration)]
    wait_timeout: Option<Duration>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Let nodes that have left the ring join again, or cancel a leave that is not committed yet.
#[derive(Debug, Args)]
#[command(
    after_help = "A node that has handed over all its data discards its old identity and requests to join, now or \
when it next starts. It must have --join. Nodes with an empty directory do not need this command.

Examples:
  quorate node join node-4 node-5"
)]
pub struct Join {
    /// Node names.
    #[arg(value_name = "NODE", value_delimiter = ',', value_parser = trimmed, required = true)]
    names: Vec<String>,

    #[command(flatten)]
    cluster: Cluster,
}

/// Keep the autopilot from removing nodes, however long they are down.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quorate node maintenance node-2\n  quorate node maintenance node-2 --undo")]
pub struct Maintenance {
    /// Node names or addresses.
    #[arg(value_name = "NODE", value_delimiter = ',', value_parser = trimmed, required = true)]
    names: Vec<String>,

    /// Remove the mark.
    #[arg(long)]
    undo: bool,

    #[command(flatten)]
    cluster: Cluster,
}

impl Leave {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let (all_except, waits) = (self.names.is_empty(), self.wait || self.wait_timeout.is_some());
        let action = AutopilotAction::Leave { nodes: [self.names, self.all_except].concat(), all_except };
        let report = client::with_connection(&self.cluster, async |connection| {
            let waiting = |reason: &str| eprintln!("waiting: {reason}");
            Ok(match waits {
                true => autopilot::leave_and_wait(connection, &action, self.wait_timeout, waiting).await?,
                false => autopilot::apply(connection, &action).await?,
            })
        })?;
        match self.cluster.output {
            Output::Json => output::print_json(&report),
            Output::Table if report.selected.is_empty() => output::print_line("no member has to leave"),
            Output::Table if waits => output::print_line("the nodes have left the ring and may be stopped"),
            Output::Table if report.activity.state == State::Paused => {
                output::say!("leave requested, but {}", headline(&report))
            }
            Output::Table => output::print_line("leave requested; repeat with --wait before stopping the nodes"),
        }?;
        Ok(Exit::Done)
    }
}

impl Join {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let names = list(&self.names);
        request(&self.cluster, &AutopilotAction::Join { nodes: self.names }, |report| {
            let next = if report.activity.state == State::Off { "ring plan" } else { "autopilot status" };
            output::say!("{names} may join or stay in the ring; next: quorate {next}")
        })
    }
}

impl Maintenance {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let action = AutopilotAction::Maintenance { nodes: self.names, undo: self.undo };
        request(&self.cluster, &action, |report| output::say!("in maintenance: {}", list(&report.maintenance)))
    }
}

fn trimmed(text: &str) -> Result<String, &'static str> {
    Some(text.trim().to_owned()).filter(|name| !name.is_empty()).ok_or("a node name is missing")
}
