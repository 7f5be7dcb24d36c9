//! Runs the `quorate` command as a user would, and captures its output and exit code.

use std::{
    io::Write,
    path::PathBuf,
    process::{Command, Output, Stdio},
    thread,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::wait_until;

/// The `--timeout` of commands whose test sets none. The default of 2 s is too short on a busy machine.
const COMMAND_TIMEOUT: &str = "60s";

/// The subcommands that talk to a cluster, and so take `--timeout`.
const REMOTE: [&str; 15] = [
    "auth",
    "autopilot",
    "bucket",
    "clients",
    "disk",
    "kv",
    "node",
    "reap",
    "repair",
    "ring",
    "settings",
    "slow",
    "status",
    "top",
    "upgrade",
];

/// The result of running a command.
#[derive(Debug)]
pub struct Ran {
    pub code: i32,
    pub out: Vec<u8>,
    pub err: String,
}

impl Ran {
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.out).expect("this output is text")
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    #[track_caller]
    pub fn expect_any(self, codes: &[i32]) -> Self {
        assert!(codes.contains(&self.code), "exit code {} is none of {codes:?}: {self:?}", self.code);
        self
    }

    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "stdout:\n{}\nstderr:\n{}", String::from_utf8_lossy(&self.out), self.err);
        self
    }
}

/// The `quorate` binary: `QUORATE_BINARY`, or the one built with the tests in the target folder. It must be there: cargo
/// does not build another package's binary for these tests.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("QUORATE_BINARY") {
        return std::path::absolute(path).expect("QUORATE_BINARY is a path");
    }
    let test = std::env::current_exe().expect("a test knows its own path");
    // A test is in the folder `deps`, a binary in the same folder as `quorate`.
    let places = test.ancestors().skip(1).take(2).map(|folder| folder.join("quorate"));
    let found = places.clone().find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{:?} are missing: cargo build -p quorate-server", places.collect::<Vec<_>>()))
}

/// The command with exactly these arguments, and without the variables of this process that would configure it.
pub fn quorate(arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(name);
    }
    command.args(arguments);
    command
}

/// The command for the nodes at `endpoints`. Unless the arguments have a `--timeout`, it gets a long one, so a test that
/// expects a timeout must pass its own.
pub fn quorate_at(endpoints: &str, arguments: &[&str]) -> Command {
    let (words, options) =
        arguments.split_at(arguments.iter().position(|word| word.starts_with('-')).unwrap_or(arguments.len()));
    let mut command = quorate(words);
    let is_remote = words.first().is_some_and(|name| REMOTE.contains(name));
    if is_remote && !options.iter().any(|word| word.starts_with("--timeout")) {
        command.args(["--timeout", COMMAND_TIMEOUT]);
    }
    command.args(options).env("QUORATE_ENDPOINTS", endpoints);
    command
}

/// Runs a command to its end.
pub fn run(arguments: &[&str]) -> Ran {
    run_with(quorate(arguments), b"")
}

/// Runs a command on the nodes at `endpoints`; see [`quorate_at`].
pub fn ask(endpoints: &str, arguments: &[&str]) -> Ran {
    run_with(quorate_at(endpoints, arguments), b"")
}

/// Runs a command with standard input.
pub fn run_with(mut command: Command, input: &[u8]) -> Ran {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the command starts");
    let mut stdin = child.stdin.take().expect("its input is a pipe");
    let input = input.to_vec();
    // The command may end without having read everything.
    let writer = thread::spawn(move || drop(stdin.write_all(&input)));
    let Output { status, stdout, stderr } = child.wait_with_output().expect("the command can be waited for");
    writer.join().expect("the writer does not panic");
    Ran { code: status.code().unwrap_or(-1), out: stdout, err: String::from_utf8_lossy(&stderr).into_owned() }
}

/// Waits until the staged changes of the ring mention everything in `wanted`, commits them, and waits for the rebalance.
pub fn commit(endpoints: &str, wanted: &[&str]) {
    let mut plan = Value::Null;
    wait_until("the changes are staged", || {
        plan = serde_json::from_slice(&ask(endpoints, &["ring", "plan", "--output", "json"]).out).unwrap_or_default();
        let staged = plan["staged"].to_string();
        !plan["plan"].is_null() && wanted.iter().all(|wanted| staged.contains(wanted))
    });
    let line = plan["plan"]["commit"].as_str().expect("a plan names the command that commits it");
    ask(endpoints, &line.split_whitespace().skip(1).collect::<Vec<_>>()).expect(0);
}

pub fn signal(process: u32, signal: Signal) {
    let id = i32::try_from(process).ok().and_then(Pid::from_raw).expect("a process id is a positive i32");
    kill_process(id, signal).expect("the signal is delivered");
}
