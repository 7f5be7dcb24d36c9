//! The signals that trigger a graceful shutdown: SIGTERM, SIGINT and SIGHUP.

use std::{fs, future::Future, io, time::Duration};

use tokio::{
    select,
    signal::unix::{Signal, SignalKind, signal},
};

/// Buffers signals from its creation on, so that none is missed.
#[derive(Debug)]
pub struct TerminationSignals {
    terminate: Signal,
    interrupt: Signal,
    /// The SIGHUP handler; `None` under `nohup`.
    hangup: Option<Signal>,
}

impl TerminationSignals {
    /// Installs the handlers. Needs a runtime.
    pub fn listen() -> io::Result<Self> {
        let hangup = (!ignores_hangup()).then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())?, hangup })
    }

    /// Waits for a future; `None` if a signal arrives first.
    pub async fn unless<T>(&mut self, awaited: impl Future<Output = T>) -> Option<T> {
        select! {
            done = awaited => Some(done),
            _ = self.next() => None,
        }
    }

    /// Waits for load balancers to notice that a server is stopping. Another signal ends the wait.
    pub async fn linger(&mut self, time: Duration) {
        self.unless(tokio::time::sleep(time)).await;
    }

    /// Waits for the next signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = hangup => "SIGHUP",
        }
    }
}

/// Whether the process was started with SIGHUP ignored, as `nohup` does. A handler would undo that.
fn ignores_hangup() -> bool {
    /// SIGHUP is signal 1, and the mask's lowest bit.
    const HANGUP: u64 = 1;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & HANGUP != 0)
}
