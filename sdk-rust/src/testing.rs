//! A local cluster for application tests, with fault injection (feature `testing`).
//!
//! Nodes are real server processes, managed by `quorate testkit`. They can be killed, paused and partitioned.
//!
//! ```no_run
//! # async fn test() -> Result<(), Box<dyn std::error::Error>> {
//! use quorate::testing::LocalCluster;
//!
//! let cluster = LocalCluster::start(3)?;
//! let db = cluster.client().await?;
//! db.put("key", "value").await?;
//! cluster.kill(&[0])?;
//! assert_eq!(db.get("key").await?.unwrap().value()?, "value");
//! # Ok(())
//! # }
//! ```
//!
//! The nodes exit and their data is removed when the test process ends, even on SIGKILL. Methods block for only
//! milliseconds (a restart takes slightly longer), so you can call them from any thread or async runtime.

mod binary;
mod process;

use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

use serde_json::{Value, json};

pub use self::binary::binary;
use self::process::Testkit;
use crate::{Client, ConflictRule, Error, buckets::rule_name};

/// The cluster failed to start, or a command failed. The message gives the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LocalClusterError(String);

/// Configures a [`LocalCluster`].
#[derive(Clone, Debug)]
#[must_use]
pub struct LocalClusterBuilder {
    nodes: usize,
    regions: Vec<String>,
    replicas: Option<u8>,
    settings: Vec<String>,
    buckets: Vec<String>,
    directory: Option<PathBuf>,
    binary: Option<PathBuf>,
}

/// A cluster on this machine. It shuts down when this value is dropped or the process exits. Nodes are numbered from 0.
#[derive(Debug)]
pub struct LocalCluster {
    testkit: Mutex<Testkit>,
    nodes: Vec<NodeStatus>,
    /// The name and node numbers of each region.
    regions: Vec<(String, Vec<usize>)>,
}

/// One node and its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node's name, as shown in receipts and errors.
    pub name: String,
    /// The address that clients and other nodes connect to.
    pub address: String,
    /// The process ID, if the node has a process.
    pub process: Option<u32>,
    /// The state of the process.
    pub state: NodeState,
    /// The node's data directory.
    pub data: PathBuf,
    /// The node's log file.
    pub log: PathBuf,
}

/// The state of a node's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// The process is running.
    Running,
    /// The process is suspended, as if by SIGSTOP. It does not respond, but its connections stay open.
    Paused,
    /// The process has exited. The string describes how.
    Ended(String),
}

/// The state of all nodes and of any network partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The nodes, indexed by number.
    pub nodes: Vec<NodeStatus>,
    /// The groups of the current network partition and the index of the clients' group, or `None` if there is no
    /// partition.
    pub groups: Option<(Vec<Vec<usize>>, usize)>,
}

impl LocalClusterBuilder {
    /// The number of nodes. The default is 3.
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Starts linked regions with these names, each with the configured number of nodes. The first is the primary, and
    /// the one that [`LocalCluster::client`], [`LocalCluster::endpoints`] and [`LocalCluster::add_node`] use.
    pub fn regions(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.regions = names.into_iter().map(Into::into).collect();
        self
    }

    /// The replication factor N. The default is 3.
    pub fn replicas(mut self, replicas: u8) -> Self {
        self.replicas = Some(replicas);
        self
    }

    /// Sets a configuration key on every node, for example `set("deadlines.default_ms", 500)`.
    pub fn set(mut self, key: &str, value: impl std::fmt::Display) -> Self {
        self.settings.push(format!("{key}={value}"));
        self
    }

    /// Creates a bucket together with the cluster, so that tests need not create it.
    pub fn bucket(mut self, name: &str, conflict_rule: ConflictRule) -> Self {
        self.buckets.push(format!("--bucket={name}={}", rule_name(conflict_rule)));
        self
    }

    /// The data directory, which is preserved so that a later cluster can reuse it. The default is a temporary
    /// directory.
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    /// The path of the server binary. By default, [`binary`] locates it.
    pub fn binary(mut self, binary: impl Into<PathBuf>) -> Self {
        self.binary = Some(binary.into());
        self
    }

    /// Starts the nodes and waits until all are ready.
    pub fn start(self) -> Result<LocalCluster, LocalClusterError> {
        let executable = self.binary.map_or_else(binary, Ok)?;
        let mut command = Command::new(executable);
        command.arg("testkit").arg("--nodes").arg(self.nodes.to_string());
        if let Some(replicas) = self.replicas {
            command.arg("--replicas").arg(replicas.to_string());
        }
        if let Some(directory) = self.directory {
            command.arg("--dir").arg(directory);
        }
        for setting in self.settings {
            command.arg("--set").arg(setting);
        }
        if !self.regions.is_empty() {
            command.arg(format!("--regions={}", self.regions.join(",")));
        }
        command.args(self.buckets);
        let (testkit, ready) = Testkit::start(command)?;
        Ok(LocalCluster { testkit: Mutex::new(testkit), nodes: nodes(&ready)?, regions: regions(&ready) })
    }
}

impl LocalCluster {
    /// Starts the given number of nodes and waits until all are ready.
    pub fn start(nodes: usize) -> Result<Self, LocalClusterError> {
        Self::builder().nodes(nodes).start()
    }

    /// Returns a builder for a cluster, with three nodes by default.
    pub fn builder() -> LocalClusterBuilder {
        LocalClusterBuilder {
            nodes: 3,
            regions: Vec::new(),
            replicas: None,
            settings: Vec::new(),
            buckets: Vec::new(),
            directory: None,
            binary: None,
        }
    }

    /// Connects a client to this cluster, with the defaults of [`Client::connect`].
    pub async fn client(&self) -> Result<Client, Error> {
        Client::connect(&self.endpoints()).await
    }

    /// Returns the comma-separated addresses of all nodes, for [`Client::connect`] or `QUORATE_ENDPOINTS`.
    pub fn endpoints(&self) -> String {
        match self.regions.first() {
            Some((_, nodes)) => self.endpoints_of(nodes.iter().copied()),
            None => self.endpoints_of(0..self.nodes.len()),
        }
    }

    /// Returns the comma-separated addresses of a region's nodes, for [`Client::connect`].
    pub fn region_endpoints(&self, region: &str) -> Result<String, LocalClusterError> {
        Ok(self.endpoints_of(self.region_nodes(region)?.iter().copied()))
    }

    /// Returns the numbers of a region's nodes.
    pub fn region_nodes(&self, region: &str) -> Result<&[usize], LocalClusterError> {
        let found = self.regions.iter().find(|(name, _)| name.eq_ignore_ascii_case(region));
        found
            .map(|(_, nodes)| &nodes[..])
            .ok_or_else(|| LocalClusterError(format!("this cluster has no region {region}")))
    }

    /// Returns a URL with the addresses of all nodes, for [`Client::connect`] or `QUORATE_URL`.
    pub fn url(&self) -> String {
        format!("quorate://{}", self.endpoints())
    }

    /// The address of a node.
    pub fn address(&self, node: usize) -> &str {
        &self.nodes[node].address
    }

    /// The name of a node, as shown in receipts and errors.
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// The data directory of a node.
    pub fn data(&self, node: usize) -> &Path {
        &self.nodes[node].data
    }

    /// Kills nodes abruptly, without draining or flushing.
    pub fn kill(&self, nodes: &[usize]) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "kill", "nodes": nodes })).map(drop)
    }

    /// Shuts nodes down gracefully, letting in-flight operations finish.
    pub fn stop(&self, nodes: &[usize]) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "stop", "nodes": nodes })).map(drop)
    }

    /// Restarts nodes with their existing data and waits until they are ready. Running nodes are stopped first.
    pub fn restart(&self, nodes: &[usize]) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "restart", "nodes": nodes })).map(drop)
    }

    /// Suspends node processes. They stop responding, but their connections stay open.
    pub fn pause(&self, nodes: &[usize]) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "pause", "nodes": nodes })).map(drop)
    }

    /// Resumes paused nodes.
    pub fn resume(&self, nodes: &[usize]) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "resume", "nodes": nodes })).map(drop)
    }

    /// Adds a node to the ring, waits until it has received its share of the data, and returns its number.
    pub fn add_node(&mut self) -> Result<usize, LocalClusterError> {
        self.change(json!({ "do": "add" }))
    }

    /// Decommissions a node: it hands off its data, leaves the ring and stops. Its number is not reused.
    pub fn remove_node(&mut self, node: usize) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "remove", "node": node })).map(drop)
    }

    /// Simulates the loss of a machine: kills a node, deletes its data and replaces it with a new node. Returns the new
    /// node's number.
    pub fn replace_node(&mut self, node: usize) -> Result<usize, LocalClusterError> {
        self.change(json!({ "do": "replace", "node": node }))
    }

    /// Partitions the network so that only nodes in the same group can communicate, until [`LocalCluster::heal`] or the
    /// next partition.
    ///
    /// `clients` is the index of the group that contains all clients. A node in no group is isolated. Connections stay
    /// open but deliver nothing, as if every packet were lost.
    pub fn partition(&self, groups: &[&[usize]], clients: usize) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "partition", "groups": groups, "clients": clients })).map(drop)
    }

    /// Cuts a region off from the others until [`LocalCluster::heal`] or the next partition. Clients still reach it.
    pub fn cut_off(&self, region: &str) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "cut_off", "region": region })).map(drop)
    }

    /// Heals the network partition. Data that was in flight is delivered late.
    pub fn heal(&self) -> Result<(), LocalClusterError> {
        self.command(json!({ "do": "heal" })).map(drop)
    }

    /// Returns a node's log, limited to the last MiB.
    pub fn log(&self, node: usize) -> Result<String, LocalClusterError> {
        let answer = self.command(json!({ "do": "log", "node": node }))?;
        Ok(answer["log"].as_str().unwrap_or_default().to_owned())
    }

    /// Returns the state of all nodes and of any network partition.
    pub fn status(&self) -> Result<Status, LocalClusterError> {
        let answer = self.command(json!({ "do": "status" }))?;
        let groups = answer.get("groups").cloned().and_then(|groups| serde_json::from_value(groups).ok());
        let clients = answer.get("clients").and_then(Value::as_u64).and_then(|clients| usize::try_from(clients).ok());
        Ok(Status { nodes: nodes(&answer)?, groups: groups.zip(clients) })
    }

    fn endpoints_of(&self, nodes: impl Iterator<Item = usize>) -> String {
        nodes.map(|node| self.address(node)).collect::<Vec<_>>().join(",")
    }

    /// Sends a command that adds a node, and returns its number.
    fn change(&mut self, line: Value) -> Result<usize, LocalClusterError> {
        let answer = self.command(line)?;
        self.nodes = nodes(&answer)?;
        self.regions = regions(&answer);
        Ok(self.nodes.len() - 1)
    }

    fn command(&self, line: Value) -> Result<Value, LocalClusterError> {
        // A command that panicked halfway left nothing that a later one relies on: answers are matched by their
        // numbers.
        self.testkit.lock().unwrap_or_else(PoisonError::into_inner).command(line)
    }
}

fn nodes(answer: &Value) -> Result<Vec<NodeStatus>, LocalClusterError> {
    let nodes = answer.get("nodes").and_then(Value::as_array);
    let nodes = nodes.and_then(|nodes| nodes.iter().map(node).collect());
    nodes.ok_or_else(|| LocalClusterError(format!("quorate testkit uses a different protocol version: {answer}")))
}

fn regions(answer: &Value) -> Vec<(String, Vec<usize>)> {
    let region = |fields: &Value| serde_json::from_value(json!([fields["name"], fields["nodes"]])).ok();
    answer["regions"].as_array().into_iter().flatten().filter_map(region).collect()
}

fn node(fields: &Value) -> Option<NodeStatus> {
    let text = |name: &str| fields.get(name)?.as_str().map(str::to_owned);
    let state = match text("state")?.as_str() {
        "running" => NodeState::Running,
        "paused" => NodeState::Paused,
        "ended" => NodeState::Ended(text("ended")?),
        _ => return None,
    };
    Some(NodeStatus {
        name: text("name")?,
        address: text("address")?,
        process: fields.get("process")?.as_u64().and_then(|process| u32::try_from(process).ok()),
        state,
        data: text("data")?.into(),
        log: text("log")?.into(),
    })
}
