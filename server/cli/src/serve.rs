//! `quorate serve`: runs one node until it is stopped.

mod allocator;
mod notify;

use std::{io, path::PathBuf, process::ExitCode, thread};

use clap::Args;
use daemon::{ServeError, config::Source, log};
use notify::ServiceManager;
use quorate_http::HttpServer;
use rustix::process::{Resource, Rlimit, Signal, getpid, getrlimit, kill_process, setrlimit};

use super::{config::EXIT_CONFIGURATION, exit::CommandError};

/// Exit code for any failure that has no code of its own.
const EXIT_FAILED: u8 = 1;

/// Exit code for an unusable data directory. A restart does not help; an operator has to investigate.
const EXIT_DATA: u8 = 9;

/// Exit code for a data directory that is a stale copy, is in use elsewhere as a copy, or belongs to a different ring than
/// its peers. A restart does not help, and nothing may be deleted.
const EXIT_OLD_COPY: u8 = 11;

/// Exit code for an address that the node cannot listen on.
const EXIT_ADDRESS: u8 = 10;

/// Run one node until it is stopped (SIGTERM, SIGHUP or Ctrl-C).
#[derive(Debug, Args)]
#[command(after_help = "Options override QUORATE_* environment variables, which override the configuration file. \
`quorate config default` prints and describes every setting.

Create the ring once, when you start the first node for the first time:
  quorate serve --name n1 --listen 10.0.0.1:7601 --insecure --data /var/lib/quorate --found

From then on, start each node with the addresses of its peers. A node that has data resumes. A node without data waits \
for a peer and requests to join:
  quorate serve --name n2 --listen 10.0.0.2:7601 --insecure --data /var/lib/quorate --join 10.0.0.1:7601,10.0.0.3:7601
  quorate ring plan

Alternatively, start all nodes with the same --join list, and run `quorate init` once.

Without data, --join, --found or cluster.members, a node founds a new ring on a loopback address, and refuses to start \
on any other.

Exit codes:
   0  stopped on request
   1  failed
   2  invalid configuration, or no ring to join
   9  the data directory is unusable
  10  cannot listen on the address
  11  the data directory is a stale copy, is in use elsewhere as a copy, or belongs to another
      ring; or this release is too old for the cluster")]
pub struct Serve {
    /// The configuration file.
    #[arg(long, short, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// The node's name, unique within the cluster.
    #[arg(long)]
    pub name: Option<String>,
    /// Address and port to listen on.
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<String>,
    /// The data directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub data: Option<String>,
    /// Addresses of other nodes in the ring. A node without data waits until one of them responds and
    /// `quorate ring commit` adds it. A node with data uses them to find peers whose addresses have changed.
    #[arg(long, value_name = "HOST:PORT,…")]
    pub join: Option<String>,
    /// Create a new ring if this node has no data and no --join node has a ring. Use it only for the first start of the
    /// first node. With cluster.members, it declares the cluster new, so the node does not wait for the others.
    #[arg(long)]
    pub found: bool,
    /// With --join: replace the named node, which is permanently lost.
    #[arg(long, value_name = "NODE")]
    pub replace: Option<String>,
    /// Failure domain of a joining node, such as a rack or an availability zone.
    #[arg(long)]
    pub zone: Option<String>,
    /// A joining node's share of the data, relative to the other nodes. The default is 100.
    #[arg(long)]
    pub weight: Option<u32>,
    /// Address to advertise to other nodes and clients, if it differs from the listen address.
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<String>,
    /// Address and port for the HTTP API, metrics, health checks and the web console.
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<String>,
    /// Trust the network: allow unencrypted connections on a non-loopback address, and give everyone full access while
    /// the cluster has no users.
    #[arg(long)]
    pub insecure: bool,
    /// Compact all data files before serving, whatever their size. `quorate node compact` does this without a restart.
    #[arg(long)]
    pub compact: bool,
    /// Override any setting, using its key from the configuration file: --set deadlines.default_ms=500
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Drain and exit when standard input closes, so that the node does not outlive its parent process.
    #[arg(long)]
    pub until_stdin_closes: bool,
}

impl Serve {
    pub fn run(self) -> ExitCode {
        let (until_stdin_closes, compact_at_startup) = (self.until_stdin_closes, self.compact);
        let source = self.source();
        let mut notes = source.misspelt_variables();
        let config = match source.load_with(&mut notes) {
            Ok(config) => server::config::Config { compact_at_startup, ..config },
            Err(error) => {
                notes.iter().for_each(|note| eprintln!("quorate: warning: {note}"));
                eprintln!("quorate: {error}");
                return ExitCode::from(EXIT_CONFIGURATION);
            }
        };
        allocator::fit_memory_limit();
        let _logging = log::start(&config.log);
        notes.extend(crate::unoptimized_warning().map(str::to_owned));
        raise_file_limit(config.admission.connections_max);
        if until_stdin_closes && let Err(error) = end_when_stdin_closes() {
            tracing::error!("cannot monitor standard input: {error}");
            return ExitCode::from(EXIT_FAILED);
        }
        let manager = ServiceManager::starting();
        match daemon::run(config, &notes, |node| {
            HttpServer::start(node.clone()).map(|http| (manager.ready(node), http))
        }) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                // With logging disabled, print the error to standard error.
                if tracing::enabled!(tracing::Level::ERROR) {
                    tracing::error!("{error}");
                } else {
                    eprintln!("quorate: {error}");
                }
                ExitCode::from(exit_code(&error))
            }
        }
    }

    fn source(self) -> Source {
        let mut source = Source::defaults().environment(variables());
        if let Some(file) = self.config {
            source = source.file(file);
        }
        let flags = [
            ("name", self.name),
            ("listen", self.listen),
            ("data", self.data),
            ("http.listen", self.http),
            ("join.through", self.join),
            ("join.replaces", self.replace),
            ("join.zone", self.zone),
            ("join.weight", self.weight.map(|weight| weight.to_string())),
            ("join.address", self.address),
            ("insecure", self.insecure.then(|| "true".to_owned())),
            ("join.found", self.found.then(|| "true".to_owned())),
        ];
        for (key, value) in flags {
            if let Some(value) = value {
                source = source.set(key, value);
            }
        }
        for setting in self.set {
            let (key, value) = setting.split_once('=').unwrap_or((&setting, ""));
            source = source.set(key.trim(), value.trim());
        }
        source
    }
}

/// The name that `quorate serve` would give the node if it were started without options in this environment.
pub(crate) fn configured_name() -> Result<String, CommandError> {
    // The node may have been started with --insecure, without which its configuration would be rejected here.
    let mut source = Source::defaults().environment(variables()).set("insecure", "true");
    if let Some(file) = std::env::var_os("QUORATE_CONFIG") {
        source = source.file(PathBuf::from(file));
    }
    source.load().map(|config| config.name).map_err(|error| CommandError::usage(error.to_string()))
}

fn exit_code(error: &ServeError) -> u8 {
    match error {
        ServeError::Plan(_)
        | ServeError::Memory(_)
        | ServeError::Tls(_)
        | ServeError::NoRing(_)
        | ServeError::Contradiction { .. } => EXIT_CONFIGURATION,
        ServeError::Store(_) | ServeError::Layout { .. } | ServeError::Adopt(_) | ServeError::Version(_) => EXIT_DATA,
        ServeError::Listen(_) => EXIT_ADDRESS,
        ServeError::OldCopy(_) | ServeError::OtherRing(_) => EXIT_OLD_COPY,
        ServeError::System(_)
        | ServeError::Worker
        | ServeError::Join(_)
        | ServeError::Migration(_)
        | ServeError::Stopped => EXIT_FAILED,
    }
}

/// The environment variables that are valid UTF-8. No other variable can be a setting.
pub(crate) fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// File descriptors needed in addition to client connections: for the store, the log and peer connections.
const BESIDE_CONNECTIONS: u64 = 512;

/// Raises the soft open file limit to the hard limit, and warns if that is too low for `connections`. A node at the limit
/// refuses all new connections, including those from its peers.
fn raise_file_limit(connections: usize) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let needed = connections as u64 + BESIDE_CONNECTIONS;
    // macOS has no hard limit, but may refuse an unlimited soft limit.
    let wanted = maximum.unwrap_or(needed);
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
    // `None` means no limit.
    let Some(limit) = getrlimit(Resource::Nofile).current else { return };
    if limit < needed {
        tracing::warn!(
            limit,
            needed,
            "the open file limit is too low for admission.connections_max, so connections may fail. Raise the limit \
             (ulimit -n, LimitNOFILE=) or lower connections_max"
        );
    }
}

/// Treats end of file on standard input as SIGTERM. The pipe closes however the parent exits.
fn end_when_stdin_closes() -> io::Result<()> {
    let watch = || {
        // Discard the input. A read error counts as end of file.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        tracing::info!("standard input closed: the parent process has exited");
        if kill_process(getpid(), Signal::TERM).is_err() {
            std::process::exit(1);
        }
    };
    thread::Builder::new().name("watch-stdin".into()).spawn(watch).map(|_| ())
}
