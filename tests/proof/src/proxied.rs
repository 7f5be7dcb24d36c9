//! A cluster of real nodes with a proxy on every link, and the methods that inject and end faults.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitStatus,
    time::Duration,
};

use cli::local::links::{LinkEnd, Links};
use quorate::{Builder, Client};
use quorate_tests::{
    cluster::{Cluster, Options},
    ports::free_addresses,
};

use crate::load::{connect, unhurried};

/// The name of the tests' clusters, from which nodes derive their ids.
pub const CLUSTER: &str = "test";

/// Gives nodes their default thread counts. They busy-poll only at full scale, since small runs share the CPU with
/// other tests.
pub fn as_in_production(options: Options) -> Options {
    options.set(&quorate_tests::cluster::PRODUCTION).set(if quorate_tests::times() < 1.0 {
        &["busy_poll=false"]
    } else {
        &[]
    })
}

pub struct Proxied {
    cluster: Cluster,
    links: Links,
    nodes: usize,
}

impl Proxied {
    /// Starts nodes with these options, and proxies in front of them.
    pub fn start(options: Options) -> Self {
        let listen = free_addresses(options.nodes);
        let links = Links::new(&listen).expect("loopback ports for proxies");
        let nodes = options.nodes;
        let options = as_in_production(Options { listen, advertised: links.advertised().to_vec(), ..options });
        let cluster = Cluster::start_with(&options);
        let proxied = Self { cluster, links, nodes };
        (0..nodes).for_each(|node| proxied.links.set_process(node, proxied.cluster.process_id(node)));
        // Break the connections that were opened before the proxies could identify nodes, as they count as client
        // connections.
        proxied.links.ends().for_each(|end| proxied.links.break_connections(LinkEnd::Clients, end));
        if nodes > 1 {
            (0..nodes).for_each(|node| proxied.cluster.node(node).wait_for_log("disconnected"));
            proxied.cluster.wait_until_connected();
        }
        proxied
    }

    pub fn nodes(&self) -> usize {
        self.nodes
    }

    pub fn links(&self) -> &Links {
        &self.links
    }

    pub fn data(&self, node: usize) -> &Path {
        self.cluster.data(node)
    }

    pub fn directories(&self) -> Vec<PathBuf> {
        (0..self.nodes).map(|node| self.data(node).to_owned()).collect()
    }

    /// The address of a node behind its proxy.
    pub fn address(&self, node: usize) -> SocketAddr {
        self.cluster.address(node)
    }

    pub fn endpoints(&self) -> String {
        self.links.advertised().iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// A client whose operations have `timeout` and are sent at most `attempts` times.
    pub async fn client(&self, timeout: Duration, attempts: u32) -> Client {
        self.connect(Client::builder().timeout(timeout).attempts(attempts)).await
    }

    /// Connects a client with long timeouts, so that a busy machine can't make its operations fail.
    pub async fn unhurried_client(&self, attempts: u32) -> Client {
        self.connect(unhurried(Client::builder()).attempts(attempts)).await
    }

    async fn connect(&self, builder: Builder) -> Client {
        connect(builder.endpoints(&self.endpoints())).await
    }

    pub fn kill(&mut self, node: usize) {
        self.links.set_process(node, None);
        self.cluster.kill(node);
    }

    pub fn stop(&mut self, node: usize) -> ExitStatus {
        self.links.set_process(node, None);
        self.cluster.stop(node)
    }

    /// Whether a node has a process, even a paused one.
    pub fn is_running(&self, node: usize) -> bool {
        self.cluster.process_id(node).is_some()
    }

    /// Starts a node with its data, and waits until it accepts connections.
    pub fn restart(&mut self, node: usize) {
        self.spawn(node);
        self.wait_until_serving(node);
    }

    /// Waits until a node that was started accepts connections.
    pub fn wait_until_serving(&mut self, node: usize) {
        self.cluster.node_mut(node).wait_until_listening();
    }

    /// Starts a node with its data; it may end by itself.
    pub fn spawn(&mut self, node: usize) {
        self.cluster.spawn(node);
        self.links.set_process(node, self.cluster.process_id(node));
    }

    pub fn wait_for_exit(&mut self, node: usize) -> ExitStatus {
        self.cluster.wait_for_exit(node)
    }

    pub fn pause(&self, node: usize) {
        self.cluster.pause(node);
    }

    pub fn resume(&self, node: usize) {
        self.cluster.resume(node);
    }

    /// Cuts a node off from all other nodes and from the clients.
    pub fn isolate(&self, node: usize) {
        let others = self.links.ends().filter(|end| *end != LinkEnd::Node(node));
        others.for_each(|other| self.links.cut(LinkEnd::Node(node), other));
    }

    pub fn log(&self, node: usize) -> String {
        self.cluster.log(node)
    }

    /// Stops all nodes cleanly, one after the other.
    pub fn stop_all(&mut self) {
        for node in 0..self.nodes {
            if self.is_running(node) {
                let status = self.stop(node);
                assert!(status.success(), "node {node} ended with {status}:\n{}", self.cluster.node(node).log_end());
            }
        }
    }
}
