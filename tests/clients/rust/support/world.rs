//! Controls the cluster that a scenario runs against. A child process starts the nodes and injects faults, driven by
//! lines of JSON: `quorate testkit` for real nodes, or `quorate-stage` for scripted fake ones. Dropping the handle
//! stops the process and its nodes.

use std::{
    io::{BufRead, BufReader, Lines, Write},
    path::PathBuf,
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

use serde_json::{Value, json};

use quorate_tests::command::binary;

#[derive(Debug)]
pub(crate) struct World {
    process: Child,
    commands: Option<ChildStdin>,
    answers: Lines<BufReader<ChildStdout>>,
    asked: u64,
    /// The addresses of its nodes, separated by commas.
    pub(crate) endpoints: String,
    regions: Vec<Value>,
}

impl World {
    /// Starts a cluster of real nodes.
    pub(crate) fn testkit(nodes: u64) -> Self {
        Self::testkit_with(nodes, &[])
    }

    pub(crate) fn testkit_with(nodes: u64, options: &[&str]) -> Self {
        let mut command = Command::new(binary());
        // Some scenarios need a strong (linearizable) bucket.
        let strong = "buckets={strong={conflict_rule=\"strong\"}}";
        command.args(["testkit", "--nodes", &nodes.to_string(), "--set", strong]).args(options);
        Self::start(command)
    }

    /// Starts a cluster of fake nodes.
    pub(crate) fn stage(nodes: u64) -> Self {
        let mut command = Command::new(stage());
        command.arg(nodes.to_string());
        Self::start(command)
    }

    /// Returns a client's endpoints. A client that is named after a region connects to that region.
    pub(crate) fn endpoints_for(&self, client: &str) -> String {
        let region = self.regions.iter().find(|region| region["name"] == client);
        region.and_then(|region| region["endpoints"][0].as_str()).unwrap_or(&self.endpoints).to_owned()
    }

    pub(crate) fn ask(&mut self, command: &Value) -> Value {
        self.asked += 1;
        let mut command = command.clone();
        command["id"] = json!(self.asked);
        let commands = self.commands.as_mut().expect("a world that runs has an input");
        writeln!(commands, "{command}").expect("the world takes commands");
        let answer = read(&mut self.answers);
        assert_eq!(answer["id"], command["id"], "{answer} answers another command than {command}");
        answer
    }

    fn start(mut command: Command) -> Self {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the world starts");
        let mut answers = BufReader::new(process.stdout.take().expect("its output is a pipe")).lines();
        let ready = read(&mut answers);
        let endpoints = match &ready["endpoints"] {
            Value::Array(several) => several.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
            one => one.as_str().unwrap_or_else(|| panic!("{ready} names no endpoints")).to_owned(),
        };
        let regions = ready["regions"].as_array().cloned().unwrap_or_default();
        Self { commands: process.stdin.take(), process, answers, asked: 0, endpoints, regions }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // It ends at the end of its input.
        self.commands = None;
        let _ = self.process.wait();
    }
}

fn read(answers: &mut Lines<BufReader<ChildStdout>>) -> Value {
    let line = answers.next().expect("the world answers").expect("its answer is text");
    serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line} is no JSON: {error}"))
}

/// The binary of the fake cluster: `QUORATE_STAGE`, or the one in the folder of the node's binary.
fn stage() -> PathBuf {
    if let Some(path) = std::env::var_os("QUORATE_STAGE") {
        return path.into();
    }
    let path = binary().with_file_name("quorate-stage");
    assert!(path.is_file(), "{} is missing: cargo build -p quorate-stage", path.display());
    path
}
