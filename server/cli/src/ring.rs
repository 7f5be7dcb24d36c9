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

use super::exit::{CommandError, Exit};

pub(super) use commit::commit_and_wait;
pub(super) use show::current_table;
pub(super) use stage::PropertyArguments;
pub(super) use staged_plan::print as print_proposal;

/// The name of a hypothetical cluster that exists only in a plan.
const CLUSTER_IMAGINED: &str = "plan";

#[derive(Debug, Subcommand)]
pub enum Ring {
    Show(show::Show),
    Owners(show::Owners),
    Stage(stage::Stage),
    Plan(plan::PlanCommand),
    Commit(commit::CommitCommand),
    Clear(commit::Clear),
    Abort(commit::Abort),
    ForceRemove(force_remove::ForceRemove),
    Transfers(transfers::TransfersCommand),
    History(commit::History),
}

impl Ring {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Show(command) => command.run(),
            Self::Owners(command) => command.run(),
            Self::Stage(command) => command.run(),
            Self::Plan(command) => command.run(),
            Self::Commit(command) => command.run(),
            Self::Clear(command) => command.run(),
            Self::Abort(command) => command.run(),
            Self::ForceRemove(command) => command.run(),
            Self::Transfers(command) => command.run(),
            Self::History(command) => command.run(),
        }
    }
}
