//! `quorate region`: adds and removes regions, and promotes one to primary.

pub(crate) mod status;

use std::time::{Duration, Instant};

use admin::regions::{self, RegionAction, RegionChange, RegionsReport};
use clap::{Args, Subcommand};

use crate::{
    arguments::{self, Cluster},
    client::{self, ClusterConnection, Url},
    exit::{CommandError, Exit},
    output::{self, Output},
    url,
};

/// Minimum time between progress lines of one phase, so that the log of a long change stays readable.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub enum Region {
    Add(Add),
    Remove(Remove),
    Promote(Promote),
    /// Show the regions, the replication lag between them, and any change in progress.
    #[command(after_help = "LAG is the age of the oldest queued write. DIRTY counts the partitions with writes that \
        missed the queue and must be synced. Every write acknowledged at quorum before LAST SYNC has arrived.

The exit code is 0 if writes reach all regions, and 6 otherwise. The command can take 5 s when a region has just \
        stopped responding.")]
    Status(Cluster),
}

/// Link an empty cluster as a new region, and copy all data to it.
#[derive(Debug, Args)]
#[command(after_help = "Send the command to the cluster that has the data. The new cluster needs the same \
        cluster.name, cluster.secret and CA, and refuses clients until the copy is complete. For an existing \
        region, the command replaces its endpoints and cancels its removal.

Examples:
  quorate region add us us-1.example.com:7601 --this-region eu
  quorate region add ap ap-1.example.com:7601 ap-2.example.com:7601")]
pub struct Add {
    /// Name for the new region.
    name: String,

    /// Addresses (host:port) at which other regions reach it: some of its nodes, or a TCP load balancer.
    #[arg(value_name = "ENDPOINT", required = true)]
    addresses: Vec<String>,

    /// Name for the existing cluster, which becomes the primary region. Required when you add the first region.
    #[arg(long, value_name = "NAME")]
    this_region: Option<String>,

    /// Addresses at which other regions reach the existing cluster. Default: its nodes' addresses.
    #[arg(long, value_name = "HOST:PORT,…", requires = "this_region")]
    this_endpoints: Vec<String>,

    #[command(flatten)]
    options: ChangeOptions,
}

/// Remove regions permanently, after the others have copied their data.
#[derive(Debug, Args)]
#[command(after_help = "A region refuses clients as soon as its removal begins. All of its nodes must be up. To \
        remove the primary, promote another region first.

If regions are lost, stop any of their nodes that still run, and name all of them with --allow-data-loss. If the \
        primary is among them, the region in --endpoints takes over.

Examples:
  quorate region remove ap
  quorate region remove eu --allow-data-loss --yes --endpoints us-1.example.com:7601")]
pub struct Remove {
    /// Regions to remove.
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,

    /// Remove them immediately. Writes that have not reached another region are lost.
    #[arg(long)]
    allow_data_loss: bool,

    /// Remove them without asking. Required outside a terminal.
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    options: ChangeOptions,
}

/// Make a region the primary, which decides strong keys and bucket properties.
#[derive(Debug, Args)]
#[command(after_help = "Operations on strong keys pause during the handover, which needs both regions. To cancel \
        it, promote the current primary. If the primary is lost, use `quorate region remove --allow-data-loss`.

Examples:
  quorate region promote us")]
pub struct Promote {
    /// Region to promote.
    name: String,

    #[command(flatten)]
    options: ChangeOptions,
}

#[derive(Debug, Args)]
struct ChangeOptions {
    /// Return as soon as the change has begun.
    #[arg(long)]
    no_wait: bool,

    /// Accepted because other commands wait only with it.
    #[arg(long, hide = true, overrides_with = "no_wait")]
    wait: bool,

    /// Maximum time to wait. The change continues after a timeout or Ctrl-C; repeat the command to wait again.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = arguments::duration)]
    wait_timeout: Duration,

    #[command(flatten)]
    cluster: Cluster,
}

impl Region {
    pub fn run(self) -> Result<Exit, CommandError> {
        match self {
            Self::Add(Add { name, addresses, this_region, this_endpoints, options }) => {
                let (endpoints, this_endpoints) = (parse_endpoints(&addresses)?, parse_endpoints(&this_endpoints)?);
                options.run(&[RegionAction::Add { name, endpoints, this_region, this_endpoints }])
            }
            Self::Remove(remove) => remove.run(),
            Self::Promote(Promote { name, options }) => options.run(&[RegionAction::Promote { name }]),
            Self::Status(cluster) => status::run(&cluster),
        }
    }
}

impl Remove {
    fn run(self) -> Result<Exit, CommandError> {
        let report = status::query(&self.options.cluster)?;
        let names = self.checked_names(&report)?;
        if !self.yes {
            self.confirm(&names, &report)?;
        }
        let actions = match self.allow_data_loss {
            true => vec![RegionAction::ForceRemove { names }],
            false => names.into_iter().map(|name| RegionAction::Remove { name }).collect(),
        };
        self.options.run(&actions)
    }

    /// Checks all names before any region is removed, and returns them in the order of removal.
    fn checked_names(&self, report: &RegionsReport) -> Result<Vec<String>, CommandError> {
        let refusal = |problem: String| CommandError::new(Exit::Refused, format!("{problem}; nothing was changed"));
        let mut names = Vec::new();
        for name in self.names.iter().flat_map(|names| names.split(',')) {
            // Reporting success could lead a script with a misspelled name to shut down a region that is still in use.
            let unknown = || refusal(format!("there is no region {name:?}, or it has been removed already"));
            let region = regions::find(report, name.trim()).ok_or_else(|| unknown().next("quorate region status"))?;
            if report.primary.as_ref() == Some(&region.name) && !self.allow_data_loss {
                return Err(refusal(format!("{name} is the primary region"))
                    .next("promote another region first: quorate region promote NAME"));
            }
            if !names.contains(&region.name) {
                names.push(region.name.clone());
            }
        }
        if names.len() > 1 && self.options.no_wait && !self.allow_data_loss {
            return Err(CommandError::usage("regions leave one at a time, so --no-wait takes only one name"));
        }
        // A removed region takes no further commands.
        names.sort_by_key(|name| report.this_region.as_ref() == Some(name));
        Ok(names)
    }

    fn confirm(&self, names: &[String], report: &RegionsReport) -> Result<(), CommandError> {
        eprintln!("{} will refuse clients, and can rejoin only with empty data directories.", names.join(" and "));
        if self.allow_data_loss {
            eprintln!("Writes that have not reached another region will be lost.");
        }
        if let (Some(primary), Some(here)) = (&report.primary, &report.this_region)
            && names.contains(primary)
            && !names.contains(here)
        {
            eprintln!(
                "{here} will become the primary. Stop every node of {primary} first, or both will decide strong keys."
            );
        }
        client::block_on(async { output::is_confirmed().await.then_some(()).ok_or_else(output::unconfirmed) })
    }
}

impl ChangeOptions {
    fn run(&self, actions: &[RegionAction]) -> Result<Exit, CommandError> {
        client::with_connection(&self.cluster, async |connection| {
            let mut report = RegionsReport::default();
            for action in actions {
                report = self.apply(connection, action).await?;
                if self.cluster.output == Output::Table {
                    output::print_line(outcome(action, &report))?;
                }
            }
            if self.cluster.output == Output::Json {
                output::print_json(&report)?;
            }
            Ok(Exit::Done)
        })
    }

    async fn apply(
        &self,
        connection: &ClusterConnection,
        action: &RegionAction,
    ) -> Result<RegionsReport, CommandError> {
        let report = regions::begin(connection, action).await?;
        if self.no_wait {
            return Ok(report);
        }
        let (mut shown, mut shown_at) = (RegionChange::default(), Instant::now());
        let progress = |change: &RegionChange| {
            if change.phase != shown.phase || (*change != shown && shown_at.elapsed() >= PROGRESS_INTERVAL) {
                eprintln!("{}", regions::describe(change));
                (shown, shown_at) = (change.clone(), Instant::now());
            }
        };
        Ok(regions::wait(connection, action, report, self.wait_timeout, progress).await?)
    }
}

fn outcome(action: &RegionAction, report: &RegionsReport) -> String {
    if let Some(change) = regions::pending(action, report) {
        return format!("{}\nnext: quorate region status", regions::describe(change));
    }
    let primary = report.primary.as_deref().unwrap_or_default();
    match action {
        RegionAction::Add { name, .. } => format!("{name} is active and accepts clients"),
        RegionAction::Remove { name } => format!("removed {name}; you can stop its nodes"),
        RegionAction::ForceRemove { names } => format!("removed {}; the primary is {primary}", names.join(" and ")),
        RegionAction::Promote { .. } | RegionAction::Status => format!("the primary is {primary}"),
    }
}

/// Accepts what `--endpoints` does. Clap's errors would quote the value, and a URL may contain a token.
fn parse_endpoints(texts: &[String]) -> Result<Vec<String>, CommandError> {
    let parse = |text: &String| match Url::parse(text) {
        Ok(url) if url.endpoints.is_empty() => Err(CommandError::usage("an endpoint is empty; expected HOST:PORT")),
        parsed => parsed.map_err(|error| CommandError::usage(format!("invalid endpoint: {}", error.message()))),
    };
    Ok(url::joined(&texts.iter().map(parse).collect::<Result<Vec<_>, _>>()?).endpoints)
}
