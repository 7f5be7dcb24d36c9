//! The machines of the "month" scenario: one host for each node, and another for the administrator. Every command and
//! its output are recorded, for debugging a failure.

use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{Mutex, PoisonError},
    thread::scope,
    time::{Duration, Instant},
};

use quorate_tests::command::binary;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use super::manual::Manual;
use crate::{changing::Ran, network::Network};

/// The data directory that the manual uses. Each machine maps it to a folder of its own.
const DATA: &str = "/var/lib/quorate";

/// A general timeout: far more than anything takes, since a test machine may be busy.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

/// The exit code of a command that the cluster refused.
const EXIT_REFUSED: i32 = 8;

/// Maximum number of times that an administrator's commit may lose the race against the other's. Each makes one change.
const REFUSALS_MAX: u32 = 10;

/// The interval of repeated checks.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub(super) struct Site<'n> {
    network: &'n Network,
    folder: TempDir,
    machines: Vec<Machine>,
    desk: usize,
    /// The value of QUORATE_ENDPOINTS in the administrator's shell.
    endpoints: String,
    manual: Manual,
    typed: Mutex<String>,
}

#[derive(Debug, Default)]
struct Machine {
    process: Option<Child>,
    disks: u32,
}

impl<'n> Site<'n> {
    /// Creates empty machines on the first `machines` hosts of the network. The next host is the administrator's.
    pub(super) fn new(network: &'n Network, machines: usize) -> Self {
        Self {
            network,
            folder: TempDir::with_prefix("quorate-month-").expect("a temporary folder"),
            machines: (0..machines).map(|_| Machine::default()).collect(),
            desk: machines,
            endpoints: String::new(),
            manual: Manual::read(),
            typed: Mutex::default(),
        }
    }

    /// Makes later commands run on another host. Returns the previous host.
    pub(super) fn sit_down_at(&mut self, host: usize) -> usize {
        self.note(&format!("at host {}:\n", host + 1));
        std::mem::replace(&mut self.desk, host)
    }

    pub(super) fn export(&mut self, endpoints: &str) {
        self.note(&format!("$ export QUORATE_ENDPOINTS={endpoints}\n"));
        self.endpoints = endpoints.to_owned();
    }

    pub(super) fn network(&self) -> &Network {
        self.network
    }

    /// Starts a node on a machine with a command line from the documents, without its first word.
    pub(super) fn serve(&mut self, machine: usize, line: &str) {
        self.note(&format!("machine {}$ quorate {line}\n", machine + 1));
        assert!(self.manual.has(line), "the manual does not show `quorate {line}`");
        assert!(self.machines[machine].process.is_none(), "machine {} has a node already", machine + 1);
        let data = self.data(machine).display().to_string();
        let log = OpenOptions::new().append(true).create(true).open(self.log_path(machine)).expect("a log");
        let mut command = command(line.split_whitespace().map(|word| if word == DATA { &*data } else { word }));
        // A node must not outlive a test that is killed.
        command.arg("--until-stdin-closes").stdin(Stdio::piped()).env("QUORATE_INSECURE", "true");
        command.stdout(log.try_clone().expect("a file can be open twice")).stderr(log);
        let process = self.network.on(machine, || command.spawn()).expect("the quorate binary starts");
        self.machines[machine].process = Some(process);
    }

    /// Kills a machine's node as a power failure would.
    pub(super) fn kill(&mut self, machine: usize) {
        self.note(&format!("machine {}: its power is off\n", machine + 1));
        let mut process = self.machines[machine].process.take().expect("a node runs there");
        process.kill().and_then(|()| process.wait()).expect("a process can be killed");
    }

    /// Stops a machine's node, and waits until it has ended.
    pub(super) fn stop(&mut self, machine: usize) {
        self.note(&format!("machine {}$ systemctl stop quorate\n", machine + 1));
        let mut process = self.machines[machine].process.take().expect("a node runs there");
        let pid = i32::try_from(process.id()).ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(pid, Signal::TERM).expect("the signal is delivered");
        self.wait_until("the node has ended", || process.try_wait().expect("it can be waited for").is_some());
        let status = process.wait().expect("it has ended");
        assert!(status.success(), "the node of machine {} ended with {status}:\n{}", machine + 1, self.log(machine));
    }

    pub(super) fn replace_disk(&mut self, machine: usize) {
        self.note(&format!("machine {}: it has a new disk\n", machine + 1));
        fs::remove_dir_all(self.data(machine)).expect("the directory of a node that does not run can be removed");
        self.machines[machine].disks += 1;
    }

    pub(super) fn data(&self, machine: usize) -> PathBuf {
        self.folder.path().join(format!("machine-{}-disk-{}", machine + 1, self.machines[machine].disks))
    }

    pub(super) fn log(&self, machine: usize) -> String {
        fs::read_to_string(self.log_path(machine)).unwrap_or_default()
    }

    /// Runs a command, given without its first word.
    pub(super) fn run(&self, line: &str) -> Ran {
        assert!(self.manual.has(line), "the manual does not show `quorate {line}`");
        let mut command = command(line.split_whitespace());
        command.env("QUORATE_ENDPOINTS", &self.endpoints).stdin(Stdio::null());
        let output = self.network.on(self.desk, || command.output()).expect("the quorate binary runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let ran =
            Ran { code: output.status.code().unwrap_or(-1), out: text(&output.stdout), err: text(&output.stderr) };
        self.note(&format!("$ quorate {line}\n{}{}[{}]\n", ran.out, ran.err, ran.code));
        ran
    }

    pub(super) fn succeed(&self, line: &str) -> Ran {
        let ran = self.run(line);
        assert!(ran.code == 0, "`quorate {line}` ends with {}:\n{}{}", ran.code, ran.out, ran.err);
        ran
    }

    /// Runs several commands at the same time.
    pub(super) fn run_at_once<const N: usize>(&self, lines: [String; N]) -> [Ran; N] {
        scope(|scope| {
            let running = lines.each_ref().map(|line| scope.spawn(move || self.run(line)));
            running.map(|one| one.join().expect("a command ends"))
        })
    }

    pub(super) fn json(&self, line: &str) -> (Value, i32) {
        let ran = self.run(&format!("{line} --output json"));
        (json(&ran), ran.code)
    }

    /// Gets the plan, and runs the commit command that it prints. Returns when the ring is stable.
    pub(super) fn commit(&self) -> Ran {
        let line = self.plan().expect("what is staged makes a plan");
        self.succeed(&line)
    }

    /// Runs the commit command of a plan and follows its advice until nothing is staged any more. Returns how often
    /// another administrator won.
    pub(super) fn insist(&self, line: &str) -> u32 {
        let (mut line, mut refusals) = (Some(line.to_owned()), 0);
        while let Some(commit) = line {
            let ran = self.run(&commit);
            if ran.code != 0 {
                let is_told = ran.code == EXIT_REFUSED && ran.err.contains("next: quorate ring plan");
                assert!(is_told, "the losing command gives no advice: {ran:?}");
                refusals += 1;
                assert!(refusals < REFUSALS_MAX, "an administrator does not get his turn: {ran:?}");
            }
            line = self.plan();
        }
        refusals
    }

    /// The commit command that `ring plan` prints, if there is anything to commit.
    pub(super) fn plan(&self) -> Option<String> {
        let plan = self.succeed("ring plan").out;
        plan.lines()
            .find_map(|line| line.trim().strip_prefix("quorate ring commit"))
            .map(|rest| format!("ring commit{rest}"))
    }

    /// Waits for a condition.
    pub(super) fn wait_until(&self, what: &str, mut is_so: impl FnMut() -> bool) {
        let started = Instant::now();
        while !is_so() {
            assert!(
                started.elapsed() < TEST_TIMEOUT,
                "it never was so that {what}; the last commands:\n{}",
                self.last()
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    pub(super) fn keep(&self, folder: &Path) {
        let kept = fs::create_dir_all(folder).and_then(|()| fs::write(folder.join("typed"), self.typed()));
        kept.expect("what was typed can be kept");
        for machine in 0..self.machines.len() {
            let log = folder.join(format!("machine-{}.log", machine + 1));
            fs::write(log, self.log(machine)).expect("a log can be kept");
        }
    }

    fn note(&self, text: &str) {
        self.typed.lock().unwrap_or_else(PoisonError::into_inner).push_str(text);
    }

    fn typed(&self) -> String {
        self.typed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The last recorded commands and outputs.
    fn last(&self) -> String {
        let typed = self.typed();
        let lines: Vec<&str> = typed.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }

    fn log_path(&self, machine: usize) -> PathBuf {
        self.folder.path().join(format!("machine-{}.log", machine + 1))
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        for process in self.machines.iter_mut().filter_map(|machine| machine.process.as_mut()) {
            // An error means that it has ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The JSON output of a command: null if it printed nothing because no node answered.
pub(super) fn json(ran: &Ran) -> Value {
    if ran.out.is_empty() { Value::Null } else { ran.json() }
}

/// The `quorate` binary with these words, without any of the test's own variables.
fn command<'w>(words: impl Iterator<Item = &'w str>) -> Command {
    let mut command = Command::new(binary());
    command.args(words);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(name);
    }
    command
}
