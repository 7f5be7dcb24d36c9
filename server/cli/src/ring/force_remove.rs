//! `quorate ring force-remove`: stages and commits the removal of dead members.

use std::time::Duration;

use admin::ring::force_remove::prepare;
use clap::Args;
use serde_json::json;

use super::commit::commit_and_wait;
use crate::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
};

/// Remove permanently lost nodes without a handover, in one step. Writes stored only on them are lost.
#[derive(Debug, Args)]
#[command(
    after_help = "This is `quorate ring stage force-remove` followed by a commit, and can't be reverted. Use it \
        for a node that died while it was joining or leaving. The command is safe to repeat. The exit code is 8, and \
        nothing is removed, if a node is running or other changes are staged.

Examples:
  quorate ring force-remove node-4 --yes
  quorate ring force-remove node-4 node-5 --yes --wait"
)]
pub struct ForceRemove {
    /// Node names.
    #[arg(value_name = "NODE", required = true)]
    names: Vec<String>,

    /// Confirm that the nodes will never start again with their data.
    #[arg(long = "yes", required = true)]
    _yes: bool,

    /// Allow partitions to lose a majority of their replicas.
    #[arg(long = "allow-data-loss")]
    accept_loss: bool,

    /// Commit although the nodes are a majority of the acceptors. If they are only cut off, the ring splits in two.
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

impl ForceRemove {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        let (commit, epoch) = client::with_connection(&self.cluster, async |connection| {
            Ok((prepare(connection, &self.names, self.accept_loss).await?, connection.layout().epoch))
        })?;
        if let Some(commit) = commit {
            let timeout = self.wait.then_some(self.wait_timeout);
            let commit = client::CommitRequest { without_acceptors: self.without_acceptors, ..commit };
            return client::block_on(commit_and_wait(&self.cluster, commit, timeout));
        }
        self.cluster
            .output
            .print(&json!({"epoch": epoch, "conflict": false, "changes": []}), "already removed; nothing was done")
    }
}
