//! `quorate ring transfers`: shows the progress of a rebalance, node by node. This module also has the function that
//! waits for a rebalance to finish while displaying a progress line.

use std::{
    io::{IsTerminal, Write, stderr},
    time::{Duration, Instant},
};

use admin::ring::transfers::{
    POLL_INTERVAL, RebalanceProgress, TransfersReport, average_replica_bytes, remaining, seconds_left,
    wait_for_departures,
};
use clap::Args;

use crate::{
    arguments::{self, Cluster},
    client::{self, ClusterConnection, NodeReply, Transfer, Transfers, sleep},
    exit::{CommandError, Exit},
    output::{self, Output, Rows},
};

/// Show each node's partition transfers: count, bytes, speed and time remaining.
#[derive(Debug, Args)]
#[command(
    after_help = "INCOMING counts the partitions that a node has yet to receive in full, OUTGOING those it has yet \
        to hand over and delete, and UNSTABLE those for which more than one configuration may be active. The \
        rebalance has finished when all three are 0 on every node; a leaving node can then be stopped. If a transfer \
        is stalled, REMAINING shows the cause instead of a time: either disk space or the problem shown under ERROR.

The exit code is 0 when all transfers have finished, 5 while some are in progress, and 6 if a node that owns \
        partitions does not respond.

Examples:
  quorate ring transfers
  quorate ring transfers --watch
  quorate ring transfers --output json"
)]
pub struct TransfersCommand {
    /// Show progress until all transfers have finished.
    #[arg(long)]
    watch: bool,

    /// Maximum time to wait with --watch.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

impl TransfersCommand {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            connection.refresh_overview().await;
            let exit = match self.watch {
                true => wait(connection, 0, self.wait_timeout).await?,
                false => exit_code(&RebalanceProgress::query(connection, 0).await),
            };
            let report = TransfersReport::query(connection).await;
            match self.cluster.output {
                Output::Json => output::print_json(&report.as_json())?,
                Output::Table => {
                    print(&report.answers, report.bytes_each)?;
                    report.departed.iter().try_for_each(|name| output::print_line(departure_message(name)))?;
                }
            }
            Ok(exit)
        })
    }
}

fn print(answers: &[NodeReply<Transfers>], bytes_each: u64) -> Result<(), CommandError> {
    let mut rows =
        Rows::new("NODE | >EPOCH | >INCOMING | >OUTGOING | >UNSTABLE | >RECEIVED | >RATE | >REMAINING | >SPEED");
    for NodeReply { name, answer, .. } in answers {
        let Ok(transfers) = answer else { continue };
        rows.push([
            name.clone(),
            transfers.epoch.to_string(),
            output::grouped(transfers.coming),
            output::grouped(transfers.going),
            output::grouped(transfers.unsettled),
            output::bytes(transfers.bytes_in),
            format!("{}/s", output::bytes(transfers.bytes_per_second)),
            remaining(transfers, bytes_each).map_or_else(str::to_owned, output::duration),
            format!("{:.0} %", transfers.throttle * 100.0),
        ]);
    }
    rows.print()?;
    active_transfers(answers).print_below()?;
    for NodeReply { name, answer, .. } in answers {
        if let Err(reason) = answer {
            output::say!("{name} is not responding: {reason}")?;
        }
    }
    Ok(())
}

fn active_transfers(answers: &[NodeReply<Transfers>]) -> Rows {
    let mut rows = Rows::new("NODE | >PARTITION | STATE | WITH | >RECORDS | >SIZE | ACTIVE | ERROR");
    for NodeReply { name, answer, .. } in answers {
        for transfer in answer.iter().flat_map(|transfers| &transfers.transfers) {
            rows.push([
                name.clone(),
                transfer.partition.to_string(),
                transfer.state.clone(),
                if transfer.peer.is_empty() { "-".to_owned() } else { transfer.peer.clone() },
                records(transfer),
                output::bytes(transfer.bytes),
                format!("{}..{}", transfer.lo, transfer.hi),
                transfer.trouble.clone(),
            ]);
        }
    }
    rows
}

/// "120 of 4,000", or only the first number if the total is unknown.
fn records(transfer: &Transfer) -> String {
    match transfer.records_total {
        0 => output::grouped(transfer.records),
        total => format!("{} of {}", output::grouped(transfer.records), output::grouped(total)),
    }
}

/// How often a plain line is printed where a line can't be rewritten.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// In how many consecutive polls nothing may move: a node that has just received a layout may not have begun.
const QUIET_POLLS: u32 = 2;

fn exit_code(progress: &RebalanceProgress) -> Exit {
    match (progress.coming + progress.going + progress.unsettled, progress.behind.is_empty()) {
        (1.., _) => Exit::Different,
        (0, false) => Exit::Unavailable,
        (0, true) => Exit::Done,
    }
}

fn progress_line(progress: &RebalanceProgress, bytes_each: u64, bytes_before: u64) -> String {
    let mut line = format!(
        "epoch {}: {} partitions incoming, {} outgoing, {} unstable; {} received, {}/s",
        progress.epoch,
        output::grouped(progress.coming),
        output::grouped(progress.going),
        output::grouped(progress.unsettled),
        output::bytes(progress.bytes_in.saturating_sub(bytes_before)),
        output::bytes(progress.bytes_per_second),
    );
    if !progress.full.is_empty() {
        // What the other nodes still receive says nothing about the end.
        line.push_str(&format!(", waiting for disk space on {}", progress.full.join(", ")));
    } else if let Some(seconds) = seconds_left(progress.coming, bytes_each, progress.bytes_per_second) {
        line.push_str(&format!(", about {} remaining", output::duration(seconds)));
    }
    if !progress.behind.is_empty() {
        line.push_str(&format!("; waiting for {}", progress.behind.join(", ")));
    }
    line
}

/// Waits until the rebalance of this epoch or a later one has finished, or the timeout is over.
pub(super) async fn wait(connection: &ClusterConnection, epoch: u64, timeout: Duration) -> Result<Exit, CommandError> {
    let until = Instant::now() + timeout;
    let bytes_each = average_replica_bytes(connection).await;
    let mut line = Line::default();
    let (mut quiet, mut bytes_before) = (0, None);
    loop {
        let progress = RebalanceProgress::query(connection, epoch).await;
        let bytes_before = *bytes_before.get_or_insert(progress.bytes_in);
        let exit = exit_code(&progress);
        quiet = if exit == Exit::Done { quiet + 1 } else { 0 };
        if quiet == QUIET_POLLS {
            line.finish();
            eprintln!("epoch {}: the rebalance has finished", progress.epoch);
            wait_for_departures(connection).await.iter().for_each(|name| eprintln!("{}", departure_message(name)));
            return Ok(Exit::Done);
        }
        if Instant::now() >= until {
            line.finish();
            eprintln!(
                "quorate: timed out waiting; the transfers continue in the background\n  next: quorate ring transfers"
            );
            return Ok(exit);
        }
        if quiet == 0 {
            line.show(&progress_line(&progress, bytes_each, bytes_before));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn departure_message(name: &str) -> String {
    format!("{name} has left the ring, and may be stopped")
}

/// A line on standard error: rewritten on a terminal, printed again from time to time elsewhere.
#[derive(Debug, Default)]
struct Line {
    written: Option<Instant>,
}

impl Line {
    fn show(&mut self, text: &str) {
        if stderr().is_terminal() {
            // Back to the beginning of the line, which is then erased.
            eprint!("\r\x1b[K{text}");
            let _ = stderr().flush();
        } else if self.written.is_none_or(|written| written.elapsed() >= LINE_EVERY) {
            eprintln!("{text}");
        } else {
            return;
        }
        self.written = Some(Instant::now());
    }

    fn finish(&self) {
        if stderr().is_terminal() && self.written.is_some() {
            eprintln!();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Exit, RebalanceProgress, exit_code, progress_line};

    #[test]
    fn the_line_says_how_long_it_will_take() {
        let progress = RebalanceProgress {
            epoch: 2,
            coming: 100,
            unsettled: 300,
            bytes_in: 5 << 20,
            bytes_per_second: 1 << 20,
            ..RebalanceProgress::default()
        };
        let line = progress_line(&progress, 1 << 20, 1 << 20);
        assert!(line.contains("4.0 MiB received, 1.0 MiB/s, about 1m 40s remain"), "{line}");
        assert!(!progress_line(&RebalanceProgress::default(), 1, 0).contains("remain"));
        let line = progress_line(&RebalanceProgress { full: vec!["n3".to_owned()], ..progress }, 1 << 20, 1 << 20);
        assert!(line.ends_with("1.0 MiB/s, waiting for disk space on n3"), "{line}");
    }

    #[test]
    fn scripts_learn_whether_it_is_over_and_whether_anybody_is_missing() {
        let behind = || vec!["n2".to_owned()];
        assert_eq!(exit_code(&RebalanceProgress::default()), Exit::Done);
        assert_eq!(
            exit_code(&RebalanceProgress { behind: behind(), ..RebalanceProgress::default() }),
            Exit::Unavailable
        );
        assert_eq!(
            exit_code(&RebalanceProgress { unsettled: 1, behind: behind(), ..RebalanceProgress::default() }),
            Exit::Different
        );
    }
}
