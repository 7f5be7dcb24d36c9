//! `quorate node drain`: sends a node's clients to other nodes, so that its process can be stopped without a failed
//! request. It refuses if other nodes are missing and operations would fail without this one, too.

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
}

impl Node {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Drain(command) => command.run(),
        }
    }
}

/// Have a node refuse new operations, so that its clients use other nodes at once, and finish those in flight.
#[derive(Debug, Args)]
#[command(
    after_help = "As a replica, the node goes on until its process is stopped: it stores what other nodes send and answers their reads. After a restart
it accepts operations again. It stays in the ring: quorate ring stage leave is for nodes that leave for good. Exit code 0 when no
operation is in flight there any more, 5 while some are. 8 when other nodes are down or drained, and operations would fail if this one
were stopped too: then nothing is changed.

Examples:
  quorate node drain node-2 --wait
  quorate node drain node-2 --undo"
)]
pub struct Drain {
    /// Name of the node.
    #[arg(value_name = "NODE")]
    name: String,

    /// Accept operations again.
    #[arg(long, conflicts_with = "wait")]
    undo: bool,

    /// Drain the node although operations will fail while it is stopped.
    #[arg(long, conflicts_with = "undo")]
    force: bool,

    /// Wait until no operation is in flight there any more.
    #[arg(long)]
    wait: bool,

    /// With --wait: give up after this time.
    #[arg(long, alias = "patience", value_name = "TIME", default_value = "1m", value_parser = arguments::duration)]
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
            Output::Table if self.undo => output::say!("{} accepts operations again", self.name)?,
            Output::Table => self.print(in_flight, &guard)?,
        }
        Ok(if self.undo || in_flight == 0 { Exit::Done } else { Exit::Different })
    }

    fn print(&self, in_flight: u64, guard: &DrainCheck) -> Result<(), CommandError> {
        output::say!("{} accepts no new operations; {} in flight there", self.name, output::grouped(in_flight))?;
        if let Some(note) = guard.note() {
            output::print_line(note)?;
        }
        match in_flight {
            0 => output::print_line("next: stop its process; after a restart it accepts operations again")?,
            _ => output::say!("next: quorate node drain {} --wait", self.name)?,
        }
        Ok(())
    }
}
