//! The guard: a second process between `kv lock` and its command. It stops the command and all descendants when the lock
//! is lost, when `kv lock` dies, and when the lease is not extended in time, which covers a suspended `kv lock`.
//!
//! It never talks to the cluster and prints nothing while the command runs, so nothing can block it.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    os::{fd::OwnedFd, unix::process::CommandExt},
    process::Command,
    time::Duration,
};

use clap::Args;
use daemon::signals::TerminationSignals;
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, getppid, kill_process, kill_process_group, setsid, wait},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use super::{
    POLL_INTERVAL,
    channel::{Channel, Lease, Report, Request, STOP_TIMEOUT, uptime},
    descendants,
};
use crate::{
    client,
    exit::{CommandError, Exit},
    local::own_executable,
};

/// The offset that shells add to a signal's number to form the exit code of a killed command.
const SIGNALLED: i32 = 128;

/// Supervise the command run by `kv lock`. For internal use.
#[derive(Debug, Args)]
pub struct Guard {
    /// Execute the command, and exit when this parent process does.
    #[arg(long, value_name = "PID")]
    exec_under: Option<i32>,

    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Guard {
    pub(in crate::kv) fn run(self) -> Result<Exit, CommandError> {
        match self.exec_under {
            Some(parent) => self.exec(parent),
            None => client::block_on(self.supervise()),
        }
    }

    /// Sets the parent-death signal, and executes the command. This runs in another instance of this program, because
    /// setting the signal between fork and exec would need `unsafe`.
    fn exec(&self, parent: i32) -> Result<Exit, CommandError> {
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)?;
        if Pid::as_raw(getppid()) != parent {
            return Err(CommandError::failed("the guard process exited; the command was not run"));
        }
        let error = Command::new(&self.command[0]).args(&self.command[1..]).exec();
        Err(CommandError::usage(format!("can't run {}: {error}", self.command[0].to_string_lossy())))
    }

    async fn supervise(&self) -> Result<Exit, CommandError> {
        // `killall quorate` must not end both processes.
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::set_name(c"lock-guard");
        descendants::adopt_orphans()?;
        let (mut signals, mut exits) = (TerminationSignals::listen()?, signal(SignalKind::child())?);
        let (mut channel, stdin) = Channel::accept()?;
        let Some(Request::Extend(lease)) = channel.receive().await else { return Ok(Exit::Failed) };
        if uptime()? >= lease.terminate_at {
            channel.send(&Report::Expired).await;
            return Ok(Exit::Done);
        }
        let mut job = Job::start(&self.command, stdin, lease)?;
        let (mut is_connected, mut has_reported) = (true, false);
        while job.reap()? {
            job.enforce();
            if job.code.is_some() && job.kill_at.is_none() && !has_reported {
                has_reported = true;
                channel.send(&Report::Lingering).await;
            }
            tokio::select! {
                request = channel.receive(), if is_connected => match request {
                    Some(Request::Extend(lease)) => job.lease = lease,
                    Some(Request::Forward(name)) => job.forward(&name),
                    Some(Request::Stop) => job.stop(),
                    None => {
                        is_connected = false;
                        job.stop();
                    }
                },
                name = signals.next() => job.forward(name),
                _ = exits.recv() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
        channel.send(&job.code.filter(|_| !job.has_expired).map_or(Report::Expired, Report::Ended)).await;
        Ok(Exit::Done)
    }
}

/// The command and its descendants.
struct Job {
    command: Pid,
    /// Whether the command leads a process group.
    is_group: bool,
    /// The command's exit code, once it has ended.
    code: Option<i32>,
    lease: Lease,
    /// The end of the grace period, once the job is being stopped.
    kill_at: Option<Duration>,
    /// Whether a termination signal was received.
    is_interrupted: bool,
    /// Whether the job was stopped because the lease ran out.
    has_expired: bool,
}

impl Job {
    fn start(words: &[OsString], stdin: OwnedFd, lease: Lease) -> io::Result<Self> {
        // Only the foreground process group can read from a terminal, so there the command stays in that of `kv lock`.
        let is_group = !stdin.is_terminal();
        let mut command = Command::new(own_executable());
        command.args(["kv", "guard", "--exec-under", &std::process::id().to_string(), "--"]).args(words).stdin(stdin);
        if is_group {
            command.process_group(0);
        }
        let command = Pid::from_child(&command.spawn()?);
        if !is_group {
            // The guard leaves that group, so that Ctrl-Z and Ctrl-\ don't reach it.
            setsid()?;
        }
        Ok(Self { command, is_group, code: None, lease, kill_at: None, is_interrupted: false, has_expired: false })
    }

    /// Reaps the children that have ended, and returns whether any is left.
    fn reap(&mut self) -> io::Result<bool> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((child, status))) if child == self.command && self.code.is_none() => {
                    self.code = status.exit_status().or(status.terminating_signal().map(|signal| SIGNALLED + signal));
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return Ok(true),
                Err(Errno::CHILD) => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Sends the signals that are due. SIGKILL is repeated, because a process may fork while the others are listed.
    fn enforce(&mut self) {
        let now = now();
        if now >= self.lease.terminate_at && self.kill_at.is_none() {
            self.has_expired = true;
            self.stop();
        }
        if self.is_interrupted && self.code.is_some() {
            self.stop();
        }
        if self.kill_at.is_some_and(|kill_at| now >= kill_at.min(self.lease.kill_at)) {
            self.signal_all(Signal::KILL);
        }
    }

    fn stop(&mut self) {
        if self.kill_at.is_none() {
            self.kill_at = Some(now().saturating_add(STOP_TIMEOUT));
            self.signal_all(Signal::TERM);
        }
    }

    fn forward(&mut self, name: &str) {
        self.is_interrupted = true;
        // Ctrl-C and the end of a terminal reach commands in the terminal's group by themselves.
        match name {
            "SIGTERM" => self.signal_command(Signal::TERM),
            "SIGINT" if self.is_group => self.signal_command(Signal::INT),
            _ if self.is_group => self.signal_command(Signal::HUP),
            _ => {}
        }
    }

    fn signal_all(&self, signal: Signal) {
        match descendants::list(&[]) {
            Ok(all) => descendants::signal(&all, signal),
            Err(_) => self.signal_command(signal),
        }
    }

    /// Signals the command with its group, unless it was reaped: its process ID may have been reused.
    fn signal_command(&self, signal: Signal) {
        if self.code.is_none() {
            let send = if self.is_group { kill_process_group } else { kill_process };
            _ = send(self.command, signal);
        }
    }
}

/// Without a clock, the lease counts as over.
fn now() -> Duration {
    uptime().unwrap_or(Duration::MAX)
}
