//! The commands that commit and manage ring changes. `quorate ring commit` commits a plan, and optionally waits for the
//! rebalance. `ring abort` reverts the latest change by committing another one. `ring clear` discards all staged
//! changes, and `ring history` lists the committed ones.

use std::time::Duration;

use admin::ring::{
    commit::{conflict, hash, history, propose},
    staged_plan::{StagingReport, abort, clear, hash_text},
};
use clap::Args;
use dynamo::hlc::clock_of;
use serde_json::json;

use super::{staged_plan, transfers};
use crate::{
    arguments::{self, Cluster},
    client::{self, CommitRequest, CommitResult, HistoryEntry},
    exit::{CommandError, Exit},
    output::{self, Output},
};

/// Commit a plan. Either the plan with this hash becomes the layout for this epoch, or nothing changes.
#[derive(Debug, Args)]
#[command(
    after_help = "`quorate ring plan` prints the complete command. If two operators commit at the same time, one \
        gets exit code 8 and is shown the change that won. After exit code 7, or whenever the outcome is unclear, \
        repeat the command to find out. Rebalancing starts immediately, and the cluster keeps serving requests.

Examples:
  quorate ring commit --epoch 2 --plan 5b1f4e2d8c7a90361f2e4d5c6b7a8190
  quorate ring commit --epoch 2 --plan 5b1f4e2d8c7a90361f2e4d5c6b7a8190 --wait"
)]
pub struct CommitCommand {
    /// Epoch of the new layout, as shown in the plan.
    #[arg(long)]
    epoch: u64,

    /// Plan hash (32 hexadecimal digits).
    #[arg(long, value_name = "HASH", value_parser = hash)]
    plan: [u8; 16],

    /// Allow partitions to lose a majority of their replicas. Writes stored only on those replicas are lost.
    #[arg(long = "allow-data-loss")]
    accept_loss: bool,

    /// Commit although a majority of the acceptors is permanently lost. First run `quorate ring stage force-remove` for
    /// every node that does not respond, and make sure that they never start again, or the ring splits in two.
    #[arg(long, requires = "accept_loss")]
    without_acceptors: bool,

    /// Wait until the rebalance has finished.
    #[arg(long)]
    wait: bool,

    /// Maximum time to wait with --wait.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

impl CommitCommand {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let commit = CommitRequest {
            epoch: self.epoch,
            plan: self.plan,
            accept_loss: self.accept_loss,
            without_acceptors: self.without_acceptors,
        };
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
            output::print_json(&json!(decision))?;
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
        Output::Json => output::print_json(&json!(decision))?,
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

pub(super) fn clear_staged(cluster: &Cluster) -> Result<Exit, CommandError> {
    client::with_connection(cluster, async |connection| {
        let StagingReport { staging, names } = clear(connection).await?;
        staged_plan::print(cluster.output, &staging, &names)
    })
}

/// Stage a reversal of the latest change and show its plan. With --yes, also commit it.
#[derive(Debug, Args)]
#[command(after_help = "Partitions that are still moving return to the nodes they came from. Four things can't be \
        reverted: an increase in the number of partitions, new node addresses, abandoned replicas, and nodes that \
        were dropped from the member list.

Examples:
  quorate ring abort
  quorate ring abort --epoch 5 --yes --wait")]
pub struct Abort {
    /// Revert only if this is the latest epoch.
    #[arg(long)]
    epoch: Option<u64>,

    /// Also commit the reversal.
    #[arg(long)]
    yes: bool,

    /// With --yes, allow partitions to lose a majority of their replicas. This includes returning half or more of
    /// them to nodes that are down.
    #[arg(long = "allow-data-loss", requires = "yes")]
    accept_loss: bool,

    /// With --yes, wait until the rebalance has finished.
    #[arg(long, requires = "yes")]
    wait: bool,

    /// Maximum time to wait with --wait.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = arguments::duration)]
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
        let commit = CommitRequest {
            epoch: plan.epoch,
            plan: plan.hash,
            accept_loss: self.accept_loss,
            without_acceptors: false,
        };
        client::block_on(commit_and_wait(&self.cluster, commit, self.wait.then_some(self.wait_timeout)))
    }
}

pub(super) fn show_history(cluster: &Cluster) -> Result<Exit, CommandError> {
    let entries = client::with_connection(cluster, async |connection| Ok(history(connection).await?))?;
    cluster.output.show(&json!(entries), || entries.iter().try_for_each(print_entry))?;
    Ok(Exit::Done)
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
        output::say!("  {changed} partitions changed owners")?;
    }
    Ok(())
}
