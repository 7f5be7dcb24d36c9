//! Runs a load generator process for each client library, which executes the calls that it is sent: `quorate-load` for
//! Rust, and the soak test's clients for Python and Node. A library that is not built is reported by name, never
//! skipped silently.
//!
//! A request is a line `{"id", "call": [method, arguments, options]}`, with Python's method names and contexts as text.
//! Its reply has the same `id`, and a `result` or an `error`. `update` concatenates siblings, `scan` counts keys, and
//! `gc` collects garbage. A batch fails if any of its operations does.

use std::{
    collections::HashMap,
    path::PathBuf,
    process::{Command, Stdio},
    sync::atomic::{AtomicU64, Ordering},
};

use quorate_tests::{TEST_TIMEOUT, repository, skip};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, ChildStdout},
    sync::{Mutex, mpsc, oneshot},
    time::timeout,
};

use crate::load::{ATTEMPT_TIMEOUT, OPERATION_TIMEOUT};

#[derive(Clone, Debug)]
pub struct Program {
    /// The client's name in the results table.
    pub name: &'static str,
    workers: u64,
    command: Vec<PathBuf>,
}

#[derive(Debug)]
pub struct Running {
    pub name: &'static str,
    /// The number of calls that a load should keep in flight.
    pub workers: u64,
    process: Child,
    input: Mutex<ChildStdin>,
    next_id: AtomicU64,
    callers: mpsc::UnboundedSender<Caller>,
}

/// A request's ID, and where its reply goes.
type Caller = (u64, oneshot::Sender<Value>);

/// All programs that this machine can run. The others are reported as "not run".
pub fn programs() -> Vec<Program> {
    let here = std::env::current_exe().expect("a program knows its own path");
    let folder = here.parent().expect("a program stands in a folder").to_path_buf();
    let python = std::env::var_os("QUORATE_PYTHON").map_or_else(|| folder.join("../python/bin/python"), PathBuf::from);
    let script = |name: &str| repository::root().join("tests/proof/soak").join(name);
    let mut programs = vec![Program { name: "Rust", workers: 16, command: vec![folder.join("quorate-load")] }];
    if answers(&python, "-c", "import quorate") {
        for (name, surface, workers) in [("Python", "threads", 8), ("asyncio", "asyncio", 64)] {
            let command = vec![python.clone(), script("client.py"), surface.into()];
            programs.push(Program { name, workers, command });
        }
    } else {
        skip("figures of the Python client: it is not built here; tests/support/build-python says more");
    }
    let node = PathBuf::from("node");
    let package = repository::root().join("sdk-node");
    if answers(&node, "--version", "") && package.join("dist/index.mjs").exists() {
        // V8 otherwise grows its young generation under load, which would look like a leak.
        let command = vec![node, "--max-semi-space-size=1".into(), "--expose-gc".into(), script("client.mjs"), package];
        programs.push(Program { name: "Node", workers: 64, command });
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
    /// Starts a client of these nodes, optionally with a limit on the attempts of each operation.
    pub fn start(&self, endpoints: &str, attempts: Option<u32>) -> Running {
        let query = format!("timeout={}s&attempt_timeout={}s", OPERATION_TIMEOUT.as_secs(), ATTEMPT_TIMEOUT.as_secs());
        let mut process = tokio::process::Command::new(&self.command[0])
            .args(&self.command[1..])
            .args(attempts.map(|count| count.to_string()))
            .env("QUORATE_URL", format!("quorate://{endpoints}?{query}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|error| panic!("{} does not start: {error}", self.name));
        let input = Mutex::new(process.stdin.take().expect("stdin is piped"));
        let (callers, receiver) = mpsc::unbounded_channel();
        tokio::spawn(route_replies(process.stdout.take().expect("stdout is piped"), receiver));
        Running { name: self.name, workers: self.workers, process, input, next_id: AtomicU64::new(0), callers }
    }
}

impl Running {
    /// Makes a call that must succeed.
    pub async fn call(&self, call: Value) -> Value {
        self.try_call(call).await.unwrap_or_else(|error| panic!("{}: {error}", self.name))
    }

    /// Returns a call's result or its error message. Panics if the process has exited or hangs.
    pub async fn try_call(&self, call: Value) -> Result<Value, String> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let line = format!("{}\n", json!({ "id": id, "call": call }));
        let exchange = async {
            let (sender, reply) = oneshot::channel();
            self.callers.send((id, sender)).ok()?;
            self.input.lock().await.write_all(line.as_bytes()).await.ok()?;
            reply.await.ok()
        };
        let Ok(Some(mut reply)) = timeout(TEST_TIMEOUT, exchange).await else {
            panic!("{} did not reply to {call}", self.name);
        };
        match reply["error"].as_str() {
            Some(error) => Err(format!("{} failed: {error}", call[0])),
            None => Ok(reply["result"].take()),
        }
    }

    pub fn process_id(&self) -> u32 {
        self.process.id().expect("only `finish` reaps the process")
    }

    /// Its resident memory after a garbage collection.
    pub async fn resident_bytes(&self) -> u64 {
        self.call(json!(["gc", [], {}])).await;
        quorate_tests::resident_bytes(self.process_id())
    }

    /// Closes its standard input, and checks that it exits cleanly.
    pub async fn finish(mut self) {
        drop(self.input);
        let exit = timeout(TEST_TIMEOUT, self.process.wait()).await;
        assert!(matches!(exit, Ok(Ok(status)) if status.success()), "{} ended with {exit:?}", self.name);
    }
}

async fn route_replies(output: ChildStdout, mut callers: mpsc::UnboundedReceiver<Caller>) {
    let mut lines = BufReader::new(output).lines();
    let mut pending = HashMap::new();
    while let Some(line) = lines.next_line().await.expect("replies are text") {
        pending.extend(std::iter::from_fn(|| callers.try_recv().ok()));
        let reply: Value = serde_json::from_str(&line).expect("replies are JSON");
        let caller = reply["id"].as_u64().and_then(|id| pending.remove(&id)).expect("each reply has a request");
        // The caller is gone if its scenario has failed.
        let _ = caller.send(reply);
    }
}
