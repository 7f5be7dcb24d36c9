//! `quorate repair`: shows each node's repair status, including its undelivered hints and unreadable records, or starts
//! repairs now and optionally waits for them to finish.

use std::time::Duration;

use admin::repair::{self, RepairReport};
use clap::{Args, Subcommand};

use super::{
    arguments::{self, Cluster},
    client::{self, NodeReply, RepairRun, RepairStatus, RepairTask},
    exit::{CommandError, Exit},
    output::{self, Rows},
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

/// Show the repair status of every node.
#[derive(Debug, Args)]
#[command(after_help = "There are four kinds of repair. `exchange` (anti-entropy) syncs partitions with their other \
        owners by comparing Merkle trees, `hints` delivers writes held for other nodes, `scrub` verifies every \
        record on disk, and `rebuild` restores unreadable records from other owners. All of them run automatically; \
        `quorate repair run` starts them immediately. FAILED counts the attempts of the latest run, and REPAIRED the \
        records since the node started.

The exit code is 5 if a node has unreadable records or undelivered hints, and 6 if a node does not respond.

Examples:
  quorate repair status
  quorate repair status --node node-2 --output json")]
pub struct Status {
    /// Show only this node. Can be repeated.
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
            self.cluster.output.show(&report.as_json(), || print(&report))?;
            Ok(exit(&report, true))
        })
    }
}

fn print(RepairReport { layout, answers }: &RepairReport) -> Result<(), CommandError> {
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
                "{name} has {} unreadable record(s) that it can't serve; each is rebuilt once enough other owners \
                 respond. If the count does not drop while all nodes are up, run quorate repair run --allow-data-loss",
                output::grouped(status.unreadable)
            )?,
            Ok(_) => {}
            Err(reason) => output::say!("{name} is not responding: {reason}")?,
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

fn exit(report: &RepairReport, with_hints: bool) -> Exit {
    if !report.has_all_answers() {
        Exit::Unavailable
    } else if report.has_backlog(with_hints) {
        Exit::Different
    } else {
        Exit::Done
    }
}

/// Start anti-entropy, hinted handoff and scrubbing now, ahead of schedule.
#[derive(Debug, Args)]
#[command(after_help = "Without --exchange, --hints or --scrub, all three are started. Repairs yield to client \
        operations and can be slow on a busy cluster.

With --wait, the exit code is 0 when all repairs have finished, 5 if a node still has unreadable records or holds \
        hints for an unreachable node, and 6 if a node does not respond or --wait-timeout expires.

Examples:
  quorate repair run --wait
  quorate repair run --scrub --node node-2 --wait
  quorate repair run --allow-data-loss --wait   # if records stay unreadable with every node up
  quorate repair run --hints")]
pub struct Run {
    /// Sync every partition with its other owners (anti-entropy).
    #[arg(long)]
    exchange: bool,

    /// Deliver hints held for other nodes (hinted handoff).
    #[arg(long)]
    hints: bool,

    /// Verify every record on disk (scrub), and rebuild those that are unreadable.
    #[arg(long)]
    scrub: bool,

    /// Abandon data that exists only in unreadable records: each is replaced with the other owners' version, or
    /// removed. This applies only to records currently known to be unreadable, and waits for unreachable owners.
    /// Acknowledged writes may be lost.
    #[arg(long = "allow-data-loss")]
    accept_loss: bool,

    /// Repair only this node. Can be repeated.
    #[arg(long, value_name = "NAME")]
    node: Vec<String>,

    /// Wait until the repairs have finished.
    #[arg(long)]
    wait: bool,

    /// Maximum time to wait with --wait.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

impl Run {
    fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let nodes = repair::select_nodes(connection, &self.node).await?;
            let Self { exchange, hints, scrub, accept_loss, .. } = self;
            let run = repair::tasks(RepairRun { exchange, hints, scrub, accept_loss });
            let mut report = RepairReport::start(connection, &nodes, run).await;
            let show = |running: &[String]| eprintln!("quorate: {}", running.join(", "));
            let is_over = !self.wait || report.wait(connection, run, self.wait_timeout, show).await;
            self.cluster.output.show(&report.as_json(), || print(&report))?;
            Ok(match exit(&report, run.hints) {
                _ if !is_over => Exit::Unavailable,
                Exit::Different if !self.wait => Exit::Done,
                exit => exit,
            })
        })
    }
}
