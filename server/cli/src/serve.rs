//! `quorate serve`: runs one node until it is stopped.

use std::{io, path::PathBuf, process::ExitCode, thread};

use clap::Args;
use rustix::process::{Resource, Rlimit, Signal, getpid, getrlimit, kill_process, setrlimit};

use super::config::EXIT_CONFIGURATION;
use quorate_http::HttpServer;
use server::{ServeError, config::Source, log};

/// The exit code when the node stopped or could not start for a reason that no other code names.
const EXIT_FAILED: u8 = 1;

/// The exit code when the data directory can't be used: a restart does not help, an operator has to look.
const EXIT_DATA: u8 = 9;

/// The exit code when another node has proof that this one runs on an old copy of its data directory, or that another
/// process runs on a copy, or that this one founded a ring besides the one it belongs to: a restart does not help, and
/// nothing may be deleted.
const EXIT_OLD_COPY: u8 = 11;

/// The exit code when the node can't listen on its address.
const EXIT_ADDRESS: u8 = 10;

/// Run one node until it is stopped (SIGTERM, SIGHUP or Ctrl-C).
///
/// Settings come from the file, then QUORATE_* variables, then the options here; later ones win. `quorate config default`
/// prints every setting with its meaning.
#[derive(Debug, Args)]
#[command(
    after_help = "Usually, a node is started with the addresses of the others. With data it continues where it was; without, it waits for its ring and asks to join:
  quorate serve --name n2 --listen 10.0.0.2:7601 --insecure --data /var/lib/quorate --join 10.0.0.1:7601,10.0.0.3:7601
  quorate ring plan
The first node founds the ring, once (as does every node without data and --join):
  quorate serve --name n1 --listen 10.0.0.1:7601 --insecure --data /var/lib/quorate --found

Exit codes: 0 stopped on request, 1 failed, 2 wrong configuration, 9 the data directory can't be used, \
                        10 the address can't be listened on, \
                        11 the data directory is an old copy, or another process runs on one, or it holds another ring than the others have,\n\
                        or the release is too old for the cluster."
)]
pub struct Serve {
    /// The configuration file.
    #[arg(long, short, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Name of the node among the cluster's members.
    #[arg(long)]
    pub name: Option<String>,
    /// Address and port to listen on.
    #[arg(long, value_name = "ADDRESS")]
    pub listen: Option<String>,
    /// The data directory.
    #[arg(long, value_name = "DIRECTORY")]
    pub data: Option<String>,
    /// Addresses of other nodes of the ring. Without data, the node waits for one of them, and then until
    /// `quorate ring commit` adds it to the ring; with data, it finds the others there if their addresses have changed.
    #[arg(long, value_name = "HOST:PORT,…")]
    pub join: Option<String>,
    /// Found a new ring if there is no data and none of the nodes of --join has a ring. For the first start of the
    /// first node. With cluster.members: the cluster is new, so serve without waiting for a majority of them.
    #[arg(long)]
    pub found: bool,
    /// With --join: replace this node, which does not come back.
    #[arg(long, value_name = "NODE", requires = "join")]
    pub replace: Option<String>,
    /// Failure domain of a node that joins: a rack, a room.
    #[arg(long)]
    pub zone: Option<String>,
    /// Share of the data of a node that joins, relative to the others; the usual one is 100.
    #[arg(long)]
    pub weight: Option<u32>,
    /// Address at which other nodes and clients reach it, if that is not the one it listens on.
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<String>,
    /// Address and port for HTTP: keys for any language, metrics, health checks, and a console for browsers.
    #[arg(long, value_name = "ADDRESS")]
    pub http: Option<String>,
    /// Allow plain TCP on an address that other hosts can reach.
    #[arg(long)]
    pub insecure: bool,
    /// Any setting by its key, written as in the file: --set deadlines.default_ms=500
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Drain and exit when standard input closes, for a node that must not outlive the process that started it.
    #[arg(long)]
    pub until_stdin_closes: bool,
}

impl Serve {
    pub fn run(self) -> ExitCode {
        let until_stdin_closes = self.until_stdin_closes;
        let source = self.source();
        let mut notes = source.misspelt_variables();
        let config = match source.load_with(&mut notes) {
            Ok(config) => config,
            Err(error) => {
                notes.iter().for_each(|note| eprintln!("quorate: warning: {note}"));
                eprintln!("quorate: {error}");
                return ExitCode::from(EXIT_CONFIGURATION);
            }
        };
        let _logging = log::start(&config.log);
        notes.iter().for_each(|note| tracing::warn!("{note}"));
        raise_file_limit(config.admission.connections_max);
        if until_stdin_closes && let Err(error) = end_when_stdin_closes() {
            tracing::error!("can't watch standard input: {error}");
            return ExitCode::from(EXIT_FAILED);
        }
        match server::run_with(config, HttpServer::start) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                // If the log is switched off, the reason goes to standard error.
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

fn exit_code(error: &ServeError) -> u8 {
    match error {
        ServeError::Plan(_) | ServeError::Memory(_) | ServeError::Tls(_) | ServeError::Contradiction { .. } => {
            EXIT_CONFIGURATION
        }
        ServeError::Store(_) | ServeError::Layout { .. } | ServeError::Adopt(_) | ServeError::Version(_) => EXIT_DATA,
        ServeError::Listen(_) => EXIT_ADDRESS,
        ServeError::OldCopy(_) | ServeError::OtherRing(_) => EXIT_OLD_COPY,
        ServeError::System(_) | ServeError::Worker | ServeError::Join(_) | ServeError::Stopped => EXIT_FAILED,
    }
}

/// The environment variables that are text; no setting has a name or value that is not.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Files that a node needs besides its clients' connections: its store, its log, its connections to other nodes.
const BESIDE_CONNECTIONS: u64 = 512;

/// Raises the soft limit of open files to the hard one, and warns if `connections` do not fit: a node that reaches the limit
/// refuses connections, those of other nodes among them.
fn raise_file_limit(connections: usize) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
    {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
    // `None` means no limit.
    let Some(limit) = getrlimit(Resource::Nofile).current else { return };
    let needed = connections as u64 + BESIDE_CONNECTIONS;
    if limit < needed {
        tracing::warn!(
            limit,
            needed,
            "the system allows fewer open files than admission.connections_max needs: connections may fail before that many \
             are open. Raise it (ulimit -n, LimitNOFILE=), or set a lower connections_max"
        );
    }
}

/// Treats the end of standard input as SIGTERM: it comes when the parent ends, however it does.
fn end_when_stdin_closes() -> io::Result<()> {
    let watch = || {
        // Input is ignored, and an error is its end, too.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        tracing::info!("standard input has closed: the process that started this node has ended");
        if kill_process(getpid(), Signal::TERM).is_err() {
            std::process::exit(1);
        }
    };
    thread::Builder::new().name("watch-stdin".into()).spawn(watch).map(|_| ())
}
