//! `quorate kv lock`: runs another command while it holds a lock.
//!
//! This process takes, renews and releases the lock. Its child, the [`guard`], runs the command. Each of the two stops the
//! command and its descendants if the other dies.

mod channel;
mod descendants;
mod guard;

use std::{
    ffi::OsString,
    io::{self, IsTerminal, Write},
    os::unix::process::CommandExt,
    process::Command,
    time::Duration,
};

use clap::Args;
use daemon::signals::TerminationSignals;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use tokio::time::sleep;

use self::channel::{Channel, Lease, Report, Request, uptime};
pub(super) use self::guard::Guard;
use super::KeyArguments;
use crate::{
    arguments::{self, Cluster},
    client::{self, Error, Key, Lock as HeldLock},
    exit::{CommandError, Exit},
    local::own_executable,
};

/// The variable in which the command finds the fencing token.
const TOKEN_VARIABLE: &str = "QUORATE_LOCK_TOKEN";

/// How often a lock is renewed within its time to live.
const RENEWALS_PER_TTL: u32 = 3;

/// How often deadlines and surviving processes are checked. A single long timer would not count the time that the
/// machine is suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Run a command while holding a lock (a key in a strong bucket).
#[derive(Debug, Args)]
#[command(
    after_help = "The lock is renewed until the command and all its descendants have exited, and the exit code is \
        the command's. If the lock is already held, the command is not run and the exit code is 8.

If the lock is taken away (exit code 8) or can't be renewed in time (exit code 6), or if this process is killed, the \
        command and its descendants are stopped. They receive SIGTERM, then SIGKILL after 10 s or just before the \
        lock expires, whichever comes first.

QUORATE_LOCK_TOKEN contains the fencing token, which is higher than any earlier holder's. Any resource that the \
        command writes to should reject tokens lower than the highest it has seen.

Examples:
  quorate bucket create locks --conflict-rule strong
  quorate kv lock report --bucket locks -- ./make-report
  quorate kv lock backup --bucket locks --wait 10m -- sh -c 'tar cf backup-$QUORATE_LOCK_TOKEN.tar data'"
)]
pub struct Lock {
    #[command(flatten)]
    key: KeyArguments,

    /// The command and its arguments, after --.
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<OsString>,

    /// How long the lock lasts without renewal, and so how long others wait if this machine fails.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = arguments::ttl)]
    ttl: Duration,

    /// How long to wait if the lock is held or its key is unavailable. Default: do not wait.
    #[arg(long, value_name = "TIME", value_parser = arguments::duration)]
    wait: Option<Duration>,

    /// Value to store in the key while the lock is held. Default: a description of this process.
    #[arg(long, value_name = "TEXT")]
    holder: Option<String>,

    #[command(flatten)]
    cluster: Cluster,
}

impl Lock {
    pub(super) fn run(self) -> Result<Exit, CommandError> {
        if !cfg!(target_os = "linux") {
            return Err(CommandError::usage("`quorate kv lock` requires Linux"));
        }
        let address = self.key.address()?;
        let code = client::with_connection(&self.cluster, async |connection| {
            // From here on a signal is for the command, and does not leave the lock behind.
            let mut signals = TerminationSignals::listen()?;
            let request = connection.whole_bucket(Key::from(&address).bucket).lock(address.key.clone(), self.ttl);
            let request = self
                .holder
                .iter()
                .fold(request.wait(self.wait.unwrap_or_default()), |request, holder| request.holder(holder.as_str()));
            let requested = uptime()?;
            let Some(lock) = signals.unless(request.into_future()).await else {
                return Err(CommandError::new(Exit::Interrupted, "interrupted before the lock was acquired"));
            };
            let lock = lock.map_err(|error| self.explain(error))?;
            let ended = self.hold(&lock, requested, &mut signals).await;
            if let Err(error) = lock.release().await {
                eprintln!("note: the lock could not be released and will expire instead: {error}");
            }
            ended
        })?;
        // The code is the command's own, and may be any.
        std::process::exit(code)
    }

    fn explain(&self, error: Error) -> CommandError {
        match error {
            Error::Conflict(_) => CommandError::new(Exit::Refused, "the lock is already held; the command was not run")
                .next(format!(
                    "quorate kv get {} shows the holder; use --wait to wait for the lock",
                    self.key.repeated()
                )),
            // The command was not run, whether or not the lock was granted.
            other => match CommandError::from(other) {
                error if error.exit == Exit::MaybeApplied => CommandError { exit: Exit::Unavailable, ..error },
                error => error,
            },
        }
    }

    /// Runs the command, keeps the lock until it and its descendants have ended, and returns its exit code.
    async fn hold(
        &self,
        lock: &HeldLock,
        mut requested: Duration,
        signals: &mut TerminationSignals,
    ) -> Result<i32, CommandError> {
        // After a wait it is unknown when the lock was granted, and so when it expires.
        if uptime()? > requested + self.ttl / RENEWALS_PER_TTL {
            let now = uptime()?;
            let Some(renewed) = signals.unless(lock.renew()).await else {
                return Err(CommandError::new(Exit::Interrupted, "interrupted before the command was run"));
            };
            renewed.map_err(|error| self.explain(error))?;
            requested = now;
        }
        descendants::adopt_orphans()?;
        // A shell that has replaced itself by this process may have left children, which are not the command's.
        let inherited = descendants::list(&[]).unwrap_or_default();
        let (mut channel, socket) = Channel::open()?;
        let mut guard = Command::new(own_executable());
        guard
            .args(["kv", "guard", "--"])
            .args(&self.command)
            .env(TOKEN_VARIABLE, lock.token().to_string())
            .stdin(socket);
        // A signal to this process group must not reach the guard. At a terminal, it leaves the group by itself.
        if !io::stdin().is_terminal() {
            guard.process_group(0);
        }
        let spawned = guard.spawn();
        // This closes the guard's end of the socket here, so that its death is noticed.
        drop(guard);
        let mut guard = spawned?;
        let ended = self.renew_until_ended(lock, requested, &mut channel, signals).await;
        _ = guard.wait();
        if ended.as_ref().is_err_and(|error| error.exit == Exit::Failed) {
            kill_descendants(&inherited).await;
        }
        ended
    }

    /// Renews the lock and forwards signals until the guard has ended. [`Exit::Failed`]: it died, and may have left processes.
    async fn renew_until_ended(
        &self,
        lock: &HeldLock,
        requested: Duration,
        channel: &mut Channel,
        signals: &mut TerminationSignals,
    ) -> Result<i32, CommandError> {
        let name = self.command[0].to_string_lossy();
        let lost =
            |exit, why: &str| CommandError::new(exit, format!("the lock was lost, and {name} was stopped: {why}"));
        let (mut is_taken, mut why_expired) = (false, "it was not renewed in time".to_owned());
        let renewal = renew_later(lock, requested, self.ttl);
        tokio::pin!(renewal);
        channel.send(&Request::Extend(Lease::new(requested, self.ttl))).await;
        loop {
            tokio::select! {
                biased;
                report = channel.receive() => match report {
                    Some(Report::Lingering) => {
                        let note = "the lock is held until its child processes have exited too";
                        _ = writeln!(io::stderr(), "note: {name} has exited; {note}");
                    }
                    Some(Report::Ended(_) | Report::Expired) if is_taken => {
                        return Err(lost(Exit::Refused, "another client has taken or deleted it"));
                    }
                    Some(Report::Ended(code)) => return Ok(code),
                    Some(Report::Expired) => return Err(lost(Exit::Unavailable, &why_expired)),
                    None => return Err(CommandError::failed(format!("the guard process died, so {name} was killed"))),
                },
                (requested, renewed) = &mut renewal, if !is_taken => {
                    renewal.set(renew_later(lock, requested, self.ttl));
                    match renewed {
                        Ok(()) => channel.send(&Request::Extend(Lease::new(requested, self.ttl))).await,
                        Err(Error::Conflict(_)) => {
                            is_taken = true;
                            channel.send(&Request::Stop).await;
                        }
                        Err(error) => why_expired = error.to_string(),
                    }
                }
                signal = signals.next() => channel.send(&Request::Forward(signal.to_owned())).await,
            }
        }
    }
}

/// Renews a lock when that is due after the `previous` request. Returns a time no later than this request, and its result.
async fn renew_later(lock: &HeldLock, previous: Duration, ttl: Duration) -> (Duration, Result<(), Error>) {
    let now = || uptime().unwrap_or(previous);
    sleep((previous + ttl / RENEWALS_PER_TTL).saturating_sub(now())).await;
    (now(), lock.renew().await)
}

/// Kills and reaps the processes that this one has adopted from a dead guard.
async fn kill_descendants(except: &[Pid]) {
    while let Some(left) = descendants::list(except).ok().filter(|left| !left.is_empty()) {
        descendants::signal(&left, Signal::KILL);
        sleep(POLL_INTERVAL).await;
        for process in left {
            _ = waitpid(Some(process), WaitOptions::NOHANG);
        }
    }
}
