//! Manages the process of one node of a local cluster: starts, monitors and signals it, and reads the tail of its log.
//! The `directory` module writes its configuration.

use std::{
    env,
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom},
    net::{SocketAddr, TcpStream},
    os::unix::{fs::OpenOptionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid},
};
use store::Store;
use tokio::time::sleep;

use super::directory::NodeFiles;
use crate::exit::{CommandError, Exit};

/// How long a node may take to start serving. It may open a large store on a busy disk; errors are detected at once.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node may drain before it is killed: a little longer than its own limit.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// How often a starting or stopping node is checked.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// How often to check whether a node has paused. Pausing takes a fraction of a millisecond, unless the disk is busy.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How many of a dead node's last log lines are shown.
const LOG_LINES_SHOWN: usize = 12;

/// Number of bytes at the end of a log that are searched for the last lines.
const LOG_TAIL_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    Running,
    /// The process was stopped with SIGSTOP: it neither answers nor closes its connections.
    Paused,
    Ended(ExitStatus),
}

/// A node and its process, or its most recent process if the node is not running.
#[derive(Debug)]
pub struct Node {
    pub files: NodeFiles,
    pub process: Child,
    /// Where it serves HTTP, if it does.
    pub http: Option<SocketAddr>,
    pub(super) is_paused: bool,
    /// Whether this command has killed it.
    pub(super) is_killed: bool,
}

impl Node {
    pub(super) fn new(files: NodeFiles, process: Child, http: Option<SocketAddr>) -> Self {
        Self { files, process, http, is_paused: false, is_killed: false }
    }

    pub fn state(&mut self) -> io::Result<ProcessState> {
        Ok(match self.process.try_wait()? {
            Some(status) => ProcessState::Ended(status),
            None if self.is_paused => ProcessState::Paused,
            None => ProcessState::Running,
        })
    }

    /// Returns an error if it has exited.
    pub(super) fn check(&mut self) -> Result<(), CommandError> {
        let ProcessState::Ended(status) = self.state()? else { return Ok(()) };
        let (name, log) = (&self.files.name, &self.files.log);
        let message = format!("{name} exited ({status}); last lines of {}:\n{}", log.display(), last_lines(log));
        Err(CommandError::failed(message).next(format!("quorate config check {}", self.files.configuration.display())))
    }

    pub(super) fn kill(&mut self) -> io::Result<()> {
        self.is_killed = true;
        self.process.kill()?;
        self.process.wait().map(|_| ())
    }

    pub(super) fn signal(&mut self, signal: Signal) -> io::Result<()> {
        // Once the process has been waited for, its id may be reused.
        if let ProcessState::Ended(_) = self.state()? {
            return Ok(());
        }
        let id = i32::try_from(self.process.id()).ok().and_then(Pid::from_raw);
        kill_process(id.ok_or(io::ErrorKind::InvalidInput)?, signal)?;
        Ok(())
    }

    /// Sends SIGSTOP, and waits until all threads have stopped: until one of them has handled the signal, all of them
    /// go on.
    pub async fn pause(&mut self) -> Result<(), CommandError> {
        if self.state()? != ProcessState::Running {
            return Ok(());
        }
        self.signal(Signal::STOP)?;
        self.is_paused = true;
        let began = Instant::now();
        while !self.has_stopped()? {
            if let ProcessState::Ended(_) = self.state()? {
                return self.check();
            }
            if began.elapsed() > STOP_TIMEOUT {
                let message = format!("{} did not pause within {} s", self.files.name, STOP_TIMEOUT.as_secs());
                return Err(CommandError::failed(message));
            }
            sleep(PAUSE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether all its threads have stopped since the signal. The kernel reports it only once.
    fn has_stopped(&self) -> io::Result<bool> {
        let id = i32::try_from(self.process.id()).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
        match waitid(WaitId::Pid(id), WaitIdOptions::STOPPED | WaitIdOptions::NOHANG) {
            Ok(status) => Ok(status.is_some()),
            // It has exited instead, which [`Self::state`] reports.
            Err(Errno::CHILD) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    pub fn resume(&mut self) -> io::Result<()> {
        self.signal(Signal::CONT)?;
        self.is_paused = false;
        Ok(())
    }

    /// Sends SIGTERM, so that it drains and exits; a paused node is resumed, because it could not handle the signal.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        self.resume()
    }

    /// Waits until the node has exited after SIGTERM, and kills it when it takes too long.
    pub(super) async fn wait_until_ended(&mut self) -> Result<ExitStatus, CommandError> {
        let began = Instant::now();
        loop {
            if let ProcessState::Ended(status) = self.state()? {
                return Ok(status);
            }
            if began.elapsed() > STOP_TIMEOUT {
                eprintln!("{} did not exit within {} s; killing it", self.files.name, STOP_TIMEOUT.as_secs());
                self.process.kill()?;
            }
            sleep(POLL_EVERY).await;
        }
    }

    pub(super) async fn wait_until_serving(&mut self, began: Instant) -> Result<(), CommandError> {
        self.wait_for_port(began, |_| true).await
    }

    /// A node that is waiting for its ring also listens, for `quorate init`, but has no store yet.
    pub(super) async fn wait_for_ring(&mut self, began: Instant) -> Result<(), CommandError> {
        self.wait_for_port(began, |files| Store::exists(&files.data)).await
    }

    async fn wait_for_port(&mut self, began: Instant, is_ready: fn(&NodeFiles) -> bool) -> Result<(), CommandError> {
        loop {
            self.check()?;
            if is_ready(&self.files) && TcpStream::connect_timeout(&self.files.listen, POLL_EVERY).is_ok() {
                return Ok(());
            }
            if began.elapsed() > START_TIMEOUT {
                let (name, log, seconds) = (&self.files.name, &self.files.log, START_TIMEOUT.as_secs());
                let end = last_lines(log);
                let message =
                    format!("{name} did not start serving within {seconds} s; last lines of {}:\n{end}", log.display());
                return Err(CommandError::new(Exit::Unavailable, message));
            }
            sleep(POLL_EVERY).await;
        }
    }
}

/// This program as the kernel knows it, also when its file was removed or replaced since the start, as by a build.
const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// The suffix that the kernel adds to the path of such a file.
const REPLACED: &str = " (deleted)";

/// The path of this program when it was started.
pub(crate) fn own_path() -> Option<PathBuf> {
    let path = env::current_exe().ok()?;
    let text = path.to_str().and_then(|text| text.strip_suffix(REPLACED)).map(PathBuf::from);
    Some(text.filter(|_| !path.exists()).unwrap_or(path))
}

/// The path that starts this very program again, and no newer one that has replaced it.
pub(crate) fn own_executable() -> PathBuf {
    env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| OWN_EXECUTABLE.into())
}

pub(super) fn spawn(files: &NodeFiles, arguments: &[String]) -> Result<Child, CommandError> {
    let executable = own_executable();
    let log = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(&files.log)
        .map_err(|error| CommandError::file("write", &files.log, &error))?;
    let mut command = Command::new(&executable);
    command
        .args(["serve", "--until-stdin-closes", "--config"])
        .arg(&files.configuration)
        .arg("--data")
        .arg(&files.data)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        // A process group of its own: Ctrl-C reaches this process, which stops the nodes in order.
        .process_group(0);
    // The generated configuration is complete; variables that are meant for another node must not change it.
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with("QUORATE_") {
            command.env_remove(name);
        }
    }
    command.spawn().map_err(|error| CommandError::file("start", &executable, &error))
}

/// The tail of a log, limited to the given number of bytes.
pub(super) fn log_end(path: &Path, bytes: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = fs::metadata(path)?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes)))?;
    let mut text = Vec::new();
    file.take(bytes).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn last_lines(log: &Path) -> String {
    let text = log_end(log, LOG_TAIL_BYTES).unwrap_or_else(|error| format!("(can't read it: {error})"));
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].iter().map(|line| format!("  {line}\n")).collect()
}
