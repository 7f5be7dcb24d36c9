//! A test fixture of nodes that all have the same command line, as under a supervisor: each lists the first three nodes
//! in `--join`.

use std::{fs, process::Command};

use quorate_tests::{
    command::{Ran, quorate_at, run_with},
    node::{Node, addresses},
    ports::free_addresses,
    wait_until,
};
use serde_json::Value;
use tempfile::TempDir;

const SECRET: &str = "only for tests, long enough";

pub(super) struct Fleet {
    pub(super) nodes: Vec<Node>,
    /// More arguments for `serve`.
    pub(super) options: Vec<String>,
    /// The environment of commands.
    pub(super) variables: Vec<(&'static str, String)>,
    pub(super) folder: TempDir,
    http: Vec<String>,
}

impl Fleet {
    /// Nodes n1 to n6, of which none runs yet.
    pub(super) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        Self {
            nodes: (1..=6).map(|number| Node::new(folder.path(), &format!("n{number}"))).collect(),
            options: vec![format!("--set=cluster.secret={SECRET}"), "--set=http.leave_ms=0".to_owned()],
            variables: vec![("QUORATE_CLUSTER_SECRET", SECRET.to_owned())],
            http: free_addresses(6).iter().map(ToString::to_string).collect(),
            folder,
        }
    }

    /// Bootstraps a ring of `count` nodes by running `init` with these options.
    pub(super) fn founded(count: usize, options: &str) -> Self {
        let mut fleet = Self::new();
        fleet.start(0..count);
        fleet.run(&format!("init {options}")).expect(0);
        fleet
    }

    pub(super) fn with_autopilot(count: usize) -> Self {
        Self::founded(count, "--autopilot --join-delay 0s")
    }

    /// Starts the given nodes, without waiting for them to be ready.
    pub(super) fn start(&mut self, nodes: impl IntoIterator<Item = usize>) {
        let join = addresses(&self.nodes[..3]);
        for at in nodes {
            let zone = format!("z{}", at % 3);
            let mut arguments = vec!["--join", &join, "--http", &self.http[at], "--zone", &zone];
            // On a busy machine, slow clients would throttle every rebalance.
            arguments.push("--set=background.target_ms=10000");
            arguments.extend(self.options.iter().map(String::as_str));
            self.nodes[at].start(&arguments);
        }
    }

    pub(super) fn endpoints(&self) -> String {
        addresses(self.nodes.iter().filter(|node| node.process_id().is_some()))
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = quorate_at(&self.endpoints(), &line.split_whitespace().collect::<Vec<_>>());
        command.envs(self.variables.iter().cloned()).current_dir(self.folder.path());
        command
    }

    pub(super) fn run(&self, line: &str) -> Ran {
        run_with(self.command(line), b"")
    }

    /// The JSON output of a command; null if it has none.
    pub(super) fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&self.run(&format!("{line} --output json")).out).unwrap_or_default()
    }

    /// Adds the first user, whose token later commands use.
    pub(super) fn require_tokens(&mut self) {
        fs::write(self.folder.path().join("token"), self.run("auth add root --operator").expect(0).out).unwrap();
        self.variables.push(("QUORATE_TOKEN_FILE", "token".to_owned()));
    }

    /// The body and then the status code.
    pub(super) fn get(&self, node: usize, path: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--max-time", "60", "--write-out", "%{http_code}"]);
        String::from_utf8(curl.arg(format!("http://{}{path}", self.http[node])).output().unwrap().stdout).unwrap()
    }

    #[track_caller]
    pub(super) fn wait_until_ready(&self, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            wait_until(&format!("n{} is ready", node + 1), || self.get(node, "/health/ready").ends_with("200"));
        }
    }

    /// One field of each active member, sorted.
    pub(super) fn active(&self, field: &str) -> Vec<String> {
        let ring = self.json("ring show");
        let active = ring["nodes"].as_array().into_iter().flatten().filter(|node| node["state"] == "active");
        let mut values: Vec<String> = active.map(|node| node[field].to_string().replace(['"', '[', ']'], "")).collect();
        values.sort();
        values
    }

    /// Waits until the autopilot has this state or reason.
    #[track_caller]
    pub(super) fn wait_for(&self, word: &str) {
        let mut last = Value::Null;
        wait_until(&format!("the autopilot reports {word}"), || {
            let report = self.json("autopilot status");
            if std::mem::replace(&mut last, report.clone()) != report {
                eprintln!("autopilot: {}", report["message"]);
            }
            report["state"] == word || report["reason"] == word
        });
    }
}
