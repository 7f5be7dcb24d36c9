//! `quorate repair`: shows the state of repairs (of each node, with the hints that it keeps for others, and its unreadable
//! records), or starts them now and waits for their end if that is wanted.

use std::time::Duration;

use admin::repair::{self, RepairReport, RepairRequest};
use clap::{Args, Subcommand};

use super::{
    arguments::{self, Cluster},
    client::{self, NodeReply, RepairStatus, RepairTask},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

#[derive(Debug, Subcommand)]
pub enum Repair {
    Status(Status),
    Run(Run),
}

impl Repair {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Status(command) => command.run(),
            Self::Run(command) => command.run(),
        }
    }
}

/// Show the state of the repairs of every node.
#[derive(Debug, Args)]
#[command(
    after_help = "exchange syncs partitions with their other owners by comparing hash trees, hints delivers what is kept for other nodes, scrub verifies
every record on disk, rebuild restores unreadable records from other owners. All of them run by themselves; `quorate repair run`
starts them now. Exit code 5: a node has unreadable records or hints to deliver. Exit code 6: a node does not answer.

Examples:
  quorate repair status
  quorate repair status --node node-2 --output json"
)]
pub struct Status {
    /// Only this node; may be given several times.
    #[arg(long, value_name = "NAME")]
    node: Vec<String>,

    #[command(flatten)]
    cluster: Cluster,
}

impl Status {
    fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let nodes = repair::select_nodes(connection, &self.node).await?;
            let report = RepairReport::query(connection, &nodes).await;
            print(self.cluster.output, &report)?;
            Ok(exit(&report))
        })
    }
}

fn print(output: Output, report: &RepairReport) -> Result<(), CommandError> {
    if output == Output::Json {
        output::print_json(&report.as_json())?;
        return Ok(());
    }
    let RepairReport { layout, answers } = report;
    tasks(answers).print()?;
    let mut hints = Rows::new("NODE | HINTS FOR | >OBJECTS | >SIZE | >REFUSED");
    for NodeReply { name, answer, .. } in answers {
        for backlog in answer.iter().flat_map(|status| &status.hints) {
            hints.push([
                name.clone(),
                layout.member(backlog.target).map_or_else(|| "?".to_owned(), |member| member.name.clone()),
                output::grouped(backlog.objects),
                output::bytes(backlog.bytes),
                output::grouped(backlog.refused),
            ]);
        }
    }
    hints.print_below()?;
    for NodeReply { name, answer, .. } in answers {
        match answer {
            Ok(status) if status.unreadable > 0 => output::say!(
                "{name} has {} unreadable record(s) and serves none of them; each is rebuilt once enough other owners answer. If all nodes \
                 are up and the number stays: quorate repair run --allow-data-loss",
                output::grouped(status.unreadable)
            )?,
            Ok(_) => {}
            Err(reason) => output::say!("{name} does not answer: {reason}")?,
        }
    }
    Ok(())
}

fn tasks(answers: &[NodeReply<RepairStatus>]) -> Rows {
    let mut rows = Rows::new("NODE | REPAIR | STATE | >DONE | >REPAIRED | >FAILED | LAST RUN | >SPEED");
    for NodeReply { name, answer, .. } in answers {
        let Ok(status) = answer else { continue };
        for task in &status.tasks {
            rows.push([
                name.clone(),
                task.name.clone(),
                task.state.clone(),
                progress(task),
                output::grouped(task.repaired),
                output::grouped(task.failed),
                last(task),
                format!("{:.0} %", status.throttle * 100.0),
            ]);
        }
    }
    rows
}

/// "128 of 256", or only the first number if the total is unknown.
fn progress(task: &RepairTask) -> String {
    match task.total {
        0 => output::grouped(task.done),
        total => format!("{} of {}", output::grouped(task.done), output::grouped(total)),
    }
}

fn last(task: &RepairTask) -> String {
    let ago = |milliseconds: u64| format!("{} ago", output::duration(milliseconds / 1000));
    task.last_milliseconds_ago.map_or_else(|| "never".to_owned(), ago)
}

fn exit(report: &RepairReport) -> Exit {
    if !report.has_all_answers() {
        Exit::Unavailable
    } else if report.has_backlog(true) {
        Exit::Different
    } else {
        Exit::Done
    }
}

/// Start repairs now instead of at their time: sync of replicas, hinted handoff, scrub.
#[derive(Debug, Args)]
#[command(
    after_help = "Without --exchange, --hints or --scrub, all three start. Repairs give way to clients' operations, and may take long on a busy
cluster. With --wait: exit code 0 when all of them have ended; 5 when a node still has unreadable records, or keeps hints for a node
that does not answer; 6 when a node does not answer, or --wait-timeout is over.

Examples:
  quorate repair run --wait
  quorate repair run --scrub --node node-2 --wait
  quorate repair run --allow-data-loss --wait   # what stays unreadable although every node is up
  quorate repair run --hints"
)]
pub struct Run {
    /// Sync every partition with its other owners (anti-entropy).
    #[arg(long)]
    exchange: bool,

    /// Deliver the hints that are kept for other nodes (hinted handoff).
    #[arg(long)]
    hints: bool,

    /// Verify every record on disk (scrub), and rebuild those that are unreadable.
    #[arg(long)]
    scrub: bool,

    /// Give up what only unreadable records have: each is replaced by what the other owners have of it, or removed.
    /// This concerns only the records that are known to be unreadable now, and owners that do not answer are waited
    /// for. Acknowledged writes may be lost.
    #[arg(long = "allow-data-loss", alias = "accept-loss")]
    accept_loss: bool,

    /// Only on this node; may be given several times.
    #[arg(long, value_name = "NAME")]
    node: Vec<String>,

    /// Wait until the repairs have ended.
    #[arg(long)]
    wait: bool,

    /// With --wait: give up after this time.
    #[arg(long, alias = "patience", value_name = "TIME", default_value = "1h", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

impl Run {
    fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let nodes = repair::select_nodes(connection, &self.node).await?;
            let request = self.request();
            let mut report = request.start(connection, &nodes).await;
            let show = |running: &[String]| eprintln!("quorate: {}", running.join(", "));
            let is_over = !self.wait || request.wait(connection, &mut report, self.wait_timeout, show).await;
            print(self.cluster.output, &report)?;
            Ok(self.exit(&report, is_over))
        })
    }

    fn request(&self) -> RepairRequest {
        RepairRequest { exchange: self.exchange, hints: self.hints, scrub: self.scrub, accept_loss: self.accept_loss }
    }

    fn exit(&self, report: &RepairReport, is_over: bool) -> Exit {
        if !report.has_all_answers() || !is_over {
            Exit::Unavailable
        } else if self.wait && report.has_backlog(self.request().tasks().hints) {
            Exit::Different
        } else {
            Exit::Done
        }
    }
}
