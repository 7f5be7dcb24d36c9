//! Helpers for the tests of `quorate dev` and `quorate testkit`, to control the clusters and processes that these
//! commands start.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use quorate_tests::{
    TEST_TIMEOUT,
    command::{Ran, quorate, quorate_at, run_with, signal},
    system::command_lines,
    wait_until,
};
use rustix::process::Signal;
use tempfile::TempDir;

/// A cluster run by `quorate dev`, which is stopped when this value is dropped.
pub(crate) struct Dev {
    pub(crate) process: Child,
    pub(crate) directory: PathBuf,
    pub(crate) endpoints: String,
    folder: Option<TempDir>,
}

impl Dev {
    /// Starts a new cluster in a temporary directory.
    pub(crate) fn start(nodes: u16) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("cluster");
        let mut dev = Self::start_in(&directory, nodes);
        dev.folder = Some(folder);
        dev
    }

    /// Starts a cluster in `directory`, or resumes the one that is already there.
    pub(crate) fn start_in(directory: &Path, nodes: u16) -> Self {
        Self::start_with(directory, nodes, &[])
    }

    /// Like `start_in`, with additional command-line options.
    pub(crate) fn start_with(directory: &Path, nodes: u16, options: &[&str]) -> Self {
        let log = directory.with_extension("err");
        let process = quorate(&["dev", "--nodes", &nodes.to_string()])
            .args(options)
            .arg("--dir")
            .arg(directory)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let mut dev = Self { process, directory: directory.to_owned(), endpoints: String::new(), folder: None };
        wait_until("the cluster serves", || {
            let said = fs::read_to_string(&log).unwrap();
            if let Some(status) = dev.process.try_wait().unwrap() {
                panic!("quorate dev ended ({status}): {said}");
            }
            said.contains("serving until")
        });
        let address = |number| {
            let file = fs::read_to_string(directory.join(format!("n{number}.toml"))).unwrap();
            let line = file.lines().find_map(|line| line.strip_prefix("listen = ")).unwrap();
            line.trim_matches('"').to_owned()
        };
        dev.endpoints = (1..=nodes).map(address).collect::<Vec<_>>().join(",");
        dev
    }

    /// A command on this cluster.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        quorate_at(&self.endpoints, arguments)
    }

    /// Runs a command on this cluster.
    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        run_with(self.command(arguments), b"")
    }

    /// The processes of its nodes, even if they have been reparented.
    pub(crate) fn nodes(&self) -> Vec<u32> {
        nodes_in(&self.directory)
    }

    /// Ends it in order.
    pub(crate) fn stop(mut self) {
        signal(self.process.id(), Signal::TERM);
        assert_eq!(self.process.wait().unwrap().code(), Some(0));
        assert!(self.nodes().is_empty(), "a node outlived the command");
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Even after SIGKILL the nodes end by themselves; a test's own folder must not go before them.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let started = Instant::now();
        while !self.nodes().is_empty() && started.elapsed() < TEST_TIMEOUT {
            thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The signals that end a command in order: without SIGHUP where the tests were started to outlive their terminal, for commands inherit that.
pub(crate) fn endings() -> Vec<Signal> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).map_or("0", str::trim);
    // SIGHUP is signal 1, and the mask's lowest bit.
    let ignores_hangup = u64::from_str_radix(ignored, 16).unwrap_or(0) & 1 == 1;
    let hangup = (!ignores_hangup).then_some(Signal::HUP);
    [Signal::TERM, Signal::INT].into_iter().chain(hangup).collect()
}

/// The processes of nodes whose configuration stands in a directory.
pub(crate) fn nodes_in(directory: &Path) -> Vec<u32> {
    let wanted = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let is_node = |command: &str| command.contains(" serve ") && command.contains(wanted.to_str().unwrap());
    command_lines().unwrap().into_iter().filter(|(_, command)| is_node(command)).map(|(process, _)| process).collect()
}
