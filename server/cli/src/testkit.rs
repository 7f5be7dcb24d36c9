//! `quorate testkit`: runs a local cluster for application tests. It starts real nodes, each behind a fault-injection
//! proxy, and reads commands from standard input that kill, pause and partition them. The test libraries of all client
//! languages (`quorate::testing` and its counterparts) are thin wrappers around it. To try a cluster by hand, use
//! `quorate dev`.
//!
//! It cleans up everything when standard input closes, when its parent process is killed, and when it is killed itself.

pub(crate) mod protocol;
mod ring_changes;
pub(crate) mod session;
mod shutdown;
mod watchdog;

use std::{
    collections::BTreeMap,
    env,
    io::{self, Write},
    path::{Path, PathBuf},
};

use admin::bucket::{OptionChange, create::ensure, rule_word};
use clap::Args;
use dynamo::layout::ConflictRule;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{select, sync::mpsc, task::spawn_blocking};

use self::{session::Session, watchdog::Watchdog};
use super::{
    arguments, client,
    dev::arguments_for,
    exit::{CommandError, Exit},
    local::{ANY_FILESYSTEM, LocalCluster, NODES_MAX, RegionNames, Setup},
};

/// The default settings of every node: one worker and one shard start quickly, are enough for a test's load, and leave
/// the cores to the test. Settings on the command line override them.
const SETTINGS: [&str; 2] = ["workers=1", "shards=1"];

/// Run a cluster for application tests, with fault injection.
///
/// Reads commands as JSON lines from standard input and writes replies to standard output. The first line of output
/// lists the node addresses. The Rust, Python and Node test libraries use this protocol; see docs/guides/testing.md.
#[derive(Debug, Args)]
#[command(after_help = "The cluster stops and its temporary data is removed when standard input closes, the parent \
        process exits, or you press Ctrl-C.

Examples:
  quorate testkit --bucket names=strong
  {\"id\": 1, \"do\": \"kill\", \"node\": 0}
  {\"id\": 2, \"do\": \"partition\", \"groups\": [[1], [2]], \"clients\": 0}")]
pub struct Testkit {
    /// Number of nodes. Default: 3, or the number already in DIRECTORY.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,

    /// Run linked regions of --nodes nodes each: a count, or names such as eu,us. The first region is the primary.
    #[arg(long, value_name = "COUNT|NAMES")]
    regions: Option<String>,

    /// Number of owners per key. Default: 3.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(dynamo::layout::REPLICAS_MAX)))]
    replicas: Option<u8>,

    /// Keep the cluster in this directory.
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,

    /// Setting for all nodes, in configuration file syntax, such as deadlines.default_ms=500.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,

    /// Bucket that exists when the cluster is ready, with its conflict rule: siblings, last-writer-wins or strong.
    #[arg(long = "bucket", value_name = "NAME=RULE")]
    buckets: Vec<String>,

    /// Remove a test cluster's directory after its process exits.
    #[arg(long, value_name = "DIRECTORY", hide = true, exclusive = true)]
    guard: Option<PathBuf>,
}

impl Testkit {
    pub fn run(self) -> Result<Exit, CommandError> {
        match &self.guard {
            Some(folder) => watchdog::run(folder),
            None => client::block_on(self.testkit()),
        }
    }

    async fn testkit(self) -> Result<Exit, CommandError> {
        let (mut ending, mut lines) = shutdown::watch()?;
        let temporary = if self.dir.is_none() { Some(temporary()?) } else { None };
        let started = select! {
            started = self.start(temporary.as_ref().map(|(folder, _)| folder.path())) => started,
            reason = ending.wait() => return Err(CommandError::new(Exit::Interrupted, reason)),
        };
        let mut cluster = match started {
            Ok(cluster) => cluster,
            Err(error) => {
                say(json!({ "ready": false, "error": error.message })).await?;
                return Ok(error.exit);
            }
        };
        let mut session = Session::new(&mut cluster);
        say(session.ready()?).await?;
        select! {
            ended = serve(&mut session, &mut lines) => ended?,
            _ = ending.wait() => {}
        }
        if temporary.is_none() {
            cluster.stop().await?;
        }
        Ok(Exit::Done)
    }

    async fn start(&self, temporary: Option<&Path>) -> Result<LocalCluster, CommandError> {
        // Parsed here, so that a test library gets the error in the first line.
        let parse =
            |text: &String| bucket_with_rule(text).map_err(|why| CommandError::usage(format!("bucket {text}: {why}")));
        let buckets = self.buckets.iter().map(parse).collect::<Result<BTreeMap<_, _>, _>>()?;
        let regions = self.regions.as_deref().map(str::parse).transpose().map_err(CommandError::usage)?;
        // The setting applies only when a ring is founded, and a kept directory may have one.
        let founded_with = if temporary.is_some() { buckets.clone() } else { BTreeMap::new() };
        let setup = self.setup(temporary, &founded_with, regions.unwrap_or_default());
        let cluster = LocalCluster::start(&setup, |_, _, _| {}).await?;
        // A `buckets` setting of the caller's replaces that one.
        let is_overridden = self.settings.iter().any(|setting| setting.trim_start().starts_with("buckets"));
        if !buckets.is_empty() && (temporary.is_none() || is_overridden) {
            let connection = client::connect(&arguments_for(cluster.url(), cluster.identity())).await?;
            for (name, rule) in &buckets {
                ensure(&connection, name, Some(*rule), None, OptionChange::default()).await?;
            }
        }
        Ok(cluster)
    }

    fn setup(&self, temporary: Option<&Path>, buckets: &BTreeMap<String, ConflictRule>, regions: RegionNames) -> Setup {
        // As in any ring, a bucket with the default rule has no entry.
        let rules = buckets.iter().filter(|(_, rule)| **rule != ConflictRule::default());
        let entries: Vec<String> =
            rules.map(|(name, rule)| format!("'{name}'={{conflict_rule='{}'}}", rule_word(*rule))).collect();
        let buckets = (!entries.is_empty()).then(|| format!("buckets={{{}}}", entries.join(",")));
        let settings = SETTINGS
            .into_iter()
            .chain(temporary.map(|_| ANY_FILESYSTEM))
            .chain(buckets.as_deref())
            .chain(self.settings.iter().map(String::as_str));
        Setup {
            regions: regions.0,
            port: None,
            nodes: self.nodes,
            directory: self.dir.as_deref().or(temporary).map(Path::to_owned),
            serve_arguments: settings.flat_map(|setting| ["--set".to_owned(), setting.to_owned()]).collect(),
            replicas: self.replicas,
            is_proxied: true,
            is_encrypted: false,
            has_http: false,
        }
    }
}

fn bucket_with_rule(text: &str) -> Result<(String, ConflictRule), String> {
    let (name, rule) = text.rsplit_once('=').ok_or("expected NAME=RULE, such as names=strong")?;
    let rule = client::parse_conflict_rule(rule).map_err(|error| error.message().to_owned())?;
    Ok((arguments::bucket(name.trim())?, rule))
}

/// A folder that is removed with its cluster, whatever happens. Its watchdog is dropped after it.
fn temporary() -> Result<(TempDir, Watchdog), CommandError> {
    let place = env::temp_dir();
    let folder = tempfile::Builder::new().prefix(watchdog::FOLDER_PREFIX).tempdir_in(place.canonicalize()?);
    let folder = folder.map_err(|error| CommandError::file("create a directory in", &place, &error))?;
    let guard = Watchdog::start(folder.path())?;
    Ok((folder, guard))
}

/// Executes command lines and replies to them, until standard output is closed.
async fn serve(session: &mut Session<'_>, lines: &mut mpsc::Receiver<Vec<u8>>) -> Result<(), CommandError> {
    while let Some(line) = lines.recv().await {
        let request = session.parse(&line);
        say(session.answer(request).await).await?;
    }
    // The end of the input ends the command elsewhere.
    std::future::pending().await
}

/// Writes a line on another thread: the process that reads may be blocked, and then a signal must still end everything.
async fn say(line: Value) -> Result<(), CommandError> {
    let write = move || {
        let mut out = io::stdout().lock();
        writeln!(out, "{line}").and_then(|()| out.flush())
    };
    Ok(spawn_blocking(write).await.map_err(io::Error::other)??)
}
