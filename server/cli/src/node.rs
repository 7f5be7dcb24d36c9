//! `quorate node` and its subcommand `drain`, which redirects a node's clients to other nodes so that it can be stopped
//! without failing a request. `drain` refuses if other nodes are already down and losing this one would make operations
//! fail.

mod compact;
mod membership;

use std::time::Duration;

use admin::drain::{DrainCheck, DrainRequest};
use clap::{Args, Subcommand};

use super::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
};

#[derive(Debug, Subcommand)]
pub enum Node {
    Drain(Drain),
    Leave(membership::Leave),
    Join(membership::Join),
    Maintenance(membership::Maintenance),
    Compact(compact::Compact),
}

impl Node {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Drain(command) => command.run(),
            Self::Leave(command) => command.run(),
            Self::Join(command) => command.run(),
            Self::Maintenance(command) => command.run(),
            Self::Compact(command) => command.run(),
        }
    }
}

/// Stop accepting new operations on a node and finish those in flight. Its clients switch to other nodes immediately.
#[derive(Debug, Args)]
#[command(
    after_help = "A drained node keeps working as a replica until its process stops: it stores writes from other \
        nodes and serves their reads. It accepts operations again after a restart. It also stays in the ring; to \
        remove a node permanently, use `quorate node leave` or `quorate ring stage leave`.

The exit code is 0 when the node has no client operations in flight, and 5 while it has some. It is 8, and nothing is \
        changed, if other nodes are down or drained and stopping this one would make operations fail.

Examples:
  quorate node drain node-2 --wait
  quorate node drain node-2 --undo"
)]
pub struct Drain {
    /// Node name.
    #[arg(value_name = "NODE")]
    name: String,

    /// Accept operations again.
    #[arg(long, conflicts_with = "wait")]
    undo: bool,

    /// Drain the node even if operations will fail while it is stopped.
    #[arg(long, conflicts_with = "undo")]
    force: bool,

    /// Wait until the node has no client operations in flight.
    #[arg(long)]
    wait: bool,

    /// Maximum time to wait with --wait.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

impl Drain {
    fn run(self) -> Result<Exit, CommandError> {
        let wait = self.wait.then_some(self.wait_timeout);
        let request = DrainRequest { name: &self.name, undo: self.undo, force: self.force, wait };
        let (in_flight, guard) =
            client::with_connection(&self.cluster, async |connection| Ok(request.run(connection).await?))?;
        match self.cluster.output {
            Output::Json => output::print_json(&request.as_json(in_flight))?,
            Output::Table if self.undo => output::say!("{} is accepting operations again", self.name)?,
            Output::Table => self.print(in_flight, &guard)?,
        }
        Ok(if self.undo || in_flight == 0 { Exit::Done } else { Exit::Different })
    }

    fn print(&self, in_flight: u64, guard: &DrainCheck) -> Result<(), CommandError> {
        output::say!("{} accepts no new operations; {} still in flight", self.name, output::grouped(in_flight))?;
        if let Some(note) = guard.note() {
            output::print_line(note)?;
        }
        match in_flight {
            0 => output::print_line("next: stop its process; it accepts operations again after a restart")?,
            _ => output::say!("next: quorate node drain {} --wait", self.name)?,
        }
        Ok(())
    }
}
