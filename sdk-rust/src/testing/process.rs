//! Runs the `quorate testkit` child process, which manages a local test cluster, and exchanges commands and replies
//! with it as JSON lines.

use std::{
    io::{BufRead, BufReader, Write},
    os::unix::process::CommandExt,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use super::LocalClusterError;

/// How long one command may take: longer than the server's own limit for a node that starts on a busy disk.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// How long shutdown may take. Nodes with their own directory drain first, which has a shorter timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often to check whether the process has exited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A running testkit process. Dropping it stops the process.
#[derive(Debug)]
pub(super) struct Testkit {
    process: Child,
    /// The process's standard input; `None` once the testkit was asked to exit.
    commands: Option<ChildStdin>,
    answers: Receiver<String>,
    /// The number of the last command.
    number: u64,
}

impl Testkit {
    /// Starts the process and waits for its first line of output.
    pub(super) fn start(mut command: Command) -> Result<(Self, Value), LocalClusterError> {
        // Use a separate process group, so that Ctrl-C reaches only the test, which may need the cluster to clean up.
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn();
        let mut process = process
            .map_err(|error| LocalClusterError(format!("cannot start {}: {error}", command.get_program().display())))?;
        let commands = process.stdin.take();
        let (sender, answers) = mpsc::channel();
        let reader = process.stdout.take().map(|output| {
            thread::Builder::new().name("quorate-testkit".to_owned()).spawn(move || read(output, &sender))
        });
        let mut testkit = Self { process, commands, answers, number: 0 };
        if let Some(Err(error)) = reader {
            return Err(LocalClusterError(format!("cannot start a thread: {error}")));
        }
        let ready = testkit.receive(Instant::now() + COMMAND_TIMEOUT)?;
        match ready["ready"].as_bool() {
            Some(true) => Ok((testkit, ready)),
            Some(false) | None => Err(refusal(&ready)),
        }
    }

    /// Sends a command and waits for its answer.
    pub(super) fn command(&mut self, mut line: Value) -> Result<Value, LocalClusterError> {
        self.number += 1;
        line["id"] = self.number.into();
        let until = Instant::now() + COMMAND_TIMEOUT;
        let sent = self.commands.as_mut().map(|commands| writeln!(commands, "{line}"));
        if !matches!(sent, Some(Ok(()))) {
            return Err(self.ended());
        }
        // Answers to earlier commands that timed out here may arrive first.
        loop {
            let answer = self.receive(until)?;
            if answer["id"].as_u64() == Some(self.number) {
                return if answer["ok"].as_bool() == Some(true) { Ok(answer) } else { Err(refusal(&answer)) };
            }
        }
    }

    fn receive(&mut self, until: Instant) -> Result<Value, LocalClusterError> {
        match self.answers.recv_timeout(until.saturating_duration_since(Instant::now())) {
            Ok(line) => serde_json::from_str(&line)
                .map_err(|error| LocalClusterError(format!("quorate testkit answered {line:?}: {error}"))),
            Err(RecvTimeoutError::Disconnected) => Err(self.ended()),
            Err(RecvTimeoutError::Timeout) => {
                let seconds = COMMAND_TIMEOUT.as_secs();
                Err(LocalClusterError(format!(
                    "quorate testkit did not answer within {seconds} s; the command may still take effect"
                )))
            }
        }
    }

    fn ended(&mut self) -> LocalClusterError {
        let status = self.process.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
        LocalClusterError(format!("quorate testkit exited ({status}); see its standard error for the reason"))
    }
}

impl Drop for Testkit {
    fn drop(&mut self) {
        // At EOF on its input, the process stops the nodes and exits.
        self.commands = None;
        let began = Instant::now();
        while matches!(self.process.try_wait(), Ok(None)) {
            if began.elapsed() > CLOSE_TIMEOUT {
                // An error means that it has already exited.
                let _ = self.process.kill();
            }
            thread::sleep(EXIT_POLL_INTERVAL);
        }
    }
}

/// Forwards the process's output lines until EOF.
fn read(output: ChildStdout, sender: &mpsc::Sender<String>) {
    for line in BufReader::new(output).lines() {
        let Ok(line) = line else { return };
        if sender.send(line).is_err() {
            return;
        }
    }
}

fn refusal(answer: &Value) -> LocalClusterError {
    LocalClusterError(answer["error"].as_str().map_or_else(|| answer.to_string(), str::to_owned))
}
