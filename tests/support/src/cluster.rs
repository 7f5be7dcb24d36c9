//! The cluster launcher: `quorate serve` processes on reserved loopback ports, with their data in a temporary folder.
//! Dropping a [`Cluster`] kills all of its processes.

use std::{
    ffi::OsStr,
    fmt::Write,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};

use quorate::Client;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    TEST_TIMEOUT,
    command::{self, Ran, quorate_at, run_with},
    node::{Node, addresses},
    wait_until,
};

/// Gives a node the workers, shards and polling that it has in production, for tests of its threads or its memory.
pub const PRODUCTION: [&str; 3] = ["workers=0", "shards=0", "busy_poll=true"];

#[derive(Clone, Debug)]
pub struct Options {
    pub nodes: usize,
    /// N, the number of owners of a key.
    pub replicas: usize,
    /// Settings of every node, as for `--set`: `max_bytes=8388608`.
    pub settings: Vec<String>,
    /// The folder of the data directories, instead of a temporary one.
    pub directory: Option<PathBuf>,
    /// The addresses that the nodes listen on, instead of free ports.
    pub listen: Vec<SocketAddr>,
    /// The addresses that nodes and clients use, if they differ: those of proxies, for example.
    pub advertised: Vec<SocketAddr>,
}

impl Options {
    /// Adds settings for every node.
    pub fn set(mut self, settings: &[&str]) -> Self {
        self.settings.extend(settings.iter().map(|setting| (*setting).to_owned()));
        self
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 3,
            replicas: 3,
            settings: Vec::new(),
            directory: None,
            listen: Vec::new(),
            advertised: Vec::new(),
        }
    }
}

/// Nodes named `n1`, `n2` and so on; methods address them by their index, from 0.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    folder: PathBuf,
    settings: Vec<String>,
    _temporary: Option<TempDir>,
}

impl Cluster {
    /// Starts `nodes` nodes with N = 3, and waits until they are connected to each other.
    pub fn start(nodes: usize) -> Self {
        Self::start_with(&Options { nodes, ..Options::default() })
    }

    /// Starts a cluster with these options, each node in a zone of its own, and waits until they are connected.
    pub fn start_with(options: &Options) -> Self {
        let mut cluster = Self::empty(options);
        cluster.nodes = (1..=options.nodes).map(|number| Node::new(&cluster.folder, &format!("n{number}"))).collect();
        for (node, listen) in cluster.nodes.iter_mut().zip(&options.listen) {
            node.address = listen.to_string();
        }
        let mut tables = format!("replicas = {}\nversion = 5\n", options.replicas);
        for (at, node) in cluster.nodes.iter().enumerate() {
            let address = options.advertised.get(at).map_or_else(|| node.address.clone(), ToString::to_string);
            let member = format!("name = \"{}\"\naddress = \"{address}\"\nzone = \"z{at}\"", node.name);
            writeln!(tables, "\n[[cluster.members]]\n{member}").expect("a string grows");
        }
        (0..options.nodes).for_each(|at| cluster.start_from_file(at, &tables));
        cluster.nodes.iter_mut().for_each(Node::wait_until_listening);
        cluster.wait_until_connected();
        cluster
    }

    /// Starts a ring of one as an operator does: by flags, followed by `more`, without a list of members.
    pub fn found(more: &[&str]) -> Self {
        let mut cluster = Self::empty(&Options::default());
        cluster.serve("n1", more);
        cluster
    }

    /// Starts another node by flags, followed by `more`, and waits until it accepts connections.
    pub fn serve(&mut self, name: &str, more: &[&str]) {
        let mut node = Node::new(&self.folder, name);
        node.start(more);
        node.wait_until_listening();
        self.nodes.push(node);
    }

    /// Starts another node, which asks a node of the ring to join, and waits until it accepts connections. `join` are
    /// additional lines for the table `[join]` of its configuration file, such as `zone = "z1"`. Returns its index; it
    /// owns nothing before a change of the ring is committed.
    pub fn join(&mut self, through: usize, join: &str) -> usize {
        let at = self.nodes.len();
        self.nodes.push(Node::new(&self.folder, &format!("n{}", at + 1)));
        self.start_from_file(at, &format!("\n[join]\nthrough = [\"{}\"]\n{join}\n", self.nodes[through].address));
        self.nodes[at].wait_until_listening();
        at
    }

    /// Kills a node and forgets it. The nodes after it move up by one.
    pub fn remove(&mut self, node: usize) {
        self.nodes.remove(node);
    }

    /// The number of nodes that were started, including those that have ended.
    pub fn nodes(&self) -> usize {
        self.nodes.len()
    }

    pub fn node(&self, node: usize) -> &Node {
        &self.nodes[node]
    }

    pub fn node_mut(&mut self, node: usize) -> &mut Node {
        &mut self.nodes[node]
    }

    /// The folder with the nodes' files; a test may add its own.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The addresses of all running nodes, comma-separated.
    pub fn running(&self) -> String {
        addresses(self.nodes.iter().filter(|node| node.process_id().is_some()))
    }

    /// The addresses of all nodes, comma-separated, for `QUORATE_ENDPOINTS`.
    pub fn endpoints(&self) -> String {
        addresses(&self.nodes)
    }

    /// A client of the nodes that run.
    pub async fn client(&self) -> Client {
        self.patient_client(Duration::from_secs(60)).await
    }

    /// A client whose operations may take this long. They are attempted as often as there is time for: a busy machine
    /// may miss more than three attempts.
    pub async fn patient_client(&self, timeout: Duration) -> Client {
        let builder = Client::builder().endpoints(&self.running()).timeout(timeout).attempts(100);
        builder.connect().await.expect("the client connects")
    }

    /// A client that reports the first error, for operations that are expected to fail.
    pub async fn client_without_retries(&self) -> Client {
        let builder = Client::builder().endpoints(&self.running()).attempts(1).fail_fast(true);
        let builder = builder.timeout(TEST_TIMEOUT).attempt_timeout(TEST_TIMEOUT).connect_timeout(TEST_TIMEOUT);
        builder.connect().await.expect("the client connects")
    }

    /// The command for the nodes that run; see [`quorate_at`].
    pub fn command(&self, arguments: &[&str]) -> Command {
        quorate_at(&self.running(), arguments)
    }

    /// Runs a command on the nodes that run.
    pub fn run(&self, arguments: &[&str]) -> Ran {
        run_with(self.command(arguments), b"")
    }

    /// Like `run`, with file paths as the last arguments.
    pub fn run_on(&self, arguments: &[&str], files: &[impl AsRef<OsStr>]) -> Ran {
        let mut command = self.command(arguments);
        command.args(files);
        run_with(command, b"")
    }

    /// Runs a command that must succeed, and returns its output in JSON.
    #[track_caller]
    pub fn ask(&self, arguments: &[&str]) -> Value {
        self.run(&[arguments, &["--output", "json"]].concat()).expect(0).json()
    }

    /// Commits the staged changes of the ring as soon as there is a plan for them, and waits until all data has moved.
    pub fn change_ring(&self) {
        command::commit(&self.running(), &[]);
    }

    pub fn address(&self, node: usize) -> SocketAddr {
        self.nodes[node].address.parse().expect("a node has an address with a port")
    }

    pub fn process_id(&self, node: usize) -> Option<u32> {
        self.nodes[node].process_id()
    }

    pub fn data(&self, node: usize) -> &Path {
        &self.nodes[node].data
    }

    /// The resident memory of a node's process, in bytes.
    pub fn resident_bytes(&self, node: usize) -> u64 {
        crate::resident_bytes(self.process_id(node).expect("the node runs"))
    }

    /// Kills a node as a power failure would: no drain, no flush.
    pub fn kill(&mut self, node: usize) {
        assert!(self.process_id(node).is_some(), "node {node} does not run");
        self.nodes[node].kill();
    }

    /// Shuts a node down gracefully, and waits for that.
    pub fn stop(&mut self, node: usize) -> ExitStatus {
        self.nodes[node].stop()
    }

    /// Waits until a node has exited by itself.
    pub fn wait_for_exit(&mut self, node: usize) -> ExitStatus {
        self.nodes[node].wait_for_exit()
    }

    /// Starts a node again with its data, and waits until it accepts connections.
    pub fn restart(&mut self, node: usize) {
        self.nodes[node].restart();
    }

    /// Like `restart`, with environment variables that also apply to all later starts.
    pub fn restart_with(&mut self, node: usize, variables: &[(&str, &str)]) {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        self.nodes[node].variables = variables.iter().map(owned).collect();
        self.restart(node);
    }

    /// Starts a node again that is expected to fail; [`Cluster::wait_for_exit`] and [`Cluster::log`] show why.
    pub fn spawn(&mut self, node: usize) {
        self.nodes[node].start_again();
    }

    /// Pauses a node: it neither answers nor closes connections.
    pub fn pause(&self, node: usize) {
        self.nodes[node].pause();
    }

    pub fn resume(&self, node: usize) {
        self.nodes[node].resume();
    }

    pub fn log(&self, node: usize) -> String {
        self.nodes[node].log()
    }

    fn empty(options: &Options) -> Self {
        let (folder, temporary) = match &options.directory {
            Some(folder) => (folder.clone(), None),
            None => {
                let temporary = TempDir::with_prefix("quorate-test-").expect("a temporary folder");
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        Self { nodes: Vec::new(), folder, settings: options.settings.clone(), _temporary: temporary }
    }

    /// Writes a node's configuration file beside its data directory and starts it. `rest` continues the table `[cluster]`.
    fn start_from_file(&mut self, node: usize, rest: &str) {
        let node = &mut self.nodes[node];
        let own =
            format!("name = \"{}\"\nlisten = \"{}\"\ndata = \"{}\"", node.name, node.address, node.data.display());
        let text = format!("{own}\n\n[cluster]\nname = \"test\"\nsecret = \"only for tests, long enough\"\n{rest}");
        let file = node.data.with_extension("toml").display().to_string();
        fs::write(&file, text).expect("the configuration can be written");
        let settings = self.settings.iter().flat_map(|setting| ["--set", setting]);
        node.start_with(&["--config", &file].into_iter().chain(settings).collect::<Vec<_>>());
    }

    /// Waits until every node sees all others as up.
    pub fn wait_until_connected(&self) {
        let is_connected = |node: &Value| {
            let peers = node["peers"].as_array().into_iter().flatten();
            peers.filter(|peer| peer["state"] == "up").count() + 1 == self.nodes.len()
        };
        wait_until("the nodes are connected", || {
            let status: Value =
                serde_json::from_slice(&self.run(&["status", "--output", "json"]).out).unwrap_or_default();
            status.as_array().is_some_and(|nodes| nodes.iter().all(is_connected))
        });
    }
}

/// The LMDB files of the shards below a data directory.
pub fn data_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut found, mut folders) = (Vec::new(), vec![directory.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.ends_with("data.mdb") && path.to_string_lossy().contains("shard") {
                found.push(path);
            }
        }
    }
    Ok(found)
}
