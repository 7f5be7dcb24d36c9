//! `quorate autopilot`: enables, pauses and inspects the autopilot, the service that commits routine ring changes
//! without an operator.

use admin::{
    autopilot::{self, AutopilotAction, AutopilotReport, State},
    format::parse_seconds,
    settings::show,
};
use clap::{Args, Subcommand};
use reports::names::list;

use crate::{
    arguments::{self, Cluster},
    client,
    exit::{CommandError, Exit},
    output::{self, Output},
};

#[derive(Debug, Subcommand)]
pub enum Autopilot {
    /// Turn the autopilot on, or change its policy.
    #[command(after_help = "--min-nodes is required the first time. Omitted options keep their values, and a paused \
autopilot stays paused.

Examples:
  quorate autopilot set --min-nodes 3
  quorate autopilot set --remove-dead-after 1h")]
    Set {
        #[command(flatten)]
        policy: PolicyOptions,
        #[command(flatten)]
        cluster: Cluster,
    },
    /// Stop committing changes. Transfers in progress continue.
    Pause(Cluster),
    /// Continue after a pause. All delays start again.
    Resume(Cluster),
    /// Show the policy, and what the autopilot is waiting for.
    Status {
        /// Same as --output json.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: Cluster,
    },
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub struct PolicyOptions {
    /// Never shrink the ring below this many nodes.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    min_nodes: Option<u16>,

    /// Remove a node that has been down for this long, such as 1h. Initially `off`.
    #[arg(long, value_name = "TIME|off", value_parser = removal_ms)]
    remove_dead_after: Option<u64>,

    /// How long new nodes must respond before they join or replace a node. Initially 30s.
    #[arg(long, value_name = "TIME", value_parser = delay_ms)]
    join_delay: Option<u64>,
}

impl Autopilot {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Set { policy, cluster } => request(&cluster, &policy.action(), print),
            Self::Pause(cluster) => request(&cluster, &AutopilotAction::Pause, print),
            Self::Resume(cluster) => request(&cluster, &AutopilotAction::Resume, print),
            Self::Status { json, cluster } => {
                let output = if json { Output::Json } else { cluster.output };
                request(&Cluster { output, ..cluster }, &AutopilotAction::Status, print)
            }
        }
    }
}

impl PolicyOptions {
    pub(crate) fn action(&self) -> AutopilotAction {
        AutopilotAction::Set {
            min_nodes: self.min_nodes.map(Into::into),
            remove_dead_after_ms: self.remove_dead_after,
            join_delay_ms: self.join_delay,
        }
    }
}

/// Executes an action, and prints the report as JSON or with `print`.
pub(crate) fn request(
    cluster: &Cluster,
    action: &AutopilotAction,
    print: impl FnOnce(&AutopilotReport) -> std::io::Result<()>,
) -> Result<Exit, CommandError> {
    let report = client::with_connection(cluster, async |connection| Ok(autopilot::apply(connection, action).await?))?;
    cluster.output.show(&report, || print(&report))?;
    if !report.unknown.is_empty() {
        eprintln!(
            "quorate: warning: the ring has no record of {}; check the spelling unless the node is new",
            list(&report.unknown)
        );
    }
    for name in &report.locked_out {
        eprintln!("quorate: warning: {name} is locked out and can't rejoin until it starts on an empty directory");
    }
    if !report.unconfirmed.is_empty() {
        eprintln!("quorate: {} did not confirm the change, and will get it later", list(&report.unconfirmed));
    }
    Ok(Exit::Done)
}

pub(crate) fn headline(AutopilotReport { activity, .. }: &AutopilotReport) -> String {
    match activity.state {
        State::Off | State::Paused => activity.message.clone(),
        State::Idle | State::Waiting | State::Blocked => {
            format!("autopilot: {}: {}", activity.state.word(), activity.message)
        }
    }
}

fn print(report: &AutopilotReport) -> std::io::Result<()> {
    output::print_line(headline(report))?;
    if let Some(min_nodes) = report.min_nodes {
        let (delay, removal) = (show(Some(report.join_delay_ms)), show(report.remove_dead_after_ms));
        output::say!("policy: min-nodes {min_nodes}, join-delay {delay}, remove-dead-after {removal}")?;
    }
    let lists = [
        ("leader", report.leader.as_slice()),
        ("asked to leave", &report.leaving),
        ("in maintenance", &report.maintenance),
    ];
    lists
        .iter()
        .filter(|(_, names)| !names.is_empty())
        .try_for_each(|(title, names)| output::say!("{title}: {}", names.join(", ")))
}

fn removal_ms(text: &str) -> Result<u64, String> {
    if text.trim().eq_ignore_ascii_case("off") {
        Ok(0)
    } else {
        arguments::duration_with_unit(text).and(positive_ms(text))
    }
}

fn delay_ms(text: &str) -> Result<u64, String> {
    if parse_seconds(text)? == 0.0 { Ok(0) } else { positive_ms(text) }
}

fn positive_ms(text: &str) -> Result<u64, String> {
    Ok((arguments::duration(text)?.as_millis() as u64).max(1))
}
