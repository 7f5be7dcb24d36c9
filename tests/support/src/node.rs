//! One `quorate serve` process that a test can start, pause, kill and restart. Dropping a [`Node`] kills it.
//!
//! Most tests should use a [`crate::cluster::Cluster`]. Use nodes directly to test how they start.

use std::{
    fs,
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
};

use rustix::process::Signal;

use crate::{
    command::{quorate, signal},
    ports::free_addresses,
    system::is_portable,
    wait_until,
};

/// Default settings of every node, which leave CPU for concurrent tests. Later settings override them.
const SETTINGS: [&str; 3] = ["workers=1", "shards=1", "busy_poll=false"];

/// How many lines of a node's log a failure shows.
const LOG_LINES_SHOWN: usize = 25;

#[derive(Debug)]
pub struct Node {
    pub name: String,
    /// The address that it listens on, as `host:port`.
    pub address: String,
    pub data: PathBuf,
    /// Environment variables for its next starts.
    pub variables: Vec<(String, String)>,
    log: PathBuf,
    /// Where the output of the last process begins in the log.
    log_start: usize,
    /// The arguments of the last start.
    arguments: Vec<String>,
    process: Option<Child>,
}

impl Node {
    /// A node that is not started yet, with a reserved port and its files in `folder`.
    pub fn new(folder: &Path, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            address: free_addresses(1)[0].to_string(),
            data: folder.join(name),
            variables: Vec::new(),
            log: folder.join(format!("{name}.log")),
            log_start: 0,
            arguments: Vec::new(),
            process: None,
        }
    }

    /// Starts it with its name, address and data directory as flags, followed by `more`. Does not wait.
    pub fn start(&mut self, more: &[&str]) {
        let (name, address, data) = (self.name.clone(), self.address.clone(), self.data.display().to_string());
        self.start_with(&[&["--name", &name, "--listen", &address, "--data", &data], more].concat());
    }

    /// Starts it with these arguments for `quorate serve`. Does not wait.
    pub fn start_with(&mut self, arguments: &[&str]) {
        self.arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        self.start_again();
    }

    /// Starts it with the arguments of its last start. Does not wait.
    pub fn start_again(&mut self) {
        let mut command = quorate(&["serve"]);
        command.args(SETTINGS.iter().flat_map(|setting| ["--set", setting])).args(&self.arguments);
        self.start_by(command);
    }

    /// Starts it with a complete `quorate serve` command. Does not wait.
    pub fn start_by(&mut self, mut command: Command) {
        assert!(self.process.is_none(), "{} is running already", self.name);
        self.log_start = self.log().len();
        let log = fs::OpenOptions::new().append(true).create(true).open(&self.log).expect("the log can be opened");
        // The pipe also ends the node if the test is killed.
        command.arg("--until-stdin-closes").stdin(Stdio::piped());
        command.envs(self.variables.iter().cloned());
        command.stdout(log.try_clone().expect("a file handle can be copied")).stderr(log);
        self.process = Some(command.spawn().expect("the quorate binary starts"));
    }

    /// Kills it if it runs, starts it again with the same arguments, and waits until it accepts connections.
    pub fn restart(&mut self) {
        self.kill();
        self.start_again();
        self.wait_until_listening();
    }

    pub fn process_id(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    /// Whether it accepts connections.
    pub fn listens(&self) -> bool {
        TcpStream::connect(&self.address).is_ok()
    }

    pub fn wait_until_listening(&mut self) {
        wait_until("the node listens", || {
            if let Some(status) = self.exit_status() {
                panic!("{} exited with {status}:\n{}", self.name, self.log_end());
            }
            // A node that is waiting for its ring listens too, but has no workers.
            self.has_workers() && self.listens()
        });
    }

    /// The output of all its processes.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The output of its last process.
    pub fn said(&self) -> String {
        self.log().get(self.log_start..).unwrap_or_default().to_owned()
    }

    /// The last lines of its log.
    pub fn log_end(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }

    /// Waits until its last process has logged `text`.
    pub fn wait_for_log(&self, text: &str) {
        wait_until(&format!("{} logs {text:?}", self.name), || self.said().contains(text));
    }

    /// How its process exited, if it has by itself.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.try_wait().expect("the process can be waited for")
    }

    /// Waits until its process exits by itself.
    pub fn wait_for_exit(&mut self) -> ExitStatus {
        wait_until("the node exits", || self.exit_status().is_some());
        self.process.take().expect("the node was started").wait().expect("the process can be waited for")
    }

    /// Shuts it down gracefully, and waits for that.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_for_exit()
    }

    /// Kills it as a power failure would: no drain, no flush. This also ends a paused process.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("SIGKILL is delivered");
            process.wait().expect("the process ends");
        }
    }

    /// Pauses it: it neither answers nor closes connections. Returns when all its threads have stopped.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        wait_until("the node is paused", || self.is_paused());
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Kills it and removes its data, as if its disk had been replaced.
    pub fn replace_disk(&mut self) {
        self.kill();
        fs::remove_dir_all(&self.data).expect("the data directory can be removed");
    }

    /// Kills it and gives it a new address for the next [`Node::start`].
    pub fn move_away(&mut self) {
        self.kill();
        self.address = free_addresses(1)[0].to_string();
    }

    fn has_workers(&self) -> bool {
        if is_portable() {
            // Only Linux shows the names of threads. Unlike them, this depends on the log's level and format.
            return self.said().contains("serving name=");
        }
        self.of_threads("comm").any(|name| name.starts_with("worker"))
    }

    fn is_paused(&self) -> bool {
        if is_portable() {
            let process = self.process_id().expect("the node runs").to_string();
            let state = Command::new("ps").args(["-o", "state=", "-p", &process]).output().expect("ps runs");
            return state.stdout.trim_ascii_start().starts_with(b"T");
        }
        // The state follows the name, which may contain anything but ends with the last parenthesis. A thread that has
        // ended does not run, either.
        self.of_threads("stat")
            .all(|stat| stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with(['T', 't'])))
    }

    /// A file in `/proc` of each of its threads; empty for a thread that has ended.
    fn of_threads(&self, file: &str) -> impl Iterator<Item = String> {
        let tasks = format!("/proc/{}/task", self.process_id().expect("the node runs"));
        let tasks = fs::read_dir(tasks).expect("the process has threads").flatten();
        tasks.map(move |task| fs::read_to_string(task.path().join(file)).unwrap_or_default())
    }

    fn signal(&self, which: Signal) {
        signal(self.process_id().expect("the node runs"), which);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            eprintln!("--- {}\n{}", self.name, self.log_end());
        }
    }
}

/// The addresses of nodes, separated by commas.
pub fn addresses<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> String {
    nodes.into_iter().map(|node| node.address.as_str()).collect::<Vec<_>>().join(",")
}
