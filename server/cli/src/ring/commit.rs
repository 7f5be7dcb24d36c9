//! Changes of the ring that are decided: `quorate ring commit` has a plan decided, and waits for the rebalance if that is
//! wanted; `quorate ring abort` reverts the newest change, by a change like every other; `quorate ring clear` removes all
//! staged changes; `quorate ring history` shows what was decided.

use std::time::Duration;

use admin::ring::{
    commit::{as_json, conflict, hash, history, history_as_json, propose},
    staged_plan::{StagingReport, abort, clear, hash_text},
};
use clap::Args;
use dynamo::hlc::clock_of;

use super::{staged_plan, transfers};
use crate::{
    arguments::{self, Cluster},
    client::{self, CommitRequest, CommitResult, HistoryEntry},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Commit a plan: the one with this hash becomes the layout of this epoch, or nothing changes.
#[derive(Debug, Args)]
#[command(
    after_help = "quorate ring plan prints the whole line. If two people commit at the same time, one of them gets exit code 8, and what was decided
instead. After exit code 7, and whenever in doubt, repeat the same command: it reports the outcome. The rebalance starts at once; the
cluster serves all the while.

Examples:
  quorate ring commit --epoch 2 --plan 5b1f4e2d8c7a90361f2e4d5c6b7a8190
  quorate ring commit --epoch 2 --plan 5b1f4e2d8c7a90361f2e4d5c6b7a8190 --wait"
)]
pub struct CommitCommand {
    /// Epoch of the new layout, as the plan says.
    #[arg(long)]
    epoch: u64,

    /// Hash of the plan: 32 digits.
    #[arg(long, value_name = "HASH", value_parser = hash)]
    plan: [u8; 16],

    /// Allow that partitions lose the majority of their copies. Writes that only the lost copies had are gone.
    #[arg(long = "allow-data-loss", alias = "accept-loss")]
    accept_loss: bool,

    /// Wait until the rebalance has finished.
    #[arg(long)]
    wait: bool,

    /// With --wait: give up after this time.
    #[arg(long, alias = "patience", value_name = "TIME", default_value = "24h", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

/// Remove all staged changes.
#[derive(Debug, Args)]
#[command(after_help = "quorate ring stage undo removes single changes.

Examples:
  quorate ring clear")]
pub struct Clear {
    #[command(flatten)]
    cluster: Cluster,
}

impl CommitCommand {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let commit = CommitRequest { epoch: self.epoch, plan: self.plan, accept_loss: self.accept_loss };
        client::block_on(commit_and_wait(&self.cluster, commit, self.wait.then_some(self.wait_timeout)))
    }
}

/// Has a plan decided, prints the decision, and waits until the rebalance has finished if a timeout is given.
pub(crate) async fn commit_and_wait(
    cluster: &Cluster,
    commit: CommitRequest,
    timeout: Option<Duration>,
) -> Result<Exit, CommandError> {
    let connection = client::connect(cluster).await?;
    let decision = propose(&connection, commit).await;
    connection.close().await;
    let decision = decision?;
    if decision.is_conflict {
        // Programs get what was decided instead on standard output, too.
        if cluster.output == Output::Json {
            output::print_json(&as_json(&decision))?;
        }
        return Err(conflict(&decision).into());
    }
    print(cluster.output, &decision, timeout.is_some())?;
    let Some(timeout) = timeout else { return Ok(Exit::Done) };
    // A new connection, for the nodes of the new layout.
    let connection = client::connect(cluster).await?;
    let exit = transfers::wait(&connection, decision.epoch, timeout).await;
    connection.close().await;
    exit
}

fn print(form: Output, decision: &CommitResult, waits: bool) -> Result<(), CommandError> {
    match form {
        Output::Json => output::print_json(&as_json(decision))?,
        Output::Table => {
            output::say!("epoch {} is decided", decision.epoch)?;
            decision.changes.iter().try_for_each(|change| output::say!("  {change}"))?;
            if !waits {
                output::print_line("next: quorate ring transfers --watch")?;
            }
        }
    }
    Ok(())
}

impl Clear {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let StagingReport { staging, names } = clear(connection).await?;
            staged_plan::print(self.cluster.output, &staging, &names)
        })
    }
}

/// Stage the reversal of the newest change, and show its plan. With --yes it is committed at once.
#[derive(Debug, Args)]
#[command(
    after_help = "While partitions still move, they return to the very nodes they come from. Four things can't be reverted: a higher number of partitions,
new addresses of nodes, copies that were given up, and nodes that have finished leaving.

Examples:
  quorate ring abort
  quorate ring abort --epoch 5 --yes --wait"
)]
pub struct Abort {
    /// Revert only if this is the newest epoch.
    #[arg(long)]
    epoch: Option<u64>,

    /// Commit the reversal as well.
    #[arg(long)]
    yes: bool,

    /// With --yes: allow that partitions lose the majority of their copies. Writes that only the lost copies had are
    /// gone.
    #[arg(long = "allow-data-loss", alias = "accept-loss", requires = "yes")]
    accept_loss: bool,

    /// With --yes: wait until the rebalance has finished.
    #[arg(long, requires = "yes")]
    wait: bool,

    /// With --wait: give up after this time.
    #[arg(long, alias = "patience", value_name = "TIME", default_value = "24h", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

impl Abort {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let StagingReport { staging, names } =
            client::with_connection(&self.cluster, async |connection| Ok(abort(connection, self.epoch).await?))?;
        let form = self.cluster.output;
        let Some(plan) = staging.plan.as_ref().filter(|_| self.yes) else {
            return staged_plan::print(form, &staging, &names);
        };
        if form == Output::Table {
            staged_plan::print_staged(&staging, &names)?;
            staged_plan::print_notes(&staging)?;
        }
        let commit = CommitRequest { epoch: plan.epoch, plan: plan.hash, accept_loss: self.accept_loss };
        client::block_on(commit_and_wait(&self.cluster, commit, self.wait.then_some(self.wait_timeout)))
    }
}

/// Show the changes of the ring that were committed, the oldest first.
#[derive(Debug, Args)]
#[command(
    after_help = "A node remembers the layouts that it received as a member, with the times at which it received them.

Examples:
  quorate ring history
  quorate ring history --output json"
)]
pub struct History {
    #[command(flatten)]
    cluster: Cluster,
}

impl History {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let entries = client::with_connection(&self.cluster, async |connection| Ok(history(connection).await?))?;
        match self.cluster.output {
            Output::Json => output::print_json(&history_as_json(&entries))?,
            Output::Table => entries.iter().try_for_each(print_entry)?,
        }
        Ok(Exit::Done)
    }
}

fn print_entry(entry: &HistoryEntry) -> Result<(), CommandError> {
    let learned = entry.learned_ms.map_or_else(|| "-".to_owned(), |learned_ms| output::clock(clock_of(learned_ms)));
    output::say!(
        "epoch {}  {learned}  plan {}  {} nodes, 2^{} partitions, {} owners",
        entry.epoch,
        hash_text(&entry.hash),
        entry.nodes,
        entry.partition_bits,
        entry.replicas
    )?;
    for change in &entry.changes {
        output::say!("  {change}")?;
    }
    if !entry.author.is_empty() {
        output::say!("  committed by {}", entry.author)?;
    }
    if entry.changed_partitions > 0 {
        let changed = output::grouped(entry.changed_partitions);
        output::say!("  {changed} partitions got other owners")?;
    }
    Ok(())
}
