//! `quorate ring`: shows which nodes own which data, and changes that. A change is staged, reviewed as a plan and
//! committed, and then the data is rebalanced.

mod commit;
mod force_remove;
mod plan;
mod show;
mod stage;
mod staged_plan;
mod transfers;

use clap::Subcommand;

use super::{
    arguments::Cluster,
    exit::{CommandError, Exit},
};

pub(super) use commit::commit_and_wait;
pub(super) use show::current_table;
pub(super) use stage::PropertyArguments;
pub(super) use staged_plan::print as print_proposal;

/// The name of a hypothetical cluster that exists only in a plan.
const CLUSTER_IMAGINED: &str = "plan";

#[derive(Debug, Subcommand)]
pub enum Ring {
    /// Show the ring's nodes and their shares of the data.
    #[command(after_help = "Examples:\n  quorate ring show\n  quorate ring show --output json")]
    Show(Cluster),
    Owners(show::Owners),
    Stage(stage::Stage),
    Plan(plan::PlanCommand),
    Commit(commit::CommitCommand),
    /// Discard all staged changes.
    #[command(after_help = "To remove a single change, use `quorate ring stage undo`.

Examples:
  quorate ring clear")]
    Clear(Cluster),
    Abort(commit::Abort),
    ForceRemove(force_remove::ForceRemove),
    Transfers(transfers::TransfersCommand),
    /// List committed ring changes, oldest first.
    #[command(
        after_help = "Each node records the layouts it has received since it became a member, and when it received \
        them.

Examples:
  quorate ring history
  quorate ring history --output json"
    )]
    History(Cluster),
}

impl Ring {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Show(cluster) => show::run(&cluster),
            Self::Owners(command) => command.run(),
            Self::Stage(command) => command.run(),
            Self::Plan(command) => command.run(),
            Self::Commit(command) => command.run(),
            Self::Clear(cluster) => commit::clear_staged(&cluster),
            Self::Abort(command) => command.run(),
            Self::ForceRemove(command) => command.run(),
            Self::Transfers(command) => command.run(),
            Self::History(cluster) => commit::show_history(&cluster),
        }
    }
}
