//! The load programs: one for each client library ([`crate::load`] describes their tasks), run as processes that answer
//! with one line of JSON. A program that this machine has not built is reported by name, never skipped silently.

use std::{
    io::{Read, Write},
    path::PathBuf,
    process::{Child, ChildStdin, Command, Stdio},
    sync::mpsc,
    time::Duration,
};

use quorate_tests::{repository, skip};
use serde_json::Value;

#[derive(Clone, Debug)]
pub struct Program {
    /// Its name in the table.
    pub name: &'static str,
    command: Vec<PathBuf>,
}

#[derive(Debug)]
pub struct Running {
    name: &'static str,
    process: Child,
    input: Option<ChildStdin>,
}

/// All programs that this machine can run. The others are reported as "not run".
pub fn programs() -> Vec<Program> {
    let here = std::env::current_exe().expect("a program knows its own path");
    let folder = here.parent().expect("a program stands in a folder").to_path_buf();
    let python = std::env::var_os("QUORATE_PYTHON").map_or_else(|| folder.join("../python/bin/python"), PathBuf::from);
    let script = |name: &str| repository::root().join("tests/proof").join(name);
    let mut programs = vec![Program { name: "Rust", command: vec![folder.join("quorate-load")] }];
    if answers(&python, "-c", "import quorate") {
        for (name, surface) in [("Python", "threads"), ("asyncio", "asyncio")] {
            let command = vec![python.clone(), script("load.py"), "--surface".into(), surface.into()];
            programs.push(Program { name, command });
        }
    } else {
        skip("figures of the Python client: it is not built here; tests/support/build-python says more");
    }
    let node = PathBuf::from("node");
    if answers(&node, "--version", "") && repository::root().join("sdk-node/dist/index.mjs").exists() {
        programs.push(Program { name: "Node", command: vec![node, "--expose-gc".into(), script("load.mjs")] });
    } else {
        skip("figures of the Node client: it is not built here; tests/support/build-node says more");
    }
    programs
}

fn answers(command: &PathBuf, flag: &str, argument: &str) -> bool {
    let mut command = Command::new(command);
    command.arg(flag).args((!argument.is_empty()).then_some(argument));
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

impl Program {
    /// Starts it with a task of [`crate::load::Task`], on these nodes.
    pub fn start(&self, task: &str, endpoints: &str, operations: u64) -> Running {
        let mut process = Command::new(&self.command[0])
            .args(&self.command[1..])
            .args([task, "--endpoints", endpoints, "--operations", &operations.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{} does not start: {error}", self.name));
        let input = process.stdin.take();
        Running { name: self.name, process, input }
    }
}

impl Running {
    /// Closes its standard input, and waits for its answer.
    pub fn finish(mut self, limit: Duration) -> Value {
        drop(self.input.take());
        let mut output = self.process.stdout.take().expect("its output was asked for");
        let (tell, told) = mpsc::channel();
        std::thread::spawn(move || {
            let mut text = String::new();
            let read = output.read_to_string(&mut text).map(|_| text);
            // The receiver is gone once the limit has passed.
            let _ = tell.send(read);
        });
        let text = told.recv_timeout(limit).unwrap_or_else(|_| panic!("{} has not ended after {limit:?}", self.name));
        let status = self.process.wait().expect("the program can be waited for");
        assert!(status.success(), "{} ended with {status}", self.name);
        let text = text.expect("its output is text");
        serde_json::from_str(text.trim()).unwrap_or_else(|error| panic!("{} answered {text:?}: {error}", self.name))
    }

    /// Waits for the answer of a program that ends by itself.
    pub fn wait(mut self, limit: Duration) -> Value {
        // Its standard input stays open until it has answered.
        let input = self.input.take();
        let answer = self.finish(limit);
        drop(input);
        answer
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(mut input) = self.input.take() {
            let _ = input.flush();
        }
        // An error means that it has ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
