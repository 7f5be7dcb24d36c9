//! A small cluster of fake nodes for testing clients, which runs inside a test or as a separate process. Every node
//! serves the real RPC interface on a real port, handles calls as its script specifies, and records what it receives.
//! The data is in a single in-memory map.
//!
//! It does not model a real node: there is no replication or durability, and consistency levels have no effect. It
//! shows which nodes a client sends operations to, how often and with which ids, and what the application receives.

mod map;
mod node;
pub mod notation;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use dynamo::{
    group::{OwnerList, Query},
    ident::{BUCKET_DEFAULT, Id},
    layout::{Layout, NodeIndex, spans::Spans},
    operation::{Failure, Operation, Reply},
};
use schema::convert::ScanPage;

pub use map::Map;
pub use node::Node;

#[derive(Clone, Debug)]
pub enum Act {
    /// Executes the call and responds.
    Serve,
    /// Executes the call and responds after a delay.
    ServeAfter(Duration),
    /// Executes nothing, and fails each operation with this error.
    Fail(Failure),
    /// Executes nothing, and fails the whole call with this error.
    Refuse(Failure),
    /// Executes nothing, and returns this reply for each operation.
    Answer(Box<Reply>),
    /// Does nothing and never answers.
    Hang,
    /// Executes the call, then closes the connection without responding.
    ServeAndHangUp,
    HangUp,
    /// Executes the call, and corrupts the values in transit.
    Damage,
}

#[derive(Clone, Debug)]
pub struct Seen {
    pub operation: Operation,
    /// The sequence number of the call that carried this operation to the node.
    pub call: usize,
    /// The time budget that the client sent.
    pub budget_ms: u32,
    pub background: bool,
    pub at: Instant,
}

/// Chooses how each call is handled.
pub type Script = Box<dyn FnMut(&[Operation]) -> Act + Send>;

/// Answers each request for the items of a group.
pub type ListScript = fn(&Query) -> Result<OwnerList, Failure>;

/// The state shared by a test and a node.
pub struct Control {
    pub script: Mutex<Script>,
    pub seen: Mutex<Vec<Seen>>,
    pub layout: Mutex<Layout>,
    pub ring_calls: Mutex<usize>,
    /// How often the keys of a partition were requested.
    pub scan_calls: Mutex<usize>,
    pub scan_fails: Mutex<bool>,
    /// Scripted scan pages, by the cursor that requests them.
    pub scan_pages: Mutex<BTreeMap<Vec<u8>, ScanPage>>,
    /// Without one, it does not support groups.
    pub list_script: Mutex<Option<ListScript>>,
    /// Whether it reports that its ring is one of two regions.
    pub is_linked: Mutex<bool>,
    /// The cluster version and the system clock that it reports in a handshake.
    pub release: Mutex<(dynamo::upgrade::ClusterVersion, u64)>,
    /// Whether it never answers pings and requests for the keys of a partition.
    pub silent: Mutex<bool>,
    pub map: Arc<Map>,
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub map: Arc<Map>,
}

impl Cluster {
    /// `count` nodes, each in a zone of its own, three owners for each key.
    pub fn start(count: u16) -> Self {
        let map = Arc::new(Map::default());
        let listeners: Vec<_> = (0..count).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addresses: Vec<_> = listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
        let layout = layout(&addresses, 1);
        let nodes = (0..count)
            .zip(listeners)
            .map(|(at, listener)| Node::start(NodeIndex(at), listener, Arc::clone(&map), layout.clone()));
        Self { nodes: nodes.collect(), map }
    }

    /// The addresses of the nodes, separated by commas.
    pub fn endpoints(&self) -> String {
        self.nodes.iter().map(|node| node.address.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The owners of a key in the default bucket, in order of preference.
    pub fn owners(&self, key: &str) -> Vec<usize> {
        self.owners_of(BUCKET_DEFAULT, key)
    }

    /// The owners of a key, in order of preference.
    pub fn owners_of(&self, bucket: &str, key: &str) -> Vec<usize> {
        let layout = self.nodes[0].control.layout.lock().unwrap();
        let id = Id::of(bucket.as_bytes(), key.as_bytes());
        layout.owners(layout.partition(&id)).map(|node| usize::from(node.0)).collect()
    }

    pub fn seen(&self) -> Vec<Seen> {
        self.nodes.iter().flat_map(|node| node.control.seen.lock().unwrap().clone()).collect()
    }

    pub fn node(&self, at: usize) -> &Node {
        &self.nodes[at]
    }

    pub fn publish(&self, layout: &Layout) {
        self.nodes.iter().for_each(|node| *node.control.layout.lock().unwrap() = layout.clone());
    }
}

pub fn layout(addresses: &[String], epoch: u64) -> Layout {
    let count = addresses.len() as u16;
    let mut layout =
        Layout { cluster: 77, epoch, spans: Spans::stable(epoch), ..Layout::round_robin(count, 6, count.min(3) as u8) };
    layout.members.iter_mut().zip(addresses).for_each(|(member, address)| member.addresses = vec![address.clone()]);
    layout
}
