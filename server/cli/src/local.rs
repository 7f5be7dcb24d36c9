//! Runs a local cluster: node processes of this same executable, on loopback ports, with generated configurations. It
//! is used by `quorate dev`, `quorate bench --start` and `quorate testkit`, and is not meant for production.
//!
//! No node outlives the command. Each node reads from a pipe whose write end only this process holds. However this
//! process exits, even by SIGKILL, the kernel closes the pipe, and the node drains and exits
//! (`serve --until-stdin-closes`).

mod directory;
pub mod links;
mod new_ports;
mod ports;
mod process;
mod regions;
pub mod system;
#[cfg(test)]
mod system_tests;

use std::{
    collections::BTreeSet,
    net::{SocketAddr, TcpListener},
    path::Path,
    process::{Child, ExitStatus},
    time::{Duration, Instant},
};

use directory::Directory;
pub use directory::{NodeFiles, Setup};
use links::Links;
pub use process::{Node, ProcessState};
pub(super) use process::{own_executable, own_path};
pub use regions::{LocalRegion, RegionNames};

use super::{arguments::Identity, client::Url, exit::CommandError, url};

/// The maximum number of nodes on one machine; each has its own threads, store and ports.
pub const NODES_MAX: u16 = 99;

/// A running cluster; dropping it kills its nodes. Nodes are numbered from 0.
#[derive(Debug)]
pub struct LocalCluster {
    nodes: Vec<Node>,
    links: Option<Links>,
    /// The regions that are cut off, which also applies to nodes that are added later.
    cut_regions: BTreeSet<String>,
    serve_arguments: Vec<String>,
    has_http: bool,
    is_new: bool,
    directory: Directory,
}

/// The offset of a node's HTTP port from its main port.
const HTTP_PORTS_ABOVE: u16 = 1_000;

/// The setting for nodes with temporary data, which may be stored on a container's own file system layers.
pub const ANY_FILESYSTEM: &str = "any_filesystem=true";

impl LocalCluster {
    /// Starts the nodes and waits until each accepts connections; calls `started` for each that does.
    pub async fn start(setup: &Setup, mut started: impl FnMut(&str, &str, Duration)) -> Result<Self, CommandError> {
        let directory = Directory::prepare(setup)?;
        let links = directory.is_proxied.then(|| proxies(&directory)).transpose()?;
        let began = Instant::now();
        let mut serve_arguments = setup.serve_arguments.clone();
        // A local cluster may run in a container, and is removed with it.
        if directory.is_temporary() || store::is_in_container(directory.path()) {
            serve_arguments.splice(0..0, ["--set".to_owned(), ANY_FILESYSTEM.to_owned()]);
        }
        // A node that connects to another one too early is refused, and waits before it tries again. With the links
        // cut, its connection waits instead.
        links.iter().for_each(|links| links.partition(&[]));
        let has_http = setup.has_http;
        // The nodes of a new cluster need not ask each other for users, so a test may cut their links at once. Later nodes must.
        let lasting_arguments = serve_arguments.len();
        let is_new = directory.nodes.iter().all(|files| !files.data.exists());
        if is_new {
            serve_arguments.push("--found".to_owned());
        }
        let mut cluster = Self {
            nodes: Vec::new(),
            links,
            cut_regions: BTreeSet::new(),
            serve_arguments,
            has_http,
            is_new,
            directory,
        };
        for (at, files) in cluster.directory.nodes.clone().into_iter().enumerate() {
            let node = cluster.spawn(at, files)?;
            cluster.nodes.push(node);
        }
        cluster.serve_arguments.truncate(lasting_arguments);
        for node in &mut cluster.nodes {
            node.wait_until_serving(began).await?;
            started(&node.files.name, &node.files.address.to_string(), began.elapsed());
        }
        cluster.heal();
        cluster.link_regions().await?;
        Ok(cluster)
    }

    pub fn kill(&mut self, at: usize) -> Result<(), CommandError> {
        self.nodes[at].kill()?;
        self.forget_process(at);
        Ok(())
    }

    /// Starts another node, which asks to join the ring that is reached at these addresses, in the place of a node of
    /// this name if one is given, and waits until it serves. Returns its number.
    pub async fn add(&mut self, through: &[String], replaces: Option<&str>) -> Result<usize, CommandError> {
        let (at, files) = (self.nodes.len(), self.directory.add(through, replaces)?);
        self.cut_region_links();
        let node = self.spawn(at, files).inspect_err(|_| self.directory.take_back())?;
        self.nodes.push(node);
        self.wait_until_serving(at).await?;
        Ok(at)
    }

    /// Starts a node again that has ended, and waits until it serves.
    pub async fn start_again(&mut self, at: usize) -> Result<(), CommandError> {
        self.begin_again(at)?;
        self.wait_until_serving(at).await
    }

    /// Starts a node again that has ended, without waiting for it.
    pub fn begin_again(&mut self, at: usize) -> Result<(), CommandError> {
        self.nodes[at] = self.spawn(at, self.nodes[at].files.clone())?;
        Ok(())
    }

    pub async fn wait_until_serving(&mut self, at: usize) -> Result<(), CommandError> {
        self.nodes[at].wait_until_serving(Instant::now()).await
    }

    /// Waits until a new node has received the ring's layout and serves.
    pub async fn wait_for_ring(&mut self, at: usize) -> Result<(), CommandError> {
        self.nodes[at].wait_for_ring(Instant::now()).await
    }

    pub async fn wait_until_ended(&mut self, at: usize) -> Result<ExitStatus, CommandError> {
        let status = self.nodes[at].wait_until_ended().await?;
        self.forget_process(at);
        Ok(status)
    }

    /// The process of a node, for its state and for signals that do not end it at once.
    pub fn node(&mut self, at: usize) -> &mut Node {
        &mut self.nodes[at]
    }

    pub fn log_end(&self, at: usize, bytes: u64) -> Result<String, CommandError> {
        let log = &self.nodes[at].files.log;
        process::log_end(log, bytes).map_err(|error| CommandError::file("read", log, &error))
    }

    pub fn position(&self, name: &str) -> Result<usize, CommandError> {
        let position = self.nodes.iter().position(|node| node.files.name == name);
        position.ok_or_else(|| CommandError::failed(format!("this cluster has no node {name}")))
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The addresses of all nodes; with regions, of those in the first region.
    pub fn endpoints(&self) -> Vec<String> {
        let ring = self.nodes.iter().filter(|node| node.files.region == self.nodes[0].files.region);
        ring.map(|node| node.files.address.to_string()).collect()
    }

    pub fn url(&self) -> Url {
        url::with_endpoints(Url::default(), self.endpoints())
    }

    /// Whether this start has founded the ring.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// What a client needs to connect.
    pub fn identity(&self) -> Identity {
        directory::identity(self.directory.path())
    }

    /// Where a node should serve HTTP.
    fn http_address(&self, files: &NodeFiles) -> Option<SocketAddr> {
        let port = files.address.port().checked_add(HTTP_PORTS_ABOVE).filter(|_| self.has_http)?;
        Some(SocketAddr::new(files.listen.ip(), port))
    }

    /// In the ring of node `at`, the addresses of the nodes that run, and the names of those that have ended.
    pub fn census(&mut self, at: usize) -> Result<(Vec<String>, Vec<String>), CommandError> {
        let (mut running, mut ended) = (Vec::new(), Vec::new());
        let region = self.nodes[at].files.region.clone();
        for node in self.nodes.iter_mut().filter(|node| node.files.region == region) {
            match node.state()? {
                ProcessState::Running => running.push(node.files.address.to_string()),
                ProcessState::Paused => {}
                ProcessState::Ended(_) => ended.push(node.files.name.clone()),
            }
        }
        Ok((running, ended))
    }

    pub fn processes(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.id()).collect()
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Whether the directory is removed with the cluster.
    pub fn is_temporary(&self) -> bool {
        self.directory.is_temporary()
    }

    /// Returns an error if a node has exited without being killed by this command.
    pub fn check(&mut self) -> Result<(), CommandError> {
        self.nodes.iter_mut().filter(|node| !node.is_killed).try_for_each(Node::check)
    }

    /// Stops all nodes with SIGTERM, and waits for them. The returned value keeps a temporary directory from being
    /// removed.
    pub async fn stop(mut self) -> Result<Self, CommandError> {
        self.nodes.iter_mut().try_for_each(Node::terminate)?;
        for node in &mut self.nodes {
            node.wait_until_ended().await?;
        }
        self.nodes.clear();
        Ok(self)
    }

    /// The id of a process that has ended may be reused by a client.
    fn forget_process(&self, at: usize) {
        if let Some(links) = &self.links {
            links.set_process(at, None);
        }
    }

    fn spawn(&self, at: usize, files: NodeFiles) -> Result<Node, CommandError> {
        let mut arguments = self.serve_arguments.clone();
        // Another program may have it.
        let http = self.http_address(&files).filter(|address| TcpListener::bind(address).is_ok());
        if let Some(address) = http {
            arguments.extend(["--http".to_owned(), address.to_string()]);
        }
        let start = || process::spawn(&files, &arguments);
        let process = match &self.links {
            Some(links) => links.start_process(at, start, Child::id)?,
            None => start()?,
        };
        Ok(Node::new(files, process, http))
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // All are killed before any is waited for. Both calls fail only if the process has been waited for already.
        for node in &mut self.nodes {
            let _ = node.process.kill();
        }
        for node in &mut self.nodes {
            let _ = node.process.wait();
        }
    }
}

fn proxies(directory: &Directory) -> Result<Links, CommandError> {
    let all = directory.nodes.iter().chain(&directory.spare);
    let (listen, addresses): (Vec<_>, Vec<_>) = all.map(|node| (node.listen, node.address)).unzip();
    Links::at(&listen, &addresses)
        .map_err(|error| CommandError::failed(format!("can't open ports for the node proxies: {error}")))
}
